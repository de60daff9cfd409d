//! Detaches a tier only if no transfer, file, snapshot, clone or job needs it.
//!
//! The movers of all hosts are fenced first, so that no import or eviction adds a file that the scan misses. The fence
//! is renewed during the scan and once more before the detach, which fails if the fence had a gap.

use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use forebay_client::{ClientError, Cluster, Filesystem, absent_is_none};
use forebay_control::view::{CONTROL, ControlFile, JOBS};
use forebay_net::call_tier;
use forebay_types::{Cred, Errno, FileKind, InodeId, Uuid};
use forebay_wire::cluster::{AdminRequest, ClusterError};
use forebay_wire::map::{ClusterMap, HostState, TierEntry};
use forebay_wire::tier::{TaskSpec, TierError, TierReply, TierRequest};
use serde_json::Value;
use tokio::task::JoinSet;

use super::{usage, users};
use crate::operations::{UsageError, bytes, task};

const HOLD_MS: u32 = 60_000;
const RENEW_EVERY: Duration = Duration::from_secs(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// How long files that were just removed may take to leave the metadata.
const REMOVAL_WAIT: Duration = Duration::from_secs(15);
const REMOVAL_POLL: Duration = Duration::from_millis(500);
/// Maximum size of a job control file that is read.
const CONTROL_MAX_BYTES: u32 = 4 << 20;

/// A tier that is being detached.
struct Detach<'a> {
    fs: &'a Filesystem,
    map: &'a ClusterMap,
    tier: &'a TierEntry,
    token: Uuid,
}

/// Detaches the tier `name`, or fails with an error that says what still uses it.
pub async fn if_unused(fs: &Filesystem, name: &str) -> anyhow::Result<()> {
    let map = fs.cluster().current_map().await?;
    let tier = map.tiers.iter().find(|tier| tier.fs == fs.id() && tier.name == name);
    let tier = tier.ok_or_else(|| ClusterError::NotFound { what: "tier".into(), name: name.into() })?;
    let detach = Detach { fs, map: &map, tier, token: Cluster::new_task_id()? };
    let result = detach.run().await;
    if let Err(error) = detach.fence(0).await {
        tracing::warn!("imports and evictions may be refused for up to {} s: {error:#}", HOLD_MS / 1000);
    }
    result
}

/// Deletes a filesystem's own records from a tier.
pub async fn release(cluster: &Cluster, tier: &TierEntry) -> Result<(), ClientError> {
    task::run_quietly(cluster, TaskSpec::ReleaseTier { fs: tier.fs, tier: tier.id }).await.map(drop)
}

