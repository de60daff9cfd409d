//! Describes administrative requests and changes of the map as events.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{DriveId, FsId, HostId};
use forebay_wire::cluster::AdminRequest;
use forebay_wire::event::EventCategory::{self, Cluster, Drive, Filesystem, Host, Rebuild, Tier};
use forebay_wire::event::EventSeverity::{Critical, Info, Warning};
use forebay_wire::event::{EventBody, EventSeverity};
use forebay_wire::map::{ClusterMap, DriveHealth, DriveState, HostState, Settings};
use forebay_wire::snapshot::SnapshotAdmin;

use crate::snapshots::Catalog;

/// The actor of the events that the cluster group records by itself.
pub(crate) const CLUSTER_ACTOR: &str = "cluster";

/// The parts of a map whose changes are events.
pub(crate) struct MapSummary {
    hosts: BTreeMap<HostId, (HostState, bool)>,
    drives: BTreeMap<DriveId, (DriveState, DriveHealth)>,
    /// The drives that slots are moving away from.
    sources: BTreeSet<DriveId>,
}

impl MapSummary {
    pub fn of(map: &ClusterMap) -> Self {
        let moves = map.groups.iter().flat_map(|group| &group.moves);
        Self {
            hosts: map.hosts.iter().map(|host| (host.id, (host.state, host.slow))).collect(),
            drives: map.drives.iter().map(|drive| (drive.id, (drive.state, drive.health))).collect(),
            sources: moves.flat_map(|slot| slot.from.iter().copied()).collect(),
        }
    }

    /// Returns the events between this summary and `map`, and becomes the summary of `map`.
    pub fn advance(&mut self, map: &ClusterMap) -> Vec<EventBody> {
        let old = std::mem::replace(self, Self::of(map));
        let mut events = Vec::new();
        let mut add = |category: EventCategory, severity: EventSeverity, text: String| {
            events.push(EventBody { category, severity, actor: CLUSTER_ACTOR.into(), text });
        };
        for host in &map.hosts {
            let Some((state, slow)) = old.hosts.get(&host.id) else { continue };
            match (state, host.state) {
                (HostState::Up, HostState::Down) => add(Host, Critical, format!("host {} is down", host.name)),
                (HostState::Down, HostState::Up) => add(Host, Info, format!("host {} is up", host.name)),
                _ => {}
            }
            match (slow, host.slow) {
                (false, true) => add(Host, Warning, format!("host {} is slow", host.name)),
                (true, false) => add(Host, Info, format!("host {} is no longer slow", host.name)),
                _ => {}
            }
        }
        for drive in &map.drives {
            let Some((state, health)) = old.drives.get(&drive.id) else { continue };
            let text = |what: &str| format!("{} {what}", drive_name(map, drive.id));
            match drive.state {
                _ if drive.state == *state => {}
                DriveState::Failed => add(Drive, Critical, text("is down")),
                DriveState::Active => add(Drive, Info, text("is up")),
            }
            match drive.health {
                _ if drive.health == *health => {}
                DriveHealth::Well => add(Drive, Info, text("is healthy again")),
                DriveHealth::Slow => add(Drive, Warning, text("is slow")),
                DriveHealth::Damaging => add(Drive, Critical, text("corrupts or loses data")),
            }
        }
        for drive in self.sources.difference(&old.sources) {
            let name = drive_name(map, *drive);
            match map.drive_is_up(*drive) {
                true => add(Rebuild, Info, format!("began to move data from {name}")),
                false => add(Rebuild, Warning, format!("began to rebuild the data of {name}")),
            }
        }
        for drive in old.sources.difference(&self.sources) {
            add(Rebuild, Info, format!("the rebuild or move of data from {} has ended", drive_name(map, *drive)));
        }
        events
    }
}

fn drive_name(map: &ClusterMap, drive: DriveId) -> String {
    match map.drive(drive).and_then(|entry| map.host(entry.host)) {
        Some(host) => format!("{drive} of host {}", host.name),
        None => drive.to_string(),
    }
}

pub(crate) fn filesystem_name(map: &ClusterMap, fs: FsId) -> &str {
    map.filesystems.iter().find(|entry| entry.id == fs).map_or("", |entry| entry.given_name())
}

pub(crate) fn snapshot_name(map: &ClusterMap, catalog: &Catalog, id: FsId) -> String {
    match catalog.entries.get(&id) {
        Some(entry) => format!("snapshot '{}' of filesystem '{}'", entry.name, filesystem_name(map, entry.fs)),
        None => format!("snapshot {}", id.snapshot_number()),
    }
}

fn of_snapshot_request(map: &ClusterMap, catalog: &Catalog, request: &SnapshotAdmin) -> String {
    let of = |fs: &FsId| format!("of filesystem '{}'", filesystem_name(map, *fs));
    let snapshot = |id: &FsId| snapshot_name(map, catalog, *id);
    match request {
        SnapshotAdmin::Create { fs, name } => format!("began to take snapshot '{name}' {}", of(fs)),
        SnapshotAdmin::Delete { id, force: false } => format!("began to delete {}", snapshot(id)),
        SnapshotAdmin::Delete { id, force: true } => format!("began to delete {} by force", snapshot(id)),
        SnapshotAdmin::Restore { id } => format!("began to restore {}", snapshot(id)),
        SnapshotAdmin::Clone { id, name } => format!("began to clone {} as '{name}'", snapshot(id)),
        SnapshotAdmin::SetSchedule(new) => {
            format!("set schedule '{}' {}: every {} s, keep {}", new.name, of(&new.fs), new.every_s, new.keep)
        }
        SnapshotAdmin::RemoveSchedule { fs, name } => format!("removed schedule '{name}' {}", of(fs)),
    }
}

