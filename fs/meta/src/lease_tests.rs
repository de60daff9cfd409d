use std::collections::BTreeMap;

/// A later one each time.
fn attempt() -> u64 {
    static LAST: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);
    LAST.fetch_add(1, std::sync::atomic::Ordering::Relaxed) + 1
}

use forebay_types::{FsId, InodeId, LeaseMode, SessionId, ShardId, limits};
use proptest::prelude::*;

use super::*;

const A: SessionId = SessionId(1);
const B: SessionId = SessionId(2);
const SECOND: Nanos = 1_000_000_000;

fn inode(n: u64) -> Inode {
    (FsId(1), InodeId::new(ShardId(0), n))
}

fn good(n: u64) -> Claim {
    Claim { inode: inode(n), good: true, unchanged: false }
}

fn two() -> (LeaseTable, u64, u64) {
    let mut table = LeaseTable::default();
    let (a, b) = (table.introduce(A, attempt(), &[], 0).unwrap().0, table.introduce(B, attempt(), &[], 0).unwrap().0);
    (table, a, b)
}

/// The number of the session's last revocation.
fn last(table: &LeaseTable, session: SessionId) -> u64 {
    table.members[&session].told
}

#[test]
fn an_answer_to_an_old_revocation_takes_nothing_that_was_granted_since() {
    let (mut table, _, _) = two();
    let i = inode(1);
    assert_eq!(table.share(i, B, 0), Some(LeaseMode::Shared));
    table.changed(vec![i], Some(A), 0);
    table.give(B, i, None, 1);
    assert_eq!(table.share(i, B, 0), Some(LeaseMode::Shared));
    table.give(B, i, None, 1);
    assert_eq!(table.has(i, B), Some(LeaseMode::Shared));
}

#[test]
fn who_wants_no_leases_is_given_none() {
    let (mut table, _, _) = two();
    let (i, own) = (inode(1), SessionId(3));
    let number = table.introduce_without(own, attempt(), 0).unwrap();
    assert!(table.knows(own, number) && !table.wants_leases(own) && table.wants_leases(A));
    assert!(table.may_read(i, own, 0));
    assert_eq!((table.share(i, own, 0), table.share(i, A, 0)), (None, Some(LeaseMode::Shared)));
    assert_eq!(table.exclusive(inode(2), own, Wish::Must, 0), Exclusive::Refused);
    assert!(!table.made(inode(3), own, 0));
    // What it changes others still have to give up.
    assert!(table.changed(vec![i], Some(own), 0).is_some());
}

#[test]
fn a_change_is_told_once_others_have_given_up_what_they_believed() {
    let (mut table, _, b) = two();
    let i = inode(1);
    assert!(table.may_read(i, B, 0));
    assert_eq!(table.share(i, B, 0), Some(LeaseMode::Shared));
    assert!(table.claim(i, A, 0));
    let barrier = table.changed(vec![i], Some(A), 0).expect("B believes");
    table.unclaim(i);
    assert!(!table.settled(&barrier, 0));
    // Nor may a third be told.
    assert!(!table.may_read(i, SessionId(3), 0));
    let (told, revokes) = table.revokes(B, b).expect("B is known");
    assert_eq!((told, revokes.len(), revokes[0].keep), (1, 1, None));
    table.give(B, i, None, last(&table, B));
    assert!(table.settled(&barrier, 0));
    assert!(table.may_read(i, SessionId(3), 0));
    assert!(table.renew(B, b, 1, 0));
    assert_eq!(table.revokes(B, b), Some((1, vec![])));
}

