//! Decides how a read is carried out.
//!
//! A small frozen file is fetched whole by its first read, and later reads copy from the channel. [Large and direct
//! reads](super::large_read) are sent as they are, unless the page cache should keep the file. Other reads need the
//! kernel's page cache and read-ahead.

use core::sync::atomic::{AtomicU32, Ordering::Relaxed};

use forebay_channel::control::Binding;
use forebay_channel::entry::{MAX_FETCH_BYTES, Operation, Outcome, Request};
use forebay_channel::sys::{self, Errno, Status};

use super::buffers::{Buffers, Memory};
use super::hints::{Backoff, SKIPPED_CALLS};
use super::large_read::{BoundFile, MIN_READ_BYTES};
use super::position::At;
use super::slots::{Claim, FileIdentity, State};
use super::{Attempt, next, page_cache};
use crate::connection::{Connection, allows_reads};
use crate::glibc;

const HINTED_DESCRIPTORS: usize = 1024;
/// After this many large reads in a row have found their data cached, the next ones are not checked. A program's look at
/// the head and the tail of a file must not end the checks.
const CACHED_READS: u32 = 8;

/// Descriptors whose last check failed, for small reads and for large ones.
static DESCRIPTORS: [Backoff<HINTED_DESCRIPTORS>; 2] = [const { Backoff::new() }; 2];
/// Per descriptor, a digest of the inode that was last fetched or bound for it, or 0.
static USED: [AtomicU32; HINTED_DESCRIPTORS] = [const { AtomicU32::new(0) }; HINTED_DESCRIPTORS];
/// Devices that are not Forebay or that refuse, for whole files and for other reads.
static DEVICES: [Backoff<64>; 2] = [const { Backoff::new() }; 2];

/// Drops the hints for a descriptor that is being closed. The close itself is left to libc.
pub fn forget(fd: i32) -> Attempt {
    DESCRIPTORS.iter().for_each(|hints| hints.set(fd as u32, 0));
    USED[fd as usize % HINTED_DESCRIPTORS].store(0, Relaxed);
    None
}

/// Carries out a read if it can bypass the kernel.
///
/// # Safety
/// The buffers must be valid for writing.
pub unsafe fn attempt(fd: i32, buffers: Buffers, at: At) -> Attempt {
    // SAFETY: the caller vouches for the buffers.
    let memory = unsafe { buffers.checked() }.filter(|memory| memory.len > 0)?;
    let hints = &DESCRIPTORS[usize::from(memory.len >= MIN_READ_BYTES)];
    if hints.skips(fd as u32) || !glibc::is_bypass_enabled() {
        return None;
    }
    next::cancellation_point();
    let skip_next_calls = || hints.set(fd as u32, SKIPPED_CALLS);
    match check_and_read(fd, memory, at) {
        Verdict::Done(result) => return Some(result),
        Verdict::DoneByKernel(result) => {
            skip_next_calls();
            return Some(result);
        }
        Verdict::NotThisCall => {}
        Verdict::NotThisFile => skip_next_calls(),
    }
    None
}

/// What has become of a read.
enum Verdict {
    Done(Result<usize, Errno>),
    /// The daemon refused, and the library has made the system call.
    DoneByKernel(Result<usize, Errno>),
    NotThisCall,
    NotThisFile,
}

fn check_and_read(fd: i32, memory: Memory, at: At) -> Verdict {
    // The descriptor may have been closed and reused since the last call, so each call identifies its file again.
    let status = Status::of(fd).ok().filter(|status| status.is_regular() && status.may_be_fuse() && status.size > 0);
    let read = status.and_then(|status| {
        Some(Read { fd, flags: sys::open_flags(fd).ok().filter(|flags| allows_reads(*flags))?, status, memory })
    });
    let verdict = read.and_then(|read| match read.status.size <= MAX_FETCH_BYTES.into() {
        _ if read.is_direct() => read.sent_as_it_is(at),
        true => read.of_small_file(at).map(Verdict::Done),
        false if read.memory.len >= MIN_READ_BYTES => read.sent_as_it_is(at),
        false => None,
    });
    verdict.unwrap_or(Verdict::NotThisFile)
}

/// A read of a regular file that may be on one of the mounts.
pub struct Read {
    pub fd: i32,
    /// The flags of the open file.
    pub flags: u32,
    pub status: Status,
    pub memory: Memory,
}

impl Read {
    pub fn is_direct(&self) -> bool {
        self.flags & sys::O_DIRECT != 0
    }

    /// The bytes that a read at `start` returns, going by the kernel's size.
    pub fn bytes_at(&self, start: u64) -> usize {
        self.memory.len.min(self.status.size.saturating_sub(start) as usize)
    }

    /// Records that the descriptor is used for this file. Returns whether it was already.
    fn mark_used(&self) -> bool {
        let digest = (self.status.inode ^ self.status.inode >> 32) as u32 | 1 << 31;
        USED[self.fd as usize % HINTED_DESCRIPTORS].swap(digest, Relaxed) == digest
    }

