//! Keeps a user who may only read a workspace from changing others' files in it, whatever their modes are.
//!
//! `cp -a`, `tar` and `mv` bring modes such as 0666 along, without an ACL entry for the share. So a change of another
//! user's inode, and any removal or rename, also needs write permission on its workspace's top directory. That is its
//! quota directory or one above that, and can be on any shard, so the client checks it.

use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use forebay_meta::mode_permits;
use forebay_types::{Attr, ByteRange, Cred, Errno, InodeId};
use forebay_wire::meta::{MetaReply, MutateOp, ReadOp};
use forebay_wire::xattr;
use rustc_hash::FxHashMap;

use super::Shards;
use crate::ClientError;
use crate::namespace::expect_attr;

const WRITE: u16 = 2;
/// A cache with more directories is cleared.
const DIRECTORIES_MAX: usize = 16_384;

/// A workspace's top directory and its owner.
type Top = (InodeId, u32);

/// What an operation changes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Changed {
    Inode,
    /// A directory gets an entry.
    NewEntry,
    /// A directory loses an entry, which can be another user's also in the caller's own directory.
    OldEntry,
}

/// What the checks have found.
#[derive(Default)]
pub(crate) struct Shares(Mutex<Known>);

#[derive(Default)]
struct Known {
    /// The workspace of each directory. No directory can be moved into or out of one.
    tops: FxHashMap<InodeId, Option<Top>>,
    /// The ACL of each top directory, and that one's version.
    acls: FxHashMap<InodeId, (u64, Bytes)>,
}

impl Shares {
    fn lock(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn note(&self, dir: InodeId, top: Option<Top>) {
        let mut known = self.lock();
        if known.tops.len() >= DIRECTORIES_MAX {
            *known = Known::default();
        }
        known.tops.insert(dir, top);
    }
}

impl Shards {
    /// Returns the inodes of a mutation that need [`Self::check_share`], and how it changes them.
    pub(super) fn shared_inodes(&self, cred: &Cred, op: &MutateOp) -> (Vec<InodeId>, Changed) {
        use MutateOp as M;
        let (mut inodes, changed) = match op {
            _ if cred.uid == 0 => (Vec::new(), Changed::Inode),
            M::Link { parent, .. } => (vec![*parent], Changed::NewEntry),
            M::Create { .. } | M::CreateAll { .. } | M::CreateTree { .. } | M::Mkdir { .. } | M::Tmpfile { .. } => {
                (op.inodes(), Changed::NewEntry)
            }
            M::Unlink { .. } | M::Rmdir { .. } | M::Rename { .. } | M::ReplaceUnchanged { .. } => {
                (op.inodes(), Changed::OldEntry)
            }
            M::SetAttr { .. } | M::SetXattr { .. } | M::RemoveXattr { .. } => (op.inodes(), Changed::Inode),
            _ => (Vec::new(), Changed::Inode),
        };
        inodes.retain(|ino| self.may_need_share(cred, *ino, changed));
        (inodes, changed)
    }

    /// Whether a change may need [`Self::check_share`], as far as this client knows without an RPC.
    pub fn may_need_share(&self, cred: &Cred, ino: InodeId, changed: Changed) -> bool {
        let is_lax = |attr: Attr| attr.uid != cred.uid && attr.mode & 0o022 != 0;
        cred.uid != 0
            && (changed == Changed::OldEntry || self.leases.attr(ino).is_none_or(is_lax))
            && self.shares.lock().tops.get(&ino).is_none_or(|top| top.is_some_and(|(_, owner)| owner != cred.uid))
    }

    /// Fails with `Errno::Access` in a workspace that the caller may not write, unless only their own inode changes.
    pub async fn check_share(&self, cred: &Cred, ino: InodeId, changed: Changed) -> Result<(), ClientError> {
        let top = match self.workspace_of(ino, changed != Changed::Inode).await {
            // The operation itself reports that.
            Err(ClientError::Posix(Errno::NoEntry)) => None,
            top => top?,
        };
        let Some((top, _)) = top.filter(|(top, owner)| *top != ino && *owner != cred.uid) else { return Ok(()) };
        let top = self.attr_of(top).await?;
        let acl = self.acl_of(&top).await?;
        let is_permitted = mode_permits(&top, &acl, cred, WRITE)
            || (changed != Changed::OldEntry && self.attr_of(ino).await?.uid == cred.uid);
        if is_permitted { Ok(()) } else { Err(Errno::Access.into()) }
    }

    async fn workspace_of(&self, ino: InodeId, is_directory: bool) -> Result<Option<Top>, ClientError> {
        let cached = |dir: InodeId| self.shares.lock().tops.get(&dir).copied();
        if let Some(top) = cached(ino) {
            return Ok(top);
        }
        let MetaReply::QuotaDir(quota_dir) = self.read(ino.shard(), &Cred::ROOT, ReadOp::QuotaDir { ino }).await?
        else {
            return Err(ClientError::UnexpectedReply { what: "QuotaDir" });
        };
        let top = match quota_dir.map(|dir| (dir, cached(dir))) {
            None => None,
            Some((_, Some(top))) => top,
            Some((dir, None)) => {
                let attr = self.attr_of(dir).await?;
                let is_workspace = attr.xattrs && !self.value_of(dir, xattr::WORKSPACE).await?.is_empty();
                let top = if is_workspace || dir == InodeId::ROOT {
                    is_workspace.then_some((dir, attr.uid))
                } else {
                    let parent = self.charge(dir, ByteRange::new(0, 0)).await?.parent;
                    Box::pin(self.workspace_of(parent, true)).await?
                };
                self.shares.note(dir, top);
                top
            }
        };
        if is_directory {
            self.shares.note(ino, top);
        }
        Ok(top)
    }

    async fn attr_of(&self, ino: InodeId) -> Result<Attr, ClientError> {
        match self.leases.attr(ino) {
            Some(attr) => Ok(attr),
            None => expect_attr(self.read(ino.shard(), &Cred::ROOT, ReadOp::GetAttr { ino }).await?),
        }
    }

    async fn acl_of(&self, top: &Attr) -> Result<Bytes, ClientError> {
        let cached = self.shares.lock().acls.get(&top.ino).cloned();
        match cached {
            _ if !top.acl => Ok(Bytes::new()),
            Some((version, acl)) if version == top.version => Ok(acl),
            _ => {
                let acl = self.value_of(top.ino, "system.posix_acl_access").await?;
                self.shares.lock().acls.insert(top.ino, (top.version, acl.clone()));
                Ok(acl)
            }
        }
    }

    /// Returns an attribute's value, which is empty if the inode lacks it.
    async fn value_of(&self, ino: InodeId, name: &'static str) -> Result<Bytes, ClientError> {
        match self.read(ino.shard(), &Cred::ROOT, ReadOp::GetXattr { ino, name: name.into() }).await {
            Ok(MetaReply::Bytes(value)) => Ok(value),
            Ok(_) => Err(ClientError::UnexpectedReply { what: "a value" }),
            Err(ClientError::Posix(Errno::NoData)) => Ok(Bytes::new()),
            Err(error) => Err(error),
        }
    }
}
