use nix::libc::{O_APPEND, O_RDWR};

use super::*;
use crate::fuse::handle_of;

const APPEND: i32 = O_WRONLY | O_APPEND;
const EVERYTHING: Option<Range<u64>> = Some(0..u64::MAX);
const LINUX_6_6: Support = Support { may_be_mapped: true, has_streams: true };

fn open(direct: &mut DirectIo, request: u64, flags: i32) -> bool {
    direct.open(LINUX_6_6, handle_of(request, flags), flags, || false)
}

#[test]
fn only_write_only_appends_use_direct_io_on_old_kernels() {
    let mut direct = DirectIo::default();
    let mut open = |request, flags| direct.open(Support::default(), handle_of(request, flags), flags, || false);
    assert!(open(1, APPEND));
    assert!(!open(2, O_RDWR | O_APPEND) && !open(3, O_RDONLY) && !open(4, O_WRONLY));
}

#[test]
fn readers_use_direct_io_only_while_an_appender_is_open() {
    let (mut direct, appender) = (DirectIo::default(), handle_of(3, O_RDWR | O_APPEND));
    assert!(!open(&mut direct, 1, O_RDWR) && !open(&mut direct, 2, O_RDONLY | O_APPEND));
    assert!(open(&mut direct, 3, O_RDWR | O_APPEND) && direct.writers == [appender]);
    assert!(open(&mut direct, 4, O_RDONLY) && !open(&mut direct, 5, O_RDWR));
    direct.release(appender);
    assert!(!open(&mut direct, 7, O_RDONLY) && direct.writers.is_empty());
}

#[test]
fn a_stream_and_cached_readers_never_meet() {
    let (mut direct, stream) = (DirectIo::default(), handle_of(1, O_WRONLY));
    assert!(!direct.open(LINUX_6_6, stream, O_WRONLY, || true));
    assert!(!open(&mut direct, 1, O_WRONLY | O_DSYNC) && !open(&mut direct, 1, O_WRONLY | O_DIRECT));
    assert!(open(&mut direct, 1, O_WRONLY) && open(&mut direct, 2, O_RDONLY) && open(&mut direct, 3, O_RDWR));
    assert!(direct.open(LINUX_6_6, stream, O_WRONLY, || true), "a resent OPEN");
}

#[test]
fn pages_are_invalidated_on_first_append_and_after_reads() {
    let mut direct = DirectIo::default();
    assert!(open(&mut direct, 1, APPEND));
    assert_eq!([direct.take_stale(None), direct.take_stale(None)], [EVERYTHING, None]);
    direct.paged(4096);
    assert_eq!(direct.take_stale(None), EVERYTHING);
}

#[test]
fn a_stream_invalidates_only_what_may_be_cached() {
    let (mut direct, mut successor) = (DirectIo::default(), DirectIo::default());
    assert!(open(&mut direct, 1, O_WRONLY));
    assert_eq!(direct.take_stale(Some(0..100)), None);
    direct.paged(4096);
    assert_eq!([100..5000, 5000..6000].map(|bytes| direct.take_stale(Some(bytes))), [Some(100..5000), None]);
    successor.restore(direct.writers[0]);
    assert_eq!([6000..7000, 0..1].map(|bytes| successor.take_stale(Some(bytes))), [EVERYTHING, None]);
    assert!(open(&mut successor, 2, O_RDWR), "it is still known as a stream");
}
