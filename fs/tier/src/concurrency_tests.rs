use super::*;

/// A store that a host keeps as busy as its limit allows.
#[derive(Default)]
struct Model {
    limits: Concurrency,
    now_ms: u64,
}

impl Model {
    /// Runs for a minute, and returns the limits of its second half. `latency_ms` gets the requests in flight.
    fn run(&mut self, latency_ms: impl Fn(u64) -> u64) -> Vec<usize> {
        let (started_ms, mut seen) = (self.now_ms, Vec::new());
        while self.now_ms < started_ms + 60_000 {
            let limit = self.limits.limit;
            let took_ms = latency_ms(limit as u64);
            self.now_ms += took_ms.max(1);
            for _ in 0..limit {
                self.limits.record(self.now_ms, took_ms);
            }
            if self.now_ms > started_ms + 30_000 {
                seen.push(self.limits.limit);
            }
        }
        seen.sort_unstable();
        seen.dedup();
        seen
    }
}

#[test]
fn limit_follows_latency_within_bounds() {
    let limits = [0, 20, 200].map(|took_ms| Model::default().run(|_| took_ms));
    assert_eq!(limits, [[LEAST], [40], [MOST]]);
}

#[test]
fn a_saturated_store_does_not_raise_the_limit() {
    // It serves 100 requests per second, so each further request in flight adds 10 ms to all of them.
    let limits = Model::default().run(|in_flight| in_flight * 10);
    assert!(limits.iter().all(|&limit| limit <= 3 * LEAST), "{limits:?}");
}

#[test]
fn a_distant_store_is_kept_busy_up_to_its_capacity() {
    // 200 ms away, and 500 requests per second: 100 in flight saturate it.
    let limits = Model::default().run(|in_flight| (in_flight * 2).max(200));
    assert!(limits.iter().all(|&limit| limit >= 100), "{limits:?}");
}

#[test]
fn a_lasting_change_of_latency_is_learned() {
    let mut store = Model::default();
    assert_eq!(store.run(|_| 20), [40]);
    assert_eq!(store.run(|_| 200), [MOST]);
    assert_eq!(store.run(|_| 20), [40]);
}

#[test]
fn slow_requests_among_fast_ones_are_not_a_queue() {
    let mut store = Concurrency::default();
    let limits = (0..1000).map(|n| store.record(n, if n % 8 == 0 { 200 } else { u64::MAX }));
    assert_eq!(limits.max(), Some(MOST));
}
