use super::*;

const FILE: InodeId = InodeId(0);
const ONE: SessionId = SessionId(1);
const TWO: SessionId = SessionId(2);

#[test]
fn acknowledgement_carries_the_number_of_its_mark() {
    let mut known = LostLockMarks::default();
    assert_eq!(known.record(BTreeSet::new(), vec![FILE]), None);
    assert_eq!(known.heard(ONE), None);
    let first = known.record(BTreeSet::from([ONE, TWO]), vec![FILE]);
    assert_eq!(first, Some(Input::DisplaceFrom { sessions: vec![ONE, TWO], number: 1, files: vec![FILE] }));
    assert!(!known.is_marked(ONE, FILE), "the mark is not logged yet");
    known.recorded(&[ONE, TWO], 1, &[FILE]);
    assert!(known.is_marked(ONE, FILE) && known.is_marked(TWO, FILE));
    assert_eq!(known.heard(ONE), Some(Input::Heard { session: ONE, number: 1 }));
    assert!(!known.is_marked(ONE, FILE), "the mark must be logged again");
    assert_eq!(
        known.record(BTreeSet::from([ONE]), vec![FILE]),
        Some(Input::DisplaceFrom { sessions: vec![ONE], number: 2, files: vec![FILE] })
    );
}

#[test]
fn earlier_leaders_mark_lasts_until_acknowledged() {
    let mark = |number| LostLockMark { number, ..LostLockMark::default() };
    let mut known = LostLockMarks::new([(ONE, mark(7)), (TWO, mark(3))]);
    assert!(known.has_unacknowledged_loss(ONE, FILE), "it does not know yet");
    assert_eq!(known.heard(ONE), Some(Input::Heard { session: ONE, number: 7 }));
    assert!(!known.has_unacknowledged_loss(ONE, FILE));
    assert_eq!(
        known.record(BTreeSet::from([ONE]), vec![FILE]),
        Some(Input::DisplaceFrom { sessions: vec![ONE], number: 8, files: vec![FILE] })
    );
    known.ended(TWO);
    assert!(!known.has_unacknowledged_loss(TWO, FILE) && !known.is_marked(TWO, FILE));
}

#[test]
fn a_mark_with_too_many_files_covers_all_for_good() {
    let mut mark = LostLockMark::default();
    for number in 1..MAX_FILES as u64 + 3 {
        mark.widen(number, &[InodeId(number)]);
        assert_eq!((mark.covers(InodeId(1)), mark.covers(FILE)), (true, number > MAX_FILES as u64));
    }
}
