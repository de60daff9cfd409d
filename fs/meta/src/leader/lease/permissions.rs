//! Permissions leases, for the sessions that create files in one contended directory.
//!
//! The kernel checks a directory's permissions before each operation in it, and a contended directory is not leased. A
//! [permissions lease](permissions_of) lets a session answer those checks by itself. It is a shared lease under another
//! key, which is revoked by every change of the directory except the creation or removal of a file, and for a delegation.

use forebay_types::{LeaseMode, SessionId};
use forebay_wire::lease::permissions_of;

use super::{CONTENTION_NS, Inode, LeaseTable, Nanos};

/// A directory is worth splitting when this many sessions hold its permissions lease. Each of them then finds out by
/// itself that the other partitions have not changed, which costs a client without that lease an RPC per partition.
const SESSIONS_TO_SPLIT: usize = 8;
/// It must also be in this cool-down at least, which begins after 7 s of contention.
const COOL_DOWNS_TO_SPLIT: u32 = 4;

pub(super) fn key((fs, dir): Inode) -> Inode {
    (fs, permissions_of(dir))
}

impl LeaseTable {
    /// Grants the permissions lease of a directory. Returns whether the session holds it.
    pub fn share_permissions(&mut self, dir: Inode, session: SessionId, now: Nanos) -> bool {
        self.is_complete(dir, session, now) && self.share(key(dir), session, now) == Some(LeaseMode::Shared)
    }

    /// The keys of the permissions leases that sessions hold on any of these inodes.
    pub fn permission_leases_on(&self, inodes: &[Inode]) -> Vec<Inode> {
        if self.census.permission_leases == 0 {
            return Vec::new();
        }
        let is_held = |key: &Inode| self.inodes.get(key).is_some_and(|leases| !leases.holders.is_empty());
        inodes.iter().copied().map(key).filter(is_held).collect()
    }

    /// Whether no other session has yet to drop older permissions of the inode.
    pub(super) fn permissions_are_current(&self, inode: Inode, session: SessionId) -> bool {
        self.census.permission_leases == 0 || self.others_are_current(key(inode), session)
    }

    /// Whether many sessions have been creating files in a directory for so long that it should be split. Returns true
    /// at most once in a few seconds.
    pub fn proposes_split(&mut self, dir: Inode, now: Nanos) -> bool {
        let sessions = self.inodes.get(&key(dir)).map_or(0, |leases| leases.holders.len());
        let Some(leases) = self.inodes.get_mut(&dir).filter(|_| sessions >= SESSIONS_TO_SPLIT) else { return false };
        let is_due = leases.split_proposed_at.is_none_or(|at| now >= at + CONTENTION_NS);
        let proposes = is_due && leases.contention_count >= COOL_DOWNS_TO_SPLIT && now < leases.cool_until;
        if proposes {
            leases.split_proposed_at = Some(now);
        }
        proposes
    }
}

#[cfg(test)]
#[path = "permissions_tests.rs"]
mod tests;
