//! Per-job I/O: what mounts count, what they report to hosts, and what `forebay job report` shows.
//!
//! A mount counts by Slurm job and user. Its reports are cumulative, so one that is lost or repeated does no harm. Each
//! report goes to two hosts, and a reader asks every host and keeps the latest copy of each [`ActivityRow`].

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Interval between a mount's reports, in milliseconds. An idle mount sends none.
pub const REPORT_INTERVAL_MS: u64 = 2_000;
/// Most rows in a report or a reply. With [`NAME_MAX_BYTES`], this keeps a message within the body limit.
pub const ROWS_PER_MESSAGE: usize = 4096;
/// Longest node or filesystem name in a row. Longer ones are cut.
pub const NAME_MAX_BYTES: usize = 128;
/// The largest request of each size bucket, in bytes. One more bucket takes all larger requests.
pub const SIZE_BOUNDS: [u64; 5] = [4 << 10, 16 << 10, 64 << 10, 256 << 10, 1 << 20];

/// Reads, or writes.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default, JsonSchema)]
pub struct Transfers {
    /// Number of requests.
    pub operations: u64,
    /// Bytes transferred.
    pub bytes: u64,
    /// Total time that the requests took, in microseconds.
    pub time_us: u64,
    /// Number of requests by size; see [`SIZE_BOUNDS`].
    pub sizes: [u64; SIZE_BOUNDS.len() + 1],
}

impl Transfers {
    /// Counts one request.
    #[inline]
    pub fn record(&mut self, bytes: u64, time_us: u64) {
        self.operations += 1;
        self.bytes += bytes;
        self.time_us += time_us;
        self.sizes[SIZE_BOUNDS.iter().filter(|bound| bytes > **bound).count()] += 1;
    }

    fn combine(&self, other: &Self, with: fn(u64, u64) -> u64) -> Self {
        Self {
            operations: with(self.operations, other.operations),
            bytes: with(self.bytes, other.bytes),
            time_us: with(self.time_us, other.time_us),
            sizes: std::array::from_fn(|bucket| with(self.sizes[bucket], other.sizes[bucket])),
        }
    }
}

/// The requests that reached a mount's daemon.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default, JsonSchema)]
pub struct IoCounts {
    /// Reads.
    pub read: Transfers,
    /// Writes.
    pub write: Transfers,
    /// All other requests, such as lookups, opens, closes and syncs.
    pub metadata_operations: u64,
    /// Total time that those took, in microseconds.
    pub metadata_time_us: u64,
    /// Bytes read and written through FUSE requests of the main mount.
    pub fuse_bytes: u64,
    /// Bytes read through FUSE requests of the dataset mount.
    pub dataset_mount_bytes: u64,
    /// Bytes read and written through shared-memory channels.
    pub channel_bytes: u64,
}

impl IoCounts {
    /// Adds `other` to these counts.
    pub fn add(&mut self, other: &Self) {
        *self = self.combine(other, u64::saturating_add);
    }

    /// Returns what has been counted since `earlier`.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        self.combine(earlier, u64::saturating_sub)
    }

    /// Number of requests of all kinds.
    pub fn operations(&self) -> u64 {
        self.read.operations.saturating_add(self.write.operations).saturating_add(self.metadata_operations)
    }

    /// Bytes read and written.
    pub fn bytes(&self) -> u64 {
        self.read.bytes.saturating_add(self.write.bytes)
    }

    /// Total time of all requests, in microseconds.
    pub fn time_us(&self) -> u64 {
        self.read.time_us.saturating_add(self.write.time_us).saturating_add(self.metadata_time_us)
    }

    fn combine(&self, other: &Self, with: fn(u64, u64) -> u64) -> Self {
        Self {
            read: self.read.combine(&other.read, with),
            write: self.write.combine(&other.write, with),
            metadata_operations: with(self.metadata_operations, other.metadata_operations),
            metadata_time_us: with(self.metadata_time_us, other.metadata_time_us),
            fuse_bytes: with(self.fuse_bytes, other.fuse_bytes),
            dataset_mount_bytes: with(self.dataset_mount_bytes, other.dataset_mount_bytes),
            channel_bytes: with(self.channel_bytes, other.channel_bytes),
        }
    }
}

