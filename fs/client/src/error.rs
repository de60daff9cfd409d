//! What a client operation can fail with.

use forebay_net::NetError;
use forebay_types::{Errno, InodeId, SessionId, ShardId, StripeId};
use forebay_wire::cluster::ClusterError;
use forebay_wire::tier::TierError;

/// Why an operation failed. [`Self::errno`] is what an application sees of it.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ClientError {
    /// An answer POSIX has a number for.
    #[error("{0}")]
    Posix(#[from] Errno),
    /// The network.
    #[error(transparent)]
    Net(#[from] NetError),
    /// The cluster group refused.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A mover refused or failed.
    #[error(transparent)]
    Tier(#[from] TierError),
    /// None of the addresses given answers.
    #[error("no host of {seeds} answers: {reason}")]
    NoHost {
        /// The addresses.
        seeds: String,
        /// What the last one did.
        reason: String,
    },
    /// The deadline passed while trying again.
    #[error("timed out after {timeout_ms} ms: {reason}")]
    TimedOut {
        /// The deadline.
        timeout_ms: u64,
        /// What the last attempt came to.
        reason: String,
    },
    /// Nothing could be written, as too few drives can be written to.
    #[error("too few drives were writable for {timeout_ms} ms: see 'forebay status'")]
    NoPlacement {
        /// The deadline.
        timeout_ms: u64,
    },
    /// Too few drives took the chunks of a stripe, or too few have them.
    #[error("{stripe}: only {have} chunks are readable, {need} are needed: {reason}")]
    TooFewChunks {
        /// The stripe.
        stripe: StripeId,
        /// Chunks that could be written or read.
        have: usize,
        /// Chunks needed.
        need: usize,
        /// What the last drive that failed said.
        reason: String,
    },
    /// A shard refused a stripe: the drives that took its chunks have not their slots any more. It is to be written anew, by
    /// a newer map.
    #[error("{stripe}: only {have} chunks are on their assigned drives, {need} are needed")]
    NotDurable {
        /// The stripe.
        stripe: StripeId,
        /// Chunks that count.
        have: u8,
        /// Chunks needed.
        need: u8,
    },
    /// A shard's store failed.
    #[error("metadata could not be stored: {reason}")]
    MetadataStore {
        /// What it said.
        reason: String,
    },
    /// The session has ended: the mount was silent for too long.
    #[error("this client's session has ended because it was unreachable for too long: unmount and mount again")]
    SessionEnded,
    /// A shard could not be told that a session has ended: what the session has on its way may still be carried out.
    #[error("cannot notify {shard} that {session} has ended, so it may still accept that session's changes: {reason}")]
    NotFenced {
        /// The session.
        session: SessionId,
        /// The shard.
        shard: ShardId,
        /// Why it could not be told.
        reason: Box<ClientError>,
    },
    /// Others may have changed a file while this client could not be reached: what it had not written back is lost.
    #[error(
        "lost unsynced writes to {ino}: this client was unreachable until its lease expired; check its connection to \
         the storage hosts"
    )]
    LeaseLost {
        /// The file.
        ino: InodeId,
    },
    /// Others may have changed a directory while this client could not be reached: what it had done there and not made
    /// durable is lost.
    #[error(
        "lost {ops} unsynced directory operations: this client was unreachable until its lease expired; check its \
         connection to the storage hosts"
    )]
    DelegationLost {
        /// How many.
        ops: u64,
    },
    /// The shard refused what was done here before; a defect.
    #[error("{shard} rejected {failed} of this client's directory operations; the first error was: {reason}")]
    LogRefused {
        /// The shard.
        shard: ShardId,
        /// How many.
        failed: usize,
        /// Why the first was.
        reason: forebay_wire::meta::MetaError,
    },
    /// An answer that does not fit the question; a defect of the peer.
    #[error("unexpected reply to {what}")]
    UnexpectedReply {
        /// The question.
        what: &'static str,
    },
    /// What was asked for is in another part of a split directory. Where that can be found out it is not shown to anybody.
    #[error("{dir} is split across shards, and the entry is in another partition")]
    Split {
        /// The directory.
        dir: InodeId,
    },
    /// Random numbers cannot be had.
    #[error("cannot get random numbers from the operating system: {reason}")]
    NoRandom {
        /// What it said.
        reason: String,
    },
}

impl ClientError {
    /// What an application sees of it.
    #[must_use]
    pub fn errno(&self) -> Errno {
        match self {
            Self::Posix(errno) => *errno,
            Self::TimedOut { .. } => Errno::TimedOut,
            Self::SessionEnded => Errno::Stale,
            Self::Tier(TierError::Filesystem { errno, .. }) => *errno,
            _ => Errno::Io,
        }
    }
}
