//! Pins and the index of deduplication. A pinned stripe stays live, and no stripe outlives its files and pins.

use forebay_types::{Cred, DriveId, Errno, InodeId, SessionId, ShardId, StripeId};
use forebay_wire::meta::dedup::{DedupOp, DedupRead, DedupReply, DedupTotals, Hint, StripeShape};
use forebay_wire::meta::{Finding, MetaReply, MutateOp, ReadOp};

use super::bytes::{commit, extent, map, stripe_at};
use super::fsck::{assert_clean, assert_repaired};
use super::loans::{PIECE, assert_exact, cut, live, world, write};
use super::world::{FS, World};
use crate::record::Counters;
use crate::{Input, key};

const ROOT: Cred = Cred::ROOT;
/// Another session than the one that has written the stripes.
const PINNER: SessionId = SessionId(77);

fn hint(hash: u8, stripe: StripeId) -> Hint {
    Hint { hash: [hash; 32], extents: vec![extent(0, PIECE, stripe_at(stripe, 0))], checksum: [hash; 16] }
}

fn shapes(stripes: &[StripeId]) -> Vec<StripeShape> {
    stripes.iter().flat_map(|stripe| hint(0, *stripe).stripes().next()).collect()
}

fn send(world: &mut World, shard: ShardId, op: MutateOp) -> MetaReply {
    let mutation = world.mutation(PINNER, &ROOT, op);
    world.send(shard, &mutation)
}

fn pin(world: &mut World, shard: ShardId, number: u64, stripes: &[StripeId]) -> Vec<StripeId> {
    match send(world, shard, MutateOp::Dedup(DedupOp::Pin { number, stripes: shapes(stripes) })) {
        MetaReply::Dedup(DedupReply::Pinned(pinned)) => pinned,
        other => panic!("{other:?}"),
    }
}

fn unpin(world: &mut World, shard: ShardId, number: u64, stripes: &[StripeId]) {
    let pins = stripes.iter().map(|stripe| (*stripe, number)).collect();
    assert_eq!(send(world, shard, MutateOp::Dedup(DedupOp::Unpin { pins, saved_bytes: 0 })), MetaReply::Done);
}

fn reference(world: &mut World, ino: InodeId, stripe: StripeId) -> MetaReply {
    send(world, ino.shard(), commit(ino, hint(0, stripe).extents, Vec::new()))
}

#[test]
fn a_pin_keeps_a_stripe_of_any_shard_until_the_commit() {
    let (mut world, files @ [a, b, c]) = world(1);
    let stripes = [a, b, c].map(|ino| write(&mut world, ino, 0));
    for stripe in stripes {
        assert_eq!(reference(&mut world, b, stripe), MetaReply::Error(Errno::Invalid.into()));
    }
    assert_eq!(pin(&mut world, b.shard(), 1, &stripes), stripes);
    assert_eq!(pin(&mut world, b.shard(), 2, &stripes[..1]), stripes[..1]);
    files.into_iter().for_each(|ino| cut(&mut world, ino, 0));
    world.settle();
    assert_eq!(live(&world), stripes.into());
    assert_clean(&mut world);
    for _ in 0..2 {
        unpin(&mut world, b.shard(), 1, &stripes);
    }
    assert!(matches!(reference(&mut world, b, stripes[0]), MetaReply::Attr(_)));
    unpin(&mut world, b.shard(), 2, &stripes);
    assert_eq!(map(&mut world, b), hint(0, stripes[0]).extents);
    assert_exact(&mut world, files);
    cut(&mut world, b, 0);
    assert_exact(&mut world, files);
}

#[test]
fn dead_degraded_and_misdescribed_stripes_are_not_pinned() {
    let (mut world, files @ [a, b, _]) = world(2);
    let [whole, degraded, dead] = [0, 1, 2].map(|n| write(&mut world, a, n * PIECE));
    // A shard that has borrowed a stripe does not know that it has lost a chunk since.
    assert_eq!(pin(&mut world, b.shard(), 1, &[degraded]), [degraded]);
    world.submit(a.shard(), Input::Lost { chunks: vec![(degraded, 0, DriveId(1))] });
    cut(&mut world, a, 2 * PIECE);
    for shard in [a.shard(), b.shard()] {
        assert_eq!(pin(&mut world, shard, 2, &[whole, degraded, dead]), [whole]);
        let stripes =
            shapes(&[whole]).iter().map(|it| StripeShape { chunk_bytes: it.chunk_bytes * 2, ..*it }).collect();
        let reply = send(&mut world, shard, MutateOp::Dedup(DedupOp::Pin { number: 3, stripes }));
        assert_eq!(reply, MetaReply::Dedup(DedupReply::Pinned(Vec::new())));
    }
    cut(&mut world, a, 0);
    for shard in [a.shard(), b.shard()] {
        world.ok(&ROOT, shard, MutateOp::EndSession { session: PINNER });
    }
    assert_exact(&mut world, files);
}

