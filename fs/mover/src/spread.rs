//! Spreads the files of a large import, recall or export over all hosts.
//!
//! The task's host lists the files and packs them into shares ([`forebay_tier::share`]). It starts each share on the
//! least busy host and polls it, which adds the share's progress to the task's. A share that its host does not complete
//! is redone on another, which is safe because moving a file is idempotent. A task that fits one share runs in place.
//!
//! [`jobs`] connects the kinds of task, [`remote`] calls another host, and [`host`] serves those calls.

mod host;
mod jobs;
mod remote;

use std::sync::Mutex;
use std::time::{Duration, Instant};

use forebay_client::Cluster;
use forebay_tier::progress::ShareCounts;
use forebay_tier::share::{HostLoads, SharePacker};
use forebay_types::{HostId, TaskId, TierId};
use forebay_wire::map::{ClusterMap, HostState};
use forebay_wire::tier::{Progress, ShareKind, ShareSpec, TaskState, TierError};
use futures::future::{BoxFuture, FutureExt};
use futures::stream::{self, StreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

pub(crate) use self::host::Shares;
pub(crate) use self::remote::RemoteShare;
use super::task::Work;
use super::{error, lock};

/// Files that the listing may be ahead of the shares.
const AHEAD: usize = 1024;
/// A share that retries for this long without progress moves, in case only its host cannot reach the store.
const STUCK: Duration = Duration::from_secs(15);
/// Moves of a stuck share. Each move repeats the share's work, so they must end if the store itself is at fault.
const STUCK_MOVES: u32 = 2;

/// The settings of a task whose files can be moved on any host.
pub(crate) trait Job: Serialize + DeserializeOwned + Send + Sync {
    /// One file, or a piece of one.
    type Item: Serialize + DeserializeOwned + Send + Sync;
    /// What the task's host needs to know about a completed item.
    type Done: Serialize + DeserializeOwned + Send;

    const KIND: ShareKind;
    /// Shares in flight for each host. More than one hides the pause between shares.
    const SHARES_PER_HOST: usize = 4;
    /// Shares in flight in all.
    const SHARES_MAX: usize = 512;

    /// The tier whose fence refuses the shares.
    fn tier(&self) -> Option<TierId>;

    /// The item's group, and the bytes that it moves. A share has items of one group.
    fn measure(item: &Self::Item) -> (u16, u64);

    /// Whether the shares that have not started yet are useless.
    fn is_given_up(&self) -> bool {
        false
    }

    /// Moves the items on this host. An item's failure is recorded in `work`.
    fn run<'a>(&'a self, work: &'a Work, items: Vec<Self::Item>) -> BoxFuture<'a, Vec<Self::Done>>;
}

/// Takes the files of a task as they are found.
pub(crate) struct Queue<T>(mpsc::Sender<T>);

impl<T> Clone for Queue<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> Queue<T> {
    /// Adds a file. Waits while the hosts are busy.
    pub async fn push(&self, item: T) {
        // The receiver lives until every queue is dropped.
        let _ = self.0.send(item).await;
    }
}

/// Runs `job` on everything that `produce` queues, and passes the results to `collect`. Returns the result of `produce`
/// when every item has ended. The failures of items are recorded in the task.
pub(crate) async fn run<J: Job, F>(
    work: &Work,
    job: J,
    collect: &(dyn Fn(J::Done) + Sync),
    produce: impl FnOnce(Queue<J::Item>) -> F,
) -> Result<(), TierError>
where
    F: Future<Output = Result<(), TierError>>,
{
    let (sender, receiver) = mpsc::channel(AHEAD);
    let producing = produce(Queue(sender));
    let packing = Packing { receiver, packer: SharePacker::default() };
    let (produced, dispatched) = futures::join!(producing, dispatch(work, &job, collect, packing).boxed());
    produced.and(dispatched)
}

/// Stops the shares that a task has left on the hosts, and waits until none of them can still be running.
pub(crate) async fn stop_all(work: &Work) {
    let shares = std::mem::take(&mut *lock(&work.shares));
    let stopping: Vec<_> = shares.into_values().map(|share| async move { share.stop().await }.boxed()).collect();
    futures::future::join_all(stopping).await;
}

/// The queued files, and the shares that are not full yet.
struct Packing<J: Job> {
    receiver: mpsc::Receiver<J::Item>,
    packer: SharePacker<J::Item>,
}

impl<J: Job> Packing<J> {
    /// Returns the next full share, or `None` when all files have been queued.
    async fn next_full(&mut self) -> Option<Vec<J::Item>> {
        loop {
            let item = self.receiver.recv().await?;
            let ((group, bytes), encoded) = (J::measure(&item), encode(&item).len());
            if let Some(full) = self.packer.push(group, bytes, encoded, item) {
                return Some(full);
            }
        }
    }
}

fn encode(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("the types of a job are plain data")
}

fn decode<T: DeserializeOwned>(text: &str) -> Result<T, TierError> {
    serde_json::from_str(text).map_err(|error| TierError::Invalid { reason: format!("unreadable share: {error}") })
}

fn hosts_up(map: &ClusterMap) -> Vec<HostId> {
    map.hosts.iter().filter(|host| host.state == HostState::Up).map(|host| host.id).collect()
}

pub(crate) fn new_id() -> Result<TaskId, TierError> {
    Cluster::new_task_id().map_err(|error| error::filesystem("", error))
}

async fn dispatch<J: Job>(
    work: &Work,
    job: &J,
    collect: &(dyn Fn(J::Done) + Sync),
    mut packing: Packing<J>,
) -> Result<(), TierError> {
    let first = packing.next_full().await;
    if packing.packer.is_small() {
        let items = std::iter::from_fn(|| packing.packer.take()).flatten().collect();
        job.run(work, items).await.into_iter().for_each(collect);
        return Ok(());
    }
    let map = work.retry(|| work.stores.map()).await?;
    let hosts = hosts_up(&map).len().max(1);
    let [a, b, c, d, ..] = new_id()?.0;
    let loads = Mutex::new(HostLoads::new(u32::from_le_bytes([a, b, c, d])));
    let spread = &Spread { work, loads, started: Instant::now(), hosts };
    let (kind, tier) = (J::KIND, job.tier());
    let describe = move |items: Vec<J::Item>| ShareSpec { fs: work.fs, kind, tier, work: encode(&(job, items)) };
    let first = first.map(describe);
    let rest = stream::unfold(packing, move |mut packing| async move {
        let items = packing.next_full().await.or_else(|| packing.packer.take())?;
        Some((describe(items), packing))
    });
    // The other hosts are assumed to be as large as this one.
    let for_memory = if matches!(kind, ShareKind::Recall) { work.stores.limits.recall_shares() } else { 0 };
    let limit = (hosts * J::SHARES_PER_HOST.max(for_memory)).min(J::SHARES_MAX);
    let complete = move |spec: ShareSpec| {
        let completing = async move {
            if job.is_given_up() {
                return;
            }
            match spread.complete(&spec).await.and_then(|results| decode::<Vec<J::Done>>(&results)) {
                Ok(results) => results.into_iter().for_each(collect),
                Err(error) => work.failed(error),
            }
        };
        completing.boxed()
    };
    stream::iter(first).chain(rest.boxed()).for_each_concurrent(limit, complete).boxed().await;
    Ok(())
}

/// The state of a task that is spread over the hosts.
struct Spread<'a> {
    work: &'a Work,
    loads: Mutex<HostLoads>,
    started: Instant,
    /// Hosts that could take shares at the start.
    hosts: usize,
}

