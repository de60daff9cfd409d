//! Effects that the core asks the daemon to perform, and their replies.

use std::collections::BTreeMap;

use forebay_control::node::PathReport;
use forebay_control::stager::{InputSnapshot, Problem};
use forebay_control::view::ControlFile;
use forebay_types::{FsId, InodeId, TaskId, TierId, Uuid};
use forebay_wire::tier::{Generation, LeftOut, Progress};
use serde::{Deserialize, Serialize};

use crate::core::datasets::{DatasetEffect, Readers};
use crate::core::delivery::{Export, OutputFiles, Rest, Restore};
use crate::core::ids::JobKey;
use crate::core::options::WorkspaceRecord;
use crate::core::record::Record;
use crate::core::slurm::slurm_job::SlurmJob;
use crate::core::user::notice::{Channel, Notice};
use crate::fs::{CLONED_INPUTS, DATASETS_FROM_INPUT, SNAPSHOTS_FROM_INPUT};

/// Identifies one effect of one job. A job has at most one effect in flight per slot.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct EffectId {
    /// The job.
    pub key: JobKey,
    /// The record's generation when the effect was requested. Replies for older generations are ignored.
    pub generation: u64,
    /// The kind of effect.
    pub slot: Slot,
}

/// The kinds of effect; a job can have one of each in flight. The numbers are indices of inputs or outputs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub enum Slot {
    /// Fetch the script.
    Script,
    /// Give array tasks their own Slurm entries.
    Split,
    /// Probe a source.
    Probe(u32),
    /// Probe a destination.
    ProbeOut(u32),
    /// Create a dataset's directory and hold it, or hold the input's snapshot.
    Dataset(u32),
    /// Create the job's view.
    View,
    /// The import of an input's dataset. The dataset runs the task; the job only counts its failures.
    Import(u32),
    /// The recall of an input's dataset, likewise.
    Recall(u32),
    /// Write a control file.
    Control(ControlFile),
    /// Release the job in Slurm.
    Release,
    /// Hold the job in Slurm.
    Hold,
    /// Cancel the job in Slurm.
    CancelJob,
    /// Requeue the job in Slurm, or begin its grace time.
    Requeue,
    /// Set the admin comment.
    Comment,
    /// Read which nodes are attached.
    Nodes,
    /// Export an output.
    Export(u32),
    /// Drop the hold on a dataset or a snapshot.
    DropHold(u32),
    /// Remove view and scratch.
    Remove,
    /// Rename the view, to free the job's id for a newer job.
    Aside,
    /// Tell the user about a problem.
    Notice(Channel),
    /// Find a workspace.
    Workspace(u32),
    /// Make the writable clone of an input.
    CloneInput(u32),
    /// Clone the files of a copy.
    Clone(u32),
    /// Remove that clone.
    RemoveClone(u32),
    /// Move a finished job's scratch to a cold tier.
    Evict,
    /// Remove the note of a hold or a release from the job's own comment.
    UserComment,
    /// Wait until the cluster's journal has a copy's confirmation.
    Confirm(u32),
    /// Put a checkpoint's generation into the scratch.
    Restore(u32),
    /// Free the hot copy of a delivered path.
    EvictOutput(u32),
}

impl Slot {
    /// Returns the index of the output that the effect works on.
    #[must_use]
    pub fn output(self) -> Option<u32> {
        if let Self::Export(index)
        | Self::Clone(index)
        | Self::RemoveClone(index)
        | Self::Confirm(index)
        | Self::Restore(index) = self
        {
            Some(index)
        } else {
            None
        }
    }

    /// Whether the effect needs the view to stay where it is.
    #[must_use]
    pub fn uses_view(self) -> bool {
        self.output().is_some()
            || matches!(self, Self::View | Self::Control(_) | Self::Nodes | Self::CloneInput(_) | Self::Evict)
    }

    /// Whether the effect must wait until the cluster has the journal's records. The others change nothing that a
    /// stager with an older journal would have to know of.
    #[must_use]
    pub fn needs_journal(self) -> bool {
        (self.uses_view() && self != Self::Nodes)
            || matches!(self, Self::Dataset(_) | Self::DropHold(_) | Self::Release | Self::Remove | Self::Aside)
    }

    /// Whether the effect counts against the limit on concurrent transfers.
    #[must_use]
    pub fn is_transfer(self) -> bool {
        matches!(self, Self::Export(_))
    }

