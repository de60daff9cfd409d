//! A test model of Slurm, the filesystem and a cold tier. It can perform effects at any time and any number of times,
//! and checks the core's guarantees on each one.

use std::collections::{BTreeMap, BTreeSet};

use forebay_control::node::{FaultClass, PathReport};
use forebay_control::stager::InputSnapshot;
use forebay_control::view::ControlFile;
use forebay_types::{FsId, InodeId, TierId, Uuid};
use forebay_wire::tier::{Generation, Progress, TaskState};

use super::tier_model::TierModel;
use super::*;

/// What happens after an effect is performed. An effect may repeat, but only until the core has received its reply.
/// Otherwise the removal of one attempt's view could delete the next attempt's.
#[derive(Clone, Copy, Debug)]
pub enum AfterEffect {
    /// The reply is delivered.
    Answered,
    /// The reply is delivered twice.
    AnsweredTwice,
    /// The effect stays in flight and runs again.
    Again,
    /// The daemon dies before the reply arrives.
    Lost,
}

pub struct World {
    pub core: Core,
    pub policy: Policy,
    pub now: Millis,
    pub journal: BTreeMap<JobKey, Record>,
    pub pending: Vec<(EffectId, Action)>,
    pub stopped: Vec<EffectId>,
    pub jobs: BTreeMap<u32, SlurmJob>,
    pub scripts: BTreeMap<u32, String>,
    pub sources: BTreeSet<String>,
    pub store_down: bool,
    pub mail_fails: bool,
    pub nothing_written: bool,
    pub attach: BTreeMap<u32, AttachDocument>,
    pub nodes: BTreeMap<(u32, String), Vec<NodeMark>>,
    /// The nodes' path reports, summed for each directory of marks.
    pub paths: BTreeMap<String, PathReport>,
    /// Names below `/job`.
    pub views: BTreeSet<String>,
    pub holds: BTreeSet<(Uuid, u32)>,
    /// The id of the snapshot that every `snapshot://` source is in, if it exists.
    pub snapshot: Option<u32>,
    pub snapshot_holds: BTreeSet<(FsId, u32)>,
    pub exported: Vec<(u32, String)>,
    /// The clones that exist, by view and number.
    pub clones: BTreeSet<(String, u32)>,
    /// The clones that were exported, by number.
    pub copied: Vec<u32>,
    /// The ids of the generations at each place, oldest first.
    pub generations: BTreeMap<String, Vec<String>>,
    pub released: Vec<u32>,
    pub comments: Vec<(u32, String)>,
    /// Views that a job has written to, each with the outputs that are due but not yet exported.
    pub owed: BTreeMap<String, BTreeSet<String>>,
    /// The state that Slurm's controller has saved to disk.
    pub saved: BTreeMap<u32, SlurmJob>,
    /// If set, job changes do not trigger a poll, so the stager sees them only later.
    pub unwatched: bool,
    /// The datasets and the space of the hot tier.
    pub tier: TierModel,
}

pub const SCRIPT: &str = "#!/bin/sh\n#FOREBAY in s3://b/data/ as=data\n#FOREBAY scratch\n\
    #FOREBAY out work:res/ s3://b/out/%j/\n";

pub fn policy() -> Policy {
    Policy { cluster: "lab".into(), max_transfers: 2, ..Policy::default() }
}

pub fn finished(files: u64, bytes: u64) -> Progress {
    Progress {
        version: 1,
        state: TaskState::Done,
        files,
        done_files: files,
        bytes,
        done_bytes: bytes,
        moved_bytes: bytes,
        saved_bytes: bytes / 4,
    }
}

pub fn infra() -> Failure {
    let (text, remedy) = ("store down".into(), "wait".into());
    Failure { code: "E-INFRA-STORE".into(), class: FaultClass::Infra, text, remedy, line: 0, column: 0 }
}

impl World {
    pub fn new() -> Self {
        Self::with(policy())
    }

    pub fn with(policy: Policy) -> Self {
        Self {
            core: Core::new(policy.clone()).with_datasets(Vec::new(), 1_000_000),
            policy,
            now: 1_000_000,
            journal: BTreeMap::new(),
            pending: vec![],
            stopped: vec![],
            jobs: BTreeMap::new(),
            scripts: BTreeMap::new(),
            sources: BTreeSet::from(["s3://b/data/".to_owned()]),
            store_down: false,
            mail_fails: false,
            nothing_written: false,
            attach: BTreeMap::new(),
            nodes: BTreeMap::new(),
            paths: BTreeMap::new(),
            views: BTreeSet::new(),
            holds: BTreeSet::new(),
            snapshot: None,
            snapshot_holds: BTreeSet::new(),
            exported: vec![],
            clones: BTreeSet::new(),
            copied: vec![],
            generations: BTreeMap::new(),
            released: vec![],
            comments: vec![],
            owed: BTreeMap::new(),
            saved: BTreeMap::new(),
            unwatched: false,
            tier: TierModel::default(),
        }
    }

