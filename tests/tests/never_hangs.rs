//! Nothing on a node waits for ever: with every storage host dead, signals end who waits, the deadline ends who is not
//! sent one, and the mount can be taken down.

use std::time::{Duration, Instant};

use forebay_tests::cluster::{KEY, MOUNT};
use forebay_tests::node::{NodeChild, own_program};
use forebay_tests::{Cluster, ClusterSettings, LabError, Mounted, Node, User, wait};
use nix::sys::signal::Signal;

/// Patience with what a signal ends, and with commands that do not wait for a host.
const FEW_SECONDS: Duration = Duration::from_secs(8);
const SOON: Duration = Duration::from_secs(90);
/// Deadline of the second client's mount.
const TIMEO: Duration = Duration::from_secs(4);
/// For how long a client believes what it was told, at most: `limits::LEASE_MS` of the servers.
const LEASE: Duration = Duration::from_secs(10);

/// Uses the mount in one way, again and again. The folder is of its own: who waits for another's lock on a folder waits
/// inside the kernel, for as long as the other does.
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

/// What clients of a dead cluster may say: that the deadline, [`TIMEO`], is over, of whichever request it was, and nothing
/// else.
const PROVOKED: [&str; 2] =
    ["request failed op=* error=timed out after 4000 ms: ", "what was done here cannot be sent, will be tried again"];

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

/// Waits until a process waits for the mount: for an answer, or for pages that are being read.
fn wait_inside(what: &str, child: &NodeChild) {
    let place = || std::fs::read_to_string(format!("/proc/{}/wchan", child.pid())).unwrap_or_default();
    let mut since = Instant::now();
    wait::until(&format!("{what} waits for the mount"), SOON, || {
        let place = place();
        if !["request_wait_answer", "folio_wait", "fuse"].iter().any(|inside| place.contains(inside)) {
            since = Instant::now();
        }
        // Who goes on as before waits too, but never for so long.
        let stays = since.elapsed() > Duration::from_secs(2);
        Ok(if stays { wait::Seen::Yes(()) } else { wait::Seen::NotYet(place) })
    })
    .unwrap();
}

/// How far a program has come that makes system calls: how often it has left the processor.
fn switches(child: &NodeChild) -> String {
    let status = std::fs::read_to_string(format!("/proc/{}/status", child.pid())).unwrap_or_default();
    status.lines().filter(|line| line.contains("ctxt_switches")).collect()
}

/// How far one has come that only changes memory: its page faults and its time in user mode, fields 10 to 14 of `proc_pid_stat(5)`. Where the
/// kernel holds it back for too many dirty pages (`balance_dirty_pages`) it is woken five times a second, and gets no further.
fn faults_and_user_time(child: &NodeChild) -> String {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", child.pid())).unwrap();
    let from_third_field = stat.rsplit_once(") ").unwrap().1;
    from_third_field.split(' ').collect::<Vec<_>>()[7..=11].join(" ")
}

