//! Keeps a restarted replica from electing a leader that lacks entries which another running replica has.
//!
//! Its store may be an old copy, and only a leader can tell it so. Until then its own log is no measure for a candidate.
//! Every voter without a leader campaigns within one election timeout, and its request shows the end of its log. So the
//! replica listens for that long, and then supports only the most recent log that it has heard of.

use std::collections::BTreeSet;

use forebay_env::Kv;
use forebay_wire::raft::{RaftBody, RaftMessage};

use super::{Group, MAX_ELECTION_TICKS};
use crate::codec;

/// How long it waits for voters that may be down.
const LISTEN_TICKS: u32 = MAX_ELECTION_TICKS + 5;
/// How long it holds out for the most recent log, whose replica may have failed since.
const PATIENCE_TICKS: u32 = 3 * MAX_ELECTION_TICKS;

/// What a replica has heard between its start and its first leader.
#[derive(Default)]
pub(super) struct Restart {
    heard: BTreeSet<u64>,
    /// The term and the index at which the most recent log ends.
    best: (u64, u64),
    /// The tick at which that was first heard.
    best_at: u32,
}

impl<K: Kv> Group<K> {
    /// Whether to drop a message that asks for this replica's vote, or that advances its own campaign.
    pub(super) fn withholds_vote(&mut self, message: &RaftMessage) -> bool {
        let raft = &self.raw.raft;
        if raft.leader_id != 0 {
            self.restart = None;
        }
        let Some(restart) = &mut self.restart else { return false };
        let candidate = match message.body {
            // A leader has chosen the candidate of a transfer.
            RaftBody::Vote { index, log_term, transfer: false, .. } => {
                restart.heard.insert(codec::id(message.from));
                if (log_term, index) > restart.best {
                    (restart.best, restart.best_at) = ((log_term, index), self.ticks);
                }
                (log_term, index)
            }
            RaftBody::VoteReply { pre: true, reject: false, .. } => {
                (raft.raft_log.last_term(), raft.raft_log.last_index())
            }
            _ => return false,
        };
        let is_unheard = |id: &u64| *id != raft.id && !restart.heard.contains(id);
        let is_listening = self.ticks < LISTEN_TICKS && self.raw.store().members.voters.iter().any(is_unheard);
        is_listening || candidate < restart.best && self.ticks.wrapping_sub(restart.best_at) < PATIENCE_TICKS
    }
}