#[test]
fn a_session_that_ends_while_it_borrows_leaves_no_pin() {
    let (mut world, files @ [a, b, _]) = world(3);
    let stripes = shapes(&[write(&mut world, a, 0)]);
    let mutation = world.mutation(PINNER, &ROOT, MutateOp::Dedup(DedupOp::Pin { number: 1, stripes }));
    assert_eq!(world.submit(b.shard(), Input::Mutate(Box::new(mutation))), None);
    let end = world.mutation(PINNER, &ROOT, MutateOp::EndSession { session: PINNER });
    world.submit(b.shard(), Input::Mutate(Box::new(end)));
    world.settle();
    cut(&mut world, a, 0);
    assert_exact(&mut world, files);
}

#[test]
fn only_the_superuser_pins_and_publishes() {
    let (mut world, [a, ..]) = world(4);
    let (stripe, user) = (write(&mut world, a, 0), Cred { uid: 1000, gid: 1000, groups: Vec::new() });
    for op in [DedupOp::Pin { number: 1, stripes: shapes(&[stripe]) }, DedupOp::Publish(vec![hint(1, stripe)])] {
        assert_eq!(world.errno(&user, a.shard(), MutateOp::Dedup(op)), Some(Errno::NotPermitted));
    }
    assert_eq!(world.read(&user, a.shard(), &ReadOp::Dedup(DedupRead::Totals)), Err(Errno::NotPermitted));
}

/// The hints for the hashes 1 to 3, and the number of all.
fn index(world: &mut World, shard: ShardId) -> (Vec<Hint>, u64) {
    let find = DedupRead::Find(vec![[1; 32], [2; 32], [3; 32]]);
    match [find, DedupRead::Totals].map(|read| world.read(&ROOT, shard, &ReadOp::Dedup(read)).unwrap()) {
        [
            MetaReply::Dedup(DedupReply::Found(found)),
            MetaReply::Dedup(DedupReply::Totals(DedupTotals { hints, .. })),
        ] => (found, hints),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_new_hint_replaces_an_old_one_and_a_damaged_one_is_a_miss() {
    let (mut world, [a, ..]) = world(5);
    let ([old, new], shard) = ([0, PIECE].map(|offset| write(&mut world, a, offset)), a.shard());
    let newer = Hint { checksum: [9; 16], ..hint(1, new) };
    for hints in [vec![hint(1, old), hint(2, old), hint(3, old)], vec![newer.clone()]] {
        world.ok(&ROOT, shard, MutateOp::Dedup(DedupOp::Publish(hints)));
    }
    world.ok(&ROOT, shard, MutateOp::Dedup(DedupOp::Forget(vec![([1; 32], [1; 16]), ([2; 32], [2; 16])])));
    assert_eq!(index(&mut world, shard), (vec![newer.clone(), hint(3, old)], 2));
    let mut rows = world.rows(shard);
    rows.put_raw(rows.keys.hint(FS, &[3; 32]), b"\x0edamaged");
    assert_eq!(index(&mut world, shard), (vec![newer.clone()], 2));
    assert_repaired(&mut world, |finding| matches!(finding, Finding::Unreadable { .. }));
    assert_eq!(index(&mut world, shard), (vec![newer], 1));
    while world.ok(&ROOT, shard, MutateOp::Purge { from: Some(Default::default()) }) != MetaReply::Done {}
    assert_eq!(world.rows(shard).all(key::HINTS), []);
}

#[test]
fn fsck_counts_pins_when_it_repairs_a_stripe() {
    let (mut world, files @ [a, ..]) = world(6);
    let stripe = write(&mut world, a, 0);
    pin(&mut world, a.shard(), 1, &[stripe]);
    let mut rows = world.rows(a.shard());
    rows.change(rows.keys.stripe(stripe), |record: &mut crate::record::StripeRecord| record.live_bytes = 5);
    assert_repaired(&mut world, |finding| matches!(finding, Finding::StripeLive { found, .. } if *found == PIECE + 1));
    cut(&mut world, a, 0);
    assert_eq!(live(&world), [stripe].into());
    unpin(&mut world, a.shard(), 1, &[stripe]);
    assert_exact(&mut world, files);
}

#[test]
fn a_repaired_counter_skips_the_ids_that_old_hints_may_name() {
    let (mut world, [a, ..]) = world(7);
    let allocate = MutateOp::AllocateTaggedStripes { count: 1, class: Default::default() };
    let MetaReply::Stripes { stripes, .. } = world.ok(&ROOT, a.shard(), allocate) else { panic!("no stripes") };
    world.ok(&ROOT, a.shard(), MutateOp::GiveUpStripes { stripes: stripes.clone(), settled: true });
    world.submit(a.shard(), Input::Erased { stripes });
    let mut rows = world.rows(a.shard());
    rows.put_raw(rows.keys.counters(), b"\x0e");
    assert_repaired(&mut world, |finding| matches!(finding, Finding::Unreadable { .. }));
    let mut rows = world.rows(a.shard());
    rows.change(rows.keys.counters(), |counters: &mut Counters| assert!(counters.stripe >= 1 << 32));
}
