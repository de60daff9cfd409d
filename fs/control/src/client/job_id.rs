//! Job ids as users write them, and the commands that accept them.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, Instant};

use super::{ClientError, Printed, StagerClient, print};
use crate::stager::{JobStatus, Refusal, StagerReply, StagerRequest, WaitFor};

/// How long `wait` allows the stager to notice a job that was just submitted.
const DISCOVERY: Duration = Duration::from_secs(30);
const DISCOVERY_POLL: Duration = Duration::from_millis(500);

/// A job, as Slurm's commands name it: `1234`, or `1234_7` for a task of an array.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JobId {
    /// The id of the job or of its array.
    pub job: u32,
    /// The task's index.
    pub task: Option<u32>,
}

impl FromStr for JobId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number =
            |part: &str| part.parse().map_err(|_| "write a job id, as in 1234, or a task, as in 1234_7".to_owned());
        match text.split_once('_') {
            Some((job, task)) => Ok(Self { job: number(job)?, task: Some(number(task)?) }),
            None => Ok(Self { job: number(text)?, task: None }),
        }
    }
}

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.task {
            Some(task) => write!(f, "{}_{task}", self.job),
            None => write!(f, "{}", self.job),
        }
    }
}

impl JobId {
    /// Returns the name under which `squeue` shows a job.
    pub fn of(status: &JobStatus) -> Self {
        match (status.array_job, status.array_task) {
            (Some(job), task @ Some(_)) => Self { job, task },
            _ => Self { job: status.job, task: None },
        }
    }
}

fn is_unknown(reply: &StagerReply) -> bool {
    matches!(reply, StagerReply::Refused(refusal) if refusal.code == "E-JOB-UNKNOWN")
}

impl StagerClient {
    /// Sends the request that `make` builds from the job's plain id.
    pub fn call_for(&self, id: JobId, make: impl FnOnce(u32) -> StagerRequest) -> Result<StagerReply, ClientError> {
        self.with_plain_id(id, |job| self.call(make(job)))
    }

    /// Finds the plain id of a job or a task, and passes it to `call`.
    pub fn with_plain_id(
        &self,
        id: JobId,
        call: impl FnOnce(u32) -> Result<StagerReply, ClientError>,
    ) -> Result<StagerReply, ClientError> {
        if id.task.is_none() {
            return call(id.job);
        }
        let tasks = match self.call(StagerRequest::Tasks { array: id.job, task: id.task })? {
            StagerReply::Jobs(tasks) => tasks,
            other => return Ok(other),
        };
        let Some(task) = tasks.last() else {
            let text =
                format!("task {id} is not known to the stager: it is another user's, long over, or not yet its turn");
            return Ok(StagerReply::Refused(Refusal { exit_code: 2, code: "E-JOB-UNKNOWN".into(), text }));
        };
        call(task.job)
    }

    /// `forebay job status ID`. For an array's id it shows every task, the one that has that id first.
    pub fn status_of(&self, id: JobId) -> Result<StagerReply, ClientError> {
        let reply = self.call_for(id, |job| StagerRequest::Status { job: Some(job) })?;
        let names_array =
            matches!(&reply, StagerReply::Jobs(jobs) if jobs.iter().any(|job| job.array_job == Some(id.job)));
        if id.task.is_none()
            && (names_array || is_unknown(&reply))
            && let StagerReply::Jobs(mut tasks) = self.call(StagerRequest::Tasks { array: id.job, task: None })?
            && !tasks.is_empty()
        {
            tasks.sort_by_key(|task| task.job != id.job);
            return Ok(StagerReply::Jobs(tasks));
        }
        Ok(reply)
    }

    /// `forebay job wait`.
    pub fn wait_for(&self, id: JobId, until: WaitFor, timeout: Duration) -> Result<Printed, ClientError> {
        self.await_job(id, until, timeout).map(|reply| print(&reply, Some(until)))
    }

    /// Waits for a job. The call may directly follow `sbatch`, before the stager's next poll of Slurm.
    pub fn await_job(&self, id: JobId, until: WaitFor, timeout: Duration) -> Result<StagerReply, ClientError> {
        let began = Instant::now();
        loop {
            let timeout_ms = u64::try_from(timeout.saturating_sub(began.elapsed()).as_millis()).unwrap_or(u64::MAX);
            let reply = self.call_for(id, |job| StagerRequest::Wait {
                job,
                until,
                timeout_ms,
                whole_array: id.task.is_none(),
            })?;
            if !is_unknown(&reply) || began.elapsed() >= timeout.min(DISCOVERY) {
                return Ok(reply);
            }
            std::thread::sleep(DISCOVERY_POLL);
        }
    }
}
