//! Maps errors to the documented exit codes.

use forebay_client::ClientError;
use forebay_mount::node::{ForceError, NodeCallError};
use forebay_net::{KeyError, NetError};
use forebay_site_config::SiteError;
use forebay_types::Errno;
use forebay_wire::cluster::ClusterError;
use forebay_wire::tier::TierError;

use crate::error::UsageError;
use crate::fs::snapshot_wait::WaitExpired;

/// The codes, as `forebay --help` and `docs/reference/commands.md` list them.
pub const HELP: &str = "\
Exit codes:
  0  success
  1  any error not listed below
  2  invalid usage: bad arguments, an unknown name, or a rejected site.toml or key
  3  a source is missing, inaccessible or has changed
  4  out of space or quota
  5  stage-in failed: a job's inputs or a file could not be staged
  6  stage-out failed: results could not be delivered
  7  --timeout expired while waiting
  8  the stager, the cluster, a cold tier or this node's client cannot be reached
  9  version mismatch: install the same release on both sides";

/// The exit code of an error.
pub fn code(error: &anyhow::Error) -> u8 {
    error.chain().find_map(known).unwrap_or(1)
}

/// Whether an error says that an object of the given name does not exist.
pub fn is_unknown_name(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| {
        let of_cluster = match cause.downcast_ref::<ClientError>() {
            Some(ClientError::Cluster(error)) => Some(error),
            _ => cause.downcast_ref::<ClusterError>(),
        };
        matches!(of_cluster, Some(ClusterError::NoFilesystem { .. } | ClusterError::NotFound { .. }))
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
    error.chain().any(|cause| matches!(cause.downcast_ref(), Some(ClientError::Cluster(ClusterError::Denied(_)))))
}

fn known(cause: &(dyn std::error::Error + 'static)) -> Option<u8> {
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
    if let Some(error) = cause.downcast_ref::<forebay_stager::client::ClientError>() {
        return Some(error.exit_code());
    }
    if cause.is::<WaitExpired>() {
        return Some(7);
    }
    let is_usage = cause.is::<UsageError>() || cause.is::<KeyError>() || cause.is::<SiteError>();
    let is_usage = is_usage || cause.is::<forebay_server::master_key::MasterKeyError>();
    let is_usage =
        is_usage || cause.is::<forebay_admin::api::TokenError>() || cause.is::<crate::admin::NotConfigured>();
    let local = || cause.downcast_ref::<NodeCallError>().map(node).or(cause.is::<ForceError>().then_some(2));
    is_usage
        .then_some(2)
        .or_else(|| cause.downcast_ref::<NetError>().map(net))
        .or_else(|| cause.downcast_ref::<ClusterError>().map(cluster))
        .or_else(local)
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
        TierError::Archived { .. } | TierError::Rejected { .. } => 3,
        TierError::Unavailable { .. } | TierError::TooManyTasks { .. } => 8,
        TierError::Invalid { .. } | TierError::NoTier { .. } | TierError::BadName { .. } => 2,
        TierError::Exists { .. } | TierError::Verify { .. } => 6,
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

fn node(error: &NodeCallError) -> u8 {
    match error {
        NodeCallError::Away { .. } | NodeCallError::Broken { .. } => 8,
        NodeCallError::Garbled { .. } => 9,
    }
}

#[cfg(test)]
#[path = "exit_tests.rs"]
mod tests;