    fn sent_as_it_is(&self, at: At) -> Option<Verdict> {
        let device = Some(self.status.device_number()).filter(|device| !DEVICES[1].skips(*device))?;
        let mut slot = Claim::new(device)?;
        // The channel comes first, so that the files of other filesystems are never mapped.
        if slot.connection.is_none() {
            self.bind(&mut slot)?;
        }
        if !self.is_direct() {
            let start = at.peek(self.fd)?;
            let len = self.bytes_at(start);
            if len < MIN_READ_BYTES {
                return Some(Verdict::NotThisCall);
            }
            if page_cache::has(self.fd, start..start + len as u64) {
                slot.cached_reads = slot.cached_reads.saturating_add(1);
                return (slot.cached_reads < CACHED_READS).then_some(Verdict::NotThisCall);
            }
            slot.cached_reads = 0;
        }
        let (len, end) = self.reservable(at)?;
        if len == 0 {
            return Some(Verdict::NotThisCall);
        }
        let descriptor = (self.fd, FileIdentity::of(&self.status));
        if !self.mark_used() || slot.bound.as_ref().is_none_or(|file| file.descriptor != descriptor) {
            self.bind(&mut slot)?;
        }
        let State { connection: Some(connection), bound: Some(file), fetched, .. } = &mut *slot else { return None };
        if file.binding.fill_cache && !self.is_direct() {
            return None;
        }
        // The data area is about to be overwritten.
        *fetched = None;
        let mut was_refused = false;
        let result = at.reserve_before(self.fd, len, end, |start| {
            let transferred = self.transfer(connection, file, start, len);
            was_refused = transferred.was_refused;
            transferred.result
        })?;
        if was_refused {
            slot.bound = None;
        }
        Some(if was_refused { Verdict::DoneByKernel(result) } else { Verdict::Done(result) })
    }

    /// How many bytes the call may reserve, and the offset that they must not pass.
    ///
    /// The file position must not pass the end of the file even for a moment. If the file grew meanwhile, another thread
    /// would read from there, and the bytes in between would be skipped.
    fn reservable(&self, at: At) -> Option<(usize, u64)> {
        let At::Position = at else { return Some((self.memory.len, u64::MAX)) };
        let start = at.peek(self.fd)?;
        let is_inside = self.bytes_at(start) == self.memory.len;
        let size = if is_inside { self.status.size } else { Status::current(self.fd).ok()?.size };
        Some((self.memory.len.min(size.saturating_sub(start) as usize), size))
    }

    /// Binds the file to this thread's channel, if the daemon wants its reads.
    fn bind(&self, slot: &mut State) -> Option<()> {
        let is_wanted = |binding: &Binding| binding.large_reads || (binding.dataset && self.is_direct());
        slot.bound = None;
        let Ok(binding) = slot.bind(self.fd, is_wanted) else {
            DEVICES[1].set(self.status.device_number(), SKIPPED_CALLS);
            return None;
        };
        self.mark_used();
        let file = BoundFile { descriptor: (self.fd, FileIdentity::of(&self.status)), binding };
        (binding.attached && is_wanted(&binding)).then(|| slot.bound = Some(file))
    }

    fn of_small_file(&self, at: At) -> Attempt {
        let (devices, device) = (&DEVICES[0], self.status.device_number());
        if devices.skips(device) {
            return None;
        }
        let mut slot = Claim::new(device)?;
        if slot.connection.is_none() {
            let binding = slot.bind(self.fd, |binding| binding.dataset && binding.fetch_whole);
            if !binding.is_ok_and(|binding| binding.attached) {
                slot.connection = None;
            }
        }
        if slot.connection.is_none() || !slot.is_dataset {
            devices.set(device, SKIPPED_CALLS);
            return None;
        }
        let attempt = self.whole(&mut slot, at);
        if slot.refusals > 0 {
            // One mount can hold datasets that qualify and others that do not, so a single refusal skips little.
            devices.set(device, SKIPPED_CALLS >> 7u32.saturating_sub(slot.refusals));
        }
        attempt
    }

    fn whole(&self, slot: &mut State, at: At) -> Attempt {
        let (identity, connection) = (FileIdentity::of(&self.status), slot.connection.as_mut()?);
        if slot.fetched != Some(identity) {
            // A program that alternates between files would fetch each of them again and again.
            if self.mark_used() {
                return None;
            }
            let is_fetched = self.fetch(connection);
            slot.refusals = if is_fetched { 0 } else { slot.refusals.saturating_add(1) };
            slot.fetched = is_fetched.then_some(identity);
            slot.fetched?;
        }
        at.reserve(self.fd, self.bytes_at(0), |start| {
            let len = self.bytes_at(start);
            // SAFETY: the data area holds the whole file, and `len` is 0 unless the range lies inside the file.
            unsafe { self.memory.copy_from(0..len, connection.ring.data().wrapping_add(start as usize)) };
            Ok(len)
        })
    }

    /// Has the daemon put the whole file at the start of the data area. Returns whether it has.
    fn fetch(&self, connection: &mut Connection) -> bool {
        let (operation, inode, len) = (Operation::FetchFrozen, self.status.inode, self.status.size as u32);
        let request = Request { operation, flags: 0, inode, handle: 0, offset: 0, len, buffer: 0 };
        if connection.ring.submit(0, &request).is_err() {
            return false;
        }
        connection.ring.notify();
        connection.next_completion(self.fd, 1).is_some_and(|(_, outcome)| outcome == Outcome::Done(len))
    }
}
