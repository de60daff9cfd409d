//! The init process of the hub and of each node: sets up the mounts, then reaps orphans until it is killed.
//!
//! A node sees this machine's `/` with its own `/proc`, `/home` and `/run/lab` (see [`crate::paths`]), and with a tmpfs
//! on `/run`, `/tmp`, `/var/tmp`, `/mnt` and `/dev/shm`. `/usr/sbin` is an overlay that adds our mount helper. `/etc`
//! is an overlay too, because the kernel detaches a bind mount of a single file whenever the machine renames a new file
//! over it. The init process signals readiness with one byte on standard output.

use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io::Write;
use std::os::fd::AsFd;
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sched::{CloneFlags, CpuSet, sched_getaffinity, sched_setaffinity, unshare};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use crate::error::{Context, LabError};
use crate::node::User;
use crate::slurm_release;
use crate::spec::{self, NodeSpec};

const NO_DATA: Option<&str> = None;

/// Runs the hub's init process. It owns the network between the nodes, and its exit kills the whole lab.
pub fn hub(state: &Path) -> Result<(), LabError> {
    unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWNET).context(|| "make the hub's namespaces".to_owned())?;
    private_mounts()?;
    let mut needed = vec![state.to_owned(), crate::paths::build_dir()];
    needed.extend(slurm_tree(state));
    drop_foreign_mounts(&needed);
    signal_ready()?;
    reap(true)
}

/// Runs the parent of a node's init process. It creates the node's namespaces and exits when the node does.
pub fn node_parent(state: &Path, name: &str) -> Result<(), LabError> {
    // Mount namespace IDs are allocated in per-CPU batches, and the kernel refuses to bind a namespace that looks older
    // than its parent. Pinning to one CPU keeps the IDs in order, whichever CPU created the hub. The node then runs on
    // all CPUs.
    let all = sched_getaffinity(Pid::from_raw(0)).context(|| "read the CPU set".to_owned())?;
    let first = (0..CpuSet::count()).find(|&cpu| all.is_set(cpu).unwrap_or(false)).unwrap_or(0);
    let mut one = CpuSet::new();
    one.set(first).context(|| "choose a CPU".to_owned())?;
    sched_setaffinity(Pid::from_raw(0), &one).context(|| "pin to one CPU".to_owned())?;
    let flags = CloneFlags::CLONE_NEWPID
        | CloneFlags::CLONE_NEWNS
        | CloneFlags::CLONE_NEWNET
        | CloneFlags::CLONE_NEWUTS
        | CloneFlags::CLONE_NEWIPC;
    unshare(flags).context(|| "make the node's namespaces".to_owned())?;
    sched_setaffinity(Pid::from_raw(0), &all).context(|| "unpin".to_owned())?;
    let status = Command::new("/proc/self/exe")
        .args([OsStr::new("__node-init"), state.as_os_str(), OsStr::new(name)])
        .stdin(Stdio::null())
        .status()
        .context(|| format!("start {name}"))?;
    Err(LabError::Lab(format!("node {name} ended ({status})")))
}

/// Runs a node's init process.
pub fn node(state: &Path, name: &str) -> Result<(), LabError> {
    let dir = spec::node_dir(state, name);
    let node: NodeSpec = spec::read(&dir.join("spec.json"))?;
    private_mounts()?;
    mount(Some("proc"), "/proc", Some("proc"), MsFlags::empty(), NO_DATA).context(|| "mount /proc".to_owned())?;
    nix::unistd::sethostname(name).context(|| "set the host name".to_owned())?;
    let run = stage_run(&node, &dir)?;
    let home = node.state.join("home");
    bind(&home, Path::new("/home"))?;
    etc(&node, &dir)?;
    let slurm = slurm_tree(state);
    sbin(&dir, slurm.as_deref())?;
    if let Some(tree) = &slurm {
        replace_slurm(tree, &dir)?;
    }
    for (target, mode) in [("/mnt", "755"), ("/tmp", "1777"), ("/dev/shm", "1777")] {
        tmpfs(Path::new(target), mode)?;
    }
    mount(Some(&run), "/run", NO_DATA, MsFlags::MS_MOVE, NO_DATA).context(|| "move /run into place".to_owned())?;
    // Mount this last, because it hides the lab's state directory.
    tmpfs(Path::new(spec::STATE_PARENT), "1777")?;
    signal_ready()?;
    reap(false)
}

fn private_mounts() -> Result<(), LabError> {
    mount(NO_DATA, "/", NO_DATA, MsFlags::MS_REC | MsFlags::MS_PRIVATE, NO_DATA)
        .context(|| "make all mounts private".to_owned())
}

