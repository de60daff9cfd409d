//! Shows a mover task's progress, and why it waits.

use std::time::{Duration, Instant};

use forebay_client::{ClientError, Cluster};
use forebay_program::console::printable;
use forebay_program::message;
use forebay_types::TaskId;
use forebay_wire::tier::{Progress, TaskSpec, TaskState};
use indicatif::ProgressBar;

/// Least time between two messages about retries.
const RETRY_MESSAGE_INTERVAL: Duration = Duration::from_secs(60);

/// Runs a task to its end. Its retries go to standard error even if `bar` is hidden, because they can last for ever.
pub async fn follow(
    cluster: &Cluster,
    task: TaskId,
    spec: TaskSpec,
    bar: ProgressBar,
) -> Result<Progress, ClientError> {
    let mut last_message: Option<Instant> = None;
    let show = |progress: &Progress| {
        bar.set_length(progress.bytes);
        bar.set_position(progress.done_bytes);
        bar.set_message(format!("{} of {} files", progress.done_files, progress.files));
        if let TaskState::Retrying(error) = &progress.state
            && last_message.is_none_or(|at| at.elapsed() >= RETRY_MESSAGE_INTERVAL)
        {
            last_message = Some(Instant::now());
            bar.suspend(|| message!("forebay: retrying: {}", printable(&error.to_string())));
        }
    };
    let result = cluster.run_task(task, spec, show).await;
    bar.finish_and_clear();
    result
}

/// [`follow`] for a new task, without a bar.
pub async fn run_quietly(cluster: &Cluster, spec: TaskSpec) -> Result<Progress, ClientError> {
    follow(cluster, Cluster::new_task_id()?, spec, ProgressBar::hidden()).await
}
