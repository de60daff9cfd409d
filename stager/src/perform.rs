//! Performs effects through the Slurm and filesystem interfaces, with deadlines and bounded concurrency. It never reads
//! a record: each action carries all the data it needs.

mod batch;
mod checkpoints;
mod datasets;
mod holds;
mod links;
mod paths;
pub(crate) mod tasks;

pub(crate) use self::checkpoints::random_task;

use std::sync::Arc;
use std::time::Duration;

use forebay_control::node::FaultClass;
use forebay_control::stager::Problem;
use forebay_directive::{Conflict, split_snapshot};
use forebay_types::{Cred, InodeId};
use forebay_wire::tier::{Progress, TierUser};
use tokio::sync::{Semaphore, watch};

pub(crate) use self::checkpoints::no_generation;
use crate::access::Use;
use crate::core::{Action, Answer, CloneSource, JobRef, Probed, Record, WorkspaceRecord, user_problem};
use crate::fs::{Filter, Found, FsError, Located, StagingDirection, StagingFs, problem_of};
use crate::health::Outage;
use crate::slurm::{Slurm, SlurmError};
use crate::{snapshot_input, workspaces};

/// Maximum number of concurrent Slurm commands.
const CONCURRENT_SLURM_CALLS: usize = 8;
/// Maximum number of concurrent filesystem calls. Tasks that are only being polled do not count.
const CONCURRENT_FS_CALLS: usize = 64;
/// Maximum number of concurrent probes.
const CONCURRENT_PROBES: usize = 64;
/// Timeout of one filesystem call.
const FS_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum number of concurrent clones, of fetches and of removals.
const CONCURRENT_TREES: usize = 32;

/// Runs actions against Slurm and the filesystem, within concurrency limits.
pub struct Performer {
    slurm: Arc<dyn Slurm>,
    fs: Arc<dyn StagingFs>,
    slurm_slots: Semaphore,
    fs_slots: Semaphore,
    probe_slots: Semaphore,
    clone_slots: Semaphore,
    fetch_slots: Semaphore,
    removal_slots: Semaphore,
    holds: holds::Holds,
    access: forebay_site_config::TierAccess,
    /// Where the nodes mount the filesystem, without a `/` at the end.
    mount: String,
    batches: batch::Batches,
    /// A job waits for its release however well all else works.
    pub(crate) release_outage: Outage,
}

/// Becomes true when a task in flight should be cancelled.
pub type Stop = watch::Receiver<bool>;

