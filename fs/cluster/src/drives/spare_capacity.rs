//! Checks whether the data of a host or drive could be rebuilt on the other drives. Without reserved space
//! ([`spare_percent`](forebay_wire::map::Settings::spare_percent)), a cluster can be filled completely. This check
//! warns the administrator once losing a host would leave stripes degraded, and refuses a drain that could not end.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{DriveId, HostId, PgId};
use forebay_wire::chunk::DriveStats;
use forebay_wire::cluster::ClusterStatus;
use forebay_wire::map::{ClusterMap, DriveClass};

use crate::placement::groups_for_rewrites;
use crate::placement::targets::{Conditions, Targets};
use crate::rebuild::{give, is_given_up, members};
use crate::{missing_hosts, usable_space};

/// The host or drive with the most data, and how much of that could not be rebuilt elsewhere.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RebuildShortfall {
    pub host: HostId,
    /// Its drive, if stripes span all hosts. Only the drives of the same host can then take over.
    pub drive: Option<DriveId>,
    /// Total size of its live chunks.
    pub live_bytes: u64,
    /// The part of `live_bytes` in slots that no other drive could take.
    pub homeless_bytes: u64,
}

/// Returns what could not be rebuilt if the host with the most data were lost, or `None` if everything fits. If stripes
/// span all hosts, no host can be rebuilt however much space is free, and it checks the fullest drive that has a neighbour.
pub fn no_room(status: &ClusterStatus) -> Option<RebuildShortfall> {
    DriveClass::ALL.into_iter().find_map(|class| shortfall(status, class))
}

fn shortfall(status: &ClusterStatus, class: DriveClass) -> Option<RebuildShortfall> {
    let map = &status.map;
    let mut hosts: BTreeMap<HostId, Vec<&DriveStats>> = BTreeMap::new();
    let of_class = status.drives.iter().filter(|stats| map.drive_class(stats.drive) == class);
    for stats in of_class.filter(|stats| stats.failure.is_empty() && map.drive_takes_new(stats.drive)) {
        hosts.entry(map.drive(stats.drive)?.host).or_default().push(stats);
    }
    let live_bytes = |drives: &[&DriveStats]| drives.iter().map(|stats| stats.live_bytes).sum::<u64>();
    let has_spare_host = hosts.len() > map.geometry.width();
    let failures = hosts.iter().flat_map(|(host, drives)| {
        let together = if has_spare_host { drives.len() } else { 1 };
        drives.chunks(together).filter(|_| has_spare_host || drives.len() > 1).map(|lost| (*host, lost))
    });
    let (host, lost) = failures.max_by_key(|(_, lost)| live_bytes(lost))?;
    let mut free: Vec<(HostId, u64)> = Vec::new();
    for (host, drives) in &hosts {
        let others = drives.iter().filter(|stats| lost.iter().all(|lost| lost.drive != stats.drive));
        free.extend(others.map(|stats| (*host, stats.free_bytes)));
    }
    let mut slots: Vec<(PgId, u64)> = lost.iter().flat_map(|stats| stats.groups.iter().copied()).collect();
    slots.sort_by_key(|(group, bytes)| (Reverse(*bytes), *group));
    let mut homeless_bytes = 0;
    for (group, bytes) in slots {
        let Some(group) = map.group(group) else { continue };
        let beside: Vec<HostId> = members(map, group).map(|(_, other)| other).filter(|other| *other != host).collect();
        let free = free.iter_mut().filter(|(host, _)| !beside.contains(host)).map(|(_, free_bytes)| free_bytes);
        match free.max().filter(|free_bytes| **free_bytes >= bytes) {
            Some(free_bytes) => *free_bytes -= bytes,
            None => homeless_bytes += bytes,
        }
    }
    let drive = (!has_spare_host).then(|| lost[0].drive);
    (homeless_bytes > 0).then(|| RebuildShortfall { host, drive, live_bytes: live_bytes(lost), homeless_bytes })
}

/// Gives each slot of the drives that `drained` adds to the leaving ones to its next drive, and returns why that drain
/// could not end. A hot drive that is down is no obstacle: its data has to be rebuilt in any case.
pub fn check_drain(status: &ClusterStatus, mut drained: ClusterMap) -> Result<(), String> {
    let (before, map) = (&status.map, &mut drained);
    if missing_hosts(map) > missing_hosts(before) {
        return Err("too few hosts would be left for the metadata replicas: add a host first".into());
    }
    let reports = status.drives.iter().map(|stats| (stats.drive, stats)).collect();
    let conditions = Conditions { reports, ..Conditions::default() };
    let (mut targets, mut retired) = (Targets::new(map, &conditions), BTreeSet::new());
    for (at, group) in before.groups.iter().enumerate() {
        for (index, &drive) in group.drives.iter().enumerate() {
            if targets.slot_bytes(group.id) == 0 || before.drive_is_leaving(drive) || !map.drive_is_leaving(drive) {
                continue;
            }
            let is_warm = is_given_up(map, group, drive);
            match targets.best(map, (at, index), &|_| false) {
                Some(target) if target.has_room || !is_warm && target.fits != Some(false) => {
                    give(&mut map.groups[at], index, target.drive, before.epoch);
                    targets.note(map, (at, index));
                }
                _ if is_warm => drop(retired.insert(group.id)),
                _ if !before.drive_is_up(drive) => {}
                Some(_) => return Err(format!("no other drive has room for the data of {drive}: add one first")),
                None => {
                    return Err(format!(
                        "every other host that is up has a chunk of the stripes on {drive}: add a host or a drive first"
                    ));
                }
            }
        }
    }
    let retiring = map.groups.iter().filter(|group| map.is_retiring(group));
    let bytes: u64 = retiring.map(|group| targets.slot_bytes(group.id) * u64::from(group.geometry.data)).sum();
    let classes = DriveClass::ALL.into_iter().filter(|class| !groups_for_rewrites(map, *class).is_empty());
    let free: u64 = classes.filter_map(|class| usable_space(map, class, &status.drives)).map(|it| it.free_bytes).sum();
    if !retired.is_empty() && bytes > free {
        let [bytes, free] = [bytes, free].map(|bytes| bytes >> 20);
        return Err(format!("{bytes} MiB of warm data would have to move, and {free} MiB are free: add drives first"));
    }
    Ok(())
}

#[cfg(test)]
#[path = "spare_capacity_tests.rs"]
mod tests;