/// Its kernel forgets no name of a directory while its own `rmdir` of it waits, which waited for the directory not to be delegated.
#[test]
fn who_is_held_up_in_forgetting_a_directory_does_not_wait_for_himself() {
    let (mut table, _, _) = two();
    let dir = inode(1);
    assert_eq!(table.exclusive(dir, A, Wish::IfFree, 0), Exclusive::Granted);
    assert!(!table.claim(dir, B, 0) && !table.claim_undelegated(dir, 0));
    table.give(A, dir, Some(LeaseMode::Shared), 1);
    assert!(table.claim(dir, B, 0) && table.claim_undelegated(dir, 0));
    assert_eq!(table.exclusive(dir, A, Wish::InTurn, 0), Exclusive::Refused);
    let change = table.changed(vec![dir], Some(B), 0).expect("A believes");
    assert!(!table.settled(&change, 0) && !table.may_read(dir, B, 0));
    table.give(A, dir, None, 1);
    assert!(table.settled(&change, 0));
}

#[test]
fn a_reader_makes_the_writer_write_back_and_both_share() {
    let (mut table, a, _) = two();
    let i = inode(1);
    assert_eq!(table.exclusive(i, A, Wish::IfFree, 0), Exclusive::Granted);
    assert!(!table.may_read(i, B, 0));
    assert_eq!(table.revokes(A, a).unwrap().1[0].keep, Some(LeaseMode::Shared));
    table.give(A, i, Some(LeaseMode::Shared), 1);
    assert!(table.may_read(i, B, 0));
    assert_eq!(table.share(i, B, 0), Some(LeaseMode::Shared));
    assert_eq!(table.has(i, A), Some(LeaseMode::Shared));
}

#[test]
fn a_mutation_of_another_waits_for_the_writer() {
    let (mut table, _, _) = two();
    let i = inode(1);
    assert_eq!(table.exclusive(i, A, Wish::Gladly, 0), Exclusive::Granted);
    assert!(!table.claim(i, B, 0));
    assert!(table.claim(i, A, 0), "its own go ahead");
    table.unclaim(i);
    table.give(A, i, None, last(&table, A));
    assert!(table.claim(i, B, 0));
    assert_eq!(table.exclusive(i, A, Wish::Must, 0), Exclusive::Wait, "not while the mutation is under way");
    table.unclaim(i);
    assert_eq!(table.exclusive(i, A, Wish::Must, 0), Exclusive::Granted);
}

#[test]
fn a_silent_session_holds_others_up_for_no_longer_than_its_lease() {
    let (mut table, a, _) = two();
    let i = inode(1);
    assert_eq!(table.exclusive(i, A, Wish::IfFree, 0), Exclusive::Granted);
    assert!(table.renew(A, a, 0, 2 * SECOND));
    let end = 2 * SECOND + limits::LEASE_MS * 1_000_000;
    assert!(!table.may_read(i, B, end - 1));
    assert!(table.expire(end - 1).is_empty());
    assert_eq!(table.expire(end), [A]);
    assert!(table.may_read(i, B, end));
    assert!(!table.knows(A, a), "it has to introduce itself");
    assert!(!table.renew(A, a, 0, end));
    assert_eq!(table.revokes(A, a), None);
}

#[test]
fn a_new_leader_waits_for_those_who_may_have_leases() {
    let mut table = LeaseTable::new(1, [A, B], 0);
    assert!(table.awaits(SECOND));
    let (a, _) = table.introduce(A, attempt(), &[good(1)], SECOND).unwrap();
    let (b, _) = table.introduce(B, attempt(), &[], SECOND).unwrap();
    assert!(table.renew(A, a, 0, SECOND) && table.awaits(SECOND));
    assert!(table.hears(B, b) && !table.awaits(SECOND));
    assert_eq!(table.has(inode(1), A), Some(LeaseMode::Exclusive));
    // Its answer may have been lost: it keeps what it has.
    assert_eq!(table.introduce(A, attempt(), &[good(1), good(3)], SECOND).unwrap().1, [inode(1)]);
    // Late claims of what others may have got since are not believed.
    table.introduce(B, attempt(), &[good(2)], SECOND);
    assert_eq!(table.has(inode(2), B), None);
    let silent = LeaseTable::new(1, [A], 0);
    assert!(!silent.awaits(limits::LEASE_MS * 1_000_000));
}

