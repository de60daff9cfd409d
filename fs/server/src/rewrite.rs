//! The rewrite: each shard leader moves the live data of some of its shard's stripes into new ones.
//!
//! That compacts sparse stripes, converts stripes to the cluster's erasure code, and empties oversized placement groups.
//! A round makes a [`survey`] of each shard, derives a [`plan`], and [copies](copy) it batch by batch. Shared data is
//! copied once, and files, clones and snapshots go on sharing it. No progress is stored: a new leader starts with a survey.
//!
//! Data stays on its class of drives, unless a mover asks for it to be moved ([`classes`]).

mod classes;
mod copy;
mod plan;
mod progress;
mod survey;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_cluster::placement::groups_for_rewrites;
use forebay_mover::Stores;
use forebay_types::ShardId;
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::details::{BackgroundWork, DriveSpace};
use forebay_wire::map::{ClusterMap, DriveClass, HostState};

use self::plan::{Batch, Goal, Reason, WarmGroups};
pub(crate) use self::progress::Rewrites;
use self::survey::{Census, ShardState};
use crate::host::Member;
use crate::monitoring::counters::Counters;

/// Interval between checks for due surveys, and for free space.
const INTERVAL: Duration = Duration::from_secs(1);
/// Least interval between surveys of a shard that has no work.
const SURVEY_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after such a survey is at least this many times its duration.
const SURVEY_PAUSE_FACTOR: u32 = 50;
/// How old the cluster group's list of oversized groups may be.
const DETAILS_AGE: Duration = Duration::from_secs(2);
/// Writers are short of space when a drive has less than this fraction free.
const SHORT_PART: u64 = 8;
/// After this many batches have failed in a row, the shard waits for its next survey.
const FAILURES_MAX: u32 = 8;

/// The host's background task for rewrites.
pub(crate) struct Rewriter {
    member: Arc<Member>,
    counters: Arc<Counters>,
    /// The task's own sessions, which take no leases. They are closed whenever the task is idle.
    stores: Arc<Stores>,
}

impl Drop for Rewriter {
    /// A session goes on being renewed while its process lives, and would keep an interrupted batch's stripes pinned.
    fn drop(&mut self) {
        if let (stores, Ok(runtime)) = (self.stores.clone(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(async move { stores.close().await });
        }
    }
}

impl Rewriter {
    /// Creates the task for the host `host_name`.
    pub fn new(member: Arc<Member>, counters: Arc<Counters>, host_name: &str) -> Self {
        let stores = Arc::new(Stores::new(member.client.clone(), format!("packer@{host_name}")));
        Self { member, counters, stores }
    }

    /// Runs the task until the host stops.
    pub async fn run(self) {
        let mut timer = tokio::time::interval(INTERVAL);
        timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut shards: BTreeMap<ShardId, ShardState> = BTreeMap::new();
        loop {
            timer.tick().await;
            let led = self.member.metadata.led();
            shards.retain(|shard, _| led.contains(shard));
            self.member.rewrites.keep_shards(&led);
            // All shards are counted first, so that the status shows the whole work.
            let mut due = Vec::new();
            for shard in led {
                let state = shards.entry(shard).or_default();
                if !state.is_due(Instant::now(), self.member.map.get().geometry) {
                    continue;
                }
                let Some(goal) = self.goal().await else { continue };
                // The goal may have waited for an election, which must not lengthen the next pause.
                let begun = Instant::now();
                if let Some(census) = self.count(shard, &goal, state).await {
                    due.push((shard, goal, census, begun.elapsed()));
                }
            }
            for (shard, goal, census, counting) in due {
                self.work(shard, &goal, (census, counting), shards.entry(shard).or_default()).await;
            }
            self.stores.close().await;
        }
    }

    /// What stripes should be like now. `None` while the cluster cannot write.
    async fn goal(&self) -> Option<Goal> {
        let (details, map) = (self.member.details(DETAILS_AGE).await?, self.member.map.get());
        let is_short_of_space = self.member.is_short_of_space().await;
        let writable = map.groups.iter().find(|group| group.writable)?.geometry;
        let groups = map.groups.iter().filter(|group| group.class() == DriveClass::Warm);
        let is_retiring: BTreeMap<_, _> = groups.map(|group| (group.id, map.is_retiring(group))).collect();
        let take_stripes = !groups_for_rewrites(&map, DriveClass::Warm).is_empty();
        let is_needed = take_stripes && is_retiring.values().any(|is_retiring| *is_retiring);
        let space = if is_needed { self.member.space(DriveClass::Warm).await } else { None };
        let warm = WarmGroups { is_retiring, take_stripes, are_full: space.is_some_and(|it| classes::is_full(it, 0)) };
        Some(Goal { code: map.geometry, writable, is_short_of_space, details, warm })
    }

