use nix::libc::{O_APPEND, O_RDWR};

use super::*;
use crate::fuse::handle_of;

const FILE: InodeId = InodeId(2);
const APPEND: i32 = O_WRONLY | O_APPEND;
const EVERYTHING: Option<Range<u64>> = Some(0..u64::MAX);

fn on_linux_6_6() -> DirectIo {
    let direct = DirectIo::default();
    direct.allow_mapping(true);
    direct
}

fn open(direct: &DirectIo, request: u64, flags: i32) -> bool {
    direct.open(FILE, handle_of(request, flags), flags, || false)
}

#[test]
fn only_write_only_appends_use_direct_io_on_old_kernels() {
    let direct = DirectIo::default();
    assert!(open(&direct, 1, APPEND));
    assert!(!open(&direct, 2, O_RDWR | O_APPEND) && !open(&direct, 3, O_RDONLY) && !open(&direct, 4, O_WRONLY));
}

#[test]
fn readers_use_direct_io_only_while_an_appender_is_open() {
    let (direct, appender) = (on_linux_6_6(), handle_of(3, O_RDWR | O_APPEND));
    assert!(!open(&direct, 1, O_RDWR) && !open(&direct, 2, O_RDONLY | O_APPEND));
    assert!(open(&direct, 3, O_RDWR | O_APPEND) && direct.has(FILE, appender));
    assert!(open(&direct, 4, O_RDONLY) && !open(&direct, 5, O_RDWR));
    assert!(!direct.open(InodeId(3), handle_of(6, O_RDONLY), O_RDONLY, || false));
    direct.release(FILE, appender);
    assert!(!open(&direct, 7, O_RDONLY) && !direct.has_writers(FILE));
}

#[test]
fn a_stream_and_cached_readers_never_meet() {
    let (direct, stream) = (on_linux_6_6(), handle_of(1, O_WRONLY));
    assert!(!direct.open(FILE, stream, O_WRONLY, || true));
    assert!(!open(&direct, 1, O_WRONLY | O_DSYNC) && !open(&direct, 1, O_WRONLY | O_DIRECT));
    assert!(open(&direct, 1, O_WRONLY) && open(&direct, 2, O_RDONLY) && open(&direct, 3, O_RDWR));
    assert!(direct.open(FILE, stream, O_WRONLY, || true), "a resent OPEN");
}

#[test]
fn pages_are_invalidated_on_first_append_and_after_reads() {
    let direct = DirectIo::default();
    assert!(open(&direct, 1, APPEND));
    assert_eq!([direct.take_stale(FILE, None), direct.take_stale(FILE, None)], [EVERYTHING, None]);
    direct.paged(FILE, 4096);
    assert_eq!(direct.take_stale(FILE, None), EVERYTHING);
}

#[test]
fn a_stream_invalidates_only_what_may_be_cached() {
    let (direct, successor) = (on_linux_6_6(), on_linux_6_6());
    assert!(open(&direct, 1, O_WRONLY));
    assert_eq!(direct.take_stale(FILE, Some(0..100)), None);
    direct.paged(FILE, 4096);
    assert_eq!([100..5000, 5000..6000].map(|bytes| direct.take_stale(FILE, Some(bytes))), [Some(100..5000), None]);
    successor.restore(direct.save());
    assert_eq!([6000..7000, 0..1].map(|bytes| successor.take_stale(FILE, Some(bytes))), [EVERYTHING, None]);
    assert!(open(&successor, 2, O_RDWR), "it is still known as a stream");
}