/// The kinds of requests, other than reads and writes, that a job's report tells apart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Call {
    Stat,
    Open,
    Create,
    List,
    Remove,
    Rename,
    SetAttr,
    Close,
    Fsync,
}

/// The number of requests and their time in microseconds, for each [`Call`].
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Waits(pub [(u64, u64); Call::Fsync as usize + 1]);

impl Waits {
    /// The names in a report.
    pub const NAMES: [&str; 9] = ["stat", "open", "create", "list", "remove", "rename", "setattr", "close", "fsync"];

    /// Counts one request.
    pub fn record(&mut self, call: Call, time_us: u64) {
        let (requests, sum_us) = &mut self.0[call as usize];
        (*requests, *sum_us) = (*requests + 1, *sum_us + time_us);
    }

    /// Adds `other` to these counts.
    pub fn add(&mut self, other: &Self) {
        self.combine(other, u64::saturating_add);
    }

    /// Keeps the later of two copies of the same counts.
    pub fn catch_up(&mut self, other: &Self) {
        self.combine(other, u64::max);
    }

    fn combine(&mut self, other: &Self, with: fn(u64, u64) -> u64) {
        self.0.iter_mut().zip(other.0).for_each(|(own, other)| *own = (with(own.0, other.0), with(own.1, other.1)));
    }
}

/// The time that a job has waited for one kind of request.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, JsonSchema)]
pub struct OperationTime {
    /// `read`, `write`, `stat`, `open`, `create`, `list`, `remove`, `rename`, `setattr`, `close`, `fsync` or `other`.
    pub operation: String,
    /// Number of requests.
    pub requests: u64,
    /// Their total time, in microseconds.
    pub time_us: u64,
}

/// The I/O of one user in one job on one mount.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct ActivityRow {
    /// A random id. A mount that has forgotten an idle job starts a new row when the job resumes.
    pub id: u64,
    /// The client's name.
    pub node: String,
    /// The filesystem's name.
    pub filesystem: String,
    /// Slurm's job id; `None` for processes outside any job.
    pub job: Option<u32>,
    /// The user, as the kernel reported it.
    pub uid: u32,
    /// Everything counted so far.
    pub total: IoCounts,
    /// The part of it that was counted since the previous report.
    pub recent: IoCounts,
    /// The time in which `recent` was counted, in milliseconds.
    pub recent_ms: u64,
    /// In a reply, how long ago the host received the row, in milliseconds.
    pub age_ms: u64,
}

/// Selects rows. The default selects all.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct ActivityQuery {
    /// Only this job's.
    pub job: Option<u32>,
    /// Only this user's.
    pub uid: Option<u32>,
    /// Only those that changed within this many milliseconds.
    pub within_ms: Option<u64>,
}

/// The rows that a query selected.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct ActivityRows {
    pub rows: Vec<ActivityRow>,
    /// Whether a host had more than [`ROWS_PER_MESSAGE`], and left out the oldest.
    pub truncated: bool,
}

/// A job's I/O in `forebay job report`. It is sent as JSON.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default, JsonSchema)]
pub struct JobIo {
    /// Slurm's job id.
    pub job: u32,
    /// The job's user.
    pub uid: u32,
    /// The sum over all nodes.
    pub total: IoCounts,
    /// The counts of each node, by its name.
    pub nodes: std::collections::BTreeMap<String, IoCounts>,
    /// Whether a part may be missing, because hosts did not answer or left rows out.
    pub incomplete: bool,
    /// The written bytes that deduplication found stored already.
    #[serde(default)]
    pub deduplicated_bytes: u64,
    /// The waiting time by operation, the largest first.
    #[serde(default)]
    pub waits: Vec<OperationTime>,
    /// What could make the job faster, starting with the operation that took the most time.
    pub advice: Vec<Advice>,
}

/// A finding about a job's I/O.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, JsonSchema)]
pub struct Advice {
    /// Stable code, as in `small-reads`.
    pub code: String,
    /// What was measured.
    pub text: String,
    /// What to do about it.
    pub remedy: String,
}
