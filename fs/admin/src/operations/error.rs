//! The errors that operations raise themselves.

use forebay_client::ClientError;
use forebay_control::stager::Refusal;
use forebay_wire::tier::TierError;

/// Returns an error with the exit code of invalid usage.
pub fn invalid(reason: String) -> anyhow::Error {
    ClientError::Tier(TierError::Invalid { reason }).into()
}

/// The stager has refused a request, and has chosen the exit code.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.text)]
pub struct Refused(pub Refusal);

/// Why a command cannot run with the given arguments. Its exit code is 2.
#[derive(Debug, thiserror::Error)]
pub enum UsageError {
    /// No storage host is configured.
    #[error("no storage host given: pass --hosts HOST:PORT, set FOREBAY_HOSTS, or set [storage] hosts in {site_file}")]
    NoHosts {
        /// Path of the site configuration.
        site_file: String,
    },
    /// `FOREBAY_HOSTS` is invalid.
    #[error("FOREBAY_HOSTS: {reason}")]
    HostsVariable {
        /// What is wrong, and how to fix it.
        reason: String,
    },
    /// The filesystem has no cold tier.
    #[error("filesystem '{fs}' has no cold tier: attach one with 'forebay fs tier attach'")]
    NoTier { fs: String },
    /// The filesystem has several tiers, and none was chosen.
    #[error("filesystem '{fs}' has several cold tiers: choose one with --tier, of {have}")]
    WhichTier {
        fs: String,
        /// Its tiers.
        have: String,
    },
    /// No tier of that name.
    #[error("filesystem '{fs}' has no tier '{tier}'; it has: {have}")]
    UnknownTier {
        fs: String,
        /// The requested tier.
        tier: String,
        /// Its tiers.
        have: String,
    },
    /// A tier cannot be detached yet.
    #[error("tier '{tier}' is in use and stays attached: {reason}")]
    TierInUse {
        tier: String,
        /// What still uses the tier, and what to do.
        reason: String,
    },
    /// No host of that name.
    #[error("there is no host '{host}'; there are: {have}")]
    UnknownHost {
        /// The requested host.
        host: String,
        /// The existing hosts.
        have: String,
    },
    /// A host has no drive to add.
    #[error("host {host} has no new drive: give the path of one, as in 'forebay cluster drive add {host} /dev/sdb'")]
    NoNewDrive { host: String },
    /// No filesystem of that name.
    #[error("there is no filesystem '{fs}'; there are: {have}")]
    UnknownFilesystem {
        /// The requested filesystem.
        fs: String,
        /// The existing filesystems.
        have: String,
    },
    /// No snapshot of that name.
    #[error("filesystem '{fs}' has no snapshot '{name}': see 'forebay fs snapshot list {fs}'")]
    UnknownSnapshot {
        fs: String,
        /// The requested snapshot.
        name: String,
    },
    /// A snapshot has that name.
    #[error("filesystem '{fs}' already has a snapshot '{name}': choose another name, or delete that snapshot")]
    SnapshotExists {
        fs: String,
        /// The requested name.
        name: String,
    },
    /// No snapshot schedule of that name.
    #[error("filesystem '{fs}' has no schedule '{name}': see 'forebay fs snapshot schedule list {fs}'")]
    UnknownSchedule {
        fs: String,
        /// The requested schedule.
        name: String,
    },
    /// `forebay fs export` got too few or too many arguments.
    #[error("expected a path and a URL: forebay fs export [FS] PATH URL")]
    ExportArguments,
    /// There is not exactly one filesystem, and none was named.
    #[error("name the filesystem before the path; there are: {have}")]
    WhichFilesystem {
        /// The existing filesystems.
        have: String,
    },
    /// The URL is not below any attached tier.
    #[error("{url} is not below a cold tier of '{fs}'; attached tiers: {have}")]
    OutsideTiers {
        url: String,
        fs: String,
        /// Roots of its tiers.
        have: String,
    },
    /// The credentials file cannot be used.
    #[error("credentials file {file} {reason}")]
    Credentials {
        file: String,
        /// What is wrong, and how to fix it.
        reason: String,
    },
    /// The host already belongs to a cluster.
    #[error("host {name} ({address}) already belongs to cluster '{cluster}': name hosts that are in none")]
    HostTaken {
        /// The host.
        name: String,
        address: String,
        cluster: String,
    },
    /// A quota can only be set on a directory below the root.
    #[error("{path} cannot have a quota: name a directory below the filesystem's root")]
    NoQuotaOn { path: String },
    /// The job has no directory in the filesystem.
    #[error("job {job} has no directory in filesystem '{fs}': it uses none of it, or has ended")]
    NoJob {
        /// The Slurm job id.
        job: u32,
        fs: String,
    },
    /// A quota without any limit.
    #[error("no limit given: pass --hard-limit, --soft-limit, --hard-files or --soft-files")]
    NoLimit,
    /// The owner has no quota.
    #[error("{owner} has no quota in '{fs}': 'forebay fs quota list {fs}' shows all")]
    NoQuota {
        /// The user, group or directory.
        owner: String,
        fs: String,
    },
    /// The user or group does not exist on this machine.
    #[error("there is no {what} '{name}' on this machine: give its number")]
    Unknown {
        /// User or group.
        what: &'static str,
        /// The name given.
        name: String,
    },
    /// A capacity is less than the filesystem's hot data.
    #[error(
        "filesystem '{fs}' has {used} of hot data, more than a capacity of {capacity}: remove or evict files first"
    )]
    CapacityBelowUse {
        fs: String,
        /// The requested capacity.
        capacity: String,
        /// Its hot data.
        used: String,
    },
    /// A real entry would hide the snapshots.
    #[error("the root of filesystem '{fs}' has an entry called .snapshots, where mounts show snapshots: rename it")]
    SnapshotDirectoryTaken { fs: String },
    /// A restore was not confirmed.
    #[error("filesystem '{fs}' was not restored: type its name on a terminal when asked, or pass --yes")]
    RestoreNotConfirmed { fs: String },
    /// A recovery was not confirmed.
    #[error("cluster '{cluster}' is unchanged: to recover it as shown, type its name on a terminal, or give --yes")]
    RecoveryNotConfirmed { cluster: String },
    /// An upload is still needed.
    #[error(
        "the upload is not deleted, because {users} would lose data: recall all files there, delete the snapshots from \
         before that and detach its tier 'download', or delete the filesystem; if it or its cluster no longer exists, \
         give --force"
    )]
    UploadInUse {
        /// The filesystems that need it.
        users: String,
    },
    /// A deletion was not confirmed.
    #[error("filesystem '{fs}' was not deleted: type its name on a terminal when asked, or pass --yes")]
    NotConfirmed { fs: String },
}