impl Detach<'_> {
    async fn run(&self) -> anyhow::Result<()> {
        let (running, _) = self.fence(HOLD_MS).await?;
        if running > 0 {
            return Err(self.in_use(format!("{running} imports, evictions or stage-outs are running; wait for them")));
        }
        let renewing = async {
            loop {
                tokio::time::sleep(RENEW_EVERY).await;
                if let Err(error) = self.renew().await {
                    return error;
                }
            }
        };
        tokio::select! {
            error = renewing => return Err(error),
            checked = self.check() => checked?,
        }
        self.renew().await?;
        let request = AdminRequest::DetachTier { fs: self.fs.name().into(), name: self.tier.name.clone() };
        self.fs.cluster().administer(request).await?;
        Ok(())
    }

    async fn check(&self) -> anyhow::Result<()> {
        self.check_files().await?;
        self.check_jobs().await?;
        let tiers = [self.tier.id];
        let mut found = users::in_snapshots(self.fs, &tiers).await?;
        if found.is_none() {
            found = users::in_clones(self.fs.cluster(), self.fs.id(), &tiers).await?;
        }
        if let Some(reason) = found {
            return Err(self.in_use(reason));
        }
        if let Err(error) = self.clean_up().await {
            let (fs, error) = (self.fs.name(), forebay_program::console::with_causes(&error));
            forebay_program::message!(
                "forebay: warning: evicted objects may remain in the tier ({error}): to delete them, attach it again and \
                 run 'forebay fs tier collect {fs}'"
            );
        }
        Ok(())
    }

    /// Deletes the evicted objects, which nothing needs any more, and then the filesystem's own records.
    async fn clean_up(&self) -> Result<(), ClientError> {
        let (cluster, fs) = (self.fs.cluster(), self.fs.id());
        match task::run_quietly(cluster, TaskSpec::Collect { fs, dry_run: false, legacy: false }).await {
            // Nothing was evicted to a tier that the hosts may not list.
            Ok(_)
            | Err(ClientError::Tier(TierError::Forbidden { .. } | TierError::TierFault { is_denial: true, .. })) => {}
            Err(error) => return Err(error),
        }
        release(cluster, self.tier).await
    }

    fn in_use(&self, reason: String) -> anyhow::Error {
        UsageError::TierInUse { tier: self.tier.name.clone(), reason }.into()
    }

    async fn renew(&self) -> anyhow::Result<()> {
        let (_, renewed) = self.fence(HOLD_MS).await?;
        if !renewed {
            bail!("a storage host started during the check, so tier '{}' stays attached: try again", self.tier.name);
        }
        Ok(())
    }

    /// Sets the fence on every live host. Returns the number of conflicting tasks that are still running, and whether
    /// all hosts already had the fence.
    async fn fence(&self, hold_ms: u32) -> anyhow::Result<(u32, bool)> {
        let cluster = self.fs.cluster();
        let map = cluster.current_map().await?;
        let mut calls = JoinSet::new();
        for host in map.hosts.iter().filter(|host| host.state == HostState::Up) {
            let request = TierRequest::Fence { fs: self.tier.fs, tier: self.tier.id, token: self.token, hold_ms };
            let (peer, name) = (cluster.peer(&host.address), host.name.clone());
            calls.spawn(async move { (name, call_tier(&peer, &request, CALL_TIMEOUT).await) });
        }
        let (mut all_running, mut all_renewed) = (0, true);
        for (host, reply) in calls.join_all().await {
            match reply.with_context(|| format!("host {host}"))? {
                TierReply::Fenced { running, renewed } => {
                    all_running += running;
                    all_renewed &= renewed;
                }
                TierReply::Error(error) => return Err(ClientError::Tier(error)).context(format!("host {host}")),
                _ => bail!("unexpected reply to Fence from host {host}"),
            }
        }
        Ok((all_running, all_renewed))
    }

    async fn check_files(&self) -> anyhow::Result<()> {
        let (started, mut recalled) = (Instant::now(), std::collections::BTreeSet::new());
        loop {
            let Some(usage) = usage::scan(self.fs).await?.remove(&self.tier.id) else { return Ok(()) };
            let found = format!("{} files have {} only there", usage.files, bytes(usage.bytes));
            for (ino, _) in &usage.examples {
                if let Some(example) = self.describe(*ino).await? {
                    let recall = format!("forebay fs recall {} /", self.fs.name());
                    return Err(self.in_use(format!("{found}, such as {example}; remove them, or run '{recall}'")));
                }
            }
            if started.elapsed() >= REMOVAL_WAIT {
                // No program can close the files of a node that has crashed, and one that is only paused needs their data.
                let due: Vec<InodeId> =
                    usage.examples.iter().map(|it| it.0).filter(|ino| recalled.insert(*ino)).collect();
                if due.is_empty() {
                    return Err(self.in_use(format!("{found}, which are removed but still open; close them")));
                }
                forebay_program::message!("forebay: recalling {} files that are removed but still open", due.len());
                for root in due {
                    let recall = TaskSpec::Recall { fs: self.fs.id(), root, range: None };
                    if let Err(error) = task::run_quietly(self.fs.cluster(), recall).await {
                        tracing::warn!("cannot recall {root}: {error}");
                    }
                }
            }
            tokio::time::sleep(REMOVAL_POLL).await;
        }
    }

    /// Returns a file's path or inode number, or `None` if it has been removed.
    async fn describe(&self, ino: InodeId) -> anyhow::Result<Option<String>> {
        // Resolve the path first: reading the directory makes a client flush a removal that it has buffered.
        let path = self.fs.checker().path_of_inode(ino).await;
        match self.fs.getattr(ino).await {
            Ok(attr) if attr.nlink > 0 => Ok(Some(path.unwrap_or_else(|| format!("inode {}", ino.0)))),
            Ok(_) | Err(ClientError::Posix(Errno::NoEntry | Errno::Stale)) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Checks that no job needs the tier. Reads the jobs' views, since the stager may be on another machine or stopped.
    async fn check_jobs(&self) -> anyhow::Result<()> {
        let Some(jobs) = absent_is_none(self.fs.resolve(&Cred::ROOT, JOBS).await)? else { return Ok(()) };
        let views = absent_is_none(self.fs.list(&Cred::ROOT, jobs.ino).await)?.unwrap_or_default();
        for view in views.iter().filter(|view| view.kind == FileKind::Directory) {
            if let Some(uri) = self.needed_by(view.ino).await? {
                let job = view.name.escape_ascii();
                return Err(self.in_use(format!("job {job} still needs {uri}; wait for the job, or cancel it")));
            }
        }
        Ok(())
    }

    /// Returns a source or destination in the tier that this view's job still needs.
    async fn needed_by(&self, view: InodeId) -> Result<Option<String>, ClientError> {
        let control = absent_is_none(self.fs.lookup(&Cred::ROOT, view, CONTROL.as_bytes()).await)?;
        // A user can replace the control directory, so trust it only if root owns it.
        let Some(control) = control.filter(|attr| attr.uid == 0) else { return Ok(None) };
        let read = async |file: ControlFile| {
            let text = self.fs.read_named(&Cred::ROOT, control.ino, file.name().as_bytes(), CONTROL_MAX_BYTES).await;
            let Some(text) = absent_is_none(text)?.flatten() else { return Ok::<_, ClientError>(Value::Null) };
            serde_json::from_slice::<Value>(&text).map_err(|error| {
                let (name, remedy) = (file.name(), "try again, or give --force");
                let reason = format!("a job may need the tier, but its {name} cannot be read ({error}): {remedy}");
                forebay_wire::tier::TierError::Invalid { reason }.into()
            })
        };
        // Do not use the phase in status.json, which release 0.1.0 can leave out of date.
        let attach = read(ControlFile::Attach).await?;
        let phase = attach["phase"].as_str().unwrap_or_default();
        if matches!(phase, "DONE" | "CLOSED") {
            return Ok(None);
        }
        let status = read(ControlFile::Status).await?;
        let stages_in = matches!(phase, "RESOLVING" | "ADMITTED" | "STAGING" | "WAIT_INFRA");
        let inputs = status["inputs"].as_array().into_iter().flatten().filter(|_| stages_in);
        let outputs = status["outputs"].as_array().into_iter().flatten().filter(|output| output["committed"] != true);
        let mut uris = inputs.chain(outputs).filter_map(|entry| entry["uri"].as_str());
        Ok(uris.find(|uri| self.is_only_tier_of(uri)).map(str::to_owned))
    }

    /// Whether a URI is below this tier and no other.
    fn is_only_tier_of(&self, uri: &str) -> bool {
        let holds = |tier: &&TierEntry| {
            tier.fs == self.tier.fs
                && uri.strip_prefix(&tier.url).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        self.map.tiers.iter().filter(holds).map(|tier| tier.id).eq([self.tier.id])
    }
}
