//! Quota owners, limits and usage.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{InodeId, Timestamp};

/// An account that usage is charged to. A file is charged to its user, its group and the innermost directory above it
/// that has a quota, if any.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub enum Owner {
    /// A user, by uid.
    User(u32),
    /// A group, by gid.
    Group(u32),
    /// A directory tree, excluding subdirectories that have their own quotas.
    Directory(InodeId),
}

impl Owner {
    /// The whole filesystem, whose hard limit on bytes is its capacity. The root directory never has a quota of its
    /// own, so its number is free for this, and clients of release 0.1.0 can decode it.
    pub const FILESYSTEM: Self = Self::Directory(InodeId::ROOT);
    /// Has no limit. Its usage is the space that `fallocate` has reserved and no write has used yet.
    pub const RESERVED: Self = Self::Directory(InodeId(0));
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::FILESYSTEM => write!(f, "the filesystem"),
            Self::RESERVED => write!(f, "reserved space"),
            Self::User(uid) => write!(f, "user {uid}"),
            Self::Group(gid) => write!(f, "group {gid}"),
            Self::Directory(ino) => write!(f, "directory {ino}"),
        }
    }
}

/// Usage in bytes and inodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, Debug)]
pub struct Space {
    /// Bytes stored on drives or inline in metadata. Excludes holes and data that is only in a cold tier.
    pub bytes: u64,
    /// Inodes of every file type.
    pub inodes: u64,
    /// The part of `bytes` that compression has saved. It is still charged.
    pub saved_bytes: u64,
}

impl Space {
    /// Creates a usage with no compression savings.
    pub fn new(bytes: u64, inodes: u64) -> Self {
        Self { bytes, inodes, saved_bytes: 0 }
    }

    /// Applies a delta to each field. Saturates, so that a damaged counter does not wrap.
    #[must_use]
    pub fn changed(self, bytes: i64, inodes: i64, saved_bytes: i64) -> Self {
        Self {
            bytes: self.bytes.saturating_add_signed(bytes),
            inodes: self.inodes.saturating_add_signed(inodes),
            saved_bytes: self.saved_bytes.saturating_add_signed(saved_bytes),
        }
    }

    /// The saturating sum of two usages.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        Self {
            bytes: self.bytes.saturating_add(other.bytes),
            inodes: self.inodes.saturating_add(other.inodes),
            saved_bytes: self.saved_bytes.saturating_add(other.saved_bytes),
        }
    }
}

impl fmt::Display for Space {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} inodes and {} bytes, {} of them saved", self.inodes, self.bytes, self.saved_bytes)
    }
}

/// Limits on bytes and inodes. `None` means unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct Limits {
    pub bytes: Option<u64>,
    pub inodes: Option<u64>,
}

/// When an owner first exceeded each soft limit that it still exceeds.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct OverSince {
    /// For the byte limit.
    pub bytes: Option<Timestamp>,
    /// For the inode limit.
    pub inodes: Option<Timestamp>,
}

/// An owner's limits.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct Quota {
    /// Limits that may never be exceeded.
    pub hard: Limits,
    /// Limits that may be exceeded for `grace_secs`. After that, usage cannot grow until it is back within them.
    pub soft: Limits,
    /// Grace period of the soft limits, in seconds.
    pub grace_secs: u32,
}

/// Default grace period of a soft limit, in seconds: one week, as in the Linux quota tools.
pub const DEFAULT_GRACE_SECS: u32 = 7 * 24 * 3600;

impl Quota {
    /// The effective limits at `now`. A soft limit becomes hard when its grace period has expired.
    pub fn in_force(&self, over: &OverSince, now: Timestamp) -> Limits {
        let ended = |since: Option<Timestamp>| {
            since.is_some_and(|since| now.secs.saturating_sub(since.secs) >= i64::from(self.grace_secs))
        };
        let least = |hard: Option<u64>, soft: Option<u64>, ended: bool| match soft.filter(|_| ended) {
            Some(soft) => Some(hard.map_or(soft, |hard| hard.min(soft))),
            None => hard,
        };
        Limits {
            bytes: least(self.hard.bytes, self.soft.bytes, ended(over.bytes)),
            inodes: least(self.hard.inodes, self.soft.inodes, ended(over.inodes)),
        }
    }

    /// Updates the times at which the soft limits were exceeded, given the current usage and the previous times.
    pub fn over(&self, used: Space, before: &OverSince, now: Timestamp) -> OverSince {
        let since = |used: u64, soft: Option<u64>, before: Option<Timestamp>| {
            soft.filter(|soft| used > *soft).map(|_| before.unwrap_or(now))
        };
        OverSince {
            bytes: since(used.bytes, self.soft.bytes, before.bytes),
            inodes: since(used.inodes, self.soft.inodes, before.inodes),
        }
    }
}

#[cfg(test)]
#[path = "quota_tests.rs"]
mod tests;
