//! Acts on the [judgement](crate::saves) of a checkpoint's directory: chooses what a generation gets, and mends what an
//! attempt has left. Also keeps the path at which all jobs of a run find that directory.

use std::collections::{BTreeSet, HashSet};

use forebay_client::{ClientError, wall_clock};
use forebay_control::view::JOBS;
use forebay_tier::import::Selection;
use forebay_tier::name;
use forebay_types::{Attr, Cred, Errno, FileKind, InodeId};
use forebay_wire::meta::XattrWhen;
use forebay_wire::tier::{TierError, TierUser};
use tokio::time::Instant;

use super::ROOT;
use super::calls::Calls;
use super::rest::QUIET;
use super::survey::Survey;
use super::trees::cred_of;
use crate::core::{CHECKPOINTS, Occasion, OutputFiles, Rest, Restore, place_name};
use crate::fs::{Placement, hot_name};
use crate::saves::{Context, Defect, OnlyFile, Unfinished, Verdict, judge};

/// The places of a user that each restore looks at, to remove those whose views are gone.
const PRUNED_AT_ONCE: u32 = 32;

/// A directory, and how it is judged.
struct Subject<'a> {
    calls: &'a Calls,
    user: Cred,
    root: InodeId,
    selection: Selection,
    rest: &'a Rest,
    /// The directory of the view's clones, which keeps [`Verdict::only_file`] in an attribute.
    clones: InodeId,
    /// The hot copy of the job's newest generation.
    hot: Option<Attr>,
}

impl Subject<'_> {
    async fn judge(&self) -> Result<(Survey, Verdict), ClientError> {
        let (fs, Rest { occasion, marker, has_asked, has_generation, .. }) = (&self.calls.fs, self.rest);
        let mut survey = Survey::of(
            fs,
            &self.user,
            self.root,
            &self.selection,
            matches!(occasion, Occasion::Periodic | Occasion::Ended),
        )
        .await?;
        survey.inspect(fs).await?;
        marker.iter().for_each(|marker| survey.add_markers(marker));
        let asked_at = self.hot.map(|hot| hot.btime).filter(|_| *has_asked);
        let key = format!("trusted.forebay-only-{}", place_name(&self.rest.uri));
        let known: Option<OnlyFile> = match fs.getxattr(&ROOT, self.clones, key.as_bytes()).await {
            Err(ClientError::Posix(Errno::NoData)) => None,
            json => serde_json::from_slice(&json?).unwrap_or_default(),
        };
        let (marker, only_file) = (marker.as_deref(), known.as_ref());
        let verdict = judge(
            &survey.entries,
            Context {
                occasion: *occasion,
                marker,
                now: wall_clock(),
                asked_at,
                has_generation: *has_generation,
                only_file,
            },
        );
        if verdict.only_file != known {
            let json = serde_json::to_vec(&verdict.only_file).unwrap_or_default();
            fs.setxattr(&ROOT, self.clones, key.as_bytes(), &json, XattrWhen::Always).await?;
        }
        Ok((survey, verdict))
    }

    /// Whether one of these files is newer than the last generation, or than the restore that has made the directory.
    fn has_news(&self, survey: &Survey, files: impl Iterator<Item = usize>) -> bool {
        let restored = survey.entries[0].btime;
        let cloned = self.hot.map(|hot| hot.btime).filter(|cloned| *cloned > restored);
        // A save may have been written before the clone, and renamed after it.
        let saves = files.flat_map(|at| [at, survey.entries[at].parent]).filter(|at| *at != 0);
        saves.map(|at| &survey.entries[at]).any(|it| cloned.map_or(it.mtime > restored, |cloned| it.ctime > cloned))
    }
}

/// What the next generation gets.
pub(super) struct Plan<'a> {
    subject: Subject<'a>,
    survey: Survey,
    verdict: Verdict,
    since: Instant,
}

