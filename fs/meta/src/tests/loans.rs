//! Stripes shared by files in several shards. A stripe is live exactly as long as one of the files references it.

use std::collections::BTreeSet;

use forebay_types::{ByteRange, Cred, Errno, InodeId, LifetimeClass, Limits, Location, Owner, PgId, StripeId};
use forebay_wire::meta::{Finding, MetaReply, MutateOp, SetAttr, SharedBytes};
use proptest::prelude::*;

use super::bytes::{commit, extent, map, receipts, stripe_at};
use super::fsck::{assert_clean, assert_repaired};
use super::world::World;
use crate::key;

const ROOT: Cred = Cred::ROOT;
pub(super) const PIECE: u64 = 100;

/// Three shards with an empty file each.
pub(super) fn world(seed: u64) -> (World, [InodeId; 3]) {
    let mut world = World::new(3, seed);
    let dirs: Vec<InodeId> = (0..16).map(|n| world.mkdir(&ROOT, InodeId::ROOT, &format!("d{n}"), 0o755)).collect();
    let files = [0, 1, 2].map(|shard| {
        let dir = dirs.iter().find(|dir| dir.shard().0 == shard).expect("directories are spread over shards");
        world.create(&ROOT, *dir, "f", 0o644)
    });
    (world, files)
}

/// Writes a piece of a file into a new stripe.
pub(super) fn write(world: &mut World, ino: InodeId, offset: u64) -> StripeId {
    let allocate = MutateOp::AllocateStripes { count: 1, class: LifetimeClass::Job };
    let MetaReply::Stripes { stripes, .. } = world.ok(&ROOT, ino.shard(), allocate) else { panic!("no stripes") };
    let extents = vec![extent(offset, PIECE, stripe_at(stripes[0], 0))];
    world.ok(&ROOT, ino.shard(), commit(ino, extents, receipts(stripes[0], 3)));
    stripes[0]
}

fn share(world: &mut World, from: InodeId, range: ByteRange, to: (InodeId, u64)) -> MutateOp {
    MutateOp::Share(SharedBytes::of(&map(world, from), range, to, false))
}

/// Copies a range to the same offset in another file. Returns the number of bytes copied.
fn copy(world: &mut World, from: InodeId, range: ByteRange, to: InodeId) -> u64 {
    let op = share(world, from, range, (to, range.offset));
    let MetaReply::Copied { bytes, .. } = world.ok(&ROOT, to.shard(), op) else { panic!("nothing is copied") };
    bytes
}

pub(super) fn cut(world: &mut World, ino: InodeId, size: u64) {
    world.ok(&ROOT, ino.shard(), MutateOp::SetAttr { ino, set: SetAttr { size: Some(size), ..SetAttr::default() } });
}

/// The live stripes. Asserts that only the owning shard lists each for rebuild and scrub.
pub(super) fn live(world: &World) -> BTreeSet<StripeId> {
    let mut all = BTreeSet::new();
    for host in &world.hosts {
        for facts in host.shard.stripes_of(PgId(0), None, usize::MAX).unwrap().0 {
            assert_eq!(facts.stripe.shard(), host.shard.id());
            all.insert(facts.stripe);
        }
    }
    all
}

fn named(world: &mut World, files: [InodeId; 3]) -> BTreeSet<StripeId> {
    let extents = files.into_iter().flat_map(|ino| map(world, ino));
    extents.filter_map(|extent| Some(extent.location.stripe()?.stripe)).collect()
}

/// Asserts that, once quiescent, exactly the referenced stripes are live.
pub(super) fn assert_exact(world: &mut World, files: [InodeId; 3]) {
    world.settle();
    assert_eq!(live(world), named(world, files));
    assert_clean(world);
}

#[test]
fn copy_of_copy_keeps_stripe_alive() {
    let (mut world, [a, b, c]) = world(1);
    let (stripe, all) = (write(&mut world, a, 50), ByteRange::new(0, 200));
    assert_eq!((copy(&mut world, a, all, b), copy(&mut world, b, all, c)), (200, 200));
    assert_eq!((map(&mut world, c), world.attr(c).size), (map(&mut world, a), 200));
    for (ino, left) in [(a, Some(stripe)), (b, Some(stripe)), (c, None)] {
        cut(&mut world, ino, 0);
        world.settle();
        assert_eq!(live(&world), BTreeSet::from_iter(left));
        assert_clean(&mut world);
    }
}

#[test]
fn copy_from_two_owning_shards_takes_two_requests() {
    let (mut world, files @ [a, b, c]) = world(2);
    write(&mut world, a, 0);
    copy(&mut world, a, ByteRange::new(0, PIECE), b);
    write(&mut world, b, 150);
    assert_eq!(copy(&mut world, b, ByteRange::new(0, 250), c), 150);
    assert_eq!(copy(&mut world, b, ByteRange::new(150, PIECE), c), PIECE);
    assert_eq!(map(&mut world, c), map(&mut world, b));
    assert_exact(&mut world, files);
}

