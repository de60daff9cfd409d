//! Random changes, snapshots, deletions, restores and clones, checked against full copies of the rows.

use std::collections::BTreeMap;

use bytes::Bytes;
use forebay_env::Pair;
use forebay_types::{ByteRange, FsId, InodeId, Location};
use forebay_wire::meta::{MetaReply, MutateOp, NewNode, RenameHow, SetAttr, SharedBytes, XattrWhen};

use super::{ROOT, copy, delete, id, rows_of, shards, take, version_count, write};
use crate::host_mutation;
use crate::record::{StripeRecord, StripeState, decode};
use crate::tests::bytes::{commit, extent, map};
use crate::tests::fsck::assert_clean;
use crate::tests::world::{FS, World, make};

/// A directory, a name, and the file that has the name, if any. Some names are prefixes of others.
fn place(world: &mut World, dirs: &[InodeId]) -> (InodeId, &'static str, Option<InodeId>) {
    let dir = dirs[world.rng.roll(dirs.len() as u64) as usize];
    let name = ["a", "a\u{1}", "ab"][world.rng.roll(3) as usize];
    let found = world.hosts[usize::from(dir.shard().0)].shard.find(FS, dir, name.as_bytes()).unwrap();
    (dir, name, found.map(|(ino, _)| ino))
}

fn change(world: &mut World, dirs: &[InodeId]) {
    let ((parent, name, file), (other_dir, other_name, other)) = (place(world, dirs), place(world, dirs));
    let Some(ino) = file else {
        world.ok(&ROOT, parent.shard(), make(parent, name, NewNode::File, 0o644));
        return;
    };
    let (name, new_name) = (Bytes::from(name), Bytes::from(other_name));
    let (offset, len) = (world.rng.roll(8) * 64, 1 + world.rng.roll(200));
    let (at, op) = match (world.rng.roll(10), other) {
        (0, _) => (parent, MutateOp::Unlink { parent, name }),
        (1, _) => {
            let (how, expected) = (RenameHow::Replace, Vec::new());
            (parent, MutateOp::Rename { parent, name, new_parent: other_dir, new_name, how, expected })
        }
        (2, None) => (other_dir, MutateOp::Link { ino, parent: other_dir, name: new_name }),
        (2 | 3, Some(to)) => {
            let range = ByteRange::new(offset, len);
            (to, MutateOp::Share(SharedBytes::of(&map(world, ino), range, (to, offset), false)))
        }
        (4, _) => (ino, MutateOp::SetAttr { ino, set: SetAttr { size: Some(offset), ..SetAttr::default() } }),
        (5, _) => (ino, MutateOp::SetXattr { ino, name: "user.a".into(), value: new_name, when: XattrWhen::Always }),
        (6, _) => {
            let inline = Location::Inline(vec![len as u8; len as usize].into());
            (ino, commit(ino, vec![extent(offset, len, inline)], Vec::new()))
        }
        _ => {
            write(world, ino, offset, len);
            return;
        }
    };
    world.ok(&ROOT, at.shard(), op);
}

fn purge(world: &mut World, fs: FsId) {
    for shard in shards(world) {
        let purge = host_mutation(fs, MutateOp::Purge { from: Some(Bytes::new()) });
        assert_eq!(world.submit(shard, purge), Some(MetaReply::Done));
    }
    world.settle();
}

fn history(seed: u64) {
    let mut world = World::new(3, seed);
    let dirs: Vec<InodeId> = (0..4).map(|n| world.mkdir(&ROOT, InodeId::ROOT, &format!("d{n}"), 0o755)).collect();
    let (mut snapshots, mut clones) = (BTreeMap::<FsId, Vec<Pair>>::new(), BTreeMap::<FsId, Vec<Pair>>::new());
    for round in 1..=16 {
        world.crashes = 20;
        (0..12).for_each(|_| change(&mut world, &dirs));
        let any = snapshots.keys().nth(world.rng.roll(snapshots.len().max(1) as u64) as usize).copied();
        match (world.rng.roll(6), any) {
            (0, Some(snapshot)) => {
                delete(&mut world, snapshot);
                snapshots.remove(&snapshot);
            }
            (1, Some(snapshot)) => assert_eq!(copy(&mut world, id(round), snapshot, FS).0, snapshots[&snapshot]),
            (2, Some(snapshot)) => {
                let clone = FsId(FS.0 + round);
                assert_eq!(copy(&mut world, id(round), snapshot, clone).0, snapshots[&snapshot]);
                world.settle();
                clones.insert(clone, rows_of(&world, clone));
            }
            _ => {
                snapshots.insert(id(round), take(&mut world, id(round)));
            }
        }
        world.crashes = 0;
        world.settle();
        assert_clean(&mut world);
        for (fs, rows) in snapshots.iter().chain(&clones) {
            assert_eq!(&rows_of(&world, *fs), rows, "{fs} in round {round} of seed {seed}");
        }
    }
    for snapshot in snapshots.into_keys() {
        delete(&mut world, snapshot);
    }
    assert_eq!(version_count(&mut world), 0);
    for fs in clones.into_keys().chain([FS]) {
        purge(&mut world, fs);
        world.check();
    }
    for shard in shards(&world) {
        for (_, value) in world.rows(shard).all(b'S') {
            let stripe: StripeRecord = decode("stripe", &value).unwrap();
            assert!(matches!(stripe.state, StripeState::Garbage(_)), "{stripe:?} of seed {seed}");
        }
    }
}

#[test]
fn snapshots_and_copies_keep_their_rows() {
    (0..12).for_each(history);
}
