use std::collections::BTreeSet;

use forebay_env::{Batch, Durability, Kv};
use forebay_types::{HostId, ShardId};
use forebay_wire::raft::{Members, MembersChange, RaftBody, RaftMessage};
use proptest::prelude::*;

use super::world::World;
use crate::{ELECTION_TICKS, FIRST, Outcome, next_change};

fn hosts(ids: &[u32]) -> Vec<HostId> {
    ids.iter().copied().map(HostId).collect()
}

#[test]
fn the_preferred_host_leads_at_once() {
    let mut world = World::new(5, 0, 1);
    world.ticks(6);
    assert_eq!(world.leader(), Some(HostId(1)));
    assert_eq!(world.group(HostId(1)).raft_status().last, FIRST.index + 1, "its own empty entry");
}

#[test]
fn committed_entries_survive_two_of_five_failing() {
    let mut world = World::new(5, 0, 2);
    world.ticks(6);
    let leader = world.leader().unwrap();
    let (at, data) = world.propose(leader).unwrap();
    world.ticks(1);
    world.kill(leader);
    world.kill(HostId(2));
    world.until("another leader", |world| world.leader().is_some());
    let next = world.leader().unwrap();
    assert!(world.replicas[&next].applied.contains(&(at, data)));
    assert!(world.propose(next).is_some());
    world.settle();
}

#[test]
fn a_replica_from_an_old_copy_catches_up_by_log_or_snapshot() {
    for (log_kept, changes_leader) in [(u64::MAX, false), (2, false), (u64::MAX, true)] {
        let (mut world, host) = (World::new(3, 0, 4), HostId(3));
        world.log_kept = log_kept;
        world.ticks(6);
        let put_back = copy_store(&world, host);
        if changes_leader {
            world.hand_over(HostId(1), HostId(2));
            world.ticks(6);
        }
        for _ in 0..10 {
            world.propose(world.leader().unwrap()).unwrap();
            world.ticks(4);
        }
        put_back();
        world.restart(host);
        assert!(world.replicas[&host].applied.len() < 10);
        world.until("it has everything", |world| world.replicas[&host].applied == world.replicas[&HostId(1)].applied);
        world.settle();
    }
}

/// Copies a replica's store, and returns the function that puts the copy in its place.
fn copy_store(world: &World, host: HostId) -> impl FnOnce() + use<> {
    let kv = world.replicas[&host].kv.clone();
    let copy = kv.scan(b"", &[0xff], usize::MAX).unwrap();
    move || {
        let mut batch = Batch::default();
        kv.scan(b"", &[0xff], usize::MAX).unwrap().into_iter().for_each(|(key, _)| batch.delete(key));
        copy.into_iter().for_each(|(key, value)| batch.put(key, value));
        kv.write(batch, Durability::Flushed).unwrap();
    }
}

/// The two form a majority, and campaign before the only replica that has the entries.
#[test]
fn an_old_copy_and_a_lagging_replica_do_not_elect_each_other() {
    for (old, lagging, restarts) in [(1, 2, true), (2, 1, true), (1, 2, false), (2, 1, false)] {
        let (mut world, old, lagging, whole) = (World::new(3, 0, 4), HostId(old), HostId(lagging), HostId(3));
        world.ticks(6);
        world.hand_over(HostId(1), whole);
        world.ticks(6);
        let put_back = copy_store(&world, old);
        world.cut_off = BTreeSet::from([lagging]);
        for _ in 0..10 {
            world.propose(whole).unwrap();
            world.ticks(4);
        }
        assert_eq!(world.replicas[&whole].applied.len(), 10);
        put_back();
        [old, whole].into_iter().chain(restarts.then_some(lagging)).for_each(|host| world.restart(host));
        world.cut_off.clear();
        world.until("a leader", |world| world.leader().is_some());
        assert_eq!(world.leader(), Some(whole));
        world.until("all have everything", |world| world.replicas.values().all(|it| it.applied.len() == 10));
        world.settle();
    }
}

#[test]
fn partitioned_leader_stops_confirming_and_steps_down() {
    let mut world = World::new(3, 0, 3);
    world.ticks(6);
    world.cut_off = BTreeSet::from([HostId(1)]);
    world.until("the others elect", |world| world.leader().is_some_and(|leader| leader != HostId(1)));
    world.ticks(45);
    assert!(!world.group(HostId(1)).raft_status().leads);
    world.settle();
}

