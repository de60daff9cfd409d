use super::*;

fn checked(vector: &[IoVector]) -> Option<Memory> {
    // SAFETY: the tests use the result only with vectors that describe live memory.
    unsafe { Buffers::Many(vector.as_ptr(), vector.len() as i32).checked() }
}

#[test]
fn every_range_of_a_vector_is_copied_in_order() {
    let mut parts = [b"abc".to_vec(), std::vec![], b"d".to_vec(), b"efgh".to_vec()];
    let vector = parts.each_mut().map(|part| IoVector { base: part.as_mut_ptr(), len: part.len() });
    let memory = checked(&vector).unwrap();
    assert_eq!(memory.len, 8);
    for (start, end) in (0..=8).flat_map(|start| (start..=8).map(move |end| (start, end))) {
        let mut copy = [0; 8];
        // SAFETY: `copy` has room for any range.
        unsafe { memory.copy_to(start..end, copy.as_mut_ptr()) };
        assert_eq!(copy[..end - start], b"abcdefgh"[start..end]);
    }
    // SAFETY: the source has the three bytes of the range.
    unsafe { memory.copy_from(2..5, b"XYZ".as_ptr()) };
    assert_eq!(parts.concat(), b"abXYZfgh");
}

#[test]
fn invalid_vectors_are_left_to_the_kernel() {
    let segment = |len| IoVector { base: core::ptr::dangling_mut(), len };
    assert!(checked(&[segment(usize::MAX / 2), segment(1)]).is_none());
    assert!(checked(&[segment(1); MAX_SEGMENTS + 1]).is_none());
    assert!(checked(&[IoVector { base: core::ptr::null_mut(), len: 1 }]).is_none());
    // SAFETY: a negative count is rejected before the vector is read.
    assert!(unsafe { Buffers::Many(core::ptr::dangling(), -1).checked() }.is_none());
    assert_eq!(checked(&[segment(1 << 40)]).unwrap().len, MAX_TRANSFER_BYTES);
}
