//! Follows Slurm's jobs, holds and dependencies.

pub(crate) mod dependencies;
pub(crate) mod forgotten;
pub(crate) mod holds;
pub(crate) mod job_list;
pub(crate) mod priorities;
pub(crate) mod reused;
pub(crate) mod slurm_job;
