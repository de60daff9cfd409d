use forebay_types::{LockMode, LockSet, ShardId};
use proptest::prelude::*;

use super::*;

const FS: FsId = FsId(1);
const CLIENTS: u64 = 3;
const FILES: u64 = 2;
const OWNERS: u64 = 3;
const ALL: u64 = u64::MAX;

fn ino(n: u64) -> InodeId {
    InodeId::new(ShardId(0), n + 1)
}

fn lock(client: u64, owner: u64, (first, last): (u64, u64), mode: LockMode) -> FileLock {
    let (session, kind) = (SessionId(client), LockKind::Posix);
    FileLock { session, kind, owner, handle: owner * 10, first, last, mode, pid: owner as u32 }
}

fn exclusive(client: u64) -> FileLock {
    lock(client, 1, (0, ALL), LockMode::Exclusive)
}

fn by(client: u64, op: u64) -> LockCaller {
    LockCaller { fs: FS, session: SessionId(client), op, answered_below: op }
}

fn awake(_: SessionId) -> bool {
    false
}

fn call(session_locks: &mut SessionLocks, caller: LockCaller, call: LockCall) -> LockReply {
    session_locks.call(&caller, &call, 0, &awake).reply
}

/// Makes a call, first applying the log entry that it requires, if any.
fn recorded(
    session_locks: &mut SessionLocks,
    (caller, call): (LockCaller, &LockCall),
    now: Nanos,
    is_silent: &dyn Fn(SessionId) -> bool,
) -> LockOutcome {
    let outcome = session_locks.call(&caller, call, now, is_silent);
    let Some(first) = outcome.first else { return outcome };
    assert_eq!(
        (outcome.reply, outcome.gone_on, outcome.displaced),
        (LockReply::Error(MetaError::Busy), vec![], vec![])
    );
    session_locks.applied(&first);
    let outcome = session_locks.call(&caller, call, now, is_silent);
    assert_eq!(outcome.first, None, "it is on record");
    outcome
}

fn waits(lock: FileLock, wait: u64) -> LockCall {
    LockCall::Wait { ino: ino(0), lock, wait, overtakes: false, wait_ms: 0 }
}

fn unlock(lock: FileLock) -> LockCall {
    LockCall::Unlock { ino: ino(0), span: lock.span() }
}

#[test]
fn late_duplicate_acquires_nothing() {
    let mut session_locks = SessionLocks::default();
    let take = LockCall::Try { ino: ino(0), lock: exclusive(1) };
    assert_eq!(call(&mut session_locks, by(1, 1), take.clone()), LockReply::Held);
    assert_eq!(
        call(&mut session_locks, LockCaller { answered_below: 1, ..by(1, 2) }, unlock(exclusive(1))),
        LockReply::Done
    );
    assert_eq!(call(&mut session_locks, by(1, 1), take.clone()), LockReply::Held, "as it was answered before");
    assert!(session_locks.is_empty());
    call(&mut session_locks, by(1, 3), unlock(exclusive(1)));
    call(&mut session_locks, by(1, 2), take);
    assert!(session_locks.is_empty());
}

#[test]
fn waiter_keeps_its_place_between_polls() {
    let mut session_locks = SessionLocks::default();
    assert_eq!(call(&mut session_locks, by(1, 1), waits(exclusive(1), 1)), LockReply::Held);
    assert_eq!(call(&mut session_locks, by(2, 1), waits(exclusive(2), 1)), LockReply::Waits);
    assert_eq!(call(&mut session_locks, by(3, 1), waits(exclusive(3), 1)), LockReply::Waits);
    assert_eq!(call(&mut session_locks, by(2, 2), waits(exclusive(2), 1)), LockReply::Waits);
    let outcome = session_locks.call(&by(1, 2), &unlock(exclusive(1)), 0, &awake);
    assert_eq!(outcome.gone_on, [(SessionId(2), 1)]);
    // The reply is lost and the call is retried.
    assert_eq!(call(&mut session_locks, by(2, 2), waits(exclusive(2), 1)), LockReply::Held);
    assert_eq!(call(&mut session_locks, by(2, 2), waits(exclusive(2), 1)), LockReply::Held);
    assert_eq!(call(&mut session_locks, by(3, 2), waits(exclusive(3), 1)), LockReply::Waits);
}

