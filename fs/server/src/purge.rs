//! Schedules the purging of each filesystem that has a policy.
//!
//! The leader of shard 0 does this, as it does for the tiering policies. Each filesystem has a task with a session of its
//! own, which reads the clocks and takes the steps that are due.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use forebay_client::{ClientError, Cluster, Filesystem};
use forebay_mover::Stores;
use forebay_purge::clock::{Clock, Reading};
use forebay_purge::pass::{self, Advanced};
use forebay_purge::store::Store;
use forebay_types::{FsId, ShardId};
use forebay_wire::cluster::ClusterRequest;
use forebay_wire::event::{EventBody, EventCategory, EventSeverity};
use forebay_wire::purge::{PurgePolicy, XATTR};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::host::Member;
use crate::tiering::root_xattr;

/// Interval between checks for changed policies.
const INTERVAL: Duration = Duration::from_secs(1);
/// Least pause after a failure.
const RETRY: Duration = Duration::from_secs(10);
/// A failure is reported when it has happened this often in a row.
const FAILURES_REPORTED: u32 = 6;

/// Counts the purges that keep failing. Each holds a clone meanwhile.
#[derive(Clone, Default)]
pub(crate) struct Failing(Arc<()>);

impl Failing {
    pub fn count(&self) -> u64 {
        Arc::strong_count(&self.0) as u64 - 1
    }
}

/// A purge's failures in a row.
#[derive(Default)]
struct Failures {
    count: u32,
    _reported: Option<Failing>,
}

/// Runs until the host stops.
pub(crate) async fn run(member: Arc<Member>, host_name: String) {
    let (mut tasks, mut running) = (JoinSet::new(), BTreeMap::<FsId, (_, PurgePolicy, oneshot::Sender<()>)>::new());
    loop {
        // Nothing announces a new policy.
        sleep(INTERVAL).await;
        while tasks.try_join_next().is_some() {}
        let (term, map) = (member.metadata.leads(ShardId(0)), member.map.get());
        let usable =
            map.filesystems.iter().filter(|fs| term.is_some() && !fs.is_being_restored() && !fs.is_being_deleted());
        let wanted: BTreeMap<FsId, PurgePolicy> =
            usable.filter_map(|fs| Some((fs.id, root_xattr(&member, fs.id, XATTR)?))).collect();
        let before = running.len();
        running.retain(|fs, (of, policy, _)| *of == term && wanted.get(fs) == Some(policy));
        if running.len() < before {
            // A task that was just stopped must end before the next one starts.
            continue;
        }
        for (fs, policy) in wanted {
            if running.contains_key(&fs) {
                continue;
            }
            let (stop, stopped) = oneshot::channel();
            running.insert(fs, (term, policy.clone(), stop));
            let (member, name) = (member.clone(), format!("purge@{host_name}"));
            tasks.spawn(async move {
                let stores = Stores::new(member.client.clone(), name);
                tokio::select! {
                    () = purge(&member, &stores, fs, &policy) => {}
                    _ = stopped => {}
                }
                stores.close().await;
            });
        }
    }
}

/// Returns only when purging is off, and nothing is left to remove.
async fn purge(member: &Member, stores: &Stores, id: FsId, policy: &PurgePolicy) {
    let mut failures = Failures::default();
    loop {
        let attempt = async {
            let fs = stores.filesystem(id).await?;
            let store = Store::open(&fs).await?;
            let reading = Reading::take(&fs).await?;
            let mut clock = store.clock().await?.unwrap_or_else(|| Clock::starting_at(reading));
            // No host has read the clocks since the stored reading.
            clock.advance(reading, 0, policy.tolerance_s());
            store.set_clock(Some(&clock)).await?;
            let clock = watch::Sender::new(clock);
            tokio::select! {
                failed = keep_time(&fs, &store, policy, &clock) => failed?,
                ended = take_steps(member, (&fs, &store), policy, &clock, &mut failures) => ended?,
            }
            store.set_clock(None).await
        };
        let Err::<(), ClientError>(error) = attempt.await else { return };
        failures.count += 1;
        if failures.count == FAILURES_REPORTED {
            failures = Failures { _reported: Some(member.failing_purges.clone()), ..failures };
            let name = member.map.get().filesystems.iter().find(|fs| fs.id == id).map(|fs| fs.name.clone());
            report(member, EventSeverity::Warning, &name.unwrap_or_default(), format!("cannot go on: {error}")).await;
        }
        tracing::debug!(%id, %error, "cannot purge now");
        stores.close().await;
        // The cause is elsewhere, and a walk starts over.
        sleep(RETRY * failures.count.min(360)).await;
    }
}

/// Returns only with an error.
async fn keep_time(
    fs: &Filesystem,
    store: &Store,
    policy: &PurgePolicy,
    clock: &watch::Sender<Clock>,
) -> Result<(), ClientError> {
    let (mut last, mut was_wrong) = (Instant::now(), false);
    loop {
        // A gap after a failover is as long as this, at least.
        sleep(Duration::from_secs((policy.tolerance_s() / 3).min(60))).await;
        let (reading, mut now) = (Reading::take(fs).await?, clock.borrow().clone());
        let passed_s = std::mem::replace(&mut last, Instant::now()).elapsed().as_secs();
        let gap_s = now.advance(reading, passed_s, policy.tolerance_s());
        if let Some(gap_s) = gap_s.filter(|_| !was_wrong) {
            tracing::info!(
                fs = fs.name(),
                gap_s,
                "a host's clock has jumped or differs: purging does not count that time"
            );
        }
        was_wrong = gap_s.is_some();
        store.set_clock(Some(&now)).await?;
        clock.send_replace(now);
    }
}

async fn take_steps(
    member: &Member,
    (fs, store): (&Filesystem, &Store),
    policy: &PurgePolicy,
    clock: &watch::Sender<Clock>,
    failures: &mut Failures,
) -> Result<(), ClientError> {
    let mut last_error = None;
    loop {
        let now = clock.borrow().clone();
        let Advanced { pass, removed, error, is_finished } = pass::advance(store, policy, &now).await?;
        *failures = Failures::default();
        if is_finished {
            return Ok(());
        }
        if let Some(purged) = pass.as_ref().map(|pass| pass.purged).filter(|purged| purged.files > 0) {
            let text = format!("has purged {} files with {} bytes", purged.files, purged.bytes);
            report(member, EventSeverity::Info, fs.name(), text).await;
        }
        if !removed.is_empty() {
            let text = format!("has removed the purged files of {} users after the grace period", removed.len());
            report(member, EventSeverity::Info, fs.name(), text).await;
        }
        if let Some(error) = error.or(pass.and_then(|pass| pass.error)).filter(|it| last_error.as_ref() != Some(it)) {
            report(member, EventSeverity::Warning, fs.name(), format!("has left something out: {error:?}")).await;
            last_error = Some(error);
        }
        // The steps are due by time.
        sleep(Duration::from_secs((policy.notice_s.min(policy.grace_s) / 20).clamp(1, 3_600))).await;
    }
}

async fn report(member: &Member, severity: EventSeverity, fs: &str, what: String) {
    let text = format!("the purge of filesystem '{fs}' {what}");
    tracing::info!("{text}");
    let body = EventBody { category: EventCategory::Tier, severity, actor: "purge".into(), text };
    if let Ok(id) = Cluster::new_task_id() {
        // The log has it too.
        let _ = member.client.ask(&ClusterRequest::RecordEvent { id, body }).await;
    }
}
