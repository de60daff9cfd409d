//! How a filesystem's snapshots affect eviction for space.
//!
//! Evicting a file that a snapshot holds frees its space only when that snapshot is deleted. A schedule does that by
//! itself. A snapshot that was taken by hand may stay for ever, so its files stay hot. A filesystem's capacity counts
//! live files only, so snapshots do not matter while that is the only limit.

use forebay_client::{ClientError, Filesystem};
use forebay_tier::evict::policy::Watermarks;
use forebay_types::{Attr, FsId};
use forebay_wire::map::DriveClass;
use forebay_wire::snapshot::SnapshotEntry;
use forebay_wire::tier::TierError;

use crate::task::Work;
use crate::{error, lock};

/// The snapshots at the start of a pass.
#[derive(Default)]
pub(super) struct Snapshots {
    /// Whether the pass must free space on the drives.
    pub are_in_the_way: bool,
    /// The newest snapshot that a schedule will delete.
    newest_scheduled: Option<FsId>,
    /// The newest of the others.
    newest_kept: Option<SnapshotEntry>,
    /// The bytes that earlier passes have evicted, and that scheduled snapshots still hold.
    pub retained_bytes: u64,
}

impl Snapshots {
    pub async fn of(work: &Work, marks: Option<Watermarks>) -> Result<Self, TierError> {
        let list = || async { work.stores.cluster().snapshots(work.fs).await.map_err(|e| error::filesystem("", e)) };
        let catalog = work.retry(list).await?;
        if !catalog.snapshots.is_empty()
            && work.retry_on_fs("", |fs| async move { only_capacity_is_full(&fs, marks).await }).await?
        {
            return Ok(Self::default());
        }
        let is_scheduled = |entry: &SnapshotEntry| {
            catalog.schedules.iter().any(|schedule| entry.schedule.as_ref() == Some(&schedule.name))
        };
        let (scheduled, mut kept): (Vec<_>, Vec<_>) = catalog.snapshots.iter().cloned().partition(is_scheduled);
        let oldest = scheduled.first().map(|entry| entry.id);
        let retained_bytes =
            lock(&work.stores.retained).entry(work.fs).or_default().bytes(work.stores.now_ms(), oldest);
        let (newest_scheduled, newest_kept) = (scheduled.last().map(|entry| entry.id), kept.pop());
        Ok(Self { are_in_the_way: true, newest_scheduled, newest_kept, retained_bytes })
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

/// Whether the filesystem has a capacity, and the hot drives are below the high watermark.
pub(super) async fn only_capacity_is_full(fs: &Filesystem, marks: Option<Watermarks>) -> Result<bool, ClientError> {
    let Some(marks) = marks else { return Ok(false) };
    if fs.quota().capacity().await?.is_none() {
        return Ok(false);
    }
    let status = fs.status().await?;
    let space = forebay_cluster::usable_space(&status.map, DriveClass::Hot, &status.drives);
    Ok(space.is_some_and(|space| space.used_bytes() <= space.total_bytes / 100 * u64::from(marks.high_percent)))
}
