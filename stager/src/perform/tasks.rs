//! Runs a job's tasks on the storage hosts: exports, evictions and removals.

use std::time::{Duration, Instant};

use forebay_control::stager::Problem;
use forebay_control::view::CONTROL;
use forebay_directive::{Conflict, Output};
use forebay_tier::exports::MANIFEST;
use forebay_types::TaskId;
use forebay_wire::tier::{self, Delivery, JobTask, Progress, TaskSpec, TaskState, TierError};
use tokio::time::timeout;

use super::{FS_TIMEOUT, Performer, Stop, infra, tier_user};
use crate::access::Use;
use crate::core::{Answer, Export, OutputFiles, Work, export_prefix, user_problem};
use crate::fs::{CLONE_ROOT, CLONED_OUTPUTS, CLONED_VIEW, FsError, Located, StagingDirection, StagingFs, problem_of};
use crate::stall_detector::StallDetector;

/// Pause between polls of a running task, whose progress changes with every file.
const REPORT_INTERVAL: Duration = Duration::from_millis(50);

impl Performer {
    /// Fails if the job has left files in `$FOREBAY_OUT`.
    async fn check_drop_box(&self, view: &str, shown: &str) -> Result<(), Problem> {
        if !self.call(StagingDirection::Out, self.fs.holds_files(view, Output::DROP_BOX)).await? {
            return Ok(());
        }
        let text = format!("no 'out out:' line names the files in $FOREBAY_OUT ({shown})");
        Err(user_problem("E-OUT-UNCLAIMED", text, "move them elsewhere"))
    }

    pub(super) async fn export_spec(
        &self,
        view: &str,
        (uid, gid): (u32, u32),
        export: Export,
    ) -> Result<Option<TaskSpec>, Problem> {
        let Export { mut files, clone, uri, conflict, attempt, marker, label, id, tag, keep, meets_copy, .. } = export;
        let mut in_place = None;
        if files.path.starts_with('/') && !view.is_empty() {
            let found = Box::pin(self.follow(&files.path, &tier_user(uid, gid).await?, StagingDirection::Out)).await?;
            let Some((real, top)) = found else { return Ok(None) };
            let (above, last) = forebay_tier::name::split(&real);
            (files.workspaces, files.path) = (Some(above.to_owned()), last.to_owned());
            in_place = Some((real, top.ino));
        }
        // A clone has waited already, and the mover waits for a transfer that is no job's.
        if clone.is_none() && files.workspaces.is_some() && !view.is_empty() {
            let waited = self.fs.trees().await_closed_files(view, &files).await;
            waited.map_err(|error| problem_of(&error, StagingDirection::Out))?;
        }
        let OutputFiles { workspaces, mut view_path, mut path, include, exclude, .. } = files;
        let find = async {
            if let Some((real, top)) = in_place {
                (view_path, path) = (String::new(), real);
                return Ok(Some(top));
            }
            match (clone, &workspaces) {
                (None, None) => self.fs.resolve(view, "").await,
                (None, Some(path)) => self.fs.trees().directory(path).await,
                (Some(serial), _) => {
                    let clone = format!("{CONTROL}/{CLONED_OUTPUTS}/{serial}");
                    if let Some(found) = self.fs.resolve(view, &format!("{clone}/{CLONED_VIEW}")).await? {
                        return Ok(Some(found));
                    }
                    // Without the view's path, the mover exports the inode itself and follows no link.
                    view_path.clear();
                    self.fs.resolve(view, &format!("{clone}/{CLONE_ROOT}")).await
                }
            }
        };
        let Some(view) = self.call(StagingDirection::Out, find).await? else { return Ok(None) };
        let Located { tier, prefix } = self.admit(&uri, (uid, gid), Use::Write(conflict)).await?;
        let (fs, prefix, as_user) =
            (self.fs.fs_id(), export_prefix(&prefix, conflict, attempt), tier_user(uid, gid).await?);
        let conflict = match conflict {
            Conflict::Fail => tier::Conflict::Fail,
            Conflict::Overwrite => tier::Conflict::Overwrite,
            Conflict::Version => tier::Conflict::Version,
        };
        let delivery = Delivery {
            fs,
            view,
            view_path,
            path,
            tier,
            prefix,
            as_user,
            conflict,
            manifest: MANIFEST.into(),
            marker,
            label,
            id,
            tag,
            include,
            exclude,
        };
        let is_repeated = meets_copy || workspaces.is_some();
        Ok(Some(match keep {
            Some(keep) => TaskSpec::Job(Box::new(JobTask::Save { delivery, keep })),
            None if is_repeated => TaskSpec::Job(Box::new(JobTask::Copy(delivery))),
            None => TaskSpec::Deliver(Box::new(delivery)),
        }))
    }

