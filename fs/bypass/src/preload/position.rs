//! The file range of a call. For `read` and `write` it is reserved by moving the kernel's file position, which is atomic
//! also when threads or processes share the open file.

use forebay_channel::entry::is_valid_range;
use forebay_channel::sys::{self, Errno};

/// Where a call reads or writes.
#[derive(Clone, Copy)]
pub enum At {
    /// At the file position, which it advances.
    Position,
    /// At this offset.
    Offset(i64),
}

impl At {
    /// Interprets the offset of `preadv2` and `pwritev2`.
    pub fn either(offset: i64) -> Self {
        if offset == -1 { Self::Position } else { Self::Offset(offset) }
    }

    /// Where the call would start now.
    pub fn peek(self, fd: i32) -> Option<u64> {
        match self {
            Self::Position => sys::move_position(fd, 0).ok(),
            Self::Offset(offset) => u64::try_from(offset).ok(),
        }
    }

    /// Calls `transfer` with the start of a range of `len` bytes, and gives back the part of the range that it did not
    /// use. Returns `None` if the range is invalid, which is for the kernel to report.
    pub fn reserve(
        self,
        fd: i32,
        len: usize,
        transfer: impl FnOnce(u64) -> Result<usize, Errno>,
    ) -> Option<Result<usize, Errno>> {
        self.reserve_before(fd, len, u64::MAX, transfer)
    }

    /// [`Self::reserve`], which also returns `None` if another thread has moved the position so that the range passes `end`.
    pub fn reserve_before(
        self,
        fd: i32,
        len: usize,
        end: u64,
        transfer: impl FnOnce(u64) -> Result<usize, Errno>,
    ) -> Option<Result<usize, Errno>> {
        if let Self::Offset(offset) = self {
            let start = u64::try_from(offset).ok().filter(|start| is_valid_range(*start, len as u64))?;
            return Some(transfer(start));
        }
        let start = sys::move_position(fd, len as i64).ok()?.checked_sub(len as u64)?;
        let result = (start + len as u64 <= end).then(|| transfer(start));
        let unused = len - result.and_then(Result::ok).unwrap_or(0);
        if unused > 0 {
            // This fails only if another thread has moved the position meanwhile, and then that move stands.
            let _ = sys::move_position(fd, -(unused as i64));
        }
        result
    }
}
