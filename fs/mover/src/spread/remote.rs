//! The calls with which a task's host starts, polls and stops a share on another host.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use forebay_net::{NetError, Peer, call_tier};
use forebay_types::TaskId;
use forebay_wire::tier::{Progress, ShareSpec, ShareStep, TierError, TierReply, TierRequest};

use super::host::LEASE;

/// Timeout of one call. Shorter than [`LEASE`], so that a share survives one lost call.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// One attempt to run a share on a host.
#[derive(Clone)]
pub(crate) struct RemoteShare {
    id: TaskId,
    peer: Peer,
    host: String,
    /// Whether a request may have reached the host.
    may_run: Arc<AtomicBool>,
}

impl RemoteShare {
    pub fn new(id: TaskId, peer: Peer, host: &str) -> Self {
        Self { id, peer, host: host.to_owned(), may_run: Arc::new(AtomicBool::new(true)) }
    }

    /// Starts the share. Returns its progress, and its results if it has ended.
    pub async fn start(&self, spec: &ShareSpec) -> Result<(Progress, String), TierError> {
        let request = self.request(ShareStep::Start(Box::new(spec.clone())));
        match call_tier(&self.peer, &request, CALL_TIMEOUT).await {
            Err(error @ (NetError::NotSent { .. } | NetError::Unsupported { .. })) => {
                self.may_run.store(false, Ordering::Relaxed);
                Err(self.lost(error))
            }
            Err(_) => self.report(call_tier(&self.peer, &request, CALL_TIMEOUT).await),
            reply => self.report(reply),
        }
    }

    /// Renews the share's lease. Returns like [`Self::start`].
    pub async fn poll(&self) -> Result<(Progress, String), TierError> {
        let request = self.request(ShareStep::Poll);
        match call_tier(&self.peer, &request, CALL_TIMEOUT).await {
            Err(_) => self.report(call_tier(&self.peer, &request, CALL_TIMEOUT).await),
            reply => self.report(reply),
        }
    }

    /// Returns when the share has stopped, or its lease has expired.
    pub async fn stop(&self) {
        if self.may_run.load(Ordering::Relaxed)
            && call_tier(&self.peer, &self.request(ShareStep::Stop), CALL_TIMEOUT).await.is_err()
        {
            tokio::time::sleep(LEASE).await;
        }
    }

    /// The transient error for a share that the host will not complete.
    pub fn lost(&self, reason: impl ToString) -> TierError {
        TierError::Unavailable { url: format!("host {}", self.host), reason: reason.to_string() }
    }

    fn request(&self, step: ShareStep) -> TierRequest {
        TierRequest::Share { share: self.id, step }
    }

    fn report(&self, reply: Result<TierReply, NetError>) -> Result<(Progress, String), TierError> {
        match reply {
            Ok(TierReply::Share { progress, results }) => Ok((progress, results)),
            Ok(TierReply::Error(TierError::NoTask)) => Err(self.lost("it lost its share of the task")),
            Ok(TierReply::Error(error)) if error.is_transient() => Err(error),
            // Such as a host that is still starting. Another one may take the share.
            Ok(TierReply::Error(error)) => Err(self.lost(error)),
            Ok(_) => Err(self.lost("it sent an unexpected reply")),
            Err(error) => Err(self.lost(error)),
        }
    }
}
