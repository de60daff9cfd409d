//! The *stager* service: requests from `forebay job …` and automation to `forebay-stagerd`.
//!
//! Like the node service, it uses one JSON object per line over a Unix stream socket (default [`DEFAULT_SOCKET`], open
//! to every user). The daemon identifies the caller by the socket's peer credentials. Users can access only their own
//! jobs, and root can access all. Other hosts send the same lines over TCP, with munge credentials.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use forebay_types::{Owner, Space};
use forebay_wire::activity::JobIo;
use forebay_wire::meta::QuotaState;
use forebay_wire::report::StagerHealth;
use forebay_wire::tier::LeftOut;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::node::{FaultClass, PathBytes};

/// Version of this protocol.
pub const VERSION: u32 = 1;
/// Where `forebay-stagerd` listens unless `site.toml` says otherwise (`[socket] stagerd`).
pub const DEFAULT_SOCKET: &str = "/run/forebay/stagerd.sock";
/// Where `forebay-stagerd` keeps its journal unless `site.toml` says otherwise (`[store] journal`).
pub const DEFAULT_JOURNAL: &str = "/var/lib/forebay/stagerd";

/// The directory, beside the stager's journal, in which Slurm's job completion hook records how jobs ended.
///
/// The stager creates an empty file, named by the job id, for each job that it follows. Whenever an attempt of such a
/// job ends, the hook appends the line `job id|submit time|user id|state|nodes`.
pub fn endings_dir(journal: &Path) -> PathBuf {
    let mut name = journal.file_name().unwrap_or_default().to_owned();
    name.push("-endings");
    journal.with_file_name(name)
}

/// A request with its protocol version.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub struct StagerCall {
    /// [`VERSION`] of the caller.
    pub version: u32,
    pub request: StagerRequest,
}

/// A request to the stager.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum StagerRequest {
    /// Parse a job script and check its sources as the caller, without submitting anything.
    Check {
        /// The whole script.
        script: String,
    },
    /// One job, or all of the caller's.
    Status {
        /// Slurm's job id; `None` for all of the caller's jobs.
        job: Option<u32>,
    },
    /// Reply when the job has reached `until` or has failed, or when the timeout expires.
    Wait {
        /// Slurm's job id.
        job: u32,
        /// What to wait for.
        until: WaitFor,
        /// Longest wait, in milliseconds.
        timeout_ms: u64,
        /// Whether the id of an array stands for all its tasks. The reply is then about the task that fared worst.
        #[serde(default)]
        whole_array: bool,
    },
    /// Retry staging that is waiting for the user (`WAIT_USER`) or is parked.
    Retry {
        /// Slurm's job id.
        job: u32,
    },
    /// Stop staging for the job and release its references; deletes nothing that the job wrote.
    Cancel {
        /// Slurm's job id.
        job: u32,
    },
    /// The job's I/O report.
    Report {
        /// Slurm's job id.
        job: u32,
        /// Whether the caller accepts [`StagerReply::Io`]. Release 0.1.0 does not.
        #[serde(default)]
        io_only: bool,
    },
    /// Liveness and version.
    Ping,
    /// The tasks of a job array that the stager knows.
    Tasks {
        /// The array's job id.
        array: u32,
        /// Only the task with this index.
        task: Option<u32>,
    },
    /// Change what happens to a job's results.
    Amend {
        /// Slurm's job id.
        job: u32,
        /// The change.
        amendment: Amendment,
    },
    /// The cold tiers of the stager's filesystem.
    Tiers,
    /// The usage and quotas of the caller and the caller's groups.
    Quota,
    /// A request about datasets.
    Dataset(crate::dataset::DatasetRequest),
    /// A node asks whether it may be drained; root only.
    NodeFault(crate::node::FaultReport),
    /// Deliver files of a running job as they are now.
    Out(OutRequest),
    /// Whether Slurm's burst buffer plugin may end a job's stage-in or stage-out. Any user may ask.
    Gate {
        /// Slurm's job id.
        job: u32,
        /// The stage.
        until: WaitFor,
    },
    /// A request about workspaces.
    Workspace(crate::workspace::WorkspaceRequest),
    /// List the places for which the caller has given S3 keys.
    ListKeys,
    /// Set or remove the caller's S3 keys for a place.
    SetKeys {
        /// The place.
        url: String,
        /// [`UserKeys`](forebay_wire::access::UserKeys) as JSON; over the network, that within a munge credential which only
        /// root can decode. `None` removes them.
        keys: Option<forebay_wire::store::Secret>,
    },
    /// List the generations of a checkpoint.
    Generations {
        /// Its place.
        url: String,
    },
    /// A request about usage or purging.
    Purge(forebay_wire::purge::PurgeRequest),
    /// A request about the caller's keys of the S3 gateway.
    S3Keys(forebay_wire::access::OwnS3Keys),
    /// Serve a request as if a user had sent it; root only.
    As {
        /// The user's name, which must still have this id.
        user: String,
        uid: u32,
        request: Box<StagerRequest>,
    },
    /// Recall or evict the caller's own files. The reply comes at the end.
    Transfer(crate::user::Transfer),
    /// The cluster's health.
    Overview,
    /// The caller's recent I/O.
    Activity {
        /// Only what has changed within this many milliseconds.
        within_ms: u64,
    },
    /// Stage one more input. The reply is the refusal [`GOES_ON`] until it is staged.
    In(crate::user::InRequest),
    /// A job's `FOREBAY_*` variables.
    Variables {
        /// Slurm's job id.
        job: u32,
    },
}

