//! Hosts' own mutations and the erasure of garbage do not depend on the wall clock.

use forebay_types::{
    ByteRange, Cred, DriveId, Epoch, Errno, Extent, FsId, InodeId, LogPosition, OpId, SessionId, ShardId, StripeId,
    Timestamp,
};
use forebay_wire::meta::{MetaError, MetaReply, MutateOp, Mutation};

use super::bytes::{allocate, commit, receipts, stripe_at};
use super::world::{CODE, FS, Groups, World};
use crate::{ERASE_GRACE_SECS, ErasurePlan, GarbageSweep, HOST_SESSION, Input, OpenTable, host_mutation};

const S0: ShardId = ShardId(0);
const HOUR_SECS: i64 = 3600;
const SECOND_NS: u64 = 1_000_000_000;
const GRACE_NS: u64 = ERASE_GRACE_SECS as u64 * SECOND_NS;

/// Creates a root as release 0.1.0 does when its clock shows `secs`.
fn make_root_by_clock(world: &mut World, fs: u32, secs: i64) -> Option<MetaReply> {
    let id = OpId { session: HOST_SESSION, sequence: secs as u64 * SECOND_NS };
    let acknowledged_below = id.sequence - 60 * SECOND_NS;
    let mutation = Mutation { fs: FsId(fs), id, acknowledged_below, cred: Cred::ROOT, op: MutateOp::MakeRoot };
    world.submit(S0, Input::Mutate(Box::new(mutation)))
}

fn has_root(world: &World, fs: u32) -> bool {
    world.hosts[0].shard.attr(FsId(fs), InodeId::ROOT).unwrap().is_some()
}

#[test]
fn host_mutations_continue_after_numbers_from_the_future() {
    let mut world = World::new(1, 1);
    let now = world.now.secs;
    make_root_by_clock(&mut world, 2, now + HOUR_SECS);
    assert_eq!(make_root_by_clock(&mut world, 3, now), Some(MetaReply::Error(Errno::Stale.into())));
    assert!(!has_root(&world, 3));
    for fs in 3..6 {
        // Each is the first mutation of a new leader.
        world.hosts[0].opens = OpenTable::new();
        world.submit(S0, host_mutation(FsId(fs), MutateOp::MakeRoot));
        assert!(has_root(&world, fs), "filesystem {fs}");
    }
    let session = SessionId(7);
    assert_eq!(world.submit(S0, host_mutation(FsId(0), MutateOp::EndSession { session })), Some(MetaReply::Done));
    assert_eq!(world.hosts[0].shard.has_joined(session).unwrap(), None);
    let planted = OpId { session: HOST_SESSION, sequence: (now + HOUR_SECS) as u64 * SECOND_NS };
    assert!(!world.hosts[0].shard.has_stored_reply(planted).unwrap());
}

#[test]
fn leaders_of_both_releases_can_alternate() {
    let mut world = World::new(1, 1);
    for round in 1..4 {
        let now = world.now.secs;
        make_root_by_clock(&mut world, 2 * round, now);
        world.hosts[0].opens = OpenTable::new();
        world.submit(S0, host_mutation(FsId(2 * round + 1), MutateOp::MakeRoot));
        assert!(has_root(&world, 2 * round) && has_root(&world, 2 * round + 1), "round {round}");
    }
}

#[test]
fn host_mutations_in_flight_are_all_applied() {
    let mut world = World::new(1, 1);
    let (now, host) = (world.now, &mut world.hosts[0]);
    let prepare = |fs| {
        host.shard.prepare(now, &Groups(CODE), &mut host.opens, host_mutation(FsId(fs), MutateOp::MakeRoot)).unwrap()
    };
    for entry in [2, 3, 4].map(prepare) {
        let at = LogPosition { index: host.shard.applied().index + 1, term: 1 };
        host.shard.apply(at, &entry).unwrap();
    }
    assert!((2..5).all(|fs| has_root(&world, fs)));
}

fn commit_into(world: &mut World, name: &str, stripe: StripeId) -> Result<MetaReply, MetaError> {
    let ino = world.create(&Cred::ROOT, InodeId::ROOT, name, 0o644);
    let extent = Extent { range: ByteRange::new(0, 10), location: stripe_at(stripe, 0) };
    world.call(&Cred::ROOT, S0, commit(ino, vec![extent], receipts(stripe, 3)))
}

fn unlink(world: &mut World, name: &'static str) {
    world.ok(&Cred::ROOT, S0, MutateOp::Unlink { parent: InodeId::ROOT, name: name.into() });
}

