//! Placement groups.
//!
//! A group is a list of drives on distinct hosts. Groups that were computed together form a *layout*, and new stripes go
//! to one layout. A drive that it lacks gets a new layout while the map is small, which moves no data. In a large map the
//! drive takes over some slots instead, because groups are never deleted.
//!
//! While hosts are down, new stripes go to narrower groups with the same parity, which costs space but not redundancy;
//! see [`geometry_for`]. Draining hosts count as down. `rebuild` reassigns the slots of lost drives.
//!
//! Warm drives have layouts of their own, always with the full code; see [`groups_for_rewrites`].

mod join;
mod layout;
pub(crate) mod targets;

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{DriveId, Geometry, HostId, PgId};
use forebay_wire::chunk::DriveStats;
use forebay_wire::details::Racks;
use forebay_wire::map::{ClusterMap, DriveClass, DriveEntry, DriveHealth, HostState, PlacementGroup};

/// A map with this many groups gets no new layout for a new drive.
const JOIN_FROM_GROUPS: usize = 1024;
/// A slot is oversized if it holds more than this fraction of its drive.
const OVERSIZED_PART: u64 = 10;

/// Drives by host.
type Members = BTreeMap<HostId, Vec<DriveId>>;

/// Returns the code for new stripes when `hosts` hosts are up in a cluster configured for `full`, or `None` if stripes
/// cannot be written safely.
///
/// Parity is kept as long as one data chunk still fits. Below that, data is mirrored on all hosts. A single host can be
/// written to only if the cluster has no parity.
pub fn geometry_for(full: Geometry, hosts: usize) -> Option<Geometry> {
    let parity = usize::from(full.parity);
    let narrowed = |data: usize, parity: usize| Some(Geometry { data: data as u8, parity: parity as u8 });
    if hosts >= full.width() {
        Some(full)
    } else if hosts > parity && hosts >= 2 {
        narrowed(hosts - parity, parity)
    } else if hosts >= 2 {
        narrowed(1, hosts - 1)
    } else if hosts == 1 && parity == 0 {
        narrowed(1, 0)
    } else {
        None
    }
}

/// [`regroup_in`] for a cluster without racks.
pub fn regroup(map: &mut ClusterMap) -> bool {
    regroup_in(map, &Racks::new())
}

/// Updates which groups are writable to match the drives that take new stripes. Returns whether anything changed.
///
/// Only groups of one layout are writable, and only those whose drives are all available. Unhealthy drives are excluded
/// as long as the others suffice for the same geometry.
pub(crate) fn regroup_in(map: &mut ClusterMap, racks: &Racks) -> bool {
    let hosts = hosts_for_new_stripes(map, DriveClass::Hot);
    let drives: BTreeSet<DriveId> = hosts.values().flatten().copied().collect();
    let chosen = geometry_for(map.geometry, hosts.len());
    let chosen = chosen.map(|geometry| choose_layout(map, racks, (DriveClass::Hot, geometry), &hosts));
    let (layout, mut changed) = (chosen.map(|(layout, _)| layout), chosen.is_some_and(|(_, changed)| changed));
    let warm = hosts_for_new_stripes(map, DriveClass::Warm);
    if warm.len() >= map.geometry.width() {
        changed |= choose_layout(map, racks, (DriveClass::Warm, map.geometry), &warm).1;
    }
    for group in &mut map.groups {
        let writable = Some(group.layout) == layout && group.drives.iter().all(|drive| drives.contains(drive));
        changed |= group.writable != writable;
        group.writable = writable;
    }
    changed
}

/// The drives of a class that take new stripes, without the unhealthy ones if the others suffice for the same geometry.
fn hosts_for_new_stripes(map: &ClusterMap, class: DriveClass) -> Members {
    let all = drives_by_host(map, &|drive| drive.class == class);
    let well = drives_by_host(map, &|drive| drive.class == class && drive.health == DriveHealth::Well);
    if geometry_for(map.geometry, well.len()) == geometry_for(map.geometry, all.len()) { well } else { all }
}

/// The groups of a class in which a rewrite may allocate, all of one layout. For warm drives, those are the usable groups
/// of the layout that reaches the most drives, and there are none while fewer than K+M hosts have one.
pub fn groups_for_rewrites(map: &ClusterMap, class: DriveClass) -> Vec<&PlacementGroup> {
    if class == DriveClass::Hot {
        return map.groups.iter().filter(|group| group.writable).collect();
    }
    let drives: BTreeSet<DriveId> = hosts_for_new_stripes(map, class).into_values().flatten().collect();
    let mut layouts: BTreeMap<u32, Vec<&PlacementGroup>> = BTreeMap::new();
    for group in map.groups.iter().filter(|group| group.class() == class && group.geometry == map.geometry) {
        if group.drives.iter().all(|drive| drives.contains(drive)) {
            layouts.entry(group.layout).or_default().push(group);
        }
    }
    let reach = |groups: &Vec<&PlacementGroup>| BTreeSet::from_iter(groups.iter().flat_map(|it| &it.drives)).len();
    layouts.into_values().max_by_key(reach).unwrap_or_default()
}

/// What a layout offers to the available drives.
#[derive(Default)]
struct Coverage {
    groups: usize,
    /// The drives that have a slot in it.
    known: BTreeSet<DriveId>,
    /// The drives of the groups that can be written.
    reached: BTreeSet<DriveId>,
}

