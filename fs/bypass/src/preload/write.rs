//! Large writes. The part below the daemon's mark goes through the kernel; the rest is copied into the channel piece by
//! piece, while the daemon takes the earlier pieces.

use forebay_channel::entry::{CHAINED, MORE, Operation, Outcome, Request};
use forebay_channel::sys::{self, Errno, Status};

use super::buffers::{Buffers, Memory};
use super::hints::{Backoff, SKIPPED_CALLS};
use super::position::At;
use super::slots::{Claim, PIECE_BYTES, PIECES};
use super::{Attempt, next};
use crate::connection::{Connection, allows_writes};
use crate::glibc;

/// Smaller writes gain less than the checks and the round trips cost.
pub const MIN_WRITE_BYTES: usize = 256 << 10;

/// Devices that are not Forebay, or that refused a channel.
static DEVICES: Backoff<64> = Backoff::new();

/// Carries out a write if it can bypass the kernel.
///
/// # Safety
/// The buffers must be valid for reading.
pub unsafe fn attempt(fd: i32, buffers: Buffers, at: At) -> Attempt {
    // SAFETY: the caller vouches for the buffers.
    let memory = unsafe { buffers.checked() }.filter(|memory| memory.len >= MIN_WRITE_BYTES)?;
    if !glibc::is_bypass_enabled() {
        return None;
    }
    next::cancellation_point();
    // SAFETY: the caller vouches for the buffers.
    unsafe { carry_out(fd, &qualifying_file(fd)?, &memory, at) }
}

/// The status of an open file, if its writes may be able to bypass the kernel.
pub fn qualifying_file(fd: i32) -> Option<Status> {
    let status = Status::of(fd).ok().filter(|status| status.is_regular() && status.may_be_fuse())?;
    (!DEVICES.skips(status.device_number()) && allows_writes(sys::open_flags(fd).ok()?)).then_some(status)
}

/// Carries out a write to a [qualifying file](qualifying_file). This is no cancellation point.
///
/// # Safety
/// The memory must be valid for reading.
pub unsafe fn carry_out(fd: i32, status: &Status, memory: &Memory, at: At) -> Attempt {
    let device = status.device_number();
    let mut slot = Claim::new(device)?;
    // Binding on every call costs little beside a large write, and names the open file that `fd` refers to now.
    let Ok(binding) = slot.bind(fd, |binding| binding.write_from != u64::MAX) else {
        DEVICES.set(device, SKIPPED_CALLS);
        return None;
    };
    slot.fetched = None;
    let connection = slot.connection.as_mut().filter(|_| binding.attached && binding.write_from != u64::MAX)?;
    at.reserve(fd, memory.len, |start| {
        // SAFETY: the caller's function is a write.
        let through_kernel = |range| unsafe { memory.through_kernel(sys::SYS_pwrite64, fd, start, range) };
        let head = (binding.bypass_from(start) - start).min(memory.len as u64) as usize;
        let done = through_kernel(0..head)?;
        if done < head {
            return Ok(done);
        }
        let write = Write { fd, inode: status.inode, handle: binding.handle, start, memory };
        through_kernel(write.stream(connection, head)?..memory.len)
    })
}

/// A write whose range is reserved.
struct Write<'a> {
    fd: i32,
    inode: u64,
    handle: u64,
    /// The file offset of the first byte of `memory`.
    start: u64,
    memory: &'a Memory,
}

impl Write<'_> {
    /// Sends the bytes from `from` on. Returns where the part that the daemon took ends.
    fn stream(&self, connection: &mut Connection, from: usize) -> Result<usize, Errno> {
        let (mut sent, mut done, mut pieces) = (from, from, 0);
        let (mut is_accepted, mut error) = (true, None);
        loop {
            let (has_more, outstanding) = (is_accepted && sent < self.memory.len, connection.ring.outstanding());
            if has_more && outstanding < PIECES {
                let len = self.send(connection, sent, pieces);
                is_accepted = len > 0;
                (sent, pieces) = (sent + len, pieces + 1);
                continue;
            }
            if outstanding == 0 {
                return error.map_or(Ok(done), Err);
            }
            // Writes complete in order, and after one that is not done in full the daemon refuses the rest of the chain.
            match connection.next_completion(self.fd, if has_more { PIECES / 2 } else { outstanding }) {
                Some((asked, Outcome::Done(len))) => {
                    done += len as usize;
                    is_accepted &= u64::from(len) == asked;
                }
                Some((_, Outcome::Failed(errno))) => (is_accepted, error) = (false, error.or(Some(errno))),
                Some((_, Outcome::Refused)) | None => is_accepted = false,
            }
        }
    }

    /// Submits piece number `piece`, which starts at `from`. Returns its length, or 0 if the channel is closed.
    fn send(&self, connection: &mut Connection, from: usize, piece: u32) -> usize {
        let offset = self.start + from as u64;
        // Pieces that end on multiples of their size become stripes without another copy.
        let len = (PIECE_BYTES - offset as usize % PIECE_BYTES).min(self.memory.len - from);
        let buffer = (piece % PIECES) * PIECE_BYTES as u32;
        // SAFETY: the piece fits its part of the data area, whose previous request has completed.
        unsafe { self.memory.copy_to(from..from + len, connection.ring.data().add(buffer as usize)) };
        let flags = if piece > 0 { CHAINED } else { 0 } | if from + len < self.memory.len { MORE } else { 0 };
        let (inode, handle) = (self.inode, self.handle);
        let request = Request { operation: Operation::Write, flags, inode, handle, offset, len: len as u32, buffer };
        if connection.ring.submit(len as u64, &request).is_err() {
            return 0;
        }
        connection.ring.notify();
        len
    }
}