#[test]
fn cancel_restores_earlier_locks_even_after_a_grant() {
    let mut session_locks = SessionLocks::default();
    let shared = |client| lock(client, 1, (0, 9), LockMode::Shared);
    for client in [1, 2] {
        assert_eq!(call(&mut session_locks, by(client, 1), waits(shared(client), 1)), LockReply::Held);
    }
    for grant_unblocked in [false, true] {
        let op = if grant_unblocked { 4 } else { 2 };
        assert_eq!(call(&mut session_locks, by(1, op), waits(exclusive(1), op)), LockReply::Waits);
        if grant_unblocked {
            assert_eq!(session_locks.call(&by(2, 2), &unlock(shared(2)), 0, &awake).gone_on, [(SessionId(1), op)]);
        }
        let before = vec![shared(1)];
        let withdraw = LockCall::Withdraw { ino: ino(0), lock: exclusive(1), wait: op, asked: op, before };
        assert_eq!(call(&mut session_locks, by(1, op + 1), withdraw), LockReply::Done);
    }
    let over_it = |first, last| LockCall::Test { ino: ino(0), lock: lock(3, 1, (first, last), LockMode::Exclusive) };
    assert_eq!(call(&mut session_locks, by(3, 1), over_it(0, 0)), LockReply::InTheWay(Some(shared(1))));
    assert_eq!(call(&mut session_locks, by(3, 1), over_it(10, ALL)), LockReply::InTheWay(None));
}

/// Otherwise the owner would keep a weaker lock that its session does not know about.
#[test]
fn cancel_restores_nothing_if_the_earlier_lock_was_lost() {
    let mut session_locks = SessionLocks::default();
    let shared = |client| LockCall::Try { ino: ino(0), lock: lock(client, 1, (0, ALL), LockMode::Shared) };
    assert_eq!(call(&mut session_locks, by(2, 1), shared(2)), LockReply::Held);
    let before = vec![exclusive(1)];
    let withdraw = LockCall::Withdraw { ino: ino(0), lock: exclusive(1), wait: 2, asked: 3, before };
    assert_eq!(call(&mut session_locks, by(1, 4), withdraw), LockReply::Refused(LockRefusal::Conflict));
    call(&mut session_locks, by(2, 2), unlock(exclusive(2)));
    assert!(session_locks.is_empty());
}

/// If the request to convert a `flock` never arrives, the old lock must not be held forever.
#[test]
fn cancel_of_an_undelivered_conversion_releases_the_flock() {
    let mut session_locks = SessionLocks::default();
    let flock = |client, mode| FileLock { kind: LockKind::Flock, mode, ..exclusive(client) };
    let take = |lock| LockCall::Try { ino: ino(0), lock };
    assert_eq!(call(&mut session_locks, by(1, 1), take(flock(1, LockMode::Shared))), LockReply::Held);
    let lock = flock(1, LockMode::Exclusive);
    let withdraw = LockCall::Withdraw { ino: ino(0), lock, wait: 2, asked: 3, before: Vec::new() };
    assert_eq!(call(&mut session_locks, LockCaller { answered_below: 3, ..by(1, 4) }, withdraw), LockReply::Done);
    assert_eq!(call(&mut session_locks, by(2, 1), take(flock(2, LockMode::Exclusive))), LockReply::Held);
    // The request has no effect when it finally arrives.
    let late = LockCall::Wait { ino: ino(0), lock, wait: 2, overtakes: false, wait_ms: 0 };
    assert_eq!(call(&mut session_locks, LockCaller { answered_below: 3, ..by(1, 3) }, late), LockReply::Done);
}

