use nix::libc::O_RDWR;

use super::*;

const LOG: InodeId = InodeId(2);

#[test]
fn what_can_be_mapped_keeps_its_pages_on_an_old_kernel() {
    let appenders = Appenders::default();
    assert!(appenders.open(LOG, Handle(1), O_WRONLY | O_APPEND));
    assert!(!appenders.open(LOG, Handle(2), O_RDWR | O_APPEND) && !appenders.open(LOG, Handle(3), O_RDONLY));
}

#[test]
fn readers_go_past_the_pages_only_while_the_file_is_open_for_appending() {
    let appenders = Appenders::default();
    appenders.allow_mapping();
    assert!(!appenders.open(LOG, Handle(1), O_WRONLY) && !appenders.open(LOG, Handle(2), O_RDONLY | O_APPEND));
    assert!(appenders.open(LOG, Handle(3), O_RDWR | O_APPEND) && appenders.has(LOG, Handle(3)));
    assert!(appenders.open(LOG, Handle(4), O_RDONLY) && !appenders.open(InodeId(3), Handle(5), O_RDONLY));
    appenders.release(LOG, Handle(3));
    assert!(!appenders.open(LOG, Handle(6), O_RDONLY));
}

#[test]
fn pages_are_forgotten_for_the_first_append_and_after_each_read() {
    let appenders = Appenders::default();
    assert!(appenders.open(LOG, Handle(1), O_WRONLY | O_APPEND));
    assert_eq!([appenders.take_pages(LOG), appenders.take_pages(LOG)], [true, false]);
    appenders.paged(LOG);
    assert!(appenders.take_pages(LOG));
    appenders.release(LOG, Handle(1));
    assert!(lock(&appenders.without_pages).is_empty());
}
