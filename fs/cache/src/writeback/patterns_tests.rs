use super::*;

const RECORD: u64 = 47_008;

#[test]
fn interleaved_records_need_few_requests_and_none_for_other_writers_bytes() {
    let (mut patterns, mut requests) = (WritePatterns::default(), 0);
    let mut leased: [Vec<ByteRange>; 2] = Default::default();
    // Two of four writers are on this node. The kernel sends each record's first page separately.
    for number in (0..4000).filter(|number| number % 4 < 2) {
        let (writer, start) = (number % 4, number * RECORD);
        let cut = (start + 1).next_multiple_of(4096);
        for piece in [ByteRange::between(start, cut), ByteRange::between(cut, start + RECORD)] {
            patterns.note(writer, piece);
            let leased = &mut leased[writer as usize];
            if !leased.iter().any(|range| range.intersect(piece) == Some(piece)) {
                requests += 1;
                *leased = patterns.ahead(writer);
                assert!(
                    leased.iter().all(|range| range.len == RECORD && range.offset % (4 * RECORD) == writer * RECORD)
                );
            }
        }
    }
    assert!(requests <= 30, "{requests} requests");
}

#[test]
fn sequential_run_is_expected_to_double() {
    let mut patterns = WritePatterns::default();
    for n in 0..SEQUENTIAL_WRITES {
        assert!(patterns.ahead(1).is_empty());
        patterns.note(1, ByteRange::new(1000 + n * 10, 10));
    }
    assert_eq!(patterns.ahead(1), [ByteRange::new(1160, 160)]);
}

#[test]
fn irregular_and_repeated_writes_predict_nothing() {
    let mut patterns = WritePatterns::default();
    for offset in [500, 100, 900, 950, 300, 300, 300, 300] {
        patterns.note(1, ByteRange::new(offset, 10));
        assert!(patterns.ahead(1).is_empty(), "at {offset}");
    }
}