    pub fn submit(&mut self, job: u32, script: &str) {
        self.scripts.insert(job, script.to_owned());
        let entry = SlurmJob {
            job,
            submit_s: 100 + u64::from(job),
            uid: 1000 + job % 2,
            gid: 1000,
            batch: true,
            held: true,
            reason: "JobHeldUser".into(),
            name: "train".into(),
            admin_comment: forebay_directive::mark::COMMENT_WAITING.into(),
            ..SlurmJob::default()
        };
        self.jobs.insert(job, entry);
    }

    pub fn input(&mut self, input: Input) {
        let mut effects = vec![];
        self.core.step(self.now, input, &mut effects);
        for effect in effects {
            match effect {
                Effect::Journal(record) => {
                    self.journal.insert(record.key.clone(), *record);
                }
                Effect::Forget(key) => {
                    self.journal.remove(&key);
                }
                Effect::Perform { id, action } => self.pending.push((id, *action)),
                Effect::CancelTask(id) => self.stopped.push(id),
                Effect::Dataset(effect) => self.tier.take(effect),
            }
        }
        if !self.tier.manual && !self.tier.pending.is_empty() {
            self.perform_for_dataset(0, AfterEffect::Answered);
        }
    }

    pub fn list(&mut self) {
        let jobs = self.jobs.values().cloned().collect();
        self.input(Input::Snapshot(jobs));
    }

    /// Crashes and restarts the daemon. Pending effects are lost.
    pub fn restart(&mut self) {
        self.pending.clear();
        self.stopped.clear();
        // Round-trip through the journal's format, as a real restart does.
        let stored = self.journal.values().map(|record| serde_json::to_vec(record).unwrap());
        let records: Vec<Record> = stored.map(|json| serde_json::from_slice(&json).unwrap()).collect();
        self.core = Core::recover(self.policy.clone(), records, self.now).with_datasets(self.tier.recover(), self.now);
        self.input(Input::Tick);
    }

    /// Performs one effect.
    pub fn perform(&mut self, index: usize, then: AfterEffect) {
        let (id, action) = self.pending[index].clone();
        let answer = match self.act(&id, action) {
            Ok(answer) => Input::Done(id, answer),
            Err(problem) => Input::Failed(id, problem),
        };
        if matches!(then, AfterEffect::Again) {
            return;
        }
        self.pending.remove(index);
        match then {
            AfterEffect::Lost => self.restart(),
            AfterEffect::AnsweredTwice => {
                self.input(answer.clone());
                self.input(answer);
            }
            _ => self.input(answer),
        }
    }

    /// Polls Slurm and performs all effects for 500 simulated seconds.
    pub fn settle(&mut self) {
        (0..500).for_each(|_| self.round());
    }

    /// Does that for one second.
    pub fn round(&mut self) {
        self.round_without(|_| false);
    }

    /// Does that for `seconds`, but leaves the clones in flight.
    pub fn pass_without_clones(&mut self, seconds: u32) {
        (0..seconds).for_each(|_| self.round_without(|slot| matches!(slot, Slot::Clone(_))));
    }

    fn round_without(&mut self, stays: impl Fn(Slot) -> bool) {
        self.list();
        while let Some(at) = self.pending.iter().position(|(id, _)| !stays(id.slot)) {
            self.perform(at, AfterEffect::Answered);
        }
        while !self.tier.pending.is_empty() {
            self.perform_for_dataset(0, AfterEffect::Answered);
        }
        self.now += 1_000;
        self.input(Input::Tick);
    }

    fn changed(&mut self) {
        if !self.unwatched {
            self.list();
        }
    }

    pub fn start(&mut self, job: u32) {
        let marks = self.attach.get(&job).map(|doc| doc.marks.clone()).unwrap_or_default();
        if self.nodes.contains_key(&(job, marks)) {
            // Slurm forgot the start and runs the job again before the stager has polled. The nodes find their old
            // marks and treat this as a later attempt, and Slurm then makes it one.
            return self.requeue(job);
        }
        let entry = self.jobs.get_mut(&job).unwrap();
        entry.state = SlurmState::Running;
        entry.nodes = "n[1-2]".into();
        let restart = entry.restart;
        if let Some(doc) = self.attach.get(&job).filter(|doc| doc.ready && doc.restart == restart) {
            let mark = |node: &str| NodeMark { node: node.into(), detached: false };
            self.nodes.insert((job, doc.marks.clone()), vec![mark("n1"), mark("n2")]);
            self.owed.entry(job.to_string()).or_default();
        }
        self.changed();
    }

