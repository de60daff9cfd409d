//! Nothing on a node hangs forever. With every storage host dead, a signal interrupts a blocked process, the timeout
//! of a soft mount fails any other, and the filesystem can be unmounted.

use std::time::{Duration, Instant};

use forebay_tests::cluster::{KEY, MOUNT};
use forebay_tests::mounted::staged::DATASET_MOUNT;
use forebay_tests::node::{NodeChild, own_program};
use forebay_tests::{Cluster, ClusterSettings, LabError, Mounted, Node, User, wait};
use nix::sys::signal::Signal;

/// Timeout for a signalled process to exit, and for commands that do not wait for a host.
const FEW_SECONDS: Duration = Duration::from_secs(8);
const SOON: Duration = Duration::from_secs(90);
/// The request timeout (`timeo`) of the second client's mount.
const TIMEO: Duration = Duration::from_secs(4);
/// The longest time for which a client caches under a lease: the servers' `limits::LEASE_MS`.
const LEASE: Duration = Duration::from_secs(10);

/// Repeats one kind of operation on the mount. Each process gets its own directory, because a process that waits for
/// another's directory lock blocks inside the kernel for as long as the holder does.
const USE: &str = "
import os, sys
how, path = sys.argv[1], sys.argv[2]
while True:
    if how == 'stat':
        os.stat(path)
    elif how == 'read':
        with open(path, 'rb', 0) as f:
            while f.read(1 << 20): pass
    elif how == 'write':
        with open(path, 'wb', 0) as f:
            f.write(bytes(1 << 20)); os.fsync(f.fileno())
    elif how == 'make':
        os.mkdir(path + '.d'); os.rmdir(path + '.d')
    elif how == 'list':
        os.listdir(os.path.dirname(path))
";
const WAYS: [&str; 5] = ["stat", "read", "write", "make", "list"];

/// The only log lines allowed from clients of a dead cluster: a request hit [`TIMEO`], or pending operations will be
/// retried.
const PROVOKED: [&str; 2] =
    ["request failed op=* error=timed out after 4000 ms: ", "cannot send the operation log; will retry"];

fn users(node: &Node, name: &str) -> Vec<(String, NodeChild)> {
    let start = |way: &&str| {
        let path = format!("{MOUNT}/{name}-{way}/file");
        let make = format!("mkdir -p {MOUNT}/{name}-{way} && head -c 3000000 /dev/urandom >{path} && sync {path}");
        node.shell(&User::root(), &make).unwrap();
        let command = node.command("python3").args(["-c", USE, way, &path]);
        ((*way).to_owned(), command.spawn(&node.log_path(&format!("{name}-{way}"))).unwrap())
    };
    WAYS.iter().map(start).collect()
}

/// Waits until a process is blocked on the mount, for a FUSE reply or for a page read.
fn wait_inside(what: &str, child: &NodeChild) {
    let place = || std::fs::read_to_string(format!("/proc/{}/wchan", child.pid())).unwrap_or_default();
    let mut since = Instant::now();
    wait::until(&format!("{what} waits for the mount"), SOON, || {
        let place = place();
        if !["request_wait_answer", "folio_wait", "fuse"].iter().any(|inside| place.contains(inside)) {
            since = Instant::now();
        }
        // A process that makes progress also waits here, but never for this long.
        let stays = since.elapsed() > Duration::from_secs(2);
        Ok(if stays { wait::Seen::Yes(()) } else { wait::Seen::NotYet(place) })
    })
    .unwrap();
}

/// A progress indicator for a process that makes system calls: its context switch counts.
fn switches(child: &NodeChild) -> String {
    let status = std::fs::read_to_string(format!("/proc/{}/status", child.pid())).unwrap_or_default();
    status.lines().filter(|line| line.contains("ctxt_switches")).collect()
}

