//! The client's open files, and which of them the shards know of.
//!
//! A shard records only whether a session has an inode open, so a repeated request is harmless; the client keeps the
//! count. An inode is listed from before its first `Open` is sent until after its last `Close` is sent, so a
//! registration with a new leader never omits an open file.
//!
//! **Deferred close.** A file opened read-only *rests* when it is closed: its shard still treats it as open, so
//! reopening it for reading needs no RPC. A file opened for writing is closed at once, because the shard lets its
//! writer change it whatever its mode has become. Deferred closes are sent in batches: when the lease is revoked (as on
//! unlink by another client), when there are too many, or after a timeout.
//!
//! Prefetched opens ([`crate::OpenPrefetcher`]) start out as deferred closes. Call [`Opens::begin_prefetch`], send the request,
//! then call [`Opens::end_prefetch`].
//!
//! **Silent writers.** Some programs, such as mdtest, open files for reading and writing and only read them. After a run of
//! those, such an open counts as read-only, so that it can be prefetched and its close deferred. The client reports it as a
//! write open before its first change ([`Opens::begin_announcing`]).

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{InodeId, ShardId, Timestamp};
use forebay_wire::meta::OpenInode;

/// How long a close is deferred, in nanoseconds. This bounds how long a file stays if this client misses its removal.
const DEFERRED_CLOSE_NS: u64 = 60_000_000_000;
/// Maximum number of deferred closes. A shard keeps each one in memory.
const MAX_DEFERRED_CLOSES: usize = 1 << 14;
/// Read-write opens in a row that must have left their files unchanged, before the next ones are silent.
const UNCHANGED_RUN: u32 = 16;

#[derive(Clone, Copy, Default, Debug)]
struct Opened {
    count: u32,
    write: bool,
    /// Whether the open may have been reported to the shard.
    told: bool,
    /// Whether the shard may treat the file as open because of a prefetch, even if no open was reported.
    ahead: bool,
    /// Whether its close may wait briefly for others, even if it was opened for writing.
    is_batched: bool,
    /// When the close was deferred. If set, no application has the file open.
    deferred_since: Option<u64>,
    /// Its modification time when it was opened for reading and writing.
    opened_mtime: Option<Timestamp>,
}

/// The result of closing an inode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CloseOutcome {
    /// Other handles are still open.
    StaysOpen,
    /// The close is deferred.
    Deferred,
    /// That was the last handle. Send `Close` to the shard if `told` is set.
    Ends {
        /// Whether the shard may treat the inode as open.
        told: bool,
    },
}

/// Open counts and deferred closes, by inode.
#[derive(Default, Debug)]
pub struct Opens {
    inodes: BTreeMap<InodeId, Opened>,
    /// Deferred closes, oldest first.
    deferred: BTreeSet<(u64, InodeId)>,
    /// The deferred closes that are to be sent with the next batch.
    batch: Vec<InodeId>,
    /// The number of prefetch RPCs in flight. `closed` lists the inodes closed while there were any.
    ahead: u32,
    closed: BTreeSet<InodeId>,
    /// The files that are open for writing, which their shards have not confirmed.
    silent: BTreeSet<InodeId>,
    unchanged_run: u32,
}

impl Opens {
    /// Whether any of the current opens of a file was for writing.
    pub fn is_written(&self, ino: InodeId) -> bool {
        self.inodes.get(&ino).is_some_and(|opened| opened.write)
    }

    /// Counts an open, which may still be in progress. Returns whether the shard already knows of it in this mode.
    pub fn open(&mut self, ino: InodeId, write: bool) -> bool {
        let opened = self.inodes.entry(ino).or_default();
        if let Some(since) = opened.deferred_since.take() {
            self.deferred.remove(&(since, ino));
        }
        opened.count += 1;
        opened.write |= write;
        opened.told && !write
    }

