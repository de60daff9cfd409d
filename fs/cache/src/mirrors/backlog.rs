//! What the shards have not heard of yet, what of it to send next, and what becomes of that.
//!
//! The log is sent in rounds: of every shard's part something, side by side, and the next round when all have arrived. The shell
//! sees to it that a round arrives whole or not at all. So what a node that dies takes with it are the last things done there.

use std::collections::BTreeSet;

use forebay_types::{Errno, Extent, InodeId, LeaseMode, Location, ShardId, limits};
use forebay_wire::meta::{LoggedOp, MetaAnswer, MetaError, MetaReply, MutateOp, NewNode};

use super::{LOG_AGE_NS, LOG_PAUSE_NS, Mirrors, Nanos, OfShard};

/// How long a log may get.
pub(super) struct Length {
    /// With this many operations it is sent without waiting for it to get old.
    ops: usize,
    /// So is one by which files have been given so many bytes: a quota may be passed by what its shard has not heard of.
    pub(super) bytes: u64,
    /// Who adds to one with this many operations waits until it is shorter.
    pub(super) full_ops: usize,
}

/// What is done in a burst is sent after it, when programs compute or nobody wants anything.
const LONG: Length = Length { ops: 16 << 10, bytes: 24 << 20, full_ops: 32 << 10 };
/// Who syncs something waits for all that was done before it, and so will who does it next. After one has had to wait for more than this, the
/// log is kept so short for a while. So it is where quotas may be passed by it.
pub(super) const SHORT: Length =
    Length { ops: 512, bytes: 8 << 20, full_ops: limits::UNHEARD_OPS - limits::OPS_PER_LOG_MESSAGE };
/// For how long.
const AWAITED_FOR_NS: Nanos = 10_000_000_000;

/// Bytes of files in one message of the log, at most: well below what a message may have.
const BYTES_PER_MESSAGE: usize = 256 << 10;
/// The same of all parts of a round, which are one message too.
const BYTES_PER_ROUND: usize = limits::BODY_MAX_BYTES / 4;
/// About how many bytes a receipt takes in one.
const RECEIPT_BYTES: usize = 48;

/// What is on its way to a shard: sent again as it is, by the same name, until it was answered.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Batch {
    /// Which of all of them.
    pub number: u64,
    /// What was done.
    pub ops: Vec<LoggedOp>,
    /// Their places in the log.
    pub places: Vec<u64>,
    /// Bytes that files have been given by them.
    pub given_bytes: u64,
}

/// What became of a batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Sent {
    /// Its shard has done it.
    Done,
    /// Others have been at what was delegated: it is lost, with everything else of its shard.
    Lost {
        /// How many operations.
        ops: u64,
    },
    /// Its shard refused to do what was done here, so that what is here is not what it has. All that is here of it is lost.
    Refused {
        /// How many were refused.
        failed: usize,
        /// Why the first one was.
        reason: MetaError,
    },
    /// That is no answer to it.
    Odd,
}

impl OfShard {
    /// How long its log may get; `awaited`: somebody had to wait for a long one lately.
    pub(super) fn length(&self, awaited: bool) -> Length {
        if awaited || self.limits.may_count() { SHORT } else { LONG }
    }
}

impl Mirrors {
    pub(super) fn settle_sent(&mut self) {
        if !self.shards.values().any(OfShard::is_pending) {
            self.oldest = None;
            self.gone.clear();
        }
    }

    /// Somebody waits for the log to be sent. If it is short by any measure, the next one may find a longer one.
    pub fn note_awaited(&mut self, now: Nanos) {
        if self.pending() > SHORT.ops as u64 {
            self.awaited = Some(now);
        }
    }

    pub(super) fn is_awaited(&self, now: Nanos) -> bool {
        self.awaited.is_some_and(|at| now < at + AWAITED_FOR_NS)
    }

