//! A host's movers: the tasks that copy data to and from cold tiers.
//!
//! [`Mover`] starts, joins, polls and cancels tasks by id, and answers probes. `forebay_tier` decides what to move from
//! the current state. This module does the I/O, with the host's own filesystem session and the tier's credentials,
//! which only hosts can get.
//!
//! A task reads a file's extent map, moves its parts, and exchanges each part only if the map is unchanged. Otherwise
//! it reads the map again. Transient errors are retried until the task is cancelled. A permanent error fails the file,
//! and fails the task once the other files are done.
//!
//! A large import, recall or export gives shares of its files to all hosts ([`spread`]). [`uploads`] reads and
//! writes uploaded snapshots, also without a cluster.
//!
//! Invariants:
//!
//! * Data is read through the extents that were listed, never from the file's current contents, so an exchange never
//!   changes what the file contains.
//! * Cold data is verified before it is used ([`imported`], and the checksums of evicted objects).
//! * An object that an extent may be pinned to is saved before it is replaced ([`replaced`]).
//! * A task that could undo later changes stops once it has been started on another host ([`lease`]).
//! * A host's in-flight work is bounded.
//! * A cancelled task stops at its current await point, and ends only when its shares have stopped.
#![forbid(unsafe_code)]

mod checkpoint;
mod cold_check;
mod creates;
mod download;
mod error;
mod evict;
mod export;
mod identity;
mod import;
mod imported;
mod lease;
mod limiter;
mod overlap;
pub mod paths;
mod probe;
mod recall;
mod remove;
mod replaced;
mod same_directory;
mod scan;
mod spread;
mod stores;
mod task;
mod tier_check;
mod tiers;
mod transfer;
mod transfer_limits;
mod upload;
pub mod uploads;
mod walk;
mod warm;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_client::Cluster;
use forebay_net::ClusterKey;
use forebay_program::panics;
use forebay_tier::fence::{self, Fences};
use forebay_tier::progress::Outcome;
use forebay_tier::table::{Started, TableLimits, TaskTable};
use forebay_types::{FsId, TaskId, TierId, Uuid};
use forebay_wire::map::DriveClass;
use forebay_wire::tier::{
    JobTask, Progress, ShareStep, Staging, TaskSpec, TaskState, TierError, TierReply, TierRequest, WarmStep,
};
use futures::future::BoxFuture;
use tokio::task::JoinSet;

pub use self::evict::read_object;
use self::evict::read_verified;
pub use self::imported::read_for_file;
use self::lease::Lease;
use self::probe::{Probes, Source};
use self::spread::Shares;
pub use self::stores::Stores;
use self::task::{Task, Work};
pub use self::transfer_limits::TransferLimits;
pub use identity::{LISTABLE_PREFIX, check as check_tier_identity};

/// Maximum numbers of running tasks and of remembered finished tasks per host.
const LIMITS: TableLimits = TableLimits { running: 1024, ended: 4096 };
/// Maximum time that a poll waits for progress.
const POLL_MAX: Duration = Duration::from_secs(20);

type Table = Arc<Mutex<TaskTable<Arc<Task>>>>;

/// On the root of a downloaded filesystem: why the store refused the claim that protects the upload from deletion.
pub const UNCLAIMED_XATTR: &str = "trusted.forebay.unclaimed";

/// A host's mover service. Dropping it aborts its tasks.
pub struct Mover {
    stores: Arc<Stores>,
    table: Table,
    running: Mutex<JoinSet<()>>,
    probes: Probes,
    shares: Shares,
    /// Locked before `table` and `shares`, so that no task starts between setting a fence and counting the running tasks.
    fences: Mutex<Fences>,
}

/// Turns a panic in a request's work into its failure. The host goes on, and raises an alert.
fn contained<T>(work: impl Future<Output = Result<T, TierError>>) -> impl Future<Output = Result<T, TierError>> {
    let work = Box::pin(work);
    let work = panics::contain(async {
        panics::inject("mover");
        work.await
    });
    let reason = "a bug in Forebay ended this transfer on a storage host: report it to your site";
    async move { work.await.unwrap_or_else(|| Err(TierError::Invalid { reason: reason.to_owned() })) }
}

/// A guard that records a task's outcome, even if the task is aborted.
struct Ending {
    id: TaskId,
    task: Arc<Task>,
    table: Table,
    outcome: Option<Outcome>,
}

impl Ending {
    fn with(mut self, outcome: Outcome) {
        self.outcome = Some(outcome);
    }
}

