//! An endpoint of the library, and its connection events.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::os::fd::RawFd;
use std::task::{Context, Poll, ready};

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::PrivateData;
use crate::error::{VerbsError, checked};
use crate::table::{Event, Handle, Info, Table, event};

/// Owns an endpoint's handle.
pub(crate) struct Identifier {
    pub table: &'static Table,
    pub handle: Handle,
}

// SAFETY: any thread may use an endpoint, and the missing `Sync` keeps two from doing so at once.
unsafe impl Send for Identifier {}

impl Identifier {
    pub fn open(table: &'static Table) -> Result<Self, VerbsError> {
        let mut handle = std::ptr::null_mut();
        // SAFETY: the pointer is writable.
        checked("create an RDMA endpoint", unsafe { (table.open)(&mut handle) })?;
        Ok(Self { table, handle })
    }

    pub fn info(&self) -> Info {
        // SAFETY: the handle is open.
        unsafe { (self.table.info)(self.handle) }
    }

    pub fn bind(&mut self, address: SocketAddr) -> Result<(), VerbsError> {
        // SAFETY: the handle is open.
        checked("bind an RDMA endpoint", unsafe { (self.table.bind)(self.handle, address.into()) }).map(drop)
    }

    pub fn listen(&mut self) -> Result<(), VerbsError> {
        // SAFETY: the handle is open.
        checked("listen for RDMA connections", unsafe { (self.table.listen)(self.handle) }).map(drop)
    }

    pub fn resolve_address(&mut self, peer: SocketAddr, timeout_ms: i32) -> Result<(), VerbsError> {
        // SAFETY: the handle is open.
        let result = unsafe { (self.table.resolve_address)(self.handle, peer.into(), timeout_ms) };
        checked("resolve the RDMA address", result).map(drop)
    }

    pub fn resolve_route(&mut self, timeout_ms: i32) -> Result<(), VerbsError> {
        // SAFETY: the handle is open.
        checked("resolve the RDMA route", unsafe { (self.table.resolve_route)(self.handle, timeout_ms) }).map(drop)
    }

    /// Closes the endpoint. Returns false if its queue pair could not be destroyed.
    fn close(self) -> bool {
        let this = std::mem::ManuallyDrop::new(self);
        // SAFETY: the handle is open, and `drop` does not run for it.
        unsafe { (this.table.close)(this.handle) == 0 }
    }
}

impl Drop for Identifier {
    fn drop(&mut self) {
        // SAFETY: the handle is open and not used again.
        unsafe { (self.table.close)(self.handle) };
    }
}

/// Lets the runtime watch a descriptor of an endpoint.
///
/// # Safety
/// The result is dropped before the endpoint is closed.
pub(crate) unsafe fn watch(fd: RawFd) -> Result<AsyncFd<RawFd>, VerbsError> {
    // SAFETY: the descriptor stays open and the same as long as its endpoint.
    unsafe { AsyncFd::register_with_interest(fd, Interest::READABLE) }.map_err(|error| unwatched(error.into()))
}

pub(crate) fn unwatched(source: std::io::Error) -> VerbsError {
    VerbsError::Call { what: "wait for RDMA events", source }
}

/// A connection event that is no failure.
pub(crate) struct Progress {
    pub kind: u32,
    pub private_data: PrivateData,
    /// The new endpoint of a connection request.
    pub request: Option<Identifier>,
}

/// An endpoint whose events can be awaited.
pub(crate) struct Endpoint {
    // Declared first, so that it is dropped before its descriptor is closed.
    events: AsyncFd<RawFd>,
    pub id: Identifier,
}

impl Endpoint {
    pub fn watch(id: Identifier) -> Result<Self, VerbsError> {
        // SAFETY: the order of the fields, and `close`, drop it first.
        Ok(Self { events: unsafe { watch(id.info().event_fd) }?, id })
    }

    /// Takes the next event. One that ends the connection is an error.
    pub fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<Result<Progress, VerbsError>> {
        loop {
            let mut readable = ready!(self.events.poll_read_ready(context)).map_err(unwatched)?;
            let mut taken = Event::default();
            // SAFETY: the handle is open and the pointer is writable.
            if checked("read RDMA events", unsafe { (self.id.table.next_event)(self.id.handle, &mut taken) })? == 0 {
                readable.clear_ready();
                continue;
            }
            return Poll::Ready(match taken.kind {
                event::UNREACHABLE => Err(VerbsError::Unreachable),
                event::REJECTED => Err(VerbsError::Rejected),
                event::DISCONNECTED => Err(VerbsError::Disconnected),
                event::DEVICE_REMOVED => Err(VerbsError::DeviceRemoved),
                kind => {
                    let table = self.id.table;
                    let request = (kind == event::REQUEST).then(|| Identifier { table, handle: taken.endpoint });
                    Ok(Progress { kind, private_data: taken.private_data, request })
                }
            });
        }
    }

    /// Waits for an event of one kind, and returns its private data.
    pub async fn wait_for(&mut self, kind: u32) -> Result<PrivateData, VerbsError> {
        loop {
            let progress = poll_fn(|context| self.poll_event(context)).await?;
            if progress.kind == kind {
                return Ok(progress.private_data);
            }
        }
    }

    /// Closes the endpoint. Returns false if its queue pair could not be destroyed.
    pub fn close(self) -> bool {
        drop(self.events);
        self.id.close()
    }
}