/// A progress indicator for a process that only writes to memory: its page faults and user time, fields 10 to 14 of
/// `proc_pid_stat(5)`. Context switches do not work here: a process throttled in `balance_dirty_pages` wakes five times
/// per second without making progress.
fn faults_and_user_time(child: &NodeChild) -> String {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", child.pid())).unwrap();
    let from_third_field = stat.rsplit_once(") ").unwrap().1;
    from_third_field.split(' ').collect::<Vec<_>>()[7..=11].join(" ")
}

/// Waits until all these processes have stalled, according to the progress indicator `steps`.
fn wait_stalled(children: &[NodeChild], steps: fn(&NodeChild) -> String) {
    let steps = || children.iter().map(steps).collect::<Vec<_>>();
    let (mut last, mut since) = (steps(), Instant::now());
    wait::until("all processes are blocked", SOON, || {
        let now = steps();
        if now != last {
            (last, since) = (now, Instant::now());
        }
        let stand = since.elapsed() > Duration::from_secs(2);
        Ok(if stand { wait::Seen::Yes(()) } else { wait::Seen::NotYet(format!("{last:?}")) })
    })
    .unwrap();
}

fn kill_all(cluster: &mut Cluster) {
    let names = cluster.names();
    let all: Vec<&str> = names.iter().map(String::as_str).collect();
    cluster.kill(&all).unwrap();
}

fn restart_all(cluster: &mut Cluster) {
    let names = cluster.names();
    let all: Vec<&str> = names.iter().map(String::as_str).collect();
    cluster.restart(&all).unwrap();
    cluster.wait_down(&[], SOON).unwrap();
}

fn remount(at: &Mounted, place: usize, options: &str) {
    at.cluster.unmount(at.client(place)).unwrap();
    at.cluster.mount_command(at.client(place), options).run().unwrap();
}

/// Asserts that a script fails in time. Returns its output.
fn fails_in_time(node: &Node, script: &str) -> String {
    fails_within(node, script, TIMEO * 4)
}

fn fails_within(node: &Node, script: &str, limit: Duration) -> String {
    let start = Instant::now();
    let output = node.command("/bin/bash").args(["-uc", script]).deadline(SOON).output().unwrap();
    let took = start.elapsed();
    let said = output.stdout + &output.stderr;
    assert!(!output.status.success(), "`{script}` succeeds without a single host: {said}");
    assert!(took < limit, "`{script}` took {took:?}: {said}");
    said
}

fn in_time(what: &str, run: impl FnOnce() -> Result<String, LabError>) {
    let start = Instant::now();
    run().unwrap();
    assert!(start.elapsed() < FEW_SECONDS, "{what} took {:?}", start.elapsed());
}

fn unmounts_without_a_flush(node: &Node) {
    // umount(8) examines the mountpoint, and then its helper tries to flush. Each waits for one timeout.
    let start = Instant::now();
    let output = node.command("umount").arg(MOUNT).deadline(SOON).output().unwrap();
    assert!(start.elapsed() < FEW_SECONDS + TIMEO, "umount took {:?}", start.elapsed());
    assert!(output.status.success() && output.stderr.contains("cannot flush"), "{}", output.stderr);
    assert!(!is_mounted(node));
}

fn is_mounted(node: &Node) -> bool {
    has_mount(node, MOUNT)
}

fn has_mount(node: &Node, mountpoint: &str) -> bool {
    node.shell(&User::root(), "cat /proc/mounts").unwrap().contains(&format!(" {mountpoint} "))
}

