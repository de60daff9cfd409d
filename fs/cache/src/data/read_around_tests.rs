use forebay_types::{LifetimeClass, PgId, ShardId};
use proptest::prelude::*;

use super::*;

const MIB: u64 = 1 << 20;

fn stripe(number: u64) -> StripeId {
    StripeId::new(PgId(0), ShardId(0), LifetimeClass::Dataset, number)
}

/// Test data that depends on its stripe and offset.
fn content(stripe: StripeId, range: Range<u32>) -> Bytes {
    range.map(|at| (stripe.sequence() as u32 ^ at ^ (at >> 8) ^ (at >> 16)) as u8).collect()
}

/// Reads as the client does. Returns the data and the number of bytes fetched from drives.
fn read(read_around: &mut ReadAround, stripe: StripeId, len: u32, wanted: Range<u32>) -> (Bytes, u64) {
    if let Some(bytes) = read_around.find(stripe, &wanted).map(join) {
        return (bytes, 0);
    }
    let range = read_around.widen(stripe, len, wanted.clone());
    let bytes = content(stripe, range.clone());
    if range != wanted {
        read_around.keep(stripe, range.start, vec![bytes.clone()]);
    }
    let from = (wanted.start - range.start) as usize;
    (bytes.slice(from..from + wanted.len()), range.len() as u64)
}

#[test]
fn second_small_read_fetches_the_whole_region() {
    let mut read_around = ReadAround::new(8 * MIB);
    let len = 3 << 19;
    assert_eq!(read_around.widen(stripe(1), len, 4096..8192), 4096..8192);
    assert_eq!(read_around.widen(stripe(1), len, 0..4096), 0..1 << 20);
    read_around.keep(stripe(1), 0, vec![content(stripe(1), 0..1 << 20)]);
    assert_eq!(read_around.find(stripe(1), &(9000..9100)).map(join), Some(content(stripe(1), 9000..9100)));
    let over_the_edge = (1 << 20) - 9..(1 << 20) + 9;
    assert_eq!(read_around.find(stripe(1), &over_the_edge), None);
    assert_eq!(read_around.widen(stripe(1), len, over_the_edge.clone()), over_the_edge);
    assert_eq!(read_around.widen(stripe(1), len, (1 << 20)..(1 << 20) + 9), (1 << 20)..(1 << 20) + 9);
    assert_eq!(read_around.widen(stripe(1), len, len - 9..len), 1 << 20..len, "the rest of the stripe");
}

#[test]
fn sequential_reads_are_not_widened() {
    let mut read_around = ReadAround::new(8 * MIB);
    for start in (0..1 << 20).step_by(1 << 19) {
        let half = start..start + (1 << 19);
        assert_eq!(read_around.widen(stripe(1), 1 << 20, half.clone()), half);
    }
}

#[test]
fn zero_capacity_disables_read_around() {
    let mut read_around = ReadAround::new(0);
    for _ in 0..9 {
        assert_eq!(read_around.widen(stripe(1), 1 << 20, 0..4096), 0..4096);
    }
}

#[test]
fn sweep_evicts_unused_regions() {
    let mut read_around = ReadAround::new(8 * MIB);
    for number in [1, 2] {
        read_around.keep(stripe(number), 0, vec![content(stripe(number), 0..1 << 20)]);
    }
    read_around.sweep();
    assert_eq!(read_around.bytes(), 2 * MIB, "it was used since the last time");
    assert!(read_around.find(stripe(2), &(0..1)).is_some());
    read_around.sweep();
    assert_eq!(read_around.bytes(), MIB);
    read_around.sweep();
    assert_eq!((read_around.bytes(), read_around.kept.len(), read_around.by_use.len()), (0, 0, 0));
}

#[test]
fn hit_on_the_shared_data_saves_its_entry_from_eviction() {
    let (mut read_around, region) = (ReadAround::new(2 * MIB), Bytes::from(vec![0; 1 << 20]));
    let data = read_around.data();
    for number in 1..=9 {
        read_around.keep(stripe(number), 0, vec![region.clone()]);
        assert!(data.find(stripe(1), &(0..1)).is_some());
    }
    assert_eq!((data.find(stripe(8), &(0..1)), data.bytes()), (None, 2 * MIB));
}

