use super::*;

#[test]
fn every_64th_call_checks_again_and_other_keys_are_unaffected() {
    let hints = Backoff::<8>::new();
    assert!(!hints.skips(0) && !hints.skips(3));
    hints.set(3, SKIPPED_CALLS);
    assert!(!hints.skips(11), "a key with the same entry");
    assert_eq!((0..100).take_while(|_| hints.skips(3)).count(), 63);
    assert!(!hints.skips(3));
}
