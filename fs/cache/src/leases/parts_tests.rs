use bytes::Bytes;
use forebay_types::{FileKind, Timestamp};

use super::*;

fn layout(until: Option<&'static str>) -> Layout {
    let parts = [7, 20, 21, 22].map(InodeId).to_vec();
    Layout { parts, until: until.map(Bytes::from), moved_below: 100 }
}

fn name_in_part(parts: &PartitionMap, part: u64) -> String {
    let name = |n: &u32| format!("n{n}");
    (0..1000).map(|n| name(&n)).find(|name| parts.place(InodeId(7), name.as_bytes()) == InodeId(part)).unwrap()
}

#[test]
fn late_reply_does_not_restore_an_older_layout() {
    let mut parts = PartitionMap::default();
    assert_eq!((parts.place(InodeId(7), b"x"), parts.is_being_split(InodeId(7))), (InodeId(7), false));
    parts.learn(InodeId(7), layout(None));
    let name = name_in_part(&parts, 21);
    parts.learn(InodeId(7), layout(Some("")));
    assert_eq!(parts.place(InodeId(7), name.as_bytes()), InodeId(21));
    assert_eq!([21, 7, 5].map(|ino| parts.home(InodeId(ino))), [7, 7, 5].map(InodeId));
    assert_eq!([7, 22, 5].map(|ino| parts.is_being_split(InodeId(ino))), [false; 3]);
}

#[test]
fn unmoved_entries_stay_in_the_first_partition() {
    let mut parts = PartitionMap::default();
    parts.learn(InodeId(7), layout(Some("m")));
    assert_eq!(parts.place(InodeId(7), b"z"), InodeId(7));
    assert_eq!((parts.place(InodeId(7), b"."), parts.place(InodeId(7), b"..")), (InodeId(7), InodeId(7)));
    assert_eq!(parts.others(InodeId(7)), [20, 21, 22].map(InodeId));
    assert_eq!([7, 22, 5].map(|ino| parts.is_being_split(InodeId(ino))), [true, true, false]);
}

#[test]
fn partition_attributes_are_merged() {
    let at = |secs| Timestamp { secs, nanos: 0 };
    let attr = |n: u64| Attr {
        ino: InodeId(n),
        kind: FileKind::Directory,
        mode: 0o755,
        nlink: 2 + n as u32,
        uid: 1,
        gid: 2,
        size: 10 * n,
        allocated_bytes: 0,
        cold_bytes: 0,
        saved_bytes: 0,
        atime: at(1),
        mtime: at(n as i64),
        ctime: at(100 - n as i64),
        btime: at(3),
        rdev: 0,
        generation: 1,
        version: n,
        truncations: 0,
        acl: false,
        capability: false,
        xattrs: false,
        sealed: false,
        parts: 3,
    };
    let whole = merge_attrs(attr(4), [attr(5), attr(1)].into_iter());
    assert_eq!((whole.ino, whole.size, whole.nlink, whole.version), (InodeId(4), 100, 12, 10));
    assert_eq!((whole.mtime, whole.ctime, whole.btime), (at(5), at(99), at(3)));
}
