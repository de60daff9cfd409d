//! Takes snapshots, and derives the capacity trend from a series of them.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use forebay_client::Cluster;
use forebay_control::client::StagerClient;
use futures::future::{OptionFuture, join_all};
use tokio::task::JoinHandle;

use super::{Capacity, Filesystem, Host, Status, Tier, Trend, probe, stager};

/// How long a [`Collector`] reuses the filesystems' usage and the tiers' reachability.
const DETAILS_EVERY: Duration = Duration::from_secs(30);
/// The longest period over which the trend is measured.
const TREND_WINDOW: Duration = Duration::from_secs(3600);
/// The shortest one. Jobs write in bursts, so less says nothing about when the space is full.
const TREND_LEAST: Duration = Duration::from_secs(600);

/// Takes one snapshot, which has no trend.
pub async fn collect(cluster: &Cluster, stager: Option<&StagerClient>) -> Status {
    Collector::new(cluster.clone(), stager.cloned()).collect().await
}

/// Takes a snapshot without the filesystems' usage, the tiers' reachability and the stager.
pub async fn collect_hosts(cluster: &Cluster) -> Status {
    probe::cluster_and_hosts(cluster).await.judged()
}

/// Takes snapshots every few seconds at little cost. It measures the filesystems' usage and tries the tiers in the
/// background, every 30 s, and it remembers the used space of the last hour for the trend.
pub struct Collector {
    cluster: Cluster,
    stager: Option<StagerClient>,
    details: Option<(Instant, Details)>,
    pending: Option<JoinHandle<Details>>,
    history: History,
}

impl Collector {
    /// Creates a collector. Without `stager`, snapshots have no such part.
    pub fn new(cluster: Cluster, stager: Option<StagerClient>) -> Self {
        Self { cluster, stager, details: None, pending: None, history: History::default() }
    }

    /// Takes a snapshot.
    pub async fn collect(&mut self) -> Status {
        let stager = OptionFuture::from(self.stager.clone().map(stager::probe));
        let (mut status, stager) = tokio::join!(self.storage(), stager);
        status.stager = stager;
        status.judged()
    }

    async fn storage(&mut self) -> Status {
        let mut status = probe::cluster_and_hosts(&self.cluster).await;
        if let Some(capacity) = &mut status.capacity {
            capacity.trend = self.history.record(Instant::now(), capacity);
        }
        if status.is_complete() {
            self.refresh_details(&status).await;
        } else {
            // What was measured before an outage says nothing about now.
            self.details = None;
            self.pending.take().inspect(JoinHandle::abort);
        }
        if let Some((_, details)) = &self.details {
            details.fill(&mut status);
        }
        status
    }

    /// Starts a measurement if one is due. Waits only for the first one.
    async fn refresh_details(&mut self, status: &Status) {
        let is_fresh =
            self.details.as_ref().is_some_and(|(at, known)| at.elapsed() < DETAILS_EVERY && known.covers(status));
        if !is_fresh && self.pending.is_none() {
            let (hosts, filesystems, tiers) = (status.hosts.clone(), status.filesystems.clone(), status.tiers.clone());
            self.pending = Some(tokio::spawn(Details::measure(self.cluster.clone(), hosts, filesystems, tiers)));
        }
        let is_first = self.details.is_none();
        if let Some(task) = self.pending.take_if(|task| is_first || task.is_finished()) {
            self.details = task.await.ok().map(|details| (Instant::now(), details));
        }
    }
}

/// The parts of a snapshot that are expensive to measure.
struct Details {
    filesystems: Vec<Filesystem>,
    tiers: Vec<Tier>,
}

impl Details {
    async fn measure(cluster: Cluster, hosts: Vec<Host>, filesystems: Vec<Filesystem>, tiers: Vec<Tier>) -> Self {
        let usages: Vec<_> = filesystems.into_iter().map(|filesystem| with_usage(&cluster, filesystem)).collect();
        let trials: Vec<_> = tiers.into_iter().map(|tier| probe::tier_status(&cluster, &hosts, tier)).collect();
        let (filesystems, tiers) = tokio::join!(join_all(usages), join_all(trials));
        Self { filesystems, tiers }
    }

    fn covers(&self, status: &Status) -> bool {
        self.filesystems.iter().map(|fs| fs.id).eq(status.filesystems.iter().map(|fs| fs.id))
            && self.tiers.iter().map(|tier| tier.id).eq(status.tiers.iter().map(|tier| tier.id))
    }

    fn fill(&self, status: &mut Status) {
        for filesystem in &mut status.filesystems {
            if let Some(known) = self.filesystems.iter().find(|known| known.id == filesystem.id) {
                (filesystem.usage, filesystem.error) = (known.usage, known.error.clone());
                filesystem.policy_error.clone_from(&known.policy_error);
                filesystem.unclaimed_upload.clone_from(&known.unclaimed_upload);
                filesystem.unfinished_download.clone_from(&known.unfinished_download);
                filesystem.partial_restore.clone_from(&known.partial_restore);
            }
        }
        for tier in &mut status.tiers {
            if let Some(known) = self.tiers.iter().find(|known| known.id == tier.id && known.url == tier.url) {
                tier.clone_from(known);
            }
        }
    }
}

async fn with_usage(cluster: &Cluster, mut filesystem: Filesystem) -> Filesystem {
    // It admits no session until the restore or clone has finished, which is not a fault.
    if filesystem.name.ends_with(forebay_wire::map::FsEntry::RESTORING_SUFFIX) {
        return filesystem;
    }
    match probe::filesystem_usage(cluster, &filesystem.name).await {
        Ok((usage, problems)) => {
            filesystem.usage = Some(usage);
            [
                filesystem.policy_error,
                filesystem.unclaimed_upload,
                filesystem.unfinished_download,
                filesystem.partial_restore,
            ] = problems;
        }
        Err(error) => filesystem.error = Some(error.to_string()),
    }
    filesystem
}

/// The used space at earlier snapshots, oldest first.
#[derive(Default)]
struct History {
    total_bytes: u64,
    used: VecDeque<(Instant, u64)>,
}

impl History {
    /// Adds a measurement and returns the trend. It starts again when drives join or leave, because that changes the
    /// used space without any write.
    fn record(&mut self, now: Instant, capacity: &Capacity) -> Option<Trend> {
        if std::mem::replace(&mut self.total_bytes, capacity.total_bytes) != capacity.total_bytes {
            self.used.clear();
        }
        self.used.retain(|(at, _)| now - *at <= TREND_WINDOW);
        self.used.push_back((now, capacity.used_bytes));
        let (since, before) = *self.used.front()?;
        let window = now - since;
        (window >= TREND_LEAST).then(|| {
            let bytes_per_sec = (capacity.used_bytes as f64 - before as f64) / window.as_secs_f64();
            let full_in_s = (bytes_per_sec > 0.0).then(|| (capacity.free_bytes as f64 / bytes_per_sec) as u64);
            Trend { window_s: window.as_secs(), bytes_per_sec, full_in_s }
        })
    }
}

#[cfg(test)]
#[path = "collector_tests.rs"]
mod tests;
