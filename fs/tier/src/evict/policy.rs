//! A filesystem's tiering policy: its stored form, how long a file has been unused, and how much space to free.

use std::collections::{BTreeMap, VecDeque};

use forebay_types::{Attr, FsId, TierId, Timestamp};
use serde::{Deserialize, Serialize};

/// Extended attribute of the root directory that holds the [`Policy`].
pub const XATTR: &str = "trusted.forebay.policy";
/// Extended attribute of the root directory that holds the [`Report`].
pub const REPORT_XATTR: &str = "trusted.forebay.policy-report";
/// Extended attribute of a file or directory that holds the time of its last explicit recall, in decimal seconds.
pub const RECALLED_XATTR: &str = "trusted.forebay.recalled";
/// The root's directories that the stager manages: datasets and the jobs' views.
pub const STAGER_DIRECTORIES: [&str; 2] = [".forebay", "job"];

/// An access time that is newer than the last change advances only after this long.
const RELATIME_SECS: i64 = 24 * 60 * 60;
/// Time after which the drives report an eviction: shards keep dead stripes for 30 s, and then erase them.
const FREED_WITHIN_MS: u64 = 45_000;

/// Which files leave the hot drives automatically, and when.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Policy {
    /// The tier that receives data without a cold copy. Without one, the policy only uses the warm drives.
    pub tier: Option<TierId>,
    /// Files unused for this long move to the warm drives. So do the coldest files above the watermarks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warm_after_s: Option<u64>,
    /// Files unused for this long are evicted.
    pub move_after_s: Option<u64>,
    /// Smaller files stay hot.
    pub min_size_bytes: u64,
    /// When the coldest files are evicted whatever their age.
    pub watermarks: Option<Watermarks>,
    /// Absolute paths of the directories that the policy covers; empty for the whole filesystem.
    pub paths: Vec<String>,
}

/// Shares of the capacity of one class of drives.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Watermarks {
    /// Eviction begins above this.
    pub high_percent: u8,
    /// Eviction ends at this.
    pub low_percent: u8,
}

/// The last pass of the policy that moved something or changed the error.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Report {
    /// When it ended, in seconds since 1970.
    pub time_s: i64,
    /// Files evicted.
    pub files: u64,
    pub bytes: u64,
    /// Files moved to the warm drives.
    #[serde(default)]
    pub warm_files: u64,
    /// Their stored bytes.
    #[serde(default)]
    pub warm_bytes: u64,
    /// Why it left files in place that it should have moved.
    pub error: Option<String>,
}

impl Policy {
    /// The pause between two passes that look for old files; `None` if age does not matter.
    pub fn interval_ms(&self) -> Option<u64> {
        self.move_after_s.map(interval_ms)
    }

    /// The same for the passes that move files to the warm drives.
    pub fn warm_interval_ms(&self) -> Option<u64> {
        self.warm_after_s.map(interval_ms)
    }

    /// Whether a file that has been unused for `idle_s` is old enough.
    pub fn is_due(&self, idle_s: u64) -> bool {
        self.move_after_s.is_some_and(|after_s| idle_s >= after_s)
    }
}

fn interval_ms(age_s: u64) -> u64 {
    age_s.saturating_mul(1000 / 4).clamp(1000, 3_600_000)
}

/// What is known of a closed file's use besides its attributes.
#[derive(Clone, Copy, Debug)]
pub struct Observed {
    /// The current time, by the clock of the file's shard.
    pub now: Timestamp,
    /// Since when the shard's leader knows of every close.
    pub since: Timestamp,
    /// The last close or explicit recall that is known.
    pub used: Timestamp,
}

/// Returns for how many seconds a closed file has certainly been neither read nor changed.
///
/// The change time stands for writes, because programs such as `tar` and `cp -a` set an old modification time.
pub fn idle_s(attr: &Attr, Observed { now, since, used }: Observed) -> u64 {
    let mut last = attr.ctime.max(used);
    // A time in the future was set by hand, and must not pin the file.
    if attr.atime <= now {
        last = last.max(attr.atime);
    }
    if attr.atime > attr.ctime.max(attr.mtime) {
        // Reads in the day after the access time left no trace, unless this leader saw them.
        last = last.max(since.min(Timestamp { secs: attr.atime.secs.saturating_add(RELATIME_SECS), ..attr.atime }));
    }
    ((now.as_nanos() - last.as_nanos()).max(0) / 1_000_000_000) as u64
}