    pub fn detach(&mut self, job: u32) {
        for ((of, _), marks) in &mut self.nodes {
            if *of == job {
                marks.iter_mut().for_each(|mark| mark.detached = true);
            }
        }
    }

    pub fn end(&mut self, job: u32, state: SlurmState) {
        let entry = self.jobs.get_mut(&job).unwrap();
        entry.state = state;
        let ran = self.owed.contains_key(&job.to_string());
        let ending = state.ending().unwrap();
        if let Some(record) = self.core.find(job).filter(|_| ran) {
            let due = record
                .outputs
                .iter()
                .filter(|output| output.copy.is_none() && output.checkpoint.is_none() && selects(output.when, ending));
            self.owed.insert(job.to_string(), due.map(|output| output.path.clone()).collect());
        }
        self.detach(job);
        self.changed();
    }

    pub fn requeue(&mut self, job: u32) {
        self.requeue_begins(job);
        self.requeue_is_over(job);
    }

    /// Starts a requeue as Slurm 22.05 does: the restart count rises while the last attempt is still completing.
    pub fn requeue_begins(&mut self, job: u32) {
        let entry = self.jobs.get_mut(&job).unwrap();
        entry.restart += 1;
        entry.state = SlurmState::Completing;
        self.changed();
    }

    /// Finishes a requeue: when the last node is free, the job gets a new submit time.
    pub fn requeue_is_over(&mut self, job: u32) {
        let entry = self.jobs.get_mut(&job).unwrap();
        entry.state = SlurmState::Pending;
        entry.submit_s += 1_000;
        entry.nodes.clear();
        self.detach(job);
        self.changed();
    }

    /// Makes Slurm's controller lose its state and give the job's id to a new job.
    pub fn reuse(&mut self, job: u32) {
        let last = self.jobs[&job].submit_s;
        if let (Some(record), Some(owed)) = (self.core.find(job), self.owed.get_mut(&job.to_string()))
            && record.run.ending.is_none()
        {
            let due = record.outputs.iter().filter(|output| {
                output.copy.is_none() && output.checkpoint.is_none() && selects(output.when, Ending::Unknown)
            });
            *owed = due.map(|output| output.path.clone()).collect();
        }
        self.detach(job);
        let script = self.scripts[&job].clone();
        self.submit(job, &script);
        self.jobs.get_mut(&job).unwrap().submit_s = last + 10_000;
        self.changed();
    }

    /// Crashes Slurm's controller. Jobs that were pending at its last save revert to that state, and commands in flight
    /// fail.
    pub fn forget(&mut self) {
        let (to_slurm, others) =
            std::mem::take(&mut self.pending).into_iter().partition(|(id, _)| id.slot.is_for_slurm());
        self.pending = others;
        let to_slurm: Vec<(EffectId, Action)> = to_slurm;
        for (job, saved) in std::mem::take(&mut self.saved) {
            let is_known = self.jobs[&job].submit_s == saved.submit_s;
            if is_known && saved.state == SlurmState::Pending {
                self.detach(job);
                self.jobs.insert(job, saved);
            }
        }
        to_slurm.into_iter().for_each(|(id, _)| self.input(Input::Failed(id, infra())));
        self.changed();
    }

    pub fn phase(&self, job: u32) -> forebay_control::stager::JobPhase {
        self.core.find(job).unwrap().phase()
    }

    /// The admin comment that Slurm accepted last, or the one in `forebay job status` once Slurm accepts none.
    pub fn comment(&self, job: u32) -> String {
        if self.jobs.get(&job).is_none_or(|entry| entry.state.ending().is_some()) {
            return self.core.status(self.core.find(job).unwrap(), self.now).comment;
        }
        self.comments.iter().rev().find(|(of, _)| *of == job).map(|(_, text)| text.clone()).unwrap_or_default()
    }

    /// Holds a job for this reason, or releases it.
    pub fn set_hold(&mut self, job: u32, reason: Option<&str>) {
        let entry = self.jobs.get_mut(&job).unwrap();
        (entry.held, entry.reason) = (reason.is_some(), reason.unwrap_or("None").into());
    }

    fn entry(&mut self, reference: &JobRef) -> Option<&mut SlurmJob> {
        self.jobs.values_mut().find(|job| JobRef::of(job) == *reference || job.job.to_string() == reference.0)
    }

