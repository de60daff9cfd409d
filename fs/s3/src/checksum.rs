//! The MD5 and the further checksums of S3: computing, verifying and combining them.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use crc_fast::CrcAlgorithm;
use forebay_types::to_hex;
use hyper::HeaderMap;
use s3s::crypto::{Checksum as _, Crc32, Crc32c, Crc64Nvme, Md5, Sha1, Sha256};
use serde::{Deserialize, Serialize};

use crate::error::{Result, refusal};

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "UPPERCASE")]
pub enum Algorithm {
    Crc32,
    Crc32c,
    Crc64Nvme,
    Sha1,
    Sha256,
}

/// The fields for a checksum in a type of `s3s`, in the order of [`Algorithm::ALL`].
macro_rules! fields {
    ($of:expr) => {
        [
            &mut $of.checksum_crc32,
            &mut $of.checksum_crc32c,
            &mut $of.checksum_crc64nvme,
            &mut $of.checksum_sha1,
            &mut $of.checksum_sha256,
        ]
    };
}
pub(crate) use fields;

/// Whether a type of `s3s` has a checksum that is not among its [`fields`].
macro_rules! has_unknown {
    ($of:expr) => {
        [
            &$of.checksum_md5,
            &$of.checksum_sha512,
            &$of.checksum_xxhash3,
            &$of.checksum_xxhash64,
            &$of.checksum_xxhash128,
        ]
        .into_iter()
        .any(Option::is_some)
    };
}
pub(crate) use has_unknown;

impl Algorithm {
    pub const ALL: [Self; 5] = [Self::Crc32, Self::Crc32c, Self::Crc64Nvme, Self::Sha1, Self::Sha256];

    pub fn name(self) -> &'static str {
        ["CRC32", "CRC32C", "CRC64NVME", "SHA1", "SHA256"][self as usize]
    }

    pub fn header(self) -> String {
        format!("x-amz-checksum-{}", self.name().to_ascii_lowercase())
    }

    pub fn named(name: &str) -> Result<Self> {
        let found = Self::ALL.into_iter().find(|it| it.name().eq_ignore_ascii_case(name));
        found.ok_or_else(|| refusal!(InvalidRequest, "the checksum {name:?} is not known: use CRC32 or SHA256"))
    }

    /// Only the CRCs of parts can be combined into that of the whole object.
    pub fn crc(self) -> Option<CrcAlgorithm> {
        [CrcAlgorithm::Crc32IsoHdlc, CrcAlgorithm::Crc32Iscsi, CrcAlgorithm::Crc64Nvme].get(self as usize).copied()
    }
}

/// A checksum in Base64. That of the checksums of N parts ends with `-N`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Checksum {
    pub algorithm: Algorithm,
    pub value: String,
}

impl Checksum {
    pub fn kind(&self) -> &'static str {
        if self.value.contains('-') { "COMPOSITE" } else { "FULL_OBJECT" }
    }

    /// Puts it into the right one of [`fields`].
    pub fn fill(&self, fields: [&mut Option<String>; 5]) {
        *fields[self.algorithm as usize] = Some(self.value.clone());
    }

    /// Fails if one of [`fields`] has another checksum than `own`. A client may leave out the count of parts.
    pub fn verify(own: Option<&Self>, fields: [&mut Option<String>; 5]) -> Result<()> {
        for (algorithm, given) in Algorithm::ALL.into_iter().zip(fields) {
            let Some(given) = given.as_deref() else { continue };
            let own = own.filter(|own| own.algorithm == algorithm).map(|own| own.value.as_str());
            if own != Some(given) && own.and_then(|own| own.split('-').next()) != Some(given) {
                return Err(refusal!(BadDigest, "the {} that was given is not that of the data", algorithm.name()));
            }
        }
        Ok(())
    }

    /// The checksum of an object, from the checksums and the sizes of its parts. `None` if one is not Base64.
    pub fn of_parts(algorithm: Algorithm, is_full: bool, parts: &[(&str, u64)]) -> Option<Self> {
        let digests: Vec<Vec<u8>> = parts.iter().map(|(value, _)| BASE64.decode(value).ok()).collect::<Option<_>>()?;
        let Some(crc) = algorithm.crc().filter(|_| is_full) else {
            let mut state = State::new(algorithm);
            digests.iter().for_each(|digest| state.update(digest));
            return Some(Self { algorithm, value: format!("{}-{}", state.finish(), parts.len()) });
        };
        let number = |digest: &[u8]| digest.iter().fold(0, |number: u64, byte| number << 8 | u64::from(*byte));
        let mut whole = number(digests.first()?);
        for (digest, (_, size)) in digests.iter().zip(parts).skip(1) {
            whole = crc_fast::checksum_combine(crc, whole, number(digest), *size);
        }
        let width = if algorithm == Algorithm::Crc64Nvme { 8 } else { 4 };
        Some(Self { algorithm, value: BASE64.encode(&whole.to_be_bytes()[8 - width..]) })
    }
}

enum State {
    Crc32(Box<Crc32>),
    Crc32c(Box<Crc32c>),
    Crc64Nvme(Box<Crc64Nvme>),
    Sha1(Box<Sha1>),
    Sha256(Box<Sha256>),
}

