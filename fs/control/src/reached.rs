//! The end condition of `forebay job wait`, shared so that the daemon and its clients agree on it.

use crate::stager::{JobPhase, JobStatus, WaitFor};

/// How waiting for a job ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WaitOutcome {
    /// The job has reached the awaited state.
    Yes,
    /// The job will not reach it unless the user or the operator intervenes.
    Never,
}

/// Whether a job has reached `until`; `None` while it still may.
pub fn reached(status: &JobStatus, until: WaitFor) -> Option<WaitOutcome> {
    use JobPhase::{
        Admitted, Bound, Cancelling, Closed, Done, Flushing, New, Outgoing, Parked, Ready, Resolving, Running, Sealed,
        Staging, WaitInfra, WaitUser,
    };
    // A job that is cancelled while it runs still delivers its when=always outputs.
    let has_delivered = status.outputs.iter().any(|output| output.committed);
    let was_withdrawn = matches!(status.slurm_state.as_str(), "PENDING" | "CANCELLED") && !has_delivered;
    let has_inputs = status.inputs.iter().all(|input| input.problem.is_none());
    match (status.phase, until) {
        (WaitUser | Cancelling, _) => Some(WaitOutcome::Never),
        (New | Resolving | Admitted | Staging | WaitInfra, _) => None,
        (Closed, _) if was_withdrawn => Some(WaitOutcome::Never),
        (_, WaitFor::Ready) => Some(if has_inputs { WaitOutcome::Yes } else { WaitOutcome::Never }),
        (Ready | Bound | Running | Flushing | Sealed | Outgoing, WaitFor::Out) => None,
        (Parked, WaitFor::Out) => Some(WaitOutcome::Never),
        (Done | Closed, WaitFor::Out) => {
            Some(if has_failed_output(status) || !has_inputs { WaitOutcome::Never } else { WaitOutcome::Yes })
        }
    }
}

/// Whether an output that the job asked for has not been delivered.
pub fn has_failed_output(status: &JobStatus) -> bool {
    status.outputs.iter().any(|output| output.problem.is_some() && !output.committed)
}
