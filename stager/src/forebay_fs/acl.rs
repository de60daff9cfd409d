//! Edits POSIX access control lists in the form of their extended attributes.

use std::collections::BTreeMap;

/// The attribute that holds an inode's ACL.
pub(super) const ACCESS: &[u8] = b"system.posix_acl_access";
/// The attribute that holds the ACL which a directory's new entries get.
pub(super) const DEFAULT: &[u8] = b"system.posix_acl_default";

const VERSION: u32 = 2;
const OWNER: u16 = 0x01;
const USER: u16 = 0x02;
const OWNING_GROUP: u16 = 0x04;
const GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const OTHER: u16 = 0x20;
const NO_ID: u32 = u32::MAX;

/// The permission bits of each tag and id, in the order in which they are stored.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Acl(BTreeMap<(u16, u32), u16>);

impl Acl {
    /// The list that equals a mode.
    pub fn of_mode(mode: u16) -> Self {
        Self([(OWNER, 6), (OWNING_GROUP, 3), (OTHER, 0)].map(|(tag, shift)| ((tag, NO_ID), mode >> shift & 7)).into())
    }

    pub fn decode(value: &[u8]) -> Self {
        let entries = value.get(4..).unwrap_or_default().as_chunks::<8>().0.iter();
        let entry = |&[t0, t1, p0, p1, a, b, c, d]: &[u8; 8]| {
            ((u16::from_le_bytes([t0, t1]), u32::from_le_bytes([a, b, c, d])), u16::from_le_bytes([p0, p1]))
        };
        Self(entries.map(entry).collect())
    }

    /// Sets the bits of a named user or group. No bits remove the entry. Nobody else gains a permission.
    pub fn set(&mut self, is_group: bool, id: u32, bits: u16) {
        let is_masked = |(tag, _): &(u16, u32)| matches!(*tag, USER | OWNING_GROUP | GROUP);
        let old_mask = self.0.remove(&(MASK, NO_ID)).unwrap_or(7);
        self.0.iter_mut().filter(|(key, _)| is_masked(key)).for_each(|(_, bits)| *bits &= old_mask);
        let key = (if is_group { GROUP } else { USER }, id);
        self.0.remove(&key);
        self.0.extend((bits != 0).then_some((key, bits)));
        let mask = self.0.iter().filter(|(key, _)| is_masked(key)).fold(0, |mask, (_, bits)| mask | bits);
        self.0.insert((MASK, NO_ID), mask);
    }

    /// Those who can enter a directory of the group `gid`, except its owner: whether each is a group, its id, and whether
    /// it can write. Everyone else has no id.
    pub fn visitors(&self, gid: u32) -> impl Iterator<Item = (bool, Option<u32>, bool)> {
        let mask = self.0.get(&(MASK, NO_ID)).copied().unwrap_or(7);
        self.0.iter().filter_map(move |(&(tag, id), &bits)| {
            let (id, bits) = match tag {
                USER | GROUP => (Some(id), bits & mask),
                OWNING_GROUP => (Some(gid), bits & mask),
                OTHER => (None, bits),
                _ => return None,
            };
            (bits != 0).then_some((tag != USER, id, bits & 2 != 0))
        })
    }

    pub fn encode(&self) -> Vec<u8> {
        let entry = |((tag, id), bits): (&(u16, u32), &u16)| {
            [&tag.to_le_bytes()[..], &bits.to_le_bytes(), &id.to_le_bytes()].concat()
        };
        VERSION.to_le_bytes().into_iter().chain(self.0.iter().flat_map(entry)).collect()
    }
}

#[cfg(test)]
#[path = "acl_tests.rs"]
mod tests;
