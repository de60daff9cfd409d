use forebay_types::{Epoch, Geometry, LifetimeClass, PgId, ShardId, StripeId};

use super::*;
use crate::record::Chunk;

fn key() -> ChunkKey {
    (StripeId::new(PgId(3), ShardId(5), LifetimeClass::Dataset, 1), 2)
}

fn wanted(blocks: Range<u32>, checked: bool) -> BlockSelection {
    BlockSelection { blocks, checked }
}

/// The header block of a chunk of four blocks, and those blocks.
fn written() -> (Vec<u8>, Vec<u8>) {
    let payload: Vec<u8> = (0..4 * BLOCK).map(|at| (at / 7) as u8).collect();
    let chunk = Chunk {
        key: key(),
        geometry: Geometry { data: 4, parity: 2 },
        epoch: Epoch(6),
        crcs: crc::block_crcs(&payload),
    };
    let kind = RecordKind::Chunk(chunk);
    (Record { segment: 9, offset: 8192, generation: 11, sequence: 13, durable: 12, kind }.encode(), payload)
}

#[test]
fn only_what_a_chunk_has_is_read_of_it() {
    let chunk = 4 * BLOCK as u32;
    assert_eq!(BlockSelection::all_of(chunk), wanted(0..4, true));
    assert!(wanted(0..4, false).are_in(chunk) && wanted(3..4, true).are_in(chunk));
    assert!(!wanted(3..5, true).are_in(chunk) && !wanted(2..2, true).are_in(chunk));
}

#[test]
fn verification_finds_bad_blocks_and_wrong_headers() {
    let (header, mut payload) = written();
    let verify = |wanted: BlockSelection, payload: &[u8]| wanted.verify(key(), 13, &header, payload);
    assert_eq!(verify(wanted(1..3, true), &payload[BLOCK..3 * BLOCK]), Ok(crc::block_crcs(&payload[BLOCK..3 * BLOCK])));
    payload[2 * BLOCK] ^= 1;
    assert_eq!(verify(wanted(1..3, true), &payload[BLOCK..3 * BLOCK]), Err(2));
    let sent = verify(wanted(1..3, false), &payload[BLOCK..3 * BLOCK]).unwrap();
    assert_ne!(sent, crc::block_crcs(&payload[BLOCK..3 * BLOCK]), "the receiver can detect the corruption");
    for checked in [true, false] {
        let blocks = wanted(1..2, checked);
        let other = (key().0, 3);
        assert_eq!(blocks.verify(other, 13, &header, &payload[BLOCK..2 * BLOCK]), Err(1), "another chunk's");
        assert_eq!(blocks.verify(key(), 14, &header, &payload[BLOCK..2 * BLOCK]), Err(1), "an older record");
        assert_eq!(blocks.verify(key(), 13, &payload[..BLOCK], &payload[BLOCK..2 * BLOCK]), Err(1), "no header");
    }
}
