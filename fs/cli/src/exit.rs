//! Maps errors to the documented exit codes.

use forebay_admin::api::TokenError;
use forebay_admin::operations::exit;
use forebay_mount::node::{ForceError, NodeCallError};
use forebay_mount::restart::RestartError;
use forebay_server::master_key::MasterKeyError;

use crate::admin::NotConfigured;

/// The codes, as `forebay --help` and `docs/reference/commands.md` list them.
pub const HELP: &str = "\
Exit codes:
  0  success
  1  any error not listed below
  2  invalid usage: bad arguments, an unknown name, or a rejected site.toml or key
  3  a source is missing, inaccessible or has changed
  4  out of space or quota
  5  stage-in failed: a job's inputs or a file could not be staged
  6  stage-out failed: results could not be delivered, or an object failed its verification
  7  --timeout expired while waiting
  8  the stager, the cluster, a cold tier or this node's client cannot be reached
  9  version mismatch: install the same release on both sides";

/// The exit code of an error.
pub fn code(error: &anyhow::Error) -> u8 {
    error.chain().find_map(|cause| exit::of_cause(cause).or_else(|| of_local(cause))).unwrap_or(1)
}

/// The exit code of an error that only a command can have, and no route of the API.
fn of_local(cause: &(dyn std::error::Error + 'static)) -> Option<u8> {
    let is_usage = cause.is::<MasterKeyError>()
        || cause.is::<TokenError>()
        || cause.is::<NotConfigured>()
        || cause.is::<ForceError>();
    let is_away = matches!(cause.downcast_ref(), Some(RestartError::Call { .. }));
    cause.downcast_ref::<NodeCallError>().map(node).or(is_usage.then_some(2)).or(is_away.then_some(8))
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
