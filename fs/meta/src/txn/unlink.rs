//! Cross-shard unlink: lock the name here, decrement the link count in the inode's shard, then remove the entry here.

use bytes::Bytes;
use forebay_types::{FsId, InodeId};
use forebay_wire::meta::MetaReply;
use serde::{Deserialize, Serialize};

use super::Next;
use crate::error::Fault;
use crate::namespace::dir;
use crate::tx::Tx;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Unlink {
    pub parent: InodeId,
    pub name: Bytes,
}

impl Unlink {
    /// Handles the reply to `DropLink`.
    pub fn answered(&self, tx: &mut Tx<'_>, fs: FsId, reply: &MetaReply) -> Result<Next, Fault> {
        match reply {
            MetaReply::Done => dir::remove_held(tx, fs, self.parent, &self.name)?,
            _ => dir::release(tx, fs, self.parent, &self.name),
        }
        Ok(Next::Finish(reply.clone()))
    }
}
