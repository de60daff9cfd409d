//! Implements the stager's filesystem interface with the client library.
//!
//! The stager has one session at a time. It first fences its predecessor's sessions, so that a killed daemon's requests
//! in flight cannot overwrite this daemon's changes. If the cluster ends the stager's own session, for example after a
//! network outage, it opens a new one, unless the filesystem was restored or another stager has taken over meanwhile.

mod acl;
mod calls;
mod checkpoint;
mod clone;
mod datasets;
mod directories;
mod in_place;
mod inspect;
mod lease;
mod link;
mod mirror;
mod paths;
mod rest;
mod segments;
mod snapshots;
mod survey;
mod trees;
mod update;
mod view;
mod workspaces;

pub(crate) use self::update::Update;
pub(crate) use self::workspaces::parent_path as workspace_parent;

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use forebay_client::{ClientError, ClientOptions, Cluster, Filesystem};
use forebay_control::node::PathReport;
use forebay_control::view::{CONTROL, JOBS};
use forebay_net::{ClusterKey, Role};
use forebay_types::{Cred, FsId, InodeId, SessionId, TaskId, Uuid};
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::event::EventBody;
use forebay_wire::tier::{LeftOut, Progress, TaskSpec, TierError, TierReply, TierRequest, TierUser};
use tokio::sync::{Mutex, watch};

use crate::core::{CloneSource, NodeMark, Probed, ViewSpec};
use crate::forebay_fs::calls::{Calls, dataset_path};
use crate::fs::{Filter, Found, FsError, Holder, Located, StagingFs};
use crate::journal::Identity;
use crate::throughput::Throughput;
use crate::workspaces::Workspace;

/// How long one operation is retried before it fails with a transient error.
const TIMEOUT: Duration = Duration::from_secs(15);
static ROOT: Cred = Cred::ROOT;

/// Root access to one filesystem of a Forebay cluster.
pub struct ForebayFs {
    cluster: Cluster,
    name: String,
    client: String,
    id: FsId,
    identity: Identity,
    /// Why this stager must stop, once the filesystem no longer has this identity or the lease is lost.
    ousted: watch::Sender<Option<&'static str>>,
    lease: OnceLock<lease::Lease>,
    /// The reserved bytes that were published last, and when.
    published: std::sync::Mutex<Option<(u64, Instant)>>,
    opened: Mutex<Option<Calls>>,
    throughput: Arc<Throughput>,
}

impl ForebayFs {
    /// Connects to the cluster through `hosts` and opens a session on the filesystem `name`. `client` must be unique to
    /// one host's stager of one Slurm cluster: other sessions with that name belong to a predecessor and are fenced.
    pub async fn connect(
        hosts: Vec<String>,
        key: ClusterKey,
        name: &str,
        client: &str,
    ) -> Result<Arc<Self>, ClientError> {
        let options = ClientOptions { timeout: TIMEOUT, ..ClientOptions::default() };
        let cluster = Cluster::new(hosts, key, Role::Client, client, options);
        let fs = Filesystem::mount(&cluster, name, client).await?;
        let identity = match async { end_predecessors(&fs, client).await.and(identify(&fs).await) }.await {
            Ok(identity) => identity,
            Err(error) => {
                fs.abandon().await;
                return Err(error);
            }
        };
        let (id, name, client) = (fs.id(), name.into(), client.into());
        let (opened, (ousted, lease, published, throughput)) = (Mutex::new(Some(Calls { fs })), Default::default());
        Ok(Arc::new(Self { cluster, name, client, id, identity, ousted, lease, published, opened, throughput }))
    }

