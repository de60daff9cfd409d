//! Schedules the tiering policies and the collector of evicted objects.
//!
//! The leader of shard 0 does this, because that shard has the root directories, which store the policies. It runs each
//! pass as a task of its own mover. A pass starts from the current state, so a new leader needs nothing from the old.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientError, Cluster};
use forebay_cluster::placement::groups_for_rewrites;
use forebay_meta::OpenTable;
use forebay_mover::Stores;
use forebay_tier::evict::policy::{Policy, Pressure, REPORT_XATTR, Report, XATTR};
use forebay_types::{Cred, FsId, InodeId, SessionId, ShardId};
use forebay_wire::details::{BackgroundWork, DriveSpace};
use forebay_wire::map::DriveClass;
use forebay_wire::meta::{MetaReply, ReadOp, XattrWhen};
use forebay_wire::tier::{Progress, TaskSpec, TaskState, TierError, TierReply, TierRequest, WarmStep};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use crate::host::Member;

const SHARD: ShardId = ShardId(0);
/// Interval between checks for due work.
const INTERVAL: Duration = Duration::from_secs(1);
/// Interval between polls of a running task.
const POLL: Duration = Duration::from_millis(200);
/// A task that retries for this long without progress is cancelled, so that other filesystems get their turn.
const STALL: Duration = Duration::from_secs(120);
/// Pause after a pass that failed or could not free enough space.
const FRUITLESS_PAUSE: Duration = Duration::from_secs(10);
/// Interval between collections: the policy's age within these bounds, or else the upper one.
const COLLECT_EVERY_S: (u64, u64) = (5, 300);
/// A collection that takes longer than this is followed by a pause of ten times its duration.
const LONG_COLLECTION: Duration = Duration::from_secs(30);

/// Runs until the host stops.
pub(crate) async fn run(member: Arc<Member>, host_name: String) {
    let closes = async {
        loop {
            member.metadata.record_closes();
            sleep(INTERVAL).await;
        }
    };
    let stores = Stores::new(member.client.clone(), format!("policy@{host_name}"));
    tokio::join!(closes, apply_policies(&member, &stores), collect(&member));
}

/// Reads a JSON attribute of a filesystem's root from the local replica.
pub(crate) fn root_xattr<T: DeserializeOwned>(member: &Member, fs: FsId, name: &'static str) -> Option<T> {
    let op = ReadOp::GetXattr { ino: InodeId::ROOT, name: Bytes::from_static(name.as_bytes()) };
    let reply = member
        .metadata
        .read_applied(SHARD, |shard| shard.read(fs, SessionId(0), &Cred::ROOT, &op, &mut OpenTable::new()))?;
    let MetaReply::Bytes(value) = reply else { return None };
    serde_json::from_slice(&value).ok()
}

fn policies(member: &Member) -> Vec<(FsId, Policy)> {
    let map = member.map.get();
    let usable = map.filesystems.iter().filter(|fs| !fs.is_being_restored());
    usable.filter_map(|fs| Some((fs.id, root_xattr(member, fs.id, XATTR)?))).collect()
}

/// The passes of a policy, in their order.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// From the hot drives to the warm ones.
    Demote,
    /// From any drives to the cold tier by age, and from the hot ones for space.
    Evict,
    /// From the warm drives to the cold tier, for space.
    EvictWarm,
}

/// When a kind of pass is due again, and why the last one failed.
#[derive(Clone)]
struct Due {
    by_age: Instant,
    by_space: Instant,
    error: Option<String>,
}

struct Schedule {
    policy: Policy,
    /// By [`Pass`].
    passes: [Due; 3],
}

async fn apply_policies(member: &Member, stores: &Stores) {
    let (mut led, mut pressures, mut schedules) = (None, <[Pressure; 2]>::default(), BTreeMap::<FsId, Schedule>::new());
    loop {
        sleep(INTERVAL).await;
        let term = member.metadata.leads(SHARD);
        let current = if term.is_some() { policies(member) } else { Vec::new() };
        if std::mem::replace(&mut led, term) != term && !current.is_empty() {
            pressures.iter_mut().for_each(|pressure| pressure.took_over(member.clock.millis()));
        }
        schedules.retain(|id, schedule| current.iter().any(|(fs, policy)| fs == id && *policy == schedule.policy));
        if current.is_empty() {
            stores.close().await;
        }
        for (fs, policy) in current {
            let now = Instant::now();
            let passes = std::array::from_fn(|_| Due { by_age: now, by_space: now, error: None });
            let schedule = schedules.entry(fs).or_insert(Schedule { policy, passes });
            for pass in [Pass::Demote, Pass::Evict, Pass::EvictWarm] {
                let pressure = &mut pressures[usize::from(pass == Pass::EvictWarm)];
                if let Err(error) = apply_if_due(member, stores, (fs, pass), schedule, pressure).await {
                    tracing::debug!(%fs, %error, "cannot apply the tiering policy now");
                    stores.close().await;
                }
            }
        }
    }
}

