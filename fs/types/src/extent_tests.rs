use proptest::prelude::*;

use super::*;

fn frame(stored: Vec<u32>, frame_bytes: u32, offset: u32) -> FrameRef {
    let stripe = crate::StripeId(1);
    let at = StripeRef { stripe, geometry: Geometry { data: 4, parity: 2 }, chunk_bytes: 1 << 18, offset: 1000 };
    FrameRef { at, codec: Codec::Lz4, frame_bytes, blocks: stored.into(), offset }
}

#[test]
fn frame_window_covers_requested_bytes() {
    const BLOCK: u32 = limits::COMPRESSION_BLOCK_BYTES as u32;
    let whole = frame(vec![100, BLOCK, 50], 2 * BLOCK + 60, 0);
    assert!(whole.is_sound(u64::from(2 * BLOCK + 60)) && !whole.is_sound(u64::from(2 * BLOCK + 61)));
    assert_eq!(whole.window(2 * BLOCK + 60).stored, 1000..1000 + 150 + BLOCK);
    let FrameWindow { blocks, stored, within } = FrameRef { offset: BLOCK + 5, ..whole.clone() }.window(BLOCK);
    assert_eq!((blocks, stored), (1..3, 1100..1150 + BLOCK));
    assert_eq!(within, 5..BLOCK as usize + 5);
    let last = FrameRef { offset: 2 * BLOCK + 59, ..whole.clone() }.window(1);
    assert_eq!((last.blocks, last.within), (2..3, 59..60));
    for stored in [vec![100, BLOCK], vec![100, BLOCK + 1, 50], vec![100, BLOCK, 61], vec![0, BLOCK, 50]] {
        assert!(!FrameRef { blocks: stored.into(), ..whole.clone() }.is_sound(1));
    }
}

proptest! {
    #[test]
    fn frame_slices_save_as_much_as_the_whole(stored in 1u32..65_536, cut in 1u64..65_536) {
        let whole = Location::Compressed(frame(vec![stored], 65_536, 0));
        let saved = whole.saved_bytes(65_536);
        prop_assert_eq!(saved, 65_536 - u64::from(stored));
        let (a, b) = (whole.slice(0, cut).saved_bytes(cut), whole.slice(cut, 65_536 - cut).saved_bytes(65_536 - cut));
        prop_assert!(a <= cut && a + b <= saved && saved - (a + b) <= 1, "{a} and {b} of {saved}");
    }

    #[test]
    fn clip_preserves_file_offsets(data in proptest::collection::vec(any::<u8>(), 1..200), at in 0u64..1000, from in 0u64..1300, len in 0u64..300) {
        let whole = Extent { range: ByteRange::new(at, data.len() as u64), location: Location::Inline(data.clone().into()) };
        let wanted = ByteRange::new(from, len);
        match whole.clip(wanted) {
            None => prop_assert!(whole.range.intersect(wanted).is_none()),
            Some(Extent { range, location: Location::Inline(bytes) }) => {
                prop_assert_eq!(Some(range), whole.range.intersect(wanted));
                prop_assert_eq!(&bytes[..], &data[(range.offset - at) as usize..(range.end() - at) as usize]);
            }
            Some(other) => prop_assert!(false, "changed kind: {other:?}"),
        }
    }

    #[test]
    fn ranges_never_wrap(offset: u64, len: u64) {
        let range = ByteRange::new(offset, len);
        prop_assert!(range.end() >= range.offset);
    }
}
