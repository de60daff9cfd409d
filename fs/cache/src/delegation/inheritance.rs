//! What a journal must know of the operation log, and how another process continues that log.

use forebay_meta::DelegatedTree;
use forebay_types::{FsId, SessionId, ShardId};
use forebay_wire::meta::{LoggedOp, Named};

use super::op_log::given_bytes;
use super::{Batch, DelegationCache, ShardState};

impl DelegationCache {
    /// The newest operation of a shard that is in no batch yet, with its log position.
    pub fn newest(&self, shard: ShardId) -> Option<(u64, &LoggedOp, Named)> {
        let of = self.shards.get(&shard)?;
        let (place, logged) = of.log.last()?;
        Some((*place, logged, of.named.get(place).copied().unwrap_or_default()))
    }

    /// The log position of a shard's oldest unacknowledged operation, and the time given to [`Self::begin_replay`].
    pub fn progress(&self, shard: ShardId) -> (Option<u64>, Option<i64>) {
        self.shards.get(&shard).map_or((None, None), |of| (of.first_unacknowledged(), of.replay_since_ms))
    }

    /// Takes over a shard's log without its mirror. The operations up to position `sent_to` were in flight. Returns the
    /// number of their batch, if there are any.
    pub fn inherit(
        &mut self,
        (fs, session): (FsId, SessionId),
        (shard, shards): (ShardId, u16),
        log: Vec<(u64, LoggedOp, Named)>,
        sent_to: u64,
    ) -> Option<u64> {
        self.last_mirror += 1;
        let mut of = ShardState::new(self.last_mirror, DelegatedTree::new(fs, session, shard, shards));
        self.last_batch += 1;
        let mut batch = Batch { number: self.last_batch, ops: Vec::new(), places: Vec::new(), given_bytes: 0 };
        for (place, logged, named) in log {
            self.logged = self.logged.max(place);
            of.named.insert(place, named);
            if place <= sent_to {
                batch.given_bytes += given_bytes(&logged.op);
                batch.ops.push(logged);
                batch.places.push(place);
            } else {
                of.log_bytes += given_bytes(&logged.op);
                of.log.push((place, logged));
            }
        }
        of.batch_in_flight = Some(batch).filter(|batch| !batch.ops.is_empty());
        let number = of.batch_in_flight.as_ref().map(|batch| batch.number);
        self.shards.insert(shard, of);
        number
    }
}
