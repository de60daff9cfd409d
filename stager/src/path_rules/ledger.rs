//! The jobs whose path rules have yet to be applied. It is pure, and stored in the journal.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::Backoff;
use serde::{Deserialize, Serialize};

use crate::core::{Millis, SlurmJob};

const BACKOFF: Backoff = Backoff::from_millis(5_000, 15 * 60_000);
/// Number of tries after which a job's paths are left as they are: about a week.
pub const TRIES_MAX: u32 = 680;

/// Where a job stands.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[serde(rename_all = "snake_case")]
enum State {
    OnNodes,
    Requeued,
    Ended { tries: u32, due_ms: Millis },
    Done,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Entry {
    job: SlurmJob,
    state: State,
    /// Why the last try failed.
    #[serde(default)]
    failures: Vec<String>,
}

/// Every job that has had nodes, until its rules are applied and Slurm has forgotten it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Ledger {
    jobs: BTreeMap<u32, Entry>,
}

impl FromIterator<Entry> for Ledger {
    fn from_iter<T: IntoIterator<Item = Entry>>(entries: T) -> Self {
        Self { jobs: entries.into_iter().map(|entry| (entry.job.job, entry)).collect() }
    }
}

impl Ledger {
    /// The entries that differ from those in `old`; `None` for one that is gone.
    pub fn changes_since(&self, old: &Self) -> Vec<(u32, Option<&Entry>)> {
        let changed = self.jobs.iter().filter(|(id, entry)| old.jobs.get(id) != Some(entry));
        let gone = old.jobs.keys().filter(|id| !self.jobs.contains_key(id)).map(|id| (*id, None));
        changed.map(|(id, entry)| (*id, Some(entry))).chain(gone).collect()
    }

    /// The jobs whose last try failed, with the reasons.
    pub fn failures(&self) -> impl Iterator<Item = (&SlurmJob, &[String])> {
        self.jobs.values().filter(|entry| !entry.failures.is_empty()).map(|entry| (&entry.job, &entry.failures[..]))
    }

    /// Compares the ledger with Slurm's complete job list. `unreadable` are jobs that exist in an unknown state.
    pub fn observe(&mut self, jobs: Vec<SlurmJob>, unreadable: &[u32]) {
        const DUE: State = State::Ended { tries: 0, due_ms: 0 };
        let listed: BTreeSet<u32> = jobs.iter().map(|job| job.job).chain(unreadable.iter().copied()).collect();
        for job in jobs {
            let known = self.jobs.get(&job.job);
            let same = known.filter(|entry| (entry.job.submit_s, entry.job.restart) == (job.submit_s, job.restart));
            let state = match (same.map(|entry| entry.state), job.state.ending()) {
                (Some(State::Ended { .. } | State::Done), Some(_)) => continue,
                (Some(State::OnNodes), None) if job.state.on_nodes() => continue,
                (_, None) if job.state.on_nodes() => State::OnNodes,
                (_, Some(_)) if known.is_some() || !job.nodes.is_empty() => DUE,
                (None | Some(State::OnNodes), None) if known.is_some() => State::Requeued,
                _ => continue,
            };
            self.jobs.insert(job.job, Entry { job, state, failures: Vec::new() });
        }
        self.jobs.retain(|id, entry| listed.contains(id) || entry.state != State::Done);
        for (_, entry) in self.jobs.iter_mut().filter(|(id, _)| !listed.contains(id)) {
            if matches!(entry.state, State::OnNodes | State::Requeued) {
                entry.state = DUE;
            }
        }
    }

    /// The jobs that have nodes now.
    pub fn on_nodes(&self) -> impl Iterator<Item = &SlurmJob> {
        self.jobs.values().filter(|entry| entry.state == State::OnNodes).map(|entry| &entry.job)
    }

    /// The ended jobs whose rules are to be applied now, each with its number of failed tries.
    pub fn due(&self, now: Millis) -> impl Iterator<Item = (&SlurmJob, u32)> {
        self.jobs.values().filter_map(move |entry| match entry.state {
            State::Ended { tries, due_ms } if due_ms <= now => Some((&entry.job, tries)),
            _ => None,
        })
    }

    /// Records the result of a try. It is ignored if the job has been requeued meanwhile.
    pub fn finish(&mut self, now: Millis, job: &SlurmJob, failures: Vec<String>) {
        let Some(entry) = self.jobs.get_mut(&job.job).filter(|entry| entry.job == *job) else { return };
        let State::Ended { tries, .. } = entry.state else { return };
        let delay_ms = BACKOFF.after(tries).pause_ms();
        let over = failures.is_empty() || tries + 1 >= TRIES_MAX;
        entry.failures = failures;
        entry.state = if over { State::Done } else { State::Ended { tries: tries + 1, due_ms: now + delay_ms } };
    }
}

#[cfg(test)]
#[path = "ledger_tests.rs"]
mod tests;