impl StagerRequest {
    /// The part that must be encrypted on the network.
    pub fn secret_mut(&mut self) -> Option<&mut forebay_wire::store::Secret> {
        match self {
            Self::SetKeys { keys, .. } => keys.as_mut(),
            Self::S3Keys(forebay_wire::access::OwnS3Keys::Create { secret, .. }) => Some(secret),
            _ => None,
        }
    }
}

/// The arguments of `forebay job out`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct OutRequest {
    /// Slurm's job id.
    pub job: u32,
    /// What to copy: an absolute path in the job's view, or `scratch:path`.
    pub path: String,
    /// The destination. It may contain `%` substitutions.
    pub destination: String,
    /// Whether objects that others have written are replaced.
    pub overwrite: bool,
    /// Whether the reply waits for the delivery. Otherwise it comes as soon as the files may be changed again.
    pub wait: bool,
    /// Whether it asks for a generation of the `checkpoint` line with this path, or of the only one.
    #[serde(default)]
    pub is_checkpoint: bool,
    /// Identifies the request, so that its caller can repeat it. The reply then comes within seconds, and is the refusal
    /// [`GOES_ON`] until the copy is taken or delivered.
    #[serde(default)]
    pub token: String,
}

/// A user's decision about a job's results.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum Amendment {
    /// Deliver an output to another destination.
    Redirect {
        /// The output, by its path or its number from 1; `None` if only one is undelivered.
        output: Option<String>,
        /// The new destination. It may contain `%` substitutions.
        destination: String,
    },
    /// Give up the undelivered outputs and remove the scratch.
    Discard,
    /// Keep the scratch for at least this long from now.
    Keep {
        /// The duration, in seconds.
        seconds: u64,
    },
}

/// A cold tier, as users see it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, JsonSchema)]
pub struct TierStatus {
    /// Its id.
    pub id: u32,
    /// Its name.
    pub name: String,
    /// Its root.
    pub url: String,
}

/// The usage of a user or group.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct QuotaStatus {
    /// The user or group.
    pub owner: Owner,
    /// What it uses.
    pub used: Space,
    /// Its quota, if it has one.
    pub state: Option<QuotaState>,
    /// Whether the quota has reached every shard.
    pub in_force: bool,
}

