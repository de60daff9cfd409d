//! The I/O trait that the drive engine uses, and the choice between its two backends: io_uring and blocking threads.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::threads::Threads;
use super::uring::Uring;
use bytes::Bytes;
use forebay_direct::AlignedBuffer;

/// The I/O backend of a drive.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum IoEngine {
    /// Use io_uring if the kernel allows it, and threads otherwise.
    #[default]
    Auto,
    /// Use io_uring, and fail to open the drive if it is unavailable.
    Uring,
    /// Use blocking calls on threads.
    Threads,
}

/// Maximum number of operations in flight on one device.
pub(super) const IN_FLIGHT_MAX: usize = 128;

/// A device operation.
#[derive(Debug)]
pub(super) enum Io {
    /// Write the block-aligned `parts`, one after the other, at file offset `at`.
    Write { at: u64, parts: Vec<Bytes> },
    /// Fill `buffer` from file offset `at`.
    Read { at: u64, buffer: AlignedBuffer },
    /// Make completed writes durable.
    Flush,
}

/// A completed operation.
#[derive(Debug)]
pub(super) struct Completion {
    pub(super) id: u64,
    /// The filled buffer if this was a read, or the error.
    pub(super) result: io::Result<Option<AlignedBuffer>>,
}

/// Wakes the engine from its wait. Callable from any thread; never blocks.
pub(super) type Waker = Arc<dyn Fn() + Send + Sync>;

/// Executes operations concurrently, in any order.
pub(super) trait Device {
    /// Starts an operation. The engine bounds the number in flight.
    fn begin(&mut self, id: u64, io: Io);
    /// Waits until an operation completes, the waker is called or `most` has passed. Appends completions to `ended`.
    fn wait(&mut self, most: Duration, ended: &mut Vec<Completion>) -> io::Result<()>;
    /// Returns a waker that interrupts [`Device::wait`].
    fn waker(&self) -> Waker;
    /// The clock used for operation latencies and timeouts.
    fn now(&self) -> Instant {
        Instant::now()
    }
}

/// Starts the requested I/O backend on `file`.
pub(super) fn start(file: Arc<File>, engine: IoEngine) -> io::Result<Box<dyn Device>> {
    match engine {
        IoEngine::Threads => Ok(Box::new(Threads::start(file)?)),
        IoEngine::Uring => Ok(Box::new(Uring::start(file)?)),
        IoEngine::Auto => match Uring::start(Arc::clone(&file)) {
            Ok(uring) => Ok(Box::new(uring)),
            Err(error) => {
                tracing::debug!(%error, "io_uring is unavailable, using threads");
                Ok(Box::new(Threads::start(file)?))
            }
        },
    }
}

#[cfg(test)]
#[path = "device_tests.rs"]
mod tests;
