use super::*;
use crate::leader::lease::LEASE_NS;

const FS: FsId = FsId(1);
const A: SessionId = SessionId(1);
const B: SessionId = SessionId(2);

/// A table with both sessions, whose registration numbers are their ids.
fn table() -> LeaseTable {
    let mut table = LeaseTable::new(0, Vec::new(), 0);
    for session in [A, B] {
        assert_eq!(table.introduce(session, 1, &[], 0).unwrap().0, session.0);
    }
    table
}

fn questions(table: &LeaseTable, session: SessionId) -> u64 {
    table.revokes(session, session.0).unwrap().0
}

#[test]
fn only_the_answer_to_a_later_question_counts() {
    let (mut table, mut first, mut second) = (table(), Inquiry::default(), Inquiry::default());
    assert!(!table.are_closes_known(FS, &[A], &mut first, 0) && !table.are_closes_known(FS, &[A], &mut second, 0));
    assert_eq!(questions(&table, A), 1);
    table.give(A, (FS, CLOSED_FILES), None, 1);
    assert!(table.are_closes_known(FS, &[A], &mut first, 0) && !table.are_closes_known(FS, &[A], &mut second, 0));
    table.give(A, (FS, CLOSED_FILES), None, 1);
    assert!(!table.are_closes_known(FS, &[A], &mut second, 0), "a repeated answer");
    table.give(A, (FS, CLOSED_FILES), None, 2);
    assert!(table.are_closes_known(FS, &[A], &mut second, 0));
}

#[test]
fn holders_are_asked_one_by_one_and_silent_ones_never() {
    let (mut table, mut inquiry) = (table(), Inquiry::default());
    assert!(table.are_closes_known(FS, &[], &mut inquiry, 0));
    assert!(table.are_closes_known(FS, &[A, B], &mut inquiry, LEASE_NS));
    assert!(!table.are_closes_known(FS, &[A, B], &mut inquiry, 0));
    assert_eq!([A, B].map(|session| questions(&table, session)), [1, 0]);
    table.give(A, (FS, CLOSED_FILES), None, 1);
    assert!(!table.are_closes_known(FS, &[B], &mut inquiry, 0), "the first has released its lock");
    table.give(B, (FS, CLOSED_FILES), None, 1);
    assert!(table.are_closes_known(FS, &[B], &mut inquiry, 0));
}

#[test]
fn a_file_is_used_once_one_session_says_so_and_free_once_all_have_denied_it() {
    let (mut table, key) = (table(), (FS, forebay_wire::lease::users_of(forebay_types::InodeId(2048), true)));
    assert_eq!(table.is_used(key, &[A, B], &mut Inquiry::default(), LEASE_NS), Some(false), "both are silent");
    for (number, answer, is_used) in [(1, Some(LeaseMode::Exclusive), true), (2, None, false)] {
        let mut inquiry = Inquiry::default();
        assert_eq!(table.is_used(key, &[A, B], &mut inquiry, 0), None);
        table.give(A, key, None, number);
        assert_eq!(table.is_used(key, &[A, B], &mut inquiry, 0), None);
        table.give(B, key, answer, number);
        assert_eq!(table.is_used(key, &[A, B], &mut inquiry, 0), Some(is_used));
    }
}
