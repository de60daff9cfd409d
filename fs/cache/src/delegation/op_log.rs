//! The operation log: when to send it, how to batch it, and how to handle the replies.
//!
//! The log is sent in rounds of one concurrent batch per shard, and the next round starts when all have arrived. The
//! caller ensures that a round is applied completely or not at all. A node crash therefore loses only the newest
//! operations.

use std::collections::BTreeSet;

use forebay_types::{Errno, Extent, InodeId, LeaseMode, Location, ShardId, limits};
use forebay_wire::meta::{LoggedOp, MetaAnswer, MetaError, MetaReply, MutateOp};

use super::{DelegationCache, LOG_AGE_NS, LOG_PAUSE_NS, Nanos, ShardState};

/// Limits on the length of a log.
pub(super) struct Length {
    /// A log with this many operations is sent at once.
    ops: usize,
    /// So is a log that commits this much file data, because unsent operations can exceed a quota.
    pub(super) bytes: u64,
    /// At this many operations, further mutations wait until the log is shorter.
    pub(super) full_ops: usize,
}

/// The normal limits. They let a burst be sent after it ends, while applications compute or are idle.
const LONG: Length = Length { ops: 16 << 10, bytes: 24 << 20, full_ops: 32 << 10 };
/// The limits while quotas apply, and for a while after a caller waited for a longer log than this. A sync waits for
/// all earlier operations, and another sync is likely to follow.
pub(super) const SHORT: Length =
    Length { ops: 512, bytes: 8 << 20, full_ops: limits::UNHEARD_OPS - limits::OPS_PER_LOG_MESSAGE };
/// At this much unacknowledged file data, reservations wait for the log. The other half of what may exceed a quota is
/// for files that are written back after `close`.
const RESERVE_FULL_BYTES: u64 = limits::UNHEARD_BYTES / 2;
/// How long the short limits apply after such a wait.
const AWAITED_FOR_NS: Nanos = 10_000_000_000;

/// A batch ends with the operation that brings it to this encoded size, well below the message size limit.
const BYTES_PER_MESSAGE: usize = 256 << 10;
/// The same for a whole round, which is also sent as one message.
const BYTES_PER_ROUND: usize = limits::BODY_MAX_BYTES / 4;

/// Operations in flight to a shard. A batch is resent unchanged, under the same id, until it is answered.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Batch {
    /// A number that is unique among all batches.
    pub number: u64,
    /// The operations, in order.
    pub ops: Vec<LoggedOp>,
    /// Their log positions.
    pub places: Vec<u64>,
    /// File data that they commit or reserve, in bytes.
    pub given_bytes: u64,
}

/// The outcome of sending a batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BatchOutcome {
    /// The shard applied it.
    Done,
    /// Other clients have accessed the delegated directories. The batch and the shard's whole mirror are lost.
    Lost {
        /// Number of operations lost.
        ops: u64,
    },
    /// The shard rejected operations that succeeded locally, so the mirror has diverged. The whole mirror is lost.
    Refused {
        /// Number of operations rejected.
        failed: usize,
        /// The first error.
        reason: MetaError,
    },
    /// The reply was unexpected. The batch stays in flight.
    Odd,
}

impl ShardState {
    /// The limits for this shard's log. `awaited`: a caller recently had to wait for a long log.
    pub(super) fn length(&self, awaited: bool) -> Length {
        if awaited || self.limits.may_count() { SHORT } else { LONG }
    }

    /// The log position of the oldest operation that the shard has not acknowledged.
    pub(super) fn first_unacknowledged(&self) -> Option<u64> {
        let in_flight = self.batch_in_flight.as_ref().and_then(|batch| batch.places.first());
        in_flight.or(self.log.first().map(|(place, _)| place)).copied()
    }
}

impl DelegationCache {
    /// Whether `op` must wait until the log is shorter.
    pub(super) fn holds_back(&self, op: &MutateOp) -> bool {
        self.are_logs_full() || matches!(op, MutateOp::Reserve { .. }) && self.unacked_bytes() >= RESERVE_FULL_BYTES
    }

    pub(super) fn settle_sent(&mut self) {
        for shard in self.shards.values_mut() {
            let first = shard.first_unacknowledged();
            shard.named = shard.named.split_off(&first.unwrap_or(u64::MAX));
            shard.replay_since_ms = first.and(shard.replay_since_ms);
        }
        let sent = self.sent();
        self.unsent.retain(|_, unsent| unsent.place > sent);
        self.vacated.retain(|_, place| *place > sent);
        if !self.shards.values().any(ShardState::is_pending) {
            self.oldest = None;
            self.gone.clear();
        }
    }

