//! A job's staging record: all the state that survives a restart.
//!
//! Invariant: the record alone determines what must be done for a job. Effects that were in flight at a crash are
//! requested again, so the record stores nothing about running effects.

mod parts;

use forebay_control::stager::{InputSnapshot, JobPhase, Problem};
use forebay_directive::{Conflict, When};
use forebay_types::{FsId, InodeId, Uuid};
use forebay_wire::tier::LeftOut;
use serde::{Deserialize, Serialize};

pub use self::parts::{
    HoldRecord, NodeRecord, Release, RunRecord, SpaceRecord, StageInRecord, StageOutRecord, UpstreamRecord, ViewRecord,
};
use crate::core::effect::{InputLink, Probed, ScratchDir, Slot, ViewSpec};
use crate::core::ids::{JobKey, Millis};
use crate::core::options::JobOptions;
use crate::core::slurm::slurm_job::SlurmJob;
use crate::core::stages::checkpoints::CheckpointRecord;
use crate::core::stages::copies::CopyRecord;
use crate::core::stages::versions::LinkUse;

/// Version of the record's format in the journal.
pub const RECORD_VERSION: u8 = 1;
/// Maximum number of transitions in a record's history.
pub const HISTORY_MAX: usize = 128;

/// The stage of a job's staging. Obstacles ([`Record::blocked`], [`Record::retries`]) are stored separately, so that a
/// retry resumes at the same stage.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub enum Stage {
    /// The directives are invalid; only the user can fix them.
    New,
    /// Probing sources and destinations.
    Resolving,
    /// Creating dataset directories, holds and the view.
    Admitted,
    /// Importing files and recalling their data.
    Staging,
    /// The inputs are staged.
    Ready,
    /// Slurm has allocated nodes to the job.
    Bound,
    /// The job is running.
    Running,
    /// The job has ended or was requeued; waiting for its nodes to flush.
    Flushing,
    /// Selecting outputs according to how the job ended.
    Sealed,
    /// Exporting outputs.
    Outgoing,
    /// Dataset holds are dropped; the scratch is kept until it expires.
    Done,
    /// Nothing is left but the record.
    Closed,
    /// Dropping the holds and the view, because the job will not run.
    Cancelling,
}

/// The state of one input.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct InputRecord {
    /// Name in the view.
    pub name: String,
    /// The source, with substitutions expanded.
    pub uri: String,
    /// The source as it was written, while `uri` has a number in place of its `gen-newest`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unpinned_uri: Option<String>,
    /// A generation whose staging has found damage. `gen-newest` stands for an older one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub damaged_generation: Option<u64>,
    /// Globs of the files to include.
    pub include: Vec<String>,
    /// Globs of the files to exclude.
    pub exclude: Vec<String>,
    /// Whether the job must wait until the input is in the hot tier.
    pub wait_hot: bool,
    /// The share of its bytes that the job waits for, if that is not all of them.
    #[serde(default)]
    pub ready_percent: Option<u8>,
    /// Whether the rest of the data has arrived since the job became ready.
    #[serde(default)]
    pub streamed: bool,
    /// The result of probing the source.
    pub probed: Option<Probed>,
    /// The dataset's id, once the source has been probed.
    pub dataset: Option<Uuid>,
    /// The snapshot that the job holds, if the source is in one. Such an input has no dataset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<FsId>,
    /// The dataset's directory or the snapshot's root, once it is held.
    pub inode: Option<InodeId>,
    /// Number of files and bytes, once the import has finished.
    pub imported: Option<(u64, u64)>,
    /// Whether all data is in the hot tier.
    pub hot: bool,
    /// Bytes that were recalled for this job.
    pub recalled_bytes: u64,
    /// Whether the hold on the dataset has been dropped.
    pub dropped: bool,
    /// The reason why the job starts without this input, if it does.
    pub skipped: Option<Problem>,
    /// Whether the job gets a writable clone instead of the dataset itself.
    #[serde(default)]
    pub cow: bool,
    /// Whether that clone exists.
    #[serde(default)]
    pub cloned: bool,
    /// Whether its source is listed again while the job waits.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follows: bool,
    /// The start of the id in `version=`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wanted: Option<String>,
    /// Whether that version was found among the datasets, and not at the source.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_earlier: bool,
    /// The link that its path is in.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<LinkUse>,
    /// Whether it stands for a `use workspace=` line.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_workspace: bool,
    /// Whether `forebay job in` has added it. It then has no link in the view.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_added: bool,
    /// Whether that command still waits for it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_awaited: bool,
}

