//! The daemon's end of a channel, behind a safe interface.
//!
//! The application may write anything to the shared memory at any time. The daemon therefore keeps its own ring
//! positions, copies entries before it checks them, and refers to the data area only as atomics.

use std::fs::File;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicU32, AtomicU64};
use std::sync::{Mutex, PoisonError};
use std::{fmt, format, io};

use crate::entry::{Malformed, Outcome, Request};
use crate::layout::{CLOSED, HEADER_BYTES, MAX_DATA_BYTES, Memory, RING_ENTRIES};
use crate::sys::{self, Deadline, Descriptor, Status};

/// Why an application's descriptor cannot be a channel.
#[derive(Debug)]
pub enum AdoptError {
    /// A system call failed.
    Io(io::Error),
    /// It is not a memfd.
    NotMemfd,
    /// It belongs to the user with this uid.
    OtherOwner(u32),
    /// It could shrink, which would kill the daemon with SIGBUS.
    NotSealed,
    /// It has this size, which is out of range.
    Size(u64),
}

impl fmt::Display for AdoptError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(error) => write!(f, "its memory cannot be opened through /proc: {error}"),
            Self::NotMemfd => write!(f, "its descriptor is not a memfd"),
            Self::OtherOwner(uid) => write!(f, "its memory belongs to uid {uid}"),
            Self::NotSealed => write!(f, "the size of its memory is not sealed"),
            Self::Size(bytes) => write!(f, "its memory has an invalid size of {bytes} bytes"),
        }
    }
}

impl std::error::Error for AdoptError {}

impl From<io::Error> for AdoptError {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

/// What the submission ring holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Received {
    /// A submission and its tag. It must be completed exactly once.
    Entry(u64, Result<Request, Malformed>),
    /// Nothing at present.
    Empty,
    /// The channel is closed.
    Closed,
    /// The application claims more outstanding requests than the ring has entries. The channel must be closed.
    Overrun,
}

/// The daemon's end of a channel. One thread receives and sleeps; any thread may copy and complete.
pub struct Endpoint {
    memory: Memory,
    memfd: File,
    received: AtomicU32,
    completed: Mutex<u32>,
    /// A copy of `completed` that rises before the application can see a completion.
    completing: AtomicU32,
}

impl Endpoint {
    /// Maps descriptor `fd` of the thread `pid`, if it is a sealed memfd that `uid` owns.
    pub fn adopt(pid: u32, fd: i32, uid: u32) -> Result<Self, AdoptError> {
        // The descriptor could be a device, a FIFO or a file of this very mount. `O_PATH` and `Status` run none of their code.
        let found = File::options().read(true).custom_flags(libc::O_PATH).open(format!("/proc/{pid}/fd/{fd}"))?;
        let status = Status::of(found.as_raw_fd()).map_err(io::Error::from_raw_os_error)?;
        if !status.is_regular() || status.device != memfd_device().map_err(io::Error::from_raw_os_error)? {
            return Err(AdoptError::NotMemfd);
        }
        if status.uid != uid {
            return Err(AdoptError::OtherOwner(status.uid));
        }
        // `O_NONBLOCK`: a file lease of the application must not hold this call up.
        let path = format!("/proc/self/fd/{}", found.as_raw_fd());
        let memfd = File::options().read(true).write(true).custom_flags(libc::O_NONBLOCK).open(path)?;
        // SAFETY: `F_GET_SEALS` takes no pointer.
        let seals = unsafe { libc::fcntl(memfd.as_raw_fd(), libc::F_GET_SEALS) };
        let required = libc::F_SEAL_SHRINK | libc::F_SEAL_GROW | libc::F_SEAL_SEAL;
        if seals < 0 || seals & required != required {
            return Err(AdoptError::NotSealed);
        }
        // Only a size read after the seals is final.
        let size = memfd.metadata()?.len();
        let data_bytes = (size as usize).saturating_sub(HEADER_BYTES);
        if !(1..=MAX_DATA_BYTES).contains(&data_bytes) {
            return Err(AdoptError::Size(size));
        }
        let memory = Memory::map(memfd.as_raw_fd(), data_bytes, false).map_err(io::Error::from_raw_os_error)?;
        Ok(Self { memory, memfd, received: AtomicU32::new(0), completed: Mutex::new(0), completing: AtomicU32::new(0) })
    }

    /// The size of the data area.
    pub fn data_bytes(&self) -> usize {
        self.memory.data_bytes
    }

    /// Requests received and not completed.
    pub fn in_flight(&self) -> u32 {
        let completed = self.completed.lock().unwrap_or_else(PoisonError::into_inner);
        self.received.load(Relaxed).wrapping_sub(*completed)
    }

    /// Takes the next submission without waiting.
    pub fn receive(&self) -> Received {
        let (header, received) = (self.memory.header(), self.received.load(Relaxed));
        let counter = header.application.counter.load(Acquire);
        if counter & CLOSED != 0 {
            return Received::Closed;
        }
        let in_flight = received.wrapping_sub(self.completing.load(Acquire));
        match counter.wrapping_sub(received << 1) >> 1 {
            0 => Received::Empty,
            waiting if waiting + in_flight > RING_ENTRIES => Received::Overrun,
            _ => {
                let words = header.submissions.load(received);
                self.received.store(received.wrapping_add(1), Relaxed);
                Received::Entry(words[0], Request::decode(words, self.memory.data_bytes))
            }
        }
    }