    /// Whether the effect must complete before the job may start.
    #[must_use]
    pub fn stages_in(self) -> bool {
        matches!(
            self,
            Self::Probe(_)
                | Self::ProbeOut(_)
                | Self::Dataset(_)
                | Self::View
                | Self::Workspace(_)
                | Self::Restore(_)
                | Self::CloneInput(_)
                | Self::Import(_)
                | Self::Recall(_)
                | Self::Control(ControlFile::Attach)
        )
    }

    /// Whether the effect changes the job in Slurm.
    #[must_use]
    pub fn is_for_slurm(self) -> bool {
        matches!(self, Self::Release | Self::Hold | Self::CancelJob | Self::Requeue | Self::Comment | Self::UserComment)
    }

    /// Whether the effect is a task on a storage host, which the stager polls until it ends.
    #[must_use]
    pub fn is_task(self) -> bool {
        matches!(self, Self::Export(_) | Self::Remove | Self::Evict | Self::EvictOutput(_) | Self::Restore(_))
    }
}

/// A scratch directory of a view.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ScratchDir {
    /// The directory's name in the view.
    pub name: String,
    /// The requested capacity in bytes; `None` for no quota.
    pub capacity_bytes: Option<u64>,
}

/// A symlink from a view to a dataset or into a snapshot.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct InputLink {
    /// Name below `in/`.
    pub name: String,
    /// Where it points, relative to `in/`.
    pub target: String,
    /// The dataset, by which the input also gets a path that is the same in all jobs.
    pub version: Option<Uuid>,
}

impl InputLink {
    /// Returns a link to a dataset, or to `file` in it if the source is a single file.
    #[must_use]
    pub fn to_dataset(name: &str, dataset: Uuid, file: Option<&str>) -> Self {
        let below = file.map(|file| format!("/{file}")).unwrap_or_default();
        Self { name: name.into(), target: format!("{DATASETS_FROM_INPUT}/{dataset}{below}"), version: Some(dataset) }
    }

    /// Returns a link to an input's writable clone.
    #[must_use]
    pub fn to_clone(name: &str) -> Self {
        Self { name: name.into(), target: format!("../{CLONED_INPUTS}/{name}"), version: None }
    }

    /// Returns a link to a path in a snapshot.
    #[must_use]
    pub fn to_snapshot(name: &str, snapshot: &str, path: &str) -> Self {
        let target = format!("{SNAPSHOTS_FROM_INPUT}/{snapshot}/{path}");
        Self { name: name.into(), target: target.trim_end_matches('/').into(), version: None }
    }
}

/// The directory tree a job sees, `/job/<job>` of the filesystem.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ViewSpec {
    /// Slurm's job id.
    pub job: u32,
    /// The attempt that needs the view. An existing view of an earlier attempt is kept with all its contents.
    pub restart: u32,
    /// The submit time in the job's key, which tells its view from that of another job with the same id.
    pub submit_s: u64,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Scratch directories, with the lifetime class `Job`.
    pub scratch: Vec<ScratchDir>,
    /// Symlinks below `in/`.
    pub inputs: Vec<InputLink>,
}

/// The work of a task, as far as the core knows it. The performer turns it into a full task specification.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Work {
    /// Copy an output to a cold tier.
    Export(Box<Export>),
    /// Put a checkpoint's generation into the scratch.
    Restore(Box<Restore>),
    /// Replies [`Answer::NothingThere`] if `$FOREBAY_OUT` contains no file, and fails otherwise.
    CheckDropBox {
        /// The absolute path of `$FOREBAY_OUT`, for the error message.
        shown: String,
    },
    /// Remove the view and everything below it.
    RemoveView,
    /// Remove the clone with this number.
    RemoveClone(u32),
    /// Move the view's data to a cold tier.
    Evict,
    /// Move the user's files at a path to the tier of `uri`.
    EvictOutput { path: String, uri: String },
}

/// What is cloned.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CloneSource {
    /// A dataset, to be a writable input.
    Input {
        /// The input's name.
        name: String,
        /// The dataset.
        dataset: Uuid,
    },
    /// Files of the view, to be exported.
    Output {
        /// The clone's number.
        serial: u32,
        /// What is cloned.
        files: Box<OutputFiles>,
        /// For a checkpoint: when its directory is at rest.
        rest: Option<Rest>,
        /// The directory with the marks of the attempt's nodes.
        marks: String,
    },
}

