//! Snapshot schedules and their retention.
//!
//! A *period* is the wall-clock time divided by a schedule's interval. A schedule takes one snapshot when it sees a
//! later period than the one it has stored, so neither a new leader nor a small step of the clock repeats one.

use std::collections::BTreeMap;

use forebay_env::{Batch, Kv, KvError};
use forebay_types::FsId;
use forebay_types::limits::SNAPSHOTS_PER_FILESYSTEM;
use forebay_wire::cluster::ClusterError;
use forebay_wire::event::EventSeverity;
use forebay_wire::snapshot::{Schedule, SnapshotEntry, SnapshotState};

use crate::cluster::Cluster;
use crate::events::event_text::{filesystem_name, snapshot_name};
use crate::form::check_name;
use crate::records::Table;

/// Schedules, each with its last period, by filesystem and name.
pub(crate) const SCHEDULES: Table<(Schedule, u64)> = Table::new("snapshot schedule", b"c/schedule/");
/// The longest name that leaves space for `-YYYYMMDD-HHMMSS` in a snapshot's name.
const MAX_NAME_BYTES: usize = 47;
/// A schedule follows a clock that has gone back by more than this, instead of waiting until it catches up.
const MAX_WAIT_S: u64 = 3600;

/// In-memory copy of the stored schedules.
pub(crate) struct Schedules(BTreeMap<Vec<u8>, (Schedule, u64)>);

fn key(fs: FsId, name: &str) -> Vec<u8> {
    [&fs.0.to_be_bytes()[..], name.as_bytes()].concat()
}

impl Schedules {
    pub fn load(kv: &dyn Kv) -> Result<Self, KvError> {
        Ok(Self(SCHEDULES.load(kv, |id| Some(id.to_vec()))?.into_iter().collect()))
    }

    pub fn all(&self) -> impl Iterator<Item = &Schedule> {
        self.0.values().map(|(schedule, _)| schedule)
    }

    pub fn remove_all_of(&mut self, fs: FsId, stores: &mut Batch) {
        self.0.retain(|key, (schedule, _)| {
            if schedule.fs == fs {
                SCHEDULES.delete(stores, key);
            }
            schedule.fs != fs
        });
    }

    fn put(&mut self, schedule: &Schedule, period: u64, stores: &mut Batch) {
        let (key, record) = (key(schedule.fs, &schedule.name), (schedule.clone(), period));
        if self.0.get(&key) != Some(&record) {
            SCHEDULES.put(stores, &key, &record);
            self.0.insert(key, record);
        }
    }
}

impl Cluster {
    pub(crate) fn set_schedule(&mut self, schedule: Schedule, stores: &mut Batch) -> Result<(), ClusterError> {
        check_name("schedule", &schedule.name)?;
        self.usable_filesystem(schedule.fs)?;
        let invalid =
            |why: String| Err(ClusterError::Invalid { reason: format!("schedule '{}': {why}", schedule.name) });
        if schedule.name.len() > MAX_NAME_BYTES {
            return invalid(format!("the name is too long; use at most {MAX_NAME_BYTES} characters"));
        }
        if schedule.every_s == 0 {
            return invalid("the interval must be at least 1 s".into());
        }
        // A new snapshot is taken before the oldest is deleted.
        if !(1..SNAPSHOTS_PER_FILESYSTEM).contains(&(schedule.keep as usize)) {
            return invalid(format!("it must keep from 1 to {} snapshots", SNAPSHOTS_PER_FILESYSTEM - 1));
        }
        let period = match self.snapshots.schedules.0.get(&key(schedule.fs, &schedule.name)) {
            Some((old, period)) if old.every_s == schedule.every_s => *period,
            _ => self.wall_s() / schedule.every_s,
        };
        self.snapshots.schedules.put(&schedule, period, stores);
        Ok(())
    }

