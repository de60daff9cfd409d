use forebay_types::LifetimeClass;
use forebay_types::{Geometry, PgId, ShardId, StripeId, StripeRef};
use proptest::prelude::*;

use super::*;

const BLOCK: usize = limits::COMPRESSION_BLOCK_BYTES;

/// Compresses data from pieces of which some hold a whole block, and some do not.
fn compress(codec: Codec, data: &[u8]) -> Option<Frame> {
    super::compress(codec, &Vec::from_iter(data.chunks(100_000).map(Bytes::copy_from_slice)))
}

/// Generates a compressible block for each `true` in `kinds` and a random one for each `false`, less `cut` bytes at the
/// end.
fn data(kinds: &[bool], cut: usize) -> Vec<u8> {
    let mut state = 0x9e37_79b9_7f4a_7c15_u64;
    let mut random = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state as u8
    };
    let mut all: Vec<u8> = Vec::new();
    for (n, text) in kinds.iter().enumerate() {
        if *text {
            all.extend((0..BLOCK).map(|at| b"results of the job, line by line; "[(at + n) % 34]));
        } else {
            all.extend((0..BLOCK).map(|_| random()));
        }
    }
    all.truncate(all.len().saturating_sub(cut).max(1));
    all
}

fn reference(codec: Codec, frame: &Frame, bytes: usize, offset: u32) -> FrameRef {
    let stripe = StripeId::new(PgId(1), ShardId(0), LifetimeClass::Job, 7);
    let geometry = Geometry { data: 4, parity: 2 };
    let at = StripeRef { stripe, geometry, chunk_bytes: limits::CHUNK_MAX_BYTES as u32, offset: 100 };
    FrameRef { at, codec, frame_bytes: bytes as u32, blocks: frame.blocks.clone().into(), offset }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn any_window_of_a_frame_round_trips(
        kinds in proptest::collection::vec(any::<bool>(), 1..=16),
        cut in 0..BLOCK,
        zstd: bool,
        from in 0.0..1.0_f64,
        to in 0.0..1.0_f64,
    ) {
        let (codec, data) = (if zstd { Codec::Zstd } else { Codec::Lz4 }, data(&kinds, cut));
        let Some(frame) = compress(codec, &data) else {
            // Either too much of the data is random, or only blocks that were not probed would shrink.
            let text = kinds.iter().filter(|text| **text).count();
            let tried = [0, kinds.len() / 2, kinds.len() - 1].iter().any(|n| kinds[*n]);
            prop_assert!(!tried || text * 8 <= kinds.len() + 8, "{kinds:?}");
            return Ok(());
        };
        prop_assert!(frame.stored.len() <= data.len() / 8 * 7);
        let (a, b) = ((from * data.len() as f64) as usize, (to * data.len() as f64) as usize);
        let (from, to) = (a.min(b), (a.max(b) + 1).min(data.len()));
        let whole = reference(codec, &frame, data.len(), from as u32);
        prop_assert!(whole.is_sound((to - from) as u64));
        let window = whole.window((to - from) as u32);
        let stored = window.stored.start as usize - 100..window.stored.end as usize - 100;
        let found = decompress(&whole, &window, Bytes::copy_from_slice(&frame.stored[stored]));
        prop_assert_eq!(&found.unwrap()[..], &data[from..to]);
    }

    #[test]
    fn garbage_frame_never_panics(mut noise in proptest::collection::vec(any::<u8>(), 1..2000), zstd: bool) {
        let codec = if zstd { Codec::Zstd } else { Codec::Lz4 };
        noise.insert(0, 0xff);
        let frame = Frame { blocks: vec![noise.len() as u32], stored: noise.clone() };
        let whole = reference(codec, &frame, BLOCK, 0);
        let _ = decompress(&whole, &whole.window(BLOCK as u32), noise.into());
    }
}

#[test]
fn a_stream_that_does_not_compress_is_probed_rarely_until_it_does() {
    let mut backoff = Backoff::default();
    for _ in 0..2 {
        assert_eq!(Vec::from_iter((1..=70).filter(|_| backoff.next_is_probed())), [1, 2, 3, 4, 32, 64]);
        backoff.reset();
    }
}

#[test]
fn text_compresses_and_random_data_does_not() {
    for codec in [Codec::Lz4, Codec::Zstd] {
        assert_eq!(compress(codec, &data(&[false; 16], 0)), None);
        let text = compress(codec, &data(&[true; 16], 0)).unwrap();
        assert!(text.stored.len() < BLOCK, "{}", text.stored.len());
        let mixed = compress(codec, &data(&[true, false, true, false], 0)).unwrap();
        assert_eq!((mixed.blocks[1], mixed.blocks[3]), (BLOCK as u32, BLOCK as u32), "kept as they are");
        assert_eq!(compress(codec, &[]), None);
    }
}
