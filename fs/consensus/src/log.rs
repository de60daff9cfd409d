//! A Raft group's log and hard state in the key-value store.
//!
//! All replicas of a host share one store. Every key begins with `r` (0x72), the shard (2 bytes) and a table letter.
//! Numbers are big-endian.
//!
//! | table | rest of the key | value |
//! |---|---|---|
//! | `F` | | floor: upper bound on the last index of an erased log (8 bytes) |
//! | `H` | | term, vote and commit index (8 + 8 + 8 bytes) |
//! | `L` | index 8 | version (1), then the entry in postcard |
//! | `T` | | index and term of the last truncated entry (8 + 8 bytes) |
//!
//! The newest entries are also cached in memory, which serves followers that are up to date.

use std::collections::VecDeque;

use forebay_env::{Batch, Durability, Key, Kv, KvError};
use forebay_types::{LogPosition, ShardId};
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, StorageError};

use crate::codec;

/// Version of the entry encoding.
const VERSION: u8 = 1;
/// Limits of the entry cache, in entries and in bytes.
const CACHED_ENTRIES: usize = 1024;
const CACHED_BYTES: usize = 4 << 20;
/// Upper bound on the size of a stored entry, excluding its data.
const ENTRY_HEAD_BYTES: usize = 32;
/// Entries per read from the store.
const PAGE: usize = 256;
/// Maximum number of entries that one call of [`Log::truncate`] removes.
const TRUNCATE_MAX: u64 = 4096;

/// A fatal error of a Raft group.
#[derive(Debug, thiserror::Error)]
pub enum ConsensusError {
    /// The key-value store failed.
    #[error(transparent)]
    Store(#[from] KvError),
    /// The store contains a record that no version of Forebay wrote.
    #[error("{what} of {shard} cannot be read: {reason}")]
    Corrupt {
        /// Kind of record.
        what: &'static str,
        /// The group's shard.
        shard: ShardId,
        /// What is wrong with it.
        reason: String,
    },
    /// The `raft` crate returned a fatal error.
    #[error("Raft group of {shard} failed: {reason}")]
    Raft {
        /// The group's shard.
        shard: ShardId,
        /// The crate's error message.
        reason: String,
    },
}

#[derive(Clone, Copy)]
struct Keys(ShardId);

impl Keys {
    fn table(self, table: u8, rest: &[u8]) -> Key {
        let mut key = Key::from(b"r");
        key.extend_from_slice_copy(&self.0.0.to_be_bytes());
        key.push(table);
        key.extend_from_slice_copy(rest);
        key
    }
    fn promises(self) -> Key {
        self.table(b'H', &[])
    }
    fn floor(self) -> Key {
        self.table(b'F', &[])
    }
    fn cut(self) -> Key {
        self.table(b'T', &[])
    }
    fn entry(self, index: u64) -> Key {
        self.table(b'L', &index.to_be_bytes())
    }
}

fn numbers<const N: usize>(bytes: &[u8]) -> Option<[u64; N]> {
    let mut out = [0; N];
    if bytes.len() != N * 8 {
        return None;
    }
    for (number, chunk) in out.iter_mut().zip(bytes.as_chunks().0) {
        *number = u64::from_be_bytes(*chunk);
    }
    Some(out)
}

fn bytes_of(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_be_bytes()).collect()
}

pub(crate) fn encode(entry: &Entry) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(entry.data.len() + ENTRY_HEAD_BYTES);
    bytes.push(VERSION);
    forebay_wire::encode_after(bytes, &codec::entry_out(entry.clone()))
}

/// The log of one group. Implements the `raft` crate's storage trait.
pub(crate) struct Log<K> {
    kv: K,
    keys: Keys,
    promises: HardState,
    cut: LogPosition,
    last: u64,
    recent: VecDeque<Entry>,
    recent_bytes: usize,
    floor: u64,
    is_floor_stored: bool,
    /// The shard's applied position and the members at that position. They describe the snapshot for a replica that is
    /// too far behind.
    pub applied: LogPosition,
    pub members: ConfState,
}

impl<K: Kv> Log<K> {
    /// Returns the initial writes of a group whose log starts at `first`. They are identical on every replica.
    pub fn first_batch(shard: ShardId, first: LogPosition) -> Batch {
        let keys = Keys(shard);
        let mut batch = Batch::default();
        batch.put(keys.promises(), bytes_of(&[first.term, 0, first.index]));
        batch.put(keys.cut(), bytes_of(&[first.index, first.term]));
        batch
    }

    /// Whether a store has a log of this group.
    pub fn exists(kv: &K, shard: ShardId) -> Result<bool, KvError> {
        Ok(kv.get(&Keys(shard).cut())?.is_some())
    }

    /// Adds the writes that erase the log to `batch`. Two records remain: the hard state, with its term raised to at
    /// least `term`, and `floor`, the index that a new log must reach before the replica may vote.
    pub fn forget(&self, batch: &mut Batch, term: u64, floor: u64) -> Result<(), KvError> {
        let keys = self.keys;
        Self::erase(&self.kv, keys.0, batch)?;
        let vote = if self.promises.term >= term { self.promises.vote } else { 0 };
        batch.put(keys.promises(), bytes_of(&[self.promises.term.max(term), vote, 0]));
        batch.put(keys.floor(), bytes_of(&[self.floor.max(floor)]));
        Ok(())
    }

