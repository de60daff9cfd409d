//! The cluster service. Its state machine runs on the leader of shard 0 and is persisted in that shard's log.
//!
//! Requests are handled one at a time: the state machine decides, the decision is committed to the log, and only then
//! is the reply sent. If the commit fails, the state machine is discarded, and the next leader rebuilds it from the
//! log.

use std::sync::Arc;

use bytes::Bytes;
use forebay_cluster::{Caller, Cluster};
use forebay_env::Batch;
use forebay_meta::Input;
use forebay_types::{FsId, ShardId};
use forebay_wire::cluster::{ClusterError, ClusterReply, ClusterRequest};
use forebay_wire::keys::{KeyStatus, PEERS_PER_KEY};
use forebay_wire::meta::MetaReply;
use tokio::sync::Notify;

use crate::host::clock::Clock;
use crate::metadata::Metadata;

/// How long a host's statistics wait for the state machine.
const COUNT_WAIT: std::time::Duration = std::time::Duration::from_millis(200);
/// Interval between checks for hosts and sessions that have timed out.
const TICK: std::time::Duration = std::time::Duration::from_millis(500);
/// A gap between checks of this many milliseconds means that this host stalled: it was suspended, starved of CPU or
/// blocked on its log. Messages that others sent meanwhile are still queued.
const STALL_MS: u64 = 5_000;
/// The shard whose Raft group is the cluster group.
const SHARD: ShardId = ShardId(0);

/// The state machine, and the leadership term in which it was loaded.
struct LeaderCore {
    term: u64,
    core: Cluster,
}

/// Serves cluster requests while this host leads shard 0.
pub(crate) struct ClusterGroup {
    led: tokio::sync::Mutex<Option<LeaderCore>>,
    metadata: Arc<Metadata>,
    clock: Arc<Clock>,
    /// Wakes the snapshot coordinator.
    catalog_changed: Notify,
    /// The last result of [`Self::counts`].
    counts: tokio::sync::watch::Sender<Vec<(&'static str, u64)>>,
}

impl ClusterGroup {
    pub fn new(metadata: Arc<Metadata>, clock: Arc<Clock>) -> Self {
        let (led, catalog_changed, counts) = Default::default();
        Self { led, metadata, clock, catalog_changed, counts }
    }

    /// Returns when the catalog of snapshots may have new work. Only one task may wait for this.
    pub async fn catalog_changed(&self) {
        self.catalog_changed.notified().await;
    }

    /// Handles a request, and replies once its changes are committed.
    pub async fn handle(&self, request: ClusterRequest, caller: Caller) -> ClusterReply {
        let mut led = self.led.lock().await;
        if let Err(error) = self.lead(&mut led).await {
            return ClusterReply::Error(error);
        }
        let Some(LeaderCore { core, .. }) = led.as_mut() else { return ClusterReply::Error(self.not_here()) };
        core.set_wall_clock(self.clock.wall().secs);
        let outcome = core.handle_as(self.clock.millis(), request, caller);
        if matches!(outcome.reply, ClusterReply::Snapshot { .. }) {
            // The coordinator's read waits for the lock, and so for the commit.
            self.catalog_changed.notify_one();
        }
        let level = core.level();
        if let Err(error) = self.keep(&mut led, outcome.stores).await {
            return ClusterReply::Error(error);
        }
        // The reply may lead to proposals on this host, which need the level.
        self.metadata.client.learn_level(level);
        outcome.reply
    }

    /// Gives the state machine information that it does not store. Does nothing unless this host is the leader.
    pub async fn inform(&self, tell: impl FnOnce(&mut Cluster)) {
        if let Some(led) = self.led.lock().await.as_mut() {
            tell(&mut led.core);
        }
    }

    /// The counters that only the leader has. While a commit takes long, they are the last ones.
    pub async fn counts(&self) -> Vec<(&'static str, u64)> {
        if let Ok(led) = tokio::time::timeout(COUNT_WAIT, self.led.lock()).await {
            let of = |LeaderCore { core, .. }: &LeaderCore| {
                let suspended = (forebay_cluster::SUSPENDED_S3_KEYS, core.suspended_s3_keys());
                core.promise_counts(self.clock.millis()).into_iter().chain([suspended])
            };
            self.counts.send_replace(led.iter().flat_map(of).collect());
        }
        self.counts.borrow().clone()
    }