fn tmpfs(target: &Path, mode: &str) -> Result<(), LabError> {
    fs::create_dir_all(target).context(|| format!("make {}", target.display()))?;
    let options = format!("mode={mode}");
    mount(Some("tmpfs"), target, Some("tmpfs"), MsFlags::MS_NOSUID | MsFlags::MS_NODEV, Some(options.as_str()))
        .context(|| format!("mount a tmpfs on {}", target.display()))
}

fn bind(source: &Path, target: &Path) -> Result<(), LabError> {
    fs::create_dir_all(target).context(|| format!("make {}", target.display()))?;
    mount(Some(source), target, NO_DATA, MsFlags::MS_BIND | MsFlags::MS_REC, NO_DATA)
        .context(|| format!("bind {} on {}", source.display(), target.display()))
}

/// Builds the node's `/run` in a staging location, because bind sources may be under the `/run` that it will hide.
fn stage_run(node: &NodeSpec, dir: &Path) -> Result<PathBuf, LabError> {
    let run = dir.join("run");
    tmpfs(&run, "755")?;
    for (name, mode) in [("munge", 0o755), ("slurm", 0o755), ("lock", 0o1777), ("user", 0o755)] {
        let path = run.join(name);
        fs::create_dir(&path)
            .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(mode)))
            .context(|| format!("make {}", path.display()))?;
    }
    if let Some(munge) = nix::unistd::User::from_name("munge").context(|| "look up munge".to_owned())? {
        chown(run.join("munge"), Some(munge.uid.as_raw()), Some(munge.gid.as_raw()))
            .context(|| "give /run/munge to munge".to_owned())?;
    }
    for (name, source, read_only) in &node.binds {
        let target = run.join("lab").join(name);
        bind(source, &target)?;
        if *read_only {
            let flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY;
            mount(NO_DATA, &target, NO_DATA, flags, NO_DATA).context(|| format!("make {name} read-only"))?;
        }
    }
    Ok(run)
}

/// Mounts a private writable overlay on `target`. `between` is an optional read-only layer above the machine's own
/// files.
fn overlay(target: &str, between: Option<&Path>, layers: &Path) -> Result<(), LabError> {
    tmpfs(layers, "755")?;
    let (upper, work) = (layers.join("upper"), layers.join("work"));
    for path in [&upper, &work] {
        fs::create_dir(path).context(|| format!("make {}", path.display()))?;
    }
    let lower = between.map_or_else(|| target.to_owned(), |between| format!("{}:{target}", between.display()));
    let options = format!("lowerdir={lower},upperdir={},workdir={}", upper.display(), work.display());
    mount(Some("overlay"), target, Some("overlay"), MsFlags::empty(), Some(options.as_str()))
        .context(|| format!("overlay {target}"))
}

/// The `usr` of the lab's Slurm release, unless that is the installed one.
fn slurm_tree(state: &Path) -> Option<PathBuf> {
    fs::read_link(state.join(slurm_release::LINK)).ok()
}

/// Overlays the installed Slurm's commands and libraries with those of another release. They include a newer C library,
/// which this machine's programs can also use.
fn replace_slurm(tree: &Path, dir: &Path) -> Result<(), LabError> {
    let libraries = format!("lib/{}-linux-gnu", std::env::consts::ARCH);
    overlay("/usr/bin", Some(&tree.join("bin")), &dir.join("bin"))?;
    overlay(&format!("/usr/{libraries}"), Some(&tree.join(&libraries)), &dir.join("lib"))?;
    // Slurm tries to load every plugin in this directory and warns about those of another release, so hide them all.
    let plugins = Path::new(&libraries).join("slurm-wlm");
    bind(&tree.join(&plugins), &Path::new("/usr").join(plugins))
}

/// Installs the mount helper. `mount -t forebay` looks for it only at `/sbin/mount.forebay`, and a
/// remount at `/sbin/mount.fuse.forebay`. `umount` looks for `/sbin/umount.fuse.forebay`.
fn sbin(dir: &Path, slurm: Option<&Path>) -> Result<(), LabError> {
    overlay("/usr/sbin", slurm.map(|tree| tree.join("sbin")).as_deref(), &dir.join("sbin"))?;
    let client = Path::new(crate::paths::BIN).join(crate::cluster::CLIENT_PROGRAM);
    let links = [
        "mount.forebay",
        "mount.fuse.forebay",
        "mount.fuseblk.forebay",
        "umount.fuse.forebay",
        "umount.fuseblk.forebay",
    ];
    let links = links.map(|name| format!("/usr/sbin/{name}"));
    links.iter().try_for_each(|link| symlink(&client, link).context(|| format!("link {link}")))
}

