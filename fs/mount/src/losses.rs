//! Tells those of a [`Loss`] who have no open file to learn it from.
//!
//! A file that lacks data gets a mark that keeps it from being delivered. The job's report says that it has lost work,
//! and an event names the node, the jobs and the paths.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use forebay_cache::{SparseGuard, SparseMutex};
use forebay_client::{ClientError, Filesystem, Loss};
use forebay_control::node::PathReport;
use forebay_direct::Record;
use forebay_fuse::abi::Opcode;
use forebay_fuse::{Context, Errno};
use forebay_types::{Attr, Cred, InodeId};
use forebay_wire::meta::XattrWhen;
use forebay_wire::xattr::{CUT, INCOMPLETE};
use tokio::sync::{mpsc, watch};

use crate::takeover::{Note, notes};

/// How long a failed call waits to learn its job. The process may hold a lock that the lookup needs.
const JOB_LOOKUP: Duration = Duration::from_secs(1);
/// How long a call waits until the stager can see its job's first error.
const REPORT_WAIT: Duration = Duration::from_secs(5);
/// The most bytes of paths in an event or a job's report. The log has all.
const NAMED_BYTES: usize = 500;

/// The first errors of each kind in a job.
#[derive(Debug)]
pub(crate) struct ErrorsOfJob {
    /// A read or a `close` has failed, or data or a new name was not stored. Few scripts check those.
    pub failed_call: FirstError,
    pub loss: FirstError,
    /// Both, once there is one. It has a receiver while that has still to reach the job's view.
    pub report: watch::Sender<Option<PathReport>>,
}

#[derive(Debug)]
pub(crate) struct FirstError {
    job: u32,
    is_loss: bool,
    text: OnceLock<(String, Option<Record>)>,
    report: watch::Sender<Option<PathReport>>,
}

impl FirstError {
    pub fn get(&self) -> Option<String> {
        self.text.get().map(|(text, _)| text.clone())
    }

    pub fn set(&self, text: String) {
        let Self { job, is_loss, .. } = *self;
        self.text.get_or_init(|| (text.clone(), notes::keep(|| Note::JobError { job, is_loss, text })));
        self.report.send_modify(|report| {
            let PathReport { close_error, loss, .. } = report.get_or_insert_default();
            *(if is_loss { loss } else { close_error }) = self.get();
        });
    }
}

/// A job and its user.
type Job = (u32, u32);

/// The errors of the attached jobs.
#[derive(Debug, Default)]
pub(crate) struct JobErrors {
    by_job: SparseMutex<HashMap<Job, Weak<ErrorsOfJob>>>,
    /// The number of losses that have not been assigned to jobs yet.
    unassigned: watch::Sender<usize>,
}

