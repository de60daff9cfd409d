use bytes::Bytes;

use super::{Patch, spans};

fn patch(offset: u64, before: &'static [u8], after: &'static [u8]) -> Patch {
    Patch {
        offset,
        before: Bytes::from_static(before),
        after: Bytes::from_static(after),
        locks_lost: 0,
        queued_at: 0,
        _record: None,
    }
}

#[test]
fn only_changed_bytes_are_applied_and_none_past_the_end() {
    let mut data = *b"12345";
    patch(11, b"......", b"a.b..c").apply(10, &mut data);
    assert_eq!(&data, b"1a3b5");
}

#[test]
fn runs_are_the_changed_bytes() {
    let runs: Vec<_> = patch(8, b"......", b"ab..c.").runs().collect();
    assert_eq!(runs, [(8, Bytes::from("ab")), (12, Bytes::from("c"))]);
}

#[test]
fn touching_and_repeated_pages_are_read_once() {
    let patches = [4, 12, 0, 4].map(|offset| patch(offset, b"....", b"abcd"));
    assert_eq!(spans(&patches), [0..8, 12..16]);
}

#[test]
fn late_stores_yield_to_changes_of_the_same_bytes() {
    let mut data = *b".BBx";
    assert!(!patch(0, b"....", b"a..x").apply_late(0, &mut data));
    assert!(patch(0, b"a..x", b"cc.x").apply_late(0, &mut data));
    assert_eq!(&data, b"cBBx");
    assert!(!patch(0, &[!b'n'; 4], b"nnnn").apply_late(0, &mut data));
    assert_eq!(&data, b"nnnn");
}