#[test]
fn prefetch_is_announced_once_then_cached_or_abandoned() {
    let mut read_around = ReadAround::new(8 * MIB);
    assert!(
        read_around.expect(stripe(1), 70_000..74_096)
            && !read_around.expect(stripe(1), 71_000..72_000)
            && read_around.expect(stripe(1), 90_000..91_000)
            && read_around.expect(stripe(2), 0..9)
    );
    assert!(
        read_around.is_prefetching(stripe(1), &(70_000..70_100)) && !read_around.is_prefetching(stripe(3), &(0..1))
    );
    read_around.abort_prefetch(stripe(2), 0);
    assert!(!read_around.is_prefetching(stripe(2), &(0..1)));
    let wanted = 70_000..74_096;
    read_around.keep(stripe(1), wanted.start, vec![content(stripe(1), wanted.clone())]);
    assert!(!read_around.is_prefetching(stripe(1), &wanted) && !read_around.expect(stripe(1), 70_000..74_096));
    assert_eq!(read_around.find(stripe(1), &(71_000..72_000)).map(join), Some(content(stripe(1), 71_000..72_000)));
    assert_eq!(read_around.find(stripe(1), &(69_000..70_001)), None);
    assert_eq!(read_around.find(stripe(1), &(74_000..74_097)), None);
    // A larger entry for the region replaces it.
    read_around.keep(stripe(1), 0, vec![content(stripe(1), 0..1 << 20)]);
    assert_eq!((read_around.bytes(), read_around.by_use.len()), (MIB, 1));
    assert_eq!(read_around.find(stripe(1), &(69_000..70_001)).map(join), Some(content(stripe(1), 69_000..70_001)));
    assert!(!ReadAround::new(0).expect(stripe(1), 0..9));
}

/// Reads random 4 KiB blocks from `stripes` stripes of 1 MiB. Returns the mean bytes fetched per read in the second
/// half.
fn bytes_a_read(most: u64, stripes: u64, reads: u64) -> u64 {
    let mut read_around = ReadAround::new(most);
    let (mut state, mut all) = (88_172_645_463_325_252_u64, 0);
    for turn in 0..reads {
        // xorshift64 (Marsaglia, 2003)
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        let start = (state >> 40) as u32 % 256 * 4096;
        let (_, read) = read(&mut read_around, stripe(state % stripes), 1 << 20, start..start + 4096);
        all += if turn >= reads / 2 { read } else { 0 };
    }
    all / (reads / 2)
}

#[test]
fn small_table_is_cached_and_large_dataset_wastes_little() {
    assert_eq!(bytes_a_read(64 * MIB, 64, 4_000), 0);
    let large = bytes_a_read(64 * MIB, 1 << 16, 40_000);
    assert!(large <= 4096 + MISS_CREDIT + 1024, "{large} bytes for each 4 KiB");
}

/// A reader that counts its requests to the drives.
struct Counter {
    read_around: ReadAround,
    region: Bytes,
    random: u64,
    narrow: u64,
    widened: u64,
}

impl Counter {
    fn new(max_bytes: u64) -> Self {
        let (read_around, region) = (ReadAround::new(max_bytes), vec![0; 1 << 20].into());
        Self { read_around, region, random: 88_172_645_463_325_252, narrow: 0, widened: 0 }
    }

    fn read(&mut self, number: u64, wanted: Range<u32>) {
        if self.read_around.find(stripe(number), &wanted).is_some() {
            return;
        }
        if self.read_around.widen(stripe(number), 1 << 20, wanted.clone()) == wanted {
            self.narrow += 1;
        } else {
            self.widened += 1;
            self.read_around.keep(stripe(number), 0, vec![self.region.clone()]);
        }
    }

    /// Reads 4 KiB from random stripes. Returns how many requests were narrow, and how many widened.
    fn read_at_random(&mut self, stripes: Range<u64>, reads: u64) -> (u64, u64) {
        (self.narrow, self.widened) = (0, 0);
        for _ in 0..reads {
            self.random ^= self.random << 13;
            self.random ^= self.random >> 7;
            self.random ^= self.random << 17;
            self.read(stripes.start + (self.random >> 20) % (stripes.end - stripes.start), 0..4096);
        }
        (self.narrow, self.widened)
    }
}

#[test]
fn random_reads_of_twice_the_cache_are_hardly_widened() {
    for max_bytes in [64 * MIB, 256 * MIB, 1024 * MIB] {
        let (_, widened) = Counter::new(max_bytes).read_at_random(0..2048, 40_000);
        assert!(widened <= 40, "{widened} of 40,000 reads were widened with {max_bytes} bytes of cache");
    }
}

#[test]
fn table_that_fits_takes_two_requests_per_region() {
    assert_eq!(Counter::new(768 * MIB).read_at_random(0..256, 10_000), (256, 256));
}

