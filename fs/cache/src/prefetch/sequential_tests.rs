use super::*;

const HALF: u64 = MIB / 2;

/// What a stream fetches for reads of `len` bytes at these offsets.
fn fetched(offsets: impl IntoIterator<Item = u64>, len: u64) -> Vec<ByteRange> {
    let (mut stream, mut file) = (None, ReadHistory::default());
    let advance = |offset| {
        let stream = stream.get_or_insert_with(|| SequentialStream::new(offset));
        assert!(stream.distance(offset).is_some(), "{offset}");
        let wanted = stream.advance(ByteRange::new(offset, len), 8 * MIB, &mut file, [].into_iter());
        file.settle(wanted.map_or(0, |wanted| wanted.len), if offset < stream.fetched_to { len } else { 0 });
        wanted
    };
    offsets.into_iter().filter_map(advance).collect()
}

#[test]
fn a_stream_fetches_each_byte_once_and_stays_a_window_ahead() {
    let in_order: Vec<u64> = (0..200).map(|n| n * HALF).collect();
    let swapped = in_order.iter().map(|offset| if *offset < 4 * MIB { *offset } else { offset ^ HALF }).collect();
    for offsets in [in_order, swapped] {
        let ranges = fetched(offsets, HALF);
        assert_eq!((ranges[0].offset, ranges.last().unwrap().end()), (HALF, 108 * MIB));
        assert!(ranges.windows(2).all(|pair| pair[0].end() == pair[1].offset && pair[1].offset % MIB == 0));
        assert!(ranges.iter().all(|range| range.offset < 12 * MIB || range.len == 4 * MIB), "{ranges:?}");
    }
}

#[test]
fn single_records_and_strides_fetch_little_or_nothing_more() {
    assert_eq!(fetched([0], HALF), []);
    assert_eq!(fetched([50 * MIB, 50 * MIB + HALF], HALF), []);
    assert_eq!(fetched((0..100).map(|n| n * 2 * MIB), HALF), []);
    let record = fetched((0..16).map(|n| 50 * MIB + n * HALF), HALF);
    assert_eq!(record.last().unwrap().end(), 60 * MIB);
}

#[test]
fn a_distant_read_starts_another_stream() {
    let mut stream = SequentialStream::new(100 * MIB);
    stream.advance(ByteRange::new(100 * MIB, MIB), MIB, &mut ReadHistory::default(), [].into_iter());
    let distances = [97, 99, 101, 103, 104].map(|mib| stream.distance(mib * MIB).map(|bytes| bytes / MIB));
    assert_eq!(distances, [None, Some(2), Some(0), Some(2), None]);
}
