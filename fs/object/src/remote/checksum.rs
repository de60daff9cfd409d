//! The checksum that a store keeps of an object: of all its bytes, or of the checksums of the parts of its upload.

use std::collections::VecDeque;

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
    /// 0 for a checksum of the whole. Any other is usable only [with its parts](Self::with_parts).
    pub(super) part_count: u16,
    part_bytes: VecDeque<u64>,
}

impl Checksum {
    /// Finds the checksum in the response to a `HEAD` request, or to a `GET` request for all of an object.
    pub(super) fn of_response(headers: &HeaderMap) -> Option<Self> {
        let text = |name: &str| headers.get(name)?.to_str().ok();
        // A value that is made of N parts' checksums ends in `-N`.
        let split = |value: &str| match value.trim().split_once('-') {
            Some((value, count)) => Some((value.to_owned(), count.parse::<u16>().ok().filter(|count| *count > 0)?)),
            None => Some((value.trim().to_owned(), 0)),
        };
        let is_composite = text("x-amz-checksum-type") == Some("COMPOSITE");
        let decode = |algorithm, value: &str| {
            let (value, part_count) = split(value).filter(|(_, count)| *count > 0 || !is_composite)?;
            Self::new(algorithm, BASE64_STANDARD.decode(value).ok()?, part_count)
        };
        let named = NAMES.into_iter().find_map(|(name, algorithm)| {
            let amazon = text(&format!("x-amz-checksum-{name}"));
            let google = headers.get_all("x-goog-hash").iter().filter_map(|value| value.to_str().ok());
            let mut google = google.flat_map(|value| value.split(','));
            decode(algorithm, amazon.or_else(|| google.find_map(|it| it.trim().strip_prefix(name)?.strip_prefix('=')))?)
        });
        let azure = || text("x-ms-blob-content-md5").or(text("x-ms-blob-type").and(text("content-md5")));
        // S3's ETag is the MD5, unless the object is in a directory bucket, or is encrypted with another key than the store's.
        let etag = || {
            let is_plain = text("x-amz-server-side-encryption").is_none_or(|kind| kind == "AES256")
                && text("x-amz-server-side-encryption-customer-algorithm").is_none()
                && text("x-amz-storage-class") != Some("EXPRESS_ONEZONE");
            let (hex, part_count) =
                split(text("etag")?.trim_matches('"')).filter(|(hex, _)| is_plain && hex.len() == 32)?;
            let value = u128::from_str_radix(&hex, 16).ok()?.to_be_bytes().into();
            Some(Self { is_etag: true, ..Self::new(Algorithm::Md5, value, part_count)? })
        };
        named.or_else(|| decode(Algorithm::Md5, azure()?)).or_else(etag)
    }

    fn new(algorithm: Algorithm, value: Vec<u8>, part_count: u16) -> Option<Self> {
        let is_valid = value.len() == State::new(algorithm).finish().len();
        is_valid.then_some(Self { algorithm, value, is_etag: false, part_count, part_bytes: VecDeque::new() })
    }

    /// Adds the sizes of the parts. `None` unless they make up an object of `size_bytes`.
    pub(super) fn with_parts(self, sizes: Vec<u64>, size_bytes: u64) -> Option<Self> {
        let total = sizes.iter().try_fold(0, |total: u64, size| total.checked_add(*size));
        let is_whole = sizes.len() == usize::from(self.part_count) && total == Some(size_bytes);
        is_whole.then(|| Self { part_bytes: sizes.into(), ..self })
    }

    /// Whether it is only an ETag that has the form of an MD5. In some stores that is no checksum at all.
    #[must_use]
    pub fn is_etag(&self) -> bool {
        self.is_etag
    }

    /// Begins to compare data with the checksum.
    #[must_use]
    pub fn compare(self) -> Comparison {
        Comparison { state: State::new(self.algorithm), checksum: self, of_parts: Vec::new() }
    }
}

/// Compares an object's data, in pieces from its start, with its [`Checksum`].
pub struct Comparison {
    state: State,
    /// Its `part_bytes` are those that are still to come.
    checksum: Checksum,
    /// The checksums of the parts that have ended.
    of_parts: Vec<u8>,
}

impl Comparison {
    /// Takes the next piece.
    pub fn update(&mut self, mut data: &[u8]) {
        while let Some(left) = self.checksum.part_bytes.front_mut() {
            let (piece, rest) = data.split_at((*left).min(data.len() as u64) as usize);
            self.state.update(piece);
            *left -= piece.len() as u64;
            if *left > 0 {
                return;
            }
            data = rest;
            self.checksum.part_bytes.pop_front();
            self.of_parts.extend(std::mem::replace(&mut self.state, State::new(self.checksum.algorithm)).finish());
        }
        self.state.update(data);
    }

    /// Whether the pieces have the checksum.
    #[must_use]
    pub fn matches(mut self) -> bool {
        self.state.update(&self.of_parts);
        self.state.finish() == self.checksum.value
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

    fn update(&mut self, data: &[u8]) {
        match self {
            Self::Crc(crc, _) => crc.update(data),
            Self::Md5(hash) => hash.update(data),
            Self::Sha1(hash) => hash.update(data),
            Self::Sha256(hash) => hash.update(data),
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
