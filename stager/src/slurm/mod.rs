//! The stager's interface to Slurm: the job list and a few commands.
//!
//! Every command is idempotent or harmless when repeated. A controller that is down is a transient error. A job that
//! Slurm does not know, or no longer knows, is a normal result and not a failure of the stager.

mod command;
mod compact;
mod endings;
mod parse;

pub use command::SlurmCommands;
pub use parse::{ParseError, parse_jobs};

use async_trait::async_trait;

use crate::core::{JobRef, Notice, SlurmJob};

/// Why a call to Slurm failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SlurmError {
    /// The controller is unreachable or does not reply in time.
    #[error("Slurm's controller does not answer: {reason}")]
    Down {
        /// The underlying error.
        reason: String,
    },
    /// The job is unknown to Slurm, has ended, or is in the wrong state for the command.
    #[error("{job}: {reason}")]
    NotThere {
        /// The job, as named in the command.
        job: String,
        /// Slurm's message.
        reason: String,
    },
    /// Slurm refused the command.
    #[error("{command}: {reason}")]
    Refused {
        /// The command that was run.
        command: String,
        /// Slurm's message.
        reason: String,
    },
    /// An administrator or the job's user holds the job, so the stager did not release it.
    #[error("job {job} is held by an administrator or by its user, who has to release it")]
    AdminHold {
        /// The job, as named in the command.
        job: String,
    },
    /// The program could not be run.
    #[error("{program} cannot be run: {reason}; set [slurm] squeue and scontrol in site.toml")]
    Program {
        program: String,
        /// The underlying error.
        reason: String,
    },
    /// Slurm's output cannot be parsed.
    #[error("{command} printed something that is not understood: {reason}")]
    Malformed {
        /// The command that was run.
        command: String,
        /// The parse error.
        reason: String,
    },
}

/// Slurm's job list.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Listing {
    /// The entries that could be parsed.
    pub jobs: Vec<SlurmJob>,
    /// Ids of the other entries: these jobs exist, but their state is not known.
    pub unreadable: Vec<u32>,
}

/// The Slurm operations that staging needs.
#[async_trait]
pub trait Slurm: Send + Sync {
    /// Lists every job that the controller knows, including ended jobs that it still keeps.
    async fn jobs(&self) -> Result<Listing, SlurmError>;
    /// Starts or stops having a job's ending recorded for [`Self::endings`].
    fn watch(&self, job: u32, wanted: bool);
    /// The final entries of jobs that the controller no longer lists, given their last known entries. A job whose ending
    /// is recorded nowhere is left out.
    async fn endings(&self, missing: &[SlurmJob]) -> Vec<SlurmJob>;
    /// Returns a job's batch script; `None` if it has none.
    async fn script(&self, job: u32) -> Result<Option<String>, SlurmError>;
    /// Lets a held job start, unless an administrator or its user holds it.
    async fn release(&self, job: &JobRef) -> Result<(), SlurmError>;
    /// Keeps a pending job from starting, with a user hold; an administrator's hold stays as it is.
    async fn hold(&self, job: &JobRef) -> Result<(), SlurmError>;
    /// Turns any hold into a user hold.
    async fn reclaim_hold(&self, job: &JobRef) -> Result<(), SlurmError>;
    /// Requeues a running job.
    async fn requeue(&self, job: &JobRef) -> Result<(), SlurmError>;
    /// Signals a job's steps, as Slurm does when the grace time of a preemption begins.
    async fn warn(&self, job: &JobRef) -> Result<(), SlurmError>;
    /// Cancels a job.
    async fn cancel(&self, job: &JobRef) -> Result<(), SlurmError>;
    /// Sets a job's admin comment.
    async fn set_admin_comment(&self, job: &JobRef, text: &str) -> Result<(), SlurmError>;
    /// Sets the comment that a job's user has given it.
    async fn set_comment(&self, job: &JobRef, text: &str) -> Result<(), SlurmError>;
    /// Whether the controller runs Forebay's `burst_buffer.lua`, as far as the last job list has shown.
    fn has_burst_buffer(&self) -> bool;

    /// How the controller ranks and preempts jobs, as of the last job list.
    fn priorities(&self) -> crate::core::Priorities;
    /// Sends a notice to a job's user. Succeeds if the site lacks the notice's channel, unless the notice is needed.
    async fn notify(&self, notice: &Notice) -> Result<(), SlurmError>;
    /// Gives tasks of a pending job array their own entries, by setting their admin comment to its current value.
    async fn split(&self, array: u32, tasks: &[u32], comment: &str) -> Result<(), SlurmError>;
}
