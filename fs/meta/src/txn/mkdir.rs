//! Cross-shard mkdir: lock the name here, create the inode in the other shard, then insert the entry here.

use bytes::Bytes;
use forebay_types::{FileKind, FsId, InodeId};
use forebay_wire::meta::MetaReply;
use serde::{Deserialize, Serialize};

use super::Next;
use crate::error::Fault;
use crate::namespace::dir;
use crate::tx::Tx;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Mkdir {
    pub parent: InodeId,
    pub name: Bytes,
    pub ino: InodeId,
}

impl Mkdir {
    /// Handles the reply to `MakeDirectory`.
    pub fn answered(&self, tx: &mut Tx<'_>, fs: FsId, reply: &MetaReply) -> Result<Next, Fault> {
        dir::release(tx, fs, self.parent, &self.name);
        let MetaReply::Attr(attr) = reply else { return Ok(Next::Finish(reply.clone())) };
        let mut parent = dir::need_inode(tx, fs, self.parent)?;
        let kind = FileKind::Directory;
        dir::insert(tx, fs, &mut parent, &self.name, self.ino, kind);
        Ok(Next::Finish(MetaReply::Entry { ino: self.ino, kind, attr: Some(*attr), created: true }))
    }
}
