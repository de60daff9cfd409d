use forebay_types::{LifetimeClass, PgId, ShardId};
use proptest::prelude::*;

use super::*;

const MIB: u64 = 1 << 20;

fn stripe(number: u64) -> StripeId {
    StripeId::new(PgId(0), ShardId(0), LifetimeClass::Dataset, number)
}

/// Bytes that say where they are from.
fn content(stripe: StripeId, range: Range<u32>) -> Bytes {
    range.map(|at| (stripe.sequence() as u32 ^ at ^ (at >> 8) ^ (at >> 16)) as u8).collect()
}

/// Reads as the shell does; the bytes, and how many came from drives.
fn read(around: &mut ReadAround, stripe: StripeId, len: u32, wanted: Range<u32>) -> (Bytes, u64) {
    if let Some(bytes) = around.find(stripe, &wanted).map(join) {
        return (bytes, 0);
    }
    let range = around.widen(stripe, len, wanted.clone());
    let bytes = content(stripe, range.clone());
    if range != wanted {
        around.keep(stripe, range.start, vec![bytes.clone()]);
    }
    let from = (wanted.start - range.start) as usize;
    (bytes.slice(from..from + wanted.len()), range.len() as u64)
}

#[test]
fn a_region_is_read_as_a_whole_the_second_time() {
    let mut around = ReadAround::new(8 * MIB);
    let len = 3 << 19;
    assert_eq!(around.widen(stripe(1), len, 4096..8192), 4096..8192);
    assert_eq!(around.widen(stripe(1), len, 0..4096), 0..1 << 20);
    around.keep(stripe(1), 0, vec![content(stripe(1), 0..1 << 20)]);
    assert_eq!(around.find(stripe(1), &(9000..9100)).map(join), Some(content(stripe(1), 9000..9100)));
    let over_the_edge = (1 << 20) - 9..(1 << 20) + 9;
    assert_eq!(around.find(stripe(1), &over_the_edge), None);
    assert_eq!(around.widen(stripe(1), len, over_the_edge.clone()), over_the_edge);
    assert_eq!(around.widen(stripe(1), len, (1 << 20)..(1 << 20) + 9), (1 << 20)..(1 << 20) + 9);
    assert_eq!(around.widen(stripe(1), len, len - 9..len), 1 << 20..len, "the rest of the stripe");
}

#[test]
fn who_reads_from_front_to_end_gets_what_it_asks_for() {
    let mut around = ReadAround::new(8 * MIB);
    for start in (0..1 << 20).step_by(1 << 19) {
        let half = start..start + (1 << 19);
        assert_eq!(around.widen(stripe(1), 1 << 20, half.clone()), half);
    }
}

#[test]
fn without_memory_for_a_region_nothing_is_read_around() {
    let mut around = ReadAround::new(0);
    for _ in 0..9 {
        assert_eq!(around.widen(stripe(1), 1 << 20, 0..4096), 0..4096);
    }
}

#[test]
fn what_is_not_used_is_given_back() {
    let mut around = ReadAround::new(8 * MIB);
    for number in [1, 2] {
        around.keep(stripe(number), 0, vec![content(stripe(number), 0..1 << 20)]);
    }
    around.sweep();
    assert_eq!(around.bytes(), 2 * MIB, "it was used since the last time");
    assert!(around.find(stripe(2), &(0..1)).is_some());
    around.sweep();
    assert_eq!(around.bytes(), MIB);
    around.sweep();
    assert_eq!((around.bytes(), around.kept.len(), around.by_use.len()), (0, 0, 0));
}

#[test]
fn what_is_read_ahead_is_expected_once_and_then_here_or_given_up() {
    let mut around = ReadAround::new(8 * MIB);
    assert!(around.expect(stripe(1), 70_000) && !around.expect(stripe(1), 90_000) && around.expect(stripe(2), 0));
    assert!(around.is_coming(stripe(1), &(70_000..70_100)) && !around.is_coming(stripe(3), &(0..1)));
    around.give_up(stripe(2), 0);
    assert!(!around.is_coming(stripe(2), &(0..1)));
    let wanted = 70_000..74_096;
    around.keep(stripe(1), wanted.start, vec![content(stripe(1), wanted.clone())]);
    assert!(!around.is_coming(stripe(1), &wanted) && !around.expect(stripe(1), 70_000));
    assert_eq!(around.find(stripe(1), &(71_000..72_000)).map(join), Some(content(stripe(1), 71_000..72_000)));
    assert_eq!(around.find(stripe(1), &(69_000..70_001)), None);
    assert_eq!(around.find(stripe(1), &(74_000..74_097)), None);
    // More of the region takes its place.
    around.keep(stripe(1), 0, vec![content(stripe(1), 0..1 << 20)]);
    assert_eq!((around.bytes(), around.by_use.len()), (MIB, 1));
    assert_eq!(around.find(stripe(1), &(69_000..70_001)).map(join), Some(content(stripe(1), 69_000..70_001)));
    assert!(!ReadAround::new(0).expect(stripe(1), 0));
}

/// Blocks of 4 KiB anywhere in so many stripes of 1 MiB: the bytes read from drives for each of the last half of them.
fn bytes_a_read(most: u64, stripes: u64, reads: u64) -> u64 {
    let mut around = ReadAround::new(most);
    let (mut state, mut all) = (88_172_645_463_325_252_u64, 0);
    for turn in 0..reads {
        // xorshift64 (Marsaglia, 2003)
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        let start = (state >> 40) as u32 % 256 * 4096;
        let (_, read) = read(&mut around, stripe(state % stripes), 1 << 20, start..start + 4096);
        all += if turn >= reads / 2 { read } else { 0 };
    }
    all / (reads / 2)
}

#[test]
fn a_table_is_soon_here_and_a_large_dataset_costs_little_more_than_what_is_wanted() {
    assert_eq!(bytes_a_read(64 * MIB, 64, 4_000), 0);
    let large = bytes_a_read(64 * MIB, 1 << 16, 40_000);
    assert!(large <= 4096 + MISS_EARNS + 1024, "{large} bytes for each 4 KiB");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn bytes_are_those_of_the_stripe_and_no_more_are_kept_than_may_be(
        reads in proptest::collection::vec((0_u64..6, 0_u32..1500, 1_u32..900, any::<bool>()), 1..60),
        most in prop_oneof![Just(0), Just(MIB), Just(3 * MIB)],
    ) {
        let mut around = ReadAround::new(most);
        let len = 1500 << 10;
        let (mut wanted_in_all, mut read_in_all, mut hits) = (0, 0, 0);
        for (number, start, count, sweep) in reads {
            let wanted = start << 10..((start + count) << 10).min(len);
            let (bytes, from_drives) = read(&mut around, stripe(number), len, wanted.clone());
            prop_assert_eq!(bytes, content(stripe(number), wanted.clone()));
            prop_assert!(around.bytes() <= most);
            prop_assert_eq!(around.bytes(), around.kept.values().flat_map(|kept| &kept.pieces).map(|piece| piece.len() as u64).sum::<u64>());
            prop_assert_eq!(around.by_use.len(), around.kept.len());
            hits += u64::from(from_drives == 0);
            read_in_all += from_drives;
            wanted_in_all += u64::from(wanted.end - wanted.start) + MISS_EARNS;
            if sweep {
                around.sweep();
            }
        }
        prop_assert!(read_in_all <= wanted_in_all + most + hits * HIT_EARNS, "more was read than was earned");
    }
}

#[test]
fn a_part_of_pieces_is_the_same_part_of_all_and_copied_only_over_edges() {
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
