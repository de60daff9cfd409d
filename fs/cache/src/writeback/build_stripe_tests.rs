use super::*;

fn run(at: u64, pieces: &[usize]) -> Run {
    Run { file_offset: at, pieces: pieces.iter().map(|len| Bytes::from(vec![at as u8; *len])).collect() }
}

#[test]
fn runs_are_concatenated_and_zero_padded() {
    let (geometry, stripe) = (Geometry { data: 2, parity: 1 }, StripeId(1));
    let runs = [run(7, &[3000, 2000]), run(9000, &[1])];
    let BuiltStripe { layout, data, extents } = build_stripe(stripe, geometry, &[runs.into()], None).unwrap();
    assert_eq!((layout.chunk_bytes, data.len()), (4096, 8192));
    assert!(data[..5000].iter().all(|b| *b == 7) && data[5001..].iter().all(|b| *b == 0));
    let at = StripeRef { stripe, geometry, chunk_bytes: 4096, offset: 0 };
    let expected = [(7, 5000, 0), (9000, 1, 5000)].map(|(file, len, offset)| Extent {
        range: ByteRange::new(file, len),
        location: Location::Stripe(StripeRef { offset, ..at }),
    });
    assert_eq!(extents, [expected]);
}

/// Incompressible data.
fn noise(len: usize) -> Bytes {
    let mut state = 0x2545_f491_u32;
    let next = || {
        state ^= state << 13;
        state ^= state >> 17;
        state ^= state << 5;
        state as u8
    };
    std::iter::repeat_with(next).take(len).collect::<Vec<u8>>().into()
}

#[test]
fn only_compressible_data_is_stored_in_frames() {
    const FRAME: usize = limits::FRAME_MAX_BYTES;
    let (geometry, stripe) = (Geometry { data: 32, parity: 1 }, StripeId(1));
    let runs = [
        // Three frames, of which the middle one does not compress.
        Run { file_offset: 5, pieces: vec![Bytes::from(vec![1; FRAME]), noise(FRAME), Bytes::from(vec![2; 20_000])] },
        Run { file_offset: 1 << 30, pieces: vec![noise(FRAME + 100)] },
        run(1 << 40, &[COMPRESSED_FROM_BYTES as usize - 1]),
    ];
    let built = build_stripe(stripe, geometry, &[runs.into()], Some(Codec::Lz4)).unwrap();
    let [extents] = &built.extents[..] else { panic!("of one file") };
    let shape = extents.iter().map(|extent| {
        let is_frame = matches!(extent.location, Location::Compressed(_));
        (extent.range.offset, extent.range.len as usize, is_frame)
    });
    let expected = [
        (5, FRAME, true),
        (5 + FRAME as u64, FRAME, false),
        (5 + 2 * FRAME as u64, 20_000, true),
        (1 << 30, FRAME + 100, false),
        (1 << 40, COMPRESSED_FROM_BYTES as usize - 1, false),
    ];
    assert_eq!(shape.collect::<Vec<_>>(), expected);
    let mut end = 0;
    for extent in extents {
        let at = extent.location.stripe().unwrap();
        assert_eq!(at.offset, end, "end to end");
        let stored = match &extent.location {
            Location::Compressed(frame) => {
                assert!(frame.is_sound(extent.range.len));
                let window = frame.window(extent.range.len as u32);
                let stored = built.data.slice(window.stored.start as usize..window.stored.end as usize);
                let byte = if extent.range.offset == 5 { 1 } else { 2 };
                assert!(compress::decompress(frame, &window, stored).unwrap().iter().all(|b| *b == byte));
                frame.stored_bytes() as u32
            }
            _ => extent.range.len as u32,
        };
        end += stored;
    }
    assert!(built.data.len() < 3 * FRAME, "{}", built.data.len());
}

#[test]
fn extents_locate_each_file_in_a_shared_stripe() {
    let (geometry, stripe) = (Geometry { data: 2, parity: 1 }, StripeId(1));
    let files: Vec<Vec<Run>> = (1..=5).map(|n| vec![run(n, &[20_000]), run(100_000 + n, &[n as usize])]).collect();
    let built = build_stripe(stripe, geometry, &files, None).unwrap();
    assert_eq!(built.data.len(), built.layout.data_bytes() as usize);
    for (n, extents) in (1..).zip(&built.extents) {
        let ranges: Vec<(u64, u64)> = extents.iter().map(|extent| (extent.range.offset, extent.range.len)).collect();
        assert_eq!(ranges, [(n, 20_000), (100_000 + n, n)]);
        for extent in extents {
            let at = extent.location.stripe().unwrap().offset as usize;
            let bytes = &built.data[at..at + extent.range.len as usize];
            assert!(bytes.iter().all(|byte| *byte == extent.range.offset as u8));
        }
    }
}
