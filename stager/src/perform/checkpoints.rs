//! Saves and restores the generations of checkpoints, and stages a source into a directory of its user.
//!
//! The clone of a job's last generation stays in its view as a *hot copy*, which a restore prefers to the tier.

use forebay_client::Cluster;
use forebay_control::node::FaultClass;
use forebay_control::stager::Problem;
use forebay_control::view::JOBS;
use forebay_directive::Conflict;
use forebay_tier::name;
use forebay_types::{InodeId, TaskId};
use forebay_wire::tier::{
    Generation, JobTask, LeftOut, LeftOutReason, LinkScope, Progress, Staging, TaskSpec, TierError, TierUser,
};

use super::{Performer, Stop, infra, tier_user};
use crate::access::Use;
use crate::core::{
    Answer, DAMAGED, DAMAGED_OBJECT, Export, OLD_MARKER, Occasion, Restore, START, UNSAVED, dangling_link,
    split_newest, user_problem,
};
use crate::fs::StagingDirection::{In, Out};
use crate::fs::{CLONED_VIEW, FsError, Located, Placement, hot_name, problem_of};
use crate::saves::{Defect, Unfinished};

fn reading(error: FsError) -> Problem {
    problem_of(&error, In)
}

fn writing(error: FsError) -> Problem {
    problem_of(&error, Out)
}

fn damaged(uri: &str, number: u64, damage: &str) -> Problem {
    let text = format!("generation {number} of {uri} is damaged, and is not used: {damage}");
    user_problem(DAMAGED, text, format!("see: forebay job generations {uri}"))
}

/// The job that has taken a generation.
fn author(generation: &Generation) -> Option<&str> {
    generation.taken_by.split([' ', '/']).nth(1).filter(|job| job.parse::<u32>().is_ok())
}

/// An id for a task that is never joined.
pub(crate) fn random_task() -> Result<TaskId, Problem> {
    Cluster::new_task_id().map_err(|error| infra("E-INFRA-FS", error.to_string()))
}

impl Performer {
    /// Lists the generations of a checkpoint for a user, newest first.
    pub async fn generations(&self, uri: &str, user: &TierUser) -> Result<Vec<Generation>, Problem> {
        let at = self.admit(uri, (user.uid, user.gid), Use::Read).await?;
        let _slot = self.probe_slots.acquire().await;
        self.fs.trees().generations(&at, user).await.map_err(reading)
    }

    pub(super) async fn save(
        &self,
        task: TaskId,
        view: &str,
        owner: (u32, u32),
        export: Export,
        stop: Stop,
        report: impl Fn(Progress) + Send,
    ) -> Result<Answer, Problem> {
        let (trees, user) = (self.fs.trees(), tier_user(owner.0, owner.1).await?);
        let at = self.admit(&export.uri, owner, Use::Write(Conflict::Fail)).await?;
        let Some(spec) = self.export_spec(view, owner, export.clone()).await? else { return Ok(Answer::NothingThere) };
        let ended = match self.follow_task(task, spec, Out, stop, report).await? {
            Err(FsError::Tier(TierError::NotCopyable { path, reason })) if path == export.marker => {
                let text = format!("the last save is no generation, because its marker {path} {reason}");
                Err(user_problem(OLD_MARKER, text, "write the marker again at the end of each save"))
            }
            ended => ended.map_err(writing),
        };
        if let Err(problem) = &ended
            && problem.class != FaultClass::User
        {
            return Err(problem.clone());
        }
        let unsaved = self.unsaved_step(view, export.last_of.as_ref(), &user).await?;
        let mut whole = trees.generations(&at, &user).await.map_err(writing)?;
        whole.retain(|it| it.damage.is_none());
        let Some(saved) = whole.iter().find(|it| it.id == export.id) else {
            // The newest generation has the last complete save.
            let warnings = match ended {
                Err(problem) if problem.code == OLD_MARKER => vec![problem],
                ended => ended.map(|_| Vec::from_iter(unsaved))?,
            };
            let gone = || infra("E-INFRA-STORE", format!("{} lists no generation", export.uri));
            return Ok(Answer::Generation(Some(whole.first().cloned().ok_or_else(gone)?), warnings));
        };
        let warning = match ended {
            Ok(_) => (LeftOut::count_of(&self.call(Out, self.fs.left_out(task)).await?, LeftOutReason::LinkTarget) > 0)
                .then(|| dangling_link(&export.uri)),
            // An earlier run has made the clone the hot copy.
            Err(problem) if problem.code == crate::core::NO_PATH => None,
            Err(problem) => {
                Some(user_problem("W-CKPT-KEEP", format!("old generations stay: {}", problem.text), problem.remedy))
            }
        };
        let clones = trees.private_directory(Some(view)).await.map_err(writing)?;
        let tree = format!("{}/{CLONED_VIEW}/{}", export.clone.unwrap_or(0), export.files.path);
        trees.keep_hot(clones, &tree, &hot_name(&export.uri), saved).await.map_err(writing)?;
        Ok(Answer::Generation(Some(saved.clone()), warning.into_iter().chain(unsaved).collect()))
    }

