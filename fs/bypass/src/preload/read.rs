//! Reads of frozen files on the dataset mount.
//!
//! A small file is fetched whole by its first read, and later reads copy from the channel. Under `O_DIRECT` a read of any
//! size is sent as it is. Other reads need the kernel's page cache and read-ahead.

use core::sync::atomic::{AtomicU32, Ordering::Relaxed};

use forebay_channel::entry::{MAX_FETCH_BYTES, Operation, Outcome, Request};
use forebay_channel::sys::{self, Status};

use super::buffers::{Buffers, Memory};
use super::hints::{Backoff, SKIPPED_CALLS};
use super::position::At;
use super::slots::{Claim, FileIdentity, PIECE_BYTES, PIECES, State};
use super::{Attempt, next};
use crate::connection::{Connection, allows_reads};
use crate::glibc;

const HINTED_DESCRIPTORS: usize = 1024;

/// Descriptors whose last check failed.
static DESCRIPTORS: Backoff<HINTED_DESCRIPTORS> = Backoff::new();
/// Per descriptor, a digest of the inode that was last fetched for it, or 0.
static FETCHED: [AtomicU32; HINTED_DESCRIPTORS] = [const { AtomicU32::new(0) }; HINTED_DESCRIPTORS];
/// Devices that are not a dataset mount or that refuse, for whole files and for `O_DIRECT`.
static DEVICES: [Backoff<64>; 2] = [const { Backoff::new() }; 2];

/// Drops the hints for a descriptor that is being closed. The close itself is left to libc.
pub fn forget(fd: i32) -> Attempt {
    DESCRIPTORS.set(fd as u32, 0);
    FETCHED[fd as usize % HINTED_DESCRIPTORS].store(0, Relaxed);
    None
}

/// Carries out a read if it can bypass the kernel.
///
/// # Safety
/// The buffers must be valid for writing.
pub unsafe fn attempt(fd: i32, buffers: Buffers, at: At) -> Attempt {
    if DESCRIPTORS.skips(fd as u32) || !glibc::is_bypass_enabled() {
        return None;
    }
    next::cancellation_point();
    // SAFETY: the caller vouches for the buffers.
    let attempt = unsafe { check_and_read(fd, buffers, at) };
    if attempt.is_none() {
        DESCRIPTORS.set(fd as u32, SKIPPED_CALLS);
    }
    attempt
}

/// # Safety
/// As for [`attempt`].
unsafe fn check_and_read(fd: i32, buffers: Buffers, at: At) -> Attempt {
    // The descriptor may have been closed and reused since the last call, so each call identifies its file again.
    let status = Status::of(fd).ok().filter(|status| status.is_regular() && status.may_be_fuse() && status.size > 0)?;
    let is_direct = sys::open_flags(fd).ok().filter(|flags| allows_reads(*flags))? & sys::O_DIRECT != 0;
    let (devices, device) = (&DEVICES[usize::from(is_direct)], status.device[1]);
    if (!is_direct && status.size > MAX_FETCH_BYTES.into()) || devices.skips(device) {
        return None;
    }
    // SAFETY: the caller vouches for the buffers.
    let memory = unsafe { buffers.checked() }?;
    let mut slot = Claim::new(device)?;
    if slot.connection.is_none() {
        let binding = slot.bind(fd, |binding| binding.dataset && (is_direct || binding.fetch_whole));
        if !binding.is_ok_and(|binding| binding.attached) {
            slot.connection = None;
        }
    }
    if slot.connection.is_none() || !slot.is_dataset {
        devices.set(device, SKIPPED_CALLS);
        return None;
    }
    let read = Read { fd, status, memory };
    let attempt = if is_direct { read.direct(&mut slot, at) } else { read.whole(&mut slot, at) };
    if slot.refusals > 0 {
        // One mount can hold datasets that qualify and others that do not, so a single refusal skips little.
        devices.set(device, SKIPPED_CALLS >> 7u32.saturating_sub(slot.refusals));
    }
    attempt
}

/// A read of a file on a dataset mount.
struct Read {
    fd: i32,
    status: Status,
    memory: Memory,
}

impl Read {
    /// The bytes to reserve: no read returns more than the file has.
    fn most_bytes(&self) -> usize {
        self.memory.len.min(self.status.size as usize)
    }

    /// The bytes that a read at `start` returns.
    fn bytes_at(&self, start: u64) -> usize {
        self.memory.len.min(self.status.size.saturating_sub(start) as usize)
    }

    fn whole(&self, slot: &mut State, at: At) -> Attempt {
        let (identity, connection) = (FileIdentity::of(&self.status), slot.connection.as_mut()?);
        if slot.fetched != Some(identity) {
            // A program that alternates between files would fetch each of them again and again.
            let digest = (self.status.inode ^ self.status.inode >> 32) as u32 | 1 << 31;
            if FETCHED[self.fd as usize % HINTED_DESCRIPTORS].swap(digest, Relaxed) == digest {
                return None;
            }
            let is_fetched = self.load(connection, Operation::FetchFrozen, 0, self.status.size as usize);
            slot.refusals = if is_fetched { 0 } else { slot.refusals.saturating_add(1) };
            slot.fetched = is_fetched.then_some(identity);
            slot.fetched?;
        }
        at.reserve(self.fd, self.most_bytes(), |start| {
            let len = self.bytes_at(start);
            // SAFETY: the data area holds the whole file, and `len` is 0 unless the range lies inside the file.
            unsafe { self.memory.copy_from(0..len, connection.ring.data().wrapping_add(start as usize)) };
            Ok(len)
        })
    }

    fn direct(&self, slot: &mut State, at: At) -> Attempt {
        let connection = slot.connection.as_mut()?;
        slot.fetched = None;
        at.reserve(self.fd, self.most_bytes(), |start| {
            let (mut done, len) = (0, self.bytes_at(start));
            while done < len {
                let round = (len - done).min(PIECE_BYTES * PIECES as usize);
                if !self.load(connection, Operation::ReadFrozen, start + done as u64, round) {
                    slot.refusals = slot.refusals.saturating_add(1);
                    // SAFETY: the caller's function is a read.
                    return unsafe { self.memory.through_kernel(sys::SYS_pread64, self.fd, start, done..len) };
                }
                // SAFETY: the daemon has filled `round` bytes of the data area.
                unsafe { self.memory.copy_from(done..done + round, connection.ring.data()) };
                (done, slot.refusals) = (done + round, 0);
            }
            Ok(len)
        })
    }

    /// Has the daemon put `len` bytes of the file at the start of the data area. Returns whether all of them arrived.
    fn load(&self, connection: &mut Connection, operation: Operation, offset: u64, len: usize) -> bool {
        let mut is_complete = true;
        for buffer in (0..len).step_by(PIECE_BYTES) {
            let (inode, offset, len) =
                (self.status.inode, offset + buffer as u64, (len - buffer).min(PIECE_BYTES) as u32);
            let request = Request { operation, flags: 0, inode, handle: 0, offset, len, buffer: buffer as u32 };
            is_complete &= connection.ring.submit(len.into(), &request).is_ok();
        }
        connection.ring.notify();
        while connection.ring.outstanding() > 0 {
            let completion = connection.next_completion(self.fd, connection.ring.outstanding());
            is_complete &= completion.is_some_and(|(len, outcome)| outcome == Outcome::Done(len as u32));
        }
        is_complete
    }
}
