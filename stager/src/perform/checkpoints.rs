//! Saves and restores the generations of checkpoints, and stages a source into a directory of its user.
//!
//! The clone of a job's last generation stays in its view as a *hot copy*, which a restore prefers to the tier.

use forebay_client::Cluster;
use forebay_control::node::FaultClass;
use forebay_control::stager::Problem;
use forebay_control::view::JOBS;
use forebay_directive::Conflict;
use forebay_types::{InodeId, TaskId};
use forebay_wire::tier::{
    Generation, JobTask, LeftOut, LeftOutReason, LinkScope, Progress, Staging, TaskSpec, TierError, TierUser,
};

use super::{Performer, Stop, infra, tier_user};
use crate::access::Use;
use crate::core::{Answer, Export, OLD_MARKER, Restore, dangling_link, user_problem};
use crate::fs::StagingDirection::{In, Out};
use crate::fs::{CLONED_VIEW, FsError, Located, Placement, problem_of};

/// The code of an object that differs from the hash in its manifest.
const DAMAGED_OBJECT: &str = "E-IN-DAMAGED";

fn reading(error: FsError) -> Problem {
    problem_of(&error, In)
}

fn writing(error: FsError) -> Problem {
    problem_of(&error, Out)
}

fn hot_name(uri: &str) -> String {
    format!("hot-{}", &blake3::hash(uri.trim_end_matches('/').as_bytes()).to_hex()[..16])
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
        let mut whole = trees.generations(&at, &user).await.map_err(writing)?;
        whole.retain(|it| it.damage.is_none());
        let Some(saved) = whole.iter().find(|it| it.id == export.id) else {
            // The newest generation has the last complete save.
            let warnings = match ended {
                Err(problem) if problem.code == OLD_MARKER => vec![problem],
                ended => ended.map(|_| Vec::new())?,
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
        Ok(Answer::Generation(Some(saved.clone()), Vec::from_iter(warning)))
    }

    pub(super) async fn restore(
        &self,
        view: &str,
        owner: (u32, u32),
        restore: &Restore,
        stop: &Stop,
    ) -> Result<Answer, Problem> {
        let (Restore { scratch, path, uri, from }, user) = (restore, &tier_user(owner.0, owner.1).await?);
        let to = Placement { base: &format!("{JOBS}/{view}/{scratch}"), path, replaces: true, user };
        let mut candidates = self.generations(uri, user).await?;
        candidates.retain(|it| from.is_none_or(|from| it.number == from));
        let (mut warnings, list) = (Vec::new(), format!("forebay job generations {uri}"));
        for generation in candidates {
            let damage = match generation.damage.clone().filter(|damage| !damage.ends_with(Generation::DIFFERS)) {
                Some(damage) => damage,
                None => match self.restore_generation(view, uri, &generation, to, stop).await {
                    Err(problem) if ["E-IN-CHANGED", "E-IN-404", DAMAGED_OBJECT].contains(&problem.code.as_str()) => {
                        problem.text
                    }
                    restored => return restored.map(|()| Answer::Generation(Some(generation), warnings)),
                },
            };
            let text = format!("generation {} of {uri} is damaged, and is not used: {damage}", generation.number);
            warnings.push(user_problem("W-CKPT-DAMAGED", text, format!("see: {list}")));
        }
        // Starting afresh would soon delete what might be repaired.
        match (warnings.pop(), from) {
            (Some(last), _) => Err(user_problem(
                "E-CKPT-DAMAGED",
                last.text,
                "repair it, or submit the job with another from= or from=none",
            )),
            (None, Some(from @ 1..)) => Err(no_generation(uri, *from)),
            (None, _) => {
                self.fs.trees().place(None, to).await.map_err(reading)?;
                Ok(Answer::Generation(None, Vec::new()))
            }
        }
    }

    async fn restore_generation(
        &self,
        view: &str,
        uri: &str,
        generation: &Generation,
        to: Placement<'_>,
        stop: &Stop,
    ) -> Result<(), Problem> {
        let (trees, name) = (self.fs.trees(), hot_name(uri));
        let author = generation.taken_by.split([' ', '/']).nth(1).filter(|job| job.parse::<u32>().is_ok());
        for holder in [Some(view), author].into_iter().flatten() {
            let find = || trees.find_hot(holder, &name, generation, to.user);
            // Another job's view may expire while it is cloned.
            if let Some(hot) = find().await.map_err(reading)?
                && trees.place(Some(hot), to).await.is_ok()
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
        trees.place(Some(into), to).await.map_err(reading)
    }

    /// Copies a source to a new path. Unlike imported files, the result does not depend on the source.
    pub(crate) async fn copy_in(&self, uri: &str, to: Placement<'_>, stop: &Stop) -> Result<(), Problem> {
        let (trees, at) = (self.fs.trees(), self.admit(uri, (to.user.uid, to.user.gid), Use::Read).await?);
        let (parent, name) = (trees.private_directory(None).await.map_err(reading)?, random_task()?.to_string());
        let copied = async {
            let into = trees.empty_directory(parent, &name, to.user).await.map_err(reading)?;
            self.import(at, Some(self.filter(to.user, Default::default()).await?.links), into, to.user, stop).await?;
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
