use forebay_types::{FsId, InodeId};
use proptest::prelude::*;

use super::super::{Claim, Exclusive, LEASE_NS, LeasePriority};
use super::*;

const A: SessionId = SessionId(1);
const B: SessionId = SessionId(2);
const READER: SessionId = SessionId(3);
const FILE: Inode = (FsId(1), InodeId(1 << 20));
const RECLAIM: Claim = Claim { inode: FILE, good: true, unchanged: false, ranges: true };

fn bytes(start: u64, end: u64) -> ByteRange {
    ByteRange::between(start, end)
}

fn ask(table: &mut LeaseTable, session: SessionId, range: ByteRange) -> RangeGrant {
    table.ranges(FILE, session, (range, &[]), 0)
}

fn commit_alternately(table: &mut LeaseTable) {
    for session in [A, B].into_iter().cycle().take(SHARED_AFTER_COMMITS as usize) {
        table.committed(FILE, session, std::iter::empty(), 0);
    }
}

fn release(table: &mut LeaseTable, session: SessionId) {
    table.give(session, FILE, None, table.last_revocation(session));
}

fn registered() -> LeaseTable {
    let mut table = LeaseTable::default();
    for session in [A, B, READER] {
        table.introduce(session, 1, &[], 0).unwrap();
    }
    assert_eq!(ask(&mut table, A, bytes(0, 1)), RangeGrant::NotShared);
    table
}

/// A table in which A holds bytes 0..10 and B holds 10..20.
fn shared() -> LeaseTable {
    let mut table = registered();
    commit_alternately(&mut table);
    assert_eq!(ask(&mut table, A, bytes(0, 10)), RangeGrant::Granted(vec![bytes(0, 10)]));
    assert_eq!(ask(&mut table, B, bytes(10, 20)), RangeGrant::Granted(vec![bytes(10, 20)]));
    table
}

#[test]
fn one_writer_does_not_share_a_file() {
    let mut table = registered();
    (0..100).for_each(|_| table.committed(FILE, A, std::iter::empty(), 0));
    assert_eq!(ask(&mut table, A, bytes(0, 1)), RangeGrant::NotShared);
}

#[test]
fn ranges_wait_for_the_requesters_own_cache() {
    let mut table = registered();
    assert_eq!(table.share(FILE, A, 0), Some(LeaseMode::Shared));
    commit_alternately(&mut table);
    assert_eq!(ask(&mut table, A, bytes(0, 1)), RangeGrant::Wait);
    release(&mut table, A);
    assert_eq!(ask(&mut table, A, bytes(0, 1)), RangeGrant::Granted(vec![bytes(0, 1)]));
}

#[test]
fn overlap_waits_for_the_holders_flush() {
    let mut table = shared();
    assert_eq!(ask(&mut table, B, bytes(9, 12)), RangeGrant::Wait);
    assert!(table.claim_for_commit(FILE, A, 0), "the flush does not wait for B");
    assert_eq!(ask(&mut table, A, bytes(30, 40)), RangeGrant::Granted(Vec::new()), "A is being revoked");
    table.give(A, FILE, Some(LeaseMode::Shared), 1);
    table.give(A, FILE, None, 0);
    assert_eq!(ask(&mut table, B, bytes(9, 12)), RangeGrant::Wait, "neither release counts");
    release(&mut table, A);
    assert_eq!(ask(&mut table, B, bytes(9, 12)), RangeGrant::Granted(vec![bytes(9, 12)]));
    assert_eq!(table.last_revocation(B), 0);
}

#[test]
fn prediction_revokes_nothing() {
    let mut table = shared();
    ask(&mut table, B, bytes(45, 50));
    let granted = table.ranges(FILE, A, (bytes(20, 25), &[bytes(20, 30), bytes(40, 50), bytes(60, 70)]), 0);
    assert_eq!(granted, RangeGrant::Granted(vec![bytes(20, 25), bytes(20, 30), bytes(40, 45)]));
    assert_eq!(table.members.values().map(|member| member.told).sum::<u64>(), 0);
}

