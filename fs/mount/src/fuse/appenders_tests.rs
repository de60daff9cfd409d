use nix::libc::O_RDWR;

use super::*;

const LOG: InodeId = InodeId(2);

#[test]
fn mappable_descriptors_use_page_cache_on_old_kernels() {
    let appenders = Appenders::default();
    assert!(appenders.open(LOG, Handle(1), O_WRONLY | O_APPEND));
    assert!(!appenders.open(LOG, Handle(2), O_RDWR | O_APPEND) && !appenders.open(LOG, Handle(3), O_RDONLY));
}

#[test]
fn readers_use_direct_io_only_while_an_appender_is_open() {
    let appenders = Appenders::default();
    appenders.allow_mapping();
    assert!(!appenders.open(LOG, Handle(1), O_WRONLY) && !appenders.open(LOG, Handle(2), O_RDONLY | O_APPEND));
    assert!(appenders.open(LOG, Handle(3), O_RDWR | O_APPEND) && appenders.has(LOG, Handle(3)));
    assert!(appenders.open(LOG, Handle(4), O_RDONLY) && !appenders.open(InodeId(3), Handle(5), O_RDONLY));
    appenders.release(LOG, Handle(3));
    assert!(!appenders.open(LOG, Handle(6), O_RDONLY));
}

#[test]
fn pages_are_invalidated_on_first_append_and_after_reads() {
    let appenders = Appenders::default();
    assert!(appenders.open(LOG, Handle(1), O_WRONLY | O_APPEND));
    assert_eq!([appenders.take_pages(LOG), appenders.take_pages(LOG)], [true, false]);
    appenders.paged(LOG);
    assert!(appenders.take_pages(LOG));
    appenders.release(LOG, Handle(1));
    assert!(appenders.without_pages.parts().all(|part| lock(part).is_empty()));
}
