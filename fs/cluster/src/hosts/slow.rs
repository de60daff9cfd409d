//! Detects hosts that are much slower than the others and should not lead shards.
//!
//! Two metrics are judged separately: the flush latency of a host's metadata store, which it reports itself, and its
//! reply latency, which other hosts report. A host becomes slow when either has been [`FACTOR`] times the others'
//! median, and above an absolute floor, for [`SLOW_AFTER_MS`] continuously. It recovers when both have been near the
//! median for [`HEALTHY_AFTER_MS`]. Between the thresholds, or without measurements, the verdict stays, so leadership does
//! not flap. At most half of the live hosts are marked slow, because some hosts have to lead.
//!
//! A host that most others cannot reach is *cut off*, even if the cluster group receives its heartbeats.

use std::collections::BTreeMap;

use forebay_types::HostId;
use forebay_wire::cluster::NO_ANSWER_US;
use forebay_wire::map::{ClusterMap, HostState};

/// A latency of at least this multiple of the median is slow.
const FACTOR: u64 = 5;
/// A latency of at most this multiple of the median is healthy.
const HEALTHY_FACTOR: u64 = 2;
/// Minimum latency of a slow host for each metric, in microseconds. Less than half of this is always healthy.
const FLOORS_US: [u64; MEASURES] = [50_000, 30_000];
/// Number of metrics: flush latency and reply latency.
const MEASURES: usize = 2;
/// Milliseconds of continuously high latency after which a host is marked slow.
pub(crate) const SLOW_AFTER_MS: u64 = 5_000;
/// Milliseconds of continuously normal latency after which a slow host recovers.
pub(crate) const HEALTHY_AFTER_MS: u64 = 30_000;

/// The latencies in a host's last heartbeat.
#[derive(Debug, Default)]
struct ReportedLatencies {
    flush_us: u32,
    answers_us: Vec<(HostId, u32)>,
}

/// The verdict on one metric of a host or drive, with hysteresis.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Verdict {
    pub slow: bool,
    /// Since when the measurements have contradicted the verdict.
    otherwise_since_ms: Option<u64>,
}

impl Verdict {
    /// Starts with a given verdict, such as the one recorded in the map.
    pub fn known(slow: bool) -> Self {
        Self { slow, otherwise_since_ms: None }
    }

    /// Applies one observation: `Some(true)` is slow, `Some(false)` healthy, and `None` inconclusive.
    pub fn look(&mut self, now_ms: u64, seen: Option<bool>) {
        let Some(slow) = seen.filter(|slow| *slow != self.slow) else {
            self.otherwise_since_ms = None;
            return;
        };
        let since = *self.otherwise_since_ms.get_or_insert(now_ms);
        let enough = if slow { SLOW_AFTER_MS } else { HEALTHY_AFTER_MS };
        if now_ms.saturating_sub(since) >= enough {
            *self = Self::known(slow);
        }
    }
}

/// Tracks the reported latencies and the verdicts of all hosts.
#[derive(Debug, Default)]
pub(crate) struct Detector {
    said: BTreeMap<HostId, ReportedLatencies>,
    opinions: BTreeMap<HostId, [Verdict; MEASURES]>,
}

impl Detector {
    /// Starts from the verdicts recorded in the map.
    pub fn new(map: &ClusterMap) -> Self {
        let opinions = map.hosts.iter().map(|host| (host.id, [Verdict::known(host.slow); MEASURES])).collect();
        Self { said: BTreeMap::new(), opinions }
    }

    /// Records the latencies from a host's heartbeat.
    pub fn note(&mut self, host: HostId, flush_us: u32, answers_us: Vec<(HostId, u32)>) {
        self.said.insert(host, ReportedLatencies { flush_us, answers_us });
    }

    /// Drops the state of a removed host.
    pub fn forget(&mut self, host: HostId) {
        self.said.remove(&host);
        self.opinions.remove(&host);
    }

