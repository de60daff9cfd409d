//! Builds a snapshot from the cluster group's report, without any I/O.

use std::collections::{BTreeMap, BTreeSet};

use forebay_cluster::{missing_hosts, no_room, racks_suffice};
use forebay_types::{DriveId, HostId};
use forebay_wire::chunk::DriveStats;
use forebay_wire::cluster::{ClusterStatus, WaitsFor};
use forebay_wire::details::{ClusterDetails, DriveSpace};
use forebay_wire::map::{ClusterMap, DriveClass, DriveEntry, DriveHealth, DriveState, HostEntry, HostState};

use super::{
    Capacity, ClusterFailure, Drive, DriveCondition, Filesystem, Host, Progress, Rebuild, Redundancy, Status, Tier,
    slots,
};
use crate::alerts;

type Reports<'a> = BTreeMap<DriveId, &'a DriveStats>;

impl Status {
    /// Returns what the cluster group's report shows, with the verdict on it. Versions, clocks, usage, the tiers'
    /// reachability and the stager need further requests, and are absent.
    #[must_use]
    pub fn of_cluster(report: &ClusterStatus) -> Self {
        // The cluster keeps the last report of a host that is down.
        let is_current = |drive| report.map.drive(drive).is_some_and(|it| super::margin::is_up(&report.map, it.host));
        let current = report.drives.iter().filter(|stats| is_current(stats.drive) || !stats.failure.is_empty());
        let reports: Reports<'_> = current.map(|stats| (stats.drive, stats)).collect();
        let leads = super::margin::leads(report);
        let mut status = Self::of_map(&report.map, &reports);
        for host in &mut status.hosts {
            host.leads = Some(leads.get(&HostId(host.id)).copied().unwrap_or(0));
        }
        for filesystem in &mut status.filesystems {
            filesystem.sessions =
                Some(report.sessions.iter().filter(|(_, _, name, _)| *name == filesystem.name).count());
        }
        status.sessions = Some(report.sessions.len());
        [status.capacity, status.warm_capacity] = DriveClass::ALL.map(|class| capacity(report, class));
        status.background.balance = Progress::of_balance(report);
        status.redundancy = Some(redundancy(report, report.map.shards.len() - leads.values().sum::<usize>()));
        status.health = alerts::health(&alerts::evaluate(&status));
        status
    }

    /// Adds the racks and the paused work.
    pub(super) fn add_details(&mut self, report: &ClusterStatus, details: &ClusterDetails) {
        for host in &mut self.hosts {
            host.rack = details.racks.get(&HostId(host.id)).cloned();
        }
        self.racks = super::margin::racks(report, &details.racks);
        if let Some(redundancy) = &mut self.redundancy {
            redundancy.racks_suffice = racks_suffice(&details.racks, &report.map, report.map.geometry);
        }
        self.background.paused = details.paused.iter().copied().collect();
    }

    /// Returns what is left when the cluster does not report: the names and sizes of its last known map.
    pub(super) fn of_failure(error: ClusterFailure, map: Option<&ClusterMap>) -> Self {
        let mut status = map.map(|map| Self::of_map(map, &Reports::new())).unwrap_or_default();
        status.drives.iter_mut().for_each(|drive| drive.state = DriveCondition::Unknown);
        status.hosts.iter_mut().for_each(|host| host.slow = false);
        Self { error: Some(error), ..status }
    }

    /// Returns what a map and the given drive reports show.
    fn of_map(map: &ClusterMap, reports: &Reports<'_>) -> Self {
        let filesystems = map.filesystems.iter().map(|entry| Filesystem {
            id: entry.id.0,
            name: entry.name.clone(),
            compression: entry.compression.to_string(),
            ..Filesystem::default()
        });
        let tiers = map.tiers.iter().map(|entry| Tier {
            id: entry.id.0,
            filesystem: map.filesystems.iter().find(|fs| fs.id == entry.fs).map_or("", |fs| &fs.name).to_owned(),
            name: entry.name.clone(),
            url: entry.url.clone(),
            ..Tier::default()
        });
        Self {
            cluster: map.name.clone(),
            epoch: map.epoch.0,
            geometry: map.geometry.to_string(),
            hosts: map.hosts.iter().map(|entry| host(map, entry, reports)).collect(),
            drives: map.drives.iter().map(|entry| drive(map, entry, reports.get(&entry.id).copied())).collect(),
            filesystems: filesystems.collect(),
            tiers: tiers.collect(),
            ..Self::default()
        }
    }
}

