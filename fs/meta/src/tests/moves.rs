//! Concurrent directory moves, and the number of commits that cross-shard operations take.

use bytes::Bytes;
use forebay_types::{Cred, Errno, InodeId};
use forebay_wire::meta::{MetaReply, MutateOp, ReadOp, RenameHow, SetAttr};
use proptest::prelude::*;

use super::world::{FS, World};
use crate::txn::closing::expected_parts;

const ROOT: Cred = Cred::ROOT;
/// The split threshold, in tests that split directories.
const CROWD: u64 = 6;

/// A name in a directory or partition.
type Place = (InodeId, Bytes);

fn rename((parent, name): Place, (new_parent, new_name): Place, how: RenameHow) -> MutateOp {
    MutateOp::Rename { parent, name, new_parent, new_name, how, expected: Vec::new() }
}

/// Creates directories until one lands in `shard`. Returns its inode and its entry.
fn mkdir_of(world: &mut World, parent: InodeId, shard: u16) -> (InodeId, Place) {
    loop {
        let name = format!("d{}", world.rng.roll(1 << 30));
        let dir = world.mkdir(&ROOT, parent, &name, 0o755);
        if dir.shard().0 == shard {
            return (dir, (parent, name.into()));
        }
        world.remove_dir(parent, &name).unwrap();
    }
}

#[test]
fn cross_shard_operations_wait_for_three_commits() {
    let mut world = World::new(4, 1);
    let [a, b, c] = [1, 2, 3].map(|shard| mkdir_of(&mut world, InodeId::ROOT, shard).0);
    let deep = [3, 0, 2].into_iter().fold(b, |above, shard| mkdir_of(&mut world, above, shard).0);
    let (dir, file) = (mkdir_of(&mut world, a, 3).1, world.create(&ROOT, a, "f", 0o644));
    let moved = |from: Place, to: InodeId| (from.0, rename(from, (to, "f".into()), RenameHow::Replace));
    for (asked, op) in [
        moved(dir, deep),
        (deep, MutateOp::Rmdir { parent: deep, name: "f".into(), expected: Vec::new() }),
        moved((a, "f".into()), b),
        // Its inode is in a third shard.
        moved((b, "f".into()), c),
        (b, MutateOp::Link { ino: file, parent: b, name: "g".into() }),
        (b, MutateOp::Unlink { parent: b, name: "g".into() }),
    ] {
        assert_eq!(world.commits_awaited(&ROOT, asked.shard(), op.clone()), 3, "{op:?}");
    }
    let mkdir = |n: u32| MutateOp::Mkdir { parent: a, name: n.to_string().into(), mode: 0o755.into() };
    assert_eq!((0..8).map(|n| world.commits_awaited(&ROOT, a.shard(), mkdir(n))).max(), Some(3));
    world.settle();
    world.check_tree();
}

/// Creates a user-owned inode in `shard` with an entry in `dir`. `kind` selects a file (0), an empty directory (1) or
/// an empty split directory (2).
fn thing_in(world: &mut World, dir: InodeId, shard: u16, kind: usize) -> Place {
    let (mut ino, mut at) = mkdir_of(world, InodeId::ROOT, shard);
    let name = at.1.clone();
    if kind == 0 {
        (ino, at) = (world.create(&ROOT, ino, "f", 0o644), (ino, "f".into()));
    } else if kind == 2 {
        split(world, ino);
    }
    world.set(&ROOT, ino, SetAttr { uid: Some(1000), ..SetAttr::default() }).unwrap();
    let to = place(world, dir, &name);
    world.ok(&ROOT, at.0.shard(), rename(at, to.clone(), RenameHow::Replace));
    to
}

fn split(world: &mut World, dir: InodeId) {
    assert!((0..=CROWD).all(|n| world.make_file(&ROOT, dir, &n.to_string()).is_ok()));
    world.settle();
    assert!(world.learn(dir));
    assert!((0..=CROWD).all(|n| world.remove_file(&ROOT, dir, &n.to_string()).is_ok()));
}

/// Covers every placement of the four inodes, in sticky directories, both split and unsplit.
#[test]
fn renames_take_at_most_three_commits() {
    use RenameHow::{Exchange, Replace};
    let user = Cred { uid: 1000, gid: 1000, groups: Vec::new() };
    let replaced = [(0, 0, Replace), (1, 1, Replace), (2, 2, Replace)];
    let exchanged = [(0, 0, Exchange), (1, 0, Exchange), (0, 1, Exchange), (1, 2, Exchange)];
    for (n, (moved, target, how)) in (0..96).flat_map(|n| replaced.iter().chain(&exchanged).map(move |case| (n, *case)))
    {
        let mut world = World::splitting(4, n.into(), CROWD);
        let dirs = [1, 1, 2].map(|shard| mkdir_of(&mut world, InodeId::ROOT, shard).0);
        for dir in dirs {
            world.set(&ROOT, dir, SetAttr { mode: Some(0o1777), ..SetAttr::default() }).unwrap();
            if n >= 48 {
                split(&mut world, dir);
            }
        }
        let into = dirs[usize::from(n / 16 % 3)];
        let (from, to) = (thing_in(&mut world, dirs[0], n % 4, moved), thing_in(&mut world, into, n / 4 % 4, target));
        let (shard, op) = (from.0.shard(), rename(from, to.clone(), how));
        let stranger = Cred { uid: 1001, ..user.clone() };
        assert_eq!(world.errno(&stranger, shard, op.clone()), Some(Errno::NotPermitted));
        let commits = world.commits_awaited(&user, shard, op);
        assert!(commits <= 3, "{commits}: {n} {moved} {target} {how:?}");
        if moved > 0 {
            let rmdir = MutateOp::Rmdir { parent: to.0, name: to.1, expected: Vec::new() };
            assert!(world.commits_awaited(&user, to.0.shard(), rmdir) <= 3, "{n} {moved}");
        }
        world.settle();
        world.check_tree();
    }
}