    /// Surveys a shard, and rewrites what is due.
    async fn work(&self, shard: ShardId, goal: &Goal, (census, counting): (Census, Duration), state: &mut ShardState) {
        let (begun, rewrites) = (Instant::now(), &self.member.rewrites);
        let found = self.find_references(shard, (goal, census), state).await;
        let pause = SURVEY_INTERVAL.max((counting + begun.elapsed()) * SURVEY_PAUSE_FACTOR);
        let Some((stripes, unmeasured)) = found else { return state.wait(pause, goal.code) };
        let map = self.member.map.get();
        let plan = plan::plan(stripes, goal, state.is_compacting, &|fs| is_in_service(&map, fs));
        state.is_compacting = plan.is_compacting;
        rewrites.set_left(shard, unmeasured.plus(plan.left));
        let (mut has_moved, mut failures) = (false, 0);
        for batch in &plan.batches {
            if failures == FAILURES_MAX || !self.may_go_on(shard, goal, batch).await {
                break;
            }
            match self.mark_and_copy(shard, batch).await {
                Ok(()) => {
                    (has_moved, failures) = (true, 0);
                    self.counters.moved(batch.bytes());
                    rewrites.note_moved(shard, batch);
                    rewrites
                        .hasten(batch.stripes().filter(|stripe| goal.is_short_of_space && state.is_settled(*stripe)));
                }
                Err(error) => {
                    failures += 1;
                    if rewrites.note_failure() {
                        tracing::info!(%shard, %error, "cannot rewrite stripes now, will try again");
                    }
                    // Ending the sessions frees whatever the batch has left pinned or allocated.
                    self.stores.close().await;
                }
            }
        }
        if !plan.batches.is_empty() || plan.is_unsettled {
            state.start_over();
        }
        // On full drives, a batch fails until the last ones are erased.
        let goes_on = has_moved && (failures == 0 || goal.is_short_of_space);
        let pause = if goal.is_short_of_space && failures > 0 { pause / 5 } else { pause };
        state.wait(if goes_on { Duration::ZERO } else { pause }, goal.code);
    }

    /// Whether the plan still holds and may be followed. Waits for space, if the batch needs some.
    async fn may_go_on(&self, shard: ShardId, goal: &Goal, batch: &Batch) -> bool {
        loop {
            let is_same = |now: &Goal| (now.code, now.writable, &now.warm) == (goal.code, goal.writable, &goal.warm);
            let Some(now) = self.goal().await.filter(is_same) else { return false };
            // A rebuild comes first, unless it may need the space.
            let map = self.member.map.get();
            let should_wait =
                self.member.is_rebuilding() || batch.shards().iter().any(|user| has_replica_down(&map, *user));
            let is_urgent = batch.reason == Reason::Sparse && batch.to == DriveClass::Hot && now.is_short_of_space;
            if self.member.metadata.leads(shard).is_none()
                || now.details.paused.contains(&BackgroundWork::Rewrite)
                || (should_wait && !is_urgent)
            {
                return false;
            }
            if batch.reason == Reason::Sparse || self.has_room(batch.to).await {
                return true;
            }
            // Nothing announces that the old stripes have been erased.
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// Whether the copies whose old stripes are not erased yet leave most of the free space to jobs.
    async fn has_room(&self, class: DriveClass) -> bool {
        let (map, unerased_bytes) = (self.member.map.get(), self.member.rewrites.unerased_bytes());
        let leaders = map.hosts.len().min(map.shards.len()) as u64;
        unerased_bytes == 0
            || self.member.space(class).await.is_some_and(|it| 2 * leaders * unerased_bytes < it.free_bytes)
    }
}

impl Member {
    /// Whether one of this host's hot drives is nearly full.
    pub(crate) async fn is_short_of_space(&self) -> bool {
        let map = self.map.get();
        self.drives.stats().await.iter().any(|drive| {
            let wanted_bytes = map.settings.spare_bytes(drive.capacity_bytes) + drive.capacity_bytes / SHORT_PART;
            drive.failure.is_empty()
                && map.drive_class(drive.drive) == DriveClass::Hot
                // A very small drive refuses writers while it reports more free space than that.
                && (drive.free_bytes < wanted_bytes || forebay_cluster::is_full(&map, drive))
        })
    }

    /// Whether this host has rebuild work that can go on.
    pub(crate) fn is_rebuilding(&self) -> bool {
        self.rebuilds.is_busy(&self.map.get(), &self.metadata.led())
    }

    /// The space of all drives of a class, if the cluster group knows it.
    pub(crate) async fn space(&self, class: DriveClass) -> Option<DriveSpace> {
        let request = if class == DriveClass::Hot { ClusterRequest::Space } else { ClusterRequest::WarmSpace };
        let Ok(ClusterReply::Space(space)) = self.call_group(request).await else { return None };
        space
    }
}

/// Whether a host with a replica of the shard is down. That replica still names the old stripes, so if they were rewritten,
/// a recovery from it would lose unmodified files.
pub(crate) fn has_replica_down(map: &ClusterMap, shard: ShardId) -> bool {
    map.replicas(shard).any(|host| host.state != HostState::Up)
}

fn is_in_service(map: &ClusterMap, fs: forebay_types::FsId) -> bool {
    map.filesystems.iter().any(|entry| entry.id == fs && !entry.is_being_deleted() && !entry.is_being_restored())
}