#[test]
fn silent_session_loses_only_the_locks_that_others_want() {
    let mut session_locks = SessionLocks::default();
    let here = |lock| LockCall::Try { ino: ino(0), lock };
    assert_eq!(call(&mut session_locks, by(1, 1), here(exclusive(1))), LockReply::Held);
    let there = LockCall::Try { ino: ino(1), lock: exclusive(1) };
    assert_eq!(call(&mut session_locks, by(1, 2), there), LockReply::Held);
    let silent = |session| session == SessionId(1);
    let outcome = recorded(&mut session_locks, (by(2, 1), &here(exclusive(2))), 0, &silent);
    assert_eq!((outcome.reply, outcome.displaced), (LockReply::Held, vec![SessionId(1)]));
    // The lock is lost although it is free again, because another session has held it.
    call(&mut session_locks, by(2, 2), unlock(exclusive(2)));
    let claims = [(ino(0), exclusive(1)), (ino(1), exclusive(1))];
    assert_eq!(session_locks.introduce(FS, SessionId(1), &claims).lost, [(ino(0), exclusive(1))]);
    // That reply may be lost, so the session registers again.
    assert_eq!(session_locks.introduce(FS, SessionId(1), &claims).lost, [(ino(0), exclusive(1))]);
    assert_eq!(session_locks.introduce(FS, SessionId(1), &claims[1..]).lost, []);
    let test = LockCall::Test { ino: ino(1), lock: exclusive(2) };
    assert_eq!(call(&mut session_locks, by(2, 3), test), LockReply::InTheWay(Some(exclusive(1))));
}

#[test]
fn lost_locks_are_reported_until_acknowledged() {
    let mut session_locks = SessionLocks::default();
    let take = |client| LockCall::Try { ino: ino(0), lock: exclusive(client) };
    assert_eq!(call(&mut session_locks, by(1, 1), take(1)), LockReply::Held);
    let taken = recorded(&mut session_locks, (by(2, 1), &take(2)), 0, &|session| session == SessionId(1));
    assert_eq!((taken.reply, taken.displaced), (LockReply::Held, vec![SessionId(1)]));
    call(&mut session_locks, by(2, 2), unlock(exclusive(2)));
    let held = [(ino(0), exclusive(1))];
    for _ in 0..2 {
        assert_eq!(session_locks.introduce(FS, SessionId(1), &held).lost, held, "the answer before may be lost");
    }
    assert_eq!(call(&mut session_locks, by(1, 2), take(1)), LockReply::Held);
    assert_eq!(session_locks.introduce(FS, SessionId(1), &held).lost, [], "it was notified and locked again");
}

#[test]
fn waiter_that_stops_polling_loses_its_place() {
    let mut session_locks = SessionLocks::default();
    assert_eq!(call(&mut session_locks, by(1, 1), waits(exclusive(1), 1)), LockReply::Held);
    assert_eq!(call(&mut session_locks, by(2, 1), waits(exclusive(2), 1)), LockReply::Waits);
    let shared = lock(3, 1, (0, ALL), LockMode::Shared);
    assert_eq!(session_locks.call(&by(3, 1), &waits(shared, 1), SILENT_NS, &awake).reply, LockReply::Waits);
    session_locks.expire(SILENT_NS, &awake);
    let outcome = session_locks.call(&by(1, 2), &unlock(exclusive(1)), SILENT_NS, &awake);
    assert_eq!(outcome.gone_on, [(SessionId(3), 1)]);
}

/// A model client: its view of what its applications hold and wait for.
#[derive(Default)]
struct Client {
    held: BTreeMap<u64, LockSet>,
    /// By wait id: the file, the lock, and the number of the last call.
    waits: BTreeMap<u64, (u64, FileLock, u64)>,
    op: u64,
    silent: bool,
    /// It must register before any other call.
    unknown: bool,
}

#[derive(Clone, Debug)]
enum Step {
    Lock { client: u64, file: u64, lock: FileLock, wait: bool },
    Unlock { client: u64, file: u64, lock: FileLock },
    Close { client: u64, file: u64, owner: u64 },
    Poll(u64, usize),
    Withdraw(u64, usize),
    Silence(u64),
    Return(u64),
    Expire,
    Failover(u64),
    Repeat(usize),
}

struct World {
    session_locks: SessionLocks,
    clients: BTreeMap<u64, Client>,
    calls: Vec<(LockCaller, LockCall)>,
    /// The lost-locks marks in the shard's log.
    log: BTreeMap<SessionId, LostLockMark>,
    /// Locks that other clients held while their owner was silent: client, file, lock.
    taken: Vec<(u64, u64, FileLock)>,
}

impl World {
    fn new() -> Self {
        let clients = (1..=CLIENTS).map(|n| (n, Client::default())).collect();
        Self {
            session_locks: SessionLocks::default(),
            clients,
            calls: Vec::new(),
            log: BTreeMap::new(),
            taken: Vec::new(),
        }
    }

