//! Checks whether a host's data could be rebuilt on the other hosts. Without reserved space
//! ([`spare_percent`](forebay_wire::map::Settings::spare_percent)), a cluster can be filled completely. This check
//! warns the administrator once losing a host would leave stripes degraded.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use forebay_types::{DriveId, HostId, PgId};
use forebay_wire::chunk::DriveStats;
use forebay_wire::cluster::ClusterStatus;

use crate::rebuild::members;

/// The host with the most data, and how much of that could not be rebuilt elsewhere.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RebuildShortfall {
    /// The host with the most data.
    pub host: HostId,
    /// Total size of its live chunks.
    pub live_bytes: u64,
    /// The part of `live_bytes` in slots that no other host could take.
    pub homeless_bytes: u64,
}

/// Returns what could not be rebuilt if the host with the most data were lost, or `None` if everything fits. Also
/// returns `None` if stripes span all hosts: then nothing can be rebuilt, however much space is free.
#[must_use]
pub fn no_room(status: &ClusterStatus) -> Option<RebuildShortfall> {
    let map = &status.map;
    let of_drive: BTreeMap<DriveId, &DriveStats> = status.drives.iter().map(|stats| (stats.drive, stats)).collect();
    let mut hosts: BTreeMap<HostId, (u64, u64)> = BTreeMap::new();
    for drive in map.drives.iter().filter(|drive| map.drive_takes_new(drive.id)) {
        let Some(stats) = of_drive.get(&drive.id).filter(|stats| stats.failure.is_empty()) else { continue };
        let (live_bytes, free_bytes) = hosts.entry(drive.host).or_default();
        *live_bytes += stats.live_bytes;
        *free_bytes += stats.free_bytes;
    }
    if hosts.len() <= map.geometry.width() {
        return None;
    }
    let (host, (live_bytes, _)) = hosts.iter().map(|(host, has)| (*host, *has)).max_by_key(|(_, has)| has.0)?;
    hosts.remove(&host);
    let on_host = map.drives.iter().filter(|drive| drive.host == host).filter_map(|drive| of_drive.get(&drive.id));
    let mut slots: Vec<(PgId, u64)> = on_host.flat_map(|stats| stats.groups.iter().copied()).collect();
    slots.sort_by_key(|(group, bytes)| (Reverse(*bytes), *group));
    let mut homeless_bytes = 0;
    for (group, bytes) in slots {
        let Some(group) = map.group(group) else { continue };
        let beside: Vec<HostId> = members(map, group).map(|(_, host)| host).collect();
        let free = hosts.iter_mut().filter(|(host, _)| !beside.contains(host)).map(|(_, (_, free_bytes))| free_bytes);
        match free.max().filter(|free_bytes| **free_bytes >= bytes) {
            Some(free_bytes) => *free_bytes -= bytes,
            None => homeless_bytes += bytes,
        }
    }
    (homeless_bytes > 0).then_some(RebuildShortfall { host, live_bytes, homeless_bytes })
}

#[cfg(test)]
#[path = "spare_capacity_tests.rs"]
mod tests;
