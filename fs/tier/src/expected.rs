//! The record of an imported file that says what its object must contain. It comes from a manifest, or from the first
//! read of the whole object. Every later read is compared with it.

use forebay_types::ObjectRef;
use serde::{Deserialize, Serialize};

use crate::hashes::Hashes;

/// What an object must contain.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Expected {
    /// The object's key. Release 0.4.0 recorded none.
    #[serde(default)]
    pub key: Option<String>,
    /// Its version, as the file's extents name it.
    pub etag: String,
    /// [`Hashes::blake3`].
    pub blake3: String,
    /// [`Hashes::blocks_text`].
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub blocks: String,
}

impl Expected {
    /// The record of an object with these hashes.
    pub fn new(object: &ObjectRef, hashes: &Hashes) -> Self {
        let (key, etag) = (Some(object.key.clone()), object.etag.clone());
        Self { key, etag, blake3: hashes.blake3(), blocks: hashes.blocks_text() }
    }

    /// Decodes a record, or an [`Origin`](crate::origin::Origin) that has a hash. Returns `None` for anything else.
    pub fn decode(value: &[u8]) -> Option<Self> {
        serde_json::from_slice(value).ok()
    }

    /// Encodes the record as JSON.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings always serialize")
    }

    /// Whether the record is about this object.
    pub fn describes(&self, object: &ObjectRef) -> bool {
        object.etag == self.etag && self.key.as_ref().is_none_or(|key| *key == object.key)
    }

    /// The hashes of an object, if the record is about it.
    pub fn hashes_of(&self, object: &ObjectRef) -> Option<Hashes> {
        self.describes(object).then(|| Hashes::decode(object.object_bytes, &self.blake3, &self.blocks))?
    }
}
