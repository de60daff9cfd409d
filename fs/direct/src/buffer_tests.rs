use super::*;

fn is_aligned(buffer: &AlignedBuffer) -> bool {
    buffer.as_ref().as_ptr().addr().is_multiple_of(BLOCK_BYTES)
}

#[test]
fn memory_is_reused_for_similar_sizes() {
    let spares = Spares::default();
    let first = spares.take_with(&[&[1; 3 * BLOCK_BYTES], &[2; BLOCK_BYTES]]);
    assert!(is_aligned(&first));
    assert_eq!(first.as_ref(), [vec![1; 3 * BLOCK_BYTES], vec![2; BLOCK_BYTES]].concat());
    let at = first.as_ref().as_ptr();
    drop(first);
    let little = spares.take(BLOCK_BYTES);
    assert!(is_aligned(&little) && little.as_ref().as_ptr() != at, "a little does not hold a lot");
    let again = spares.take(3 * BLOCK_BYTES);
    assert!(is_aligned(&again));
    assert_eq!((again.as_ref().as_ptr(), again.as_ref().len()), (at, 3 * BLOCK_BYTES));
}

#[test]
fn spares_are_bounded_and_keep_the_newest() {
    let spares = Spares::default();
    let many: Vec<AlignedBuffer> = (0..SPARE + 3).map(|_| spares.take(BLOCK_BYTES)).collect();
    let last = many[SPARE + 2].as_ref().as_ptr();
    many.into_iter().for_each(drop);
    assert_eq!(spares.0.lock().unwrap().len(), SPARE);
    assert_eq!(spares.take(BLOCK_BYTES).as_ref().as_ptr(), last);
}
