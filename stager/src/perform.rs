//! Performs effects through the Slurm and filesystem interfaces, with deadlines and bounded concurrency. It never reads
//! a record: each action carries all the data it needs.

mod batch;
mod datasets;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_directive::{Conflict, Output, split_snapshot};
use forebay_types::{InodeId, TaskId};
use forebay_wire::node::FaultClass;
use forebay_wire::stager::Problem;
use forebay_wire::tier::{self, Delivery, Progress, TaskSpec, TaskState, TierError, TierUser};
use tokio::sync::{Semaphore, watch};

use crate::access::Use;
use crate::core::{Action, Answer, JobRef, MANIFEST, Probed, Work, export_prefix, user_problem};
use crate::fs::{Filter, Found, FsError, Located, StagingDirection, StagingFs, problem_of};
use crate::slurm::{Slurm, SlurmError};
use crate::snapshot_input;
use crate::stall_detector::StallDetector;

/// Maximum number of concurrent Slurm commands.
const CONCURRENT_SLURM_CALLS: usize = 8;
/// Maximum number of concurrent filesystem calls. Tasks that are only being polled do not count.
const CONCURRENT_FS_CALLS: usize = 64;
/// Maximum number of concurrent probes.
const CONCURRENT_PROBES: usize = 64;
/// Timeout of one filesystem call.
const FS_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum time for which a host holds a task poll open, in milliseconds.
const POLL_MS: u32 = 2_000;
/// Pause between polls of a running task, whose progress changes with every file.
const REPORT_INTERVAL: Duration = Duration::from_millis(50);

/// Runs actions against Slurm and the filesystem, within concurrency limits.
pub struct Performer {
    slurm: Arc<dyn Slurm>,
    fs: Arc<dyn StagingFs>,
    slurm_slots: Semaphore,
    fs_slots: Semaphore,
    probe_slots: Semaphore,
    access: Vec<forebay_site_config::AccessRule>,
    batches: batch::Batches,
}

/// Becomes true when a task in flight should be cancelled.
pub type Stop = watch::Receiver<bool>;

fn infra(code: &str, text: String) -> Problem {
    let remedy = "wait: it is retried automatically".into();
    Problem { code: code.into(), class: FaultClass::Infra, text, remedy, line: 0, column: 0 }
}

fn slurm_problem(error: &SlurmError) -> Problem {
    match error {
        SlurmError::Refused { .. } => user_problem("E-SLURM-REFUSED", error.to_string(), "ask the operator"),
        _ => infra("E-INFRA-SLURM", error.to_string()),
    }
}

/// Treats a command as successful if its job is unknown to Slurm or has moved past it. The next job list shows the
/// job's state.
fn unless_gone(result: Result<(), SlurmError>) -> Result<Answer, Problem> {
    match result {
        Ok(()) | Err(SlurmError::NotThere { .. }) => Ok(Answer::Done),
        Err(error) => Err(slurm_problem(&error)),
    }
}

/// Returns the user's credentials, with the current supplementary groups from the name service.
pub async fn tier_user(uid: u32, gid: u32) -> Result<TierUser, Problem> {
    let look_up = move || {
        let user = nix::unistd::User::from_uid(uid.into()).map_err(|error| error.to_string())?;
        let Some(user) = user else { return Ok(vec![]) };
        let name = std::ffi::CString::new(user.name).map_err(|error| error.to_string())?;
        let groups = nix::unistd::getgrouplist(&name, gid.into()).map_err(|error| error.to_string())?;
        Ok(groups.into_iter().map(nix::unistd::Gid::as_raw).filter(|group| *group != gid).collect())
    };
    let failed = |reason: String| infra("E-INFRA-NSS", format!("groups of user {uid} cannot be looked up: {reason}"));
    let groups: Result<Vec<u32>, String> =
        tokio::task::spawn_blocking(look_up).await.map_err(|error| failed(error.to_string()))?;
    Ok(TierUser { uid, gid, groups: groups.map_err(failed)? })
}

