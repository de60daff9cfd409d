//! A group without new entries sends a third of the heartbeats: it confirms its leader less often, and in no other way.

use forebay_env::Kv;
use raft::StateRole;

use super::Group;

/// Ticks between the confirmations of a busy group, and of an idle one.
const BUSY_CONFIRM_TICKS: u32 = 2;
pub const IDLE_CONFIRM_TICKS: u32 = 4;
/// A group is idle when all its members have had the whole log for this long.
const IDLE_AFTER_TICKS: u32 = 40;

#[derive(Default)]
pub(super) struct Idleness {
    /// The end of the log, and the ticks for which all members have had it.
    last: u64,
    ticks: u32,
    /// The ticks for which the last confirmation stands in for heartbeats.
    covered_ticks: u32,
}

impl<K: Kv> Group<K> {
    /// [`Self::confirm`], if that is due. All groups with the same count of `ticks` send their messages together.
    pub fn confirm_if_due(&mut self, ticks: u32, moment: u64) {
        let is_idle = self.idleness.ticks >= IDLE_AFTER_TICKS;
        if ticks.is_multiple_of(if is_idle { IDLE_CONFIRM_TICKS } else { BUSY_CONFIRM_TICKS }) {
            self.confirm(moment);
            self.idleness.covered_ticks = if is_idle { IDLE_CONFIRM_TICKS } else { 0 };
        }
    }

    /// Ticks the `raft` crate's node.
    pub(super) fn tick_node(&mut self) {
        let (raft, idleness) = (&self.raw.raft, &mut self.idleness);
        let last = raft.raft_log.last_index();
        // A confirmation sends nothing during a transfer, or for a single voter.
        let confirms = raft.state == StateRole::Leader
            && self.handed_over != Some(raft.term)
            && self.raw.store().members.voters.len() > 1;
        if confirms && last == idleness.last && raft.prs().iter().all(|(_, member)| member.matched == last) {
            idleness.ticks = idleness.ticks.saturating_add(1);
        } else {
            *idleness = Idleness { last, ..Idleness::default() };
        }
        let queued = raft.msgs.len();
        self.raw.tick();
        if let Some(left) = self.idleness.covered_ticks.checked_sub(1) {
            self.idleness.covered_ticks = left;
            // A leader's tick sends only heartbeats.
            self.raw.raft.msgs.truncate(queued);
        }
    }
}
