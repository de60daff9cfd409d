//! The stager's interface to the filesystem, and the mapping of its errors to error codes.
//!
//! Every call must be idempotent, since it may already have been performed. Only a removal task
//! ([`forebay_wire::tier::TaskSpec::Remove`]) deletes data, and the core requests one only for a view or a dataset
//! that no job needs.

use std::collections::BTreeMap;

use async_trait::async_trait;
use forebay_control::node::{FaultClass, PathReport};
use forebay_control::stager::Problem;
use forebay_types::{Attr, Errno, FsId, InodeId, Owner, TaskId, TierId, Uuid};
use forebay_wire::tier::Donor;
use forebay_wire::tier::{Generation, LeftOut, LinkScope, Progress, TaskSpec, TierError, TierUser};
use forebay_wire::view_path::Target;

use crate::core::datasets::{Link, Show, Space};
use crate::core::{CloneSource, NodeMark, OutputFiles, Probed, Restore, ViewSpec};
use crate::saves::{Unfinished, Verdict};
use crate::workspaces::Workspace;

/// Directory of datasets in the filesystem's namespace: `<DATASETS>/<hex id>`, each 0500 and owned by its user.
pub const DATASETS: &str = "/.forebay/datasets";
/// The directory of a view that holds the writable clones of inputs. No scratch directory can have this name.
pub const CLONED_INPUTS: &str = "in+cow";
/// The directory in [`forebay_control::view::CONTROL`] that holds the clones of outputs, each named by its number.
pub const CLONED_OUTPUTS: &str = "copies";
/// The directory in such a clone that stands for the view.
pub const CLONED_VIEW: &str = "view";
/// Lies beside that if the clone is a generation that may have half a save.
pub(crate) const UNPROVEN_MARK: &str = "unproven";
/// The cloned file or directory in a clone of release 0.3.0.
pub const CLONE_ROOT: &str = "data";
/// The directory of datasets, relative to a view's `in/<name>` symlink.
pub const DATASETS_FROM_INPUT: &str = "../../../.forebay/datasets";
/// The directory of snapshots, relative to a view's `in/<name>` symlink.
pub const SNAPSHOTS_FROM_INPUT: &str = "../../../.snapshots";
/// The xattr of a view that holds its job's submit time. It is outside `trusted.forebay.*`, which uploads leave out.
pub const SUBMITTED_XATTR: &str = "trusted.forebay-submitted";

/// The name of a place's hot copy in [`CLONED_OUTPUTS`].
#[must_use]
pub fn hot_name(uri: &str) -> String {
    format!("hot-{}", crate::core::place_name(uri))
}

/// Prefix of the extended attributes that protect a directory from eviction.
pub const HOLD_PREFIX: &str = "trusted.forebay.hold.";

/// Who holds a dataset in the hot tier.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Holder {
    /// All jobs that use it.
    Jobs,
    /// One job, as earlier releases recorded it.
    Job(u32),
}

impl Holder {
    /// Returns the name of the hold's xattr on the dataset's directory.
    #[must_use]
    pub fn attribute(self) -> String {
        match self {
            Self::Jobs => format!("{HOLD_PREFIX}jobs"),
            Self::Job(job) => format!("{HOLD_PREFIX}{job}"),
        }
    }
}

/// Why a filesystem call failed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FsError {
    /// A mover or a cold tier reported an error.
    #[error(transparent)]
    Tier(#[from] TierError),
    /// A metadata operation failed.
    #[error("{path}: {errno}")]
    Namespace {
        /// The path.
        path: String,
        /// The error number.
        errno: Errno,
    },
    /// No storage host responds.
    #[error("the filesystem cannot be reached: {reason}")]
    Unreachable {
        /// The underlying error.
        reason: String,
    },
    /// A checkpoint's directory is being written.
    #[error("no new generation was taken, because {0}")]
    NotAtRest(String),
}

/// A URI, resolved to a tier and a key prefix.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Located {
    /// The attached tier whose root URL is the longest prefix of the URI.
    pub tier: TierId,
    /// The rest of the URI after the tier's root.
    pub prefix: String,
}

