//! Clones an input or an output within a job's view. The clone's files share their data with the originals.
//!
//! A clone is built in a directory that only root can enter, and then renamed into place, so it appears whole. That of an
//! output is a copy of the view with only what an export would look at. The mover exports it as it would the view itself,
//! so patterns and links have the same effect.

mod cloner;
mod state;

use std::time::Duration;

use forebay_client::{ClientError, Listing, unless_gone};
use forebay_control::view::{CONTROL, JOBS};
use forebay_tier::import::Selection;
use forebay_types::{Cred, Errno, FileKind, InodeId};
use forebay_wire::meta::{RenameHow, XattrWhen};
use forebay_wire::tier::{TierError, TierUser};
use forebay_wire::view_path::{Resolver, Target, Trail};

pub(super) use self::cloner::Cloner;
use self::cloner::{Place, not_copyable};
use self::state::State;
use super::ROOT;
use super::calls::{Calls, dataset_path};
use super::checkpoint::Plan;
use crate::core::{CloneSource, Occasion, OutputFiles, Rest};
use crate::fs::{CLONED_INPUTS, CLONED_OUTPUTS, CLONED_VIEW, UNPROVEN_MARK};

/// On a cloned input: the id of its dataset.
const DATASET_XATTR: &[u8] = b"trusted.forebay-dataset";
/// The waits for a removal to be credited to a quota. A new shard leader frees nothing until all nodes have reported.
const CREDIT_PAUSES_S: [u64; 5] = [2, 4, 8, 16, 32];
/// How many of them a clone takes that has removed nothing. Another clone of its job may have done so, or may be about
/// to give its own space back.
const PAUSES_FOR_OTHERS: usize = 2;

impl Calls {
    /// Removes the clones of published generations. Returns whether there were any.
    async fn remove_hot_copies(&self, view: &str) -> Result<bool, ClientError> {
        let clones = self.clones_of(view).await?.1;
        let (mut copies, _) = unless_gone(self.fs.tree().read(Listing::names(clones)).await)?.unwrap_or_default();
        copies.retain(|entry| entry.name.starts_with(b"hot-"));
        for copy in &copies {
            self.remove_tree(clones, &String::from_utf8_lossy(&copy.name)).await?;
        }
        Ok(!copies.is_empty())
    }

    /// Returns a view, and the directory of its clones.
    pub async fn clones_of(&self, view: &str) -> Result<(InodeId, InodeId), ClientError> {
        let top = self.fs.resolve(&ROOT, &format!("{JOBS}/{view}")).await?.ino;
        let control = self.directory(top, CONTROL, (0, 0), 0o755, None).await?.ino;
        Ok((top, self.directory(control, CLONED_OUTPUTS, (0, 0), 0o700, None).await?.ino))
    }
}

/// The inner error says why a checkpoint's directory is not at rest.
pub(super) async fn run(
    calls: &Calls,
    view: &str,
    source: &CloneSource,
    user: TierUser,
) -> Result<Result<(), String>, ClientError> {
    let lacks_room = |cloned: &_| matches!(cloned, Err(ClientError::Posix(Errno::Quota | Errno::NoSpace)));
    let mut cloned = attempt(calls, view, source, user.clone()).await;
    if matches!(cloned, Err(ClientError::Posix(Errno::Again))) {
        cloned = attempt(calls, view, source, user.clone()).await;
    }
    let mut has_removed = false;
    for (paused, pause_s) in CREDIT_PAUSES_S.into_iter().enumerate() {
        if !lacks_room(&cloned) {
            break;
        }
        has_removed |= calls.remove_hot_copies(view).await?;
        if !has_removed && paused >= PAUSES_FOR_OTHERS {
            break;
        }
        // Nothing announces a shard's next budget.
        tokio::time::sleep(Duration::from_secs(pause_s)).await;
        cloned = attempt(calls, view, source, user.clone()).await;
    }
    cloned
}

