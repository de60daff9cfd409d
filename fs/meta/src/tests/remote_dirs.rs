//! The invalidations that `apply` reports for cross-shard operations.

use bytes::Bytes;
use forebay_types::{Cred, FileKind, InodeId, ShardId};
use forebay_wire::meta::{MutateOp, RenameHow};

use super::world::{FS, World, entry, make};
use crate::Applied;

const ROOT: Cred = Cred::ROOT;

/// Creates directories and returns one for each shard other than the root's.
fn directories(world: &mut World) -> Vec<InodeId> {
    let mut dirs: Vec<InodeId> = Vec::new();
    for n in 0..30 {
        let dir = world.mkdir(&ROOT, InodeId::ROOT, &format!("d{n}"), 0o755);
        if dir.shard() != ShardId(0) && dirs.iter().all(|other| other.shard() != dir.shard()) {
            dirs.push(dir);
        }
    }
    dirs
}

fn rename(from: (InodeId, &str), to: (InodeId, &str)) -> MutateOp {
    let bytes = |name: &str| Bytes::copy_from_slice(name.as_bytes());
    let (name, new_name) = (bytes(from.1), bytes(to.1));
    MutateOp::Rename { parent: from.0, name, new_parent: to.0, new_name, how: RenameHow::Replace, expected: Vec::new() }
}

/// The remote directories that the most recent cross-shard mutation reported as changed.
fn remote_dirs(world: &World) -> Vec<InodeId> {
    let mut all =
        world.applied.iter().rev().find(|applied| !applied.remote_dirs.is_empty()).unwrap().remote_dirs.clone();
    all.sort_unstable();
    all
}

#[test]
fn rename_reports_changed_remote_directories() {
    let mut world = World::new(4, 11);
    let dirs = directories(&mut world);
    let (a, b) = (dirs[0], dirs[1]);
    let moved = world.mkdir(&ROOT, a, "moved", 0o755);
    let replaced = world.mkdir(&ROOT, b, "replaced", 0o755);
    world.ok(&ROOT, a.shard(), rename((a, "moved"), (b, "replaced")));
    world.settle();
    let mut expected = vec![moved, replaced, b];
    expected.sort_unstable();
    assert_eq!(remote_dirs(&world), expected);
    let last = |applied: &&Applied| applied.remote_dirs.contains(&moved);
    let told: Vec<&Applied> = world.applied.iter().filter(last).collect();
    assert_eq!(told.len(), 1);
    assert!(told[0].operation.is_some() && told[0].author.is_some());
}

#[test]
fn rmdir_reports_removed_remote_directory() {
    let mut world = World::new(4, 12);
    let gone = directories(&mut world)[0];
    let name = (0..30).map(|n| format!("d{n}")).find(|name| {
        let found = world.hosts[0].shard.find(FS, InodeId::ROOT, name.as_bytes()).unwrap();
        found == Some((gone, FileKind::Directory))
    });
    let name = Bytes::from(name.unwrap());
    world.ok(&ROOT, ShardId(0), MutateOp::Rmdir { parent: InodeId::ROOT, name, expected: Vec::new() });
    world.settle();
    assert_eq!(remote_dirs(&world), [gone]);
}

#[test]
fn remote_unlink_invalidates_file_for_all_sessions() {
    let mut world = World::new(4, 13);
    let dirs = directories(&mut world);
    let (a, b) = (dirs[0], dirs[1]);
    let file = entry(&world.ok(&ROOT, a.shard(), make(a, "file", forebay_wire::meta::NewNode::File, 0o644)));
    world.ok(&ROOT, a.shard(), rename((a, "file"), (b, "file")));
    world.settle();
    world.applied.clear();
    world.ok(&ROOT, b.shard(), MutateOp::Unlink { parent: b, name: "file".into() });
    world.settle();
    assert_eq!(world.hosts[usize::from(file.shard().0)].shard.attr(FS, file).unwrap(), None, "it is gone");
    let of_file = |applied: &&Applied| applied.changed.contains(&(FS, file));
    let changes: Vec<&Applied> = world.applied.iter().filter(of_file).collect();
    assert!(!changes.is_empty());
    for applied in changes {
        assert_eq!(applied.by_anyone, [(FS, file)]);
    }
}
