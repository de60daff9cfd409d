//! Inspects and controls the staging of jobs, through the stager.

use std::time::{Duration, Instant};

use clap::Args;
use forebay_control::client::{ClientError, JobId, StagerClient, print};
use forebay_control::stager::{Amendment, Refusal, StagerReply, StagerRequest, WaitFor};

use crate::operations::{Connection, Operation, Refused, values};
use crate::replies::jobs as replies;
use crate::replies::jobs::Jobs;

/// An operation that is one exchange with the stager. The command line prints the stager's reply itself, and needs no
/// runtime.
pub trait JobOperation {
    /// Sends the request.
    fn send(&self, stager: &StagerClient) -> Result<StagerReply, ClientError>;
}

/// Show a job's staging status, or that of all your jobs.
#[derive(Args)]
pub struct Status {
    /// Slurm's job id, or a task as in 1234_7. An array's id shows all its tasks.
    pub job: Option<JobId>,
}

impl JobOperation for Status {
    fn send(&self, stager: &StagerClient) -> Result<StagerReply, ClientError> {
        self.job.map_or_else(|| stager.call(StagerRequest::Status { job: None }), |job| stager.status_of(job))
    }
}

impl Operation for Status {
    type Reply = Jobs;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        jobs(self.send(&connection.stager()?)?)
    }
}

/// Wait until a job's inputs are ready, or its outputs are delivered.
#[derive(Args)]
pub struct Wait {
    /// Slurm's job id, or a task as in 1234_7. An array's id waits for all its tasks.
    pub job: JobId,
    /// What to wait for: ready or out.
    #[arg(long = "for", value_enum, default_value_t = Until::Ready)]
    pub until: Until,
    /// Longest wait, in seconds.
    #[arg(long, value_name = "SECONDS", value_parser = values::seconds, default_value_t = 3600)]
    pub timeout: u64,
}

/// The end of a stage.
#[derive(Clone, Copy, clap::ValueEnum)]
pub enum Until {
    /// Inputs are ready.
    Ready,
    /// Outputs are delivered.
    Out,
}

impl From<Until> for WaitFor {
    fn from(until: Until) -> Self {
        match until {
            Until::Ready => Self::Ready,
            Until::Out => Self::Out,
        }
    }
}

impl Operation for Wait {
    type Reply = Jobs;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        /// A caller who has left is noticed after this long.
        const ROUND: Duration = Duration::from_secs(30);
        let (stager, began, until) = (connection.stager()?, Instant::now(), WaitFor::from(self.until));
        loop {
            let left = Duration::from_secs(self.timeout).saturating_sub(began.elapsed());
            let reply = stager.await_job(self.job, until, left.min(ROUND))?;
            let printed = print(&reply, Some(until));
            match printed.exit_code {
                7 if left > ROUND => tokio::task::yield_now().await,
                exit_code @ 1.. if matches!(reply, StagerReply::Job(_)) => {
                    let text = printed.text.trim_end().to_owned();
                    return Err(Refused(Refusal { exit_code, code: String::new(), text }).into());
                }
                _ => return jobs(reply),
            }
        }
    }
}

/// Retry failed staging or a parked output after you have fixed the cause.
#[derive(Args)]
pub struct Retry {
    /// Slurm's job id, or a task as in 1234_7.
    pub job: JobId,
}

impl JobOperation for Retry {
    fn send(&self, stager: &StagerClient) -> Result<StagerReply, ClientError> {
        stager.call_for(self.job, |job| StagerRequest::Retry { job })
    }
}

impl Operation for Retry {
    type Reply = Jobs;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        jobs(self.send(&connection.stager()?)?)
    }
}

/// Stop staging for a job and release its data; nothing that the job wrote is deleted.
#[derive(Args)]
pub struct Cancel {
    /// Slurm's job id, or a task as in 1234_7.
    pub job: JobId,
}

impl JobOperation for Cancel {
    fn send(&self, stager: &StagerClient) -> Result<StagerReply, ClientError> {
        stager.call_for(self.job, |job| StagerRequest::Cancel { job })
    }
}

