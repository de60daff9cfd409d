use super::*;

#[test]
fn straggler_gets_short_timeout_until_it_recovers() {
    let drives = [1, 2, 3].map(DriveId);
    let (none, third) = (BTreeSet::new(), BTreeSet::from([drives[2]]));
    let mut stragglers = Stragglers::default();
    assert_eq!(stragglers.timeout(&third), TIMEOUT_NS);
    stragglers.note(&drives, &third);
    assert_eq!(stragglers.timeout(&third), REPEAT_TIMEOUT_NS);
    assert_eq!(stragglers.timeout(&BTreeSet::from([drives[1], drives[2]])), TIMEOUT_NS, "the second was not");
    // A write to other drives does not change the straggler's state.
    stragglers.note(&drives[..2], &none);
    assert_eq!(stragglers.timeout(&third), REPEAT_TIMEOUT_NS);
    stragglers.note(&drives, &none);
    assert_eq!(stragglers.timeout(&third), TIMEOUT_NS);
}
