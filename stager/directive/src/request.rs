//! Everything that a job asks for. [`Directives`] is the part that all releases know, and cannot grow.

use std::collections::{BTreeMap, BTreeSet};

use crate::error::DirectiveError;
use crate::statement::Directives;

/// All directives of a job.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct StagingRequest {
    /// Scratch directories, inputs, outputs and options. The gate is `hold` if [`Self::burst_buffer`] is set.
    pub directives: Directives,
    /// `use workspace=` statements, in the order written; their names are unique, also as variables.
    pub workspaces: Vec<WorkspaceUse>,
    /// The indices of the inputs with `mode=cow`.
    pub writable_inputs: BTreeSet<usize>,
    /// The seconds of `every=`, by the index of the output.
    pub intervals_s: BTreeMap<usize, u64>,
    /// `gate=bb`: Slurm's burst buffer plugin shows stage-in and stage-out.
    pub burst_buffer: bool,
    /// `tmpdir=yes`: `TMPDIR` is in the job's scratch.
    pub tmpdir: bool,
    /// `chdir=yes`: the job starts in its scratch.
    pub chdir: bool,
    /// `warm=yes`: each node reads the job's inputs into its caches.
    pub warm: bool,
    pub(crate) refuses_chmod: bool,
    pub(crate) checkpoints: BTreeMap<usize, Checkpoint>,
}

/// What a `checkpoint` statement has beyond the path, the destination and the interval of an output.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Checkpoint {
    /// The number of generations that stay.
    pub keep: u32,
    /// The file with which the program says that the directory is complete.
    pub marker: Option<String>,
    /// The generation to resume from, if not the newest; 0 for none.
    pub from: Option<u64>,
}

/// A workspace that a job uses.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct WorkspaceUse {
    /// Its name.
    pub name: String,
    /// Its owner, if that is not the job's user. A group's name starts with `@`.
    pub owner: Option<String>,
    /// Whether the job only reads it.
    pub read_only: bool,
}

impl StagingRequest {
    /// Reads the `#FOREBAY` lines at the head of a script, and then the text of `--forebay=`.
    pub fn parse(script: &str, option: &str) -> Result<Self, DirectiveError> {
        crate::parse::read(script, option, crate::parse::Words::All)
    }

    /// `chmod=no`: the job gives up `chmod` on its inputs, so that their files open faster.
    #[must_use]
    pub fn refuses_chmod(&self) -> bool {
        self.refuses_chmod
    }

    /// The `checkpoint` statement that the output with this index stands for, if any.
    #[must_use]
    pub fn checkpoint(&self, output: usize) -> Option<&Checkpoint> {
        self.checkpoints.get(&output)
    }

    /// Whether the job requests nothing beyond the defaults.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[cfg(test)]
#[path = "request_tests.rs"]
mod tests;
