//! The *node* service: requests from the Prolog, Epilog, SPANK plugin and `forebay local` to their node's client
//! daemon.
//!
//! It uses a Unix stream socket (default [`DEFAULT_SOCKET`], root only). The caller writes one JSON object and a
//! newline, the daemon replies in the same way, and either side closes. JSON suits short-lived callers, and lets an
//! admin use `socat`. Every request is idempotent.

use std::collections::BTreeMap;

use forebay_wire::stats::{PassthroughStatus, ReadCacheStatus};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Version of this protocol. A daemon with another version replies with a [`NodeReply::Error`] that names both.
pub const VERSION: u32 = 1;
/// Where the daemon listens unless `site.toml` says otherwise (`[socket] node`).
pub const DEFAULT_SOCKET: &str = "/run/forebay/node.sock";
/// Where the Prolog writes each job's [`JobState`] as `<job>.json`, for the SPANK plugin (root only, mode 0700).
pub const DEFAULT_JOB_DIR: &str = "/run/forebay/job";
/// Code of the fault that the daemon reports when it cannot find out whether a job has a view.
pub const CLUSTER_AWAY: &str = "E-NODE-CLUSTER";
/// Code of the fault that the daemon reports when a job started although its data was not staged.
pub const NOT_READY: &str = "E-JOB-NOTREADY";

/// A request with its protocol version.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub struct NodeCall {
    /// [`VERSION`] of the caller.
    pub version: u32,
    pub request: NodeRequest,
}

/// A request to the node's client daemon.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum NodeRequest {
    /// Prolog: make the job's view usable on this node.
    Attach(Attach),
    /// Epilog: flush the job's dirty data of this node and end its attachment.
    Detach(Detach),
    /// Report what is mounted and attached.
    Status,
    /// Stop the daemon: flush, unmount, exit. With `force`, do not wait for the servers.
    Unmount {
        /// Unmount even when data cannot be flushed or files are open.
        force: bool,
    },
    /// Prolog: recall a path that a path rule of the site names.
    Recall(Recall),
    /// Prolog: limit a job's I/O on this node, until its Epilog.
    Limit(IoLimit),
}

/// The limits of one job on one node.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct IoLimit {
    /// Slurm's job id, as in the name of its cgroup.
    pub job: u32,
    /// The id that [`Detach`] will have.
    pub leader: u32,
    /// The job's user.
    pub uid: u32,
    /// Bytes read and written.
    pub bytes_per_sec: Option<u64>,
    /// Requests of any kind.
    pub operations_per_sec: Option<u64>,
}

/// The Prolog's request to recall a file or directory. All nodes of one attempt join the same transfer.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Recall {
    /// Slurm's job id.
    pub job: u32,
    /// `SLURM_JOB_RESTART_COUNT`.
    pub restart: u32,
    /// The path, from the root of the filesystem. Symlinks are not followed.
    pub path: String,
    /// How long to wait, in milliseconds. The transfer continues afterwards.
    pub budget_ms: u64,
}

/// The Prolog's request to attach a job.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Attach {
    /// Slurm's job id (for a het job the leader's, for an array task its own).
    pub job: u32,
    /// `SLURM_JOB_RESTART_COUNT`: which attempt of the job this is, from 0.
    pub restart: u32,
    /// Whether `restart` is only a lower bound. Slurm gives plugins no restart count before a task has its environment.
    #[serde(default)]
    pub at_least: bool,
    /// The job's user.
    pub uid: u32,
    /// The job's group.
    pub gid: u32,
    /// This node's name as Slurm knows it.
    pub node: String,
    /// All nodes of the job, expanded.
    pub nodes: Vec<String>,
    /// Timeout for the reply, in milliseconds.
    pub budget_ms: u64,
}

/// The Epilog's request to detach a job.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Detach {
    /// Slurm's job id.
    pub job: u32,
    /// `SLURM_JOB_RESTART_COUNT`.
    pub restart: u32,
    /// This node's name as Slurm knows it.
    pub node: String,
    /// Timeout for the reply, in milliseconds.
    pub budget_ms: u64,
}