impl State {
    fn new(algorithm: Algorithm) -> Self {
        match algorithm {
            Algorithm::Crc32 => Self::Crc32(Box::default()),
            Algorithm::Crc32c => Self::Crc32c(Box::default()),
            Algorithm::Crc64Nvme => Self::Crc64Nvme(Box::default()),
            Algorithm::Sha1 => Self::Sha1(Box::default()),
            Algorithm::Sha256 => Self::Sha256(Box::default()),
        }
    }

    fn update(&mut self, data: &[u8]) {
        match self {
            Self::Crc32(state) => state.update(data),
            Self::Crc32c(state) => state.update(data),
            Self::Crc64Nvme(state) => state.update(data),
            Self::Sha1(state) => state.update(data),
            Self::Sha256(state) => state.update(data),
        }
    }

    fn finish(self) -> String {
        match self {
            Self::Crc32(state) => BASE64.encode(state.finalize()),
            Self::Crc32c(state) => BASE64.encode(state.finalize()),
            Self::Crc64Nvme(state) => BASE64.encode(state.finalize()),
            Self::Sha1(state) => BASE64.encode(state.finalize()),
            Self::Sha256(state) => BASE64.encode(state.finalize()),
        }
    }
}

/// The ETag of an object from those of its parts. `None` if one is not 32 hexadecimal digits.
pub fn etag_of_parts<'a>(etags: impl ExactSizeIterator<Item = &'a str>) -> Option<String> {
    let (count, mut md5) = (etags.len(), Md5::new());
    for etag in etags {
        md5.update(&u128::from_str_radix(etag, 16).ok().filter(|_| etag.len() == 32)?.to_be_bytes());
    }
    Some(format!("{}-{count}", to_hex(&md5.finalize())))
}

/// Computes the MD5 of data, and one further checksum.
pub struct Hasher {
    md5: Md5,
    other: Option<(Algorithm, State)>,
}

/// What a [`Hasher`] has computed.
pub struct Digests {
    pub md5: String,
    pub checksum: Option<Checksum>,
}

impl Hasher {
    pub fn new(algorithm: Option<Algorithm>) -> Self {
        Self { md5: Md5::new(), other: algorithm.map(|algorithm| (algorithm, State::new(algorithm))) }
    }

    pub fn update(&mut self, data: &[u8]) {
        self.md5.update(data);
        self.other.iter_mut().for_each(|(_, state)| state.update(data));
    }

    pub fn finish(self) -> Digests {
        let checksum = self.other.map(|(algorithm, state)| Checksum { algorithm, value: state.finish() });
        Digests { md5: to_hex(&self.md5.finalize()), checksum }
    }
}

/// The checksums that a request announces for its body.
pub struct Expected {
    md5: Option<String>,
    pub algorithm: Option<Algorithm>,
    /// `None` if it follows the body.
    value: Option<String>,
    has_trailer: bool,
}

impl Expected {
    pub fn of(headers: &HeaderMap) -> Result<Self> {
        let text = |name: &str| headers.get(name).map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
        let decode = |given: String| BASE64.decode(given).ok().filter(|md5| md5.len() == 16).map(|md5| to_hex(&md5));
        let invalid = || refusal!(InvalidDigest, "Content-MD5 is not 16 bytes in Base64");
        let md5 = text("content-md5").map(|given| decode(given).ok_or_else(invalid)).transpose()?;
        let trailers = text("x-amz-trailer").unwrap_or_default().to_ascii_lowercase();
        let mut names: Vec<&str> =
            headers.keys().map(AsRef::as_ref).chain(trailers.split(',').map(str::trim)).collect();
        names.retain(|name| !matches!(*name, "x-amz-checksum-algorithm" | "x-amz-checksum-type"));
        let mut named: Vec<String> =
            names.iter().filter_map(|it| it.strip_prefix("x-amz-checksum-")).map(Into::into).collect();
        named.extend(text("x-amz-sdk-checksum-algorithm"));
        let all = named.iter().map(|name| Algorithm::named(name)).collect::<Result<Vec<_>>>()?;
        let algorithm = all.first().copied();
        if all.iter().any(|other| Some(*other) != algorithm) {
            return Err(refusal!(InvalidRequest, "the request names two checksums beside the MD5: give one"));
        }
        let value = algorithm.and_then(|algorithm| text(&algorithm.header()));
        Ok(Self { md5, algorithm, value, has_trailer: headers.contains_key("x-amz-trailer") })
    }

    pub fn verify(&self, found: &Digests, trailers: Option<HeaderMap>) -> Result<()> {
        if self.md5.as_ref().is_some_and(|md5| *md5 != found.md5) {
            return Err(refusal!(BadDigest, "Content-MD5 is not that of the data that has arrived"));
        }
        let Some(own) = &found.checksum else { return Ok(()) };
        let trailer = trailers.and_then(|all| Some(all.get(own.algorithm.header())?.to_str().ok()?.to_owned()));
        if self.value.iter().chain(&trailer).any(|given| *given != own.value) {
            return Err(refusal!(BadDigest, "the {} is not that of the data that has arrived", own.algorithm.name()));
        }
        if self.has_trailer && self.value.is_none() && trailer.is_none() {
            return Err(refusal!(IncompleteBody, "the checksum after the body is missing"));
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "checksum_tests.rs"]
mod tests;
