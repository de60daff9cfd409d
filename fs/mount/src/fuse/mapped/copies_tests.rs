use bytes::Bytes;

use super::{ENTRY_BYTES, PageCopies};

fn filled() -> PageCopies {
    let mut copies = PageCopies::new(forebay_types::InodeId(70), 4);
    copies.fill(4..16, &[Bytes::from_static(b"abc"), Bytes::new(), Bytes::from_static(b"def")]);
    copies
}

#[test]
fn short_read_is_padded_and_zero_pages_take_no_data() {
    let copies = filled();
    assert_eq!(copies.read(4, &[9; 12]), &b"abcdef\0\0\0\0\0\0"[..]);
    assert_eq!(copies.memory_bytes(), 3 * ENTRY_BYTES + 8);
}

#[test]
fn every_byte_of_a_page_without_a_copy_counts_as_changed() {
    assert_eq!(filled().read(2, &[0, 0xff, 7]), &[0xff, 0, b'a'][..]);
}

#[test]
fn write_changes_known_pages_and_adds_whole_ones() {
    let mut copies = filled();
    copies.write(2, b"1234");
    copies.write(15, b"567890");
    assert_eq!(copies.read(2, &[0; 19]), &b"\xff\xff34cdef\0\0\0\0\x0056789\xff"[..]);
}

/// With the old bytes in the copy, storing the same bytes again would count as no change.
#[test]
fn truncation_zeroes_the_rest_of_the_last_page() {
    let mut copies = filled();
    copies.zero(6..u64::MAX);
    assert_eq!(copies.read(4, &[0; 5]), &b"ab\0\0\xff"[..]);
    assert_eq!(copies.memory_bytes(), ENTRY_BYTES + 4);
}

#[test]
fn trimming_keeps_pages_that_were_read_again() {
    let mut copies = filled();
    let age = copies.begin_age();
    copies.fill(8..12, &[Bytes::from_static(b"wxyz")]);
    copies.drop_older_than(age);
    assert_eq!(copies.read(7, &[0; 6]), &b"\xffwxyz\xff"[..]);
    assert_eq!(copies.memory_bytes(), ENTRY_BYTES + 4);
}
