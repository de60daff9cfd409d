//! The slots of placement groups that are moving to other drives, and their progress.

use std::collections::BTreeMap;

use forebay_types::{DriveId, PgId};
use forebay_wire::cluster::{ClusterStatus, SlotProgress};
use forebay_wire::map::{ClusterMap, PlacementGroup};

/// A moving slot and the shards' progress reports for it.
pub struct Slot<'a> {
    /// Its placement group.
    pub pg: PgId,
    /// Its index in the group.
    pub index: u8,
    /// Its previous drives.
    pub from: &'a [DriveId],
    /// Its new drive.
    pub to: DriveId,
    /// The reports.
    pub told: Vec<&'a SlotProgress>,
}

impl Slot<'_> {
    /// Bytes that are on the new drive.
    #[must_use]
    pub fn done_bytes(&self) -> u64 {
        self.told.iter().map(|told| told.done_bytes.min(told.total_bytes)).sum()
    }

    /// Bytes to move in all.
    #[must_use]
    pub fn total_bytes(&self) -> u64 {
        self.told.iter().map(|told| told.total_bytes).sum()
    }

    /// Whether the slot is fully redundant despite the move: all its chunks are on a live source drive, on a host with
    /// no other slot of the group. This is the case for balancing moves.
    #[must_use]
    pub fn is_whole(&self, map: &ClusterMap) -> bool {
        let [from] = self.from else { return false };
        let host = |drive: DriveId| map.drive(drive).map(|entry| entry.host);
        let beside = map.group(self.pg).into_iter().flat_map(|group| group.drives.iter().enumerate());
        let mut beside = beside.filter(|(at, _)| *at != usize::from(self.index)).map(|(_, drive)| host(*drive));
        map.drive_takes_new(*from) && !beside.any(|other| other == host(*from))
    }

    /// Why the move is stalled, if it is.
    #[must_use]
    pub fn reason(&self) -> Option<&str> {
        self.told.iter().find(|told| !told.whole && !told.reason.is_empty()).map(|told| told.reason.as_str())
    }
}

/// Returns the moving slots.
#[must_use]
pub fn slots(status: &ClusterStatus) -> Vec<Slot<'_>> {
    let mut by_slot: BTreeMap<_, Vec<&SlotProgress>> = BTreeMap::new();
    for told in &status.rebuild.slots {
        by_slot.entry((told.pg, told.index, told.since)).or_default().push(told);
    }
    let moves = status.map.groups.iter().flat_map(|group| group.moves.iter().map(move |slot| (group, slot)));
    moves
        .map(|(group, moved)| {
            let told = by_slot.remove(&(group.id, moved.index, moved.since)).unwrap_or_default();
            let to = group.drives[usize::from(moved.index)];
            Slot { pg: group.id, index: moved.index, from: &moved.from, to, told }
        })
        .collect()
}

/// Returns the number of a group's slots whose chunks are on a drive that is up. A slot that is being rebuilt counts
/// only if its previous drive is up, because the new one may lack chunks.
pub(super) fn available_slots(map: &ClusterMap, group: &PlacementGroup) -> usize {
    let is_available = |(index, drive): &(usize, &DriveId)| match group.moving(*index as u8) {
        Some(slot) => slot.from.iter().any(|previous| map.drive_is_up(*previous)),
        None => map.drive_is_up(**drive),
    };
    group.drives.iter().enumerate().filter(is_available).count()
}

/// Whether a drive is down, and one of its groups has too few other drives up for a rebuild.
#[must_use]
pub fn lacks_sources(map: &ClusterMap, drive: DriveId) -> bool {
    let is_unreadable = |group: &PlacementGroup| available_slots(map, group) < usize::from(group.geometry.data);
    !map.drive_is_up(drive) && map.groups.iter().any(|group| group.drives.contains(&drive) && is_unreadable(group))
}

/// Returns the number of degraded stripes.
#[must_use]
pub fn lacking(status: &ClusterStatus) -> u64 {
    status.rebuild.lacking.iter().map(|(_, stripes)| stripes).sum()
}

/// Splits the [`lacking`] stripes. The hosts count the lost ones at another moment, so that number may be too high.
pub fn repairable_and_lost(status: &ClusterStatus, lost_stripes: u64) -> (u64, u64) {
    let lacking = lacking(status);
    (lacking.saturating_sub(lost_stripes), lost_stripes.min(lacking))
}

/// Returns the bytes done, the total bytes, and the estimated seconds left if there is an estimate.
pub fn progress<'a>(status: &ClusterStatus, slots: impl IntoIterator<Item = &'a Slot<'a>>) -> (u64, u64, Option<u64>) {
    let sum = |(done, total), slot: &Slot<'_>| (done + slot.done_bytes(), total + slot.total_bytes());
    let (done, total) = slots.into_iter().fold((0, 0), sum);
    let rate = status.rebuild.bytes_per_sec;
    let left = (rate > 0 && total > done).then(|| (total - done).div_ceil(rate));
    (done, total, left)
}