    fn act(&mut self, id: &EffectId, action: Action) -> Result<Answer, Failure> {
        match action {
            Action::FetchScript(job) => Ok(Answer::Script(self.scripts.get(&job.job).cloned())),
            Action::Probe { uri, write, .. } => self.probe(&uri, write),
            Action::UseInPlace(inode) => Ok(Answer::Dataset(inode)),
            Action::Dataset { dataset, job, .. } => {
                self.holds.insert((dataset, job));
                Ok(Answer::Dataset(self.tier.ensure(dataset)))
            }
            Action::HoldSnapshot { snapshot, job, held: false, .. } => {
                self.snapshot_holds.remove(&(snapshot, job));
                Ok(Answer::Done)
            }
            Action::HoldSnapshot { snapshot, job, .. } if self.snapshot == Some(snapshot.snapshot_number()) => {
                self.snapshot_holds.insert((snapshot, job));
                Ok(Answer::Dataset(InodeId::ROOT))
            }
            Action::HoldSnapshot { .. } => Err(user_problem("E-IN-404", "the snapshot is gone", "take it")),
            Action::CreateView(view) => {
                self.views.insert(view.job.to_string());
                Ok(Answer::Done)
            }
            Action::MoveView { job, to } => {
                let from = job.to_string();
                if self.views.remove(&from) {
                    assert!(self.views.insert(to.clone()), "{to} is there");
                    self.clones = self
                        .clones
                        .iter()
                        .map(|(view, n)| (if *view == from { &to } else { view }.clone(), *n))
                        .collect();
                    self.nodes.retain(|(of, _), _| *of != job);
                    self.attach.remove(&job);
                    if let Some(owed) = self.owed.remove(&from) {
                        self.owed.insert(to, owed);
                    }
                }
                Ok(Answer::Done)
            }
            Action::Run { view, work, .. } => self.run(id, &view, work),
            Action::Control { job, file, json } => {
                if file == ControlFile::Attach && self.views.contains(&job.to_string()) {
                    self.attach.insert(job, serde_json::from_str(&json).unwrap());
                }
                Ok(Answer::Done)
            }
            Action::Notify(_) if self.mail_fails => Err(infra()),
            Action::Notify(notice) => Ok(Answer::Notified(notice.topic)),
            Action::Release(job) => {
                let id = id.key.job;
                let options = self.core.find(id).map(|record| record.options.clone()).unwrap_or_default();
                if !options.is_plain && !options.burst_buffer {
                    let document = self.attach.get(&id).expect("released without a view");
                    assert!(document.view.ends_with(&format!("/job/{id}")));
                }
                self.released.push(id);
                // Like root's `scontrol release`, this lifts any kind of hold.
                if self.entry(&job).is_some() {
                    self.set_hold(id, None);
                }
                Ok(Answer::Done)
            }
            Action::Hold(job) | Action::ReclaimHold(job) => {
                if let Some(entry) = self.entry(&job).filter(|entry| entry.state == SlurmState::Pending) {
                    (entry.held, entry.reason) = (true, "JobHeldUser".into());
                }
                Ok(Answer::Done)
            }
            Action::Warn(_) => Ok(Answer::Done),
            Action::Requeue(job) => {
                self.entry(&job).map(|entry| entry.job).into_iter().for_each(|job| self.requeue(job));
                Ok(Answer::Done)
            }
            Action::CancelJob(job) => {
                if let Some(entry) = self.entry(&job) {
                    entry.state = SlurmState::Cancelled;
                }
                Ok(Answer::Done)
            }
            Action::Comment { job, text } => {
                assert!(text.chars().count() <= 300, "{text}");
                // Slurm replies "Job has already finished" for an ended job, which the performer treats as success.
                if let Some(entry) = self.entry(&job).filter(|entry| entry.state.ending().is_none()) {
                    entry.admin_comment.clone_from(&text);
                    self.comments.push((id.key.job, text));
                }
                Ok(Answer::Done)
            }
            Action::ReadNodes { job, restart } => {
                let of_attempt = |(of, marks): &(u32, String)| {
                    *of == job && marks.split('.').next() == Some(restart.to_string().as_str())
                };
                let marks = self.nodes.iter().filter(|(of, _)| of_attempt(of)).flat_map(|(_, marks)| marks);
                Ok(Answer::Nodes(marks.cloned().collect(), self.paths.clone()))
            }
            Action::DropHold { dataset, job } => {
                self.holds.remove(&(dataset, job));
                Ok(Answer::Done)
            }
            Action::SplitArray { .. }
            | Action::AwaitJournal
            | Action::Clone { source: CloneSource::Input { .. }, .. } => Ok(Answer::Done),
            Action::Clone { .. } if self.nothing_written => Err(user_problem(NO_PATH, "no such path", "write it")),
            Action::Clone { view, source: CloneSource::Output { serial, .. }, .. } => {
                assert!(self.views.contains(&view), "clone in {view} after its removal");
                self.clones.insert((view, serial));
                Ok(Answer::Cloned(self.paths.clone()))
            }
            Action::FindWorkspace { workspace, .. } => {
                Ok(Answer::Workspace(format!("/workspace/u/{}", workspace.name), None))
            }
            Action::UserComment { job, text } => {
                if let Some(entry) = self.entry(&job) {
                    entry.comment = SlurmJob::noted(text);
                }
                Ok(Answer::Done)
            }
        }
    }

