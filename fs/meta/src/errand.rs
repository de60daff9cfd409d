//! What the leader of a shard does for a transaction between two entries of the shard's log.
//!
//! The log has the round that is waited for. Many transactions go on to the next with the answer alone, and the log need not hear of it:
//! every shard keeps its answers, so whoever leads next begins with the same round and comes the same way. With what has to be
//! written here the log is told all answers so far; what does not have to wait for that is another errand, which begins at once.
//!
//! Before some steps of renames other shards are asked what takes no commit ([`look`]).

mod look;

use forebay_env::Kv;
use forebay_types::{Cred, ShardId, Timestamp};
use forebay_wire::meta::{MetaCall, MetaReply, TxnId};

use crate::entry::Input;
use crate::error::ShardError;
use crate::open::OWN;
use crate::shard::Shard;
use crate::txn::{Ahead, Round};
use look::{Looking, look_of, refrain_where_refused};

/// See the module. Whoever has one asks what it says, again and again, and brings it the answers.
#[derive(Clone, Debug)]
pub struct Errand {
    /// The transaction, and the first step that its shard's log waits for.
    name: (TxnId, u32),
    /// Answers to that step and to those after it.
    answers: Vec<MetaReply>,
    /// The steps that are waited for now, and their answers so far.
    round: Round,
    heard: Vec<Option<MetaReply>>,
    looking: Option<Looking>,
}

/// How far an [`Errand`] is.
#[derive(Debug)]
pub enum Progress {
    /// There is more to ask.
    GoesOn,
    /// It is over.
    Ends {
        /// What the shard whose transaction it is has to be told.
        input: Box<Input>,
        /// The errand that the shard is going to ask for then, where it may begin as soon as `input` is on its way into the log.
        next: Option<Box<Errand>>,
    },
}

impl Errand {
    /// Begins with steps that a shard has asked for ([`Effect::Send`](crate::Effect::Send)).
    #[must_use]
    pub fn new(mut round: Round) -> Self {
        let (looking, heard) = (Looking::before(&mut round), vec![None; round.asks.len()]);
        Self { name: (round.txn, round.first), answers: Vec::new(), round, heard, looking }
    }

    /// The transaction, and the step that it began with.
    #[must_use]
    pub fn name(&self) -> (TxnId, u32) {
        self.name
    }

    /// What has no answer yet, at least one call: its number, and which shard is to be asked. They may be asked for side by side; others
    /// follow only when all have answers.
    #[must_use]
    pub fn asks(&self) -> Vec<(usize, ShardId, MetaCall)> {
        if let Some((shard, op)) = self.looking.as_ref().map(Looking::ask) {
            return vec![(0, shard, MetaCall::Read { fs: self.round.fs, session: OWN, cred: Cred::ROOT, op })];
        }
        let open = self.round.steps().enumerate().filter(|(number, _)| self.heard[*number].is_none());
        open.map(|(number, (to, step))| (number, to, MetaCall::Peer(step))).collect()
    }

    /// The call of this number has this answer. What could not be done yet ([`MetaError::Busy`](forebay_wire::meta::MetaError::Busy)) has none, and is asked again.
    pub fn answered<K: Kv>(
        &mut self,
        shard: &Shard<K>,
        now: Timestamp,
        (number, reply): (usize, MetaReply),
    ) -> Result<Progress, ShardError> {
        if let (Some(looking), Some(look)) = (self.looking.take(), look_of(&mut self.round)) {
            self.looking = looking.answered(&reply, look);
            if self.looking.is_none() {
                refrain_where_refused(&mut self.round);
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
            Some(Ahead { round, writes: false }) => {
                *self = Self { name: self.name, answers, ..Self::new(round) };
                return Ok(Progress::GoesOn);
            }
            ahead => ahead.map(|ahead| Box::new(Self::new(ahead.round))),
        };
        Ok(Progress::Ends { input: Box::new(Input::Answer { txn, step, replies: answers }), next })
    }
}
