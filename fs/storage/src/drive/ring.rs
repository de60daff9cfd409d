//! An io_uring for a drive's file, with the file and buffers registered to save per-operation overhead.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;

use bytes::Bytes;
use forebay_direct::{AlignedBuffer, BufferPool};
use io_uring::{IoUring, opcode, squeue, types};

use super::device::IN_FLIGHT_MAX;

/// How much of the process's buffer pool is registered. The kernel locks it in memory, and the pool uses its front first.
const REGISTERED_BYTES: usize = 32 << 20;

pub(super) struct Ring {
    pub(super) uring: IoUring,
    fd: types::Fd,
    /// Whether the file is registered, at index 0.
    knows_file: bool,
    /// Address range of the registered buffer, at index 0; empty if there is none.
    registered: Range<usize>,
}

/// Registers the start of the buffer pool as buffer 0, and returns its addresses. Failure, such as exceeding the locked
/// memory limit, is harmless and gives an empty range.
pub(super) fn register_pool(uring: &IoUring) -> Range<usize> {
    let (start, len) = BufferPool::global().pin(REGISTERED_BYTES);
    let region = libc::iovec { iov_base: start.cast(), iov_len: len };
    // SAFETY: the process's pool is never unmapped, and pinning keeps these pages in place.
    match unsafe { uring.submitter().register_buffers(&[region]) } {
        Ok(()) => start.addr()..start.addr() + len,
        Err(error) => {
            tracing::debug!(%error, "io_uring continues without registered buffers");
            0..0
        }
    }
}

impl Ring {
    /// Creates a ring. With `polled`, completions are found by polling instead of device interrupts.
    pub(super) fn new(file: &File, polled: bool) -> io::Result<Self> {
        // The ring needs an entry per operation, plus one for the poll on the wake-up counter.
        let entries = 2 * IN_FLIGHT_MAX as u32;
        let uring = if polled { IoUring::builder().setup_iopoll().build(entries)? } else { IoUring::new(entries)? };
        Ok(Self { uring, fd: types::Fd(file.as_raw_fd()), knows_file: false, registered: 0..0 })
    }

    /// Registers the file, which saves the kernel a lookup per operation. Failure is harmless.
    pub(super) fn register_file(&mut self) {
        match self.uring.submitter().register_files(&[self.fd.0]) {
            Ok(()) => (self.fd, self.knows_file) = (types::Fd(0), true),
            Err(error) => tracing::debug!(%error, "io_uring continues without a registered file"),
        }
    }

    /// Registers the start of the buffer pool.
    pub(super) fn register_buffers(&mut self) {
        self.registered = register_pool(&self.uring);
    }

    /// Queues an operation. If the submission queue is full, submits it first.
    ///
    /// # Safety
    /// The entry's buffers and file must stay valid until the kernel reports the operation's completion.
    pub(super) unsafe fn push(&mut self, entry: &squeue::Entry) -> io::Result<()> {
        loop {
            // SAFETY: the caller guarantees this function's safety requirements.
            if unsafe { self.uring.submission().push(entry) }.is_ok() {
                return Ok(());
            }
            self.submit()?;
        }
    }

    /// Submits queued operations without waiting. On a polled ring, this also polls for completions.
    pub(super) fn submit(&self) -> io::Result<()> {
        match self.uring.submit() {
            Ok(_) => Ok(()),
            // Interrupted by a signal, or completions must be reaped first.
            Err(error) if matches!(error.raw_os_error(), Some(libc::EINTR | libc::EBUSY | libc::EAGAIN)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Drains the completion queue and returns each operation's user data and result.
    pub(super) fn reaped(&mut self) -> Vec<(u64, i32)> {
        self.uring.completion().map(|entry| (entry.user_data(), entry.result())).collect()
    }

    /// Builds a write of `parts`, skipping the first `done` bytes. The entry points to `vectors`, which this fills in.
    pub(super) fn write(&self, parts: &[Bytes], done: usize, at: u64, vectors: &mut Vec<libc::iovec>) -> squeue::Entry {
        let mut skip = done;
        vectors.clear();
        for part in parts {
            let rest = &part[skip.min(part.len())..];
            skip = skip.saturating_sub(part.len());
            if !rest.is_empty() {
                vectors.push(libc::iovec { iov_base: rest.as_ptr().cast_mut().cast(), iov_len: rest.len() });
            }
        }
        let write = opcode::Writev::new(self.fd, vectors.as_ptr(), vectors.len() as u32);
        self.for_file(write.offset(at + done as u64).build())
    }

    /// Builds a read that fills `buffer` after its first `done` bytes.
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

    /// Returns the index of the registered buffer, if `buffer` lies within it.
    fn place(&self, buffer: &AlignedBuffer) -> Option<u16> {
        let Range { start, end } = buffer.as_ref().as_ptr_range();
        (self.registered.contains(&start.addr()) && end.addr() <= self.registered.end).then_some(0)
    }

    fn for_file(&self, entry: squeue::Entry) -> squeue::Entry {
        if self.knows_file { entry.flags(squeue::Flags::FIXED_FILE) } else { entry }
    }

    /// Unregisters the file, so that it closes with its last descriptor and not only when the kernel tears down the
    /// ring.
    pub(super) fn forget_file(&mut self) {
        if std::mem::take(&mut self.knows_file) && self.uring.submitter().unregister_files().is_err() {
            tracing::debug!("cannot unregister a closing file from io_uring");
        }
    }
}