/// The result of probing a prefix of a tier.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Found {
    /// Number of objects.
    pub files: u64,
    /// Total size of the objects.
    pub bytes: u64,
    /// If the prefix is a single object: the file name it is imported under.
    pub file: Option<String>,
    /// The source's version: it changes when the content changes, as far as a probe can detect.
    pub pin: String,
    /// What an import would leave out.
    pub left_out: Vec<LeftOut>,
}

/// Which part of a source or output is copied.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Filter {
    /// Globs of the files to include.
    pub include: Vec<String>,
    /// Globs of the files to exclude.
    pub exclude: Vec<String>,
    /// Where a source's symlinks may be followed to.
    pub links: LinkScope,
}

/// The filesystem operations that the management of datasets and space needs.
#[async_trait]
pub trait DatasetFs: Send + Sync {
    /// Measures the hot tier.
    async fn space(&self) -> Result<Space, FsError>;
    /// Returns that of the warm drives. None is free while the filesystem's capacity, which counts them too, is the limit.
    async fn warm_space(&self) -> Result<Space, FsError>;
    /// Returns the bytes in scratch directories that have a capacity, given by job id and name, summed for each job.
    async fn scratch_bytes(&self, scratch: &[(u32, String)]) -> Result<BTreeMap<u32, u64>, FsError>;
    /// Returns the ids of the directories in [`DATASETS`].
    async fn dataset_ids(&self) -> Result<Vec<Uuid>, FsError>;
    /// Returns the inodes of [`DATASETS`] and of a dataset, and a job that holds it; `None` if it does not exist.
    async fn find_dataset(&self, dataset: Uuid) -> Result<Option<(InodeId, InodeId, Option<String>)>, FsError>;
    /// Removes the paths that a dataset has in [`forebay_control::view::VERSIONS`].
    async fn remove_stable_paths(&self, dataset: Uuid) -> Result<(), FsError>;
    /// Returns the limit and the free bytes of those `owners` that have a quota of bytes.
    async fn quota_space(&self, owners: &[Owner]) -> Result<BTreeMap<Owner, Space>, FsError>;
    /// Tells the clients to leave this many bytes free for the scratch directories that have a capacity.
    async fn publish_reserved(&self, bytes: u64) -> Result<(), FsError>;
    /// Returns the filesystem's cold tiers, the oldest first.
    async fn tier_ids(&self) -> Result<Vec<TierId>, FsError>;
    /// Names the donors for the next recall of a directory: these, and the operator's immutable imports of the prefix.
    async fn set_donors(&self, dir: InodeId, source: &Located, donors: Vec<Donor>) -> Result<(), FsError>;
}

/// Where a tree is cloned to, for its user.
#[derive(Clone, Copy, Debug)]
pub struct Placement<'a> {
    /// The absolute path of a scratch or a workspace.
    pub base: &'a str,
    /// The tree's path below it.
    pub path: &'a str,
    /// Whether what is there is removed.
    pub replaces: bool,
    /// Who gets it.
    pub user: &'a TierUser,
}

/// The filesystem operations that checkpoints and the transfers of workspaces need.
#[async_trait]
pub trait TreeFs: Send + Sync {
    /// Lists the generations of a checkpoint as `user`, newest first.
    async fn generations(&self, at: &Located, user: &TierUser) -> Result<Vec<Generation>, FsError>;

    /// Resolves an absolute path without following symlinks.
    async fn directory(&self, path: &str) -> Result<Option<InodeId>, FsError>;

    /// Returns a directory that only root can enter: that of a view's clones, or else one for workspaces.
    async fn private_directory(&self, view: Option<&str>) -> Result<InodeId, FsError>;

    /// Makes `name` in a private directory an empty directory that `user` owns.
    async fn empty_directory(&self, parent: InodeId, name: &str, user: &TierUser) -> Result<InodeId, FsError>;

    /// Removes `name` from a private directory, with everything below it.
    async fn remove_tree(&self, parent: InodeId, name: &str) -> Result<(), FsError>;

