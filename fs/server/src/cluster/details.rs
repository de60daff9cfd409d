//! This host's copy of what the cluster group knows besides the map.

use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_types::Epoch;
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::details::{BackgroundWork, ClusterDetails};

use crate::host::Member;

/// The last reply, with the map's epoch and the time at its request.
pub(crate) type KnownDetails = tokio::sync::Mutex<Option<(Epoch, Instant, Arc<ClusterDetails>)>>;

impl Member {
    /// The details as of this host's map, and at most `age` old. `None` if the group does not reply.
    pub(crate) async fn details(&self, age: Duration) -> Option<Arc<ClusterDetails>> {
        let (mut known, epoch, asked) = (self.details.lock().await, self.map.epoch(), Instant::now());
        let is_current = known.as_ref().is_some_and(|(of, at, _)| *of == epoch && at.elapsed() < age);
        if !is_current {
            let Ok(ClusterReply::Details(details)) = self.call_group(ClusterRequest::Details).await else {
                return None;
            };
            *known = Some((epoch, asked, Arc::from(details)));
        }
        known.as_ref().map(|(.., details)| details.clone())
    }

    /// Whether an administrator has paused some work. That changes the map's epoch.
    pub(crate) async fn is_paused(&self, work: BackgroundWork) -> bool {
        self.details(Duration::MAX).await;
        self.details.lock().await.as_ref().is_some_and(|(.., details)| details.paused.contains(&work))
    }
}
