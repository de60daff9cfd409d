//! The loop's answers to requests about jobs.

use std::collections::BTreeMap;

use forebay_control::reached::{WaitOutcome, reached};
use forebay_control::stager::{Amendment, JobPhase, JobReport, JobStatus, OutRequest, Refusal, WaitFor};
use forebay_control::user::InRequest;
use tokio::sync::oneshot;

use super::{Daemon, Event, Handle};
use crate::audit::Change;
use crate::core::{Addition, CopyStatus, Input, Record, Stage};

/// The identity of a caller, which determines the jobs it may see.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Caller {
    /// User id; root sees all jobs.
    pub uid: u32,
}

/// A request from the server to the loop.
#[derive(Debug)]
pub enum LoopRequest {
    /// The status of one job, or of all the caller's jobs.
    Status(Option<u32>),
    /// A job's report.
    Report(u32),
    /// Retry a job's staging.
    Retry(u32),
    /// Cancel a job's staging.
    Cancel(u32),
    /// Change what happens to a job's results.
    Amend(u32, Amendment),
    /// The figures that a script check needs.
    CheckFigures,
    /// The tasks of an array, or one of them.
    Tasks(u32, Option<u32>),
    /// The task that decides a wait for an array, or the job itself if it is no array. No task means that more will come.
    SlowestTask(u32, WaitFor),
    /// Take a copy of a running job's files.
    Out(OutRequest),
    /// Stage one more input for a running job.
    In(InRequest),
    /// A job's variables.
    Variables(u32),
    /// How far the copy with this number has come.
    Copy(u32, u32),
    /// Whether a job's burst buffer gate is open.
    Gate(u32, WaitFor),
    /// A job that uses the workspace with this path and owner.
    Using(String, u32),
}

/// The loop's reply to a request.
#[derive(Debug)]
pub enum LoopReply {
    /// The status of the requested jobs.
    Jobs(Vec<JobStatus>),
    /// A job's report.
    Report(Box<JobReport>),
    /// The number of a copy, and how far it has come.
    Copy(u32, Option<CopyStatus>),
    /// The path of an added input.
    Staged(String),
    /// A job's variables.
    Variables(BTreeMap<String, String>),
    /// Whether a gate is open.
    Gate(bool),
    /// The request was refused.
    Refused(Refusal),
    /// The figures that a script check needs.
    CheckFigures {
        /// Bytes per second at which inputs have been recalled, if known.
        rate: Option<u64>,
        /// The high watermark.
        high_percent: u8,
    },
}

impl Handle {
    /// Sends a request to the loop and returns the reply, or `None` if the loop has ended.
    pub async fn ask(&self, caller: Caller, question: LoopRequest) -> Option<LoopReply> {
        let (reply, told) = oneshot::channel();
        self.requests.send(Event::Asked(caller, question, reply)).await.ok()?;
        told.await.ok()
    }

    /// Returns a job that uses a workspace: a running one, or a queued one of its owner.
    pub async fn job_using(&self, workspace: &crate::workspaces::Workspace) -> Option<u32> {
        let reply = self.ask(Caller { uid: 0 }, LoopRequest::Using(workspace.path(), workspace.uid)).await?;
        if let LoopReply::Jobs(jobs) = reply { jobs.first().map(|status| status.job) } else { None }
    }
}

impl Caller {
    fn may_see(self, record: &Record) -> bool {
        self.uid == 0 || self.uid == record.seen.uid
    }
}

impl Daemon {
    /// Answers a request. Also returns whether it has changed a record.
    pub(super) fn answer(&mut self, caller: Caller, question: &LoopRequest) -> (LoopReply, bool) {
        let now = self.clock.now();
        let list = |records: &mut dyn Iterator<Item = &Record>| {
            LoopReply::Jobs(records.filter(|it| caller.may_see(it)).map(|it| self.core.status(it, now)).collect())
        };
        let reply = match question {
            LoopRequest::Status(None) => list(&mut self.core.records()),
            LoopRequest::Tasks(array, task) => {
                let is_meant = |it: &&Record| {
                    it.seen.array_job == Some(*array) && task.is_none_or(|task| it.seen.array_task == Some(task))
                };
                list(&mut self.core.records().filter(is_meant))
            }
            LoopRequest::Using(path, owner) => {
                let uses = |it: &&Record| it.options.workspaces.iter().any(|used| used.path.as_ref() == Some(path));
                let counts = |it: &&Record| {
                    (it.stage <= Stage::Flushing || (it.stage <= Stage::Outgoing && it.delivers_from_workspace()))
                        && (it.stage > Stage::Ready || it.seen.uid == *owner)
                };
                list(&mut self.core.records().filter(counts).filter(uses).take(1))
            }
            LoopRequest::CheckFigures => {
                LoopReply::CheckFigures { rate: self.core.recall_rate(), high_percent: self.high_percent }
            }
            LoopRequest::Gate(job, until) => LoopReply::Gate(self.core.is_gate_open(*job, *until, now)),
            LoopRequest::SlowestTask(array, until) => match self.slowest_task(caller, *array, *until) {
                Some(reply) => reply,
                None => return self.answer_about(caller, *array, &LoopRequest::Status(Some(*array))),
            },
            LoopRequest::Amend(job, Amendment::Keep { .. }) => {
                // An array's id is also that of its last task.
                let tasks = self.core.records().filter(|it| it.seen.array_job == Some(*job)).map(|it| it.key.job);
                let others: Vec<u32> = tasks.filter(|task| task != job).collect();
                let answers = others.into_iter().chain([*job]).map(|task| self.answer_about(caller, task, question));
                return answers.max_by_key(|(_, has_changed)| *has_changed).expect("the job itself is among them");
            }
            LoopRequest::In(request) => return self.add_input(caller, request),
            LoopRequest::Status(Some(job))
            | LoopRequest::Variables(job)
            | LoopRequest::Report(job)
            | LoopRequest::Retry(job)
            | LoopRequest::Cancel(job)
            | LoopRequest::Amend(job, _)
            | LoopRequest::Out(OutRequest { job, .. })
            | LoopRequest::Copy(job, _) => return self.answer_about(caller, *job, question),
        };
        (reply, false)
    }