#[test]
fn every_wait_ends_with_every_host_dead() {
    let mut at = Mounted::start(2, &ClusterSettings::small()).unwrap();
    at.lab.expect_logged(&PROVOKED);
    remount(&at, 0, ",timeo=600");
    remount(&at, 1, &format!(",soft,timeo={}", TIMEO.as_secs()));
    let (patient, hasty) = (at.client(0).clone(), at.client(1).clone());
    hasty
        .shell(
            &User::root(),
            &format!(
                "mkdir {MOUNT}/x; head -c 3000000 /dev/urandom | tee /run/lab/shared/f >{MOUNT}/x/f; sync -f {MOUNT}"
            ),
        )
        .unwrap();
    let killed = users(&patient, "killed");
    let interrupted = users(&patient, "interrupted");
    let open = format!(
        "import os, sys, time
f = open('{MOUNT}/x/open', 'wb', 0); print('open', flush=True)
while os.path.exists('/run/lab/shared/wait'): time.sleep(0.05)
f.write(b'late')
os.fsync(f.fileno())"
    );
    std::fs::write(at.lab.shared().join("wait"), "").unwrap();
    let log = hasty.log_path("open");
    let open = hasty.command("python3").args(["-c", &open]).spawn(&log).unwrap();
    wait::until_true("the file is open", SOON, || std::fs::read_to_string(&log).unwrap_or_default().contains("open"))
        .unwrap();

    kill_all(&mut at.cluster);

    // Signals interrupt operations on the mount with the long timeout.
    for (signal, users) in [(Signal::SIGKILL, &killed), (Signal::SIGINT, &interrupted)] {
        for (way, child) in users {
            wait_inside(way, child);
            child.signal(signal).unwrap();
            child
                .wait(FEW_SECONDS)
                .unwrap_or_else(|error| panic!("{signal} does not end the process in {way}: {error}"));
        }
    }
    // Without a signal, the timeout ends them.
    for script in [
        format!("stat {MOUNT}/x/never-seen"),
        format!("ls {MOUNT}/x"),
        format!("mkdir {MOUNT}/new"),
        format!("dd if={MOUNT}/x/f of=/dev/null bs=1M iflag=direct"),
        format!("echo x >{MOUNT}/x/new"),
        format!("df {MOUNT}"),
    ] {
        let said = fails_in_time(&hasty, &script);
        assert!(said.contains("timed out") || said.contains("Input/output error"), "`{script}`: {said}");
    }
    std::fs::remove_file(at.lab.shared().join("wait")).unwrap();
    assert!(!open.wait(TIMEO * 4).unwrap().success());
    let said = std::fs::read_to_string(&log).unwrap();
    assert!(said.contains("Errno 110") || said.contains("Errno 5"), "{said}");

    // Unmounting works.
    unmounts_without_a_flush(&hasty);
    let stuck = patient.command("stat").arg(format!("{MOUNT}/x/never-seen")).spawn(&patient.log_path("stuck")).unwrap();
    wait_inside("stat", &stuck);
    in_time("forebay local umount --force", || {
        own_program(&patient, "forebay")?.args(["local", "umount", "--force"]).deadline(SOON).run()
    });
    assert!(!is_mounted(&patient));
    assert!(!has_mount(&patient, DATASET_MOUNT));
    assert!(!stuck.wait(FEW_SECONDS).unwrap().success());

    // Synced data is intact once the hosts are back.
    restart_all(&mut at.cluster);
    at.clients.iter().try_for_each(|client| at.cluster.mount(client)).unwrap();
    patient
        .shell(&User::root(), &format!("cmp -n 3000000 /run/lab/shared/f {MOUNT}/x/f && test -d {MOUNT}/killed-stat"))
        .unwrap();

    // A lazy unmount works while a process is blocked on the mount.
    kill_all(&mut at.cluster);
    let stuck = patient.command("stat").arg(format!("{MOUNT}/x/never-seen")).spawn(&patient.log_path("stuck")).unwrap();
    wait_inside("stat", &stuck);
    in_time("umount -l", || patient.command("umount").args(["-l", MOUNT]).deadline(SOON).run());
    assert!(!is_mounted(&patient));
    stuck.signal(Signal::SIGKILL).unwrap();
    stuck.wait(FEW_SECONDS).unwrap();
    wait::until_true("the dataset mount follows", SOON, || !has_mount(&patient, DATASET_MOUNT)).unwrap();
}