    /// Records that a caller is waiting for the log. A wait for a short log does not restrict later logs.
    pub fn note_awaited(&mut self, now: Nanos) {
        if self.pending() > SHORT.ops as u64 {
            self.awaited = Some(now);
        }
    }

    pub(super) fn is_awaited(&self, now: Nanos) -> bool {
        self.awaited.is_some_and(|at| now < at + AWAITED_FOR_NS)
    }

    /// When to send the log: at once if it is long, otherwise after an idle period or at its maximum age. `None` if it
    /// is empty.
    pub fn due(&self, now: Nanos) -> Option<Nanos> {
        let (oldest, awaited) = (self.oldest?, self.is_awaited(now));
        let is_long = |shard: &ShardState| {
            let length = shard.length(awaited);
            shard.log.len() >= length.ops || shard.log_bytes >= length.bytes
        };
        let is_long = self.shards.values().any(is_long) || self.is_short_of_memory();
        Some(if is_long { oldest } else { (oldest + LOG_AGE_NS).min(self.latest + LOG_PAUSE_NS) })
    }

    /// The log position of the last operation.
    pub fn logged(&self) -> u64 {
        self.logged
    }

    /// The log position up to which every operation has been applied by its shard or lost.
    pub fn sent(&self) -> u64 {
        let first = self.shards.values().filter_map(ShardState::first_unacknowledged);
        first.min().map_or(self.logged, |first| first - 1)
    }

    /// The log position of the last unacknowledged operation on an inode, or 0 if there is none.
    pub fn last_of(&self, ino: InodeId) -> u64 {
        if let Some(unsent) = self.unsent.get(&ino) {
            return unsent.place;
        }
        let Some(shard) = self.shards.get(&ino.shard()) else { return 0 };
        let is_on = |logged: &LoggedOp| logged.ino == Some(ino) || logged.op.inodes().contains(&ino);
        let waiting = shard.log.iter().rev().find(|(_, logged)| is_on(logged)).map(|(place, _)| *place);
        let batch_in_flight = || {
            let batch = shard.batch_in_flight.as_ref()?;
            batch.ops.iter().zip(&batch.places).rev().find(|(logged, _)| is_on(logged)).map(|(_, place)| *place)
        };
        waiting.or_else(batch_in_flight).unwrap_or(0)
    }

    /// Drops a file from the mirror if the shard has all its operations, which needs no freeze. Returns whether the
    /// file is out of the mirror. If the file is open, report that to the shard first.
    pub fn let_go(&mut self, ino: InodeId) -> bool {
        if !self.has_file(ino) {
            return true;
        }
        let is_sent = self.last_of(ino) <= self.sent();
        if is_sent {
            self.forget_file(ino);
        }
        is_sent
    }

    /// Number of unacknowledged operations.
    pub fn pending(&self) -> u64 {
        let of =
            |shard: &ShardState| shard.log.len() + shard.batch_in_flight.as_ref().map_or(0, |batch| batch.ops.len());
        self.shards.values().map(of).sum::<usize>() as u64
    }

    /// File data committed or reserved by unacknowledged operations, in bytes.
    pub fn unacked_bytes(&self) -> u64 {
        self.shards
            .values()
            .map(|of| of.log_bytes + of.batch_in_flight.as_ref().map_or(0, |batch| batch.given_bytes))
            .sum()
    }

