//! Converts filesystem client errors to task errors.

use forebay_client::ClientError;
use forebay_net::NetError;
use forebay_types::Errno;
use forebay_wire::tier::TierError;

/// Converts an error from an operation on `path`. Network and drive failures may be transient.
pub(crate) fn filesystem(path: &str, error: ClientError) -> TierError {
    let errno = match error {
        ClientError::Tier(error) => return error,
        ClientError::Posix(errno) => errno,
        // The retry writes everything again, with a new session and map.
        ClientError::SessionEnded
        | ClientError::LeaseLost { .. }
        | ClientError::DelegationLost { .. }
        | ClientError::NotDurable { .. }
        | ClientError::LogRefused { .. } => Errno::Again,
        error @ ClientError::Net(NetError::Unsupported { .. }) => {
            return TierError::Invalid { reason: error.to_string() };
        }
        ClientError::TimedOut { .. }
        | ClientError::NoPlacement { .. }
        | ClientError::NoHost { .. }
        | ClientError::Net(_) => Errno::TimedOut,
        ClientError::Cluster(error) => return TierError::Invalid { reason: error.to_string() },
        ClientError::TooFewChunks { .. }
        | ClientError::MetadataStore { .. }
        | ClientError::NotFenced { .. }
        | ClientError::UnexpectedReply { .. }
        | ClientError::Split { .. }
        | ClientError::NoRandom { .. } => Errno::Io,
    };
    TierError::Filesystem { path: if path.is_empty() { "/" } else { path }.to_owned(), errno }
}

/// Converts a failure to get a filesystem's keys. It ends when the master key is back, so it is transient.
pub(crate) fn keys(error: ClientError) -> TierError {
    TierError::Unavailable { url: "the filesystem's key".to_owned(), reason: error.to_string() }
}

/// Whether the error means that the file does not exist.
pub(crate) fn is_gone(error: &TierError) -> bool {
    matches!(error, TierError::Filesystem { errno: Errno::NoEntry, .. })
}