#[test]
fn widening_resumes_when_the_working_set_fits_again() {
    let mut counter = Counter::new(256 * MIB);
    counter.read_at_random(0..2048, 10_000);
    let (narrow, widened) = counter.read_at_random(5000..5256, 10_000);
    assert!(narrow <= 3 * 256 && widened == 256, "{narrow} narrow, {widened} widened");
    assert_eq!(counter.read_at_random(5000..5256, 10_000), (0, 0));
}

#[test]
fn policy_sees_few_of_the_misses_that_it_keeps_declining_and_still_notices_a_change() {
    let mut counter = Counter::new(16 * MIB);
    let data = counter.read_around.data();
    let mut seen_of = |stripes: Range<u64>, misses: u64| {
        let seen = (0..misses).filter(|_| !data.skips_miss()).map(|_| counter.read_at_random(stripes.clone(), 1));
        seen.fold((0, 0), |all, (narrow, widened)| (all.0 + narrow, all.1 + widened))
    };
    seen_of(0..4096, 2048);
    assert_eq!(seen_of(0..4096, 8192), (1024, 0));
    assert_eq!(seen_of(5000..5008, 1200).1, 8);
    assert!(!data.skips_miss());
}

#[test]
fn busy_region_is_widened_among_scattered_reads() {
    let mut counter = Counter::new(256 * MIB);
    counter.read_at_random(1..1 << 20, 1000);
    for _ in 0..9 {
        assert_eq!(counter.read_around.bytes(), 0);
        counter.read_at_random(1..1 << 20, 10);
        counter.read(0, 0..4096);
    }
    assert!(counter.read_around.find(stripe(0), &(8192..12_288)).is_some());
}

#[test]
fn small_files_read_in_order_take_two_requests_per_stripe() {
    const FILE_BYTES: u32 = 100 << 10;
    let mut counter = Counter::new(64 * MIB);
    for number in 0..500 {
        for file in 0..10 {
            counter.read(number, file * FILE_BYTES..(file + 1) * FILE_BYTES);
        }
    }
    assert_eq!((counter.narrow, counter.widened), (500, 500));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn reads_are_correct_and_stay_within_limit_and_credit(
        reads in proptest::collection::vec((0_u64..6, 0_u32..1500, 1_u32..900, any::<bool>()), 1..60),
        most in prop_oneof![Just(0), Just(MIB), Just(3 * MIB)],
    ) {
        let mut read_around = ReadAround::new(most);
        let len = 1500 << 10;
        let (mut wanted_in_all, mut read_in_all, mut hits) = (0, 0, 0);
        for (number, start, count, sweep) in reads {
            let wanted = start << 10..((start + count) << 10).min(len);
            let (bytes, from_drives) = read(&mut read_around, stripe(number), len, wanted.clone());
            prop_assert_eq!(bytes, content(stripe(number), wanted.clone()));
            prop_assert!(read_around.bytes() <= most);
            prop_assert_eq!(read_around.bytes(), read_around.data.bytes());
            prop_assert_eq!(read_around.by_use.len(), read_around.kept.len());
            hits += u64::from(from_drives == 0);
            read_in_all += from_drives;
            wanted_in_all += u64::from(wanted.end - wanted.start) + MISS_CREDIT;
            if sweep {
                read_around.sweep();
            }
        }
        prop_assert!(read_in_all <= wanted_in_all + most + hits * HIT_CREDIT, "more was read than was earned");
    }
}

#[test]
fn part_matches_the_slice_and_copies_only_across_pieces() {
    let all = content(stripe(1), 0..100);
    let pieces = [all.slice(..30), all.slice(30..31), all.slice(31..)];
    for start in 0..=100 {
        for end in start..=100 {
            assert_eq!(part(&pieces, start..end), Some(all.slice(start..end)));
        }
        assert_eq!(part(&pieces, start..101), None);
    }
    assert_eq!(part(&pieces, 40..90).unwrap().as_ptr(), all[40..].as_ptr());
}

#[test]
fn speculation_ends_with_the_credit_until_hits_earn_more() {
    let mut read_around = ReadAround::new(2 * MIB);
    for number in 0..2 {
        assert!(read_around.speculate(stripe(number), 0..1 << 20));
        read_around.keep(stripe(number), 0, vec![content(stripe(number), 0..1 << 20)]);
    }
    assert!(!read_around.speculate(stripe(2), 0..4096));
    assert!(read_around.find(stripe(1), &(0..4096)).is_some());
    assert!(!read_around.speculate(stripe(1), 0..4096), "that is cached");
    assert!(read_around.speculate(stripe(2), 0..HIT_CREDIT as u32));
}