async fn attempt(
    calls: &Calls,
    view: &str,
    source: &CloneSource,
    user: TierUser,
) -> Result<Result<(), String>, ClientError> {
    if let CloneSource::Output { files, rest: Some(rest), .. } = source
        && rest.occasion == Occasion::Ended
    {
        calls.refill(view, files, rest, &user).await?;
    }
    let (fs, owner) = (&calls.fs, (user.uid, user.gid));
    let (user, (top, clones)) = (Cred::of_user(user.uid, user.gid, user.groups), calls.clones_of(view).await?);
    // What a killed stager leaves is removed with the view.
    let unfinished = format!("unfinished-{}", forebay_client::Cluster::new_task_id()?);
    let at = (clones, unfinished.as_bytes());
    match source {
        CloneSource::Input { name, dataset } => {
            let (inputs, id) =
                (calls.directory(top, CLONED_INPUTS, owner, 0o700, None).await?.ino, dataset.to_string());
            if let Some(old) = calls.lookup(inputs, name).await? {
                if fs.getxattr(&ROOT, old.ino, DATASET_XATTR).await.is_ok_and(|of| of == id.as_bytes()) {
                    return Ok(Ok(()));
                }
                let aside = format!("{name}.before-{}", old.ino.0);
                fs.rename(&ROOT, (inputs, name.as_bytes()), (inputs, aside.as_bytes()), RenameHow::NoReplace).await?;
            }
            let clone =
                Cloner::writable(fs, user, fs.resolve(&ROOT, &dataset_path(*dataset)).await?.ino, at, 0).await?;
            fs.setxattr(&ROOT, clone, DATASET_XATTR, id.as_bytes(), XattrWhen::Always).await?;
            fs.rename(&ROOT, at, (inputs, name.as_bytes()), RenameHow::NoReplace).await.map(Ok)
        }
        CloneSource::Output { serial, files, rest, marks } => {
            let name = serial.to_string();
            if calls.lookup(clones, &name).await?.is_some() {
                return Ok(Ok(()));
            }
            let job_view = top;
            let top = if let Some(path) = &files.workspaces { fs.resolve(&ROOT, path).await?.ino } else { top };
            let dir = fs.mkdir(&ROOT, clones, at.1, 0o700).await?.ino;
            let roots = (top, fs.mkdir(&ROOT, dir, CLONED_VIEW.as_bytes(), 0o755).await?.ino);
            let mut cloner = Cloner::of_output(fs, user, roots, Selection::parse(&files.include, &files.exclude)?);
            cloner.output.clone_from(files);
            cloner.marks_open_files = rest.as_ref().is_some_and(|rest| rest.allows_open_files);
            match output((calls, clones, dir), &mut cloner, (top, job_view, marks), files, rest.as_ref()).await {
                Ok(Ok(())) => fs.rename(&ROOT, at, (clones, name.as_bytes()), RenameHow::NoReplace).await.map(Ok),
                failed => calls.remove_tree(clones, &unfinished).await.and(failed),
            }
        }
    }
}

async fn output(
    (calls, clones, dir): (&Calls, InodeId, InodeId),
    cloner: &mut Cloner<'_>,
    (view, job_view, marks): (InodeId, InodeId, &str),
    files: &OutputFiles,
    rest: Option<&Rest>,
) -> Result<Result<(), String>, ClientError> {
    let named = files.path.replacen('/', ":", 1);
    let trail = match cloner
        .follow(Resolver::new(view, &files.view_path, Trail::new(), files.path.as_bytes()), &named)
        .await?
    {
        Target::Inside(trail) if !trail.is_empty() => trail,
        Target::Missing => return Err(TierError::NoOutput { path: named }.into()),
        _ => return Err(not_copyable(named, "leads out of the job's scratch")),
    };
    let root = trail[trail.len() - 1].1;
    let mut plan = None;
    if let Some(rest) = rest.filter(|rest| !rest.allows_open_files) {
        if cloner.fs.getattr(root).await?.kind != FileKind::Directory {
            return Err(not_copyable(named, "is no directory"));
        }
        if let Some(reason) = silence(calls, job_view, rest).await? {
            return Ok(Err(reason));
        }
        match Plan::of(calls, cloner.user.clone(), (root, clones), files, rest).await? {
            Ok(found) => cloner.left_out = plan.insert(found).left_out(),
            Err(reason) => return Ok(Err(reason)),
        }
    }
    // A checkpoint's plan makes its own comparison.
    let before = if plan.is_none() { Some(State::of(cloner.fs, root, files).await?) } else { None };
    let cloned = cloner.linked_trees((view, &files.view_path), Place { trail, path: String::new() }).await;
    if cloned.is_ok() {
        if let Some(before) = before
            && let Some([one, other]) = before.mixed_with(&State::of(cloner.fs, root, files).await?, rest.is_some())
        {
            let reason =
                format!("would mix two states: {one:?} and {other:?} changed while it was cloned (see exclude=)");
            return Err(not_copyable(named, &reason));
        }
        // A node that has died in an earlier attempt must not keep this one from delivering.
        let mut sessions = super::rest::sessions_of(cloner.fs, job_view, marks).await?;
        if files.workspaces.is_some() {
            sessions.extend(super::rest::other_sessions(cloner.fs, job_view).await?);
        }
        let sources = cloner.sources(root);
        if cloner.fs.await_unsent(&named, &sources, Some(&sessions)).await? {
            // The clone lacks what the node has sent meanwhile.
            return Err(Errno::Again.into());
        }
        cloner.judge_young_files().await?;
    }
    if let Some(rest) = rest
        && let Some(reason) = silence(calls, job_view, rest).await?
    {
        return Ok(Err(reason));
    }
    if let Some(plan) = plan {
        if !plan.holds().await? {
            return Ok(Err(format!("{named} has changed while it was cloned")));
        }
        if !plan.is_proven() {
            calls.fs.mkdir(&ROOT, dir, UNPROVEN_MARK.as_bytes(), 0o700).await?;
        }
    }
    cloned.map(Ok)
}

/// Names a node that may be in a save, of which only a marker would tell.
async fn silence(calls: &Calls, view: InodeId, rest: &Rest) -> Result<Option<String>, ClientError> {
    if rest.occasion != Occasion::Periodic || rest.marker.is_some() {
        return Ok(None);
    }
    let node = super::rest::silent_node(&calls.fs, view, &rest.marks).await?;
    Ok(node.map(|node| format!("node {node} is silent, and may be in a save")))
}
