//! Sessions that would keep a filesystem from being deleted or restored, and exports that must end with their command.

use std::sync::Arc;
use std::time::Duration;

use forebay_client::{ClientError, Cluster, Filesystem};
use forebay_types::TaskId;
use forebay_wire::cluster::ClusterError;
use forebay_wire::tier::TaskState;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use crate::status::SAMPLING_CLIENT;

/// How long a client that has just been unmounted may take to close its session.
const CLOSING: Duration = Duration::from_secs(2);
/// How long the session of a status sample may last. It expires if the sample was given up.
const SAMPLING: Duration = Duration::from_secs(45);
/// How long an interrupted command waits for its export to stop.
const STOPPING: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The sessions that a command has opened.
#[derive(Clone, Default)]
pub struct Sessions {
    open: Arc<Mutex<Vec<Filesystem>>>,
    /// The export that the command follows. [`Self::end_all`] takes it.
    export: watch::Sender<Option<(Cluster, TaskId)>>,
}

impl Sessions {
    /// Opens one. [`Self::end_all`] waits for that, because the session exists before `mount` returns.
    pub(super) async fn open(
        &self,
        mount: impl Future<Output = Result<Filesystem, ClientError>>,
    ) -> Result<Filesystem, ClientError> {
        let mut all = self.open.lock().await;
        mount.await.inspect(|fs| all.push(fs.clone()))
    }

    pub(super) async fn end(&self, fs: &Filesystem) {
        fs.abandon().await;
        self.open.lock().await.retain(|other| other.session() != fs.session());
    }

    /// Awaits `following`, which runs the export `task`, unless [`Self::end_all`] cancels that. An export that went on
    /// unseen could replace the results of a later one.
    pub(super) async fn export<T>(&self, cluster: &Cluster, task: TaskId, following: impl Future<Output = T>) -> T {
        self.export.send_replace(Some((cluster.clone(), task)));
        let mut export = self.export.subscribe();
        tokio::select! {
            biased;
            // `following` is dropped, or it could start the task again.
            () = async { drop(export.wait_for(Option::is_none).await) } => std::future::pending().await,
            ended = following => {
                self.export.send_replace(None);
                ended
            }
        }
    }

    /// Ends them and admits no more, for a command that is interrupted. They expire if the cluster does not respond soon.
    pub async fn end_all(&self) {
        if let Some((cluster, task)) = self.export.send_replace(None)
            && !matches!(tokio::time::timeout(STOPPING, stop(&cluster, task)).await, Ok(Ok(())))
        {
            forebay_program::message!(
                "forebay: the export may go on for 10 s, because its host has not confirmed that it stopped"
            );
        }
        let end = async {
            let mut all = self.open.lock().await;
            let open = std::mem::take(&mut *all);
            std::mem::forget(all);
            futures::future::join_all(open.iter().map(Filesystem::abandon)).await
        };
        let _ = tokio::time::timeout(CLOSING, end).await;
    }
}

async fn stop(cluster: &Cluster, task: TaskId) -> Result<(), ClientError> {
    let mut now = cluster.cancel_task(task).await?;
    while matches!(now.state, TaskState::Running | TaskState::Retrying(_)) {
        now = cluster.poll_task(task, now.version).await?;
    }
    Ok(())
}

/// How long to wait for the sessions that a refusal names.
fn patience(reason: &str) -> Duration {
    if reason.contains(&format!("in use by {SAMPLING_CLIENT};")) { SAMPLING } else { CLOSING }
}

/// Repeats a request that needs an unused filesystem, while the sessions that prevent it are about to end.
pub(super) async fn once_unused<T>(request: impl AsyncFn() -> Result<T, ClientError>) -> Result<T, ClientError> {
    let started = Instant::now();
    loop {
        match request().await {
            Err(ClientError::Cluster(ClusterError::InUse { reason, .. })) if started.elapsed() < patience(&reason) => {
                // The cluster does not announce the end of a session.
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            result => return result,
        }
    }
}

#[cfg(test)]
#[path = "sessions_tests.rs"]
mod tests;
