//! A mover task's progress and cancellation ([`Task`]), and its access to the filesystem and tiers, with retries
//! ([`Work`]).

use std::collections::HashMap;
use std::mem::DropGuard;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use forebay_client::{ClientError, Filesystem};
use forebay_object::Tier;
use forebay_tier::progress::{Account, Outcome};
use forebay_types::{Attr, Backoff, FsId, TaskId, TierId};
use forebay_wire::tier::{LeftOut, Progress, TaskState, TierError};
use tokio::sync::watch;

use super::lease::Lease;
use super::spread::RemoteShare;
use super::stores::Stores;
use super::{error, lock};

/// The longest pause bounds how long a recovered store stays idle.
const BACKOFF: Backoff = Backoff::from_millis(200, 15_000);

/// The progress and cancellation flag of a task, shared with the requests that poll it.
pub(crate) struct Task {
    account: Mutex<Account>,
    version: watch::Sender<u64>,
    stop: watch::Sender<bool>,
    left_out: Mutex<Vec<LeftOut>>,
    destination: Mutex<Option<String>>,
    pub lease: Option<Lease>,
}

impl Task {
    /// Creates a task. `after` is the last progress version of its previous run, or 0 if there was none.
    pub fn new(after: u64) -> Self {
        let account = Account::new(after);
        let version = watch::Sender::new(account.progress().version);
        let (left_out, destination) = Default::default();
        Self {
            account: Mutex::new(account),
            version,
            stop: watch::Sender::new(false),
            left_out,
            destination,
            lease: None,
        }
    }

    /// Like [`Self::new`], for a task that needs a [`Lease`]. Its versions start `random` higher.
    pub fn with_lease(after: u64, random: u32) -> Self {
        let task = Self::new(after + u64::from(random));
        Self { lease: Some(Lease::new(task.progress().version)), ..task }
    }

    /// The progress for a requester. A task that has lost its lease counts as unknown, so that it is started again.
    pub fn report(&self) -> Result<Progress, TierError> {
        Some(self.progress()).filter(|it| it.state != TaskState::Failed(TierError::NoTask)).ok_or(TierError::NoTask)
    }

    pub fn progress(&self) -> Progress {
        lock(&self.account).progress().clone()
    }

    /// Updates the progress and wakes the pollers.
    pub fn change(&self, change: impl FnOnce(&mut Account)) {
        let mut account = lock(&self.account);
        change(&mut account);
        let version = account.progress().version;
        drop(account);
        self.version.send_if_modified(|known| {
            let newer = version > *known;
            *known = version.max(*known);
            newer
        });
    }

    /// Waits until the progress version differs from `version`.
    pub async fn wait_for_change(&self, version: u64) {
        // Cannot fail: `self` owns the sender, so it outlives the wait.
        let _ = self.version.subscribe().wait_for(|now| *now != version).await;
    }

    /// The entries that the task has left out.
    pub fn left_out(&self) -> Vec<LeftOut> {
        lock(&self.left_out).clone()
    }

    pub fn set_left_out(&self, left_out: Vec<LeftOut>) {
        *lock(&self.left_out) = left_out;
    }

    /// The URL that an export has chosen.
    pub fn destination(&self) -> Option<String> {
        lock(&self.destination).clone()
    }

    pub fn set_destination(&self, url: String) {
        *lock(&self.destination) = Some(url);
    }

    /// Removes the first error of a file.
    pub fn take_first_error(&self) -> Option<TierError> {
        lock(&self.account).take_first_error()
    }

    /// Whether the first file that has failed found another writer's object in its way.
    pub fn has_conflict(&self) -> bool {
        matches!(lock(&self.account).first_error(), Some(TierError::Exists { .. }))
    }

    /// Whether any file has failed.
    pub fn has_failures(&self) -> bool {
        lock(&self.account).first_error().is_some()
    }

    /// Shows the task as retrying after `error`, until the guard is dropped.
    pub fn retrying(&self, error: TierError) -> impl Drop {
        self.change(|account| account.begin_retry(error));
        DropGuard::new((), move |()| self.change(Account::end_retry))
    }

    pub fn cancel(&self) {
        self.stop.send_replace(true);
    }

    pub async fn cancelled(&self) {
        let _ = self.stop.subscribe().wait_for(|stop| *stop).await;
    }

    pub fn end(&self, outcome: Outcome) -> Progress {
        self.change(|account| account.end(outcome));
        self.progress()
    }
}

/// The context of a running task: its progress, the shared resources and its filesystem.
pub(crate) struct Work {
    pub task: Arc<Task>,
    pub stores: Arc<Stores>,
    pub fs: FsId,
    /// The task's shares that hosts may be running.
    pub shares: Mutex<HashMap<TaskId, RemoteShare>>,
}

impl Work {
    pub fn new(task: Arc<Task>, stores: Arc<Stores>, fs: FsId) -> Self {
        Self { task, stores, fs, shares: Mutex::default() }
    }