    /// Moves the tree at `path` in a private directory to `name` there, as the hot copy of a generation.
    async fn keep_hot(&self, parent: InodeId, path: &str, name: &str, generation: &Generation) -> Result<(), FsError>;

    /// Returns the hot copy `name` of a view, if it has all of a generation and belongs to `user`.
    async fn find_hot(
        &self,
        view: &str,
        name: &str,
        generation: &Generation,
        user: &TierUser,
    ) -> Result<Option<InodeId>, FsError>;

    /// Puts a writable clone of a directory in place, or an empty directory.
    async fn place(&self, from: Option<InodeId>, to: Placement<'_>) -> Result<(), FsError>;

    /// Makes a user's fixed path for a checkpoint's place lead to its directory in this view.
    async fn link_checkpoint(&self, view: &str, restore: &Restore, uid: u32) -> Result<(), FsError>;

    /// Judges the saves that an earlier attempt has left; `None` if it has left no file.
    async fn left_saves(&self, view: &str, restore: &Restore, user: &TierUser) -> Result<Option<Verdict>, FsError>;

    /// Replaces the saves that are not whole with those of a generation, and removes the cut ones that this lacks.
    async fn mend(&self, from: Option<InodeId>, to: Placement<'_>, saves: &[Unfinished]) -> Result<(), FsError>;

    /// Renames the tree `from` below the same base into place, which needs no space.
    async fn move_tree(&self, from: &str, to: Placement<'_>) -> Result<(), FsError>;

    /// Waits for the silent nodes outside a job that may have closed files of its output in a workspace, or fails and names them.
    async fn await_closed_files(&self, view: &str, files: &OutputFiles) -> Result<(), FsError>;
}

/// The filesystem operations on paths that users name, and on links. Paths start at the filesystem's root.
#[async_trait]
pub trait PathFs: Send + Sync {
    /// Whether an upgrade can no longer be rolled back to a stager that would leave their holds behind.
    async fn is_upgraded(&self) -> Result<bool, FsError>;

    /// Resolves a path as a node with this `mount` would for `user`, who must be able to read it. Returns it without
    /// symlinks, or else where it leads.
    async fn follow(&self, mount: &str, path: &str, user: &TierUser)
    -> Result<Result<(String, Attr), Target>, FsError>;

    /// Counts the files at or below an inode; the done bytes are the hot ones. With a `user`, fails at a directory that is
    /// closed to them.
    async fn count(&self, path: &str, top: InodeId, user: Option<&TierUser>) -> Result<Progress, FsError>;

    /// Begins or ends a dataset's hold on an inode.
    async fn hold(&self, ino: InodeId, dataset: Uuid, held: bool) -> Result<(), FsError>;

    /// Returns a link's directory, which `user` creates at `path` if it is missing. The inner error says why it cannot be
    /// there.
    async fn place_link(&self, link: &Link, path: &str, user: &TierUser) -> Result<Result<InodeId, String>, FsError>;

    /// Changes a link's directory. Returns false if that is gone.
    async fn show(&self, show: &Show) -> Result<bool, FsError>;
}

/// The filesystem operations that staging needs.
#[async_trait]
pub trait StagingFs: DatasetFs {
    /// The operations for checkpoints and workspaces.
    fn trees(&self) -> &dyn TreeFs;

    /// The operations for paths and links.
    fn in_place(&self) -> &dyn PathFs;

    /// The filesystem's id, for task specifications.
    fn fs_id(&self) -> FsId;
    /// Whether it is certain that no other stager has taken over.
    fn has_lease(&self) -> bool;
    /// Finds the tier of a URI; `None` if no attached tier contains it.
    async fn locate(&self, uri: &str) -> Result<Option<Located>, FsError>;
    /// Returns a place in the tier that has the user's own keys for it, if there is one.
    async fn with_own_keys(&self, at: Located, _uid: u32) -> Result<Located, FsError> {
        Ok(at)
    }
    /// Probes a source, or with `write` a destination, as `user`. A source that does not exist is
    /// [`TierError::Missing`]; a destination need not exist. Listing a large source is slow, so there is no timeout as
    /// long as the listing makes progress.
    async fn probe(&self, at: &Located, user: TierUser, write: bool) -> Result<Found, FsError>;
    /// Like [`Self::probe`], for what a filter selects. An invalid pattern is an error for a destination too.
    async fn probe_part(&self, at: &Located, user: TierUser, filter: Filter, write: bool) -> Result<Found, FsError>;
    /// Creates `<DATASETS>/<id>` if it does not exist, and returns its inode.
    async fn ensure_dataset(&self, dataset: Uuid, uid: u32, gid: u32) -> Result<InodeId, FsError>;
    /// Sets the hold of all jobs on a dataset, which protects it from eviction.
    async fn set_hold(&self, dataset: Uuid) -> Result<(), FsError>;
    /// Removes a hold on a dataset. Succeeds if the hold or the dataset does not exist.
    async fn drop_hold(&self, dataset: Uuid, holder: Holder) -> Result<(), FsError>;
    /// Probes a path in the snapshot `name` as `user`. Fails with [`Errno::Stale`] if there is no such snapshot, and
    /// with [`Errno::Loop`] if the path has a symlink.
    async fn probe_snapshot(&self, name: &str, path: &str, user: TierUser) -> Result<Probed, FsError>;
    /// Begins or ends a job's hold on a snapshot. A new hold fails with [`Errno::Stale`] if the snapshot is gone.
    async fn hold_snapshot(&self, snapshot: FsId, job: u32, held: bool) -> Result<(), FsError>;
    /// Creates or completes a job's view: the scratch directories and `out` (0700, owned by the user, lifetime class
    /// `Job`), the symlinks `in/<name>`, and [`forebay_control::view::CONTROL`]. Existing contents are kept, except for outdated symlinks.
    /// Another job's view at that path is first moved aside.
    async fn create_view(&self, view: &ViewSpec) -> Result<(), FsError>;
    /// Clones files within `<JOBS>/<view>`, as far as `user` may read them. An existing clone stays as it is.
    async fn clone_files(&self, view: &str, source: &CloneSource, user: TierUser) -> Result<(), FsError>;
    /// Returns a user's workspace, which may have expired.
    async fn find_workspace(&self, owner: &str, name: &str) -> Result<Option<Workspace>, FsError>;
    /// Renames a job's view within [`JOBS`]. Succeeds if the view no longer exists.
    async fn move_view(&self, job: u32, to: &str) -> Result<(), FsError>;
    /// Atomically replaces a file in the view's [`forebay_control::view::CONTROL`] directory, so that a reader never sees a partial file.
    async fn write_control(&self, job: u32, name: &str, content: &[u8]) -> Result<(), FsError>;
    /// The nodes' path reports, summed for each directory of marks in the view.
    async fn paths(&self, view: &str) -> Result<BTreeMap<String, PathReport>, FsError>;
    /// Returns the nodes that have attached an attempt.
    async fn nodes(&self, job: u32, restart: u32) -> Result<Vec<NodeMark>, FsError>;
    /// Resolves a path below `<JOBS>/<view>`; `None` if it does not exist. The user controls the path, so symlinks are
    /// not followed.
    async fn resolve(&self, view: &str, path: &str) -> Result<Option<InodeId>, FsError>;
    /// Whether a path below `<JOBS>/<view>` holds anything but empty directories. Symlinks are not followed.
    async fn holds_files(&self, view: &str, path: &str) -> Result<bool, FsError>;
    /// Returns the directory [`JOBS`], creating it if necessary.
    async fn jobs_directory(&self) -> Result<InodeId, FsError>;
    /// Starts a task on a storage host, or joins it if it is running. If that host is lost, another one is used.
    async fn start_task(&self, task: TaskId, spec: TaskSpec) -> Result<(), FsError>;
    /// Returns a task's progress once it differs from `version`, or after a second. [`TierError::NoTask`] means that
    /// the task's host was lost, and the caller must start the task again.
    async fn poll_task(&self, task: TaskId, version: u64) -> Result<Progress, FsError>;
    /// Returns what a finished task has left out.
    async fn left_out(&self, task: TaskId) -> Result<Vec<LeftOut>, FsError>;
    /// Returns the URL that a finished export has chosen, if it reports one.
    async fn destination(&self, task: TaskId) -> Result<Option<String>, FsError>;
    /// Cancels a task. Succeeds if the task does not exist.
    async fn cancel_task(&self, task: TaskId) -> Result<(), FsError>;
}

/// The direction of staging in which an error occurred. It selects `E-IN-` or `E-OUT-` error codes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StagingDirection {
    /// Stage-in.
    In,
    /// Stage-out.
    Out,
}

impl StagingDirection {
    pub(crate) fn code(self, rest: &str) -> String {
        format!("E-{}-{rest}", if self == Self::In { "IN" } else { "OUT" })
    }
}

/// Maps a filesystem error to the error code, fault class and remedy that the job's user sees.
#[must_use]
pub fn problem_of(error: &FsError, doing: StagingDirection) -> Problem {
    let make = |class, code: String, remedy: &str| Problem {
        code,
        class,
        text: error.to_string(),
        remedy: remedy.into(),
        line: 0,
        column: 0,
    };
    let user = |rest: &str, remedy: &str| make(FaultClass::User, doing.code(rest), remedy);
    let infra = |rest: &str| make(FaultClass::Infra, format!("E-INFRA-{rest}"), "wait: it is retried automatically");
    match error {
        FsError::Unreachable { .. } => infra("FS"),
        FsError::NotAtRest(_) => make(
            FaultClass::User,
            crate::core::NOT_AT_REST.into(),
            "complete the save, name its last file with marker=, and leave out other files with exclude=",
        ),
        FsError::Namespace { errno, .. } => of_errno(*errno, &user, &infra),
        FsError::Tier(tier) if tier.is_transient() => infra("STORE"),
        FsError::Tier(tier) => match tier {
            TierError::Missing { .. } => user("404", "create it, or correct the directive"),
            TierError::Forbidden { .. } => user("403", "get access to it"),
            TierError::Changed { .. } => user("CHANGED", "do not modify the source while it is staged"),
            TierError::Exists { .. } => user("EXISTS", "remove it, or use conflict=overwrite or conflict=version"),
            TierError::BadName { .. } if doing == StagingDirection::Out => user("NAME", "rename or remove it"),
            TierError::BadName { .. } => user("NAME", "rename it, or leave it out with exclude="),
            TierError::NoOutput { .. } => user("NOPATH", "move the results to that path"),
            TierError::NotCopyable { .. } => user("COPY", "replace, rename or remove it in the scratch"),
            TierError::NoTier { .. } => user("TIER", "use a source or destination below an attached tier"),
            TierError::Filesystem { errno, .. } => of_errno(*errno, &user, &infra),
            TierError::Invalid { .. } => user("INVALID", "correct the directive"),
            TierError::Archived { .. } => user("ARCHIVED", "restore it, or leave it out with exclude="),
            TierError::Rejected { .. } => user("REJECTED", "ask an administrator to check the tier"),
            TierError::Damaged { .. } => user("DAMAGED", "restore it from a good copy, or leave it out with exclude="),
            TierError::Held { .. }
            | TierError::TierFault { .. }
            | TierError::Verify { .. }
            | TierError::Unavailable { .. }
            | TierError::NoTask
            | TierError::TooManyTasks { .. } => infra("STORE"),
        },
    }
}

fn of_errno(errno: Errno, user: &dyn Fn(&str, &str) -> Problem, infra: &dyn Fn(&str) -> Problem) -> Problem {
    match errno {
        Errno::Access | Errno::NotPermitted => user("403", "get access to it"),
        Errno::Quota => user("QUOTA", "delete some of your data, or ask for a larger quota"),
        Errno::NameTooLong | Errno::Loop | Errno::NotDirectory | Errno::TooBig => user("NAME", "correct the path"),
        Errno::NoSpace => infra("SPACE"),
        _ => infra("FS"),
    }
}

#[cfg(test)]
#[path = "fs_tests.rs"]
mod tests;
