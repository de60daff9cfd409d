use forebay_types::{Geometry, LifetimeClass, ObjectRef, PgId, ShardId, StripeId, StripeRef, TierId};
use proptest::prelude::*;

use super::*;

const STRIPE: u64 = 1 << 20;

/// The kind of a range in a test map. Only the location of the data matters here.
#[derive(Clone, Debug)]
enum What {
    Gap,
    Stripe,
    Inline,
    Object,
}

fn extent(offset: u64, len: u64, what: &What, n: u64) -> Option<Extent> {
    let location = match what {
        What::Gap => return None,
        What::Inline => Location::Inline(vec![n as u8; len.min(limits::INLINE_MAX as u64) as usize].into()),
        What::Object => {
            let (key, etag) = ("data".into(), "v1".into());
            Location::Object(ObjectRef { tier: TierId(1), key, etag, object_bytes: 1 << 40, offset })
        }
        What::Stripe => stripe(n),
    };
    let len = if let Location::Inline(bytes) = &location { bytes.len() as u64 } else { len };
    Some(Extent { range: ByteRange::new(offset, len), location })
}

fn stripe(n: u64) -> Location {
    let geometry = Geometry { data: 4, parity: 2 };
    let stripe = StripeId::new(PgId(1), ShardId(0), LifetimeClass::Job, n);
    Location::Stripe(StripeRef { stripe, geometry, chunk_bytes: 256 << 10, offset: 0 })
}

fn maps() -> impl Strategy<Value = Vec<Extent>> {
    let what =
        prop_oneof![1 => Just(What::Gap), 1 => Just(What::Inline), 1 => Just(What::Object), 5 => Just(What::Stripe)];
    let len = prop_oneof![1u64..200, 3000u64..20_000, 50_000u64..100_000, 900_000u64..3_000_000];
    (0u64..STRIPE * 2, proptest::collection::vec((len, what), 0..400)).prop_map(|(mut at, pieces)| {
        let mut map = Vec::new();
        for (n, (len, what)) in (0..).zip(pieces) {
            let extent = extent(at, len, &what, n);
            at += extent.as_ref().map_or(len, |extent| extent.range.len);
            map.extend(extent);
        }
        map
    })
}

/// The map after every part was written into a stripe of its own.
fn exchanged(map: &[Extent], parts: &[Part]) -> Vec<Extent> {
    let mut after = Vec::new();
    for extent in map {
        let mut at = extent.range.offset;
        for part in parts.iter().filter(|part| part.range.intersect(extent.range).is_some()) {
            after.extend(extent.clip(ByteRange::between(at, part.range.offset)));
            at = part.range.end();
        }
        after.extend(extent.clip(ByteRange::between(at, extent.range.end())));
    }
    after.extend(parts.iter().zip(1 << 20..).map(|(part, n)| Extent { range: part.range, location: stripe(n) }));
    after.sort_by_key(|extent| extent.range.offset);
    after
}

proptest! {
    #[test]
    fn parts_are_adjacent_and_worthwhile_and_plans_converge(map in maps()) {
        let mut map = map;
        let hot = |extent: &&Extent| !matches!(extent.location, Location::Object(_));
        let bytes = |map: &[Extent]| map.iter().filter(hot).map(|extent| extent.range.len).sum::<u64>();
        let all = bytes(&map);
        for pass in 0.. {
            prop_assert!(pass < 12, "packing does not end");
            let parts = plan(&map, STRIPE);
            for part in &parts {
                prop_assert!(part.expect.len() > 1 && part.expect.len() <= limits::EXTENTS_PER_EXCHANGE);
                prop_assert_eq!(part.range.offset / STRIPE, (part.range.end() - 1) / STRIPE);
                let mut at = part.range.offset;
                for extent in &part.expect {
                    prop_assert_eq!(extent.range.offset, at);
                    at = extent.range.end();
                    let of = map.iter().find(|whole| whole.clip(extent.range).as_ref() == Some(extent));
                    prop_assert!(of.is_some_and(|whole| hot(&whole)), "{:?} is not in the map", extent);
                }
                prop_assert_eq!(at, part.range.end());
                prop_assert!(part.range.len < part.expect.len() as u64 * SMALL_BYTES);
            }
            if parts.is_empty() {
                break;
            }
            // Count extents split at stripe boundaries, as parts may split them. Each pass must reduce that count.
            let pieces = |map: &[Extent]| map.iter().flat_map(|extent| cut(extent, STRIPE).collect::<Vec<_>>()).count();
            let before = pieces(&map);
            map = exchanged(&map, &parts);
            prop_assert!(pieces(&map) < before);
            prop_assert_eq!(bytes(&map), all);
        }
        // Nothing worth defragmenting is left.
        for pair in map.windows(2).filter(|pair| pair.iter().all(|extent| hot(&extent))) {
            let [a, b] = pair else { unreachable!() };
            let merge_attrs = a.range.end() == b.range.offset && !b.range.offset.is_multiple_of(STRIPE);
            let within = a.range.offset / STRIPE == (b.range.end() - 1) / STRIPE;
            let region = ByteRange::new(a.range.offset / STRIPE * STRIPE, STRIPE);
            let whole = map.iter().filter(|other| other.range.intersect(region).is_some()).count() == 2;
            prop_assert!(!(merge_attrs && within && whole) || a.range.len + b.range.len >= 2 * SMALL_BYTES);
        }
    }
}

#[test]
fn random_writes_become_whole_stripes() {
    let blocks = 3 * STRIPE / 4096;
    let map: Vec<Extent> = (0..blocks).filter_map(|n| extent(n * 4096, 4096, &What::Stripe, n)).collect();
    let parts = plan(&map, STRIPE);
    let ranges: Vec<ByteRange> = parts.iter().map(|part| part.range).collect();
    assert_eq!(ranges, [0, 1, 2].map(|n| ByteRange::new(n * STRIPE, STRIPE)));
    assert_eq!(plan(&exchanged(&map, &parts), STRIPE), []);
}

#[test]
fn small_appends_are_merged_within_exchange_limits() {
    let map: Vec<Extent> = (0..20_000).filter_map(|n| extent(n * 100, 100, &What::Inline, n)).collect();
    let parts = plan(&map, STRIPE);
    assert!(
        parts.iter().all(|part| part.expect.len() <= limits::EXTENTS_PER_EXCHANGE
            && part.range.len <= limits::INLINE_BYTES_PER_EXCHANGE)
    );
    assert_eq!(parts.iter().map(|part| part.range.len).sum::<u64>(), 2_000_000);
}

#[test]
fn extents_separated_by_holes_are_not_merged() {
    let map: Vec<Extent> = (0..1000).filter_map(|n| extent(n * 8192, 4096, &What::Stripe, n)).collect();
    assert_eq!(plan(&map, STRIPE), []);
}
