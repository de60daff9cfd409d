//! What the leader of a shard does for a transaction between two entries of the shard's log.
//!
//! The log has the step that is waited for. Many transactions go on to the next with the answer alone, and the log need not hear of it:
//! every shard keeps its answers, so whoever leads next begins with the same step and comes the same way. With what has to be
//! written here the log is told all answers so far; what does not have to wait for that is another errand, which begins at once.
//!
//! Before directories are moved the tree is looked at ([`climb`]).

mod climb;

use forebay_env::Kv;
use forebay_types::{Cred, ShardId, Timestamp};
use forebay_wire::meta::{MetaCall, MetaReply, PeerStep, TxnId};

use crate::entry::Input;
use crate::error::ShardError;
use crate::open::OWN;
use crate::shard::Shard;
use crate::txn::Ahead;
use climb::{Climb, tree_of};

/// See the module. Whoever has one asks what it says, again and again, and brings it the answers.
#[derive(Clone, Debug)]
pub struct Errand {
    /// The transaction, and the step that its shard's log waits for.
    name: (TxnId, u32),
    /// Answers to that step and to those after it.
    answers: Vec<MetaReply>,
    /// The step that is waited for now.
    to: ShardId,
    step: PeerStep,
    climb: Option<Climb>,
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
    /// Begins with a step that a shard has asked for ([`Effect::Send`](crate::Effect::Send)).
    #[must_use]
    pub fn new(to: ShardId, mut step: PeerStep) -> Self {
        let climb = Climb::before(&mut step);
        Self { name: (step.txn, step.step), answers: Vec::new(), to, step, climb }
    }

    /// The transaction, and the step that it began with.
    #[must_use]
    pub fn name(&self) -> (TxnId, u32) {
        self.name
    }

    /// What is to be asked now, of which shard.
    #[must_use]
    pub fn ask(&self) -> (ShardId, MetaCall) {
        match &self.climb {
            Some(climb) => {
                let (shard, op) = climb.ask();
                (shard, MetaCall::Read { fs: self.step.fs, session: OWN, cred: Cred::ROOT, op })
            }
            None => (self.to, MetaCall::Peer(self.step.clone())),
        }
    }

    /// What was asked has this answer. What could not be done yet ([`MetaError::Busy`](forebay_wire::meta::MetaError::Busy)) has none, and is asked again.
    pub fn answered<K: Kv>(
        &mut self,
        shard: &Shard<K>,
        now: Timestamp,
        reply: MetaReply,
    ) -> Result<Progress, ShardError> {
        if let Some(climb) = &mut self.climb {
            if let (Some(verdict), Some(tree)) = (climb.answered(&reply), tree_of(&mut self.step)) {
                (tree.refused, self.climb) = (verdict.err(), None);
            }
            return Ok(Progress::GoesOn);
        }
        self.answers.push(reply);
        let (txn, step) = self.name;
        let next = match shard.step_after(txn, step, &self.answers, now)? {
            Some(Ahead { to, step, writes: false }) => {
                (self.to, self.step) = (to, step);
                self.climb = Climb::before(&mut self.step);
                return Ok(Progress::GoesOn);
            }
            ahead => ahead.map(|ahead| Box::new(Self::new(ahead.to, ahead.step))),
        };
        let input = Box::new(Input::Answer { txn, step, replies: std::mem::take(&mut self.answers) });
        Ok(Progress::Ends { input, next })
    }
}
