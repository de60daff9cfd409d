use bytes::Bytes;
use forebay_types::{Geometry, Location, StripeId, StripeRef};

use super::*;

const MIB: u64 = BLOCK_BYTES;

fn buffer(pieces: &[(u64, u64)]) -> WriteBuffer {
    let mut data = WriteBuffer::default();
    pieces.iter().for_each(|&(offset, len)| data.write(offset, Bytes::from(vec![7; len as usize])));
    data
}

fn extent(offset: u64, len: u64, stripe: u128) -> Extent {
    let (stripe, geometry) = (StripeId(stripe), Geometry { data: 4, parity: 2 });
    let location = Location::Stripe(StripeRef { stripe, geometry, chunk_bytes: 1 << 18, offset: 0 });
    Extent { range: ByteRange::new(offset, len), location }
}

#[test]
fn only_whole_blocks_and_a_long_tail_count() {
    let found = |pieces: &[(u64, u64)]| Vec::from_iter(ranges(&buffer(pieces)).iter().map(|it| (it.offset, it.len)));
    assert_eq!(found(&[(0, 16 << 10)]), []);
    assert_eq!(found(&[(0, (16 << 10) + 1)]), [(0, (16 << 10) + 1)]);
    assert_eq!(found(&[(1, 2 * MIB)]), [(MIB, MIB)]);
    assert_eq!(found(&[(0, MIB / 2), (MIB / 2, MIB)]), [(0, MIB), (MIB, MIB / 2)]);
    assert_eq!(found(&[(0, MIB / 2), (MIB / 2 + 1, MIB / 2 - 1), (3 * MIB, MIB)]), [(3 * MIB, MIB)]);
}

#[test]
fn the_hash_depends_on_the_data_and_the_scope_but_not_on_the_writes() {
    let hash = |fs, key: Option<&DataKey>, user, pieces: &[(u64, u64)]| {
        let data = buffer(pieces);
        ScopeKey::new(FsId(fs), key, user).block(&data, ranges(&data)[0], 8).hash
    };
    let (whole, key) = ([(0, MIB)], DataKey::from_bytes(&[1; 32]));
    let first = hash(1, None, None, &whole);
    assert_eq!(hash(1, None, None, &[(MIB, 47_008), (MIB + 47_008, MIB - 47_008)]), first);
    let others = [
        hash(2, None, None, &whole),
        hash(1, key.as_ref(), None, &whole),
        hash(1, None, Some(0), &whole),
        hash(1, None, Some(u32::MAX), &whole),
        hash(1, None, None, &[(0, MIB - 1)]),
        first,
    ];
    assert_eq!(std::collections::BTreeSet::from(others).len(), others.len());
}

#[test]
fn a_hint_with_any_changed_bit_is_refused() {
    let data = buffer(&[(MIB, MIB)]);
    let block = ScopeKey::new(FsId(1), None, None).block(&data, ranges(&data)[0], 8);
    let written = [extent(0, 10, 1), extent(MIB / 2, MIB, 2), extent(MIB * 3 / 2, MIB, 3)];
    let hint = block.hint(&written.each_ref()).unwrap();
    assert!(block.accepts(&hint));
    assert_eq!(
        Vec::from_iter(block.extents(&hint)),
        Vec::from_iter(written.iter().filter_map(|it| it.clip(block.range)))
    );
    assert_eq!(block.hint(&[&written[1]]), None);
    let encoded = forebay_wire::encode(&hint);
    // A changed hash files the hint under another block.
    for bit in hint.hash.len() * 8..encoded.len() * 8 {
        let mut damaged = encoded.to_vec();
        damaged[bit / 8] ^= 1 << (bit % 8);
        let read = forebay_wire::decode::<Hint>(&damaged).ok().filter(|read| *read != hint);
        assert!(read.is_none_or(|read| !block.accepts(&read)), "bit {bit}");
    }
    assert!(!Block { hash: [0; 32], ..block }.accepts(&hint));
}