/// What `forebay job wait` waits for.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum WaitFor {
    /// The job's inputs are ready.
    Ready,
    /// The job's outputs are committed (or parked).
    Out,
}

/// A reply of the stager.
#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum StagerReply {
    /// Reply to [`StagerRequest::Check`].
    Checked(CheckReport),
    /// Reply to [`StagerRequest::Status`].
    Jobs(Vec<JobStatus>),
    /// Reply to [`StagerRequest::Wait`], [`StagerRequest::Retry`] and [`StagerRequest::Cancel`]: the job's current
    /// status.
    Job(JobStatus),
    /// Reply to [`StagerRequest::Report`].
    Report(JobReport),
    /// Reply to [`StagerRequest::Ping`].
    Pong {
        /// Version of the daemon.
        version: String,
        /// Why it cannot read Slurm's job list, if that has lasted longer than a restart of the controller does.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        slurm_error: Option<String>,
        /// The rest of its report about itself. An older release has none.
        #[serde(default)]
        health: StagerHealth,
    },
    /// The request was refused.
    Refused(Refusal),
    /// Reply to [`StagerRequest::Tiers`].
    Tiers(Vec<TierStatus>),
    /// Reply to [`StagerRequest::Quota`].
    Quota(Vec<QuotaStatus>),
    /// Reply to [`StagerRequest::Dataset`].
    Dataset(crate::dataset::DatasetReply),
    /// Reply to [`StagerRequest::NodeFault`].
    Verdict(crate::node::Verdict),
    /// Reply to [`StagerRequest::Report`] for a job that has done I/O but has no staging record.
    Io(Box<JobIo>),
    /// Reply to [`StagerRequest::Out`].
    Output(OutputStatus),
    /// Reply to [`StagerRequest::Gate`].
    Gate {
        /// Whether the stage is over.
        is_open: bool,
    },
    /// Reply to [`StagerRequest::Workspace`].
    Workspaces(Vec<crate::workspace::WorkspaceStatus>),
    /// Reply to [`StagerRequest::ListKeys`] and [`StagerRequest::SetKeys`]: the URLs that now have the caller's keys.
    Keys(Vec<String>),
    /// The generations of a checkpoint, newest first.
    Generations(Vec<forebay_wire::tier::Generation>),
    /// Reply to [`StagerRequest::Purge`].
    Purge(Box<forebay_wire::purge::PurgeReply>),
    /// Reply to [`StagerRequest::S3Keys`].
    S3Keys {
        /// The name of their organization.
        organization: String,
        /// The new or deleted key, or all, without secrets.
        keys: Vec<forebay_wire::access::S3Key>,
    },
    /// Reply to [`StagerRequest::Transfer`].
    Transferred(crate::user::Transferred),
    /// Reply to [`StagerRequest::Overview`].
    Overview(crate::user::Overview),
    /// Reply to [`StagerRequest::Activity`].
    Activity(forebay_wire::activity::ActivityRows),
    /// Reply to [`StagerRequest::In`]: the input's path on compute nodes.
    Staged(String),
    /// Reply to [`StagerRequest::Variables`].
    Variables(BTreeMap<String, String>),
}

/// Why a request was refused; decides the exit code of `forebay job`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Refusal {
    /// Documented exit code: 2 usage, 3 source, 4 quota or size, 5 staging failed, 6 out failed, 7 waiting, 9 version.
    pub exit_code: u8,
    /// Stable code, as in `E-JOB-UNKNOWN`.
    pub code: String,
    /// What is wrong and what to do.
    pub text: String,
}

