use forebay_types::FileKind;

use super::*;

fn at(secs: i64) -> Option<Timestamp> {
    Some(Timestamp { secs, nanos: 0 })
}

fn known() -> Attr {
    let time = |secs| Timestamp { secs, nanos: 0 };
    Attr {
        ino: InodeId(1),
        kind: FileKind::Regular,
        mode: 0o644,
        nlink: 1,
        uid: 0,
        gid: 0,
        size: 0,
        allocated_bytes: 0,
        cold_bytes: 0,
        saved_bytes: 0,
        atime: time(5),
        mtime: time(1),
        ctime: time(1),
        btime: time(1),
        rdev: 0,
        generation: 0,
        version: 1,
        truncations: 0,
        acl: false,
        capability: false,
        xattrs: false,
        sealed: false,
        parts: 0,
    }
}

#[test]
fn read_is_reported_once_and_only_if_atime_changes() {
    let mut state = FileState { read_at: at(5), ..FileState::default() };
    assert_eq!(state.access_to_report(None), at(5));
    assert_eq!(state.access_to_report(None), None, "once");
    state.read_at = at(6);
    let mut known = known();
    assert_eq!(state.access_to_report(Some(&known)), None, "it was read since it was changed");
    known.mtime = Timestamp { secs: 6, nanos: 0 };
    assert_eq!(state.access_to_report(Some(&known)), at(6));
}

#[test]
fn dirty_data_counts_as_allocated() {
    let (mut on_its_way, mut state) = (WriteBuffer::default(), FileState::default());
    on_its_way.write(0, "abcd".into());
    state.flushing = Some(Arc::new(on_its_way));
    state.dirty.write(96, "wxyz".into());
    let room = |stored| {
        let mut attr = Attr { size: stored, allocated_bytes: stored, ..known() };
        state.overlay(&mut attr);
        (attr.size, attr.allocated_bytes)
    };
    assert_eq!((room(0), room(95), room(4096)), ((100, 8), (100, 100), (4096, 4096)));
}

#[test]
fn read_sees_data_that_is_flushed_concurrently() {
    let range = ByteRange::new(0, 6);
    let (mut on_its_way, mut state) = (WriteBuffer::default(), FileState::default());
    on_its_way.write(0, "abcd".into());
    state.flushing = Some(Arc::new(on_its_way));
    state.dirty.write(2, "xy".into());
    let (unstored, end) = (state.unstored(range), state.local_size(0));
    // The flush finishes. The reader's older map references older data and ends before the new data.
    (state.flushing, state.dirty) = (None, WriteBuffer::default());
    let mut read = *b"......";
    unstored.read(0, &mut read);
    assert_eq!((&read, end), (b"abxy..", 4));
    assert!(state.unstored(range).is_empty());
}
