//! Judges drive health from observed latency and errors, not from the drive's self-reported status.
//!
//! A drive is *slow* if its writes and flushes, or its reads, take much longer than those of most other drives of its class, by the
//! same rule as for hosts (see `hosts::slow`). It is corrupting (`Damaging`) if at least [`DAMAGED`] of its chunks were found
//! corrupt within an hour. New stripes avoid unhealthy drives as long as the others suffice for the full code (see
//! `placement`). An avoided drive may yield no more measurements, so a slow drive is tried again after
//! [`TRY_AGAIN_MS`].

use std::collections::{BTreeMap, VecDeque};

use forebay_types::{DeviceTimes, DriveId};
use forebay_wire::chunk::DriveStats;
use forebay_wire::map::{ClusterMap, DriveClass, DriveHealth};

use crate::hosts::slow::{Verdict, seen, sorted};

/// Window over which latencies are averaged, in milliseconds.
const WINDOW_MS: u64 = 5_000;
/// Minimum write or read latency of a slow drive, in microseconds. Less than half of this is always healthy.
const FLOOR_US: u64 = 100_000;
/// Number of metrics: write latency and read latency.
const MEASURES: usize = 2;
/// A slow drive is considered healthy again after this long without a measurement.
const TRY_AGAIN_MS: u64 = 600_000;
/// This many corrupt chunks within [`DAMAGE_MS`] are not chance: drives are specified for less than one unreadable
/// sector in 10^14 bits.
const DAMAGED: u64 = 16;
const DAMAGE_MS: u64 = 3_600_000;

/// Measurements and verdicts for one drive.
#[derive(Debug, Default)]
struct DriveRecord {
    /// Timestamped samples of the cumulative I/O counters, oldest first.
    times: VecDeque<(u64, DeviceTimes)>,
    opinions: [Verdict; MEASURES],
    measured_ms: [u64; MEASURES],
    damaging: bool,
    /// Start of the current corruption window, and the corrupt-chunk counter at that time.
    counted_from: Option<(u64, u64)>,
}

impl DriveRecord {
    fn note(&mut self, now_ms: u64, stats: &DriveStats) {
        // A host restart resets the counters. Some may already have passed their old values, so check them all.
        let counts = |times: &DeviceTimes| [times.writes, times.write_us, times.reads, times.read_us];
        let is_less = |last: &DeviceTimes| counts(last).iter().zip(counts(&stats.times)).any(|(old, new)| *old > new);
        if self.times.back().is_some_and(|(_, last)| is_less(last)) {
            self.times.clear();
        }
        self.times.push_back((now_ms, stats.times));
        while self.times.len() > 2 && self.times[1].0 + WINDOW_MS <= now_ms {
            self.times.pop_front();
        }
        let (since_ms, before) = *self.counted_from.get_or_insert((now_ms, stats.corrupt_chunks));
        // The counter resets when the host restarts.
        let more = stats.corrupt_chunks.checked_sub(before).unwrap_or(stats.corrupt_chunks);
        if more >= DAMAGED || since_ms + DAMAGE_MS <= now_ms {
            self.damaging = more >= DAMAGED;
            self.counted_from = Some((now_ms, stats.corrupt_chunks));
        } else if stats.corrupt_chunks < before {
            self.counted_from = Some((since_ms, 0));
        }
    }

    /// Mean latencies over the window, in microseconds; `None` if no such operation completed.
    fn means(&self) -> [Option<u64>; MEASURES] {
        let (Some((_, first)), Some((_, last))) = (self.times.front(), self.times.back()) else {
            return [None; MEASURES];
        };
        [
            (last.write_us - first.write_us).checked_div(last.writes - first.writes),
            (last.read_us - first.read_us).checked_div(last.reads - first.reads),
        ]
    }

    fn health(&self) -> DriveHealth {
        match (self.damaging, self.opinions.iter().any(|opinion| opinion.slow)) {
            (true, _) => DriveHealth::Damaging,
            (_, true) => DriveHealth::Slow,
            _ => DriveHealth::Well,
        }
    }
}

/// Tracks the health of all drives.
#[derive(Debug, Default)]
pub(crate) struct Health {
    drives: BTreeMap<DriveId, DriveRecord>,
}

impl Health {
    /// Starts from the health recorded in the map.
    pub fn new(now_ms: u64, map: &ClusterMap) -> Self {
        let known = |health| DriveRecord {
            opinions: [Verdict::known(health == DriveHealth::Slow); MEASURES],
            measured_ms: [now_ms; MEASURES],
            damaging: health == DriveHealth::Damaging,
            ..DriveRecord::default()
        };
        Self { drives: map.drives.iter().map(|drive| (drive.id, known(drive.health))).collect() }
    }

    /// Records a drive's stats from a heartbeat.
    pub fn note(&mut self, now_ms: u64, stats: &DriveStats) {
        self.drives.entry(stats.drive).or_default().note(now_ms, stats);
    }

    /// Re-evaluates all drives and updates their health in the map. Returns whether the map changed.
    pub fn judge(&mut self, now_ms: u64, map: &mut ClusterMap) -> bool {
        self.drives.retain(|drive, _| map.drive(*drive).is_some());
        let up = self.drives.iter().filter(|(drive, _)| map.drive_is_up(**drive));
        let means: BTreeMap<DriveId, [Option<u64>; MEASURES]> =
            up.map(|(drive, known)| (*drive, known.means())).collect();
        let of_classes: [[Vec<u64>; MEASURES]; 2] = DriveClass::ALL.map(|class| {
            let alike = || means.iter().filter(|(drive, _)| map.drive_class(**drive) == class);
            std::array::from_fn(|measure| sorted(alike().filter_map(|(_, means)| means[measure].as_ref())))
        });
        let mut changed = false;
        for (drive, means) in &means {
            let Some(known) = self.drives.get_mut(drive) else { continue };
            let all = &of_classes[map.drive_class(*drive) as usize];
            for (measure, mean) in means.iter().enumerate() {
                let opinion = &mut known.opinions[measure];
                opinion.look(now_ms, mean.and_then(|mean| seen(mean, &all[measure], FLOOR_US)));
                if mean.is_some() {
                    known.measured_ms[measure] = now_ms;
                } else if known.measured_ms[measure] + TRY_AGAIN_MS <= now_ms {
                    *opinion = Verdict::default();
                }
            }
        }
        for entry in map.drives.iter_mut().filter(|entry| means.contains_key(&entry.id)) {
            let health = self.drives.get(&entry.id).map_or(entry.health, DriveRecord::health);
            changed |= entry.health != health;
            entry.health = health;
        }
        changed
    }
}

#[cfg(test)]
#[path = "health_tests.rs"]
mod tests;
