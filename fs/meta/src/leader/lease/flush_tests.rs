use forebay_types::{ByteRange, ShardId};
use forebay_wire::lease::Revoke;

use super::super::{Claim, Exclusive, LEASE_NS, LeasePriority, RangeGrant};
use super::*;

const FS: FsId = FsId(1);
const ID: FsId = FsId(FsId::FIRST_SNAPSHOT.0 + 1);
const NEXT_ID: FsId = FsId(ID.0 + 1);
const A: SessionId = SessionId(1);
const B: SessionId = SessionId(2);
const FLUSHED: Option<LeaseMode> = Some(LeaseMode::Exclusive);

fn inode(n: u64) -> Inode {
    (FS, InodeId::new(ShardId(0), 100 + n))
}

/// A table in which A holds this many exclusive leases, and B is registered.
fn with_exclusive(count: u64) -> LeaseTable {
    let mut table = LeaseTable::default();
    for session in [A, B] {
        table.introduce(session, 1, &[], 0).unwrap();
    }
    for n in 0..count {
        assert_eq!(table.exclusive(inode(n), A, LeasePriority::IfFree, 0), Exclusive::Granted);
    }
    table
}

/// A table in which A holds a range lease on inode 0, and no other lease.
fn with_range() -> LeaseTable {
    let (mut table, range) = (with_exclusive(0), ByteRange::new(0, 10));
    assert_eq!(table.ranges(inode(0), A, (range, &[]), 0), RangeGrant::NotShared);
    for session in [A, B].repeat(4) {
        table.committed(inode(0), session, std::iter::empty(), 0);
    }
    assert_eq!(table.ranges(inode(0), A, (range, &[]), 0), RangeGrant::Granted(vec![range]));
    table
}

/// Receives a session's queued revocations.
fn poll(table: &mut LeaseTable, session: SessionId) -> Vec<Revoke> {
    let number = table.members[&session].number;
    let (told, revokes) = table.revokes(session, number).unwrap();
    assert!(table.renew(session, number, told, 0));
    revokes
}

/// Answers the only queued revocation of A, which must be the request to flush.
fn answer_flush(table: &mut LeaseTable, keep: Option<LeaseMode>) {
    let revokes = poll(table, A);
    assert_eq!(revokes.iter().map(|revoke| revoke.ino).collect::<Vec<_>>(), [InodeId::FLUSH]);
    table.give(A, (FS, InodeId::FLUSH), keep, revokes[0].number);
}

/// Answers A's revocations as it is asked to, and returns how many there were.
fn obey(table: &mut LeaseTable) -> usize {
    let revokes = poll(table, A);
    for revoke in &revokes {
        table.give(A, (revoke.fs, revoke.ino), revoke.keep, revoke.number);
    }
    revokes.len()
}

#[test]
fn readers_and_writers_of_other_filesystems_are_not_asked() {
    let mut table = with_exclusive(0);
    assert!(table.share(inode(0), A, 0).is_some());
    assert_eq!(table.exclusive((FsId(2), inode(0).1), B, LeasePriority::IfFree, 0), Exclusive::Granted);
    assert!(table.flushed(FS, ID, 0));
    assert_eq!(table.members.values().map(|member| member.told).sum::<u64>(), 0);
}

#[test]
fn writer_is_asked_once_and_keeps_its_leases() {
    let mut table = with_exclusive(3);
    assert!(!table.flushed(FS, ID, 0) && !table.flushed(FS, ID, 0));
    assert_eq!(table.members.values().map(|member| member.told).sum::<u64>(), 1);
    answer_flush(&mut table, FLUSHED);
    assert!(table.flushed(FS, ID, 0));
    assert!((0..3).all(|n| table.has(inode(n), A) == Some(LeaseMode::Exclusive)));
}

#[test]
fn holder_of_a_range_lease_is_asked_and_keeps_it() {
    let mut table = with_range();
    assert!(!table.flushed(FS, ID, 0));
    answer_flush(&mut table, FLUSHED);
    assert!(table.flushed(FS, ID, 0) && table.holds_ranges(inode(0), A));
}

#[test]
fn failed_flush_revokes_range_leases() {
    let mut table = with_range();
    assert!(!table.flushed(FS, ID, 0));
    answer_flush(&mut table, Some(LeaseMode::Shared));
    assert!(!table.flushed(FS, ID, 0));
    assert_eq!(obey(&mut table), 1);
    assert!(table.flushed(FS, ID, 0) && !table.has_ranges(inode(0)));
}

#[test]
fn old_client_is_downgraded_in_batches_and_in_two_passes() {
    let count = REVOKED_AT_ONCE as u64 + 5;
    let mut table = with_exclusive(count);
    for expected in [1, REVOKED_AT_ONCE, 5, 1] {
        assert!(!table.flushed(FS, ID, 0));
        if expected == 5 {
            // Its operation log arrives, with a new file.
            assert!(table.made(inode(count), A, 0));
        }
        assert_eq!(obey(&mut table), expected);
    }
    // A lease that it takes now is for later writes.
    assert_eq!(table.exclusive(inode(0), A, LeasePriority::UnlessContended, 0), Exclusive::Granted);
    assert!(table.flushed(FS, ID, 0));
    assert_eq!(table.has(inode(count), A), Some(LeaseMode::Shared));
}