fn etc(node: &NodeSpec, dir: &Path) -> Result<(), LabError> {
    overlay("/etc", None, &dir.join("etc"))?;
    let hosts = node
        .hosts
        .iter()
        .fold("127.0.0.1 localhost\n".to_owned(), |text, (name, address)| text + &format!("{address} {name}\n"));
    write_etc("hosts", &hosts)?;
    write_etc("fuse.conf", "user_allow_other\n")?;
    let users = [User::alice(), User::bob()];
    // With `x` for the password, PAM would want an entry in /etc/shadow, and `su` would fail.
    add_accounts("passwd", &users, |u| format!("{0}:*:{1}:{2}::{3}:/bin/bash\n", u.name, u.uid, u.gid, u.home))?;
    add_accounts("group", &users, |u| format!("{}:x:{}:\n", u.name, u.gid))?;
    bind(&node.state.join("slurm"), Path::new(crate::paths::SLURM))
}

fn write_etc(name: &str, text: &str) -> Result<(), LabError> {
    let path = Path::new("/etc").join(name);
    fs::write(&path, text).context(|| format!("write {}", path.display()))
}

fn add_accounts(file: &str, users: &[User], line: impl Fn(&User) -> String) -> Result<(), LabError> {
    let old = fs::read_to_string(Path::new("/etc").join(file)).context(|| format!("read /etc/{file}"))?;
    let ours = |line: &&str| users.iter().any(|user| line.split(':').next() == Some(&user.name));
    let mut text: String = old.lines().filter(|line| !ours(line)).map(|line| format!("{line}\n")).collect();
    users.iter().for_each(|user| text += &line(user));
    write_etc(file, &text)
}

/// Detaches unrelated mounts. This namespace's private copies would keep them busy after the machine unmounts them.
fn drop_foreign_mounts(keep: &[PathBuf]) {
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    for line in table.lines().rev() {
        let Some((point, kind, source)) = mount_fields(line) else { continue };
        let system = ["/proc", "/sys", "/dev"].iter().any(|top| point.starts_with(top));
        let disk = source.starts_with("/dev/") && !point.starts_with("/mnt") && !point.starts_with("/media");
        let needed = point == Path::new("/") || keep.iter().any(|path| path.starts_with(&point));
        if !system && !needed && (!disk || kind.starts_with("fuse")) {
            // A failure only leaves a pinned copy of the mount, which does not affect the lab.
            let _ = umount2(&point, MntFlags::MNT_DETACH);
        }
    }
}

/// Mount point, filesystem type and source of a line of mountinfo.
fn mount_fields(line: &str) -> Option<(PathBuf, String, String)> {
    let (front, back) = line.split_once(" - ")?;
    let point = front.split(' ').nth(4)?.replace("\\040", " ");
    let mut back = back.split(' ');
    Some((PathBuf::from(point), back.next()?.to_owned(), back.next()?.to_owned()))
}

fn signal_ready() -> Result<(), LabError> {
    let mut stdout = std::io::stdout();
    stdout.write_all(b"r").and_then(|()| stdout.flush()).context(|| "signal that the node is ready".to_owned())
}

/// Reaps orphans. With `lifeline`, returns when standard input closes.
fn reap(lifeline: bool) -> Result<(), LabError> {
    let mut set = SigSet::empty();
    set.add(Signal::SIGCHLD);
    set.thread_block().context(|| "block SIGCHLD".to_owned())?;
    let signals =
        SignalFd::with_flags(&set, SfdFlags::SFD_NONBLOCK | SfdFlags::SFD_CLOEXEC).context(|| "signalfd".to_owned())?;
    let stdin = std::io::stdin();
    loop {
        while matches!(waitpid(None, Some(WaitPidFlag::WNOHANG)), Ok(status) if status != WaitStatus::StillAlive) {}
        let mut fds = vec![PollFd::new(signals.as_fd(), PollFlags::POLLIN)];
        if lifeline {
            fds.push(PollFd::new(stdin.as_fd(), PollFlags::POLLIN));
        }
        match poll(&mut fds, PollTimeout::NONE) {
            Err(Errno::EINTR) => continue,
            other => other.context(|| "poll".to_owned())?,
        };
        if fds.get(1).and_then(|fd| fd.any()).unwrap_or(false) {
            return Ok(());
        }
        while signals.read_signal().context(|| "read a signal".to_owned())?.is_some() {}
    }
}

#[cfg(test)]
#[path = "init_tests.rs"]
mod tests;
