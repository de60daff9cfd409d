//! The first step of a snapshot: every session that may buffer changes to a filesystem sends them to the shard.
//!
//! Each holder of an exclusive or range lease gets one revocation of [`InodeId::FLUSH`]. It flushes, keeps its leases,
//! and answers that it keeps an exclusive one. Any other answer comes from a client whose flush failed. That session's
//! leases are then revoked one by one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use forebay_types::{FsId, InodeId, LeaseMode, SessionId};

use super::{Inode, LeaseTable, Nanos};

/// The most unanswered revocations per session. A poll's reply holds all of them, and must fit into a message.
const REVOKED_AT_ONCE: usize = 4096;
/// The first pass brings in the operation log. The files that it creates may have dirty data, and need a second one.
const PASSES: u8 = 2;

/// The latest flush of a filesystem.
#[derive(Debug)]
pub(super) struct Flush {
    id: FsId,
    /// The sessions that have not finished.
    sessions: BTreeMap<SessionId, SessionFlush>,
}

#[derive(Debug)]
struct SessionFlush {
    /// The registration under which the session was asked.
    registration: u64,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// The revocation of [`InodeId::FLUSH`] with this number is unanswered.
    Asked(u64),
    Revoking(Revoking),
}

#[derive(Default, Debug)]
struct Revoking {
    passes_begun: u8,
    /// The leases of this pass that are not revoked yet.
    left: Vec<Inode>,
    unanswered: VecDeque<Inode>,
}

impl LeaseTable {
    /// Whether the shard has every change to `fs` that a session had buffered at the first call with this snapshot `id`,
    /// except those that are [unsent](Self::unsent). If not, call again when the table changes.
    ///
    /// The flush for a higher id also serves a lower one, since it began later.
    pub fn flushed(&mut self, fs: FsId, id: FsId, now: Nanos) -> bool {
        let mut flush = match self.flushes.remove(&fs) {
            Some(flush) if flush.id >= id => flush,
            _ => self.begin_flush(fs, id),
        };
        flush.sessions.retain(|session, state| !self.advance_flush(fs, *session, state, now));
        let is_done = flush.sessions.is_empty();
        self.flushes.insert(fs, flush);
        is_done
    }

    fn begin_flush(&mut self, fs: FsId, id: FsId) -> Flush {
        let mut writers: BTreeSet<SessionId> = self.shared.holders_in(fs).map(|(_, session)| session).collect();
        for (_, leases) in self.inodes.range(inodes_of(fs)).filter(|(_, leases)| leases.writers > 0) {
            let exclusive = leases.holders.iter().filter(|(_, holder)| holder.mode == LeaseMode::Exclusive);
            writers.extend(exclusive.map(|(session, _)| *session));
        }
        let asked = writers.into_iter().filter_map(|session| Some((session, self.ask_to_flush(fs, session)?)));
        Flush { id, sessions: asked.collect() }
    }

    fn ask_to_flush(&mut self, fs: FsId, session: SessionId) -> Option<SessionFlush> {
        let registration = self.members.get(&session)?.number;
        let downgrade = (LeaseMode::Exclusive, Some(LeaseMode::Shared));
        let number = self.queue_revocation(session, (fs, InodeId::FLUSH), downgrade)?;
        Some(SessionFlush { registration, stage: Stage::Asked(number) })
    }

    /// Returns whether the session need not be waited for any longer.
    fn advance_flush(&mut self, fs: FsId, session: SessionId, state: &mut SessionFlush, now: Nanos) -> bool {
        if self.is_silent(session, now) {
            // It must register again, as after any unanswered revocation.
            self.drop_member(session);
            return true;
        }
        if !self.knows(session, state.registration) {
            // A registration discards the queued revocations.
            let Some(again) = self.ask_to_flush(fs, session) else { return true };
            *state = again;
        }
        match &mut state.stage {
            Stage::Asked(_) => false,
            Stage::Revoking(revoking) => self.revoke_writes(session, revoking, now),
        }
    }

    /// Downgrades a session's exclusive leases and revokes its range leases. Returns whether all passes have ended.
    fn revoke_writes(&mut self, session: SessionId, revoking: &mut Revoking, now: Nanos) -> bool {
        loop {
            while revoking.unanswered.pop_front_if(|inode| !self.awaits_write_back(*inode, session)).is_some() {}
            if revoking.unanswered.len() < REVOKED_AT_ONCE
                && let Some(inode) = revoking.left.pop()
            {
                if self.writes_behind(inode, session) {
                    self.revoke(inode, session, Some(LeaseMode::Shared), now);
                }
                self.revoke_ranges(inode, session, now);
                revoking.unanswered.push_back(inode);
                continue;
            }
            if !revoking.unanswered.is_empty() {
                return false;
            }
            if revoking.passes_begun == PASSES {
                return true;
            }
            revoking.passes_begun += 1;
            revoking.left = self.written_by(session);
        }
    }

    /// Whether the session has yet to answer the revocation of a lease under which it buffers changes.
    fn awaits_write_back(&self, inode: Inode, session: SessionId) -> bool {
        self.writes_behind(inode, session) && self.is_being_revoked(inode, session)
            || self.shared.is_being_revoked(inode, session)
    }

    /// Handles a session's answer to the revocation of [`InodeId::FLUSH`] with this number.
    pub(super) fn flush_answered(&mut self, fs: FsId, session: SessionId, keep: Option<LeaseMode>, number: u64) {
        let Some(registration) = self.members.get(&session).map(|member| member.number) else { return };
        let Some(flush) = self.flushes.get_mut(&fs) else { return };
        let Some(state) = flush.sessions.get_mut(&session) else { return };
        if state.registration != registration || !matches!(state.stage, Stage::Asked(asked) if asked == number) {
            return;
        }
        if keep == Some(LeaseMode::Exclusive) {
            flush.sessions.remove(&session);
        } else {
            state.stage = Stage::Revoking(Revoking::default());
            self.note_unsent(session, self.written_by(session));
        }
    }
}

/// All inodes of a filesystem.
pub(super) fn inodes_of(fs: FsId) -> std::ops::RangeInclusive<Inode> {
    (fs, InodeId(0))..=(fs, InodeId(u64::MAX))
}

#[cfg(test)]
#[path = "flush_tests.rs"]
mod tests;
