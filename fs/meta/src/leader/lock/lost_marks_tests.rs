use super::*;

const ONE: SessionId = SessionId(1);
const TWO: SessionId = SessionId(2);

#[test]
fn acknowledgement_carries_the_number_of_its_mark() {
    let mut known = LostLockMarks::default();
    assert_eq!(known.record(BTreeSet::new()), None);
    assert_eq!(known.heard(ONE), None);
    let first = known.record(BTreeSet::from([ONE, TWO]));
    assert_eq!(first, Some(Input::Displace { sessions: vec![ONE, TWO], number: 1 }));
    assert!(!known.is_marked(ONE), "the mark is not logged yet");
    known.recorded(&[ONE, TWO], 1);
    assert!(known.is_marked(ONE) && known.is_marked(TWO));
    assert_eq!(known.heard(ONE), Some(Input::Heard { session: ONE, number: 1 }));
    assert!(!known.is_marked(ONE), "the mark must be logged again");
    assert_eq!(known.record(BTreeSet::from([ONE])), Some(Input::Displace { sessions: vec![ONE], number: 2 }));
}

#[test]
fn earlier_leaders_mark_lasts_until_acknowledged() {
    let mut known = LostLockMarks::new([(ONE, 7), (TWO, 3)]);
    assert!(known.has_unacknowledged_loss(ONE), "it does not know yet");
    assert_eq!(known.heard(ONE), Some(Input::Heard { session: ONE, number: 7 }));
    assert!(!known.has_unacknowledged_loss(ONE));
    assert_eq!(known.record(BTreeSet::from([ONE])), Some(Input::Displace { sessions: vec![ONE], number: 8 }));
    known.ended(TWO);
    assert!(!known.has_unacknowledged_loss(TWO) && !known.is_marked(TWO));
}
