//! Rebalances drives when some are much fuller than others, typically after hosts or drives were added.
//!
//! A placement group's slot moves from a fuller drive to an emptier one like a slot of a lost drive (see `rebuild`),
//! except that the source serves reads until the move completes. [`rebalance`] only makes moves that leave the source
//! the fuller of the two. Each move therefore lowers the sum of used²/size over all drives, so balancing converges. No
//! move makes a drive [full](is_full).

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{DriveId, HostId, PgId};
use forebay_wire::chunk::DriveStats;
use forebay_wire::map::{ClusterMap, DriveClass, DriveEntry, DriveHealth};

use crate::drives::is_full;
use crate::placement::targets::Conditions;
use crate::racks::RackLimit;
use crate::rebuild::{give, members, others};

/// Maximum number of slots moving at once. The next round is planned from the results of this one.
const AT_ONCE: usize = 16;
/// Number of fullest and of emptiest drives to consider: enough to find a move, few enough for large clusters.
const TRIED: usize = 256;
/// Fixed-point scale for fractions of a drive's size.
const WHOLE: u128 = 1_000_000;

/// Usage of a drive that takes part in balancing.
struct Load {
    drive: DriveId,
    /// Whether the drive may receive slots.
    takes: bool,
    host: HostId,
    size_bytes: u64,
    used_bytes: u64,
    /// Bytes assigned to the drive in this round.
    given_bytes: u64,
}

impl Load {
    /// Returns `bytes` as a fraction of the drive's size, scaled by [`WHOLE`].
    fn part(&self, bytes: u64) -> u128 {
        u128::from(bytes) * WHOLE / u128::from(self.size_bytes)
    }

    fn fill(&self) -> u128 {
        self.part(self.used_bytes)
    }
}

/// A movable slot and its size.
#[derive(Clone, Copy)]
struct Candidate {
    group: usize,
    index: usize,
    bytes: u64,
}

/// Moves slots of one class to drives that are emptier by at least `above_percent` of their size, and returns the number moved.
/// The reports must cover all drives and be made under a map with the same slots. Does nothing while any slot is moving
/// or is on an unavailable drive, unless its group is stuck.
pub(crate) fn rebalance(
    map: &mut ClusterMap,
    conditions: &Conditions<'_>,
    (class, above_percent): (DriveClass, u8),
) -> usize {
    let stats = &conditions.reports;
    let settled = map
        .groups
        .iter()
        .filter(|group| group.class() == class && !map.is_retiring(group) && !conditions.stuck.contains(&group.id))
        .all(|group| group.moves.is_empty() && group.drives.iter().all(|drive| map.drive_takes_new(*drive)));
    if !settled {
        return 0;
    }
    let Some(mut loads) = loads(map, class, stats) else { return 0 };
    let since = map.epoch.next();
    let mut limits = BTreeMap::new();
    for group in &map.groups {
        limits.entry(group.layout).or_insert_with(|| RackLimit::for_group(&conditions.racks, map, group.geometry));
    }
    let above = u128::from(above_percent) * WHOLE / 100;
    let mut moved = 0;
    while moved < AT_ONCE {
        loads.sort_by_key(|load| (Reverse(load.fill()), load.drive));
        let Some((from, to, slot)) = best_move(map, (stats, &limits), &loads, above) else { break };
        loads[from].used_bytes -= slot.bytes;
        loads[to].used_bytes += slot.bytes;
        loads[to].given_bytes += slot.bytes;
        give(&mut map.groups[slot.group], slot.index, loads[to].drive, since);
        moved += 1;
    }
    moved
}

