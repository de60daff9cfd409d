//! The *tier* service: requests from clients, the command line and the stager to a host's movers.
//!
//! The requester chooses a task's id, and starting the same id again joins the running task. If the host dies, starting
//! the task on any host resumes it, because every task skips work that is already done. A host remembers finished tasks
//! for a while, so that callers can fetch their results.

mod job;
mod previous;
mod source;
mod warm;

use bytes::Bytes;
use forebay_types::{ByteRange, FsId, InodeId, ObjectRef, TaskId, TierId, Uuid};
use serde::{Deserialize, Serialize};

pub use self::job::{Generation, JobTask};
pub use self::source::{LeftOut, LeftOutReason, LinkScope, Staging};
pub use self::warm::{DataMove, DataMoved, STRIPES_PER_MOVE, WarmStep};

/// A request to a host's movers.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum TierRequest {
    /// Start a task, or join it.
    Start {
        task: TaskId,
        /// What to do.
        spec: Box<TaskSpec>,
    },
    /// Get a task's progress.
    Poll {
        task: TaskId,
        /// Reply when `version` has changed or after this many milliseconds, whichever is first.
        wait_ms: u32,
        /// Version of the progress the caller has; 0 for none.
        version: u64,
    },
    /// Stop a task. Completed work is not undone.
    Cancel { task: TaskId },
    /// Check a source as a user, without importing it. Returns its file and byte counts, or an error.
    Probe {
        tier: TierId,
        /// Key prefix below the tier's root.
        prefix: String,
        /// The user to act as, or `None` for the operator. Only tiers with file owners (`file`) check it.
        as_user: Option<TierUser>,
        /// Whether to check write access instead of read access.
        write: bool,
    },
    /// Refuse tasks that could make files depend on a tier, so that its use can be checked before it is detached.
    /// Returns [`TierReply::Fenced`].
    Fence {
        fs: FsId,
        tier: TierId,
        /// Identifies the fence; the same token renews it.
        token: Uuid,
        /// How long the fence lasts from now; 0 lifts it.
        hold_ms: u32,
    },
    /// Like [`Self::Probe`], but a source is filtered as an import would filter it, and a
    /// destination is tried with a write that leaves nothing behind. Returns [`TierReply::Surveyed`].
    Survey {
        tier: TierId,
        /// Key prefix below the tier's root.
        prefix: String,
        /// The user to act as.
        as_user: TierUser,
        /// Whether the prefix is a destination.
        write: bool,
        /// Count only names that match one of these globs; empty matches all.
        include: Vec<String>,
        /// Skip names that match one of these globs.
        exclude: Vec<String>,
        /// Where a source's symlinks may be followed to.
        links: LinkScope,
    },
    /// Run a part of another host's task. Returns [`TierReply::Share`].
    Share {
        /// The share's id, which is different for each attempt.
        share: TaskId,
        /// What to do with it.
        step: ShareStep,
    },
    /// Get what a finished import or export has left out. Returns [`TierReply::LeftOut`].
    LeftOut { task: TaskId },
    /// Try the settings of a store, or switch to new ones. Returns [`TierReply::Tried`].
    Store(Box<crate::store::StoreRequest>),
    /// Read cold data without recalling it, for a snapshot. Returns [`TierReply::Data`].
    ReadCold {
        /// The object, and where in it the data begins.
        object: ObjectRef,
        /// How many bytes, at most [`forebay_types::limits::COLD_READ_BYTES`].
        len: u32,
    },
    /// Write the object that identifies a tier. Returns an empty [`TierReply::Tried`].
    Identity {
        tier: TierId,
        /// When to write it.
        step: IdentityStep,
    },
    /// [`Self::ReadCold`] that is compared with the file's hashes. For a credential, the host reads the object only if
    /// the file has those bytes at that place.
    ReadColdOf {
        /// The filesystem or the snapshot.
        fs: FsId,
        ino: InodeId,
        /// The offset of the data in the file.
        offset: u64,
        /// The object, and where in it the data begins.
        object: ObjectRef,
        /// How many bytes, at most [`forebay_types::limits::COLD_READ_BYTES`].
        len: u32,
    },
    /// List the generations of a checkpoint. It is polled like a probe.
    Generations {
        tier: TierId,
        /// The checkpoint's prefix.
        prefix: String,
        /// The user whose access applies.
        as_user: TierUser,
    },
    /// Look for the marker that another host has just written beside a tier's identity. Returns an empty
    /// [`TierReply::Tried`], or [`TierError::Missing`] if this host sees the identity without it.
    FindMarker {
        tier: TierId,
        /// The marker's random name.
        marker: TaskId,
    },
    /// Move data of a shard that this host leads to the other class of drives. Returns [`TierReply::DataMoved`].
    MoveData(Box<DataMove>),
    /// Get the place that a finished export has chosen. Returns [`TierReply::Destination`].
    Destination { task: TaskId },
    /// Look for an export on this host that one with this claim must wait for. Returns [`TierReply::ExportFound`].
    FindExport(ExportClaim),
}