/// A request from the core to the daemon. A step's journal effects come first and must be durable before its other
/// effects run. An effect with an [`EffectId`] may run more than once, but never after its reply.
#[derive(Clone, PartialEq, Debug)]
pub enum Effect {
    /// Write this record to the journal.
    Journal(Box<Record>),
    /// Delete this record from the journal.
    Forget(JobKey),
    /// Perform an action and reply with [`crate::core::Input::Done`] or [`crate::core::Input::Failed`].
    Perform {
        /// The id to reply with.
        id: EffectId,
        /// What to do.
        action: Box<Action>,
    },
    /// Stop the task that is in flight in a slot. The task's effect still gets its reply.
    CancelTask(EffectId),
    /// An effect that belongs to a dataset and not to a job.
    Dataset(DatasetEffect),
}

/// An operation that the daemon performs for a job.
#[derive(Clone, PartialEq, Debug)]
pub enum Action {
    /// Fetch the job's script.
    FetchScript(SlurmJob),
    /// Give these array tasks their own Slurm entries.
    SplitArray {
        /// The array's job id.
        job: u32,
        /// Task indices.
        tasks: Vec<u32>,
        /// The array's admin comment, which the tasks keep.
        comment: String,
    },
    /// Find the tier of a URI and probe it as the job's user.
    Probe {
        /// The URI, with substitutions expanded.
        uri: String,
        /// User.
        uid: u32,
        /// Group.
        gid: u32,
        /// True for a destination, false for a source.
        write: bool,
        /// `gen-newest` stands for a generation before this one.
        damaged: Option<u64>,
        /// Globs of the files to include.
        include: Vec<String>,
        /// Globs of the files to exclude.
        exclude: Vec<String>,
    },
    /// Create the dataset's directory, owned by the user, and hold it for the job.
    Dataset {
        /// The dataset.
        dataset: Uuid,
        /// User.
        uid: u32,
        /// Group.
        gid: u32,
        /// The job that holds the dataset.
        job: u32,
    },
    /// Nothing: the dataset at this inode holds it for all its jobs. The reply is that of [`Self::Dataset`].
    UseInPlace(InodeId),
    /// Begin or end a job's hold on a snapshot.
    HoldSnapshot {
        /// The snapshot.
        snapshot: FsId,
        /// The input's source, for the error message.
        uri: String,
        /// The job.
        job: u32,
        /// Whether the hold begins.
        held: bool,
    },
    /// Find a workspace, and check that the user may use it.
    FindWorkspace {
        /// The workspace.
        workspace: WorkspaceRecord,
        /// User.
        uid: u32,
        /// Group.
        gid: u32,
    },
    /// Clone files within a view, with the user's permissions.
    Clone {
        /// Name of the job's view below `/job`.
        view: String,
        /// User.
        uid: u32,
        /// Group.
        gid: u32,
        /// What to clone.
        source: CloneSource,
    },
    /// `scontrol update comment=`.
    UserComment {
        /// The job.
        job: JobRef,
        /// The comment.
        text: String,
    },
    /// Create the view.
    CreateView(ViewSpec),
    /// Move the view `/job/<job>` to `/job/<to>`.
    MoveView {
        /// The job.
        job: u32,
        /// The view's new name.
        to: String,
    },
    /// Start or join a task and poll it until it ends, reporting progress.
    Run {
        /// The task's id.
        task: TaskId,
        /// Name of the job's view below `/job`.
        view: String,
        /// User.
        uid: u32,
        /// Group.
        gid: u32,
        /// What to do.
        work: Work,
    },
    /// Write a control file.
    Control {
        /// The job.
        job: u32,
        /// The file to write.
        file: ControlFile,
        /// Its content.
        json: String,
    },
    /// `scontrol release`.
    Release(JobRef),
    /// `scontrol uhold`.
    Hold(JobRef),
    /// `scontrol uhold`, whatever kind of hold the job has.
    ReclaimHold(JobRef),
    /// `scancel`.
    CancelJob(JobRef),
    /// Requeue a running job.
    Requeue(JobRef),
    /// Signal a running job that its grace time begins.
    Warn(JobRef),
    /// `scontrol update admincomment=`.
    Comment {
        /// The job.
        job: JobRef,
        /// The complete comment, including the parts that others wrote.
        text: String,
    },
    /// Send a notice to the job's user.
    Notify(Notice),
    /// Read which nodes have attached and detached the attempt.
    ReadNodes {
        /// The job.
        job: u32,
        /// The attempt.
        restart: u32,
    },
    /// Drop the job's hold on a dataset.
    DropHold {
        /// The dataset.
        dataset: Uuid,
        /// The job.
        job: u32,
    },
    /// Nothing. The reply shows that the cluster has the journal.
    AwaitJournal,
}

