use super::*;

fn batch(number: u64) -> Records {
    Records { numbers: vec![number], bytes: STREAM_WRITE_BYTES }
}

#[test]
fn a_batch_waits_longer_only_for_writes_that_are_in_flight() {
    let (mut pacer, start) = (FlushPacer::default(), Instant::now());
    (1..=4).for_each(|number| pacer.begin(&batch(number)));
    let mut complete = |number, after| {
        pacer.complete(batch(number));
        pacer.release(start + after)
    };
    assert_eq!(complete(1, Duration::ZERO), [1]);
    assert!(complete(2, FLUSH_INTERVAL).is_empty());
    assert_eq!(complete(3, BUSY_FLUSH_INTERVAL), [3, 2]);
    assert_eq!(complete(4, BUSY_FLUSH_INTERVAL + FLUSH_INTERVAL), [4]);
}
