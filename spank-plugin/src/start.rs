//! Applies a job's options to a task that is about to start: its own mounts, `TMPDIR`, the working directory,
//! and the stager's warnings.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};

use forebay_directive::mark::{
    CHDIR_VARIABLE, CHECKPOINT_MOUNT_VARIABLES, LINK_MOUNTS_VARIABLE, READ_ONLY_VARIABLE, TMPDIR_NAME, TMPDIR_VARIABLE,
    WARNINGS_VARIABLE,
};
use nix::errno::Errno;
use nix::libc::{O_DIRECTORY, O_PATH};
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::statvfs::{FsFlags, statvfs};

use crate::dispatch::Refused;
use crate::host::Host;

/// Set once the job has started. Its steps inherit it, and so keep their own working directory.
const STARTED: &str = "FOREBAY_STARTED";
/// The id of the job that has started. `srun` passes on Slurm's own variables even with `--export=NONE`.
const STARTED_JOB: &str = "SLURM_FOREBAY_STARTED";
/// The path of the job's scratch.
pub const WORK: &str = "FOREBAY_WORK";

/// Gives the task a mount namespace with its read-only workspaces, its versions of links, and its checkpoint at a path
/// that does not depend on the job. A symlink would not do, because trainers resolve it. Needs root.
///
/// `env` looks up the variables that the node's client gave the job. The task's own are the user's to choose.
pub fn mount_for_task<'a>(env: impl Fn(&str) -> Option<&'a String>) -> Result<(), String> {
    let (variables, [scratch, at]) = (env(READ_ONLY_VARIABLE), CHECKPOINT_MOUNT_VARIABLES.map(&env));
    let links = Vec::from_iter(env(LINK_MOUNTS_VARIABLE).into_iter().flat_map(|it| it.lines()));
    if variables.or(scratch).is_none() && links.is_empty() {
        return Ok(());
    }
    let none = None::<&str>;
    let protect = |path: &str| {
        // A remount would otherwise clear these flags.
        let (has, mut flags) = (statvfs(path)?.flags(), MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY);
        flags.set(MsFlags::MS_NOSUID, has.contains(FsFlags::ST_NOSUID));
        flags.set(MsFlags::MS_NODEV, has.contains(FsFlags::ST_NODEV));
        flags.set(MsFlags::MS_NOEXEC, has.contains(FsFlags::ST_NOEXEC));
        mount(Some(path), path, none, MsFlags::MS_BIND, none)?;
        mount(none, path, none, flags, none)
    };
    unshare(CloneFlags::CLONE_NEWNS)
        .and_then(|()| mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_SLAVE, none))
        .and_then(|()| variables.iter().flat_map(|it| it.split(' ')).filter_map(&env).try_for_each(|it| protect(it)))
        .and_then(|()| links.as_chunks::<3>().0.iter().try_for_each(mount_version))
        .and_then(|()| match scratch.zip(at) {
            Some((scratch, at)) => mount(Some(scratch.as_str()), at.as_str(), none, MsFlags::MS_BIND, none),
            None => Ok(()),
        })
        .map_err(|errno| {
            let what = "a read-only workspace, a link's version or the checkpoint's directory";
            format!("forebay: E-JOB-ENV: {what} cannot be mounted: {errno}. Tell your site.")
        })
}

/// Mounts a version of a link on the link's directory. Users control the path to that, so it may lead anywhere by now.
fn mount_version([version, path, inode]: &[&str; 3]) -> nix::Result<()> {
    let open = || {
        let dir = OpenOptions::new().read(true).custom_flags(O_PATH | O_DIRECTORY).open(path)?;
        let found = dir.metadata()?;
        io::Result::Ok((found.dev() == fs::metadata(version)?.dev() && inode.parse() == Ok(found.ino())).then_some(dir))
    };
    let dir = open().map_err(|error| Errno::from_raw(error.raw_os_error().unwrap_or(0)))?.ok_or(Errno::ESTALE)?;
    let at = format!("/proc/self/fd/{}", dir.as_raw_fd());
    mount(Some(*version), at.as_str(), None::<&str>, MsFlags::MS_BIND, None::<&str>)
}

/// Runs as the job's user.
pub fn prepare(host: &mut dyn Host) -> Result<(), Refused> {
    let (job, warnings) = (host.job_id().unwrap_or(0).to_string(), host.getenv(WARNINGS_VARIABLE));
    let is_first = host.getenv(STARTED).is_none() && host.getenv(STARTED_JOB).as_ref() != Some(&job);
    if is_first && host.local_task().unwrap_or(0) == 0 {
        for line in warnings.iter().flat_map(|lines| lines.lines()) {
            host.print_to_user(&format!("forebay: warning: {line}"));
        }
    }
    let (wants_tmpdir, wants_chdir) = (host.getenv(TMPDIR_VARIABLE).is_some(), host.getenv(CHDIR_VARIABLE).is_some());
    if let Some(work) = host.getenv(WORK) {
        let tmpdir = format!("{work}/{TMPDIR_NAME}/{}", host.machine());
        // A step may have been given a directory of its own.
        let is_ours = |dir: String| dir.starts_with(&format!("{work}/{TMPDIR_NAME}/"));
        if wants_tmpdir && (is_first || host.getenv("TMPDIR").is_none_or(is_ours)) {
            use_directory(host, "TMPDIR", &tmpdir, std::fs::create_dir_all(&tmpdir))?;
        }
        if wants_chdir && is_first {
            use_directory(host, "PWD", &work, std::env::set_current_dir(&work))?;
        }
    }
    if wants_tmpdir || wants_chdir || warnings.is_some() {
        // If this fails, the next step only starts as this one did.
        let _ = host.setenv(STARTED, "1").and(host.setenv(STARTED_JOB, &job));
    }
    Ok(())
}

fn use_directory(host: &mut dyn Host, variable: &str, path: &str, made: io::Result<()>) -> Result<(), Refused> {
    let set = made.map_err(|error| error.to_string());
    let set = set.and_then(|()| host.setenv(variable, path).map_err(|code| format!("Slurm's error {code}")));
    set.map_err(|cause| {
        host.print_to_user(&format!(
            "forebay: E-JOB-ENV: {path} cannot be used as {variable}: {cause}. Check your quota."
        ));
        Refused
    })
}
