use std::io;
use std::sync::atomic::AtomicU64;

use super::*;
use crate::Context;
use crate::abi::{Caller, Encoded, Handle, Header, LockKind, LockMode, LockOwner, LockRange, LockRequest};
use crate::abi::{NodeId, Operation, SetAttr};
use crate::transport::{Port, Ticket};

/// A port that records the id and errno of each reply.
#[derive(Default)]
struct RecordedReplies(Mutex<Vec<(u64, i32)>>);

impl Port for RecordedReplies {
    fn send(&self, _slot: u64, what: &Encoded) -> io::Result<()> {
        let errno = i32::from_ne_bytes(what.head[4..8].try_into().unwrap());
        let unique = u64::from_ne_bytes(what.head[8..16].try_into().unwrap());
        self.0.lock().unwrap().push((unique, errno));
        Ok(())
    }
}

struct Stage {
    told: Arc<RecordedReplies>,
    requests: Arc<Requests>,
    progress: Arc<AtomicU64>,
}

impl Stage {
    /// Starts the monitor thread with a timeout of `timeout_ms`.
    fn new(timeout_ms: u64) -> Self {
        let (told, progress) = (Arc::new(RecordedReplies::default()), Arc::new(AtomicU64::new(0)));
        let requests = Requests::new(Duration::from_millis(timeout_ms), false);
        let (watched, seen) = (requests.clone(), progress.clone());
        std::thread::spawn(move || watched.watch(|| seen.load(Ordering::Relaxed)));
        Self { told, requests, progress }
    }

    fn pending(&self, unique: u64, opcode: Opcode, operation: &Operation, pid: u32) -> Arc<Pending> {
        let caller = Caller { uid: 0, gid: 0, pid };
        let header = Header { opcode, unique, node: NodeId(7), caller };
        Pending::new(header, operation, Ticket::new(self.told.clone(), 0, Some(unique)))
    }

    fn lookup(&self, unique: u64, pid: u32) -> Arc<Pending> {
        self.pending(unique, Opcode::Lookup, &Operation::Lookup { name: "x".into() }, pid)
    }

    fn lock(&self, unique: u64) -> Arc<Pending> {
        let lock = LockRequest {
            handle: Handle(1),
            owner: LockOwner(1),
            kind: LockKind::Flock,
            range: LockRange { first: 0, last: 1 },
            mode: Some(LockMode::Shared),
            pid: 1,
        };
        self.pending(unique, Opcode::SetLkW, &Operation::SetLock { lock, wait: true }, std::process::id())
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        self.requests.end();
    }
}

/// Polls until `holds` is true, for up to 20 s.
fn until(what: &str, holds: impl Fn() -> bool) {
    let start = Instant::now();
    while !holds() {
        assert!(start.elapsed() < Duration::from_secs(20), "{what}");
        std::thread::sleep(Duration::from_millis(5));
    }
}

#[test]
fn lock_wait_ends_on_signal_but_has_no_deadline() {
    let stage = Stage::new(50);
    let lock = stage.lock(10);
    stage.requests.add(&lock);
    let other = stage.lookup(11, std::process::id());
    stage.requests.add(&other);
    until("the other's deadline passes", || other.broken().is_some());
    assert!(lock.broken().is_none());
    stage.requests.interrupt(10);
    assert_eq!(lock.broken().unwrap().0, Errno::EINTR);
}

#[test]
fn interrupt_before_its_request_is_applied() {
    let stage = Stage::new(60_000);
    stage.requests.interrupt(10);
    let lock = stage.lock(10);
    stage.requests.add(&lock);
    assert_eq!(lock.broken().unwrap().0, Errno::EINTR);
    // It is applied only once.
    stage.requests.remove(&lock);
    let again = stage.lock(10);
    stage.requests.add(&again);
    assert!(again.broken().is_none());
}