    /// Builds the task specification for the movers; `None` if there is nothing to work on.
    async fn spec(&self, view: &str, (uid, gid): (u32, u32), work: Work) -> Result<Option<TaskSpec>, Problem> {
        let fs = self.fs.fs_id();
        Ok(Some(match work {
            Work::Export(export) => return self.export_spec(view, (uid, gid), *export).await,
            Work::CheckDropBox { shown } => return self.check_drop_box(view, &shown).await.map(|()| None),
            Work::RemoveView => {
                let parent = self.call(StagingDirection::Out, self.fs.jobs_directory()).await?;
                TaskSpec::Remove { fs, parent, name: view.into() }
            }
            Work::RemoveClone(serial) => {
                let clones = format!("{CONTROL}/{CLONED_OUTPUTS}");
                let parent = self.call(StagingDirection::Out, self.fs.resolve(view, &clones)).await?;
                return Ok(parent.map(|parent| TaskSpec::Remove { fs, parent, name: serial.to_string() }));
            }
            Work::Evict | Work::EvictOutput { .. } | Work::Restore(_) => return Ok(None),
        }))
    }

    /// Starts or joins a task and polls it until it ends.
    pub(super) async fn run_task(
        &self,
        task: TaskId,
        view: &str,
        owner: (u32, u32),
        work: Work,
        stop: Stop,
        report: impl Fn(Progress) + Send,
    ) -> Result<Answer, Problem> {
        let removing = matches!(work, Work::RemoveView | Work::RemoveClone(_));
        // Cancelling an array ends thousands of jobs at once, and a host accepts only so many tasks.
        let _slot = if removing { Some(self.removal_slots.acquire().await) } else { None };
        match work {
            Work::Restore(restore) => Box::pin(self.restore(view, owner, &restore, &stop)).await,
            Work::Export(export) if export.keep.is_some() => {
                Box::pin(self.save(task, view, owner, *export, stop, report)).await
            }
            Work::Evict => Box::pin(self.evict(task, view, stop)).await,
            Work::EvictOutput { path, uri } => Box::pin(self.evict_output(task, (&path, &uri), owner, stop)).await,
            work => Box::pin(self.export_or_remove(task, view, owner, work, stop, report)).await,
        }
    }

    /// Moves a view's data to the oldest tier that takes it.
    async fn evict(&self, mut task: TaskId, view: &str, stop: Stop) -> Result<Answer, Problem> {
        let (fs, doing) = (self.fs.fs_id(), StagingDirection::Out);
        let Some(root) = self.call(doing, self.fs.resolve(view, "")).await? else { return Ok(Answer::NothingThere) };
        let mut problem = user_problem("E-OUT-TIER", "no tier is attached that could take the scratch", "attach one");
        for tier in self.call(doing, self.fs.tier_ids()).await? {
            let spec = TaskSpec::Evict { fs, root, range: None, tier };
            match self.follow_task(task, spec, doing, stop.clone(), |_| {}).await? {
                Ok(progress) => return Ok(Answer::Finished(progress)),
                Err(error) => problem = problem_of(&error, doing),
            }
            task.0[0] = task.0[0].wrapping_add(1);
        }
        Err(problem)
    }

    async fn export_or_remove(
        &self,
        task: TaskId,
        view: &str,
        owner: (u32, u32),
        work: Work,
        stop: Stop,
        report: impl Fn(Progress) + Send,
    ) -> Result<Answer, Problem> {
        let (removing, doing) = (matches!(work, Work::RemoveView | Work::RemoveClone(_)), StagingDirection::Out);
        let is_versioned = matches!(&work, Work::Export(export) if export.conflict == Conflict::Version);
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
            Ok(progress) => {
                let version = if is_versioned { self.call(doing, self.fs.destination(task)).await? } else { None };
                Ok(Answer::Delivered(progress, self.call(doing, self.fs.left_out(task)).await?, version))
            }
        }
    }

    /// Watches a task until it ends, or cancels it on `stop`, which is the outer error.
    pub(super) async fn follow_task(
        &self,
        task: TaskId,
        spec: TaskSpec,
        doing: StagingDirection,
        mut stop: Stop,
        report: impl Fn(Progress) + Send,
    ) -> Result<Result<Progress, FsError>, Problem> {
        let watched = run_to_end(&*self.fs, task, spec, doing, report);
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
}

/// Runs a task to its end, and starts it again if its host is lost. A task that has stalled is cancelled.
pub(crate) async fn run_to_end(
    fs: &dyn StagingFs,
    task: TaskId,
    spec: TaskSpec,
    doing: StagingDirection,
    report: impl Fn(Progress) + Send,
) -> Result<Progress, FsError> {
    let late = |_| FsError::Unreachable { reason: format!("no answer within {} s ({doing:?})", FS_TIMEOUT.as_secs()) };
    let (mut version, mut stall_detector) = (None, StallDetector::default());
    loop {
        if version.is_none() {
            timeout(FS_TIMEOUT, fs.start_task(task, spec.clone())).await.map_err(late)??;
        }
        let poll = fs.poll_task(task, version.take().unwrap_or(0));
        let progress = match timeout(FS_TIMEOUT, poll).await.map_err(late)? {
            Err(FsError::Tier(TierError::NoTask)) => continue,
            other => other?,
        };
        version = Some(progress.version);
        match &progress.state {
            TaskState::Retrying(error) if stall_detector.is_reached(Instant::now(), &progress) => {
                timeout(FS_TIMEOUT, fs.cancel_task(task)).await.map_err(late)??;
                return Err(error.clone().into());
            }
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