/// A job's name in Slurm commands. Array tasks need `ARRAY_TASK`, because the plain id of an array's last task means
/// the whole array.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JobRef(pub String);

impl JobRef {
    /// Returns the name by which Slurm commands address `job`.
    #[must_use]
    pub fn of(job: &SlurmJob) -> Self {
        match (job.array_job, job.array_task) {
            (Some(array), Some(task)) => Self(format!("{array}_{task}")),
            _ => Self(job.job.to_string()),
        }
    }
}

/// A node that attached an attempt, and whether it has detached.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NodeMark {
    /// The node's name.
    pub node: String,
    /// Whether the node has detached this attempt.
    pub detached: bool,
}

/// The reply to a successful effect.
#[derive(Clone, PartialEq, Debug)]
pub enum Answer {
    /// Success, with no further result.
    Done,
    /// Reply to [`Action::FetchScript`]; `None` if the job has no script.
    Script(Option<String>),
    /// Reply to [`Action::Notify`]: the topic that was delivered.
    Notified(String),
    /// Reply to [`Action::FindWorkspace`]: its path, and its probe unless it cannot be held.
    Workspace(String, Option<Probed>),
    /// Reply to [`Action::Probe`].
    Probed(Probed),
    /// Reply to [`Action::Dataset`]: the dataset's directory. A new hold on a snapshot gets the snapshot's root.
    Dataset(InodeId),
    /// Reply to [`Action::Run`]: the task finished.
    Finished(Progress),
    /// Reply to [`Action::Run`]: the export finished, left this out, and with `conflict=version` chose this URL.
    Delivered(Progress, Vec<LeftOut>, Option<String>),
    /// Reply to [`Action::Run`]: there is nothing to export.
    NothingThere,
    /// Reply to [`Action::ReadNodes`]: the attempt's marks, and the sum of the path reports in each marks directory.
    Nodes(Vec<NodeMark>, BTreeMap<String, PathReport>),
    /// Reply to [`Action::Clone`] of an output: those sums, read after the clone.
    Cloned(BTreeMap<String, PathReport>),
    /// Reply to [`Action::Run`]: the generation that was saved or restored, if any, and what its user should know.
    Generation(Option<Generation>, Vec<Problem>),
    /// Reply to a restore that leaves other saves than a generation of its place: the newest generation's number, or 0.
    OtherSaves(u64, Vec<Problem>),
}

/// The result of probing a source or destination.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Probed {
    /// Its tier; 0 for a source in a snapshot.
    pub tier: TierId,
    /// Key prefix below the tier's root.
    pub prefix: String,
    /// If the source is a single object: the file name it is imported under.
    pub file: Option<String>,
    /// Number of objects.
    pub files: u64,
    /// Total size of the objects.
    pub bytes: u64,
    /// The source's version: it changes when the content changes, as far as a probe can detect.
    pub pin: String,
    /// What staging it leaves out.
    #[serde(default)]
    pub left_out: Vec<LeftOut>,
    /// The snapshot that the source is in. `prefix` is then the path below its root.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<InputSnapshot>,
    /// Of the damaged generations that `gen-newest` has skipped.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Problem>,
    /// The inode of a source that is a path. `prefix` is then that path without symlinks, and no files are counted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_place: Option<InodeId>,
    /// For a link's source: whose rights it was listed with.
    #[serde(default, skip_serializing_if = "Readers::is_owner")]
    pub readers: Readers,
}

impl Probed {
    /// Returns the result for a version at a prefix, without any counts.
    #[must_use]
    pub fn new(tier: TierId, prefix: String, pin: String) -> Self {
        let (file, files, bytes, left_out, snapshot, warnings, in_place, readers) = Default::default();
        Self { tier, prefix, file, files, bytes, pin, left_out, snapshot, warnings, in_place, readers }
    }

    /// Returns the result for a path on the nodes that has no symlinks.
    #[must_use]
    pub fn of_path(path: String, inode: InodeId) -> Self {
        Self { in_place: Some(inode), ..Self::new(TierId(0), path, inode.0.to_string()) }
    }

    /// Returns the arguments of [`Self::of_path`].
    #[must_use]
    pub fn place(&self) -> Option<(&str, InodeId)> {
        Some((&self.prefix, self.in_place?))
    }
}

/// Why an effect failed. Its fault class decides whether it is retried or left to the user.
pub type Failure = Problem;