/// Sends `voter` a vote request from `candidate`, as in a leadership transfer, and returns whether the vote is granted.
/// Asserts that no reply is sent before the vote is stored.
fn ask_vote(world: &mut World, candidate: HostId, voter: HostId, term: u64) -> Option<bool> {
    let last = world.group(candidate).raft_status().last;
    let (commit, commit_term) = (last, FIRST.term + 1);
    let body = RaftBody::Vote { pre: false, index: last, log_term: commit_term, commit, commit_term, transfer: true };
    let replica = world.replicas.get_mut(&voter).unwrap();
    replica.group.step(RaftMessage { shard: ShardId(3), from: candidate, to: voter, term, body });
    let mut answer = None;
    while replica.group.has_ready() {
        let (mut batch, mut out) = (Batch::default(), Outcome::default());
        let flush = replica.group.collect(&mut batch, &mut out);
        let is_vote = |message: &RaftMessage| matches!(message.body, RaftBody::VoteReply { pre: false, .. });
        assert!(!out.messages.iter().any(is_vote), "a vote was sent before it was durable");
        let durability = if flush { Durability::Flushed } else { Durability::Buffered };
        replica.kv.write(batch, durability).unwrap();
        replica.group.persisted(&mut out);
        answer = out.messages.iter().rev().find_map(|message| match message.body {
            RaftBody::VoteReply { pre: false, reject, .. } if message.to == candidate => Some(!reject),
            _ => None,
        });
    }
    answer
}

#[test]
fn vote_survives_a_crash() {
    let mut world = World::new(3, 0, 8);
    world.ticks(6);
    let term = world.group(HostId(2)).raft_status().term + 1;
    assert_eq!(ask_vote(&mut world, HostId(3), HostId(2), term), Some(true));
    assert_eq!(ask_vote(&mut world, HostId(1), HostId(2), term), Some(false), "one vote a term");
    // Lose all unflushed writes.
    world.replicas[&HostId(2)].kv.crash(0);
    world.restart(HostId(2));
    (0..ELECTION_TICKS).for_each(|_| world.group(HostId(2)).tick(&mut |sides| sides - 1));
    assert_eq!(ask_vote(&mut world, HostId(1), HostId(2), term), Some(false), "the vote was given to another");
    assert_eq!(ask_vote(&mut world, HostId(3), HostId(2), term), Some(true), "and is still that one's");
}

#[test]
fn leadership_is_handed_over_on_request() {
    let mut world = World::new(3, 0, 4);
    world.ticks(6);
    world.hand_over(HostId(1), HostId(3));
    world.ticks(3);
    assert_eq!(world.leader(), Some(HostId(3)));
}

/// Campaigns are staggered, because a split vote costs another election timeout.
#[test]
fn next_voter_takes_over_promptly_after_leader_dies() {
    for seed in 0..50 {
        let mut world = World::new(5, 0, seed);
        world.ticks(6);
        for leader in [1, 2] {
            assert_eq!(world.leader(), Some(HostId(leader)), "seed {seed}");
            world.kill(HostId(leader));
            world.ticks(ELECTION_TICKS + 4);
        }
        assert_eq!(world.leader(), Some(HostId(3)), "seed {seed}");
    }
}

/// Starts a leadership transfer to a dead host. Returns the simulation and the leader's term.
fn handed_over_to_the_dead(seed: u64) -> (World, u64) {
    let mut world = World::new(3, 0, seed);
    world.ticks(6);
    world.kill(HostId(3));
    let term = world.group(HostId(1)).raft_status().term;
    world.hand_over(HostId(1), HostId(3));
    (world, term)
}

/// Voters need not wait for the leader lease to expire, because its holder has given it up.
#[test]
fn leader_is_reelected_early_after_failed_transfer() {
    let (mut world, term) = handed_over_to_the_dead(15);
    world.ticks(ELECTION_TICKS / 2 + 2);
    assert_eq!(world.leader(), Some(HostId(1)));
    assert!(world.group(HostId(1)).raft_status().term > term, "it leads in the term that it has given up");
    world.settle();
}

/// Otherwise a leader whose transfer target died would stay leader forever without confirming any read.
#[test]
fn failed_leadership_transfer_starts_a_new_term() {
    let (mut world, term) = handed_over_to_the_dead(14);
    let later =
        |world: &World| world.leader().is_some_and(|host| world.replicas[&host].group.raft_status().term > term);
    world.until("a leader of a later term", later);
    world.settle();
}