    /// Warns if the last generation lacks a step that may be the job's result.
    async fn unsaved_step(
        &self,
        view: &str,
        of: Option<&Restore>,
        user: &TierUser,
    ) -> Result<Option<Problem>, Problem> {
        let Some(of) = of else { return Ok(None) };
        let left = self.fs.trees().left_saves(view, of, user).await.map_err(writing)?;
        let expected = if of.rest.occasion == Occasion::Success { Defect::Unproven } else { Defect::Doubtful };
        let step = left.into_iter().flat_map(|it| it.unfinished).find(|it| it.defect <= expected);
        Ok(step.map(|Unfinished { path, reason, .. }| {
            let text = format!("the last generation lacks {path}, because {reason}");
            user_problem(UNSAVED, text, "if it is whole, copy it from the scratch")
        }))
    }

    /// Replaces `gen-newest` in a source with the generation that it stands for. Warns of the newer ones, which are damaged.
    pub async fn with_generation(
        &self,
        uri: &str,
        found_damaged: Option<u64>,
        user: &TierUser,
    ) -> Result<(String, Vec<Problem>), Problem> {
        let Some((place, below)) = split_newest(uri) else { return Ok((uri.to_owned(), Vec::new())) };
        let mut all = self.generations(place, user).await?;
        for generation in all.iter_mut().filter(|it| found_damaged.is_some_and(|number| it.number >= number)) {
            generation.damage.get_or_insert_with(|| format!("a file {}", Generation::DIFFERS));
        }
        let skipped: Vec<_> = all.iter().map_while(|it| Some(damaged(place, it.number, it.damage.as_ref()?))).collect();
        let none = || user_problem("E-CKPT-404", format!("{place} has no whole generation"), "wait for the first one");
        Ok((Generation::prefix(place, all.get(skipped.len()).ok_or_else(none)?.number) + below, skipped))
    }

    /// Warns if a run starts from nothing although its place has files.
    pub async fn unused_saves(&self, uri: &str, user: &TierUser) -> Option<Problem> {
        let found = self.probe(uri, user.clone(), (Vec::new(), vec!["gen-[0-9]*/".into()]), false).await.ok()?;
        let text = format!("the job starts from nothing, because the files in {uri} are no generations");
        (found.files > 0).then(|| user_problem(START, text, "to start from saves, add from=URL; else from=none"))
    }