/// What a running export reserves.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ExportClaim {
    /// The URL of the file or directory that it writes.
    pub url: String,
    /// Whether it replaces the objects of other exports.
    pub overwrites: bool,
    /// Whether it delivers a job's output. The stager puts those in order itself.
    pub is_job_output: bool,
}

/// When to write the object that identifies a tier.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum IdentityStep {
    /// Write it, unless the place has none of the data that files have in the tier.
    Write,
    /// Write it in any case.
    Adopt,
}

/// A version of an imported object that a file needs.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub struct ImportInUse {
    /// The digest of its tier and key.
    pub digest: u64,
    /// The ETag that the file is pinned to.
    pub etag: String,
    /// The object's size.
    pub size_bytes: u64,
}

/// A request about a share: some files of a large task. A share that gets no request for a few seconds stops.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum ShareStep {
    /// Start the share unless it is known, then act like [`Self::Poll`].
    Start(Box<ShareSpec>),
    /// Reply when the share has ended, or after a fraction of a second.
    Poll,
    /// Stop the share, and reply when it has stopped.
    Stop,
}

/// What a share does.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ShareSpec {
    pub fs: FsId,
    /// The kind of task.
    pub kind: ShareKind,
    /// The tier whose fence refuses the share, if any.
    pub tier: Option<TierId>,
    /// The task's settings and the share's files, as JSON. Only movers read it.
    pub work: String,
}

/// The kind of task that a share belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum ShareKind {
    /// Create files for objects.
    Import,
    /// Copy cold data to the hot tier.
    Recall,
    /// Copy files to objects.
    Export,
    /// Copy ranges of one file to parts of a multipart upload.
    ExportParts,
}

/// The user on whose behalf a mover reads or writes a cold tier.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct TierUser {
    /// User id.
    pub uid: u32,
    /// Group id.
    pub gid: u32,
    /// Supplementary groups.
    pub groups: Vec<u32>,
}

impl TierUser {
    /// The uid that stands for every user of its group, and as the gid for every group. It may read only what all of them may.
    pub const ANYONE: u32 = u32::MAX - 1;
}