    fn put_into_log(&mut self, input: Option<Input>) {
        match &input {
            Some(Input::DisplaceFrom { sessions, number, files }) => {
                sessions.iter().for_each(|of| self.log.entry(*of).or_default().widen(*number, files));
            }
            Some(Input::Heard { session, number }) => {
                if self.log.get(session).is_some_and(|mark| mark.number == *number) {
                    self.log.remove(session);
                }
            }
            _ => return assert_eq!(input, None),
        }
        input.iter().for_each(|input| self.session_locks.applied(input));
    }

    fn call(&mut self, caller: &LockCaller, call: &LockCall) -> LockReply {
        let silent = self.is_silent();
        let mut outcome = self.session_locks.call(caller, call, 0, &silent);
        self.put_into_log(outcome.then.take());
        if outcome.first.is_some() {
            self.put_into_log(outcome.first.take());
            outcome = self.session_locks.call(caller, call, 0, &silent);
            assert_eq!(outcome.first, None, "it is on record");
        }
        self.must_return(&outcome.displaced);
        outcome.reply
    }

    fn is_silent(&self) -> impl Fn(SessionId) -> bool + use<> {
        let silent: BTreeSet<u64> = self.clients.iter().filter(|(_, c)| c.silent).map(|(n, _)| *n).collect();
        move |session| silent.contains(&session.0)
    }

    fn ask(&mut self, client: u64, call: LockCall) -> (u64, LockReply) {
        let from = self.clients.get_mut(&client).unwrap();
        assert!(!from.silent && !from.unknown);
        from.op += 1;
        let caller = by(client, from.op);
        self.calls.push((caller, call.clone()));
        (caller.op, self.call(&caller, &call))
    }

    fn must_return(&mut self, displaced: &[SessionId]) {
        for session in displaced {
            let client = self.clients.get_mut(&session.0).unwrap();
            assert!(client.silent);
            client.unknown = true;
        }
    }

    fn introduce(&mut self, n: u64) {
        let client = self.clients.get_mut(&n).unwrap();
        client.unknown = false;
        let locks: Vec<(InodeId, FileLock)> =
            client.held.iter().flat_map(|(file, set)| set.iter().map(|lock| (ino(*file), *lock))).collect();
        let introduced = self.session_locks.introduce(FS, SessionId(n), &locks);
        for (of, lock) in introduced.lost {
            let (_, set) = client.held.iter_mut().find(|(file, _)| ino(**file) == of).unwrap();
            set.clear(&lock.span());
        }
        let has = |(of, file, taken): &(u64, u64, FileLock)| {
            *of == n && client.held.get(file).is_some_and(|set| !set.within(&taken.span()).is_empty())
        };
        assert!(!self.taken.iter().any(has), "client {n} was not notified that it lost its lock");
        self.taken.retain(|(of, ..)| *of != n);
        let then = self.session_locks.confirm_registration(SessionId(n));
        self.put_into_log(then);
        self.calls.retain(|(caller, _)| caller.session != SessionId(n));
    }

    /// Applications are single-threaded, so an owner that waits does nothing else.
    fn is_free(&self, client: u64, owner: u64) -> bool {
        let client = &self.clients[&client];
        !client.silent && !client.unknown && client.waits.values().all(|(_, lock, _)| lock.owner != owner)
    }

    fn note(&mut self, client: u64, file: u64, wait: Option<(u64, u64)>, lock: FileLock, reply: &LockReply) {
        let client = self.clients.get_mut(&client).unwrap();
        if let Some((name, _)) = wait {
            client.waits.remove(&name);
        }
        match (reply, wait) {
            (LockReply::Held, _) => client.held.entry(file).or_default().hold(lock),
            (LockReply::Waits, Some((name, op))) => drop(client.waits.insert(name, (file, lock, op))),
            (LockReply::Refused(_), _) => {}
            other => panic!("{other:?}"),
        }
    }

