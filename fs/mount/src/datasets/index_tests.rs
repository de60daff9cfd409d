use bytes::Bytes;
use forebay_types::{ByteRange, Timestamp};

use super::*;

const DIR: InodeId = InodeId(1 << 20);

pub fn attr(number: u64, kind: FileKind, uid: u32) -> Attr {
    let time = Timestamp::default();
    Attr {
        ino: InodeId(number),
        kind,
        mode: 0o550,
        nlink: 1,
        uid,
        gid: uid,
        size: 0,
        allocated_bytes: 0,
        cold_bytes: 0,
        saved_bytes: 0,
        atime: time,
        mtime: time,
        ctime: time,
        btime: time,
        rdev: 0,
        generation: 1,
        version: 1,
        truncations: 0,
        acl: false,
        capability: false,
        xattrs: false,
        sealed: kind == FileKind::Regular,
        parts: 0,
    }
}

fn file(number: u64, inline_bytes: usize) -> FrozenInode {
    let location = Location::Inline(vec![0; inline_bytes].into());
    let extents = vec![Extent { range: ByteRange::new(0, inline_bytes as u64), location }];
    FrozenInode { attr: attr(number, FileKind::Regular, 1000), extents: Some(extents) }
}

fn page(numbers: std::ops::Range<u64>, next: Option<u64>) -> Option<FrozenPage> {
    let entries = numbers.map(|number| (Bytes::from(number.to_string()), file(number, 100))).collect();
    Some(FrozenPage { entries, next })
}

#[test]
fn each_miss_loads_the_next_page_and_only_one_at_a_time() {
    let (mut index, now) = (Index::new(1 << 20), Instant::now());
    assert_eq!(index.begin_load(DIR, now), Some(0));
    assert_eq!(index.begin_load(DIR, now), None);
    index.end_load(DIR, None);
    assert_eq!(index.begin_load(DIR, now), Some(0), "a failed load is tried again");
    index.end_load(DIR, page(10..20, Some(12)));
    assert_eq!(index.lookup(DIR, b"15", now).unwrap().attr.ino, InodeId(15));
    assert!(index.lookup(DIR, b"25", now).is_none());
    assert_eq!(index.begin_load(DIR, now), Some(12));
    index.end_load(DIR, page(20..30, None));
    assert!(index.lookup(DIR, b"25", now).is_some());
    assert_eq!(index.begin_load(DIR, now), None);
}

#[test]
fn a_full_index_keeps_busy_directories_and_evicts_idle_ones() {
    let (mut index, start, other) = (Index::new(5000), Instant::now(), InodeId(2 << 20));
    for (dir, numbers) in [(other, 1..2), (DIR, 10..40)] {
        index.begin_load(dir, start).unwrap();
        index.end_load(dir, page(numbers, Some(99)));
    }
    assert_eq!(index.begin_load(other, start), None);
    let later = start + IDLE;
    index.lookup(other, b"1", later).unwrap();
    index.expire(later);
    assert!(index.inode(InodeId(1)).is_some() && index.inode(InodeId(10)).is_none());
    assert_eq!(index.begin_load(other, later), Some(99));
    index.end_load(other, None);
    index.expire(start + FROZEN_TTL);
    assert_eq!(index.bytes(), 0);
}

#[test]
fn an_inode_fetched_alone_replaces_the_paged_copy_within_a_memory_limit() {
    let (mut index, now) = (Index::new(1 << 20), Instant::now());
    let bare = || FrozenInode { extents: None, ..file(5, 0) };
    index.begin_load(DIR, now).unwrap();
    index.end_load(DIR, Some(FrozenPage { entries: vec![("5".into(), bare())], next: None }));
    assert_eq!(index.inode(InodeId(5)).unwrap().map, ExtentMap::Omitted);
    index.add(bare(), now);
    assert_eq!(index.lookup(DIR, b"5", now).unwrap().map, ExtentMap::Long);
    for number in 100..5000 {
        index.add(file(number, 16 << 10), now);
    }
    assert!(index.recent_bytes <= RECENT_BYTES);
    assert!(index.inode(InodeId(100)).is_none() && index.inode(InodeId(4999)).is_some());
    index.expire(now + FROZEN_TTL);
    assert_eq!((index.bytes(), index.recent.len(), index.paged.len()), (0, 0, 0));
}

#[test]
fn a_directory_that_root_still_owns_is_not_cached() {
    let (mut index, now) = (Index::new(1 << 20), Instant::now());
    let directory = |number, uid| FrozenInode { attr: attr(number, FileKind::Directory, uid), extents: None };
    index.begin_load(DIR, now).unwrap();
    let entries = vec![("new".into(), directory(1, 0)), ("done".into(), directory(2, 1000))];
    index.end_load(DIR, Some(FrozenPage { entries, next: None }));
    index.add(directory(1, 0), now);
    assert!(index.inode(InodeId(1)).is_none() && index.lookup(DIR, b"done", now).is_some());
}

#[test]
fn a_name_is_missing_only_from_all_entries_of_the_current_version() {
    let (mut index, now) = (Index::new(1 << 20), Instant::now());
    let dir = |version, size| Attr { version, size, ..attr(DIR.0, FileKind::Directory, 1000) };
    index.add(FrozenInode { attr: dir(1, 20), extents: None }, now);
    for (numbers, next) in [(10..20, Some(12)), (20..30, None)] {
        assert!(!index.check_missing(&dir(1, 20), b"30"));
        index.begin_load(DIR, now).unwrap();
        index.end_load(DIR, page(numbers, next));
    }
    assert!(index.check_missing(&dir(1, 20), b"30") && !index.check_missing(&dir(1, 20), b"29"));
    assert!(!index.check_missing(&dir(1, 21), b"30"), "a page has omitted an entry");

    let bytes = index.bytes();
    assert!(!index.check_missing(&dir(2, 20), b"30"));
    assert!(index.lookup(DIR, b"29", now).is_some());
    assert_eq!(index.begin_load(DIR, now), Some(0));
    index.end_load(DIR, page(10..30, None));
    assert!(index.check_missing(&dir(2, 20), b"30"));
    assert_eq!(index.bytes(), bytes);
}
