//! Operations, throughput and latency between two samples of the hosts' counters.

use forebay_wire::stats::{self, HostStats};
use schemars::JsonSchema;
use serde::Serialize;

/// The load of a cluster over an interval.
#[derive(Clone, PartialEq, Debug, Default, Serialize, JsonSchema)]
pub struct Rates {
    /// All hosts together.
    pub total: Load,
    /// The hosts that are in both samples and did not restart between them.
    pub hosts: Vec<HostRates>,
}

/// The load of one host.
#[derive(Clone, PartialEq, Debug, Default, Serialize, JsonSchema)]
pub struct HostRates {
    /// The host's name.
    pub name: String,
    /// The time between its samples, by its own clock.
    pub interval_ms: u64,
    /// Its load.
    #[serde(flatten)]
    pub load: Load,
}

/// Rates as the storage hosts see them: parity and rebuilds are included, and reads from a client's cache are not.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, JsonSchema)]
pub struct Load {
    /// Requests.
    pub ops: Ops,
    /// Bytes of chunks.
    pub throughput: Throughput,
    /// The time that hosts took to serve requests.
    pub latency: Latencies,
}

/// Requests per second.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, JsonSchema)]
pub struct Ops {
    /// Chunk reads.
    pub read_per_sec: f64,
    /// Chunk writes.
    pub write_per_sec: f64,
    /// Metadata requests.
    pub meta_per_sec: f64,
}

/// Bytes per second.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, JsonSchema)]
pub struct Throughput {
    /// Read.
    pub read_bytes_per_sec: f64,
    /// Written.
    pub write_bytes_per_sec: f64,
}

/// The latency of each kind of request; absent if there was no such request.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, JsonSchema)]
pub struct Latencies {
    /// Chunk reads.
    pub read: Option<Latency>,
    /// Chunk writes.
    pub write: Option<Latency>,
    /// Metadata requests.
    pub meta: Option<Latency>,
}

/// A latency distribution, in microseconds. The percentiles are estimated from a histogram.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, JsonSchema)]
pub struct Latency {
    /// The mean.
    pub mean_us: f64,
    /// The median.
    pub p50_us: f64,
    /// The 99th percentile.
    pub p99_us: f64,
}

/// Returns the rates between two samples, such as [`crate::status::Status::counters`] of two snapshots.
pub fn between(before: &[HostStats], after: &[HostStats]) -> Rates {
    let hosts: Vec<_> = after.iter().filter_map(|now| Interval::of(before, now)).collect();
    let of_host = |interval: &Interval<'_>| HostRates {
        name: interval.after.name.clone(),
        interval_ms: interval.ms,
        load: load(std::slice::from_ref(interval)),
    };
    Rates { total: load(&hosts), hosts: hosts.iter().map(of_host).collect() }
}

/// Two samples of one host.
struct Interval<'a> {
    before: &'a HostStats,
    after: &'a HostStats,
    ms: u64,
}

impl<'a> Interval<'a> {
    fn of(samples: &'a [HostStats], after: &'a HostStats) -> Option<Self> {
        let before = samples.iter().find(|sample| sample.name == after.name)?;
        let ms = after.get(stats::UPTIME_MS).checked_sub(before.get(stats::UPTIME_MS))?;
        (ms > 0).then_some(Self { before, after, ms })
    }

    fn per_sec(&self, name: &str) -> f64 {
        self.after.get(name).saturating_sub(self.before.get(name)) as f64 * 1000.0 / self.ms as f64
    }
}

fn load(hosts: &[Interval<'_>]) -> Load {
    let rate = |name: &str| hosts.iter().fold(0.0, |sum, host| sum + host.per_sec(name));
    Load {
        ops: Ops {
            read_per_sec: rate(stats::CHUNK_READS),
            write_per_sec: rate(stats::CHUNK_WRITES),
            meta_per_sec: rate(stats::META_OPERATIONS),
        },
        throughput: Throughput {
            read_bytes_per_sec: rate(stats::CHUNK_READ_BYTES),
            write_bytes_per_sec: rate(stats::CHUNK_WRITTEN_BYTES),
        },
        latency: Latencies {
            read: latency(hosts, stats::Operation::Read),
            write: latency(hosts, stats::Operation::Write),
            meta: latency(hosts, stats::Operation::Metadata),
        },
    }
}

fn latency(hosts: &[Interval<'_>], operation: stats::Operation) -> Option<Latency> {
    let mut all = stats::Latencies::default();
    for host in hosts {
        let (before, after) = (host.before.latencies(operation), host.after.latencies(operation));
        all.sum_us += after.sum_us.saturating_sub(before.sum_us);
        for (sum, (before, after)) in all.buckets.iter_mut().zip(before.buckets.iter().zip(after.buckets)) {
            *sum += after.saturating_sub(*before);
        }
    }
    (all.count() > 0).then(|| Latency {
        mean_us: all.sum_us as f64 / all.count() as f64,
        p50_us: percentile(&all, 0.5),
        p99_us: percentile(&all, 0.99),
    })
}

/// Interpolates within the bucket that holds the percentile. The last bucket has no end, so it yields its start.
fn percentile(all: &stats::Latencies, share: f64) -> f64 {
    let (mut rank, mut start) = (all.count() as f64 * share, 0.0);
    for (count, end) in all.buckets.iter().zip(stats::LATENCY_BOUNDS_US) {
        let (count, end) = (*count as f64, end as f64);
        if rank <= count {
            return start + (end - start) * rank / count;
        }
        (rank, start) = (rank - count, end);
    }
    start
}

#[cfg(test)]
#[path = "rates_tests.rs"]
mod tests;
