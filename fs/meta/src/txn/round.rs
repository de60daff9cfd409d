//! Rounds: steps of a transaction that are sent concurrently, so that together they take the time of one commit.

use forebay_types::{FsId, SessionId, ShardId, Timestamp};
use forebay_wire::meta::{PeerAction, PeerStep, TxnId};
use serde::{Deserialize, Serialize};

/// An action and the shard that must execute it.
pub(crate) type ShardAction = (ShardId, PeerAction);

/// Concurrent steps of one transaction, which may run in any order. The shared fields mean the same as in [`PeerStep`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Round {
    /// The transaction.
    pub txn: TxnId,
    /// Number of the first step. The others are numbered consecutively.
    pub(crate) first: u32,
    pub(crate) forget_below: u64,
    pub(crate) fs: FsId,
    pub(crate) author: SessionId,
    pub(crate) now: Timestamp,
    /// The actions, at least one.
    pub(crate) asks: Vec<ShardAction>,
}

impl Round {
    /// The steps, each with the shard that must execute it.
    pub(crate) fn steps(&self) -> impl Iterator<Item = (ShardId, PeerStep)> {
        let Self { txn, first, forget_below, fs, author, now, ref asks } = *self;
        let step = move |(step, (to, action))| (to, PeerStep { txn, step, forget_below, fs, author, now, action });
        (first..).zip(asks.iter().cloned()).map(step)
    }

    /// Whether the steps must wait until no other session caches the name that their transaction has locked
    /// ([`HeldReply::Start`](crate::HeldReply::Start)).
    pub fn needs_revocations(&self) -> bool {
        use PeerAction::{AddLink, DropUnchanged, PlaceName};
        self.first == 0 && matches!(self.asks[..], [(_, PlaceName(_) | AddLink { .. } | DropUnchanged { .. }), ..])
    }

    /// Advances to the next round, with these actions.
    pub(crate) fn turn_to(&mut self, asks: Vec<ShardAction>) {
        self.first += self.asks.len() as u32;
        self.asks = asks;
    }
}
