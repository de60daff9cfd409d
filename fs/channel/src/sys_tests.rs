use core::mem::offset_of;

use super::*;

#[test]
fn constants_equal_those_of_libc() {
    for (name, ours, theirs) in CONSTANTS {
        assert_eq!(ours, theirs, "{name}");
    }
}

#[test]
fn status_has_the_layout_of_statx() {
    assert_eq!(size_of::<Status>(), size_of::<libc::statx>());
    assert_eq!(offset_of!(Status, uid), offset_of!(libc::statx, stx_uid));
    assert_eq!(offset_of!(Status, mode), offset_of!(libc::statx, stx_mode));
    assert_eq!(offset_of!(Status, inode), offset_of!(libc::statx, stx_ino));
    assert_eq!(offset_of!(Status, size), offset_of!(libc::statx, stx_size));
    assert_eq!(offset_of!(Status, changed_secs), offset_of!(libc::statx, stx_ctime));
    assert_eq!(offset_of!(Status, changed_nanos), offset_of!(libc::statx, stx_ctime) + 8);
    assert_eq!(offset_of!(Status, device), offset_of!(libc::statx, stx_dev_major));
}

#[test]
fn a_failed_call_returns_its_error() {
    assert_eq!(open_flags(-1), Err(EBADF));
}
