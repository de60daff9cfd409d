use proptest::prelude::*;

use super::*;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// Reads records of `len` bytes, each in `pieces` requests. Returns the offsets in MiB prefetched at each record.
fn run(strides: &mut StrideDetector, offsets: impl IntoIterator<Item = u64>, len: u64, pieces: u64) -> Vec<Vec<u64>> {
    let record = |at: u64| {
        let piece = len / pieces;
        let asked = (0..pieces).flat_map(|n| strides.reads(1, ByteRange::new(at + n * piece, piece)));
        let asked: Vec<ByteRange> = asked.collect();
        assert!(asked.iter().all(|range| range.len == len), "{asked:?}");
        asked.iter().map(|range| range.offset / MIB).collect()
    };
    offsets.into_iter().map(record).collect()
}

#[test]
fn three_equal_steps_prefetch_each_record_once() {
    for pieces in [1, 4] {
        let asked = run(&mut StrideDetector::default(), (0..8).map(|n| n * 10 * MIB), 64 * KIB, pieces);
        assert_eq!(
            asked,
            [vec![], vec![], vec![], vec![40], vec![50, 60], vec![70, 80], vec![90, 100], vec![110, 120]]
        );
    }
}

#[test]
fn prefetch_stays_within_the_byte_limit() {
    let asked = run(&mut StrideDetector::default(), (0..40).map(|n| n * 10 * MIB), 2 * MIB, 2);
    let ahead = |n: usize| asked[..=n].iter().flatten().filter(|at| **at > n as u64 * 10).count();
    assert_eq!((0..40).map(ahead).max(), Some(2));
}

#[test]
fn sequential_random_and_backward_reads_do_not_prefetch() {
    let none = |offsets: Vec<u64>| run(&mut StrideDetector::default(), offsets, 64 * KIB, 1).concat().is_empty();
    assert!(none((0..100).map(|n| n * 64 * KIB).collect()));
    assert!(none([7, 3, 90, 14, 60, 61, 5, 80].map(|n| n * MIB).to_vec()));
    assert!(none((0..20).rev().map(|n| n * 2 * MIB).collect()));
    assert!(none((0..100).map(|n| n * 128 * KIB).collect()), "that is read around");
}

#[test]
fn handles_are_tracked_independently() {
    let mut strides = StrideDetector::default();
    let mut asked = 0;
    for n in 0..8 {
        for handle in 0..4 {
            asked += strides.reads(handle, ByteRange::new((4 * n + handle) * MIB, 4 * KIB)).len();
        }
    }
    assert!(asked >= 4 * 4, "{asked}");
}

#[test]
fn records_that_are_rounded_to_pages_are_prefetched_sixteen_ahead() {
    const RECORD: u64 = 47_008;
    for ranks in [5, 8, 13, 1000] {
        let (mut strides, mut asked) = (StrideDetector::default(), Vec::<ByteRange>::new());
        for (n, at) in (0..300).map(|n| (n, (n * ranks + 3) * RECORD)) {
            let read = ByteRange::between(at / PAGE * PAGE, (at + RECORD).next_multiple_of(PAGE));
            assert!(
                n < 40 || asked.iter().any(|it| it.offset <= read.offset && read.end() <= it.end()),
                "{ranks}: {n}"
            );
            asked.extend(strides.reads(1, read));
            assert!(n < 40 || asked.iter().filter(|it| it.offset > at).count() == 16, "{ranks}: {n}");
        }
        let mean = asked.iter().map(|it| it.len).sum::<u64>() / asked.len() as u64;
        assert!(mean <= RECORD + 4 * PAGE, "{ranks}: {mean}");
    }
}

proptest! {
    #[test]
    fn extreme_offsets_do_not_overflow(reads in proptest::collection::vec((0_u64..4, any::<u64>(), 1_u64..MIB), 1..60)) {
        let mut strides = StrideDetector::default();
        for (handle, offset, len) in reads {
            let offset = offset.min(u64::MAX - len);
            prop_assert!(strides.reads(handle, ByteRange::new(offset, len)).len() as u64 <= MAX_PREFETCHED);
        }
    }
}