impl<'a> Plan<'a> {
    /// The inner error says why the directory cannot become a generation now.
    pub async fn of(
        calls: &'a Calls,
        user: Cred,
        (root, clones): (InodeId, InodeId),
        files: &OutputFiles,
        rest: &'a Rest,
    ) -> Result<Result<Self, String>, ClientError> {
        let (hot, selection) =
            (calls.lookup(clones, &hot_name(&rest.uri)).await?, Selection::parse(&[], &files.exclude)?);
        let subject = Subject { calls, user, root, selection, rest, clones, hot };
        let (survey, verdict) = subject.judge().await?;
        let is_vouched_for = matches!(rest.occasion, Occasion::Asked | Occasion::Success);
        if let Some(reason) = verdict.hindrance(rest.occasion)
            && (is_vouched_for || subject.has_news(&survey, 0..survey.entries.len()))
        {
            return Ok(Err(reason.to_owned()));
        }
        if survey.files == 0 || !(is_vouched_for || subject.has_news(&survey, verdict.whole.iter().copied())) {
            let is_last = rest.occasion == Occasion::Ended && subject.has_news(&survey, 0..survey.entries.len());
            let is_withheld =
                |it: &&Unfinished| it.defect == Defect::Interrupted || (is_last && it.defect != Defect::Cut);
            if let Some(save) = verdict.unfinished.iter().find(is_withheld) {
                return Ok(Err(save.reason.clone()));
            }
            let what = if survey.files == 0 { "a file" } else { "a new save" };
            return Err(TierError::NoOutput { path: format!("{what} in {}", files.path.replacen('/', ":", 1)) }.into());
        }
        Ok(Ok(Self { subject, survey, verdict, since: Instant::now() }))
    }

    pub fn is_proven(&self) -> bool {
        self.verdict.is_proven
    }

    pub fn left_out(&self) -> HashSet<String> {
        self.verdict.unfinished.iter().map(|it| &it.path).chain(&self.verdict.flawed).cloned().collect()
    }

    /// Whether the saves are as they were, so that a clone since then has the whole ones and nothing of any other.
    pub async fn holds(&self) -> Result<bool, ClientError> {
        if self.verdict.is_plain && self.subject.rest.occasion == Occasion::Periodic {
            // The absence of a change has no event.
            tokio::time::sleep_until(self.since + QUIET).await;
        }
        let state = |survey: &Survey, verdict: &Verdict| {
            let whole = verdict.whole.iter().map(|at| (&survey.entries[*at].path, &survey.attrs[*at]));
            let whole = whole.map(|(path, it)| (path.clone(), it.ino, it.size, it.mtime, it.truncations));
            let unfinished = verdict.unfinished.iter().map(|it| it.path.clone());
            (whole.collect::<BTreeSet<_>>(), unfinished.collect::<BTreeSet<_>>())
        };
        let (survey, verdict) = self.subject.judge().await?;
        Ok(state(&survey, &verdict) == state(&self.survey, &self.verdict))
    }
}

impl Calls {
    /// Judges the directory at a path below a view, unless it has no file. Also returns its hot copy.
    async fn judge_left(
        &self,
        (view, path): (&str, &str),
        exclude: &[String],
        rest: &Rest,
        user: &TierUser,
    ) -> Result<Option<(Verdict, Option<Attr>)>, ClientError> {
        let found = self.find(name::trim(&format!("{JOBS}/{view}/{path}"))).await?;
        let Some(root) = found.filter(|it| it.kind == FileKind::Directory).map(|it| it.ino) else { return Ok(None) };
        let (clones, selection) = (self.clones_of(view).await?.1, Selection::parse(&[], exclude)?);
        let hot = self.lookup(clones, &hot_name(&rest.uri)).await?;
        let subject = Subject { calls: self, user: cred_of(user), root, selection, rest, clones, hot };
        let (survey, verdict) = subject.judge().await?;
        Ok((survey.files > 0).then_some((verdict, hot)))
    }

