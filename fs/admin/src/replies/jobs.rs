//! The alternatives among the stager's replies about jobs.

use forebay_control::stager::{JobReport, JobStatus};
use forebay_wire::activity::JobIo;
use schemars::JsonSchema;
use serde::Serialize;

/// The staging of one job, or of several.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(untagged)]
pub enum Jobs {
    /// One job.
    One(Box<JobStatus>),
    /// The tasks of an array, or all jobs.
    Several(Vec<JobStatus>),
}

/// A job's report.
#[derive(Clone, Debug, Serialize, JsonSchema)]
#[serde(untagged)]
pub enum Report {
    /// That of a staged job.
    Staged(Box<JobReport>),
    /// That of any other job.
    Plain {
        /// Its I/O.
        io: Box<JobIo>,
    },
}