/// The kernel lets only one process at a time change a directory, and the others wait uninterruptibly.
#[test]
fn killed_waiters_in_one_directory_exit_promptly() {
    let mut at = Mounted::start(1, &ClusterSettings::small()).unwrap();
    at.lab.expect_logged(&PROVOKED);
    remount(&at, 0, ",timeo=600");
    let node = at.client(0).clone();
    node.shell(&User::root(), &format!("mkdir {MOUNT}/one")).unwrap();
    let start = |number: usize| {
        let (way, path) = (["make", "make", "make", "list"][number % 4], format!("{MOUNT}/one/{number}"));
        node.command("python3").args(["-c", USE, way, &path]).spawn(&node.log_path(&format!("one-{number}"))).unwrap()
    };
    let children: Vec<NodeChild> = (0..12).map(start).collect();
    kill_all(&mut at.cluster);
    wait_stalled(&children, switches);
    children.iter().for_each(|child| child.signal(Signal::SIGKILL).unwrap());
    let killed = Instant::now();
    for (number, child) in children.iter().enumerate() {
        let left = FEW_SECONDS.saturating_sub(killed.elapsed());
        child.wait(left).unwrap_or_else(|error| panic!("number {number} of {}: {error}", children.len()));
    }
    println!("all ended {:?} after they were killed", killed.elapsed());
}

/// The kernel writes back a mapping's dirty pages before the process can exit, and those writes do not identify the
/// process.
#[test]
fn killed_process_with_a_dirty_mapping_exits_promptly() {
    const CHANGE: &str = "
import mmap, os, sys
size = 512 << 20
with open(sys.argv[1], 'w+b') as f:
    f.truncate(size); os.fsync(f.fileno())
    m = mmap.mmap(f.fileno(), size)
for at in range(0, size, 4096): m[at]
print('mapped', flush=True)
while not os.path.exists('/run/lab/shared/change'): pass
while True:
    for at in range(0, size, 4096): m[at] = (m[at] + 1) % 256
";
    let mut at = Mounted::start(1, &ClusterSettings::small()).unwrap();
    at.lab.expect_logged(&PROVOKED);
    remount(&at, 0, ",timeo=600");
    let node = at.client(0).clone();
    let log = node.log_path("mapped");
    let child = node.command("python3").args(["-c", CHANGE, &format!("{MOUNT}/f")]).spawn(&log).unwrap();
    let is_mapped = || std::fs::read_to_string(&log).unwrap_or_default().contains("mapped");
    wait::until_true("the file is mapped", SOON, is_mapped).unwrap();
    kill_all(&mut at.cluster);
    std::fs::write(at.lab.shared().join("change"), "").unwrap();
    wait_stalled(std::slice::from_ref(&child), faults_and_user_time);
    child.signal(Signal::SIGKILL).unwrap();
    let killed = Instant::now();
    child.wait(FEW_SECONDS).unwrap();
    println!("it ended {:?} after it was killed", killed.elapsed());
}

#[test]
fn hung_hosts_time_out_like_dead_ones() {
    let mut at = Mounted::start(2, &ClusterSettings::small()).unwrap();
    at.lab.expect_logged(&PROVOKED);
    // The leader of the cluster group logs this warning when it resumes.
    at.lab.expect_logged(&["this host stalled"]);
    remount(&at, 0, &format!(",soft,timeo={}", TIMEO.as_secs()));
    remount(&at, 1, &format!(",timeo={}", TIMEO.as_secs()));
    let node = at.client(0).clone();
    node.shell(&User::root(), &format!("head -c 3000000 /dev/urandom >{MOUNT}/f; sync {MOUNT}/f")).unwrap();
    // A stopped daemon's socket still accepts connections and requests, but it never replies.
    for host in at.cluster.names() {
        at.cluster.daemon(&host).signal(Signal::SIGSTOP).unwrap();
    }
    fails_in_time(&node, &format!("stat {MOUNT}/never-seen"));
    // Cached attributes stay valid until the lease expires.
    fails_within(&node, &format!("while stat {MOUNT}/f; do sleep 0.1; done; false"), LEASE + TIMEO * 4);
    for script in [format!("dd if={MOUNT}/f of=/dev/null bs=1M iflag=direct"), format!("mkdir {MOUNT}/d")] {
        fails_in_time(&node, &script);
    }
    std::thread::scope(|scope| {
        // A hard mount can be unmounted too.
        scope.spawn(|| unmounts_without_a_flush(at.client(1)));
        unmounts_without_a_flush(&node);
    });
    for host in at.cluster.names() {
        at.cluster.daemon(&host).signal(Signal::SIGCONT).unwrap();
    }
}