    /// The highest term that the replica has seen.
    pub fn current_term(&self) -> u64 {
        self.promises.term
    }

    /// Adds the deletion of all the group's records to `batch`.
    pub fn erase(kv: &K, shard: ShardId, batch: &mut Batch) -> Result<(), KvError> {
        let keys = Keys(shard);
        kv.visit(&keys.table(0, &[]), &keys.table(0xff, &[]), &mut |key, _| {
            batch.delete(key);
            true
        })
    }

    /// Whether the log has reached the floor, and so has every entry that an earlier, erased log may have had.
    pub fn is_whole(&self) -> bool {
        self.last >= self.floor
    }

    /// Records that the log once had the entries up to `index`.
    pub fn raise_floor(&mut self, index: u64) {
        if index > self.floor {
            (self.floor, self.is_floor_stored) = (index, false);
        }
    }

    pub fn store_floor(&mut self, batch: &mut Batch) {
        if !std::mem::replace(&mut self.is_floor_stored, true) {
            batch.put(self.keys.floor(), bytes_of(&[self.floor]));
        }
    }

    pub fn open(kv: K, shard: ShardId, applied: LogPosition, members: ConfState) -> Result<Self, ConsensusError> {
        let keys = Keys(shard);
        let corrupt = |what| ConsensusError::Corrupt { what, shard, reason: "it has the wrong length".into() };
        let [term, vote, commit] = match kv.get(&keys.promises())? {
            Some(bytes) => numbers(&bytes).ok_or_else(|| corrupt("vote"))?,
            None => [0; 3],
        };
        let [index, cut_term] = match kv.get(&keys.cut())? {
            Some(bytes) => numbers(&bytes).ok_or_else(|| corrupt("log's beginning"))?,
            None => [0; 2],
        };
        let cut = LogPosition { index, term: cut_term };
        let [floor] = match kv.get(&keys.floor())? {
            Some(bytes) => numbers(&bytes).ok_or_else(|| corrupt("floor"))?,
            None => [0],
        };
        let found = kv.last(&keys.table(b'L', &[]), &keys.table(b'M', &[]))?;
        let last = found.and_then(|(key, _)| numbers::<1>(&key[4..])).map_or(index, |[last]| last.max(index));
        // Applied entries are committed, even if the commit index was not persisted before the process stopped.
        let promises = HardState { term, vote, commit: commit.max(applied.index) };
        Ok(Self {
            kv,
            keys,
            promises,
            cut,
            last,
            recent: VecDeque::new(),
            recent_bytes: 0,
            floor,
            is_floor_stored: true,
            applied,
            members,
        })
    }

    pub fn shard(&self) -> ShardId {
        self.keys.0
    }

    pub fn last(&self) -> u64 {
        self.last
    }

    pub fn first(&self) -> u64 {
        self.cut.index + 1
    }

