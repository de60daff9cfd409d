use forebay_types::{LockMode, SessionId};

use super::*;

const FILE: InodeId = InodeId(1025);

fn lock(owner: u64, handle: u64, first: u64, last: u64) -> FileLock {
    let (session, kind, mode) = (SessionId(1), LockKind::Posix, LockMode::Exclusive);
    FileLock { session, kind, owner, handle, first, last, mode, pid: owner as u32 }
}

#[test]
fn released_range_is_not_reclaimed() {
    let mut locks = HeldLocks::default();
    locks.hold(FILE, lock(1, 10, 0, 9));
    assert!(locks.clear(FILE, &lock(1, 10, 3, 4).span()) && !locks.clear(FILE, &lock(2, 10, 3, 4).span()));
    let mut named = locks.of_shard(FILE.shard());
    named.sort_by_key(|(_, lock)| lock.first);
    assert_eq!(named, [(FILE, lock(1, 10, 0, 2)), (FILE, lock(1, 10, 5, 9))]);
    assert_eq!(locks.of_shard(ShardId(FILE.shard().0 + 1)), []);
    assert!(locks.holds_any(1) && !locks.holds_any(2));
}

#[test]
fn a_full_node_may_release_and_join_locks_but_not_cut_one() {
    let (mut locks, shards) = (HeldLocks::default(), u64::from(forebay_types::limits::MAX_SHARDS));
    (0..LOCKS_PER_SESSION as u64).for_each(|n| locks.hold(InodeId(FILE.0 + n * shards), lock(1, 10, 0, 9)));
    let may_lock = |locks: &HeldLocks, ino, first| locks.has_room(ino, |held| held.hold(lock(1, 10, first, 30)));
    let may_unlock = |locks: &HeldLocks, last| locks.has_room(FILE, |held| held.clear(&lock(1, 10, 3, last).span()));
    assert!(may_lock(&locks, FILE, 10) && may_unlock(&locks, 9) && may_lock(&locks, InodeId(FILE.0 + 1), 20));
    assert!(!may_lock(&locks, FILE, 20) && !may_unlock(&locks, 4));
    locks.close(InodeId(FILE.0 + shards), 10, None);
    assert!(may_lock(&locks, FILE, 20) && may_unlock(&locks, 4));
}

#[test]
fn only_owners_granted_a_lock_need_a_release() {
    let mut locks = HeldLocks::default();
    assert!(!locks.clear_owner(FILE, LockKind::Posix, 1));
    locks.hold(FILE, lock(1, 10, 0, 9));
    // Even after the whole range is unlocked, the shard may still hold some of it.
    locks.clear(FILE, &lock(1, 10, 0, 9).span());
    assert!(!locks.clear_owner(FILE, LockKind::Flock, 1) && !locks.clear_owner(FILE, LockKind::Posix, 2));
    assert!(locks.clear_owner(FILE, LockKind::Posix, 1) && !locks.clear_owner(FILE, LockKind::Posix, 1));
    assert!(!locks.close(FILE, 10, None));
    let flock = FileLock { kind: LockKind::Flock, ..lock(2, 20, 0, u64::MAX) };
    locks.hold(FILE, flock);
    assert!(!locks.close(FILE, 21, None) && locks.close(FILE, 21, Some(2)));
    assert!(locks.files.is_empty());
}

#[test]
fn handle_stays_marked_lost_until_closed() {
    let mut locks = HeldLocks::default();
    locks.hold(FILE, lock(1, 10, 0, 9));
    assert!(locks.lose(FILE, &lock(1, 10, 5, 20)) && !locks.lose(FILE, &lock(1, 11, 5, 20)));
    assert!(locks.is_lost(FILE, 10) && !locks.is_lost(FILE, 11));
    assert_eq!(locks.of_shard(FILE.shard()), [(FILE, lock(1, 10, 0, 4))]);
    assert!(locks.close(FILE, 10, None) && !locks.is_lost(FILE, 10));
}

#[test]
fn acknowledgement_stops_at_first_unfinished_call() {
    let mut numbers = LockNumbers::default();
    assert_eq!(numbers.answered_below(), 1);
    let (first, second) = (numbers.give(), numbers.give());
    numbers.over(second);
    assert_eq!(numbers.answered_below(), first);
    numbers.over(first);
    assert_eq!(numbers.answered_below(), second + 1);
}
