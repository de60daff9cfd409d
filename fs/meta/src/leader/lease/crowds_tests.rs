use forebay_types::FsId;

use super::*;

const DIR: Inode = (FsId(1), InodeId(1 << 20));
const A: SessionId = SessionId(1);
const B: SessionId = SessionId(2);
const C: SessionId = SessionId(3);

#[test]
fn only_the_first_subdirectories_of_several_sessions_are_spread() {
    let mut table = LeaseTable::default();
    table.note_subdirectory(DIR, A, 0);
    assert!(!table.spreads_subdirectories(DIR, A, 0));
    table.note_subdirectory(DIR, B, 0);
    assert!(table.spreads_subdirectories(DIR, A, 0) && !table.spreads_subdirectories(DIR, C, 0));
    assert!(!table.spreads_subdirectories(DIR, A, SUBDIRECTORIES_WITHIN_NS));
    (2..SUBDIRECTORIES).for_each(|_| table.note_subdirectory(DIR, A, 0));
    assert!(!table.spreads_subdirectories(DIR, A, 0));
}

#[test]
fn a_split_takes_three_writers_at_about_the_same_time() {
    let (mut table, late) = (LeaseTable::default(), WRITERS_WITHIN_NS);
    let writers = [(A, 0), (A, 0), (B, 0), (C, late), (A, late), (B, late)];
    let splits = writers.map(|(session, now)| table.note_large_writer(DIR, session, now));
    assert_eq!(splits, [false, false, false, false, false, true]);
    table.expire(2 * late);
    assert!(table.crowds.writers.is_empty());
}