    fn lock(&mut self, client: u64, file: u64, lock: FileLock, wait: Option<u64>) {
        let Some(name) = wait else {
            let (_, reply) = self.ask(client, LockCall::Try { ino: ino(file), lock });
            return self.note(client, file, None, lock, &reply);
        };
        if lock.kind == LockKind::Flock {
            self.clients.get_mut(&client).unwrap().held.entry(file).or_default().clear(&lock.span());
        }
        let call = LockCall::Wait { ino: ino(file), lock, wait: name, overtakes: name % 3 == 0, wait_ms: 0 };
        let (op, reply) = self.ask(client, call);
        self.note(client, file, Some((name, op)), lock, &reply);
    }

    fn withdraw(&mut self, client: u64, name: u64) {
        let state = self.clients.get_mut(&client).unwrap();
        let (file, lock, asked) = state.waits.remove(&name).unwrap();
        let before = state.held.entry(file).or_default().within(&lock.span());
        let (_, reply) = self.ask(client, LockCall::Withdraw { ino: ino(file), lock, wait: name, asked, before });
        if reply != LockReply::Done {
            self.clients.get_mut(&client).unwrap().held.entry(file).or_default().clear(&lock.span());
        }
    }

    fn close(&mut self, client: u64, file: u64, owner: u64) {
        let held = self.clients.get_mut(&client).unwrap().held.entry(file).or_default();
        held.retain(|held| held.handle != owner * 10);
        self.ask(client, LockCall::Close { ino: ino(file), handle: owner * 10, flock: Some(owner) });
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::Lock { client, file, lock, wait } if self.is_free(client, lock.owner) => {
                let name = wait.then(|| self.clients[&client].op + 1);
                self.lock(client, file, lock, name);
            }
            Step::Unlock { client, file, lock } if self.is_free(client, lock.owner) => {
                self.clients.get_mut(&client).unwrap().held.entry(file).or_default().clear(&lock.span());
                self.ask(client, LockCall::Unlock { ino: ino(file), span: lock.span() });
            }
            Step::Close { client, file, owner } if self.is_free(client, owner) => self.close(client, file, owner),
            Step::Poll(client, place) | Step::Withdraw(client, place) => {
                let state = &self.clients[&client];
                let Some((&name, &(file, lock, _))) = state.waits.iter().nth(place) else { return };
                match step {
                    _ if state.silent || state.unknown => {}
                    Step::Poll(..) => self.lock(client, file, lock, Some(name)),
                    _ => self.withdraw(client, name),
                }
            }
            Step::Silence(client) => self.clients.get_mut(&client).unwrap().silent = true,
            Step::Return(client) => {
                let state = self.clients.get_mut(&client).unwrap();
                state.silent = false;
                if state.unknown {
                    self.introduce(client);
                }
            }
            Step::Expire => {
                let expired = self.session_locks.expire(0, &self.is_silent());
                self.must_return(&expired.displaced);
                if expired.first.is_some() {
                    self.put_into_log(expired.first);
                    let expired = self.session_locks.expire(0, &self.is_silent());
                    assert_eq!(expired.first, None, "it is on record");
                    self.must_return(&expired.displaced);
                }
            }
            Step::Failover(first) => {
                self.session_locks = SessionLocks::new((1..=CLIENTS).map(SessionId), self.log.clone());
                for n in (first..=CLIENTS).chain(1..first) {
                    self.clients.get_mut(&n).unwrap().unknown = true;
                    if !self.clients[&n].silent {
                        self.introduce(n);
                    }
                }
            }
            Step::Repeat(place) => {
                let Some((caller, call)) = self.calls.get(place).cloned() else { return };
                if self.clients[&caller.session.0].unknown {
                    return;
                }
                // The reply to the duplicate, if any, is discarded.
                let before = self.session_locks.clone();
                self.call(&caller, &call);
                let silent = self.is_silent();
                let unchanged = |n: &u64| self.cached_by(&before, *n) == self.cached_by(&self.session_locks, *n);
                let reached = |n: &&u64| !silent(SessionId(**n));
                assert!(self.clients.keys().filter(reached).all(unchanged), "{call:?} counted twice");
            }
            Step::Lock { .. } | Step::Unlock { .. } | Step::Close { .. } => {}
        }
    }

    /// What the book says a client's owners hold, byte by byte, leaving out owners that are waiting.
    fn cached_by(&self, session_locks: &SessionLocks, client: u64) -> BTreeMap<(u64, LockKind, u64, u64), LockMode> {
        let files = (0..FILES).map(|file| {
            let all = [LockKind::Posix, LockKind::Flock].map(|kind| FileLock { kind, ..exclusive(CLIENTS + 1) });
            let held = all.into_iter().flat_map(|all| session_locks.table.conflicting((FS, ino(file)), all));
            (file, held.filter(|held| held.session == SessionId(client)).copied().collect::<Vec<_>>())
        });
        let free = |held: &FileLock| self.clients[&client].waits.values().all(|(_, lock, _)| lock.owner != held.owner);
        files.flat_map(|(file, held)| bytes(file, held.iter().filter(|held| free(held)))).collect()
    }

    fn known_by(&self, client: u64) -> BTreeMap<(u64, LockKind, u64, u64), LockMode> {
        let client = &self.clients[&client];
        let free = |held: &&FileLock| client.waits.values().all(|(_, lock, _)| lock.owner != held.owner);
        client.held.iter().flat_map(|(file, set)| bytes(*file, set.iter().filter(free))).collect()
    }

    fn check(&mut self) {
        self.session_locks.table.check_invariants();
        let reached: Vec<u64> = self.clients.iter().filter(|(_, c)| !c.silent).map(|(n, _)| *n).collect();
        for n in &reached {
            assert_eq!(
                self.cached_by(&self.session_locks, *n),
                self.known_by(*n),
                "client {n} disagrees with the table"
            );
        }
        // A requested downgrade may already have happened. The application is blocked until it learns of that.
        let is_weakened = |n: &u64, of: u64, lock: &FileLock| {
            let same = |wanted: &FileLock| wanted.same_owner(lock) && wanted.overlaps(lock);
            let mut waits = self.clients[n].waits.values();
            waits.any(|(file, wanted, _)| *file == of && same(wanted) && wanted.mode == LockMode::Shared)
        };
        let held = |n: &u64| {
            let all = self.clients[n].held.iter().flat_map(|(file, set)| set.iter().map(|lock| (*file, *lock)));
            all.filter(|(file, lock)| !is_weakened(n, *file, lock)).collect::<Vec<_>>()
        };
        let all: Vec<(u64, FileLock)> = reached.iter().flat_map(held).collect();
        for (file, one) in &all {
            assert!(all.iter().all(|(of, other)| of != file || !one.conflicts(other)), "{one:?} is held by two");
        }
        for n in self.clients.iter().filter(|(_, client)| client.silent).map(|(n, _)| n) {
            let lost = held(n)
                .into_iter()
                .filter(|(file, one)| all.iter().any(|(of, other)| of == file && one.conflicts(other)));
            self.taken.extend(lost.map(|(file, one)| (*n, file, one)));
        }
    }

    /// All clients reconnect and repeatedly release all their locks until no waiter is left.
    fn drain(&mut self) {
        for n in 1..=CLIENTS {
            self.step(Step::Return(n));
        }
        for round in 0.. {
            for n in 1..=CLIENTS {
                (0..8).rev().for_each(|place| self.step(Step::Poll(n, place)));
                for file in 0..FILES {
                    (1..=OWNERS).for_each(|owner| self.close(n, file, owner));
                }
            }
            self.check();
            if self.clients.values().all(|client| client.waits.is_empty()) {
                break;
            }
            assert!(round < 60, "a waiter is not blocked by any lock");
        }
        for n in 1..=CLIENTS {
            for file in 0..FILES {
                (1..=OWNERS).for_each(|owner| self.close(n, file, owner));
            }
        }
        assert!(self.session_locks.is_empty());
    }
}

