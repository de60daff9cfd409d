//! Asks the holder of a lock about its closed files, before a request that does not wait is refused.
//!
//! A kernel reports the last close of a file only after `close` has returned, so the lock in the way may be as good as
//! released. The question is a revocation of [`CLOSED_FILES`], and a session has one at a time.

use forebay_types::{FsId, LeaseMode, SessionId};
use forebay_wire::lease::CLOSED_FILES;

use super::{LeaseTable, Nanos};

/// A session's questions, by the numbers of their revocations.
#[derive(Default, Debug)]
pub(super) struct Questions {
    asked: u64,
    answered: u64,
}

/// The answer that one lock request waits for.
#[derive(Default, Debug)]
pub struct CloseInquiry {
    /// The holder and its registration.
    of: Option<(SessionId, u64)>,
    /// Only a later revocation counts, because the file may have been closed after the answer to an earlier one.
    after: u64,
}

impl LeaseTable {
    /// Whether a request can be decided, given the sessions whose locks are in its way now: one of them has answered
    /// and still holds its lock, or none can answer. Otherwise it asks one.
    pub fn are_closes_known(
        &mut self,
        fs: FsId,
        holders: &[SessionId],
        inquiry: &mut CloseInquiry,
        now: Nanos,
    ) -> bool {
        let asked = inquiry.of.map(|(session, _)| session).filter(|session| holders.contains(session));
        let session = asked.iter().chain(holders).copied().find(|session| !self.is_silent(*session, now));
        let Some((session, member)) = session.and_then(|it| Some((it, self.members.get_mut(&it)?))) else {
            return true;
        };
        if inquiry.of != Some((session, member.number)) {
            *inquiry = CloseInquiry { of: Some((session, member.number)), after: member.told };
        }
        if member.closes.answered > inquiry.after {
            return true;
        }
        if member.closes.answered == member.closes.asked {
            member.closes.asked = member.ask((fs, CLOSED_FILES), LeaseMode::Shared, None);
            self.note_session(session);
        }
        self.note_obstacle((fs, CLOSED_FILES));
        false
    }

    pub(super) fn closes_answered(&mut self, fs: FsId, session: SessionId, number: u64) {
        if let Some(member) = self.members.get_mut(&session).filter(|member| member.closes.asked == number) {
            member.closes.answered = number;
            self.note_inode((fs, CLOSED_FILES));
        }
    }
}

#[cfg(test)]
#[path = "closes_tests.rs"]
mod tests;