/// Waits until none of these processes gets any further, by what `steps` says of each.
fn wait_standing(children: &[NodeChild], steps: fn(&NodeChild) -> String) {
    let steps = || children.iter().map(steps).collect::<Vec<_>>();
    let (mut last, mut since) = (steps(), Instant::now());
    wait::until("nobody gets any further", SOON, || {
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

/// What a script that must fail says, and that it fails in time.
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

fn is_mounted(node: &Node) -> bool {
    node.shell(&User::root(), "cat /proc/mounts").unwrap().contains(MOUNT)
}

#[test]
fn every_wait_ends_with_every_host_dead() {
    let mut at = Mounted::start(2, &ClusterSettings::default()).unwrap();
    at.lab.expect_logged(&PROVOKED);
    remount(&at, 0, ",timeo=600");
    remount(&at, 1, &format!(",timeo={}", TIMEO.as_secs()));
    let (patient, hasty) = (at.client(0).clone(), at.client(1).clone());
    hasty.shell(&User::root(), &format!("mkdir {MOUNT}/x; head -c 3000000 /dev/urandom >{MOUNT}/x/f; sync")).unwrap();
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

    // Signals, where the deadline is far away.
    for (signal, users) in [(Signal::SIGKILL, &killed), (Signal::SIGINT, &interrupted)] {
        for (way, child) in users {
            wait_inside(way, child);
            child.signal(signal).unwrap();
            child.wait(FEW_SECONDS).unwrap_or_else(|error| panic!("{signal} does not end who does {way}: {error}"));
        }
    }
    // The deadline, where nobody sends a signal.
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

    // Taking the mount down.
    in_time("umount", || hasty.command("umount").arg(MOUNT).deadline(SOON).run());
    assert!(!is_mounted(&hasty));
    let stuck = patient.command("stat").arg(format!("{MOUNT}/x/never-seen")).spawn(&patient.log_path("stuck")).unwrap();
    wait_inside("stat", &stuck);
    in_time("forebay local umount --force", || {
        own_program(&patient, "forebay")?.args(["local", "umount", "--force"]).deadline(SOON).run()
    });
    assert!(!is_mounted(&patient));
    assert!(!stuck.wait(FEW_SECONDS).unwrap().success());

    // What was written and synced is there when the hosts are.
    restart_all(&mut at.cluster);
    at.clients.iter().try_for_each(|client| at.cluster.mount(client)).unwrap();
    patient
        .shell(&User::root(), &format!("cmp -n 3000000 {MOUNT}/x/f {MOUNT}/x/f && test -d {MOUNT}/killed-stat"))
        .unwrap();

    // Lazily, with somebody stuck inside.
    kill_all(&mut at.cluster);
    let stuck = patient.command("stat").arg(format!("{MOUNT}/x/never-seen")).spawn(&patient.log_path("stuck")).unwrap();
    wait_inside("stat", &stuck);
    in_time("umount -l", || patient.command("umount").args(["-l", MOUNT]).deadline(SOON).run());
    assert!(!is_mounted(&patient));
    stuck.signal(Signal::SIGKILL).unwrap();
    stuck.wait(FEW_SECONDS).unwrap();
}

/// The kernel lets one of them at a time change the folder, and has the others wait where no signal reaches them.
#[test]
fn all_who_wait_in_one_folder_end_soon_after_they_are_killed() {
    let mut at = Mounted::start(1, &ClusterSettings::default()).unwrap();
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
    wait_standing(&children, switches);
    children.iter().for_each(|child| child.signal(Signal::SIGKILL).unwrap());
    let killed = Instant::now();
    for (number, child) in children.iter().enumerate() {
        let left = FEW_SECONDS.saturating_sub(killed.elapsed());
        child.wait(left).unwrap_or_else(|error| panic!("number {number} of {}: {error}", children.len()));
    }
    println!("all ended {:?} after they were killed", killed.elapsed());
}

/// The kernel writes the pages of a mapping back before its program is gone, and says of none of them whose they are.
#[test]
fn who_has_changed_much_of_a_mapped_file_ends_soon_after_being_killed() {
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
    let mut at = Mounted::start(1, &ClusterSettings::default()).unwrap();
    at.lab.expect_logged(&PROVOKED);
    remount(&at, 0, ",timeo=600");
    let node = at.client(0).clone();
    let log = node.log_path("mapped");
    let child = node.command("python3").args(["-c", CHANGE, &format!("{MOUNT}/f")]).spawn(&log).unwrap();
    let is_mapped = || std::fs::read_to_string(&log).unwrap_or_default().contains("mapped");
    wait::until_true("the file is mapped", SOON, is_mapped).unwrap();
    kill_all(&mut at.cluster);
    std::fs::write(at.lab.shared().join("change"), "").unwrap();
    wait_standing(std::slice::from_ref(&child), faults_and_user_time);
    child.signal(Signal::SIGKILL).unwrap();
    let killed = Instant::now();
    child.wait(FEW_SECONDS).unwrap();
    println!("it ended {:?} after it was killed", killed.elapsed());
}

#[test]
fn hosts_that_are_silent_are_no_better_than_dead_ones() {
    let mut at = Mounted::start(1, &ClusterSettings::default()).unwrap();
    at.lab.expect_logged(&PROVOKED);
    // The host that leads the cluster group says so when it goes on.
    at.lab.expect_logged(&["this host heard nobody for a while"]);
    remount(&at, 0, &format!(",timeo={}", TIMEO.as_secs()));
    let node = at.client(0).clone();
    node.shell(&User::root(), &format!("head -c 3000000 /dev/urandom >{MOUNT}/f; sync {MOUNT}/f")).unwrap();
    // They take connections and requests, and never answer.
    for host in at.cluster.names() {
        at.cluster.daemon(&host).signal(Signal::SIGSTOP).unwrap();
    }
    fails_in_time(&node, &format!("stat {MOUNT}/never-seen"));
    // What has been seen is believed until the lease runs out.
    fails_within(&node, &format!("while stat {MOUNT}/f; do sleep 0.1; done; false"), LEASE + TIMEO * 4);
    for script in [format!("dd if={MOUNT}/f of=/dev/null bs=1M iflag=direct"), format!("mkdir {MOUNT}/d")] {
        fails_in_time(&node, &script);
    }
    in_time("umount", || node.command("umount").arg(MOUNT).deadline(SOON).run());
    for host in at.cluster.names() {
        at.cluster.daemon(&host).signal(Signal::SIGCONT).unwrap();
    }
}

/// The kernel had the directory locked for the rename, which waited for it to forget the name of the file that was replaced: until the
/// lease was over, and so for longer than this mount's deadline.
#[test]
fn a_rename_over_a_new_file_of_another_shard_does_not_wait_for_itself() {
    let at = Mounted::start(1, &ClusterSettings::default()).unwrap();
    remount(&at, 0, &format!(",timeo={}", TIMEO.as_secs()));
    // Directories at the top are spread over shards, and the last of many names are believed for longest.
    let script = format!(
        "set -e; cd {MOUNT}; for i in $(seq 8); do
            mkdir a$i b$i; echo new >a$i/f; (cd b$i; touch $(seq 400) f); mv a$i/f b$i/f; grep -q new b$i/f
        done"
    );
    at.client(0).shell(&User::root(), &script).unwrap();
}

#[test]
fn a_mount_whose_client_is_killed_says_so_and_can_be_made_again() {
    let at = Mounted::start(1, &ClusterSettings::default()).unwrap();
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

/// A thread that waited in the kernel for a page kept the killed daemon's descriptors open, and with them the request that had the page. Here
/// another process keeps them.
#[test]
fn a_killed_client_whose_descriptors_stay_open_holds_nobody() {
    let at = Mounted::start(1, &ClusterSettings::default()).unwrap();
    let program = r#"
import ctypes, os, sys
PIDFD_GETFD, daemon = 438, int(sys.argv[1])
device = min(int(fd) for fd in os.listdir(f"/proc/{daemon}/fd") if os.path.realpath(f"/proc/{daemon}/fd/{fd}") == "/dev/fuse")
assert ctypes.CDLL(None).syscall(PIDFD_GETFD, os.pidfd_open(daemon), device, 0) >= 0
os.kill(daemon, 9)
while True:
    try: os.statvfs(sys.argv[2])
    except ConnectionAbortedError: pass
"#;
    let said = fails_in_time(at.client(0), &format!("python3 -c '{program}' $(pgrep -x forebay-client) {MOUNT}"));
    assert!(said.contains("Transport endpoint is not connected"), "{said}");
}
