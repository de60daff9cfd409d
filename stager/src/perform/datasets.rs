//! Performs the actions of datasets.

use forebay_control::stager::Problem;
use forebay_types::{InodeId, TaskId};
use forebay_wire::tier::Donor;
use forebay_wire::tier::{Progress, Staging, TaskSpec, TierError, WarmStep};

use super::links::reader_of;
use super::paths::InPlace;
use super::{Performer, Stop, tier_user};
use crate::access::Use;
use crate::core::datasets::{Dataset, DatasetAction, DatasetAnswer, Readers, Source, Step};
use crate::core::user_problem;
use crate::fs::{Located, StagingDirection, problem_of};

/// The mode of a staged file whose source has none, and the limit for all others: read-only, and closed to other users.
const FILE_MODE: u16 = 0o550;
/// The same for a link, whose top directory keeps out those who may not read it.
const LINKED_FILE_MODE: u16 = 0o555;

impl Performer {
    /// Performs one dataset action. For a task, `stop` cancels it and `report` receives its progress.
    pub async fn perform_for_dataset(
        &self,
        action: DatasetAction,
        stop: Stop,
        report: impl Fn(Progress) + Send,
    ) -> Result<DatasetAnswer, Problem> {
        match action {
            DatasetAction::Measure { scratch, owners, reserved_bytes } => {
                self.call(StagingDirection::In, self.fs.publish_reserved(reserved_bytes)).await?;
                // Scratch first: bytes written between the two calls then count twice, and never not at all.
                let used = self.call(StagingDirection::In, self.fs.scratch_bytes(&scratch)).await?;
                let space = self.call(StagingDirection::In, self.fs.space()).await?;
                let warm = self.call(StagingDirection::In, self.fs.warm_space()).await?;
                Ok(DatasetAnswer::Space(
                    [space, warm],
                    used,
                    self.call(StagingDirection::In, self.fs.quota_space(&owners)).await?,
                ))
            }
            DatasetAction::Inventory => {
                self.call(StagingDirection::In, self.fs.dataset_ids()).await.map(DatasetAnswer::Inventory)
            }
            DatasetAction::Probe(Source { uid, gid, uri, include, exclude, .. }) => {
                let user = tier_user(uid, gid).await?;
                self.probe(&uri, user, (include, exclude), false).await.map(DatasetAnswer::Probed)
            }
            DatasetAction::ListLink(link) => Box::pin(self.list_link(&link)).await,
            DatasetAction::Show(show) => {
                // No deadline: a large tree takes minutes, and each of its requests has one.
                let _slot = self.clone_slots.acquire().await;
                let exists =
                    self.fs.in_place().show(&show).await.map_err(|it| problem_of(&it, StagingDirection::In))?;
                Ok(if exists { DatasetAnswer::Shown(show) } else { DatasetAnswer::Gone })
            }
            DatasetAction::Run { task, step, dataset, donors } => {
                let found = match dataset.place() {
                    Some(place) => match Box::pin(self.step_in_place(step, (&dataset, place), donors)).await? {
                        Some(InPlace::Counted(count)) => return Ok(DatasetAnswer::Finished(place.1, count)),
                        Some(InPlace::Task(spec)) => Some((place.1, spec)),
                        None => None,
                    },
                    None => self.dataset_spec(step, &dataset, donors).await?,
                };
                let Some((dir, spec)) = found else { return Ok(DatasetAnswer::Gone) };
                if step == Step::Evict && dataset.demotes && self.demote(task, dir, stop.clone()).await? {
                    return Ok(DatasetAnswer::Demoted);
                }
                let ended = self.follow_task(task, spec, StagingDirection::In, stop, report).await?;
                ended
                    .map(|done| DatasetAnswer::Finished(dir, done))
                    .map_err(|error| problem_of(&error, StagingDirection::In))
            }
        }
    }