#[test]
fn share_rejects_garbage_stripes_and_non_root_users() {
    let (mut world, files @ [a, b, _]) = world(3);
    write(&mut world, a, 0);
    write(&mut world, a, PIECE);
    let ops = [a, b].map(|to| (to, share(&mut world, a, ByteRange::new(0, 2 * PIECE), (to, 500))));
    cut(&mut world, a, PIECE);
    for (to, op) in ops {
        let user = Cred { uid: 1000, gid: 1000, groups: Vec::new() };
        assert_eq!(world.errno(&user, to.shard(), op.clone()), Some(Errno::NotPermitted));
        assert_eq!(world.errno(&ROOT, to.shard(), op), Some(Errno::Stale));
    }
    cut(&mut world, a, 0);
    assert_exact(&mut world, files);
}

#[test]
fn late_copy_does_not_overwrite_newer_write() {
    let (mut world, files @ [a, b, _]) = world(4);
    write(&mut world, a, 0);
    let op = share(&mut world, a, ByteRange::new(0, PIECE), (b, 0));
    world.begin(b.shard(), op);
    let since = vec![extent(0, 3, Location::Inline("new".into()))];
    world.ok(&ROOT, b.shard(), commit(b, since.clone(), Vec::new()));
    world.settle();
    assert_eq!(map(&mut world, b), since);
    cut(&mut world, a, 0);
    assert_exact(&mut world, files);
}

#[test]
fn copy_is_charged_to_quota() {
    let (mut world, files @ [a, b, c]) = world(5);
    write(&mut world, a, 0);
    world.limits.insert(Owner::User(0), Limits { bytes: Some(PIECE * 5 / 2), inodes: None });
    world.share_one(Owner::User(0), &[]);
    copy(&mut world, a, ByteRange::new(0, PIECE), b);
    let op = share(&mut world, a, ByteRange::new(0, PIECE), (c, 0));
    assert_eq!(world.errno(&ROOT, c.shard(), op), Some(Errno::Quota));
    [a, b].into_iter().for_each(|ino| cut(&mut world, ino, 0));
    assert_exact(&mut world, files);
    assert_eq!(live(&world), BTreeSet::new());
}

#[test]
fn repair_keeps_stripe_with_lost_reference_rows() {
    for lost in 1..16 {
        let (mut world, files @ [a, b, _]) = world(6);
        let stripe = write(&mut world, a, 0);
        copy(&mut world, a, ByteRange::new(0, PIECE), b);
        cut(&mut world, a, 0);
        for (bit, (ino, table)) in [(a, b'S'), (a, key::LOANS), (b, b'S'), (b, key::LOANS)].into_iter().enumerate() {
            if lost >> bit & 1 == 1 {
                let mut rows = world.rows(ino.shard());
                rows.delete(rows.all(table)[0].0.clone());
            }
        }
        assert_repaired(&mut world, |_| true);
        assert_eq!(live(&world), BTreeSet::from([stripe]), "{lost:04b}");
        cut(&mut world, b, 0);
        assert_exact(&mut world, files);
    }
}

#[test]
fn leaked_reference_is_found_and_returned() {
    let (mut world, files @ [a, b, _]) = world(7);
    write(&mut world, a, 0);
    copy(&mut world, a, ByteRange::new(0, PIECE), b);
    let mut rows = world.rows(b.shard());
    rows.put_raw(rows.all(key::LOANS)[0].0.clone(), b"rubbish");
    [a, b].into_iter().for_each(|ino| cut(&mut world, ino, 0));
    assert_repaired(&mut world, |found| matches!(found, Finding::UnknownLoan { shard, .. } if *shard == b.shard()));
    assert_exact(&mut world, files);
}

/// Runs a random step. Waits only for single-shard operations, so copies stay in flight.
fn step(world: &mut World, files: [InodeId; 3]) {
    let [ino, other] = [(); 2].map(|()| files[world.rng.roll(3) as usize]);
    let [offset, other_offset] = [(); 2].map(|()| world.rng.roll(4 * PIECE));
    match world.rng.roll(8) {
        0 => drop(write(world, ino, offset)),
        1 => cut(world, ino, offset),
        2..=4 => {
            let op = share(world, other, ByteRange::new(other_offset, 2 * PIECE), (ino, offset));
            world.begin(ino.shard(), op);
        }
        _ => (0..3).for_each(|_| world.happen()),
    }
    assert!(named(world, files).is_subset(&live(world)));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, max_shrink_iters: 20, ..ProptestConfig::default() })]

    #[test]
    fn referenced_stripes_stay_live_under_faults(seed: u64) {
        let (mut world, files) = world(seed);
        (world.trouble, world.crashes) = (6, 12);
        for _ in 0..12 {
            let found = world.fsck_while(false, &mut |world| (0..3).for_each(|_| step(world, files)));
            assert_eq!(found.findings, []);
        }
        (world.trouble, world.crashes) = (0, 0);
        assert_exact(&mut world, files);
    }
}
