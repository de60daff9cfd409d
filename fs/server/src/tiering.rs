//! Schedules the tiering policies and the collector of evicted objects.
//!
//! The leader of shard 0 does this, because that shard has the root directories, which store the policies. It runs each
//! pass as a task of its own mover. A pass starts from the current state, so a new leader needs nothing from the old.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientError, Cluster};
use forebay_meta::OpenTable;
use forebay_mover::Stores;
use forebay_tier::evict::policy::{Policy, Pressure, REPORT_XATTR, Report, XATTR};
use forebay_types::{Cred, FsId, InodeId, SessionId, ShardId};
use forebay_wire::level::Level;
use forebay_wire::meta::{MetaReply, ReadOp, XattrWhen};
use forebay_wire::tier::{Progress, TaskSpec, TaskState, TierError, TierReply, TierRequest};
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

/// When a policy's next passes are due.
struct Schedule {
    policy: Policy,
    by_age: Instant,
    by_space: Instant,
}

async fn apply_policies(member: &Member, stores: &Stores) {
    let (mut led, mut pressure, mut schedules) = (None, Pressure::default(), BTreeMap::<FsId, Schedule>::new());
    loop {
        sleep(INTERVAL).await;
        let term = member.metadata.leads(SHARD).filter(|_| member.client.level() >= Level::TWO);
        let current = if term.is_some() { policies(member) } else { Vec::new() };
        if std::mem::replace(&mut led, term) != term && !current.is_empty() {
            pressure.took_over(member.clock.millis());
        }
        schedules.retain(|id, schedule| current.iter().any(|(fs, policy)| fs == id && *policy == schedule.policy));
        if current.is_empty() {
            stores.close().await;
        }
        for (fs, policy) in current {
            let now = Instant::now();
            let schedule = schedules.entry(fs).or_insert(Schedule { policy, by_age: now, by_space: now });
            if let Err(error) = apply_if_due(member, stores, fs, schedule, &mut pressure).await {
                tracing::debug!(%fs, %error, "cannot apply the tiering policy now");
                stores.close().await;
            }
        }
    }
}

async fn apply_if_due(
    member: &Member,
    stores: &Stores,
    fs: FsId,
    schedule: &mut Schedule,
    pressure: &mut Pressure,
) -> Result<(), ClientError> {
    let started = Instant::now();
    let mut free_bytes = 0;
    if let Some(marks) = schedule.policy.watermarks.filter(|_| started >= schedule.by_space) {
        let space = stores.filesystem(fs).await?.statfs().await?;
        let used_bytes = space.total_bytes.saturating_sub(space.free_bytes);
        free_bytes = pressure.excess(member.clock.millis(), marks, (used_bytes, space.total_bytes));
    }
    let interval = schedule.policy.interval_ms().map(Duration::from_millis);
    if free_bytes == 0 && (interval.is_none() || started < schedule.by_age) {
        return Ok(());
    }
    let is_current = || root_xattr::<Policy>(member, fs, XATTR).as_ref() == Some(&schedule.policy);
    let (progress, error) = run_task(member, TaskSpec::ApplyPolicy { fs, free_bytes }, is_current).await?;
    let freed_bytes = progress.done_bytes.saturating_sub(progress.saved_bytes);
    pressure.freed(member.clock.millis(), freed_bytes);
    // A pause as long as the pass keeps the walk of a huge tree from running all the time.
    let pause = started.elapsed().min(Duration::from_secs(3600));
    schedule.by_age = Instant::now() + interval.unwrap_or_default().max(pause);
    if error.is_some() || freed_bytes < free_bytes {
        schedule.by_space = Instant::now() + FRUITLESS_PAUSE.max(if freed_bytes == 0 { pause } else { Duration::ZERO });
    }
    let (time_s, error) = (member.metadata.now().secs, error.map(|error| error.to_string()));
    record(member, stores, fs, Report { time_s, files: progress.done_files, bytes: progress.done_bytes, error }).await
}

/// Logs and stores the report of a pass, unless it has nothing new.
async fn record(member: &Member, stores: &Stores, fs: FsId, report: Report) -> Result<(), ClientError> {
    let is_same_error = root_xattr::<Report>(member, fs, REPORT_XATTR).unwrap_or_default().error == report.error;
    if report.files > 0 {
        tracing::info!(%fs, files = report.files, bytes = report.bytes, "the tiering policy evicted files");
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
        if member.metadata.leads(SHARD).is_none() || member.client.level() < Level::TWO {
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
