//! The keys of encrypted filesystems, as they are stored and sent.

use serde::{Deserialize, Serialize};

/// A data key that only the holder of a master key can read. It is also a part of an upload's JSON.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct WrappedKey {
    /// The public name of the data key.
    pub id: String,
    /// `file:` and hexadecimal digits, or the ciphertext of a key service.
    pub wrapped: String,
}

/// A filesystem's data keys, one after the other. `Debug` hides them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataKeys {
    /// For a credential, whose connection uses TLS.
    Bare(Vec<u8>),
    /// For a holder of the cluster key, whose connection may not: one copy for each cluster key that the host has,
    /// wrapped with its subkey for [`Self::CONTEXT`].
    Wrapped(Vec<Vec<u8>>),
}

impl DataKeys {
    /// Names the subkey of the cluster key.
    pub const CONTEXT: &str = "forebay 2026 data keys in transit";
}

impl std::fmt::Debug for DataKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DataKeys(hidden)")
    }
}
