//! The caller's memory, as one buffer or as a vector of them, addressed like one contiguous range.

use core::ops::Range;

use forebay_channel::sys::{self, Errno};

use crate::MAX_TRANSFER_BYTES;

/// Linux's `IOV_MAX`.
const MAX_SEGMENTS: usize = 1024;
/// Smaller buffers are usually reused, and so have their pages.
const POPULATED_BYTES_MIN: usize = 512 << 10;

/// C's `struct iovec`.
#[derive(Clone, Copy)]
#[repr(C)]
pub struct IoVector {
    base: *mut u8,
    len: usize,
}

/// The buffer arguments of a call, not yet looked at.
#[derive(Clone, Copy)]
pub enum Buffers {
    One(*mut u8, usize),
    Many(*const IoVector, i32),
}

impl Buffers {
    /// Returns the memory that the arguments describe; `None` if the kernel would reject them.
    ///
    /// # Safety
    /// Pointers that are not null must be valid for their lengths while the result is used, and writable for a read.
    pub unsafe fn checked(self) -> Option<Memory> {
        if let Self::Many(vector, count) = self
            && (vector.is_null() || !vector.is_aligned() || count as usize > MAX_SEGMENTS)
        {
            return None;
        }
        let mut memory = Memory { buffers: self, len: 0 };
        let add =
            |sum: usize, part: IoVector| sum.checked_add(part.len).filter(|_| part.len == 0 || !part.base.is_null());
        let len = memory.segments().try_fold(0, add).filter(|len| isize::try_from(*len).is_ok())?;
        memory.len = len.min(MAX_TRANSFER_BYTES);
        Some(memory)
    }
}

/// Valid buffers of the caller.
pub struct Memory {
    buffers: Buffers,
    /// Bytes to transfer.
    pub len: usize,
}

impl Memory {
    fn segments(&self) -> impl Iterator<Item = IoVector> + '_ {
        let count = if let Buffers::Many(_, count) = self.buffers { count as usize } else { 1 };
        (0..count).map(|index| match self.buffers {
            Buffers::One(base, len) => IoVector { base, len },
            // SAFETY: the caller of `checked` vouches for `count` entries.
            Buffers::Many(vector, _) => unsafe { vector.add(index).read() },
        })
    }

    /// The non-empty parts of the segments that make up `range`, each with its offset from the start of the range.
    fn parts(&self, range: Range<usize>) -> impl Iterator<Item = (usize, IoVector)> + '_ {
        let mut end = 0;
        self.segments().filter_map(move |segment| {
            let start = end;
            end += segment.len;
            let (from, to) = (start.max(range.start), end.min(range.end));
            (from < to).then(|| {
                (from - range.start, IoVector { base: segment.base.wrapping_add(from - start), len: to - from })
            })
        })
    }

    /// Copies a range of the caller's memory to `target`.
    ///
    /// # Safety
    /// `target` must be valid for the length of the range, and not part of the caller's memory.
    pub unsafe fn copy_to(&self, range: Range<usize>, target: *mut u8) {
        for (offset, part) in self.parts(range) {
            // SAFETY: the callers of `checked` and of this function vouch for both sides.
            unsafe { part.base.copy_to_nonoverlapping(target.add(offset), part.len) };
        }
    }

    /// Has the kernel allocate the pages of a range that is about to be filled. That costs much less than a fault for
    /// each page of a new buffer.
    pub fn populate(&self, range: Range<usize>) {
        const PAGE: usize = super::page_cache::PAGE_BYTES as usize;
        for (_, part) in self.parts(range).filter(|(_, part)| part.len >= POPULATED_BYTES_MIN) {
            let (start, end) =
                ((part.base as usize).next_multiple_of(PAGE), (part.base as usize + part.len) / PAGE * PAGE);
            // SAFETY: the advice changes no byte and no mapping. If it fails, as before Linux 5.14, the copy faults.
            let _ = unsafe { sys::call(sys::SYS_madvise, [start, end - start, sys::MADV_POPULATE_WRITE]) };
        }
    }

    /// Fills a range of the caller's memory from `source`.
    ///
    /// # Safety
    /// As for [`Self::copy_to`], and the call must be a read.
    pub unsafe fn copy_from(&self, range: Range<usize>, source: *const u8) {
        for (offset, part) in self.parts(range) {
            // SAFETY: the callers of `checked` and of this function vouch for both sides.
            unsafe { part.base.copy_from_nonoverlapping(source.add(offset), part.len) };
        }
    }

    /// Transfers `range` with `pread64` or `pwrite64`, given that the whole call starts at file offset `start` and all
    /// before the range is done. Returns the bytes done in all.
    ///
    /// # Safety
    /// `call` must be the system call that matches the caller's function.
    pub unsafe fn through_kernel(&self, call: usize, fd: i32, start: u64, range: Range<usize>) -> Result<usize, Errno> {
        let mut done = range.start;
        for (_, part) in self.parts(range) {
            // SAFETY: the callers of `checked` and of this function vouch for the memory and the direction.
            match unsafe { sys::call(call, [fd as usize, part.base as usize, part.len, start as usize + done]) } {
                Ok(len) if len == part.len => done += len,
                Ok(len) => return Ok(done + len),
                // A write-back error is reported only once, so a partial count must not hide it.
                Err(errno) if done == 0 || (call == sys::SYS_pwrite64 && errno != sys::EINTR) => return Err(errno),
                Err(_) => break,
            }
        }
        Ok(done)
    }
}

#[cfg(test)]
#[path = "buffers_tests.rs"]
mod tests;