impl InputRecord {
    /// Whether a hold on its dataset or snapshot may exist.
    pub(super) fn may_hold(&self) -> bool {
        (self.dataset.is_some() || self.snapshot.is_some()) && !self.dropped
    }

    /// Returns the snapshot in which the source was found, unless the job starts without this input.
    pub(super) fn probed_snapshot(&self) -> Option<&InputSnapshot> {
        self.probed.as_ref()?.snapshot.as_ref().filter(|_| self.skipped.is_none())
    }
}

/// State of an output.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum OutputState {
    /// The attempt has not ended.
    Waiting,
    /// To be copied.
    Selected,
    /// Copied, verified, manifest and marker written.
    Committed,
    /// Not selected for the way the job ended.
    Skipped,
    /// The job left nothing at its path.
    Nothing,
    /// Could not be delivered, and is not parked.
    Dropped,
    /// Could not be delivered; its files are kept for a retry.
    Parked,
}

/// The state of one output.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct OutputRecord {
    /// The scratch directory that contains the output; empty if `path` is absolute.
    pub scratch: String,
    /// Path in the scratch, with substitutions expanded.
    pub path: String,
    /// The destination, with substitutions expanded.
    pub uri: String,
    /// The job endings after which it is exported.
    pub when: When,
    /// What to do if the destination already exists.
    pub conflict: Conflict,
    /// Whether a failed export parks the output instead of dropping it.
    pub required: bool,
    /// Name of the marker.
    pub marker: String,
    /// Globs of the files to include.
    #[serde(default)]
    pub include: Vec<String>,
    /// Globs of the files to exclude.
    #[serde(default)]
    pub exclude: Vec<String>,
    /// What the export left out, once it is committed.
    #[serde(default)]
    pub left_out: Vec<LeftOut>,
    /// Where an export with `conflict=version` has put it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version_uri: Option<String>,
    /// The result of probing the destination.
    pub probed: Option<Probed>,
    /// How far the export has come.
    pub state: OutputState,
    /// Files and bytes copied, once committed.
    pub committed: Option<(u64, u64)>,
    /// Hot-tier space that compression saved in the exported files, in bytes.
    #[serde(default)]
    pub saved_bytes: u64,
    /// What is wrong, if anything.
    pub problem: Option<Problem>,
    /// The interval at which it is also delivered while the job runs.
    #[serde(default)]
    pub every_ms: Option<Millis>,
    /// The destination that the job named, if its user has redirected it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub redirected_from: Option<String>,
    /// Set if this is no `out` line, but a copy that was taken while the job ran.
    #[serde(default)]
    pub copy: Option<CopyRecord>,
    /// Set for a `checkpoint` line and its copies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<CheckpointRecord>,
    /// For `evict=yes`: whether this attempt's eviction has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub evicted: Option<bool>,
}

/// A failed effect that is retried automatically.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Retry {
    /// The effect that failed.
    pub slot: Slot,
    /// Failures so far.
    pub tries: u32,
    /// Time of the first failure.
    pub since_ms: Millis,
    /// Time of the next try.
    pub at_ms: Millis,
    /// The latest error.
    pub problem: Problem,
}

/// The journaled staging state of one job.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Record {
    /// Identifies the job.
    pub key: JobKey,
    /// Incremented to invalidate the effects in flight.
    pub generation: u64,
    /// Incremented when the user retries or the job is staged again, which gives its tasks new ids.
    pub round: u32,
    /// The current attempt, counted from 0.
    pub attempt: u32,
    /// The attempt that follows this one, once Slurm has shown it.
    pub next_attempt: Option<u32>,
    /// The current stage.
    pub stage: Stage,
    /// When the stage was entered, in milliseconds.
    pub since_ms: Millis,
    /// Transitions, oldest first.
    pub history: Vec<(Millis, JobPhase)>,
    /// The job as Slurm last showed it.
    pub seen: SlurmJob,
    /// When the job was first found missing from Slurm's list.
    pub missing_since_ms: Option<Millis>,
    /// How the job waits for its inputs.
    #[serde(flatten)]
    pub stage_in: StageInRecord,
    /// Whether progress is reported in the admin comment.
    pub comments: bool,
    /// Scratch directories.
    pub scratch: Vec<ScratchDir>,
    /// What becomes of the outputs and the scratch.
    #[serde(flatten)]
    pub stage_out: StageOutRecord,
    /// Inputs.
    pub inputs: Vec<InputRecord>,
    /// Outputs.
    pub outputs: Vec<OutputRecord>,
    /// The jobs whose outputs it may need.
    #[serde(flatten)]
    pub upstream: UpstreamRecord,
    /// The job's share of the hot tier.
    #[serde(flatten)]
    pub space: SpaceRecord,
    /// The state of the job's view.
    #[serde(flatten)]
    pub view: ViewRecord,
    /// The job's hold in Slurm.
    #[serde(flatten)]
    pub hold: HoldRecord,
    /// The current attempt on its nodes.
    #[serde(flatten)]
    pub run: RunRecord,
    /// A problem that only the user can fix.
    pub blocked: Option<Problem>,
    /// Failed effects that are retried automatically.
    pub retries: Vec<Retry>,
    /// The admin comment that was set last, and when.
    pub comment: (String, Millis),
    /// `attach.json` as last written.
    pub attach: String,
    /// What the job's user has been told, and has decided.
    #[serde(default)]
    pub user: crate::core::UserRecord,
    /// The options that only shape the job's environment and its gate.
    #[serde(default)]
    pub options: JobOptions,
    /// What the user should know although the job goes on.
    #[serde(default)]
    pub warnings: Vec<Problem>,
}

