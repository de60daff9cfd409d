//! Keeps a host from doing what its cluster's level does not have.
//!
//! Below [`Level::SERVING`] a host only takes part in Raft, sends heartbeats and answers the requests that finish the
//! upgrade. Three places enforce that, so no other code asks for the level:
//!
//! * Every request passes [`check`].
//! * Background work starts after [`until_serving`].
//! * A shard's driver proposes no input above the level that its host knows.

use std::time::Duration;

use forebay_client::Cluster;
use forebay_wire::level::{Level, LevelTooLow};

/// How long a request waits for the cluster group to report the level.
const LEVEL_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval between looks at the known level, which announces no change.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Fails if the cluster group confirms that the level is below `needed`.
///
/// The level that a host knows may be outdated: the host may have just joined, or have missed the end of an upgrade. So
/// it refuses nothing on its own. While the group does not reply, the request goes on, and the driver delays its changes.
pub(crate) async fn check(client: &Cluster, needed: Level) -> Result<(), LevelTooLow> {
    if client.level() >= needed {
        return Ok(());
    }
    match Box::pin(tokio::time::timeout(LEVEL_TIMEOUT, client.current_level())).await {
        Ok(Ok(level)) => level.require(needed, "this request"),
        _ => Ok(()),
    }
}

/// Whether the cluster is known to have reached [`Level::SERVING`].
pub(crate) fn is_serving(client: &Cluster) -> bool {
    client.level() >= Level::SERVING
}

/// Returns once [`is_serving`] holds.
pub(crate) async fn until_serving(client: &Cluster) {
    while !is_serving(client) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
