//! Runs tier tasks on movers: starts a task on a host that is up, polls it, and restarts it elsewhere if that host
//! dies.

use std::time::{Duration, Instant};

use forebay_net::call_tier;
use forebay_types::{TaskId, Uuid};
use forebay_wire::map::{ClusterMap, HostState};
use forebay_wire::tier::{Progress, TaskSpec, TaskState, TierError, TierReply, TierRequest};

use crate::cluster::{CALL_TIMEOUT, RetryBudget};
use crate::{ClientError, Cluster};

/// How long one poll waits for progress, in milliseconds.
const POLL_MS: u32 = 1000;
/// How long the listing of a source may stall.
const LISTING_STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// A reader's recall moves to another host if its own has not reached the tier for this long. The time doubles with
/// each move, because the tier itself may be slow.
const MOVE_AFTER: Duration = Duration::from_secs(5);
/// Ids that are drawn to find one whose host is not avoided.
const DRAWS: usize = 64;

/// A task as its mover sees it.
#[derive(Clone, Debug)]
pub struct TaskRun {
    pub task: TaskId,
    /// The task's progress.
    pub progress: Progress,
}

/// A random, unique task id.
pub(crate) fn random_id() -> Result<TaskId, ClientError> {
    let mut id = [0; 16];
    getrandom::fill(&mut id).map_err(|error| ClientError::NoRandom { reason: error.to_string() })?;
    Ok(Uuid(id))
}

impl Cluster {
    /// Returns a random, unique task id.
    pub fn new_task_id() -> Result<TaskId, ClientError> {
        random_id()
    }

    /// Sends a request to the mover responsible for `task`: the first host that is up and replies, in an order derived
    /// from the task id.
    pub async fn ask_mover(&self, task: TaskId, request: &TierRequest) -> Result<TierReply, ClientError> {
        let mut attempts = RetryBudget::new(self.options().timeout);
        loop {
            let map = self.map().await?;
            let mut reason = ClientError::UnexpectedReply { what: "a map without hosts" };
            for address in order(&map, task) {
                match call_tier(&self.peer(&address), request, CALL_TIMEOUT).await {
                    Ok(TierReply::Error(error @ TierError::TooManyTasks { .. })) => reason = error.into(),
                    Ok(reply) => {
                        self.count_answer();
                        return Ok(reply);
                    }
                    Err(error) if error.is_transient() => reason = error.into(),
                    Err(error) => return Err(error.into()),
                }
            }
            attempts.pause(&reason).await.map_err(|_| reason)?;
            attempts.refresh(self).await;
        }
    }

    /// Starts a task, or joins it if it is running, and returns its progress.
    pub async fn start_task(&self, task: TaskId, spec: TaskSpec) -> Result<Progress, ClientError> {
        progress(self.ask_mover(task, &TierRequest::Start { task, spec: Box::new(spec) }).await?)
    }

    /// Returns a task's progress once `version` has changed, or after about a second. [`TierError::NoTask`] means that
    /// the mover has died and the task must be started again.
    pub async fn poll_task(&self, task: TaskId, version: u64) -> Result<Progress, ClientError> {
        progress(self.ask_mover(task, &TierRequest::Poll { task, wait_ms: POLL_MS, version }).await?)
    }

    /// Has a mover examine a source or destination ([`TierRequest::Probe`]). Waits however long the listing takes, but
    /// fails if it stalls.
    pub async fn probe(&self, request: &TierRequest) -> Result<TierReply, ClientError> {
        // Use one id for all polls, because only the host that runs the listing knows its progress.
        let host = random_id()?;
        let (mut found, mut since) = (0, Instant::now());
        loop {
            match self.ask_mover(host, request).await? {
                TierReply::Progress(listing) if listing.files != found || since.elapsed() < LISTING_STALL_TIMEOUT => {
                    if listing.files != found {
                        (found, since) = (listing.files, Instant::now());
                    }
                }
                TierReply::Progress(_) => {
                    let timeout_ms = LISTING_STALL_TIMEOUT.as_millis() as u64;
                    let reason = format!("the listing stalled after {found} objects");
                    return Err(ClientError::TimedOut { timeout_ms, reason });
                }
                TierReply::Error(error) => return Err(error.into()),
                probed @ (TierReply::Probed { .. } | TierReply::Surveyed { .. } | TierReply::Generations(_)) => {
                    return Ok(probed);
                }
                _ => return Err(ClientError::UnexpectedReply { what: "a probe" }),
            }
        }
    }

