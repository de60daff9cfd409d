//! The daemon's event loop: wait for a job list, a reply, a request or a deadline; step the core; write the journal;
//! perform the effects.
//!
//! One task owns the core. Each effect runs as its own task and replies over a bounded channel. The events that are
//! waiting share one write of the journal. The daemon exits if that fails, because it would otherwise act on state that
//! a restart could lose. An effect that a standby would have to know of also waits for the journal's copy in the cluster.

mod datasets;
mod requests;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use forebay_control::stager::Problem;
use tokio::sync::{mpsc, oneshot, watch};

pub use self::requests::{Caller, LoopReply, LoopRequest};
use crate::audit::{Audit, Change};
use crate::core::datasets::Target;
use crate::core::{Action, Core, Effect, EffectId, Input, Millis, Record, Slot, SlurmJob};
use crate::fs::StagingFs;
use crate::health::Outage;
use crate::journal::{Barrier, Journal, JournalError};
use crate::perform::{Performer, infra};
use crate::settings::Settings;
use crate::slurm::{Listing, Slurm, SlurmError};

/// Capacity of the event queue.
const QUEUE: usize = 1024;
/// Longest wait for the next job list after an array was split.
const AFTER_SPLIT: Duration = Duration::from_millis(500);
/// Maximum time for which the loop sleeps.
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
/// How long events are taken before the journal is written, and users' requests get their turn.
const TURN: Duration = Duration::from_millis(50);
/// A long queue is polled less often, so that listing it takes at most this fraction of the time.
const LISTING_SHARE: u32 = 4;
/// How long an effect waits for the journal's copy in the cluster, and how long the reply to a user's change does.
const REPLICA_WAIT: (Duration, Duration) = (Duration::from_secs(15), Duration::from_secs(3));

/// Sends the reply to a user's change.
type Acknowledgement = Box<dyn FnOnce() + Send>;

async fn replicated(barrier: Option<Barrier>) -> Result<(), Problem> {
    let Some(barrier) = barrier else { return Ok(()) };
    let text = "the filesystem cannot be reached: the stager's journal cannot be written to it";
    if barrier.wait(REPLICA_WAIT.0).await { Ok(()) } else { Err(infra("E-INFRA-FS", text.into())) }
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
    /// Apart from the replies of effects, of which a long queue has thousands waiting.
    requests: mpsc::Sender<Event>,
    changed: watch::Receiver<u64>,
    slurm_outage: Arc<Outage>,
}

impl Handle {
    /// Returns why Slurm's job list cannot be read, once that has lasted for a while.
    pub fn slurm_error(&self) -> Option<String> {
        self.slurm_outage.error(std::time::Instant::now())
    }

    /// Returns a watch channel whose value changes whenever a record may have.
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
    requests: mpsc::Receiver<Event>,
    changed: watch::Sender<u64>,
    stops: HashMap<(crate::core::JobKey, Slot), watch::Sender<bool>>,
    dataset_stops: HashMap<Target, watch::Sender<bool>>,
    slurm_outage: Arc<Outage>,
    /// Jobs whose ending the completion hook should record.
    watched: HashSet<u32>,
    /// Final entries of jobs that Slurm no longer lists, to be added to the next list.
    ended: Vec<SlurmJob>,
    seeking_endings: bool,
    audit: Option<Audit>,
    /// The effects and replies of the steps since the journal was last written.
    effects: Vec<Effect>,
    acknowledgements: Vec<Acknowledgement>,
    next_list: Instant,
    /// When the job list that is on its way was requested.
    listing_since: Option<Instant>,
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
        let mount = settings.policy.mount.clone();
        let core =
            Core::recover(settings.policy, records, clock.now()).with_datasets(journal.load_datasets()?, clock.now());
        let (events, queue) = mpsc::channel(QUEUE);
        let (changed, seen) = watch::channel(0);
        let slurm_outage = Arc::<Outage>::default();
        let (asking, requests) = mpsc::channel(QUEUE);
        let handle = Handle { requests: asking, changed: seen, slurm_outage: slurm_outage.clone() };
        let performer = Arc::new(
            Performer::new(slurm.clone(), fs).with_access(access).with_mount(&mount).with_holds(core.records()),
        );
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
            requests,
            changed,
            stops,
            dataset_stops: HashMap::new(),
            slurm_outage,
            watched,
            ended: Vec::new(),
            seeking_endings: false,
            audit: None,
            effects: Vec::new(),
            acknowledgements: Vec::new(),
            next_list: Instant::now(),
            listing_since: None,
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
    pub fn performer(&self) -> Arc<Performer> {
        self.performer.clone()
    }

    /// Runs until `shutdown` completes. Effects in flight are dropped, and are requested again at the next start.
    pub async fn run(mut self, shutdown: impl Future<Output = ()>) -> Result<(), JournalError> {
        tokio::pin!(shutdown);
        self.step(Input::Tick);
        loop {
            self.commit()?;
            if self.listing_since.is_none() && Instant::now() >= self.next_list {
                self.listing_since = Some(Instant::now());
                let (slurm, events) = (self.slurm.clone(), self.events.clone());
                tokio::spawn(async move {
                    let list = slurm.jobs().await;
                    let _ = events.send(Event::List(list)).await;
                });
            }
            let pause = self.pause(self.listing_since.map_or(self.next_list - Instant::now(), |_| LONGEST_PAUSE));
            tokio::select! {
                () = &mut shutdown => return Ok(()),
                Some(request) = self.requests.recv() => self.take(request),
                Some(event) = self.queue.recv() => self.take(event),
                () = tokio::time::sleep(pause) => self.step(Input::Tick),
            }
            self.take_waiting(|daemon| &mut daemon.requests);
            self.take_waiting(|daemon| &mut daemon.queue);
        }
    }