    /// Tries to move a directory's data to the warm drives. If that fails, an eviction frees the space instead.
    async fn demote(&self, mut task: TaskId, root: InodeId, stop: Stop) -> Result<bool, Problem> {
        task.0[0] = task.0[0].wrapping_add(1);
        let spec = TaskSpec::Warm { fs: self.fs.fs_id(), step: WarmStep::Demote(root) };
        let ended = self.follow_task(task, spec, StagingDirection::In, stop, |_| {}).await?;
        Ok(ended
            .inspect_err(|error| tracing::info!(%error, "a dataset is evicted, not moved to the warm drives"))
            .is_ok())
    }

    /// Returns the dataset's directory and the specification of a task; `None` if the directory is gone.
    async fn dataset_spec(
        &self,
        step: Step,
        dataset: &Dataset,
        donors: Vec<Donor>,
    ) -> Result<Option<(InodeId, TaskSpec)>, Problem> {
        let (fs, Source { uid, gid, uri, include, exclude, link }) = (self.fs.fs_id(), dataset.source.clone());
        if step == Step::Import {
            let (reader, mode) = match link {
                Some(_) => (reader_of(&dataset.source, dataset.readers()).await?, LINKED_FILE_MODE),
                None => (tier_user(uid, gid).await?, FILE_MODE),
            };
            let gid = if let Readers::Group(group) = dataset.readers() { group } else { gid };
            // The user's own keys may have been removed since they admitted the probe.
            let at = self.admit(&uri, (reader.uid, reader.gid), Use::Read).await?;
            let links = Some(crate::access::link_scope(&self.access, (&uri, &at), (reader.uid, reader.gid)).await?);
            let Located { tier, prefix } = at;
            let into = self.call(StagingDirection::In, self.fs.ensure_dataset(dataset.id, uid, gid)).await?;
            let (as_user, sealed) = (Some(reader), true);
            let staging = Staging { fs, into, tier, prefix, uid, gid, mode, sealed, as_user, include, exclude, links };
            return Ok(Some((into, TaskSpec::Stage(Box::new(staging)))));
        }
        let found = self.call(StagingDirection::In, self.fs.find_dataset(dataset.id)).await?;
        let is_unknown = dataset.probed.is_none();
        let is_same = |(_, dir, _): &(_, InodeId, _)| step == Step::Remove || is_unknown || dataset.inode == Some(*dir);
        let Some((parent, root, holder)) = found.filter(is_same) else { return Ok(None) };
        let spec = match (step, holder) {
            // A hold that no record explains is that of a job from before the journal was lost, or the operator's.
            (Step::Remove, Some(holder)) => {
                let held = TierError::Held { path: format!("dataset {}", dataset.id), holder };
                return Err(problem_of(&held.into(), StagingDirection::In));
            }
            (Step::Remove, None) => {
                self.call(StagingDirection::In, self.fs.remove_stable_paths(dataset.id)).await?;
                TaskSpec::Remove { fs, parent, name: dataset.id.to_string() }
            }
            (Step::Evict, _) if uri.is_empty() => {
                let tier =
                    self.call(StagingDirection::In, self.fs.tier_ids()).await?.into_iter().next().ok_or_else(|| {
                        let text = format!("no tier is attached that could take the data of dataset {}", dataset.id);
                        user_problem("E-IN-TIER", text, "attach one, or run: forebay dataset evict --remove")
                    })?;
                TaskSpec::Evict { fs, root, range: None, tier }
            }
            (Step::Evict, _) => {
                TaskSpec::Evict { fs, root, range: None, tier: self.locate(&uri, StagingDirection::In).await?.tier }
            }
            (Step::Import | Step::Recall | Step::Release, _) => {
                let source = self.locate_for(uid, &uri, StagingDirection::In).await?;
                self.call(StagingDirection::In, self.fs.set_donors(root, &source, donors)).await?;
                TaskSpec::Recall { fs, root, range: None }
            }
        };
        Ok(Some((root, spec)))
    }
}