    /// When what was logged is to be sent: now, where a log is long, else when nothing was added for a moment, or it is old. `None` where there is nothing.
    #[must_use]
    pub fn due(&self, now: Nanos) -> Option<Nanos> {
        let (oldest, awaited) = (self.oldest?, self.is_awaited(now));
        let is_long = |shard: &OfShard| {
            let length = shard.length(awaited);
            shard.log.len() >= length.ops || shard.log_bytes >= length.bytes
        };
        let is_long = self.shards.values().any(is_long);
        Some(if is_long { oldest } else { (oldest + LOG_AGE_NS).min(self.latest + LOG_PAUSE_NS) })
    }

    /// The place of the last operation logged.
    #[must_use]
    pub fn logged(&self) -> u64 {
        self.logged
    }

    /// Everything up to this place has been done by its shard, or is lost.
    #[must_use]
    pub fn sent(&self) -> u64 {
        let first = self.shards.values().filter_map(|shard| {
            let under_way = shard.on_its_way.as_ref().and_then(|batch| batch.places.first());
            under_way.or(shard.log.first().map(|(place, _)| place))
        });
        first.min().map_or(self.logged, |first| first - 1)
    }

    /// The place of the last operation on an inode that no shard has answered for yet; 0 where there is none.
    #[must_use]
    pub fn last_of(&self, ino: InodeId) -> u64 {
        let Some(shard) = self.shards.get(&ino.shard()) else { return 0 };
        let is_on = |logged: &LoggedOp| logged.ino == Some(ino) || logged.op.inodes().contains(&ino);
        let waiting = shard.log.iter().rev().find(|(_, logged)| is_on(logged)).map(|(place, _)| *place);
        let on_its_way = || {
            let batch = shard.on_its_way.as_ref()?;
            batch.ops.iter().zip(&batch.places).rev().find(|(logged, _)| is_on(logged)).map(|(_, place)| *place)
        };
        waiting.or_else(on_its_way).unwrap_or(0)
    }

    /// A file is for its shard from now on, where that knows all of it: whether it is. Nothing has to stand still for that. Only
    /// after the shard was told if the file is open.
    pub fn let_go(&mut self, ino: InodeId) -> bool {
        if !self.has_file(ino) {
            return true;
        }
        let is_told = self.last_of(ino) <= self.sent();
        if is_told {
            self.forget_file(ino);
        }
        is_told
    }

    /// How many operations no shard has answered for yet.
    #[must_use]
    pub fn pending(&self) -> u64 {
        let of = |shard: &OfShard| shard.log.len() + shard.on_its_way.as_ref().map_or(0, |batch| batch.ops.len());
        self.shards.values().map(of).sum::<usize>() as u64
    }

    /// Bytes that files have been given here by what no shard has answered for yet.
    #[must_use]
    pub fn unheard_bytes(&self) -> u64 {
        self.shards.values().map(|of| of.log_bytes + of.on_its_way.as_ref().map_or(0, |batch| batch.given_bytes)).sum()
    }

    /// What to send next: of each shard what is on its way already, or the next part of its log, but nothing that was done
    /// after something that has to wait for the next time.
    pub fn next_batches(&mut self) -> Vec<(ShardId, Batch)> {
        let pending = self.shards.values().filter(|shard| shard.is_pending()).count();
        let most_bytes = BYTES_PER_MESSAGE.min(BYTES_PER_ROUND / pending.max(1));
        // A batch that was not answered the last time is what its shard gets this time.
        let part = |shard: &OfShard| if shard.on_its_way.is_some() { 0 } else { part_of(&shard.log, most_bytes) };
        let waits = self.shards.values().filter_map(|shard| shard.log.get(part(shard)));
        let until = waits.map(|(place, _)| *place).min().unwrap_or(u64::MAX);
        let mut batches = Vec::new();
        for (id, shard) in &mut self.shards {
            if shard.on_its_way.is_none() {
                let count = shard.log.partition_point(|(at, _)| *at < until).min(part(shard));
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
                shard.on_its_way = Some(Batch { number: self.last_batch, ops, places, given_bytes });
            }
            batches.extend(shard.on_its_way.clone().map(|batch| (*id, batch)));
        }
        batches
    }