/// The kernel holds the directory lock during a rename. If the rename waited for the kernel to invalidate the replaced
/// entry, it would block until the lease expired, which is longer than this mount's timeout.
#[test]
fn cross_shard_rename_over_a_new_file_does_not_deadlock() {
    let at = Mounted::start(1, &ClusterSettings::small()).unwrap();
    remount(&at, 0, &format!(",soft,timeo={}", TIMEO.as_secs()));
    // Top-level directories are spread over the shards, and the last of many new entries get the longest entry timeout.
    let script = format!(
        "set -e; cd {MOUNT}; for i in $(seq 8); do
            mkdir a$i b$i; echo new >a$i/f; (cd b$i; touch $(seq 400) f); mv a$i/f b$i/f; grep -q new b$i/f
        done"
    );
    at.client(0).shell(&User::root(), &script).unwrap();
}

#[test]
fn killed_client_gives_enotconn_and_can_be_remounted() {
    let at = Mounted::start(1, &ClusterSettings::small()).unwrap();
    remount(&at, 0, ",restart=off");
    let node = at.client(0).clone();
    node.shell(&User::root(), &format!("echo kept >{MOUNT}/f; sync {MOUNT}/f; pkill -9 -x forebay-client")).unwrap();
    let said =
        fails_in_time(&node, &format!("until stat {MOUNT}/f 2>&1 | grep 'not connected'; do sleep 0.05; done; false"));
    assert!(said.contains("Transport endpoint is not connected"), "{said}");
    let source = format!("{}/{}", at.cluster.addresses().join(","), at.cluster.filesystem());
    let again = node.command("mount").args(["-t", "forebay", &source, MOUNT, "-o", &format!("key={KEY}")]);
    let refused = again.run().unwrap_err().to_string();
    assert!(refused.contains("umount -l"), "{refused}");
    in_time("umount", || node.command("umount").arg(MOUNT).deadline(SOON).run());
    at.cluster.mount(&node).unwrap();
    assert_eq!(node.shell(&User::root(), &format!("cat {MOUNT}/f")).unwrap(), "kept\n");
}

/// A daemon thread that waits in the kernel for a page can keep the killed daemon's descriptors open, and with them the
/// request that holds that page. This test keeps the FUSE descriptor open from another process instead.
#[test]
fn killed_client_with_open_descriptors_blocks_no_process() {
    let at = Mounted::start(1, &ClusterSettings::small()).unwrap();
    remount(&at, 0, ",restart=off");
    let program = r#"
import ctypes, errno, os, sys
PIDFD_GETFD, daemon = 438, int(sys.argv[1])
device = min(int(fd) for fd in os.listdir(f"/proc/{daemon}/fd") if os.path.realpath(f"/proc/{daemon}/fd/{fd}") == "/dev/fuse")
assert ctypes.CDLL(None).syscall(PIDFD_GETFD, os.pidfd_open(daemon), device, 0) >= 0
os.kill(daemon, 9)
while True:
    try: os.statvfs(sys.argv[2])
    except OSError as error:
        # A request in flight is aborted. It gets EIO if the kernel hands it to a killed thread, which can no longer
        # fault in an unused page of its buffer.
        if error.errno not in (errno.ECONNABORTED, errno.EIO): raise
"#;
    let said = fails_in_time(at.client(0), &format!("python3 -c '{program}' $(pgrep -x forebay-client) {MOUNT}"));
    assert!(said.contains("Transport endpoint is not connected"), "{said}");
}
