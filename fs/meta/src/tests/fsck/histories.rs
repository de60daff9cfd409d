//! Fsck reports no false findings while the filesystem is being changed.

use bytes::Bytes;
use forebay_types::{InodeId, SessionId};
use forebay_wire::meta::{MutateOp, RenameHow};
use proptest::prelude::*;

use super::{ROOT, Tree, assert_clean, tree};
use crate::Input;
use crate::tests::world::{FS, World};

/// Starts random creates, removals and cross-shard renames. Runs between any two fsck requests.
fn churn(world: &mut World, dirs: &[InodeId], files: &[InodeId]) {
    let any = |world: &mut World| dirs[world.rng.roll(dirs.len() as u64) as usize];
    let name = |world: &mut World| Bytes::from(format!("n{}", world.rng.roll(8)));
    for _ in 0..2 {
        let (a, b) = (any(world), any(world));
        let (from, to) = (name(world), name(world));
        let op = match world.rng.roll(9) {
            0 => crate::tests::world::make(
                a,
                &format!("n{}", world.rng.roll(8)),
                forebay_wire::meta::NewNode::File,
                0o644,
            ),
            1 => MutateOp::Mkdir { parent: a, name: to, mode: 0o755_u16.into() },
            2 => MutateOp::Unlink { parent: a, name: from },
            3 => MutateOp::Rmdir { parent: a, name: from, expected: Vec::new() },
            4 => {
                let ino = files[world.rng.roll(files.len() as u64) as usize];
                MutateOp::Link { ino, parent: b, name: to }
            }
            5 => MutateOp::Rename {
                parent: a,
                name: from,
                new_parent: b,
                new_name: to,
                how: RenameHow::Exchange,
                expected: Vec::new(),
            },
            _ => MutateOp::Rename {
                parent: a,
                name: from,
                new_parent: b,
                new_name: to,
                how: RenameHow::Replace,
                expected: Vec::new(),
            },
        };
        let mutation = world.mutation(SessionId(9), &ROOT, op);
        world.submit(a.shard(), crate::Input::Mutate(Box::new(mutation)));
        for _ in 0..world.rng.roll(4) {
            world.happen();
        }
    }
}

fn run(seed: u64, trouble: u64, crashes: u64) {
    let mut world = World::new(4, seed);
    let root = ROOT;
    let dirs: Vec<InodeId> = (0..5).map(|n| world.mkdir(&root, InodeId::ROOT, &format!("d{n}"), 0o755)).collect();
    let files: Vec<InodeId> = (0..5).map(|n| world.create(&root, dirs[n], &format!("kept{n}"), 0o644)).collect();
    for n in 0..8 {
        world.create(&root, dirs[n % 5], &format!("n{n}"), 0o644);
    }
    (world.trouble, world.crashes) = (trouble, crashes);
    for repair in [false, true, false] {
        let summary = world.fsck_while(repair, &mut |world| churn(world, &dirs, &files));
        assert_eq!(summary.findings, [], "seed {seed}");
    }
    (world.trouble, world.crashes) = (0, 0);
    world.settle();
    for _ in 0..200 {
        world.happen();
    }
    assert_clean(&mut world);
    world.check_tree();
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, max_shrink_iters: 10, ..ProptestConfig::default() })]

    #[test]
    fn no_findings_under_concurrent_changes(seed: u64) {
        run(seed, 0, 0);
    }

    #[test]
    fn no_findings_with_lost_messages_and_crashes(seed: u64) {
        run(seed, 6, 12);
    }
}

/// A rename over a file starts and ends between two probes of its shard. The file's entry is gone but the file still
/// exists, which must not be reported as an unreachable inode.
#[test]
fn file_replaced_between_probes_is_no_finding() {
    run(1_553_758_990_449_258_795, 0, 0);
}

/// An exchange has given a file its new name, but the source shard has not received the reply. Removing the file under
/// the new name leaves the old, still locked entry dangling until the reply arrives.
#[test]
fn locked_entry_may_dangle_during_exchange() {
    let mut nowhere = 0;
    for seed in 0..20 {
        let Tree { mut world, a, b, sub, .. } = tree();
        world.rng.0 = seed;
        let file = world.create(&ROOT, a, "file", 0o644);
        let parked = world.mkdir(&ROOT, b, "place", 0o755);
        assert_ne!((file, a), (parked, sub));
        world.settle();
        let exchange = MutateOp::Rename {
            parent: a,
            name: "file".into(),
            new_parent: b,
            new_name: "place".into(),
            how: RenameHow::Exchange,
            expected: Vec::new(),
        };
        let exchange = world.mutation(SessionId(7), &ROOT, exchange);
        assert_eq!(world.submit(a.shard(), Input::Mutate(Box::new(exchange))), None);
        let leads_to = |world: &World, dir: InodeId, name: &str| {
            world.hosts[usize::from(dir.shard().0)].shard.find(FS, dir, name.as_bytes()).unwrap().map(|(ino, _)| ino)
        };
        while leads_to(&world, b, "place") != Some(file) {
            world.happen();
            world.check();
        }
        let unlink = world.mutation(SessionId(8), &ROOT, MutateOp::Unlink { parent: b, name: "place".into() });
        world.submit(b.shard(), Input::Mutate(Box::new(unlink)));
        for _ in 0..100 {
            world.happen();
            world.check();
            let gone = world.hosts[usize::from(file.shard().0)].shard.attr(FS, file).unwrap().is_none();
            nowhere += u32::from(gone && leads_to(&world, a, "file") == Some(file));
        }
        world.settle();
        assert_eq!(leads_to(&world, a, "file"), Some(parked));
        assert_clean(&mut world);
    }
    assert!(nowhere > 0, "the answer never came late");
}

/// Partitions appear and entries move between the check's requests. With two shards, some move within their shard.
#[test]
fn a_split_during_the_check_is_no_finding() {
    for seed in 0..24 {
        let mut world = World::splitting(2, seed, 16);
        let dir = world.mkdir(&ROOT, InodeId::ROOT, "d", 0o755);
        for n in 0..18 {
            world.make_file(&ROOT, dir, &format!("f{n}")).unwrap();
        }
        let mut go_on = |world: &mut World| {
            for _ in 0..world.rng.roll(2 + seed) {
                world.happen();
                world.check();
            }
        };
        assert_eq!(world.fsck_while(false, &mut go_on).findings, [], "seed {seed}");
        world.settle();
        assert!(world.learn(dir));
    }
}