#[test]
fn a_lease_that_ran_out_is_had_again_where_nobody_else_was_at_the_file() {
    let late = |unchanged| Claim { good: false, unchanged, ..good(1) };
    let mut table = LeaseTable::new(1, [], 0);
    assert_eq!(table.introduce(A, attempt(), &[late(true)], 0).unwrap().1, [inode(1)]);
    assert_eq!(table.introduce(A, attempt(), &[late(false)], 0).unwrap().1, [inode(1)], "it has it already");
    assert_eq!(table.introduce(B, attempt(), &[late(true)], 0).unwrap().1, []);
    let mut table = LeaseTable::new(1, [], 0);
    assert_eq!(table.introduce(A, attempt(), &[late(false)], 0).unwrap().1, []);
    // Another may have it, and say so yet.
    let mut table = LeaseTable::new(1, [A, B], 0);
    assert_eq!(table.introduce(A, attempt(), &[late(true)], 0), None);
    let (b, kept) = table.introduce(B, attempt(), &[good(1)], 0).unwrap();
    assert_eq!(kept, [inode(1)]);
    assert_eq!(table.introduce(A, attempt(), &[late(true)], 0), None, "what B has said may be old");
    assert!(table.hears(B, b));
    assert_eq!(table.introduce(A, attempt(), &[late(true)], 0).unwrap().1, []);
}

#[test]
fn an_inode_in_dispute_is_not_leased_for_a_while() {
    let (mut table, _, _) = two();
    let i = inode(1);
    for round in 0..2 {
        let now = round * SECOND / 10;
        assert_eq!(table.share(i, B, now), Some(LeaseMode::Shared));
        table.changed(vec![i], Some(A), now);
        table.give(B, i, None, last(&table, B));
    }
    assert_eq!(table.share(i, B, SECOND / 2), None);
    assert_eq!(table.exclusive(i, A, Wish::Gladly, SECOND / 2), Exclusive::Refused);
    assert_eq!(table.exclusive(i, A, Wish::Must, SECOND / 2), Exclusive::Granted);
    table.give(A, i, None, 0);
    assert_eq!(table.share(i, B, 2 * SECOND), Some(LeaseMode::Shared));
    table.give(B, i, None, 0);
    table.expire(60 * SECOND);
    assert!(table.inodes.is_empty(), "what was in dispute long ago is forgotten");
}

#[test]
fn a_directory_in_dispute_may_be_believed_for_a_part_of_the_time_it_was_left_alone() {
    let (mut table, _, _) = two();
    let i = inode(1);
    assert_eq!(table.moment(i, B, 0), None, "it can be leased");
    for now in [0, SECOND / 10] {
        table.share(i, B, now).unwrap();
        table.changed(vec![i], Some(A), now);
        assert_eq!((table.share(i, A, now), table.moment(i, A, now)), (None, None), "it is being given back");
        table.give(B, i, None, last(&table, B));
    }
    let changed = SECOND / 10;
    assert_eq!(table.moment(i, B, changed + SECOND / 100), None, "it changes all the time");
    let now = changed + SECOND / 2;
    assert_eq!((table.share(i, B, now), table.moment(i, B, now)), (None, Some(SECOND / 32)));
    let end = now + SECOND / 32;
    // Also the author, who may have been told as well, is told when it is over.
    let barrier = table.changed(vec![i], Some(B), now + 1).expect("somebody believes");
    assert!(!table.settled(&barrier, end - 1) && !table.may_read(i, A, end - 1) && !table.may_read(i, B, end - 1));
    assert_eq!((table.next_end(now), table.moment(i, A, end - 1)), (Some(end), None));
    assert!(table.settled(&barrier, end) && table.may_read(i, A, end));
    assert_eq!((table.next_end(end), table.changed(vec![i], Some(B), end)), (None, None));
    // It ends with the dispute: after that there are leases again.
    let cool = changed + SECOND;
    assert_eq!(table.moment(i, B, cool - SECOND / 500), Some(SECOND / 500));
    assert_eq!((table.moment(i, B, cool), table.share(i, B, cool)), (None, Some(LeaseMode::Shared)));
}

