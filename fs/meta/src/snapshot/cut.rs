//! The order of the steps that take a snapshot.

use forebay_types::{Cred, FsId, ShardId};
use forebay_wire::meta::{MetaCall, MetaError, MetaReply, MutateOp, Pause, ReadOp, SnapshotOp, SnapshotRead};

use crate::leader::admission::HOST_SESSION;
use crate::leader::host_mutations::unnumbered;

/// The time limit of the flush. Writers run meanwhile.
const FLUSH_LIMIT_MS: u64 = 60_000;
/// The time limit of all other steps together.
const PAUSED_LIMIT_MS: u64 = 20_000;
/// A transaction may wait for a mutation, so mutations are accepted again if one is still running after this time.
const FULL_PAUSE_MS: u64 = 300;
/// The delay before a step is repeated.
const REPEAT_MS: u64 = 5;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Flush,
    Drain,
    Pause,
    Cut,
    Resume,
}

/// What the caller of [`CutDriver::advance`] does next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CutProgress {
    /// Send [`CutDriver::call`] to all shards.
    Next {
        /// The time to wait first.
        after_ms: u64,
    },
    /// Every shard has the snapshot and accepts mutations again.
    Taken,
    /// The cut was given up for this reason. Shards may stay paused until the caller drops the snapshot.
    Failed(String),
}

/// Takes one snapshot, in rounds of one call to every shard.
#[derive(Debug)]
pub struct CutDriver {
    fs: FsId,
    id: FsId,
    phase: Phase,
    phase_began_ms: u64,
    /// Rises with each change of the pause, so that shards ignore a delayed one.
    step: u32,
    deadline_ms: u64,
}

impl CutDriver {
    /// Starts snapshot `id` of `fs`. All times are of one monotonic clock.
    pub fn new(fs: FsId, id: FsId, now_ms: u64) -> Self {
        Self { fs, id, phase: Phase::Flush, phase_began_ms: now_ms, step: 0, deadline_ms: now_ms + FLUSH_LIMIT_MS }
    }

    /// The call of this round, which is the same for every shard.
    pub fn call(&self) -> MetaCall {
        let Self { fs, id, step, .. } = *self;
        let op = match self.phase {
            Phase::Flush => {
                let op = ReadOp::Snapshot(SnapshotRead::Flush { id });
                return MetaCall::Read { fs, session: HOST_SESSION, cred: Cred::ROOT, op };
            }
            Phase::Drain => SnapshotOp::Pause { id, step, pause: Pause::Transactions },
            Phase::Pause => SnapshotOp::Pause { id, step, pause: Pause::Everything },
            Phase::Cut => SnapshotOp::Cut { id, step },
            Phase::Resume => SnapshotOp::Resume { id },
        };
        MetaCall::Mutate(unnumbered(fs, MutateOp::Snapshot(op)))
    }

    /// Whether these replies end the flush, so that the next round pauses the filesystem.
    pub fn ends_flush(&self, replies: &[Option<MetaReply>]) -> bool {
        self.phase == Phase::Flush && replies.iter().all(|reply| matches!(reply, Some(MetaReply::Done)))
    }

    /// Ends a round. `replies` has an element for each shard, in order, which is `None` if it did not answer.
    pub fn advance(&mut self, now_ms: u64, replies: &[Option<MetaReply>]) -> CutProgress {
        let by_shard = || (0..=u16::MAX).map(ShardId).zip(replies);
        for (shard, reply) in by_shard() {
            if let Some(MetaReply::Error(MetaError::Posix(errno))) = reply {
                return CutProgress::Failed(format!("{shard} refused to {}: {errno}", self.task()));
            }
        }
        let Some((shard, reply)) = by_shard().find(|(_, reply)| !matches!(reply, Some(MetaReply::Done))) else {
            return self.finish_phase(now_ms);
        };
        if now_ms >= self.deadline_ms {
            return CutProgress::Failed(self.why_late(shard, reply.as_ref()));
        }
        if self.phase == Phase::Pause && now_ms >= self.phase_began_ms + FULL_PAUSE_MS {
            return self.begin(Phase::Drain, now_ms);
        }
        CutProgress::Next { after_ms: REPEAT_MS }
    }

    fn finish_phase(&mut self, now_ms: u64) -> CutProgress {
        let next = match self.phase {
            Phase::Flush => {
                self.deadline_ms = now_ms + PAUSED_LIMIT_MS;
                Phase::Drain
            }
            Phase::Drain => Phase::Pause,
            Phase::Pause => Phase::Cut,
            Phase::Cut => Phase::Resume,
            Phase::Resume => return CutProgress::Taken,
        };
        self.begin(next, now_ms)
    }

    fn begin(&mut self, phase: Phase, now_ms: u64) -> CutProgress {
        self.step += u32::from(matches!(phase, Phase::Drain | Phase::Pause));
        (self.phase, self.phase_began_ms) = (phase, now_ms);
        CutProgress::Next { after_ms: 0 }
    }

    fn task(&self) -> &'static str {
        match self.phase {
            Phase::Flush => "have its clients flush their writes",
            Phase::Drain => "finish its cross-shard operations",
            Phase::Pause => "pause its writers",
            Phase::Cut => "record the snapshot",
            Phase::Resume => "resume its writers",
        }
    }

    fn why_late(&self, shard: ShardId, reply: Option<&MetaReply>) -> String {
        let limit_ms = if self.phase == Phase::Flush { FLUSH_LIMIT_MS } else { PAUSED_LIMIT_MS };
        let cause = match reply {
            Some(MetaReply::Error(error)) => format!(": {error}"),
            _ => String::new(),
        };
        format!("{shard} did not {} within {} s{cause}", self.task(), limit_ms / 1000)
    }
}

#[cfg(test)]
#[path = "cut_tests.rs"]
mod tests;
