//! Works out which dependencies are fulfilled. Slurm looks at those of a held job only once a minute.

use std::collections::{HashMap, HashSet};

use crate::core::slurm::slurm_job::{SlurmJob, SlurmState};

const OPEN: &str = "(unfulfilled)";

/// How a job, or all tasks of an array, have fared.
#[derive(Clone, Copy, Default)]
struct Outcome {
    is_live: bool,
    has_failed: bool,
}

/// Removes the mark of an open dependency from the terms that the jobs' states fulfil. This only lets staging begin:
/// Slurm still decides when a job starts.
pub(in crate::core) fn settle(jobs: &mut [SlurmJob]) {
    let parents: HashSet<u32> = jobs.iter().flat_map(SlurmJob::parents).collect();
    let mut outcomes = HashMap::<(u32, Option<u32>), Outcome>::new();
    for job in jobs.iter() {
        let id = job.array_job.unwrap_or(job.job);
        for key in
            [(job.job, None), (id, None), (id, job.array_task)].into_iter().filter(|(id, _)| parents.contains(id))
        {
            let outcome = outcomes.entry(key).or_default();
            outcome.is_live |= job.state.ending().is_none();
            outcome.has_failed |= job.state != SlurmState::Completed;
        }
    }
    for job in jobs.iter_mut().filter(|job| job.dependency.contains(OPEN)) {
        let is_fulfilled = |term: &str| {
            let (kind, parent) = term.strip_suffix(OPEN)?.split_once(':')?;
            let (id, task) = parent.split_once('_').unwrap_or((parent, ""));
            let task = if kind == "aftercorr" { job.array_task } else { task.parse().ok() };
            let outcome = outcomes.get(&(id.parse().ok()?, task)).filter(|outcome| !outcome.is_live)?;
            match kind {
                "afterok" | "aftercorr" => Some(!outcome.has_failed),
                "afternotok" => Some(outcome.has_failed),
                _ => Some(kind == "afterany"),
            }
        };
        let is_open = |term: &str| term.ends_with(')') && is_fulfilled(term) != Some(true);
        let is_awaited = match job.dependency.contains('?') {
            true => job.dependency.split('?').all(is_open),
            false => job.dependency.split(',').any(is_open),
        };
        if !is_awaited {
            job.dependency = job.dependency.replace(OPEN, "").replace("(failed)", "");
        }
    }
}

#[cfg(test)]
#[path = "dependencies_tests.rs"]
mod tests;
