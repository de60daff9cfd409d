use super::*;

const FILE: InodeId = InodeId(2048);

#[tokio::test]
async fn only_a_quiet_file_without_writers_is_raised() {
    let growth = Growth::default();
    assert!(growth.announce(FILE).is_none(), "it is not open");
    growth.opened(FILE, false);
    let announced = growth.announce(FILE);
    assert!(growth.is_raising(FILE));
    let opening = growth.opening(FILE);
    assert!(!growth.begin_raise(FILE), "a writer came after the announcement");
    drop((opening, announced));
    assert!(!growth.is_raising(FILE) && growth.begin_raise(FILE));
    growth.use_size(FILE).await;
    assert!(growth.announce(FILE).is_none());
}

#[test]
fn only_a_probe_after_the_raise_restores_the_size() {
    let growth = Growth::default();
    growth.opened(FILE, false);
    assert!(growth.begin_raise(FILE));
    let early = growth.raised(FILE).unwrap();
    growth.end_raise(FILE);
    growth.restored(FILE, early);
    growth.restored(FILE, growth.raised(FILE).unwrap());
    assert_eq!(growth.raised(FILE), None);
}

#[test]
fn raised_size_is_remembered_until_the_kernel_drops_the_inode() {
    let growth = Growth::default();
    growth.opened(FILE, false);
    growth.end_raise(FILE);
    growth.forgotten(FILE);
    growth.closed(FILE, false);
    assert!(growth.raised(FILE).is_some());
    growth.forgotten(FILE);
    assert!(lock(&growth.files).is_empty());
}

#[test]
fn a_file_with_padding_is_not_raised_until_the_kernel_drops_the_inode() {
    let growth = Growth::default();
    growth.opened(FILE, false);
    let _announced = growth.announce(FILE).unwrap();
    assert!(growth.pad(FILE) && !growth.begin_raise(FILE));
    growth.closed(FILE, false);
    growth.opened(FILE, false);
    assert!(growth.announce(FILE).is_none(), "the page outlives the handle");
    growth.closed(FILE, false);
    growth.forgotten(FILE);
    growth.opened(FILE, false);
    assert!(growth.begin_raise(FILE));
    assert!(!growth.pad(FILE), "padding would be read as data");
}
