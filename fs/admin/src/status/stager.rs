//! The stager's part of a snapshot: its queue and its parked outputs.

use std::time::Duration;

use forebay_control::client::{StagerClient, print};
use forebay_control::dataset::DatasetRequest;
use forebay_control::node::FaultClass;
use forebay_control::stager::{JobPhase, JobStatus, Problem, StagerReply, StagerRequest};
use forebay_wire::report::StagerHealth;
use schemars::JsonSchema;
use serde::Serialize;

/// Timeout for each reply of the stager.
const TIMEOUT: Duration = Duration::from_secs(4);
/// Most entries of each list.
const LISTED: usize = 200;

/// The stager. It shows root all jobs, and other callers their own.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
pub struct Stager {
    /// Why it did not respond.
    pub error: Option<String>,
    /// Why it cannot read Slurm's job list.
    pub slurm_error: Option<String>,
    /// The rest of its report about itself.
    #[serde(flatten)]
    pub health: StagerHealth,
    /// The version of `forebay-stagerd`.
    pub version: Option<String>,
    /// Number of jobs whose staging is not finished.
    pub active_jobs: usize,
    /// Number of jobs whose inputs or outputs wait because of a failure of the infrastructure.
    pub blocked_jobs: usize,
    /// Number of jobs with parked outputs.
    pub parked_jobs: usize,
    /// Space of the hot tier that is promised to stage-ins and scratch directories, and not yet written.
    pub reserved_bytes: Option<u64>,
    /// At most 200 of the unfinished jobs: first those that transfer data, then those that have a problem.
    pub queue: Vec<StagingJob>,
    /// At most 200 of the outputs that could not be delivered, first those that expire first.
    pub parked: Vec<ParkedOutput>,
}

/// A job whose staging is not finished.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
pub struct StagingJob {
    /// Slurm's job id.
    pub job: u32,
    /// The job's name.
    pub name: String,
    /// The job's user id.
    pub uid: u32,
    /// Its phase, as in `STAGING`, `RUNNING`, `OUTGOING` or `PARKED`.
    pub phase: String,
    /// Whether the byte counts are those of its outputs, not of its inputs.
    pub outgoing: bool,
    /// Whether a failure of the infrastructure holds it up.
    pub blocked: bool,
    /// Bytes staged.
    pub done_bytes: u64,
    /// Bytes to stage in all.
    pub total_bytes: u64,
    /// Estimated time until its inputs are ready.
    pub eta_s: Option<u64>,
    /// Its progress, or why it waits.
    pub comment: String,
    /// All that `forebay job status` prints for it.
    pub text: String,
}

/// An output that could not be delivered. Its files are kept for a retry.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, JsonSchema)]
pub struct ParkedOutput {
    /// Slurm's job id.
    pub job: u32,
    /// The job's user id.
    pub uid: u32,
    /// The output's path in the job's scratch.
    pub path: String,
    /// Its destination.
    pub destination: String,
    /// Its size.
    pub bytes: u64,
    /// Why it was not delivered.
    pub reason: String,
    /// Time until its files are removed.
    pub expires_in_s: Option<u64>,
}

impl Stager {
    /// Summarizes the stager's jobs.
    pub fn of_jobs(version: String, mut jobs: Vec<JobStatus>) -> Self {
        jobs.retain(|job| !matches!(job.phase, JobPhase::Done | JobPhase::Closed));
        jobs.sort_by_key(|job| (rank(job.phase), job.job));
        let in_phase = |phase| jobs.iter().filter(move |job| job.phase == phase);
        let mut parked: Vec<_> = in_phase(JobPhase::Parked).flat_map(parked_outputs).collect();
        parked.sort_by_key(|output| output.expires_in_s.unwrap_or(u64::MAX));
        parked.truncate(LISTED);
        Self {
            error: None,
            slurm_error: None,
            health: StagerHealth::default(),
            version: Some(version),
            active_jobs: jobs.len(),
            blocked_jobs: jobs.iter().filter(|job| is_blocked(job)).count(),
            parked_jobs: in_phase(JobPhase::Parked).count(),
            reserved_bytes: None,
            queue: jobs.iter().take(LISTED).map(staging_job).collect(),
            parked,
        }
    }
}