impl JobErrors {
    fn attached(&self) -> SparseGuard<'_, HashMap<Job, Weak<ErrorsOfJob>>> {
        let mut all = self.by_job.lock();
        all.retain(|_, watched| watched.strong_count() > 0);
        all
    }

    /// Notes the errors of a job for as long as the result exists.
    pub fn watch(&self, job: Job) -> Arc<ErrorsOfJob> {
        let (mut all, report) = (self.attached(), watch::Sender::new(None));
        let [failed_call, loss] = [false, true].map(|is_loss| FirstError {
            job: job.0,
            is_loss,
            text: OnceLock::new(),
            report: report.clone(),
        });
        let watched =
            all.get(&job).and_then(Weak::upgrade).unwrap_or(Arc::new(ErrorsOfJob { failed_call, loss, report }));
        all.insert(job, Arc::downgrade(&watched));
        watched
    }

    pub async fn until_losses_are_assigned(&self) {
        let _ = self.unassigned.subscribe().wait_for(|count| *count == 0).await;
    }

    /// Waits until the stager can see the errors of a user's jobs, so that a copy of what they write next is not delivered.
    pub async fn until_errors_are_reported(&self, uid: u32) {
        let is_pending = |errors: &Arc<ErrorsOfJob>| !errors.report.is_closed() && errors.report.borrow().is_some();
        let pending: Vec<_> = self.by_job.if_used(|all| {
            all.iter().filter(|(job, _)| job.1 == uid).filter_map(|(_, it)| it.upgrade()).filter(is_pending).collect()
        });
        if !pending.is_empty() {
            let reported = futures::future::join_all(pending.iter().map(|errors| errors.report.closed()));
            let _ = Box::pin(tokio::time::timeout(REPORT_WAIT, reported)).await;
        }
    }

    fn has_job_of(&self, uid: u32) -> bool {
        self.attached().keys().any(|(_, user)| *user == uid)
    }

    /// [`Self::note_failure`] for a request of the kernel.
    pub async fn note_failed_request(&self, at: &Context, errno: Errno) {
        self.note_failure((at.caller().pid, at.caller().uid), at.opcode(), errno).await;
    }

    /// Tells a process's job that a read or a write has failed, unless that is the program's own business.
    pub async fn note_failure(&self, caller: (u32, u32), opcode: Opcode, errno: Errno) {
        if spoils_results(opcode, errno) {
            Box::pin(self.note_failed_call(caller, errno.desc().to_lowercase())).await;
        }
    }

    /// Marks a job's file as cut if it could not grow to `end` for lack of space.
    pub async fn mark_cut(&self, fs: &Filesystem, uid: u32, (ino, end): (InodeId, u64), errno: Errno) {
        if !matches!(errno, Errno::EDQUOT | Errno::ENOSPC) || !self.has_job_of(uid) {
            return;
        }
        let mark = async {
            let value = format!("{end} {}", fs.getattr(ino).await?.truncations);
            fs.setxattr(&Cred::ROOT, ino, CUT.as_bytes(), value.as_bytes(), XattrWhen::Always).await
        };
        if let Err(error) = mark.await {
            tracing::info!(%ino, %error, "cannot mark a file as cut");
        }
    }

    /// Tells a process's job that its results may be wrong. If the process cannot be examined, all jobs of its user are told.
    pub async fn note_failed_call(&self, (pid, uid): (u32, u32), error: String) {
        if !self.has_job_of(uid) {
            return;
        }
        let lookup = tokio::task::spawn_blocking(move || crate::accounting::job_of_process(pid));
        // A page fault holds a lock that the lookup may need, and a process in another namespace has no id here.
        let found = tokio::time::timeout(JOB_LOOKUP, lookup).await.ok().and_then(Result::ok).filter(|_| pid != 0);
        for (&(job, user), watched) in self.attached().iter() {
            if user == uid
                && found.is_none_or(|found| found == Some(job))
                && let Some(watched) = watched.upgrade()
            {
                watched.failed_call.set(error.clone());
            }
        }
        self.until_errors_are_reported(uid).await;
    }

    /// The jobs that may have done lost work: the one whose view has the path, or else all of that user. The process
    /// has usually ended by now.
    fn suspects(&self, path: &str, uid: Option<u32>) -> Vec<Job> {
        let all = self.attached();
        match all.keys().find(|(job, _)| path.starts_with(&format!("/job/{job}/"))) {
            Some(job) => vec![*job],
            None => all.keys().filter(|(_, user)| Some(*user) == uid).copied().collect(),
        }
    }
}

/// Whether a failure is the filesystem's, and not an answer that programs expect, such as `EEXIST` or `ENOENT`.
fn spoils_results(opcode: Opcode, errno: Errno) -> bool {
    match errno {
        Errno::EDQUOT | Errno::ENOSPC | Errno::EIO | Errno::ETIMEDOUT => true,
        // The kernel repeats a call by name after ESTALE, but not a read of what is open.
        Errno::ESTALE | Errno::EACCES => matches!(opcode, Opcode::Read | Opcode::ReadDir | Opcode::ReadDirPlus),
        // A removed directory counts as empty.
        Errno::ENOENT => opcode == Opcode::Read,
        _ => false,
    }
}

/// The queue of a task that reports losses.
pub(crate) struct LossReports {
    jobs: Arc<JobErrors>,
    queue: mpsc::UnboundedSender<(Loss, Option<Record>)>,
}

impl LossReports {
    pub fn start(fs: Filesystem, jobs: Arc<JobErrors>, runtime: &tokio::runtime::Handle) -> Self {
        let ((queue, mut queued), own) = (mpsc::unbounded_channel(), jobs.clone());
        runtime.spawn(async move {
            let mut batch = Vec::new();
            while queued.recv_many(&mut batch, usize::MAX).await > 0 {
                let (losses, _notes): (Vec<Loss>, Vec<_>) = batch.drain(..).unzip();
                // A timeout has taken its time, and any other error would come again.
                while let Err(error) = report(&fs, &own, &losses).await {
                    tracing::info!(%error, "cannot report lost work to the cluster");
                    if !matches!(error, ClientError::TimedOut { .. }) {
                        break;
                    }
                }
                own.unassigned.send_modify(|count| *count -= losses.len());
            }
        });
        Self { jobs, queue }
    }

