//! Placement groups.
//!
//! A group is a list of drives on distinct hosts. Groups are laid out greedily so that every pair of hosts shares about
//! the same number of groups (approximately a balanced block design). Rebuilding a lost drive then reads evenly from
//! all others. Each group's positions are rotated, so that data and parity chunks spread evenly too.
//!
//! While hosts are down, new stripes go to narrower groups with the same parity, which costs space but not redundancy;
//! see [`geometry_for`]. Draining hosts count as down. Groups that were computed together form a *layout*. When hosts
//! or drives join that the current layout does not include, a new layout replaces it. `rebuild` reassigns the slots of
//! lost drives.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{DriveId, Geometry, HostId, PgId};
use forebay_wire::map::{ClusterMap, DriveEntry, DriveHealth, PlacementGroup};

/// Groups per host in a layout: enough to even out the load to within a few percent, few enough to keep the map small.
const GROUPS_PER_HOST: usize = 4;
/// Minimum number of groups per drive, provided that a host's drives are alike.
const GROUPS_PER_DRIVE: usize = 2;

/// Returns the code for new stripes when `hosts` hosts are up in a cluster configured for `full`, or `None` if stripes
/// cannot be written safely.
///
/// Parity is kept as long as one data chunk still fits. Below that, data is mirrored on all hosts. A single host can be
/// written to only if the cluster has no parity.
#[must_use]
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

/// Updates which groups are writable to match the drives that take new stripes. Returns whether anything changed.
///
/// Among the layouts that have the right geometry and include all these drives, it picks the one whose usable groups
/// cover the most drives, and the newest on a tie. If there is none, it computes a new layout. Only the groups of that
/// layout whose drives are all available are writable.
///
/// Unhealthy drives are excluded as long as the others suffice for the same geometry.
pub fn regroup(map: &mut ClusterMap) -> bool {
    let all = drives_by_host(map, &|_| true);
    let well = drives_by_host(map, &|drive| drive.health == DriveHealth::Well);
    let will_do = geometry_for(map.geometry, well.len()) == geometry_for(map.geometry, all.len());
    let hosts = if will_do { well } else { all };
    let target = geometry_for(map.geometry, hosts.len());
    let drives: BTreeSet<DriveId> = hosts.values().flatten().copied().collect();
    let layout = target.map(|geometry| {
        best_layout(map, geometry, &drives).unwrap_or_else(|| {
            let first = map.groups.iter().map(|group| group.id.0 + 1).max().unwrap_or(1);
            let layout = map.groups.iter().map(|group| group.layout + 1).max().unwrap_or(1);
            map.groups.extend(lay_out(geometry, &hosts, first, layout));
            layout
        })
    });
    let mut changed = false;
    for group in &mut map.groups {
        let writable = Some(group.layout) == layout && group.drives.iter().all(|drive| drives.contains(drive));
        changed |= group.writable != writable;
        group.writable = writable;
    }
    changed
}

fn best_layout(map: &ClusterMap, geometry: Geometry, drives: &BTreeSet<DriveId>) -> Option<u32> {
    let mut known: BTreeMap<u32, BTreeSet<DriveId>> = BTreeMap::new();
    let mut reached: BTreeMap<u32, BTreeSet<DriveId>> = BTreeMap::new();
    for group in map.groups.iter().filter(|group| group.geometry == geometry) {
        known.entry(group.layout).or_default().extend(&group.drives);
        if group.drives.iter().all(|drive| drives.contains(drive)) {
            reached.entry(group.layout).or_default().extend(&group.drives);
        }
    }
    let complete = reached.iter().filter(|(layout, _)| known[layout].is_superset(drives));
    complete.map(|(layout, reached)| (reached.len(), *layout)).max().map(|(_, layout)| layout)
}

/// Returns the drives that take new stripes and satisfy `is_wanted`, by host.
fn drives_by_host(map: &ClusterMap, is_wanted: &dyn Fn(&DriveEntry) -> bool) -> BTreeMap<HostId, Vec<DriveId>> {
    let mut out: BTreeMap<HostId, Vec<DriveId>> = BTreeMap::new();
    for drive in map.drives.iter().filter(|drive| map.drive_takes_new(drive.id) && is_wanted(drive)) {
        out.entry(drive.host).or_default().push(drive.id);
    }
    out
}

/// Lays out groups of `geometry` over `hosts`, with ids starting at `first`. Needs at least `geometry.width()` hosts.
fn lay_out(geometry: Geometry, hosts: &BTreeMap<HostId, Vec<DriveId>>, first: u32, layout: u32) -> Vec<PlacementGroup> {
    let most = hosts.values().map(Vec::len).max().unwrap_or(0);
    let count = (hosts.len() * GROUPS_PER_HOST).max((hosts.len() * most * GROUPS_PER_DRIVE).div_ceil(geometry.width()));
    let names: Vec<HostId> = hosts.keys().copied().collect();
    let mut host_load = vec![0u32; names.len()];
    let mut pair_load = vec![vec![0u32; names.len()]; names.len()];
    let mut drive_load: BTreeMap<DriveId, u32> = BTreeMap::new();
    let mut groups = Vec::new();
    for n in 0..count {
        let mut members: Vec<usize> = Vec::new();
        while members.len() < geometry.width() {
            let best = (0..names.len())
                .filter(|host| !members.contains(host))
                .min_by_key(|&host| {
                    let shared: u32 = members.iter().map(|&member| pair_load[host][member]).sum();
                    (host_load[host], shared, (host + n) % names.len())
                })
                .expect("as many hosts as the group is wide");
            members.push(best);
        }
        for &a in &members {
            host_load[a] += 1;
            members.iter().filter(|&&b| b != a).for_each(|&b| pair_load[a][b] += 1);
        }
        members.sort_unstable();
        members.rotate_left(n % geometry.width());
        let drives = members
            .iter()
            .map(|&host| {
                let drives = &hosts[&names[host]];
                let drive = *drives
                    .iter()
                    .min_by_key(|drive| (drive_load.get(drive).copied().unwrap_or(0), **drive))
                    .expect("a host has a drive");
                *drive_load.entry(drive).or_default() += 1;
                drive
            })
            .collect();
        let id = PgId(first + n as u32);
        groups.push(PlacementGroup { id, geometry, drives, writable: true, layout, moves: Vec::new() });
    }
    groups
}

#[cfg(test)]
#[path = "placement_tests.rs"]
mod tests;
