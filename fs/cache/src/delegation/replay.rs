//! Keeps a shard's operation log after its delegations have ended.
//!
//! Other clients may have changed the directories, so the mirror is dropped. The log goes out as a
//! [`Replay`](forebay_wire::meta::Replay), and every other request to that shard waits for it.

use forebay_types::ShardId;
use forebay_wire::meta::{FileBytes, LoggedOp, MetaError, MutateOp, ReplayedOp};

use super::{DelegationCache, ShardState};

impl ShardState {
    /// Gives each file of a shared stripe its own commit, so that a conflict in one does not drop the others.
    fn replayed(&self, place: u64, logged: &LoggedOp) -> Vec<ReplayedOp> {
        let named = self.named.get(&place).copied().unwrap_or_default();
        let MutateOp::CommitAll { files, receipts } = &logged.op else {
            return vec![ReplayedOp::new(logged.clone(), named)];
        };
        let commit = |FileBytes { ino, extents, size_at_least, touch, drop_privileges }| {
            let receipts = receipts.clone();
            let op = MutateOp::Commit { ino, extents, receipts, size_at_least, touch, drop_privileges, behind: true };
            ReplayedOp::new(LoggedOp { now: logged.now, ino: None, cred: logged.cred.clone(), op }, named)
        };
        files.iter().cloned().map(commit).collect()
    }

    fn replayed_batch(&self) -> impl Iterator<Item = ReplayedOp> {
        let all = self.batch_in_flight.iter().flat_map(|batch| batch.places.iter().zip(&batch.ops));
        all.flat_map(|(place, logged)| self.replayed(*place, logged))
    }
}

impl DelegationCache {
    /// Drops all delegations of a shard, and keeps their unsent operations. Other clients' changes conflict with those
    /// from `since_ms` on.
    pub fn begin_replay(&mut self, shard: ShardId, since_ms: i64) {
        self.releasing.retain(|ino| ino.shard() != shard);
        self.leaving.retain(|ino| ino.shard() != shard);
        let Some(of) = self.shards.get_mut(&shard) else { return };
        self.ungranted.retain(|ino| ino.shard() != shard || !of.mirror.knows(*ino));
        self.last_mirror += 1;
        (of.number, of.seals) = (self.last_mirror, 0);
        of.mirror.clear();
        if of.is_pending() {
            of.replay_since_ms.get_or_insert(since_ms);
        }
    }

    /// Whether a shard's log has outlived its delegations.
    pub fn replays(&self, shard: ShardId) -> bool {
        self.shards.get(&shard).is_some_and(|of| of.replay_since_ms.is_some())
    }

    /// The batch in flight to a shard, if it must go out as a replay, with the time given to [`Self::begin_replay`].
    pub fn batch_to_replay(&self, shard: ShardId) -> Option<(i64, Vec<ReplayedOp>)> {
        let of = self.shards.get(&shard)?;
        Some((of.replay_since_ms?, of.replayed_batch().collect()))
    }

    /// The `failed` operations of the batch in flight to a shard if the first is a link or spans shards, and otherwise none.
    pub fn refused_links(&self, shard: ShardId, failed: &[(u32, MetaError)]) -> Vec<ReplayedOp> {
        let Some(of) = self.shards.get(&shard) else { return Vec::new() };
        let Some(batch) = &of.batch_in_flight else { return Vec::new() };
        let found = failed.iter().filter_map(|(at, _)| batch.places.get(*at as usize).zip(batch.ops.get(*at as usize)));
        let ops = Vec::from_iter(found.flat_map(|(place, logged)| of.replayed(*place, logged)));
        let needs_other_leases =
            |op: &MutateOp| matches!(op, MutateOp::Link { .. }) || op.inodes().iter().any(|ino| ino.shard() != shard);
        if ops.first().is_some_and(|it| needs_other_leases(&it.logged.op)) { ops } else { Vec::new() }
    }

    /// Ends a batch that was replayed. The shard has dropped `lost` of its operations.
    pub fn end_replayed(&mut self, shard: ShardId, number: u64, lost: u64) {
        let batch = self.shards.get_mut(&shard).map(|of| &mut of.batch_in_flight);
        if batch.and_then(|batch| batch.take_if(|batch| batch.number == number)).is_some() {
            self.note_lost(lost);
            self.settle_sent();
        }
    }

    /// All operations that a shard has not acknowledged.
    pub fn unacknowledged(&self, shard: ShardId) -> Vec<ReplayedOp> {
        let Some(of) = self.shards.get(&shard) else { return Vec::new() };
        of.replayed_batch().chain(of.log.iter().flat_map(|(place, logged)| of.replayed(*place, logged))).collect()
    }
}
