use forebay_types::{FsId, LifetimeClass, PgId, ShardId};
use proptest::prelude::*;

use super::*;

fn mix(n: u64) -> u64 {
    (n + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29).wrapping_mul(0xff51_afd7_ed55_8ccd).rotate_left(31)
}

/// An entry whose fields have only the bits of `mask`.
fn entry(seed: u64, mask: u64) -> Entry {
    let [a, b, c, d, e] = [0, 1, 2, 3, 4].map(|n| mix(seed * 5 + n) & mask);
    Entry {
        segment: a as u32,
        offset: (a >> 32) as u32,
        payload_bytes: b as u32,
        geometry: Geometry { data: (b >> 32) as u8, parity: (b >> 40) as u8 },
        epoch: Epoch(c),
        fingerprint: d,
        sequence: e,
        corrupt: b >> 63 == 1,
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn it_acts_as_an_ordered_map(
        masks in prop::array::uniform3(prop_oneof![Just(0), Just(u64::MAX), Just(0xf000), any::<u64>()]),
        steps in prop::collection::vec((0..600_u64, 0..8_u64), 2000),
    ) {
        let key = |n: u64| {
            let id = u128::from(mix(n) & masks[0]) << 64 | u128::from(mix(n + 600) & masks[1] ^ (n / 2));
            (StripeId(id), (n % 2 * 255) as u8)
        };
        let (mut live, mut model, mut list) = (LiveChunks::default(), BTreeMap::new(), KeyList::EMPTY);
        for (step, &(n, kind)) in (0..).zip(&steps) {
            // It grows, shrinks and grows again.
            if kind < if step / 700 == 1 { 7 } else { 1 } {
                prop_assert_eq!(live.remove(&key(n)), model.remove(&key(n)));
            } else {
                prop_assert_eq!(live.insert(key(n), entry(step, masks[2])), model.insert(key(n), entry(step, masks[2])));
            }
            prop_assert_eq!(live.get(&key(n / 2)), model.get(&key(n / 2)).copied());
            list.push(key(n));
            if step % 100 == 99 {
                let (all, after) = (|| model.iter().map(|(key, entry)| (*key, *entry)), key(n));
                prop_assert!(live.len() == model.len() && live.after(None).eq(all()));
                prop_assert!(live.after(Some(after)).eq(all().filter(|(key, _)| *key > after)));
                if step == 599 {
                    live = LiveChunks::of_sorted(all());
                }
            }
        }
        prop_assert!(list.iter().eq(steps.iter().map(|(n, _)| key(*n))));
    }
}

/// The bytes of index for each full chunk of a drive that 128 shards have filled over several starts.
fn bytes_per_chunk(chunks: u64) -> usize {
    let (mut live, mut segments) = (LiveChunks::default(), vec![KeyList::EMPTY; chunks.div_ceil(1008) as usize]);
    for n in 0..chunks {
        let (segment, pg, shard) = (n / 1008, mix(n) % 64 * 61, mix(n / 1008) % 128);
        let stripe = StripeId::new(PgId(pg as u32), ShardId(shard as u16), LifetimeClass::default(), n * 100);
        let key = (stripe.tagged(FsId(1)), (pg % 6) as u8);
        let entry = Entry {
            segment: (mix(segment) % 120_000) as u32,
            offset: (n % 1008 * (260 << 10)) as u32,
            payload_bytes: 256 << 10,
            geometry: Geometry { data: 4, parity: 2 },
            epoch: Epoch(n / 1000),
            fingerprint: mix(n),
            sequence: (n * 4 / chunks) << 40 | (n * 100),
            corrupt: false,
        };
        live.insert(key, entry);
        segments[segment as usize].push(key);
    }
    // The nodes of the map are about half full, and the allocator adds a header to each table.
    let of_pages = live.pages.values().map(|page| page.size_bytes() + size_of::<(ChunkKey, Table<FIELDS>)>() + 48);
    of_pages.chain(segments.iter().map(|keys| keys.0.size_bytes())).sum::<usize>() / chunks as usize
}

#[test]
fn the_index_takes_at_most_160_mib_for_each_tib() {
    for chunks in [20_000, 200_000] {
        let bytes = bytes_per_chunk(chunks);
        println!("{bytes} bytes for each of {chunks} chunks");
        assert!(bytes * 4 <= 160);
    }
}