/// Expands locks into single bytes: 0 to 9, and one that stands for all beyond.
fn bytes<'a>(file: u64, held: impl Iterator<Item = &'a FileLock>) -> Vec<((u64, LockKind, u64, u64), LockMode)> {
    let byte = |held: &FileLock| {
        let at = |byte: u64| held.first <= byte && byte <= held.last;
        let (kind, owner, mode) = (held.kind, held.owner, held.mode);
        (0..10)
            .chain([ALL])
            .filter(|byte| at(*byte))
            .map(move |byte| ((file, kind, owner, byte), mode))
            .collect::<Vec<_>>()
    };
    held.flat_map(byte).collect()
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let client = 1..=CLIENTS;
    let file = 0..FILES;
    let any_lock = (client.clone(), 1..=OWNERS, 0..8_u64, 0..8_u64, any::<bool>(), any::<bool>()).prop_map(
        |(client, owner, a, b, alone, whole)| {
            let mode = if alone { LockMode::Exclusive } else { LockMode::Shared };
            let kind = if whole { LockKind::Flock } else { LockKind::Posix };
            let range = if whole { (0, ALL) } else { (a.min(b), a.max(b)) };
            (client, FileLock { kind, ..lock(client, owner, range, mode) })
        },
    );
    let step = prop_oneof![
        6 => (any_lock.clone(), file.clone(), any::<bool>())
            .prop_map(|((client, lock), file, wait)| Step::Lock { client, file, lock, wait }),
        3 => (any_lock, file.clone()).prop_map(|((client, lock), file)| Step::Unlock { client, file, lock }),
        1 => (client.clone(), file, 1..=OWNERS).prop_map(|(client, file, owner)| Step::Close { client, file, owner }),
        3 => (client.clone(), 0..4_usize).prop_map(|(client, place)| Step::Poll(client, place)),
        2 => (client.clone(), 0..4_usize).prop_map(|(client, place)| Step::Withdraw(client, place)),
        1 => client.clone().prop_map(Step::Silence),
        2 => client.clone().prop_map(Step::Return),
        1 => Just(Step::Expire),
        1 => client.prop_map(Step::Failover),
        2 => (0..40_usize).prop_map(Step::Repeat),
    ];
    proptest::collection::vec(step, 1..80)
}

