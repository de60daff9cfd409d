//! POSIX access control lists (POSIX.1e draft 17, as in Linux): permission checks and their interaction with mode bits.

use serde::{Deserialize, Serialize};

use crate::Cred;

/// Permission to read, write, and search or execute: three bits, as in one digit of a mode.
pub type Perm = u8;

/// All three permissions.
const ALL: Perm = 7;

/// An access control list. The inode's mode duplicates the owner, group and other entries, and the two are kept equal
/// ([`Acl::mode`], [`Acl::chmod`]).
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize, Debug, Default)]
pub struct Acl {
    /// The owner's permissions.
    pub owner: Perm,
    /// Named user entries, in the order given. The first match decides.
    pub users: Vec<(u32, Perm)>,
    /// The owning group's permissions.
    pub group: Perm,
    /// Named group entries. Access is granted if any one matching entry allows it.
    pub groups: Vec<(u32, Perm)>,
    /// Upper bound on the permissions of named entries and the owning group. Always present if there are named entries.
    pub mask: Option<Perm>,
    /// Permissions of all other users.
    pub other: Perm,
}

impl Acl {
    /// Whether the mode bits can express this ACL, so that it need not be stored.
    pub fn is_mode(&self) -> bool {
        self.users.is_empty() && self.groups.is_empty() && self.mask.is_none()
    }

    /// The nine equivalent permission bits. The group bits come from the mask if there is one.
    pub fn mode(&self) -> u16 {
        let group = self.mask.unwrap_or(self.group);
        u16::from(self.owner) << 6 | u16::from(group) << 3 | u16::from(self.other)
    }

    /// Applies a new mode. The group bits go to the mask if there is one.
    pub fn chmod(&mut self, mode: u16) {
        let (owner, group, other) = digits(mode);
        self.owner = owner;
        self.other = other;
        *self.mask.as_mut().unwrap_or(&mut self.group) = group;
    }

    /// Derives a new inode's ACL from this default ACL, limited to the `mode` that the creator requested. Returns the
    /// ACL and the permission bits, to which the caller must add the set-id and sticky bits of `mode`.
    #[must_use]
    pub fn born(&self, mode: u16) -> (Self, u16) {
        let (owner, group, other) = digits(mode);
        let mut acl = self.clone();
        acl.owner &= owner;
        acl.other &= other;
        *acl.mask.as_mut().unwrap_or(&mut acl.group) &= group;
        let mode = acl.mode();
        (acl, mode)
    }

    /// Whether the ACL grants all of `want` to an unprivileged caller that is not the owner. `gid` is the owning group.
    pub fn permits(&self, cred: &Cred, gid: u32, want: Perm) -> bool {
        let masked = |perm: Perm| perm & self.mask.unwrap_or(ALL) & want == want;
        if let Some((_, perm)) = self.users.iter().find(|(uid, _)| *uid == cred.uid) {
            return masked(*perm);
        }
        let of_group = cred.in_group(gid).then_some(self.group);
        let named = self.groups.iter().filter(|(gid, _)| cred.in_group(*gid)).map(|(_, perm)| *perm);
        let mut member = false;
        for perm in of_group.into_iter().chain(named) {
            member = true;
            if masked(perm) {
                return true;
            }
        }
        !member && self.other & want == want
    }
}

fn digits(mode: u16) -> (Perm, Perm, Perm) {
    let digit = |shift: u16| (mode >> shift) as Perm & ALL;
    (digit(6), digit(3), digit(0))
}

#[cfg(test)]
#[path = "acl_tests.rs"]
mod tests;
