//! The leader's driver for a cross-shard transaction between two entries of its log.
//!
//! The log records the round of steps that the transaction waits for. Often the next round follows from the replies
//! alone and needs no log entry: every shard stores its replies, so a new leader starts from the same round and reaches
//! the same decisions. When the transaction has to write on this shard, all replies so far are logged. Steps that need
//! not wait for that entry form another [`TxnDriver`], which starts at once.
//!
//! Some rename steps are preceded by reads from other shards, which need no commit ([`look`]).

mod look;

use forebay_env::Kv;
use forebay_types::{Cred, ShardId, Timestamp};
use forebay_wire::meta::{MetaCall, MetaReply, TxnId};

use crate::entry::Input;
use crate::error::ShardError;
use crate::leader::open::OWN;
use crate::shard::Shard;
use crate::txn::{PredictedRound, Round};
use look::{RenameChecks, look_of, skip_steps_if_refused};

/// Drives a transaction to its next log entry. The caller repeatedly sends the requests from `asks` and passes each
/// reply to `answered`.
#[derive(Clone, Debug)]
pub struct TxnDriver {
    /// The transaction, and the first step that the source shard's log waits for.
    name: (TxnId, u32),
    /// Replies to that step and the following ones.
    answers: Vec<MetaReply>,
    /// The current round of steps. `heard` holds its replies so far.
    round: Round,
    heard: Vec<Option<MetaReply>>,
    looking: Option<RenameChecks>,
}

/// The state of an [`TxnDriver`] after a reply.
#[derive(Debug)]
pub enum Progress {
    /// More replies are needed.
    GoesOn,
    /// The errand has finished.
    Ends {
        /// The input to submit to the transaction's source shard.
        input: Box<Input>,
        /// The errand that applying `input` will request, if it may start as soon as `input` is proposed.
        next: Option<Box<TxnDriver>>,
    },
}

impl TxnDriver {
    /// Starts with the steps that a shard requested ([`Effect::Send`](crate::Effect::Send)).
    pub fn new(mut round: Round) -> Self {
        let (looking, heard) = (RenameChecks::before(&mut round), vec![None; round.asks.len()]);
        Self { name: (round.txn, round.first), answers: Vec::new(), round, heard, looking }
    }

    /// The transaction and the step that this errand started with.
    pub fn name(&self) -> (TxnId, u32) {
        self.name
    }

    /// See [`Round::needs_revocations`].
    pub fn needs_revocations(&self) -> bool {
        self.round.needs_revocations()
    }

    /// The unanswered requests, at least one, each with its number and target shard. They may be sent concurrently; new
    /// ones appear only when all have replies.
    pub fn asks(&self) -> Vec<(usize, ShardId, MetaCall)> {
        if let Some((shard, op)) = self.looking.as_ref().map(RenameChecks::ask) {
            return vec![(0, shard, MetaCall::Read { fs: self.round.fs, session: OWN, cred: Cred::ROOT, op })];
        }
        let open = self.round.steps().enumerate().filter(|(number, _)| self.heard[*number].is_none());
        open.map(|(number, (to, step))| (number, to, MetaCall::Peer(step))).collect()
    }

    /// Records the reply to request `number`. Do not pass in [`MetaError::Busy`](forebay_wire::meta::MetaError::Busy):
    /// resend that request instead.
    pub fn answered<K: Kv>(
        &mut self,
        shard: &Shard<K>,
        now: Timestamp,
        (number, reply): (usize, MetaReply),
    ) -> Result<Progress, ShardError> {
        if let (Some(looking), Some(look)) = (self.looking.take(), look_of(&mut self.round)) {
            self.looking = looking.answered(&reply, look);
            if self.looking.is_none() {
                skip_steps_if_refused(&mut self.round);
            }
            return Ok(Progress::GoesOn);
        }
        self.heard[number] = Some(reply);
        if self.heard.contains(&None) {
            return Ok(Progress::GoesOn);
        }
        let answers: Vec<MetaReply> = self.answers.drain(..).chain(self.heard.drain(..).flatten()).collect();
        let (txn, step) = self.name;
        let next = match shard.round_after(txn, step, &answers, now)? {
            Some(PredictedRound { round, writes: false }) => {
                *self = Self { name: self.name, answers, ..Self::new(round) };
                return Ok(Progress::GoesOn);
            }
            ahead => ahead.map(|ahead| Box::new(Self::new(ahead.round))),
        };
        Ok(Progress::Ends { input: Box::new(Input::Answer { txn, step, replies: answers }), next })
    }
}
