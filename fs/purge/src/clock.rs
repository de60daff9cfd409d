//! A clock that does not count jumps.
//!
//! Files carry the wall-clock times of their shards' leaders. The host that purges compares those clocks with each other
//! and with its monotonic clock, and records the spans of wall-clock time that it has not seen pass. An outage of the
//! cluster is such a *gap* too, because it is indistinguishable from a jump.

use forebay_client::{ClientError, Filesystem};
use forebay_wire::meta::{FsckRead, FsckReply};
use serde::{Deserialize, Serialize};

/// Beyond this many gaps, the closest two become one.
const GAPS_MAX: usize = 256;

/// The last reading of the shards' clocks, and the gaps before it. Times are seconds since 1970.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Clock {
    now_s: i64,
    /// In order, and apart from each other.
    gaps: Vec<(i64, i64)>,
}

/// The times of the slowest and of the fastest clock.
#[derive(Clone, Copy, Debug)]
pub struct Reading(pub i64, pub i64);

impl Reading {
    /// Asks every shard's leader.
    pub async fn take(fs: &Filesystem) -> Result<Self, ClientError> {
        let (map, mut asked) = (fs.cluster().map().await?, Vec::new());
        for shard in &map.shards {
            asked.push(fs.checker().ask(shard.id, FsckRead::FileUse { inodes: Vec::new() }));
        }
        let mut reading = Self(i64::MAX, i64::MIN);
        for reply in futures::future::try_join_all(asked).await? {
            let FsckReply::FileUse { now, .. } = reply else {
                return Err(ClientError::UnexpectedReply { what: "FileUse" });
            };
            reading = Self(reading.0.min(now.secs), reading.1.max(now.secs));
        }
        Ok(reading)
    }
}

impl Clock {
    /// A clock that knows of no gaps.
    pub fn starting_at(Reading(slowest, _): Reading) -> Self {
        Self { now_s: slowest, gaps: Vec::new() }
    }

    /// The time of the last reading.
    pub fn now_s(&self) -> i64 {
        self.now_s
    }

    /// Takes a reading, at least `passed_s` after the last. Returns the length of the gap, if it exceeds `tolerance_s`.
    pub fn advance(&mut self, Reading(slowest, fastest): Reading, passed_s: u64, tolerance_s: u64) -> Option<u64> {
        let from = slowest.min(self.now_s.saturating_add_unsigned(passed_s));
        let gap_s = Some(fastest.abs_diff(from)).filter(|gap_s| *gap_s > tolerance_s);
        self.now_s = slowest;
        self.gaps.extend(gap_s.map(|_| (from, fastest)));
        // After a fast clock is corrected, the time that it skipped passes after all.
        self.gaps.retain_mut(|(from, to)| {
            *to = fastest.min(*to);
            from < to
        });
        self.gaps.sort_unstable();
        self.gaps.dedup_by(|next, gap| {
            let overlaps = next.0 <= gap.1;
            if overlaps {
                gap.1 = gap.1.max(next.1);
            }
            overlaps
        });
        if self.gaps.len() > GAPS_MAX
            && let Some(at) = (1..self.gaps.len()).min_by_key(|at| self.gaps[*at].0 - self.gaps[at - 1].1)
        {
            self.gaps[at - 1].1 = self.gaps.remove(at).1;
        }
        gap_s
    }

    /// The seconds that have certainly passed between `time_s` and the last reading.
    pub fn since(&self, time_s: i64) -> u64 {
        let within = |(from, to): &(i64, i64)| self.now_s.min(*to).saturating_sub(time_s.max(*from)).max(0) as u64;
        within(&(i64::MIN, i64::MAX)) - self.gaps.iter().map(within).sum::<u64>()
    }
}

#[cfg(test)]
#[path = "clock_tests.rs"]
mod tests;
