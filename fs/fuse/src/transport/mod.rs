//! Carries requests from the kernel and replies back to it.
//!
//! A [`Transport`] opens lanes. A [`Lane`] is a request channel read by one thread, and each request comes with the
//! [`Ticket`] used to reply to it. The dispatcher depends on nothing else, so another transport, such as io_uring
//! queues, could be added below it.
//!
//! Invariant: every ticket is used. A dropped ticket replies `EIO`, because a request without a reply would block its
//! caller forever.

mod backing;
mod block;
mod buffer;
mod classic;
mod device;
pub mod inherited;
mod polling;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use bytes::Bytes;
use nix::errno::Errno;

use crate::abi::{Encoded, Reply, encode};

pub use backing::{Backing, Backings};
pub use block::{LoopDevice, hold_namespace};
pub use classic::{Classic, Lanes};
pub use device::{Device, MountFlags, MountSettings};
pub use polling::unpin;

/// A connection to the kernel.
pub trait Transport: Send + Sync + 'static {
    /// Opens the lane on which the first request, INIT, arrives. Called once, before the other methods.
    fn first(&mut self, buffer_bytes: usize) -> io::Result<Box<dyn Lane>>;

    /// Opens further lanes. Called once, after the reply to INIT.
    fn more(&mut self, lanes: usize, buffer_bytes: usize) -> io::Result<Vec<Box<dyn Lane>>>;

    /// Returns the port for notifications.
    fn notices(&self) -> Arc<dyn Port>;
}

/// A channel on which requests arrive.
pub trait Lane: Send {
    /// Waits for a request. An error ends the lane.
    fn receive(&mut self) -> io::Result<Received>;

    /// Whether any lane has yet to read a request. False if that is not known.
    fn has_request(&self) -> bool {
        false
    }

    /// Whether the lane may poll.
    fn is_poller(&self) -> bool {
        false
    }
}

/// The result of reading a lane.
pub enum Received {
    /// An encoded request and the ticket for its reply.
    Request(Bytes, Ticket),
    /// A signal has ended the wait, or a lane that polls has found no request.
    Nothing,
    /// The mount has ended.
    End,
}

/// A channel for writing to the kernel.
pub trait Port: Send + Sync {
    /// Writes a notification, or the reply to the request that arrived in `slot`.
    fn send(&self, slot: u64, what: &Encoded) -> io::Result<()>;

    /// Sends a notification's header with an unreadable address for its one byte of data. Fails with `EFAULT` if the
    /// kernel got as far as reading that byte.
    fn send_faulting(&self, _head: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// Sends a request's reply. It must be used exactly once.
pub struct Ticket {
    port: Arc<dyn Port>,
    slot: u64,
    unique: u64,
    is_due: AtomicBool,
}

impl Ticket {
    /// Creates a ticket for a request that arrived in `slot` of `port`. `unique` is its id, or `None` if it takes no
    /// reply.
    pub fn new(port: Arc<dyn Port>, slot: u64, unique: Option<u64>) -> Self {
        Self { port, slot, unique: unique.unwrap_or(0), is_due: AtomicBool::new(unique.is_some()) }
    }

    /// Where in its port the request arrived.
    pub(crate) fn slot(&self) -> u64 {
        self.slot
    }

    /// Whether a reply has yet to be sent.
    pub(crate) fn is_due(&self) -> bool {
        self.is_due.load(SeqCst)
    }

    /// Moves the duty to reply to a new ticket. Of several threads, one gets it.
    pub(crate) fn take(&self) -> Option<Self> {
        (self.is_due() && self.is_due.swap(false, SeqCst))
            .then(|| Self::new(self.port.clone(), self.slot, Some(self.unique)))
    }

    /// Sends the reply.
    pub fn answer(mut self, answer: Result<Reply, Errno>) -> io::Result<()> {
        if std::mem::take(self.is_due.get_mut()) {
            self.port.send(self.slot, &encode(self.unique, answer))
        } else {
            Ok(())
        }
    }

    /// Discards the ticket of a request that takes no reply.
    pub fn discard(mut self) {
        *self.is_due.get_mut() = false;
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        if !*self.is_due.get_mut() {
            return;
        }
        let unique = self.unique;
        tracing::error!(unique, "a request was dropped without a reply");
        if let Err(error) = self.port.send(self.slot, &encode(unique, Err(Errno::EIO))) {
            tracing::debug!(unique, %error, "cannot send an error reply for a dropped request");
        }
    }
}
