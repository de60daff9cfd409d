//! Time slices for directories that a few sessions work in concurrently: each holds the delegation in turn.
//!
//! A handover takes as long as a few changes on the shard, while a session with the delegation makes hundreds in that
//! time. Handovers therefore do not count as contention as long as enough changes are made between them.

use std::collections::BTreeSet;

use forebay_types::SessionId;

use super::{Inode, LeaseTable};

/// The number of entries that the holder must change to make one handover worthwhile.
const HANDOVER_COST: u32 = 16;
/// The most handovers that earlier work can pay for. This many are also free at the start, as a trial.
const MAX_HANDOVERS: u32 = 4;
/// The most sessions that take time slices. With more, each would wait longer than the shard takes to serve it.
const MAX_SESSIONS: usize = 4;

/// The handover credit of one directory.
#[derive(Default, Debug)]
pub(super) struct HandoverCredit {
    /// Changed entries that have not yet paid for a handover.
    names: u32,
    /// The sessions that have taken the delegation from another session.
    sessions: BTreeSet<SessionId>,
}

impl HandoverCredit {
    /// Records that a session wants the directory while another one holds a lease on it.
    pub(super) fn wants(&mut self, session: SessionId) {
        if self.sessions.is_empty() {
            self.names = HANDOVER_COST * MAX_HANDOVERS;
        }
        if self.sessions.len() <= MAX_SESSIONS {
            self.sessions.insert(session);
        }
    }

    /// Pays for another handover from the credit. Returns false if the handover is not worthwhile.
    pub(super) fn pay(&mut self) -> bool {
        let is_worth_it = self.names >= HANDOVER_COST && (1..=MAX_SESSIONS).contains(&self.sessions.len());
        if is_worth_it {
            self.names -= HANDOVER_COST;
        }
        is_worth_it
    }
}

impl LeaseTable {
    /// A number that stays the same as long as directory entries are only added and removed one at a time, each new one
    /// with a higher cookie than all before. Within an era, a client that knows a directory's earlier entries needs
    /// only the additions.
    pub fn era(&self) -> u64 {
        self.era
    }

    /// Starts a new era, because entries may have changed in some other way.
    pub fn end_era(&mut self) {
        self.era += 1;
    }

    /// Credits a directory with `names` entries changed under its delegation.
    pub fn note_work(&mut self, dir: Inode, names: u32) {
        let Some(leases) = self.inodes.get_mut(&dir) else { return };
        leases.time_slices.names = leases.time_slices.names.saturating_add(names).min(HANDOVER_COST * MAX_HANDOVERS);
        if names >= HANDOVER_COST {
            leases.contention_count = 0;
        }
    }
}