#[test]
fn lagging_replica_receives_a_snapshot() {
    let mut world = World::new(3, 0, 5);
    world.ticks(6);
    world.log_kept = 2;
    world.kill(HostId(3));
    for _ in 0..50 {
        world.propose(HostId(1)).unwrap();
        world.ticks(1);
    }
    assert!(world.group(HostId(1)).first() > FIRST.index + 20, "the log was cut");
    world.restart(HostId(3));
    world.until("it has everything", |world| world.replicas[&HostId(3)].applied.len() == 50);
    world.settle();
}

/// Otherwise the host would stay a learner until the next entry is proposed.
#[test]
fn learner_catches_up_in_an_idle_group() {
    let mut world = World::new(3, 1, 13);
    world.ticks(6);
    world.propose(HostId(1)).unwrap();
    world.ticks(6);
    world.group(HostId(1)).change_members(MembersChange::AddLearner(HostId(4))).unwrap();
    world.work(HostId(1));
    assert!(!world.group(HostId(1)).caught_up(HostId(4)), "it has nothing yet");
    world.ticks(10);
    assert!(world.group(HostId(1)).caught_up(HostId(4)));
    world.group(HostId(1)).change_members(MembersChange::AddVoter(HostId(4))).unwrap();
    world.work(HostId(1));
    world.settle();
}

/// Partitions host 4 for a long time, optionally removes it from the group meanwhile, then reconnects it.
fn returns_after_long(removed: bool) -> World {
    let mut world = World::new(4, 0, 11);
    world.ticks(6);
    world.cut_off = BTreeSet::from([HostId(4)]);
    world.ticks(100);
    let term = world.group(HostId(1)).raft_status().term;
    if removed {
        world.group(HostId(1)).change_members(MembersChange::Remove(HostId(4))).unwrap();
        world.work(HostId(1));
    }
    for _ in 0..300 {
        world.propose(HostId(1)).unwrap();
        world.tick();
    }
    world.cut_off.clear();
    for _ in 0..200 {
        world.tick();
        assert_eq!(world.leader(), Some(HostId(1)), "the group is not disrupted");
        assert_eq!(world.group(HostId(1)).raft_status().term, term);
    }
    world
}

#[test]
fn returning_host_does_not_disrupt_the_leader() {
    let world = returns_after_long(false);
    assert_eq!(world.replicas[&HostId(4)].applied.len(), 300);
}

#[test]
fn removed_host_does_not_disrupt_and_is_erased() {
    let mut world = returns_after_long(true);
    assert!(world.replicas[&HostId(4)].applied.is_empty(), "it was not notified");
    // Host 4 still considers itself a voter, but must get no votes even while the group has no leader.
    world.kill(HostId(1));
    world.until("another leader", |world| world.leader().is_some());
    assert!(world.leader().is_some_and(|leader| leader != HostId(4)));
    world.note_strangers();
    assert!(world.erase_stranger());
    // It can rejoin as a new replica.
    let leader = world.leader().unwrap();
    world.group(leader).change_members(MembersChange::AddLearner(HostId(4))).unwrap();
    world.work(leader);
    world.until("it has everything", |world| world.replicas[&HostId(4)].applied.len() == 300);
    world.restart(HostId(1));
    world.settle();
}

#[test]
fn stale_removal_notice_does_not_erase_a_replica() {
    let mut world = World::new(3, 1, 12);
    world.ticks(6);
    world.note_strangers();
    world.ticks(3);
    world.group(HostId(1)).change_members(MembersChange::AddLearner(HostId(4))).unwrap();
    world.work(HostId(1));
    for _ in 0..20 {
        world.propose(HostId(1)).unwrap();
        world.tick();
    }
    assert!(!world.erase_stranger(), "it has acknowledged entries since");
    world.settle();
}

/// Otherwise the leader would wait forever for the follower to fetch a snapshot that it does not need.
#[test]
fn up_to_date_replica_acknowledges_a_snapshot_request() {
    let mut world = World::new(3, 0, 7);
    world.ticks(6);
    world.propose(HostId(1)).unwrap();
    world.ticks(2);
    let raft_status = world.group(HostId(1)).raft_status();
    let body = RaftBody::FetchState { index: raft_status.last, log_term: raft_status.term };
    let (shard, term) = (ShardId(3), raft_status.term);
    let told = RaftMessage { shard, from: HostId(1), to: HostId(2), term, body };
    assert!(!world.group(HostId(2)).step(told), "nothing to fetch");
    let (mut batch, mut out) = (Batch::default(), Outcome::default());
    world.group(HostId(2)).collect(&mut batch, &mut out);
    world.group(HostId(2)).persisted(&mut out);
    let says = |message: &RaftMessage| match message.body {
        RaftBody::AppendReply { index, reject, .. } => index == raft_status.last && !reject,
        _ => false,
    };
    assert!(out.messages.iter().any(says), "{:?}", out.messages);
}

