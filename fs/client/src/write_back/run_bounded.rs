//! Runs the parts of a job in parallel, with bounded concurrency.

use tokio::task::{JoinError, JoinSet};

use crate::ClientError;

/// Runs `work` on each part, up to `at_once` at a time, and returns the results in order or the first error.
///
/// Each part gets its own task, because building a stripe and its parity takes longer than sending it. A single part
/// runs inline. An error, or dropping the future, aborts the tasks in flight.
pub(super) async fn run_bounded<P, T: Send + 'static, F: Future<Output = Result<T, ClientError>> + Send + 'static>(
    mut parts: Vec<P>,
    at_once: usize,
    work: impl Fn(P) -> F,
) -> Result<Vec<T>, ClientError> {
    if parts.len() == 1
        && let Some(only) = parts.pop()
    {
        return Ok(vec![work(only).await?]);
    }
    let mut waiting = parts.into_iter().map(work).enumerate();
    let mut in_flight = JoinSet::new();
    let mut done = Vec::new();
    loop {
        while in_flight.len() < at_once
            && let Some((place, part)) = waiting.next()
        {
            in_flight.spawn(async move { (place, part.await) });
        }
        let Some(ended) = in_flight.join_next().await else { break };
        let (place, result) = task_result(ended).await;
        done.push((place, result?));
    }
    done.sort_unstable_by_key(|(place, _)| *place);
    Ok(done.into_iter().map(|(_, result)| result).collect())
}

/// Returns a task's result, or resumes its panic in the caller.
pub(super) async fn task_result<T>(ended: Result<T, JoinError>) -> T {
    match ended.map_err(JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down and will drop this future too.
        Err(Err(_)) => std::future::pending().await,
    }
}

#[cfg(test)]
#[path = "run_bounded_tests.rs"]
mod tests;
