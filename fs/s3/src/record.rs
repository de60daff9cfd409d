//! What S3 knows of an object beyond its file, stored as JSON in an extended attribute.
//!
//! The record has the [version](Attr::content) of the file's content. Once a program changes the file through a mount,
//! that differs, and only the tags still count. The file's owner can also write the attribute, so it is checked.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use forebay_types::{Attr, ContentVersion, FileKind, to_hex};
use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use serde::{Deserialize, Serialize};

use crate::checksum::Checksum;
use crate::error::{Result, refusal};

pub const XATTR: &[u8] = b"user.forebay.s3";
const VERSION: u32 = 1;
/// The headers that are stored, beside those that start with [`USER_HEADERS`].
const HEADERS: [&str; 6] =
    ["cache-control", "content-disposition", "content-encoding", "content-language", "content-type", "expires"];
const USER_HEADERS: &str = "x-amz-meta-";
const HEADERS_MAX_BYTES: usize = 8 << 10;
/// The MD5 of no data.
pub const EMPTY_ETAG: &str = "d41d8cd98f00b204e9800998ecf8427e";

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
#[serde(default)]
pub struct Record {
    /// [`Self::encode`] fills in these four.
    pub version: u32,
    pub size: u64,
    pub mtime: (i64, u32),
    #[serde(skip_serializing_if = "is_zero")]
    pub backdatings: u32,
    /// For a directory: a PUT of a key below it has created it, so it is no object and goes with its last entry.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_implicit: bool,
    /// For a directory that a PUT has created: a hash of its place and permissions. It stays once they have changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub etag: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checksum: Option<Checksum>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub headers: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub tags: BTreeMap<String, String>,
    /// The multipart upload that has made it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upload: Option<String>,
    /// Its parts, as counts of consecutive parts with their size. Empty if they differ too often.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<(u32, u64)>,
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}

fn is_stored(name: &str) -> bool {
    HEADERS.contains(&name) || name.starts_with(USER_HEADERS)
}

impl Record {
    pub fn implicit(settings: String) -> Self {
        Self { is_implicit: true, settings: Some(settings), ..Self::default() }
    }

    /// The headers and the tags of a request.
    pub fn of_request(given: &HeaderMap) -> Result<Self> {
        let mut headers = BTreeMap::<String, String>::new();
        for (name, value) in given.iter().filter(|(name, _)| is_stored(name.as_str())) {
            // A character for each byte, so that the same bytes come back.
            let mut value: String = value.as_bytes().iter().copied().map(char::from).collect();
            if name == "content-encoding" && value.contains("aws-chunked") {
                value =
                    value.split(',').map(str::trim).filter(|it| *it != "aws-chunked").collect::<Vec<_>>().join(", ");
                if value.is_empty() {
                    continue;
                }
            }
            headers.entry(name.to_string()).and_modify(|known| *known += &format!(",{value}")).or_insert(value);
        }
        if headers.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() > HEADERS_MAX_BYTES {
            return Err(refusal!(MetadataTooLarge, "the headers of an object may have 8 KiB together"));
        }
        let tags = url::form_urlencoded::parse(given.get("x-amz-tagging").map_or(&[][..], HeaderValue::as_bytes));
        Ok(Self { headers, tags: check_tags(tags.into_owned())?, ..Self::default() })
    }

    /// What a file's attribute still says of it. `None` if it is no record.
    pub fn decode(bytes: &[u8], attr: &Attr) -> Option<Self> {
        let record = serde_json::from_slice::<Self>(bytes).ok().filter(|record| record.version == VERSION)?;
        let is_plain = |text: &String| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=-".contains(&byte));
        let is_valid = record.etag.iter().chain(record.checksum.iter().map(|it| &it.value)).all(is_plain);
        let looks_unchanged =
            is_valid && (record.size, record.mtime) == (attr.size, (attr.mtime.secs, attr.mtime.nanos));
        if (is_valid && attr.kind == FileKind::Directory)
            || (looks_unchanged && record.backdatings == attr.content().backdatings)
        {
            return Some(record);
        }
        // A copy or a restored backup differs only in its backdatings, and keeps its headers.
        let headers = if looks_unchanged { record.headers } else { BTreeMap::new() };
        Some(Self { tags: record.tags, headers, ..Self::default() })
    }

    /// The attribute for a file that has these attributes.
    pub fn encode(&self, attr: &Attr) -> Vec<u8> {
        let ContentVersion { size, mtime, backdatings } = attr.content();
        let record = Self { version: VERSION, size, mtime: (mtime.secs, mtime.nanos), backdatings, ..self.clone() };
        serde_json::to_vec(&record).expect("it has only strings as keys")
    }

    /// The stored headers, for a reply.
    pub fn header_map(&self) -> HeaderMap {
        let convert = |(name, value): (&String, &String)| {
            let bytes: Vec<u8> = value.chars().map(|it| u8::try_from(it).ok()).collect::<Option<_>>()?;
            Some((HeaderName::try_from(name).ok()?, HeaderValue::from_bytes(&bytes).ok()?))
        };
        self.headers.iter().filter(|(name, _)| is_stored(name)).filter_map(convert).collect()
    }
}

/// Checks tags against the limits of S3.
pub fn check_tags(given: impl IntoIterator<Item = (String, String)>) -> Result<BTreeMap<String, String>> {
    let mut tags = BTreeMap::new();
    for (key, value) in given {
        let fits = (1..=128).contains(&key.chars().count()) && value.chars().count() <= 256;
        if !fits || tags.insert(key, value).is_some() || tags.len() > 10 {
            let limits = "10 different tags, with keys of 1 to 128 characters and values of up to 256";
            return Err(refusal!(InvalidTag, "an object can have {limits}"));
        }
    }
    Ok(tags)
}

/// A file or a directory as an object.
#[derive(Clone, Debug)]
pub struct Object {
    pub attr: Attr,
    pub record: Record,
}

impl Object {
    pub fn size(&self) -> u64 {
        if self.attr.kind == FileKind::Directory { 0 } else { self.attr.size }
    }

    /// The stored ETag, or one that changes with the file. Clients take an ETag without a dash for an MD5.
    pub fn etag(&self) -> String {
        self.record.etag.clone().unwrap_or_else(|| format!("{}-1", fingerprint(&self.attr)))
    }

    /// A directory's entries are no change of its object. In whole seconds, because headers have no more.
    pub fn modified(&self) -> s3s::dto::Timestamp {
        time(if self.attr.kind == FileKind::Directory { self.record.mtime.0 } else { self.attr.mtime.secs })
    }
}

/// 32 hexadecimal digits that change with a file's identity and content.
pub fn fingerprint(attr: &Attr) -> String {
    let ContentVersion { size, mtime, backdatings } = attr.content();
    // Without backdatings, these are the bytes that 0.4.0 has hashed.
    let facts = forebay_wire::encode(&(attr.ino, attr.generation.wrapping_add(backdatings.into()), size, mtime));
    to_hex(&blake3::hash(&facts).as_bytes()[..16])
}

/// A time within the years that S3 can write.
pub fn time(secs: i64) -> s3s::dto::Timestamp {
    const END_OF_9999: i64 = 253_402_300_799;
    (UNIX_EPOCH + Duration::from_secs(secs.clamp(0, END_OF_9999).cast_unsigned())).into()
}

#[cfg(test)]
#[path = "record_tests.rs"]
mod tests;
