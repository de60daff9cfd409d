//! Counts I/O by Slurm job and user.
//!
//! A request only adds to the counts of its calling thread. The thread's job is found in the background ([`jobs`]), and
//! its counts then move to the job's account ([`accounts`]), which [`Accounting::report`] sends to the hosts. In a storm of
//! short processes, most take the job of their process group instead ([`groups`]).

mod accounts;
mod groups;
mod jobs;

use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use forebay_client::{Author, Filesystem};
use forebay_wire::activity::{Call, IoCounts, REPORT_INTERVAL_MS, Waits};
use forebay_wire::stats::{LATENCY_BOUNDS_US, Latencies, Operation};
use rustc_hash::FxHashMap;

use self::accounts::Accounts;
pub use self::accounts::JobCounts;
use self::groups::{GroupKey, Groups};
pub(crate) use self::jobs::{job_of_cgroup, job_of_process, parent_of, process_of};

/// Parts of the table of threads, each with its own lock.
const SHARDS: usize = 64;
/// Most threads in one part. The requests of further ones count for their user, without a job.
const THREADS_PER_SHARD: usize = 1024;
/// Most lookups that can be queued.
const QUEUED_LOOKUPS: usize = 4096;
/// An idle thread is forgotten after this long, because its id may be used again.
const IDLE_TIME: Duration = Duration::from_secs(10);
/// How long counts wait for a lookup. After that they count without a job.
const LOOKUP_TIME: Duration = Duration::from_secs(5);

/// A thread id and a user id.
type ThreadKey = (u32, u32);

/// The way by which a request reached the daemon.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum DataPath {
    Fuse,
    DatasetMount,
    Channel,
}

/// What a request did. Sizes are in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Work {
    Read(u64),
    Write(u64),
    /// Any other request, with its kind if a report names that.
    Metadata(Option<Call>),
}

#[derive(Debug)]
struct Thread {
    /// What has not moved to an account yet.
    counts: IoCounts,
    waits: Waits,
    /// The same for the bytes that deduplication has saved.
    deduplicated_bytes: u64,
    job: Option<u32>,
    /// Whether the first lookup has ended.
    is_known: bool,
    /// Whether `job` is only that of its process group.
    is_guess: bool,
    /// When the thread was first seen, or its counts last moved.
    since: Instant,
}

/// A part of the table of threads.
#[derive(Debug, Default)]
struct Shard {
    threads: FxHashMap<ThreadKey, Thread>,
    /// The latencies of all its requests, by [`Operation`]. Counting them here takes no second lock.
    latencies: [Latencies; 3],
}

impl Shard {
    fn record_latency(&mut self, work: Work, time_us: u64) {
        let operation = match work {
            Work::Read(_) => Operation::Read,
            Work::Write(_) => Operation::Write,
            Work::Metadata(_) => Operation::Metadata,
        };
        let latencies = &mut self.latencies[operation as usize];
        latencies.buckets[LATENCY_BOUNDS_US.iter().take_while(|bound| time_us > **bound).count()] += 1;
        latencies.sum_us += time_us;
    }
}

/// A thread whose job is to be found. A new one comes with its parent process and its process group.
type Lookup = (ThreadKey, Option<u32>, Option<GroupKey>);

/// The per-job counts of a mount and its dataset mount.
#[derive(Debug)]
pub struct Accounting {
    shards: [Mutex<Shard>; SHARDS],
    accounts: Mutex<Accounts>,
    groups: Mutex<Groups>,
    lookups: SyncSender<Lookup>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Accounting {
    /// Starts the thread that looks up jobs. It ends when the result is dropped.
    pub(crate) fn start() -> std::io::Result<Arc<Self>> {
        let (lookups, queue) = sync_channel(QUEUED_LOOKUPS);
        let shards = std::array::from_fn(|_| Mutex::default());
        let accounting = Arc::new(Self { shards, accounts: Mutex::default(), groups: Mutex::default(), lookups });
        let weak = Arc::downgrade(&accounting);
        std::thread::Builder::new().name("job-lookup".into()).spawn(move || look_up(&weak, queue))?;
        Ok(accounting)
    }

    fn shard(&self, pid: u32) -> MutexGuard<'_, Shard> {
        lock(&self.shards[pid as usize % SHARDS])
    }

    /// Counts a request of a thread.
    pub(crate) fn count(&self, key: ThreadKey, path: DataPath, work: Work, time: Duration) {
        let (mut shard, time_us) = (self.shard(key.0), time.as_micros() as u64);
        shard.record_latency(work, time_us);
        let is_full = shard.threads.len() >= THREADS_PER_SHARD;
        if let Some(thread) = shard.threads.get_mut(&key) {
            return record((&mut thread.counts, &mut thread.waits), path, work, time_us);
        }
        let (mut counts, mut waits) = (IoCounts::default(), Waits::default());
        record((&mut counts, &mut waits), path, work, time_us);
        if is_full {
            drop(shard);
            lock(&self.accounts).add(None, key.1, &counts, Instant::now());
            return;
        }
        let (now, group) = (Instant::now(), jobs::group_of(key.0).map(|group| (group, key.1)));
        let guess = group.and_then(|group| lock(&self.groups).guess(group, now));
        let (is_guess, is_known) = (guess.is_some(), guess.is_some() || key.0 == 0);
        shard.threads.insert(
            key,
            Thread { counts, waits, deduplicated_bytes: 0, job: guess.flatten(), is_known, is_guess, since: now },
        );
        drop(shard);
        if !is_known {
            // A short command may exit before its lookup, and then its parent is asked.
            self.queue((key, jobs::parent_of(key.0), group));
        }
    }

