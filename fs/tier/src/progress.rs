//! Tracks a task's progress counters and state.
//!
//! Every change raises the version, which keeps growing across restarts of the task, so a caller that waits for a newer
//! version never misses an update. A task that has ended no longer changes.

use forebay_wire::tier::{Progress, TaskState, TierError};

/// The progress of one task.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    progress: Progress,
    retrying: u32,
    first_error: Option<TierError>,
}

/// What one share has added to its task's counters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareCounts {
    files: u64,
    done_files: u64,
    bytes: u64,
    done_bytes: u64,
    saved_bytes: u64,
    /// Of the current attempt only.
    moved_bytes: u64,
}

impl ShareCounts {
    /// Starts another attempt. It finds the same files, which count once, but what it transfers counts again.
    pub fn begin_attempt(&mut self) {
        self.moved_bytes = 0;
    }
}

/// How a task ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It ran to the end. Individual files may have failed; the account records the first such error.
    Finished,
    /// It could not continue.
    Failed(TierError),
    /// It was cancelled.
    Cancelled,
}

impl Account {
    /// Starts the account of a task. `after` is the last version of its previous run, or 0.
    pub fn new(after: u64) -> Self {
        let progress = Progress {
            version: after + 1,
            state: TaskState::Running,
            files: 0,
            done_files: 0,
            bytes: 0,
            done_bytes: 0,
            moved_bytes: 0,
            saved_bytes: 0,
        };
        Self { progress, retrying: 0, first_error: None }
    }

    /// The progress to report.
    pub fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Whether the task has ended.
    pub fn has_ended(&self) -> bool {
        matches!(self.progress.state, TaskState::Done | TaskState::Failed(_) | TaskState::Cancelled)
    }

    fn change(&mut self, change: impl FnOnce(&mut Self)) {
        if !self.has_ended() {
            change(self);
            self.progress.version += 1;
            debug_assert!(self.progress.done_files <= self.progress.files, "{:?}", self.progress);
            debug_assert!(self.progress.done_bytes <= self.progress.bytes, "{:?}", self.progress);
        }
    }

    /// Raises the version, and changes nothing else.
    pub fn raise_version(&mut self) {
        self.change(|_| {});
    }

    /// Counts a newly found file of size `bytes`.
    pub fn found(&mut self, bytes: u64) {
        self.change(|this| {
            this.progress.files += 1;
            this.progress.bytes = this.progress.bytes.saturating_add(bytes);
        });
    }

    /// Counts files that an earlier run has completed.
    pub fn found_done(&mut self, files: u64, bytes: u64) {
        self.change(|Self { progress, .. }| {
            progress.files += files;
            progress.done_files += files;
            progress.bytes += bytes;
            progress.done_bytes += bytes;
        });
    }

    /// Counts the bytes of a piece of a file, but not the file.
    pub fn found_piece(&mut self, bytes: u64) {
        self.change(|this| this.progress.bytes = this.progress.bytes.saturating_add(bytes));
    }

    /// Adds what a share reports beyond what it has `counted` so far. No counter goes down when a share is redone.
    pub fn share_at(&mut self, counted: &mut ShareCounts, now: &Progress) {
        let raise = |total: &mut u64, counted: &mut u64, now: u64| {
            *total = total.saturating_add(now.saturating_sub(*counted));
            *counted = now.max(*counted);
        };
        self.change(|Self { progress, .. }| {
            raise(&mut progress.files, &mut counted.files, now.files);
            raise(&mut progress.done_files, &mut counted.done_files, now.done_files);
            raise(&mut progress.bytes, &mut counted.bytes, now.bytes);
            raise(&mut progress.done_bytes, &mut counted.done_bytes, now.done_bytes);
            raise(&mut progress.saved_bytes, &mut counted.saved_bytes, now.saved_bytes);
            raise(&mut progress.moved_bytes, &mut counted.moved_bytes, now.moved_bytes);
        });
    }

    /// Adds the bytes that compression saved in a found file.
    pub fn saved(&mut self, bytes: u64) {
        if bytes > 0 {
            self.change(|this| this.progress.saved_bytes += bytes);
        }
    }

    /// Changes a file's completed bytes from `before` to `now`. The count may go down after replanning.
    pub fn file_at(&mut self, before: u64, now: u64) {
        if before != now {
            self.change(|this| {
                this.progress.done_bytes = this.progress.done_bytes.saturating_sub(before).saturating_add(now)
            });
        }
    }

    /// Counts a completed file.
    pub fn file_done(&mut self) {
        self.change(|this| this.progress.done_files += 1);
    }

    /// Adds bytes that this task has transferred itself.
    pub fn moved(&mut self, bytes: u64) {
        self.change(|this| this.progress.moved_bytes += bytes);
    }

    /// Resets the file counters before the task finds all files again.
    pub fn start_over(&mut self) {
        self.change(|this| {
            let Progress { files, done_files, bytes, done_bytes, saved_bytes, .. } = &mut this.progress;
            (*files, *done_files, *bytes, *done_bytes, *saved_bytes) = (0, 0, 0, 0, 0);
        });
    }

    /// Records that an operation failed and is waiting to be retried.
    pub fn begin_retry(&mut self, error: TierError) {
        self.change(|this| {
            this.retrying += 1;
            this.progress.state = TaskState::Retrying(error);
        });
    }

    /// Records that an operation has stopped waiting for its retry.
    pub fn end_retry(&mut self) {
        self.change(|this| {
            this.retrying = this.retrying.saturating_sub(1);
            if this.retrying == 0 {
                this.progress.state = TaskState::Running;
            }
        });
    }

    /// Records a file's failure. The other files continue.
    pub fn file_failed(&mut self, error: TierError) {
        self.change(|this| {
            this.first_error.get_or_insert(error);
        });
    }

    /// Returns the first file error, if any.
    pub fn first_error(&self) -> Option<&TierError> {
        self.first_error.as_ref()
    }

    /// Removes the first file error, for a caller that ends the task with it.
    pub fn take_first_error(&mut self) -> Option<TierError> {
        self.first_error.take()
    }

    /// Ends the task.
    pub fn end(&mut self, outcome: Outcome) {
        self.change(|this| {
            this.progress.state = match outcome {
                Outcome::Cancelled => TaskState::Cancelled,
                Outcome::Failed(error) => TaskState::Failed(this.first_error.take().unwrap_or(error)),
                Outcome::Finished => this.first_error.take().map_or(TaskState::Done, TaskState::Failed),
            }
        });
    }
}

#[cfg(test)]
#[path = "progress_tests.rs"]
mod tests;
