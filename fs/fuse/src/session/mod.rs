//! Serves a mount: INIT negotiation, reader threads, and the table of waiting requests.
//!
//! [`Session::start`] replies to the kernel's INIT, then opens the configured number of lanes (request channels), each
//! with a thread. A thread runs a request until it would block. The rest continues on the runtime, monitored by
//! [`requests`]: as a task, or for a small read in the lane's [`runner`]. The session ends when the kernel has closed
//! every lane: after `umount`, an abort through `/sys/fs/fuse/connections`, or process exit. [`Control`] pauses a
//! session for the next program of the process.
//!
//! Invariants:
//!
//! * Every request gets exactly one reply.
//! * A signal can end every wait, and every wait except for a lock has a deadline.
//! * A reader thread never waits for a request, except for a permit when too many are in flight.

mod blocking;
mod caller;
mod dispatch;
mod guards;
mod negotiate;
mod notifier;
pub mod own_calls;
mod pause;
mod pending;
mod permits;
mod probe;
mod process;
mod requests;
mod runner;
mod standby;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use nix::errno::Errno;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::Filesystem;
use crate::abi::{DecodeError, Dialect, Operation, Reply, decode};
use crate::transport::{Classic, Lane, Received, Transport};
use dispatch::Dispatcher;
use pause::Gate;
use permits::Permits;
use requests::Requests;

pub use blocking::Blocking;
pub use caller::{Closing, catches, closing, has_stopped, is_ending, is_killed_program_stuck};
pub use negotiate::{Negotiated, Settings};
pub use notifier::Notifier;
pub use pause::{Control, LockWait};
pub use pending::Context;
pub use probe::{Probe, Probed};
pub use process::{exit_status, until_ended};
pub use standby::{SkippedFlush, Standby};

/// Buffer space for a request's headers, in addition to its data.
const REQUEST_FIXED_BYTES: usize = 4096;
/// How often a closed session checks for requests in flight.
const DRAIN_POLL: Duration = Duration::from_millis(5);

/// Why a session could not start.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// A system call failed.
    #[error("{what}: {source}")]
    Io {
        /// The step that failed.
        what: &'static str,
        source: io::Error,
    },
    /// The kernel's first request could not be decoded.
    #[error(transparent)]
    Greeting(#[from] DecodeError),
    /// The kernel's first request is not INIT, or there was none.
    #[error("the kernel sent no FUSE INIT request")]
    NoGreeting,
    /// The kernel's protocol version is unsupported.
    #[error("the kernel speaks version {major}.{minor} of FUSE, which is too old: version 7.24 (Linux 4.5) is needed")]
    Version {
        /// The kernel's major version.
        major: u32,
        /// The kernel's minor version.
        minor: u32,
    },
}

/// A mount being served.
pub struct Session {
    /// The parameters negotiated with the kernel.
    pub negotiated: Negotiated,
    /// Resolves when the mount ends, with an error unless the kernel ended it.
    pub ended: oneshot::Receiver<io::Result<()>>,
    /// Sends notifications to the kernel.
    pub notifier: Notifier,
    /// Requests in flight.
    pub in_flight: InFlight,
    /// Pauses the session.
    pub control: Control,
}

/// A handle for waiting on the requests in flight.
#[derive(Clone)]
pub struct InFlight(Arc<Permits>);

impl InFlight {
    /// Fails every request with `ENOTCONN` from now on, so a flush that follows covers all that applications saw succeed.
    /// Then waits up to `timeout` for those in flight, except lock waits, and returns whether they have finished.
    pub async fn close(&self, timeout: Duration) -> bool {
        // Waiting for the permits instead would block the reader threads, which also deliver the callers' signals.
        self.0.close();
        let drained = async {
            while self.0.are_any_taken() {
                tokio::time::sleep(DRAIN_POLL).await;
            }
        };
        tokio::time::timeout(timeout, drained).await.is_ok()
    }
}

impl Session {
    /// Starts serving a mount. Requests that have to wait continue on `runtime`. Blocks until INIT has been answered.
    pub fn start<F: Filesystem>(
        mut transport: impl Transport,
        filesystem: Arc<F>,
        settings: Settings,
        runtime: Handle,
    ) -> Result<Self, SessionError> {
        let mut first = transport.first(buffer_bytes(&settings)).map_err(failed("the device cannot be read"))?;
        let negotiated = greet(&mut *first, &settings)?;
        Self::serve((transport, first), negotiated, Gate::new(false), filesystem, settings, runtime)
    }

    /// Continues a session that the previous program of this process has paused, on all of its lanes. It stays paused
    /// until [`Control::resume`].
    pub fn resume<F: Filesystem>(
        mut transport: Classic,
        (negotiated, lock_waits): (Negotiated, Vec<LockWait>),
        filesystem: Arc<F>,
        settings: Settings,
        runtime: Handle,
    ) -> Result<Self, SessionError> {
        let lanes = transport.lanes();
        let (readers, request_bytes) = (lanes.devices().len(), settings.request_bytes.max(negotiated.write_bytes));
        let settings = Settings { readers, request_bytes, ..settings };
        let first = transport.first(buffer_bytes(&settings)).map_err(failed("the device cannot be read"))?;
        let session = Self::serve((transport, first), negotiated, Gate::new(true), filesystem, settings, runtime)?;
        for (order, LockWait { lane, request }) in (0..).zip(lock_waits) {
            let ticket = lanes.ticket(lane, &request).ok_or_else(|| io::ErrorKind::NotFound.into());
            session.control.requests.park(order, request, ticket.map_err(failed("the lane of a lock wait"))?);
        }
        Ok(session)
    }

