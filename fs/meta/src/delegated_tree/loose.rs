//! *Loose* files: those in a client's copy that may have entries outside its delegated directories.
//!
//! A file becomes loose when it is acquired by its number, or gets a second link. Only its own exclusive lease protects it. A
//! leader revokes that before another session removes or moves one of its entries. The holder must itself drop the file
//! before it has a shard do so.

use forebay_types::{Cred, FileKind, InodeId, Timestamp, limits};
use forebay_wire::meta::{AcquiredFile, LinkChange, LinkCount, MutateOp, SetAttr};

use super::{DelegatedTree, LocalRun, broken};
use crate::error::ShardError;
use crate::namespace::acl;
use crate::record::encode;
use crate::txn::relink;

/// Whether an extended attribute means nothing to the shard and to other services, which may refuse or act on others.
pub(super) fn is_plain_xattr(name: &[u8]) -> bool {
    name.starts_with(b"user.") && !name.starts_with(b"user.forebay.")
}

impl DelegatedTree {
    /// The inode whose attributes `op` changes, if it can run locally on an acquired file.
    pub fn changes_attributes(op: &MutateOp) -> Option<InodeId> {
        match op {
            MutateOp::SetAttr { ino, set: SetAttr { size: None, class: None, .. } } => Some(*ino),
            MutateOp::SetXattr { ino, name, .. } | MutateOp::RemoveXattr { ino, name } => {
                (is_plain_xattr(name) || acl::is_list(name)).then_some(*ino)
            }
            _ => None,
        }
    }

    /// Adds a thin, loose file, unless it is already in the copy.
    pub fn acquire(&mut self, AcquiredFile { ino, record, xattrs }: &AcquiredFile) -> Result<(), ShardError> {
        if self.knows(*ino) {
            return Ok(());
        }
        self.adopt(*ino, record)?;
        if self.knows(*ino) {
            self.loose.insert(*ino);
            self.with_xattrs.extend(xattrs.is_some().then_some(*ino));
            for (name, value) in xattrs.iter().flatten() {
                self.rows.set(self.keys.xattr(self.fs, *ino, name), Some(encode(value)));
            }
        }
        Ok(())
    }

    /// Whether an inode is a loose file.
    pub fn is_loose(&self, ino: InodeId) -> bool {
        self.loose.contains(&ino)
    }

    /// All loose files.
    pub fn loose_files(&self) -> impl Iterator<Item = InodeId> {
        self.loose.iter().copied()
    }

    /// How a link or an unlink in a delegated directory changes the link count of its file.
    pub fn link_count_of(&self, op: &MutateOp) -> Option<LinkCount> {
        match op {
            MutateOp::Link { parent, .. } => self.rows.record(*parent).map(|dir| LinkCount::Raised(dir.quota_dir)),
            MutateOp::Unlink { .. } => Some(LinkCount::Lowered),
            _ => None,
        }
    }

    /// Whether a file is in the copy and [`Self::relink`] would succeed. Otherwise the shards decide.
    pub fn may_relink(&self, ino: InodeId, count: LinkCount) -> bool {
        self.rows.record(ino).is_some_and(|inode| match count {
            LinkCount::Raised(quota_dir) => {
                let attr = &inode.attr;
                attr.kind == FileKind::Regular && attr.nlink < limits::LINK_MAX && inode.quota_dir == quota_dir
            }
            LinkCount::Lowered | LinkCount::Kept => !inode.is_dir() && !self.is_open(ino),
        })
    }

    /// [`Self::run`] for a link or an unlink whose file is on another shard. If it is logged, the caller must
    /// [apply](Self::relink) it to that shard's copy.
    pub fn run_across(&mut self, now: Timestamp, cred: &Cred, op: &MutateOp) -> LocalRun {
        let (MutateOp::Link { parent, .. } | MutateOp::Unlink { parent, .. }) = op else { return LocalRun::Elsewhere };
        self.try_run(self.has_directory(*parent).then_some(*parent), now, None, cred, op).unwrap_or_else(broken)
    }

    /// Changes the link count of a file, as its shard will.
    pub fn relink(&mut self, change: &LinkChange) -> Result<(), ShardError> {
        let mut tx = self.rows.view(self.shard_count, change.at);
        tx.closed.insert(change.ino);
        let changed = relink::change_count(&mut tx, self.fs, change);
        changed.map_err(|fault| ShardError::Corrupt { what: "acquired file", reason: format!("{fault:?}") })?;
        let rows = tx.into_rows();
        self.rows.write(rows)?;
        if self.knows(change.ino) {
            self.loose.insert(change.ino);
        } else {
            self.unlist(change.ino);
        }
        Ok(())
    }
}