/// A leader that takes over during the last round finds a directory already moved, so its check refuses the remaining
/// steps. The exchange must still complete.
#[test]
fn directory_exchange_completes_across_failover() {
    for seed in 0..200 {
        let mut world = World::new(4, seed);
        let [a, b] = [0, 1].map(|shard| mkdir_of(&mut world, InodeId::ROOT, shard).0);
        let [(one, from), (other, to)] = [(a, 2), (b, 3)].map(|(dir, shard)| mkdir_of(&mut world, dir, shard));
        world.settle();
        world.crashes = 5;
        world.begin(a.shard(), rename(from.clone(), to.clone(), RenameHow::Exchange));
        (0..200).for_each(|_| world.happen());
        world.crashes = 0;
        world.settle();
        let found = |(dir, name): Place| world.hosts[usize::from(dir.shard().0)].shard.find(FS, dir, &name).unwrap();
        assert_eq!([from, to].map(|place| found(place).unwrap().0), [other, one], "{seed}");
        world.check_tree();
    }
}

#[test]
fn sticky_bit_is_enforced_despite_wrong_hints() {
    let user = Cred { uid: 1001, gid: 1000, groups: Vec::new() };
    for n in 0..96 {
        let mut world = World::splitting(4, n.into(), CROWD);
        let [open, sticky] = [0o777, 0o1777].map(|mode| world.mkdir(&ROOT, InodeId::ROOT, &mode.to_string(), mode));
        let kind = usize::from(n / 4 % 3);
        let to = thing_in(&mut world, sticky, n % 4, kind);
        [World::create, World::mkdir][kind.min(1)](&mut world, &user, open, "own", 0o755);
        world.trouble = 8;
        for how in [RenameHow::Replace, RenameHow::Exchange] {
            let op = rename((open, "own".into()), to.clone(), how);
            assert_eq!(world.errno(&user, open.shard(), op), Some(Errno::NotPermitted), "{n} {how:?}");
        }
        world.settle();
        world.check_tree();
    }
}

#[test]
fn directory_move_within_shard_takes_one_commit() {
    let mut world = World::new(3, 2);
    let top = mkdir_of(&mut world, InodeId::ROOT, 1).0;
    let [(a, _), (b, name_of_b)] = [(); 2].map(|()| mkdir_of(&mut world, top, 1));
    let (moved, name) = mkdir_of(&mut world, a, 1);
    assert_eq!(world.commits_awaited(&ROOT, a.shard(), rename(name, (b, "x".into()), RenameHow::Replace)), 1);
    let into_itself = rename(name_of_b, (moved, "x".into()), RenameHow::Replace);
    assert_eq!(world.errno(&ROOT, top.shard(), into_itself), Some(Errno::Invalid));
    world.check_tree();
}

/// The partition that currently holds a name.
fn place(world: &mut World, dir: InodeId, name: &Bytes) -> Place {
    match world.read(&ROOT, dir.shard(), &ReadOp::Layout { dir }) {
        Ok(MetaReply::Layout(layout)) => (layout.parts[layout.part_of(name)], name.clone()),
        _ => (dir, name.clone()),
    }
}

/// Concurrently moves a few directories into each other and exchanges them, without waiting for replies.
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
        let [from, other] = [(); 2].map(|()| taken[world.rng.roll(taken.len() as u64) as usize].clone());
        let into = dirs[world.rng.roll(dirs.len() as u64) as usize];
        let (to, how) = match world.rng.roll(4) {
            0 => (other, RenameHow::Exchange),
            _ => (place(&mut world, into, &from.1), RenameHow::NoReplace),
        };
        world.begin(from.0.shard(), rename(from, to, how));
        (0..world.rng.roll(14)).for_each(|_| world.happen());
    }
    (world.trouble, world.crashes) = (0, 0);
    world.settle();
    world.check();
    world.check_tree();
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 0, ..ProptestConfig::default() })]

    #[test]
    fn concurrent_directory_moves_keep_one_tree(shards in 2..5_u16, seed: u64, splits: bool) {
        shuffle(shards, seed, if splits { 2 } else { u64::MAX });
    }
}

#[test]
fn directory_move_checks_permission_in_any_shard() {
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
            let op = MutateOp::Rename {
                parent: from,
                name: name.clone(),
                new_parent: into,
                new_name: name,
                how,
                expected: Vec::new(),
            };
            assert_eq!(world.errno(&user, from.shard(), op), wanted, "{n} {mode:o}");
        }
    }
    world.settle();
    world.check_tree();
}

#[test]
fn unknown_shard_is_dropped_from_hint_but_not_entry() {
    let mut world = World::new(2, 1);
    let nowhere = InodeId::new(forebay_types::ShardId(9), 5);
    let [(_, (parent, name)), (new_parent, _)] = [0, 1].map(|shard| mkdir_of(&mut world, InodeId::ROOT, shard));
    let (new_name, how, expected) = (name.clone(), RenameHow::Replace, vec![nowhere]);
    world.ok(&ROOT, parent.shard(), MutateOp::Rename { parent, name, new_parent, new_name, how, expected });
    let tx = world.hosts[0].shard.view(world.now);
    assert_eq!(expected_parts(&tx, Some(parent), &[parent, nowhere]), [parent]);
    // A damaged entry must not leave `rmdir` without a step.
    assert_eq!(expected_parts(&tx, Some(nowhere), &[]), [nowhere]);
}
