//! What this shard has let go of and another one keeps for it: that is told afterwards, and nobody waits.
//!
//! So it is with names that a client has taken by itself from files of other shards, in directories that are delegated to it, of all of an
//! entry together; and with stripes that were [borrowed](crate::loans).

use std::collections::BTreeMap;

use forebay_types::{FsId, InodeId, ShardId};
use forebay_wire::meta::{MetaReply, PeerAction};
use serde::{Deserialize, Serialize};

use super::{Next, Plan, launch_alone, number};
use crate::error::Fault;
use crate::tx::Tx;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct LetGo;

/// Tells those shards whose files have lost names since this was last called.
pub(crate) fn tell(tx: &mut Tx<'_>, fs: FsId) -> Result<(), Fault> {
    let mut by_shard: BTreeMap<ShardId, Vec<InodeId>> = BTreeMap::new();
    for ino in std::mem::take(&mut tx.let_go) {
        by_shard.entry(ino.shard()).or_default().push(ino);
    }
    by_shard.into_iter().try_for_each(|(shard, inodes)| launch(tx, fs, shard, PeerAction::DropLinks { inodes }))
}

/// Tells a shard, however many transactions there are: it has happened here.
pub(crate) fn launch(tx: &mut Tx<'_>, fs: FsId, to: ShardId, action: PeerAction) -> Result<(), Fault> {
    let id = number(tx)?;
    launch_alone(tx, fs, id, Plan::LetGo(LetGo), (to, action))
}

impl LetGo {
    /// Waited for: `DropLinks` or `Return`.
    pub fn answered(&self) -> Next {
        Next::Finish(MetaReply::Done)
    }
}
