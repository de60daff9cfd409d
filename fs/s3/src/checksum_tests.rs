use super::*;

fn digests(algorithm: Algorithm, data: &[u8]) -> Digests {
    let mut hasher = Hasher::new(Some(algorithm));
    hasher.update(data);
    hasher.finish()
}

fn value(algorithm: Algorithm, data: &[u8]) -> String {
    digests(algorithm, data).checksum.unwrap().value
}

#[test]
fn the_crcs_of_parts_combine_into_that_of_the_whole() {
    assert_eq!(value(Algorithm::Crc32, b"123456789"), BASE64.encode(0xcbf4_3926_u32.to_be_bytes()));
    for algorithm in Algorithm::ALL {
        let parts = [&b"1234"[..], b"56789", b""].map(|data| (value(algorithm, data), data.len() as u64));
        let parts: Vec<_> = parts.iter().map(|(value, size)| (value.as_str(), *size)).collect();
        let combined = Checksum::of_parts(algorithm, true, &parts).unwrap();
        assert_eq!(combined.value == value(algorithm, b"123456789"), algorithm.crc().is_some(), "{algorithm:?}");
        assert!(Checksum::of_parts(algorithm, false, &parts).unwrap().value.ends_with("-3"));
    }
}

#[test]
fn a_wrong_or_missing_checksum_is_refused() {
    let map = |pairs: &[(&str, &str)]| -> HeaderMap {
        pairs.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect()
    };
    let (found, right) = (digests(Algorithm::Crc32, b"a"), value(Algorithm::Crc32, b"a"));
    let passes = |headers: &[(&str, &str)], trailers: &[(&str, &str)]| {
        Expected::of(&map(headers)).and_then(|expected| expected.verify(&found, Some(map(trailers)))).is_ok()
    };
    let (crc, trailer) = ("x-amz-checksum-crc32", [("x-amz-trailer", "x-amz-checksum-crc32")]);
    assert!(passes(&[(crc, &right), ("content-md5", "DMF1ucDxtqgxw5niaXcmYQ==")], &[]));
    assert!(passes(&trailer, &[(crc, &right)]));
    assert!(!passes(&trailer, &[]) && !passes(&trailer, &[(crc, "AAAAAA==")]) && !passes(&[(crc, "AAAAAA==")], &[]));
    assert!(!passes(&[("content-md5", "AAAAAAAAAAAAAAAAAAAAAA==")], &[]) && !passes(&[("content-md5", "x")], &[]));
    assert!(
        !passes(&[("x-amz-checksum-xxhash64", "x")], &[])
            && !passes(&[(crc, &right), ("x-amz-checksum-sha1", "x")], &[])
    );
}
