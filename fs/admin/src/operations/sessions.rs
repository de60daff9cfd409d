//! Sessions that would keep a filesystem from being deleted or restored.

use std::sync::Arc;
use std::time::Duration;

use forebay_client::{ClientError, Filesystem};
use forebay_wire::cluster::ClusterError;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::status::SAMPLING_CLIENT;

/// How long a client that has just been unmounted may take to close its session.
const CLOSING: Duration = Duration::from_secs(2);
/// How long the session of a status sample may last. It expires if the sample was given up.
const SAMPLING: Duration = Duration::from_secs(45);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The sessions that a command has opened.
#[derive(Clone, Default)]
pub struct Sessions(Arc<Mutex<Vec<Filesystem>>>);

impl Sessions {
    /// Opens one. [`Self::end_all`] waits for that, because the session exists before `mount` returns.
    pub(super) async fn open(
        &self,
        mount: impl Future<Output = Result<Filesystem, ClientError>>,
    ) -> Result<Filesystem, ClientError> {
        let mut all = self.0.lock().await;
        mount.await.inspect(|fs| all.push(fs.clone()))
    }

    pub(super) async fn end(&self, fs: &Filesystem) {
        fs.abandon().await;
        self.0.lock().await.retain(|other| other.session() != fs.session());
    }

    /// Ends them and admits no more, for a command that is interrupted. They expire if the cluster does not respond soon.
    pub async fn end_all(&self) {
        let end = async {
            let mut all = self.0.lock().await;
            let open = std::mem::take(&mut *all);
            std::mem::forget(all);
            futures::future::join_all(open.iter().map(Filesystem::abandon)).await
        };
        let _ = tokio::time::timeout(CLOSING, end).await;
    }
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
