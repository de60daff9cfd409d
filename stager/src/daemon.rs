//! The daemon's event loop: wait for a job list, a reply, a request or a deadline; step the core; write the journal;
//! perform the effects.
//!
//! One task owns the core. Each effect runs as its own task and replies over a bounded channel. The daemon exits if it
//! cannot write the journal, because it would otherwise act on state that a restart could lose.

mod datasets;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use forebay_wire::stager::{Amendment, JobReport, JobStatus, Refusal};
use tokio::sync::{mpsc, oneshot, watch};

use crate::audit::{Audit, Change};
use crate::core::datasets::Target;
use crate::core::{Action, Core, Effect, EffectId, Input, Millis, Record, Slot, SlurmJob};
use crate::fs::StagingFs;
use crate::journal::{Journal, JournalError};
use crate::perform::Performer;
use crate::settings::Settings;
use crate::slurm::{Listing, Slurm, SlurmError};

/// Capacity of the event queue.
const QUEUE: usize = 1024;
/// Longest wait for the next job list after an array was split.
const AFTER_SPLIT: Duration = Duration::from_millis(500);
/// Maximum time for which the loop sleeps.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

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
}

/// The loop's reply to a request.
#[derive(Debug)]
pub enum LoopReply {
    /// The status of the requested jobs.
    Jobs(Vec<JobStatus>),
    /// A job's report.
    Report(Box<JobReport>),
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

enum Event {
    Input(Input),
    List(Result<Listing, SlurmError>),
    Endings(Vec<SlurmJob>),
    Datasets(datasets::Call),
    Asked(Caller, LoopRequest, oneshot::Sender<LoopReply>),
}

/// The server's handle for sending requests to the loop.
#[derive(Clone)]
pub struct Handle {
    events: mpsc::Sender<Event>,
    changed: watch::Receiver<u64>,
}

impl Handle {
    /// Sends a request to the loop and returns the reply, or `None` if the loop has ended.
    pub async fn ask(&self, caller: Caller, question: LoopRequest) -> Option<LoopReply> {
        let (reply, told) = oneshot::channel();
        self.events.send(Event::Asked(caller, question, reply)).await.ok()?;
        told.await.ok()
    }

    /// Returns a watch channel whose value changes with every step of the core.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changed.clone()
    }
}

/// A wall clock that never goes backwards.
struct Clock {
    wall: Millis,
    since: Instant,
}

impl Clock {
    fn start() -> Self {
        let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        Self { wall: wall.as_millis() as Millis, since: Instant::now() }
    }

    fn now(&self) -> Millis {
        self.wall + self.since.elapsed().as_millis() as Millis
    }
}

/// The daemon's loop.
pub struct Daemon {
    core: Core,
    journal: Journal,
    clock: Clock,
    performer: Arc<Performer>,
    slurm: Arc<dyn Slurm>,
    poll: Duration,
    high_percent: u8,
    events: mpsc::Sender<Event>,
    queue: mpsc::Receiver<Event>,
    changed: watch::Sender<u64>,
    stops: HashMap<(crate::core::JobKey, Slot), watch::Sender<bool>>,
    dataset_stops: HashMap<Target, watch::Sender<bool>>,
    slurm_down: bool,
    /// Jobs whose ending the completion hook should record.
    watched: HashSet<u32>,
    /// Final entries of jobs that Slurm no longer lists, to be added to the next list.
    ended: Vec<SlurmJob>,
    seeking_endings: bool,
    audit: Option<Audit>,
}

impl Daemon {
    /// Creates the daemon and recovers its state from the journal.
    pub fn new(
        settings: Settings,
        journal: Journal,
        slurm: Arc<dyn Slurm>,
        fs: Arc<dyn StagingFs>,
    ) -> Result<(Self, Handle), JournalError> {
        let clock = Clock::start();
        let records = journal.load()?;
        tracing::info!(records = records.len(), "journal read");
        let (access, high_percent) = (settings.policy.access.clone(), settings.policy.high_percent);
        let core =
            Core::recover(settings.policy, records, clock.now()).with_datasets(journal.load_datasets()?, clock.now());
        let (events, queue) = mpsc::channel(QUEUE);
        let (changed, seen) = watch::channel(0);
        let handle = Handle { events: events.clone(), changed: seen };
        let performer = Arc::new(Performer::new(slurm.clone(), fs).with_access(access));
        let (poll, stops) = (settings.poll, HashMap::new());
        let mut watched = HashSet::new();
        for job in core.records().map(|record| record.key.job) {
            let wanted = core.find(job).is_some_and(Record::active);
            slurm.watch(job, wanted);
            watched.extend(wanted.then_some(job));
        }
        let daemon = Self {
            core,
            journal,
            clock,
            performer,
            slurm,
            poll,
            high_percent,
            events,
            queue,
            changed,
            stops,
            dataset_stops: HashMap::new(),
            slurm_down: false,
            watched,
            ended: Vec::new(),
            seeking_endings: false,
            audit: None,
        };
        Ok((daemon, handle))
    }