    /// Whether a batch has not been answered, and is not lost. One that is lost must not be sent any more.
    #[must_use]
    pub fn is_on_its_way(&self, shard: ShardId, number: u64) -> bool {
        let batch = self.shards.get(&shard).and_then(|of| of.on_its_way.as_ref());
        batch.is_some_and(|batch| batch.number == number)
    }

    /// A shard has answered the batch with this number. One that is not on its way any more was lost meanwhile.
    pub fn answered(&mut self, shard: ShardId, number: u64, answer: &MetaAnswer) -> Sent {
        let on_its_way = self.shards.get_mut(&shard).map(|of| &mut of.on_its_way);
        let Some(batch) = on_its_way.and_then(|batch| batch.take_if(|batch| batch.number == number)) else {
            return Sent::Lost { ops: 0 };
        };
        match &answer.reply {
            MetaReply::Logged { failed, over } => {
                self.note_over(shard, over.clone());
                if let Some((_, reason)) = failed.first() {
                    self.note_lost(failed.len() as u64);
                    self.lose(shard);
                    return Sent::Refused { failed: failed.len(), reason: reason.clone() };
                }
                self.settle_sent();
                let exclusive = answer.grants.iter().filter(|grant| grant.mode == LeaseMode::Exclusive);
                let leased: BTreeSet<InodeId> = exclusive.map(|grant| grant.attr.ino).collect();
                let made = batch.ops.iter().filter_map(|logged| logged.ino);
                // Whoever had to wait for this answer has asked for their leases before it came, which this session may be yet to hear.
                let is_unasked = |ino: &InodeId| self.attr(*ino).is_some() && !self.giving.contains(ino);
                let without: Vec<InodeId> = made.filter(|ino| !leased.contains(ino) && is_unasked(ino)).collect();
                self.ungranted.extend(without);
                Sent::Done
            }
            MetaReply::Error(MetaError::Posix(Errno::Stale)) => {
                let ops = batch.ops.len() as u64;
                self.note_lost(ops);
                Sent::Lost { ops: ops + self.lose(shard) }
            }
            _ => {
                if let Some(of) = self.shards.get_mut(&shard) {
                    of.on_its_way = Some(batch);
                }
                Sent::Odd
            }
        }
    }
}

/// How much of a log goes into one message.
fn part_of(log: &[(u64, LoggedOp)], most_bytes: usize) -> usize {
    let mut bytes = 0;
    let room = log.iter().take(limits::OPS_PER_LOG_MESSAGE).take_while(|(_, logged)| {
        let fits = bytes < most_bytes;
        bytes += size_of(&logged.op);
        fits
    });
    room.count()
}

/// How many bytes files are given by an operation.
pub(super) fn given_bytes(op: &MutateOp) -> u64 {
    let is_there = |extent: &&Extent| extent.location != Location::Hole;
    let map = |extents: &[Extent]| extents.iter().filter(is_there).map(|extent| extent.range.len).sum::<u64>();
    match op {
        MutateOp::Commit { extents, .. } => map(extents),
        MutateOp::CommitAll { files, .. } => files.iter().map(|file| map(&file.extents)).sum(),
        _ => 0,
    }
}

/// About how many bytes an operation takes in a message.
fn size_of(op: &MutateOp) -> usize {
    let map = |extents: &[Extent]| extents.iter().map(size_of_extent).sum::<usize>();
    let content = match op {
        MutateOp::Commit { extents, receipts, .. } => map(extents) + receipts.len() * RECEIPT_BYTES,
        MutateOp::CommitAll { files, receipts } => {
            files.iter().map(|file| 32 + map(&file.extents)).sum::<usize>() + receipts.len() * RECEIPT_BYTES
        }
        MutateOp::SetXattr { value, .. } => value.len(),
        MutateOp::Create { node: NewNode::Symlink(target), .. } => target.len(),
        _ => 0,
    };
    128 + content
}

fn size_of_extent(extent: &Extent) -> usize {
    match &extent.location {
        Location::Inline(bytes) => 16 + bytes.len(),
        Location::Compressed(frame) => 64 + 4 * frame.blocks.len(),
        _ => 64,
    }
}