/// What a task does.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum TaskSpec {
    /// Create a file below a directory for every object below a prefix. Copies no data.
    Import {
        fs: FsId,
        /// The directory.
        into: InodeId,
        tier: TierId,
        /// Key prefix below the tier's root. If it is the key of an object rather than a directory, that one file is
        /// imported.
        prefix: String,
        /// Owner of the created files and directories.
        uid: u32,
        /// Group of the created files and directories.
        gid: u32,
        /// Permission bits of files whose own are unknown. With execute added where it has read, it is the mode of such
        /// directories, and the limit for all known modes.
        mode: u16,
        /// Whether the created files are [immutable](forebay_types::Attr::sealed).
        sealed: bool,
        /// The user to read the source as, or `None` for the operator.
        as_user: Option<TierUser>,
        /// Import only names that match one of these globs; empty matches all.
        include: Vec<String>,
        /// Skip names that match one of these globs.
        exclude: Vec<String>,
    },
    /// Copy cold and warm data to the hot tier.
    Recall {
        fs: FsId,
        /// A file or a directory (everything below it).
        root: InodeId,
        /// The range of a file; `None` for the whole file.
        range: Option<ByteRange>,
    },
    /// Make sure that data is in a cold tier, then free the hot copy.
    Evict {
        fs: FsId,
        /// A file or a directory.
        root: InodeId,
        /// The range of a file; `None` for the whole file.
        range: Option<ByteRange>,
        /// The tier that receives data without a cold copy.
        tier: TierId,
    },
    /// Copy files to a cold tier as plain objects, verify them, then write the manifest and last the marker.
    Export {
        fs: FsId,
        /// A file or a directory.
        root: InodeId,
        tier: TierId,
        /// Key prefix below the tier's root.
        prefix: String,
        /// The user to act as, or `None` for the operator.
        as_user: Option<TierUser>,
        /// What to do if a key already exists.
        conflict: Conflict,
        /// Key of the manifest below the prefix, empty for none. Written after every object is verified.
        manifest: String,
        /// Key of the marker below the prefix, empty for none. Written last.
        marker: String,
        /// Text to store in the manifest, such as the job and attempt.
        label: String,
    },
    /// Remove everything below a directory, and the directory.
    Remove { fs: FsId, parent: InodeId, name: String },
    /// Export an output of a job.
    Deliver(Box<Delivery>),
    /// Import a source for a user, following its symlinks.
    Stage(Box<Staging>),
    /// Make one pass of a tiering policy: evict the files that have been unused for too long, then the coldest ones.
    ApplyPolicy {
        /// The filesystem, whose root directory has the policy.
        fs: FsId,
        /// Space to free on the drives, before parity, whatever the age of the data.
        free_bytes: u64,
    },
    /// Delete the evicted objects that no file references. `files` and `bytes` count the objects found, and
    /// `done_files` and `done_bytes` those deleted.
    Collect {
        fs: FsId,
        /// Count the objects without deleting them.
        dry_run: bool,
        /// Also delete objects that release 0.1.0 wrote, whose keys do not name their cluster.
        legacy: bool,
    },
    /// Write a snapshot's data and metadata to a tier.
    Upload { fs: FsId, snapshot: FsId, tier: TierId },
    /// Create the files of an upload in a new filesystem. Copies no data.
    Download {
        fs: FsId,
        tier: TierId,
        /// Key of the upload's manifest below the tier's root.
        manifest: String,
    },
    /// Delete a filesystem's own records from a tier that it no longer needs: the tier's identity, and the claim of a
    /// download.
    ReleaseTier { fs: FsId, tier: TierId },
    /// Deliver a running job's files, or work on a checkpoint.
    Job(Box<JobTask>),
    /// Copy the live data of the evicted objects that are less than half in use into new ones. The progress counts the
    /// old objects and their live bytes. The next collection deletes them.
    CompactEvicted {
        fs: FsId,
        /// Only count.
        dry_run: bool,
    },
    /// Move data to the warm drives, or evict it from there.
    Warm {
        fs: FsId,
        /// What to do.
        step: WarmStep,
    },
    /// [`Self::Recall`] or [`Self::Evict`] for those files that a user owns and can reach.
    Own {
        fs: FsId,
        root: InodeId,
        range: Option<ByteRange>,
        user: TierUser,
        /// The tier of an eviction; `None` for a recall.
        evict_to: Option<TierId>,
    },
}

/// An export of a path in a job's view. Symbolic links are followed inside the view, with the user's permissions.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Delivery {
    pub fs: FsId,
    /// The view's directory.
    pub view: InodeId,
    /// Absolute path at which the job saw the view; absolute links into the view begin with it. If it is empty, the
    /// file or directory `view` itself is exported, and no link is followed.
    pub view_path: String,
    /// Path of the output below the view.
    pub path: String,
    pub tier: TierId,
    /// Key prefix below the tier's root. A single file is put below a prefix that is empty or ends in `/`, and becomes
    /// the object of that name otherwise.
    pub prefix: String,
    /// The job's user.
    pub as_user: TierUser,
    /// What to do if a key already exists.
    pub conflict: Conflict,
    /// Name of the manifest.
    pub manifest: String,
    /// Name of the marker.
    pub marker: String,
    /// Text to store in the manifest, such as the job and attempt.
    pub label: String,
    /// Distinguishes deliveries with the same label: the outputs of a job, and jobs whose id Slurm has reused.
    pub id: String,
    /// Added to the name of a manifest, marker or version that another delivery has taken, as in `job-7`.
    pub tag: String,
    /// Export only names that match one of these globs; empty matches all.
    pub include: Vec<String>,
    /// Skip names that match one of these globs.
    pub exclude: Vec<String>,
}

