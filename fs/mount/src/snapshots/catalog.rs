//! Caches the list of a filesystem's snapshots.

use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_client::{ClientError, Filesystem};
use forebay_wire::snapshot::{SnapshotEntry, SnapshotState};
use tokio::sync::Mutex;

/// How long the list is cached here, and how long the kernel caches a name from it. `snapshot delete` waits for both.
pub(super) const CATALOG_TTL: Duration = Duration::from_millis(500);

/// The snapshots that are ready, by id.
pub(super) type Ready = Arc<[SnapshotEntry]>;

/// The latest list, and when it was requested.
#[derive(Default)]
pub(super) struct Catalog(Mutex<Option<(Instant, Ready)>>);

impl Catalog {
    /// The list as it was at most `max_age` before this call. Concurrent callers share one request.
    pub async fn get(&self, fs: &Filesystem, max_age: Duration) -> Result<Ready, ClientError> {
        let called = Instant::now();
        let mut latest = self.0.lock().await;
        if let Some((requested, ready)) = &*latest
            && *requested + max_age > called
        {
            return Ok(ready.clone());
        }
        let requested = Instant::now();
        let all = fs.cluster().snapshots(fs.id()).await?.snapshots;
        let ready: Ready = all.into_iter().filter(|entry| entry.state == SnapshotState::Ready).collect();
        *latest = Some((requested, ready.clone()));
        Ok(ready)
    }
}
