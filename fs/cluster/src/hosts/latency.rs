//! A host's recent latencies: flushes of its metadata store, and replies from other hosts. The host reports them in
//! heartbeats, and the cluster group uses them to compare hosts. Times are seconds of a monotonic clock.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use forebay_types::HostId;
use forebay_wire::cluster::NO_ANSWER_US;

use crate::HOST_TIMEOUT_MS;

/// Length of the sampling window, in seconds.
const WINDOW: usize = 10;
/// A host is unreachable after requests to it have kept failing for this many seconds.
const NO_ANSWER_AFTER: u64 = HOST_TIMEOUT_MS / 1000;

/// The maximum latency of each recent second that had a sample. The median of these maxima is reported. A median of all
/// samples would miss a host that stalls repeatedly, because few operations start during a stall. A single spike
/// affects only one second.
#[derive(Debug, Default)]
struct RecentMaxima(VecDeque<(u64, u32)>);

impl RecentMaxima {
    fn add(&mut self, second: u64, took: Duration) {
        let took = u32::try_from(took.as_micros()).unwrap_or(u32::MAX).max(1);
        match self.0.back_mut() {
            Some((last, longest)) if *last == second => *longest = took.max(*longest),
            _ => self.0.push_back((second, took)),
        }
        if self.0.len() > WINDOW {
            self.0.pop_front();
        }
    }

    fn median(&self, second: u64) -> Option<u32> {
        let fresh = self.0.iter().filter(|(at, _)| at + WINDOW as u64 > second);
        let mut times: Vec<u32> = fresh.map(|(_, took)| *took).collect();
        times.sort_unstable();
        times.get(times.len() / 2).copied()
    }
}

/// Reply latency and reachability of one other host.
#[derive(Debug, Default)]
struct PeerLatency {
    times: RecentMaxima,
    /// Times, in seconds, of the first and last failed requests since the host last replied.
    failed_span: Option<(u64, u64)>,
}

impl PeerLatency {
    fn unanswered(&mut self, second: u64) {
        // After a long gap without requests, the host's state in between is unknown, so start a new run of failures.
        let lately = self.failed_span.filter(|(_, last)| last + WINDOW as u64 > second);
        self.failed_span = Some((lately.map_or(second, |(first, _)| first), second));
    }

    fn told(&self, second: u64) -> Option<u32> {
        match self.failed_span {
            Some((first, last)) if last + WINDOW as u64 > second && last >= first + NO_ANSWER_AFTER => {
                Some(NO_ANSWER_US)
            }
            _ => self.times.median(second),
        }
    }
}

/// The latency statistics that one host collects.
#[derive(Debug, Default)]
pub struct LatencyStats {
    flushes: RecentMaxima,
    answers: BTreeMap<HostId, PeerLatency>,
}

impl LatencyStats {
    /// Records the latency of a metadata store flush.
    pub fn flushed(&mut self, second: u64, took: Duration) {
        self.flushes.add(second, took);
    }

    /// Records the latency of a reply from `host`.
    pub fn answered(&mut self, second: u64, host: HostId, took: Duration) {
        let answers = self.answers.entry(host).or_default();
        answers.times.add(second, took);
        answers.failed_span = None;
    }

    /// Records a request that `host` did not answer. `waited` is the time spent waiting, if the request timed out.
    pub fn unanswered(&mut self, second: u64, host: HostId, waited: Option<Duration>) {
        let answers = self.answers.entry(host).or_default();
        if let Some(took) = waited {
            answers.times.add(second, took);
        }
        answers.unanswered(second);
    }

    /// Returns the recent flush latency in microseconds, or 0 if there was no recent flush.
    pub fn flush_us(&self, second: u64) -> u32 {
        self.flushes.median(second).unwrap_or(0)
    }

    /// Returns each host's reply latency in microseconds, or [`NO_ANSWER_US`] if the host is unreachable.
    pub fn answers_us(&self, second: u64) -> Vec<(HostId, u32)> {
        self.answers.iter().filter_map(|(host, answers)| Some((*host, answers.told(second)?))).collect()
    }
}

#[cfg(test)]
#[path = "latency_tests.rs"]
mod tests;