    /// Returns which contents the filesystem had when the stager connected.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Completes with the reason if the filesystem was restored or replaced, or another stager has taken over, while
    /// this one had no session. All calls fail from then on.
    pub async fn until_ousted(&self) -> &'static str {
        self.ousted.subscribe().wait_for(Option::is_some).await.ok().and_then(|reason| *reason).unwrap_or_default()
    }

    /// Returns the counts of what this connection's tasks have staged.
    #[must_use]
    pub fn throughput(&self) -> Arc<Throughput> {
        self.throughput.clone()
    }

    /// Appends to the cluster's event log.
    pub(crate) async fn record_event(&self, body: EventBody) -> Result<(), ClientError> {
        match self.cluster.ask(&ClusterRequest::RecordEvent { id: Cluster::new_task_id()?, body }).await? {
            ClusterReply::EventRecorded(_) => Ok(()),
            _ => Err(ClientError::UnexpectedReply { what: "RecordEvent" }),
        }
    }

    /// Resolves an absolute path without following symlinks; `None` if it does not exist.
    pub async fn find(&self, path: &str) -> Result<Option<forebay_types::Attr>, FsError> {
        self.with(path, async |calls| calls.find(path).await).await
    }

    /// Ends the session.
    pub async fn close(&self) {
        self.ousted.send_replace(Some("the stager is stopping"));
        if let Some(calls) = self.opened.lock().await.take() {
            calls.fs.abandon().await;
        }
    }

    /// Returns the current session, opening a new one if the last has ended.
    async fn calls(&self) -> Result<Calls, FsError> {
        let mut opened = self.opened.lock().await;
        if let Some(calls) = &*opened {
            return Ok(calls.clone());
        }
        if let Some(reason) = *self.ousted.borrow() {
            return Err(FsError::Unreachable { reason: reason.into() });
        }
        let fs = Filesystem::mount(&self.cluster, &self.name, &self.client).await.map_err(failed(self.name.clone()))?;
        let calls = Calls { fs };
        let reason = match self.reason_to_stop(&calls).await {
            Ok(None) => return Ok(opened.insert(calls).clone()),
            other => other,
        };
        calls.fs.abandon().await;
        let reason = reason.map_err(failed(self.name.clone()))?;
        self.ousted.send_replace(reason);
        Err(FsError::Unreachable { reason: reason.unwrap_or_default().into() })
    }

    /// Checks what has happened while the stager had no session, and takes the lease again for the new one.
    async fn reason_to_stop(&self, calls: &Calls) -> Result<Option<&'static str>, ClientError> {
        if identify(&calls.fs).await? != self.identity {
            return Ok(Some("the filesystem was restored or replaced"));
        }
        let Some(lease) = self.lease.get() else { return Ok(None) };
        Ok((!lease.retake(calls, &self.client).await?).then_some("another stager has taken over"))
    }

    /// Runs `work` in the current session. Errors name `path`. A session that has ended is dropped, so that the next
    /// call opens a new one.
    async fn with<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        path: &str,
        work: impl FnOnce(Calls) -> F,
    ) -> Result<T, FsError> {
        let calls = self.calls().await?;
        let session = calls.fs.session();
        let result = work(calls).await;
        if let Err(ClientError::SessionEnded) = result {
            self.drop_session(session).await;
        }
        result.map_err(failed(path.into()))
    }

    /// Like [`Self::with`], for other modules.
    pub(crate) async fn with_session<T, F: Future<Output = Result<T, ClientError>>>(
        &self,
        path: &str,
        work: impl FnOnce(Filesystem) -> F,
    ) -> Result<T, FsError> {
        self.with(path, |calls| work(calls.fs)).await
    }

    async fn drop_session(&self, session: SessionId) {
        let mut opened = self.opened.lock().await;
        if let Some(ended) = opened.take_if(|calls| calls.fs.session() == session) {
            tracing::warn!(%session, "the stager's session has ended; opening a new one");
            ended.fs.abandon().await;
        }
    }
}

async fn identify(fs: &Filesystem) -> Result<Identity, ClientError> {
    let restore = fs.last_restore().await?.map(|mark| String::from_utf8_lossy(&mark).into_owned());
    Ok(Identity { cluster: fs.cluster().map().await?.cluster.to_string(), fs: fs.id(), restore })
}

/// Fences all other sessions with this client name, on every shard.
async fn end_predecessors(fs: &Filesystem, client: &str) -> Result<(), ClientError> {
    let status = fs.status().await?;
    let others = status.sessions.iter().filter(|(session, of, ..)| of == client && *session != fs.session());
    for (session, ..) in others {
        fs.fence(*session).await?;
        tracing::info!(%session, "ending the session of a previous stager");
    }
    Ok(())
}

/// Returns a function that converts a client error on `path` to the stager's error type.
fn failed(path: String) -> impl FnOnce(ClientError) -> FsError {
    move |error| match error {
        ClientError::Tier(error) => FsError::Tier(error),
        ClientError::Posix(errno) => FsError::Namespace { path, errno },
        other => FsError::Unreachable { reason: other.to_string() },
    }
}

