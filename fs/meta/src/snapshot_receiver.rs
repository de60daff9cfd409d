//! Receives a Raft snapshot: writes it under the spare key prefix, then switches it in for the state in use.
//!
//! The snapshot is invisible until the batch of [`RaftSnapshotReceiver::install`] is written. A crash before that leaves rows that
//! the next [`RaftSnapshotReceiver::begin`] removes.

use forebay_env::{Batch, Durability, Kv};
use forebay_types::{LogPosition, ShardId};

use crate::error::ShardError;
use crate::key::{self, Keys, StatePrefix};
use crate::shard::{decode_position, slot};

/// The number of rows removed per batch.
const PAGE: usize = 1024;

/// A snapshot being received. A shard may have only one at a time.
#[derive(Clone, Copy, Debug)]
pub struct RaftSnapshotReceiver {
    keys: Keys,
}

impl RaftSnapshotReceiver {
    /// Starts receiving a snapshot of `shard`, after clearing the spare prefix.
    pub fn begin(kv: &dyn Kv, shard: ShardId) -> Result<Self, ShardError> {
        let keys = Keys(slot(kv, shard)?.other(), shard);
        remove(kv, keys)?;
        Ok(Self { keys })
    }

    /// Stores rows as `Export::visit` produced them.
    pub fn receive(&self, kv: &dyn Kv, rows: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>) -> Result<(), ShardError> {
        let (prefix, _) = self.keys.everything();
        let mut batch = Batch::default();
        for (key, value) in rows {
            batch.put([prefix.as_slice(), &key].concat(), value);
        }
        Ok(kv.write(batch, Durability::Buffered)?)
    }

    /// The last applied entry and the group's members in the snapshot. Call this once all rows have been received.
    pub fn received(&self, kv: &dyn Kv) -> Result<(LogPosition, Vec<u8>), ShardError> {
        let missing = |what| ShardError::Corrupt { what: "state from another replica", reason: format!("no {what}") };
        let position = kv.get(&self.keys.applied())?.ok_or_else(|| missing("position"))?;
        let members = kv.get(&self.keys.members())?.ok_or_else(|| missing("members"))?;
        Ok((decode_position(&position), members))
    }

    /// Adds the write that switches to the snapshot to `batch`. Write the batch flushed, together with the update of
    /// the log, then reopen the shard.
    pub fn install(&self, batch: &mut Batch) {
        batch.put(key::slot_in_use(self.keys.1), vec![self.keys.0 as u8]);
    }
}

/// Adds writes to `batch` that discard a shard's state, so that it reopens as a new replica. The remaining rows are
/// garbage for [`erase`] to remove.
pub fn forget(shard: ShardId, batch: &mut Batch) {
    for slot in [StatePrefix::M, StatePrefix::N] {
        batch.delete(Keys(slot, shard).applied());
        batch.delete(Keys(slot, shard).members());
    }
    batch.delete(key::slot_in_use(shard));
}

/// Removes all rows of a discarded state. The state must not be used or received meanwhile.
pub fn erase(kv: &dyn Kv, shard: ShardId) -> Result<(), ShardError> {
    remove(kv, Keys(StatePrefix::M, shard))?;
    remove(kv, Keys(StatePrefix::N, shard))
}

fn remove(kv: &dyn Kv, keys: Keys) -> Result<(), ShardError> {
    let (start, end) = keys.everything();
    loop {
        let page = kv.scan(&start, &end, PAGE)?;
        let last = page.len() < PAGE;
        let mut batch = Batch::default();
        page.into_iter().for_each(|(key, _)| batch.delete(key));
        kv.write(batch, Durability::Buffered)?;
        if last {
            return Ok(());
        }
    }
}

#[cfg(test)]
#[path = "snapshot_receiver_tests.rs"]
mod tests;