impl Performer {
    /// Creates a performer that uses these interfaces.
    #[must_use]
    pub fn new(slurm: Arc<dyn Slurm>, fs: Arc<dyn StagingFs>) -> Self {
        Self {
            slurm,
            fs,
            slurm_slots: Semaphore::new(CONCURRENT_SLURM_CALLS),
            fs_slots: Semaphore::new(CONCURRENT_FS_CALLS),
            probe_slots: Semaphore::new(CONCURRENT_PROBES),
            access: Vec::new(),
            batches: batch::Batches::default(),
        }
    }

    /// Applies the site's access rules to every source and destination.
    #[must_use]
    pub fn with_access(self, access: Vec<forebay_site_config::AccessRule>) -> Self {
        Self { access, ..self }
    }

    /// Finds a URI's tier, if the site's rules allow the user this use of it.
    pub async fn admit(&self, uri: &str, user: (u32, u32), wanted: Use) -> Result<Located, Problem> {
        crate::access::check(&self.access, uri, user, wanted).await?;
        self.locate(uri, if wanted == Use::Read { StagingDirection::In } else { StagingDirection::Out }).await
    }

    /// Performs one action. For a task, `stop` cancels it and `report` receives its progress.
    pub async fn perform(
        &self,
        action: Action,
        stop: Stop,
        report: impl Fn(Progress) + Send,
    ) -> Result<Answer, Problem> {
        match action {
            Action::FetchScript(_)
            | Action::SplitArray { .. }
            | Action::Release(_)
            | Action::Hold(_)
            | Action::CancelJob(_)
            | Action::Notify(_)
            | Action::Comment { .. } => self.in_slurm(action).await,
            Action::Run { task, view, uid, gid, work } => {
                self.run_task(task, &view, (uid, gid), work, stop, report).await
            }
            Action::Probe { uri, uid, gid, write, include, exclude } => {
                let user = tier_user(uid, gid).await?;
                self.probe(&uri, user, (include, exclude), write).await.map(Answer::Probed)
            }
            Action::HoldSnapshot { snapshot, uri, job, held } => {
                let noted = async { Ok(self.fs.hold_snapshot(snapshot, job, held).await) };
                self.call(StagingDirection::In, noted).await?.map_err(|error| snapshot_input::problem(&uri, &error))?;
                Ok(if held { Answer::Dataset(InodeId::ROOT) } else { Answer::Done })
            }
            Action::Dataset { .. }
            | Action::CreateView(_)
            | Action::MoveView { .. }
            | Action::Control { .. }
            | Action::ReadNodes { .. }
            | Action::DropHold { .. } => self.in_fs(action).await,
        }
    }

    /// Tries to perform an action on an array task together with the same action on other tasks.
    async fn in_batch(&self, action: &Action) -> bool {
        match action {
            Action::Release(job) => {
                let release = |tasks: JobRef| async move {
                    let _slot = self.slurm_slots.acquire().await;
                    self.slurm.release(&tasks).await.is_ok()
                };
                self.batches.join(job, "release", release).await
            }
            Action::Comment { job, text } => {
                // Slurm updates the other tasks even if some have ended.
                let update = |tasks: JobRef| async move {
                    let _slot = self.slurm_slots.acquire().await;
                    unless_gone(self.slurm.set_admin_comment(&tasks, text).await).is_ok()
                };
                self.batches.join(job, &format!("comment {text}"), update).await
            }
            _ => false,
        }
    }

