//! Finding mostly dead stripes for compaction, and the extents that reference them.

use std::collections::BTreeSet;

use forebay_types::{Cred, Errno, Extent, InodeId, ShardId, StripeId};
use forebay_wire::meta::{FileBytes, MutateOp};

use super::bytes::{allocate, extent, receipts, stripe_at};
use super::world::{FS, World};
use crate::{ExtentsOf, SparseStripes};

const S0: ShardId = ShardId(0);
const ROOT: Cred = Cred::ROOT;
const BYTES: u64 = 1000;

/// Creates files of equal size that share one 8 KiB stripe.
fn together(world: &mut World, names: &[&str]) -> (StripeId, Vec<(InodeId, Extent)>) {
    let stripe = allocate(world, 1)[0];
    let place = |n: usize| extent(0, BYTES, stripe_at(stripe, n as u32 * BYTES as u32));
    let made: Vec<(InodeId, Extent)> =
        (0..).zip(names).map(|(n, name)| (world.create(&ROOT, InodeId::ROOT, name, 0o644), place(n))).collect();
    let file = |(ino, extent): &(InodeId, Extent)| FileBytes {
        ino: *ino,
        extents: vec![extent.clone()],
        size_at_least: BYTES,
        touch: Some(world.now),
        drop_privileges: false,
    };
    let op = MutateOp::CommitAll { files: made.iter().map(file).collect(), receipts: receipts(stripe, 3) };
    world.ok(&ROOT, S0, op);
    (stripe, made)
}

fn look(world: &World) -> SparseStripes {
    let mut all = SparseStripes::default();
    // Use pages of one row, to test resuming the scan.
    while world.hosts[0].shard.scan_for_sparse(&mut all, 1).unwrap() {}
    all
}

#[test]
fn stripe_is_sparse_after_most_files_are_removed() {
    let mut world = World::new(1, 1);
    let (stripe, files) = together(&mut world, &["a", "b", "c", "d", "e"]);
    let (other, _) = together(&mut world, &["f", "g", "h", "i", "j", "k"]);
    let unlink = |name: &str| MutateOp::Unlink { parent: InodeId::ROOT, name: name.as_bytes().to_vec().into() };
    let all = look(&world);
    assert_eq!((all.found.len(), all.room_bytes), (0, 2 * 8192));
    for name in ["a", "c"] {
        world.ok(&ROOT, S0, unlink(name));
    }
    assert_eq!(look(&world).found.into_iter().collect::<Vec<_>>(), [(stripe, (8192, 3 * BYTES))]);
    world.check();
    // Find the referencing extents, in pages of one extent each.
    let (wanted, mut after, mut named) = (BTreeSet::from([stripe]), None, Vec::new());
    loop {
        let (found, next) = world.hosts[0].shard.extents_referencing(&wanted, after, 1).unwrap();
        named.extend(found);
        match next {
            Some(next) => after = Some(next),
            None => break,
        }
    }
    let left = [1, 3, 4].map(|n: usize| ExtentsOf { fs: FS, ino: files[n].0, extents: vec![files[n].1.clone()] });
    assert_eq!(named, left);
    for name in ["b", "d", "e"] {
        world.ok(&ROOT, S0, unlink(name));
    }
    let all = look(&world);
    assert_eq!((all.found.len(), all.room_bytes), (0, 8192), "garbage stripes are not listed");
    assert_ne!(stripe, other);
}

#[test]
fn commit_all_is_atomic() {
    let mut world = World::new(1, 2);
    let kept = world.create(&ROOT, InodeId::ROOT, "kept", 0o644);
    let stripe = allocate(&mut world, 1)[0];
    let file = |ino| FileBytes {
        ino,
        extents: vec![extent(0, 10, stripe_at(stripe, 0))],
        size_at_least: 10,
        touch: None,
        drop_privileges: false,
    };
    let files = vec![file(kept), file(InodeId::new(S0, 77))];
    let refused = world.errno(&ROOT, S0, MutateOp::CommitAll { files, receipts: receipts(stripe, 3) });
    assert_eq!(refused, Some(Errno::NoEntry));
    assert_eq!(world.attr(kept).size, 0);
    let (named, _) = world.hosts[0].shard.extents_referencing(&BTreeSet::from([stripe]), None, 10).unwrap();
    assert_eq!(named, []);
    world.check();
}