#[test]
fn hosts_come_and_go_one_at_a_time() {
    let mut world = World::new(3, 2, 6);
    world.ticks(6);
    let wanted = hosts(&[2, 4, 5]);
    for _ in 0..400 {
        let Some(leader) = world.leader() else {
            world.ticks(1);
            continue;
        };
        let group = world.group(leader);
        let members = group.raft_status().members;
        if members == (Members { voters: wanted.clone(), learners: Vec::new() }) {
            break;
        }
        match next_change(&members, &wanted, leader, &|host| group.caught_up(host)) {
            Some(change) => drop(group.change_members(change)),
            None => world.hand_over(leader, HostId(4)),
        }
        world.work(leader);
        world.propose(leader);
        world.ticks(1);
    }
    let leader = world.leader().expect("a leader");
    assert_eq!(BTreeSet::from_iter(world.group(leader).raft_status().members.voters), BTreeSet::from_iter(wanted));
    world.settle();
}

/// A heartbeat sent before the replica was erased refers to entries that no longer exist, and must not cause a panic.
#[test]
fn erased_replica_ignores_a_stale_heartbeat() {
    let (kv, shard, me) = (std::sync::Arc::new(forebay_env::MemoryKv::new()), ShardId(0), HostId(4));
    let open = |at, voters| {
        let members = Members { voters, learners: Vec::new() };
        crate::Group::open(kv.clone(), shard, me, at, &members, false).expect("store failed")
    };
    kv.write(crate::Group::<std::sync::Arc<forebay_env::MemoryKv>>::first_batch(shard), Durability::Flushed).unwrap();
    let mut batch = Batch::default();
    assert!(open(FIRST, hosts(&[4, 7])).forget(&mut batch, 9, 1_111).expect("store failed"));
    kv.write(batch, Durability::Flushed).unwrap();
    let mut group = open(forebay_types::LogPosition::default(), Vec::new());
    let body = RaftBody::Heartbeat { commit: 957, context: bytes::Bytes::new() };
    assert!(!group.step(RaftMessage { shard, from: HostId(7), to: me, term: 9, body }));
    assert_eq!(group.raft_status().leader, None);
}

/// The `raft` crate keeps members in a set. Storing them in that order would make the replicas' states differ.
#[test]
fn members_are_sorted() {
    let state = |voters: &[u64]| raft::prelude::ConfState { voters: voters.to_vec(), ..Default::default() };
    assert_eq!(crate::codec::members(&state(&[3, 1, 2])), crate::codec::members(&state(&[2, 3, 1])));
}

#[test]
fn members_change_in_an_order_that_keeps_votes() {
    let all = |_| true;
    let now = |voters: &[u32], learners: &[u32]| Members { voters: hosts(voters), learners: hosts(learners) };
    let step = |members: &Members, wanted: &[u32]| next_change(members, &hosts(wanted), HostId(1), &all);
    assert_eq!(step(&now(&[1, 2, 3], &[]), &[1, 2, 3]), None);
    assert_eq!(step(&now(&[1, 2, 3], &[]), &[1, 2, 4]), Some(MembersChange::AddLearner(HostId(4))));
    assert_eq!(step(&now(&[1, 2, 3], &[4]), &[1, 2, 4]), Some(MembersChange::AddVoter(HostId(4))));
    assert_eq!(step(&now(&[1, 2, 3, 4], &[]), &[1, 2, 4]), Some(MembersChange::Remove(HostId(3))));
    assert_eq!(step(&now(&[1, 2, 3], &[5]), &[1, 2, 3]), Some(MembersChange::Remove(HostId(5))));
    assert_eq!(step(&now(&[1, 2], &[]), &[2]), None, "the leader hands over first");
    let behind = next_change(&now(&[1, 2, 3], &[4]), &hosts(&[1, 2, 4]), HostId(1), &|_| false);
    assert_eq!(behind, None, "a learner far behind would cost a vote");
}

