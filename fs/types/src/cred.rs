//! Caller credentials.

use serde::{Deserialize, Serialize};

/// The identity a metadata operation is checked against, as the kernel reports it for the calling process.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize, Debug, Default)]
pub struct Cred {
    /// Filesystem user id; 0 is the superuser.
    pub uid: u32,
    /// Filesystem group id.
    pub gid: u32,
    /// Supplementary groups, in any order, without `gid`; at most [`crate::limits::GROUPS_MAX`].
    pub groups: Vec<u32>,
}

impl Cred {
    /// The superuser.
    pub const ROOT: Self = Self { uid: 0, gid: 0, groups: Vec::new() };

    /// Not a group that anybody can have: `chown` reads it as "no change".
    const CHECKED: u32 = u32::MAX;

    /// Returns the credentials of a user whose groups come from outside: a name service, `/proc` or a request.
    ///
    /// It drops `gid`, the groups beyond the limit, and `u32::MAX`, which would turn the permission checks off.
    pub fn of_user(uid: u32, gid: u32, groups: impl IntoIterator<Item = u32>) -> Self {
        let groups = groups.into_iter().filter(|group| *group != gid && *group != Self::CHECKED);
        Self { uid, gid, groups: groups.take(crate::limits::GROUPS_MAX).collect() }
    }

    /// Says that a kernel has checked the modes and ACLs for this caller, with groups that `groups` may lack. Shards
    /// then do not check them again. Needs cluster level 3.
    #[must_use]
    pub fn checked_by_kernel(mut self) -> Self {
        self.groups.truncate(crate::limits::GROUPS_MAX - 1);
        self.groups.push(Self::CHECKED);
        self
    }

    /// Whether it comes from [`Self::checked_by_kernel`].
    pub fn is_checked_by_kernel(&self) -> bool {
        self.groups.last() == Some(&Self::CHECKED)
    }

    /// Whether the caller is a member of `gid`.
    pub fn in_group(&self, gid: u32) -> bool {
        self.gid == gid || self.groups.contains(&gid)
    }
}

#[cfg(test)]
#[path = "cred_tests.rs"]
mod tests;
