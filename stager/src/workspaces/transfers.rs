//! Copies between workspaces and cold tiers, with their users' rights: by command, and as an archive at the expiry.

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard, PoisonError};

use forebay_control::stager::Problem;
use forebay_control::text::short_size;
use forebay_control::workspace::InOptions;
use forebay_directive::{Conflict, Output, Uri};
use forebay_tier::import::Selection;
use forebay_types::InodeId;
use forebay_wire::tier::TierUser;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::{Workspace, Workspaces, now_s};
use crate::core::{Action, Answer, Export, NO_PATH, OutputFiles, Work, user_problem};
use crate::forebay_fs::{Update, workspace_parent};
use crate::fs::{FsError, Placement, StagingDirection, StagingFs, problem_of};
use crate::perform::random_task;

/// Seconds until an archive that has failed is tried again. Its owner gets a mail each time.
const RETRY_S: u64 = 86_400;
/// The time of the next try of an archive that is being written.
const RUNNING: u64 = u64::MAX;

/// The delivery of a workspace at its expiry.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Archive {
    /// The destination.
    pub url: String,
    /// The user and the group that write it.
    pub user: (u32, u32),
    /// Whether it has been delivered.
    pub is_done: bool,
}

/// Checks a URL that belongs to no job, and so has no substitutions.
pub(crate) fn plain_url(text: &str) -> Result<String, Problem> {
    let checked = Uri::parse(&text.replace('%', "%%"));
    checked.map(|_| text.to_owned()).map_err(|error| user_problem("E-DIR-VALUE", error.text, error.remedy))
}

fn plain_path(path: &str) -> Result<&str, Problem> {
    let path = path.trim_end_matches('/');
    let is_plain = path.is_empty() || forebay_tier::name::components(path, path).is_ok();
    is_plain.then_some(path).ok_or_else(|| {
        user_problem(
            "E-DIR-VALUE",
            format!("{path:?} is no path in the workspace"),
            "give a relative path without '.' or '..'",
        )
    })
}

fn problem(error: FsError) -> Problem {
    problem_of(&error, StagingDirection::In)
}

impl Workspace {
    /// Whether it has expired, and must stay until its archive is written.
    pub(super) fn awaits_archive(&self) -> bool {
        self.expired && self.archive.as_ref().is_some_and(|archive| !archive.is_done)
    }
}

impl Workspaces {
    pub(super) async fn clear_incoming(&self) -> Result<(), FsError> {
        self.is_clean.get_or_try_init(|| self.fs.clear_incoming()).await.copied()
    }

    pub(super) async fn copy_in(
        &self,
        workspace: &Workspace,
        user: &TierUser,
        (url, path): (&str, &str),
        InOptions { include, exclude, overwrite, delete }: InOptions,
    ) -> Result<(), Problem> {
        let (url, path, base) = (&plain_url(url)?, plain_path(path)?, &workspace.path());
        let selection = Selection::parse(&include, &exclude).map_err(|error| problem(error.into()))?;
        // Two copies to one path would share the directory in which they are prepared.
        let turn = {
            let mut turns = self.incoming.lock().unwrap_or_else(PoisonError::into_inner);
            turns.retain(|_, turn| Arc::strong_count(turn) > 1);
            turns.entry((workspace.dir, path.to_owned())).or_default().clone()
        };
        let _turn = turn.lock().await;
        self.clear_incoming().await.map_err(problem)?;
        let groups = [&user.groups[..], &[user.gid]].concat();
        let user = &TierUser {
            uid: user.uid,
            gid: if groups.contains(&workspace.gid) { workspace.gid } else { user.gid },
            groups,
        };
        let (trees, name, stop) = (self.fs.trees(), &random_task()?.to_string(), &watch::channel(false).1);
        let parent = trees.private_directory(None).await.map_err(problem)?;
        let copied = async {
            let from = self.performer.import_as((url, (include, exclude)), (parent, name), user, stop).await?;
            let to = Placement { base, path, replaces: overwrite, user };
            self.update(workspace, &Update { from, url, selection, to, deletes: delete }).await
        };
        copied.await.and(trees.remove_tree(parent, name).await.map_err(problem))
    }

    async fn update(&self, workspace: &Workspace, update: &Update<'_>) -> Result<(), Problem> {
        let (url, plan) = (update.url, self.fs.plan_update(update).await.map_err(problem)?);
        if let Some(first) = plan.conflicts.first() {
            let first = format!("{}/{first}", update.to.path);
            let (first, count) = (first.trim_matches('/'), plan.conflicts.len());
            let text = format!("{count} names of {url} were changed or created in the workspace, such as {first}");
            return Err(user_problem("E-WS-EXISTS", text, "move them, or replace files with --overwrite"));
        }
        let used: u64 = self.fs.workspace_bytes(std::slice::from_ref(workspace)).await.map_err(problem)?.iter().sum();
        let free = workspace.size_bytes.saturating_sub(used);
        // Only fetching shows how much of a directory tier's files is holes.
        let may_fit = plan.bytes <= free || url.starts_with("file:");
        if !may_fit || !self.performer.recall_within(update.from, free).await? {
            let text = format!(
                "{url} has {} to copy, and the workspace has {} free",
                short_size(plan.bytes),
                short_size(free)
            );
            return Err(user_problem("E-IN-SIZE", text, "run: forebay workspace extend --size"));
        }
        self.fs.apply_update(update, &plan).await.map_err(problem)
    }

