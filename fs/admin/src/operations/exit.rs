//! Maps the errors of operations to the documented exit codes. The API derives its status codes from these.

use forebay_client::ClientError;
use forebay_net::{KeyError, NetError};
use forebay_site_config::SiteError;
use forebay_types::Errno;
use forebay_wire::cluster::ClusterError;
use forebay_wire::tier::TierError;

use super::snapshot::WaitExpired;
use super::{Refused, UsageError};

/// The exit code of an error.
pub fn code(error: &anyhow::Error) -> u8 {
    error.chain().find_map(of_cause).unwrap_or(1)
}

fn refusal_code<'a>(cause: &'a (dyn std::error::Error + 'static)) -> Option<&'a str> {
    cause.downcast_ref().map(|Refused(refusal)| refusal.code.as_str())
}

/// Whether an error says that an object of the given name does not exist.
pub fn is_unknown_name(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| {
        let of_cluster = match cause.downcast_ref::<ClientError>() {
            Some(ClientError::Cluster(error)) => Some(error),
            _ => cause.downcast_ref::<ClusterError>(),
        };
        matches!(of_cluster, Some(ClusterError::NoFilesystem { .. } | ClusterError::NotFound { .. }))
            || matches!(refusal_code(cause), Some("E-JOB-UNKNOWN" | "E-DATASET-UNKNOWN" | "E-WS-404"))
            || matches!(
                cause.downcast_ref::<UsageError>(),
                Some(
                    UsageError::UnknownFilesystem { .. }
                        | UsageError::UnknownTier { .. }
                        | UsageError::UnknownHost { .. }
                        | UsageError::UnknownSnapshot { .. }
                        | UsageError::UnknownSchedule { .. }
                        | UsageError::NoJob { .. }
                        | UsageError::NoQuota { .. }
                )
            )
    })
}

/// Whether an error says that the caller's credential does not allow the command.
pub fn is_denied(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| {
        matches!(cause.downcast_ref(), Some(ClientError::Cluster(ClusterError::Denied(_))))
            || matches!(refusal_code(cause), Some("E-ACCESS-DENIED" | "E-CALL-ROOT"))
    })
}

/// The exit code of one cause of an error, if its type has one.
pub fn of_cause(cause: &(dyn std::error::Error + 'static)) -> Option<u8> {
    if let Some(error) = cause.downcast_ref::<ClientError>() {
        return Some(match error {
            ClientError::Net(error) => net(error),
            ClientError::NoHost { .. } | ClientError::TimedOut { .. } => 8,
            ClientError::Tier(error) => tier(error),
            ClientError::Cluster(error) => cluster(error),
            ClientError::Posix(errno) => posix(*errno).unwrap_or(1),
            _ => 1,
        });
    }
    if let Some(error) = cause.downcast_ref::<forebay_control::client::ClientError>() {
        return Some(error.exit_code());
    }
    if let Some(Refused(refusal)) = cause.downcast_ref() {
        return Some(refusal.exit_code);
    }
    if cause.is::<WaitExpired>() {
        return Some(7);
    }
    let is_usage = cause.is::<UsageError>() || cause.is::<KeyError>() || cause.is::<SiteError>();
    is_usage
        .then_some(2)
        .or_else(|| cause.downcast_ref::<NetError>().map(net))
        .or_else(|| cause.downcast_ref::<ClusterError>().map(cluster))
}

fn net(error: &NetError) -> u8 {
    match error {
        NetError::Version { .. } | NetError::Unsupported { .. } => 9,
        NetError::NotSent { .. } | NetError::Unknown { .. } => 8,
        NetError::Auth { .. } | NetError::Frame { .. } => 2,
    }
}

fn posix(errno: Errno) -> Option<u8> {
    match errno {
        Errno::NoEntry => Some(3),
        Errno::NoSpace | Errno::Quota => Some(4),
        _ => None,
    }
}

fn tier(error: &TierError) -> u8 {
    match error {
        TierError::Missing { .. } | TierError::Forbidden { .. } | TierError::Changed { .. } => 3,
        TierError::Archived { .. } | TierError::Rejected { .. } | TierError::TierFault { .. } => 3,
        TierError::Unavailable { .. } | TierError::TooManyTasks { .. } => 8,
        TierError::Invalid { .. } | TierError::NoTier { .. } | TierError::BadName { .. } => 2,
        TierError::Exists { .. } | TierError::Verify { .. } | TierError::Damaged { .. } => 6,
        TierError::NoOutput { .. } | TierError::NotCopyable { .. } => 6,
        TierError::Filesystem { errno, .. } => posix(*errno).unwrap_or(5),
        TierError::Held { .. } | TierError::NoTask => 5,
    }
}

fn cluster(error: &ClusterError) -> u8 {
    match error {
        ClusterError::NotHere { .. } | ClusterError::SessionEnded { .. } | ClusterError::Storage { .. } => 8,
        _ => 2,
    }
}