    /// Records users' changes as events.
    #[must_use]
    pub fn with_audit(mut self, audit: Audit) -> Self {
        self.audit = Some(audit);
        self
    }

    fn record_change(&mut self, uid: u32, change: Option<Change>) {
        if let (Some(audit), Some(change)) = (&mut self.audit, change) {
            audit.record(uid, change, Instant::now());
        }
    }

    /// Returns the effect performer, which the server also uses to check scripts.
    #[must_use]
    pub fn performer(&self) -> Arc<Performer> {
        self.performer.clone()
    }

    /// Runs until `shutdown` completes. Effects in flight are dropped, and are requested again at the next start.
    pub async fn run(mut self, shutdown: impl Future<Output = ()>) -> Result<(), JournalError> {
        tokio::pin!(shutdown);
        self.step(Input::Tick)?;
        let mut next_list = Instant::now();
        let (mut listing, mut list_began) = (false, Instant::now());
        loop {
            if !listing && Instant::now() >= next_list {
                (listing, list_began) = (true, Instant::now());
                let (slurm, events) = (self.slurm.clone(), self.events.clone());
                tokio::spawn(async move {
                    let list = slurm.jobs().await;
                    let _ = events.send(Event::List(list)).await;
                });
            }
            let pause = self.pause(if listing { LONGEST_PAUSE } else { next_list - Instant::now() });
            tokio::select! {
                () = &mut shutdown => return Ok(()),
                event = self.queue.recv() => match event {
                    None => return Ok(()),
                    Some(Event::Input(input)) => {
                        // Tasks that were split off an array can be staged as soon as a job list shows them.
                        if matches!(&input, Input::Done(id, _) if id.slot == Slot::Split) {
                            next_list = next_list.min(Instant::now() + AFTER_SPLIT);
                        }
                        self.step(input)?;
                    }
                    Some(Event::Datasets(call)) => self.answer_datasets(call)?,
                    Some(Event::List(list)) => {
                        listing = false;
                        next_list = Instant::now() + self.poll;
                        let jobs = list.as_ref().map_or(0, |listing| listing.jobs.len());
                        self.take_list(list)?;
                        tracing::debug!(jobs, elapsed_ms = list_began.elapsed().as_millis(), "polled Slurm");
                    }
                    Some(Event::Endings(ended)) => {
                        self.seeking_endings = false;
                        self.ended = ended;
                    }
                    Some(Event::Asked(caller, question, reply)) => {
                        let told = self.answer(caller, &question)?;
                        let _ = reply.send(told);
                    }
                },
                () = tokio::time::sleep(pause) => self.step(Input::Tick)?,
            }
        }
    }

    /// Returns how long the loop may sleep.
    fn pause(&self, at_most: Duration) -> Duration {
        let deadline = self.core.next_deadline().map(|at| Duration::from_millis(at.saturating_sub(self.clock.now())));
        deadline.unwrap_or(LONGEST_PAUSE).min(LONGEST_PAUSE).min(at_most).max(Duration::from_millis(1))
    }

    fn take_list(&mut self, list: Result<Listing, SlurmError>) -> Result<(), JournalError> {
        match list {
            Ok(listing) => {
                if std::mem::take(&mut self.slurm_down) {
                    tracing::info!("Slurm is responding again");
                }
                let jobs = self.complete(listing);
                self.step(Input::Snapshot(jobs))?;
                self.seek_endings();
                Ok(())
            }
            Err(error) => {
                if !std::mem::replace(&mut self.slurm_down, true) {
                    tracing::warn!(%error, "cannot get Slurm's job list; staging continues, but nothing is released");
                }
                Ok(())
            }
        }
    }

    /// Fills the gaps in a job list with recorded endings, and with the last good entry of each unreadable job.
    fn complete(&mut self, Listing { mut jobs, unreadable }: Listing) -> Vec<SlurmJob> {
        for record in unreadable.iter().filter_map(|job| self.core.find(*job)) {
            tracing::warn!(job = record.key.job, "Slurm's entry for the job is not understood; keeping the last one");
            jobs.push(record.seen.clone());
        }
        if !self.ended.is_empty() {
            let listed: HashSet<u32> = jobs.iter().map(|job| job.job).collect();
            jobs.extend(self.ended.drain(..).filter(|job| !listed.contains(&job.job)));
        }
        jobs
    }

    /// Looks up the endings of jobs that left Slurm's list unobserved. Polling continues meanwhile, since slurmdbd may
    /// be slow.
    fn seek_endings(&mut self) {
        let missing: Vec<SlurmJob> = self.core.missing_without_ending().cloned().collect();
        if missing.is_empty() || std::mem::replace(&mut self.seeking_endings, true) {
            return;
        }
        let (slurm, events) = (self.slurm.clone(), self.events.clone());
        tokio::spawn(async move {
            let _ = events.send(Event::Endings(slurm.endings(&missing).await)).await;
        });
    }

