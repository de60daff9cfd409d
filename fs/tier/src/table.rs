//! A host's table of running and recently ended tasks.

use std::collections::{HashMap, VecDeque};

use forebay_types::TaskId;
use forebay_wire::tier::{TaskSpec, TierError};

/// Tasks by id. `T` is the caller's handle for a task.
#[derive(Debug)]
pub struct TaskTable<T> {
    slots: HashMap<TaskId, Slot<T>>,
    ended: VecDeque<TaskId>,
    running: u32,
    limits: TableLimits,
}

/// Size limits of a task table.
#[derive(Clone, Copy, Debug)]
pub struct TableLimits {
    /// Maximum number of running tasks.
    pub running: u32,
    /// Maximum number of ended tasks to remember.
    pub ended: usize,
}

#[derive(Debug)]
struct Slot<T> {
    spec: TaskSpec,
    task: T,
    state: SlotState,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SlotState {
    Running,
    Done,
    Undone,
}

/// The result of [`TaskTable::start`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Started<T> {
    /// The task is already running or done.
    Joined(T),
    /// The caller must run the task.
    New(T),
}

impl<T: Clone> TaskTable<T> {
    /// Creates an empty table.
    pub fn new(limits: TableLimits) -> Self {
        Self { slots: HashMap::new(), ended: VecDeque::new(), running: 0, limits }
    }

    /// Joins the task `id` if it is running or done, and starts it otherwise. `make` gets its previous run, if any.
    ///
    /// # Errors
    /// [`TierError::Invalid`] if `id` belongs to a task with another specification, and [`TierError::TooManyTasks`] if
    /// the limit of running tasks is reached.
    pub fn start(
        &mut self,
        id: TaskId,
        spec: &TaskSpec,
        make: impl FnOnce(Option<&T>) -> T,
    ) -> Result<Started<T>, TierError> {
        let before = self.slots.get(&id);
        if let Some(slot) = before {
            if slot.spec != *spec {
                let reason = format!("task {id} already exists with a different specification: choose another name");
                return Err(TierError::Invalid { reason });
            }
            if slot.state != SlotState::Undone {
                return Ok(Started::Joined(slot.task.clone()));
            }
        }
        if self.running >= self.limits.running {
            return Err(TierError::TooManyTasks { limit: self.limits.running });
        }
        let task = make(before.map(|slot| &slot.task));
        self.ended.retain(|ended| *ended != id);
        self.running += 1;
        self.slots.insert(id, Slot { spec: spec.clone(), task: task.clone(), state: SlotState::Running });
        Ok(Started::New(task))
    }

    /// Marks a running task as ended; `done` says whether it completed all its work. Drops the oldest ended tasks
    /// beyond the limit.
    pub fn end(&mut self, id: TaskId, done: bool) {
        let Some(slot) = self.slots.get_mut(&id).filter(|slot| slot.state == SlotState::Running) else { return };
        slot.state = if done { SlotState::Done } else { SlotState::Undone };
        self.running -= 1;
        self.ended.push_back(id);
        while self.ended.len() > self.limits.ended {
            let oldest = self.ended.pop_front().expect("there are more than the limit");
            self.slots.remove(&oldest);
        }
    }

    /// Returns the task `id`.
    ///
    /// # Errors
    /// [`TierError::NoTask`].
    pub fn get(&self, id: TaskId) -> Result<&T, TierError> {
        self.slots.get(&id).map(|slot| &slot.task).ok_or(TierError::NoTask)
    }

    /// The specifications of the running tasks.
    pub fn running_specs(&self) -> impl Iterator<Item = &TaskSpec> {
        self.slots.values().filter(|slot| slot.state == SlotState::Running).map(|slot| &slot.spec)
    }

    /// The running tasks.
    pub fn running(&self) -> impl Iterator<Item = &T> {
        self.slots.values().filter(|slot| slot.state == SlotState::Running).map(|slot| &slot.task)
    }
}

#[cfg(test)]
#[path = "table_tests.rs"]
mod tests;