    /// Returns the session on the task's filesystem.
    pub async fn filesystem(&self) -> Result<Filesystem, TierError> {
        self.stores.filesystem(self.fs).await
    }

    /// Returns an open tier.
    pub async fn tier(&self, id: TierId) -> Result<Tier, TierError> {
        self.stores.tier(id).await
    }

    /// Runs one filesystem operation. Errors name `path`.
    pub async fn on_fs<T, R>(&self, path: &str, operation: impl FnOnce(Filesystem) -> R) -> Result<T, TierError>
    where
        R: Future<Output = Result<T, ClientError>>,
    {
        let fs = self.filesystem().await?;
        let result = operation(fs.clone()).await;
        match result {
            Ok(done) => Ok(done),
            Err(error) => Err(self.explain(&fs, path, error).await),
        }
    }

    /// Converts a filesystem error about `path` to a task error, and drops the session if it has ended.
    pub async fn explain(&self, fs: &Filesystem, path: &str, error: ClientError) -> TierError {
        if matches!(error, ClientError::SessionEnded) {
            self.stores.forget(self.fs, fs.session()).await;
        }
        error::filesystem(path, error)
    }

    /// Retries transient errors with backoff until `attempt` succeeds or fails permanently. Meanwhile the task's
    /// progress shows the error.
    pub async fn retry<T, R>(&self, mut attempt: impl FnMut() -> R) -> Result<T, TierError>
    where
        R: Future<Output = Result<T, TierError>>,
    {
        let mut backoff = BACKOFF;
        let mut _retrying = None;
        loop {
            let error = match attempt().await {
                Err(error) if error.is_transient() => error,
                done => return done,
            };
            tracing::debug!(%error, "will retry");
            _retrying = Some(self.task.retrying(error));
            tokio::time::sleep(backoff.failed()).await;
        }
    }

    /// Runs a filesystem operation under [`Self::retry`].
    pub async fn retry_on_fs<T, R>(&self, path: &str, operation: impl Fn(Filesystem) -> R) -> Result<T, TierError>
    where
        R: Future<Output = Result<T, ClientError>>,
    {
        self.retry(|| self.on_fs(path, &operation)).await
    }

    /// Adds a file to the task's totals, and returns the handle that tracks its progress.
    pub fn found(&self, bytes: u64) -> FileProgress<'_> {
        self.task.change(|account| account.found(bytes));
        FileProgress { task: &self.task, bytes, done: AtomicU64::new(0), kept: AtomicU64::new(0) }
    }

    /// Like [`Self::found`] for a piece of a file that is counted elsewhere. The handle must not be finished.
    pub fn found_piece(&self, bytes: u64) -> FileProgress<'_> {
        self.task.change(|account| account.found_piece(bytes));
        FileProgress { task: &self.task, bytes, done: AtomicU64::new(0), kept: AtomicU64::new(0) }
    }

    /// Like [`Self::found`], and also counts the bytes that compression saved on the file.
    pub fn found_stored(&self, attr: &Attr) -> FileProgress<'_> {
        self.task.change(|account| account.saved(attr.saved_bytes));
        self.found(attr.size)
    }

    /// Records that a file has failed.
    pub fn failed(&self, error: TierError) {
        tracing::debug!(%error, "a file failed");
        self.task.change(|account| account.file_failed(error));
    }
}

/// One file's contribution to its task's progress.
pub(crate) struct FileProgress<'a> {
    task: &'a Task,
    bytes: u64,
    done: AtomicU64,
    /// The task shows at least this many bytes as done.
    kept: AtomicU64,
}

impl FileProgress<'_> {
    /// Sets the number of the file's bytes that are done.
    pub fn set(&self, done: u64) {
        let now = done.min(self.bytes);
        self.task.change(|account| self.show(account, self.done.swap(now, Ordering::Relaxed), now));
    }

    /// Keeps the bytes that are done now in the task's progress, even if the file starts over.
    pub fn keep(&self) {
        self.kept.fetch_max(self.done.load(Ordering::Relaxed), Ordering::Relaxed);
    }

    fn show(&self, account: &mut Account, before: u64, now: u64) {
        let kept = self.kept.load(Ordering::Relaxed);
        account.file_at(before.max(kept), now.max(kept));
    }

    /// Adds `bytes` to the bytes that are done. This task transferred `moved` of them itself.
    pub fn add(&self, bytes: u64, moved: u64) {
        self.task.change(|account| {
            account.moved(moved);
            let before = self.done.load(Ordering::Relaxed);
            let now = (before + bytes).min(self.bytes);
            self.done.store(now, Ordering::Relaxed);
            self.show(account, before, now);
        });
    }

    /// Marks the file as done.
    pub fn finish(&self) {
        self.set(self.bytes);
        self.task.change(Account::file_done);
    }
}