    pub async fn left_saves(&self, view: &str, of: &Restore, user: &TierUser) -> Result<Option<Verdict>, ClientError> {
        let path = format!("{}/{}", of.scratch, of.path);
        Ok(self.judge_left((view, &path), &of.exclude, &of.rest, user).await?.map(|(verdict, _)| verdict))
    }

    /// Takes a save like `last.ckpt`, which a kill has cut, from the hot copy. The next generation would lack it.
    pub async fn refill(
        &self,
        view: &str,
        files: &OutputFiles,
        rest: &Rest,
        user: &TierUser,
    ) -> Result<(), ClientError> {
        let left = self.judge_left((view, &files.path), &files.exclude, rest, user).await?;
        let (Some((mut verdict, Some(hot))), Some((scratch, path))) = (left, files.path.split_once('/')) else {
            return Ok(());
        };
        verdict.unfinished.retain(|it| it.is_in_place && it.defect == Defect::Cut && !it.path.is_empty());
        let to = Placement { base: &format!("{JOBS}/{view}/{scratch}"), path, replaces: true, user };
        self.mend(Some(hot.ino), to, &verdict.unfinished).await
    }

    pub async fn mend(
        &self,
        from: Option<InodeId>,
        to: Placement<'_>,
        saves: &[Unfinished],
    ) -> Result<(), ClientError> {
        for save in saves.iter().filter(|it| it.defect > Defect::Unproven) {
            let (mut source, path) = (from, name::join(to.path, &save.path));
            for part in save.path.split_terminator('/') {
                let Some(dir) = source else { break };
                source = self.lookup(dir, part).await?.filter(|it| it.kind != FileKind::Fifo).map(|it| it.ino);
            }
            if source.is_none() && save.defect != Defect::Cut {
                continue;
            }
            self.place(source, Placement { path: &path, ..to }).await?;
            if source.is_none() && !save.path.is_empty() {
                let (above, last) = name::split(&path);
                let above = self.fs.resolve(&ROOT, &format!("{}/{above}", to.base)).await?.ino;
                self.fs.rmdir(&cred_of(to.user), above, last.as_bytes()).await?;
            }
        }
        Ok(())
    }

    /// Tasks mount the scratch on the place's directory. The link in it serves processes that Slurm has not started.
    pub async fn link_checkpoint(&self, view: &str, restore: &Restore, uid: u32) -> Result<(), ClientError> {
        // Another job must not remove a directory that this one has just taken over.
        static LINKING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
        let _only = LINKING.lock().await;
        let (places, own) = (self.ensure_own(&format!("{CHECKPOINTS}/{uid}")).await?, place_name(&restore.uri));
        for place in self.fs.readdir(&ROOT, places, 0, PRUNED_AT_ONCE, false).await?.0 {
            if !place.name.starts_with(b".") && place.name != own && self.drop_dead_links(place.ino).await? {
                self.fs.rmdir(&ROOT, places, &place.name).await?;
            }
        }
        let first = restore.path.split('/').next().unwrap_or_default();
        let target = format!("../../../..{JOBS}/{view}/{}/{first}", restore.scratch);
        self.link(self.fs.make_dir(&ROOT, places, own.as_bytes(), 0o755).await?.ino, first, &target).await
    }

    /// Removes the links to views that are gone. Returns whether none is left.
    async fn drop_dead_links(&self, place: InodeId) -> Result<bool, ClientError> {
        let mut is_empty = true;
        for link in self.fs.list(&ROOT, place).await?.into_iter().filter(|it| it.kind == FileKind::Symlink) {
            let target = self.fs.readlink(&ROOT, link.ino).await?;
            let view = str::from_utf8(&target).ok().and_then(|it| it.split('/').nth(5)).unwrap_or_default();
            match self.find(&format!("{JOBS}/{view}")).await? {
                Some(_) => is_empty = false,
                None => self.fs.unlink(&ROOT, place, &link.name).await?,
            }
        }
        Ok(is_empty)
    }
}