#[test]
fn a_directory_that_a_few_take_from_each_other_is_not_in_dispute_while_much_is_done_in_it() {
    let (mut table, _, _) = two();
    let i = inode(1);
    let mut now = 0;
    // Whether one gets it at last that the other one has.
    let mut takes = |table: &mut LeaseTable, session, other, names| {
        now += SECOND / 10;
        table.note_work(i, names);
        match table.exclusive(i, session, Wish::InTurn, now) {
            Exclusive::Wait => {
                table.give(other, i, None, last(table, other));
                table.exclusive(i, session, Wish::InTurn, now) == Exclusive::Granted
            }
            had => had == Exclusive::Granted,
        }
    };
    assert!(takes(&mut table, A, B, 0));
    for _ in 0..10 {
        assert!(takes(&mut table, B, A, 20) && takes(&mut table, A, B, 16));
    }
    // What was left over pays for some.
    let more = (0..10).take_while(|_| takes(&mut table, B, A, 1) && takes(&mut table, A, B, 1)).count();
    assert!((1..5).contains(&more), "{more}");
}

#[test]
fn too_many_who_take_a_directory_from_each_other_are_in_dispute() {
    let (mut table, _, _) = two();
    let i = inode(1);
    let sessions: Vec<SessionId> = (10..17).map(SessionId).collect();
    for session in &sessions {
        table.introduce(*session, attempt(), &[], 0).unwrap();
    }
    assert_eq!(table.exclusive(i, sessions[0], Wish::Gladly, 0), Exclusive::Granted);
    let had = sessions.windows(2).take_while(|pair| {
        table.note_work(i, 1000);
        if table.exclusive(i, pair[1], Wish::InTurn, 1) == Exclusive::Wait {
            table.give(pair[0], i, None, last(&table, pair[0]));
        }
        table.exclusive(i, pair[1], Wish::InTurn, 1) == Exclusive::Granted
    });
    assert_eq!(had.count(), 5);
}

#[derive(Clone, Debug)]
enum Step {
    Read(u64, u64),
    Change(u64, u64),
    Exclusive(u64, u64, bool),
    WriteBehind(u64, u64),
    Poll(u64),
    Sleep(u64),
    Nap(u64),
    Failover,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let (session, inode) = (1..4_u64, 1..3_u64);
    let step = prop_oneof![
        4 => (session.clone(), inode.clone()).prop_map(|(s, i)| Step::Read(s, i)),
        3 => (session.clone(), inode.clone()).prop_map(|(s, i)| Step::Change(s, i)),
        2 => (session.clone(), inode.clone(), any::<bool>()).prop_map(|(s, i, must)| Step::Exclusive(s, i, must)),
        2 => (session.clone(), inode).prop_map(|(s, i)| Step::WriteBehind(s, i)),
        4 => session.prop_map(Step::Poll),
        1 => (0..6_u64).prop_map(Step::Sleep),
        2 => (1..400_u64).prop_map(Step::Nap),
        1 => Just(Step::Failover),
    ];
    proptest::collection::vec(step, 1..80)
}

/// A client as the protocol wants it to be.
#[derive(Default)]
struct Client {
    number: u64,
    seen: u64,
    good_until: Nanos,
    believes: BTreeMap<Inode, (LeaseMode, u64)>,
    /// Until when, without a lease.
    moments: BTreeMap<Inode, (Nanos, u64)>,
    /// Written behind: how much is to be added to the stored value.
    dirty: BTreeMap<Inode, u64>,
}

