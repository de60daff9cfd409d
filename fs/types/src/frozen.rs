//! Frozen inodes: the files and directories of a staged dataset, which only the superuser can change.
//!
//! The superuser freezes an empty directory by setting [`XATTR`] on it, and everything created below it inherits the
//! flag. An inode is never unfrozen.

use crate::{Attr, Extent};

/// The extended attribute that freezes an empty directory. Its value is ignored when set, and reads as `1`.
pub const XATTR: &str = "trusted.forebay.frozen";

/// Carries the flag from one shard to another, in a `mode` field above the permission bits.
pub const MODE_BIT: u16 = 1 << 15;

/// The most frozen inodes that one request can fetch.
pub const INODES_PER_REQUEST: usize = 1024;

/// A frozen inode, as a shard returns it without a lease.
#[derive(Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize, Debug)]
pub struct FrozenInode {
    /// Its attributes.
    pub attr: Attr,
    /// A regular file's complete extent map. `None` if the map is long, has cold extents, or did not fit in the reply.
    pub extents: Option<Vec<Extent>>,
}