impl Drop for Ending {
    fn drop(&mut self) {
        let broke_off = || Outcome::Failed(TierError::Invalid { reason: "the mover aborted the task".to_owned() });
        // Locked first, so that a requester who has seen the end does not join this run.
        let mut table = lock(&self.table);
        let progress = self.task.end(self.outcome.take().unwrap_or_else(broke_off));
        table.end(self.id, progress.state == TaskState::Done);
        drop(table);
        match &progress.state {
            TaskState::Failed(TierError::NoTask) => {
                tracing::info!(task = %self.id, "task stopped, because its requester has ended or may have gone to another host");
            }
            TaskState::Failed(error) => tracing::info!(task = %self.id, %error, "task failed"),
            _ => {}
        }
    }
}

impl Mover {
    /// Creates the mover service of the host `host_name`. Sessions and tiers are opened on first use.
    pub fn new(cluster: Cluster, host_name: String, key: ClusterKey, limits: TransferLimits) -> Arc<Self> {
        Arc::new(Self {
            stores: Arc::new(Stores::of_mover(cluster, host_name, key, limits)),
            table: Arc::new(Mutex::new(TaskTable::new(LIMITS))),
            running: Mutex::default(),
            probes: Probes::default(),
            shares: Shares::default(),
            fences: Mutex::default(),
        })
    }

