use super::*;

#[test]
fn a_close_is_remembered_or_not_after_since() {
    let at = |secs: u64| Timestamp { secs: secs as i64, nanos: 0 };
    let file = |n: u64| (FsId(1), InodeId(n));
    let files = 3 * GENERATION as u64 + 7;
    let mut times = CloseTimes::new(at(0));
    for n in 1..=files {
        times.closed(file(n));
        times.tick(at(n));
    }
    assert_eq!(times.since(), at(2 * GENERATION as u64));
    for n in 1..=files {
        assert_eq!(times.get(file(n)), Some(at(n)).filter(|closed| *closed > times.since()), "file {n}");
    }
}