    /// Returns a new task id, and the address of its host. That is not an avoided one, unless nearly all are.
    async fn choose_mover(&self) -> Result<(TaskId, String), ClientError> {
        let map = self.map().await?;
        let draw = || random_id().map(|task| (task, order(&map, task).into_iter().next().unwrap_or_default()));
        let is_good = |drawn: &Result<(TaskId, String), _>| !drawn.as_ref().is_ok_and(|it| self.avoids_mover(&it.1));
        std::iter::repeat_with(draw).take(DRAWS).find(is_good).unwrap_or_else(draw)
    }

    /// [`Self::run_task`] that leaves the task running, and returns its error, once it cannot reach the tier or
    /// `gives_up` holds.
    async fn run_until_stuck(
        &self,
        task: TaskId,
        spec: TaskSpec,
        patience: Duration,
        gives_up: impl Fn(&TierError) -> bool,
    ) -> Result<Option<TierError>, ClientError> {
        let ((report, mut stuck), mut advanced) = (tokio::sync::mpsc::unbounded_channel(), (0, Instant::now()));
        let watch = |progress: &Progress| {
            if progress.moved_bytes != advanced.0 {
                advanced = (progress.moved_bytes, Instant::now());
            }
            if let TaskState::Retrying(error) = &progress.state
                && (gives_up(error)
                    || matches!(error, TierError::Unavailable { .. }) && advanced.1.elapsed() >= patience)
            {
                // The receiver outlives this closure.
                let _ = report.send(error.clone());
            }
        };
        tokio::select! {
            ended = self.run_task(task, spec, watch) => ended.map(|_| None),
            Some(error) = stuck.recv() => Ok(Some(error)),
        }
    }

    /// Stops a task.
    pub async fn cancel_task(&self, task: TaskId) -> Result<Progress, ClientError> {
        progress(self.ask_mover(task, &TierRequest::Cancel { task }).await?)
    }

    /// Runs a task to its end, starting it again on another host if its mover dies. Dropping the future leaves it
    /// running.
    pub async fn run_task(
        &self,
        task: TaskId,
        spec: TaskSpec,
        mut watch: impl FnMut(&Progress),
    ) -> Result<Progress, ClientError> {
        let mut now = self.start_task(task, spec.clone()).await?;
        loop {
            watch(&now);
            match &now.state {
                TaskState::Done => return Ok(now),
                TaskState::Failed(error) => return Err(error.clone().into()),
                TaskState::Cancelled => return Err(ClientError::Posix(forebay_types::Errno::Interrupted)),
                TaskState::Running | TaskState::Retrying(_) => {}
            }
            now = match self.poll_task(task, now.version).await {
                Ok(progress) => progress,
                Err(ClientError::Tier(TierError::NoTask)) => self.start_task(task, spec.clone()).await?,
                Err(error) => return Err(error),
            };
        }
    }

    /// Runs a recall that a reader waits for, for at most ten times the operation timeout. It moves to another host if
    /// its own cannot reach the tier. It stops, and returns the error, at one for which `gives_up` holds.
    pub(crate) async fn run_recall(
        &self,
        spec: TaskSpec,
        gives_up: impl Fn(&TierError) -> bool,
    ) -> Result<(), ClientError> {
        let budget = RetryBudget::new(self.options().timeout.max(Duration::from_secs(1)) * 10);
        let recall = async {
            let mut patience = MOVE_AFTER;
            loop {
                let (task, host) = self.choose_mover().await?;
                let Some(error) = self.run_until_stuck(task, spec.clone(), patience, &gives_up).await? else {
                    return Ok(());
                };
                // A task that goes on only makes later reads faster.
                let _ = self.cancel_task(task).await;
                if gives_up(&error) {
                    return Err(error.into());
                }
                self.avoid_mover(host);
                patience *= 2;
            }
        };
        budget.within("the cold tier has not returned the data", recall).await
    }
}

fn progress(reply: TierReply) -> Result<Progress, ClientError> {
    match reply {
        TierReply::Progress(progress) => Ok(progress),
        TierReply::Error(error) => Err(error.into()),
        _ => Err(ClientError::UnexpectedReply { what: "a task" }),
    }
}

/// The hosts that are up, in a task's order of preference (highest random weight).
fn order(map: &ClusterMap, task: TaskId) -> Vec<String> {
    let weight = |host: u32| {
        let seed =
            task.0.iter().fold(0xcbf2_9ce4_8422_2325u64, |h, b| (h ^ u64::from(*b)).wrapping_mul(0x100_0000_01b3));
        let mixed = (seed ^ u64::from(host)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        mixed ^ (mixed >> 29)
    };
    let mut hosts: Vec<_> = map.hosts.iter().filter(|host| host.state == HostState::Up).collect();
    hosts.sort_by_key(|host| std::cmp::Reverse(weight(host.id.0)));
    hosts.into_iter().map(|host| host.address.clone()).collect()
}
