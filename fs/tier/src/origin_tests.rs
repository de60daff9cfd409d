use forebay_types::{ByteRange, FileKind, InodeId};

use super::*;

fn attr(size: u64, version: u64) -> Attr {
    let time = forebay_types::Timestamp::default();
    Attr {
        ino: InodeId(1024),
        kind: FileKind::Regular,
        mode: 0o644,
        nlink: 1,
        uid: 0,
        gid: 0,
        size,
        allocated_bytes: size,
        cold_bytes: 0,
        saved_bytes: 0,
        atime: time,
        mtime: time,
        ctime: time,
        btime: time,
        rdev: 0,
        generation: 0,
        version,
        truncations: 0,
        acl: false,
        capability: false,
        xattrs: false,
        sealed: false,
        parts: 0,
    }
}

fn cold(offset: u64, len: u64, object_offset: u64, etag: &str, object_bytes: u64) -> Extent {
    let object = ObjectRef { tier: TierId(1), key: "k".into(), etag: etag.into(), object_bytes, offset: object_offset };
    Extent { range: ByteRange::new(offset, len), location: Location::Object(object) }
}

#[test]
fn cold_origin_requires_one_whole_object() {
    let origin = Origin::of_cold(&attr(10, 7), &[cold(0, 4, 0, "e", 10), cold(4, 6, 4, "e", 10)]).unwrap();
    assert_eq!((origin.size, origin.version, origin.etag.as_str()), (10, 7, "e"));
    assert_eq!(origin.location(4), cold(4, 6, 4, "e", 10).location);
    for not in [
        vec![],
        vec![cold(0, 4, 0, "e", 10)],
        vec![cold(0, 4, 0, "e", 10), cold(4, 6, 4, "f", 10)],
        vec![cold(0, 10, 1, "e", 11)],
        vec![cold(0, 10, 0, "e", 11)],
        vec![cold(1, 9, 1, "e", 10)],
    ] {
        assert_eq!(Origin::of_cold(&attr(10, 7), &not), None, "{not:?}");
    }
}

#[test]
fn record_is_written_only_without_foreign_changes() {
    let origin = Origin::of_cold(&attr(10, 7), &[cold(0, 10, 0, "e", 10)]).unwrap();
    let mut tracked = Tracked::new(origin);
    assert_eq!(tracked.record(), None, "nothing to record");
    [9, 8, 10].into_iter().for_each(|version| tracked.exchanged(version, None));
    assert!(tracked.is_at(10) && !tracked.is_at(11));
    let left = tracked.record().unwrap();
    assert!(left.holds_for(&attr(10, 11)) && !left.holds_for(&attr(10, 12)) && !left.holds_for(&attr(9, 11)));
    tracked.exchanged(12, None);
    assert_eq!(tracked.record(), None, "another client made version 11");
    assert_eq!(Origin::decode(&left.encode()), Some(left));
    assert_eq!(Origin::decode(b"{}"), None);
}

#[test]
fn final_record_is_needed_only_after_concurrent_exchanges() {
    let origin = Origin::of_cold(&attr(10, 7), &[cold(0, 10, 0, "e", 10)]).unwrap();
    let mut tracked = Tracked::new(origin.clone());
    let [first, second] = [tracked.next(), tracked.next()];
    assert!(first.holds_for(&attr(10, 8)));
    // Two concurrent exchanges: the second one's record has the version that the first one produced.
    tracked.exchanged(8, Some(&first));
    assert_eq!(tracked.record(), None);
    tracked.exchanged(9, Some(&second));
    assert_eq!(tracked.record().map(|left| left.version), Some(10));
    let third = tracked.next();
    tracked.exchanged(10, Some(&third));
    assert_eq!(tracked.record(), None);
    // The exchanges may be reported in reverse order.
    let mut tracked = Tracked::new(origin);
    tracked.exchanged(9, Some(&second));
    tracked.exchanged(8, Some(&first));
    assert_eq!(tracked.record().map(|left| left.version), Some(10));
}

#[test]
fn golden_origin() {
    let origin = Origin { tier: TierId(2), key: "a/b".into(), etag: "\"x\"".into(), size: 5, blake3: None, version: 9 };
    let text = r#"{"tier":2,"key":"a/b","etag":"\"x\"","size":5,"version":9}"#;
    assert_eq!(String::from_utf8(origin.encode()).unwrap(), text);
}

#[test]
fn a_record_is_valid_only_on_its_own_file() {
    let origin = Origin { tier: TierId(1), key: "k".into(), etag: "e".into(), size: 9, blake3: None, version: 4 };
    let file = (FsId(1), InodeId(1025));
    let record = origin.encode_for(file);
    assert_eq!(Origin::decode_for(&record, file), Some(origin.clone()));
    assert_eq!(Origin::decode_for(&record, (FsId(1), InodeId(2049))), None);
    assert_eq!(Origin::decode_for(&record, (FsId(2), InodeId(1025))), None);
    assert_eq!(Origin::decode(&record), Some(origin.clone()), "earlier releases still read it");
    assert_eq!(Origin::decode_for(&origin.encode(), file), Some(Origin { version: 0, ..origin }));
}

#[test]
fn a_shard_can_carry_a_record_over_to_the_next_version() {
    let key = r#"x,"version":7,"file":"#.to_owned();
    let (origin, file) = (
        Origin { tier: TierId(1), key, etag: "e".into(), size: 7, blake3: Some("ab".into()), version: 7 },
        (FsId(1), InodeId(2)),
    );
    let next = |record: &[u8], version| forebay_wire::xattr::origin_for_next_version(record, version);
    assert_eq!(next(&origin.encode_for(file), 7), Some(Origin { version: 8, ..origin.clone() }.encode_for(file)));
    assert_eq!((next(&origin.encode_for(file), 6), next(&origin.encode(), 7)), (None, None));
}
