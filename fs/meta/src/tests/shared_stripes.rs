//! Stripes that hold several files, and the scans for their use.

use forebay_types::{Cred, Errno, Extent, InodeId, ShardId, StripeId};
use forebay_wire::meta::rewrite::Reference;
use forebay_wire::meta::{FileBytes, MutateOp};

use super::bytes::{allocate, extent, receipts, stripe_at};
use super::world::{FS, World};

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

/// The live stripes with their live bytes, read in pages of one row.
fn uses(world: &World) -> Vec<(StripeId, u64)> {
    let (mut all, mut after) = (Vec::new(), None);
    loop {
        let (page, next) = world.hosts[0].shard.stripe_uses(after, 1).unwrap();
        all.extend(page.iter().map(|stripe| (stripe.shape.stripe, stripe.live_bytes)));
        after = next;
        if after.is_none() {
            return all;
        }
    }
}

/// The references of shard 0 to a stripe, read in pages of one row.
pub fn references(world: &World, stripe: StripeId) -> Vec<Reference> {
    let (mut all, mut from) = (Vec::new(), Some(bytes::Bytes::new()));
    while let Some(at) = from {
        let page = world.hosts[0].shard.references(&|it| it == stripe, &at, 1).unwrap();
        all.extend(page.found);
        from = page.next;
    }
    all
}

#[test]
fn scans_find_what_is_left_of_a_stripe() {
    let mut world = World::new(1, 1);
    let (stripe, files) = together(&mut world, &["a", "b", "c", "d", "e"]);
    let (other, _) = together(&mut world, &["f", "g", "h", "i", "j", "k"]);
    let unlink = |name: &str| MutateOp::Unlink { parent: InodeId::ROOT, name: name.as_bytes().to_vec().into() };
    for name in ["a", "c"] {
        world.ok(&ROOT, S0, unlink(name));
    }
    assert_eq!(uses(&world), [(stripe, 3 * BYTES), (other, 6 * BYTES)]);
    world.check();
    let found = references(&world, stripe).into_iter().map(|it| (it.fs, it.ino, it.stored.offset, it.stored.len));
    assert_eq!(Vec::from_iter(found), [1, 3, 4].map(|n| (FS, files[n].0, n as u32 * 1000, 1000)));
    for name in ["b", "d", "e"] {
        world.ok(&ROOT, S0, unlink(name));
    }
    assert_eq!(uses(&world), [(other, 6 * BYTES)], "garbage stripes are not listed");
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
    assert_eq!(references(&world, stripe), []);
    world.check();
}
