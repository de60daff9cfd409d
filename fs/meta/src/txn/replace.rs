//! Replaces or removes a file unless it has changed: locks the name here, adds the new file's link, has the old file's
//! shard check its content and drop its link, then changes the entry here.
//!
//! No session can open the file by that name after the first step, and the check fails if the shard knows of a writer.

use bytes::Bytes;
use forebay_types::{ContentVersion, Errno, FileKind, FsId, InodeId};
use forebay_wire::meta::{MetaReply, Mutation, PeerAction};
use serde::{Deserialize, Serialize};

use super::{Next, Plan, ShardAction};
use crate::error::Fault;
use crate::namespace::access::{self, WRITE};
use crate::namespace::dir;
use crate::session::Outcome;
use crate::tx::Tx;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Replace {
    parent: InodeId,
    name: Bytes,
    old: InodeId,
    content: ContentVersion,
    /// The user that must own the old file, if the directory is sticky.
    owner: Option<u32>,
    new: Option<InodeId>,
    /// The new file's type, once it has its link.
    linked: Option<FileKind>,
    /// The reply for the client, while that link is taken back.
    refusal: Option<Box<MetaReply>>,
}

/// Applies [`MutateOp::ReplaceUnchanged`](forebay_wire::meta::MutateOp::ReplaceUnchanged).
pub(crate) fn begin(
    tx: &mut Tx<'_>,
    m: &Mutation,
    (parent, name): (InodeId, &Bytes),
    (old, content): (InodeId, ContentVersion),
    new: Option<InodeId>,
) -> Result<Outcome, Fault> {
    let dir = dir::need_dir(tx, m.fs, parent, &m.cred)?;
    let found = dir::find(tx, m.fs, &dir, name)?.ok_or(Errno::NoEntry)?;
    access::need(&dir, &m.cred, WRITE)?;
    if found.ino != old {
        return Err(Errno::Stale.into());
    }
    if found.kind != FileKind::Regular || new.is_some_and(|new| new.shard().0 >= tx.shard_count) {
        return Err(Errno::Invalid.into());
    }
    let (id, owner) = (super::begin(tx)?, access::sticky_owner(&dir, &m.cred));
    dir::hold(tx, m.fs, parent, name, id);
    let plan = Replace { parent, name: name.clone(), old, content, owner, new, linked: None, refusal: None };
    let link = |ino: InodeId| (ino.shard(), PeerAction::AddLink { ino, quota_dir: dir.quota_dir });
    let first = new.map_or_else(|| plan.drop_old(), link);
    super::launch(tx, m, id, Plan::Replace(Box::new(plan)), vec![first])
}

impl Replace {
    pub fn inodes(&self) -> Vec<InodeId> {
        self.new.into_iter().chain([self.old]).collect()
    }

    fn drop_old(&self) -> ShardAction {
        (self.old.shard(), PeerAction::DropUnchanged { ino: self.old, owner: self.owner, content: self.content })
    }

    pub fn answered(&mut self, tx: &mut Tx<'_>, fs: FsId, reply: &MetaReply) -> Result<Next, Fault> {
        match (self.refusal.take().map(|refusal| *refusal), reply, self.new.zip(self.linked)) {
            (None, MetaReply::Attr(new), _) => {
                self.linked = Some(new.kind);
                if new.kind != FileKind::Regular {
                    return self.answered(tx, fs, &MetaReply::Error(Errno::Invalid.into()));
                }
                Ok(Next::ShardAction(vec![self.drop_old()]))
            }
            (None, MetaReply::Done, new) => {
                dir::remove_held(tx, fs, self.parent, &self.name)?;
                if let Some((ino, kind)) = new {
                    let mut parent = dir::need_inode(tx, fs, self.parent)?;
                    dir::insert(tx, fs, &mut parent, &self.name, ino, kind);
                }
                Ok(Next::Finish(MetaReply::Done))
            }
            (None, _, Some((ino, _))) => {
                self.refusal = Some(Box::new(reply.clone()));
                Ok(Next::ShardAction(vec![(ino.shard(), PeerAction::DropLink { ino, owner: None })]))
            }
            (refusal, ..) => {
                dir::release(tx, fs, self.parent, &self.name);
                Ok(Next::Finish(refusal.unwrap_or_else(|| reply.clone())))
            }
        }
    }
}