    fn add_input(&mut self, caller: Caller, request: &InRequest) -> (LoopReply, bool) {
        match self.core.request_input(self.clock.now(), caller.uid, request) {
            Ok(Addition::Staged(path)) => (LoopReply::Staged(path), false),
            Ok(Addition::Due(input, waiting)) => {
                self.step(*input);
                (LoopReply::Refused(waiting), true)
            }
            Err(refusal) => (LoopReply::Refused(refusal), false),
        }
    }

    /// Returns the task that decides a wait for a whole array: one that needs its user, or else one that is not there
    /// yet, or else one that has failed. Returns `None` if the id is not that of an array.
    fn slowest_task(&self, caller: Caller, array: u32, until: WaitFor) -> Option<LoopReply> {
        let tasks = || self.core.records().filter(|it| it.seen.array_job == Some(array) && caller.may_see(it));
        let status = |record| self.core.status(record, self.clock.now());
        let (has_more, mut worst) = (self.core.has_more_tasks(array), None);
        if let Some(stuck) = tasks().find(|record| record.phase() == JobPhase::WaitUser) {
            return Some(LoopReply::Jobs(vec![status(stuck)]));
        }
        for status in tasks().map(status) {
            match reached(&status, until) {
                None => return Some(LoopReply::Jobs(vec![status])),
                Some(WaitOutcome::Never) => worst = Some(status),
                Some(WaitOutcome::Yes) => drop(worst.get_or_insert(status)),
            }
        }
        worst.map(|status| if has_more { LoopReply::Jobs(Vec::new()) } else { LoopReply::Jobs(vec![status]) })
    }

    fn answer_about(&mut self, caller: Caller, job: u32, question: &LoopRequest) -> (LoopReply, bool) {
        let now = self.clock.now();
        // Reply as if another user's job did not exist.
        let Some(record) = self.core.find(job).filter(|record| caller.may_see(record)) else {
            let text = format!(
                "job {job} is not known to the stager: it was submitted a moment ago, has no #FOREBAY lines, belongs to \
                 another user, or ended long ago"
            );
            return (LoopReply::Refused(Refusal { exit_code: 2, code: "E-JOB-UNKNOWN".into(), text }), false);
        };
        let (key, mut serial) = (record.key.clone(), None);
        let allowed = match question {
            LoopRequest::Report(_) => return (LoopReply::Report(Box::new(self.core.report(record, now))), false),
            LoopRequest::Variables(_) => return (LoopReply::Variables(self.core.variables(record)), false),
            LoopRequest::Copy(_, serial) => {
                return (LoopReply::Copy(*serial, self.core.copy_status(record, *serial)), false);
            }
            LoopRequest::Amend(_, change) => {
                self.core.may_amend(record, change).map(|()| Input::Amend(key, change.clone()))
            }
            LoopRequest::Retry(_) => self.core.may_retry(record).map(|()| Input::Retry(key)),
            LoopRequest::Cancel(_) => self.core.may_cancel(record).map(|()| Input::Cancel(key)),
            LoopRequest::Out(request) => self.core.may_copy(record, request).map(|number| {
                serial = Some(number);
                Input::Copy(key, request.clone())
            }),
            _ => return (LoopReply::Jobs(vec![self.core.status(record, now)]), false),
        };
        match allowed {
            Err(refusal) => (LoopReply::Refused(refusal), false),
            Ok(input) => {
                self.step(input);
                self.record_change(caller.uid, Change::of_job(question));
                let outcome = serial.map_or(LoopRequest::Status(Some(job)), |serial| LoopRequest::Copy(job, serial));
                (self.answer_about(caller, job, &outcome).0, true)
            }
        }
    }
}