    pub fn probe(&mut self, uri: &str, write: bool) -> Result<Answer, Failure> {
        if self.store_down {
            return Err(infra());
        }
        if let Some(((name, path), id)) = forebay_directive::split_snapshot(uri).zip(self.snapshot) {
            let snapshot =
                InputSnapshot { id, name: name.into(), time_s: 86_400, cold_bytes: 0, partly_counted: false };
            return Ok(Answer::Probed(crate::snapshot_input::probed(snapshot, path, 10, 1000)));
        }
        if uri.starts_with('/') {
            return Ok(Answer::Probed(Probed::of_path(uri.into(), self.tier.inode_of(uri))));
        }
        if !write && !self.sources.contains(uri) {
            return Err(user_problem("E-IN-404", format!("{uri} does not exist"), "make it"));
        }
        self.tier.probes += u32::from(!write);
        let (tier, prefix) = (TierId(1), uri.trim_start_matches("s3://b/").to_owned());
        Ok(Answer::Probed(Probed { files: 10, bytes: 1000, ..Probed::new(tier, prefix, self.tier.pin.clone()) }))
    }

    fn newest_generation(&self, uri: &str) -> Answer {
        Answer::Generation(
            self.generations.get(uri).map(|all| Generation { number: all.len() as u64, ..Generation::default() }),
            Vec::new(),
        )
    }

    fn run(&mut self, id: &EffectId, view: &str, work: Work) -> Result<Answer, Failure> {
        if self.store_down && !matches!(work, Work::RemoveView | Work::RemoveClone(_) | Work::CheckDropBox { .. }) {
            return Err(infra());
        }
        match work {
            Work::Restore(restore) => Ok(self.newest_generation(&restore.uri)),
            Work::Export(export) if export.clone.is_some() => {
                let serial = export.clone.unwrap();
                assert!(self.clones.contains(&(view.into(), serial)), "export of a clone that does not exist");
                self.copied.push(serial);
                if export.keep.is_some() {
                    let all = self.generations.entry(export.uri.clone()).or_default();
                    if !all.contains(&export.id) {
                        all.push(export.id);
                    }
                    return Ok(self.newest_generation(&export.uri));
                }
                Ok(Answer::Finished(finished(3, 30)))
            }
            Work::RemoveClone(serial) => {
                self.clones.remove(&(view.into(), serial));
                Ok(Answer::Done)
            }
            Work::EvictOutput { path, .. } => {
                self.tier.tasks.push((super::datasets::Step::Evict, path));
                Ok(Answer::Done)
            }
            Work::Evict => {
                let bytes = self.tier.scratch_bytes.remove(view).unwrap_or(0);
                self.tier.other_bytes -= bytes;
                Ok(Answer::Finished(finished(1, bytes)))
            }
            Work::Export(export) => {
                let path = export.files.path;
                assert!(self.views.contains(view), "export of {view} after its removal");
                if self.nothing_written {
                    if let Some(owed) = self.owed.get_mut(view) {
                        owed.clear();
                    }
                    return Ok(Answer::NothingThere);
                }
                if let Some(owed) = self.owed.get_mut(view) {
                    owed.retain(|of| {
                        *of != path && path.split_once('/').unwrap_or_default().1 != of.trim_end_matches('/')
                    });
                }
                self.exported.push((id.key.job, path));
                Ok(Answer::Finished(finished(3, 30)))
            }
            Work::CheckDropBox { .. } => Ok(Answer::NothingThere),
            Work::RemoveView => {
                let owed = self.owed.remove(view).unwrap_or_default();
                assert!(owed.is_empty(), "I1: {} removes what the user has not got: {owed:?}", id.key);
                self.views.remove(view);
                view.parse().map(|job: u32| self.attach.remove(&job)).ok();
                Ok(Answer::Done)
            }
        }
    }
}
