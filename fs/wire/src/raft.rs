//! The *raft* service: messages between the replicas of a metadata shard.
//!
//! Raft messages travel in batches, with one frame for all shards that two hosts share ([`RaftRequest::Messages`]).
//! They may be lost, duplicated and reordered. A replica that is too far behind to catch up from the log fetches a
//! snapshot from the leader, page by page ([`RaftRequest::OpenState`]).

use bytes::Bytes;
use forebay_types::{HostId, ShardId};
use serde::{Deserialize, Serialize};

/// A request to the Raft service. Allowed for hosts only.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum RaftRequest {
    /// Messages, in the order they were sent.
    Messages(Vec<RaftMessage>),
    /// Start a snapshot transfer of a shard.
    OpenState { shard: ShardId },
    /// Get the next page of a snapshot.
    NextRows {
        /// The transfer id from [`RaftReply::State`].
        transfer: u64,
        /// Page number, from 0. A page may be requested again until the next one has been requested.
        page: u32,
    },
    /// Get the digest of a replica's state, which a log entry has asked for. Returns [`RaftReply::Digest`].
    Digest {
        shard: ShardId,
        /// The id in that entry.
        id: u64,
    },
    /// Replace a replica's state with that of another replica. Returns [`RaftReply::Taken`] once that has begun.
    Replace {
        shard: ShardId,
        /// The host to fetch the state from.
        from: HostId,
    },
}

/// How far a replica is with a digest.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum DigestState {
    /// It has not applied the entry, or has restarted since.
    Unknown,
    /// It is reading its state.
    Running,
    /// Its state is being replaced.
    Replacing,
    /// The BLAKE3 hash of its rows.
    Done([u8; 32]),
    /// It cannot read its rows.
    Unreadable,
}

/// A reply of the Raft service.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum RaftReply {
    /// The messages were accepted.
    Taken,
    /// A snapshot transfer has started.
    State {
        /// Its id.
        transfer: u64,
    },
    /// A page of a snapshot.
    Rows {
        /// Keys and values, in order.
        rows: Vec<(Bytes, Bytes)>,
        /// Whether it is the last one.
        end: bool,
    },
    /// The request was refused.
    Refused {
        /// The reason, for logging.
        reason: String,
    },
    /// Reply to [`RaftRequest::Digest`].
    Digest(DigestState),
}

/// One message of one group.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct RaftMessage {
    /// The group.
    pub shard: ShardId,
    /// The sender.
    pub from: HostId,
    /// The receiver.
    pub to: HostId,
    /// The sender's term.
    pub term: u64,
    /// The message.
    pub body: RaftBody,
}

/// The messages of Raft (Ongaro, *Consensus: bridging theory and practice*, 2014), with pre-votes (9.6), leadership
/// transfer (3.10) and read confirmation (6.4).
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum RaftBody {
    /// Entries after the one at `index`, which has `log_term`; none to probe.
    Append {
        /// Index of the entry before the first.
        index: u64,
        log_term: u64,
        /// The leader's commit index.
        commit: u64,
        entries: Vec<RaftEntry>,
    },
    /// Reply to an append.
    AppendReply {
        /// Last index that matches the leader's log; for a rejection, the index that does not match.
        index: u64,
        /// For a rejection, the term at `reject_hint`.
        log_term: u64,
        /// The sender's commit index.
        commit: u64,
        /// Whether the append was rejected.
        reject: bool,
        /// For a rejection, an index that may match.
        reject_hint: u64,
    },
    /// A candidate's request for a vote.
    Vote {
        /// Whether this is a pre-vote, which only asks if the vote would be granted.
        pre: bool,
        /// Last index of the candidate's log.
        index: u64,
        log_term: u64,
        /// The candidate's commit index.
        commit: u64,
        /// The term at that index.
        commit_term: u64,
        /// Whether the campaign is a leadership transfer.
        transfer: bool,
    },
    /// Reply to [`RaftBody::Vote`].
    VoteReply {
        /// Whether the request was a pre-vote.
        pre: bool,
        /// Whether the vote was denied.
        reject: bool,
        /// The sender's commit index.
        commit: u64,
        /// The term at that index.
        commit_term: u64,
    },
    /// The leader's heartbeat.
    Heartbeat {
        /// The index up to which the receiver may commit.
        commit: u64,
        /// Opaque bytes that the reply echoes.
        context: Bytes,
    },
    /// Reply to a heartbeat.
    HeartbeatReply {
        /// The sender's commit index.
        commit: u64,
        /// The heartbeat's context.
        context: Bytes,
    },
    /// The entries that the receiver needs have been truncated, so it must fetch a snapshot from the sender.
    FetchState {
        /// Index the sender has applied.
        index: u64,
        log_term: u64,
    },
    /// The snapshot transfer failed. The leader should send [`RaftBody::FetchState`] again.
    StateFailed,
    /// Leadership transfer: the receiver should start an election now.
    TakeOver,
}

/// One entry of a log.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct RaftEntry {
    pub term: u64,
    pub index: u64,
    /// Its content.
    pub data: RaftData,
}

/// The content of a log entry.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum RaftData {
    /// The empty entry with which a new leader starts its term.
    Empty,
    /// An encoded entry for the shard's state machine.
    Shard(Bytes),
    /// A change of the group's members.
    Members(MembersChange),
}

/// A change of a group's members, one at a time.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum MembersChange {
    /// Add a member that receives the log but does not vote.
    AddLearner(HostId),
    /// Make the host a voting member.
    AddVoter(HostId),
    /// Remove the host from the group.
    Remove(HostId),
}

/// The members of a group.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Members {
    /// Voting members.
    pub voters: Vec<HostId>,
    /// Non-voting members.
    pub learners: Vec<HostId>,
}
