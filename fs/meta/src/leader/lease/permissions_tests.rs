use forebay_types::{FsId, InodeId};

use super::super::{Exclusive, LeasePriority};
use super::*;

const A: SessionId = SessionId(1);
const B: SessionId = SessionId(2);

const DIR: Inode = (FsId(1), InodeId(1 << 20));

fn table(sessions: u64) -> LeaseTable {
    let mut table = LeaseTable::default();
    (1..=sessions).for_each(|session| drop(table.introduce(SessionId(session), 1, &[], 0)));
    table
}

#[test]
fn a_new_entry_keeps_the_lease_and_new_permissions_wait_for_it() {
    let mut table = table(2);
    assert!(table.share_permissions(DIR, A, 0));
    assert!(table.changed(vec![DIR], Some(B), 0).is_none());
    let barrier = table.changed(table.permission_leases_on(&[DIR]), Some(B), 0).unwrap();
    assert!(!table.settled(&barrier, 0) && !table.may_read(DIR, B, 0) && !table.share_permissions(DIR, B, 0));
    table.give(A, key(DIR), None, table.last_revocation(A));
    assert!(table.settled(&barrier, 0) && table.may_read(DIR, B, 0));
}

#[test]
fn a_delegation_and_a_permissions_lease_exclude_each_other() {
    let mut table = table(2);
    assert!(table.share_permissions(DIR, A, 0));
    assert_eq!(table.exclusive(DIR, B, LeasePriority::TimeSliced, 0), Exclusive::Wait);
    table.give(A, key(DIR), None, table.last_revocation(A));
    assert_eq!(table.exclusive(DIR, B, LeasePriority::TimeSliced, 0), Exclusive::Granted);
    assert!(!table.share_permissions(DIR, A, 0) && !table.share_permissions(DIR, B, 0));
}

#[test]
fn only_lasting_contention_among_many_holders_proposes_a_split() {
    for (holders, expected) in [(SESSIONS_TO_SPLIT as u64, true), (SESSIONS_TO_SPLIT as u64 - 1, false)] {
        let mut table = table(holders);
        (1..=holders).for_each(|session| assert!(table.share_permissions(DIR, SessionId(session), 0)));
        let mut proposals = Vec::new();
        for now in (0..90).map(|tenths| tenths * 100_000_000) {
            table.share(DIR, A, now);
            table.changed(vec![DIR], Some(B), now);
            table.give(A, DIR, None, table.last_revocation(A));
            proposals.extend(table.proposes_split(DIR, now).then_some(now / 1_000_000_000));
        }
        assert_eq!(proposals, if expected { vec![7] } else { vec![] });
    }
}
