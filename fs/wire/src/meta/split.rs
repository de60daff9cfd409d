//! Split directories, whose entries are spread over several shards.
//!
//! A large directory is divided into partitions (`part` in identifiers). The directory itself is the first partition,
//! and each other one is a nameless directory inode in some shard. A name's hash selects its partition. During a split,
//! entries move in byte order, so a single boundary name shows which have moved.

use bytes::Bytes;
use forebay_types::{Acl, FileKind, InodeId, LifetimeClass};
use serde::{Deserialize, Serialize};

/// The first cookie that a partition assigns. Entries that moved there keep their original cookies, which are lower.
pub const FIRST_PART_COOKIE: u64 = 1 << 40;

/// Number of low cookie bits that a partition assigns. The higher bits hold the partition's index.
const COOKIE_BITS: u32 = 48;

/// Most partitions of a directory.
pub const PARTS_MAX: u16 = 1 << 10;

/// The index of the partition that a name belongs to. Uses FNV-1a with a final mix, because names often differ in only
/// a few digits.
pub fn part_of(name: &[u8], parts: usize) -> usize {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for byte in name {
        hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    }
    hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash ^= hash >> 33;
    (hash % parts.max(1) as u64) as usize
}

/// Converts a partition's cookie to a cookie in the listing of the whole directory.
pub fn cookie_in_whole(part: usize, cookie: u64) -> u64 {
    if cookie < FIRST_PART_COOKIE { cookie } else { (part as u64) << COOKIE_BITS | cookie }
}

/// The inverse of [`cookie_in_whole`]: returns the partition (0 for a cookie that the directory assigned) and its
/// cookie.
pub fn place_in_part(cookie: u64) -> (usize, u64) {
    ((cookie >> COOKIE_BITS) as usize, cookie & ((1 << COOKIE_BITS) - 1))
}

/// The partition layout of a split directory.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Layout {
    /// The partitions by index, starting with the directory itself. At most [`PARTS_MAX`]; the list never changes.
    pub parts: Vec<InodeId>,
    /// Names before this one, in byte order, have moved to their partitions, and the rest are still in the directory.
    /// It only grows, and is `None` once the split is complete.
    pub until: Option<Bytes>,
    /// All moved entries have cookies below this one.
    pub moved_below: u64,
}

impl Layout {
    /// The index of the partition that currently holds this name, if the name exists.
    pub fn part_of(&self, name: &[u8]) -> usize {
        let moved = self.until.as_ref().is_none_or(|until| name < until);
        if moved { part_of(name, self.parts.len()) } else { 0 }
    }
}

/// The attributes that a partition copies from its directory, for permission checks and for new inodes to inherit.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct PartFacts {
    /// The directory's version. Of two copies, the one with the later version wins.
    pub version: u64,
    /// Permission bits, and [`forebay_types::frozen::MODE_BIT`].
    pub mode: u16,
    pub uid: u32,
    pub gid: u32,
    pub class: LifetimeClass,
    /// The access ACL, if the mode bits cannot express it.
    pub acl: Option<Box<Acl>>,
    /// The default ACL, which new children inherit.
    pub default_acl: Option<Box<Acl>>,
    /// The quota directory that it is charged to.
    pub quota_dir: Option<InodeId>,
}

/// A directory entry that moves to a partition.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct MovedName {
    pub name: Bytes,
    /// The inode that it points to.
    pub ino: InodeId,
    /// The inode's file type.
    pub kind: FileKind,
    /// Its cookie, which the move preserves.
    pub cookie: u64,
}

#[cfg(test)]
#[path = "split_tests.rs"]
mod tests;
