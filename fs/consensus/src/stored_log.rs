//! Reads and resets the log of a replica that is not running, for the recovery of a group without a majority.

use bytes::Bytes;
use forebay_env::{Batch, Kv};
use forebay_types::{LogPosition, ShardId};
use raft::eraftpb::{ConfState, EntryType};

use crate::group::{Committed, CommittedData};
use crate::log::{ConsensusError, Log};

/// Entries per read.
const PAGE: usize = 256;

/// A replica's log as it is stored.
pub struct StoredLog<K>(Log<K>);

impl<K: Kv> StoredLog<K> {
    /// Opens the log of a shard, which may be empty.
    pub fn open(kv: K, shard: ShardId) -> Result<Self, ConsensusError> {
        Log::open(kv, shard, LogPosition::default(), ConfState::default()).map(Self)
    }

    /// The highest term that the replica has seen.
    pub fn term(&self) -> u64 {
        self.0.current_term()
    }

    /// Adds the writes that keep a replica without a log from voting until its new log reaches `floor`.
    pub fn forget(&self, batch: &mut Batch, term: u64, floor: u64) -> Result<(), ConsensusError> {
        Ok(self.0.forget(batch, term, floor)?)
    }

    /// The position of the last entry.
    pub fn last(&self) -> Result<LogPosition, ConsensusError> {
        let index = self.0.last();
        Ok(LogPosition { index, term: self.0.term_of(index)?.unwrap_or(0) })
    }

    /// Returns some of the entries that follow `index`, or none at the end. A change of the members counts as empty.
    pub fn entries_after(&self, index: u64) -> Result<Vec<Committed>, ConsensusError> {
        if index >= self.0.last() {
            return Ok(Vec::new());
        }
        let entries = self.0.read(index + 1, self.0.last() + 1, PAGE)?.into_iter().map(|entry| {
            let at = LogPosition { index: entry.index, term: entry.term };
            let is_input = entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty();
            let data = if is_input { CommittedData::Shard(Bytes::from(entry.data)) } else { CommittedData::Empty };
            Committed { at, data }
        });
        Ok(entries.collect())
    }

    /// Adds the writes that erase a shard's log to `batch`. With `first`, a new log starts there. The host must not be
    /// a member of a group that counts on the old log.
    pub fn reset(kv: &K, shard: ShardId, first: Option<LogPosition>, batch: &mut Batch) -> Result<(), ConsensusError> {
        Log::erase(kv, shard, batch)?;
        batch.writes.extend(first.into_iter().flat_map(|first| Log::<K>::first_batch(shard, first).writes));
        Ok(())
    }
}