fn host(map: &ClusterMap, entry: &HostEntry, reports: &Reports<'_>) -> Host {
    let drives = || map.drives.iter().filter(|drive| drive.host == entry.id);
    Host {
        id: entry.id.0,
        name: entry.name.clone(),
        address: entry.address.clone(),
        up: entry.state == HostState::Up,
        draining: entry.draining,
        slow: entry.slow,
        drives: drives().count(),
        capacity_bytes: drives().map(|drive| drive.capacity_bytes).sum(),
        free_bytes: drives()
            .filter_map(|drive| reports.get(&drive.id))
            .map(|stats| stats.free_bytes)
            .reduce(u64::saturating_add),
        ..Host::default()
    }
}

fn drive(map: &ClusterMap, entry: &DriveEntry, stats: Option<&DriveStats>) -> Drive {
    let up = map.drive_is_up(entry.id);
    let state = match (entry.state, entry.health) {
        (DriveState::Failed, _) => DriveCondition::Failed,
        _ if !up => DriveCondition::Down,
        (_, DriveHealth::Well) => DriveCondition::Up,
        (_, DriveHealth::Slow) => DriveCondition::Slow,
        (_, DriveHealth::Damaging) => DriveCondition::Damaging,
    };
    let is_full = |stats: &DriveStats| stats.failure.is_empty() && forebay_cluster::is_full(map, stats);
    Drive {
        id: entry.id.0,
        host: map.host(entry.host).map_or_else(|| entry.host.to_string(), |host| host.name.clone()),
        state,
        class: entry.class,
        draining: entry.draining,
        capacity_bytes: entry.capacity_bytes,
        live_bytes: stats.map(|stats| stats.live_bytes),
        free_bytes: stats.map(|stats| stats.free_bytes),
        full: up && stats.is_some_and(is_full),
        damaged_chunks: stats.map_or(0, |stats| stats.damaged_chunks),
        failure: stats.map(|stats| stats.failure.clone()).filter(|failure| !failure.is_empty()),
        uuid: entry.uuid.to_string(),
        path: None,
    }
}

/// Computes the space as `statfs` does.
fn capacity(report: &ClusterStatus, class: DriveClass) -> Option<Capacity> {
    let DriveSpace { total_bytes, free_bytes } =
        forebay_cluster::usable_space(&report.map, class, &report.drives).filter(|space| space.total_bytes > 0)?;
    Some(Capacity {
        total_bytes,
        used_bytes: total_bytes.saturating_sub(free_bytes),
        free_bytes,
        ..Capacity::default()
    })
}

fn redundancy(report: &ClusterStatus, leaderless_shards: usize) -> Redundancy {
    let map = &report.map;
    let moving = slots::slots(report);
    let lost: Vec<_> = moving.iter().filter(|slot| !slot.is_whole(map)).collect();
    let rebuild = (!lost.is_empty()).then(|| {
        let (done_bytes, total_bytes, eta_s) = slots::progress(report, lost.iter().copied());
        let stalled = lost.iter().find_map(|slot| slot.reason()).map(str::to_owned);
        Rebuild { done_bytes, total_bytes, bytes_per_sec: report.rebuild.bytes_per_sec, eta_s, stalled }
    });
    let with_data: BTreeSet<_> = report.drives.iter().flat_map(|stats| &stats.groups).map(|(id, _)| *id).collect();
    let (mut unreadable_groups, mut exposed_groups) = (0, 0);
    for group in super::margin::groups_with_data(report) {
        let (available, needed) = (slots::available_slots(map, group), usize::from(group.geometry.data));
        unreadable_groups += usize::from(available < needed);
        exposed_groups += usize::from(available == needed && available < group.drives.len());
    }
    let waiting = &report.rebuild.waiting;
    let blocked_drives = waiting.iter().filter(|drive| drive.what == WaitsFor::Spare).count();
    let degraded_stripes = slots::lacking(report);
    let shortfall = no_room(report);
    let short_host = shortfall.filter(|found| found.drive.is_none()).and_then(|found| map.host(found.host));
    let codes = with_data.iter().filter_map(|id| map.group(*id)).map(|group| group.geometry);
    let weakest = codes.min_by_key(|code| (code.parity, code.data));
    Redundancy {
        whole: rebuild.is_none() && degraded_stripes == 0 && waiting.is_empty() && report.rebuild.unheard.is_empty(),
        degraded_stripes,
        unreadable_groups,
        exposed_groups,
        writable: map.groups.iter().any(|group| group.writable),
        leaderless_shards,
        metadata_hosts_missing: missing_hosts(map),
        copying_shards: super::margin::copying_shards(report),
        stalled_hosts: super::margin::stalled_hosts(report),
        tolerated_failures: super::margin::tolerated_failures(report),
        awaited_drives: waiting.len() - blocked_drives,
        blocked_drives,
        no_room_for_host: short_host.map(|host| host.name.clone()),
        no_room_for_drive: shortfall.and_then(|found| found.drive).map(|drive| drive.0),
        racks_suffice: false,
        weakest_geometry: weakest.map(|code| code.to_string()),
        rebuild,
    }
}