    pub(super) async fn restore(
        &self,
        view: &str,
        owner: (u32, u32),
        restore: &Restore,
        stop: &Stop,
    ) -> Result<Answer, Problem> {
        let (Restore { scratch, path, uri, from, .. }, user) = (restore, &tier_user(owner.0, owner.1).await?);
        let (trees, base) = (self.fs.trees(), &format!("{JOBS}/{view}/{scratch}"));
        let to = Placement { base, path, replaces: true, user };
        trees.link_checkpoint(view, restore, user.uid).await.map_err(reading)?;
        let mut candidates = self.generations(uri, user).await?;
        let is_first_run = candidates.is_empty();
        candidates.retain(|it| from.is_none_or(|from| it.number == from));
        let newest = candidates.iter().find(|it| it.damage.is_none()).cloned();
        // Another job may have gone on with the run between two attempts of this one.
        let is_overtaken = |had: &String| newest.as_ref().is_some_and(|it| it.id != *had && author(it) != Some(view));
        let left = match &restore.had {
            Some(had) if !is_overtaken(had) => trees.left_saves(view, restore, user).await.map_err(reading)?,
            _ => None,
        };
        let mut moved = None;
        if let Some(left) = left {
            let mut saves = left.unfinished;
            let interrupted = saves.iter().find(|it| it.defect == Defect::Interrupted);
            let kept = interrupted.map(|it| user_problem(START, it.reason.clone(), "check that the job can load it"));
            saves.retain(|it| it.defect > Defect::Unproven);
            // A plain step that is in doubt has no copy in any generation.
            for step in saves.iter_mut().filter(|it| left.is_plain && !it.is_in_place && it.defect == Defect::Doubtful)
            {
                (moved, step.defect) = (Some(self.set_aside(to, &step.path, &step.reason).await), Defect::Cut);
            }
            let has_nothing =
                left.whole.is_empty() && !saves.is_empty() && saves.iter().all(|it| it.defect == Defect::Cut);
            if candidates.is_empty() || !(has_nothing || saves.iter().any(|it| it.path.is_empty())) {
                let needed = if saves.iter().any(|it| it.is_in_place) { candidates } else { Vec::new() };
                let (mended, mut warnings) = self.restore_first(view, uri, needed, (to, &saves), stop).await?;
                if mended.is_none() {
                    trees.mend(None, to, &saves).await.map_err(reading)?;
                }
                warnings.extend(moved.take().into_iter().chain(kept));
                if let Some(save) = saves.first().filter(|_| left.whole.is_empty()) {
                    let text = format!("the job finds no whole save, because {}", save.reason);
                    warnings.push(user_problem(START, text, "check that it starts as you expect"));
                }
                if !has_nothing || restore.origin.is_none() {
                    return Ok(Answer::OtherSaves(newest.map_or(0, |it| it.number), warnings));
                }
                candidates = Vec::new();
            } else if let Some(save) = saves.iter().find(|it| it.defect == Defect::Doubtful) {
                moved = Some(self.set_aside(to, "", &save.reason).await);
            }
        }
        if let Some(origin) = restore.origin.as_ref().filter(|_| is_first_run) {
            let warnings = self.start_from(view, origin, to, stop).await?;
            return self.drop_unmarked(view, restore, to).await.map(|()| Answer::OtherSaves(0, warnings));
        }
        match (self.restore_first(view, uri, candidates, (to, &[]), stop).await?, from) {
            ((Some(generation), mut warnings), _) => {
                warnings.extend(moved);
                self.drop_unmarked(view, restore, to).await.map(|()| Answer::Generation(Some(generation), warnings))
            }
            (_, Some(from @ 1..)) => Err(no_generation(uri, *from)),
            _ => {
                trees.place(None, to).await.map_err(reading)?;
                let unused = if from.is_none() { self.unused_saves(uri, user).await } else { None };
                Ok(Answer::Generation(None, Vec::from_iter(unused)))
            }
        }
    }

    /// Keeps a copy of a path in the directory that may be a whole save, before it is replaced or removed. Returns the warning.
    async fn set_aside(&self, to: Placement<'_>, below: &str, reason: &str) -> Problem {
        let (trees, path) = (self.fs.trees(), &format!("{}.before-requeue", name::trim(to.path)));
        let copy = async {
            let save = trees.directory(&name::join(to.base, &name::join(to.path, below))).await?;
            trees.place(save, Placement { path: &name::join(path, below), ..to }).await
        };
        // A full scratch must not keep the job from its generation.
        let remedy = match copy.await {
            Ok(()) => format!("what the last attempt has left is in {path} of the scratch"),
            Err(error) => format!("what the last attempt has left could not be kept: {error}"),
        };
        user_problem(START, format!("the job goes back to an earlier save, because {reason}"), remedy)
    }

