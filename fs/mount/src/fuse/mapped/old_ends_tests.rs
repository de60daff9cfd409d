use super::*;

#[test]
fn only_the_run_of_zeros_from_the_old_size_within_its_page_is_the_kernels() {
    let copy = |bytes, data: &[u8]| copy_leading_zeros(&bytes, 8, data, Bytes::from_static(b"abcdef"));
    assert_eq!(copy(10..14, b"\0\0\0\0x\0"), b"ab\0\0ef"[..]);
    assert_eq!(copy(10..12, &[0; 6]), b"ab\0\0ef"[..]);
    assert_eq!(copy(12..16, &[0; 6]), b"abcd\0\0"[..]);
    for elsewhere in [6..8, 14..16] {
        assert_eq!(copy(elsewhere, &[0; 6]), b"abcdef"[..]);
    }
}
