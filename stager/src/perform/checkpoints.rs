//! Saves and restores the generations of checkpoints, and stages a source into a directory of its user.
//!
//! The clone of a job's last generation stays in its view as a *hot copy*, which a restore prefers to the tier.

use forebay_client::Cluster;
use forebay_control::node::FaultClass;
use forebay_control::stager::Problem;
use forebay_control::view::{CONTROL, JOBS};
use forebay_directive::Conflict;
use forebay_tier::manifest::UNPROVEN;
use forebay_tier::name;
use forebay_types::{InodeId, TaskId};
use forebay_wire::tier::{
    Generation, JobTask, LeftOut, LeftOutReason, LinkScope, Progress, Staging, TaskSpec, TierError, TierUser,
};

use super::{Performer, Stop, infra, tier_user};
use crate::access::Use;
use crate::core::{
    Answer, DAMAGED, DAMAGED_OBJECT, Export, OLD_MARKER, Restore, START, UNSAVED, dangling_link, split_newest,
    user_problem,
};
use crate::fs::StagingDirection::{In, Out};
use crate::fs::{CLONED_OUTPUTS, CLONED_VIEW, FsError, Located, Placement, UNPROVEN_MARK, hot_name, problem_of};
use crate::saves::{Defect, Unfinished, Verdict};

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

