use super::*;

#[test]
fn pauses_double_up_to_the_longest() {
    let first = Backoff::from_millis(200, 15_000);
    let mut backoff = first;
    let pauses_ms = Vec::from_iter((0..100).map(|_| backoff.failed().as_millis() as u64));
    assert_eq!(pauses_ms[..7], [200, 400, 800, 1600, 3200, 6400, 12_800]);
    assert_eq!(pauses_ms[7..], [15_000; 93]);
    assert_eq!(pauses_ms, Vec::from_iter((0..100).map(|failures| first.after(failures).pause_ms())));
    assert_eq!(Backoff::from_millis(u64::MAX, u64::MAX).after(u32::MAX).pause_ms(), u64::MAX);
}