/// Describes `request`, given the map before it. A tier's URL and settings are left out: they can hold credentials.
pub(crate) fn of_request(map: &ClusterMap, catalog: &Catalog, actor: String, request: &AdminRequest) -> EventBody {
    let draining = |drain: &bool| if *drain { "began to drain" } else { "stopped draining" };
    let forced = |force: &bool| if *force { " by force" } else { "" };
    let attached = |fs: &str, name: &str| (Tier, format!("attached tier '{name}' to filesystem '{fs}'"));
    let (category, text) = match request {
        AdminRequest::CreateFs { name, .. } => (Filesystem, format!("created filesystem '{name}'")),
        AdminRequest::CreateOwnedFs(new) => (
            Filesystem,
            format!("created {}filesystem '{}'", if new.key.is_some() { "encrypted " } else { "" }, new.name),
        ),
        AdminRequest::UpdateFs { name, compression } => {
            (Filesystem, format!("set the compression of filesystem '{name}' to {compression}"))
        }
        AdminRequest::DeleteFs { fs, finish } => {
            let name = filesystem_name(map, *fs);
            (Filesystem, format!("{} filesystem '{name}'", if *finish { "deleted" } else { "began to delete" }))
        }
        AdminRequest::Snapshot(request) => (Filesystem, of_snapshot_request(map, catalog, request)),
        AdminRequest::Access(change) => (EventCategory::Access, crate::access::describe(change)),
        AdminRequest::AttachTier(tier) | AdminRequest::ReattachTier { tier, .. } => attached(&tier.fs, &tier.name),
        AdminRequest::AttachStore { fs, name, .. } => attached(fs, name),
        AdminRequest::UpdateTier { fs, name, .. } => {
            (Tier, format!("changed the settings of tier '{name}' of filesystem '{fs}'"))
        }
        AdminRequest::DetachTier { fs, name } => (Tier, format!("detached tier '{name}' from filesystem '{fs}'")),
        AdminRequest::AddHost(host) => (Host, format!("added host {} at {}", host.name, host.address)),
        AdminRequest::SetAddresses(hosts) => (Host, crate::hosts::addresses::describe(map, hosts)),
        AdminRequest::DrainHost { name, drain } => (Host, format!("{} host {name}", draining(drain))),
        AdminRequest::RemoveHost { name, force } => (Host, format!("removed host {name}{}", forced(force))),
        AdminRequest::AddDrives { host, .. } => (Drive, format!("added drives to host {host}")),
        AdminRequest::AddWarmDrives { host, .. } => (Drive, format!("added warm drives to host {host}")),
        AdminRequest::DrainDrive { drive, drain } => {
            (Drive, format!("{} {}", draining(drain), drive_name(map, *drive)))
        }
        AdminRequest::RemoveDrive { drive, force } => {
            (Drive, format!("removed {}{}", drive_name(map, *drive), forced(force)))
        }
        AdminRequest::FinishUpgrade(level) => (Cluster, format!("finished the upgrade to cluster level {level}")),
        AdminRequest::SetRack { hosts, rack: Some(rack) } => {
            (Host, format!("put {} into rack {rack}", hosts.join(", ")))
        }
        AdminRequest::SetRack { hosts, rack: None } => (Host, format!("cleared the rack of {}", hosts.join(", "))),
        AdminRequest::SetGeometry(code) => {
            (Cluster, format!("changed the erasure code from {} to {code}", map.geometry))
        }
        AdminRequest::SetPaused(changes) => {
            let each =
                changes.iter().map(|(work, pause)| format!("{} {work}", if *pause { "paused" } else { "resumed" }));
            (Cluster, each.collect::<Vec<_>>().join(", "))
        }
        AdminRequest::Configure(new) => {
            let pairs = numbers(&map.settings).into_iter().zip(numbers(new)).filter(|(old, new)| old != new);
            let changes: Vec<_> = pairs.map(|((name, old), (_, new))| format!("{name} from {old} to {new}")).collect();
            (Cluster, format!("changed {}", changes.join(", ")))
        }
    };
    EventBody { category, severity: Info, actor, text }
}

/// The settings, named as in `forebay cluster set --json`.
fn numbers(settings: &Settings) -> [(&'static str, u64); 7] {
    [
        ("rebuild_delay_ms", settings.rebuild_delay_ms),
        ("rebuild_bytes_per_sec", settings.rebuild_bytes_per_sec),
        ("scrub_every_ms", settings.scrub_every_ms),
        ("scrub_bytes_per_sec", settings.scrub_bytes_per_sec),
        ("pack_bytes_per_sec", settings.pack_bytes_per_sec),
        ("balance_above_percent", settings.balance_above_percent.into()),
        ("spare_percent", settings.spare_percent.into()),
    ]
}
