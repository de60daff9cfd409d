//! Runs the shares that other hosts' tasks give to this host.
//!
//! Each request renews a share's lease. A share whose lease expires is stopped and forgotten, so no work continues for
//! long after its task's host has died. Requests can wait in the socket of a paused host, so an expired lease is never
//! renewed. For the same reason, a share of an import or export begins only at its first poll, which follows the
//! reply to its start.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

use forebay_tier::progress::Outcome;
use forebay_types::{TaskId, TierId};
use forebay_wire::tier::{ShareKind, ShareSpec, TierError, TierReply};
use futures::future::poll_fn;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::jobs;
use crate::lock;
use crate::stores::Stores;
use crate::task::{Task, Work};

/// How long a share runs, or its results are kept, after the last request.
pub(super) const LEASE: Duration = Duration::from_secs(5);
/// How long a request waits for the share to end.
const POLL: Duration = Duration::from_millis(250);
/// Most shares that run at once.
const RUNNING_MAX: u32 = 1024;

/// The results of a share that has not finished.
fn nothing() -> String {
    "[]".to_owned()
}

struct Share {
    task: Arc<Task>,
    tier: Option<TierId>,
    renewed: Mutex<Instant>,
    may_begin: watch::Sender<bool>,
    /// The encoded results, once the share has ended.
    results: watch::Sender<Option<String>>,
}

impl Share {
    fn new(tier: Option<TierId>, may_begin: bool) -> Arc<Self> {
        Arc::new(Self {
            task: Arc::new(Task::new(0)),
            tier,
            renewed: Mutex::new(Instant::now()),
            may_begin: watch::Sender::new(may_begin),
            results: watch::Sender::new(None),
        })
    }

    fn is_running(&self) -> bool {
        self.results.borrow().is_none()
    }

    fn renew(&self) {
        let mut renewed = lock(&self.renewed);
        if renewed.elapsed() < LEASE {
            *renewed = Instant::now();
            self.may_begin.send_replace(true);
        }
    }

    /// Does the share's work until the lease expires.
    async fn work(&self, work: &Work, spec: ShareSpec) -> Result<String, TierError> {
        // Cannot fail: `self` owns the sender.
        let _ = self.may_begin.subscribe().wait_for(|may| *may).await;
        let mut job = Box::pin(crate::contained(jobs::run(work, spec)));
        // The clock is read here, because after a pause the work may be woken before any timer.
        let has_lease = || lock(&self.renewed).elapsed() < LEASE;
        poll_fn(|context| if has_lease() { job.as_mut().poll(context) } else { Poll::Pending }).await
    }

    async fn expired(&self) {
        loop {
            let until = *lock(&self.renewed) + LEASE;
            if Instant::now() >= until {
                return;
            }
            tokio::time::sleep_until(until).await;
        }
    }

    async fn ended(&self) {
        // Cannot fail: `self` owns the sender.
        let _ = self.results.subscribe().wait_for(Option::is_some).await;
    }

    async fn run(&self, work: Work, spec: ShareSpec) {
        let (outcome, results) = tokio::select! {
            biased;
            () = self.task.cancelled() => (Outcome::Cancelled, nothing()),
            () = self.expired() => (Outcome::Cancelled, nothing()),
            ran = self.work(&work, spec) => match ran {
                Ok(results) => (Outcome::Finished, results),
                Err(error) => (Outcome::Failed(error), nothing()),
            },
        };
        // A share that exports a large file has shares of its own.
        super::stop_all(&work).await;
        self.end(outcome, results);
    }

    fn end(&self, outcome: Outcome, results: String) {
        // One step for `reply`, which must never see an ended task without its results.
        self.results.send_modify(|kept| {
            self.task.end(outcome);
            *kept = Some(results);
        });
    }

    fn reply(&self) -> TierReply {
        let results = self.results.borrow();
        TierReply::Share { progress: self.task.progress(), results: results.clone().unwrap_or_default() }
    }
}

/// A host's shares. Dropping it aborts them.
#[derive(Default)]
pub(crate) struct Shares {
    known: Arc<Mutex<HashMap<TaskId, Arc<Share>>>>,
    running: Mutex<JoinSet<()>>,
}

impl Shares {
    /// Starts a share, unless it is known already. Returns the reply if the request must not count as a poll.
    pub fn start(&self, stores: &Arc<Stores>, id: TaskId, spec: ShareSpec) -> Result<Option<TierReply>, TierError> {
        let (mut known, waits) = (lock(&self.known), matches!(spec.kind, ShareKind::Export | ShareKind::Import));
        if let Some(share) = known.get(&id) {
            return Ok(waits.then(|| share.reply()));
        }
        if known.values().filter(|share| share.is_running()).count() >= RUNNING_MAX as usize {
            return Err(TierError::TooManyTasks { limit: RUNNING_MAX });
        }
        let share = Share::new(spec.tier, !waits);
        let work = Work::new(share.task.clone(), stores.clone(), spec.fs);
        let reply = waits.then(|| share.reply());
        known.insert(id, share.clone());
        self.keep(id, share.clone(), async move { share.run(work, spec).await });
        Ok(reply)
    }

    /// Does a share's work in the background, and forgets the share when its lease has expired after that.
    fn keep(&self, id: TaskId, share: Arc<Share>, work: impl Future<Output = ()> + Send + 'static) {
        let (mut running, known) = (lock(&self.running), self.known.clone());
        while running.try_join_next().is_some() {}
        running.spawn(async move {
            work.await;
            share.expired().await;
            lock(&known).remove(&id);
        });
    }

    fn share(&self, id: TaskId) -> Result<Arc<Share>, TierError> {
        lock(&self.known).get(&id).cloned().ok_or(TierError::NoTask)
    }

    /// Renews a share's lease, and replies when it has ended or after [`POLL`].
    pub async fn poll(&self, id: TaskId) -> Result<TierReply, TierError> {
        let share = self.share(id)?;
        share.renew();
        // On a timeout, reply with the progress.
        let _ = tokio::time::timeout(POLL, share.ended()).await;
        Ok(share.reply())
    }

    /// Stops a share, and replies when it has stopped. The request may overtake the start, which then starts nothing.
    pub async fn stop(&self, id: TaskId) -> Result<TierReply, TierError> {
        let stopped = || {
            let share = Share::new(None, false);
            share.end(Outcome::Cancelled, nothing());
            self.keep(id, share.clone(), async {});
            share
        };
        let share = lock(&self.known).entry(id).or_insert_with(stopped).clone();
        share.task.cancel();
        share.ended().await;
        Ok(share.reply())
    }

    /// The number of running shares that a fence of this tier would refuse.
    pub fn using(&self, tier: TierId) -> u32 {
        lock(&self.known).values().filter(|share| share.tier == Some(tier) && share.is_running()).count() as u32
    }

    /// Aborts every share. Their tasks redo them elsewhere.
    pub async fn shutdown(&self) {
        let mut running = std::mem::take(&mut *lock(&self.running));
        running.shutdown().await;
        lock(&self.known).clear();
    }
}