proptest! {
    /// Under any duplicates, silences and failovers, no two clients think they hold conflicting locks, every client
    /// holds what it thinks it holds, and no waiter is stuck.
    #[test]
    fn clients_and_leader_agree_on_locks(steps in steps()) {
        let mut world = World::new();
        for step in steps {
            world.step(step);
            world.check();
        }
        world.drain();
    }
}

/// A leader stops waiting for a session and grants its lock to another, which releases it. The late session must not
/// get the lock back as if nothing had happened.
#[test]
fn late_session_loses_locks_that_others_held_meanwhile() {
    let mut session_locks = SessionLocks::new([SessionId(1), SessionId(3)], []);
    let apart = lock(1, 2, (0, 9), LockMode::Shared);
    let other = lock(2, 1, (5, ALL), LockMode::Exclusive);
    let take = LockCall::Try { ino: ino(0), lock: other };
    assert_eq!(recorded(&mut session_locks, (by(2, 1), &take), 0, &awake).reply, LockReply::Held);
    call(&mut session_locks, by(2, 2), unlock(other));
    assert!(session_locks.is_empty());
    let claims = [(ino(0), exclusive(1)), (ino(1), apart)];
    assert_eq!(session_locks.introduce(FS, SessionId(1), &claims).lost, [(ino(0), exclusive(1))]);
    assert_eq!(
        session_locks.introduce(FS, SessionId(1), &claims).lost,
        [(ino(0), exclusive(1))],
        "the first may be old"
    );
    // From now on the session is registered, and is notified of any lock taken from it.
    assert_eq!(call(&mut session_locks, by(1, 1), LockCall::Try { ino: ino(0), lock: exclusive(1) }), LockReply::Held);
    assert_eq!(session_locks.introduce(FS, SessionId(1), &claims).lost, []);
    // Once no session is missing, the record of granted locks is dropped.
    session_locks.end_session(SessionId(3));
    assert!(session_locks.given.is_empty(), "no session is missing");
}

#[test]
fn too_many_remembered_grants_cover_the_whole_file() {
    let mut session_locks = SessionLocks::new([SessionId(1)], []);
    for op in 1..=MAX_REMEMBERED_GRANTS as u64 + 1 {
        let one = lock(2, op, (op * 10, op * 10), LockMode::Exclusive);
        let take = LockCall::Try { ino: ino(0), lock: one };
        assert_eq!(recorded(&mut session_locks, (by(2, 2 * op), &take), 0, &awake).reply, LockReply::Held);
        call(&mut session_locks, by(2, 2 * op + 1), unlock(one));
    }
    let far = lock(1, 1, (1 << 40, 1 << 40), LockMode::Shared);
    let introduced = session_locks.introduce(FS, SessionId(1), &[(ino(0), far), (ino(1), far)]);
    assert_eq!(introduced.lost, [(ino(0), far)]);
}