/// Returns the load of every drive that takes new stripes, counting only the slots that the map assigns to it. Returns
/// `None` if one of these drives has no usable stats.
fn loads(map: &ClusterMap, class: DriveClass, stats: &BTreeMap<DriveId, &DriveStats>) -> Option<Vec<Load>> {
    let mut held: BTreeMap<DriveId, BTreeSet<PgId>> = BTreeMap::new();
    for group in &map.groups {
        group.drives.iter().for_each(|drive| {
            held.entry(*drive).or_default().insert(group.id);
        });
    }
    let load = |entry: &DriveEntry| {
        let (drive, host, takes) = (entry.id, entry.host, entry.health == DriveHealth::Well);
        let stats = stats.get(&drive).filter(|stats| stats.failure.is_empty() && stats.capacity_bytes > 0)?;
        let slots = held.get(&drive);
        // Chunks of slots that the drive no longer has are being erased, so they do not count.
        let own = stats.groups.iter().filter(|(pg, _)| slots.is_some_and(|slots| slots.contains(pg)));
        let (size_bytes, used_bytes) = (stats.capacity_bytes, own.map(|(_, bytes)| bytes).sum());
        Some(Load { drive, takes, host, size_bytes, used_bytes, given_bytes: 0 })
    };
    map.drives_of(class).filter(|drive| map.drive_takes_new(drive.id)).map(load).collect()
}

/// Picks the fullest drive that has a movable slot, the emptiest drive that can take one, and the largest slot that
/// fits. `loads` must be sorted fullest first.
fn best_move(
    map: &ClusterMap,
    (stats, limits): (&BTreeMap<DriveId, &DriveStats>, &BTreeMap<u32, RackLimit>),
    loads: &[Load],
    above: u128,
) -> Option<(usize, usize, Candidate)> {
    let emptiest = loads.iter().rfind(|load| load.takes)?.fill();
    let fullest = loads.iter().enumerate().take(TRIED).take_while(|(_, load)| load.fill() >= emptiest + above);
    for (from, full) in fullest {
        let slots = candidates(map, stats, full.drive);
        for (to, empty) in loads.iter().enumerate().rev().filter(|(_, load)| load.takes).take(TRIED) {
            let Some(gap) = full.fill().checked_sub(empty.fill()).filter(|gap| *gap >= above.max(1)) else { break };
            let fits = |slot: &&Candidate| {
                let group = &map.groups[slot.group];
                let beside = others(&members(map, group).collect::<Vec<_>>(), slot.index);
                full.part(slot.bytes) + empty.part(slot.bytes) <= gap
                    && !beside.contains(&empty.host)
                    && limits[&group.layout].admits_move(&beside, full.host, empty.host)
                    && stats.get(&empty.drive).is_some_and(|stats| !is_full(stats, empty.given_bytes + slot.bytes))
            };
            if let Some(slot) = slots.iter().filter(fits).max_by_key(|slot| (slot.bytes, Reverse(slot.group))) {
                return Some((from, to, *slot));
            }
        }
    }
    None
}

/// Returns the drive's non-empty slots that may move. A group moves one slot at a time, so that no host holds chunks of
/// two of its slots. A drive keeps one slot of each layout, so that the layout still includes it.
fn candidates(map: &ClusterMap, stats: &BTreeMap<DriveId, &DriveStats>, drive: DriveId) -> Vec<Candidate> {
    let of_group: BTreeMap<PgId, u64> =
        stats.get(&drive).map_or_else(BTreeMap::new, |s| s.groups.iter().copied().collect());
    let mut slots = Vec::new();
    let mut of_layout: BTreeMap<u32, usize> = BTreeMap::new();
    for (at, group) in map.groups.iter().enumerate() {
        let Some(index) = group.drives.iter().position(|has| *has == drive) else { continue };
        *of_layout.entry(group.layout).or_default() += 1;
        let bytes = of_group.get(&group.id).copied().unwrap_or(0);
        if bytes > 0 && group.moves.is_empty() && group.drives.iter().all(|drive| map.drive_takes_new(*drive)) {
            slots.push(Candidate { group: at, index, bytes });
        }
    }
    slots.retain(|slot| of_layout[&map.groups[slot.group].layout] > 1);
    slots
}

#[cfg(test)]
#[path = "balance_tests.rs"]
mod tests;