    /// Removes a known trainer's unfinished steps from a restored directory. A script that exits with 0 publishes those.
    async fn drop_unmarked(&self, view: &str, restore: &Restore, to: Placement<'_>) -> Result<(), Problem> {
        let trees = self.fs.trees();
        match trees.left_saves(view, restore, to.user).await.map_err(reading)? {
            Some(left) if restore.rest.marker.is_none() && !left.whole.is_empty() => {
                trees.mend(None, to, &left.unmarked).await.map_err(reading)
            }
            _ => Ok(()),
        }
    }

    /// Finds what `from=URL` names: a place and its generations, or files that are no generation. Also returns warnings.
    pub async fn origin(
        &self,
        origin: &str,
        user: &TierUser,
    ) -> Result<(String, Vec<Generation>, Vec<Problem>), Problem> {
        let (origin, skipped) = self.with_generation(origin, None, user).await?;
        let (above, last) = name::split(name::trim(&origin));
        let number = last.strip_prefix("gen-").and_then(|number| number.parse().ok());
        let place = if number.is_some() { above } else { origin.as_str() };
        let mut candidates = self.generations(place, user).await?;
        candidates.retain(|it| number.is_none_or(|number| it.number == number));
        if candidates.is_empty() {
            number.map_or(Ok(()), |number| Err(no_generation(place, number)))?;
            self.probe(place, user.clone(), Default::default(), false).await?;
        }
        Ok((place.to_owned(), candidates, skipped))
    }

    /// Starts a run from its [origin](Self::origin). Returns the warnings.
    async fn start_from(
        &self,
        view: &str,
        origin: &str,
        to: Placement<'_>,
        stop: &Stop,
    ) -> Result<Vec<Problem>, Problem> {
        let (place, candidates, skipped) = self.origin(origin, to.user).await?;
        match self.restore_first(view, &place, candidates, (to, &[]), stop).await? {
            (Some(_), warnings) => Ok([skipped, warnings].concat()),
            (None, _) => self.copy_in(&place, to, stop).await.map(|()| skipped),
        }
    }