#[test]
fn reads_and_other_changes_wait_for_every_holder() {
    let mut table = shared();
    assert!(!table.may_read(FILE, A, 0) && !table.claim(FILE, READER, 0));
    assert_eq!(table.share_contended(FILE, READER, 0), None);
    assert_eq!(table.exclusive(FILE, READER, LeasePriority::Required, 0), Exclusive::Refused);
    commit_alternately(&mut table);
    release(&mut table, A);
    assert_eq!(ask(&mut table, A, bytes(0, 10)), RangeGrant::NotShared, "writers cannot starve the reader");
    assert!(!table.may_read(FILE, READER, 0) && !table.may_write(FILE, A, 0));
    release(&mut table, B);
    assert!(table.may_read(FILE, READER, 0) && table.claim(FILE, READER, 0));
}

#[test]
fn commit_into_another_sessions_range_revokes_it() {
    let mut table = shared();
    table.committed(FILE, A, [bytes(0, 10)].into_iter(), 0);
    assert_eq!(table.members.values().map(|member| member.told).sum::<u64>(), 0);
    table.committed(FILE, A, [bytes(0, 11)].into_iter(), 0);
    assert_eq!((table.last_revocation(A), table.last_revocation(B)), (0, 1));
}

#[test]
fn new_leader_has_all_holders_flush() {
    let mut table = LeaseTable::new(2, [A, B], 0);
    for session in [A, B] {
        let (number, kept) = table.introduce(session, 1, &[RECLAIM], 0).unwrap();
        assert_eq!(kept, [FILE]);
        assert!(table.confirm_registration(session, number));
        assert_eq!(table.last_revocation(session), 1);
    }
    commit_alternately(&mut table);
    release(&mut table, A);
    assert_eq!(ask(&mut table, A, bytes(0, 10)), RangeGrant::NotShared, "B's bytes are unknown");
    assert!(!table.may_write(FILE, A, 0));
    release(&mut table, B);
    assert!(table.may_write(FILE, A, 0));
}

#[test]
fn silent_session_loses_only_ranges_that_are_wanted() {
    let late = [Claim { good: false, ..RECLAIM }];
    let mut table = shared();
    table.expire(LEASE_NS);
    assert_eq!(table.introduce(A, 2, &late, LEASE_NS).unwrap().1, [FILE]);

    let mut table = shared();
    assert!(!table.may_read(FILE, READER, 0));
    assert_eq!(table.expire(LEASE_NS), [A, B]);
    assert!(!table.is_member(A) && table.may_read(FILE, READER, LEASE_NS));
    assert!(table.introduce(A, 2, &late, LEASE_NS).unwrap().1.is_empty());
}

#[test]
fn full_table_revokes_the_requester() {
    let mut table = shared().with_limit(2);
    assert_eq!(ask(&mut table, A, bytes(20, 30)), RangeGrant::Granted(Vec::new()));
    release(&mut table, A);
    assert_eq!(ask(&mut table, A, bytes(20, 30)), RangeGrant::Granted(vec![bytes(20, 30)]));
}

proptest! {
    #[test]
    fn no_byte_has_two_holders(asks in prop::collection::vec((any::<bool>(), 0..60u64, 1..9u64, 0..60u64), 1..60)) {
        let mut table = registered();
        commit_alternately(&mut table);
        let mut owners: BTreeMap<u64, SessionId> = BTreeMap::new();
        for (is_a, offset, len, next) in asks {
            let (session, other) = if is_a { (A, B) } else { (B, A) };
            let needed = ByteRange::new(offset, len);
            let conflicts = (offset..needed.end()).any(|byte| owners.get(&byte) == Some(&other));
            match table.ranges(FILE, session, (needed, &[ByteRange::new(next, len)]), 0) {
                RangeGrant::Granted(granted) => {
                    prop_assert_eq!(granted.first(), Some(&needed));
                    for byte in granted.iter().flat_map(|range| range.offset..range.end()) {
                        prop_assert_ne!(owners.insert(byte, session), Some(other));
                    }
                }
                refused => {
                    prop_assert!(conflicts && refused == RangeGrant::Wait);
                    release(&mut table, other);
                    owners.retain(|_, owner| *owner != other);
                }
            }
        }
        table.end_session(A);
        table.end_session(B);
        prop_assert!(table.shared.ranges == 0 && table.shared.files[&FILE].taken.is_empty());
    }
}
