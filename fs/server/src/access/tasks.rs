//! Serves a credential's requests to the movers.
//!
//! A client chooses its task's id, and the stager's ids can be guessed. So the host runs the task under a hash of that
//! id, the filesystem, and whether the stager has asked.

use forebay_net::PeerInfo;
use forebay_types::{ByteRange, Errno, TaskId, Uuid};
use forebay_wire::tier::{TierError, TierReply, TierRequest};

use super::authorize::Export;
use super::{Principal, Refusal, Request};
use crate::host::Member;

fn own_id(export: Export<'_>, task: TaskId) -> TaskId {
    let mut hasher = blake3::Hasher::new_derive_key("forebay 2026 task id of a credential");
    hasher.update(&export.fs.id.0.to_be_bytes()).update(&[u8::from(export.is_stager)]).update(&task.0);
    let mut id = [0; 16];
    hasher.finalize_xof().fill(&mut id);
    Uuid(id)
}

fn with_id(mut request: TierRequest, export: Export<'_>) -> TierRequest {
    if let TierRequest::Start { task, .. }
    | TierRequest::Poll { task, .. }
    | TierRequest::Cancel { task }
    | TierRequest::LeftOut { task }
    | TierRequest::Destination { task } = &mut request
    {
        *task = own_id(export, *task);
    }
    request
}

impl From<Refusal> for TierError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Denied(denial) if denial.errno == Errno::Stale => {
                Self::Filesystem { path: String::new(), errno: denial.errno }
            }
            Refusal::Denied(denial) => Self::Invalid { reason: denial.reason },
            Refusal::Unsure => Self::Unavailable { url: "the cluster group".into(), reason: refusal.to_string() },
        }
    }
}

impl Member {
    /// Authorizes and serves a request to the movers.
    pub(crate) async fn answer_tier(&self, peer: &PeerInfo, request: TierRequest) -> Result<TierReply, TierError> {
        if !self.links.has_suspect(self.map.epoch()) || matches!(request, TierRequest::Share { .. }) {
            return Box::pin(self.serve_tier(peer, request)).await;
        }
        // A new task would stall here at the first shard that the other host leads. This refusal makes clients of every
        // release go on to the next host, also when they look for the task.
        let serve_known = |request| async move {
            match Box::pin(self.serve_tier(peer, request)).await {
                Ok(TierReply::Error(TierError::NoTask)) | Err(TierError::NoTask) => {
                    Err(TierError::TooManyTasks { limit: 0 })
                }
                reply => reply,
            }
        };
        if let TierRequest::Start { task, .. } = request {
            serve_known(TierRequest::Poll { task, wait_ms: 0, version: 0 }).await?;
        }
        serve_known(request).await
    }

    async fn serve_tier(&self, peer: &PeerInfo, request: TierRequest) -> Result<TierReply, TierError> {
        let Some(credential) = peer.credential else { return Ok(self.mover.handle(request).await) };
        self.authorize(peer, Request::Tier(&request)).await?;
        let policy = self.access.policy();
        let who = Principal::of(&policy, credential, peer.addr.ip()).map_err(Refusal::Denied)?;
        match &request {
            TierRequest::Start { spec, .. } => {
                let export = who.readable(forebay_mover::fs_of(spec)).map_err(Refusal::Denied)?;
                Ok(self.mover.handle(with_id(request, export)).await)
            }
            TierRequest::Poll { .. }
            | TierRequest::Cancel { .. }
            | TierRequest::LeftOut { .. }
            | TierRequest::Destination { .. } => {
                for export in who.exports().collect::<Vec<_>>() {
                    match self.mover.handle(with_id(request.clone(), export)).await {
                        TierReply::Error(TierError::NoTask) => {}
                        reply => return Ok(reply),
                    }
                }
                Err(TierError::NoTask)
            }
            &TierRequest::ReadColdOf { fs, ino, offset, ref object, len } => {
                let range = ByteRange::between(offset, offset.saturating_add(len.into()));
                self.mover.check_cold((policy.live_filesystem(fs), fs), ino, range, object).await?;
                Ok(self.mover.handle(request).await)
            }
            _ => Ok(self.mover.handle(request).await),
        }
    }
}
