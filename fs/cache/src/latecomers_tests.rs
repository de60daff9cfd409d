use super::*;

#[test]
fn straggler_gets_short_timeout_until_it_recovers() {
    let drives = [1, 2, 3].map(DriveId);
    let (none, third) = (BTreeSet::new(), BTreeSet::from([drives[2]]));
    let mut latecomers = Latecomers::default();
    assert_eq!(latecomers.patience(&third), PATIENCE_NS);
    latecomers.note(&drives, &third);
    assert_eq!(latecomers.patience(&third), AGAIN_PATIENCE_NS);
    assert_eq!(latecomers.patience(&BTreeSet::from([drives[1], drives[2]])), PATIENCE_NS, "the second was not");
    // A write to other drives does not change the straggler's state.
    latecomers.note(&drives[..2], &none);
    assert_eq!(latecomers.patience(&third), AGAIN_PATIENCE_NS);
    latecomers.note(&drives, &none);
    assert_eq!(latecomers.patience(&third), PATIENCE_NS);
}