    /// The next round: for each shard, the batch already in flight or the next part of its log. No operation is
    /// included if an earlier one, on any shard, has to wait for a later round.
    pub fn next_batches(&mut self) -> Vec<(ShardId, Batch)> {
        let (mut sizes, mut until) = (Vec::new(), u64::MAX);
        for shard in self.shards.values() {
            // A shard with an unanswered batch gets that batch again and nothing new.
            let most = if shard.batch_in_flight.is_some() { 0 } else { limits::OPS_PER_LOG_MESSAGE };
            let before = sizes.len();
            let all = shard.log.iter().take(most).map(|(place, logged)| (*place, forebay_wire::encoded_bytes(logged)));
            sizes.extend(within(all, BYTES_PER_MESSAGE));
            until = shard.log.get(sizes.len() - before).map_or(until, |(place, _)| until.min(*place));
        }
        sizes.sort_unstable();
        if let Some((place, _)) = sizes.get(within(sizes.iter().copied(), BYTES_PER_ROUND).count()) {
            until = until.min(*place);
        }
        let mut batches = Vec::new();
        for (id, shard) in &mut self.shards {
            if shard.batch_in_flight.is_none() {
                let count = shard.log.partition_point(|(at, _)| *at < until);
                if count == 0 {
                    continue;
                }
                self.last_batch += 1;
                let (places, ops): (Vec<u64>, Vec<LoggedOp>) = shard.log.drain(..count).unzip();
                if shard.log.is_empty() {
                    shard.limits.log_is_empty();
                }
                let given_bytes = ops.iter().map(|logged| given_bytes(&logged.op)).sum();
                shard.log_bytes -= given_bytes;
                shard.batch_in_flight = Some(Batch { number: self.last_batch, ops, places, given_bytes });
            }
            batches.extend(shard.batch_in_flight.clone().map(|batch| (*id, batch)));
        }
        batches
    }

    /// Whether a batch is neither answered nor lost. A lost batch must not be sent again.
    pub fn is_in_flight(&self, shard: ShardId, number: u64) -> bool {
        let batch = self.shards.get(&shard).and_then(|of| of.batch_in_flight.as_ref());
        batch.is_some_and(|batch| batch.number == number)
    }

    /// Handles the reply to a batch. A batch that is no longer in flight was lost in the meantime.
    pub fn answered(&mut self, shard: ShardId, number: u64, answer: &MetaAnswer) -> BatchOutcome {
        let batch_in_flight = self.shards.get_mut(&shard).map(|of| &mut of.batch_in_flight);
        let Some(batch) = batch_in_flight.and_then(|batch| batch.take_if(|batch| batch.number == number)) else {
            return BatchOutcome::Lost { ops: 0 };
        };
        match &answer.reply {
            MetaReply::Logged { failed, over } => {
                self.note_over(shard, over.clone());
                if let Some((_, reason)) = failed.first() {
                    self.note_lost(failed.len() as u64);
                    self.lose(shard);
                    return BatchOutcome::Refused { failed: failed.len(), reason: reason.clone() };
                }
                self.settle_sent();
                let exclusive = answer.grants.iter().filter(|grant| grant.mode == LeaseMode::Exclusive);
                let leased: BTreeSet<InodeId> = exclusive.map(|grant| grant.attr.ino).collect();
                let made = batch.ops.iter().filter_map(|logged| logged.ino);
                // A request that waited for this reply has already revoked their leases, though the revocation may not
                // be here yet.
                let is_unasked = |ino: &InodeId| self.attr(*ino).is_some() && !self.releasing.contains(ino);
                let without: Vec<InodeId> = made.filter(|ino| !leased.contains(ino) && is_unasked(ino)).collect();
                self.ungranted.extend(without);
                BatchOutcome::Done
            }
            MetaReply::Error(MetaError::Posix(Errno::Stale)) => {
                let ops = batch.ops.len() as u64;
                self.note_lost(ops);
                BatchOutcome::Lost { ops: ops + self.lose(shard) }
            }
            _ => {
                if let Some(of) = self.shards.get_mut(&shard) {
                    of.batch_in_flight = Some(batch);
                }
                BatchOutcome::Odd
            }
        }
    }
}

/// Takes log positions with the sizes of their operations, until those add up to `max_bytes`.
fn within(sizes: impl Iterator<Item = (u64, usize)>, max_bytes: usize) -> impl Iterator<Item = (u64, usize)> {
    let mut bytes = 0;
    sizes.take_while(move |(_, size)| {
        let fits = bytes < max_bytes;
        bytes += size;
        fits
    })
}

/// The bytes of file data that an operation commits or reserves.
pub(super) fn given_bytes(op: &MutateOp) -> u64 {
    let is_there = |extent: &&Extent| extent.location != Location::Hole;
    let map = |extents: &[Extent]| extents.iter().filter(is_there).map(|extent| extent.range.len).sum::<u64>();
    match op {
        MutateOp::Commit { extents, .. } => map(extents),
        MutateOp::CommitAll { files, .. } => files.iter().map(|file| map(&file.extents)).sum(),
        MutateOp::Reserve { range, .. } => range.len,
        _ => 0,
    }
}

#[cfg(test)]
#[path = "op_log_tests.rs"]
mod tests;