impl Operation for Cancel {
    type Reply = Jobs;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        jobs(self.send(&connection.stager()?)?)
    }
}

/// Deliver an undelivered output to another destination.
#[derive(Args)]
pub struct Redirect {
    /// Slurm's job id, or a task as in 1234_7.
    pub job: JobId,
    /// The new destination, as in an `out` directive.
    pub destination: String,
    /// Which output, if several are undelivered: its path, as in work:results/, or its number from 1.
    #[arg(long, value_name = "OUTPUT")]
    pub out: Option<String>,
}

impl JobOperation for Redirect {
    fn send(&self, stager: &StagerClient) -> Result<StagerReply, ClientError> {
        let amendment = Amendment::Redirect { output: self.out.clone(), destination: self.destination.clone() };
        stager.call_for(self.job, |job| StagerRequest::Amend { job, amendment })
    }
}

impl Operation for Redirect {
    type Reply = Jobs;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        jobs(self.send(&connection.stager()?)?)
    }
}

/// Give up a job's undelivered outputs and delete its scratch now. This cannot be undone.
#[derive(Args)]
pub struct Discard {
    /// Slurm's job id, or a task as in 1234_7.
    pub job: JobId,
}

impl JobOperation for Discard {
    fn send(&self, stager: &StagerClient) -> Result<StagerReply, ClientError> {
        stager.call_for(self.job, |job| StagerRequest::Amend { job, amendment: Amendment::Discard })
    }
}

impl Operation for Discard {
    type Reply = Jobs;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        jobs(self.send(&connection.stager()?)?)
    }
}

/// Keep a job's scratch and its parked outputs for longer.
#[derive(Args)]
pub struct Keep {
    /// Slurm's job id, or a task as in 1234_7.
    pub job: JobId,
    /// At least how long from now, such as 12h or 7d.
    #[arg(long = "for", value_name = "TIME", value_parser = values::duration)]
    pub seconds: u64,
}

impl JobOperation for Keep {
    fn send(&self, stager: &StagerClient) -> Result<StagerReply, ClientError> {
        let amendment = Amendment::Keep { seconds: self.seconds };
        stager.call_for(self.job, |job| StagerRequest::Amend { job, amendment })
    }
}

impl Operation for Keep {
    type Reply = Jobs;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        jobs(self.send(&connection.stager()?)?)
    }
}

/// Report a job's staging, waiting times and own I/O, with advice.
#[derive(Args)]
pub struct Report {
    /// Slurm's job id, or a task as in 1234_7.
    pub job: JobId,
}

impl JobOperation for Report {
    fn send(&self, stager: &StagerClient) -> Result<StagerReply, ClientError> {
        stager.call_for(self.job, |job| StagerRequest::Report { job, io_only: true })
    }
}

impl Operation for Report {
    type Reply = replies::Report;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        report(self.send(&connection.stager()?)?)
    }
}

fn jobs(reply: StagerReply) -> anyhow::Result<Jobs> {
    match reply {
        StagerReply::Job(job) => Ok(Jobs::One(Box::new(job))),
        StagerReply::Jobs(jobs) => Ok(Jobs::Several(jobs)),
        other => Err(refusal(other, "jobs").into()),
    }
}

fn report(reply: StagerReply) -> anyhow::Result<replies::Report> {
    match reply {
        StagerReply::Report(report) => Ok(replies::Report::Staged(Box::new(report))),
        StagerReply::Io(io) => Ok(replies::Report::Plain { io }),
        other => Err(refusal(other, "a report").into()),
    }
}

/// Returns the error for a reply that is not about what was asked.
pub fn refusal(reply: StagerReply, asked: &str) -> Refused {
    let text = format!("the stager's reply is not about {asked}; use the same release of Forebay");
    match reply {
        StagerReply::Refused(refusal) => Refused(refusal),
        _ => Refused(Refusal { exit_code: 9, code: "E-CALL-FAILED".into(), text }),
    }
}
