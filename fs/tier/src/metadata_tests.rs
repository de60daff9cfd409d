use super::*;

fn of(mode: &str, mtime: &str) -> BTreeMap<String, String> {
    BTreeMap::from([("mode".to_owned(), mode.to_owned()), ("mtime".to_owned(), mtime.to_owned())])
}

#[test]
fn metadata_round_trips_without_set_id_bits() {
    assert_eq!(encode(0o6755, Timestamp { secs: 1_500_000_000, nanos: 5 }), of("100755", "1500000000.000000005"));
    for (secs, nanos) in [(0, 0), (-1, 250_000_000), (-86_400, 0), (4_000_000_000, 999_999_999)] {
        let written = encode(0o640, Timestamp { secs, nanos });
        assert_eq!((mode(&written), mtime(&written)), (Some(0o640), Some(Timestamp { secs, nanos })));
    }
}

#[test]
fn other_tools_values_are_read_or_ignored() {
    let s3fs = of("33261", "1500000000");
    assert_eq!((mode(&s3fs), mtime(&s3fs)), (Some(0o755), Some(Timestamp { secs: 1_500_000_000, nanos: 0 })));
    assert_eq!(mtime(&of("", "7.5")), Some(Timestamp { secs: 7, nanos: 500_000_000 }));
    for odd in [of("train", "2020-01-01T00:00:00Z"), of("1", "1.x"), BTreeMap::new()] {
        assert_eq!((mode(&odd), mtime(&odd)), (None, None));
    }
}