impl Record {
    /// Returns the phase that users and the socket protocol see.
    #[must_use]
    pub fn phase(&self) -> JobPhase {
        if self.stage <= Stage::Staging {
            if self.blocked.is_some() {
                return JobPhase::WaitUser;
            }
            if self.retries.iter().any(|retry| retry.slot.stages_in()) {
                return JobPhase::WaitInfra;
            }
        }
        if self.stage == Stage::Outgoing && self.stage_out.parked_ms.is_some() {
            return JobPhase::Parked;
        }
        match self.stage {
            Stage::New => JobPhase::New,
            Stage::Resolving => JobPhase::Resolving,
            Stage::Admitted => JobPhase::Admitted,
            Stage::Staging => JobPhase::Staging,
            Stage::Ready => JobPhase::Ready,
            Stage::Bound => JobPhase::Bound,
            Stage::Running => JobPhase::Running,
            Stage::Flushing => JobPhase::Flushing,
            Stage::Sealed => JobPhase::Sealed,
            Stage::Outgoing => JobPhase::Outgoing,
            Stage::Done => JobPhase::Done,
            Stage::Closed => JobPhase::Closed,
            Stage::Cancelling => JobPhase::Cancelling,
        }
    }

    /// Returns the subdirectory of `.forebay/nodes` in which this attempt's nodes create their marks.
    #[must_use]
    pub fn marks(&self) -> String {
        if self.hold.again == 0 { self.attempt.to_string() } else { format!("{}.{}", self.attempt, self.hold.again) }
    }

    /// Whether nodes may attach this attempt.
    #[must_use]
    pub fn attachable(&self) -> bool {
        matches!(self.stage, Stage::Ready | Stage::Bound | Stage::Running) && self.next_attempt.is_none()
    }

    /// Whether the job may still be waiting for its inputs.
    #[must_use]
    pub fn before_ready(&self) -> bool {
        self.stage <= Stage::Staging
    }

    /// Whether the job may still have dataset holds or a view.
    #[must_use]
    pub fn active(&self) -> bool {
        self.stage != Stage::Closed
    }

    /// Whether the stager has released the job and no job list has shown that yet.
    pub(crate) fn release_is_unconfirmed(&self) -> bool {
        matches!(self.hold.release, Release::Unseen | Release::Doubted)
    }

    /// Returns the specification of the job's view.
    #[must_use]
    pub fn view_spec(&self) -> ViewSpec {
        let link = |input: &InputRecord| {
            let probed = input.probed.as_ref().filter(|_| !input.is_path())?;
            Some(match &probed.snapshot {
                Some(snapshot) => InputLink::to_snapshot(&input.name, &snapshot.name, &probed.prefix),
                None if input.cow => InputLink::to_clone(&input.name),
                None => InputLink::to_dataset(&input.name, input.dataset?, probed.file.as_deref()),
            })
        };
        ViewSpec {
            job: self.key.job,
            restart: self.attempt,
            submit_s: self.key.submit_s,
            uid: self.seen.uid,
            gid: self.seen.gid,
            scratch: self.scratch.clone(),
            inputs: self
                .inputs
                .iter()
                .filter(|input| input.skipped.is_none() && !input.is_added)
                .filter_map(link)
                .collect(),
        }
    }

    /// Returns the view's absolute path on a node that mounts the filesystem at `mount`.
    #[must_use]
    pub fn view_path(&self, mount: &str) -> String {
        format!("{}/job/{}", mount.trim_end_matches('/'), self.view_name())
    }

    /// When a phase was last entered.
    #[must_use]
    pub fn entered(&self, phase: JobPhase) -> Option<Millis> {
        self.history.iter().rev().find(|(_, entered)| *entered == phase).map(|(at, _)| *at)
    }
}