impl Delivery {
    /// The [`Self::tag`] of `forebay fs export`. Its task runs only while it is polled, and so ends with the command.
    pub const COMMAND_TAG: &str = "export";
}

/// The bytes of one file that are only in one cold tier.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ColdFile {
    pub ino: InodeId,
    pub tier: TierId,
    /// How many bytes.
    pub bytes: u64,
    /// Key of the first object that holds some of them.
    pub key: String,
}

/// What an export does if a key already exists.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Conflict {
    /// Stop with an error naming the key, unless the object is the one this export wrote.
    Fail,
    /// Replace it.
    Overwrite,
    /// Write to a prefix that no other export has used.
    Version,
}

/// A reply of a host's movers.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum TierReply {
    /// A task's progress.
    Progress(Progress),
    /// Reply to [`TierRequest::Probe`].
    Probed {
        /// Objects below the prefix.
        files: u64,
        bytes: u64,
        /// For a prefix that is one object: its last component, which an import gives the file as its name.
        file: Option<String>,
        /// Digest of keys, sizes and entity tags, which changes when the content does.
        pin: Uuid,
    },
    /// Refused.
    Error(TierError),
    /// Reply to [`TierRequest::Fence`].
    Fenced {
        /// Tasks that the fence would refuse and that were running before it.
        running: u32,
        /// Whether the fence has been in place without a gap since the previous request with this token.
        renewed: bool,
    },
    /// Reply to [`TierRequest::Survey`].
    Surveyed {
        /// Objects that the patterns select.
        files: u64,
        bytes: u64,
        /// The patterns that match no object.
        unmatched: Vec<String>,
        /// As in [`Self::Probed`].
        file: Option<String>,
        /// Digest of everything that is selected.
        pin: Uuid,
        /// What an import would leave out.
        left_out: Vec<LeftOut>,
    },
    /// Reply to [`TierRequest::Share`].
    Share {
        /// The share's progress.
        progress: Progress,
        /// Once the share has ended: the results of its files, as a JSON array.
        results: String,
    },
    /// Reply to [`TierRequest::LeftOut`].
    LeftOut(Vec<LeftOut>),
    /// Reply to [`TierRequest::Store`].
    Tried(crate::store::StoreReport),
    /// Reply to [`TierRequest::ReadCold`].
    Data(Bytes),
    /// Reply to [`TierRequest::Generations`], newest first.
    Generations(Vec<Generation>),
    /// Reply to [`TierRequest::MoveData`]; `None` from a host that does not lead the shard.
    DataMoved(Option<DataMoved>),
    /// Reply to [`TierRequest::Destination`]: the URL of the file, or of the directory with a slash at its end.
    Destination(Option<String>),
    /// Reply to [`TierRequest::FindExport`].
    ExportFound(bool),
}

/// A task's progress.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Progress {
    /// Increases with every change.
    pub version: u64,
    pub state: TaskState,
    /// Files found so far.
    pub files: u64,
    /// Files completed.
    pub done_files: u64,
    /// Bytes found so far.
    pub bytes: u64,
    /// Bytes completed. Data that was already hot counts as completed.
    pub done_bytes: u64,
    /// Bytes this task moved itself.
    pub moved_bytes: u64,
    /// Bytes that compression saves in the files found. Reported for exports and removals.
    pub saved_bytes: u64,
}

/// The state of a task.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum TaskState {
    /// Running; the counts are still growing.
    Running,
    /// Running, but retrying after an error.
    Retrying(TierError),
    /// Finished, everything done.
    Done,
    /// Ended without finishing.
    Failed(TierError),
    /// Stopped on request.
    Cancelled,
}

