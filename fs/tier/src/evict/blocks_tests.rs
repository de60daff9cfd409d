use proptest::prelude::*;

use super::*;

const KEY: &str = "evicted/object.1";

fn data(len: usize) -> Vec<u8> {
    (0..len as u32).map(|n| n.wrapping_mul(2_654_435_761).to_be_bytes()[0]).collect()
}

fn object(data: &[u8], piece_bytes: usize) -> Vec<u8> {
    let mut encoder = Encoder::new(KEY, data.len() as u64);
    data.chunks(piece_bytes).flat_map(|piece| encoder.encode(piece)).collect()
}

proptest! {
    #[test]
    fn any_range_decodes_and_any_damage_in_it_is_found(
        len in prop_oneof![1..70_000usize, Just(16_384usize), Just(32_769usize)],
        piece_bytes in 100..40_000usize,
        picks in any::<[prop::sample::Index; 3]>(),
    ) {
        let data = data(len);
        let object = object(&data, piece_bytes);
        prop_assert_eq!(object.len() as u64, stored_bytes(len as u64));
        let start = picks[0].index(len);
        let end = start + 1 + picks[1].index(len - start);
        let range = ByteRange::between(start as u64, end as u64);
        let fetched = stored_range(len as u64, range);
        let mut stored = object[fetched.offset as usize..fetched.end() as usize].to_vec();
        prop_assert!(decode(KEY, range, &stored).unwrap() == data[start..end]);
        prop_assert!(decode("evicted/another.1", range, &stored).is_err());
        let at = picks[2].index(stored.len());
        prop_assert!(decode(KEY, range, &stored[..at]).is_err());
        stored[at] ^= 1;
        prop_assert!(decode(KEY, range, &stored).is_err());
    }
}

#[test]
fn a_block_in_another_place_is_damage() {
    let object = object(&[0; 2 * BLOCK_BYTES as usize], 1000);
    let second = ByteRange::new(BLOCK_BYTES, BLOCK_BYTES);
    let first_block = &object[..STORED_BLOCK_BYTES as usize];
    assert_eq!(decode(KEY, second, first_block), Err(Damaged { offset: STORED_BLOCK_BYTES }));
}

#[test]
fn stored_layout_is_data_then_hash_of_data_index_and_name() {
    let hash = blake3::hash(b"abc\0\0\0\0\0\0\0\0object.1");
    assert_eq!(object(b"abc", 2), [&b"abc"[..], &hash.as_bytes()[..16]].concat());
    assert_eq!(stored_bytes(16_385), 16_417);
}