/// The result of checking a job script.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct CheckReport {
    /// Inputs found.
    pub inputs: Vec<InputStatus>,
    /// Outputs requested.
    pub outputs: Vec<OutputStatus>,
    /// Scratch space requested, in bytes.
    pub scratch_bytes: u64,
    /// What is wrong; empty means the job could be submitted.
    pub problems: Vec<Problem>,
    /// Likely mistakes that do not stop the job.
    #[serde(default)]
    pub warnings: Vec<Problem>,
    /// Free space in the hot tier, in bytes, if known.
    #[serde(default)]
    pub free_bytes: Option<u64>,
    /// Size of the hot tier, in bytes, if known.
    #[serde(default)]
    pub total_bytes: Option<u64>,
    /// Seconds that staging the inputs would take at the rate of recent jobs, if none of them is hot.
    #[serde(default)]
    pub estimated_wait_s: Option<u64>,
}

impl CheckReport {
    /// Returns the bytes of the inputs that have to be staged. Those in snapshots are read in place.
    pub fn staged_bytes(&self) -> u64 {
        let staged = self.inputs.iter().filter(|input| input.snapshot.is_none());
        staged.map(|input| input.bytes).fold(0, u64::saturating_add)
    }
}

/// A problem with a script or a job.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, JsonSchema)]
pub struct Problem {
    /// Stable code, as in `E-IN-404`.
    pub code: String,
    /// The cause.
    pub class: FaultClass,
    /// What is wrong, and with which object.
    pub text: String,
    /// What to do about it.
    pub remedy: String,
    /// Line of the script, from 1; 0 if the problem concerns no line.
    pub line: u32,
    /// Column, from 1; 0 if the problem concerns no column.
    pub column: u32,
}

/// The phases of a job's staging record, as shown in Slurm's admin comment.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug, JsonSchema)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum JobPhase {
    /// Seen, nothing done yet.
    New,
    /// Sources are being listed.
    Resolving,
    /// Waiting for free space.
    Admitted,
    /// Inputs are being recalled.
    Staging,
    /// Inputs are staged; the job may start.
    Ready,
    /// Slurm has given the job nodes.
    Bound,
    /// The job runs.
    Running,
    /// The job has ended; waiting for its nodes to flush their data.
    Flushing,
    /// The outputs are flushed and no longer change.
    Sealed,
    /// Outputs are being copied.
    Outgoing,
    /// All requested staging is complete.
    Done,
    /// References are released; the record stays for reports.
    Closed,
    /// Blocked by a problem that only the user can fix.
    WaitUser,
    /// Blocked by an infrastructure failure, which is being retried.
    WaitInfra,
    /// Outputs could not be delivered; their files are kept for a retry.
    Parked,
    /// References are being dropped.
    Cancelling,
}

/// A job as the stager sees it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, JsonSchema)]
pub struct JobStatus {
    /// Slurm's job id.
    pub job: u32,
    /// The job's name.
    pub name: String,
    /// The job's user id.
    pub uid: u32,
    /// Attempt, from 0.
    pub restart: u32,
    /// Its staging phase.
    pub phase: JobPhase,
    /// Slurm's own state, as in `PENDING`.
    pub slurm_state: String,
    /// One human-readable line: the progress, or why the job waits and what to do.
    pub comment: String,
    /// What is wrong, if anything.
    pub problem: Option<Problem>,
    /// Inputs.
    pub inputs: Vec<InputStatus>,
    /// Outputs.
    pub outputs: Vec<OutputStatus>,
    /// Path of the job's view; empty before there is one.
    pub view: String,
    /// Estimated seconds until inputs are ready, if known.
    pub eta_s: Option<u64>,
    /// For an array task: the array's job id.
    #[serde(default)]
    pub array_job: Option<u32>,
    /// For an array task: its index.
    #[serde(default)]
    pub array_task: Option<u32>,
    /// Seconds until the scratch is removed or parked outputs are given up, once that is decided.
    #[serde(default)]
    pub expires_in_s: Option<u64>,
    /// What the user should know although the job goes on, such as an input that may be out of date.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Problem>,
}