impl ForebayFs {
    /// The tier whose root is the longest prefix of a URI.
    fn find_tier(&self, map: &forebay_wire::map::ClusterMap, uri: &str) -> Option<Located> {
        let below = |url: &str| {
            let rest = uri.strip_prefix(url)?;
            (rest.is_empty() || rest.starts_with('/')).then(|| rest.trim_start_matches('/').to_owned())
        };
        let tiers = map.tiers.iter().filter(|tier| tier.fs == self.id);
        let found = tiers.filter_map(|tier| below(&tier.url).map(|prefix| (tier, prefix)));
        found.max_by_key(|(tier, _)| tier.url.len()).map(|(tier, prefix)| Located { tier: tier.id, prefix })
    }
}

#[async_trait]
impl StagingFs for ForebayFs {
    fn trees(&self) -> &dyn crate::fs::TreeFs {
        self
    }

    fn in_place(&self) -> &dyn crate::fs::PathFs {
        self
    }

    fn fs_id(&self) -> FsId {
        self.id
    }

    fn has_lease(&self) -> bool {
        self.lease.get().is_some_and(lease::Lease::is_valid)
    }

    async fn locate(&self, uri: &str) -> Result<Option<Located>, FsError> {
        // Tiers may have been attached since the map was last fetched.
        let map = self.cluster.current_map().await.map_err(failed(uri.into()))?;
        Ok(self.find_tier(&map, uri))
    }

    async fn with_own_keys(&self, at: Located, uid: u32) -> Result<Located, FsError> {
        let policy = self.cluster.access_policy().await.map_err(failed(at.prefix.clone()))?;
        let is_in_tier = |id| forebay_wire::access::site_tier(id) == at.tier;
        let own = policy.user_tiers.iter().filter(|it| it.uid == uid && is_in_tier(it.id) && it.covers(&at.prefix));
        Ok(Located { tier: own.max_by_key(|it| it.prefix.len()).map_or(at.tier, |it| it.id), ..at })
    }

    async fn probe(&self, at: &Located, user: TierUser, write: bool) -> Result<Found, FsError> {
        let request = TierRequest::Probe { tier: at.tier, prefix: at.prefix.clone(), as_user: Some(user), write };
        match self.cluster.probe(&request).await.map_err(failed(at.prefix.clone()))? {
            TierReply::Probed { files, bytes, file, pin } => {
                Ok(Found { files, bytes, file, pin: pin.to_string(), left_out: Vec::new() })
            }
            _ => Err(FsError::Unreachable { reason: "unexpected reply to a probe".into() }),
        }
    }

    async fn probe_part(&self, at: &Located, user: TierUser, filter: Filter, write: bool) -> Result<Found, FsError> {
        self.surveyed(at, user, filter, write).await.map(|(found, _)| found)
    }

    async fn ensure_dataset(&self, dataset: Uuid, uid: u32, gid: u32) -> Result<InodeId, FsError> {
        self.with(&dataset_path(dataset), async |calls| calls.ensure_dataset(dataset, (uid, gid)).await).await
    }

    async fn set_hold(&self, dataset: Uuid) -> Result<(), FsError> {
        self.with(&dataset_path(dataset), |calls| async move { calls.set_hold(dataset).await }).await
    }

    async fn drop_hold(&self, dataset: Uuid, holder: Holder) -> Result<(), FsError> {
        self.with(&dataset_path(dataset), |calls| async move { calls.drop_hold(dataset, holder).await }).await
    }

    async fn clone_files(&self, view: &str, source: &CloneSource, user: TierUser) -> Result<(), FsError> {
        let shown = match source {
            CloneSource::Input { name, .. } => format!("input {name}"),
            CloneSource::Output { files, .. } => files.path.replacen('/', ":", 1),
        };
        self.with(&shown, |calls| async move { clone::run(&calls, view, source, user).await })
            .await?
            .map_err(FsError::NotAtRest)
    }

    async fn find_workspace(&self, owner: &str, name: &str) -> Result<Option<Workspace>, FsError> {
        self.with(name, |calls| async move { calls.find_workspace(owner, name).await }).await
    }

