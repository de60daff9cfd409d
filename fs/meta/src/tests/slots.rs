//! Checks the shard's tracking of missing chunks against a model. A chunk counts as present only with a receipt from
//! the drive that has its slot at that point in the log.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{
    Cred, DriveId, Epoch, Extent, Geometry, InodeId, Location, PgId, ShardId, StripeId, StripeRef, Timestamp,
};
use forebay_wire::chunk::Receipt;
use forebay_wire::meta::{MetaError, MetaReply, MutateOp, SetAttr};
use proptest::prelude::*;

use super::bytes::{allocate, commit, extent};
use super::world::{World, receipt_key};
use crate::{ERASE_GRACE_SECS, Input, StripeFacts};

const S0: ShardId = ShardId(0);
const CHUNK: u32 = 4096;
const WIDE: Geometry = Geometry { data: 2, parity: 2 };
const WIDTH: u8 = 4;

/// The model's slot assignments: each reassigned slot's drive and epoch.
#[derive(Default)]
struct Slots(BTreeMap<(PgId, u8), (DriveId, Epoch)>);

impl Slots {
    /// Whether a receipt is valid. For a slot that was never reassigned, any drive's receipt is.
    fn counts(&self, receipt: &Receipt) -> bool {
        self.0.get(&(receipt.stripe.pg(), receipt.index)).is_none_or(|(drive, _)| *drive == receipt.drive)
    }
}

fn proof(stripe: StripeId, index: u8, drive: u32) -> Receipt {
    receipt_key().sign_receipt(DriveId(drive), stripe, index, CHUNK)
}

fn world(seed: u64) -> World {
    let mut world = World::new(1, seed);
    world.code = WIDE;
    world
}

fn bytes_in(stripe: StripeId, offset: u32) -> Vec<Extent> {
    let at = StripeRef { stripe, geometry: WIDE, chunk_bytes: CHUNK, offset };
    vec![extent(0, 10, Location::Stripe(at))]
}

fn file(world: &mut World, name: &str) -> InodeId {
    world.create(&Cred::ROOT, InodeId::ROOT, name, 0o644)
}

fn lacking(world: &World) -> BTreeMap<StripeId, BTreeSet<u8>> {
    let shard = &world.hosts[0].shard;
    let mut all: Vec<StripeFacts> = Vec::new();
    loop {
        let page = shard.lacking(all.last().map(|facts| facts.stripe), 2).unwrap();
        if page.is_empty() {
            break;
        }
        all.extend(page);
    }
    assert_eq!(shard.degraded_count().unwrap(), all.len() as u64);
    all.iter().map(|facts| (facts.stripe, facts.missing_chunks().collect())).collect()
}

