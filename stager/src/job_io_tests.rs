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