    /// Counts bytes that a thread wrote and deduplication found. A thread that has been forgotten has no known job.
    fn count_deduplicated(&self, author: Author, bytes: u64) {
        let key = (author.thread, author.uid);
        self.shard(key.0).threads.entry(key).and_modify(|thread| thread.deduplicated_bytes += bytes);
    }

    fn queue(&self, lookup: Lookup) {
        // If the queue is full, `collect` tries again.
        let _ = self.lookups.try_send(lookup);
    }

    /// Moves the threads' counts to their accounts, and forgets idle threads.
    fn collect(&self, now: Instant) -> MutexGuard<'_, Accounts> {
        let mut accounts = lock(&self.accounts);
        for shard in &self.shards {
            lock(shard).threads.retain(|key, thread| {
                let waited = now.saturating_duration_since(thread.since);
                if thread.counts.operations() == 0 && thread.deduplicated_bytes == 0 {
                    return waited < IDLE_TIME;
                }
                let is_alive = || jobs::group_of(key.0).is_some();
                if std::mem::take(&mut thread.is_guess) && is_alive() {
                    (thread.is_known, thread.since) = (false, now);
                    self.queue((*key, None, None));
                } else if thread.is_known || waited >= LOOKUP_TIME {
                    let account = accounts.add(thread.job, key.1, &std::mem::take(&mut thread.counts), now);
                    account.deduplicated_bytes += std::mem::take(&mut thread.deduplicated_bytes);
                    account.waits.add(&std::mem::take(&mut thread.waits));
                    thread.since = now;
                    // Slurm opens a task's output files before the task has its environment.
                    if thread.job.is_none() && is_alive() {
                        self.queue((*key, None, None));
                    }
                }
                true
            });
        }
        accounts
    }

    /// The counts of the jobs and users that were active in the last 10 minutes.
    pub fn snapshot(&self) -> Vec<JobCounts> {
        self.collect(Instant::now()).list()
    }

    /// Everything counted since the mount began.
    pub fn total(&self) -> IoCounts {
        self.collect(Instant::now()).total
    }

    /// The latencies of all requests since the mount began, in the order of [`Operation::ALL`].
    pub(crate) fn latencies(&self) -> [Latencies; 3] {
        let mut sums = [Latencies::default(); 3];
        for shard in &self.shards {
            let parts = lock(shard).latencies;
            for (sum, part) in sums.iter_mut().zip(parts) {
                sum.sum_us += part.sum_us;
                sum.buckets.iter_mut().zip(part.buckets).for_each(|(bucket, more)| *bucket += more);
            }
        }
        sums
    }

    /// Sends the accounts that have changed to the hosts. What no host takes is sent again with the next report.
    pub(crate) async fn report(&self, fs: &Filesystem, node: &str) {
        fs.take_deduplicated().into_iter().for_each(|(author, bytes)| self.count_deduplicated(author, bytes));
        let now = Instant::now();
        let (rows, deduplicated, waits) = {
            let mut accounts = self.collect(now);
            (accounts.changes(now, node, fs.name()), accounts.deduplicated(), accounts.waits())
        };
        let sent: Vec<_> = rows.iter().map(|row| ((row.job, row.uid), row.total.operations())).collect();
        if fs.cluster().report_activity(rows, deduplicated.clone(), waits).await {
            let mut accounts = lock(&self.accounts);
            accounts.delivered(&sent);
            accounts.delivered_deduplicated(&deduplicated);
        }
    }

    /// Reports at every interval, until the future is dropped.
    pub(crate) async fn keep_reporting(self: Arc<Self>, fs: Filesystem, node: String) {
        loop {
            tokio::time::sleep(Duration::from_millis(REPORT_INTERVAL_MS)).await;
            self.report(&fs, &node).await;
        }
    }
}

fn record((counts, waits): (&mut IoCounts, &mut Waits), path: DataPath, work: Work, time_us: u64) {
    let (side, bytes) = match work {
        Work::Read(bytes) => (&mut counts.read, bytes),
        Work::Write(bytes) => (&mut counts.write, bytes),
        Work::Metadata(call) => {
            if let Some(call) = call {
                waits.record(call, time_us);
            }
            counts.metadata_operations += 1;
            counts.metadata_time_us += time_us;
            return;
        }
    };
    side.record(bytes, time_us);
    match path {
        DataPath::Fuse => counts.fuse_bytes += bytes,
        DataPath::DatasetMount => counts.dataset_mount_bytes += bytes,
        DataPath::Channel => counts.channel_bytes += bytes,
    }
}

/// Serves the queue of lookups. No lock is held during one, because it may wait for a request on this mount.
fn look_up(accounting: &Weak<Accounting>, queue: Receiver<Lookup>) {
    for (key, parent, group) in queue {
        let job = jobs::job_of(key.0, parent);
        let Some(accounting) = accounting.upgrade() else { return };
        if let Some(group) = group {
            lock(&accounting.groups).learn(group, job);
        }
        let mut shard = accounting.shard(key.0);
        if let Some(thread) = shard.threads.get_mut(&key) {
            (thread.job, thread.is_known) = (job.or(thread.job), true);
        }
    }
}

#[cfg(test)]
#[path = "mod_tests.rs"]
mod tests;
