//! Combines the same Slurm command for many tasks of a job array into one, since each costs a process and an RPC.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::oneshot;

use crate::core::JobRef;

/// How long the first task of a batch waits for others.
const GATHER: Duration = Duration::from_millis(100);
/// Maximum number of tasks that one command names.
const TASKS_MAX: usize = 256;

/// An array's id, and the command.
type Key = (String, String);
/// A task's index, and where to report whether the combined command succeeded.
type Member = (String, oneshot::Sender<bool>);

/// The batches that are still gathering tasks.
#[derive(Default)]
pub(super) struct Batches(Mutex<HashMap<Key, Vec<Member>>>);

impl Batches {
    /// Runs `combined` once for all tasks of an array that ask for `command` at about the same time, and returns its
    /// result. After `false` the caller must run the command for its own job, which also finds that job's error.
    pub async fn join<F: Future<Output = bool>>(
        &self,
        job: &JobRef,
        command: &str,
        combined: impl Fn(JobRef) -> F,
    ) -> bool {
        let Some((array, task)) = job.0.split_once('_') else { return false };
        let (key, (sender, result)) = ((array.to_owned(), command.to_owned()), oneshot::channel());
        let open = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_first = {
            let mut open = open();
            let members = open.entry(key.clone()).or_default();
            members.push((task.to_owned(), sender));
            members.len() == 1
        };
        if is_first {
            tokio::time::sleep(GATHER).await;
            let mut members = open().remove(&key).unwrap_or_default();
            while members.len() > 1 {
                let batch = members.split_off(members.len().saturating_sub(TASKS_MAX));
                let tasks: Vec<&str> = batch.iter().map(|(task, _)| task.as_str()).collect();
                let succeeded = combined(JobRef(format!("{array}_[{}]", tasks.join(",")))).await;
                for (_, sender) in batch {
                    let _ = sender.send(succeeded);
                }
            }
        }
        result.await.unwrap_or(false)
    }
}

#[cfg(test)]
#[path = "batch_tests.rs"]
mod tests;