    /// Has Slurm record the ending of a job for as long as its record is active.
    fn update_watch(&mut self, job: u32) {
        let wanted = self.core.find(job).is_some_and(Record::active);
        let changed = if wanted { self.watched.insert(job) } else { self.watched.remove(&job) };
        if changed {
            self.slurm.watch(job, wanted);
        }
    }

    fn step(&mut self, input: Input) -> Result<(), JournalError> {
        if let Input::Done(id, _) | Input::Failed(id, _) = &input {
            self.stops.remove(&(id.key.clone(), id.slot));
        }
        if let Input::Dataset(crate::core::datasets::DatasetInput::Answer(target, _)) = &input {
            self.dataset_stops.remove(target);
        }
        let mut effects = Vec::new();
        self.core.step(self.clock.now(), input, &mut effects);
        self.journal.write(&effects)?;
        for effect in effects {
            match effect {
                Effect::Journal(record) => self.update_watch(record.key.job),
                Effect::Forget(key) => self.update_watch(key.job),
                Effect::CancelTask(id) => {
                    if let Some(stop) = self.stops.get(&(id.key, id.slot)) {
                        let _ = stop.send(true);
                    }
                }
                Effect::Dataset(effect) => self.perform_for_dataset(effect),
                Effect::Perform { id, action } => self.perform(id, *action),
            }
        }
        self.changed.send_modify(|version| *version = version.wrapping_add(1));
        Ok(())
    }

    fn perform(&mut self, id: EffectId, action: Action) {
        tracing::debug!(job = id.key.job, slot = ?id.slot, "performs");
        let (stop, stopped) = watch::channel(false);
        self.stops.insert((id.key.clone(), id.slot), stop);
        let (performer, events) = (self.performer.clone(), self.events.clone());
        tokio::spawn(async move {
            let (progress_events, progress_id) = (events.clone(), id.clone());
            // Drop the progress report if the queue is full; a newer one will follow.
            let report = move |progress| {
                let _ = progress_events.try_send(Event::Input(Input::Progress(progress_id.clone(), progress)));
            };
            let input = match performer.perform(action, stopped, report).await {
                Ok(answer) => Input::Done(id, answer),
                Err(problem) => {
                    tracing::info!(job = id.key.job, slot = ?id.slot, code = problem.code, "{}", problem.text);
                    Input::Failed(id, problem)
                }
            };
            let _ = events.send(Event::Input(input)).await;
        });
    }

    fn answer(&mut self, caller: Caller, question: &LoopRequest) -> Result<LoopReply, JournalError> {
        let now = self.clock.now();
        let allowed = |uid: u32| caller.uid == 0 || caller.uid == uid;
        let job = match question {
            LoopRequest::Status(None) => {
                let own = self.core.records().filter(|record| allowed(record.seen.uid));
                return Ok(LoopReply::Jobs(own.map(|record| self.core.status(record, now)).collect()));
            }
            LoopRequest::CheckFigures => {
                return Ok(LoopReply::CheckFigures { rate: self.core.recall_rate(), high_percent: self.high_percent });
            }
            LoopRequest::Amend(job, _) => *job,
            LoopRequest::Status(Some(job))
            | LoopRequest::Report(job)
            | LoopRequest::Retry(job)
            | LoopRequest::Cancel(job) => *job,
        };
        // Reply as if another user's job did not exist.
        let Some(record) = self.core.find(job).filter(|record| allowed(record.seen.uid)) else {
            let text = format!(
                "job {job} is not known to the stager: it has no #FOREBAY lines, belongs to another user, or ended long ago"
            );
            return Ok(LoopReply::Refused(Refusal { exit_code: 2, code: "E-JOB-UNKNOWN".into(), text }));
        };
        let key = record.key.clone();
        let allowed = match question {
            LoopRequest::Report(_) => return Ok(LoopReply::Report(Box::new(self.core.report(record, now)))),
            LoopRequest::Amend(_, change) => {
                self.core.may_amend(record, change).map(|()| Input::Amend(key, change.clone()))
            }
            LoopRequest::Status(_) | LoopRequest::CheckFigures => {
                return Ok(LoopReply::Jobs(vec![self.core.status(record, now)]));
            }
            LoopRequest::Retry(_) => self.core.may_retry(record).map(|()| Input::Retry(key)),
            LoopRequest::Cancel(_) => self.core.may_cancel(record).map(|()| Input::Cancel(key)),
        };
        match allowed {
            Err(refusal) => Ok(LoopReply::Refused(refusal)),
            Ok(input) => {
                self.step(input)?;
                self.record_change(caller.uid, Change::of_job(question));
                let now = self.clock.now();
                Ok(LoopReply::Jobs(
                    self.core.find(job).map(|record| self.core.status(record, now)).into_iter().collect(),
                ))
            }
        }
    }
}

#[cfg(test)]
#[path = "daemon_tests.rs"]
mod tests;
