//! Records refusals and key fetches as events, at most one of each kind for a principal and an hour.

use std::collections::HashSet;
use std::sync::{Mutex, PoisonError};

use forebay_net::PeerInfo;
use forebay_types::{FsId, Uuid};
use forebay_wire::cluster::ClusterRequest;

use crate::host::Member;

/// A credential, and the filesystem whose key it has fetched.
type Kind = (Option<u32>, Option<FsId>);

/// The hour, and the kinds that this host has reported in it.
#[derive(Default)]
pub(crate) struct Reported(Mutex<(i64, HashSet<Kind>)>);

impl Member {
    /// Records a fetch of the key of `fs`, or else a refusal. All hosts derive the same id, which merges their events.
    pub(crate) fn audit(&self, peer: &PeerInfo, fs: Option<FsId>, text: String) {
        let (hour, credential) = (self.clock.wall().secs / 3600, peer.credential);
        {
            let mut reported = self.access.reported.0.lock().unwrap_or_else(PoisonError::into_inner);
            if reported.0 != hour {
                *reported = (hour, HashSet::new());
            }
            if !reported.1.insert((credential, fs)) {
                return;
            }
        }
        let mut id = [0; 16];
        let mut hasher = blake3::Hasher::new_derive_key("forebay 2026 audit event id");
        hasher.update(&forebay_wire::encode(&(hour, credential, fs))).finalize_xof().fill(&mut id);
        let text = format!("{text} (from {}; the first in this hour)", peer.addr.ip().to_canonical());
        let (cluster, request) = (self.client.clone(), ClusterRequest::Audit { id: Uuid(id), credential, fs, text });
        tokio::spawn(async move {
            if let Err(error) = cluster.ask(&request).await {
                tracing::warn!(%error, ?request, "cannot record an event of the audit trail");
            }
        });
    }
}
