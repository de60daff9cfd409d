//! Directories that get other parents, many at a time; and how long operations over shards take.

use bytes::Bytes;
use forebay_types::{Cred, Errno, InodeId};
use forebay_wire::meta::{MetaReply, MutateOp, ReadOp, RenameHow};
use proptest::prelude::*;

use super::world::{FS, World};

const ROOT: Cred = Cred::ROOT;

/// A name in a directory, or in a part of one.
type Place = (InodeId, Bytes);

fn rename((parent, name): Place, (new_parent, new_name): Place, how: RenameHow) -> MutateOp {
    MutateOp::Rename { parent, name, new_parent, new_name, how }
}

/// Makes directories until one is of this shard; that, and its name.
fn mkdir_of(world: &mut World, parent: InodeId, shard: u16) -> (InodeId, Place) {
    loop {
        let name = format!("d{}", world.dice.roll(1 << 30));
        let dir = world.mkdir(&ROOT, parent, &name, 0o755);
        if dir.shard().0 == shard {
            return (dir, (parent, name.into()));
        }
    }
}

#[test]
fn operations_over_shards_wait_for_three_commits() {
    let mut world = World::new(4, 1);
    let [a, b, c] = [1, 2, 3].map(|shard| mkdir_of(&mut world, InodeId::ROOT, shard).0);
    let deep = [3, 0, 2].into_iter().fold(b, |above, shard| mkdir_of(&mut world, above, shard).0);
    let (dir, file) = (mkdir_of(&mut world, a, 3).1, world.create(&ROOT, a, "f", 0o644));
    let moved = |from: Place, to: InodeId| (from.0, rename(from, (to, "f".into()), RenameHow::Replace));
    for (asked, op) in [
        moved(dir, deep),
        (deep, MutateOp::Rmdir { parent: deep, name: "f".into() }),
        moved((a, "f".into()), b),
        // Its inode is in a third shard.
        moved((b, "f".into()), c),
        (b, MutateOp::Link { ino: file, parent: b, name: "g".into() }),
        (b, MutateOp::Unlink { parent: b, name: "g".into() }),
    ] {
        assert_eq!(world.commits_awaited(asked.shard(), op.clone()), 3, "{op:?}");
    }
    let mkdir = |n: u32| MutateOp::Mkdir { parent: a, name: n.to_string().into(), mode: 0o755.into() };
    assert_eq!((0..8).map(|n| world.commits_awaited(a.shard(), mkdir(n))).max(), Some(3));
    world.settle();
    world.check_tree();
}

#[test]
fn within_a_tree_of_one_shard_a_directory_is_moved_by_one_commit() {
    let mut world = World::new(3, 2);
    let top = mkdir_of(&mut world, InodeId::ROOT, 1).0;
    let [(a, _), (b, name_of_b)] = [(); 2].map(|()| mkdir_of(&mut world, top, 1));
    let (moved, name) = mkdir_of(&mut world, a, 1);
    assert_eq!(world.commits_awaited(a.shard(), rename(name, (b, "x".into()), RenameHow::Replace)), 1);
    let into_itself = rename(name_of_b, (moved, "x".into()), RenameHow::Replace);
    assert_eq!(world.errno(&ROOT, top.shard(), into_itself), Some(Errno::Invalid));
    world.check_tree();
}

/// Where a name of a directory belongs just now.
fn place(world: &mut World, dir: InodeId, name: &Bytes) -> Place {
    match world.read(&ROOT, dir.shard(), &ReadOp::Layout { dir }) {
        Ok(MetaReply::Layout(layout)) => (layout.parts[layout.part_of(name)], name.clone()),
        _ => (dir, name.clone()),
    }
}

/// A few directories are moved into each other and change places, and nobody waits.
fn shuffle(shards: u16, seed: u64, split_above: u64) {
    let mut world = World::splitting(shards, seed, split_above);
    let mut dirs = vec![InodeId::ROOT];
    for n in 0..6 {
        dirs.push(world.mkdir(&ROOT, dirs[n / 2], &n.to_string(), 0o755));
    }
    let names: Vec<Bytes> = (0..6).map(|n| n.to_string().into()).collect();
    (world.trouble, world.crashes) = (12, 60);
    for _ in 0..150 {
        let all = dirs.iter().flat_map(|dir| names.iter().map(|name| (*dir, name)));
        let mut taken: Vec<Place> = all.map(|(dir, name)| place(&mut world, dir, name)).collect();
        taken.retain(|(dir, name)| {
            world.hosts[usize::from(dir.shard().0)].shard.find(FS, *dir, name).unwrap().is_some()
        });
        let [from, other] = [(); 2].map(|()| taken[world.dice.roll(taken.len() as u64) as usize].clone());
        let into = dirs[world.dice.roll(dirs.len() as u64) as usize];
        let (to, how) = match world.dice.roll(4) {
            0 => (other, RenameHow::Exchange),
            _ => (place(&mut world, into, &from.1), RenameHow::NoReplace),
        };
        world.begin(from.0.shard(), rename(from, to, how));
        (0..world.dice.roll(14)).for_each(|_| world.happen());
    }
    (world.trouble, world.crashes) = (0, 0);
    world.settle();
    world.check();
    world.check_tree();
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 0, ..ProptestConfig::default() })]

    #[test]
    fn directories_that_are_moved_into_each_other_at_once_stay_one_tree(shards in 2..5_u16, seed: u64, splits: bool) {
        shuffle(shards, seed, if splits { 2 } else { u64::MAX });
    }
}

#[test]
fn who_moves_a_directory_has_to_be_allowed_to_wherever_it_is() {
    let mut world = World::new(4, 3);
    let user = Cred { uid: 1000, gid: 1000, groups: Vec::new() };
    let open = world.mkdir(&ROOT, InodeId::ROOT, "open", 0o777);
    let sticky = world.mkdir(&ROOT, InodeId::ROOT, "sticky", 0o1777);
    for n in 0..8 {
        let into = world.mkdir(&ROOT, InodeId::ROOT, &format!("into{n}"), 0o777);
        for (from, mode, wanted) in
            [(open, 0o755, Some(Errno::Access)), (sticky, 0o777, Some(Errno::NotPermitted)), (open, 0o777, None)]
        {
            let name = format!("{n}.{mode:o}");
            world.mkdir(&ROOT, from, &name, mode);
            let name = Bytes::from(name);
            let how = RenameHow::Replace;
            let op = MutateOp::Rename { parent: from, name: name.clone(), new_parent: into, new_name: name, how };
            assert_eq!(world.errno(&user, from.shard(), op), wanted, "{n} {mode:o}");
        }
    }
    world.settle();
    world.check_tree();
}
