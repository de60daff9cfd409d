//! Encoding of ACLs as the extended attributes `system.posix_acl_access` and `system.posix_acl_default`.
//!
//! The format is Linux's (`linux/posix_acl_xattr.h`): version 2 as four bytes, then entries of tag (2 bytes),
//! permissions (2 bytes) and id (4 bytes), little-endian, in the order owner, users, group, groups, mask, others.

use bytes::Bytes;
use forebay_types::{Acl, Errno, Perm, limits};

pub(crate) const ACCESS: &[u8] = b"system.posix_acl_access";
pub(crate) const DEFAULT: &[u8] = b"system.posix_acl_default";

/// Whether `name` is one of the two ACL attributes.
pub(crate) fn is_list(name: &[u8]) -> bool {
    name == ACCESS || name == DEFAULT
}

const VERSION: u32 = 2;
const ENTRY: usize = 8;
/// The id of an entry that has no user or group (`ACL_UNDEFINED_ID`).
const NOBODY: u32 = u32::MAX;

const OWNER: u16 = 0x01;
const USER: u16 = 0x02;
const GROUP: u16 = 0x04;
const NAMED_GROUP: u16 = 0x08;
const MASK: u16 = 0x10;
const OTHER: u16 = 0x20;

/// Encodes an ACL as an attribute value.
pub(crate) fn encode(acl: &Acl) -> Bytes {
    let mut out = Vec::with_capacity(4 + ENTRY * (4 + acl.users.len() + acl.groups.len()));
    out.extend_from_slice(&VERSION.to_le_bytes());
    let mut entry = |tag: u16, perm: Perm, id: u32| {
        out.extend_from_slice(&tag.to_le_bytes());
        out.extend_from_slice(&u16::from(perm).to_le_bytes());
        out.extend_from_slice(&id.to_le_bytes());
    };
    entry(OWNER, acl.owner, NOBODY);
    acl.users.iter().for_each(|(id, perm)| entry(USER, *perm, *id));
    entry(GROUP, acl.group, NOBODY);
    acl.groups.iter().for_each(|(id, perm)| entry(NAMED_GROUP, *perm, *id));
    acl.mask.iter().for_each(|perm| entry(MASK, *perm, NOBODY));
    entry(OTHER, acl.other, NOBODY);
    out.into()
}

/// Returns the mode for a copy that lacks a file's access ACL, given as an attribute value. The copy admits no user
/// whom the ACL keeps out. An unreadable ACL admits only the owner.
pub fn plain_mode(mode: u16, acl: &[u8]) -> u16 {
    let Ok(Some(acl)) = decode(acl) else { return mode & !0o077 };
    let mask = acl.mask.unwrap_or(7);
    let least = |entries: &[(u32, u8)]| entries.iter().fold(7, |least, (_, perm)| least & perm & mask);
    // A named user may be in either class of the copy, and a member of a named group among the others.
    let (group, other) = (acl.group & mask & least(&acl.users), acl.other & least(&acl.users) & least(&acl.groups));
    mode & !0o077 | u16::from(group) << 3 | u16::from(other)
}

/// Returns the mode for a copy that has another group. Its group has members of both classes, and so have its others.
pub fn mode_in_other_group(mode: u16) -> u16 {
    let common = mode >> 3 & mode & 0o007;
    mode & !0o077 | common << 3 | common
}

/// Returns what remains of the access ACL `wanted` for an inode with this mode and ACL, if no entry may gain a
/// permission but the owner's. All are attribute values, and empty for no ACL. One without a mask acts as `chmod` does.
pub fn narrowed_acl(mode: u16, now: &[u8], wanted: &[u8]) -> Result<Bytes, Errno> {
    let mut plain = Acl::default();
    plain.chmod(mode);
    let mut now = decode(now)?.unwrap_or(plain);
    let wanted =
        decode(wanted)?.unwrap_or(Acl { owner: now.owner, group: now.group, other: now.other, ..Acl::default() });
    if wanted.is_mode() {
        now.chmod(wanted.mode() & (mode | 0o700));
        return Ok(encode(&now));
    }
    let of_any_group = now.groups.iter().fold(now.group, |all, (_, perm)| all | perm);
    // `fallback` is what a user may get who loses the entry.
    let within = |wanted: &[(u32, Perm)], now: &[(u32, Perm)], fallback: Perm| {
        let narrow = |&(id, perm): &(u32, Perm)| match now.iter().find(|(known, _)| *known == id) {
            Some((_, had)) => Some((id, perm & had)),
            // A new entry can only refuse.
            None => (perm == 0).then_some((id, 0)),
        };
        let refuses = |(id, had): &&(u32, Perm)| fallback & !had != 0 && wanted.iter().all(|(kept, _)| kept != id);
        wanted.iter().filter_map(narrow).chain(now.iter().filter(refuses).map(|(id, _)| (*id, 0))).collect()
    };
    Ok(encode(&Acl {
        owner: wanted.owner,
        users: within(&wanted.users, &now.users, of_any_group | now.other),
        group: wanted.group & now.group,
        groups: within(&wanted.groups, &now.groups, now.other),
        mask: wanted.mask.map(|wanted| wanted & now.mask.unwrap_or(now.group)),
        other: wanted.other & now.other,
    }))
}

/// Decodes an attribute value. Returns `None` for a value without entries, which removes the ACL.
pub(crate) fn decode(value: &[u8]) -> Result<Option<Acl>, Errno> {
    let Some((version, entries)) = value.split_first_chunk::<4>() else {
        return if value.is_empty() { Ok(None) } else { Err(Errno::Invalid) };
    };
    if u32::from_le_bytes(*version) != VERSION {
        return Err(Errno::NotSupported);
    }
    let (entries, rest) = entries.as_chunks::<ENTRY>();
    if !rest.is_empty() {
        return Err(Errno::Invalid);
    }
    if entries.is_empty() {
        return Ok(None);
    }
    if entries.len() > limits::ACL_ENTRIES_MAX + 4 {
        return Err(Errno::NoSpace);
    }
    let mut acl = Acl::default();
    let mut last = 0;
    let mut seen = 0;
    for [tag0, tag1, perm0, perm1, id @ ..] in entries {
        let (tag, perm) = (u16::from_le_bytes([*tag0, *tag1]), u16::from_le_bytes([*perm0, *perm1]));
        let id = u32::from_le_bytes(*id);
        let repeats = matches!(tag, USER | NAMED_GROUP);
        if perm > 7 || tag < last || (tag == last && !repeats) || (repeats && id == NOBODY) {
            return Err(Errno::Invalid);
        }
        let perm = perm as Perm;
        match tag {
            OWNER => acl.owner = perm,
            USER => acl.users.push((id, perm)),
            GROUP => acl.group = perm,
            NAMED_GROUP => acl.groups.push((id, perm)),
            MASK => acl.mask = Some(perm),
            OTHER => acl.other = perm,
            _ => return Err(Errno::Invalid),
        }
        last = tag;
        seen |= tag;
    }
    let named = seen & (USER | NAMED_GROUP) != 0;
    let whole = seen & (OWNER | GROUP | OTHER) == OWNER | GROUP | OTHER && (!named || acl.mask.is_some());
    if whole { Ok(Some(acl)) } else { Err(Errno::Invalid) }
}

#[cfg(test)]
#[path = "acl_tests.rs"]
mod tests;
