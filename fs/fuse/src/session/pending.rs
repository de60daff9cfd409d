//! State of a request in flight: its caller, its reply ticket, and whether it has been cancelled.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::task::Poll;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::task::AtomicWaker;
use nix::errno::Errno;
use tokio::sync::Notify;

use super::guards::Guards;
use crate::abi::{Caller, Header, NodeId, Opcode, Operation, Reply};
use crate::transport::Ticket;

/// Cancels a lock wait in order to [park](super::pause) it. No caller gets this error.
pub(super) const PARKED: Errno = Errno::ERESTART;

/// Set in the id of a request that the kernel sends again.
const RESENT: u64 = 1 << 63;

type Cleanup = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A request in flight.
pub(super) struct Pending {
    pub header: Header,
    pub since: Instant,
    /// It waits for another process's lock, not for a server.
    pub waits_for_lock: bool,
    /// The bytes of a lock wait, from which it can run again.
    pub request: OnceLock<Bytes>,
    /// It may move a lot of data.
    pub moves_data: bool,
    /// Its handler could not finish at once.
    pub has_waited: AtomicBool,
    /// When its caller received a signal.
    pub interrupted: OnceLock<Instant>,
    /// The ids that replace the caller's.
    acts_as: OnceLock<Caller>,
    /// Cleanup to await before replying with `EINTR`.
    before_interruption: Mutex<Option<Cleanup>>,
    parts: AtomicBool,
    /// Taken by whichever side sends the reply.
    ticket: Ticket,
    /// Dropped after the reply is sent.
    held: Guards,
    /// Its handler has ended.
    pub is_over: AtomicBool,
    /// The errno it was cancelled with, or 0.
    broken: AtomicI32,
    /// When it was cancelled.
    cancelled_at: OnceLock<Instant>,
    /// These wake the dispatcher's future, and all others that wait for the cancellation.
    handler: AtomicWaker,
    wake: Notify,
}

impl Pending {
    pub fn new(header: Header, operation: &Operation, ticket: Ticket) -> Arc<Self> {
        Arc::new(Self {
            header,
            since: Instant::now(),
            waits_for_lock: operation.waits_for_a_lock(),
            request: OnceLock::new(),
            moves_data: operation.moves_data(),
            has_waited: AtomicBool::new(false),
            interrupted: OnceLock::new(),
            acts_as: OnceLock::new(),
            before_interruption: Mutex::default(),
            parts: AtomicBool::new(false),
            ticket,
            held: Guards::default(),
            is_over: AtomicBool::new(false),
            broken: AtomicI32::new(0),
            cancelled_at: OnceLock::new(),
            handler: AtomicWaker::new(),
            wake: Notify::new(),
        })
    }

    pub fn pid(&self) -> u32 {
        self.header.caller.pid
    }

    /// Takes over the duty to reply, unless a reply has been sent.
    pub fn take_ticket(&self) -> Option<Ticket> {
        self.ticket.take().inspect(|_| self.held.clear())
    }

    /// Sends the reply, unless one has already been sent.
    pub fn answer(&self, answer: Result<Reply, Errno>) {
        let Some(ticket) = self.ticket.take() else { return };
        let Header { opcode, unique, node, .. } = self.header;
        match ticket.answer(answer).map_err(|error| (error.raw_os_error(), error)) {
            // The mount ended or was aborted before the reply.
            Ok(()) | Err((Some(nix::libc::ENOENT | nix::libc::ENODEV | nix::libc::EPERM), _)) => {}
            Err((_, error)) => tracing::error!(?opcode, unique, node = node.0, %error, "the kernel rejected a reply"),
        }
        self.held.clear();
    }

    /// Whether no reply has been sent yet.
    pub fn is_open(&self) -> bool {
        self.ticket.is_due()
    }

    /// Cancels the request. Its handler stops and replies with `errno`.
    pub fn cancel(&self, errno: Errno) {
        if self.broken.compare_exchange(0, errno as i32, Ordering::AcqRel, Ordering::Relaxed).is_ok() {
            // Only the first caller gets here.
            let _ = self.cancelled_at.set(Instant::now());
            self.handler.wake();
            self.wake.notify_waiters();
        }
    }

