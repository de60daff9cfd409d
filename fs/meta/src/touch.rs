//! Which inodes a request touches. No other session may hold an exclusive lease or delegation on them while it runs.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{FileKind, InodeId};
use forebay_wire::meta::{LinkChange, MutateOp, PeerAction, ReadOp};

/// The inode that a read names and whose state its reply reveals.
pub fn revealed_inode(op: &ReadOp) -> Option<InodeId> {
    use ReadOp::{Charge, Class, Close, Split};
    op.inode().filter(|_| !matches!(op, Close { .. } | Class { .. } | Charge { .. } | Split { .. }))
}

/// Whether a mutation only commits written data, and so does not wait for range leases.
pub fn is_commit(op: &MutateOp) -> bool {
    match op {
        MutateOp::Replay(replay) => replay.ops.iter().all(|it| is_commit(&it.logged.op)),
        op => matches!(op, MutateOp::Commit { .. } | MutateOp::CommitAll { .. } | MutateOp::Rewritable { .. }),
    }
}

/// The inodes on which a mutation conflicts with another session's write-back or delegation.
pub fn written(op: &MutateOp) -> Vec<InodeId> {
    match op {
        // A new link does not change the file's data.
        MutateOp::Link { parent, .. } => vec![*parent],
        MutateOp::Logged { ops } => {
            let mut all: Vec<InodeId> = ops.iter().flat_map(|logged| logged.op.inodes()).collect();
            let made = made_by_client(op);
            all.retain(|ino| !made.contains(ino));
            all.sort_unstable();
            all.dedup();
            all
        }
        MutateOp::Replay(replay) => Vec::from_iter(BTreeSet::from_iter(replay.ops.iter().flat_map(|it| it.inodes()))),
        op => op.inodes(),
    }
}

/// The names by which a mutation may move or remove directories.
pub fn moved(op: &MutateOp) -> Vec<(InodeId, &[u8])> {
    match op {
        MutateOp::Rmdir { parent, name, .. } => vec![(*parent, name)],
        MutateOp::Rename { parent, name, new_parent, new_name, .. } => {
            vec![(*parent, name), (*new_parent, new_name)]
        }
        _ => Vec::new(),
    }
}

/// The names by which a mutation may move or remove files.
pub fn unlinked(op: &MutateOp) -> Vec<(InodeId, &[u8])> {
    match op {
        MutateOp::Unlink { parent, name } | MutateOp::ReplaceUnchanged { parent, name, .. } => vec![(*parent, name)],
        MutateOp::Rename { .. } => moved(op),
        _ => Vec::new(),
    }
}

/// The files that may lose a link or get another name in a transaction step, without the one that a rename replaces. For a
/// client's operation log, also the directories that it changes.
pub fn unlinked_by_step(action: &PeerAction) -> Vec<InodeId> {
    match action {
        PeerAction::DropLink { ino, .. } => vec![*ino],
        PeerAction::DropLinks { inodes } => inodes.clone(),
        PeerAction::Relink { changes } => changes.iter().flat_map(LinkChange::inodes).collect(),
        PeerAction::PlaceName(new) if new.kind != FileKind::Directory => vec![new.ino],
        PeerAction::InsertName { ino, kind, .. } if *kind != FileKind::Directory => vec![*ino],
        _ => Vec::new(),
    }
}

/// The inodes that a client's operation log creates.
pub fn made_by_client(op: &MutateOp) -> BTreeSet<InodeId> {
    match op {
        MutateOp::Logged { ops } => ops.iter().filter_map(|logged| logged.ino).collect(),
        _ => BTreeSet::new(),
    }
}

/// The number of entries that a client's operation log changes, per directory.
pub fn changes_per_directory(op: &MutateOp) -> BTreeMap<InodeId, u32> {
    let mut names = BTreeMap::new();
    let MutateOp::Logged { ops } = op else { return names };
    for logged in ops {
        if let MutateOp::Create { parent, .. }
        | MutateOp::Mkdir { parent, .. }
        | MutateOp::Link { parent, .. }
        | MutateOp::Unlink { parent, .. }
        | MutateOp::Rmdir { parent, .. }
        | MutateOp::Rename { new_parent: parent, .. } = &logged.op
        {
            *names.entry(*parent).or_default() += 1;
        }
    }
    names
}

/// The directory that a transaction step acts on, if any.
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
        | PeerAction::Relink { .. }
        | PeerAction::DropUnchanged { .. }
        | PeerAction::Check(_)
        | PeerAction::MoveDone { .. }
        | PeerAction::MakePart { .. }
        | PeerAction::Lend { .. }
        | PeerAction::LendWhole { .. }
        | PeerAction::Return { .. }
        | PeerAction::Moved { .. } => None,
    }
}
