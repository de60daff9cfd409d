//! What calls are about: the inodes that nobody else may write behind, or have delegated to it, while they are carried out.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{FileKind, InodeId};
use forebay_wire::meta::{MutateOp, PeerAction, ReadOp};

/// The inode that a read tells of by what it names.
#[must_use]
pub fn told_of(op: &ReadOp) -> Option<InodeId> {
    op.inode().filter(|_| !matches!(op, ReadOp::Close { .. }))
}

/// What a mutation changes in a way that does not go together with what somebody writes behind, or does by itself in a
/// directory.
#[must_use]
pub fn written(op: &MutateOp) -> Vec<InodeId> {
    match op {
        // A new name does not change the file's bytes.
        MutateOp::Link { parent, .. } => vec![*parent],
        MutateOp::Logged { ops } => {
            let mut all: Vec<InodeId> = ops.iter().flat_map(|logged| written(&logged.op)).collect();
            let made = made_by_client(op);
            all.retain(|ino| !made.contains(ino));
            all.sort_unstable();
            all.dedup();
            all
        }
        op => op.inodes(),
    }
}

/// The names by which a mutation may move or remove directories.
#[must_use]
pub fn moved(op: &MutateOp) -> Vec<(InodeId, &[u8])> {
    match op {
        MutateOp::Rmdir { parent, name, .. } => vec![(*parent, name)],
        MutateOp::Rename { parent, name, new_parent, new_name, .. } => {
            vec![(*parent, name), (*new_parent, new_name)]
        }
        _ => Vec::new(),
    }
}

/// What a client has made by itself.
#[must_use]
pub fn made_by_client(op: &MutateOp) -> BTreeSet<InodeId> {
    match op {
        MutateOp::Logged { ops } => ops.iter().filter_map(|logged| logged.ino).collect(),
        _ => BTreeSet::new(),
    }
}

/// Names that a client has changed by itself, by their directories.
#[must_use]
pub fn worked_in(op: &MutateOp) -> BTreeMap<InodeId, u32> {
    let mut names = BTreeMap::new();
    let MutateOp::Logged { ops } = op else { return names };
    for logged in ops {
        if let MutateOp::Create { parent, .. }
        | MutateOp::Mkdir { parent, .. }
        | MutateOp::Unlink { parent, .. }
        | MutateOp::Rmdir { parent, .. }
        | MutateOp::Rename { new_parent: parent, .. } = &logged.op
        {
            *names.entry(*parent).or_default() += 1;
        }
    }
    names
}

/// The directory that another shard's step is about.
#[must_use]
pub fn directory_of(action: &PeerAction) -> Option<InodeId> {
    match action {
        PeerAction::KillDirectory { ino }
        | PeerAction::RemoveDirectory { ino, .. }
        | PeerAction::ReviveDirectory { ino }
        | PeerAction::SetParent { ino, .. }
        | PeerAction::InsertName { parent: ino, .. }
        | PeerAction::ReleaseName { parent: ino, .. }
        | PeerAction::TakeNames { dir: ino }
        | PeerAction::SetPart { ino, .. }
        | PeerAction::GiveNames { part: ino, .. }
        | PeerAction::Moved { ino, kind: FileKind::Directory } => Some(*ino),
        PeerAction::PlaceName(new) => Some(new.parent),
        PeerAction::MakeDirectory { .. }
        | PeerAction::AddLink { .. }
        | PeerAction::DropLink { .. }
        | PeerAction::DropLinks { .. }
        | PeerAction::Check(_)
        | PeerAction::MoveDone { .. }
        | PeerAction::MakePart { .. }
        | PeerAction::Lend { .. }
        | PeerAction::Return { .. }
        | PeerAction::Moved { .. } => None,
    }
}