    async fn in_slurm(&self, action: Action) -> Result<Answer, Problem> {
        if self.in_batch(&action).await {
            return Ok(Answer::Done);
        }
        let _slot = self.slurm_slots.acquire().await;
        let slurm = &self.slurm;
        match action {
            Action::FetchScript(job) => {
                slurm.script(job.job).await.map(Answer::Script).map_err(|error| slurm_problem(&error))
            }
            Action::SplitArray { job, tasks, comment } => unless_gone(slurm.split(job, &tasks, &comment).await),
            Action::Release(job) => unless_gone(slurm.release(&job).await),
            Action::Notify(notice) => match slurm.notify(&notice).await {
                Ok(()) | Err(SlurmError::NotThere { .. }) => Ok(Answer::Notified(notice.topic)),
                Err(error) => Err(infra("E-INFRA-SLURM", error.to_string())),
            },
            Action::Hold(job) => unless_gone(slurm.hold(&job).await),
            Action::CancelJob(job) => unless_gone(slurm.cancel(&job).await),
            Action::Comment { job: JobRef(job), text } => {
                unless_gone(slurm.set_admin_comment(&JobRef(job), &text).await)
            }
            _ => Ok(Answer::Done),
        }
    }

    /// Runs one filesystem call, with a deadline and within the concurrency limit.
    async fn call<T>(
        &self,
        doing: StagingDirection,
        call: impl Future<Output = Result<T, FsError>> + Send,
    ) -> Result<T, Problem> {
        let _slot = self.fs_slots.acquire().await;
        self.call_free(doing, call).await
    }

    /// Runs one filesystem call with a deadline, without taking a concurrency slot.
    async fn call_free<T>(
        &self,
        doing: StagingDirection,
        call: impl Future<Output = Result<T, FsError>> + Send,
    ) -> Result<T, Problem> {
        match tokio::time::timeout(FS_TIMEOUT, call).await {
            Ok(result) => result.map_err(|error| problem_of(&error, doing)),
            Err(_) => Err(infra("E-INFRA-FS", format!("the filesystem took more than {} s", FS_TIMEOUT.as_secs()))),
        }
    }

    async fn in_fs(&self, action: Action) -> Result<Answer, Problem> {
        let fs = &self.fs;
        match action {
            Action::Dataset { dataset, uid, gid, job } => {
                let inode = self.call(StagingDirection::In, fs.ensure_dataset(dataset, uid, gid)).await?;
                self.call(StagingDirection::In, fs.set_hold(dataset, job)).await?;
                Ok(Answer::Dataset(inode))
            }
            Action::CreateView(view) => {
                self.call(StagingDirection::In, fs.create_view(&view)).await.map(|()| Answer::Done)
            }
            Action::MoveView { job, to } => {
                self.call(StagingDirection::Out, fs.move_view(job, &to)).await.map(|()| Answer::Done)
            }
            Action::Control { job, file, json } => {
                let written = fs.write_control(job, file.name(), json.as_bytes());
                self.call(StagingDirection::In, written).await.map(|()| Answer::Done)
            }
            Action::ReadNodes { job, restart } => {
                let marks = self.call(StagingDirection::Out, fs.nodes(job, restart)).await?;
                // Read the reports after the marks, because a node writes its report before its mark. A failure to read
                // counters must never delay the results.
                let paths = self.call(StagingDirection::Out, fs.paths(job)).await.unwrap_or_else(|problem| {
                    tracing::warn!(job, "cannot read the nodes' path reports: {}", problem.text);
                    BTreeMap::new()
                });
                Ok(Answer::Nodes(marks, paths))
            }
            Action::DropHold { dataset, job } => {
                self.call(StagingDirection::In, fs.drop_hold(dataset, job)).await.map(|()| Answer::Done)
            }
            _ => Ok(Answer::Done),
        }
    }

    /// Finds a URI's tier.
    async fn locate(&self, uri: &str, doing: StagingDirection) -> Result<Located, Problem> {
        self.call(doing, self.fs.locate(uri)).await?.ok_or_else(|| {
            let code = if doing == StagingDirection::Out { "E-OUT-TIER" } else { "E-IN-TIER" };
            let text = format!("{uri} is not below any tier attached to the filesystem");
            user_problem(code, text, "use one that `forebay fs tier list` shows")
        })
    }

