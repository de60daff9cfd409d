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

/// Waits until another thread has taken the file from the table. The table and the caller have it too.
fn until_taken(file: &Arc<File>) {
    let began = std::time::Instant::now();
    while Arc::strong_count(file) < 3 {
        assert!(began.elapsed() < Duration::from_secs(20), "the file was not taken");
        std::thread::yield_now();
    }
}

#[test]
fn open_is_not_counted_in_a_state_that_leaves_the_table_meanwhile() {
    let opens: [fn(&Files, InodeId); 2] = [Files::open, |files, ino| assert!(files.open_if(ino, |_| true))];
    for open in opens {
        let (files, ino) = (Files::default(), InodeId(1));
        let old = files.get(ino);
        std::thread::scope(|threads| {
            let _state = old.lock();
            threads.spawn(|| open(&files, ino));
            until_taken(&old);
            // As `forget` does, which has won the race for the file's lock.
            old.is_forgotten.store(true, Ordering::SeqCst);
            files.by_ino.lock(ino).remove(&ino);
        });
        files.forget(ino);
        assert_eq!((old.lock().opens, files.find(ino).map(|file| file.lock().opens)), (0, Some(1)));
    }
}

#[test]
fn table_can_be_searched_while_a_locked_file_is_being_forgotten() {
    let (files, ino) = (Files::default(), InodeId(1));
    let (file, (done, result)) = (files.get(ino), std::sync::mpsc::channel());
    std::thread::scope(|threads| {
        let _state = file.lock();
        threads.spawn(|| files.forget(ino));
        until_taken(&file);
        threads.spawn(|| done.send(files.find(ino).is_some()));
        assert_eq!(result.recv_timeout(Duration::from_secs(20)), Ok(true));
    });
    assert!(files.find(ino).is_none(), "this thread still remembers it");
}

#[test]
fn thread_remembers_a_file_only_for_its_own_table() {
    let (one, other, ino) = (Files::default(), Files::default(), InodeId(1));
    let file = one.get(ino);
    assert!(other.find(ino).is_none() && !Arc::ptr_eq(&file, &other.get(ino)) && Arc::ptr_eq(&file, &one.get(ino)));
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
