use super::*;

#[test]
fn limit_follows_latency_within_bounds() {
    let limits = [0, 20, 200, u64::MAX].map(|took_ms| Concurrency::default().record(0, took_ms));
    assert_eq!(limits, [LEAST, 40, MOST, MOST]);
}

#[test]
fn queueing_does_not_raise_the_limit() {
    let mut store = Concurrency::default();
    store.record(0, 20);
    assert_eq!(store.record(1, 900), 40);
    assert_eq!(store.record(PERIOD_MS, 900), 40);
}

#[test]
fn old_latencies_are_forgotten() {
    let mut store = Concurrency::default();
    store.record(0, 1);
    assert_eq!(store.record(PERIOD_MS, 50), LEAST);
    assert_eq!(store.record(2 * PERIOD_MS, 60), 100);
    assert_eq!(store.record(9 * PERIOD_MS, 70), 140);
}
