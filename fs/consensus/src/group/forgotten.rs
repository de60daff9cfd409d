//! Repairs a replica that has forgotten entries which it had acknowledged, because its store is an old copy.
//!
//! Raft never sends those again. So the replica rejects index 0, which matches in every log and therefore occurs in no
//! other rejection. The leader then probes it like a new member. It does not vote until it has the entries again.

use forebay_env::Kv;
use forebay_types::HostId;
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

use super::Group;
use crate::codec;

impl<K: Kv> Group<K> {
    /// Whether a heartbeat proves that. Its `commit` is at most what this replica has acknowledged in `term`.
    pub(super) fn has_forgotten(&self, term: u64, commit: u64) -> bool {
        let raft = &self.raw.raft;
        let is_unknown = term > raft.term || term == raft.term && commit > raft.raft_log.last_index();
        is_unknown && commit > raft.raft_log.committed
    }

    pub(super) fn report_forgotten(&mut self, leader: HostId, term: u64, commit: u64) {
        self.raw.mut_store().raise_floor(commit);
        let raft = &mut self.raw.raft;
        let (from, to, reject_hint) = (raft.id, codec::id(leader), raft.raft_log.committed);
        let mut rejection = Message { from, to, term, reject: true, reject_hint, ..Message::default() };
        rejection.set_msg_type(MessageType::MsgAppendResponse);
        raft.msgs.push(rejection);
    }

    /// Has the leader send a follower everything after `committed`. A repetition only costs another probe.
    pub(super) fn resend_forgotten(&mut self, follower: HostId, term: u64, committed: u64) {
        let raft = &mut self.raw.raft;
        if (raft.state, raft.term) == (StateRole::Leader, term)
            && let Some(progress) = raft.mut_prs().get_mut(codec::id(follower)).filter(|it| it.matched > committed)
        {
            progress.matched = 0;
            progress.become_probe();
            progress.next_idx = committed + 1;
        }
    }
}
