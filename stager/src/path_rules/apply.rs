//! Exports and evicts the paths of one ended job.

use std::sync::Arc;

use forebay_client::{ClientError, Filesystem};
use forebay_site_config::{PathRule, TierAccess, as_directory};
use forebay_tier::exports::MANIFEST;
use forebay_types::{Attr, Cred, FileKind, InodeId};
use forebay_wire::meta::XattrWhen;
use forebay_wire::tier::{Conflict, TaskSpec};
use tokio::sync::Semaphore;

use crate::access::{self, Use};
use crate::core::{JobKey, SlurmJob, TaskKind, substitutions, task_id};
use crate::forebay_fs::ForebayFs;
use crate::fs::{Located, StagingDirection, StagingFs};
use crate::perform::tasks::run_to_end;
use crate::perform::tier_user;

/// Maximum number of jobs whose rules are applied at once.
const JOBS_AT_ONCE: usize = 16;
/// Name of the object that an export writes last.
const MARKER: &str = "_FOREBAY_SUCCESS";
/// Keeps the purge away from a directory until it is exported.
const UNDELIVERED_XATTR: &[u8] = b"trusted.forebay-undelivered";

/// Applies a site's rules.
pub struct Applier {
    rules: Vec<PathRule>,
    access: TierAccess,
    cluster: String,
    fs: Arc<ForebayFs>,
    slots: Semaphore,
}

impl Applier {
    /// `cluster` is Slurm's cluster name.
    pub fn new(rules: Vec<PathRule>, access: TierAccess, cluster: String, fs: Arc<ForebayFs>) -> Self {
        Self { rules, access, cluster, fs, slots: Semaphore::new(JOBS_AT_ONCE) }
    }

    /// The paths that the rules name for a job.
    pub fn paths(&self, job: &SlurmJob) -> Vec<String> {
        let user = substitutions(job).user;
        self.rules.iter().filter_map(|rule| rule.path(job.job, &user).ok()).collect()
    }

    /// Applies every rule, and returns the failures. `tries` counts the earlier tries.
    pub async fn apply(&self, job: &SlurmJob, tries: u32) -> Vec<String> {
        let _slot = self.slots.acquire().await;
        let mut failures = Vec::new();
        for (index, rule) in self.rules.iter().enumerate() {
            let Ok(path) = rule.path(job.job, &substitutions(job).user) else { continue };
            if let Err(reason) = self.apply_rule(job, (index as u32, tries), rule, &path).await {
                failures.push(format!("{path}: {reason}"));
            }
        }
        failures
    }

    async fn apply_rule(&self, job: &SlurmJob, step: (u32, u32), rule: &PathRule, path: &str) -> Result<(), String> {
        let Some(root) = self.fs.find(path).await.map_err(|error| error.to_string())? else { return Ok(()) };
        let fs = self.fs.fs_id();
        if let Some(destination) = rule.export() {
            check_exportable(&root, job)?;
            self.set_undelivered(root.ino, true).await?;
            let uri = destination.resolve(&substitutions(job)).map_err(|error| error.to_string())?.to_string();
            let at = self.fs.with_own_keys(self.locate(&uri).await?, job.uid).await;
            let at = at.map_err(|error| error.to_string())?;
            let wanted = Use::Write(forebay_directive::Conflict::Fail);
            access::check(&self.access, (&as_directory(&uri), &at), (job.uid, job.gid), wanted)
                .await
                .map_err(|problem| format!("{}; {}", problem.text, problem.remedy))?;
            let Located { tier, prefix } = at;
            if rule.overwrites() {
                // The destination may be where the files were imported from, and a cold file would lose its object.
                self.run(job, step, TaskKind::Recall, TaskSpec::Recall { fs, root: root.ino, range: None }).await?;
            }
            let export = TaskSpec::Export {
                fs,
                root: root.ino,
                tier,
                prefix,
                as_user: Some(tier_user(job.uid, job.gid).await.map_err(|problem| problem.text)?),
                conflict: if rule.overwrites() { Conflict::Overwrite } else { Conflict::Fail },
                manifest: MANIFEST.into(),
                marker: MARKER.into(),
                label: format!("{}/{}@{} {path}", self.cluster, job.job, job.submit_s),
            };
            self.run(job, step, TaskKind::Export, export).await?;
            self.set_undelivered(root.ino, false).await?;
        }
        if let Some(url) = rule.evict() {
            let tier = self.locate(url).await?.tier;
            self.run(job, step, TaskKind::Evict, TaskSpec::Evict { fs, root: root.ino, range: None, tier }).await?;
        }
        Ok(())
    }

    async fn set_undelivered(&self, dir: InodeId, is_so: bool) -> Result<(), String> {
        let change = |fs: Filesystem| async move {
            let changed = match is_so {
                true => fs.setxattr(&Cred::ROOT, dir, UNDELIVERED_XATTR, b"1", XattrWhen::Always).await,
                false => fs.removexattr(&Cred::ROOT, dir, UNDELIVERED_XATTR).await,
            };
            // A directory that is frozen or gone needs no mark.
            changed.or_else(|error| if matches!(error, ClientError::Posix(_)) { Ok(()) } else { Err(error) })
        };
        self.fs.with_session("", change).await.map_err(|error| error.to_string())
    }

    async fn locate(&self, uri: &str) -> Result<Located, String> {
        let found = self.fs.locate(uri).await.map_err(|error| error.to_string())?;
        found.ok_or_else(|| format!("{uri} is not below any attached tier; see `forebay fs tier list`"))
    }

    /// Runs a task to its end. A restarted stager derives the same id, and so joins the task.
    async fn run(&self, job: &SlurmJob, step: (u32, u32), kind: TaskKind, spec: TaskSpec) -> Result<(), String> {
        // The suffix keeps these ids apart from those of the job's directives.
        let key = JobKey { cluster: format!("{} path rule", self.cluster), job: job.job, submit_s: job.submit_s };
        let task = task_id(&key, job.restart, kind, step.0, step.1);
        run_to_end(&*self.fs, task, spec, StagingDirection::Out, drop)
            .await
            .map(drop)
            .map_err(|error| error.to_string())
    }
}

/// Another user can create the path before the job runs, and must not get files delivered in the job's name.
fn check_exportable(root: &Attr, job: &SlurmJob) -> Result<(), String> {
    if root.kind != FileKind::Directory {
        return Err("it is not a directory".into());
    }
    if ![0, job.uid].contains(&root.uid) {
        return Err(format!("it belongs to user {}, not to root or the job's user {}", root.uid, job.uid));
    }
    Ok(())
}