/// What outlasts the attempts to run one share.
#[derive(Default)]
struct History {
    counted: ShareCounts,
    stuck_moves: u32,
}

impl Spread<'_> {
    fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    /// Runs a share to its end, on as many hosts as that takes. Returns its encoded results.
    async fn complete(&self, spec: &ShareSpec) -> Result<String, TierError> {
        let history = Mutex::new(History::default());
        self.work.retry(|| self.attempt(spec, &history)).await
    }

    async fn attempt(&self, spec: &ShareSpec, history: &Mutex<History>) -> Result<String, TierError> {
        let (map, id) = (self.work.stores.map().await?, new_id()?);
        let hosts = hosts_up(&map);
        let chosen = lock(&self.loads).assign(self.now_ms(), hosts.into_iter());
        let Some(host) = map.hosts.iter().find(|host| Some(host.id) == chosen) else {
            return Err(TierError::Unavailable { url: "the cluster".into(), reason: "no host is up".into() });
        };
        let share = RemoteShare::new(id, self.work.stores.cluster().peer(&host.address), &host.name);
        lock(&self.work.shares).insert(id, share.clone());
        lock(history).counted.begin_attempt();
        let result = self.follow(&share, spec, history).await;
        lock(&self.loads).release(self.now_ms(), host.id, result.is_err());
        if let Err(error) = &result {
            tracing::debug!(host = host.name, %error, "a share has to be redone");
            share.stop().await;
        }
        lock(&self.work.shares).remove(&id);
        result
    }

    /// Starts a share and copies its progress to the task until it ends.
    async fn follow(
        &self,
        share: &RemoteShare,
        spec: &ShareSpec,
        history: &Mutex<History>,
    ) -> Result<String, TierError> {
        let done = |progress: &Progress| (progress.done_files, progress.done_bytes, progress.moved_bytes);
        let (mut before, mut advanced) = ((0, 0, 0), Instant::now());
        let mut _retrying = None;
        let (mut progress, mut results) = share.start(spec).await?;
        loop {
            self.work.task.change(|account| account.share_at(&mut lock(history).counted, &progress));
            if done(&progress) != before {
                (before, advanced) = (done(&progress), Instant::now());
            }
            match progress.state {
                TaskState::Done => return Ok(results),
                TaskState::Failed(error) => {
                    self.work.failed(error);
                    return Ok(results);
                }
                TaskState::Cancelled => return Err(share.lost("it stopped its share of the task")),
                TaskState::Running => _retrying = None,
                TaskState::Retrying(error) => {
                    if advanced.elapsed() >= STUCK && self.hosts > 1 && lock(history).stuck_moves < STUCK_MOVES {
                        lock(history).stuck_moves += 1;
                        return Err(error);
                    }
                    _retrying = Some(self.work.task.retrying(error));
                }
            }
            (progress, results) = share.poll().await?;
        }
    }
}