/// Whether a policy has a kind of pass, and the cluster can make it now. Other alerts say why it cannot.
async fn is_possible(member: &Member, policy: &Policy, pass: Pass) -> bool {
    match pass {
        Pass::Demote => {
            policy.warm_after_s.is_some()
                && !groups_for_rewrites(&member.map.get(), DriveClass::Warm).is_empty()
                && !member.is_paused(BackgroundWork::Rewrite).await
        }
        Pass::Evict => policy.tier.is_some(),
        Pass::EvictWarm => policy.tier.is_some() && member.map.get().has_warm_drives(),
    }
}

async fn apply_if_due(
    member: &Member,
    stores: &Stores,
    (fs, pass): (FsId, Pass),
    Schedule { policy, passes }: &mut Schedule,
    pressure: &mut Pressure,
) -> Result<(), ClientError> {
    if pass == Pass::Demote && policy.warm_after_s.is_some() && !member.map.get().has_warm_drives() {
        let error = Some("the cluster has no warm drives: add some, or set the policy without --warm-after".to_owned());
        passes[pass as usize].error.clone_from(&error);
        let mut report = Report::default();
        (report.time_s, report.error) = (member.metadata.now().secs, error);
        return record(member, stores, fs, report).await;
    }
    if !is_possible(member, policy, pass).await {
        return Ok(());
    }
    let started = Instant::now();
    let can_demote = pass == Pass::Evict
        && started >= passes[Pass::Demote as usize].by_space
        && is_possible(member, policy, Pass::Demote).await;
    let due = &mut passes[pass as usize];
    let mut free_bytes = 0;
    if let Some(marks) = policy.watermarks.filter(|_| started >= due.by_space) {
        let space = match pass {
            Pass::Demote => member.space(DriveClass::Hot).await,
            Pass::EvictWarm => member.space(DriveClass::Warm).await,
            // This includes the filesystem's capacity, which only an eviction relieves.
            Pass::Evict => {
                let space = stores.filesystem(fs).await?.statfs().await?;
                Some(DriveSpace { total_bytes: space.total_bytes, free_bytes: space.free_bytes })
            }
        };
        let mut excess =
            |space: DriveSpace| pressure.excess(member.clock.millis(), marks, (space.used_bytes(), space.total_bytes));
        free_bytes = space.map_or(0, &mut excess);
        // The drives may have filled since the last demotion. The next one comes first.
        if free_bytes > 0 && can_demote && member.space(DriveClass::Hot).await.map_or(0, excess) > 0 {
            free_bytes = 0;
        }
    }
    let (interval, spec) = match pass {
        // A rebuild comes first, unless writers need the space.
        Pass::Demote if free_bytes == 0 && member.is_rebuilding() => return Ok(()),
        Pass::Demote => (policy.warm_interval_ms(), TaskSpec::Warm { fs, step: WarmStep::ApplyPolicy(free_bytes) }),
        Pass::Evict => (policy.interval_ms(), TaskSpec::ApplyPolicy { fs, free_bytes }),
        Pass::EvictWarm => (None, TaskSpec::Warm { fs, step: WarmStep::Evict(free_bytes) }),
    };
    let interval = interval.map(Duration::from_millis);
    let mut report = Report::default();
    if free_bytes > 0 || (interval.is_some() && started >= due.by_age) {
        let is_current = || root_xattr::<Policy>(member, fs, XATTR).as_ref() == Some(policy);
        let (progress, error) = run_task(member, spec, is_current).await?;
        let freed_bytes = if pass == Pass::Demote {
            (report.warm_files, report.warm_bytes) = (progress.done_files, progress.moved_bytes);
            progress.moved_bytes
        } else {
            (report.files, report.bytes) = (progress.done_files, progress.done_bytes);
            progress.done_bytes.saturating_sub(progress.saved_bytes)
        };
        pressure.freed(member.clock.millis(), freed_bytes);
        // A pause as long as the pass keeps the walk of a huge tree from running all the time.
        let pause = started.elapsed().min(Duration::from_secs(3600));
        due.by_age = Instant::now() + interval.unwrap_or_default().max(pause);
        if error.is_some() || freed_bytes < free_bytes {
            due.by_space = Instant::now() + FRUITLESS_PAUSE.max(if freed_bytes == 0 { pause } else { Duration::ZERO });
        }
        due.error = error.map(|error| error.to_string());
    } else if interval.is_some() || started < due.by_space || due.error.take().is_none() {
        // Otherwise the shortage that the error was about is over, and no later pass would clear it.
        return Ok(());
    }
    (report.time_s, report.error) = (member.metadata.now().secs, passes.iter().find_map(|due| due.error.clone()));
    record(member, stores, fs, report).await
}

