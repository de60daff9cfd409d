//! The last step of a rename whose entries changed in one log entry: updates the inode's change time in its own shard.

use forebay_types::{FileKind, InodeId, ShardId};
use forebay_wire::meta::{MetaReply, PeerAction};
use serde::{Deserialize, Serialize};

use super::Next;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Moved {
    pub ino: InodeId,
    pub kind: FileKind,
}

impl Moved {
    /// The only step.
    pub fn first(&self) -> (ShardId, PeerAction) {
        (self.ino.shard(), PeerAction::Moved { ino: self.ino, kind: self.kind })
    }

    /// Handles the reply to `Moved`. The rename has taken effect whatever that reply is.
    pub fn answered(&self) -> Next {
        Next::Finish(MetaReply::Done)
    }
}