    /// Counts a close. `rest_from` is the current time if the close may be deferred.
    pub fn close(&mut self, ino: InodeId, rest_from: Option<u64>) -> CloseOutcome {
        let Some(opened) = self.inodes.get_mut(&ino) else { return CloseOutcome::Ends { told: false } };
        opened.count = opened.count.saturating_sub(1);
        if opened.count > 0 {
            return CloseOutcome::StaysOpen;
        }
        self.silent.remove(&ino);
        match rest_from {
            Some(now) if opened.told && (!opened.write || opened.is_batched) => {
                self.batch.extend(opened.is_batched.then_some(ino));
                opened.deferred_since = Some(now);
                self.deferred.insert((now, ino));
                CloseOutcome::Deferred
            }
            _ => {
                let told = opened.told || opened.ahead;
                self.forget(ino);
                CloseOutcome::Ends { told }
            }
        }
    }

    /// Whether the next read-write open should be silent.
    pub fn expects_no_change(&self) -> bool {
        self.unchanged_run >= UNCHANGED_RUN
    }

    /// Whether a write open, which also `reads`, is the file's only one and will probably change it.
    pub fn begins_change(&self, ino: InodeId, reads: bool) -> bool {
        !self.is_open(ino) && (!reads || self.unchanged_run == 0)
    }

    /// Records a read-write open that has succeeded, and the file's modification time.
    pub fn opened_to_update(&mut self, ino: InodeId, mtime: Option<Timestamp>, is_silent: bool) {
        let Some(opened) = self.inodes.get_mut(&ino) else { return };
        opened.opened_mtime = mtime;
        self.silent.extend(is_silent.then_some(ino));
    }

    /// Takes the time given to [`Self::opened_to_update`]. Pass the result of comparing it to [`Self::note_update`].
    pub fn take_opened_mtime(&mut self, ino: InodeId) -> Option<Timestamp> {
        self.inodes.get_mut(&ino)?.opened_mtime.take()
    }

    /// Records whether a read-write open has changed its file.
    pub fn note_update(&mut self, is_changed: bool) {
        self.unchanged_run = if is_changed { 0 } else { self.unchanged_run.saturating_add(1) };
    }

    /// The files that have silent writers.
    pub fn silent(&self) -> impl ExactSizeIterator<Item = InodeId> {
        self.silent.iter().copied()
    }

    /// Returns true if the file has a silent writer. The caller must then send a write open, and call [`Self::announced`].
    pub fn begin_announcing(&mut self, ino: InodeId) -> bool {
        let opened = self.inodes.get_mut(&ino).filter(|_| self.silent.contains(&ino));
        opened.map(|opened| opened.write = true).is_some()
    }

    /// Records that the shard knows of the file's writer.
    pub fn announced(&mut self, ino: InodeId) {
        self.silent.remove(&ino);
    }

    /// Lets the close of an open file wait for the next batch.
    pub fn close_in_batch(&mut self, ino: InodeId) {
        if let Some(opened) = self.inodes.get_mut(&ino) {
            opened.is_batched = true;
        }
    }

    /// Whether closes wait for [`Self::take_batch`].
    pub fn has_batch(&self) -> bool {
        !self.batch.is_empty()
    }

    /// Ends the deferred closes of the batch, and returns those inodes. Files that were opened again are left out.
    pub fn take_batch(&mut self) -> Vec<InodeId> {
        std::mem::take(&mut self.batch).into_iter().filter(|ino| self.end_deferred_close(*ino)).collect()
    }

    fn forget(&mut self, ino: InodeId) {
        self.inodes.remove(&ino);
        if self.ahead > 0 {
            self.closed.insert(ino);
        }
    }

    /// Starts a prefetch RPC. Only one per shard may be in flight.
    pub fn begin_prefetch(&mut self) {
        self.ahead += 1;
    }