/// Logs and stores the report of a pass, unless it has nothing new.
async fn record(member: &Member, stores: &Stores, fs: FsId, report: Report) -> Result<(), ClientError> {
    let is_same_error = root_xattr::<Report>(member, fs, REPORT_XATTR).unwrap_or_default().error == report.error;
    if report.files > 0 {
        tracing::info!(%fs, files = report.files, bytes = report.bytes, "the tiering policy evicted files");
    } else if report.warm_bytes > 0 {
        let (files, bytes) = (report.warm_files, report.warm_bytes);
        tracing::info!(%fs, files, bytes, "the tiering policy moved files to the warm drives");
    } else if is_same_error {
        return Ok(());
    }
    if let Some(error) = report.error.as_ref().filter(|_| !is_same_error) {
        tracing::warn!(%fs, error, "the tiering policy left files hot, and will try again");
    }
    let value = serde_json::to_vec(&report).expect("strings and numbers always serialize");
    let session = stores.filesystem(fs).await?;
    session.setxattr(&Cred::ROOT, InodeId::ROOT, REPORT_XATTR.as_bytes(), &value, XattrWhen::Always).await
}

async fn collect(member: &Member) {
    // The end of each filesystem's last collection, and the least pause after it.
    let mut last = BTreeMap::<FsId, (Instant, Duration)>::new();
    loop {
        sleep(INTERVAL).await;
        if member.metadata.leads(SHARD).is_none() {
            last.clear();
            continue;
        }
        let tiered: Vec<FsId> = member.map.get().tiers.iter().map(|tier| tier.fs).collect();
        for fs in tiered {
            let age_s = root_xattr::<Policy>(member, fs, XATTR).and_then(|policy| policy.move_after_s);
            let every = Duration::from_secs(age_s.unwrap_or(u64::MAX).clamp(COLLECT_EVERY_S.0, COLLECT_EVERY_S.1));
            let (ended, pause) = *last.entry(fs).or_insert((Instant::now(), Duration::ZERO));
            if ended.elapsed() < every.max(pause) {
                continue;
            }
            let started = Instant::now();
            match run_task(member, TaskSpec::Collect { fs, dry_run: false, legacy: false }, || true).await {
                Ok((progress, None)) if progress.done_files == 0 => {}
                Ok((Progress { done_files, done_bytes, .. }, None)) => {
                    tracing::info!(%fs, objects = done_files, bytes = done_bytes, "deleted unreferenced objects");
                }
                Ok((_, Some(error))) => tracing::info!(%fs, %error, "cannot collect evicted objects, will try again"),
                Err(error) => tracing::debug!(%fs, %error, "cannot start a collection now"),
            }
            let took = started.elapsed();
            last.insert(fs, (Instant::now(), if took > LONG_COLLECTION { 10 * took } else { Duration::ZERO }));
        }
    }
}

/// Runs a task on this host's mover until it ends, stalls, or is no longer wanted. Returns its progress and its error.
async fn run_task(
    member: &Member,
    spec: TaskSpec,
    is_wanted: impl Fn() -> bool,
) -> Result<(Progress, Option<TierError>), ClientError> {
    let task = Cluster::new_task_id()?;
    let mut request = TierRequest::Start { task, spec: Box::new(spec) };
    // The bytes that were done when the task began to retry, and when that was.
    let mut retrying: Option<(u64, Instant)> = None;
    loop {
        let progress = match member.mover.handle(request).await {
            TierReply::Progress(progress) => progress,
            TierReply::Error(error) => return Err(error.into()),
            _ => return Err(ClientError::UnexpectedReply { what: "a task" }),
        };
        retrying = retrying.filter(|(done_bytes, _)| *done_bytes == progress.done_bytes);
        let stalled = match progress.state.clone() {
            TaskState::Done | TaskState::Cancelled => return Ok((progress, None)),
            TaskState::Failed(error) => return Ok((progress, Some(error))),
            TaskState::Running => None,
            TaskState::Retrying(error) => {
                let (_, since) = retrying.get_or_insert((progress.done_bytes, Instant::now()));
                (since.elapsed() >= STALL).then_some(error)
            }
        };
        if stalled.is_some() || member.metadata.leads(SHARD).is_none() || !is_wanted() {
            member.mover.handle(TierRequest::Cancel { task }).await;
            return Ok((progress, stalled));
        }
        sleep(POLL).await;
        request = TierRequest::Poll { task, wait_ms: 0, version: 0 };
    }
}