/// Why a tier request or task failed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, thiserror::Error)]
pub enum TierError {
    /// The source does not exist.
    #[error("{url} does not exist")]
    Missing { url: String },
    /// The store or the file's mode forbids it.
    #[error("access to {url} was denied: {reason}")]
    Forbidden {
        url: String,
        /// The store's error message.
        reason: String,
    },
    /// The object has changed since it was imported.
    #[error("{url} has changed since it was imported (was {expected}, is {found})")]
    Changed {
        url: String,
        /// Entity tag at import.
        expected: String,
        /// Entity tag now.
        found: String,
    },
    /// A key exists that may not be replaced.
    #[error("{url} exists already")]
    Exists { url: String },
    /// The store cannot be reached or is failing; worth trying again.
    #[error("{url} cannot be reached: {reason}")]
    Unavailable {
        url: String,
        /// The underlying error.
        reason: String,
    },
    /// A written object failed verification.
    #[error("{url} failed verification: {reason}")]
    Verify {
        url: String,
        /// What differs.
        reason: String,
    },
    /// A key cannot be a file name, for example `..` or a name that is too long.
    #[error("{url} cannot be copied as a file: {reason}")]
    BadName {
        url: String,
        /// What is wrong.
        reason: String,
    },
    /// The filesystem refused.
    #[error("{path}{}{errno}", if path.is_empty() { "" } else { ": " })]
    Filesystem {
        /// The path concerned; empty for the task's root.
        path: String,
        /// The error.
        errno: forebay_types::Errno,
    },
    /// A hold protects the data from eviction.
    #[error("{path} is held by {holder}")]
    Held { path: String, holder: String },
    /// The tier is not attached.
    #[error("{tier} is not attached to the filesystem")]
    NoTier { tier: TierId },
    /// This host has no running or remembered task with that id.
    #[error("no such task on this host")]
    NoTask,
    /// The host has reached its task limit.
    #[error("the host is at its limit of {limit} tasks")]
    TooManyTasks { limit: u32 },
    /// The request is invalid.
    #[error("{reason}")]
    Invalid {
        /// What is wrong.
        reason: String,
    },
    /// The job left nothing at the path of an output.
    #[error("{path} does not exist")]
    NoOutput {
        /// The path, as `scratch:path`.
        path: String,
    },
    /// A part of an output that cannot be copied.
    #[error("{path} {reason}")]
    NotCopyable {
        path: String,
        /// Why it cannot be copied.
        reason: String,
    },
    /// The object is in an archive storage class.
    #[error("{url} is archived")]
    Archived { url: String },
    /// The store or its settings rule the request out; trying again cannot help.
    #[error("{url} cannot be used: {reason}")]
    Rejected {
        url: String,
        /// The cause, with a remedy if one is known.
        reason: String,
    },
    /// An imported object differs from its hash.
    #[error("{url} failed verification: {}", previous::DAMAGED)]
    Damaged { url: String },
    /// [`Self::Forbidden`] or [`Self::Rejected`], where the tier is broken and no user can correct it.
    #[error("{}", previous::tier_fault(url, reason, *is_denial))]
    TierFault { url: String, reason: String, is_denial: bool },
}

impl TierError {
    /// Whether a later retry may succeed without manual intervention.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Unavailable { .. } | Self::TooManyTasks { .. } | Self::NoTask => true,
            Self::Filesystem { errno, .. } => {
                matches!(errno, forebay_types::Errno::Again | forebay_types::Errno::TimedOut | forebay_types::Errno::Io)
            }
            _ => false,
        }
    }
}

/// Extended attribute, on a directory to recall, that holds its [`Donor`]s as a JSON list.
pub const DONORS_XATTR: &str = "trusted.forebay.donors";

/// Extended attribute of a directory whose recall leaves holes in place of zeros.
pub const SPARSE_XATTR: &str = "trusted.forebay.sparse";

/// An imported directory in which a recall looks for a hot copy of an object before it fetches the object. It is only a
/// hint: the recall shares a file's data only if the file is immutable and came from the same version of the object.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Donor {
    /// The directory.
    pub root: InodeId,
    /// The imported prefix, or the key of the one imported object.
    pub prefix: String,
}