#[test]
fn ended_requests_do_not_pile_up_and_are_not_waited_for() {
    let stage = Stage::new(60_000);
    stage.requests.add(&stage.lookup(0, 1));
    for unique in 1..10_000 {
        let request = stage.lookup(unique, 2);
        stage.requests.add(&request);
        request.answer(Err(Errno::ENOENT));
        stage.requests.remove(&request);
    }
    assert!(stage.requests.parts.iter().all(|part| part.lock().requests.len() <= 4));
    assert_eq!(stage.requests.unfinished(), [(Opcode::Lookup, 1)]);
}

#[test]
fn guards_outlast_the_one_reply_that_is_sent() {
    let (stage, replies_at_drop) = (Stage::new(60_000), Arc::new(Mutex::new(Vec::new())));
    let at = Context { pending: stage.lookup(2, 1) };
    for number in 0..3 {
        let (told, seen) = (stage.told.clone(), replies_at_drop.clone());
        at.hold(std::mem::DropGuard::new((), move |()| {
            seen.lock().unwrap().push((number, told.0.lock().unwrap().len()));
        }));
    }
    std::thread::scope(|threads| (0..4).for_each(|_| _ = threads.spawn(|| at.pending.answer(Err(Errno::ENOENT)))));
    assert_eq!(*replies_at_drop.lock().unwrap(), [(0, 1), (1, 1), (2, 1)]);
    assert_eq!(stage.told.0.lock().unwrap().len(), 1);
}

#[test]
fn unmatched_interrupts_are_bounded() {
    let stage = Stage::new(60_000);
    (0..10_000).for_each(|unique| stage.requests.interrupt(unique));
    assert_eq!(stage.requests.parts.iter().map(|part| part.lock().early.len()).sum::<usize>(), PARTS * EARLY_MAX);
}

#[test]
fn non_urgent_signal_cancels_after_grace() {
    let stage = Stage::new(60_000);
    let request = stage.lookup(10, std::process::id());
    stage.requests.add(&request);
    stage.requests.interrupt(10);
    assert!(request.broken().is_none());
    until("the grace has passed", || request.broken().is_some());
    let (errno, at) = request.broken().unwrap();
    assert_eq!(errno, Errno::EINTR);
    assert!(at.duration_since(request.since) >= GRACE);
}

/// A database with a timer aborts if a sync returns `EINTR`.
#[test]
fn timer_signal_does_not_cancel_a_sync() {
    let stage = Stage::new(GRACE.as_millis() as u64);
    let sync = Operation::Fsync { handle: Handle(1), data_only: true };
    let sync = stage.pending(10, Opcode::Fsync, &sync, std::process::id());
    stage.requests.add(&sync);
    stage.requests.interrupt(10);
    until("its deadline passes", || sync.broken().is_some());
    assert_eq!(sync.broken().unwrap().0, Errno::EIO);
}

#[test]
fn fatal_signal_cancels_at_once() {
    let stage = Stage::new(60_000);
    // A process that is stopped keeps the signal pending, as one inside the kernel would.
    let mut child = std::process::Command::new("sleep").arg("100").spawn().unwrap();
    let pid = nix::unistd::Pid::from_raw(child.id().cast_signed());
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGSTOP).unwrap();
    let state = || std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    until("it is stopped", || state().contains("State:\tT"));
    let request = stage.lookup(10, child.id());
    stage.requests.add(&request);
    stage.requests.interrupt(10);
    assert!(request.broken().is_none());
    nix::sys::signal::kill(pid, nix::sys::signal::Signal::SIGTERM).unwrap();
    until("the request is cancelled", || request.broken().is_some());
    assert!(request.since.elapsed() < GRACE);
    child.kill().unwrap();
    child.wait().unwrap();
}