    pub(crate) fn remove_schedule(&mut self, fs: FsId, name: String, stores: &mut Batch) -> Result<(), ClusterError> {
        let key = key(fs, &name);
        if self.snapshots.schedules.0.remove(&key).is_none() {
            return Err(ClusterError::NotFound { what: "schedule".into(), name });
        }
        SCHEDULES.delete(stores, &key);
        Ok(())
    }

    /// Requests the snapshots that are due, and deletes those that their schedules no longer keep.
    pub(crate) fn run_schedules(&mut self, stores: &mut Batch) {
        let all: Vec<(Schedule, u64)> = self.snapshots.schedules.0.values().cloned().collect();
        for (schedule, last) in all {
            self.apply_retention(&schedule, stores);
            let period = self.wall_s() / schedule.every_s;
            if period > last {
                self.take_scheduled(&schedule, period, stores);
            } else if last.saturating_mul(schedule.every_s) > self.wall_s().saturating_add(MAX_WAIT_S) {
                self.snapshots.schedules.put(&schedule, period, stores);
            }
        }
    }

    fn take_scheduled(&mut self, schedule: &Schedule, period: u64, stores: &mut Batch) {
        let is_busy = self.scheduled_by(schedule).any(|entry| entry.state == SnapshotState::Creating);
        if is_busy || self.usable_filesystem(schedule.fs).is_err() {
            return;
        }
        self.snapshots.schedules.put(schedule, period, stores);
        let name = format!("{}-{}", schedule.name, time_in_name(self.wall_s()));
        if let Err(error) = self.create_snapshot(schedule.fs, name, Some(schedule.name.clone()), stores) {
            let fs = filesystem_name(&self.map, schedule.fs);
            let text = format!("schedule '{}' of filesystem '{fs}' took no snapshot: {error}", schedule.name);
            self.record_snapshot_event(EventSeverity::Warning, text, stores);
        }
    }

    fn apply_retention(&mut self, schedule: &Schedule, stores: &mut Batch) {
        let ready = self.scheduled_by(schedule).filter(|entry| entry.state == SnapshotState::Ready);
        let mut old: Vec<FsId> = ready.map(|entry| entry.id).collect();
        old.truncate(old.len().saturating_sub(schedule.keep as usize));
        old.retain(|id| !self.snapshots.is_needed(*id));
        for id in old {
            self.snapshots.begin_deletion(id, stores);
            let name = snapshot_name(&self.map, &self.snapshots, id);
            let text = format!("schedule '{}' began to delete {name}", schedule.name);
            self.record_snapshot_event(EventSeverity::Info, text, stores);
        }
    }

    fn scheduled_by<'a>(&'a self, schedule: &'a Schedule) -> impl Iterator<Item = &'a SnapshotEntry> {
        self.snapshots.of(schedule.fs).filter(move |entry| entry.schedule.as_ref() == Some(&schedule.name))
    }

    fn wall_s(&self) -> u64 {
        u64::try_from(self.events.time_s).unwrap_or(0)
    }
}

/// Formats seconds since 1970 as `YYYYMMDD-HHMMSS` in UTC.
fn time_in_name(time_s: u64) -> String {
    const DAYS_IN_400_YEARS: u64 = 146_097;
    let leap_days = |year: u64| u64::from(matches!((year % 4, year % 100, year % 400), (0, 1.., _) | (_, _, 0)));
    let (days, second) = (time_s / 86_400, time_s % 86_400);
    let (mut year, mut day) = (1970 + days / DAYS_IN_400_YEARS * 400, days % DAYS_IN_400_YEARS);
    while day >= 365 + leap_days(year) {
        day -= 365 + leap_days(year);
        year += 1;
    }
    let mut month = 1;
    for length in [31, 28 + leap_days(year), 31, 30, 31, 30, 31, 31, 30, 31, 30] {
        if day < length {
            break;
        }
        day -= length;
        month += 1;
    }
    format!("{year:04}{month:02}{:02}-{:02}{:02}{:02}", day + 1, second / 3600, second / 60 % 60, second % 60)
}

#[cfg(test)]
#[path = "schedules_tests.rs"]
mod tests;
