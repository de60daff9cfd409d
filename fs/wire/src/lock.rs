//! The *lock* service: application file locks, kept by the leader of each file's shard.
//!
//! Like calls of the [`meta`](crate::meta) service, each call carries the session's registration number. The session
//! also numbers each call that changes locks, and a retry keeps that number, so the change happens once. A waiter
//! long-polls with [`LockCall::Wait`] and keeps its place in the queue between polls.

use forebay_types::{FileLock, FsId, InodeId, LockSpan, SessionId, ShardId};
use serde::{Deserialize, Serialize};

use crate::meta::MetaError;

/// A request to the lock service.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LockRequest {
    pub shard: ShardId,
    pub fs: FsId,
    /// The caller's session. All locks and owners in the call belong to it.
    pub session: SessionId,
    /// The session's registration number with the shard leader.
    pub number: u64,
    /// The call's sequence number.
    pub op: u64,
    /// The session no longer waits for replies to calls with lower sequence numbers.
    pub answered_below: u64,
    /// The operation.
    pub call: LockCall,
}

/// A lock operation.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum LockCall {
    /// Find a conflicting lock. Returns [`LockReply::InTheWay`].
    Test { ino: InodeId, lock: FileLock },
    /// Acquire the lock without waiting.
    Try { ino: InodeId, lock: FileLock },
    /// Acquire the lock, or keep waiting for it. After [`LockReply::Waits`], the caller must poll again soon.
    Wait {
        ino: InodeId,
        lock: FileLock,
        /// Id of the wait. The session chooses a new one for each lock that it waits for.
        wait: u64,
        /// Whether the process may bypass the queue of waiters. Set if it holds locks in other shards, for which they
        /// could be waiting.
        overtakes: bool,
        /// Longest wait for a reply, in milliseconds.
        wait_ms: u32,
    },
    /// Cancel a lock request. Refused if the lock was already granted and the owner's previous locks cannot be
    /// restored.
    Withdraw {
        ino: InodeId,
        lock: FileLock,
        /// Id of the wait; 0 if there was none.
        wait: u64,
        /// Sequence number of the last call that requested the lock. If that call arrives later, it has no effect.
        asked: u64,
        /// The owner's previous locks on the range, which are restored.
        before: Vec<FileLock>,
    },
    /// Release an owner's locks on a byte range.
    Unlock {
        ino: InodeId,
        /// The owner and the range.
        span: LockSpan,
    },
    /// Release all locks that were acquired through an open file.
    Close {
        ino: InodeId,
        /// The open file.
        handle: u64,
        /// The owner of the open file's `flock` lock, which is released too.
        flock: Option<u64>,
    },
    /// Acquire the right to grant all locks of the file. Returns [`LockReply::Held`] unless another session uses them.
    /// The shard then forgets the session's locks on the file, and asks for them by [`locks_of`](crate::lease::locks_of).
    Lease { ino: InodeId },
    /// End that lease. These are all the locks on the file.
    Return { ino: InodeId, locks: Vec<FileLock> },
}

/// A reply of the lock service.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum LockReply {
    /// The lock is held.
    Held,
    /// The caller is still waiting for the lock.
    Waits,
    /// The lock was denied.
    Refused(LockRefusal),
    /// The conflicting lock, if any.
    InTheWay(Option<FileLock>),
    /// Done.
    Done,
    /// The shard refused the call; nothing has changed.
    Error(MetaError),
}

/// Why a lock was denied.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, thiserror::Error)]
pub enum LockRefusal {
    /// Another owner holds a conflicting lock (`EAGAIN`).
    #[error("a conflicting lock is held")]
    Conflict,
    /// The wait would never end (`EDEADLK`).
    #[error("waiting for this lock would deadlock")]
    Deadlock,
    /// The node or the shard has too many locks (`ENOLCK`).
    #[error("too many locks are held, by this node or on the shard")]
    TooMany,
}
