//! A ring with the drive's file, and what can be told the kernel once instead of with each operation.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;

use forebay_direct::{AlignedBuffer, BufferPool};
use io_uring::{IoUring, opcode, squeue, types};

use super::device::IN_FLIGHT_MAX;

/// How much of the process's buffer pool is registered. The kernel locks it in memory, and the pool uses its front first.
const REGISTERED_BYTES: usize = 32 << 20;

/// The parts of a vectored write.
pub(super) type Vectors = [libc::iovec; 2];

pub(super) struct Ring {
    pub(super) uring: IoUring,
    fd: types::Fd,
    /// The kernel has the file in its own table, as number 0.
    knows_file: bool,
    /// Addresses of the registered buffer, number 0; empty if there is none.
    registered: Range<usize>,
}

impl Ring {
    /// `polled`: operations end when they are looked at, and not with an interrupt of the device.
    pub(super) fn new(file: &File, polled: bool) -> io::Result<Self> {
        // One entry more than operations: the poll on the wake-up socket.
        let entries = 2 * IN_FLIGHT_MAX as u32;
        let uring = if polled { IoUring::builder().setup_iopoll().build(entries)? } else { IoUring::new(entries)? };
        Ok(Self { uring, fd: types::Fd(file.as_raw_fd()), knows_file: false, registered: 0..0 })
    }

    /// Tells the kernel of the file, so that it does not look it up for each operation; goes on without where it does not want to know.
    pub(super) fn register_file(&mut self) {
        match self.uring.submitter().register_files(&[self.fd.0]) {
            Ok(()) => (self.fd, self.knows_file) = (types::Fd(0), true),
            Err(error) => tracing::debug!(%error, "io_uring goes on without a registered file"),
        }
    }

    /// Has the kernel keep buffers in place; goes on without where that is more than may be locked.
    pub(super) fn register_buffers(&mut self) {
        let (start, len) = BufferPool::global().pin(REGISTERED_BYTES);
        let region = libc::iovec { iov_base: start.cast(), iov_len: len };
        // SAFETY: the process's pool is never unmapped, and pinning keeps these pages in place.
        match unsafe { self.uring.submitter().register_buffers(&[region]) } {
            Ok(()) => self.registered = start.addr()..start.addr() + len,
            Err(error) => tracing::debug!(%error, "io_uring goes on without registered buffers"),
        }
    }

    /// Queues an operation; where the queue is full what is in it goes to the kernel first.
    ///
    /// # Safety
    /// What the entry names, its buffer and its file, stays until the kernel has reported the operation's end.
    pub(super) unsafe fn push(&mut self, entry: &squeue::Entry) -> io::Result<()> {
        loop {
            // SAFETY: as this function's.
            if unsafe { self.uring.submission().push(entry) }.is_ok() {
                return Ok(());
            }
            self.submit()?;
        }
    }

    /// Hands the queue to the kernel; one that is polled also has it look what has ended. Waits for nothing.
    pub(super) fn submit(&self) -> io::Result<()> {
        match self.uring.submit() {
            Ok(_) => Ok(()),
            // A signal, or completions to reap first.
            Err(error) if matches!(error.raw_os_error(), Some(libc::EINTR | libc::EBUSY | libc::EAGAIN)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// What has ended, and how.
    pub(super) fn reaped(&mut self) -> Vec<(u64, i32)> {
        self.uring.completion().map(|entry| (entry.user_data(), entry.result())).collect()
    }

    /// To write what is left of two parts after `done` bytes. The entry points to `vectors`, which this fills in.
    pub(super) fn write(&self, parts: [&[u8]; 2], done: usize, at: u64, vectors: &mut Vectors) -> squeue::Entry {
        let (mut skip, mut count) = (done, 0);
        for part in parts {
            let rest = &part[skip.min(part.len())..];
            skip = skip.saturating_sub(part.len());
            if !rest.is_empty() {
                vectors[count] = libc::iovec { iov_base: rest.as_ptr().cast_mut().cast(), iov_len: rest.len() };
                count += 1;
            }
        }
        self.for_file(opcode::Writev::new(self.fd, vectors.as_ptr(), count as u32).offset(at + done as u64).build())
    }

    /// To read what is missing in a buffer.
    pub(super) fn read(&self, buffer: &mut AlignedBuffer, done: usize, at: u64) -> squeue::Entry {
        let place = self.place(buffer);
        let rest = &mut buffer.as_mut()[done..];
        let (start, len, at) = (rest.as_mut_ptr(), rest.len() as u32, at + done as u64);
        self.for_file(match place {
            Some(place) => opcode::ReadFixed::new(self.fd, start, len, place).offset(at).build(),
            None => opcode::Read::new(self.fd, start, len).offset(at).build(),
        })
    }

    pub(super) fn flush(&self) -> squeue::Entry {
        self.for_file(opcode::Fsync::new(self.fd).flags(types::FsyncFlags::DATASYNC).build())
    }

    /// The number of the registered buffer, if `buffer` lies in it.
    fn place(&self, buffer: &AlignedBuffer) -> Option<u16> {
        let Range { start, end } = buffer.as_ref().as_ptr_range();
        (self.registered.contains(&start.addr()) && end.addr() <= self.registered.end).then_some(0)
    }

    fn for_file(&self, entry: squeue::Entry) -> squeue::Entry {
        if self.knows_file { entry.flags(squeue::Flags::FIXED_FILE) } else { entry }
    }

    /// The file is closed with its last descriptor then, and not when the kernel comes to clearing the ring away.
    pub(super) fn forget_file(&mut self) {
        if std::mem::take(&mut self.knows_file) && self.uring.submitter().unregister_files().is_err() {
            tracing::debug!("io_uring still knows a file that is being closed");
        }
    }
}
