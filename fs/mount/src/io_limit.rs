//! Limits the bytes and the requests of each job on this node.
//!
//! A request first waits until its job is within its limits, and is charged when it is done. So only what was really
//! read or written counts. A process belongs to the job of its cgroup, or else to its user's oldest limited job. Its
//! environment does not count, because the user sets that.

use std::collections::HashMap;
use std::mem::DropGuard;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_control::node::IoLimit;
use forebay_fuse::Context;
use forebay_fuse::abi::Opcode;
use forebay_types::InodeId;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use crate::takeover::{Note, notes};

/// The limits of this process's mounts.
pub(crate) static LIMITS: LazyLock<Limits> = LazyLock::new(Limits::default);

/// A job that was idle may catch up on this much time.
const BURST: Duration = Duration::from_millis(100);
/// The longest wait of one request, so that a limit never causes a timeout. The debt stays.
const LONGEST_WAIT: Duration = Duration::from_secs(5);
/// How long a request waits to learn its cgroup. The process may hold a lock that the lookup needs.
const LOOKUP_TIME: Duration = Duration::from_millis(200);
/// How long a thread's cgroup is remembered, and for how many threads.
const REMEMBERED_FOR: Duration = Duration::from_secs(10);
const REMEMBERED_THREADS: usize = 65_536;

struct Job {
    limit: IoLimit,
    /// When the bytes, and the requests, so far are paid for.
    paid_at: Mutex<[Instant; 2]>,
    _note: Option<forebay_direct::Record>,
}

#[derive(Default)]
pub(crate) struct Limits {
    has_jobs: AtomicBool,
    is_lifted: AtomicBool,
    /// The oldest first.
    jobs: Mutex<Vec<Arc<Job>>>,
    /// The job in each thread's cgroup, and when that was read.
    threads: Mutex<HashMap<u32, (Option<u32>, Instant)>>,
    /// The inodes whose kernel caches are being invalidated.
    invalidating: watch::Sender<Vec<InodeId>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Limits {
    /// Ends the waits of all requests, so that they finish soon. They pass, still charged, until the guard is dropped.
    pub fn lift(&self) -> impl Drop {
        self.invalidating.send_modify(|_| self.is_lifted.store(true, Relaxed));
        DropGuard::new((), move |()| self.is_lifted.store(false, Relaxed))
    }

    /// The limits of all jobs, the oldest first.
    pub fn all(&self) -> Vec<IoLimit> {
        lock(&self.jobs).iter().map(|job| job.limit).collect()
    }

    fn change(&self, edit: impl FnOnce(&mut Vec<Arc<Job>>)) {
        let mut jobs = lock(&self.jobs);
        edit(&mut jobs);
        self.has_jobs.store(!jobs.is_empty(), Relaxed);
    }

    pub fn set(&self, limit: IoLimit) {
        let _note = notes::keep(|| Note::Limit(limit));
        self.change(|jobs| {
            jobs.retain(|job| job.limit.job != limit.job);
            jobs.push(Arc::new(Job { limit, paid_at: Mutex::new([Instant::now(); 2]), _note }));
        });
    }

    /// Ends the limits of a job, or of all components of a heterogeneous one.
    pub fn remove(&self, leader: u32) {
        self.change(|jobs| jobs.retain(|job| job.limit.leader != leader));
    }

    /// Whether a thread may belong to a limited job. Requests of the kernel itself have no thread.
    pub fn may_apply(&self, (pid, uid): (u32, u32)) -> bool {
        self.has_jobs.load(Relaxed) && pid != 0 && lock(&self.jobs).iter().any(|job| job.limit.uid == uid)
    }

    fn job_of(&self, (pid, uid): (u32, u32)) -> Option<Arc<Job>> {
        let in_cgroup = lock(&self.threads).get(&pid).and_then(|(job, _)| *job);
        // The daemon's own requests are root's too.
        let is_it = |job: &&Arc<Job>| in_cgroup.map_or(uid != 0 && job.limit.uid == uid, |id| job.limit.job == id);
        lock(&self.jobs).iter().find(is_it).cloned()
    }

    async fn look_up(&self, pid: u32) {
        if lock(&self.threads).get(&pid).is_some_and(|(_, at)| at.elapsed() < REMEMBERED_FOR) {
            return;
        }
        let lookup = tokio::task::spawn_blocking(move || crate::accounting::job_of_cgroup(pid));
        let job = timeout(LOOKUP_TIME, lookup).await.ok().and_then(Result::ok).flatten();
        let mut threads = lock(&self.threads);
        if threads.len() >= REMEMBERED_THREADS {
            threads.clear();
        }
        threads.insert(pid, (job, Instant::now()));
    }

    /// Waits until a thread's job is within its limits. The kernel holds locks of `ino` meanwhile, which an invalidation
    /// needs, so that ends the wait.
    pub async fn wait(&self, thread: (u32, u32), ino: InodeId) {
        self.look_up(thread.0).await;
        let Some(job) = self.job_of(thread) else { return };
        let (latest, mut invalidating) = (Instant::now() + LONGEST_WAIT, self.invalidating.subscribe());
        loop {
            let [bytes, operations] = *lock(&job.paid_at);
            let until = bytes.max(operations).min(latest);
            if until <= Instant::now() {
                return;
            }
            tokio::select! {
                () = sleep_until(until) => {}
                _ = invalidating.wait_for(|all| all.contains(&ino) || self.is_lifted.load(Relaxed)) => return,
            }
        }
    }

    /// [`Self::wait`] for a FUSE request. Nothing that flushes or releases waits.
    pub async fn admit(&self, at: &Context) {
        let thread = (at.caller().pid, at.caller().uid);
        if self.may_apply(thread) && !is_exempt(at.opcode()) {
            Box::pin(self.wait(thread, crate::fuse::convert::inode(at.node()))).await;
        }
    }

    /// Charges a finished request.
    pub fn charge(&self, thread: (u32, u32), bytes: u64) {
        let Some(job) = self.may_apply(thread).then(|| self.job_of(thread)).flatten() else { return };
        let (now, IoLimit { bytes_per_sec, operations_per_sec, .. }) = (Instant::now(), job.limit);
        for (paid_at, (amount, rate)) in
            lock(&job.paid_at).iter_mut().zip([(bytes, bytes_per_sec), (1, operations_per_sec)])
        {
            if let Some(rate) = rate.filter(|rate| *rate > 0) {
                let earliest = now.checked_sub(BURST).unwrap_or(now);
                *paid_at = (*paid_at).max(earliest) + Duration::from_secs_f64(amount as f64 / rate as f64);
            }
        }
    }

    /// Announces the invalidation of an inode, on which another client is waiting. Its requests pass until the guard is
    /// dropped.
    pub fn invalidating(&self, ino: InodeId) -> Option<impl Drop> {
        self.has_jobs.load(Relaxed).then(move || {
            self.invalidating.send_modify(|all| all.push(ino));
            DropGuard::new((), move |()| {
                self.invalidating.send_modify(|all| {
                    if let Some(at) = all.iter().position(|other| *other == ino) {
                        all.swap_remove(at);
                    }
                });
            })
        })
    }
}

fn is_exempt(opcode: Opcode) -> bool {
    use Opcode as O;
    matches!(opcode, O::Flush | O::Fsync | O::FsyncDir | O::SyncFs | O::Release | O::ReleaseDir | O::SetLk | O::SetLkW)
}

#[cfg(test)]
#[path = "io_limit_tests.rs"]
mod tests;