    /// Appends entries, replacing any existing entries at or after the first one's index.
    pub fn append(&mut self, batch: &mut Batch, entries: &[Entry]) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else { return };
        for index in last.index + 1..=self.last {
            batch.delete(self.keys.entry(index));
        }
        while self.recent.back().is_some_and(|entry| entry.index >= first.index) {
            self.recent_bytes -= self.recent.pop_back().map_or(0, |entry| entry.data.len());
        }
        for entry in entries {
            batch.put(self.keys.entry(entry.index), encode(entry));
            self.recent_bytes += entry.data.len();
            self.recent.push_back(entry.clone());
        }
        while self.recent.len() > CACHED_ENTRIES || self.recent_bytes > CACHED_BYTES && self.recent.len() > 1 {
            self.recent_bytes -= self.recent.pop_front().map_or(0, |entry| entry.data.len());
        }
        self.last = last.index;
    }

    /// Records the hard state. The commit index is persisted only along with a new term or vote: a restarted replica
    /// treats its applied entries as committed, and learns the rest from the leader.
    pub fn promise(&mut self, batch: &mut Batch, promises: &HardState) {
        let before = std::mem::replace(&mut self.promises, promises.clone());
        if (before.term, before.vote) == (promises.term, promises.vote) {
            return;
        }
        batch.put(self.keys.promises(), bytes_of(&[promises.term, promises.vote, promises.commit]));
    }

    /// Makes it durable that the entries up to `index` are committed. No collected batch may be waiting.
    pub fn flush_commit(&self, index: u64) -> Result<(), KvError> {
        let mut batch = Batch::default();
        batch.put(self.keys.promises(), bytes_of(&[self.promises.term, self.promises.vote, index]));
        self.kv.write(batch, Durability::Flushed)
    }

    /// Resets the log to start after `at`, because a snapshot up to `at` has replaced the state.
    pub fn begin_at(&mut self, batch: &mut Batch, at: LogPosition, members: ConfState) {
        for index in self.first()..=self.last {
            batch.delete(self.keys.entry(index));
        }
        self.recent.clear();
        self.recent_bytes = 0;
        (self.cut, self.last, self.applied, self.members) = (at, at.index, at, members);
        batch.put(self.keys.cut(), bytes_of(&[at.index, at.term]));
    }

    /// Removes applied entries up to `upto`, at most 4096 per call.
    pub fn truncate(&mut self, batch: &mut Batch, upto: u64) -> Result<(), ConsensusError> {
        let first = self.first();
        let end = upto.min(self.applied.index).min(first + TRUNCATE_MAX - 1);
        if end < first {
            return Ok(());
        }
        let term = self.term_of(end)?.ok_or_else(|| self.missing(end))?;
        (first..=end).for_each(|index| batch.delete(self.keys.entry(index)));
        while self.recent.front().is_some_and(|entry| entry.index <= end) {
            self.recent_bytes -= self.recent.pop_front().map_or(0, |entry| entry.data.len());
        }
        self.cut = LogPosition { index: end, term };
        batch.put(self.keys.cut(), bytes_of(&[end, term]));
        Ok(())
    }

    fn missing(&self, index: u64) -> ConsensusError {
        let reason = format!("entry {index} is missing");
        ConsensusError::Corrupt { what: "log", shard: self.keys.0, reason }
    }

    pub fn term_of(&self, index: u64) -> Result<Option<u64>, ConsensusError> {
        if index == self.cut.index {
            return Ok(Some(self.cut.term));
        }
        if index < self.cut.index || index > self.last {
            return Ok(None);
        }
        if let Some(entry) = self.recent_from(index).and_then(|mut recent| recent.next()) {
            return Ok(Some(entry.term));
        }
        Ok(Some(self.read(index, index + 1, 1)?.first().ok_or_else(|| self.missing(index))?.term))
    }

    /// Returns the entries from `index` on, if they are in the cache.
    fn recent_from(&self, index: u64) -> Option<impl Iterator<Item = &Entry>> {
        let before = index.checked_sub(self.recent.front()?.index)?;
        Some(self.recent.iter().skip(before as usize))
    }

    /// Reads entries from the store.
    pub fn read(&self, low: u64, high: u64, limit: usize) -> Result<Vec<Entry>, ConsensusError> {
        let rows = self.kv.scan(&self.keys.entry(low), &self.keys.entry(high), limit)?;
        let shard = self.keys.0;
        let corrupt = |reason: String| ConsensusError::Corrupt { what: "log entry", shard, reason };
        let mut entries = Vec::with_capacity(rows.len());
        for (index, (_, bytes)) in (low..).zip(rows) {
            let body = match bytes.split_first() {
                Some((&VERSION, body)) => body,
                Some((version, _)) => return Err(corrupt(format!("it has version {version}"))),
                None => return Err(corrupt("it is empty".into())),
            };
            let entry = codec::entry_in(forebay_wire::decode(body).map_err(|e| corrupt(e.to_string()))?);
            if entry.index != index {
                return Err(self.missing(index));
            }
            entries.push(entry);
        }
        Ok(entries)
    }
}

fn failed(error: ConsensusError) -> raft::Error {
    raft::Error::Store(StorageError::Other(Box::new(error)))
}

impl<K: Kv> raft::Storage for Log<K> {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState { hard_state: self.promises.clone(), conf_state: self.members.clone() })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low <= self.cut.index {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        let max_bytes = max_size.into().unwrap_or(u64::MAX);
        let (mut entries, mut low) = (Vec::new(), low);
        let (mut bytes, mut any) = (0_u64, false);
        let mut fits = |entry: &Entry| {
            bytes += entry.data.len() as u64;
            !std::mem::replace(&mut any, true) || bytes <= max_bytes
        };
        while low < high {
            if let Some(recent) = self.recent_from(low) {
                // Clone only the requested entries.
                entries.extend(recent.take((high - low) as usize).take_while(|entry| fits(entry)).cloned());
                return Ok(entries);
            }
            let page = self.read(low, high, PAGE).map_err(failed)?;
            if page.is_empty() {
                return Err(failed(self.missing(low)));
            }
            for entry in page {
                if !fits(&entry) {
                    return Ok(entries);
                }
                low = entry.index + 1;
                entries.push(entry);
            }
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        match self.term_of(index).map_err(failed)? {
            Some(term) => Ok(term),
            None if index < self.cut.index => Err(raft::Error::Store(StorageError::Compacted)),
            None => Err(raft::Error::Store(StorageError::Unavailable)),
        }
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last)
    }

    /// Returns only metadata: the minimum position that the snapshot will contain. The follower fetches the state
    /// separately.
    fn snapshot(&self, request_index: u64, _: u64) -> raft::Result<Snapshot> {
        if self.applied.index < request_index {
            return Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable));
        }
        Ok(codec::snapshot(self.applied, &self.members))
    }
}

#[cfg(test)]
#[path = "log_tests.rs"]
mod tests;