#[derive(Default)]
struct World {
    table: LeaseTable,
    now: Nanos,
    term: u64,
    clients: BTreeMap<SessionId, Client>,
    stored: BTreeMap<Inode, u64>,
    /// What has been answered to somebody: the least that everybody must see.
    told: BTreeMap<Inode, u64>,
    barriers: Vec<(Barrier, Inode, u64)>,
}

/// A client's share of a lease: less than the server's, for clocks that run apart.
const CLIENT_LEASE: Nanos = limits::LEASE_MS * 900_000;

impl World {
    fn valid(&self, session: SessionId) -> bool {
        self.clients.get(&session).is_some_and(|client| self.now < client.good_until)
    }

    /// Makes sure that the client is known; gives up what it has where it was not.
    fn introduced(&mut self, session: SessionId) -> bool {
        let valid = self.valid(session);
        let client = self.clients.entry(session).or_default();
        if client.number == 0 || !self.table.knows(session, client.number) {
            client.believes.retain(|_, (mode, _)| *mode == LeaseMode::Exclusive);
            client.moments.clear();
            let stored = &self.stored;
            let claim = |(inode, (_, value)): (&Inode, &(LeaseMode, u64))| Claim {
                inode: *inode,
                good: valid,
                unchanged: stored.get(inode).copied().unwrap_or(0) == *value,
            };
            let exclusive: Vec<Claim> = client.believes.iter().map(claim).collect();
            let Some((number, _)) = self.table.introduce(session, attempt(), &exclusive, self.now) else {
                return false;
            };
            client.number = number;
            assert!(self.table.hears(session, number));
            client.believes.retain(|inode, _| self.table.has(*inode, session) == Some(LeaseMode::Exclusive));
            client.dirty.retain(|inode, _| client.believes.contains_key(inode));
            client.seen = 0;
            client.good_until = self.now + CLIENT_LEASE;
        }
        true
    }

    fn change(&mut self, session: SessionId, inode: Inode, by: u64) -> bool {
        if !self.table.claim(inode, session, self.now) {
            return false;
        }
        let value = self.stored.entry(inode).or_default();
        *value += by;
        let value = *value;
        let barrier = self.table.changed(vec![inode], Some(session), self.now);
        self.table.unclaim(inode);
        match barrier {
            Some(barrier) => self.barriers.push((barrier, inode, value)),
            None => self.tell(inode, value),
        }
        let mode = self.table.has(inode, session);
        let client = self.clients.get_mut(&session).unwrap();
        match mode {
            Some(mode) => client.believes.insert(inode, (mode, value)),
            None => client.believes.remove(&inode),
        };
        true
    }

    fn tell(&mut self, inode: Inode, value: u64) {
        let told = self.told.entry(inode).or_default();
        *told = value.max(*told);
    }

    fn write_back(&mut self, session: SessionId, inode: Inode) {
        if let Some(by) = self.clients.get_mut(&session).unwrap().dirty.remove(&inode) {
            assert!(self.change(session, inode, by), "who writes behind is not held up");
        }
    }

    fn poll(&mut self, session: SessionId) {
        if !self.introduced(session) {
            return;
        }
        let (number, seen) = (self.clients[&session].number, self.clients[&session].seen);
        assert!(self.table.renew(session, number, seen, self.now), "introduced");
        let (told, revokes) = self.table.revokes(session, number).expect("introduced");
        for revoke in revokes {
            let inode = (revoke.fs, revoke.ino);
            self.write_back(session, inode);
            let client = self.clients.get_mut(&session).unwrap();
            let keep = match (revoke.keep, client.believes.get_mut(&inode)) {
                (Some(_), Some((mode, _))) => {
                    *mode = LeaseMode::Shared;
                    Some(LeaseMode::Shared)
                }
                _ => {
                    client.believes.remove(&inode);
                    None
                }
            };
            self.table.give(session, inode, keep, revoke.number);
        }
        let client = self.clients.get_mut(&session).unwrap();
        client.seen = told;
        client.good_until = self.now + CLIENT_LEASE;
    }