/// Returns a stripe that a removed file has used.
fn garbage_stripe(world: &mut World) -> StripeId {
    let stripe = allocate(world, 1)[0];
    commit_into(world, "removed", stripe).unwrap();
    unlink(world, "removed");
    stripe
}

fn stepped(world: &World, secs: i64) -> Timestamp {
    Timestamp { secs: world.now.secs + secs, nanos: 0 }
}

#[test]
fn clock_steps_neither_shorten_nor_extend_the_grace_period() {
    for step in [HOUR_SECS, -HOUR_SECS] {
        let mut world = World::new(1, 1);
        let stripe = garbage_stripe(&mut world);
        let mut sweep = GarbageSweep::default();
        let mut due = |now_ns| sweep.next_page(&world.hosts[0].shard, (now_ns, stepped(&world, step)), 10).unwrap();
        assert_eq!(due(5), []);
        assert_eq!(due(4 + GRACE_NS), []);
        assert_eq!(due(5 + GRACE_NS), [stripe]);
        assert_eq!(due(6 + GRACE_NS), [stripe], "it is listed until it is erased");
    }
}

#[test]
fn revived_stripe_gets_a_new_grace_period() {
    let mut world = World::new(1, 1);
    let stripe = garbage_stripe(&mut world);
    let mut sweep = GarbageSweep::default();
    let mut due = |world: &World, now_ns| sweep.next_page(&world.hosts[0].shard, (now_ns, world.now), 10).unwrap();
    assert_eq!(due(&world, 0), []);
    commit_into(&mut world, "second", stripe).unwrap();
    assert_eq!(world.hosts[0].shard.plan_erasure(&[stripe]).unwrap(), ErasurePlan { erasable: vec![], fence: None });
    unlink(&mut world, "second");
    assert_eq!(due(&world, GRACE_NS), []);
    assert_eq!(due(&world, 2 * GRACE_NS), [stripe]);
}

#[test]
fn sweep_reaches_every_page() {
    let mut world = World::new(1, 1);
    let stripes: Vec<StripeId> = (0..5).map(|_| garbage_stripe(&mut world)).collect();
    let mut sweep = GarbageSweep::default();
    let mut pass = |now_ns| {
        let pages = (0..3).map(|_| sweep.next_page(&world.hosts[0].shard, (now_ns, world.now), 2).unwrap());
        pages.flatten().collect::<Vec<_>>()
    };
    assert_eq!(pass(0), []);
    assert_eq!(pass(GRACE_NS), stripes);
}

#[test]
fn stripes_of_failed_writes_are_erasable_at_once() {
    let mut world = World::new(1, 1);
    let stripes = allocate(&mut world, 1);
    world.ok(&Cred::ROOT, S0, MutateOp::GiveUpStripes { stripes: stripes.clone(), settled: true });
    let shard = &world.hosts[0].shard;
    assert_eq!(GarbageSweep::default().next_page(shard, (0, world.now), 10).unwrap(), stripes);
    assert_eq!(shard.plan_erasure(&stripes).unwrap(), ErasurePlan { erasable: stripes, fence: None });
}

/// By the stepped clock the stripe's deadline is far away, although its chunks may be gone.
#[test]
fn erasable_stripe_is_not_revived_after_a_step_back() {
    let mut world = World::new(1, 1);
    let stripe = garbage_stripe(&mut world);
    world.submit(S0, Input::Slot { pg: stripe.pg(), index: 1, drive: DriveId(9), since: Epoch(5) });
    let plan = world.hosts[0].shard.plan_erasure(&[stripe]).unwrap();
    assert_eq!(plan.erasable, []);
    world.submit(S0, plan.fence.unwrap());
    let plan = world.hosts[0].shard.plan_erasure(&[stripe]).unwrap();
    assert_eq!(plan, ErasurePlan { erasable: vec![stripe], fence: None });
    world.now.secs -= HOUR_SECS;
    assert_eq!(commit_into(&mut world, "late", stripe), Err(MetaError::NotDurable { stripe, have: 0, need: 3 }));
    world.check();
    world.submit(S0, Input::Erased { stripes: plan.erasable });
    assert_eq!(world.hosts[0].shard.garbage(stepped(&world, 2 * HOUR_SECS), 10).unwrap(), []);
    world.check();
}

#[test]
fn garbage_of_an_ended_session_needs_no_fence() {
    let mut world = World::new(1, 1);
    let stripe = garbage_stripe(&mut world);
    world.submit(S0, host_mutation(FS, MutateOp::EndSession { session: SessionId(7) }));
    let plan = world.hosts[0].shard.plan_erasure(&[stripe]).unwrap();
    assert_eq!(plan, ErasurePlan { erasable: vec![stripe], fence: None });
}
