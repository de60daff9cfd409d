use proptest::prelude::*;

use super::*;

#[test]
fn is_the_castagnoli_crc() {
    assert_eq!(crc32c(b"123456789"), 0xe306_9283);
}

#[test]
fn shared_memory_has_the_same_crcs() {
    for len in [0, 8, BLOCK_BYTES, 8 * BLOCK_BYTES, 19 * BLOCK_BYTES + 16] {
        let bytes: Vec<u8> = (0..len).map(|n| (n % 251) as u8).collect();
        let words =
            Vec::from_iter(bytes.as_chunks::<8>().0.iter().map(|word| AtomicU64::new(u64::from_ne_bytes(*word))));
        assert_eq!(shared_block_crcs(&words), block_crcs(&bytes), "{len}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn one_flipped_bit_is_found_in_its_block(blocks in 1usize..8, fill: u8, at: prop::sample::Index, bit in 0u8..8) {
        let mut bytes = vec![fill; blocks * BLOCK_BYTES];
        let crcs = block_crcs(&bytes);
        prop_assert_eq!(verify(&bytes, &crcs), Ok(()));
        let at = at.index(bytes.len());
        bytes[at] ^= 1 << bit;
        prop_assert_eq!(verify(&bytes, &crcs), Err(Mismatch { block: (at / BLOCK_BYTES) as u32 }));
    }
}

#[test]
fn a_missing_or_left_over_crc_is_a_mismatch() {
    let bytes = vec![1u8; 2 * BLOCK_BYTES];
    let crcs = block_crcs(&bytes);
    assert_eq!(verify(&bytes, &crcs[..1]), Err(Mismatch { block: 1 }));
    assert_eq!(verify(&bytes[..BLOCK_BYTES], &crcs), Err(Mismatch { block: 1 }));
}

#[test]
fn every_length_and_alignment_gives_the_checksums_of_single_blocks() {
    let bytes: Vec<u8> = (0..20 * BLOCK_BYTES as u32).map(|n| (n.wrapping_mul(0x9e37_79b9) >> 24) as u8).collect();
    for (start, blocks, more) in [(0, 0, 0), (0, 7, 0), (0, 8, 0), (1, 8, 1), (3, 16, 0), (0, 19, 100)] {
        let mut part = bytes[start..start + blocks * BLOCK_BYTES + more].to_vec();
        let crcs: Vec<u32> = part.chunks(BLOCK_BYTES).map(crc32c).collect();
        assert_eq!((&block_crcs(&part), verify(&part, &crcs)), (&crcs, Ok(())));
        assert_eq!(combine(&crcs[..blocks]), crc32c(&part[..blocks * BLOCK_BYTES]));
        for block in 0..blocks {
            part[block * BLOCK_BYTES + 77] ^= 4;
            assert_eq!(verify(&part, &crcs), Err(Mismatch { block: block as u32 }));
            part[block * BLOCK_BYTES + 77] ^= 4;
        }
    }
}
