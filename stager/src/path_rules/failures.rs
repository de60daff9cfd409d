//! Shows the failures of path rules in the status of their jobs.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use forebay_control::stager::{JobPhase, JobStatus, StagerReply};
use forebay_program::console::printable;

use super::ledger::Ledger;
use crate::core::{MARK, SlurmJob, user_problem};

const CODE: &str = "E-OUT-RULE";

/// The status of each job whose path rules have failed. Clones share it.
#[derive(Clone, Default)]
pub struct Failures(Arc<RwLock<BTreeMap<u32, JobStatus>>>);

fn status(job: &SlurmJob, failures: &[String]) -> JobStatus {
    let text = printable(&format!("a path rule has failed: {}", failures.join("; ")));
    JobStatus {
        job: job.job,
        name: job.name.clone(),
        uid: job.uid,
        restart: job.restart,
        phase: JobPhase::Parked,
        slurm_state: job.state.word().to_owned(),
        comment: format!("{MARK} OUT=PARKED {CODE} {text}"),
        problem: Some(user_problem(CODE, text, "the files stay; remove the cause, and it is tried again for a week")),
        inputs: Vec::new(),
        outputs: Vec::new(),
        view: String::new(),
        eta_s: None,
        array_job: job.array_job,
        array_task: job.array_task,
        expires_in_s: None,
        warnings: Vec::new(),
    }
}

impl Failures {
    pub(super) fn update(&self, ledger: &Ledger) {
        let all = ledger.failures().map(|(job, failures)| (job.job, status(job, failures))).collect();
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = all;
    }

    /// Adds what `uid` may see to the reply about one job, or about all. A job without directives has no other status.
    pub fn add_to(&self, reply: StagerReply, uid: u32, job: Option<u32>) -> StagerReply {
        let all = self.0.read().unwrap_or_else(PoisonError::into_inner);
        let is_meant = |it: &&JobStatus| (uid == 0 || uid == it.uid) && job.is_none_or(|job| job == it.job);
        let mut failed: BTreeMap<u32, &JobStatus> = all.values().filter(is_meant).map(|it| (it.job, it)).collect();
        let mut jobs = match reply {
            _ if failed.is_empty() => return reply,
            StagerReply::Jobs(jobs) => jobs,
            StagerReply::Refused(refusal) if refusal.code == "E-JOB-UNKNOWN" => Vec::new(),
            other => return other,
        };
        for status in &mut jobs {
            status.warnings.extend(failed.remove(&status.job).and_then(|it| it.problem.clone()));
        }
        jobs.extend(failed.into_values().cloned());
        StagerReply::Jobs(jobs)
    }
}