    /// Handles a request.
    pub fn handle(&self, request: TierRequest) -> BoxFuture<'_, TierReply> {
        Box::pin(async move {
            let progress = match request {
                TierRequest::Start { task, spec } => self.start(task, *spec),
                TierRequest::Poll { task, wait_ms, version } => self.poll(task, wait_ms, version).await,
                TierRequest::Cancel { task } => self.task(task).and_then(|task| {
                    task.cancel();
                    task.report()
                }),
                TierRequest::Probe { tier, prefix, as_user, write } => {
                    return self.probe(Source::plain(tier, prefix, as_user, write)).await;
                }
                TierRequest::Survey { tier, prefix, as_user, write, include, exclude, links } => {
                    let survey = Some(scan::Filter { include, exclude, links: Some(links) });
                    return self.probe(Source { survey, ..Source::plain(tier, prefix, Some(as_user), write) }).await;
                }
                TierRequest::Generations { tier, prefix, as_user } => {
                    return self
                        .probe(Source { generations: true, ..Source::plain(tier, prefix, Some(as_user), false) })
                        .await;
                }
                TierRequest::LeftOut { task } => {
                    return self.task(task).map_or_else(TierReply::Error, |task| TierReply::LeftOut(task.left_out()));
                }
                TierRequest::Destination { task } => {
                    let found = self.task(task).map(|task| task.destination());
                    return found.map_or_else(TierReply::Error, TierReply::Destination);
                }
                TierRequest::FindExport(claim) => {
                    return TierReply::ExportFound(self.stores.export_claims.collide_with(&claim));
                }
                TierRequest::Share { share, step } => {
                    return self.share(share, step).await.unwrap_or_else(TierReply::Error);
                }
                TierRequest::ReadCold { object, len } => {
                    let read = evict::read_for_client(&self.stores, None, &object, len).await;
                    return read.map_or_else(TierReply::Error, TierReply::Data);
                }
                TierRequest::ReadColdOf { fs, ino, object, len, .. } => {
                    let read = evict::read_for_client(&self.stores, Some((fs, ino)), &object, len).await;
                    return read.map_or_else(TierReply::Error, TierReply::Data);
                }
                TierRequest::Store(request) => {
                    return self.try_store(*request).await.map_or_else(TierReply::Error, TierReply::Tried);
                }
                TierRequest::Identity { tier, step } => {
                    let written = identity::write(&self.stores, tier, step).await;
                    return written.map_or_else(TierReply::Error, |()| TierReply::Tried(Default::default()));
                }
                TierRequest::FindMarker { tier, marker } => {
                    let found = same_directory::find_marker(&self.stores, tier, marker).await;
                    return found.map_or_else(TierReply::Error, |()| TierReply::Tried(Default::default()));
                }
                // The host answers that itself, from its shards.
                TierRequest::MoveData(_) => return TierReply::DataMoved(None),
                TierRequest::Fence { fs, tier, token, hold_ms } => {
                    return self.fence(fs, tier, token, hold_ms).await.unwrap_or_else(TierReply::Error);
                }
            };
            progress.map_or_else(TierReply::Error, TierReply::Progress)
        })
    }

    async fn probe(&self, source: Source) -> TierReply {
        if let Err(error) = lock(&self.fences).admit_probe(self.stores.now_ms(), source.tier) {
            return TierReply::Error(error);
        }
        self.probes.probe(&self.stores, source).await.unwrap_or_else(TierReply::Error)
    }

    async fn share(&self, id: TaskId, step: ShareStep) -> Result<TierReply, TierError> {
        match step {
            ShareStep::Start(spec) => {
                let fences = lock(&self.fences);
                spec.tier.map_or(Ok(()), |tier| fences.admit_probe(self.stores.now_ms(), tier))?;
                if let Some(reply) = self.shares.start(&self.stores, id, *spec)? {
                    return Ok(reply);
                }
            }
            ShareStep::Poll => {}
            ShareStep::Stop => return self.shares.stop(id).await,
        }
        self.shares.poll(id).await
    }

    async fn fence(&self, fs: FsId, tier: TierId, token: Uuid, hold_ms: u32) -> Result<TierReply, TierError> {
        if hold_ms == 0 {
            // The next task must not find a detached tier in this host's copy of the map.
            self.stores.refresh_map().await?;
        }
        let mut fences = lock(&self.fences);
        let renewed = fences.set(self.stores.now_ms(), token, (fs, tier), hold_ms);
        let running = lock(&self.table).running_specs().filter(|spec| fence::uses(spec, fs, tier)).count() as u32;
        // A share may outlive the host of its task.
        Ok(TierReply::Fenced { running: running.max(self.shares.using(tier).min(1)), renewed })
    }

    fn start(&self, id: TaskId, spec: TaskSpec) -> Result<Progress, TierError> {
        let random = if Lease::is_needed_by(&spec) { Some(spread::new_id()?.0) } else { None };
        let make = |before: Option<&Arc<Task>>| {
            let after = before.map_or(0, |task| task.progress().version);
            Arc::new(match random {
                Some([a, b, c, d, ..]) => Task::with_lease(after, u32::from_le_bytes([a, b, c, d])),
                None => Task::new(after),
            })
        };
        let started = {
            let fences = lock(&self.fences);
            fences.admit(self.stores.now_ms(), &spec)?;
            lock(&self.table).start(id, &spec, make)?
        };
        let task = match started {
            Started::Joined(task) => return Ok(task.progress()),
            Started::New(task) => task,
        };
        tracing::debug!(task = %id, ?spec, "task starts");
        let ending = Ending { id, task: task.clone(), table: self.table.clone(), outcome: None };
        let work = Work::new(task.clone(), self.stores.clone(), fs_of(&spec));
        let mut running = lock(&self.running);
        while running.try_join_next().is_some() {}
        running.spawn(async move {
            let outcome = tokio::select! {
                biased;
                () = work.task.cancelled() => Outcome::Cancelled,
                result = contained(run_with_lease(&work, id, spec)) => result.map_or_else(Outcome::Failed, |()| Outcome::Finished),
            };
            spread::stop_all(&work).await;
            let outcome = match (outcome, work.task.take_first_error()) {
                (stopped @ (Outcome::Cancelled | Outcome::Failed(TierError::NoTask)), _) => stopped,
                (_, Some(error)) | (Outcome::Failed(error), None) => {
                    Outcome::Failed(tier_check::explain(&work.stores, |tier| tier.fs == work.fs, error).await)
                }
                (Outcome::Finished, None) => Outcome::Finished,
            };
            ending.with(outcome);
        });
        Ok(task.progress())
    }

    fn task(&self, id: TaskId) -> Result<Arc<Task>, TierError> {
        lock(&self.table).get(id).cloned()
    }

    async fn poll(&self, id: TaskId, wait_ms: u32, version: u64) -> Result<Progress, TierError> {
        let task = self.task(id)?;
        if let Some(lease) = &task.lease {
            lease.polled(&task, version);
        }
        let wait = Duration::from_millis(wait_ms.into()).min(POLL_MAX);
        // On a timeout, reply with the unchanged progress.
        let _ = tokio::time::timeout(wait, task.wait_for_change(version)).await;
        task.report()
    }

    /// The bytes that compactions of evicted packs have yet to copy, and their mean rate.
    pub fn compaction_progress(&self) -> (u64, u64) {
        let mut all = lock(&self.stores.compactions);
        all.retain(|(task, _)| matches!(task.progress().state, TaskState::Running | TaskState::Retrying(_)));
        all.iter().fold((0, 0), |(left_bytes, rate), (task, begun)| {
            let Progress { bytes, done_bytes, .. } = task.progress();
            (left_bytes + bytes.saturating_sub(done_bytes), rate + done_bytes / (begun.elapsed().as_secs() + 1))
        })
    }

    /// Aborts every task and ends the sessions. The tasks can be restarted on any host.
    pub async fn shutdown(&self) {
        let mut running = std::mem::take(&mut *lock(&self.running));
        running.shutdown().await;
        self.shares.shutdown().await;
        self.probes.shutdown().await;
        self.stores.close().await;
    }
}

