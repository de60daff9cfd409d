//! Propagates a change of a split directory to its partitions, one at a time, before replying to the client.

use forebay_types::{FsId, InodeId, ShardId, Timestamp};
use forebay_wire::meta::{MetaReply, Mutation, PartFacts, PeerAction};
use serde::{Deserialize, Serialize};

use super::{Next, Plan};
use crate::error::Fault;
use crate::namespace::dir;
use crate::session::Outcome;
use crate::tx::Tx;
use crate::txn;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Spread {
    dir: InodeId,
    /// Partitions that still need the update, in reverse order.
    parts: Vec<InodeId>,
    facts: PartFacts,
    mtime: Option<Timestamp>,
    /// The reply for the client.
    reply: MetaReply,
}

/// Completes a mutation that has changed an inode. Replies at once, or for a split directory after its partitions are
/// updated. `mtime` says whether the modification time was set explicitly.
pub(crate) fn after(
    tx: &mut Tx<'_>,
    m: &Mutation,
    ino: InodeId,
    mtime: bool,
    reply: MetaReply,
) -> Result<Outcome, Fault> {
    let inode = dir::need_inode(tx, m.fs, ino)?;
    let Some(split) = inode.split() else { return Ok(Outcome::Done(reply)) };
    let parts = split.parts.iter().skip(1).rev().copied().collect();
    let mtime = mtime.then_some(inode.attr.mtime);
    let mut plan = Spread { dir: ino, parts, facts: inode.facts(), mtime, reply };
    let Some(first) = plan.next() else { return Ok(Outcome::Done(plan.reply)) };
    let id = txn::begin(tx)?;
    txn::launch(tx, m, id, Plan::Spread(Box::new(plan)), vec![first])
}

impl Spread {
    /// The directory, and the partitions that have not been sent the update yet.
    pub fn inodes(&self) -> Vec<InodeId> {
        self.parts.iter().copied().chain([self.dir]).collect()
    }

    fn next(&mut self) -> Option<(ShardId, PeerAction)> {
        let ino = self.parts.pop()?;
        Some((ino.shard(), PeerAction::SetPart { ino, facts: self.facts.clone(), mtime: self.mtime }))
    }

    /// Handles the reply to `SetPart`. Errors are ignored, because a missing partition was removed with its directory.
    pub fn answered(&mut self, _: &mut Tx<'_>, _: FsId, _: &MetaReply) -> Result<Next, Fault> {
        Ok(match self.next() {
            Some(ask) => Next::ShardAction(vec![ask]),
            None => Next::Finish(self.reply.clone()),
        })
    }
}
