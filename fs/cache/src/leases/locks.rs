//! The file locks that this node's applications hold. The client needs them to reclaim locks from a new leader, and to
//! know what closing a file must release.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::limits::LOCKS_PER_SESSION;
use forebay_types::{FileLock, InodeId, LockKind, LockSet, LockSpan, ShardId};

/// The locks granted to this node, by file.
#[derive(Default, Debug)]
pub struct HeldLocks {
    files: BTreeMap<InodeId, File>,
    /// The number of locks in each shard.
    counts: BTreeMap<ShardId, usize>,
    /// File handles that have lost a lock to another session.
    lost: BTreeSet<(InodeId, u64)>,
}

impl crate::Table for HeldLocks {
    fn is_empty(&self) -> bool {
        self.files.is_empty() && self.lost.is_empty()
    }
}

#[derive(Default, Debug)]
struct File {
    held: LockSet,
    /// The kind, owner and handle of each granted lock, until the owner releases everything. One owner's concurrent
    /// RPCs can race, so `held` may miss a lock that the shard has. This set never does.
    takers: BTreeSet<(LockKind, u64, u64)>,
}

impl File {
    /// Changes the locks, and their shard's count with them.
    fn change(&mut self, count: &mut usize, change: impl FnOnce(&mut LockSet)) {
        *count -= self.held.len();
        change(&mut self.held);
        *count += self.held.len();
    }
}

impl HeldLocks {
    /// Whether a lock or an unlock adds no more entries than the node may still have in the file's shard. The shard sees
    /// neither the locks under a lease, nor an unlock before the node has forgotten the range.
    pub fn has_room(&self, ino: InodeId, change: impl FnOnce(&mut LockSet)) -> bool {
        let room = LOCKS_PER_SESSION.saturating_sub(self.counts.get(&ino.shard()).copied().unwrap_or(0));
        let fits = || {
            let mut held = self.files.get(&ino).map(|file| file.held.clone()).unwrap_or_default();
            let most = held.len() + room;
            change(&mut held);
            held.len() <= most
        };
        room >= 2 || fits()
    }

    /// Records a granted lock.
    pub fn hold(&mut self, ino: InodeId, lock: FileLock) {
        let file = self.files.entry(ino).or_default();
        file.change(self.counts.entry(ino.shard()).or_default(), |held| held.hold(lock));
        file.takers.insert((lock.kind, lock.owner, lock.handle));
    }

    /// Forgets a range that is about to be unlocked. Returns whether its owner may hold any lock on the file.
    pub fn clear(&mut self, ino: InodeId, span: &LockSpan) -> bool {
        let Some(file) = self.files.get_mut(&ino) else { return false };
        file.change(self.counts.entry(ino.shard()).or_default(), |held| held.clear(span));
        file.takers.iter().any(|taker| (taker.0, taker.1) == (span.kind, span.owner))
    }

    /// An owner's locks within a range.
    pub fn within(&self, ino: InodeId, span: &LockSpan) -> Vec<FileLock> {
        self.files.get(&ino).map(|file| file.held.within(span)).unwrap_or_default()
    }

    /// Forgets all of an owner's locks of one kind before their release. Returns whether it may hold any.
    pub fn clear_owner(&mut self, ino: InodeId, kind: LockKind, owner: u64) -> bool {
        self.clear_takers(ino, |taker| (taker.0, taker.1) == (kind, owner))
    }

    /// Forgets the locks taken through a handle on its last close, and returns whether there may be any. `flock` names
    /// an owner whose `flock` lock is released too.
    pub fn close(&mut self, ino: InodeId, handle: u64, flock: Option<u64>) -> bool {
        self.lost.remove(&(ino, handle));
        let of_flock = flock.map(|owner| (LockKind::Flock, owner));
        self.clear_takers(ino, |taker| taker.2 == handle || of_flock == Some((taker.0, taker.1)))
    }

    fn clear_takers(&mut self, ino: InodeId, which: impl Fn(&(LockKind, u64, u64)) -> bool) -> bool {
        let Some(file) = self.files.get_mut(&ino) else { return false };
        let before = file.takers.len();
        file.takers.retain(|taker| !which(taker));
        let count = self.counts.entry(ino.shard()).or_default();
        file.change(count, |held| held.retain(|held| !which(&(held.kind, held.owner, held.handle))));
        let any = file.takers.len() < before;
        if file.takers.is_empty() {
            self.files.remove(&ino);
        }
        any
    }

