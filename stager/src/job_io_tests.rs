use forebay_control::text::io_report;

use super::*;

fn reads(node: &str, count: u64, bytes: u64, time_us: u64) -> ActivityRow {
    let mut row = ActivityRow { node: node.into(), ..ActivityRow::default() };
    (0..count).for_each(|_| row.total.read.record(bytes, time_us));
    row
}

fn codes(rows: &[ActivityRow], incomplete: bool, staged_bytes: u64) -> Vec<String> {
    summarize(7, rows, incomplete, staged_bytes).unwrap().advice.into_iter().map(|advice| advice.code).collect()
}

#[test]
fn only_many_small_reads_get_advice() {
    assert_eq!(codes(&[reads("a", 20_000, 4096, 10)], false, 0), ["small-reads"]);
    assert!(codes(&[reads("a", 200, 4096, 10)], false, 0).is_empty());
    assert!(codes(&[reads("a", 20_000, 1 << 20, 10)], false, 0).is_empty());
}

#[test]
fn unread_inputs_get_advice_unless_counts_are_missing() {
    assert_eq!(codes(&[reads("a", 10, 1 << 20, 10)], false, 1 << 30), ["staged-unread"]);
    assert!(codes(&[reads("a", 10, 1 << 20, 10)], true, 1 << 30).is_empty());
    assert!(codes(&[reads("a", 1024, 1 << 20, 10)], false, 1 << 30).is_empty());
}

#[test]
fn a_slow_node_is_named_in_printable_text() {
    let node = |name, time_us| reads(name, 2000, 1 << 20, time_us);
    let io = summarize(7, &[node("a", 1000), node("b\x1b", 9000), node("c", 1000)], false, 0).unwrap();
    assert!(io_report(&io).contains("9 times as long on b\\u{1b} as"), "{}", io_report(&io));
    assert!(codes(&[node("a", 1000), node("b", 2000)], false, 0).is_empty());
    assert!(codes(&[node("a", 1000), node("b", 9000), node("c", 1000)], true, 0).is_empty());
    assert!(codes(&[node("a", 9000)], false, 0).is_empty());
}

#[test]
fn waits_are_split_by_operation_and_advice_starts_with_the_largest() {
    let report = |stat_us: u64, write_us: u64| {
        let (mut row, mut waits) = (reads("a", 20_000, 4096, 100), Waits::default());
        (0..20_000).for_each(|_| row.total.write.record(100, write_us));
        (0..1000).for_each(|_| waits.record(forebay_wire::activity::Call::Stat, stat_us));
        (row.total.metadata_operations, row.total.metadata_time_us) = (1001, 1000 * stat_us + 7);
        let mut io = summarize(7, &[row], false, 0).unwrap();
        add_waits(&mut io, waits);
        io
    };
    let codes = |io: &JobIo| Vec::from_iter(io.advice.iter().map(|advice| advice.code.clone()));
    let io = report(7000, 50);
    let parts = Vec::from_iter(io.waits.iter().map(|part| (part.operation.as_str(), part.requests, part.time_us)));
    assert_eq!(
        parts,
        [("stat", 1000, 7_000_000), ("read", 20_000, 2_000_000), ("write", 20_000, 1_000_000), ("other", 1, 7)]
    );
    assert_eq!(codes(&io), ["mostly-stat", "small-reads", "small-writes"]);
    assert!(io_report(&io).contains("waited 10.0s  stat 7.0s (1000)  read 2.0s"), "{}", io_report(&io));
    assert_eq!(codes(&report(1, 500)), ["small-writes", "small-reads"]);
}