#[test]
fn timeouts_return_the_errno_that_posix_allows() {
    let stage = Stage::new(50);
    let lookup = stage.lookup(10, 0);
    let flush = Operation::Flush { handle: Handle(1), lock_owner: LockOwner(1) };
    let flush = stage.pending(11, Opcode::Flush, &flush, 0);
    [&lookup, &flush].into_iter().for_each(|request| stage.requests.add(request));
    until("both are late", || lookup.broken().is_some() && flush.broken().is_some());
    assert_eq!((lookup.broken().unwrap().0, flush.broken().unwrap().0), (Errno::ETIMEDOUT, Errno::EIO));
    assert!(stage.requests.told.load(Ordering::Relaxed));
    // After a request completes in time, the next timeout is logged again.
    let fine = stage.lookup(12, 0);
    stage.requests.remove(&fine);
    assert!(!stage.requests.told.load(Ordering::Relaxed));
}

#[test]
fn progress_extends_deadline_of_data_requests() {
    let stage = Stage::new(1500);
    let truncate = Operation::SetAttr(SetAttr { size: Some(0), ..SetAttr::default() });
    let request = stage.pending(10, Opcode::SetAttr, &truncate, 0);
    let other = stage.lookup(11, 0);
    [&request, &other].into_iter().for_each(|request| stage.requests.add(request));
    until("the other is late", || {
        stage.progress.fetch_add(1, Ordering::Relaxed);
        other.broken().is_some()
    });
    assert!(request.broken().is_none());
    until("nothing is heard any more", || request.broken().is_some());
    assert!(request.since.elapsed() > Duration::from_millis(4000));
}

#[test]
fn monitor_replies_for_handler_that_does_not_stop() {
    let stage = Stage::new(60_000);
    let lock = stage.lock(10);
    stage.requests.add(&lock);
    stage.requests.interrupt(10);
    until("it is answered", || !lock.is_open());
    assert_eq!(stage.told.0.lock().unwrap()[..], [(10, -nix::libc::EINTR)]);
    // The handler's own reply comes too late.
    lock.answer(Ok(crate::abi::Reply::Done));
    assert_eq!(stage.told.0.lock().unwrap().len(), 1);
}

#[test]
fn dropped_request_gets_eio() {
    let stage = Stage::new(60_000);
    drop(stage.lookup(10, 0));
    assert_eq!(stage.told.0.lock().unwrap()[..], [(10, -nix::libc::EIO)]);
    assert_eq!(stage.requests.waiting().len(), 0);
}

/// The handler has stopped by then, so the monitor does not reply for it.
#[tokio::test]
async fn eintr_reply_waits_for_cleanup() {
    let stage = Stage::new(60_000);
    let request = stage.lock(11);
    stage.requests.add(&request);
    let (known, is_known) = tokio::sync::oneshot::channel::<()>();
    Context { pending: request.clone() }.before_interruption(async move { drop(is_known.await) });
    stage.requests.interrupt(11);
    assert_eq!(request.until_cancelled().await, Errno::EINTR);
    let parting = request.part(Errno::EINTR);
    tokio::pin!(parting);
    assert!(tokio::time::timeout(3 * CHECK_INTERVAL, &mut parting).await.is_err(), "it is not known yet");
    assert!(stage.told.0.lock().unwrap().is_empty(), "the watch answered");
    drop(known);
    parting.await;
    request.answer(Err(Errno::EINTR));
    // Any other errno is sent at once.
    let other = stage.lock(12);
    Context { pending: other.clone() }.before_interruption(std::future::pending());
    other.part(Errno::EIO).await;
    other.answer(Err(Errno::EIO));
    assert_eq!(stage.told.0.lock().unwrap()[..], [(11, -nix::libc::EINTR), (12, -nix::libc::EIO)]);
    stage.requests.end();
}

#[tokio::test]
async fn cancellation_before_waiting_is_not_lost() {
    let stage = Stage::new(60_000);
    let request = stage.lookup(10, 0);
    request.cancel(Errno::EINTR);
    request.cancel(Errno::EIO);
    assert_eq!(request.until_cancelled().await, Errno::EINTR);
    request.answer(Err(Errno::EINTR));
}
