use super::*;

fn space(total_bytes: u64, used_bytes: u64) -> Capacity {
    Capacity { total_bytes, used_bytes, free_bytes: total_bytes - used_bytes, ..Capacity::default() }
}

#[test]
fn the_trend_predicts_when_the_space_is_full() {
    let (mut history, start) = (History::default(), Instant::now());
    let mut at = |seconds, used| history.record(start + Duration::from_secs(seconds), &space(10_000, used));
    assert_eq!(at(0, 1000), None);
    assert_eq!(at(60, 3000), None, "a burst is no trend");
    assert_eq!(at(600, 7000), Some(Trend { window_s: 600, bytes_per_sec: 10.0, full_in_s: Some(300) }));
    assert_eq!(at(1000, 0), Some(Trend { window_s: 1000, bytes_per_sec: -1.0, full_in_s: None }));
    assert_eq!(at(4600, 3600), Some(Trend { window_s: 3600, bytes_per_sec: 1.0, full_in_s: Some(6400) }));
}

#[test]
fn a_returning_host_does_not_count_as_growth() {
    let (mut history, start) = (History::default(), Instant::now());
    history.record(start, &space(5000, 2500));
    assert_eq!(history.record(start + TREND_LEAST, &space(6000, 3000)), None);
}
