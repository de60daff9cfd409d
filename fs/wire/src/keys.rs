//! What a host reports about its cluster keys, so that an administrator knows when a step of a rotation is safe.

use serde::{Deserialize, Serialize};

/// Most names in [`KeyUse::peers`].
pub const PEERS_PER_KEY: usize = 32;

/// The keys that a host holds.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct KeyStatus {
    /// The current key, then the others that it accepts.
    pub keys: Vec<KeyUse>,
    /// Why its key file could not be read again. The host then keeps the keys that it had.
    pub problem: Option<String>,
}

/// A key, and the open incoming connections that were made with it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct KeyUse {
    /// The key's fingerprint, which reveals nothing about the key.
    pub fingerprint: String,
    /// Number of connections.
    pub connections: u32,
    /// The first names of their peers, in alphabetical order.
    pub peers: Vec<String>,
}