    fn step(&mut self, step: &Step) {
        let active = |step: &Step| match step {
            Step::Read(s, _) | Step::Change(s, _) | Step::Exclusive(s, ..) | Step::WriteBehind(s, _) => {
                Some(SessionId(*s))
            }
            _ => None,
        };
        if let Some(session) = active(step)
            && (!self.introduced(session) || self.table.awaits(self.now))
        {
            return;
        }
        match *step {
            Step::Read(s, i) => {
                let (session, inode) = (SessionId(s), inode(i));
                if self.table.may_read(inode, session, self.now) {
                    let value = self.stored.get(&inode).copied().unwrap_or(0);
                    let own = self.clients[&session].dirty.get(&inode).copied().unwrap_or(0);
                    // Who is about to give up what it believes may be told already: the change has not ended.
                    if !self.table.is_giving(inode, session) {
                        self.tell(inode, value);
                    }
                    if let Some(mode) = self.table.share(inode, session, self.now) {
                        self.clients.get_mut(&session).unwrap().believes.insert(inode, (mode, value));
                    } else if let Some(moment) = self.table.moment(inode, session, self.now) {
                        let until = self.now + moment / 10 * 9;
                        self.clients.get_mut(&session).unwrap().moments.insert(inode, (until, value));
                    }
                    assert!(
                        own == 0
                            || self.table.has(inode, session) == Some(LeaseMode::Exclusive)
                            || !self.valid(session)
                            || self.table.is_giving(inode, session)
                    );
                }
            }
            Step::Change(s, i) => {
                let (session, inode) = (SessionId(s), inode(i));
                self.write_back(session, inode);
                self.change(session, inode, 1);
            }
            Step::Exclusive(s, i, must) => {
                let wish = if must { Wish::Must } else { Wish::Gladly };
                let (session, inode) = (SessionId(s), inode(i));
                if self.table.exclusive(inode, session, wish, self.now) == Exclusive::Granted {
                    let value = self.stored.get(&inode).copied().unwrap_or(0);
                    let client = self.clients.get_mut(&session).unwrap();
                    client.believes.insert(inode, (LeaseMode::Exclusive, value));
                }
            }
            Step::WriteBehind(s, i) => {
                let (session, inode) = (SessionId(s), inode(i));
                let valid = self.valid(session);
                let client = self.clients.get_mut(&session).unwrap();
                if valid && matches!(client.believes.get(&inode), Some((LeaseMode::Exclusive, _))) {
                    *client.dirty.entry(inode).or_default() += 1;
                }
            }
            Step::Poll(s) => self.poll(SessionId(s)),
            Step::Sleep(seconds) => {
                self.now += seconds * SECOND;
                self.table.expire(self.now);
            }
            Step::Nap(millis) => self.now += millis * 1_000_000,
            Step::Failover => {
                let sessions: Vec<SessionId> = self.clients.keys().copied().collect();
                // Whoever waits for an answer asks again; what was to be told is stored, and told once all are heard.
                self.term += 1;
                let table = LeaseTable::new(self.term, sessions, self.now);
                self.table = table;
                self.barriers.clear();
            }
        }
        let settled: Vec<(Inode, u64)> = self
            .barriers
            .extract_if(.., |(barrier, ..)| self.table.settled(barrier, self.now))
            .map(|(_, i, v)| (i, v))
            .collect();
        settled.into_iter().for_each(|(inode, value)| self.tell(inode, value));
    }