    pub(super) async fn deliver(
        &self,
        workspace: &Workspace,
        (uid, gid): (u32, u32),
        path: &str,
        url: &str,
        overwrite: bool,
    ) -> Result<(), Problem> {
        let Workspace { owner, name, dir, expired, .. } = workspace;
        let files = OutputFiles {
            workspaces: Some(workspace_parent(owner, *expired)),
            view_path: format!("{}{}", self.mount.trim_end_matches('/'), workspace_parent(owner, false)),
            path: format!("{name}/{}", plain_path(path)?).trim_end_matches('/').to_owned(),
            ..OutputFiles::default()
        };
        let (task, label) = (random_task()?, format!("workspace {owner}/{name}"));
        let export = Export {
            files,
            uri: plain_url(url)?,
            conflict: if overwrite { Conflict::Overwrite } else { Conflict::Fail },
            marker: Output::DEFAULT_MARKER.into(),
            id: format!("{label} {} {dir} {}", self.fs.identity().cluster, plain_path(path)?),
            label,
            tag: format!("job-{name}"),
            ..Export::default()
        };
        let action = Action::Run { task, view: String::new(), uid, gid, work: Work::Export(Box::new(export)) };
        match self.performer.perform(action, watch::channel(false).1, |_| {}).await {
            Ok(Answer::NothingThere) => {
                Err(user_problem(NO_PATH, format!("workspace {name} is gone"), "see: forebay workspace list"))
            }
            Err(problem) if problem.code == "E-OUT-EXISTS" => {
                Err(Problem { remedy: "remove it, or choose another place".into(), ..problem })
            }
            delivered => delivered.map(drop),
        }
    }

    pub(super) async fn set_archive(
        &self,
        workspace: &Workspace,
        user: &TierUser,
        url: Option<String>,
    ) -> Result<Workspace, Problem> {
        if let Some(url) = &url {
            self.performer.probe(&plain_url(url)?, user.clone(), Default::default(), true).await?;
        }
        let archive = url.map(|url| Archive { url, user: (user.uid, user.gid), is_done: false });
        self.archiving().retain(|dir, next_s| *dir != workspace.dir || *next_s == RUNNING);
        self.edit(workspace, |found| found.archive = archive).await
    }

    /// Changes the current record of a workspace.
    pub(super) async fn edit(
        &self,
        known: &Workspace,
        change: impl FnOnce(&mut Workspace),
    ) -> Result<Workspace, Problem> {
        let _changing = self.changing.lock().await;
        let found = self
            .fs
            .find_workspace(&known.owner, &known.name)
            .await
            .map_err(problem)?
            .filter(|now| now.dir == known.dir);
        let mut found = found.ok_or_else(|| {
            user_problem("E-WS-404", format!("workspace {} is gone", known.name), "see: forebay workspace list")
        })?;
        change(&mut found);
        self.fs.update_workspace(&found, false).await.map_err(problem).map(|()| found)
    }

    fn archiving(&self) -> MutexGuard<'_, HashMap<InodeId, u64>> {
        self.archiving.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn is_archiving(&self, workspace: &Workspace) -> bool {
        self.archiving().get(&workspace.dir) == Some(&RUNNING)
    }

    /// Archives an expired workspace in the background, if that is due. Returns when to call this again.
    pub(super) fn start_archive(self: &Arc<Self>, workspace: Workspace) -> u64 {
        let mut all = self.archiving();
        let next_s = all.entry(workspace.dir).or_default();
        if let Some(archive) = workspace.archive.clone().filter(|_| *next_s <= now_s()) {
            *next_s = RUNNING;
            tokio::spawn(self.clone().archive(workspace, archive));
        }
        *next_s
    }

    async fn archive(self: Arc<Self>, workspace: Workspace, archive: Archive) {
        let written = async {
            self.deliver(&workspace, archive.user, "", &archive.url, false).await?;
            let is_same = |now: &Workspace| {
                now.expired && now.expires_s == workspace.expires_s && now.archive.as_ref() == Some(&archive)
            };
            self.edit(&workspace, |now| {
                if is_same(now) {
                    now.archive = Some(Archive { is_done: true, ..archive.clone() })
                }
            })
            .await
        };
        let (written, url) = (written.await, &archive.url);
        match &written {
            Ok(_) => self.archiving().remove(&workspace.dir),
            Err(_) => self.archiving().insert(workspace.dir, now_s() + RETRY_S),
        };
        self.changed.notify_one();
        match written {
            Ok(_) => self.tell(&workspace, "has been archived", &format!("Its files are at {url}")).await,
            Err(Problem { code, text, remedy, .. }) => {
                let advice = format!(
                    "{text}; {remedy}\nIts files stay. To try again now: forebay workspace archive {} {url}",
                    workspace.name
                );
                self.tell(&workspace, &format!("could not be archived ({code})"), &advice).await;
            }
        }
    }
}