/// The cause of a failure, which decides whether the job fails, the job is retried elsewhere, or the node is drained.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum FaultClass {
    /// The job itself. Raised in SPANK `task_init`; never drains the node.
    User,
    /// Shared infrastructure. The job is retried; never drains the node.
    Infra,
    /// A fault that is proven to be local to this node.
    Node,
}

/// A failure with a human-readable message.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Fault {
    /// The cause.
    pub class: FaultClass,
    /// Stable code, as in `E-JOB-NOTREADY`.
    pub code: String,
    /// What is wrong and what to do, one line.
    pub text: String,
}

/// A hook's report to the stager that its node could not serve a job.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FaultReport {
    /// The node's name as Slurm knows it.
    pub node: String,
    /// Slurm's job id; for a heterogeneous job the leader's.
    pub job: u32,
    /// What the node knows about the cause.
    pub kind: FaultKind,
    /// Stable code, as in `E-NODE-MOUNT`.
    pub code: String,
    /// What is wrong, one line.
    pub text: String,
}

/// What a node knows about the cause of a fault.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum FaultKind {
    /// The mount was refused at once, for example because the key or `/dev/fuse` is missing.
    Refused,
    /// The client or the storage hosts did not respond in time, which may be temporary or affect every node.
    Unresponsive,
    /// The job ended after it had lost its mount, so its exit code and its results cannot be trusted.
    Interrupted,
    /// The client died while a job without a view ran. The job may not have used the mount, so it is only reported.
    ClientDied,
}

/// The stager's reply to a [`FaultReport`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Verdict {
    /// Whether the stager drained the node.
    pub drained: bool,
    /// Whether the stager requeued the job.
    pub requeued: bool,
    /// What the stager did and why, for the hook's log.
    pub reason: String,
}

/// A reply of the node's client daemon.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
pub enum NodeReply {
    /// The job has no view: it carries no directives.
    NoView,
    /// The view is usable on this node.
    Attached {
        /// Absolute path of the view, as in `/mnt/forebay/job/4711`.
        view: String,
        /// Variables for the job's tasks (`FOREBAY_*`); no secrets.
        env: BTreeMap<String, String>,
    },
    /// The job's data on this node is flushed and the job is detached, or it was not attached.
    Detached {
        /// Bytes that were still dirty and have been written.
        flushed_bytes: u64,
    },
    /// The request failed.
    Failed(Fault),
    /// Reply to [`NodeRequest::Status`].
    Status(Box<NodeStatus>),
    /// The daemon unmounts.
    Unmounting,
    /// The call was malformed or had another protocol version.
    Error {
        /// What is wrong and how to fix it.
        text: String,
    },
    /// Reply to [`NodeRequest::Recall`].
    Recalled {
        /// Whether all data is hot, or the path does not exist. Otherwise the transfer is still running.
        complete: bool,
    },
    /// Reply to [`NodeRequest::Limit`].
    Limited,
}

/// State of a node's mount.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NodeStatus {
    /// Version of the client daemon.
    pub version: String,
    /// Process id of the daemon.
    pub pid: u32,
    /// Process id of the mount's first daemon. It differs from `pid` once another has taken over after a kill.
    #[serde(default)]
    pub first_pid: u32,
    /// Whether its guard is not running, so that a kill would lose the mount and its unsynced work.
    #[serde(default)]
    pub guard_missing: bool,
    /// Where it is mounted.
    pub mountpoint: String,
    /// Name of the filesystem.
    pub filesystem: String,
    /// Cluster's name.
    pub cluster: String,
    /// Map epoch the client knows.
    pub epoch: u64,
    /// Jobs attached here.
    pub jobs: Vec<u32>,
    /// Bytes written by applications and not yet durable.
    pub dirty_bytes: u64,
    /// Operations in delegated directories that have not reached any host yet.
    #[serde(default)]
    pub operations_not_sent: u64,
    /// Its read cache, if it has one.
    #[serde(default)]
    pub read_cache: Option<ReadCacheStatus>,
    /// Its passthrough cache of immutable files, if it has one and the kernel supports it.
    #[serde(default)]
    pub passthrough: Option<PassthroughStatus>,
    /// Hosts in the map that this client cannot reach.
    pub unreachable_hosts: Vec<String>,
    /// Its dataset mount, if it has one.
    #[serde(default)]
    pub dataset_mount: Option<DatasetMountStatus>,
    /// The paths that data has taken since the mount began.
    #[serde(default)]
    pub paths: PathReport,
}

