//! Performs what concerns the paths that users name: inputs that are read in place, and outputs.

use forebay_control::stager::Problem;
use forebay_types::{Attr, FileKind, InodeId, TaskId};
use forebay_wire::tier::{Donor, Progress, TaskSpec, TierUser};
use forebay_wire::view_path::Target;

use super::{Performer, Stop, tier_user};
use crate::core::datasets::{Dataset, Step, below};
use crate::core::{Answer, Probed, outside_problem, user_problem};
use crate::fs::StagingDirection::{self, In, Out};
use crate::fs::problem_of;
use crate::workspaces::WORKSPACES;

impl Performer {
    /// Returns a path of the nodes from the filesystem's root on.
    pub(crate) fn inside<'a>(&self, path: &'a str, doing: StagingDirection) -> Result<&'a str, Problem> {
        below(&self.mount, path).ok_or_else(|| outside_problem(&doing.code("PATH"), path, &self.mount))
    }

    /// Fails while an upgrade can be rolled back.
    pub(super) async fn need_upgrade(&self, path: &str) -> Result<(), Problem> {
        if self.call(In, self.fs.in_place().is_upgraded()).await? {
            return Ok(());
        }
        let text = format!("{path} cannot be staged or linked during an upgrade");
        Err(user_problem("E-IN-PATH", text, "ask the operator to run: forebay cluster upgrade finish"))
    }

    /// Resolves a path of the nodes as a user. Returns it without symlinks and from the filesystem's root on.
    pub(super) async fn follow(
        &self,
        path: &str,
        user: &TierUser,
        doing: StagingDirection,
    ) -> Result<Option<(String, Attr)>, Problem> {
        let refused =
            |cause: &str| Err(user_problem(&doing.code("PATH"), format!("{path} {cause}"), "name another path"));
        match self.call(doing, self.fs.in_place().follow(&self.mount, self.inside(path, doing)?, user)).await? {
            Ok((real, _)) if real.is_empty() => refused("is the whole filesystem"),
            Ok((_, attr)) if !matches!(attr.kind, FileKind::Directory | FileKind::Regular) => {
                refused("is a pipe, socket or device")
            }
            Ok(found) => Ok(Some(found)),
            Err(Target::Outside(to) | Target::OtherScratch(to)) => {
                refused(&format!("leads out of the filesystem, to {to}"))
            }
            Err(Target::Loop) => refused("is a loop of symbolic links"),
            Err(Target::Missing | Target::Inside(_)) => Ok(None),
        }
    }

    pub(super) async fn probe_path(&self, path: &str, user: &TierUser) -> Result<Probed, Problem> {
        self.need_upgrade(path).await?;
        let missing =
            || user_problem("E-IN-404", format!("{path} does not exist"), "create it, or correct the directive");
        let (real, attr) = self.follow(path, user, In).await?.ok_or_else(missing)?;
        let file = real.rsplit('/').next().filter(|_| attr.kind != FileKind::Directory).map(str::to_owned);
        Ok(Probed { file, ..Probed::of_path(format!("{}{real}", self.mount), attr.ino) })
    }

    /// Counts the files at a path that has no symlinks. Its user must be able to list all of it, because all of it is
    /// recalled and held. A workspace is the exception: its users may close directories to each other.
    pub(crate) async fn count(&self, (path, top): (&str, InodeId), user: &TierUser) -> Result<Progress, Problem> {
        let is_shared = below(WORKSPACES, self.inside(path, In)?).is_some_and(|rest| rest.matches('/').count() >= 2);
        // No deadline: a large tree takes minutes, and each of its requests has one.
        let _slot = self.probe_slots.acquire().await;
        let counted = self.fs.in_place().count(path, top, (!is_shared).then_some(user)).await;
        counted.map_err(|error| problem_of(&error, In))
    }

    /// Performs the steps of a dataset in place that need no task, or else returns the task. `None` if the path is gone.
    pub(super) async fn step_in_place(
        &self,
        step: Step,
        (dataset, (path, root)): (&Dataset, (&str, InodeId)),
        donors: Vec<Donor>,
    ) -> Result<Option<InPlace>, Problem> {
        let (fs, source) = (self.fs.fs_id(), &dataset.source);
        if matches!(step, Step::Release | Step::Remove) {
            return self.call(In, self.fs.in_place().hold(root, dataset.id, false)).await.map(|()| None);
        }
        let is_there = self.call(In, self.fs.trees().directory(self.inside(path, In)?)).await? == Some(root);
        Ok(Some(match (step, &dataset.linked_from) {
            (Step::Import, _) if !is_there => {
                let text = format!("{} was removed or replaced after it was named", source.uri);
                return Err(user_problem("E-IN-404", text, "name it again"));
            }
            (Step::Import, _) => {
                let count = self.count((path, root), &tier_user(source.uid, source.gid).await?).await?;
                self.call(In, self.fs.in_place().hold(root, dataset.id, true)).await?;
                InPlace::Counted(count)
            }
            (Step::Recall, linked_from) if is_there => {
                let is_directory = dataset.probed.as_ref().is_some_and(|probed| probed.file.is_none());
                if let Some(uri) = linked_from.as_ref().filter(|_| is_directory) {
                    let source = self.locate(uri, In).await?;
                    self.call(In, self.fs.set_donors(root, &source, donors)).await?;
                }
                InPlace::Task(TaskSpec::Recall { fs, root, range: None })
            }
            (Step::Evict, Some(uri)) if is_there && dataset.is_cache => {
                InPlace::Task(TaskSpec::Evict { fs, root, range: None, tier: self.locate(uri, In).await?.tier })
            }
            _ => return Ok(None),
        }))
    }

    /// Evicts a user's own files at a delivered path.
    pub(super) async fn evict_output(
        &self,
        task: TaskId,
        (path, uri): (&str, &str),
        (uid, gid): (u32, u32),
        stop: Stop,
    ) -> Result<Answer, Problem> {
        self.need_upgrade(path).await?;
        let user = tier_user(uid, gid).await?;
        let Some((_, top)) = self.follow(path, &user, Out).await? else { return Ok(Answer::NothingThere) };
        let evict_to = Some(self.locate(uri, Out).await?.tier);
        let spec = TaskSpec::Own { fs: self.fs.fs_id(), root: top.ino, range: None, user, evict_to };
        let ended = self.follow_task(task, spec, Out, stop, |_| {}).await?;
        ended.map(Answer::Finished).map_err(|error| problem_of(&error, Out))
    }
}

/// What a step of a dataset in place has led to.
pub(super) enum InPlace {
    Counted(Progress),
    Task(TaskSpec),
}
