//! Background transactions that release references held in other shards. No client waits for them.
//!
//! They return [cross-shard stripe references](crate::data::loans). Below cluster level 5, they also take the place of
//! [`super::relink`] for the remote files that a client unlinked in a delegated directory.

use std::collections::BTreeMap;

use forebay_types::{FsId, InodeId, ShardId};
use forebay_wire::meta::{MetaReply, PeerAction};
use serde::{Deserialize, Serialize};

use super::{Next, Plan, launch_background, number};
use crate::error::Fault;
use crate::tx::Tx;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct LetGo;

/// Notifies the shards of files that have lost an entry.
pub(crate) fn tell(tx: &mut Tx<'_>, fs: FsId, files: impl Iterator<Item = InodeId>) -> Result<(), Fault> {
    let mut by_shard: BTreeMap<ShardId, Vec<InodeId>> = BTreeMap::new();
    for ino in files {
        by_shard.entry(ino.shard()).or_default().push(ino);
    }
    by_shard.into_iter().try_for_each(|(shard, inodes)| launch(tx, fs, shard, PeerAction::DropLinks { inodes }))
}

/// Starts a background transaction. Ignores the limit on running transactions, because the local change has already
/// happened.
pub(crate) fn launch(tx: &mut Tx<'_>, fs: FsId, to: ShardId, action: PeerAction) -> Result<(), Fault> {
    let id = number(tx)?;
    launch_background(tx, fs, id, Plan::LetGo(LetGo), (to, action))
}

impl LetGo {
    /// Handles the reply to `DropLinks` or `Return`.
    pub fn answered(&self) -> Next {
        Next::Finish(MetaReply::Done)
    }
}
