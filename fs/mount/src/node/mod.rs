//! The node service: handles local requests from Slurm's Prolog and Epilog and from `forebay local`.
//!
//! [`Service`] attaches and detaches jobs, reports status and stops the daemon. The messages are defined in
//! [`forebay_control::node`]. [`node_call`] sends them, and [`force_unmount`] ends a mount whose daemon does not respond.
//!
//! The stager describes a job's view in `/job/<id>/.forebay/attach.json`. Next to it, each node creates the empty file
//! `nodes/<marks>/<node>.attached`, and then `.detached` once everything it wrote is durable. By `.session-<id>` the stager
//! notices that the node has fallen silent, and from the [`reports`] it learns of failed calls.
//!
//! Invariants:
//!
//! * This service never fails a job that has no view.
//! * A job that is marked detached has been flushed.
//! * Every request is idempotent.

mod attach;
mod call;
mod data_paths;
mod detach;
mod document;
pub(crate) mod force;
mod recall;
mod reports;
mod running;
mod server;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use forebay_client::{ClientError, Filesystem, absent_is_none};
use forebay_control::node::{Fault, FaultClass, NodeReply, NodeRequest, NodeStatus};
use forebay_types::{Attr, Cred, InodeId};
use forebay_wire::map::HostState;
use forebay_wire::meta::NewNode;
use tokio::sync::{mpsc, oneshot};

use crate::Passthrough;
use crate::node::data_paths::JobPaths;

pub use call::{NodeCallError, node_call};
pub(crate) use data_paths::DataPaths;
pub(crate) use force::real_path;
pub use force::{ForceError, force_unmount};
pub(crate) use running::NodeServer;
pub use server::Listener;

/// The directory of all marks, in a view's control directory.
const NODES: &str = "nodes";
/// Suffix of the mark that a node has attached a job.
const ATTACHED: &str = "attached";
/// Suffix of the mark that a node has flushed a job's writes.
const DETACHED: &str = "detached";
/// A node's report of the paths that a job's data took.
const PATHS: &str = "paths";

/// A request to stop the daemon, with a channel for the result.
pub struct StopRequest {
    /// Do not wait for anything.
    pub force: bool,
    /// Receives the result before the daemon exits.
    pub answer: oneshot::Sender<Result<(), Fault>>,
}

/// Handles requests from the node socket.
pub struct Service {
    fs: Filesystem,
    passthrough: Option<Arc<Passthrough>>,
    paths: DataPaths,
    mountpoint: PathBuf,
    first_pid: u32,
    stop_request: mpsc::Sender<StopRequest>,
    jobs: Mutex<Jobs>,
}

#[derive(Default)]
struct Jobs {
    /// Jobs attached by this daemon.
    attached: BTreeMap<u32, JobPaths>,
    /// Jobs whose Epilog has run but whose data is not flushed yet.
    flushing: BTreeSet<u32>,
}

impl Service {
    /// Creates the service for a filesystem mounted at `mountpoint`. Unmount requests go to `stop_request`.
    #[must_use]
    pub(crate) fn new(
        fs: Filesystem,
        passthrough: Option<Arc<Passthrough>>,
        paths: DataPaths,
        (mountpoint, first_pid): (&Path, u32),
        stop_request: mpsc::Sender<StopRequest>,
    ) -> Self {
        Self { fs, passthrough, paths, mountpoint: mountpoint.into(), first_pid, stop_request, jobs: Mutex::default() }
    }

    /// Handles a request.
    pub(crate) async fn answer(self: Arc<Self>, request: NodeRequest) -> NodeReply {
        match request {
            NodeRequest::Attach(asked) => self.attach(asked).await,
            NodeRequest::Detach(asked) => {
                crate::io_limit::LIMITS.remove(asked.job);
                self.detach(asked).await
            }
            NodeRequest::Limit(limit) => {
                tracing::info!(limit.job, limit.bytes_per_sec, limit.operations_per_sec, "limiting the job's I/O");
                crate::io_limit::LIMITS.set(limit);
                NodeReply::Limited
            }
            NodeRequest::Status => NodeReply::Status(Box::new(self.status())),
            NodeRequest::Unmount { force } => self.unmount(force).await,
            NodeRequest::Recall(request) => self.recall(request).await,
        }
    }

    fn status(&self) -> NodeStatus {
        let map = self.fs.cluster().known_map();
        let down = map.iter().flat_map(|map| &map.hosts).filter(|host| host.state == HostState::Down);
        NodeStatus {
            version: env!("CARGO_PKG_VERSION").into(),
            pid: std::process::id(),
            first_pid: self.first_pid,
            guard_missing: crate::guard::is_missing(),
            mountpoint: self.mountpoint.display().to_string(),
            filesystem: self.fs.name().into(),
            cluster: map.as_ref().map(|map| map.name.clone()).unwrap_or_default(),
            epoch: map.as_ref().map_or(0, |map| map.epoch.0),
            jobs: self.jobs().attached.keys().copied().collect(),
            dirty_bytes: self.fs.dirty_bytes(),
            operations_not_sent: self.fs.operations_not_sent(),
            read_cache: self.fs.read_cache_use(),
            passthrough: self.passthrough.as_ref().map(|copies| copies.usage()),
            unreachable_hosts: down.map(|host| host.name.clone()).collect(),
            dataset_mount: self.paths.datasets.as_ref().ok().map(|datasets| datasets.status()),
            paths: self.paths.of_node(),
        }
    }

    async fn unmount(&self, force: bool) -> NodeReply {
        let (answer, answered) = oneshot::channel();
        let ending =
            NodeReply::Failed(fault(FaultClass::Infra, "E-MOUNT-ENDING", "the client is already shutting down"));
        if self.stop_request.send(StopRequest { force, answer }).await.is_err() {
            return ending;
        }
        match answered.await {
            Ok(Ok(())) => NodeReply::Unmounting,
            Ok(Err(fault)) => NodeReply::Failed(fault),
            Err(_) => ending,
        }
    }

    fn jobs(&self) -> MutexGuard<'_, Jobs> {
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The control directory of a job's view; `None` where the job has no view.
    async fn control(&self, job: u32) -> Result<Option<InodeId>, ClientError> {
        // A directory that a user made could give another user's job any environment.
        let is_roots = |attr: &Attr| attr.uid == 0;
        let control = absent_is_none(self.fs.resolve(&Cred::ROOT, &format!("/job/{job}/.forebay")).await)?;
        let Some(control) = control.filter(|attr| is_roots(attr) && attr.mode & 0o022 == 0) else { return Ok(None) };
        let jobs = absent_is_none(self.fs.resolve(&Cred::ROOT, "/job").await)?;
        Ok(jobs.filter(is_roots).map(|_| control.ino))
    }

    /// Durably creates this node's mark in an attempt's directory.
    async fn mark(&self, attempt: InodeId, node: &str, mark: &str) -> Result<(), ClientError> {
        let name = format!("{node}.{mark}");
        self.fs.create(&Cred::ROOT, attempt, name.as_bytes(), NewNode::File, 0o644, false).await?;
        self.fs.sync_names().await
    }
}

/// Makes a [`Fault`].
pub(crate) fn fault(class: FaultClass, code: &str, text: impl Into<String>) -> Fault {
    Fault { class, code: code.into(), text: text.into() }
}

/// Whether a node name is safe to use in a file name.
fn is_node_name(name: &str) -> bool {
    !name.is_empty() && name.len() <= 200 && !name.contains(['/', '\0']) && !name.starts_with('.')
}