    /// Whether a process holds a lock of any file.
    pub fn holds_any(&self, pid: u32) -> bool {
        self.files.values().any(|file| file.held.iter().any(|held| held.pid == pid))
    }

    /// Locks on files of a shard.
    pub fn of_shard(&self, shard: ShardId) -> Vec<(InodeId, FileLock)> {
        let here = self.files.iter().filter(|(ino, _)| ino.shard() == shard);
        here.flat_map(|(ino, file)| file.held.iter().map(|lock| (*ino, *lock))).collect()
    }

    /// The locks on a file.
    pub fn of_file(&self, ino: InodeId) -> Vec<FileLock> {
        self.files.get(&ino).iter().flat_map(|file| file.held.iter().copied()).collect()
    }

    /// All locks.
    pub fn all(&self) -> impl Iterator<Item = (InodeId, FileLock)> {
        self.files.iter().flat_map(|(ino, file)| file.held.iter().map(|lock| (*ino, *lock)))
    }

    /// The files and handles that have lost a lock.
    pub fn lost_handles(&self) -> impl Iterator<Item = (InodeId, u64)> {
        self.lost.iter().copied()
    }

    /// Builds the table from the results of [`Self::all`] and [`Self::lost_handles`].
    pub fn from_parts(held: &[(InodeId, FileLock)], lost: &[(InodeId, u64)]) -> Self {
        let mut locks = Self { lost: lost.iter().copied().collect(), ..Self::default() };
        held.iter().for_each(|(ino, lock)| locks.hold(*ino, *lock));
        locks
    }

    /// Whether an owner has taken a lock on the file, and has not released everything since.
    pub fn has_taker(&self, ino: InodeId) -> bool {
        self.files.contains_key(&ino)
    }

    /// Whether this node holds a lock on the file.
    pub fn has_file(&self, ino: InodeId) -> bool {
        self.files.get(&ino).is_some_and(|file| !file.held.is_empty())
    }

    /// Whether closing a descriptor may release a lock: one taken through its handle, or an `fcntl` lock of its owner.
    pub fn has_descriptor(&self, ino: InodeId, handle: u64, owner: u64) -> bool {
        let is_its = |held: &FileLock| held.handle == handle || (held.kind, held.owner) == (LockKind::Posix, owner);
        self.files.get(&ino).is_some_and(|file| file.held.iter().any(is_its))
    }

    /// Records that another session took one of this node's locks. Returns false if it was being released anyway.
    pub fn lose(&mut self, ino: InodeId, lock: &FileLock) -> bool {
        let had = !self.within(ino, &lock.span()).is_empty();
        if had {
            self.clear(ino, &lock.span());
            self.lost.insert((ino, lock.handle));
        }
        had
    }

    /// Whether a lock on the file was lost through a handle that is still open, and none has been taken since.
    pub fn has_only_lost(&self, ino: InodeId) -> bool {
        !self.has_file(ino) && self.lost.range((ino, 0)..=(ino, u64::MAX)).next().is_some()
    }

    /// Whether a lock taken through this handle was lost.
    pub fn is_lost(&self, ino: InodeId, handle: u64) -> bool {
        self.lost.contains(&(ino, handle))
    }
}

/// Sequence numbers of the lock RPCs to one shard. The shard keeps each result until it is acknowledged.
#[derive(Clone, Default, Debug)]
pub struct LockNumbers {
    last: u64,
    /// Calls whose replies may still be needed.
    open: BTreeSet<u64>,
}

impl LockNumbers {
    /// Numbers that begin after `last`.
    pub fn after(last: u64) -> Self {
        Self { last, open: BTreeSet::new() }
    }

    /// Allocates a new number.
    pub fn give(&mut self) -> u64 {
        self.last += 1;
        self.open.insert(self.last);
        self.last
    }

    /// Records that a call's reply has arrived or is no longer needed.
    pub fn over(&mut self, number: u64) {
        self.open.remove(&number);
    }

    /// All calls below this number have finished.
    pub fn answered_below(&self) -> u64 {
        self.open.first().copied().unwrap_or(self.last + 1)
    }
}

#[cfg(test)]
#[path = "locks_tests.rs"]
mod tests;
