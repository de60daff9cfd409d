//! Tests a session against a real kernel: signals, deadlines, locks, notifications and request decoding.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use forebay_fuse::abi::{Dialect, NodeId, decode};
use forebay_fuse::transport::{Classic, Lane, Port, Received, Transport};
use forebay_fuse::{Errno, Session, Settings};
use forebay_memory_fs::{FuseAdapter, HANGS, NEVER_CLOSED, unmount};
use nix::sched::{CpuSet, sched_getaffinity};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Timeout for things that should finish at once.
const SOON: Duration = Duration::from_secs(4);
const LATE: Duration = Duration::from_secs(30);
/// Polling interval.
const POLL: Duration = Duration::from_millis(5);

struct Stage {
    dir: tempfile::TempDir,
    session: Session,
    /// Unmounts when dropped.
    _mount: Mount,
}

/// Force-unmounts on drop, even if the test fails. Otherwise a process waiting on the mount would keep the test process
/// from exiting.
struct Mount(PathBuf);

impl Drop for Mount {
    fn drop(&mut self) {
        use nix::mount::{MntFlags, umount2};
        // If the test passed, it is already unmounted.
        let _ = umount2(&self.0, MntFlags::MNT_FORCE | MntFlags::MNT_DETACH);
    }
}

impl Stage {
    fn new(timeout_s: u64, readers: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let settings = Settings { timeout: Duration::from_secs(timeout_s), readers, ..Settings::default() };
        let session = FuseAdapter::mount(FuseAdapter::new(Duration::ZERO), dir.path(), settings);
        let _mount = Mount(dir.path().to_owned());
        Self { dir, session, _mount }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    async fn end(self) {
        unmount(self.dir.path());
        served_to_the_end(self.session).await;
    }
}

/// Waits for the session to end after its unmount.
async fn served_to_the_end(session: Session) {
    tokio::time::timeout(LATE, session.ended).await.expect("it ends with its mount").unwrap().unwrap();
}

fn sh(script: &str, at: &Path) -> Child {
    let mut command = Command::new("/bin/bash");
    command.args(["-c", script]).arg("bash").arg(at).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    command.spawn().unwrap()
}

fn signal(child: &Child, signal: Signal) {
    kill(Pid::from_raw(child.id().cast_signed()), signal).unwrap();
}

/// Polls until `look` returns a value. Returns `None` on timeout.
fn poll<T>(wait_limit: Duration, mut look: impl FnMut() -> Option<T>) -> Option<T> {
    let start = Instant::now();
    loop {
        let seen = look();
        if seen.is_some() || start.elapsed() >= wait_limit {
            return seen;
        }
        std::thread::sleep(POLL);
    }
}

/// Waits for a process to exit. Returns how long that took, or `None` on timeout.
fn ended(child: &mut Child, wait_limit: Duration) -> Option<Duration> {
    let start = Instant::now();
    poll(wait_limit, || child.try_wait().unwrap().map(|_| start.elapsed()))
}

/// Waits until a process is blocked in a FUSE request.
fn inside(child: &Child) {
    let wchan = || fs::read_to_string(format!("/proc/{}/wchan", child.id())).unwrap_or_default();
    let waits = poll(LATE, || wchan().contains("request_wait_answer").then_some(()));
    assert!(waits.is_some(), "it waits in {:?}", wchan());
}

#[tokio::test(flavor = "multi_thread")]
async fn fatal_signals_end_a_waiting_caller() {
    let stage = Stage::new(600, 2);
    for deadly in [Signal::SIGKILL, Signal::SIGINT, Signal::SIGTERM, Signal::SIGUSR1] {
        let mut child = sh("exec cat \"$1\"", &stage.path(HANGS));
        inside(&child);
        signal(&child, deadly);
        assert!(ended(&mut child, SOON).is_some(), "{deadly} does not end it");
    }
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn handled_signals_interrupt_later_and_termination_sooner() {
    let stage = Stage::new(600, 2);
    // The shell itself waits, so its handler can run only after the request is cancelled.
    let script = "trap 'exit 7' INT ALRM; [ -e \"$1\" ]; exit 8";
    let mut child = sh(script, &stage.path(HANGS));
    inside(&child);
    signal(&child, Signal::SIGALRM);
    let took = ended(&mut child, LATE).expect("it ends");
    assert!(took > Duration::from_secs(3), "{took:?} is too hasty for any signal");
    let mut child = sh(script, &stage.path(HANGS));
    inside(&child);
    signal(&child, Signal::SIGINT);
    let asked = ended(&mut child, LATE).expect("it ends");
    assert!((Duration::from_secs(1)..took).contains(&asked), "{asked:?}: it may have been about to save its results");
    assert_eq!(child.wait().unwrap().code(), Some(7));
    stage.end().await;
}

/// An INTERRUPT can overtake its request if they arrive on different descriptors. Each process looks up its own name,
/// because the kernel serialises lookups of one name and the others would wait uninterruptibly.
#[tokio::test(flavor = "multi_thread")]
async fn no_signal_is_lost_between_many_descriptors() {
    let stage = Stage::new(600, 8);
    for round in 0..60 {
        let mut children: Vec<Child> =
            (0..4).map(|number| sh("exec cat \"$1\"", &stage.path(&format!("{HANGS}{number}")))).collect();
        children.iter().for_each(inside);
        children.iter().for_each(|child| signal(child, Signal::SIGKILL));
        for child in &mut children {
            assert!(ended(child, SOON).is_some(), "round {round}");
        }
    }
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_deadline_ends_a_wait() {
    let stage = Stage::new(1, 2);
    let path = stage.path(HANGS);
    let (error, took) = tokio::task::spawn_blocking(move || {
        let start = Instant::now();
        (fs::metadata(path).unwrap_err(), start.elapsed())
    })
    .await
    .unwrap();
    assert_eq!(error.raw_os_error(), Some(nix::libc::ETIMEDOUT));
    assert!((Duration::from_secs(1)..Duration::from_secs(8)).contains(&took), "{took:?}");
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn exiting_process_does_not_wait_long_for_flush() {
    let stage = Stage::new(600, 2);
    // A shell would not do: it closes a file when it assigns a descriptor number, and would block there.
    let hold = "import os, sys, time
file = os.open(sys.argv[1], os.O_CREAT | os.O_WRONLY)
held = [file, os.dup(file), os.dup(file)]
time.sleep(100)";
    let path = stage.path(NEVER_CLOSED);
    let mut child = Command::new("/usr/bin/python3").args(["-c", hold]).arg(&path).spawn().unwrap();
    let held = || {
        let descriptors = fs::read_dir(format!("/proc/{}/fd", child.id())).unwrap().flatten();
        descriptors.filter(|descriptor| fs::read_link(descriptor.path()).is_ok_and(|to| to == path)).count()
    };
    poll(LATE, || (held() == 3).then_some(())).expect("it opens the file");
    // This process is already blocked in a close.
    let mut closing = sh("exec 3>\"$1\"", &stage.path(NEVER_CLOSED));
    inside(&closing);
    for child in [&mut child, &mut closing] {
        signal(child, Signal::SIGKILL);
        let took = ended(child, LATE).expect("it ends");
        // One grace period covers all descriptors. Kernels from 6.3 on do not wait at all.
        assert!(took < Duration::from_secs(12), "{took:?}");
    }
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_kinds_are_distinct_and_waits_are_interruptible() {
    let stage = Stage::new(1, 2);
    let path = stage.path("locked");
    let at = path.clone();
    tokio::task::spawn_blocking(move || {
        use nix::fcntl::{FcntlArg, Flock, FlockArg, fcntl};
        let file = File::create(&at).unwrap();
        let whole = nix::libc::flock { l_type: nix::libc::F_WRLCK as i16, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 };
        assert_eq!(fcntl(&file, FcntlArg::F_SETLK(&whole)), Err(Errno::EAGAIN));
        let flock = Flock::lock(file, FlockArg::LockExclusiveNonblock);
        assert!(flock.is_ok());
    })
    .await
    .unwrap();
    let mut child = sh("exec flock \"$1\" true", &path);
    inside(&child);
    // A lock wait has no deadline: it outlasts a later request that times out.
    let hangs = stage.path(HANGS);
    let later = tokio::task::spawn_blocking(move || fs::metadata(hangs).unwrap_err()).await.unwrap();
    assert_eq!(later.raw_os_error(), Some(nix::libc::ETIMEDOUT));
    inside(&child);
    signal(&child, Signal::SIGTERM);
    assert!(ended(&mut child, SOON).is_some());
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn notifications_reach_the_kernel() {
    let stage = Stage::new(60, 2);
    let path = stage.path("file");
    let ino = tokio::task::spawn_blocking(move || {
        fs::write(&path, "content").unwrap();
        std::os::unix::fs::MetadataExt::ino(&fs::metadata(&path).unwrap())
    })
    .await
    .unwrap();
    let notifier = &stage.session.notifier;
    notifier.store(NodeId(ino), 0, "another".into()).await.unwrap();
    notifier.inval_inode(NodeId(ino), 0, 0).await.unwrap();
    notifier.inval_entry(NodeId::ROOT, "file".into()).await.unwrap();
    notifier.delete(NodeId::ROOT, NodeId(ino), "file".into()).await.unwrap();
    notifier.inval_inode(NodeId(987_654), 0, 0).await.expect("invalidating an uncached inode succeeds");
    stage.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_requests_go_through_whole() {
    let stage = Stage::new(60, 2);
    let path = stage.path("large");
    tokio::task::spawn_blocking(move || {
        let content: Vec<u8> = (0..5_000_000u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
        File::create(&path).unwrap().write_all(&content).unwrap();
        assert!(fs::read(&path).unwrap() == content);
    })
    .await
    .unwrap();
    assert_eq!(stage.session.negotiated.write_bytes, 1 << 20);
    stage.end().await;
}

/// A transport that records every request.
struct Recording {
    inner: Classic,
    seen: Arc<Mutex<Vec<Vec<u8>>>>,
}

struct RecordingLane {
    inner: Box<dyn Lane>,
    seen: Arc<Mutex<Vec<Vec<u8>>>>,
}

impl Transport for Recording {
    fn first(&mut self, buffer_bytes: usize) -> io::Result<Box<dyn Lane>> {
        Ok(Box::new(RecordingLane { inner: self.inner.first(buffer_bytes)?, seen: self.seen.clone() }))
    }

    fn more(&mut self, lanes: usize, buffer_bytes: usize) -> io::Result<Vec<Box<dyn Lane>>> {
        let record = |inner| Box::new(RecordingLane { inner, seen: self.seen.clone() }) as Box<dyn Lane>;
        Ok(self.inner.more(lanes, buffer_bytes)?.into_iter().map(record).collect())
    }

    fn notices(&self) -> Arc<dyn Port> {
        self.inner.notices()
    }
}

impl Lane for RecordingLane {
    fn receive(&mut self) -> io::Result<Received> {
        let received = self.inner.receive()?;
        if let Received::Request(bytes, _) = &received {
            self.seen.lock().unwrap().push(bytes.to_vec());
        }
        Ok(received)
    }
}

/// Every request that this kernel sends can be decoded. With `FOREBAY_RECORD=FILE`, two of each kind are saved in the
/// format of the decoder's golden requests.
#[tokio::test(flavor = "multi_thread")]
async fn all_requests_of_this_kernel_decode() {
    let (dir, seen) = (tempfile::tempdir().unwrap(), Arc::new(Mutex::new(Vec::new())));
    let settings = Settings { readers: 1, ..Settings::default() };
    let recorded = seen.clone();
    let session = FuseAdapter::mount_by(FuseAdapter::new(Duration::ZERO), dir.path(), settings, |device| Recording {
        inner: Classic::new(device),
        seen,
    });
    let script = "cd \"$1\" && mkdir d && exec 3>d/f && flock -n 3 && printf hello >&3 && exec 3>&- && ls -l d && \
        ln d/f d/g && ln -s f d/s && readlink d/s && mv d/g d/h && cat d/h && chmod 600 d/f && truncate -s 3 d/f && \
        touch -d @5 d/f && sync d/f && mkfifo d/p && fallocate -l 9 d/f && stat -f . && rm d/h && rm -r d";
    let mut child = sh(script, dir.path());
    ended(&mut child, LATE).expect("it ends");
    assert!(child.wait().unwrap().success());
    unmount(dir.path());
    served_to_the_end(session).await;
    let requests = recorded.lock().unwrap();
    let mut kinds = std::collections::HashMap::new();
    let mut text = "# operation: bytes of the request\n".to_owned();
    for bytes in requests.iter() {
        let request = decode(bytes.clone().into(), Dialect { setxattr_ext: true }).expect("understood");
        let known: &mut u32 = kinds.entry(request.header.opcode).or_default();
        *known += 1;
        if *known > 2 {
            continue;
        }
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        text.push_str(&format!("{:?}: {hex}\n", request.operation));
    }
    for expected in ["Init(", "MkDir {", "Create {", "kind: Flock", "Flush {", "Rename {", "SetAttr(", "Fallocate {"] {
        assert!(text.contains(expected), "no {expected} in {text}");
    }
    if let Some(file) = std::env::var_os("FOREBAY_RECORD") {
        fs::write(file, text).unwrap();
    }
}

/// A value in the `status` file of a thread. It is empty if the thread has ended.
fn status(thread: &Path, name: &str) -> String {
    let text = fs::read_to_string(thread.join("status")).unwrap_or_default();
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap_or_default().trim().to_owned()
}

fn pollers() -> Vec<PathBuf> {
    let threads = fs::read_dir("/proc/self/task").unwrap().flatten().map(|entry| entry.path());
    threads.filter(|thread| status(thread, "Name") == "fuse-poller").collect()
}

/// The calls with which the polling threads have read.
fn read_calls() -> u64 {
    let calls = |thread: &PathBuf| {
        let counts = fs::read_to_string(thread.join("io")).unwrap();
        counts.lines().find_map(|line| line.strip_prefix("syscr: ")).unwrap().parse::<u64>().unwrap()
    };
    pollers().iter().map(calls).sum()
}

fn pinned_pollers() -> usize {
    let all = status(Path::new("/proc/self"), "Cpus_allowed_list");
    pollers().iter().filter(|thread| status(thread, "Cpus_allowed_list") != all).count()
}

fn voluntary_switches() -> u64 {
    pollers().iter().map(|thread| status(thread, "voluntary_ctxt_switches").parse::<u64>().unwrap()).sum()
}

/// The user and system time of the polling threads, in hundredths of a second.
fn cpu_ticks() -> u64 {
    let ticks = |thread: &PathBuf| {
        let stat = fs::read_to_string(thread.join("stat")).unwrap();
        stat.split(' ').skip(13).take(2).map(|field| field.parse::<u64>().unwrap()).sum::<u64>()
    };
    pollers().iter().map(ticks).sum()
}

/// Runs `check` on a mount with three lanes, two of which may poll. Its functions cause a GETATTR and a READ.
async fn with_pollers(idle: Duration, check: impl FnOnce(&dyn Fn(), &dyn Fn())) {
    let allowed = sched_getaffinity(Pid::from_raw(0)).unwrap();
    let core = (0..CpuSet::count()).rfind(|core| allowed.is_set(*core) == Ok(true)).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let settings = Settings { readers: 3, ..Settings::default() };
    let session = FuseAdapter::mount_by(FuseAdapter::new(Duration::ZERO), dir.path(), settings, |device| {
        Classic::polling(device, &[core], idle)
    });
    let _mount = Mount(dir.path().to_owned());
    poll(LATE, || (pollers().len() == 2).then_some(())).expect("both threads run");
    let path = dir.path().join("data");
    fs::write(&path, [7; 512]).unwrap();
    let file = File::options().read(true).custom_flags(nix::libc::O_DIRECT).open(&path).unwrap();
    check(&|| assert_eq!(file.metadata().unwrap().len(), 512), &|| {
        let mut data = [0_u8; 512];
        file.read_exact_at(&mut data, 0).unwrap();
        assert_eq!(data, [7; 512]);
    });
    drop(file);
    // Lazily, because a child that another test is starting may hold the file.
    nix::mount::umount2(dir.path(), nix::mount::MntFlags::MNT_DETACH).unwrap();
    served_to_the_end(session).await;
    poll(LATE, || pollers().is_empty().then_some(())).expect("the threads end");
}

/// One test, because it finds the threads by their name.
#[tokio::test(flavor = "multi_thread")]
async fn lanes_poll_between_requests_but_not_among_reads_or_when_idle() {
    // On a busy machine, the calling thread itself may pause for any shorter time.
    with_pollers(LATE, |stat, read| {
        let is_only_core = std::thread::available_parallelism().unwrap().get() == 1;
        (0..20).for_each(|_| stat());
        poll(LATE, || (is_only_core || pinned_pollers() == 2).then_some(())).expect("both threads are pinned");
        let before = voluntary_switches();
        (0..200).for_each(|_| stat());
        let switches = voluntary_switches() - before;
        assert!(switches <= 20, "{switches} voluntary switches in 200 requests");
        read();
        poll(LATE, || (pinned_pollers() == 0).then_some(())).expect("both threads are unpinned");
        let before = read_calls();
        (0..200).for_each(|_| read());
        // The kernel may send a GETATTR with each READ, and each lane may have been in a call already.
        let calls = read_calls() - before;
        assert!(calls <= 402 && pinned_pollers() == 0, "{calls} calls for 200 reads");
    })
    .await;
    with_pollers(Duration::from_millis(10), |stat, read| {
        (0..20).for_each(|_| stat());
        let are_asleep = || pollers().iter().all(|thread| status(thread, "State").starts_with('S'));
        poll(LATE, || are_asleep().then_some(())).expect("they stop polling");
        let before = cpu_ticks();
        std::thread::sleep(Duration::from_secs(1));
        let ticks = cpu_ticks() - before;
        assert!(ticks <= 2, "{ticks} % of a core while idle");
        read();
    })
    .await;
}
