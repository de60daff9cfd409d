//! How a filesystem's snapshots affect eviction for space.
//!
//! Evicting a file that a snapshot holds frees its space only when that snapshot is deleted. A schedule does that by
//! itself. A snapshot that was taken by hand may stay for ever, so its files stay hot.

use forebay_types::{Attr, FsId};
use forebay_wire::snapshot::SnapshotEntry;
use forebay_wire::tier::TierError;

use crate::task::Work;
use crate::{error, lock};

/// The snapshots at the start of a pass.
pub(super) struct Snapshots {
    /// The newest snapshot that a schedule will delete.
    newest_scheduled: Option<FsId>,
    /// The newest of the others.
    newest_kept: Option<SnapshotEntry>,
    /// The bytes that earlier passes have evicted, and that scheduled snapshots still hold.
    pub retained_bytes: u64,
}

impl Snapshots {
    pub async fn of(work: &Work) -> Result<Self, TierError> {
        let list = || async { work.stores.cluster().snapshots(work.fs).await.map_err(|e| error::filesystem("", e)) };
        let catalog = work.retry(list).await?;
        let is_scheduled = |entry: &SnapshotEntry| {
            catalog.schedules.iter().any(|schedule| entry.schedule.as_ref() == Some(&schedule.name))
        };
        let (scheduled, mut kept): (Vec<_>, Vec<_>) = catalog.snapshots.iter().cloned().partition(is_scheduled);
        let oldest = scheduled.first().map(|entry| entry.id);
        let retained_bytes =
            lock(&work.stores.retained).entry(work.fs).or_default().bytes(work.stores.now_ms(), oldest);
        Ok(Self { newest_scheduled: scheduled.last().map(|entry| entry.id), newest_kept: kept.pop(), retained_bytes })
    }

    /// Whether only scheduled snapshots hold a file that shares its data with the newest snapshot.
    pub fn will_release(&self, file: &Attr) -> bool {
        let is_older = |kept: &SnapshotEntry| Some(kept.id) < self.newest_scheduled && kept.time_s < file.ctime.secs;
        self.newest_kept.as_ref().is_none_or(is_older)
    }

    /// Notes that the pass has evicted `bytes` of such files.
    pub fn retain(&self, work: &Work, bytes: u64) {
        if let Some(newest) = self.newest_scheduled.filter(|_| bytes > 0) {
            lock(&work.stores.retained).entry(work.fs).or_default().evicted(newest, bytes);
        }
    }

    /// The error of a pass that could not free enough because of the other files.
    pub fn refusal(&self) -> TierError {
        let name = self.newest_kept.as_ref().map_or("", |kept| kept.name.as_str());
        let reason =
            format!("snapshot '{name}' holds the data of the files that are left: delete it to free their space");
        TierError::Invalid { reason }
    }
}
