//! Ring entries: requests, their outcomes, and the decoder that stands between shared memory and the daemon.
//!
//! Word 0 of a submission is a tag that the application chooses and the completion repeats.

use crate::sys::Errno;

/// 64-bit words in a submission.
pub const SUBMISSION_WORDS: usize = 6;
/// 64-bit words in a completion.
pub const COMPLETION_WORDS: usize = 2;
/// The largest file that [`Operation::FetchFrozen`] reads.
pub const MAX_FETCH_BYTES: u32 = 1 << 20;

/// Flag of a write: refuse it unless the channel's previous write succeeded in full, so that no hole appears.
pub const CHAINED: u32 = 1;
/// Flag of a write: a chained write follows, so the kernel need not learn the new file size yet.
pub const MORE: u32 = 2;
/// Flag of a read: leave the access time alone.
pub const NO_ACCESS_TIME: u32 = 4;
/// Flag of a read: the application will have the kernel read the same bytes into its page cache right afterwards.
/// The library of 0.3.0 sets it. The daemon refuses such a read, so that it delivers the bytes only once.
pub const THEN_CACHED: u32 = 8;

/// What a request does.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operation {
    /// Reads through a handle of the main mount that is bound to the channel.
    Read = 1,
    /// Writes through such a handle.
    Write = 2,
    /// Reads part of a frozen file of the dataset mount.
    ReadFrozen = 3,
    /// Reads all of a small frozen file. The daemon refuses if the page cache would serve the file better.
    FetchFrozen = 4,
}

/// A read or a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Request {
    /// What to do.
    pub operation: Operation,
    /// [`CHAINED`], [`MORE`], [`NO_ACCESS_TIME`] and [`THEN_CACHED`].
    pub flags: u32,
    /// The file's inode number.
    pub inode: u64,
    /// The bound FUSE handle; 0 for frozen files.
    pub handle: u64,
    /// Offset in the file.
    pub offset: u64,
    /// Bytes to transfer.
    pub len: u32,
    /// Offset of the buffer in the data area.
    pub buffer: u32,
}

/// Why a submission is not a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Malformed {
    /// The operation is unknown.
    Operation,
    /// A flag is unknown, or does not apply to the operation.
    Flags,
    /// The buffer is empty or reaches outside the data area.
    Buffer,
    /// The file range is not valid for the operation.
    Range,
}

impl Request {
    /// Returns the submission for this request.
    pub fn encode(&self, tag: u64) -> [u64; SUBMISSION_WORDS] {
        let pair = |low: u32, high: u32| u64::from(low) | u64::from(high) << 32;
        let kind = pair(self.operation as u32, self.flags);
        [tag, kind, self.inode, self.handle, self.offset, pair(self.len, self.buffer)]
    }

    /// Checks a private copy of a submission. The result's buffer lies inside a data area of `data_bytes`, and its file
    /// range ends at `i64::MAX` at most. Whether the channel may access the file is for the caller to check.
    pub fn decode(words: [u64; SUBMISSION_WORDS], data_bytes: usize) -> Result<Self, Malformed> {
        let [_tag, kind, inode, handle, offset, place] = words;
        let (flags, len, buffer) = ((kind >> 32) as u32, place as u32, (place >> 32) as u32);
        let (operation, known_flags) = match kind as u32 {
            1 => (Operation::Read, NO_ACCESS_TIME | THEN_CACHED),
            2 => (Operation::Write, CHAINED | MORE),
            3 => (Operation::ReadFrozen, THEN_CACHED),
            4 => (Operation::FetchFrozen, 0),
            _ => return Err(Malformed::Operation),
        };
        if flags & !known_flags != 0 {
            return Err(Malformed::Flags);
        }
        if len == 0 || u64::from(buffer) + u64::from(len) > data_bytes as u64 {
            return Err(Malformed::Buffer);
        }
        let is_bad_fetch = operation == Operation::FetchFrozen && (offset != 0 || len > MAX_FETCH_BYTES);
        if is_bad_fetch || !is_valid_range(offset, len.into()) {
            return Err(Malformed::Range);
        }
        Ok(Self { operation, flags, inode, handle, offset, len, buffer })
    }
}

/// Whether the end of a file range fits an `off_t`.
pub fn is_valid_range(offset: u64, len: u64) -> bool {
    offset.checked_add(len).is_some_and(|end| i64::try_from(end).is_ok())
}

/// How a request ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// This many bytes were transferred. A read is short at the end of the file. A write is short if its rest was refused.
    Done(u32),
    /// The request cannot bypass the kernel. The application repeats it with a system call.
    Refused,
    /// The request failed. The application must not repeat it: a write-back error is reported only once.
    Failed(Errno),
}

const REFUSED: i64 = i64::MIN;

impl Outcome {
    /// Returns the completion for this outcome.
    pub fn encode(self, tag: u64) -> [u64; COMPLETION_WORDS] {
        let result = match self {
            Self::Done(bytes) => bytes.into(),
            Self::Refused => REFUSED,
            Self::Failed(errno) => -i64::from(errno),
        };
        [tag, result.cast_unsigned()]
    }

    /// Returns the tag and the outcome of a completion.
    pub fn decode([tag, result]: [u64; COMPLETION_WORDS]) -> (u64, Self) {
        let outcome = match result.cast_signed() {
            bytes @ 0..=0xffff_ffff => Self::Done(bytes as u32),
            errno @ -4095..0 => Self::Failed(-errno as Errno),
            _ => Self::Refused,
        };
        (tag, outcome)
    }
}

#[cfg(test)]
#[path = "entry_tests.rs"]
pub(crate) mod tests;