    fn serve<F: Filesystem>(
        (mut transport, first): (impl Transport, Box<dyn Lane>),
        negotiated: Negotiated,
        gate: Arc<Gate>,
        filesystem: Arc<F>,
        settings: Settings,
        runtime: Handle,
    ) -> Result<Self, SessionError> {
        let buffer_bytes = buffer_bytes(&settings);
        let more = settings.readers.saturating_sub(1);
        let mut lanes = transport.more(more, buffer_bytes).map_err(failed("the device cannot be cloned"))?;
        lanes.push(first);
        let notifier =
            Notifier::start(&transport.notices(), negotiated).map_err(failed("cannot start a notification thread"))?;
        let requests = Requests::new(settings.timeout, settings.is_hard);
        let watcher = (requests.clone(), filesystem.clone());
        let dispatcher = Arc::new(Dispatcher::new(filesystem, requests.clone(), runtime, negotiated.dialect()));
        let in_flight = InFlight(dispatcher.permits());
        let weak = Arc::downgrade(&dispatcher);
        // Once the readers have ended, so has the mount, and no caller waits for the reply.
        let dispatch = Arc::new(move |request, ticket: crate::transport::Ticket| match weak.upgrade() {
            Some(dispatcher) => dispatcher.run_again(request, ticket),
            None => ticket.discard(),
        });
        let control = Control { gate: gate.clone(), requests: requests.clone(), dispatch };
        let (end, ended) = oneshot::channel();
        let over =
            Arc::new(End { requests, lanes: AtomicUsize::new(lanes.len()), end: std::sync::Mutex::new(Some(end)) });
        thread("fuse-watch", move || watcher.0.watch(|| watcher.1.progress()))?;
        for mut lane in lanes {
            let (dispatcher, over, gate) = (dispatcher.clone(), over.clone(), gate.clone());
            thread(if lane.is_poller() { "fuse-poller" } else { "fuse-reader" }, move || {
                over.lane(dispatcher.serve(&mut *lane, &gate));
            })?;
        }
        Ok(Self { negotiated, ended, notifier, in_flight, control })
    }
}

fn failed(what: &'static str) -> impl Fn(io::Error) -> SessionError {
    move |source| SessionError::Io { what, source }
}

fn buffer_bytes(settings: &Settings) -> usize {
    settings.request_bytes as usize + REQUEST_FIXED_BYTES
}

fn thread(name: &str, run: impl FnOnce() + Send + 'static) -> Result<(), SessionError> {
    let started = std::thread::Builder::new().name(name.into()).spawn(run);
    started.map(drop).map_err(|source| SessionError::Io { what: "cannot start a request thread", source })
}

/// Replies to the kernel's first request, INIT.
fn greet(lane: &mut dyn Lane, settings: &Settings) -> Result<Negotiated, SessionError> {
    let failed = |source| SessionError::Io { what: "the kernel's INIT request", source };
    let (bytes, ticket) = loop {
        match lane.receive().map_err(failed)? {
            Received::Request(bytes, ticket) => break (bytes, ticket),
            Received::Nothing => {}
            Received::End => return Err(SessionError::NoGreeting),
        }
    };
    let request = decode(bytes, Dialect::default())?;
    let Operation::Init(kernel) = request.operation else { return Err(SessionError::NoGreeting) };
    match negotiate::agree(&kernel, settings) {
        Some((negotiated, reply)) => {
            ticket.answer(Ok(Reply::Init(reply))).map_err(failed)?;
            tracing::debug!(?negotiated, offered = kernel.flags, "greeted");
            Ok(negotiated)
        }
        None => {
            // The session fails anyway, so the result of this reply does not matter.
            let _ = ticket.answer(Err(Errno::EPROTO));
            Err(SessionError::Version { major: kernel.major, minor: kernel.minor })
        }
    }
}

/// Ends the session when its last lane ends.
struct End {
    requests: Arc<Requests>,
    lanes: AtomicUsize,
    end: std::sync::Mutex<Option<oneshot::Sender<io::Result<()>>>>,
}

impl End {
    fn lane(&self, result: io::Result<()>) {
        let last = self.lanes.fetch_sub(1, Ordering::AcqRel) == 1;
        if !last && result.is_ok() {
            return;
        }
        if last {
            self.requests.end();
        }
        let end = self.end.lock().unwrap_or_else(std::sync::PoisonError::into_inner).take();
        if let Some(end) = end {
            // The receiver is gone only if the daemon is already exiting.
            let _ = end.send(result);
        }
    }
}
