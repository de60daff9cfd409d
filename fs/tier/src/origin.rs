//! Tracks which object a file's data is known to equal.
//!
//! A recalled file's extents no longer reference their source object, so recall stores an origin record with the inode
//! version for which it is valid. Any later change raises the version, which turns the record into a hint that must be
//! verified against the data. Every extent exchange also writes the record, because a recall may stop at any point, and
//! a repeated import must still recognise the file.
//!
//! A record names its filesystem and inode, because a copy of the file may reach the same version with other data.

use forebay_types::{Attr, Extent, FsId, InodeId, Location, ObjectRef, TierId};
use serde::{Deserialize, Serialize};

/// Extended attribute that holds an [`Origin`].
pub const XATTR: &str = forebay_wire::xattr::ORIGIN;

/// The object a file was imported from.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Origin {
    pub tier: TierId,
    /// Its key below the tier's root.
    pub key: String,
    /// Its ETag.
    pub etag: String,
    /// Its size in bytes, which was the file's.
    pub size: u64,
    /// Its BLAKE3, if a recall has read it at once. That saves a small file a commit for a record of its hashes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blake3: Option<String>,
    /// Version of the file's inode at which the file equalled the object, byte for byte.
    pub version: u64,
}

/// An origin with the file that it describes. Earlier releases named no file.
#[derive(Serialize, Deserialize)]
struct Bound {
    #[serde(flatten)]
    origin: Origin,
    file: Option<(FsId, InodeId)>,
}

impl Origin {
    /// Decodes the record of a file. Returns `None` if it is unreadable, or was copied from another file. A record that
    /// names no file may have been copied too, so it is valid for no version, and only a hint.
    pub fn decode_for(value: &[u8], file: (FsId, InodeId)) -> Option<Self> {
        match serde_json::from_slice(value).ok()? {
            Bound { origin, file: None } => Some(Self { version: 0, ..origin }),
            Bound { origin, file: Some(named) } => (named == file).then_some(origin),
        }
    }

    /// Encodes the record of a file as JSON.
    pub fn encode_for(&self, file: (FsId, InodeId)) -> Vec<u8> {
        serde_json::to_vec(&Bound { origin: self.clone(), file: Some(file) })
            .expect("strings and numbers always serialize")
    }

    /// Decodes a record as earlier releases do, whichever file it names.
    pub fn decode(value: &[u8]) -> Option<Self> {
        serde_json::from_slice(value).ok()
    }

    /// Encodes the record as earlier releases do, without a file.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings and numbers always serialize")
    }

    /// Returns the origin of a file whose extents are all cold and map one whole object at the same offsets.
    pub fn of_cold(attr: &Attr, extents: &[Extent]) -> Option<Self> {
        let mut at = 0;
        let mut first: Option<&ObjectRef> = None;
        for extent in extents {
            let Location::Object(object) = &extent.location else { return None };
            let first = *first.get_or_insert(object);
            let same = object.tier == first.tier && object.key == first.key && object.etag == first.etag;
            if !same || extent.range.offset != at || object.offset != at {
                return None;
            }
            at = extent.range.end();
        }
        let object = first.filter(|object| at == attr.size && object.object_bytes == attr.size)?;
        Some(Self {
            tier: object.tier,
            key: object.key.clone(),
            etag: object.etag.clone(),
            size: attr.size,
            blake3: None,
            version: attr.version,
        })
    }

    /// Whether the record is valid for the file's current version and size.
    pub fn holds_for(&self, attr: &Attr) -> bool {
        self.version != 0 && self.version == attr.version && self.size == attr.size
    }

    /// Returns the reference to the object's data at `offset`.
    pub fn object(&self, offset: u64) -> ObjectRef {
        ObjectRef { tier: self.tier, key: self.key.clone(), etag: self.etag.clone(), object_bytes: self.size, offset }
    }

    /// [`Self::object`] as the location of an extent.
    pub fn location(&self, offset: u64) -> Location {
        Location::Object(self.object(offset))
    }
}

/// Tracks a file that equals its origin, across extent exchanges that move its data without changing it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Tracked {
    origin: Origin,
    exchanges: u64,
    latest: u64,
    /// The latest version for which an exchange has written a valid record.
    recorded: u64,
}

impl Tracked {
    /// Starts tracking a file that equals `origin` at the record's version.
    pub fn new(origin: Origin) -> Self {
        Self { latest: origin.version, exchanges: 0, recorded: 0, origin }
    }

    /// The origin.
    pub fn origin(&self) -> &Origin {
        &self.origin
    }

    /// Returns the record to write with the next exchange. It is valid only if no other change comes first.
    pub fn next(&self) -> Origin {
        Origin { version: self.latest + 1, ..self.origin.clone() }
    }

    /// Notes an exchange that produced inode `version` and wrote the record `left`. Exchanges may be reported in any
    /// order.
    pub fn exchanged(&mut self, version: u64, left: Option<&Origin>) {
        self.exchanges += 1;
        self.latest = self.latest.max(version);
        if left.is_some_and(|left| left.version == version) {
            self.recorded = self.recorded.max(version);
        }
    }

    /// Whether the tracked exchanges are the only changes to the inode up to `version`.
    pub fn is_at(&self, version: u64) -> bool {
        self.origin.version + self.exchanges == version
    }

    /// Returns the record that still has to be written. Returns `None` if nothing was exchanged, the last exchange
    /// wrote a valid one, or another writer has changed the inode. Writing the record is itself a change, so it carries
    /// the resulting version.
    pub fn record(&self) -> Option<Origin> {
        let version = self.latest + 1;
        let is_missing = self.exchanges > 0 && self.recorded < self.latest;
        (is_missing && self.is_at(self.latest)).then(|| Origin { version, ..self.origin.clone() })
    }
}

#[cfg(test)]
#[path = "origin_tests.rs"]
mod tests;
