//! Asks sessions about their open files, before a request is refused for a lock or a running program.
//!
//! A kernel reports the last close of a file only after `close` has returned, so the obstacle may be as good as gone. A
//! question is a revocation of [`CLOSED_FILES`] or of [`users_of`](forebay_wire::lease::users_of) a file. A session has
//! one at a time for each key.

use std::collections::BTreeMap;

use forebay_types::{FsId, LeaseMode, SessionId};
use forebay_wire::lease::CLOSED_FILES;

use super::{Inode, LeaseTable, Nanos};

/// A session's answers are dropped when it has this many. A request that misses one asks again.
const ANSWERS_MAX: usize = 1024;

/// A session's questions with one key, by the numbers of their revocations.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Questions {
    asked: u64,
    answered: u64,
    /// The last answer.
    is_used: bool,
}

/// The answers that one request waits for: for each session and registration, the number of a revocation. Only a later
/// one counts, because the file may have been closed after the answer to an earlier one.
#[derive(Default, PartialEq, Eq, Debug)]
pub struct Inquiry(BTreeMap<(SessionId, u64), u64>);

impl LeaseTable {
    /// Whether a request can be decided, given the sessions whose locks are in its way now: one of them has answered
    /// and still holds its lock, or none can answer. Otherwise it asks one.
    pub fn are_closes_known(&mut self, fs: FsId, holders: &[SessionId], inquiry: &mut Inquiry, now: Nanos) -> bool {
        let asked = inquiry.0.keys().map(|(session, _)| session).filter(|session| holders.contains(session));
        let session = asked.chain(holders).copied().find(|session| !self.is_silent(*session, now));
        session.is_none_or(|session| self.answer_of(session, (fs, CLOSED_FILES), inquiry).is_some())
    }

    /// Whether one of the sessions uses a file as `key` says. Asks all that can answer, and returns `None` until one has
    /// said so or all have denied it.
    pub fn is_used(&mut self, key: Inode, sessions: &[SessionId], inquiry: &mut Inquiry, now: Nanos) -> Option<bool> {
        let mut verdict = Some(false);
        for &session in sessions {
            match self.may_hold(session, now).then(|| self.answer_of(session, key, inquiry)) {
                Some(Some(true)) => return Some(true),
                Some(None) => verdict = None,
                Some(Some(false)) | None => {}
            }
        }
        verdict
    }

    /// A registered session's answer. Without one, it makes sure that a question is in flight.
    fn answer_of(&mut self, session: SessionId, key: Inode, inquiry: &mut Inquiry) -> Option<bool> {
        let member = self.members.get_mut(&session)?;
        let after = *inquiry.0.entry((session, member.number)).or_insert(member.told);
        let last = member.questions.get(&key).copied().unwrap_or_default();
        if last.answered > after {
            return Some(last.is_used);
        }
        if last.answered == last.asked {
            if member.questions.len() >= ANSWERS_MAX {
                member.questions.retain(|_, questions| questions.answered != questions.asked);
            }
            let asked = member.ask(key, LeaseMode::Shared, None);
            member.questions.insert(key, Questions { asked, ..last });
            self.note_session(session);
        }
        self.note_obstacle(key);
        None
    }

    /// Takes a release as the answer to a question. Returns false if none has its key.
    pub(super) fn question_answered(&mut self, session: SessionId, key: Inode, is_used: bool, number: u64) -> bool {
        let Some(last) = self.members.get_mut(&session).and_then(|member| member.questions.get_mut(&key)) else {
            return false;
        };
        if last.asked == number {
            (last.answered, last.is_used) = (number, is_used);
            self.note_inode(key);
        }
        true
    }
}

#[cfg(test)]
#[path = "closes_tests.rs"]
mod tests;