/// Keeps the coldest of the files offered: as few as free the wanted space, and at most a fixed number.
#[derive(Debug)]
pub struct Coldest<T> {
    wanted_bytes: u64,
    max_files: usize,
    bytes: u64,
    offers: u64,
    /// Bytes and file, by idle time and order of arrival.
    files: BTreeMap<(u64, u64), (u64, T)>,
}

impl<T> Coldest<T> {
    /// Starts an empty selection.
    pub fn new(wanted_bytes: u64, max_files: usize) -> Self {
        Self { wanted_bytes, max_files, bytes: 0, offers: 0, files: BTreeMap::new() }
    }

    /// Considers a file whose eviction frees `bytes`.
    pub fn offer(&mut self, idle_s: u64, bytes: u64, file: T) {
        self.offers += 1;
        self.bytes += bytes;
        self.files.insert((idle_s, self.offers), (bytes, file));
        self.trim();
    }

    /// Notes that `bytes` of the wanted space have been freed otherwise.
    pub fn freed(&mut self, bytes: u64) {
        self.wanted_bytes = self.wanted_bytes.saturating_sub(bytes);
        self.trim();
    }

    fn trim(&mut self) {
        while let Some((_, (warmest, _))) = self.files.first_key_value()
            && (self.bytes - warmest >= self.wanted_bytes || self.files.len() > self.max_files)
        {
            self.bytes -= warmest;
            self.files.pop_first();
        }
    }

    /// Returns the selection, coldest first.
    pub fn into_files(self) -> Vec<T> {
        self.files.into_values().rev().map(|(_, file)| file).collect()
    }
}

/// Decides from the drives' usage how much to evict. Times are milliseconds of a monotonic clock.
#[derive(Debug, Default)]
pub struct Pressure {
    /// Evicted bytes that the drives may still report as used, each with the time by which they will not.
    freed: VecDeque<(u64, u64)>,
}

impl Pressure {
    /// Notes an eviction.
    pub fn freed(&mut self, now_ms: u64, bytes: u64) {
        self.expire(now_ms);
        self.freed.push_back((now_ms + FREED_WITHIN_MS, bytes));
    }

    /// Notes that another host may just have evicted any amount.
    pub fn took_over(&mut self, now_ms: u64) {
        self.freed(now_ms, u64::MAX);
    }

    fn expire(&mut self, now_ms: u64) {
        self.freed.retain(|(until_ms, _)| now_ms < *until_ms);
    }

    /// Returns the bytes to evict now.
    pub fn excess(&mut self, now_ms: u64, marks: Watermarks, (used_bytes, total_bytes): (u64, u64)) -> u64 {
        self.expire(now_ms);
        let level = self.freed.iter().fold(used_bytes, |level, (_, bytes)| level.saturating_sub(*bytes));
        let share = |percent: u8| (u128::from(total_bytes) * u128::from(percent) / 100) as u64;
        if level > share(marks.high_percent) { level.saturating_sub(share(marks.low_percent)) } else { 0 }
    }
}

/// The bytes of one filesystem that were evicted for space and that snapshots still hold. They will be free without
/// further evictions. Times are milliseconds of a monotonic clock.
#[derive(Debug, Default)]
pub struct Retained {
    /// The newest snapshot at each eviction, the bytes, and when the snapshots up to that one were first seen gone.
    evictions: Vec<(FsId, u64, Option<u64>)>,
}

impl Retained {
    /// Notes that `bytes` were evicted while `newest` was the newest snapshot.
    pub fn evicted(&mut self, newest: FsId, bytes: u64) {
        self.evictions.push((newest, bytes, None));
    }

    /// Returns the bytes that are not free yet, given the oldest snapshot that a schedule still keeps.
    pub fn bytes(&mut self, now_ms: u64, oldest: Option<FsId>) -> u64 {
        self.evictions.retain_mut(|(newest, _, gone_ms)| {
            oldest.is_some_and(|oldest| oldest <= *newest) || now_ms < *gone_ms.get_or_insert(now_ms) + FREED_WITHIN_MS
        });
        self.evictions.iter().map(|(_, bytes, _)| bytes).sum()
    }
}

#[cfg(test)]
#[path = "policy_tests.rs"]
mod tests;