/// Returns the layout for new stripes, and whether the map has changed for it. Among several that would do, it picks the
/// one whose usable groups cover the most drives, and the newest on a tie.
fn choose_layout(
    map: &mut ClusterMap,
    racks: &Racks,
    (class, geometry): (DriveClass, Geometry),
    hosts: &Members,
) -> (u32, bool) {
    let drives: BTreeSet<DriveId> = hosts.values().flatten().copied().collect();
    let mut usable: BTreeMap<u32, Coverage> = BTreeMap::new();
    for group in map.groups.iter().filter(|group| (group.class(), group.geometry) == (class, geometry)) {
        let coverage = usable.entry(group.layout).or_default();
        coverage.groups += 1;
        coverage.known.extend(&group.drives);
        if group.drives.iter().all(|drive| drives.contains(drive)) {
            coverage.reached.extend(&group.drives);
        }
    }
    usable.retain(|_, coverage| !coverage.reached.is_empty());
    let best = |admits: &dyn Fn(&Coverage) -> bool| {
        let admitted = usable.iter().filter(|(_, coverage)| admits(coverage));
        admitted.map(|(layout, coverage)| (coverage.reached.len(), *layout)).max().map(|(_, layout)| layout)
    };
    let wanted_groups = layout::group_count(geometry, hosts);
    let has_small_slots = |coverage: &Coverage| 2 * coverage.groups > wanted_groups;
    let is_complete = |coverage: &Coverage| coverage.known.is_superset(&drives);
    let is_outage = map.hosts.iter().any(|host| host.state == HostState::Down && !host.draining);
    let complete = best(&|it| is_complete(it) && has_small_slots(it));
    if let Some(layout) = complete.or_else(|| best(&|it| is_complete(it) && is_outage)) {
        return (layout, false);
    }
    if let Some(layout) = best(&has_small_slots).filter(|_| map.groups.len() >= JOIN_FROM_GROUPS)
        && join::add_newcomers(map, racks, layout, &drives)
    {
        return (layout, true);
    }
    // Each outage may need a layout of its own, which then gets little data.
    let count = if is_outage && usable.is_empty() { layout::least_group_count(geometry, hosts) } else { wanted_groups };
    let first = map.groups.iter().map(|group| group.id.0 + 1).max().unwrap_or(1);
    let number = class.next_layout(map);
    let groups = layout::lay_out(map, racks, (geometry, count), hosts, (first, number));
    map.groups.extend(groups);
    (number, true)
}

/// Returns the drives that take new stripes and satisfy `is_wanted`, by host.
fn drives_by_host(map: &ClusterMap, is_wanted: &dyn Fn(&DriveEntry) -> bool) -> Members {
    let mut out = Members::new();
    for drive in map.drives.iter().filter(|drive| map.drive_takes_new(drive.id) && is_wanted(drive)) {
        out.entry(drive.host).or_default().push(drive.id);
    }
    out
}

/// The sizes of the drives, in 16ths of the largest of their class. Drives of about one size have the same weight.
pub(crate) struct Weights(BTreeMap<DriveId, u64>);

impl Weights {
    const LARGEST: u64 = 16;

    pub fn of(map: &ClusterMap) -> Self {
        let mut weights = BTreeMap::new();
        for drives in DriveClass::ALL.map(|class| map.drives_of(class)) {
            let largest = u128::from(drives.clone().map(|drive| drive.capacity_bytes).max().unwrap_or(0).max(1));
            let weight = |bytes: u64| ((u128::from(bytes) * u128::from(Self::LARGEST) + largest / 2) / largest).max(1);
            weights.extend(drives.map(|drive| (drive.id, weight(drive.capacity_bytes) as u64)));
        }
        Self(weights)
    }

    pub fn get(&self, drive: DriveId) -> u64 {
        self.0.get(&drive).copied().unwrap_or(1)
    }
}

/// Ranks the candidates for one more slot, lowest first, so that slots end in proportion to weights. Candidates of the
/// `largest` weight rank by their slots, and often tie.
pub(crate) fn rank(slots: u32, weight: u64, largest: u64) -> u64 {
    (2 * u64::from(slots) + 1) * largest / (2 * weight.max(1))
}

/// Returns the groups whose data should be rewritten: one of their slots could not be rebuilt on a fairly full drive, and
/// the current layout has much smaller ones.
pub(crate) fn oversized_groups<'a>(map: &ClusterMap, reports: impl Iterator<Item = &'a DriveStats>) -> BTreeSet<PgId> {
    let mut sizes: BTreeMap<u32, usize> = BTreeMap::new();
    map.groups.iter().for_each(|group| *sizes.entry(group.layout).or_default() += 1);
    let current =
        DriveClass::ALL.map(|class| groups_for_rewrites(map, class).first().map_or(0, |it| sizes[&it.layout]));
    let is_coarse = |pg: &PgId| map.group(*pg).is_some_and(|it| 2 * sizes[&it.layout] <= current[it.class() as usize]);
    let large = reports.flat_map(|stats| {
        stats.groups.iter().filter(|(_, bytes)| *bytes > stats.capacity_bytes / OVERSIZED_PART).map(|(pg, _)| *pg)
    });
    large.filter(is_coarse).collect()
}

#[cfg(test)]
#[path = "placement_tests.rs"]
mod tests;