    /// Returns the filesystems that are not being deleted, restored or cloned; none if this host is not the leader.
    pub async fn filesystems(&self) -> Vec<FsId> {
        let mut led = self.led.lock().await;
        let _ = self.lead(&mut led).await;
        let all = led.iter().flat_map(|led| &led.core.map().filesystems);
        all.filter(|fs| !fs.is_being_deleted() && !fs.is_being_restored()).map(|fs| fs.id).collect()
    }

    /// Counts the absent mounts among the users of every key but the current one, because theirs is unknown.
    pub async fn add_absent_mounts(&self, status: &mut KeyStatus) {
        self.inform(|core| {
            for key in status.keys.iter_mut().skip(1) {
                let absent =
                    core.absent_mounts(self.clock.millis()).take(PEERS_PER_KEY.saturating_sub(key.peers.len()));
                key.peers.extend(absent.map(|name| format!("{name} (absent)")));
            }
        })
        .await;
    }

    fn not_here(&self) -> ClusterError {
        ClusterError::NotHere { leader: self.metadata.leader(SHARD) }
    }

    /// Ensures that the state machine is loaded and belongs to the current term.
    async fn lead(&self, led: &mut Option<LeaderCore>) -> Result<(), ClusterError> {
        let Some(term) = self.metadata.leads(SHARD) else {
            *led = None;
            return Err(self.not_here());
        };
        if led.as_ref().is_some_and(|led| led.term == term) {
            return Ok(());
        }
        *led = None;
        let now = self.clock.millis();
        let load = self.metadata.read_led(SHARD, |shard| Cluster::load(now, &shard.cluster_state())).await;
        let storage = |reason: String| ClusterError::Storage { reason };
        let core = load.ok_or_else(|| self.not_here())?.map_err(|error| storage(error.reason))?;
        let core = core.ok_or_else(|| storage("shard 0 has no cluster map".into()))?;
        tracing::info!(term, epoch = %core.map().epoch, "leading the cluster group");
        *led = Some(LeaderCore { term, core });
        Ok(())
    }

    /// Commits the state machine's writes to the log, and checks that this host is still the leader.
    async fn keep(&self, led: &mut Option<LeaderCore>, stores: Batch) -> Result<(), ClusterError> {
        let kept = if stores.is_empty() {
            // Confirm leadership even without writes: a deposed leader's view of sessions and hosts may be stale.
            self.metadata.read_led(SHARD, |_| ()).await.is_some()
        } else {
            let writes =
                stores.writes.into_iter().map(|(key, value)| (Bytes::copy_from_slice(&key), value.map(Bytes::from)));
            let input = Input::Cluster { writes: writes.collect() };
            self.metadata.submit(SHARD, input).await == MetaReply::Done
        };
        if kept && led.as_ref().map(|led| led.term) == self.metadata.leads(SHARD) {
            return Ok(());
        }
        *led = None;
        Err(self.not_here())
    }

    /// Background task that times out silent hosts and sessions.
    pub async fn run(self: Arc<Self>) {
        let mut timer = tokio::time::interval(TICK);
        timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut looked_ms = self.clock.millis();
        loop {
            timer.tick().await;
            let mut led = self.led.lock().await;
            let now_ms = self.clock.millis();
            let since_ms = now_ms.saturating_sub(std::mem::replace(&mut looked_ms, now_ms));
            if self.lead(&mut led).await.is_err() {
                continue;
            }
            let Some(LeaderCore { core, .. }) = led.as_mut() else { continue };
            if since_ms >= STALL_MS {
                tracing::warn!(
                    since_ms,
                    "this host stalled (suspended, starved of CPU or waiting for its metadata disk): \
                     the stall does not count toward host or session timeouts"
                );
                core.record_stall(since_ms);
            }
            core.set_wall_clock(self.clock.wall().secs);
            let stores = core.tick(now_ms);
            if !stores.is_empty() {
                // If the commit fails, this leader or the next makes the decision again.
                let _ = self.keep(&mut led, stores).await;
                self.catalog_changed.notify_one();
            }
        }
    }
}
