//! The client's error type.

use forebay_net::NetError;
use forebay_types::{Errno, InodeId, SessionId, ShardId, StripeId};
use forebay_wire::cluster::ClusterError;
use forebay_wire::tier::TierError;

/// Why an operation failed. [`Self::errno`] gives the error that an application sees.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ClientError {
    /// A POSIX error.
    #[error("{0}")]
    Posix(#[from] Errno),
    /// A network error.
    #[error(transparent)]
    Net(#[from] NetError),
    /// The cluster group rejected the request.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A mover rejected the request or failed.
    #[error(transparent)]
    Tier(#[from] TierError),
    /// None of the given addresses responds.
    #[error("no host of {seeds} answers: {reason}")]
    NoHost {
        /// The addresses.
        seeds: String,
        /// The error from the last one.
        reason: String,
    },
    /// The deadline passed during retries.
    #[error("timed out after {timeout_ms} ms: {reason}")]
    TimedOut {
        /// The operation's timeout.
        timeout_ms: u64,
        /// The error from the last attempt.
        reason: String,
    },
    /// Too few drives are writable to place a stripe.
    #[error("too few drives were writable for {timeout_ms} ms: see 'forebay status'")]
    NoPlacement {
        /// The operation's timeout.
        timeout_ms: u64,
    },
    /// Too few of a stripe's chunks could be written or read.
    #[error("{stripe}: only {have} chunks are readable, {need} are needed: {reason}")]
    TooFewChunks {
        stripe: StripeId,
        /// Chunks that could be written or read.
        have: usize,
        /// Chunks needed.
        need: usize,
        /// The error from the last drive that failed.
        reason: String,
    },
    /// A shard rejected a stripe because the drives that stored its chunks no longer have those slots. The data must be
    /// rewritten with a newer map.
    #[error("{stripe}: only {have} chunks are on their assigned drives, {need} are needed")]
    NotDurable {
        stripe: StripeId,
        /// Chunks on their assigned drives.
        have: u8,
        /// Chunks needed.
        need: u8,
    },
    /// A shard's store failed.
    #[error("metadata could not be stored: {reason}")]
    MetadataStore {
        /// The store's error.
        reason: String,
    },
    /// The session has ended because the client was unreachable for too long.
    #[error("this client's session has ended because it was unreachable for too long: unmount and mount again")]
    SessionEnded,
    /// A shard could not be notified that a session has ended, so it may still apply that session's requests in flight.
    #[error("cannot notify {shard} that {session} has ended, so it may still accept that session's changes: {reason}")]
    NotFenced {
        session: SessionId,
        shard: ShardId,
        /// Why the notification failed.
        reason: Box<ClientError>,
    },
    /// A file's lease expired while this client was unreachable. Others may have changed it, so its dirty data is lost.
    #[error(
        "lost unsynced writes to {ino}: this client was unreachable until its lease expired; check its connection to \
         the storage hosts"
    )]
    LeaseLost { ino: InodeId },
    /// A delegation expired while this client was unreachable. Others may have changed the directory, so the unsent
    /// operations are lost.
    #[error(
        "lost {ops} unsynced directory operations: this client was unreachable until its lease expired; check its \
         connection to the storage hosts"
    )]
    DelegationLost {
        /// Number of operations lost.
        ops: u64,
    },
    /// The shard rejected operations that had succeeded locally. This indicates a bug.
    #[error("{shard} rejected {failed} of this client's directory operations; the first error was: {reason}")]
    LogRefused {
        shard: ShardId,
        /// Number of operations rejected.
        failed: usize,
        /// The first error.
        reason: forebay_wire::meta::MetaError,
    },
    /// A reply does not match its request. This indicates a bug in the peer.
    #[error("unexpected reply to {what}")]
    UnexpectedReply {
        /// The request.
        what: &'static str,
    },
    /// The entry is in another partition of a split directory. Handled internally if the layout can be fetched.
    #[error("{dir} is split across shards, and the entry is in another partition")]
    Split { dir: InodeId },
    /// The operating system provides no random numbers.
    #[error("cannot get random numbers from the operating system: {reason}")]
    NoRandom {
        /// Its error.
        reason: String,
    },
}

impl ClientError {
    /// The error that an application sees.
    pub fn errno(&self) -> Errno {
        match self {
            Self::Posix(errno) => *errno,
            Self::TimedOut { .. } => Errno::TimedOut,
            Self::SessionEnded => Errno::Stale,
            Self::Cluster(ClusterError::Denied(denial)) => denial.errno,
            Self::Tier(TierError::Filesystem { errno, .. }) => *errno,
            _ if self.is_revocation() => Errno::Access,
            _ => Errno::Io,
        }
    }

    /// Whether a host refused this client because its credential is revoked.
    pub(crate) fn is_revocation(&self) -> bool {
        matches!(self, Self::Net(NetError::Auth { failure: forebay_net::AuthFailure::Revoked, .. }))
    }
}

/// Turns the error for an inode that has been removed, or whose snapshot has been deleted, into `None`.
pub fn unless_gone<T>(result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match result {
        Err(ClientError::Posix(Errno::NoEntry | Errno::Stale)) => Ok(None),
        result => result.map(Some),
    }
}

/// Turns the error for a path that does not exist into `None`.
pub fn absent_is_none<T>(result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match result {
        Err(ClientError::Posix(Errno::NoEntry | Errno::NotDirectory)) => Ok(None),
        result => result.map(Some),
    }
}