    /// Restores the first of the candidates that is whole, or only these `saves` of it. Warns of the others before it.
    async fn restore_first(
        &self,
        view: &str,
        uri: &str,
        candidates: Vec<Generation>,
        to: (Placement<'_>, &[Unfinished]),
        stop: &Stop,
    ) -> Result<(Option<Generation>, Vec<Problem>), Problem> {
        let mut warnings = Vec::new();
        for generation in candidates {
            let damage = match generation.damage.clone().filter(|damage| !damage.ends_with(Generation::DIFFERS)) {
                Some(damage) => damage,
                None => match self.restore_generation(view, uri, &generation, to, stop).await {
                    Err(problem) if ["E-IN-CHANGED", "E-IN-404", DAMAGED_OBJECT].contains(&problem.code.as_str()) => {
                        problem.text
                    }
                    restored => return restored.map(|()| (Some(generation), warnings)),
                },
            };
            warnings.push(damaged(uri, generation.number, &damage));
        }
        // Starting afresh would soon delete what might be repaired.
        let remedy = "repair it, or submit the job with another from= or from=none";
        warnings.pop().map_or(Ok((None, Vec::new())), |last| Err(user_problem("E-CKPT-DAMAGED", last.text, remedy)))
    }

    async fn restore_generation(
        &self,
        view: &str,
        uri: &str,
        generation: &Generation,
        (to, saves): (Placement<'_>, &[Unfinished]),
        stop: &Stop,
    ) -> Result<(), Problem> {
        let (trees, name) = (self.fs.trees(), hot_name(uri));
        let put = |tree| if saves.is_empty() { trees.place(Some(tree), to) } else { trees.mend(Some(tree), to, saves) };
        for holder in [Some(view), author(generation)].into_iter().flatten() {
            let find = || trees.find_hot(holder, &name, generation, to.user);
            // Another job's view may expire while it is cloned.
            if let Some(hot) = find().await.map_err(reading)?
                && put(hot).await.is_ok()
                && find().await.map_err(reading)?.is_some()
            {
                return Ok(());
            }
        }
        let Located { tier, prefix } = self.admit(uri, (to.user.uid, to.user.gid), Use::Read).await?;
        let (clones, fetched) =
            (trees.private_directory(Some(view)).await.map_err(reading)?, format!("fetching-{name}"));
        let into = trees.empty_directory(clones, &fetched, to.user).await.map_err(reading)?;
        let at = Located { tier, prefix: Generation::prefix(&prefix, generation.number) };
        let staging = self.import(at, None, into, to.user, stop).await?;
        let recalled = self.recall(into, stop).await;
        // The verification also marks a damaged generation, so that it does not count among those that are kept.
        if recalled.as_ref().err().is_none_or(|problem| problem.code == DAMAGED_OBJECT) {
            self.run_once(TaskSpec::Job(Box::new(JobTask::Verify(staging))), stop).await?;
        }
        recalled?;
        trees.keep_hot(clones, &fetched, &name, generation).await.map_err(reading)?;
        put(into).await.map_err(reading)
    }

    /// Copies a source to a new path. Unlike imported files, the result does not depend on the source.
    pub(crate) async fn copy_in(&self, uri: &str, to: Placement<'_>, stop: &Stop) -> Result<(), Problem> {
        let (trees, at) = (self.fs.trees(), self.admit(uri, (to.user.uid, to.user.gid), Use::Read).await?);
        let (parent, name) = (trees.private_directory(None).await.map_err(reading)?, random_task()?.to_string());
        let copied = async {
            let into = trees.empty_directory(parent, &name, to.user).await.map_err(reading)?;
            let links = self.filter((uri, &at), to.user, Default::default()).await?.links;
            self.import(at, Some(links), into, to.user, stop).await?;
            self.recall(into, stop).await?;
            trees.place(Some(into), to).await.map_err(reading)
        };
        copied.await.and(trees.remove_tree(parent, &name).await.map_err(reading))
    }

    async fn import(
        &self,
        Located { tier, prefix }: Located,
        links: Option<LinkScope>,
        into: InodeId,
        user: &TierUser,
        stop: &Stop,
    ) -> Result<Staging, Problem> {
        let (fs, uid, gid, (include, exclude)) = (self.fs.fs_id(), user.uid, user.gid, Default::default());
        let staging = Staging {
            fs,
            into,
            tier,
            prefix,
            uid,
            gid,
            mode: 0o664,
            sealed: false,
            as_user: Some(user.clone()),
            include,
            exclude,
            links,
        };
        self.run_once(TaskSpec::Stage(Box::new(staging.clone())), stop).await.map(|()| staging)
    }

    async fn recall(&self, root: InodeId, stop: &Stop) -> Result<(), Problem> {
        self.run_once(TaskSpec::Recall { fs: self.fs.fs_id(), root, range: None }, stop).await
    }

    async fn run_once(&self, spec: TaskSpec, stop: &Stop) -> Result<(), Problem> {
        let _slot = self.fetch_slots.acquire().await;
        self.follow_task(random_task()?, spec, In, stop.clone(), |_| {}).await?.map(drop).map_err(reading)
    }
}

/// The error of a `from=` that names a missing generation.
pub(crate) fn no_generation(uri: &str, number: u64) -> Problem {
    user_problem(
        "E-CKPT-404",
        format!("{uri} has no generation {number}"),
        format!("see: forebay job generations {uri}"),
    )
}
