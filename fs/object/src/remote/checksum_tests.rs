use http::{HeaderName, HeaderValue};

use super::*;

type Headers<'a> = &'a [(&'static str, &'static str)];

const MD5_ETAG: (&str, &str) = ("etag", "\"25f9e794323b453885f5181f1b624d0b\"");

fn checksum(headers: Headers<'_>) -> Option<Checksum> {
    let headers = headers.iter().map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
    Checksum::of_response(&headers.collect())
}

#[test]
fn every_stores_checksum_tells_right_bytes_from_wrong_ones() {
    let responses: [Headers<'_>; 12] = [
        &[("x-amz-checksum-crc32", "y/Q5Jg==")],
        &[("x-amz-checksum-crc32c", "4waSgw==")],
        &[("x-amz-checksum-crc64nvme", "rosUhgp5mIg="), ("etag", "\"00000000000000000000000000000000\"")],
        &[("x-amz-checksum-sha1", "98O8HYCOBHMq32eZZczDTKeuNEE=")],
        &[("x-amz-checksum-sha256", "FeKw08M4keuw8e9gnsQZQgwg4yDOlMZfvIwzEkSOsiU=")],
        &[("x-goog-hash", "other=AAAA, crc32c=4waSgw==")],
        &[("x-goog-hash", "other=AAAA"), ("x-goog-hash", "md5=JfnnlDI7RTiF9RgfG2JNCw==")],
        &[("x-ms-blob-content-md5", "JfnnlDI7RTiF9RgfG2JNCw==")],
        &[("x-ms-blob-type", "BlockBlob"), ("content-md5", "JfnnlDI7RTiF9RgfG2JNCw==")],
        &[MD5_ETAG],
        &[MD5_ETAG, ("x-amz-server-side-encryption", "AES256")],
        &[MD5_ETAG, ("x-amz-checksum-sha256", "AAAA")],
    ];
    for headers in responses {
        for (end, is_right) in [("6789", true), ("6788", false)] {
            let mut comparison = checksum(headers).unwrap().compare();
            ["12345", end].iter().for_each(|piece| comparison.update(piece.as_bytes()));
            assert_eq!(comparison.matches(), is_right, "{headers:?}");
        }
    }
}

#[test]
fn what_is_no_checksum_of_the_data_is_ignored() {
    let responses: [Headers<'_>; 7] = [
        &[MD5_ETAG, ("x-amz-storage-class", "EXPRESS_ONEZONE")],
        &[("etag", "\"25f9e794323b453885f5181f1b624d0b-x\"")],
        &[("etag", "\"0x8DC1234567890AB\"")],
        &[MD5_ETAG, ("x-amz-server-side-encryption", "aws:kms")],
        &[MD5_ETAG, ("x-amz-server-side-encryption-customer-algorithm", "AES256")],
        &[("x-amz-checksum-crc32", "y/Q5Jg==-0")],
        &[("x-amz-checksum-crc32", "y/Q5Jg=="), ("x-amz-checksum-type", "COMPOSITE")],
    ];
    for headers in responses {
        assert_eq!(checksum(headers), None, "{headers:?}");
    }
}

#[test]
fn a_checksum_of_parts_needs_their_sizes() {
    let etag = ("etag", "\"d8399932ce6023ac3365f50fbbcde132-2\"");
    let composite = [("x-amz-checksum-crc32", "rBMwBw==-2"), ("x-amz-checksum-type", "COMPOSITE")];
    for headers in [&[etag][..], &composite[..]] {
        let with = |sizes: &[u64]| checksum(headers).unwrap().with_parts(sizes.to_vec(), 9);
        assert_eq!([with(&[]), with(&[9]), with(&[9, 9])], [None, None, None]);
        for (end, is_right) in [("6789", true), ("6788", false)] {
            let mut comparison = with(&[4, 5]).unwrap().compare();
            ["12", "345", end].iter().for_each(|piece| comparison.update(piece.as_bytes()));
            assert_eq!(comparison.matches(), is_right, "{headers:?}");
        }
    }
}
