//! Tracks which sessions the shard's log marks as possibly having lost locks without knowing it.
//!
//! Locks live in the leader's memory, and the next leader rebuilds them from what sessions report. It would not know
//! that another session had taken and released a silent session's lock. So before a leader takes a lock from a silent
//! session, or grants one while a session is missing, it logs a mark ([`Input::DisplaceFrom`]). A leader that finds
//! the mark rejects that session's claims on the mark's files until the session acknowledges ([`Input::Heard`]). Both
//! entries carry the mark's number, so that acknowledging an earlier mark cannot clear a later one.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{InodeId, SessionId};

use crate::entry::Input;

/// A mark with more files covers all, because each file costs a log entry that rewrites the mark.
const MAX_FILES: usize = 256;

/// The locks that a session may have lost.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct LostLockMark {
    /// 0 if there is no mark yet.
    pub(crate) number: u64,
    /// Empty for all files.
    pub(crate) files: BTreeSet<InodeId>,
}

impl LostLockMark {
    fn covers(&self, file: InodeId) -> bool {
        self.files.is_empty() || self.files.contains(&file)
    }

    /// Adds the files of a later mark, which has none if it covers all.
    pub(crate) fn widen(&mut self, number: u64, files: &[InodeId]) {
        let covers_all = files.is_empty() || (self.number > 0 && self.files.is_empty());
        self.number = number;
        self.files.extend(files);
        if covers_all || self.files.len() > MAX_FILES {
            self.files.clear();
        }
    }
}

/// The marked sessions.
#[derive(Clone, Default, Debug)]
pub(super) struct LostLockMarks {
    marked: BTreeMap<SessionId, LostLockMark>,
    /// The marks of earlier leaders that their sessions have not acknowledged.
    unacknowledged: BTreeMap<SessionId, LostLockMark>,
    last: u64,
}

impl LostLockMarks {
    /// Starts with the marks that a new leader finds in the state.
    pub fn new(found: impl IntoIterator<Item = (SessionId, LostLockMark)>) -> Self {
        let marked: BTreeMap<SessionId, LostLockMark> = found.into_iter().collect();
        let unacknowledged = marked.clone();
        let last = marked.values().map(|mark| mark.number).max().unwrap_or(0);
        Self { marked, unacknowledged, last }
    }

    /// Whether the session is marked, so that its locks on the file may be taken.
    pub fn is_marked(&self, session: SessionId, file: InodeId) -> bool {
        self.marked.get(&session).is_some_and(|mark| mark.covers(file))
    }

    /// The input that marks these sessions; `None` if there are none.
    pub fn record(&mut self, sessions: BTreeSet<SessionId>, mut files: Vec<InodeId>) -> Option<Input> {
        if sessions.is_empty() {
            return None;
        }
        self.last += 1;
        if files.len() > MAX_FILES {
            files.clear();
        }
        Some(Input::DisplaceFrom { sessions: sessions.into_iter().collect(), number: self.last, files })
    }

    /// Records a mark that has been applied.
    pub fn recorded(&mut self, sessions: &[SessionId], number: u64, files: &[InodeId]) {
        sessions.iter().for_each(|session| self.marked.entry(*session).or_default().widen(number, files));
    }

    /// Whether an earlier leader may have taken the session's locks on the file without its knowledge.
    pub fn has_unacknowledged_loss(&self, session: SessionId, file: InodeId) -> bool {
        self.unacknowledged.get(&session).is_some_and(|mark| mark.covers(file))
    }

    /// Records that a session knows which locks it holds. Returns the input that clears its mark, if it has one.
    pub fn heard(&mut self, session: SessionId) -> Option<Input> {
        self.unacknowledged.remove(&session);
        self.marked.remove(&session).map(|mark| Input::Heard { session, number: mark.number })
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
