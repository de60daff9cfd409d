use super::*;

#[test]
fn freed_neighbours_make_room_for_a_larger_buffer() {
    let mut allocator = Allocator::new(4 * 4096);
    assert_eq!([1, 4096, 8192, 1].map(|bytes| allocator.allocate(bytes)), [Some(0), Some(4096), Some(8192), None]);
    assert!(allocator.free(0) && !allocator.free(0) && !allocator.free(4097));
    assert_eq!(allocator.allocate(4097), None);
    assert!(allocator.free(4096));
    assert_eq!(allocator.allocate(4097), Some(0));
}

#[test]
fn impossible_requests_are_refused() {
    let mut allocator = Allocator::new(1 << 30);
    assert_eq!([0, (1 << 30) + 1, 1 << 32, usize::MAX].map(|bytes| allocator.allocate(bytes)), [None; 4]);
    assert_eq!(core::iter::from_fn(|| allocator.allocate(1)).count(), MAX_BUFFERS);
}
