//! Cross-shard operations as other sessions see them, and the invalidations that `apply` reports.

use bytes::Bytes;
use forebay_types::{Cred, Errno, FileKind, InodeId, ShardId};
use forebay_wire::meta::{MetaReply, MutateOp, NewNode, ReadOp, RenameHow, SetAttr, SetTime};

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
fn no_listing_shows_the_old_name_of_a_file_that_has_its_new_one() {
    let mut world = World::new(4, 11);
    let dirs = directories(&mut world);
    let (a, b) = (dirs[0], dirs[1]);
    for name in ["first", "moved", "last"] {
        world.create(&ROOT, a, name, 0o644);
    }
    world.begin(a.shard(), rename((a, "moved"), (b, "moved")));
    let mut page = |after| {
        let op = ReadOp::ReadDir { dir: a, after, limit: 9, with_attrs: false };
        let Ok(MetaReply::Entries { entries, end }) = world.read(&ROOT, a.shard(), &op) else { panic!("no listing") };
        (Vec::from_iter(entries.into_iter().map(|entry| entry.name)), end)
    };
    assert_eq!(page(2), (vec![Bytes::from("first")], false));
    assert_eq!(page(3), (vec![Bytes::from("last")], true));
}

#[test]
fn a_file_is_replaced_only_while_it_is_unchanged_and_has_no_writer() {
    let mut world = World::new(4, 14);
    let dirs = directories(&mut world);
    (world.trouble, world.crashes) = (10, 30);
    let (parent, elsewhere) = (dirs[0], dirs[1]);
    let (old, new) = (world.create(&ROOT, elsewhere, "key", 0o644), world.create(&ROOT, dirs[2], "new", 0o644));
    world.ok(&ROOT, elsewhere.shard(), rename((elsewhere, "key"), (parent, "key")));
    let replace = |world: &mut World, old, content, new| {
        world.errno(&ROOT, parent.shard(), MutateOp::ReplaceUnchanged { parent, name: "key".into(), old, content, new })
    };
    let first = world.attr(old).content();
    for (size, mtime) in [(Some(1), None), (Some(0), Some(SetTime::At(first.mtime)))] {
        world.ok(
            &ROOT,
            old.shard(),
            MutateOp::SetAttr { ino: old, set: SetAttr { size, mtime, ..SetAttr::default() } },
        );
        assert_eq!(replace(&mut world, old, first, Some(new)), Some(Errno::Stale));
    }
    let (content, writer) = (world.attr(old).content(), forebay_types::SessionId(1));
    world.ok(
        &ROOT,
        old.shard(),
        MutateOp::SetAttr { ino: old, set: SetAttr { mode: Some(0o600), ..SetAttr::default() } },
    );
    world.hosts[usize::from(old.shard().0)].opens.opened(FS, writer, old);
    assert_eq!(replace(&mut world, old, content, Some(new)), Some(Errno::Busy));
    world.hosts[usize::from(old.shard().0)].opens.end_session(writer);
    let pipe = entry(&world.ok(&ROOT, dirs[2].shard(), make(dirs[2], "pipe", NewNode::Fifo, 0o644)));
    assert_eq!(replace(&mut world, old, content, Some(pipe)), Some(Errno::Invalid));
    assert_eq!((world.attr(old).nlink, world.attr(pipe).nlink), (1, 1));
    assert_eq!(replace(&mut world, old, content, Some(new)), None);
    assert_eq!(replace(&mut world, old, content, None), Some(Errno::Stale));
    assert_eq!(world.attr(new).nlink, 2);
    let content = world.attr(new).content();
    assert_eq!(replace(&mut world, new, content, None), None);
    (world.trouble, world.crashes) = (0, 0);
    world.settle();
    world.check_tree();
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
    let file = entry(&world.ok(&ROOT, a.shard(), make(a, "file", NewNode::File, 0o644)));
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