/// Whether a save is probably cut, and the job can go on without anything at its path.
fn is_movable(save: &Unfinished) -> bool {
    save.defect == Defect::Doubtful && !save.is_in_place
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
        mut export: Export,
        stop: Stop,
        report: impl Fn(Progress) + Send,
    ) -> Result<Answer, Problem> {
        let (trees, user) = (self.fs.trees(), tier_user(owner.0, owner.1).await?);
        let at = self.admit(&export.uri, owner, Use::Write(Conflict::Fail)).await?;
        let mark = format!("{CONTROL}/{CLONED_OUTPUTS}/{}/{UNPROVEN_MARK}", export.clone.unwrap_or(0));
        if self.call(Out, self.fs.resolve(view, &mark)).await?.is_some() {
            export.label += UNPROVEN;
        }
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
        let step = left.into_iter().flat_map(|it| it.unfinished).find(|it| it.defect < Defect::Cut);
        Ok(step.map(|Unfinished { path, reason, .. }| {
            let text = format!("the last generation lacks ./{path}, because {reason}");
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

    /// Marks the generation that an input has found damaged, by fetching it as a restore does.
    pub(super) async fn mark_damaged(
        &self,
        uri: &str,
        number: u64,
        user: &TierUser,
        stop: &Stop,
    ) -> Result<(), Problem> {
        let (trees, Some((place, _))) = (self.fs.trees(), split_newest(uri)) else { return Ok(()) };
        if !self.generations(place, user).await?.iter().any(|it| it.number == number && it.damage.is_none()) {
            return Ok(());
        }
        let (parent, name) = (trees.private_directory(None).await.map_err(reading)?, random_task()?.to_string());
        let fetched = self.fetch((place, number), (parent, &name), user, stop).await;
        fetched.and(trees.remove_tree(parent, &name).await.map_err(reading))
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
            let is_gone = |it: &Unfinished| it.defect == Defect::Cut || is_movable(it);
            let has_nothing =
                left.whole.is_empty() && !left.unfinished.is_empty() && left.unfinished.iter().all(is_gone);
            let is_replaced =
                has_nothing || left.unfinished.iter().any(|it| it.path.is_empty() && it.defect > Defect::Unproven);
            if candidates.is_empty() || !is_replaced {
                let warnings = self.mend((view, uri), &left, std::mem::take(&mut candidates), to, stop).await?;
                if !has_nothing || restore.origin.is_none() {
                    return Ok(Answer::OtherSaves(newest.map_or(0, |it| it.number), warnings));
                }
            } else if let Some(save) = left.unfinished.iter().find(|it| it.defect == Defect::Doubtful) {
                moved = Some(
                    self.set_aside(to, &Unfinished { path: String::new(), is_in_place: true, ..save.clone() }).await,
                );
            }
        }
        if let Some(origin) = restore.origin.as_ref().filter(|_| is_first_run) {
            let warnings = self.start_from(view, origin, to, stop).await?;
            return self.drop_unmarked(view, restore, to).await.map(|()| Answer::OtherSaves(0, warnings));
        }
        let whole: Vec<u64> = candidates.iter().filter(|it| it.damage.is_none()).map(|it| it.number).collect();
        match (self.restore_first(view, uri, candidates, (to, &[]), stop).await?, from) {
            ((Some(generation), mut warnings), _) => {
                warnings.extend(moved);
                let Generation { number, taken_by, .. } = &generation;
                if let Some(before) = whole.iter().find(|it| *it < number && taken_by.ends_with(UNPROVEN)) {
                    let text = format!("nothing proves that generation {number} has a whole save");
                    warnings.push(user_problem(START, text, format!("if the job cannot load it, add from={before}")));
                }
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

    /// Removes or replaces the bad saves that an attempt has left. Returns the warnings.
    async fn mend(
        &self,
        (view, uri): (&str, &str),
        left: &Verdict,
        mut candidates: Vec<Generation>,
        to: Placement<'_>,
        stop: &Stop,
    ) -> Result<Vec<Problem>, Problem> {
        let bad = || left.unfinished.iter().filter(|it| it.defect > Defect::Unproven);
        let (saves, mut warnings): (Vec<_>, _) = (bad().filter(|it| !is_movable(it)).cloned().collect(), Vec::new());
        candidates.retain(|_| saves.iter().any(|it| it.is_in_place));
        for save in saves.iter().filter(|it| it.defect == Defect::Doubtful && !candidates.is_empty()) {
            warnings.push(self.set_aside(to, save).await);
        }
        let (mended, damaged) = self.restore_first(view, uri, candidates, (to, &saves), stop).await?;
        if mended.is_none() {
            self.fs.trees().mend(None, to, &saves).await.map_err(reading)?;
        }
        // Last, so that a restore which is repeated after a failure finds the same directory.
        for save in bad().filter(|it| is_movable(it)) {
            warnings.push(self.set_aside(to, save).await);
        }
        warnings.dedup();
        warnings.extend(damaged);
        let interrupted = left.unfinished.iter().find(|it| it.defect == Defect::Interrupted);
        warnings.extend(interrupted.map(|it| user_problem(START, it.reason.clone(), "check that the job can load it")));
        // An unknown program may need the file, whatever else it finds.
        if let Some(save) = bad().find(|it| left.whole.is_empty() || (left.is_plain && it.defect == Defect::Cut)) {
            let what = if left.whole.is_empty() { "finds no whole save" } else { "lacks a file" };
            warnings.push(user_problem(
                START,
                format!("the job {what}, because {}", save.reason),
                "check that it starts as you expect",
            ));
        }
        Ok(warnings)
    }

    /// Keeps a save that may be whole: it copies one that is about to be replaced, and moves any other. Returns the warning.
    async fn set_aside(&self, to: Placement<'_>, save: &Unfinished) -> Problem {
        let (trees, path) = (self.fs.trees(), &format!("{}.before-requeue", name::trim(to.path)));
        let (from, aside) = (name::join(to.path, &save.path), name::join(path, &save.path));
        let keep = async {
            let aside = Placement { path: &aside, ..to };
            if is_movable(save) {
                trees.move_tree(&from, aside).await
            } else {
                trees.place(trees.directory(&name::join(to.base, &from)).await?, aside).await
            }
        };
        // A full scratch must not keep the job from its generation.
        let remedy = match keep.await {
            Ok(()) => format!("what the last attempt has left is in {path} of the scratch"),
            Err(error) => format!("what the last attempt has left could not be set aside: {error}"),
        };
        user_problem(START, format!("the job goes back to an earlier save, because {}", save.reason), remedy)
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
        let (clones, fetched) =
            (trees.private_directory(Some(view)).await.map_err(reading)?, format!("fetching-{name}"));
        let into = self.fetch((uri, generation.number), (clones, &fetched), to.user, stop).await?;
        trees.keep_hot(clones, &fetched, &name, generation).await.map_err(reading)?;
        put(into).await.map_err(reading)
    }

    /// Fetches and verifies a generation, as `name` in a private directory.
    async fn fetch(
        &self,
        (uri, number): (&str, u64),
        (parent, name): (InodeId, &str),
        user: &TierUser,
        stop: &Stop,
    ) -> Result<InodeId, Problem> {
        let Located { tier, prefix } = self.admit(uri, (user.uid, user.gid), Use::Read).await?;
        let into = self.fs.trees().empty_directory(parent, name, user).await.map_err(reading)?;
        let at = Located { tier, prefix: Generation::prefix(&prefix, number) };
        let staging = self.import(at, (Default::default(), None), into, user, stop).await?;
        let recalled = self.recall(into, stop).await;
        // The verification also marks a damaged generation, so that it does not count among those that are kept.
        if recalled.as_ref().err().is_none_or(|problem| problem.code == DAMAGED_OBJECT) {
            self.run_once(TaskSpec::Job(Box::new(JobTask::Verify(staging))), stop).await?;
        }
        recalled.map(|()| into)
    }

    /// Copies a source to a new path. Unlike imported files, the result does not depend on the source.
    pub(crate) async fn copy_in(&self, uri: &str, to: Placement<'_>, stop: &Stop) -> Result<(), Problem> {
        let trees = self.fs.trees();
        let (parent, name) = (trees.private_directory(None).await.map_err(reading)?, random_task()?.to_string());
        let copied = async {
            let into = self.import_as((uri, Default::default()), (parent, &name), to.user, stop).await?;
            self.recall(into, stop).await?;
            trees.place(Some(into), to).await.map_err(reading)
        };
        copied.await.and(trees.remove_tree(parent, &name).await.map_err(reading))
    }

    /// Imports what the patterns select of a source, as `name` in a private directory.
    pub(crate) async fn import_as(
        &self,
        (uri, patterns): (&str, (Vec<String>, Vec<String>)),
        (parent, name): (InodeId, &str),
        user: &TierUser,
        stop: &Stop,
    ) -> Result<InodeId, Problem> {
        let at = self.admit(uri, (user.uid, user.gid), Use::Read).await?;
        let into = self.fs.trees().empty_directory(parent, name, user).await.map_err(reading)?;
        let links = self.filter((uri, &at), user, Default::default()).await?.links;
        self.import(at, (patterns, Some(links)), into, user, stop).await.map(|_| into)
    }

    /// Recalls a tree, but stops and returns false once that has stored more than `most_bytes`.
    pub(crate) async fn recall_within(&self, root: InodeId, most_bytes: u64) -> Result<bool, Problem> {
        let (_slot, (stop, stopped)) = (self.fetch_slots.acquire().await, tokio::sync::watch::channel(false));
        let spec = TaskSpec::Recall { fs: self.fs.fs_id(), root, range: None };
        let watch = |progress: Progress| {
            if progress.moved_bytes > most_bytes {
                stop.send_replace(true);
            }
        };
        match self.follow_task(random_task()?, spec, In, stopped, watch).await {
            Err(_) if *stop.borrow() => Ok(false),
            ended => Ok(ended?.map_err(reading)?.moved_bytes <= most_bytes),
        }
    }

    async fn import(
        &self,
        Located { tier, prefix }: Located,
        ((include, exclude), links): ((Vec<String>, Vec<String>), Option<LinkScope>),
        into: InodeId,
        user: &TierUser,
        stop: &Stop,
    ) -> Result<Staging, Problem> {
        let (fs, uid, gid) = (self.fs.fs_id(), user.uid, user.gid);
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
