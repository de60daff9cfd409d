//! The space that placement can use. `df`, the watermarks, grants, the metrics and the checks of commands all ask here.
//!
//! New stripes go to the groups of one layout in turn, so each group counts with an equal part of each of its drives. A
//! drive that is fuller or smaller than the others, or has more slots, therefore limits all its groups. Racks and uneven
//! hosts need no rule of their own: they show in the layout.

use std::collections::BTreeMap;

use forebay_types::{DriveId, Geometry};
use forebay_wire::chunk::DriveStats;
use forebay_wire::details::DriveSpace;
use forebay_wire::map::{ClusterMap, DriveClass, PlacementGroup};

use crate::placement::groups_for_rewrites;

/// What the ends of 128 segments can waste.
const SEGMENT_ENDS_BYTES: u64 = 34 << 20;
/// With more segments, their ends and the headers of full chunks take less than this fraction of a drive.
const OVERHEAD_PART: u64 = 50;

/// The part of a drive's `free_bytes` that is certain to take chunks. Its report includes the unused end of each
/// segment, which is up to a quarter of a very small drive.
fn certain_of(map: &ClusterMap, capacity_bytes: u64, free_bytes: u64) -> u64 {
    let margin = (capacity_bytes / 10 * 3).min(SEGMENT_ENDS_BYTES).max(capacity_bytes / OVERHEAD_PART);
    free_bytes.saturating_sub(map.settings.spare_bytes(capacity_bytes) + margin)
}

pub(crate) fn certain_bytes(map: &ClusterMap, drive: &DriveStats) -> u64 {
    certain_of(map, drive.capacity_bytes, drive.free_bytes)
}

/// Whether a drive has too little room for clients to be granted any.
pub fn is_full(map: &ClusterMap, drive: &DriveStats) -> bool {
    certain_bytes(map, drive) <= (drive.capacity_bytes / 50).min(2 << 20)
}

/// The number of slots that each drive has in these groups.
pub(crate) fn slot_counts(groups: &[&PlacementGroup]) -> BTreeMap<DriveId, u64> {
    let mut slots = BTreeMap::new();
    groups.iter().flat_map(|group| &group.drives).for_each(|drive| *slots.entry(*drive).or_default() += 1);
    slots
}

/// The file data that fits into the groups, if each drive has `bytes` and a stripe needs `chunks` of its drives.
fn room_bytes(groups: &[&PlacementGroup], bytes: &BTreeMap<DriveId, u64>, chunks: fn(Geometry) -> usize) -> u64 {
    let slots = slot_counts(groups);
    let of_group = |group: &&PlacementGroup| {
        let mut parts = Vec::from_iter(group.drives.iter().map(|it| bytes.get(it).map_or(0, |all| all / slots[it])));
        parts.sort_unstable_by(|one, other| other.cmp(one));
        parts.get(chunks(group.geometry) - 1).map_or(0, |part| part * u64::from(group.geometry.data))
    };
    groups.iter().map(of_group).sum()
}

/// The file data that writers can store. That is at least the free part of [`usable_space`], because a stripe may lack
/// the chunks beyond its write quorum.
pub(crate) fn writable_bytes<'a>(map: &ClusterMap, reports: impl Iterator<Item = &'a DriveStats>) -> u64 {
    let free = reports.map(|drive| (drive.drive, certain_bytes(map, drive))).collect();
    room_bytes(&groups_for_rewrites(map, DriveClass::Hot), &free, Geometry::write_quorum)
}

/// The file data that a class of drives can hold with all its parity, and can still take.
///
/// A new leader of the cluster group receives the reports one by one, so the drives that have reported stand for all.
/// Returns `None` until half of them have.
pub fn usable_space<'a>(
    map: &ClusterMap,
    class: DriveClass,
    reports: impl IntoIterator<Item = &'a DriveStats>,
) -> Option<DriveSpace> {
    let reports: BTreeMap<DriveId, &DriveStats> = reports.into_iter().map(|stats| (stats.drive, stats)).collect();
    let up = Vec::from_iter(map.drives_of(class).filter(|drive| map.drive_is_up(drive.id)));
    let known = Vec::from_iter(up.iter().filter_map(|drive| Some((drive.capacity_bytes, *reports.get(&drive.id)?))));
    if known.len() * 2 < up.len() {
        return None;
    }
    let sum = |of: fn(&(u64, &DriveStats)) -> u64| known.iter().map(|it| u128::from(of(it))).sum::<u128>();
    let (sizes, sums) = (sum(|it| it.0).max(1), [sum(|it| it.1.capacity_bytes), sum(|it| it.1.free_bytes)]);
    let (mut total, mut free) = (BTreeMap::new(), BTreeMap::new());
    for drive in up {
        let [capacity_bytes, free_bytes] = match reports.get(&drive.id) {
            Some(stats) => [stats.capacity_bytes, stats.free_bytes],
            None => sums.map(|bytes| (bytes * u128::from(drive.capacity_bytes) / sizes) as u64),
        };
        total.insert(drive.id, certain_of(map, capacity_bytes, capacity_bytes));
        free.insert(drive.id, certain_of(map, capacity_bytes, free_bytes));
    }
    let groups = groups_for_rewrites(map, class);
    let [total_bytes, free_bytes] = [total, free].map(|bytes| {
        if groups.is_empty() {
            // An outage must not make the drives look full, which would start evictions.
            return bytes.values().sum::<u64>() / map.geometry.width() as u64 * u64::from(map.geometry.data);
        }
        room_bytes(&groups, &bytes, Geometry::width)
    });
    Some(DriveSpace { total_bytes, free_bytes })
}

#[cfg(test)]
#[path = "space_tests.rs"]
mod tests;
