use proptest::prelude::*;

use super::*;

proptest! {
    #[test]
    fn chunks_are_the_smallest_that_hold_the_data(k in 1u8..=32, n in 1usize..=32 * limits::CHUNK_MAX_BYTES) {
        let geometry = Geometry { data: k, parity: 2 };
        match StripeLayout::for_data(geometry, n) {
            Ok(layout) => {
                prop_assert!(layout.data_bytes() as usize >= n);
                prop_assert!(usize::from(k) * (layout.chunk_bytes as usize - limits::BLOCK_BYTES) < n);
                prop_assert_eq!(StripeLayout::new(geometry, layout.chunk_bytes), Ok(layout));
            }
            Err(_) => prop_assert!(n > usize::from(k) * limits::CHUNK_MAX_BYTES),
        }
    }

    #[test]
    fn packed_items_do_not_overlap_and_waste_little(
        k in 1u8..=16,
        sizes in prop::collection::vec(1usize..200_000, 1..40),
    ) {
        let geometry = Geometry { data: k, parity: 2 };
        let total: usize = sizes.iter().sum();
        let Ok((layout, offsets)) = StripeLayout::for_several(geometry, &sizes) else {
            prop_assert!(total > usize::from(k) * limits::CHUNK_MAX_BYTES);
            return Ok(());
        };
        prop_assert_eq!(StripeLayout::new(geometry, layout.chunk_bytes), Ok(layout));
        let mut taken: Vec<(usize, usize)> = offsets.iter().map(|at| *at as usize).zip(sizes).collect();
        taken.sort_unstable();
        prop_assert!(taken.windows(2).all(|two| two[0].0 + two[0].1 <= two[1].0), "{taken:?}");
        let (last, size) = taken[taken.len() - 1];
        prop_assert!(last + size <= layout.data_bytes() as usize);
        let room = layout.data_bytes() as usize;
        prop_assert!(room - total <= room / 5 + usize::from(k) * limits::BLOCK_BYTES);
    }

    #[test]
    fn pieces_cover_the_range_exactly_once(k in 1u8..=16, blocks in 1u32..=64, offset in 0u32..5_000_000, len in 0u32..5_000_000) {
        let layout = StripeLayout::new(Geometry { data: k, parity: 1 }, blocks * limits::BLOCK_BYTES as u32).unwrap();
        let end = (offset + len).min(layout.data_bytes());
        let mut at = offset;
        for piece in layout.pieces(offset, len) {
            prop_assert_eq!(piece.stripe_offset, at);
            prop_assert_eq!(u32::from(piece.index) * layout.chunk_bytes + piece.bytes.start, at);
            prop_assert!(piece.bytes.start < piece.bytes.end && piece.bytes.end <= layout.chunk_bytes);
            let block = limits::BLOCK_BYTES as u32;
            prop_assert!(piece.blocks.start * block <= piece.bytes.start && piece.bytes.start < (piece.blocks.start + 1) * block);
            prop_assert!(piece.bytes.end <= piece.blocks.end * block && (piece.blocks.end - 1) * block < piece.bytes.end);
            prop_assert_eq!(piece.within_blocks().len(), piece.bytes.len());
            at += piece.bytes.len() as u32;
        }
        prop_assert_eq!(at, end.max(offset));
    }
}

#[test]
fn invalid_sizes_are_rejected() {
    let geometry = Geometry { data: 4, parity: 2 };
    assert!(StripeLayout::for_data(geometry, 0).is_err());
    assert!(StripeLayout::for_data(geometry, 4 * limits::CHUNK_MAX_BYTES + 1).unwrap_err().to_string().contains("4+2"));
    for bad in [0, 4095, 4097, limits::CHUNK_MAX_BYTES as u32 + 4096] {
        assert!(StripeLayout::new(geometry, bad).is_err(), "{bad}");
    }
}

#[test]
fn equal_sized_files_are_on_one_drive_each() {
    let geometry = Geometry { data: 4, parity: 2 };
    let (layout, offsets) = StripeLayout::for_several(geometry, &[100_000; 8]).unwrap();
    assert_eq!(layout.chunk_bytes, 200_704);
    for at in offsets {
        assert_eq!(layout.pieces(at, 100_000).len(), 1, "{at}");
    }
    // A single file is spread over all chunks, because three would otherwise be empty.
    let (layout, offsets) = StripeLayout::for_several(geometry, &[100_000]).unwrap();
    assert_eq!((layout, offsets), (StripeLayout::for_data(geometry, 100_000).unwrap(), vec![0]));
}