    fn check(&self) {
        for (session, client) in &self.clients {
            if !self.valid(*session) {
                continue;
            }
            for (inode, (_, value)) in client.moments.iter().filter(|(_, (until, _))| self.now < *until) {
                let told = self.told.get(inode).copied().unwrap_or(0);
                assert!(*value >= told, "{session} believes {value} of {inode:?} for a moment, {told} has been told");
            }
            for (inode, (mode, value)) in &client.believes {
                let told = self.told.get(inode).copied().unwrap_or(0);
                assert!(*value >= told, "{session} believes {value} of {inode:?}, {told} has been told");
                if *mode == LeaseMode::Exclusive {
                    let others = self.clients.iter().filter(|(other, _)| *other != session && self.valid(**other));
                    for (other, client) in others {
                        assert!(
                            !client.believes.contains_key(inode),
                            "{session} writes behind {inode:?}, {other} believes"
                        );
                    }
                }
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, ..ProptestConfig::default() })]

    /// Whatever the order of things, nobody believes less than anybody was told, and nobody writes behind what another
    /// believes; and when every session polls, or falls silent, nothing is waited for any more.
    #[test]
    fn beliefs_are_true_and_every_wait_ends(steps in steps()) {
        let mut world = World::default();
        for step in &steps {
            world.step(step);
            world.check();
        }
        // Whoever has to wait for others to be heard does so for a lease's time at most.
        world.step(&Step::Sleep(limits::LEASE_MS / 1000));
        for _ in 0..3 {
            for session in 1..4 {
                world.step(&Step::Poll(session));
                world.check();
            }
        }
        prop_assert!(world.barriers.is_empty());
        for n in 1..3 {
            prop_assert!(world.table.may_read(inode(n), SessionId(9), world.now)
                || world.table.inodes[&inode(n)].holders.values().any(|h| h.mode == LeaseMode::Exclusive));
        }
        world.step(&Step::Sleep(100));
        world.step(&Step::Sleep(100));
        prop_assert!(world.table.is_empty());
        prop_assert!(world.table.inodes.is_empty());
    }
}

/// Found by the simulator: what a session had given back before was taken for what it had been asked for since, and its log was refused.
#[test]
fn a_late_word_that_a_lease_is_shared_takes_nothing_of_one_granted_since() {
    let (mut table, _, _) = two();
    let i = inode(1);
    let exclusive = |table: &mut LeaseTable| assert_eq!(table.exclusive(i, A, Wish::Must, 0), Exclusive::Granted);
    exclusive(&mut table);
    assert!(!table.may_read(i, B, 0));
    let first = last(&table, A);
    table.give(A, i, Some(LeaseMode::Shared), first);
    exclusive(&mut table);
    table.changed(vec![i], Some(B), 0).expect("A believes");
    table.give(A, i, Some(LeaseMode::Shared), first);
    assert!(table.writes_behind(i, A));
    table.give(A, i, None, last(&table, A));
    // One that was asked for twice is shared when the first is answered.
    exclusive(&mut table);
    assert!(!table.may_read(i, B, 0));
    let first = last(&table, A);
    table.changed(vec![i], Some(B), 0).expect("A believes");
    table.give(A, i, Some(LeaseMode::Shared), first);
    assert!(!table.writes_behind(i, A) && table.holds(i, A));
}

/// The session may never hear the answer to its introduction, and tell another leader that its lease is good.
#[test]
fn an_introduction_takes_nothing_away_that_was_only_asked_for() {
    let (mut table, _, _) = two();
    let i = inode(1);
    assert_eq!(table.exclusive(i, A, Wish::Must, 0), Exclusive::Granted);
    let barrier = table.changed(vec![i], Some(B), 0).expect("A believes");
    let (number, kept) = table.introduce(A, attempt(), &[good(1)], 0).unwrap();
    assert_eq!(kept, [i]);
    assert!(!table.may_read(i, B, 0), "A may still believe it");
    assert!(!table.settled(&barrier, 0));
    let (told, revokes) = table.revokes(A, number).unwrap();
    assert_eq!((told, revokes.len()), (1, 1), "asked for again");
    table.give(A, i, None, told);
    assert!(table.may_read(i, B, 0));
    assert!(table.settled(&barrier, 0));
}