    /// Waits until [`Self::receive`] may have news, or until the deadline.
    pub fn sleep(&self, deadline: Deadline) {
        let (header, idle) = (self.memory.header(), self.received.load(Relaxed) << 1);
        let is_ready = || header.application.counter.load(SeqCst) != idle;
        if !header.daemon.spin(&header.application, is_ready) {
            header.daemon.sleep(is_ready, deadline);
        }
    }

    /// Publishes the outcome of a request; [`Self::notify`] must follow a batch.
    pub fn complete(&self, tag: u64, outcome: Outcome) {
        let header = self.memory.header();
        let mut completed = self.completed.lock().unwrap_or_else(PoisonError::into_inner);
        header.completions.store(*completed, outcome.encode(tag));
        *completed = completed.wrapping_add(1);
        self.completing.store(*completed, Release);
        header.daemon.counter.store(*completed, SeqCst);
    }

    /// Wakes the application if it sleeps and has as many completions as it waits for.
    pub fn notify(&self) {
        let header = self.memory.header();
        let (application, completed) = (&header.application, &header.daemon.counter);
        if application.sleeping.load(SeqCst) != 0
            && completed.load(SeqCst).wrapping_sub(application.wake_at.load(SeqCst)).cast_signed() >= 0
        {
            application.wake();
        }
    }

    /// Copies bytes out of the data area. Panics if the range is outside it, which that of a decoded request never is.
    pub fn copy_out(&self, buffer: usize, into: &mut [u8]) {
        // SAFETY: `span` checks the source range, and `into` is private memory. A concurrent write by the application
        // changes only which bytes arrive.
        unsafe { self.span(buffer, into.len()).copy_to_nonoverlapping(into.as_mut_ptr(), into.len()) };
    }

    /// Copies bytes into the data area. Panics like [`Self::copy_out`].
    pub fn copy_in(&self, buffer: usize, from: &[u8]) {
        // SAFETY: `span` checks the target range, and `from` is private memory.
        unsafe { self.span(buffer, from.len()).copy_from_nonoverlapping(from.as_ptr(), from.len()) };
    }

    /// Receives up to `len` bytes from a socket into the data area, without waiting. Panics like [`Self::copy_out`].
    pub fn receive_from(&self, socket: BorrowedFd<'_>, buffer: usize, len: usize) -> io::Result<usize> {
        // SAFETY: `span` checks the target range, and the kernel writes only during the call.
        let got = unsafe { libc::recv(socket.as_raw_fd(), self.span(buffer, len).cast(), len, libc::MSG_DONTWAIT) };
        usize::try_from(got).map_err(|_| io::Error::last_os_error())
    }

    /// A range of the data area. Panics like [`Self::copy_out`], and unless both numbers are multiples of 8.
    pub fn words(&self, buffer: usize, len: usize) -> &[AtomicU64] {
        assert!(buffer.is_multiple_of(8) && len.is_multiple_of(8), "not whole words");
        // SAFETY: `span` checks the range, which is aligned because the data area is, and stays mapped as long as `self`.
        // Atomics may change behind a shared reference.
        unsafe { core::slice::from_raw_parts(self.span(buffer, len).cast::<AtomicU64>(), len / 8) }
    }

    fn span(&self, buffer: usize, len: usize) -> *mut u8 {
        assert!(buffer.checked_add(len).is_some_and(|end| end <= self.memory.data_bytes), "outside the data area");
        self.memory.data().wrapping_add(buffer)
    }

    /// Whether the application has unmapped the channel: it has exited, called `exec` or dropped its end.
    pub fn is_abandoned(&self) -> bool {
        self.memfd.try_lock().is_ok()
    }

    /// Closes the channel unless a request is in flight or has just been submitted. Returns whether it did.
    pub fn close_if_idle(&self) -> bool {
        let (counter, idle) = (&self.memory.header().application.counter, self.received.load(Relaxed) << 1);
        self.in_flight() == 0 && counter.compare_exchange(idle, idle | CLOSED, SeqCst, Relaxed).is_ok()
    }

    /// Closes the channel. Submissions that were not received are never completed.
    pub fn close(&self) {
        self.memory.header().application.counter.fetch_or(CLOSED, SeqCst);
    }
}

/// The device of the kernel's internal tmpfs, which holds every memfd that does not use huge pages.
fn memfd_device() -> Result<[u32; 2], sys::Errno> {
    // SAFETY: the name is a C string.
    let fd = unsafe { sys::call(sys::SYS_memfd_create, [c"forebay-probe".as_ptr() as usize, sys::MFD_CLOEXEC]) }?;
    let own = Descriptor(fd as i32);
    Ok(Status::of(own.number())?.device)
}

#[cfg(test)]
#[path = "daemon_tests.rs"]
mod tests;