fn live(world: &World, pg: PgId) -> BTreeSet<StripeId> {
    let (mut all, mut after) = (BTreeSet::new(), None);
    loop {
        let (page, next) = world.hosts[0].shard.stripes_of(pg, after, 2).unwrap();
        assert!(page.iter().all(|facts| facts.chunk_bytes == CHUNK && facts.geometry == WIDE));
        all.extend(page.iter().map(|facts| facts.stripe));
        match next {
            Some(next) => after = Some(next),
            None => return all,
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn missing_chunks_match_model(seed in any::<u64>(), steps in 1usize..60) {
        let mut world = world(seed);
        world.crashes = 20;
        let mut slots = Slots::default();
        // For each live stripe, its missing chunks and the file that references it.
        let mut model: BTreeMap<StripeId, (BTreeSet<u8>, InodeId)> = BTreeMap::new();
        for n in 0..steps {
            match world.rng.roll(7) {
                0 => {
                    let key = (PgId(world.rng.roll(3) as u32), world.rng.roll(4) as u8);
                    let (drive, since) = (DriveId(world.rng.roll(5) as u32), Epoch(world.rng.roll(9)));
                    let input = Input::Slot { pg: key.0, index: key.1, drive, since };
                    prop_assert_eq!(world.submit(S0, input), Some(MetaReply::Done));
                    if slots.0.get(&key).is_none_or(|(_, known)| *known < since) {
                        slots.0.insert(key, (drive, since));
                    }
                }
                1 => {
                    let all: Vec<StripeId> = model.keys().copied().collect();
                    let Some(stripe) = all.get(world.rng.roll(all.len().max(1) as u64) as usize) else { continue };
                    let (index, drive) = (world.rng.roll(4) as u8, world.rng.roll(5) as u32);
                    let input = Input::Mended { chunks: vec![(*stripe, index, DriveId(drive))] };
                    prop_assert_eq!(world.submit(S0, input), Some(MetaReply::Done));
                    if slots.counts(&proof(*stripe, index, drive)) {
                        model.get_mut(stripe).unwrap().0.remove(&index);
                    }
                }
                2 => {
                    let Some((&stripe, &(_, ino))) = model.iter().next() else { continue };
                    let set = SetAttr { size: Some(0), ..SetAttr::default() };
                    world.ok(&Cred::ROOT, S0, MutateOp::SetAttr { ino, set });
                    model.remove(&stripe);
                }
                3 => {
                    let all: Vec<StripeId> = model.keys().copied().collect();
                    let Some(stripe) = all.get(world.rng.roll(all.len().max(1) as u64) as usize) else { continue };
                    let (index, drive) = (world.rng.roll(5) as u8, DriveId(world.rng.roll(5) as u32));
                    let its = slots.0.get(&(stripe.pg(), index)).is_none_or(|(given, _)| *given == drive);
                    let missing = &mut model.get_mut(stripe).unwrap().0;
                    let counts = its && index < WIDTH && !missing.contains(&index);
                    let counted_present = world.hosts[0].shard.counted_present(drive, &[(*stripe, index)]).unwrap();
                    prop_assert_eq!(!counted_present.is_empty(), counts);
                    let input = Input::Lost { chunks: vec![(*stripe, index, drive)] };
                    prop_assert_eq!(world.submit(S0, input), Some(MetaReply::Done));
                    missing.extend(counts.then_some(index));
                }
                _ => {
                    let allocated = allocate(&mut world, 3);
                    let stripe = allocated[world.rng.roll(3) as usize];
                    let mut receipts = Vec::new();
                    for index in 0..WIDTH {
                        if world.rng.roll(5) != 0 {
                            let given = slots.0.get(&(stripe.pg(), index)).map(|(drive, _)| drive.0);
                            let drive = given.filter(|_| world.rng.roll(4) != 0).unwrap_or(world.rng.roll(5) as u32);
                            receipts.push(proof(stripe, index, drive));
                        }
                    }
                    let there: BTreeSet<u8> =
                        receipts.iter().filter(|receipt| slots.counts(receipt)).map(|receipt| receipt.index).collect();
                    let ino = file(&mut world, &format!("f{n}"));
                    let op = commit(ino, bytes_in(stripe, 0), receipts);
                    match world.call(&Cred::ROOT, S0, op) {
                        Ok(_) => {
                            prop_assert!(there.len() >= WIDE.write_quorum());
                            let missing = (0..WIDTH).filter(|index| !there.contains(index)).collect();
                            model.insert(stripe, (missing, ino));
                        }
                        Err(MetaError::NotDurable { have, .. }) => {
                            prop_assert_eq!(usize::from(have), there.len());
                            prop_assert!(there.len() < WIDE.write_quorum());
                        }
                        Err(other) => panic!("{other}"),
                    }
                }
            }
            let want: BTreeMap<StripeId, BTreeSet<u8>> = model
                .iter()
                .filter(|(_, (missing, _))| !missing.is_empty())
                .map(|(stripe, (missing, _))| (*stripe, missing.clone()))
                .collect();
            prop_assert_eq!(lacking(&world), want.clone());
            for pg in (0..3).map(PgId) {
                let of_pg: BTreeSet<StripeId> = model.keys().copied().filter(|stripe| stripe.pg() == pg).collect();
                prop_assert_eq!(live(&world, pg), of_pg);
                for index in 0..WIDTH {
                    let lacks = want.iter().any(|(stripe, missing)| stripe.pg() == pg && missing.contains(&index));
                    prop_assert_eq!(world.hosts[0].shard.lacks(pg, &[index]).unwrap(), lacks);
                }
            }
        }
        prop_assert_eq!(world.hosts[0].shard.slots().unwrap(), slots.0);
        world.check();
    }
}

/// The stripe was garbage when its slot was reassigned, so the rebuild skipped it.
#[test]
fn revived_stripe_lacks_reassigned_slots() {
    let mut world = world(5);
    let stripe = allocate(&mut world, 1)[0];
    let all: Vec<Receipt> = (0..WIDTH).map(|index| proof(stripe, index, u32::from(index))).collect();
    let (one, other) = (file(&mut world, "one"), file(&mut world, "other"));
    world.ok(&Cred::ROOT, S0, commit(one, bytes_in(stripe, 0), all));
    let set = SetAttr { size: Some(0), ..SetAttr::default() };
    world.ok(&Cred::ROOT, S0, MutateOp::SetAttr { ino: one, set });
    world.submit(S0, Input::Slot { pg: stripe.pg(), index: 1, drive: DriveId(9), since: Epoch(4) });
    assert!(live(&world, stripe.pg()).is_empty());
    world.ok(&Cred::ROOT, S0, commit(other, bytes_in(stripe, 50), Vec::new()));
    assert_eq!(lacking(&world), BTreeMap::from([(stripe, BTreeSet::from([1]))]));
    world.check();
    // A repair on the slot's previous drive does not count.
    world.submit(S0, Input::Mended { chunks: vec![(stripe, 1, DriveId(1))] });
    assert_eq!(lacking(&world).len(), 1);
    world.submit(S0, Input::Mended { chunks: vec![(stripe, 1, DriveId(9))] });
    assert!(lacking(&world).is_empty());
    world.check();
}

/// A late commit references a garbage stripe. The previous drives may have erased too many chunks to rebuild it, so the
/// client must write the data again.
#[test]
fn garbage_stripe_with_too_few_slots_is_rejected() {
    let mut world = world(5);
    let ino = file(&mut world, "f");
    let stripe = allocate(&mut world, 1)[0];
    let all: Vec<Receipt> = (0..WIDTH).map(|index| proof(stripe, index, 7)).collect();
    world.ok(&Cred::ROOT, S0, commit(ino, bytes_in(stripe, 0), all.clone()));
    let set = SetAttr { size: Some(0), ..SetAttr::default() };
    world.ok(&Cred::ROOT, S0, MutateOp::SetAttr { ino, set });
    for index in [0, 1] {
        world.submit(S0, Input::Slot { pg: stripe.pg(), index, drive: DriveId(8), since: Epoch(1) });
    }
    let late = world.call(&Cred::ROOT, S0, commit(ino, bytes_in(stripe, 10), all));
    assert!(matches!(late, Err(MetaError::NotDurable { have: 2, need: 3, .. })), "{late:?}");
    assert!(lacking(&world).is_empty() && live(&world, stripe.pg()).is_empty());
    world.check();
}

#[test]
fn a_commit_lists_unconfirmed_chunks_for_rebuild_and_leaves_k() {
    let mut world = world(5);
    for (name, receipts, unconfirmed, listed) in [("a", 4, 1..2, vec![1]), ("b", 3, 0..3, vec![0, 3])] {
        let (ino, stripe) = (file(&mut world, name), allocate(&mut world, 1)[0]);
        world.submit(S0, Input::Unconfirmed { chunks: unconfirmed.map(|index| (stripe, index)).collect() });
        assert!(!lacking(&world).contains_key(&stripe));
        world.check();
        let receipts = (0..receipts).map(|index| proof(stripe, index, 7)).collect();
        world.ok(&Cred::ROOT, S0, commit(ino, bytes_in(stripe, 0), receipts));
        // A repeated commit must not degrade a live stripe.
        world.submit(S0, Input::Unconfirmed { chunks: vec![(stripe, 2)] });
        assert_eq!(lacking(&world)[&stripe], BTreeSet::from_iter(listed));
    }
    world.check();
}

#[test]
fn erased_stripe_leaves_degraded_list() {
    let mut world = world(5);
    let ino = file(&mut world, "f");
    let stripe = allocate(&mut world, 1)[0];
    let some: Vec<Receipt> = (0..3).map(|index| proof(stripe, index, 7)).collect();
    world.submit(S0, Input::Slot { pg: stripe.pg(), index: 0, drive: DriveId(8), since: Epoch(1) });
    // Three receipts would suffice, but one is from a drive that no longer has the slot.
    let stale = world.call(&Cred::ROOT, S0, commit(ino, bytes_in(stripe, 0), some.clone()));
    assert!(matches!(stale, Err(MetaError::NotDurable { have: 2, need: 3, .. })), "{stale:?}");
    let stripe = allocate(&mut world, 1)[0];
    let some: Vec<Receipt> = (0..3).map(|index| proof(stripe, index, if index == 0 { 8 } else { 7 })).collect();
    world.ok(&Cred::ROOT, S0, commit(ino, bytes_in(stripe, 0), some));
    assert_eq!(lacking(&world), BTreeMap::from([(stripe, BTreeSet::from([3]))]));
    let set = SetAttr { size: Some(0), ..SetAttr::default() };
    world.ok(&Cred::ROOT, S0, MutateOp::SetAttr { ino, set });
    assert!(lacking(&world).is_empty() && live(&world, stripe.pg()).is_empty());
    world.check();
    world.now = Timestamp { secs: world.now.secs + ERASE_GRACE_SECS + 1, ..world.now };
    let garbage = world.hosts[0].shard.garbage(world.now, 10).unwrap();
    assert!(garbage.contains(&stripe));
    world.submit(S0, Input::Erased { stripes: garbage });
    world.submit(S0, Input::Mended { chunks: vec![(stripe, 3, DriveId(1))] });
    assert!(lacking(&world).is_empty());
    world.check();
}

#[test]
fn only_erased_unreferenced_stripes_are_gone() {
    let mut world = world(5);
    let ino = file(&mut world, "f");
    let [kept, gone, waits] = allocate(&mut world, 3)[..] else { panic!() };
    for stripe in [gone, kept] {
        let all = (0..WIDTH).map(|index| proof(stripe, index, 7)).collect();
        world.ok(&Cred::ROOT, S0, commit(ino, bytes_in(stripe, 0), all));
    }
    let later = StripeId(waits.0 + 1000);
    let elsewhere = StripeId::new(PgId(0), ShardId(1), forebay_types::LifetimeClass::Job, 1);
    let asked = [kept, gone, waits, later, elsewhere];
    let shard = &world.hosts[0].shard;
    assert!(shard.without_record(&asked).unwrap().is_empty(), "garbage is not erased yet");
    world.now = Timestamp { secs: world.now.secs + ERASE_GRACE_SECS + 1, ..world.now };
    let garbage = world.hosts[0].shard.garbage(world.now, 10).unwrap();
    world.submit(S0, Input::Erased { stripes: garbage });
    let shard = &world.hosts[0].shard;
    assert_eq!(shard.without_record(&asked).unwrap(), BTreeSet::from([gone]));
    // A record can be lost through damage, so its absence does not prove that the stripe is unreferenced.
    let named = BTreeSet::from([kept, gone]);
    assert_eq!(shard.export().retain_unreferenced(named).unwrap(), BTreeSet::from([gone]));
}
