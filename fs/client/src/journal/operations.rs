//! The records of the operation log.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};

use forebay_cache::{Batch, DelegationCache};
use forebay_direct::Record;
use forebay_types::{InodeId, ShardId};

use super::requests::Origin;
use super::{Entry, Recorder};

#[derive(Default)]
pub(crate) struct JournaledLog {
    pub recorder: Recorder,
    shards: BTreeMap<ShardId, OfShard>,
}

struct Operation {
    place: u64,
    origin: Option<Origin>,
    created: Option<InodeId>,
    _record: Record,
}

#[derive(Default)]
struct OfShard {
    operations: VecDeque<Operation>,
    /// The batch that may have been sent, by its number.
    batch: Option<(u64, Record)>,
    replay: Option<Record>,
}

impl JournaledLog {
    /// Records the operation that has just been logged.
    pub fn add_newest(&mut self, log: &DelegationCache, shard: ShardId) {
        let Some((place, logged, named)) = log.newest(shard) else { return };
        let (origin, created) = (Origin::of(&logged.op), logged.ino);
        let (logged, request) = (Cow::Borrowed(logged), origin.as_ref().map(|origin| origin.id));
        if let Some(_record) = self.recorder.add(&Entry::Operation { shard, place, logged, named, request }) {
            self.shards.entry(shard).or_default().operations.push_back(Operation { place, origin, created, _record });
        }
    }

    /// Records a batch's id. Call it before the batch is sent.
    pub fn add_batch(&mut self, shard: ShardId, batch: &Batch, sequence: u64) {
        if let Some((of, &sent_to)) = self.shards.get_mut(&shard).zip(batch.places.last()) {
            of.batch = Some(batch.number).zip(self.recorder.add(&Entry::Batch { shard, sent_to, sequence }));
        }
    }

    /// Forgets the id of a batch that its shard has refused.
    pub fn remove_batch(&mut self, batch: u64) {
        self.shards.values_mut().for_each(|of| drop(of.batch.take_if(|(number, _)| *number == batch)));
    }

    /// Follows a reply, a loss or the start of a replay. Call it before the batch's id counts as answered, so that the shard
    /// still has its reply while a recovery can send it again.
    pub fn update(&mut self, log: &DelegationCache, shard: ShardId) {
        let Some(of) = self.shards.get_mut(&shard) else { return };
        let (first, since_ms) = log.progress(shard);
        let ended = of.operations.partition_point(|it| first.is_none_or(|first| it.place < first));
        // Newest first, because an operation may depend on earlier ones.
        for operation in of.operations.drain(..ended).rev() {
            operation.origin.iter().for_each(|origin| origin.outlive(operation.created));
        }
        of.batch.take_if(|(number, _)| !log.is_in_flight(shard, *number));
        of.replay = since_ms.and_then(|since_ms| self.recorder.add(&Entry::LogReplay { shard, since_ms }));
    }
}
