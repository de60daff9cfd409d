//! Counts the bytes and files that the stager's tasks have staged in and out.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use forebay_types::TaskId;
use forebay_wire::tier::{Progress, TaskSpec, TaskState};

/// A task that has not been polled for this long is forgotten.
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);

/// An amount of staged data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Staged {
    /// Bytes copied.
    pub bytes: u64,
    /// Files completed.
    pub files: u64,
}

#[derive(Debug)]
struct Task {
    is_output: bool,
    /// The part of its progress that is in the totals.
    counted: Staged,
    polled: Instant,
}

#[derive(Debug, Default)]
struct State {
    tasks: HashMap<TaskId, Task>,
    /// Staged in, and staged out.
    totals: [Staged; 2],
}

/// The totals since the stager started. They grow while a task runs, and never shrink.
#[derive(Debug, Default)]
pub struct Throughput(Mutex<State>);

impl Throughput {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns what was staged in, and what was staged out.
    pub fn totals(&self) -> [Staged; 2] {
        self.state().totals
    }

    /// Begins to count a task, if it stages data. Joining a task again changes nothing.
    pub(crate) fn started(&self, task: TaskId, spec: &TaskSpec) {
        let is_output = matches!(spec, TaskSpec::Export { .. } | TaskSpec::Deliver(_) | TaskSpec::Job(_));
        if is_output || matches!(spec, TaskSpec::Recall { .. }) {
            let (mut state, polled) = (self.state(), Instant::now());
            state.tasks.retain(|_, task| task.polled.elapsed() < ABANDONED_AFTER);
            state.tasks.entry(task).or_insert(Task { is_output, counted: Staged::default(), polled });
        }
    }

    /// Adds what a task has done since its last report.
    pub(crate) fn progressed(&self, id: TaskId, progress: &Progress) {
        let mut state = self.state();
        let State { tasks, totals } = &mut *state;
        let Some(task) = tasks.get_mut(&id) else { return };
        let (counted, total) = (&mut task.counted, &mut totals[usize::from(task.is_output)]);
        total.bytes += progress.moved_bytes.saturating_sub(counted.bytes);
        total.files += progress.done_files.saturating_sub(counted.files);
        counted.bytes = counted.bytes.max(progress.moved_bytes);
        counted.files = counted.files.max(progress.done_files);
        task.polled = Instant::now();
        if !matches!(progress.state, TaskState::Running | TaskState::Retrying(_)) {
            tasks.remove(&id);
        }
    }

    /// Notes that a task's mover has lost it. The next mover counts its own bytes, but all files again.
    pub(crate) fn lost(&self, task: TaskId) {
        if let Some(task) = self.state().tasks.get_mut(&task) {
            task.counted.bytes = 0;
        }
    }
}

#[cfg(test)]
#[path = "throughput_tests.rs"]
mod tests;