/// One input.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, JsonSchema)]
pub struct InputStatus {
    /// Its name in the view.
    pub name: String,
    /// Its source.
    pub uri: String,
    /// Files in its manifest.
    pub files: u64,
    /// Bytes in its manifest.
    pub bytes: u64,
    /// Files that are entirely in the hot tier.
    pub ready_files: u64,
    /// Bytes in the hot tier.
    pub ready_bytes: u64,
    /// What was left out.
    #[serde(default)]
    pub left_out: Vec<LeftOut>,
    /// The snapshot that it is in, for a `snapshot://` source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<InputSnapshot>,
    /// The id of the version that the job reads. A path has one only in a link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// Why the job goes without it, if it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<Problem>,
}

/// The snapshot that an input is in.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, JsonSchema)]
pub struct InputSnapshot {
    /// Its id, as `forebay fs snapshot list` shows it. Unlike a name, an id is never reused.
    pub id: u32,
    /// Its name.
    pub name: String,
    /// When it was taken, in seconds since 1970-01-01 UTC.
    pub time_s: i64,
    /// Bytes of the input that are read from a cold tier.
    pub cold_bytes: u64,
    /// Whether the input was too large to count in time, so that its files and bytes are lower bounds.
    pub partly_counted: bool,
}

/// One output.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, JsonSchema)]
pub struct OutputStatus {
    /// Path in the job's scratch.
    pub path: String,
    /// Its destination.
    pub uri: String,
    /// Files found when it was sealed.
    pub files: u64,
    /// Bytes found when it was sealed.
    pub bytes: u64,
    /// Files copied and verified.
    pub done_files: u64,
    /// Bytes copied and verified.
    pub done_bytes: u64,
    /// Whether manifest and marker are written.
    pub committed: bool,
    /// Why it is parked, if it is.
    pub problem: Option<Problem>,
    /// What was left out.
    #[serde(default)]
    pub left_out: Vec<LeftOut>,
    /// For a checkpoint: the generation that has its files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<u64>,
    /// With `conflict=version`: the place that has its files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version_uri: Option<String>,
}

impl OutputStatus {
    /// Where its files are, or will be.
    pub fn place(&self) -> &str {
        self.version_uri.as_ref().unwrap_or(&self.uri)
    }
}

/// The job's I/O report.
#[derive(Clone, PartialEq, Serialize, Deserialize, Debug, JsonSchema)]
pub struct JobReport {
    /// The job's current status.
    pub status: JobStatus,
    /// Nodes it ran on.
    pub nodes: Vec<String>,
    /// Seconds from when the stager saw the job to when its inputs were ready.
    pub stage_in_s: f64,
    /// Seconds from ready to running.
    pub queue_s: f64,
    /// Seconds running.
    pub run_s: f64,
    /// Seconds from the end of the job to every node flushed.
    pub flush_s: f64,
    /// Seconds of stage-out.
    pub stage_out_s: f64,
    /// Bytes recalled for this job from a cold tier (the rest was already hot).
    pub recalled_bytes: u64,
    /// Bytes that compression saved: in the copied outputs, or in all of the job's data once that has been removed.
    pub saved_bytes: u64,
    /// The paths that the job's data took.
    #[serde(default)]
    pub paths: JobPaths,
    /// The job's own I/O; `None` if the hosts have no record of it.
    #[serde(default)]
    pub io: Option<Box<JobIo>>,
    /// The report as text.
    pub text: String,
}

/// The traffic of a job's nodes while the job was attached, summed over nodes and attempts.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default, JsonSchema)]
pub struct JobPaths {
    /// Bytes by path.
    #[serde(flatten)]
    pub bytes: PathBytes,
    /// Why a path was not in use on some node, by the path's name.
    #[serde(default)]
    pub unused: BTreeMap<String, String>,
}

/// The code of a refusal which only says that the work goes on.
pub const GOES_ON: &str = "E-JOB-ACTIVE";
