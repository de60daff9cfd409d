//! Steps of a transaction that are asked for side by side: waiting for all of them takes one commit.

use forebay_types::{FsId, SessionId, ShardId, Timestamp};
use forebay_wire::meta::{PeerAction, PeerStep, TxnId};
use serde::{Deserialize, Serialize};

/// Which shard is to do what.
pub(crate) type Ask = (ShardId, PeerAction);

/// See the module. They may be done in any order; what they have in common is as in [`PeerStep`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Round {
    /// The transaction.
    pub txn: TxnId,
    /// The number of the first step; the others have those after it.
    pub(crate) first: u32,
    pub(crate) forget_below: u64,
    pub(crate) fs: FsId,
    pub(crate) author: SessionId,
    pub(crate) now: Timestamp,
    /// At least one.
    pub(crate) asks: Vec<Ask>,
}

impl Round {
    /// Its steps, each with the shard that is to do it.
    pub(crate) fn steps(&self) -> impl Iterator<Item = (ShardId, PeerStep)> {
        let Self { txn, first, forget_below, fs, author, now, ref asks } = *self;
        let step = move |(step, (to, action))| (to, PeerStep { txn, step, forget_below, fs, author, now, action });
        (first..).zip(asks.iter().cloned()).map(step)
    }

    /// Becomes the next one.
    pub(crate) fn turn_to(&mut self, asks: Vec<Ask>) {
        self.first += self.asks.len() as u32;
        self.asks = asks;
    }
}