#[test]
fn an_introduction_that_comes_late_changes_nothing() {
    let mut table = LeaseTable::default();
    let (first, second) = (attempt(), attempt());
    let (number, _) = table.introduce(A, second, &[], 0).unwrap();
    assert_eq!(table.introduce(A, first, &[], 0), None);
    assert_eq!(table.introduce(A, second, &[], 0), None, "sent twice");
    assert!(table.knows(A, number));
    let (next, _) = table.introduce(A, attempt(), &[], 0).unwrap();
    assert!(table.knows(A, next) && !table.knows(A, number));
}

/// Found by the simulator (seed 31281): what a session had said long ago came to a new leader, which did not wait for it any more, and
/// let others at what it had got since.
#[test]
fn an_old_introduction_does_not_speak_for_a_session() {
    let mut table = LeaseTable::new(1, [A, B], 0);
    table.introduce(A, attempt(), &[good(1)], 0).expect("it is the first");
    let (b, kept) = table.introduce(B, attempt(), &[good(1)], 0).unwrap();
    assert_eq!(kept, [inode(1)], "what is old takes nothing away");
    assert!(table.hears(B, b) && table.awaits(0), "A does not know of its number");
    let (a, kept) = table.introduce(A, attempt(), &[good(2)], 0).unwrap();
    assert_eq!(kept, [inode(2)]);
    assert!(table.hears(A, a) && !table.awaits(0));
    assert_eq!((table.has(inode(1), A), table.has(inode(1), B)), (None, Some(LeaseMode::Exclusive)));
}

/// Found by the simulator (seed 11096): a client went on in a directory that it had made, of which it was given no lease, and what it did
/// there was refused.
#[test]
fn who_has_made_something_has_a_lease_of_it_and_is_asked_for_it_where_there_are_too_many() {
    let (table, a, _) = two();
    let mut table = table.of_at_most(1);
    assert!(table.made(inode(1), A, 0));
    assert_eq!(table.revokes(A, a), Some((0, vec![])));
    assert_eq!(table.exclusive(inode(2), A, Wish::IfFree, 0), Exclusive::Refused, "there are too many");
    assert!(table.made(inode(2), A, 0) && table.writes_behind(inode(2), A));
    let (told, revokes) = table.revokes(A, a).unwrap();
    assert_eq!(revokes.iter().map(|revoke| (revoke.ino, revoke.keep)).collect::<Vec<_>>(), [(inode(2).1, None)]);
    assert!(!table.may_read(inode(2), B, 0), "A has not told yet what it did there");
    assert!(!table.made(inode(2), A, 0), "an answer that comes again gives nothing back");
    table.give(A, inode(2), None, told);
    assert!(table.may_read(inode(2), B, 0) && table.share(inode(2), B, 0).is_none());
    assert!(!table.is_empty());
}

/// A client that had too many leases gave some back unasked, which could take those that it had been granted anew.
#[test]
fn a_lease_that_is_offered_stays_until_it_is_asked_for_and_given() {
    let (mut table, a, _) = two();
    for round in 1..=3 {
        assert_eq!(table.exclusive(inode(1), A, Wish::Gladly, 0), Exclusive::Granted, "there is no dispute");
        // The network may bring an offer twice.
        (0..2).for_each(|_| table.offered(A, inode(1), 0));
        assert!(table.writes_behind(inode(1), A) && !table.is_true(inode(1), B, 0));
        assert_eq!(last(&table, A), round);
        table.give(A, inode(1), None, round);
        assert!(table.is_empty());
    }
    table.offered(A, inode(2), 0);
    let asked = *table.revokes(A, a).unwrap().1.last().unwrap();
    assert_eq!((asked.ino, asked.keep), (inode(2).1, None), "it may believe what it has no lease of here");
    assert_eq!(table.exclusive(inode(2), A, Wish::Gladly, 0), Exclusive::Granted);
    table.give(A, inode(2), None, asked.number);
    assert!(table.writes_behind(inode(2), A), "that was granted since");
}
