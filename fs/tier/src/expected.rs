//! The hash that a manifest has for the object of an imported file. An import records it, and a recall compares it.

use forebay_types::Attr;
use forebay_wire::tier::TierError;
use serde::{Deserialize, Serialize};

use crate::recall::Part;

/// Extended attribute that holds an [`Expected`].
pub const XATTR: &str = forebay_wire::xattr::EXPECTED;

const DIFFERS: &str = "its bytes differ from the hash in its manifest";

/// What an object must contain.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Expected {
    /// The version of the object, as the file's extents name it.
    pub etag: String,
    /// BLAKE3 of its contents, in hexadecimal.
    pub blake3: String,
    /// Whether the object had other contents when it was last read.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub damaged: bool,
}

impl Expected {
    /// Decodes a record. Returns `None` if it is unreadable.
    #[must_use]
    pub fn decode(value: &[u8]) -> Option<Self> {
        serde_json::from_slice(value).ok()
    }

    /// Encodes the record as JSON.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("strings always serialize")
    }

    /// Whether a cold part of a file maps this object at the same offset.
    #[must_use]
    pub fn describes(&self, part: &Part) -> bool {
        part.object.etag == self.etag && part.object.offset == part.range.offset
    }

    /// Whether a file that has this part may still begin with all of the object.
    #[must_use]
    pub fn describes_all(&self, file: &Attr, part: &Part) -> bool {
        self.describes(part) && part.object.object_bytes <= file.size
    }
}

/// The error for an object that differs from its hash.
#[must_use]
pub fn damaged(url: String) -> TierError {
    TierError::Verify { url, reason: DIFFERS.to_owned() }
}

/// Whether [`damaged`] has made an error.
#[must_use]
pub fn is_damaged(error: &TierError) -> bool {
    matches!(error, TierError::Verify { reason, .. } if reason == DIFFERS)
}
