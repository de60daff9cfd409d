use bytes::Bytes;
use forebay_types::TierId;
use proptest::prelude::*;

use super::*;

/// Builds consecutive extents from (kind, length, preceding gap in the object).
fn extents(shape: &[(u8, u64, u64)]) -> Vec<Extent> {
    let (mut at, mut object_at) = (0, 0);
    let mut out = Vec::new();
    for &(kind, len, gap) in shape {
        object_at += gap;
        let location = match kind {
            0 => Location::Hole,
            1 => Location::Inline(Bytes::from(vec![1; len as usize])),
            key => Location::Object(ObjectRef {
                tier: TierId(1),
                key: format!("k{}", key % 2),
                etag: "e".into(),
                object_bytes: u64::MAX,
                offset: object_at,
            }),
        };
        out.push(Extent { range: ByteRange::new(at, len), location });
        (at, object_at) = (at + len, object_at + len);
    }
    out
}

#[test]
fn verified_parts_hold_whole_blocks_and_if_possible_whole_stripes() {
    for (data, block_mib, part_mib) in
        [(2, 1, 4), (3, 1, 3), (5, 1, 5), (6, 4, 12), (5, 4, 4), (4, 16, 16), (4, 64, 16)]
    {
        assert_eq!(verified_part_bytes(Geometry { data, parity: 2 }, block_mib << 20), part_mib << 20, "{data}");
    }
}

#[test]
fn parts_are_whole_stripes() {
    let mib = 1 << 20;
    assert_eq!(part_bytes(Geometry { data: 4, parity: 2 }), 4 * mib);
    assert_eq!(part_bytes(Geometry { data: 3, parity: 2 }), 5 * 3 * mib / 4);
    assert_eq!(part_bytes(Geometry { data: 32, parity: 2 }), 8 * mib);
    let parts = plan(&extents(&[(2, 10, 0)]), 4);
    assert_eq!(parts.iter().map(|p| (p.range.offset, p.range.len)).collect::<Vec<_>>(), [(0, 4), (4, 4), (8, 2)]);
    assert_eq!(parts[2].object.offset, 8);
}

#[test]
fn small_ranges_of_one_object_share_a_part() {
    let shape =
        [(2, 5, 0), (2, 5, 1), (3, 5, 0), (0, 5, 0), (3, 5, 0), (1, 5, 0), (2, 5, 0), (1, 5, 0), (2, SMALL_BYTES, 0)];
    let parts = plan(&extents(&shape), 1 << 20);
    let ranges: Vec<_> = parts.iter().map(|p| (p.range.offset, p.range.len, p.expect.len())).collect();
    assert_eq!(ranges, [(0, 35, 3), (10, 15, 2), (40, SMALL_BYTES, 1)]);
}

#[test]
fn exchanges_are_few_and_fit_a_message() {
    let mut written_over = extents(&[(2, 199, 0), (1, 1, 0)].repeat(20_000));
    assert_eq!(plan(&written_over, 4 << 20).len(), 20);
    for extent in &mut written_over {
        if let Location::Object(object) = &mut extent.location {
            object.key = "k".repeat(4000);
        }
    }
    let fits = |part: &Part| forebay_wire::encoded_bytes(&part.expect) < limits::BODY_MAX_BYTES / 2;
    assert!(plan(&written_over, 4 << 20).iter().all(fits));
}

/// Restarting with the whole range after each concurrent write could find it all evicted again, and never finish.
#[test]
fn range_evicted_after_its_recall_is_not_refetched() {
    let cold = extents(&[(2, 12, 0)]);
    let mut left = RemainingRanges::all_of(ByteRange::new(0, 12));
    assert_eq!(left.among(&cold), cold);
    let parts = plan(&cold, 4);
    let overtaken = [&parts[2], &parts[0]];
    left.tried(3, &overtaken);
    let ranges: Vec<ByteRange> = plan(&left.among(&cold), 100).iter().flat_map(Part::ranges).collect();
    assert_eq!(ranges, [ByteRange::new(0, 4), ByteRange::new(8, 4)]);
    assert_eq!((left.idle_passes(), left.is_nothing()), (0, false));
    left.tried(2, &overtaken);
    assert_eq!(left.idle_passes(), 1);
    left.tried(2, &[]);
    assert_eq!((left.idle_passes(), left.is_nothing()), (0, true));
}

proptest! {
    #[test]
    fn only_overtaken_ranges_remain_after_a_pass(
        before in prop::collection::vec((0u8..4, 1u64..40, 0u64..2), 0..20),
        after in prop::collection::vec((0u8..4, 1u64..40, 0u64..2), 0..20),
        overtakes in any::<u64>(),
    ) {
        let (parts, after) = (plan(&extents(&before), 16), extents(&after));
        let is_overtaken = |(at, _): &(usize, &Part)| overtakes >> (at % 64) & 1 == 1;
        let overtaken: Vec<&Part> = parts.iter().enumerate().filter(is_overtaken).map(|(_, part)| part).rev().collect();
        let mut left = RemainingRanges::all_of(ByteRange::between(0, u64::MAX));
        left.tried(parts.len(), &overtaken);
        let mut overtaken: Vec<ByteRange> = overtaken.into_iter().flat_map(Part::ranges).collect();
        overtaken.sort_unstable();
        let expected = overtaken.iter().flat_map(|range| after.iter().filter_map(|extent| extent.clip(*range)));
        prop_assert_eq!(left.among(&after), expected.collect::<Vec<_>>());
    }

    #[test]
    fn parts_cover_exactly_the_cold_bytes(
        shape in prop::collection::vec((0u8..4, 1u64..40, 0u64..2), 0..20),
        part_bytes in 1u64..50,
    ) {
        let extents = extents(&shape);
        let parts = plan(&extents, part_bytes);
        for part in &parts {
            prop_assert!((1..=part_bytes).contains(&part.bytes()));
            prop_assert_eq!(&part.expect[0].location, &Location::Object(part.object.clone()));
            let (first, last) = (part.expect[0].range, part.expect[part.expect.len() - 1].range);
            prop_assert_eq!(part.range, ByteRange::between(first.offset, last.end()));
            prop_assert!(part.ranges().is_sorted());
            for extent in &part.expect {
                prop_assert!(extents.iter().any(|all| all.clip(extent.range).as_ref() == Some(extent)));
                let Location::Object(object) = &extent.location else { panic!("hot bytes recalled") };
                prop_assert_eq!(&object.key, &part.object.key);
            }
        }
        let mut ranges: Vec<ByteRange> = parts.iter().flat_map(Part::ranges).collect();
        ranges.sort_unstable();
        prop_assert!(ranges.is_sorted_by(|one, next| one.end() <= next.offset));
        prop_assert_eq!(parts.iter().map(Part::bytes).sum::<u64>(), cold_bytes(&extents));
    }
}

#[test]
fn zeros_become_holes_by_aligned_blocks() {
    let mut data = vec![0; 4 * HOLE_BYTES as usize];
    data[HOLE_BYTES as usize] = 1;
    let [first, second] = [HOLE_BYTES, 2 * HOLE_BYTES];
    let ends = [(10, first, true), (first, second, false), (second, 4 * HOLE_BYTES + 10, true)];
    assert_eq!(zero_runs(10, &data), ends.map(|(start, end, is_zero)| (ByteRange::between(start, end), is_zero)));
    assert_eq!(zero_runs(10, &[]), []);
}