    /// Fails if the job has left files in `$FOREBAY_OUT`.
    async fn check_drop_box(&self, view: &str, shown: &str) -> Result<(), Problem> {
        if !self.call(StagingDirection::Out, self.fs.holds_files(view, Output::DROP_BOX)).await? {
            return Ok(());
        }
        let text = format!("no 'out out:' line names the files in $FOREBAY_OUT ({shown})");
        Err(user_problem("E-OUT-UNCLAIMED", text, "move them elsewhere"))
    }

    /// Returns the filter of a user's `include` and `exclude` patterns.
    pub async fn filter(
        &self,
        user: &TierUser,
        (include, exclude): (Vec<String>, Vec<String>),
    ) -> Result<Filter, Problem> {
        Ok(Filter { include, exclude, links: crate::access::link_scope(&self.access, (user.uid, user.gid)).await? })
    }

    /// Finds a URI's tier and probes it, or probes a source in a snapshot.
    pub async fn probe(
        &self,
        uri: &str,
        user: TierUser,
        patterns: (Vec<String>, Vec<String>),
        write: bool,
    ) -> Result<Probed, Problem> {
        // The site's access rules are for tiers. In a snapshot, the files' own permissions decide.
        if let Some((name, path)) = split_snapshot(uri).filter(|_| !write) {
            let _slot = self.probe_slots.acquire().await;
            let found = async { Ok(self.fs.probe_snapshot(name, path, user).await) };
            let found = self.call_free(StagingDirection::In, found).await?;
            return found.map_err(|error| snapshot_input::problem(uri, &error));
        }
        let doing = if write { StagingDirection::Out } else { StagingDirection::In };
        let wanted = if write { Use::Write(Conflict::Fail) } else { Use::Read };
        let at = self.admit(uri, (user.uid, user.gid), wanted).await?;
        // No deadline: listing millions of objects takes minutes, and the filesystem call fails by itself if it stalls.
        let _slot = self.probe_slots.acquire().await;
        let found = if write && patterns.0.is_empty() && patterns.1.is_empty() {
            self.fs.probe(&at, user, write).await
        } else {
            let filter = self.filter(&user, patterns).await?;
            self.fs.probe_part(&at, user, filter, write).await
        };
        let Found { file, files, bytes, pin, left_out } = found.map_err(|error| problem_of(&error, doing))?;
        Ok(Probed { tier: at.tier, prefix: at.prefix, file, files, bytes, pin, left_out, snapshot: None })
    }

    /// Builds the task specification for the movers; `None` if there is nothing to work on.
    async fn spec(&self, view: &str, (uid, gid): (u32, u32), work: Work) -> Result<Option<TaskSpec>, Problem> {
        let fs = self.fs.fs_id();
        Ok(Some(match work {
            Work::Export { path, view_path, uri, conflict, attempt, marker, label, id, job, include, exclude } => {
                let Some(view) = self.call(StagingDirection::Out, self.fs.resolve(view, "")).await? else {
                    return Ok(None);
                };
                let Located { tier, prefix } = self.admit(&uri, (uid, gid), Use::Write(conflict)).await?;
                TaskSpec::Deliver(Box::new(Delivery {
                    fs,
                    view,
                    view_path,
                    path,
                    tier,
                    prefix: export_prefix(&prefix, conflict, attempt),
                    as_user: tier_user(uid, gid).await?,
                    conflict: match conflict {
                        Conflict::Fail => tier::Conflict::Fail,
                        Conflict::Overwrite => tier::Conflict::Overwrite,
                        Conflict::Version => tier::Conflict::Version,
                    },
                    manifest: MANIFEST.into(),
                    marker,
                    label,
                    id,
                    tag: format!("job-{job}"),
                    include,
                    exclude,
                }))
            }
            Work::CheckDropBox { shown } => return self.check_drop_box(view, &shown).await.map(|()| None),
            Work::RemoveView => {
                let parent = self.call(StagingDirection::Out, self.fs.jobs_directory()).await?;
                TaskSpec::Remove { fs, parent, name: view.into() }
            }
        }))
    }

