//! Directories that are split: one directory's names kept by several shards.
//!
//! A directory with very many names has *parts*, each a directory of its own in some shard that no name leads to. Which part
//! a name is in is told by its hash; the directory itself is the first part. While a split is under way names move in byte
//! order, so that one name says which have moved.

use bytes::Bytes;
use forebay_types::{Acl, FileKind, InodeId, LifetimeClass};
use serde::{Deserialize, Serialize};

/// The first place that a part gives to a name. Names that were moved there keep the place that the directory gave them,
/// which is below.
pub const FIRST_PART_COOKIE: u64 = 1 << 40;

/// Bits of a place that are a part's own; above them is the part's index.
const COOKIE_BITS: u32 = 48;

/// Most parts of a directory.
pub const PARTS_MAX: u16 = 1 << 10;

/// The part that a name belongs to, of so many: FNV-1a, mixed, since names are often alike but for a few digits.
#[must_use]
pub fn part_of(name: &[u8], parts: usize) -> usize {
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for byte in name {
        hash = (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    }
    hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash ^= hash >> 33;
    (hash % parts.max(1) as u64) as usize
}

/// The place of an entry in a listing of the whole directory, by its place in a part.
#[must_use]
pub fn cookie_in_whole(part: usize, cookie: u64) -> u64 {
    if cookie < FIRST_PART_COOKIE { cookie } else { (part as u64) << COOKIE_BITS | cookie }
}

/// The inverse of [`cookie_in_whole`]: the part (0 for what the directory has placed) and the place there.
#[must_use]
pub fn place_in_part(cookie: u64) -> (usize, u64) {
    ((cookie >> COOKIE_BITS) as usize, cookie & ((1 << COOKIE_BITS) - 1))
}

/// How a directory is split.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Layout {
    /// Its parts by their index, the directory itself first. At most [`PARTS_MAX`], and always the same.
    pub parts: Vec<InodeId>,
    /// Names before this one, in byte order, are in their parts, the others in the directory still; absent once all are
    /// where they belong. Only ever grows.
    pub until: Option<Bytes>,
    /// Names that were moved have places below this one.
    pub moved_below: u64,
}

impl Layout {
    /// The part that has a name, if there is such a name.
    #[must_use]
    pub fn part_of(&self, name: &[u8]) -> usize {
        let moved = self.until.as_ref().is_none_or(|until| name < until);
        if moved { part_of(name, self.parts.len()) } else { 0 }
    }
}

/// What a part has of its directory, besides names: what permission is decided by, and what new inodes get.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct PartFacts {
    /// The directory's version: of two, the later counts.
    pub version: u64,
    /// Permission bits, and [`forebay_types::frozen::MODE_BIT`].
    pub mode: u16,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Lifetime class.
    pub class: LifetimeClass,
    /// Its access control list, where its mode does not say all.
    pub acl: Option<Box<Acl>>,
    /// The list that what is made in it begins with.
    pub default_acl: Option<Box<Acl>>,
    /// The directory whose quota it counts for.
    pub quota_dir: Option<InodeId>,
}

/// A name that moves to a part.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct MovedName {
    /// The name.
    pub name: Bytes,
    /// Where it leads.
    pub ino: InodeId,
    /// What that is.
    pub kind: FileKind,
    /// Its place, which it keeps.
    pub cookie: u64,
}

#[cfg(test)]
#[path = "split_tests.rs"]
mod tests;