/// Runs random proposals, leadership transfers, crashes and partitions over a network that loses, duplicates and delays
/// messages. `World` checks that all replicas see the same committed history.
fn storm(seed: u64, count: u32, kept: u64) {
    let mut world = World::new(count, 0, seed);
    (world.trouble, world.crashes, world.log_kept) = (8, 25, kept);
    for round in 0..300 {
        world.tick();
        if let Some(leader) = world.leader() {
            for _ in 0..world.rng.roll(4) {
                world.propose(leader);
            }
            if world.rng.roll(60) == 0 {
                let to = HostId(1 + world.rng.roll(count));
                world.hand_over(leader, to);
            }
        }
        if round % 50 == 0 {
            let host = HostId(1 + world.rng.roll(count));
            world.cut_off = if world.rng.roll(2) == 0 { BTreeSet::from([host]) } else { BTreeSet::new() };
        }
    }
    world.settle();
}

/// Like `storm`, with membership changes made one at a time. With `erase`, a removed replica is erased some time after
/// the leader reports its removal.
fn members_storm(seed: u64, erase: bool) {
    let mut world = World::new(3, 2, seed);
    (world.trouble, world.crashes, world.log_kept) = (12, 60, 10);
    for _ in 0..300 {
        world.tick();
        let Some(leader) = world.leader() else { continue };
        world.propose(leader);
        if world.rng.roll(10) == 0 {
            world.note_strangers();
        }
        if world.rng.roll(10) == 0 && erase {
            world.erase_stranger();
        }
        let Some(leader) = world.leader() else { continue };
        if world.rng.roll(15) == 0 {
            let host = HostId(1 + world.rng.roll(5));
            let members = world.group(leader).raft_status().members;
            let change = match world.rng.roll(3) {
                0 if !members.voters.contains(&host) => MembersChange::AddLearner(host),
                1 if members.learners.contains(&host) && world.group(leader).caught_up(host) => {
                    MembersChange::AddVoter(host)
                }
                2 if host != leader && members.voters.len() > 2 => MembersChange::Remove(host),
                _ => continue,
            };
            let adds = matches!(change, MembersChange::AddLearner(_));
            if world.group(leader).change_members(change).is_ok() && adds {
                world.forget_words_of(host);
            }
            world.work(leader);
        }
    }
    world.settle();
}

/// Regression test: a leadership transfer voids earlier confirmations.
#[test]
fn seed_10358331898675422696() {
    storm(10_358_331_898_675_422_696, 5, 2);
}

/// Regression test: an erased replica that others still consider a member must not vote. It could elect a replica that
/// has missed committed entries, which would fork the history.
#[test]
fn seeds_that_voted_after_they_were_erased() {
    members_storm(6_456_782_286_137_438_801, true);
    members_storm(10_350_830_715_881_330_602, true);
}

/// Regression test: a replica that was erased and added again must not be promoted before it has its log back. It
/// cannot vote until then, so the group could lose its quorum when the leader dies.
#[test]
fn seed_8928873627913083427() {
    members_storm(8_928_873_627_913_083_427, true);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn replicas_agree_whatever_happens(seed in any::<u64>(), count in 1u32..=5, kept in 1u64..40) {
        storm(seed, count, kept);
    }

    #[test]
    fn members_may_change_in_a_storm(seed in any::<u64>()) {
        members_storm(seed, true);
    }
}

#[test]
fn the_last_of_two_voters_leads_again_after_losing_its_commit_index() {
    let (mut world, last, removed) = (World::new(2, 0, 1), HostId(1), HostId(2));
    world.ticks(6);
    world.group(last).change_members(forebay_wire::raft::MembersChange::Remove(removed)).unwrap();
    world.ticks(2);
    assert_eq!(world.group(last).raft_status().members.voters, [last]);
    world.kill(removed);
    world.replicas[&last].kv.crash(0);
    world.restart(last);
    assert_eq!(world.group(last).raft_status().members.voters, [last, removed]);
    world.until("it leads", |world| world.leader() == Some(last));
}

/// The other voter may still use an earlier membership, and be elected in that.
#[test]
fn a_removal_that_only_its_proposer_has_does_not_take_effect() {
    let (mut world, proposer, other) = (World::new(2, 0, 1), HostId(1), HostId(2));
    world.ticks(6);
    world.kill(other);
    world.group(proposer).change_members(forebay_wire::raft::MembersChange::Remove(other)).unwrap();
    world.ticks(2);
    world.restart(proposer);
    world.ticks(200);
    assert_eq!(world.group(proposer).raft_status().members.voters, [proposer, other]);
}
