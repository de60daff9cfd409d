//! The checksum that a store keeps of a whole object.

use base64::prelude::{BASE64_STANDARD, Engine};
use crc_fast::CrcAlgorithm;
use http::HeaderMap;
use md5::{Digest, Md5};
use sha1::Sha1;
use sha2::Sha256;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Algorithm {
    Crc32,
    Crc32c,
    Crc64Nvme,
    Md5,
    Sha1,
    Sha256,
}

/// The names that S3 and Google use, the fastest to compute first.
const NAMES: [(&str, Algorithm); 6] = [
    ("crc64nvme", Algorithm::Crc64Nvme),
    ("crc32c", Algorithm::Crc32c),
    ("crc32", Algorithm::Crc32),
    ("sha256", Algorithm::Sha256),
    ("sha1", Algorithm::Sha1),
    ("md5", Algorithm::Md5),
];

/// A store's checksum of an object.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Checksum {
    algorithm: Algorithm,
    value: Vec<u8>,
    is_etag: bool,
}

impl Checksum {
    /// Finds the checksum in the response to a `HEAD` request, or to a `GET` request for all of an object.
    pub(super) fn of_response(headers: &HeaderMap) -> Option<Self> {
        let text = |name: &str| headers.get(name)?.to_str().ok();
        let decode = |algorithm, value: &str| Self::new(algorithm, BASE64_STANDARD.decode(value.trim()).ok()?);
        // A composite checksum is one of the parts' checksums, whose boundaries are unknown.
        let is_composite = text("x-amz-checksum-type") == Some("COMPOSITE");
        let named = NAMES.into_iter().find_map(|(name, algorithm)| {
            let amazon = text(&format!("x-amz-checksum-{name}")).filter(|_| !is_composite);
            let google = headers.get_all("x-goog-hash").iter().filter_map(|value| value.to_str().ok());
            let mut google = google.flat_map(|value| value.split(','));
            decode(algorithm, amazon.or_else(|| google.find_map(|it| it.trim().strip_prefix(name)?.strip_prefix('=')))?)
        });
        let azure = || text("x-ms-blob-content-md5").or(text("x-ms-blob-type").and(text("content-md5")));
        // S3's ETag is the MD5, unless the object has parts, is in a directory bucket, or is encrypted with another
        // key than the store's.
        let etag = || {
            let is_plain = text("x-amz-server-side-encryption").is_none_or(|kind| kind == "AES256")
                && text("x-amz-server-side-encryption-customer-algorithm").is_none()
                && text("x-amz-storage-class") != Some("EXPRESS_ONEZONE");
            let hex = text("etag").map(|etag| etag.trim_matches('"')).filter(|hex| is_plain && hex.len() == 32)?;
            let value = u128::from_str_radix(hex, 16).ok()?.to_be_bytes().into();
            Some(Self { algorithm: Algorithm::Md5, value, is_etag: true })
        };
        named.or_else(|| decode(Algorithm::Md5, azure()?)).or_else(etag)
    }

    fn new(algorithm: Algorithm, value: Vec<u8>) -> Option<Self> {
        (value.len() == State::new(algorithm).finish().len()).then_some(Self { algorithm, value, is_etag: false })
    }

    /// Whether it is only an ETag that has the form of an MD5. In some stores that is no checksum at all.
    #[must_use]
    pub fn is_etag(&self) -> bool {
        self.is_etag
    }

    /// Begins to compare data with the checksum.
    #[must_use]
    pub fn compare(self) -> Comparison {
        Comparison { state: State::new(self.algorithm), value: self.value }
    }
}

/// Compares an object's data, in pieces from its start, with its [`Checksum`].
pub struct Comparison {
    state: State,
    value: Vec<u8>,
}

impl Comparison {
    /// Takes the next piece.
    pub fn update(&mut self, data: &[u8]) {
        match &mut self.state {
            State::Crc(crc, _) => crc.update(data),
            State::Md5(hash) => hash.update(data),
            State::Sha1(hash) => hash.update(data),
            State::Sha256(hash) => hash.update(data),
        }
    }

    /// Whether the pieces have the checksum.
    #[must_use]
    pub fn matches(self) -> bool {
        self.state.finish() == self.value
    }
}

enum State {
    /// With its width in bytes.
    Crc(Box<crc_fast::Digest>, usize),
    Md5(Md5),
    Sha1(Sha1),
    Sha256(Sha256),
}

impl State {
    fn new(algorithm: Algorithm) -> Self {
        let crc = |algorithm, width| Self::Crc(Box::new(crc_fast::Digest::new(algorithm)), width);
        match algorithm {
            Algorithm::Crc32 => crc(CrcAlgorithm::Crc32IsoHdlc, 4),
            Algorithm::Crc32c => crc(CrcAlgorithm::Crc32Iscsi, 4),
            Algorithm::Crc64Nvme => crc(CrcAlgorithm::Crc64Nvme, 8),
            Algorithm::Md5 => Self::Md5(Md5::new()),
            Algorithm::Sha1 => Self::Sha1(Sha1::new()),
            Algorithm::Sha256 => Self::Sha256(Sha256::new()),
        }
    }

    fn finish(self) -> Vec<u8> {
        match self {
            Self::Crc(crc, width) => crc_fast::Digest::finalize(&crc).to_be_bytes()[8 - width..].to_vec(),
            Self::Md5(hash) => hash.finalize().to_vec(),
            Self::Sha1(hash) => hash.finalize().to_vec(),
            Self::Sha256(hash) => hash.finalize().to_vec(),
        }
    }
}

#[cfg(test)]
#[path = "checksum_tests.rs"]
mod tests;
