//! Pauses a session between requests, so that another program can [resume](super::Session::resume) it.
//!
//! The reader threads stop, and new requests queue in the kernel. Those in flight finish, except waits for locks, which
//! can last for ever. Those are *parked*: their handlers stop without a reply, and run again after the pause.
#![allow(unsafe_code, reason = "a signal that interrupts a read")]

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, Once, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use nix::libc;
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};
use nix::unistd::{Pid, getpid, gettid};

use super::requests::Requests;
use crate::abi::Opcode;
use crate::transport::Ticket;

/// Ends a reader's wait for a request. It is ignored by default, so one that is still pending harms no program.
const WAKE: Signal = Signal::SIGURG;
/// Interval between signals, because one that arrives just before a read is missed.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// A parked request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LockWait {
    /// The number of the lane on which it arrived, and on which it must be answered.
    pub lane: u64,
    /// The request as the kernel sent it.
    pub request: Bytes,
}

/// Stops the reader threads of a session.
pub(super) struct Gate {
    is_closed: AtomicBool,
    /// The readers that are not stopped.
    running: Mutex<Vec<Progress>>,
    opened: Condvar,
}

/// A reader thread's entry in the [`Gate`].
pub(super) struct Reader<'a>(&'a Gate, Progress);

#[derive(Clone)]
struct Progress {
    thread: Pid,
    /// Rises to an even number before each read, and is odd while the thread starts a request.
    step: Arc<AtomicU64>,
}

impl Progress {
    fn step(&self) -> u64 {
        self.step.load(Ordering::Acquire)
    }

    /// Whether the thread has started any request that it had read at this step.
    fn is_past(&self, step: u64) -> bool {
        let waits_for_request =
            || step.is_multiple_of(2) && !super::caller::is_awake(self.thread) && self.step() == step;
        self.step() > (step | 1) || waits_for_request()
    }
}

impl Gate {
    pub fn new(is_closed: bool) -> Arc<Self> {
        Arc::new(Self { is_closed: AtomicBool::new(is_closed), running: Mutex::default(), opened: Condvar::new() })
    }

    fn running(&self) -> MutexGuard<'_, Vec<Progress>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers the calling thread as a reader.
    pub fn enter(&self) -> Reader<'_> {
        // The program that started this one may have blocked it. Unblocking a valid signal cannot fail.
        let _ = SigSet::from(WAKE).thread_unblock();
        let own = Progress { thread: gettid(), step: Arc::default() };
        self.running().push(own.clone());
        Reader(self, own)
    }

    fn set_closed(&self, is_closed: bool) {
        let _running = self.running();
        self.is_closed.store(is_closed, Ordering::SeqCst);
        self.opened.notify_all();
    }

    /// Interrupts the readers that have not stopped. Returns whether there were any.
    fn wake_readers(&self) -> bool {
        static HANDLER: Once = Once::new();
        extern "C" fn do_nothing(_: libc::c_int) {}
        HANDLER.call_once(|| {
            // Without `SA_RESTART`, so that the read returns.
            let action = SigAction::new(SigHandler::Handler(do_nothing), SaFlags::empty(), SigSet::empty());
            // SAFETY: the handler does nothing. Installing one for a valid signal cannot fail.
            let _ = unsafe { sigaction(WAKE, &action) };
        });
        let running = self.running();
        for Progress { thread, .. } in running.iter() {
            // SAFETY: the call takes no pointer. A reader leaves the list before it exits, so the id is still its own.
            unsafe { libc::syscall(libc::SYS_tgkill, getpid().as_raw(), thread.as_raw(), WAKE as libc::c_int) };
        }
        !running.is_empty()
    }
}

impl Reader<'_> {
    /// Blocks while the session is paused. Call it before each read.
    pub fn pass(&self) {
        let Self(gate, own) = self;
        own.step.store((own.step() | 1) + 1, Ordering::Release);
        let is_closed = || gate.is_closed.load(Ordering::SeqCst);
        if is_closed() {
            let mut running = gate.running();
            running.retain(|other| other.thread != own.thread);
            gate.opened.wait_while(running, |_| is_closed()).unwrap_or_else(PoisonError::into_inner).push(own.clone());
        }
    }

    /// Call it after each read.
    pub fn has_read(&self) {
        self.1.step.store(self.1.step() | 1, Ordering::Release);
    }
}

impl Drop for Reader<'_> {
    fn drop(&mut self) {
        self.0.running().retain(|other| other.thread != self.1.thread);
    }
}

/// Pauses and resumes a session. Cheap to clone.
#[derive(Clone)]
pub struct Control {
    pub(super) gate: Arc<Gate>,
    pub(super) requests: Arc<Requests>,
    pub(super) dispatch: Arc<dyn Fn(Bytes, Ticket) + Send + Sync>,
}

impl Control {
    /// Waits until the method of every request that was read from the kernel so far has run up to its first wait.
    pub async fn until_started(&self) {
        let mut readers = Vec::from_iter(self.gate.running().iter().map(|reader| (reader.clone(), reader.step())));
        loop {
            readers.retain(|(reader, step)| !reader.is_past(*step));
            if readers.is_empty() {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Has the readers stop before their next request.
    pub fn pause(&self) {
        self.gate.set_closed(true);
    }

    /// After [`Self::pause`], waits until the readers have stopped and only lock waits are in flight.
    pub async fn until_drained(&self) {
        while self.gate.wake_readers() || !self.unfinished().is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The opcode and the calling thread of each request that [`Self::until_drained`] waits for.
    pub fn unfinished(&self) -> Vec<(Opcode, u32)> {
        self.requests.unfinished()
    }

    /// After [`Self::until_drained`], parks the lock waits. It waits for no server. Await it to its end, or
    /// [`Self::resume`] may miss a request.
    pub async fn park_lock_waits(&self) {
        while self.requests.stop_lock_waits() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// The parked requests, oldest first.
    pub fn lock_waits(&self) -> Vec<LockWait> {
        self.requests.parked()
    }

    /// Runs the parked requests again, and lets the readers continue.
    pub fn resume(&self) {
        for (request, ticket) in self.requests.take_parked() {
            (self.dispatch)(request, ticket);
        }
        self.gate.set_closed(false);
    }
}