    fn take_waiting(&mut self, queue: fn(&mut Self) -> &mut mpsc::Receiver<Event>) {
        let began = Instant::now();
        while began.elapsed() < TURN
            && let Ok(event) = queue(self).try_recv()
        {
            self.take(event);
        }
    }

    fn take(&mut self, event: Event) {
        match event {
            Event::Input(input) => {
                // Tasks that were split off an array can be staged as soon as a job list shows them.
                if matches!(&input, Input::Done(id, _) if id.slot == Slot::Split) {
                    self.next_list = self.next_list.min(Instant::now() + AFTER_SPLIT);
                }
                self.step(input);
            }
            Event::Datasets(call) => self.answer_datasets(call),
            Event::List(list) => {
                let jobs = list.as_ref().map_or(0, |listing| listing.jobs.len());
                self.take_list(list);
                let elapsed = self.listing_since.take().map(|since| since.elapsed()).unwrap_or_default();
                let paced =
                    if jobs > QUEUE { (elapsed * (LISTING_SHARE - 1)).min(LONGEST_PAUSE) } else { Duration::ZERO };
                self.next_list = Instant::now() + self.poll.max(paced);
                tracing::debug!(jobs, elapsed_ms = elapsed.as_millis(), "polled Slurm");
            }
            Event::Endings(ended) => {
                self.seeking_endings = false;
                self.ended = ended;
            }
            Event::Asked(caller, question, reply) => match self.answer(caller, &question) {
                (told, true) => self.acknowledgements.push(Box::new(|| drop(reply.send(told)))),
                (told, false) => drop(reply.send(told)),
            },
        }
    }

    /// Returns how long the loop may sleep.
    fn pause(&self, at_most: Duration) -> Duration {
        let deadline = self.core.next_deadline().map(|at| Duration::from_millis(at.saturating_sub(self.clock.now())));
        deadline.unwrap_or(LONGEST_PAUSE).min(LONGEST_PAUSE).min(at_most).max(Duration::from_millis(1))
    }

    fn take_list(&mut self, list: Result<Listing, SlurmError>) {
        match list {
            Ok(listing) => {
                if self.slurm_outage.succeeded(std::time::Instant::now()) {
                    tracing::info!("Slurm is responding again");
                }
                let jobs = self.complete(listing);
                self.core.set_burst_buffer(self.slurm.has_burst_buffer());
                self.core.set_priorities(self.slurm.priorities());
                self.step(Input::Snapshot(jobs));
                self.seek_endings();
            }
            Err(error) => {
                if self.slurm_outage.failed(std::time::Instant::now(), error.to_string()) {
                    tracing::warn!(%error, "cannot get Slurm's job list; staging continues, but nothing is released");
                }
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
            let ended: HashSet<(u32, u32)> = self.ended.iter().map(|job| (job.job, job.restart)).collect();
            jobs.retain(|job| !(job.stages_out && ended.contains(&(job.job, job.restart))));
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

    fn step(&mut self, input: Input) {
        if let Input::Done(id, _) | Input::Failed(id, _) = &input {
            self.stops.remove(&(id.key.clone(), id.slot));
        }
        if let Input::Dataset(crate::core::datasets::DatasetInput::Answer(target, _)) = &input {
            self.dataset_stops.remove(target);
        }
        let began = self.clock.now();
        self.core.step(began, input, &mut self.effects);
        self.core.note_step_time(began, self.clock.now());
    }

    /// Writes the journal, and then performs the effects and sends the replies that have waited for that.
    fn commit(&mut self) -> Result<(), JournalError> {
        let effects = std::mem::take(&mut self.effects);
        self.journal.write(&effects)?;
        for acknowledge in self.acknowledgements.drain(..) {
            let barrier = self.journal.barrier();
            // This host has the change, so an outage of the cluster does not make the request fail.
            tokio::spawn(async move {
                barrier.wait(REPLICA_WAIT.1).await;
                acknowledge();
            });
        }
        if effects.is_empty() {
            return Ok(());
        }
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
        let barrier = id.slot.needs_journal().then(|| self.journal.barrier());
        tokio::spawn(async move {
            let (progress_events, progress_id) = (events.clone(), id.clone());
            // Drop the progress report if the queue is full; a newer one will follow.
            let report = move |progress| {
                let _ = progress_events.try_send(Event::Input(Input::Progress(progress_id.clone(), progress)));
            };
            let performed = async {
                replicated(barrier).await?;
                performer.perform(action, stopped, report).await
            };
            let input = match performed.await {
                Ok(answer) => Input::Done(id, answer),
                Err(problem) => {
                    tracing::info!(job = id.key.job, slot = ?id.slot, code = problem.code, "{}", problem.text);
                    Input::Failed(id, problem)
                }
            };
            let _ = events.send(Event::Input(input)).await;
        });
    }
}

#[cfg(test)]
#[path = "daemon_tests.rs"]
mod tests;
