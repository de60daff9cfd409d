use std::collections::BTreeMap;

/// Returns a higher attempt number on each call.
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
    Claim { inode: inode(n), good: true, unchanged: false, ranges: false }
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
fn stale_release_does_not_drop_a_newer_lease() {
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
fn session_without_leases_is_granted_none() {
    let (mut table, _, _) = two();
    let (i, own) = (inode(1), SessionId(3));
    let number = table.register_without_leases(own, attempt(), 0).unwrap();
    assert!(table.knows(own, number) && !table.wants_leases(own) && table.wants_leases(A));
    assert!(table.may_read(i, own, 0));
    assert_eq!((table.share(i, own, 0), table.share(i, A, 0)), (None, Some(LeaseMode::Shared)));
    assert_eq!(table.exclusive(inode(2), own, LeasePriority::Required, 0), Exclusive::Refused);
    assert!(!table.made(inode(3), own, 0));
    // Its changes still revoke other sessions' leases.
    assert!(table.changed(vec![i], Some(own), 0).is_some());
}

#[test]
fn change_is_revealed_only_after_leases_are_released() {
    let (mut table, _, b) = two();
    let i = inode(1);
    assert!(table.may_read(i, B, 0));
    assert_eq!(table.share(i, B, 0), Some(LeaseMode::Shared));
    assert!(table.claim(i, A, 0));
    let barrier = table.changed(vec![i], Some(A), 0).expect("B holds a lease");
    table.unclaim(i);
    assert!(!table.settled(&barrier, 0));
    // A third session may not read the change either.
    assert!(!table.may_read(i, SessionId(3), 0));
    let (told, revokes) = table.revokes(B, b).expect("B is registered");
    assert_eq!((told, revokes.len(), revokes[0].keep), (1, 1, None));
    table.give(B, i, None, last(&table, B));
    assert!(table.settled(&barrier, 0));
    assert!(table.may_read(i, SessionId(3), 0));
    assert!(table.renew(B, b, 1, 0));
    assert_eq!(table.revokes(B, b), Some((1, vec![])));
}

/// A client's kernel cannot invalidate a directory's entries while the client's own `rmdir` of it is pending, and that
/// `rmdir` waits for the delegation to end.
#[test]
fn held_up_release_does_not_deadlock_its_own_session() {
    let (mut table, _, _) = two();
    let dir = inode(1);
    assert_eq!(table.exclusive(dir, A, LeasePriority::IfFree, 0), Exclusive::Granted);
    assert!(!table.claim(dir, B, 0) && !table.claim_undelegated(dir, 0));
    table.give(A, dir, Some(LeaseMode::Shared), 1);
    assert!(table.claim(dir, B, 0) && table.claim_undelegated(dir, 0));
    assert_eq!(table.exclusive(dir, A, LeasePriority::TimeSliced, 0), Exclusive::Refused);
    let change = table.changed(vec![dir], Some(B), 0).expect("A holds a lease");
    assert!(!table.settled(&change, 0) && !table.may_read(dir, B, 0));
    table.give(A, dir, None, 1);
    assert!(table.settled(&change, 0));
}

#[test]
fn read_downgrades_an_exclusive_lease_to_shared() {
    let (mut table, a, _) = two();
    let i = inode(1);
    assert_eq!(table.exclusive(i, A, LeasePriority::IfFree, 0), Exclusive::Granted);
    assert!(!table.may_read(i, B, 0));
    assert_eq!(table.revokes(A, a).unwrap().1[0].keep, Some(LeaseMode::Shared));
    table.give(A, i, Some(LeaseMode::Shared), 1);
    assert!(table.may_read(i, B, 0));
    assert_eq!(table.share(i, B, 0), Some(LeaseMode::Shared));
    assert_eq!(table.has(i, A), Some(LeaseMode::Shared));
}

#[test]
fn mutation_waits_for_another_sessions_exclusive_lease() {
    let (mut table, _, _) = two();
    let i = inode(1);
    assert_eq!(table.exclusive(i, A, LeasePriority::UnlessContended, 0), Exclusive::Granted);
    assert!(!table.claim(i, B, 0));
    assert!(table.claim(i, A, 0), "its own go ahead");
    table.unclaim(i);
    table.give(A, i, None, last(&table, A));
    assert!(table.claim(i, B, 0));
    assert_eq!(
        table.exclusive(i, A, LeasePriority::Required, 0),
        Exclusive::Wait,
        "not while the mutation is in flight"
    );
    table.unclaim(i);
    assert_eq!(table.exclusive(i, A, LeasePriority::Required, 0), Exclusive::Granted);
}

#[test]
fn silent_session_blocks_others_only_until_expiry() {
    let (mut table, a, _) = two();
    let i = inode(1);
    assert_eq!(table.exclusive(i, A, LeasePriority::IfFree, 0), Exclusive::Granted);
    assert!(table.renew(A, a, 0, 2 * SECOND));
    let end = 2 * SECOND + limits::LEASE_MS * 1_000_000;
    assert!(!table.may_read(i, B, end - 1));
    assert!(table.expire(end - 1).is_empty());
    assert_eq!(table.expire(end), [A]);
    assert!(table.may_read(i, B, end));
    assert!(!table.knows(A, a), "it must register first");
    assert!(!table.renew(A, a, 0, end));
    assert_eq!(table.revokes(A, a), None);
}

#[test]
fn new_leader_waits_for_possible_lease_holders() {
    let mut table = LeaseTable::new(1, [A, B], 0);
    assert!(table.awaits(SECOND));
    let (a, _) = table.introduce(A, attempt(), &[good(1)], SECOND).unwrap();
    let (b, _) = table.introduce(B, attempt(), &[], SECOND).unwrap();
    assert!(table.renew(A, a, 0, SECOND) && table.awaits(SECOND));
    assert!(table.confirm_registration(B, b) && !table.awaits(SECOND));
    assert_eq!(table.has(inode(1), A), Some(LeaseMode::Exclusive));
    // The reply may have been lost, so the session keeps what it holds.
    assert_eq!(table.introduce(A, attempt(), &[good(1), good(3)], SECOND).unwrap().1, [inode(1)]);
    // A late claim is rejected, because another session may have held the lease since.
    table.introduce(B, attempt(), &[good(2)], SECOND);
    assert_eq!(table.has(inode(2), B), None);
    let silent = LeaseTable::new(1, [A], 0);
    assert!(!silent.awaits(limits::LEASE_MS * 1_000_000));
}

#[test]
fn expired_lease_is_reclaimed_if_the_file_is_unchanged() {
    let late = |unchanged| Claim { good: false, unchanged, ..good(1) };
    let mut table = LeaseTable::new(1, [], 0);
    assert_eq!(table.introduce(A, attempt(), &[late(true)], 0).unwrap().1, [inode(1)]);
    assert_eq!(table.introduce(A, attempt(), &[late(false)], 0).unwrap().1, [inode(1)], "it has it already");
    assert_eq!(table.introduce(B, attempt(), &[late(true)], 0).unwrap().1, []);
    let mut table = LeaseTable::new(1, [], 0);
    assert_eq!(table.introduce(A, attempt(), &[late(false)], 0).unwrap().1, []);
    // Another session may hold the lease and not have registered yet.
    let mut table = LeaseTable::new(1, [A, B], 0);
    assert_eq!(table.introduce(A, attempt(), &[late(true)], 0), None);
    let (b, kept) = table.introduce(B, attempt(), &[good(1)], 0).unwrap();
    assert_eq!(kept, [inode(1)]);
    assert_eq!(table.introduce(A, attempt(), &[late(true)], 0), None, "B's message may be stale");
    assert!(table.confirm_registration(B, b));
    assert_eq!(table.introduce(A, attempt(), &[late(true)], 0).unwrap().1, []);
}

#[test]
fn contended_inode_is_not_leased_for_a_while() {
    let (mut table, _, _) = two();
    let i = inode(1);
    for round in 0..2 {
        let now = round * SECOND / 10;
        assert_eq!(table.share(i, B, now), Some(LeaseMode::Shared));
        table.changed(vec![i], Some(A), now);
        table.give(B, i, None, last(&table, B));
    }
    assert_eq!(table.share(i, B, SECOND / 2), None);
    assert_eq!(table.exclusive(i, A, LeasePriority::UnlessContended, SECOND / 2), Exclusive::Refused);
    assert_eq!(table.exclusive(i, A, LeasePriority::Required, SECOND / 2), Exclusive::Granted);
    table.give(A, i, None, 0);
    assert_eq!(table.share(i, B, 2 * SECOND), Some(LeaseMode::Shared));
    table.give(B, i, None, 0);
    table.expire(60 * SECOND);
    assert!(table.inodes.is_empty(), "old contention is forgotten");
}

#[test]
fn contended_directory_ttl_is_a_fraction_of_its_idle_time() {
    let (mut table, _, _) = two();
    let i = inode(1);
    assert_eq!(table.short_ttl(i, B, 0), None, "it can be leased");
    for now in [0, SECOND / 10] {
        table.share(i, B, now).unwrap();
        table.changed(vec![i], Some(A), now);
        assert_eq!((table.share(i, A, now), table.short_ttl(i, A, now)), (None, None), "it is being revoked");
        table.give(B, i, None, last(&table, B));
    }
    let changed = SECOND / 10;
    assert_eq!(table.short_ttl(i, B, changed + SECOND / 100), None, "it changes all the time");
    let now = changed + SECOND / 2;
    assert_eq!((table.share(i, B, now), table.short_ttl(i, B, now)), (None, Some(SECOND / 32)));
    let end = now + SECOND / 32;
    // The originator waits for the TTL to expire too, since it may hold one itself.
    let barrier = table.changed(vec![i], Some(B), now + 1).expect("a session still caches it");
    assert!(!table.settled(&barrier, end - 1) && !table.may_read(i, A, end - 1) && !table.may_read(i, B, end - 1));
    assert_eq!((table.next_end(now), table.short_ttl(i, A, end - 1)), (Some(end), None));
    assert!(table.settled(&barrier, end) && table.may_read(i, A, end));
    assert_eq!((table.next_end(end), table.changed(vec![i], Some(B), end)), (None, None));
    // TTLs end with the cool-down; after that, leases are granted again.
    let cool = changed + SECOND;
    assert_eq!(table.short_ttl(i, B, cool - SECOND / 500), Some(SECOND / 500));
    assert_eq!((table.short_ttl(i, B, cool), table.share(i, B, cool)), (None, Some(LeaseMode::Shared)));
}

#[test]
fn busy_time_slices_do_not_make_a_directory_contended() {
    let (mut table, _, _) = two();
    let i = inode(1);
    let mut now = 0;
    // Whether `session` eventually gets the delegation that `other` holds.
    let mut takes = |table: &mut LeaseTable, session, other, names| {
        now += SECOND / 10;
        table.note_work(i, names);
        match table.exclusive(i, session, LeasePriority::TimeSliced, now) {
            Exclusive::Wait => {
                table.give(other, i, None, last(table, other));
                table.exclusive(i, session, LeasePriority::TimeSliced, now) == Exclusive::Granted
            }
            had => had == Exclusive::Granted,
        }
    };
    assert!(takes(&mut table, A, B, 0));
    for _ in 0..10 {
        assert!(takes(&mut table, B, A, 20) && takes(&mut table, A, B, 16));
    }
    // The remaining credit pays for a few more handovers.
    let more = (0..10).take_while(|_| takes(&mut table, B, A, 1) && takes(&mut table, A, B, 1)).count();
    assert!((1..5).contains(&more), "{more}");
}

#[test]
fn too_many_time_slicing_sessions_make_a_directory_contended() {
    let (mut table, _, _) = two();
    let i = inode(1);
    let sessions: Vec<SessionId> = (10..17).map(SessionId).collect();
    for session in &sessions {
        table.introduce(*session, attempt(), &[], 0).unwrap();
    }
    assert_eq!(table.exclusive(i, sessions[0], LeasePriority::UnlessContended, 0), Exclusive::Granted);
    let had = sessions.windows(2).take_while(|pair| {
        table.note_work(i, 1000);
        if table.exclusive(i, pair[1], LeasePriority::TimeSliced, 1) == Exclusive::Wait {
            table.give(pair[0], i, None, last(&table, pair[0]));
        }
        table.exclusive(i, pair[1], LeasePriority::TimeSliced, 1) == Exclusive::Granted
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

/// A model client that follows the protocol.
#[derive(Default)]
struct Client {
    number: u64,
    seen: u64,
    good_until: Nanos,
    cached: BTreeMap<Inode, (LeaseMode, u64)>,
    /// Values cached under a short TTL, with its expiry.
    short_ttl: BTreeMap<Inode, (Nanos, u64)>,
    /// Buffered writes: the amount to add to the stored value.
    dirty: BTreeMap<Inode, u64>,
}

#[derive(Default)]
struct World {
    table: LeaseTable,
    now: Nanos,
    term: u64,
    clients: BTreeMap<SessionId, Client>,
    stored: BTreeMap<Inode, u64>,
    /// The highest value returned to any client. No client may see a lower one.
    told: BTreeMap<Inode, u64>,
    barriers: Vec<(Barrier, Inode, u64)>,
}

/// The lease time by the client's clock. It is shorter than the leader's, to allow for clock drift.
const CLIENT_LEASE: Nanos = limits::LEASE_MS * 900_000;

impl World {
    fn valid(&self, session: SessionId) -> bool {
        self.clients.get(&session).is_some_and(|client| self.now < client.good_until)
    }

    /// Registers the client if needed, dropping the leases that it cannot reclaim. Returns false if it must retry.
    fn introduced(&mut self, session: SessionId) -> bool {
        let valid = self.valid(session);
        let client = self.clients.entry(session).or_default();
        if client.number == 0 || !self.table.knows(session, client.number) {
            client.cached.retain(|_, (mode, _)| *mode == LeaseMode::Exclusive);
            client.short_ttl.clear();
            let stored = &self.stored;
            let claim = |(inode, (_, value)): (&Inode, &(LeaseMode, u64))| Claim {
                ranges: false,
                inode: *inode,
                good: valid,
                unchanged: stored.get(inode).copied().unwrap_or(0) == *value,
            };
            let exclusive: Vec<Claim> = client.cached.iter().map(claim).collect();
            let Some((number, _)) = self.table.introduce(session, attempt(), &exclusive, self.now) else {
                return false;
            };
            client.number = number;
            assert!(self.table.confirm_registration(session, number));
            client.cached.retain(|inode, _| self.table.has(*inode, session) == Some(LeaseMode::Exclusive));
            client.dirty.retain(|inode, _| client.cached.contains_key(inode));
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
            Some(mode) => client.cached.insert(inode, (mode, value)),
            None => client.cached.remove(&inode),
        };
        true
    }

    fn tell(&mut self, inode: Inode, value: u64) {
        let told = self.told.entry(inode).or_default();
        *told = value.max(*told);
    }

    fn write_back(&mut self, session: SessionId, inode: Inode) {
        if let Some(by) = self.clients.get_mut(&session).unwrap().dirty.remove(&inode) {
            assert!(self.change(session, inode, by), "the exclusive holder is not blocked");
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
            let keep = match (revoke.keep, client.cached.get_mut(&inode)) {
                (Some(_), Some((mode, _))) => {
                    *mode = LeaseMode::Shared;
                    Some(LeaseMode::Shared)
                }
                _ => {
                    client.cached.remove(&inode);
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
                    // A session whose lease is being revoked may see the new value early; the change is not complete
                    // yet.
                    if !self.table.is_being_revoked(inode, session) {
                        self.tell(inode, value);
                    }
                    if let Some(mode) = self.table.share(inode, session, self.now) {
                        self.clients.get_mut(&session).unwrap().cached.insert(inode, (mode, value));
                    } else if let Some(short_ttl) = self.table.short_ttl(inode, session, self.now) {
                        let until = self.now + short_ttl / 10 * 9;
                        self.clients.get_mut(&session).unwrap().short_ttl.insert(inode, (until, value));
                    }
                    assert!(
                        own == 0
                            || self.table.has(inode, session) == Some(LeaseMode::Exclusive)
                            || !self.valid(session)
                            || self.table.is_being_revoked(inode, session)
                    );
                }
            }
            Step::Change(s, i) => {
                let (session, inode) = (SessionId(s), inode(i));
                self.write_back(session, inode);
                self.change(session, inode, 1);
            }
            Step::Exclusive(s, i, must) => {
                let priority = if must { LeasePriority::Required } else { LeasePriority::UnlessContended };
                let (session, inode) = (SessionId(s), inode(i));
                if self.table.exclusive(inode, session, priority, self.now) == Exclusive::Granted {
                    let value = self.stored.get(&inode).copied().unwrap_or(0);
                    let client = self.clients.get_mut(&session).unwrap();
                    client.cached.insert(inode, (LeaseMode::Exclusive, value));
                }
            }
            Step::WriteBehind(s, i) => {
                let (session, inode) = (SessionId(s), inode(i));
                let valid = self.valid(session);
                let client = self.clients.get_mut(&session).unwrap();
                if valid && matches!(client.cached.get(&inode), Some((LeaseMode::Exclusive, _))) {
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
                // Waiting clients retry. Their changes are stored, and become visible once all sessions have
                // registered.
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
            for (inode, (_, value)) in client.short_ttl.iter().filter(|(_, (until, _))| self.now < *until) {
                let told = self.told.get(inode).copied().unwrap_or(0);
                assert!(*value >= told, "{session} caches {value} of {inode:?} under a TTL, {told} was returned");
            }
            for (inode, (mode, value)) in &client.cached {
                let told = self.told.get(inode).copied().unwrap_or(0);
                assert!(*value >= told, "{session} caches {value} of {inode:?}, {told} was returned");
                if *mode == LeaseMode::Exclusive {
                    let others = self.clients.iter().filter(|(other, _)| *other != session && self.valid(**other));
                    for (other, client) in others {
                        assert!(
                            !client.cached.contains_key(inode),
                            "{session} holds {inode:?} exclusively, {other} caches it"
                        );
                    }
                }
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, ..ProptestConfig::default() })]

    /// In any order of steps, no client caches a value older than one already returned, and no client buffers writes to
    /// an inode that another caches. Once every session has polled or expired, nothing is left waiting.
    #[test]
    fn caches_are_coherent_and_every_wait_ends(steps in steps()) {
        let mut world = World::default();
        for step in &steps {
            world.step(step);
            world.check();
        }
        // The wait for other sessions to register lasts at most one lease time.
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

/// Mistaking an old downgrade for the response to a newer revocation would make the shard refuse the session's log.
#[test]
fn stale_downgrade_does_not_affect_a_newer_lease() {
    let (mut table, _, _) = two();
    let i = inode(1);
    let exclusive =
        |table: &mut LeaseTable| assert_eq!(table.exclusive(i, A, LeasePriority::Required, 0), Exclusive::Granted);
    exclusive(&mut table);
    assert!(!table.may_read(i, B, 0));
    let first = last(&table, A);
    table.give(A, i, Some(LeaseMode::Shared), first);
    exclusive(&mut table);
    table.changed(vec![i], Some(B), 0).expect("A holds a lease");
    table.give(A, i, Some(LeaseMode::Shared), first);
    assert!(table.writes_behind(i, A));
    table.give(A, i, None, last(&table, A));
    // After two revocations, the response to the first downgrades the lease to shared.
    exclusive(&mut table);
    assert!(!table.may_read(i, B, 0));
    let first = last(&table, A);
    table.changed(vec![i], Some(B), 0).expect("A holds a lease");
    table.give(A, i, Some(LeaseMode::Shared), first);
    assert!(!table.writes_behind(i, A) && table.holds(i, A));
}

/// The session may never get the reply to its registration, and may report the lease as valid to another leader.
#[test]
fn registration_keeps_a_lease_that_is_being_revoked() {
    let (mut table, _, _) = two();
    let i = inode(1);
    assert_eq!(table.exclusive(i, A, LeasePriority::Required, 0), Exclusive::Granted);
    let barrier = table.changed(vec![i], Some(B), 0).expect("A holds a lease");
    let (number, kept) = table.introduce(A, attempt(), &[good(1)], 0).unwrap();
    assert_eq!(kept, [i]);
    assert!(!table.may_read(i, B, 0), "A may still cache it");
    assert!(!table.settled(&barrier, 0));
    let (told, revokes) = table.revokes(A, number).unwrap();
    assert_eq!((told, revokes.len()), (1, 1), "revoked again");
    table.give(A, i, None, told);
    assert!(table.may_read(i, B, 0));
    assert!(table.settled(&barrier, 0));
}

#[test]
fn stale_registration_changes_nothing() {
    let mut table = LeaseTable::default();
    let (first, second) = (attempt(), attempt());
    let (number, _) = table.introduce(A, second, &[], 0).unwrap();
    assert_eq!(table.introduce(A, first, &[], 0), None);
    assert_eq!(table.introduce(A, second, &[], 0), None, "sent twice");
    assert!(table.knows(A, number));
    let (next, _) = table.introduce(A, attempt(), &[], 0).unwrap();
    assert!(table.knows(A, next) && !table.knows(A, number));
}

/// A delayed registration must not end a new leader's wait for the session, or others could access inodes that it has
/// leased since.
#[test]
fn delayed_registration_does_not_end_the_wait_for_a_session() {
    let mut table = LeaseTable::new(1, [A, B], 0);
    table.introduce(A, attempt(), &[good(1)], 0).expect("it is the first");
    let (b, kept) = table.introduce(B, attempt(), &[good(1)], 0).unwrap();
    assert_eq!(kept, [inode(1)], "a stale message releases nothing");
    assert!(table.confirm_registration(B, b) && table.awaits(0), "A does not know of its number");
    let (a, kept) = table.introduce(A, attempt(), &[good(2)], 0).unwrap();
    assert_eq!(kept, [inode(2)]);
    assert!(table.confirm_registration(A, a) && !table.awaits(0));
    assert_eq!((table.has(inode(1), A), table.has(inode(1), B)), (None, Some(LeaseMode::Exclusive)));
}

/// A client keeps working in a directory that it created. Without a lease on it, those operations would be refused.
#[test]
fn creator_is_leased_then_revoked_when_the_table_is_full() {
    let (table, a, _) = two();
    let mut table = table.with_limit(1);
    assert!(table.made(inode(1), A, 0));
    assert_eq!(table.revokes(A, a), Some((0, vec![])));
    assert_eq!(table.exclusive(inode(2), A, LeasePriority::IfFree, 0), Exclusive::Refused, "there are too many");
    assert!(table.made(inode(2), A, 0) && table.writes_behind(inode(2), A));
    let (told, revokes) = table.revokes(A, a).unwrap();
    assert_eq!(revokes.iter().map(|revoke| (revoke.ino, revoke.keep)).collect::<Vec<_>>(), [(inode(2).1, None)]);
    assert!(!table.may_read(inode(2), B, 0), "A has not flushed its changes yet");
    assert!(!table.made(inode(2), A, 0), "a duplicate reply releases nothing");
    table.give(A, inode(2), None, told);
    assert!(table.may_read(inode(2), B, 0) && table.share(inode(2), B, 0).is_none());
    assert!(!table.is_empty());
}

/// An unrequested release could cancel a lease granted since, so a client only offers its leases.
#[test]
fn offered_lease_stays_until_revoked_and_released() {
    let (mut table, a, _) = two();
    for round in 1..=3 {
        assert_eq!(
            table.exclusive(inode(1), A, LeasePriority::UnlessContended, 0),
            Exclusive::Granted,
            "it is not contended"
        );
        // The network may deliver an offer twice.
        (0..2).for_each(|_| table.offered(A, inode(1), 0));
        assert!(table.writes_behind(inode(1), A) && !table.is_current(inode(1), B, 0));
        assert_eq!(last(&table, A), round);
        table.give(A, inode(1), None, round);
        assert!(table.is_empty());
    }
    table.offered(A, inode(2), 0);
    let asked = *table.revokes(A, a).unwrap().1.last().unwrap();
    assert_eq!((asked.ino, asked.keep), (inode(2).1, None), "it may cache inodes without a lease from this leader");
    assert_eq!(table.exclusive(inode(2), A, LeasePriority::UnlessContended, 0), Exclusive::Granted);
    table.give(A, inode(2), None, asked.number);
    assert!(table.writes_behind(inode(2), A), "that was granted since");
}