    /// Ends a prefetch RPC. `opened` lists the files that the shard opened, each with whether its close may be
    /// deferred. Returns those to close on the shard: files that may not be deferred, or were closed during the RPC.
    pub fn end_prefetch(&mut self, opened: impl IntoIterator<Item = (InodeId, bool)>, now: u64) -> Vec<InodeId> {
        let mut refused = Vec::new();
        for (ino, may_rest) in opened {
            if let Some(opened) = self.inodes.get_mut(&ino) {
                opened.ahead = true;
                continue;
            }
            if !may_rest || self.closed.contains(&ino) {
                refused.push(ino);
                continue;
            }
            self.inodes.insert(ino, Opened { told: true, deferred_since: Some(now), ..Opened::default() });
            self.deferred.insert((now, ino));
        }
        self.ahead -= 1;
        if self.ahead == 0 {
            self.closed.clear();
        }
        refused
    }

    /// Whether an application has an inode open.
    pub fn is_open(&self, ino: InodeId) -> bool {
        self.inodes.get(&ino).is_some_and(|opened| opened.count > 0)
    }

    /// Whether an inode's close is deferred.
    pub fn is_close_deferred(&self, ino: InodeId) -> bool {
        self.inodes.get(&ino).is_some_and(|opened| opened.deferred_since.is_some())
    }

    /// All inodes that applications have open.
    pub fn all(&self) -> impl Iterator<Item = InodeId> {
        self.inodes.iter().filter(|(_, opened)| opened.count > 0).map(|(ino, _)| *ino)
    }

    /// All inodes that a shard may treat as open, including those whose close is deferred.
    pub fn known(&self) -> impl Iterator<Item = InodeId> {
        self.inodes.keys().copied()
    }

    /// Records that an inode is about to be reported to its shard as open.
    pub fn tell(&mut self, ino: InodeId) {
        if let Some(opened) = self.inodes.get_mut(&ino) {
            opened.told = true;
        }
    }

    /// Ends a deferred close. Returns true if there was one; the caller must then send the close.
    pub fn end_deferred_close(&mut self, ino: InodeId) -> bool {
        let since = self.inodes.get(&ino).and_then(|opened| opened.deferred_since);
        let Some(since) = since else { return false };
        self.forget(ino);
        self.deferred.remove(&(since, ino))
    }

    /// Whether there are too many deferred closes.
    pub fn is_over_limit(&self) -> bool {
        self.deferred.len() > MAX_DEFERRED_CLOSES
    }

    /// Ends the deferred closes that are too old or over the limit, and returns them for the caller to send.
    pub fn flush_expired_closes(&mut self, now: u64) -> Vec<InodeId> {
        let surplus = self.deferred.len().saturating_sub(MAX_DEFERRED_CLOSES / 8 * 7);
        let crowding = if self.is_over_limit() { surplus } else { 0 };
        let late = self.deferred.iter().take_while(|(since, _)| since + DEFERRED_CLOSE_NS <= now).count();
        let ended: Vec<InodeId> = self.deferred.iter().take(late.max(crowding)).map(|(_, ino)| *ino).collect();
        for ino in &ended {
            self.end_deferred_close(*ino);
        }
        ended
    }

    /// For a registration, returns a shard's open inodes, and its deferred closes, which end here and are not reported
    /// as open. The caller must still send those closes, because the same leader may know the files from before.
    pub fn register(&mut self, shard: ShardId) -> (Vec<OpenInode>, Vec<InodeId>) {
        let here = self.inodes.iter_mut().filter(|(ino, _)| ino.shard() == shard);
        let (mut open, mut ended) = (Vec::new(), Vec::new());
        for (&ino, opened) in here {
            if opened.count == 0 {
                ended.push(ino);
            } else {
                opened.told = true;
                open.push(OpenInode { ino, write: opened.write });
            }
        }
        for ino in &ended {
            self.end_deferred_close(*ino);
        }
        (open, ended)
    }
}

#[cfg(test)]
#[path = "opens_tests.rs"]
mod tests;
