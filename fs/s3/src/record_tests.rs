use forebay_golden::samples;
use forebay_types::Timestamp;

use super::*;

/// A record of version 1. Every later release must read it.
const STORED: &str = concat!(
    r#"{"version":1,"size":3,"mtime":[5,6],"etag":"ab-2","checksum":{"algorithm":"CRC64NVME","value":"AA=="},"#,
    r#""headers":{"x-amz-meta-a":"b"},"tags":{"t":"v"},"upload":"u","parts":[[1,2],[1,1]]}"#
);

fn file() -> Attr {
    Attr { kind: FileKind::Regular, size: 3, mtime: Timestamp { secs: 5, nanos: 6 }, rdev: 0, ..samples::<Attr>()[0] }
}

#[test]
fn a_record_counts_until_its_file_changes() {
    let record = Record::decode(STORED.as_bytes(), &file()).unwrap();
    assert_eq!((record.etag.as_deref(), record.encode(&file())), (Some("ab-2"), STORED.into()));
    let only_tags = Some(Record { tags: record.tags.clone(), ..Record::default() });
    for changed in [Attr { size: 4, ..file() }, Attr { mtime: Timestamp { secs: 5, nanos: 7 }, ..file() }] {
        assert_eq!(Record::decode(STORED.as_bytes(), &changed), only_tags);
        assert_ne!(fingerprint(&changed), fingerprint(&file()));
    }
    let backdated = Attr { rdev: 1, ..file() };
    let without_digests = Record { tags: record.tags, headers: record.headers, ..Record::default() };
    assert_eq!(Record::decode(STORED.as_bytes(), &backdated), Some(without_digests));
    assert_ne!(fingerprint(&backdated), fingerprint(&file()));
}

#[test]
fn a_record_that_a_user_has_written_cannot_break_a_reply() {
    assert_eq!(Record::decode(b"[", &file()), None);
    assert_eq!(Record::decode(STORED.replace("ab-2", "a\\r\\n").as_bytes(), &file()).unwrap().etag, None);
    let forged = STORED.replace(r#""x-amz-meta-a":"b""#, r#""content-length":"9","expires":"a\nb""#);
    assert!(Record::decode(forged.as_bytes(), &file()).unwrap().header_map().is_empty());
}

#[test]
fn headers_come_back_as_they_were_sent() {
    let mut sent = HeaderMap::new();
    sent.insert("x-amz-meta-name", HeaderValue::from_bytes(b"caf\xc3\xa9 \xff").unwrap());
    let kept = sent.clone();
    sent.insert("content-encoding", HeaderValue::from_static("aws-chunked"));
    sent.insert("authorization", HeaderValue::from_static("secret"));
    assert_eq!(Record::of_request(&sent).unwrap().header_map(), kept);
}

#[test]
fn mutated_records_do_no_harm() {
    for attr in [file(), Attr { kind: FileKind::Directory, ..file() }] {
        forebay_golden::check_mutations(&[STORED.as_bytes()], &|bytes| {
            let object = Record::decode(bytes, &attr).map(|record| Object { attr, record });
            object
                .map(|it| (HeaderValue::try_from(it.etag()).unwrap(), it.modified(), it.record.header_map()))
                .is_some()
        });
    }
}
