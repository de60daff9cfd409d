use forebay_types::{Geometry, ObjectRef, StripeRef};
use proptest::prelude::*;

use super::*;

proptest! {
    #[test]
    fn pieces_cover_the_range_once(
        shape in prop::collection::vec((0u64..5, 1u64..20), 0..10),
        range in (0u64..60, 0u64..100),
        piece_bytes in 1u64..12,
    ) {
        let mut at = 0;
        let extents: Vec<Extent> = shape
            .iter()
            .map(|&(gap, len)| {
                let range = ByteRange::new(at + gap, len);
                at = range.end();
                Extent { range, location: Location::Inline(Bytes::from(vec![1; len as usize])) }
            })
            .collect();
        let range = ByteRange::new(range.0, range.1);
        let mut next = range.offset;
        for piece in pieces(&extents, range, piece_bytes) {
            prop_assert_eq!(piece.range.offset, next);
            prop_assert!(!piece.range.is_empty() && piece.range.len <= piece_bytes);
            let inside = extents.iter().any(|extent| extent.range.intersect(piece.range).is_some());
            prop_assert_eq!(inside, piece.location != Location::Hole);
            next = piece.range.end();
        }
        prop_assert_eq!(next, range.end());
    }
}

/// An extent in one of two stripes or two objects.
fn stored(range: ByteRange, container: u8, offset: u32) -> Extent {
    let (stripe, geometry) = (StripeId(container.into()), Geometry { data: 4, parity: 2 });
    let (key, etag) = (container.to_string(), "e".to_owned());
    let location = match container {
        0 | 1 => Location::Stripe(StripeRef { stripe, geometry, chunk_bytes: 256 << 10, offset }),
        _ => Location::Object(ObjectRef { tier: TierId(1), key, etag, object_bytes: 1 << 20, offset: offset.into() }),
    };
    Extent { range, location }
}

fn read(extent: &Extent) -> Bytes {
    let (salt, offset) = match &extent.location {
        Location::Stripe(at) => (at.stripe.0 as u64, u64::from(at.offset)),
        Location::Object(at) => (at.key.parse().unwrap(), at.offset),
        other => panic!("{other:?}"),
    };
    (offset..offset + extent.range.len).map(|at| ((at + 61 * salt) % 251) as u8).collect()
}

#[test]
fn interleaved_fragments_take_one_read_for_each_container() {
    let fragment = |n: u32| stored(ByteRange::new(u64::from(n) * 10, 10), (n % 4) as u8, n * 10);
    let extents: Vec<Extent> = (0..4000).map(fragment).collect();
    assert_eq!(gather(&extents, true).len(), 4);
    assert_eq!(gather(&extents, false).len(), 2 + 2000);
}

proptest! {
    #[test]
    fn gathered_reads_return_each_extent_once(shape in prop::collection::vec((0u8..4, 0u32..60_000, 1u64..300), 0..24)) {
        let extent = |(n, &(container, offset, len)): (u64, &(u8, u32, u64))| {
            stored(ByteRange::new(n * 300, len), container, offset)
        };
        let extents: Vec<Extent> = (0..).zip(&shape).map(extent).collect();
        let mut found = Vec::new();
        for gathered in gather(&extents, true) {
            found.extend(gathered.split(&read(&gathered.source)));
        }
        found.sort_unstable();
        prop_assert_eq!(found, extents.iter().map(read).enumerate().collect::<Vec<_>>());
    }
}
