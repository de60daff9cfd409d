use futures::FutureExt;

use super::*;

const INO: InodeId = InodeId(70);
const WRITER: OpenId = (INO, Handle(3));
const READER: OpenId = (INO, Handle(4));
const CHANNEL: ChannelId = ChannelId(11);
const THREAD: u32 = 500;

/// Returns whether the kernel must drop the file's pages.
fn open(files: &OpenFiles, (ino, handle): OpenId, flags: i32, is_new: bool) -> bool {
    files.open((ino, handle), NewHandle { flags, is_new, by_copy: true, thread: THREAD }).drops_pages
}

fn write_to(files: &OpenFiles, end: usize) {
    let (handle, data) = (WRITER.1, vec![0; end].into());
    files.write(
        INO,
        &WriteRequest { handle, data, offset: 0, flags: 0, from_cache: false, kill_privileges: false },
        THREAD,
    );
}

fn bind(files: &OpenFiles, open: OpenId, thread: u32) -> Option<WriteMark> {
    files.bind(open, Some(CHANNEL), thread, |_| true).ok().flatten()
}

fn with_writer(is_new: bool) -> OpenFiles {
    let files = OpenFiles::new(4096);
    if !is_new {
        open(&files, (INO, Handle(2)), O_RDONLY, false);
    }
    open(&files, WRITER, O_WRONLY, is_new);
    bind(&files, WRITER, THREAD);
    files
}

fn refusal(files: &OpenFiles, offset: u64) -> Option<Refusal> {
    files.begin_write(CHANNEL, WRITER, offset..offset + 10, &InflightRanges::default()).err()
}

#[test]
fn writes_bypass_only_above_every_page_that_the_kernel_has_covered() {
    assert!(matches!(refusal(&with_writer(false), 1 << 40), Some(Refusal::NotNew(INO))));
    let files = with_writer(true);
    assert!(refusal(&files, 0).is_none());
    files.read(INO, 0..4097, None);
    write_to(&files, 10);
    assert!(matches!(refusal(&files, 8191), Some(Refusal::BelowMark(INO))));
    assert!(refusal(&files, 8192).is_none());
    open(&files, READER, O_RDONLY, true);
    assert!(refusal(&files, 0).is_some(), "a second create must not reset the mark");
}

#[test]
fn a_read_that_arrives_later_waits_for_the_write() {
    let (files, writes) = (with_writer(true), InflightRanges::default());
    let write = files.begin_write(CHANNEL, WRITER, 0..10, &writes).unwrap();
    assert!(writes.until_done(INO, 0..4096).now_or_never().is_none());
    drop(write);
    assert!(writes.until_done(INO, 0..4096).now_or_never().is_some());
}

#[test]
fn emptying_resets_the_mark_once_the_kernel_has_applied_it() {
    let files = with_writer(false);
    let resizing = files.begin_resize(INO, 0);
    assert!(matches!(refusal(&files, 0), Some(Refusal::Resizing(INO))));
    resizing.finish(THREAD);
    assert_eq!(bind(&files, WRITER, THREAD + 1), Some(WriteMark { write_from: 0, kernel_first_bytes: 4096 }));
    assert!(refusal(&files, 0).is_some());
    assert_eq!(bind(&files, WRITER, THREAD), Some(WriteMark { write_from: 0, kernel_first_bytes: 0 }));
    assert!(refusal(&files, 0).is_none());

    files.begin_resize(INO, 0).finish(THREAD);
    write_to(&files, 4096);
    assert!(refusal(&files, 4096).is_none(), "a write through the kernel is ordered after the truncation");
    drop(files.begin_resize(INO, 0));
    assert!(matches!(refusal(&files, 4096), Some(Refusal::NotNew(INO))), "a failed truncation leaves the pages");
}

#[test]
fn a_request_needs_a_binding_of_its_channel_with_its_access() {
    let (files, writes) = (with_writer(true), InflightRanges::default());
    open(&files, READER, O_RDONLY, false);
    assert!(matches!(files.check_read(CHANNEL, READER, 0), Err(Refusal::NotBound(_))));
    bind(&files, READER, THREAD);
    for (channel, open) in [(ChannelId(12), WRITER), (CHANNEL, READER), (CHANNEL, (InodeId(86), WRITER.1))] {
        assert!(matches!(files.begin_write(channel, open, 0..1, &writes), Err(Refusal::NotBound(_))));
    }
    assert!(matches!(files.check_read(CHANNEL, WRITER, 0), Err(Refusal::NotBound(_))));
    write_to(&files, 1);
    assert!(matches!(files.check_read(CHANNEL, READER, 4095), Err(Refusal::OpenForWriting(_))));
    assert!(files.check_read(CHANNEL, READER, 4096).is_ok(), "the kernel has no page there");
    assert!(files.release(WRITER).unwrap().had_channel);
    assert!(matches!(refusal(&files, 0), Some(Refusal::NotBound(_))));
    assert!(files.check_read(CHANNEL, READER, 0).is_ok());
}

#[test]
fn marks_of_closed_files_are_kept_within_a_bound() {
    let files = with_writer(true);
    files.release(WRITER);
    open(&files, WRITER, O_WRONLY, false);
    for number in 1..5000 {
        let other = (InodeId(INO.0 + number), Handle(9));
        open(&files, other, O_WRONLY, true);
        files.release(other);
        assert!(files.part(INO).files.len() <= CLOSES_PER_SWEEP + 1);
    }
    assert_eq!(bind(&files, WRITER, THREAD).map(|mark| mark.write_from), Some(0));
}

#[test]
fn the_first_writer_of_an_old_file_drops_its_pages_and_then_bypasses() {
    let (files, late) = (OpenFiles::new(4096), (INO, Handle(5)));
    assert!(open(&files, WRITER, O_RDWR, false) && !open(&files, READER, O_RDONLY, false));
    files.read(INO, 0..100, None);
    assert!(!open(&files, late, O_WRONLY, false));
    assert_eq!(bind(&files, late, THREAD), None, "the first open may not have returned");
    assert_eq!(bind(&files, WRITER, THREAD).map(|mark| mark.write_from), Some(4096));
    assert_eq!(bind(&files, late, THREAD).map(|mark| mark.write_from), Some(4096));
    assert!(!open(&OpenFiles::new(4096), WRITER, O_WRONLY | O_APPEND, false));
}

#[test]
fn a_truncation_voids_the_end_of_earlier_writes() {
    let files = with_writer(true);
    assert!(refusal(&files, 100).is_none() && files.reaches(INO, 110) && !files.reaches(INO, 111));
    files.begin_resize(INO, 50).finish(THREAD);
    assert!(!files.reaches(INO, 110));
}