#[test]
fn answer_for_an_earlier_snapshot_does_not_count() {
    let mut table = with_exclusive(1);
    assert!(!table.flushed(FS, ID, 0));
    let earlier = poll(&mut table, A)[0].number;
    assert!(!table.flushed(FS, NEXT_ID, 0));
    table.give(A, (FS, InodeId::FLUSH), FLUSHED, earlier);
    assert!(!table.flushed(FS, NEXT_ID, 0) && !table.flushed(FS, ID, 0));
    answer_flush(&mut table, FLUSHED);
    assert!(table.flushed(FS, NEXT_ID, 0) && table.flushed(FS, ID, 0));
}

#[test]
fn session_that_registers_again_is_asked_again() {
    let mut table = with_exclusive(1);
    assert!(!table.flushed(FS, ID, 0));
    let claim = Claim { inode: inode(0), good: true, unchanged: true, ranges: false };
    table.introduce(A, 2, &[claim], 0).unwrap();
    assert!(!table.flushed(FS, ID, 0));
    answer_flush(&mut table, FLUSHED);
    assert!(table.flushed(FS, ID, 0));
}

#[test]
fn silent_session_is_waited_for_one_lease_period_and_keeps_its_ranges() {
    let mut table = with_range();
    assert!(!table.flushed(FS, ID, LEASE_NS - 1));
    assert!(table.flushed(FS, ID, LEASE_NS));
    assert!(!table.is_member(A) && table.holds_ranges(inode(0), A));
}

#[test]
fn silent_writer_counts_until_it_has_confirmed_a_flush() {
    for mut table in [with_exclusive(1), with_range()] {
        assert!(table.flushed(FS, ID, LEASE_NS));
        assert_eq!(table.unsent(FS, None, LEASE_NS), [A]);
        assert_eq!(table.unsent(FS, Some(&[inode(0).1]), LEASE_NS), [A]);
        assert!(table.unsent(FS, Some(&[inode(1).1]), LEASE_NS).is_empty());
        assert!(table.unsent(FsId(2), None, LEASE_NS).is_empty());
        table.end_session(A);
        table.introduce(A, 2, &[], LEASE_NS).unwrap();
        for (now, answer) in [(LEASE_NS, Some(LeaseMode::Shared)), (2 * LEASE_NS, FLUSHED)] {
            assert_eq!(table.unsent(FS, None, now), [A]);
            let [revoke] = poll(&mut table, A)[..] else { panic!("it is asked once") };
            table.give(A, (revoke.fs, revoke.ino), answer, revoke.number);
        }
        assert!(table.unsent(FS, None, 2 * LEASE_NS).is_empty());
    }
}

#[test]
fn failed_flush_counts_as_unsent_and_a_silent_reader_does_not() {
    let mut table = with_exclusive(1);
    assert!(table.share(inode(1), B, 0).is_some());
    assert!(!table.flushed(FS, ID, 0));
    answer_flush(&mut table, Some(LeaseMode::Shared));
    assert_eq!(table.unsent(FS, None, 0), [A]);
    assert_eq!(table.expire(LEASE_NS), [A, B]);
    assert_eq!(table.unsent(FS, None, LEASE_NS), [A]);
}

#[test]
fn new_leader_suspects_the_sessions_that_it_has_not_seen_flush() {
    let mut table = LeaseTable::new(2, [A], 0).with_earlier_sessions(&[A, B], &crate::ChangeHistory::new(0));
    table.introduce(A, 1, &[], 0).unwrap();
    table.settle_unsent(LEASE_NS);
    assert!(poll(&mut table, A).is_empty());
    table.settle_unsent(3 * LEASE_NS);
    let revoke = poll(&mut table, A)[0];
    table.give(A, (revoke.fs, revoke.ino), FLUSHED, revoke.number);
    assert_eq!(table.unsent(FS, Some(&[inode(0).1]), 3 * LEASE_NS), [B]);
}

#[test]
fn later_leaders_know_what_a_session_that_has_left_may_replay() {
    let (mut table, mut history) = (LeaseTable::new(1, [], 0), crate::ChangeHistory::new(0));
    table.note_unsent(A, vec![inode(0)]);
    for term in [2, 3] {
        history.note_absences(&table.leave_of(A), 0);
        table = LeaseTable::new(term, [], 0).with_earlier_sessions(&[A], &history);
        assert_eq!([0, 1].map(|n| table.unsent(FS, Some(&[inode(n).1]), 0).len()), [1, 0]);
    }
    history.note_absences(&crate::Input::Join { session: A }, 0);
    table = LeaseTable::new(4, [A], 0).with_earlier_sessions(&[A], &history);
    assert_eq!(table.leave_of(A), crate::Input::Leave { session: A });
}