    /// The errno and time of the cancellation, if any.
    pub fn broken(&self) -> Option<(Errno, Instant)> {
        let errno = self.broken.load(Ordering::Acquire);
        (errno != 0).then(|| (Errno::from_raw(errno), self.cancelled_at.get().copied().unwrap_or(self.since)))
    }

    /// For `EINTR`, awaits the cleanup that must precede the reply. The handler's future has already been dropped.
    pub async fn part(&self, errno: Errno) {
        let parting = self.before_interruption.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let (Some(parting), Errno::EINTR) = (parting, errno) {
            self.parts.store(true, Ordering::Release);
            parting.await;
        }
    }

    /// Whether the handler has stopped and the reply is only waiting for that cleanup.
    pub fn parts(&self) -> bool {
        self.parts.load(Ordering::Acquire)
    }

    /// [`Self::until_cancelled`] for the dispatcher's future alone. It takes no lock.
    pub fn poll_cancelled(&self, task: &std::task::Context<'_>) -> Poll<Errno> {
        self.handler.register(task.waker());
        self.broken().map_or(Poll::Pending, |(errno, _)| Poll::Ready(errno))
    }

    /// Waits until the request is cancelled, and returns the errno to reply with.
    pub async fn until_cancelled(&self) -> Errno {
        loop {
            let woken = self.wake.notified();
            tokio::pin!(woken);
            // Register before checking, so that a wakeup in between is not lost.
            woken.as_mut().enable();
            if let Some((errno, _)) = self.broken() {
                return errno;
            }
            woken.await;
        }
    }
}

/// The request that a filesystem method is handling.
#[derive(Clone)]
pub struct Context {
    pub(super) pending: Arc<Pending>,
}

impl Context {
    /// The calling thread and its ids.
    pub fn caller(&self) -> Caller {
        self.pending.acts_as.get().copied().unwrap_or(self.pending.header.caller)
    }

    /// Makes [`Self::caller`] return other ids. Only the first call has an effect.
    pub fn act_as(&self, uid: u32, gid: u32) {
        self.pending.acts_as.get_or_init(|| Caller { uid, gid, ..self.pending.header.caller });
    }

    /// The request's opcode.
    pub fn opcode(&self) -> Opcode {
        self.pending.header.opcode
    }

    /// The inode that the request applies to.
    pub fn node(&self) -> NodeId {
        self.pending.header.node
    }

    /// How long the request has taken so far. A wait for another process's lock does not count.
    pub fn service_time(&self) -> Duration {
        if self.pending.waits_for_lock { Duration::ZERO } else { self.pending.since.elapsed() }
    }

    /// Whether the request's handler has had to wait for anything.
    pub fn has_waited(&self) -> bool {
        self.pending.has_waited.load(Ordering::Relaxed)
    }

    /// The request's id, which no other request of the mount has. It is never 0, and a resent request keeps it.
    pub fn unique(&self) -> u64 {
        self.pending.header.unique & !RESENT
    }

    /// Whether an earlier process has read this request and not answered it.
    pub fn is_resent(&self) -> bool {
        self.pending.header.unique & RESENT != 0
    }

    /// Keeps `guard` alive until the reply has been written to the kernel.
    pub fn hold(&self, guard: impl Send + 'static) {
        self.pending.held.add(Box::new(guard));
    }

    /// Delays an `EINTR` reply until `parting` completes. It must complete by itself soon after the method's future is
    /// dropped.
    pub fn before_interruption(&self, parting: impl Future<Output = ()> + Send + 'static) {
        let mut before = self.pending.before_interruption.lock().unwrap_or_else(PoisonError::into_inner);
        *before = Some(Box::pin(parting));
    }

    /// Waits until the request is cancelled; the method's future is dropped soon after. Use it for work that dropping
    /// the future does not stop.
    pub async fn cancelled(&self) {
        self.pending.until_cancelled().await;
    }
}
