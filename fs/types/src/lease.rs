use serde::{Deserialize, Serialize};

/// What a lease on an inode allows a session to do until it is revoked.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub enum LeaseMode {
    /// Cache the inode.
    Shared,
    /// Cache the inode and buffer changes to it. No other session holds a lease on it.
    Exclusive,
}
