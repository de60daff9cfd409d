//! How many log entries an operation takes. Each is a commit that the client waits for.

use bytes::Bytes;
use forebay_types::{Cred, InodeId, ShardId};
use forebay_wire::meta::{MutateOp, RenameHow};

use super::world::World;

/// Counts the log entries that are applied between sending a mutation and its reply.
fn entries(world: &mut World, to: ShardId, op: MutateOp) -> usize {
    world.settle();
    let before = world.applied.len();
    world.ok(&Cred::ROOT, to, op);
    world.applied.len() - before
}

fn name(name: &'static str) -> Bytes {
    Bytes::from_static(name.as_bytes())
}

/// Two directories in different shards.
fn apart(world: &mut World) -> (InodeId, InodeId) {
    let first = world.mkdir(&Cred::ROOT, InodeId::ROOT, "a", 0o755);
    let others = ["b", "c", "d", "e", "f", "g"].map(|name| world.mkdir(&Cred::ROOT, InodeId::ROOT, name, 0o755));
    let other = others.into_iter().find(|dir| dir.shard() != first.shard());
    (first, other.expect("directories of the root are spread over shards"))
}

fn rename(from: (InodeId, &'static str), to: (InodeId, &'static str)) -> MutateOp {
    let (parent, new_parent, how) = (from.0, to.0, RenameHow::Replace);
    MutateOp::Rename { parent, name: name(from.1), new_parent, new_name: name(to.1), how, expected: Vec::new() }
}

/// Three sequential commits at any tree depth. Three more entries are written concurrently or afterwards.
#[test]
fn a_directory_moves_in_three_commits() {
    let mut world = World::new(2, 1);
    let (from, mut to) = apart(&mut world);
    for depth in 0..5 {
        world.mkdir(&Cred::ROOT, from, "moved", 0o755);
        assert_eq!(
            world.commits_awaited(&Cred::ROOT, from.shard(), rename((from, "moved"), (to, "there"))),
            3,
            "{depth} deep"
        );
        let below = ["a", "b", "c", "d", "e", "f", "g"].map(|name| world.mkdir(&Cred::ROOT, to, name, 0o755));
        to = below.into_iter().find(|dir| dir.shard() != from.shard()).expect("directories are spread over shards");
    }
    world.settle();
    world.check();
    world.check_tree();
}

#[test]
fn two_shard_operations_take_three_commits() {
    let mut world = World::new(2, 1);
    let (from, to) = apart(&mut world);
    let root = ShardId(0);
    let mut mkdirs = ["p", "q", "r", "s"].map(|dir| {
        let op = MutateOp::Mkdir { parent: InodeId::ROOT, name: name(dir), mode: 0o755.into() };
        entries(&mut world, root, op)
    });
    mkdirs.sort_unstable();
    assert_eq!((mkdirs[0], mkdirs[3]), (1, 3), "some are in the shard of the root");
    let mut rmdirs = ["p", "q", "r", "s"].map(|dir| {
        let op = MutateOp::Rmdir { parent: InodeId::ROOT, name: name(dir), expected: Vec::new() };
        entries(&mut world, root, op)
    });
    rmdirs.sort_unstable();
    assert_eq!(rmdirs, mkdirs);

    let file = world.create(&Cred::ROOT, from, "file", 0o644);
    world.create(&Cred::ROOT, to, "replaced", 0o644);
    let link = MutateOp::Link { ino: file, parent: to, name: name("link") };
    assert_eq!(entries(&mut world, to.shard(), link), 3);
    let unlink = MutateOp::Unlink { parent: to, name: name("link") };
    assert_eq!(entries(&mut world, to.shard(), unlink), 3);
    assert_eq!(entries(&mut world, from.shard(), rename((from, "file"), (to, "moved"))), 3);
    assert_eq!(entries(&mut world, to.shard(), rename((to, "moved"), (from, "back"))), 3);
    assert_eq!(entries(&mut world, from.shard(), rename((from, "back"), (to, "replaced"))), 3);
    world.settle();
    world.check();
    world.check_tree();
}
