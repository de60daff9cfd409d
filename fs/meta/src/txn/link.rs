//! Cross-shard link: lock the name here, increment the link count in the inode's shard, then insert the entry here.
//! A directory that a replay has left without a name gets its parent before the entry.

use bytes::Bytes;
use forebay_types::{FileKind, FsId, InodeId};
use forebay_wire::meta::{MetaReply, PeerAction};
use serde::{Deserialize, Serialize};

use super::Next;
use crate::error::Fault;
use crate::namespace::dir;
use crate::tx::Tx;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Link {
    pub parent: InodeId,
    pub name: Bytes,
    pub ino: InodeId,
}

impl Link {
    /// Handles the reply to `AddLink`, or to `SetParent`.
    pub fn answered(&self, tx: &mut Tx<'_>, fs: FsId, reply: &MetaReply) -> Result<Next, Fault> {
        let ino = self.ino;
        let (kind, attr) = match reply {
            MetaReply::Attr(attr) if attr.kind == FileKind::Directory => {
                let parent = dir::need_inode(tx, fs, self.parent)?.home();
                return Ok(Next::ShardAction(vec![(ino.shard(), PeerAction::SetParent { ino, parent })]));
            }
            MetaReply::Attr(attr) => (attr.kind, Some(*attr)),
            MetaReply::Done => (FileKind::Directory, None),
            _ => {
                dir::release(tx, fs, self.parent, &self.name);
                return Ok(Next::Finish(reply.clone()));
            }
        };
        dir::release(tx, fs, self.parent, &self.name);
        let mut parent = dir::need_inode(tx, fs, self.parent)?;
        dir::insert(tx, fs, &mut parent, &self.name, ino, kind);
        Ok(Next::Finish(MetaReply::Entry { ino, kind, attr, created: true }))
    }
}
