//! Extracts the inodes that an operation refers to.

use std::collections::BTreeSet;

use forebay_types::{InodeId, ShardId};

use super::rewrite::RewriteOp;
use super::{DirMove, MutateOp, QuotaChange, ReadOp};

impl ReadOp {
    /// The single inode that the read concerns, if any.
    pub fn inode(&self) -> Option<InodeId> {
        match self {
            Self::Lookup { parent: ino, .. }
            | Self::FrozenLookup { parent: ino, .. }
            | Self::ReadDir { dir: ino, .. }
            | Self::ReadPart { part: ino, .. }
            | Self::ReadSorted { part: ino, .. }
            | Self::Layout { dir: ino }
            | Self::Split { dir: ino, .. }
            | Self::PartAttr { part: ino, .. }
            | Self::Permissions { dir: ino }
            | Self::GetAttr { ino }
            | Self::ReadLink { ino }
            | Self::GetXattr { ino, .. }
            | Self::ListXattr { ino }
            | Self::Open { ino, .. }
            | Self::Close { ino, .. }
            | Self::Extents { ino, .. }
            | Self::Exclusive { ino, .. }
            | Self::WriteLease { ino, .. }
            | Self::Class { ino }
            | Self::Charge { ino, .. }
            | Self::QuotaDir { ino }
            | Self::OpenNext { dir: ino, .. }
            | Self::Movable { of: DirMove { ino, .. }, .. }
            | Self::Delegate { dir: ino, .. } => Some(*ino),
            Self::Statfs
            | Self::Register { .. }
            | Self::Quotas { .. }
            | Self::OwnerUsage { .. }
            | Self::GrantQuota { .. }
            | Self::Owners { .. }
            | Self::Adopt { .. }
            | Self::Acquire { .. }
            | Self::ListSubtrees { .. }
            | Self::DelegateSubtrees { .. }
            | Self::GetAttrs { .. }
            | Self::FrozenInodes { .. }
            | Self::CloseAll { .. }
            | Self::CheckUse { .. }
            // A directory's position in the tree is not confidential.
            | Self::Above { .. }
            | Self::Snapshot(_)
            | Self::Dedup(_)
            | Self::Fsck(_) => None,
        }
    }
}

impl MutateOp {
    /// The inodes that the mutation refers to, without duplicates: the directory of each entry, and each inode that it
    /// changes directly. Empty for an operation log batch ([`MutateOp::Logged`]).
    pub fn inodes(&self) -> Vec<InodeId> {
        match self {
            Self::Create { parent, .. }
            | Self::Mkdir { parent, .. }
            | Self::CreateTree { parent, .. }
            | Self::Unlink { parent, .. }
            | Self::ReplaceUnchanged { parent, .. }
            | Self::Rmdir { parent, .. }
            | Self::Tmpfile { parent, .. } => vec![*parent],
            Self::Rename { parent: first, new_parent: second, .. }
            | Self::Link { ino: first, parent: second, .. }
            | Self::CopyRange { from: first, to: second, .. } => both(*first, *second),
            Self::SetAttr { ino, .. }
            | Self::SetXattr { ino, .. }
            | Self::RemoveXattr { ino, .. }
            | Self::Commit { ino, .. }
            | Self::Exchange { ino, .. }
            | Self::Fallocate { ino, .. }
            | Self::Reserve { ino, .. }
            | Self::Accessed { ino, .. }
            | Self::Quota(QuotaChange::Assign { ino, .. }) => vec![*ino],
            Self::Share(shared) | Self::ShareHotCopy(shared) => vec![shared.ino],
            Self::Repair(repair) => repair.inodes(),
            Self::AccessedAll { files } => files.iter().map(|(ino, _)| *ino).collect(),
            Self::CommitAll { files, .. } => files.iter().map(|file| file.ino).collect(),
            Self::ExchangeUnlessLast { file, .. } => vec![file.ino],
            Self::ExchangeAll { files, .. } => files.iter().map(|file| file.ino).collect(),
            Self::CreateAll { files } => Vec::from_iter(BTreeSet::from_iter(files.iter().map(|file| file.parent))),
            Self::Rewrite(RewriteOp::Repoint { extents, .. }) => {
                Vec::from_iter(BTreeSet::from_iter(extents.iter().map(|(ino, _)| *ino)))
            }
            Self::MakeRoot
            | Self::Rewrite(RewriteOp::Allocate { .. } | RewriteOp::Admit { .. } | RewriteOp::RepointEvicted { .. })
            | Self::Rewrite(RewriteOp::MarkMoved { .. })
            | Self::AllocateStripes { .. }
            | Self::AllocateTaggedStripes { .. }
            | Self::GiveUpStripes { .. }
            | Self::EndSession { .. }
            | Self::ReserveInodes { .. }
            | Self::Purge { .. }
            | Self::Snapshot(_)
            | Self::Dedup(_)
            | Self::Logged { .. }
            | Self::Replay(_)
            | Self::Rewritable { .. }
            | Self::Quota(_) => Vec::new(),
        }
    }

    /// The shard that runs a mutation which refers to inodes.
    pub fn shard(&self) -> Option<ShardId> {
        match self {
            Self::Link { parent, .. } => Some(parent.shard()),
            op => op.inodes().first().map(|ino| ino.shard()),
        }
    }

    /// The entry that the mutation removes or replaces, if it is of such a kind.
    pub fn victim(&self) -> Option<(InodeId, &[u8])> {
        match self {
            Self::Unlink { parent, name }
            | Self::Rmdir { parent, name, .. }
            | Self::ReplaceUnchanged { parent, name, .. } => Some((*parent, name)),
            Self::Rename { new_parent, new_name, .. } => Some((*new_parent, new_name)),
            _ => None,
        }
    }
}

fn both(first: InodeId, second: InodeId) -> Vec<InodeId> {
    if first == second { vec![first] } else { vec![first, second] }
}
