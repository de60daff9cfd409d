//! Replaces the state of a replica that the majority contradicts.
//!
//! The replica keeps its log and its vote, so the group loses no redundancy. It fetches another replica's state beside its
//! own, waits until it has applied as much itself, switches, and reopens as after a restart.

use forebay_env::{Batch, Durability};
use forebay_meta::RaftSnapshotReceiver;
use forebay_types::{HostId, ShardId};
use forebay_wire::raft::DigestState;

use super::Driver;
use crate::metadata::read_lock;

/// Ticks for which a fetched state waits for the replica to catch up with it.
const CATCH_UP_TICKS: u32 = 1200;

/// The progress of a replacement.
#[derive(Clone, Copy)]
pub(in crate::metadata) enum Replacement {
    Fetching,
    /// The state as of the log entry `index` has been received.
    Fetched {
        state: RaftSnapshotReceiver,
        index: u64,
        ticks_left: u32,
    },
}

impl Replacement {
    pub fn is_fetching(self) -> bool {
        matches!(self, Self::Fetching)
    }
}

impl Driver {
    pub(super) fn begin_replacement(&mut self, shard: ShardId, from: HostId) {
        let Some(replica) = self.replicas.get_mut(&shard).filter(|replica| replica.replacement.is_none()) else {
            return;
        };
        if replica.fetching {
            return replica.served.digest.set(DigestState::Unreadable);
        }
        tracing::warn!(%shard, %from, "this replica differs from the majority, and is being replaced");
        (replica.fetching, replica.replacement) = (true, Some(Replacement::Fetching));
        self.fetch(shard, from);
    }

    pub(super) fn replacement_fetched(&mut self, shard: ShardId, state: Result<RaftSnapshotReceiver, String>) {
        let received = state.and_then(|state| Ok((state, state.received(&*self.kv).map_err(|e| e.to_string())?.0)));
        match received {
            Ok((state, at)) => self.with(shard, |replica| {
                replica.replacement = Some(Replacement::Fetched { state, index: at.index, ticks_left: CATCH_UP_TICKS });
            }),
            Err(reason) => self.abandon_replacement(shard, &reason),
        }
    }

    fn abandon_replacement(&mut self, shard: ShardId, reason: &str) {
        tracing::error!(%shard, reason, "the replica cannot be replaced; the next scrub tries again");
        self.with(shard, |replica| {
            (replica.fetching, replica.replacement) = (false, None);
            replica.served.digest.set(DigestState::Unreadable);
        });
    }

    /// Switches each replica that has caught up with its fetched state. Called at every tick.
    pub(super) fn install_replacements(&mut self) {
        let mut due = Vec::new();
        for (shard, replica) in &mut self.replicas {
            let Some(Replacement::Fetched { state, index, ticks_left }) = &mut replica.replacement else { continue };
            *ticks_left -= 1;
            if *index + 1 < replica.group.first() {
                due.push((*shard, Err("the other replica is too far behind")));
            } else if read_lock(&replica.served.shard).applied().index >= *index {
                due.push((*shard, Ok(*state)));
            } else if *ticks_left == 0 {
                due.push((*shard, Err("it does not catch up with the other replica")));
            }
        }
        for (shard, state) in due {
            if let Err(reason) = state.map_err(str::to_owned).and_then(|state| self.install(shard, state)) {
                self.abandon_replacement(shard, &reason);
            }
        }
    }

    fn install(&mut self, shard: ShardId, state: RaftSnapshotReceiver) -> Result<(), String> {
        let mut batch = Batch::default();
        state.install(&mut batch);
        self.kv.write(batch, Durability::Flushed).map_err(|error| error.to_string())?;
        self.table.remove(shard);
        if let Some(replica) = self.replicas.remove(&shard) {
            replica.close();
        }
        tracing::warn!(%shard, "the replica has been replaced");
        self.open(shard);
        Ok(())
    }
}
