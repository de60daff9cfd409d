//! Application file locks: owners, byte ranges and modes.

use serde::{Deserialize, Serialize};

use crate::SessionId;

/// The locking API whose semantics a lock follows.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub enum LockKind {
    /// `fcntl`: byte ranges.
    Posix,
    /// `flock`: whole files.
    Flock,
}

/// Whether a lock is shared or exclusive.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub enum LockMode {
    /// Other owners may hold shared locks on the same bytes.
    Shared,
    /// No other owner may lock the same bytes.
    Exclusive,
}

/// A byte range of one lock owner.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LockSpan {
    /// The session of the owner's node.
    pub session: SessionId,
    /// The locking API.
    pub kind: LockKind,
    /// The owner's id on its node.
    pub owner: u64,
    /// First byte.
    pub first: u64,
    /// Last byte, included.
    pub last: u64,
}

/// A requested or held lock.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FileLock {
    /// The session of the owner's node.
    pub session: SessionId,
    /// The locking API.
    pub kind: LockKind,
    /// The owner's id on its node.
    pub owner: u64,
    /// The node's id of the open file through which the lock was requested. Its last close releases the lock.
    pub handle: u64,
    /// First byte.
    pub first: u64,
    /// Last byte, included.
    pub last: u64,
    /// Shared or exclusive.
    pub mode: LockMode,
    /// The owner's [process](Self::process) on its node, and the flag [`Self::OF_GATEWAY`].
    pub pid: u32,
}

impl FileLock {
    /// Marks a lock of a mount that is exported. Its clients may reclaim the lock through another gateway.
    pub const OF_GATEWAY: u32 = 1 << 31;

    /// The owner's process id on its node.
    pub fn process(&self) -> u32 {
        self.pid & !Self::OF_GATEWAY
    }

    /// Whether it has the flag [`Self::OF_GATEWAY`].
    pub fn is_of_gateway(&self) -> bool {
        self.pid & Self::OF_GATEWAY != 0
    }

    /// The lock's owner and byte range.
    pub fn span(&self) -> LockSpan {
        let Self { session, kind, owner, first, last, .. } = *self;
        LockSpan { session, kind, owner, first, last }
    }

    /// Whether both locks are of the same kind and their ranges overlap.
    pub fn overlaps(&self, other: &Self) -> bool {
        self.kind == other.kind && self.first <= other.last && other.first <= self.last
    }

    /// Whether both have the same owner.
    pub fn same_owner(&self, other: &Self) -> bool {
        (self.session, self.owner) == (other.session, other.owner)
    }

    /// Whether the two locks cannot be held at the same time.
    pub fn conflicts(&self, other: &Self) -> bool {
        !self.same_owner(other)
            && self.overlaps(other)
            && (self.mode == LockMode::Exclusive || other.mode == LockMode::Exclusive)
    }
}

/// The locks held on one file. Locks of the same kind and owner never overlap.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct LockSet {
    held: Vec<FileLock>,
}

impl LockSet {
    /// Iterates over the locks in no particular order.
    pub fn iter(&self) -> std::slice::Iter<'_, FileLock> {
        self.held.iter()
    }

    /// Number of locks.
    pub fn len(&self) -> usize {
        self.held.len()
    }

    /// Whether the set has no locks.
    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Adds a lock, replacing its owner's locks on the same bytes. The caller must have checked for conflicts.
    pub fn hold(&mut self, mut lock: FileLock) {
        self.clear(&lock.span());
        // Merge adjacent locks, so that an application that locks record by record does not accumulate entries.
        self.held.retain(|held| {
            let same =
                held.same_owner(&lock) && (held.kind, held.mode, held.handle) == (lock.kind, lock.mode, lock.handle);
            if same && held.last.checked_add(1) == Some(lock.first) {
                lock.first = held.first;
                return false;
            }
            if same && lock.last.checked_add(1) == Some(held.first) {
                lock.last = held.last;
                return false;
            }
            true
        });
        self.held.push(lock);
    }

    /// Removes a byte range from an owner's locks.
    pub fn clear(&mut self, span: &LockSpan) {
        let LockSpan { first, last, .. } = *span;
        let mut rest = Vec::new();
        self.held.retain(|held| {
            let of_owner = (held.session, held.kind, held.owner) == (span.session, span.kind, span.owner);
            if !of_owner || held.last < first || last < held.first {
                return true;
            }
            if held.first < first {
                rest.push(FileLock { last: first - 1, ..*held });
            }
            if last < held.last {
                rest.push(FileLock { first: last + 1, ..*held });
            }
            false
        });
        self.held.append(&mut rest);
    }

    /// Returns an owner's locks, clipped to the span.
    pub fn within(&self, span: &LockSpan) -> Vec<FileLock> {
        let of_owner =
            |held: &&FileLock| (held.session, held.kind, held.owner) == (span.session, span.kind, span.owner);
        let clip = |held: &FileLock| {
            let (first, last) = (held.first.max(span.first), held.last.min(span.last));
            (first <= last).then_some(FileLock { first, last, ..*held })
        };
        self.held.iter().filter(of_owner).filter_map(clip).collect()
    }

    /// Keeps only the locks for which `keep` returns true.
    pub fn retain(&mut self, keep: impl FnMut(&FileLock) -> bool) {
        self.held.retain(keep);
    }
}
