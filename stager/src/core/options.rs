//! The options of a job that shape its environment and its gate.

use forebay_directive::{Directives, mark};
use serde::{Deserialize, Serialize};

use crate::core::slurm::slurm_job::SlurmJob;

/// What a job asks for, apart from scratch directories, inputs and outputs.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
#[serde(default)]
pub struct JobOptions {
    /// Whether the job has no directives, and is only held until the jobs that it depends on have delivered.
    pub is_plain: bool,
    /// Whether Slurm's burst buffer plugin keeps it from starting early.
    pub burst_buffer: bool,
    /// `tmpdir=yes`.
    pub tmpdir: bool,
    /// `chdir=yes`.
    pub chdir: bool,
    /// `warm=yes`.
    pub warm: bool,
    /// `chmod=no`.
    pub refuses_chmod: bool,
    /// The workspaces that it uses.
    pub workspaces: Vec<WorkspaceRecord>,
}

/// A workspace that a job uses.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct WorkspaceRecord {
    pub name: String,
    /// Its owner, if that is not the job's user.
    pub owner: Option<String>,
    /// Whether the job only reads it.
    pub read_only: bool,
    /// Its path in the filesystem, once it is found.
    pub path: Option<String>,
}

impl WorkspaceRecord {
    /// Returns the workspaces that a job's directives name.
    pub fn all_of(directives: &Directives) -> Vec<Self> {
        let one = |used: &forebay_directive::WorkspaceUse| Self {
            name: used.name.clone(),
            owner: used.owner.clone(),
            read_only: used.read_only,
            path: None,
        };
        directives.workspaces.iter().map(one).collect()
    }
}

impl JobOptions {
    pub(super) fn of(directives: &Directives, job: &SlurmJob, script: &str) -> Self {
        Self {
            is_plain: super::stages::plan::is_plain_dependant(job),
            burst_buffer: directives.options.burst_buffer && script.lines().any(|line| line == mark::BURST_BUFFER),
            tmpdir: directives.options.tmpdir,
            chdir: directives.options.chdir,
            warm: directives.options.warm,
            refuses_chmod: directives.options.refuses_chmod,
            workspaces: WorkspaceRecord::all_of(directives),
        }
    }
}

#[cfg(test)]
#[path = "options_tests.rs"]
mod tests;
