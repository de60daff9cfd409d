//! The parsed form of directives.

use crate::choice::{Commit, Conflict, Gate, Notify, OnError, Ready, Version, When};
use crate::pattern;
use crate::target::{ScratchPath, Uri};

/// All directives of a job.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Directives {
    /// `scratch` statements, in the order written; names are unique.
    pub scratch: Vec<Scratch>,
    /// `in` statements, in the order written; names are unique, also as variables.
    pub inputs: Vec<Input>,
    /// `out` and `checkpoint` statements, in the order written; destinations are unique and every path is absolute or names a
    /// declared scratch, a workspace, or all of [`Output::DROP_BOX`].
    pub outputs: Vec<Output>,
    /// `use workspace=` statements, in the order written; their names are unique, also as variables.
    pub workspaces: Vec<WorkspaceUse>,
    /// All `opt` statements together.
    pub options: Options,
}

/// A private directory of the job.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Scratch {
    /// Its name in the job's view and in [`crate::env_name`] form in `FOREBAY_SCRATCH_<NAME>`.
    pub name: String,
    /// Bytes to reserve; nothing is reserved where absent.
    pub capacity_bytes: Option<u64>,
    /// Seconds it is kept after the job's end; where absent [`Self::DEFAULT_KEEP_S`], and only until every output is
    /// delivered.
    pub keep_s: Option<u64>,
}

impl Scratch {
    /// The name where none is given; its path is also `FOREBAY_WORK`.
    pub const DEFAULT_NAME: &'static str = "work";
    /// `keep=` where none is given: 24 hours, in seconds.
    pub const DEFAULT_KEEP_S: u64 = 24 * 3_600;

    /// Returns the directory of the scratch named `name` in the job's view. The view uses `in` and `.forebay` itself,
    /// so those names become upper case. That cannot collide, because scratch names differ in more than letter case.
    pub fn directory(name: &str) -> String {
        if matches!(name, "in" | ".forebay") { name.to_ascii_uppercase() } else { name.to_owned() }
    }
}

/// A dataset the job reads.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Input {
    /// Where it comes from.
    pub source: Uri,
    /// Its name in the job's view (`in/<name>`).
    pub name: String,
    /// Which version the job sees.
    pub version: Version,
    /// How much must be hot before the job starts.
    pub ready: Ready,
    /// Patterns a file must match one of; everything where empty.
    pub include: Vec<String>,
    /// Patterns a file must match none of.
    pub exclude: Vec<String>,
    /// `mode=cow`: the job gets a writable clone.
    pub is_writable: bool,
}

impl Input {
    /// Whether the file at `path` (relative to the source) belongs to the input.
    pub fn selects(&self, path: &str) -> bool {
        let matches = |patterns: &[String]| patterns.iter().any(|pattern| pattern::matches(pattern, path));
        (self.include.is_empty() || matches(&self.include)) && !matches(&self.exclude)
    }
}

/// Results the job leaves.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Output {
    /// What is copied.
    pub path: ScratchPath,
    pub destination: Uri,
    /// The job endings after which it is copied.
    pub when: When,
    /// What happens if the destination exists.
    pub conflict: Conflict,
    /// Whether it must arrive.
    pub required: Commit,
    /// Name of the object that is written last.
    pub marker: String,
    /// Patterns a file must match one of; everything where empty.
    pub include: Vec<String>,
    /// Patterns a file must match none of.
    pub exclude: Vec<String>,
    /// `every=`: the seconds between the copies that are taken while the job runs.
    pub every_s: Option<u64>,
    /// `evict=yes`: the hot copy is freed after the delivery.
    pub evicts: bool,
    /// The rest of the statement, if it is a `checkpoint`.
    pub checkpoint: Option<Checkpoint>,
}

impl Output {
    /// `marker=` where none is given.
    pub const DEFAULT_MARKER: &'static str = "_FOREBAY_SUCCESS";
    /// The directory `$FOREBAY_OUT` of every view. `out:` names all of it, without a `scratch` statement.
    pub const DROP_BOX: &'static str = "out";
}

/// What a `checkpoint` statement has beyond the path, the destination and the interval of an output.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Checkpoint {
    /// The number of generations that stay.
    pub keep: u32,
    /// The patterns of the file with which the program says that a save is complete.
    pub marker: Option<String>,
    /// The generation to resume from, if not the newest; 0 for none.
    pub from: Option<u64>,
    /// Where the run starts from while its own place has no generation.
    pub origin: Option<Uri>,
}

/// A workspace that a job uses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WorkspaceUse {
    pub name: String,
    /// Its owner, if that is not the job's user. A group's name starts with `@`.
    pub owner: Option<String>,
    /// Whether the job only reads it.
    pub read_only: bool,
}

/// How the job is treated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Options {
    /// How it is kept from starting early; `hold` if [`Self::burst_buffer`] is set.
    pub gate: Gate,
    /// What happens when its inputs cannot be staged.
    pub on_error: OnError,
    /// Longest wait for staging, in seconds; the site's `[gate] hold_max` where absent.
    pub wait_s: Option<u64>,
    /// Where progress is reported to the user.
    pub notify: Notify,
    /// `gate=bb`: Slurm's burst buffer plugin shows stage-in and stage-out.
    pub burst_buffer: bool,
    /// `tmpdir=yes`: `TMPDIR` is in the job's scratch.
    pub tmpdir: bool,
    /// `chdir=yes`: the job starts in its scratch.
    pub chdir: bool,
    /// `warm=yes`: each node reads the job's inputs into its caches.
    pub warm: bool,
    /// `chmod=no`: the job gives up `chmod` on its inputs, so that their files open faster.
    pub refuses_chmod: bool,
}

impl Directives {
    /// Whether the directives request nothing beyond the defaults.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[cfg(test)]
#[path = "statement_tests.rs"]
mod tests;