    pub fn add(&self, loss: Loss) {
        self.jobs.unassigned.send_modify(|count| *count += 1);
        // The task ends only with the daemon.
        let _ = self.queue.send((loss, notes::keep(|| Note::UnreportedLoss)));
    }
}

/// Passes on only a timeout. What a loss refers to often does not exist.
fn if_present<T>(result: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match result {
        Err(error @ ClientError::TimedOut { .. }) => Err(error),
        result => Ok(result.ok()),
    }
}

/// Finds the paths of losses.
struct Paths<'a> {
    fs: &'a Filesystem,
    known: HashMap<InodeId, String>,
}

impl Paths<'_> {
    async fn of_directory(&mut self, dir: InodeId) -> Result<String, ClientError> {
        if !self.known.contains_key(&dir) {
            let path = if_present(self.fs.path_of(dir).await)?;
            self.known.insert(dir, path.map_or_else(|| dir.to_string(), |path| path.trim_end_matches('/').into()));
        }
        Ok(self.known[&dir].clone())
    }

    async fn of(&mut self, loss: &Loss) -> Result<String, ClientError> {
        if let Some((dir, name)) = &loss.entry {
            let path = format!("{}/{}", self.of_directory(*dir).await?, String::from_utf8_lossy(name));
            self.known.extend(loss.ino.map(|ino| (ino, path.clone())));
            return Ok(path);
        }
        let ino = loss.ino.unwrap_or(InodeId::ROOT);
        if !self.known.contains_key(&ino)
            && let Some(dir) = if_present(self.fs.origin_of(ino).await)?
        {
            let above = self.of_directory(dir).await?;
            for entry in if_present(self.fs.list(&Cred::ROOT, dir).await)?.unwrap_or_default() {
                self.known
                    .entry(entry.ino)
                    .or_insert_with(|| format!("{above}/{}", String::from_utf8_lossy(&entry.name)));
            }
            self.known.entry(ino).or_insert_with(|| format!("{above}/ (a file that has left it)"));
        }
        Ok(self.known.get(&ino).cloned().unwrap_or_else(|| ino.to_string()))
    }
}

fn some_of(paths: &BTreeSet<String>) -> String {
    let mut named = Vec::new();
    let mut room = NAMED_BYTES;
    for path in paths {
        let mut quoted = format!("{path:?}");
        if quoted.len() > room && !named.is_empty() {
            break;
        }
        quoted.truncate(quoted.floor_char_boundary(room));
        room -= quoted.len();
        named.push(quoted);
    }
    match paths.len() - named.len() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

async fn report(fs: &Filesystem, jobs: &JobErrors, losses: &[Loss]) -> Result<(), ClientError> {
    let (mut paths, mut all) = (Paths { fs, known: HashMap::new() }, BTreeSet::new());
    let mut by_job: HashMap<Job, BTreeSet<String>> = HashMap::new();
    for loss in losses {
        let mut uid = loss.uid;
        if let Some(ino) = loss.ino.filter(|_| loss.is_data) {
            let cause = loss.error.to_string();
            if_present(
                fs.setxattr(&loss.marker(), ino, INCOMPLETE.as_bytes(), cause.as_bytes(), XattrWhen::Always).await,
            )?;
            uid = uid.or(if_present(fs.getattr(ino).await)?.map(|attr| attr.uid));
        }
        let path = paths.of(loss).await?;
        tracing::info!(path, uid, error = %loss.error, "lost work");
        for job in jobs.suspects(&path, uid) {
            by_job.entry(job).or_default().insert(path.clone());
        }
        // A user's quota is no matter for an administrator.
        all.extend((loss.error.errno() != forebay_types::Errno::Quota).then_some(path));
    }
    let mut named = String::new();
    for (job, paths) in by_job {
        if let Some(watched) = jobs.attached().get(&job).and_then(Weak::upgrade) {
            watched.loss.set(some_of(&paths));
        }
        named += &format!("job {}, ", job.0);
    }
    if all.is_empty() { Ok(()) } else { fs.record_loss(named + &some_of(&all)).await }
}

/// Removes the mark of a file that has been emptied. If that fails, the delivery says how to remove it.
pub(crate) async fn unmark(fs: &Filesystem, attr: &Attr) {
    if fs.is_incomplete(attr).await.unwrap_or(false) {
        let _ = fs.removexattr(&Cred::ROOT, attr.ino, INCOMPLETE.as_bytes()).await;
    }
}
