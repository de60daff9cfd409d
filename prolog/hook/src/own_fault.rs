//! Faults that a hook raises itself, because it got no reply from the daemon.
//!
//! Such a fault only means that Forebay was unreachable. Before failing a job for one, the caller must check that the
//! job needs Forebay.

use forebay_control::node::{CLUSTER_AWAY, Fault, FaultClass, NOT_READY};

use crate::call::CallError;
use crate::job::EnvError;

/// The daemon's socket is missing or has no listener.
pub const CLIENT_AWAY: &str = "E-CLIENT-AWAY";
/// The daemon did not reply within the budget.
pub const CLIENT_LATE: &str = "E-CLIENT-LATE";
/// The daemon's reply was invalid.
pub const CLIENT_REPLY: &str = "E-CLIENT-REPLY";
/// The environment that Slurm gave the hook is incomplete or invalid.
pub const HOOK_ENV: &str = "E-HOOK-ENV";

/// Whether this fault was raised without knowing whether the job uses Forebay.
pub fn is_own(fault: &Fault) -> bool {
    [CLIENT_AWAY, CLIENT_LATE, CLIENT_REPLY, HOOK_ENV, CLUSTER_AWAY].contains(&fault.code.as_str())
}

/// Whether a later attempt of the job can succeed without its user's help.
pub fn is_retryable(fault: &Fault) -> bool {
    fault.class == FaultClass::Infra && ![NOT_READY, HOOK_ENV].contains(&fault.code.as_str())
}

/// Returns the fault for a failed request. The cause may affect many nodes, so it is never classed as a node fault.
pub fn call_fault(error: &CallError, node: &str) -> Fault {
    let code = match error {
        CallError::Away { .. } => CLIENT_AWAY,
        CallError::Late { .. } => CLIENT_LATE,
        CallError::Stranger { .. }
        | CallError::Broken { .. }
        | CallError::HungUp { .. }
        | CallError::Garbled { .. } => CLIENT_REPLY,
    };
    infra(code, node, error)
}

/// Returns the fault for an incomplete or invalid environment.
pub fn env_fault(error: &EnvError, node: &str) -> Fault {
    infra(HOOK_ENV, node, error)
}

fn infra(code: &str, node: &str, error: &dyn std::error::Error) -> Fault {
    let text = format!(
        "Forebay is not available on node {node}: {error}. The job is not at fault: submit it again, \
         with --exclude={node} if it happens there only, and tell your site."
    );
    Fault { class: FaultClass::Infra, code: code.to_owned(), text }
}