/// The second mount of a node, which serves jobs' inputs.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct DatasetMountStatus {
    /// Where it is mounted.
    pub mountpoint: String,
    /// FUSE requests that looked up, listed, opened, read or closed anything since the mount began.
    pub requests: u64,
    /// Memory that its cache of names, attributes and extent maps uses.
    pub index_bytes: u64,
}

/// The state that the Prolog writes for SPANK in [`DEFAULT_JOB_DIR`]`/<job>.json`.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct JobState {
    /// The attempt that this state belongs to.
    pub restart: u32,
    /// Path of the view; empty if there is none.
    pub view: String,
    /// Variables for the tasks.
    pub env: BTreeMap<String, String>,
    /// A failure SPANK raises in `task_init`.
    pub fault: Option<Fault>,
}

/// Bytes that a node moved, by the path they took.
///
/// The first three count reads and writes between applications and the client daemon; reads that the kernel's page
/// cache serves are in none of them. The last two count chunk payloads between the daemon and the storage hosts.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default, JsonSchema)]
#[serde(default)]
pub struct PathBytes {
    /// Through FUSE requests of the main mount.
    pub fuse_bytes: u64,
    /// Through FUSE requests of the dataset mount.
    pub dataset_mount_bytes: u64,
    /// Through shared-memory channels: the preload library and the C API.
    pub channel_bytes: u64,
    /// Chunk payloads over TCP.
    pub tcp_chunk_bytes: u64,
    /// Chunk payloads over RDMA.
    pub rdma_bytes: u64,
}

impl PathBytes {
    /// The sum of both, path by path.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    /// The bytes moved since the counters stood at `earlier`.
    #[must_use]
    pub fn since(self, earlier: Self) -> Self {
        self.combine(earlier, u64::saturating_sub)
    }

    fn combine(self, other: Self, with: fn(u64, u64) -> u64) -> Self {
        Self {
            fuse_bytes: with(self.fuse_bytes, other.fuse_bytes),
            dataset_mount_bytes: with(self.dataset_mount_bytes, other.dataset_mount_bytes),
            channel_bytes: with(self.channel_bytes, other.channel_bytes),
            tcp_chunk_bytes: with(self.tcp_chunk_bytes, other.tcp_chunk_bytes),
            rdma_bytes: with(self.rdma_bytes, other.rdma_bytes),
        }
    }
}

/// The paths that a node's data took, and why it did not take the others.
///
/// When a job is detached, the daemon stores the report for the time that the job was attached as JSON in
/// `<node>.paths`, beside the node's `.detached` mark and before it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
#[serde(default)]
pub struct PathReport {
    /// Bytes by path.
    pub bytes: PathBytes,
    /// Why a path is not in use, by its name: `dataset_mount`, `channel` or `rdma`.
    pub unused: BTreeMap<String, String>,
    /// Why a read, a write or a close has failed in the job, if one has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub close_error: Option<String>,
    /// The acknowledged work that the node has lost in the job, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loss: Option<String>,
}

impl PathReport {
    /// The report as lines of text; `size` formats a number of bytes.
    pub fn lines(&self, size: impl Fn(u64) -> String) -> Vec<String> {
        let PathBytes { fuse_bytes, dataset_mount_bytes, channel_bytes, tcp_chunk_bytes, rdma_bytes } = self.bytes;
        let [fuse, datasets, channel] = [fuse_bytes, dataset_mount_bytes, channel_bytes].map(&size);
        let mut lines = vec![
            format!("application I/O: {fuse} by FUSE, {datasets} by the dataset mount, {channel} by channels"),
            format!("chunk I/O: {} by TCP, {} by RDMA", size(tcp_chunk_bytes), size(rdma_bytes)),
        ];
        for (path, reason) in &self.unused {
            let path = if path == "rdma" { "RDMA".into() } else { path.replace('_', " ") };
            lines.push(format!("{path} not used: {reason}"));
        }
        lines
    }
}
