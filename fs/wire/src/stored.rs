//! The envelope of a stored record: a version byte, a postcard body, and a list of extensions.
//!
//! The body is positional, so it cannot gain a field within a version. A record grows through its [`Extensions`]
//! instead: pairs of a [`Tag`] and bytes, in ascending order of tag, up to the end of the record. An empty list takes
//! no bytes. A reader keeps optional tags that it does not know and writes them back; it refuses a record with an
//! unknown required tag. `docs/internals/formats.md` says which kind of change needs what.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Identifies an extension of one record type. The lowest bit says whether a reader must understand it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub struct Tag(u32);

impl Tag {
    /// An extension that a reader may ignore. Numbers start at 1.
    pub const fn optional(number: u16) -> Self {
        assert!(number > 0, "extension numbers start at 1");
        Self((number as u32) << 1)
    }

    /// An extension without which the record would be misread. Numbers start at 1.
    pub const fn required(number: u16) -> Self {
        Self(Self::optional(number).0 | 1)
    }

    fn number(self) -> u32 {
        self.0 >> 1
    }

    fn is_required(self) -> bool {
        self.0 & 1 == 1
    }
}

/// Why a stored record cannot be read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FormatError {
    /// No version of Forebay writes these bytes.
    #[error("it is damaged: {0}")]
    Corrupt(String),
    /// The version byte is not one that this program has a decoder for.
    #[error("it has version {0}, which this program does not read; run the version that wrote it")]
    Version(u8),
    /// The record has a required extension of this number, which this program does not know.
    #[error("it needs extension {0}, which this program does not know; run the version that wrote it")]
    Extension(u32),
}

/// The tagged values that follow a record's body.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Extensions(Vec<(Tag, Bytes)>);

impl Extensions {
    /// Adds an extension, or replaces its value.
    pub fn set(&mut self, tag: Tag, value: Bytes) {
        match self.position(tag) {
            Ok(at) => self.0[at].1 = value,
            Err(at) => self.0.insert(at, (tag, value)),
        }
    }

    /// Removes an extension and returns its value. A reader takes each tag that it knows.
    pub fn take(&mut self, tag: Tag) -> Option<Bytes> {
        self.position(tag).ok().map(|at| self.0.remove(at).1)
    }

    /// Returns what is left after the reader has taken the tags it knows, unless a required one is among them.
    pub fn into_unknown(self) -> Result<Self, FormatError> {
        match self.0.iter().find(|(tag, _)| tag.is_required()) {
            Some((tag, _)) => Err(FormatError::Extension(tag.number())),
            None => Ok(self),
        }
    }

    fn position(&self, tag: Tag) -> Result<usize, usize> {
        self.0.binary_search_by_key(&tag, |(tag, _)| *tag)
    }

    fn decode(mut bytes: &[u8]) -> Result<Self, FormatError> {
        let mut list: Vec<(Tag, Bytes)> = Vec::new();
        while !bytes.is_empty() {
            let ((tag, value), rest): ((Tag, Bytes), _) = crate::take(bytes)
                .map_err(|error| FormatError::Corrupt(format!("{} bytes follow the body: {error}", bytes.len())))?;
            if tag.number() == 0 || list.last().is_some_and(|(before, _)| *before >= tag) {
                return Err(FormatError::Corrupt(format!("extension {} is out of order", tag.number())));
            }
            list.push((tag, value));
            bytes = rest;
        }
        Ok(Self(list))
    }
}

/// Encodes a record.
pub fn encode<T: Serialize>(version: u8, body: &T, extensions: &Extensions) -> Vec<u8> {
    // Encoded numbers take about half of their size in memory.
    let mut bytes = Vec::with_capacity((size_of::<T>() / 2).clamp(16, 160));
    bytes.push(version);
    extensions.0.iter().fold(crate::encode_after(bytes, body), crate::encode_after)
}

/// Splits a record into its version and the input of [`decode_body`].
pub fn split_version(record: &[u8]) -> Result<(u8, &[u8]), FormatError> {
    let (version, rest) = record.split_first().ok_or_else(|| FormatError::Corrupt("it is empty".into()))?;
    Ok((*version, rest))
}

/// Decodes what follows the version byte.
pub fn decode_body<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, Extensions), FormatError> {
    let (body, rest) = crate::take(bytes).map_err(|cause| FormatError::Corrupt(cause.into()))?;
    Ok((body, Extensions::decode(rest)?))
}

/// Decodes a record of a type that has only one version and no extensions yet. Returns the optional extensions that a
/// later version has added.
pub fn decode<T: DeserializeOwned>(version: u8, record: &[u8]) -> Result<(T, Extensions), FormatError> {
    let (found, rest) = split_version(record)?;
    if found != version {
        return Err(FormatError::Version(found));
    }
    let (body, extensions) = decode_body(rest)?;
    Ok((body, extensions.into_unknown()?))
}

#[cfg(test)]
#[path = "stored_tests.rs"]
mod tests;
