//! Tracks which sessions the shard's log marks as possibly having lost locks without knowing it.
//!
//! Locks live in the leader's memory, and the next leader rebuilds them from what sessions report. It would not know
//! that another session had taken and released a silent session's lock. So before a leader takes a lock from a silent
//! session, or grants one while a session is missing, it logs a mark ([`Input::Displace`]). A leader that finds the
//! mark rejects all of that session's claims until the session acknowledges ([`Input::Heard`]). Both entries carry the
//! mark's number, so that acknowledging an earlier mark cannot clear a later one.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::SessionId;

use crate::entry::Input;

/// The marked sessions, each with the number of its mark.
#[derive(Clone, Default, Debug)]
pub(super) struct LostLockMarks {
    marked: BTreeMap<SessionId, u64>,
    /// Sessions marked by an earlier leader that have not acknowledged the mark.
    unacknowledged: BTreeSet<SessionId>,
    last: u64,
}

impl LostLockMarks {
    /// Starts with the marks that a new leader finds in the state.
    pub fn new(found: impl IntoIterator<Item = (SessionId, u64)>) -> Self {
        let marked: BTreeMap<SessionId, u64> = found.into_iter().collect();
        let unacknowledged = marked.keys().copied().collect();
        let last = marked.values().copied().max().unwrap_or(0);
        Self { marked, unacknowledged, last }
    }

    /// Whether the session is marked, so that locks may be taken from it.
    pub fn is_marked(&self, session: SessionId) -> bool {
        self.marked.contains_key(&session)
    }

    /// The input that marks these sessions; `None` if there are none.
    pub fn record(&mut self, sessions: BTreeSet<SessionId>) -> Option<Input> {
        if sessions.is_empty() {
            return None;
        }
        self.last += 1;
        Some(Input::Displace { sessions: sessions.into_iter().collect(), number: self.last })
    }

    /// Records a mark that has been applied.
    pub fn recorded(&mut self, sessions: &[SessionId], number: u64) {
        self.marked.extend(sessions.iter().map(|session| (*session, number)));
    }

    /// Whether an earlier leader may have taken locks from the session without its knowledge.
    pub fn has_unacknowledged_loss(&self, session: SessionId) -> bool {
        self.unacknowledged.contains(&session)
    }

    /// Records that a session knows which locks it holds. Returns the input that clears its mark, if it has one.
    pub fn heard(&mut self, session: SessionId) -> Option<Input> {
        self.unacknowledged.remove(&session);
        self.marked.remove(&session).map(|number| Input::Heard { session, number })
    }

    /// Drops the mark of a session that has ended.
    pub fn ended(&mut self, session: SessionId) {
        self.marked.remove(&session);
        self.unacknowledged.remove(&session);
    }
}

#[cfg(test)]
#[path = "lost_marks_tests.rs"]
mod tests;
