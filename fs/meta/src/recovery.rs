//! Prepares a replica's state to start a new Raft group, although log entries of the old group may be lost.

use forebay_env::{Batch, Kv};
use forebay_types::{DriveId, LogPosition, PgId};

use crate::error::ShardError;
use crate::record::{Counters, decode, encode};
use crate::shard::{Shard, encode_position};

/// More numbers than lost entries can have allocated.
const SKIPPED_NUMBERS: u64 = 1 << 36;

impl<K: Kv> Shard<K> {
    /// Returns the writes that make this the state of a new group with `members` at `at`. Reopen the shard afterwards.
    ///
    /// Drives and other shards may know inode, stripe and transaction numbers from lost entries, so those are skipped.
    /// `drive_of` gives a slot's drive in the cluster map. A record of an earlier drive would refuse its receipts.
    pub fn recovery_batch(
        &self,
        at: LogPosition,
        members: Vec<u8>,
        cluster_writes: Batch,
        drive_of: impl Fn(PgId, u8) -> Option<DriveId>,
    ) -> Result<Batch, ShardError> {
        let (keys, mut batch) = (self.keys(), Batch::default());
        let stored = self.kv().get(&keys.counters())?.map(|bytes| decode("counters", &bytes)).transpose()?;
        let mut counters: Counters = stored.unwrap_or_default();
        for next in [&mut counters.inode, &mut counters.stripe, &mut counters.txn] {
            *next += SKIPPED_NUMBERS;
        }
        batch.put(keys.counters(), encode(&counters));
        for ((pg, index), (drive, _)) in self.slots()? {
            if drive_of(pg, index) != Some(drive) {
                batch.delete(keys.slot(pg, index));
            }
        }
        batch.writes.extend(cluster_writes.writes.into_iter().map(|(key, value)| (keys.cluster(&key), value)));
        batch.put(keys.members(), members);
        batch.put(keys.applied(), encode_position(at));
        Ok(batch)
    }
}
