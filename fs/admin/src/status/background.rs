//! The progress of background work, from the cluster group's report and the hosts' counters.

use forebay_wire::cluster::ClusterStatus;
use forebay_wire::details::BackgroundWork;
use forebay_wire::stats;
use schemars::JsonSchema;
use serde::Serialize;

use super::{Host, slots};

/// The work in the background, other than rebuilds. A part is absent while it has nothing to do.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
pub struct Background {
    /// What an administrator has paused.
    pub paused: Vec<BackgroundWork>,
    /// Slots that are moving to emptier drives or to other racks.
    pub balance: Option<Progress>,
    /// Stripes that are due for a rewrite.
    pub rewrite: Option<Rewrite>,
    /// Running compactions of evicted packs.
    pub compaction: Option<Progress>,
    /// Running scrubs.
    pub scrub: Option<Progress>,
}

/// What is left of some work.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
#[schemars(rename = "BackgroundProgress")]
pub struct Progress {
    /// Bytes left.
    pub left_bytes: u64,
    /// The recent rate.
    pub bytes_per_sec: u64,
    /// Estimated time left; absent while nothing moves.
    pub eta_s: Option<u64>,
}

/// The rewrite of stripes. Sizes are those of live data, without parity.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
pub struct Rewrite {
    /// All of it.
    pub progress: Progress,
    /// Bytes to move out of sparse stripes.
    pub sparse_bytes: u64,
    /// Bytes to convert to the cluster's erasure code.
    pub code_bytes: u64,
    /// Bytes to move out of oversized placement groups, or off warm drives that are all draining.
    pub placement_bytes: u64,
    /// Bytes that are on their way to or from the warm drives.
    pub class_bytes: u64,
    /// The hosts whose rewrites have only failed for ten minutes.
    pub stalled_hosts: Vec<String>,
}

impl Progress {
    /// Sums the bytes left and the rates of hosts that work independently. The slowest decides the time.
    fn of_hosts(hosts: &[Host], left: &[&str], rate: &str) -> Option<Self> {
        let counters = hosts.iter().flat_map(|host| &host.counters);
        let each = counters.map(|all| (left.iter().map(|name| all.get(name)).sum::<u64>(), all.get(rate)));
        let busy: Vec<(u64, u64)> = each.filter(|(left_bytes, _)| *left_bytes > 0).collect();
        let times = busy.iter().filter(|(_, rate)| *rate > 0).map(|(left_bytes, rate)| left_bytes.div_ceil(*rate));
        let (left_bytes, bytes_per_sec) = busy.iter().fold((0, 0), |sum, host| (sum.0 + host.0, sum.1 + host.1));
        (left_bytes > 0).then(|| Self { left_bytes, bytes_per_sec, eta_s: times.max() })
    }

    /// The slots that move although their old drives work.
    pub(super) fn of_balance(report: &ClusterStatus) -> Option<Self> {
        let moving: Vec<_> = slots::slots(report).into_iter().filter(|slot| slot.is_whole(&report.map)).collect();
        let (done_bytes, total_bytes, eta_s) = slots::progress(report, &moving);
        let bytes_per_sec = report.rebuild.bytes_per_sec;
        (!moving.is_empty()).then_some(Self { left_bytes: total_bytes - done_bytes, bytes_per_sec, eta_s })
    }
}

impl Background {
    /// Adds what the hosts report.
    pub(super) fn add_hosts(&mut self, hosts: &[Host]) {
        const LEFT: [&str; 4] = [
            stats::REWRITE_SPARSE_BYTES,
            stats::REWRITE_CODE_BYTES,
            stats::REWRITE_PLACEMENT_BYTES,
            stats::REWRITE_CLASS_BYTES,
        ];
        let count = |host: &Host, name: &str| host.counters.as_ref().map_or(0, |all| all.get(name));
        let sum = |name: &str| hosts.iter().map(|host| count(host, name)).sum::<u64>();
        let [sparse_bytes, code_bytes, placement_bytes, class_bytes] = LEFT.map(sum);
        let stalled = hosts.iter().filter(|host| count(host, stats::REWRITE_STALLED) > 0);
        self.rewrite = Progress::of_hosts(hosts, &LEFT, stats::REWRITE_BYTES_PER_SEC).map(|progress| Rewrite {
            progress,
            sparse_bytes,
            code_bytes,
            placement_bytes,
            class_bytes,
            stalled_hosts: stalled.map(|host| host.name.clone()).collect(),
        });
        self.compaction =
            Progress::of_hosts(hosts, &[stats::REWRITE_EVICTED_BYTES], stats::REWRITE_EVICTED_BYTES_PER_SEC);
        self.scrub = Progress::of_hosts(hosts, &[stats::SCRUB_LEFT_BYTES], stats::SCRUB_BYTES_PER_SEC);
        let rewrite = self.rewrite.as_mut().map(|rewrite| &mut rewrite.progress);
        for (work, progress) in [(BackgroundWork::Rewrite, rewrite), (BackgroundWork::Scrub, self.scrub.as_mut())] {
            if let Some(progress) = progress.filter(|_| self.paused.contains(&work)) {
                (progress.bytes_per_sec, progress.eta_s) = (0, None);
            }
        }
    }
}
