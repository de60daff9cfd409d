//! *Loose* files: those in a client's copy that may have entries outside its delegated directories.
//!
//! A file becomes loose when it is acquired by its number, gets a second link or moves to another shard. Only its own exclusive lease protects it. A
//! leader revokes that before another session removes or moves one of its entries. The holder must itself drop the file
//! before it has a shard do so.

use forebay_types::{Cred, InodeId, OpId, Timestamp};
use forebay_wire::meta::{AcquiredFile, LinkChange, LinkEffect, MutateOp, Mutation, SetAttr};

use super::{DelegatedTree, LocalRun, broken};
use crate::error::ShardError;
use crate::namespace::acl;
use crate::read::acquisition::is_acquirable;
use crate::record::{ExtentRecord, encode};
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

    /// Adds a loose file. A thin one in the copy only gets the rows that it lacks, which no local operation has changed.
    pub fn acquire(
        &mut self,
        &AcquiredFile { ino, ref record, ref xattrs, ref extents }: &AcquiredFile,
    ) -> Result<(), ShardError> {
        if !self.knows(ino) {
            self.adopt(ino, record)?;
            self.loose.extend(self.thin.contains(&ino).then_some(ino));
        }
        let Some(xattrs) = xattrs.as_ref().filter(|_| self.thin.contains(&ino)) else { return Ok(()) };
        if self.with_xattrs.insert(ino) {
            for (name, value) in xattrs {
                self.rows.set(self.keys.xattr(self.fs, ino, name), Some(encode(value)));
            }
        }
        let Some(extents) = extents else { return Ok(()) };
        self.thin.remove(&ino);
        for extent in extents {
            let row = ExtentRecord { len: extent.range.len, location: extent.location.clone() };
            self.rows.set(self.keys.extent(self.fs, ino, extent.range.offset), Some(encode(&row)));
        }
        Ok(())
    }

    /// Records that a file was open on this client when it entered the copy, if it has.
    pub fn note_open(&mut self, ino: InodeId) {
        if self.knows(ino) {
            // `opened` would ignore a file that was closed here before.
            self.opens.open(self.fs, self.session, ino, true, 0);
        }
    }

    /// Whether a file is thin, and can be acquired with its extents.
    pub fn can_get_extents(&self, ino: InodeId) -> bool {
        self.thin.contains(&ino) && self.rows.record(ino).is_some_and(|inode| is_acquirable(inode, true))
    }

    /// Whether this client has created a file in the copy and never shortened it, so that it had no earlier contents.
    pub fn is_new(&self, ino: InodeId) -> bool {
        let is_created = self.has_full_file(ino) && !self.with_xattrs.contains(&ino);
        is_created && self.rows.record(ino).is_some_and(|inode| inode.attr.truncations == 0)
    }

    /// Whether a file is in the copy without its extended attributes.
    pub fn lacks_xattrs(&self, ino: InodeId) -> bool {
        self.thin.contains(&ino) && !self.with_xattrs.contains(&ino)
    }

    /// Whether an inode is a loose file.
    pub fn is_loose(&self, ino: InodeId) -> bool {
        self.loose.contains(&ino)
    }

    /// All loose files.
    pub fn loose_files(&self) -> impl Iterator<Item = InodeId> {
        self.loose.iter().copied()
    }

    /// The parent of a delegated directory.
    pub fn parent_of(&self, dir: InodeId) -> Option<InodeId> {
        self.rows.record(dir).map(|inode| inode.parent)
    }

    /// If [`Self::run_across`] applies to `op`, returns its changes to inodes of other shards, without their time.
    pub fn changes_elsewhere(&self, cred: &Cred, op: &MutateOp) -> Option<Vec<LinkChange>> {
        let is_remote = |ino: InodeId| ino.shard() != self.keys.1;
        let applies = match op {
            MutateOp::Link { ino, parent, .. } => self.has_directory(*parent) && is_remote(*ino),
            MutateOp::Unlink { parent, name } => is_remote(self.find(*parent, name)?),
            MutateOp::Rename { parent, name, new_parent, new_name, .. } => {
                let moved = self.find(*parent, name)?;
                let can_arrive =
                    self.has_directory(*new_parent) && self.can_remove_locally(*new_parent, new_name).ok()?;
                (is_remote(moved) || self.knows(moved)) && (is_remote(*new_parent) || can_arrive)
            }
            _ => false,
        };
        if !applies {
            return None;
        }
        let (mut tx, id) =
            (self.rows.view(self.shard_count, Timestamp::default()), OpId { session: self.session, sequence: 0 });
        let mutation = Mutation { fs: self.fs, id, acknowledged_below: 0, cred: cred.clone(), op: op.clone() };
        // The real run meets the same error.
        let _ = crate::ops::mutate(&mut tx, &mutation, &[]);
        Some(tx.relinked.drain(..).map(|entry| entry.change).collect())
    }

    /// Whether an inode is in the copy and [`Self::relink`] would succeed. Otherwise the shards decide.
    pub fn may_relink(&self, change: &LinkChange) -> bool {
        let mut tx = self.rows.view(self.shard_count, change.at);
        let removes_open_file = change.effect == LinkEffect::Lowered && self.is_open(change.ino);
        !removes_open_file && matches!(relink::apply_one(&mut tx, self.fs, change), Ok(None))
    }

    /// [`Self::run`] for a link, unlink or rename that involves another shard or moves a directory. It needs cluster
    /// level 5. If it is logged, the caller must [apply](Self::relink) its [other changes](Self::changes_elsewhere).
    pub fn run_across(&mut self, now: Timestamp, cred: &Cred, op: &MutateOp) -> LocalRun {
        let (MutateOp::Link { parent, .. } | MutateOp::Unlink { parent, .. } | MutateOp::Rename { parent, .. }) = op
        else {
            return LocalRun::Elsewhere;
        };
        self.try_run(self.has_directory(*parent).then_some(*parent), now, None, cred, op).unwrap_or_else(broken)
    }

    /// Changes an inode, as its shard will.
    pub fn relink(&mut self, change: &LinkChange) -> Result<(), ShardError> {
        let mut tx = self.rows.view(self.shard_count, change.at);
        tx.closed.insert(change.ino);
        let changed = relink::apply_one(&mut tx, self.fs, change);
        changed.map_err(|fault| ShardError::Corrupt { what: "acquired inode", reason: format!("{fault:?}") })?;
        let rows = tx.into_rows();
        self.rows.write(rows)?;
        if self.is_file(change.ino) {
            self.loose.insert(change.ino);
        } else {
            self.unlist(change.ino);
        }
        Ok(())
    }
}