pub(crate) fn infra(code: &str, text: String) -> Problem {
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

/// [`unless_gone`] that tells the two cases apart.
fn noting_gone(result: Result<(), SlurmError>) -> Result<Answer, Problem> {
    if matches!(result, Err(SlurmError::NotThere { .. })) { Ok(Answer::NothingThere) } else { unless_gone(result) }
}

/// Returns the user's credentials, with the current supplementary groups from the name service.
pub async fn tier_user(uid: u32, gid: u32) -> Result<TierUser, Problem> {
    let look_up = move || {
        let user = nix::unistd::User::from_uid(uid.into()).map_err(|error| error.to_string())?;
        let Some(user) = user else { return Ok(vec![]) };
        let name = std::ffi::CString::new(user.name).map_err(|error| error.to_string())?;
        let groups = nix::unistd::getgrouplist(&name, gid.into()).map_err(|error| error.to_string())?;
        Ok(Cred::of_user(uid, gid, groups.into_iter().map(nix::unistd::Gid::as_raw)).groups)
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
            clone_slots: Semaphore::new(CONCURRENT_TREES),
            fetch_slots: Semaphore::new(CONCURRENT_TREES),
            removal_slots: Semaphore::new(CONCURRENT_TREES),
            holds: holds::Holds::default(),
            access: Default::default(),
            mount: String::new(),
            batches: batch::Batches::default(),
            release_outage: Outage::default(),
        }
    }

    /// Applies the site's access rules to every source and destination.
    #[must_use]
    pub fn with_access(self, access: forebay_site_config::TierAccess) -> Self {
        Self { access, ..self }
    }

    /// Sets the mount point that users' paths start with.
    #[must_use]
    pub fn with_mount(self, mount: &str) -> Self {
        Self { mount: mount.trim_end_matches('/').to_owned(), ..self }
    }

    /// Takes over the dataset holds of the journal's records.
    #[must_use]
    pub fn with_holds<'a>(self, records: impl Iterator<Item = &'a Record>) -> Self {
        Self { holds: holds::Holds::recover(records), ..self }
    }

    /// Returns the path of a workspace that a job of `user` names, if the job may use it.
    pub async fn find_workspace(&self, used: &WorkspaceRecord, user: &TierUser) -> Result<String, Problem> {
        let owner = if let Some(owner) = &used.owner { owner.clone() } else { workspaces::user_name(user.uid).await };
        let found = self.call(StagingDirection::In, self.fs.find_workspace(&owner, &used.name)).await?;
        workspaces::path_for_job(found, used, user)
    }

    /// Finds a URI's tier, if the site's rules allow the user this use of it.
    pub async fn admit(&self, uri: &str, user: (u32, u32), wanted: Use) -> Result<Located, Problem> {
        let doing = if wanted == Use::Read { StagingDirection::In } else { StagingDirection::Out };
        let at = self.locate_for(user.0, uri, doing).await?;
        crate::access::check(&self.access, (uri, &at), user, wanted).await.map(|()| at)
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
            | Action::ReclaimHold(_)
            | Action::CancelJob(_)
            | Action::Requeue(_)
            | Action::Warn(_)
            | Action::Notify(_)
            | Action::UserComment { .. }
            | Action::Comment { .. } => self.in_slurm(action).await,
            Action::AwaitJournal => Ok(Answer::Done),
            Action::UseInPlace(inode) => Ok(Answer::Dataset(inode)),
            Action::Run { task, view, uid, gid, work } => {
                self.run_task(task, &view, (uid, gid), work, stop, report).await
            }
            Action::Probe { uri, uid, gid, write, damaged, include, exclude } => {
                let user = tier_user(uid, gid).await?;
                if let Some(number) = damaged
                    && let Err(problem) = Box::pin(self.mark_damaged(&uri, number, &user, &stop)).await
                {
                    tracing::debug!(uri, number, problem.text, "a generation has failed its check");
                }
                let (uri, warnings) = if write || uri.starts_with('/') {
                    (uri, Vec::new())
                } else {
                    Box::pin(self.with_generation(&uri, damaged, &user)).await?
                };
                let probed = Box::pin(self.probe(&uri, user, (include, exclude), write)).await?;
                Ok(Answer::Probed(Probed { warnings, ..probed }))
            }
            Action::FindWorkspace { workspace, uid, gid } => {
                let user = tier_user(uid, gid).await?;
                let path = Box::pin(self.find_workspace(&workspace, &user)).await?;
                match Box::pin(self.probe_path(&format!("{}{path}", self.mount), &user)).await {
                    Err(problem) if problem.class != FaultClass::User => Err(problem),
                    probed => Ok(Answer::Workspace(path, probed.ok())),
                }
            }
            Action::Clone { view, uid, gid, source } => {
                let is_input = matches!(source, CloneSource::Input { .. });
                let doing = if is_input { StagingDirection::In } else { StagingDirection::Out };
                // No deadline: a large tree takes minutes, and each of its requests has one.
                let _slot = self.clone_slots.acquire().await;
                let cloned = self.fs.clone_files(&view, &source, tier_user(uid, gid).await?).await;
                cloned.map_err(|error| problem_of(&error, doing))?;
                if is_input {
                    Ok(Answer::Done)
                } else {
                    self.call(doing, self.fs.paths(&view)).await.map(Answer::Cloned)
                }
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
            | Action::DropHold { .. } => {
                // The slot comes first, so that thousands of waiting actions do not each hold a large future.
                let _slot = self.fs_slots.acquire().await;
                Box::pin(self.in_fs(action)).await
            }
        }
    }

    /// Tries to perform an action on an array task together with the same action on other tasks.
    async fn in_batch(&self, action: &Action) -> bool {
        match action {
            Action::Release(job) => {
                let release = |tasks: JobRef| async move {
                    let _slot = self.slurm_slots.acquire().await;
                    self.fs.has_lease() && self.release(&tasks).await.is_ok()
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

    async fn release(&self, job: &JobRef) -> Result<(), SlurmError> {
        let result = self.slurm.release(job).await;
        match &result {
            Ok(()) | Err(SlurmError::NotThere { .. }) => self.release_outage.succeeded(std::time::Instant::now()),
            Err(error) => self.release_outage.failed(std::time::Instant::now(), error.to_string()),
        };
        result
    }

    async fn in_slurm(&self, action: Action) -> Result<Answer, Problem> {
        if self.in_batch(&action).await {
            return Ok(Answer::Done);
        }
        let _slot = self.slurm_slots.acquire().await;
        if matches!(
            action,
            Action::Release(_)
                | Action::Hold(_)
                | Action::ReclaimHold(_)
                | Action::CancelJob(_)
                | Action::Requeue(_)
                | Action::Warn(_)
        ) && !self.fs.has_lease()
        {
            return Err(infra("E-INFRA-FS", "the stager cannot confirm that no other has taken over".into()));
        }
        let slurm = &self.slurm;
        match action {
            Action::FetchScript(job) => {
                slurm.script(job.job).await.map(Answer::Script).map_err(|error| slurm_problem(&error))
            }
            Action::SplitArray { job, tasks, comment } => unless_gone(slurm.split(job, &tasks, &comment).await),
            Action::Release(job) => unless_gone(self.release(&job).await),
            Action::Notify(notice) => match slurm.notify(&notice).await {
                Ok(()) | Err(SlurmError::NotThere { .. }) => Ok(Answer::Notified(notice.topic)),
                Err(error) => Err(infra("E-INFRA-SLURM", error.to_string())),
            },
            Action::ReclaimHold(job) => unless_gone(slurm.reclaim_hold(&job).await),
            Action::Hold(job) => unless_gone(slurm.hold(&job).await),
            Action::UserComment { job, text } => unless_gone(slurm.set_comment(&job, &text).await),
            Action::Requeue(job) => {
                tracing::info!(job = job.0, "requeueing a preemptible job, whose reserved space an urgent job needs");
                noting_gone(slurm.requeue(&job).await)
            }
            Action::Warn(job) => {
                tracing::info!(job = job.0, "signalling a preemptible job, whose reserved space an urgent job needs");
                noting_gone(slurm.warn(&job).await)
            }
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
            Action::Dataset { dataset, uid, gid, job } => self
                .call_free(StagingDirection::In, self.holds.take(&**fs, dataset, (uid, gid), job))
                .await
                .map(Answer::Dataset),
            Action::CreateView(view) => {
                self.call_free(StagingDirection::In, fs.create_view(&view)).await.map(|()| Answer::Done)
            }
            Action::MoveView { job, to } => {
                self.call_free(StagingDirection::Out, fs.move_view(job, &to)).await.map(|()| Answer::Done)
            }
            Action::Control { job, file, json } => {
                let written = fs.write_control(job, file.name(), json.as_bytes());
                self.call_free(StagingDirection::In, written).await.map(|()| Answer::Done)
            }
            Action::ReadNodes { job, restart } => {
                let marks = self.call_free(StagingDirection::Out, fs.nodes(job, restart)).await?;
                // Read the reports after the marks, because a node writes its report before its mark.
                Ok(Answer::Nodes(marks, self.call_free(StagingDirection::Out, fs.paths(&job.to_string())).await?))
            }
            Action::DropHold { dataset, job } => self
                .call_free(StagingDirection::In, self.holds.release(&**fs, dataset, job))
                .await
                .map(|()| Answer::Done),
            _ => Ok(Answer::Done),
        }
    }

    /// [`Self::locate`] that prefers the user's own keys.
    async fn locate_for(&self, uid: u32, uri: &str, doing: StagingDirection) -> Result<Located, Problem> {
        let at = self.locate(uri, doing).await?;
        self.call(doing, self.fs.with_own_keys(at, uid)).await
    }

    /// Finds a URI's tier.
    pub(crate) async fn locate(&self, uri: &str, doing: StagingDirection) -> Result<Located, Problem> {
        self.call(doing, self.fs.locate(uri)).await?.ok_or_else(|| {
            let code = if doing == StagingDirection::Out { "E-OUT-TIER" } else { "E-IN-TIER" };
            let text = format!("{uri} is not below any tier attached to the filesystem");
            user_problem(code, text, "use one that `forebay fs tier list` shows")
        })
    }

    /// Returns the filter of a user's `include` and `exclude` patterns.
    pub async fn filter(
        &self,
        source: crate::access::Place<'_>,
        user: &TierUser,
        (include, exclude): (Vec<String>, Vec<String>),
    ) -> Result<Filter, Problem> {
        let links = crate::access::link_scope(&self.access, source, (user.uid, user.gid)).await?;
        Ok(Filter { include, exclude, links })
    }

    /// Finds a URI's tier and probes it, or probes a source in a snapshot.
    pub async fn probe(
        &self,
        uri: &str,
        user: TierUser,
        patterns: (Vec<String>, Vec<String>),
        write: bool,
    ) -> Result<Probed, Problem> {
        // The site's access rules are for tiers. At a path or in a snapshot, the files' own permissions decide.
        if uri.starts_with('/') && !write {
            return Box::pin(self.probe_path(uri, &user)).await;
        }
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
            let filter = self.filter((uri, &at), &user, patterns).await?;
            self.fs.probe_part(&at, user, filter, write).await
        };
        let Found { file, files, bytes, pin, left_out } = found.map_err(|error| problem_of(&error, doing))?;
        Ok(Probed { file, files, bytes, left_out, ..Probed::new(at.tier, at.prefix, pin) })
    }
}
