//! Remembers which sessions may have changes that the shard lacks, though no lease covers them any more.
//!
//! A session that loses its leases keeps its work, and replays it when it returns. Until it has confirmed a flush, a
//! snapshot or an export of those inodes could lack files that were closed long before.

use std::collections::BTreeSet;
use std::time::Duration;

use forebay_env::Kv;
use forebay_types::{Errno, FsId, InodeId, LeaseMode, SessionId, Timestamp};
use forebay_wire::meta::{MutateOp, Mutation};

use super::{Inode, LEASE_NS, LeaseTable, Nanos};
use crate::{ChangeHistory, Input, PADDED, RETURNING, Shard, ShardError};

/// How long a session that has returned may take before it is asked to flush, if nobody waits for it.
const ASK_AFTER_NS: Nanos = 30_000_000_000;
/// The pause after a failed flush.
const RETRY_NS: Nanos = 1_000_000_000;
/// The most inodes that one log entry lists.
const MAX_LOGGED: usize = 1 << 16;
/// The revocation that asks for the flush. A session has only one filesystem, which a new leader does not know.
pub(super) const REQUEST: Inode = (FsId(0), InodeId::FLUSH);

/// What a session may not have sent.
#[derive(Default, Debug)]
pub(super) struct Unsent {
    inodes: BTreeSet<Inode>,
    /// Whether it may be anything, because only an earlier leader knew its leases.
    is_unknown: bool,
    /// Whether it may have missed changes under an earlier leader.
    is_inherited: bool,
    /// The registration and the number of the unanswered request to flush.
    asked: Option<(u64, u64)>,
    failed_at: Option<Nanos>,
}

impl Unsent {
    fn concerns(&self, fs: FsId, inodes: Option<&[InodeId]>) -> bool {
        self.is_unknown
            || match inodes {
                Some(inodes) => inodes.iter().any(|ino| self.inodes.contains(&(fs, *ino))),
                None => self.inodes.range(super::flush::inodes_of(fs)).next().is_some(),
            }
    }
}

impl LeaseTable {
    /// Notes the sessions that have used the shard under earlier leaders, and have not ended.
    #[must_use]
    pub fn with_earlier_sessions(mut self, sessions: &[SessionId], history: &ChangeHistory) -> Self {
        for session in sessions {
            let known = history.unsent_of(*session);
            let (inodes, is_unknown) = (known.unwrap_or_default().iter().copied().collect(), known.is_none());
            self.unsent.insert(*session, Unsent { inodes, is_unknown, is_inherited: true, ..Unsent::default() });
        }
        self
    }

    /// The input by which a session leaves, after its leases were taken.
    pub fn leave_of(&self, session: SessionId) -> Input {
        match self.unsent.get(&session) {
            Some(unsent) if unsent.is_unknown || unsent.inodes.len() > MAX_LOGGED => Input::Leave { session },
            known => {
                Input::LeaveWith { session, unsent: known.into_iter().flat_map(|it| &it.inodes).copied().collect() }
            }
        }
    }

    /// The sessions that may have unsent changes to these inodes, or to any of `fs`. Those that can be reached are asked
    /// to flush. Sessions of other filesystems may be among them.
    pub fn unsent(&mut self, fs: FsId, inodes: Option<&[InodeId]>, now: Nanos) -> Vec<SessionId> {
        let found = self.unsent.iter().filter(|(_, unsent)| unsent.concerns(fs, inodes));
        let found = Vec::from_iter(found.map(|(session, _)| *session));
        found.iter().for_each(|session| self.ask_for_unsent(*session, 0, now));
        found
    }

    /// Asks the sessions that returned a while ago to confirm their flush, so that a later silence does not count.
    pub fn settle_unsent(&mut self, now: Nanos) {
        for session in Vec::from_iter(self.unsent.keys().copied()) {
            self.ask_for_unsent(session, ASK_AFTER_NS, now);
        }
    }