fn rank(phase: JobPhase) -> u8 {
    match phase {
        JobPhase::Staging | JobPhase::Outgoing => 0,
        JobPhase::WaitInfra | JobPhase::WaitUser | JobPhase::Parked => 1,
        _ => 2,
    }
}

/// The failure of the infrastructure after which the stager keeps retrying an output of a job that has ended.
fn output_delay(job: &JobStatus) -> Option<&Problem> {
    let outputs = job.outputs.iter().filter(|output| job.phase == JobPhase::Outgoing && !output.committed);
    outputs.filter_map(|output| output.problem.as_ref()).find(|problem| problem.class == FaultClass::Infra)
}

fn is_blocked(job: &JobStatus) -> bool {
    job.phase == JobPhase::WaitInfra || output_delay(job).is_some()
}

fn staging_job(job: &JobStatus) -> StagingJob {
    let outgoing = matches!(job.phase, JobPhase::Flushing | JobPhase::Sealed | JobPhase::Outgoing | JobPhase::Parked)
        || job.outputs.iter().any(|output| output.files > 0);
    let (done_bytes, total_bytes) = if outgoing {
        job.outputs.iter().fold((0, 0), |(done, all), output| (done + output.done_bytes, all + output.bytes))
    } else {
        job.inputs.iter().fold((0, 0), |(done, all), input| (done + input.ready_bytes, all + input.bytes))
    };
    StagingJob {
        job: job.job,
        name: job.name.clone(),
        uid: job.uid,
        phase: serde_json::json!(job.phase).as_str().unwrap_or_default().to_owned(),
        outgoing,
        blocked: is_blocked(job),
        done_bytes,
        total_bytes,
        eta_s: job.eta_s,
        comment: output_delay(job).map_or(&job.comment, |problem| &problem.text).clone(),
        text: print(&StagerReply::Jobs(vec![job.clone()]), None).text,
    }
}

fn parked_outputs(job: &JobStatus) -> impl Iterator<Item = ParkedOutput> + '_ {
    job.outputs.iter().filter(|output| !output.committed).filter_map(|output| {
        Some(ParkedOutput {
            job: job.job,
            uid: job.uid,
            path: output.path.clone(),
            destination: output.uri.clone(),
            bytes: output.bytes,
            reason: output.problem.as_ref()?.text.clone(),
            expires_in_s: job.expires_in_s,
        })
    })
}

/// Requests the stager's version, jobs and reserved space.
pub(super) async fn probe(client: StagerClient) -> Stager {
    // A runtime waits for its own blocking threads when it ends, so a stuck call gets a thread outside it.
    let (sender, receiver) = tokio::sync::oneshot::channel();
    let result = match std::thread::Builder::new().spawn(move || drop(sender.send(request(&client)))) {
        Ok(_) => match tokio::time::timeout(2 * TIMEOUT, receiver).await {
            Ok(Ok(result)) => result,
            _ => Err(format!("the stager did not reply within {} s", 2 * TIMEOUT.as_secs())),
        },
        Err(error) => Err(format!("cannot start a thread to call the stager: {error}")),
    };
    result.unwrap_or_else(|error| Stager { error: Some(error), ..Stager::default() })
}

fn request(client: &StagerClient) -> Result<Stager, String> {
    let call = |request| match client.call_within(request, TIMEOUT) {
        Ok(StagerReply::Refused(refusal)) => Err(refusal.text),
        other => other.map_err(|error| error.to_string()),
    };
    match (call(StagerRequest::Ping)?, call(StagerRequest::Status { job: None })?) {
        (StagerReply::Pong { version, slurm_error, health }, StagerReply::Jobs(jobs)) => {
            let reserved_bytes = match call(StagerRequest::Dataset(DatasetRequest::List { target: None })) {
                Ok(StagerReply::Dataset(space)) if space.capacity_bytes > 0 => Some(space.reserved_bytes),
                _ => None,
            };
            Ok(Stager { slurm_error, health, reserved_bytes, ..Stager::of_jobs(version, jobs) })
        }
        _ => Err("the stager sent an unexpected reply".into()),
    }
}