    /// Starts or joins a task and polls it until it ends.
    async fn run_task(
        &self,
        task: TaskId,
        view: &str,
        owner: (u32, u32),
        work: Work,
        stop: Stop,
        report: impl Fn(Progress) + Send,
    ) -> Result<Answer, Problem> {
        let removing = work == Work::RemoveView;
        let doing = StagingDirection::Out;
        let Some(spec) = self.spec(view, owner, work).await? else { return Ok(Answer::NothingThere) };
        let ended = self.follow_task(task, spec, doing, stop, report).await?;
        match ended {
            // The view to remove does not exist, which counts as success.
            Err(FsError::Namespace { errno: forebay_types::Errno::NoEntry, .. })
            | Err(FsError::Tier(TierError::Filesystem { errno: forebay_types::Errno::NoEntry, .. }))
                if removing =>
            {
                Ok(Answer::Done)
            }
            Err(error) => Err(problem_of(&error, doing)),
            Ok(progress) if removing => Ok(Answer::Finished(progress)),
            Ok(progress) => Ok(Answer::Delivered(progress, self.call(doing, self.fs.left_out(task)).await?)),
        }
    }

    /// Watches a task until it ends, or cancels it on `stop`, which is the outer error.
    async fn follow_task(
        &self,
        task: TaskId,
        spec: TaskSpec,
        doing: StagingDirection,
        mut stop: Stop,
        report: impl Fn(Progress) + Send,
    ) -> Result<Result<Progress, FsError>, Problem> {
        let watched = self.watch_task(task, spec, doing, report);
        let stopped = async {
            // A dropped sender is not a request to stop.
            if stop.wait_for(|stopped| *stopped).await.is_err() {
                std::future::pending::<()>().await;
            }
        };
        tokio::select! {
            ended = watched => Ok(ended),
            () = stopped => {
                self.call(doing, self.fs.cancel_task(task)).await?;
                Err(infra("E-INFRA-STOPPED", "it was stopped".into()))
            }
        }
    }

    async fn watch_task(
        &self,
        task: TaskId,
        spec: TaskSpec,
        doing: StagingDirection,
        report: impl Fn(Progress) + Send,
    ) -> Result<Progress, FsError> {
        let late =
            || FsError::Unreachable { reason: format!("no answer within {} s ({doing:?})", FS_TIMEOUT.as_secs()) };
        let mut started = false;
        let mut version = 0;
        let mut stall_detector = StallDetector::default();
        loop {
            if !started {
                let start = self.fs.start_task(task, spec.clone());
                tokio::time::timeout(FS_TIMEOUT, start).await.map_err(|_| late())??;
                (started, version) = (true, 0);
            }
            let poll = self.fs.poll_task(task, version, POLL_MS);
            let progress = match tokio::time::timeout(FS_TIMEOUT, poll).await.map_err(|_| late())? {
                Err(FsError::Tier(TierError::NoTask)) => {
                    started = false;
                    continue;
                }
                other => other?,
            };
            version = progress.version;
            if let TaskState::Retrying(error) = &progress.state
                && stall_detector.is_reached(Instant::now(), &progress)
            {
                let stop = self.fs.cancel_task(task);
                tokio::time::timeout(FS_TIMEOUT, stop).await.map_err(|_| late())??;
                return Err(error.clone().into());
            }
            match &progress.state {
                TaskState::Running | TaskState::Retrying(_) => {
                    report(progress);
                    tokio::time::sleep(REPORT_INTERVAL).await;
                }
                TaskState::Done => return Ok(progress),
                TaskState::Failed(error) => return Err(error.clone().into()),
                TaskState::Cancelled => return Err(FsError::Unreachable { reason: "the task was cancelled".into() }),
            }
        }
    }
}