    /// Whether a session that is or was absent may still replay any changes.
    pub fn awaits_replay(&self, history: &ChangeHistory) -> bool {
        let is_away = |session: &SessionId| self.awaited.contains(session) || history.was_absent(*session);
        self.unsent.iter().any(|(session, unsent)| !unsent.inodes.is_empty() || unsent.is_unknown && is_away(session))
    }

    /// Whether a session that has lost its leases may still replay changes of the inode.
    pub fn expects_replay<K: Kv>(
        &self,
        shard: &Shard<K>,
        inode: Inode,
        (now, wall): (Nanos, Timestamp),
    ) -> Result<bool, ShardError> {
        // Only an inode that is older than this leadership can have had a lease that it does not know.
        let led = Duration::from_nanos((now + LEASE_NS).saturating_sub(self.awaited_until));
        let may_be_unknown = self.unsent.values().any(|unsent| unsent.is_unknown)
            && shard.attr(inode.0, inode.1)?.is_some_and(|attr| attr.btime.plus(led) <= wall);
        Ok(may_be_unknown || self.unsent.values().any(|unsent| unsent.inodes.contains(&inode)))
    }

    /// The error for a [`PADDED`] commit that is replayed or that a replay may follow, and for a needless [`RETURNING`] mark.
    pub fn refusal<K: Kv>(
        &self,
        shard: &Shard<K>,
        Mutation { fs, id, cred, op, .. }: &Mutation,
        clocks: (Nanos, Timestamp),
    ) -> Result<Option<Errno>, ShardError> {
        let refusal = match *op {
            MutateOp::Replay(_) if *cred == PADDED => Some(Errno::Invalid),
            MutateOp::Commit { ino, .. } if *cred == PADDED => {
                self.expects_replay(shard, (*fs, ino), clocks)?.then_some(Errno::Invalid)
            }
            MutateOp::SetXattr { ino, .. } if *cred == RETURNING => {
                self.missed.is_emptied((*fs, ino), id.session).then_some(Errno::Exists)
            }
            _ => None,
        };
        Ok(if refusal.is_some() && shard.has_stored_reply(*id)? { None } else { refusal })
    }

    /// Forgets a session that has ended for good, or has sent everything.
    pub fn forget_unsent(&mut self, session: SessionId) {
        let inodes = self.unsent.remove(&session).into_iter().flat_map(|unsent| unsent.inodes);
        inodes.for_each(|inode| self.missed.end(inode, session));
    }

    pub(super) fn note_unsent(&mut self, session: SessionId, inodes: Vec<Inode>) {
        if !inodes.is_empty() {
            let unsent = self.unsent.entry(session).or_default();
            if !unsent.is_inherited {
                inodes.iter().for_each(|inode| self.missed.begin(*inode, session));
            }
            unsent.inodes.extend(inodes);
            unsent.asked = None;
        }
    }

    fn ask_for_unsent(&mut self, session: SessionId, after: Nanos, now: Nanos) {
        let (Some(member), Some(unsent)) = (self.members.get(&session), self.unsent.get(&session)) else { return };
        let registration = member.number;
        let is_due = now >= member.registered_at + after
            && unsent.asked.is_none_or(|(asked, _)| asked != registration)
            && unsent.failed_at.is_none_or(|at| now >= at + after.max(RETRY_NS));
        if is_due
            && let Some(number) =
                self.queue_revocation(session, REQUEST, (LeaseMode::Exclusive, Some(LeaseMode::Shared)))
            && let Some(unsent) = self.unsent.get_mut(&session)
        {
            // It counts as failed until the answer says otherwise.
            (unsent.asked, unsent.failed_at) = (Some((registration, number)), Some(now));
        }
    }

    /// Handles the answer to the [`REQUEST`] with this number.
    pub(super) fn unsent_answered(&mut self, session: SessionId, keep: Option<LeaseMode>, number: u64) {
        let (Some(member), Some(unsent)) = (self.members.get(&session), self.unsent.get_mut(&session)) else { return };
        if unsent.asked.take_if(|asked| *asked == (member.number, number)).is_some()
            && keep == Some(LeaseMode::Exclusive)
        {
            self.forget_unsent(session);
        }
    }
}