/// A session was silent while another took and released its lock. A later leader must report the loss too.
#[test]
fn next_leader_knows_that_a_lock_was_taken_away() {
    let mut session_locks = SessionLocks::default();
    let take = |client| LockCall::Try { ino: ino(0), lock: exclusive(client) };
    assert_eq!(call(&mut session_locks, by(1, 1), take(1)), LockReply::Held);
    let outcome = session_locks.call(&by(2, 1), &take(2), 0, &|session| session == SessionId(1));
    assert_eq!(outcome.reply, LockReply::Error(MetaError::Busy), "the mark is not logged yet");
    assert_eq!(
        outcome.first,
        Some(Input::DisplaceFrom { sessions: vec![SessionId(1)], number: 1, files: vec![ino(0)] })
    );
    // A stored log may have the mark without files.
    let displace = Input::Displace { sessions: vec![SessionId(1)], number: 1 };
    session_locks.applied(&displace);
    assert_eq!(recorded(&mut session_locks, (by(2, 1), &take(2)), 0, &|of| of == SessionId(1)).reply, LockReply::Held);
    call(&mut session_locks, by(2, 2), unlock(exclusive(2)));
    let after =
        |files| SessionLocks::new([SessionId(1), SessionId(2)], [(SessionId(1), LostLockMark { number: 1, files })]);
    let claims = [(ino(0), exclusive(1)), (ino(1), exclusive(1))];
    assert_eq!(after([ino(0)].into()).introduce(FS, SessionId(1), &claims).lost, claims[..1]);
    let mut next = after(BTreeSet::new());
    for _ in 0..2 {
        // The registration may be stale, and its reply may be lost.
        assert_eq!(next.introduce(FS, SessionId(1), &claims).lost, claims, "it is not known which");
    }
    next.introduce(FS, SessionId(2), &[]);
    assert_eq!(next.confirm_registration(SessionId(2)), None);
    // A lock call acknowledges the loss.
    let outcome = next.call(&by(1, 2), &take(1), 0, &awake);
    assert_eq!(outcome.then, Some(Input::Heard { session: SessionId(1), number: 1 }));
    assert_eq!((outcome.reply, next.introduce(FS, SessionId(1), &claims).lost), (LockReply::Held, vec![]));
}

#[test]
fn mark_is_cleared_for_a_session_that_lost_nothing() {
    let mut session_locks = SessionLocks::new([SessionId(1)], []);
    let take = LockCall::Try { ino: ino(0), lock: exclusive(2) };
    assert_eq!(recorded(&mut session_locks, (by(2, 1), &take), 0, &awake).reply, LockReply::Held);
    let elsewhere = [(ino(1), exclusive(1))];
    assert_eq!(session_locks.introduce(FS, SessionId(1), &elsewhere).lost, []);
    assert_eq!(
        session_locks.confirm_registration(SessionId(1)),
        Some(Input::Heard { session: SessionId(1), number: 1 })
    );
}

#[test]
fn waiter_gets_a_silent_sessions_lock_once_the_mark_is_logged() {
    let mut session_locks = SessionLocks::default();
    assert_eq!(call(&mut session_locks, by(1, 1), waits(exclusive(1), 1)), LockReply::Held);
    assert_eq!(call(&mut session_locks, by(2, 1), waits(exclusive(2), 1)), LockReply::Waits);
    let silent = |session| session == SessionId(1);
    let first = session_locks.expire(0, &silent);
    assert_eq!((first.gone_on, first.displaced), (vec![], vec![]));
    // The log entry is requested again only after a delay.
    assert_eq!(session_locks.expire(RECORD_AGAIN_NS - 1, &silent).first, None);
    assert!(session_locks.expire(RECORD_AGAIN_NS, &silent).first.is_some());
    session_locks.applied(&first.first.unwrap());
    let then = session_locks.expire(RECORD_AGAIN_NS + 1, &silent);
    assert_eq!(then, LocksExpired { gone_on: vec![(SessionId(2), 1)], displaced: vec![SessionId(1)], first: None });
}