/// The filesystem on which a task works.
pub fn fs_of(spec: &TaskSpec) -> FsId {
    match spec {
        TaskSpec::Import { fs, .. }
        | TaskSpec::Recall { fs, .. }
        | TaskSpec::Evict { fs, .. }
        | TaskSpec::Export { fs, .. }
        | TaskSpec::ApplyPolicy { fs, .. }
        | TaskSpec::Collect { fs, .. }
        | TaskSpec::CompactEvicted { fs, .. }
        | TaskSpec::Warm { fs, .. }
        | TaskSpec::Upload { fs, .. }
        | TaskSpec::Download { fs, .. }
        | TaskSpec::ReleaseTier { fs, .. }
        | TaskSpec::Own { fs, .. }
        | TaskSpec::Remove { fs, .. } => *fs,
        TaskSpec::Stage(staging) => staging.fs,
        TaskSpec::Job(task) => task.place().0,
        TaskSpec::Deliver(delivery) => delivery.fs,
    }
}

async fn run_with_lease(work: &Work, id: TaskId, spec: TaskSpec) -> Result<(), TierError> {
    let outlives_requester = Lease::outlives_requester(&spec);
    let running = Box::pin(run(work, spec));
    let Some(lease) = &work.task.lease else { return running.await };
    tokio::select! {
        ended = lease.allow(running) => ended,
        () = Box::pin(lease.keep(&work.stores, id, outlives_requester)) => Err(TierError::NoTask),
    }
}

async fn run(work: &Work, spec: TaskSpec) -> Result<(), TierError> {
    match spec {
        TaskSpec::Import { fs, into, tier, prefix, uid, gid, mode, sealed, as_user, include, exclude } => {
            let staging =
                Staging { fs, into, tier, prefix, uid, gid, mode, sealed, as_user, include, exclude, links: None };
            import::run(work, staging).await
        }
        TaskSpec::Stage(staging) => import::run(work, *staging).await,
        TaskSpec::Recall { root, range, .. } => recall::run(work, root, range, walk::WalkOptions::ROOT).await,
        TaskSpec::Evict { root, range, tier, .. } => evict::run(work, root, range, tier, walk::WalkOptions::ROOT).await,
        TaskSpec::Own { root, range, user, evict_to, .. } => {
            let how = walk::WalkOptions::own(user);
            match evict_to {
                Some(tier) => Box::pin(evict::run(work, root, range, tier, how)).await,
                None => Box::pin(recall::run(work, root, range, how)).await,
            }
        }
        TaskSpec::ApplyPolicy { free_bytes, .. } => evict::apply_policy(work, DriveClass::Hot, free_bytes).await,
        TaskSpec::Warm { step, .. } => match step {
            WarmStep::Demote(root) => Box::pin(warm::demote(work, root)).await,
            WarmStep::ApplyPolicy(free_bytes) => Box::pin(evict::demote_idle(work, free_bytes)).await,
            WarmStep::Evict(free_bytes) => Box::pin(evict::apply_policy(work, DriveClass::Warm, free_bytes)).await,
        },
        TaskSpec::CompactEvicted { dry_run, .. } => evict::compact(work, dry_run).await,
        TaskSpec::Collect { dry_run, legacy, .. } => evict::collect(work, dry_run, legacy).await,
        TaskSpec::Export { root, tier, prefix, as_user, conflict, manifest, marker, label, .. } => {
            let (id, tag) = (String::new(), String::new());
            let to = export::ExportTarget {
                tier,
                prefix,
                as_user,
                conflict,
                manifest,
                marker,
                label,
                id,
                tag,
                series: export::Series::Single,
            };
            export::run(work, root, to).await
        }
        TaskSpec::Deliver(delivery) => export::deliver(work, *delivery, false).await,
        TaskSpec::Job(task) => match *task {
            JobTask::Copy(delivery) => export::deliver(work, delivery, true).await,
            JobTask::Save { delivery, keep } => Box::pin(checkpoint::save(work, delivery, keep)).await,
            JobTask::Verify(staging) => Box::pin(checkpoint::verify(work, staging)).await,
        },
        TaskSpec::Remove { parent, name, .. } => remove::run(work, parent, &name).await,
        TaskSpec::Upload { snapshot, tier, .. } => upload::run(work, snapshot, tier).await,
        TaskSpec::Download { tier, manifest, .. } => download::run(work, tier, &manifest).await,
        TaskSpec::ReleaseTier { tier, .. } => identity::release(work, tier).await,
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
#[path = "lib_tests.rs"]
mod tests;