    /// Re-evaluates all live hosts and updates their `slow` flags in the map. Returns whether the map changed.
    pub fn judge(&mut self, now_ms: u64, map: &mut ClusterMap) -> bool {
        let up: Vec<HostId> = map.hosts.iter().filter(|h| h.state == HostState::Up).map(|h| h.id).collect();
        let times: [BTreeMap<HostId, u64>; MEASURES] =
            [up.iter().filter_map(|host| Some((*host, self.flush(*host)?))).collect(), self.answers(&up)];
        let all = times.each_ref().map(|times| sorted(times.values()));
        let mut changed = false;
        let mut count = map.hosts.iter().filter(|host| host.slow && host.state == HostState::Up).count();
        for host in map.hosts.iter_mut().filter(|host| host.state == HostState::Up) {
            let room = host.slow || (count + 1) * 2 <= up.len();
            let opinions = self.opinions.entry(host.id).or_default();
            for (measure, opinion) in opinions.iter_mut().enumerate() {
                let mine = times[measure].get(&host.id);
                let seen = mine.and_then(|mine| seen(*mine, &all[measure], FLOORS_US[measure]));
                opinion.look(now_ms, seen.filter(|slow| room || !slow));
            }
            let slow = opinions.iter().any(|opinion| opinion.slow);
            if host.slow != slow {
                host.slow = slow;
                changed = true;
                count = if slow { count + 1 } else { count - 1 };
            }
        }
        changed
    }

    /// Whether more than half of the hosts that call `host`, and at least two, get no reply. Its own heartbeats then do
    /// not count. Only reports from hosts that are up in `map` are considered.
    pub fn is_cut_off(&self, host: HostId, map: &ClusterMap) -> bool {
        let others = map.hosts.iter().filter(|other| other.state == HostState::Up && other.id != host);
        let told = others.filter_map(|other| {
            self.said.get(&other.id)?.answers_us.iter().find(|(about, _)| *about == host).map(|(_, time)| *time)
        });
        let (without, all) =
            told.fold((0, 0), |(without, all), time| (without + usize::from(time == NO_ANSWER_US), all + 1));
        without >= 2 && without * 2 > all
    }

    fn flush(&self, host: HostId) -> Option<u64> {
        self.said.get(&host).map(|said| u64::from(said.flush_us)).filter(|time| *time > 0)
    }

    /// Returns each host's median reply latency as the other live hosts measure it. `up` must be sorted by id.
    fn answers(&self, up: &[HostId]) -> BTreeMap<HostId, u64> {
        let mut times: Vec<Vec<u64>> = vec![Vec::new(); up.len()];
        for (from, said) in up.iter().filter_map(|host| Some((host, self.said.get(host)?))) {
            for (to, time) in said.answers_us.iter().filter(|(to, _)| to != from) {
                if let Ok(at) = up.binary_search(to) {
                    times[at].push(u64::from(*time));
                }
            }
        }
        let heard = up.iter().zip(times).filter(|(_, times)| !times.is_empty());
        // Use the lower median, because a slow host sees all others as slow.
        let median = |mut times: Vec<u64>| {
            let middle = (times.len() - 1) / 2;
            *times.select_nth_unstable(middle).1
        };
        heard.map(|(host, times)| (*host, median(times))).collect()
    }
}

/// Sorts latencies for [`seen`].
pub(crate) fn sorted<'a>(times: impl Iterator<Item = &'a u64>) -> Vec<u64> {
    let mut all: Vec<u64> = times.copied().collect();
    all.sort_unstable();
    all
}

/// Compares `mine`, an element of the sorted `all`, with the median of the others. Returns `Some(true)` if it is slow,
/// `Some(false)` if it is healthy, and `None` if that is inconclusive.
pub(crate) fn seen(mine: u64, all: &[u64], floor: u64) -> Option<bool> {
    let at = all.partition_point(|time| *time < mine);
    let middle = all.len().saturating_sub(1) / 2;
    let usual = *all.get(if middle < at { middle } else { middle + 1 })?;
    if mine >= floor && mine >= usual.saturating_mul(FACTOR) {
        Some(true)
    } else if mine < floor / 2 || mine <= usual.saturating_mul(HEALTHY_FACTOR) {
        Some(false)
    } else {
        None
    }
}

#[cfg(test)]
#[path = "slow_tests.rs"]
mod tests;