    async fn probe_snapshot(&self, name: &str, path: &str, user: TierUser) -> Result<Probed, FsError> {
        self.with(&format!("snapshot://{name}/{path}"), async |calls| {
            snapshots::probe(&calls.fs, name, path, user).await.map_err(snapshots::stale_if_gone)
        })
        .await
    }

    async fn hold_snapshot(&self, snapshot: FsId, job: u32, held: bool) -> Result<(), FsError> {
        let noted = self.cluster.hold_snapshot(snapshot, job, held).await.map_err(snapshots::stale_if_gone);
        noted.map_err(failed(format!("snapshot {}", snapshot.snapshot_number())))
    }

    async fn create_view(&self, view: &ViewSpec) -> Result<(), FsError> {
        self.with(&format!("{JOBS}/{}", view.job), async |calls| calls.make_view(view).await).await
    }

    async fn move_view(&self, job: u32, to: &str) -> Result<(), FsError> {
        self.with(&format!("{JOBS}/{to}"), async |calls| calls.move_view(job, to).await).await
    }

    async fn write_control(&self, job: u32, name: &str, content: &[u8]) -> Result<(), FsError> {
        self.with(&format!("{JOBS}/{job}/{CONTROL}/{name}"), async |calls| calls.replace(job, name, content).await)
            .await
    }

    async fn paths(&self, view: &str) -> Result<BTreeMap<String, PathReport>, FsError> {
        let nodes = &format!("{JOBS}/{view}/{CONTROL}/nodes");
        self.with(nodes, |calls| async move { paths::read(&calls, nodes).await }).await
    }

    async fn nodes(&self, job: u32, restart: u32) -> Result<Vec<NodeMark>, FsError> {
        self.with(&format!("{JOBS}/{job}/{CONTROL}/nodes"), async |calls| calls.node_marks(job, restart).await).await
    }

    async fn resolve(&self, view: &str, path: &str) -> Result<Option<InodeId>, FsError> {
        Ok(self.find(&format!("{JOBS}/{view}/{path}")).await?.map(|attr| attr.ino))
    }

    async fn holds_files(&self, view: &str, path: &str) -> Result<bool, FsError> {
        let path = format!("{JOBS}/{view}/{path}");
        self.with(&path, async |calls| calls.holds_files(&path).await).await
    }

    async fn jobs_directory(&self) -> Result<InodeId, FsError> {
        self.with(JOBS, async |calls| calls.ensure_own(JOBS).await).await
    }

    async fn start_task(&self, task: TaskId, spec: TaskSpec) -> Result<(), FsError> {
        self.throughput.started(task, &spec);
        self.cluster.start_task(task, spec).await.map(drop).map_err(failed(format!("task {task}")))
    }

    async fn poll_task(&self, task: TaskId, version: u64) -> Result<Progress, FsError> {
        let polled = self.cluster.poll_task(task, version).await;
        match &polled {
            Ok(progress) => self.throughput.progressed(task, progress),
            Err(ClientError::Tier(TierError::NoTask)) => self.throughput.lost(task),
            Err(_) => {}
        }
        polled.map_err(failed(format!("task {task}")))
    }

    async fn left_out(&self, task: TaskId) -> Result<Vec<LeftOut>, FsError> {
        let reply = self.cluster.ask_mover(task, &TierRequest::LeftOut { task }).await;
        match reply.map_err(failed(format!("task {task}")))? {
            TierReply::LeftOut(left_out) => Ok(left_out),
            TierReply::Error(error) => Err(error.into()),
            _ => Err(FsError::Unreachable { reason: "unexpected reply about a finished task".into() }),
        }
    }

    async fn destination(&self, task: TaskId) -> Result<Option<String>, FsError> {
        let reply = self.cluster.ask_mover(task, &TierRequest::Destination { task }).await;
        match reply.map_err(failed(format!("task {task}")))? {
            TierReply::Destination(url) => Ok(url),
            TierReply::Error(error) => Err(error.into()),
            _ => Err(FsError::Unreachable { reason: "unexpected reply about a finished task".into() }),
        }
    }

    async fn cancel_task(&self, task: TaskId) -> Result<(), FsError> {
        match self.cluster.cancel_task(task).await {
            Ok(_) | Err(ClientError::Tier(TierError::NoTask)) => Ok(()),
            Err(error) => Err(failed(format!("task {task}"))(error)),
        }
    }
}
