//! Computes a layout.
//!
//! Groups are laid out greedily. Hosts and drives get slots in proportion to their sizes, and every pair of hosts shares
//! about the same number of groups (approximately a balanced block design). Rebuilding a lost host then reads evenly from
//! all others. Each group's positions are rotated, so that data and parity chunks spread evenly too.

use std::collections::BTreeMap;

use forebay_types::{DriveId, Geometry, HostId, PgId};
use forebay_wire::details::Racks;
use forebay_wire::map::{ClusterMap, PlacementGroup};

use super::{Members, Weights, rank};
use crate::racks::RackLimit;

/// Groups for each drive. With 4+2, a drive then has 24 slots, and a full one can be spread over a few fairly full ones.
const GROUPS_PER_DRIVE: usize = 4;
/// A layout has no more groups than this, unless it must. Every client fetches the map.
const GROUPS_MAX: usize = 8192;

/// The number of groups of a layout that is meant to last.
pub(super) fn group_count(geometry: Geometry, hosts: &Members) -> usize {
    let drives: usize = hosts.values().map(Vec::len).sum();
    (drives * GROUPS_PER_DRIVE).min(GROUPS_MAX).max(least_group_count(geometry, hosts))
}

/// The fewest groups that load the hosts evenly, and give each drive two slots if the drives are alike.
pub(super) fn least_group_count(geometry: Geometry, hosts: &Members) -> usize {
    let most = hosts.values().map(Vec::len).max().unwrap_or(0);
    (hosts.len() * GROUPS_PER_DRIVE).max((hosts.len() * most * 2).div_ceil(geometry.width()))
}

/// Lays out `count` groups over `hosts`, with ids from `first` on. Needs at least `geometry.width()` hosts.
pub(super) fn lay_out(
    map: &ClusterMap,
    racks: &Racks,
    (geometry, count): (Geometry, usize),
    hosts: &Members,
    (first, layout): (u32, u32),
) -> Vec<PlacementGroup> {
    let (names, weights): (Vec<HostId>, _) = (hosts.keys().copied().collect(), Weights::of(map));
    let limit = RackLimit::for_chunks(racks, geometry, names.iter().copied());
    let sizes: Vec<u64> = hosts.values().map(|drives| drives.iter().map(|drive| weights.get(*drive)).sum()).collect();
    let largest = sizes.iter().copied().max().unwrap_or(1);
    let drives_per_host = hosts.values().map(Vec::len).max().unwrap_or(1);
    let mut host_load = vec![0u32; names.len()];
    let mut pair_load = vec![vec![0u32; names.len()]; names.len()];
    let mut drive_load: BTreeMap<DriveId, u32> = BTreeMap::new();
    let mut groups = Vec::new();
    for n in 0..count {
        // A layout must include every drive, however small.
        let turn = |host: usize| {
            (host_load[host] as usize >= hosts[&names[host]].len(), rank(host_load[host], sizes[host], largest))
        };
        let turns: Vec<(bool, u64)> = (0..names.len()).map(turn).collect();
        let (mut members, mut beside): (Vec<usize>, Vec<HostId>) = (Vec::new(), Vec::new());
        let mut shared = vec![0u32; names.len()];
        while members.len() < geometry.width() {
            let best = (0..names.len())
                .filter(|host| !members.contains(host) && limit.admits(&beside, names[*host]))
                .min_by_key(|&host| (turns[host], shared[host], (host + n) % names.len()))
                .expect("as many hosts as the group is wide, and no limit that they cannot keep");
            members.push(best);
            beside.push(names[best]);
            shared.iter_mut().zip(&pair_load[best]).for_each(|(sum, groups)| *sum += groups);
        }
        for &a in &members {
            host_load[a] += 1;
            members.iter().filter(|&&b| b != a).for_each(|&b| pair_load[a][b] += 1);
        }
        members.sort_unstable();
        // Hosts use their drives in turn, so a rotation with every group could give a drive nothing but parity.
        members.rotate_left(n / drives_per_host % geometry.width());
        let drives = members.iter().map(|&host| next_drive(&hosts[&names[host]], &weights, &mut drive_load)).collect();
        let id = PgId(first + n as u32);
        groups.push(PlacementGroup { id, geometry, drives, writable: false, layout, moves: Vec::new() });
    }
    groups
}

/// Picks one of a host's drives for its next slot.
fn next_drive(drives: &[DriveId], weights: &Weights, loads: &mut BTreeMap<DriveId, u32>) -> DriveId {
    let turn = |drive: &DriveId| {
        let slots = loads.get(drive).copied().unwrap_or(0);
        (slots > 0, rank(slots, weights.get(*drive), Weights::LARGEST * 64), *drive)
    };
    let drive = drives.iter().copied().min_by_key(turn).expect("a host has a drive");
    *loads.entry(drive).or_default() += 1;
    drive
}
