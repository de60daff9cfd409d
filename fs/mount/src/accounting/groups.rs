//! Guesses the job of a new process from its process group, which under Slurm never spans jobs.
//!
//! A lookup in `/proc` costs more than half as much as serving a short process. So while a group starts processes in quick
//! succession, and its lookups keep finding the same job, only a sample of them is looked up.

use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;

/// A process group and a user id.
pub(super) type GroupKey = (u32, u32);

/// Guessing starts after this many lookups in a row have agreed. From then on, one process in this many is looked up.
const AGREED: u32 = 32;
/// It ends when the group has started no process for this long.
const PAUSE: Duration = Duration::from_millis(100);
/// The most groups. A full table is cleared.
const MAX_GROUPS: usize = 4096;

#[derive(Debug)]
struct Group {
    job: Option<u32>,
    agreed: u32,
    processes: u32,
    last_process: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Groups(FxHashMap<GroupKey, Group>);

impl Groups {
    /// Records a new process. Returns its job, or that it has none, unless it has to be looked up.
    pub fn guess(&mut self, key: GroupKey, now: Instant) -> Option<Option<u32>> {
        if self.0.len() >= MAX_GROUPS {
            self.0.clear();
        }
        let group = self.0.entry(key).or_insert(Group { job: None, agreed: 0, processes: 0, last_process: now });
        if now > std::mem::replace(&mut group.last_process, now) + PAUSE {
            group.agreed = 0;
        }
        group.processes = group.processes.wrapping_add(1);
        (group.agreed >= AGREED && !group.processes.is_multiple_of(AGREED)).then_some(group.job)
    }

    /// Records the result of a lookup.
    pub fn learn(&mut self, key: GroupKey, job: Option<u32>) {
        if let Some(group) = self.0.get_mut(&key) {
            (group.agreed, group.job) = (if group.job == job { group.agreed.saturating_add(1) } else { 1 }, job);
        }
    }
}

#[cfg(test)]
#[path = "groups_tests.rs"]
mod tests;
