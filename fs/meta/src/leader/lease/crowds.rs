//! Notices directories that the nodes of one job share, so that their work does not all land on one shard.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{InodeId, SessionId};

use super::{Inode, LeaseTable, Nanos};

/// The subdirectories that are placed by hash when several sessions make them. Each costs a transaction.
const SUBDIRECTORIES: u32 = 256;
const SUBDIRECTORIES_WITHIN_NS: Nanos = 2_000_000_000;
/// A directory is split when this many sessions are about to write large files in it.
const WRITERS_TO_SPLIT: usize = 3;
const WRITERS_WITHIN_NS: Nanos = 30_000_000_000;

/// The sessions that have done the same thing in one directory, each soon after another.
#[derive(Default, Debug)]
struct Crowd {
    until: Nanos,
    count: u32,
    sessions: BTreeSet<SessionId>,
}

#[derive(Default, Debug)]
pub(super) struct Crowds {
    subdirectories: BTreeMap<Inode, Crowd>,
    writers: BTreeMap<Inode, Crowd>,
}

impl Crowd {
    fn join(&mut self, session: SessionId, now: Nanos, within: Nanos) {
        if now >= self.until {
            *self = Self::default();
        }
        (self.until, self.count) = (now + within, self.count.saturating_add(1));
        if self.count <= SUBDIRECTORIES || self.sessions.len() < WRITERS_TO_SPLIT {
            self.sessions.insert(session);
        }
    }
}

impl Crowds {
    pub fn expire(&mut self, now: Nanos) {
        for crowds in [&mut self.subdirectories, &mut self.writers] {
            crowds.retain(|_, crowd| now < crowd.until);
        }
    }
}

impl LeaseTable {
    /// Records that the shard makes a subdirectory of `dir` for a session.
    pub fn note_subdirectory(&mut self, dir: Inode, session: SessionId, now: Nanos) {
        // Its subdirectories are placed by hash under a delegation too.
        if dir.1 != InodeId::ROOT {
            self.crowds.subdirectories.entry(dir).or_default().join(session, now, SUBDIRECTORIES_WITHIN_NS);
        }
    }

    /// Whether a session is making subdirectories of `dir` together with others. A delegation would put them all, and
    /// their trees, on this shard.
    pub fn spreads_subdirectories(&self, dir: Inode, session: SessionId, now: Nanos) -> bool {
        let crowd = self.crowds.subdirectories.get(&dir).filter(|it| now < it.until && it.count < SUBDIRECTORIES);
        crowd.is_some_and(|crowd| crowd.sessions.len() > 1 && crowd.sessions.contains(&session))
    }

    /// Ends the cool-down that the steps of a split have caused, so that the session that asked for it gets its
    /// delegation back.
    pub fn end_split_contention(&mut self, dir: Inode, now: Nanos) {
        if let Some(leases) = self.inodes.get_mut(&dir) {
            (leases.cool_until, leases.revoked_at) = (leases.cool_until.min(now.max(leases.ttl_until)), None);
        }
    }

    /// Records that a session is about to write large files in `dir`. Returns whether the directory should be split.
    pub fn note_large_writer(&mut self, dir: Inode, session: SessionId, now: Nanos) -> bool {
        let crowd = self.crowds.writers.entry(dir).or_default();
        crowd.join(session, now, WRITERS_WITHIN_NS);
        crowd.sessions.len() >= WRITERS_TO_SPLIT
    }
}

#[cfg(test)]
#[path = "crowds_tests.rs"]
mod tests;
