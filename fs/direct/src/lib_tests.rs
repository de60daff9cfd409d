use std::os::unix::fs::FileExt;

use forebay_types::limits::BLOCK_BYTES;

use super::*;

#[test]
fn aligned_buffers_round_trip() {
    let dir = tempfile::tempdir_in(".").unwrap();
    let path = dir.path().join("f");
    let file = open(&path, true).unwrap();
    allocate(&file, 3 * BLOCK_BYTES as u64).unwrap();
    assert_eq!(file.metadata().unwrap().len(), 3 * BLOCK_BYTES as u64);
    let parts = [vec![1; BLOCK_BYTES], vec![2; BLOCK_BYTES]];
    file.write_all_at(AlignedBuffer::of(&[&parts[0], &parts[1]]).as_ref(), BLOCK_BYTES as u64).unwrap();
    let mut read = AlignedBuffer::zeroed(3 * BLOCK_BYTES);
    open(&path, false).unwrap().read_exact_at(read.as_mut(), 0).unwrap();
    assert_eq!(read.as_ref(), [vec![0; BLOCK_BYTES], parts.concat()].concat());
    assert_eq!(open(&path, true).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
}

#[test]
fn allocate_fails_without_enough_space() {
    let dir = tempfile::tempdir_in(".").unwrap();
    let file = open(&dir.path().join("f"), true).unwrap();
    assert!(allocate(&file, 1 << 60).is_err());
}

#[test]
fn allocator_accepts_keep_freed_memory() {
    assert!(keep_freed_memory());
}
