//! `forebay status`.

pub(crate) mod alerts;
mod background;
pub(crate) mod redundancy;
mod user;

use std::collections::BTreeMap;
use std::time::Duration;

use forebay_admin::operations::Connection;
use forebay_admin::status::margin::leader;
use forebay_admin::status::{Health, Status, margin, storage_status};
use forebay_admin::upgrade::{self, HostVersion};
use forebay_client::Cluster;
use forebay_types::{FsId, HostId};
use forebay_wire::cluster::{ClusterReply, ClusterRequest, ClusterStatus, ReplicaStatus};
use forebay_wire::level::Level;
use forebay_wire::map::{ClusterMap, DriveClass, DriveHealth, DriveState, HostEntry, HostState, PlacementGroup};
use serde_json::{Value, json};

use crate::output::{Output, bytes, table};

/// How long to wait for the hosts' own replies. A host that has just died still counts as up.
const DETAIL_TIMEOUT: Duration = Duration::from_secs(1);

/// The capacity and hot bytes of each filesystem that has answered; `None` if it has no capacity.
type Capacities = BTreeMap<FsId, Option<(u64, u64)>>;

pub async fn run(connection: &Connection, verbose: bool, output: &Output) -> anyhow::Result<()> {
    if connection.is_users()? {
        return user::run(connection, output);
    }
    let cluster = connection.cluster()?;
    let ClusterReply::Status(status) = cluster.ask(&ClusterRequest::Status).await? else {
        anyhow::bail!("unexpected reply from the cluster to Status");
    };
    let warnings: Vec<String> =
        status.map.tiers.iter().filter_map(|tier| connection.tier_access().warning(&tier.url)).collect();
    let mut value = as_json(&status);
    value["warnings"] = json!(warnings);
    let (judged, hosts, capacities) = tokio::join!(
        storage_status(&cluster, &status, DETAIL_TIMEOUT),
        upgrade::host_versions(&cluster, &status.map, DETAIL_TIMEOUT),
        capacities(&cluster, &status.map)
    );
    if let Some(cause) = judged.upgrade_outage() {
        anyhow::bail!("{cause}; {}", upgrade::OUTAGE_REMEDY);
    }
    value["health"] = json!(judged.health);
    value["capacity"] = json!(judged.capacity);
    value["racks"] = json!(judged.racks);
    value["background"] = json!(judged.background);
    value["weakest_geometry"] = json!(judged.redundancy.as_ref().and_then(|state| state.weakest_geometry.as_ref()));
    value["redundancy"]["unreadable_groups"] = json!(judged.redundancy.as_ref().map(|state| state.unreadable_groups));
    value["level"] = json!(judged.level);
    for (at, host) in hosts.iter().enumerate() {
        value["hosts"][at]["version"] = json!(host.version);
        value["hosts"][at]["protocol"] = json!(host.protocol);
        value["hosts"][at]["level"] = json!(host.level);
        value["hosts"][at]["rack"] = json!(judged.hosts[at].rack);
    }
    for (at, fs) in status.map.filesystems.iter().enumerate() {
        let (capacity_bytes, hot_bytes) = capacities.get(&fs.id).copied().flatten().unzip();
        value["filesystems"][at]["capacity_bytes"] = json!(capacity_bytes);
        value["filesystems"][at]["hot_bytes"] = json!(hot_bytes);
    }
    output.print(&value, || {
        as_text(&status, &judged, &warnings, versions(judged.level.map(Level), &hosts), &capacities, verbose)
    });
    Ok(())
}

async fn capacities(cluster: &Cluster, map: &ClusterMap) -> Capacities {
    let mut calls = tokio::task::JoinSet::new();
    for fs in map.filesystems.iter().map(|fs| fs.id) {
        let cluster = cluster.clone();
        calls.spawn(async move {
            let found = tokio::time::timeout(DETAIL_TIMEOUT, cluster.filesystem_capacity(fs)).await;
            found.ok().and_then(Result::ok).map(|found| (fs, found))
        });
    }
    calls.join_all().await.into_iter().flatten().collect()
}

/// Returns the line that shows what the hosts run, and the cluster's level.
fn versions(level: Option<Level>, hosts: &[HostVersion]) -> String {
    let mut counts = BTreeMap::<String, usize>::new();
    hosts.iter().for_each(|host| *counts.entry(crate::cluster::upgrade::release(host)).or_default() += 1);
    let list: Vec<String> = counts.iter().map(|(release, count)| format!("{release} on {count}")).collect();
    let level = match level {
        Some(level) if level < Level::NEWEST => {
            format!("; cluster level {level}: see 'forebay cluster upgrade status'")
        }
        Some(level) => format!("; cluster level {level}"),
        None => String::new(),
    };
    format!("version {} of {} hosts{level}", list.join(", "), hosts.len())
}

fn as_json(status: &ClusterStatus) -> Value {
    let (map, leads) = (&status.map, margin::leads(status));
    json!({
        "cluster": map.name, "id": map.cluster.to_string(), "epoch": map.epoch.0, "geometry": map.geometry.to_string(),
        "hosts": map.hosts.iter().map(|host| json!({
            "id": host.id.0, "name": host.name, "address": host.address, "up": host.state == HostState::Up,
            "draining": host.draining, "drained": is_drained(status, host), "slow": host.slow,
            "chunks": chunks_on(status, host.id),
            "replicas": replicas(status, host.id).count(),
            "leads": leads.get(&host.id).unwrap_or(&0),
        })).collect::<Vec<_>>(),
        "drives": map.drives.iter().map(|drive| {
            let stats = status.drives.iter().find(|stats| stats.drive == drive.id);
            json!({
                "id": drive.id.0, "host": drive.host.0, "active": drive.state == DriveState::Active,
                "class": drive.class, "health": health_word(drive.health), "capacity_bytes": drive.capacity_bytes,
                "live_bytes": stats.map(|s| s.live_bytes), "free_bytes": stats.map(|s| s.free_bytes),
                "chunks": stats.map(|s| s.chunks), "corrupt_chunks": stats.map(|s| s.corrupt_chunks),
                "written_bytes": stats.map(|s| s.written_bytes), "flushes": stats.map(|s| s.flushes),
                "failure": stats.map(|s| s.failure.clone()),
            })
        }).collect::<Vec<_>>(),
        "shards": map.shards.iter().map(|shard| {
            let leader = leader(status, shard.id);
            json!({
                "id": shard.id.0, "replicas": shard.replicas.iter().map(|host| host.0).collect::<Vec<_>>(),
                "leader": leader.map(|(host, _)| host.0), "term": leader.map(|(_, replica)| replica.term),
                "applied": leader.map(|(_, replica)| replica.applied),
                "voters": leader.map(|(_, replica)| replica.voters.iter().map(|host| host.0).collect::<Vec<_>>()),
                "applied_by": status.replicas.iter().flat_map(|(host, all)| all.iter().map(move |r| (host, r)))
                    .filter(|(_, replica)| replica.shard == shard.id)
                    .map(|(host, replica)| json!({ "host": host.0, "applied": replica.applied })).collect::<Vec<_>>(),
                "learners": leader.map(|(_, replica)| replica.learners.iter().map(|host| host.0).collect::<Vec<_>>()),
            })
        }).collect::<Vec<_>>(),
        "filesystems": map.filesystems.iter().map(|fs| json!({ "id": fs.id.0, "name": fs.name })).collect::<Vec<_>>(),
        "tiers": map.tiers.iter().map(|tier| json!({
            "id": tier.id.0, "fs": tier.fs.0, "name": tier.name, "url": tier.url,
        })).collect::<Vec<_>>(),
        "redundancy": redundancy::as_json(status),
        "writable_geometry": map.groups.iter().find(|group| group.writable).map(|group| group.geometry.to_string()),
        "sessions": status.sessions.iter().map(|(id, client, fs, age_ms)| json!({
            "id": id.0, "client": client, "fs": fs, "renewed_ms_ago": age_ms,
        })).collect::<Vec<_>>(),
    })
}

/// The JSON value of a drive's health. Scripts match these words, so they must not follow a renamed variant.
fn health_word(health: DriveHealth) -> &'static str {
    match health {
        DriveHealth::Well => "well",
        DriveHealth::Slow => "slow",
        DriveHealth::Damaging => "damaging",
    }
}

fn drive_state_word(state: DriveState) -> &'static str {
    match state {
        DriveState::Active => "Active",
        DriveState::Failed => "Failed",
    }
}

/// The replicas that a host last reported.
fn replicas(status: &ClusterStatus, host: HostId) -> impl Iterator<Item = &ReplicaStatus> {
    status.replicas.iter().filter(move |(id, _)| *id == host).flat_map(|(_, replicas)| replicas)
}

/// Whether a draining host is done: it stores no replica, is in no Raft group, has no replica assigned in the map, and
/// holds no chunk that is still needed.
fn is_drained(status: &ClusterStatus, host: &HostEntry) -> bool {
    let wanted = status.map.shards.iter().any(|shard| shard.replicas.contains(&host.id));
    let member = status.map.shards.iter().any(|shard| {
        leader(status, shard.id)
            .is_none_or(|(_, said)| said.voters.contains(&host.id) || said.learners.contains(&host.id))
    });
    let left = host.state == HostState::Up && replicas(status, host.id).next().is_some();
    host.draining && !wanted && !member && !left && slots_on(status, host.id) == 0
}

/// Returns the number of chunks on a host's drives, or `None` if it is unknown for any drive.
fn chunks_on(status: &ClusterStatus, host: HostId) -> Option<u64> {
    let mut drives = status.map.drives.iter().filter(|drive| drive.host == host);
    drives.try_fold(0, |sum, drive| {
        Some(sum + status.drives.iter().find(|stats| stats.drive == drive.id && stats.failure.is_empty())?.chunks)
    })
}

/// Counts the placement group slots whose only copy of some chunks may be on the host's drives.
fn slots_on(status: &ClusterStatus, host: HostId) -> usize {
    let mine: Vec<_> = status.map.drives.iter().filter(|drive| drive.host == host).map(|drive| drive.id).collect();
    let of_group = |group: &PlacementGroup| {
        (0..group.drives.len() as u8).filter(|index| group.holders(*index).any(|drive| mine.contains(&drive))).count()
    };
    status.map.groups.iter().map(of_group).sum()
}

/// Formats a host's state.
fn state_of(status: &ClusterStatus, host: &HostEntry) -> String {
    let mut state = match host.state {
        HostState::Up => "Up",
        HostState::Down => "Down",
    }
    .to_owned();
    if host.draining {
        state += if is_drained(status, host) { ", drained" } else { ", draining" };
    }
    if host.slow {
        state += ", slow";
    }
    state
}

/// Returns a line for each draining host that shows what is left to move.
fn draining(status: &ClusterStatus) -> Vec<String> {
    let line = |host: &HostEntry| {
        let chunks = chunks_on(status, host.id).map_or("an unknown number of".into(), |chunks| chunks.to_string());
        if is_drained(status, host) {
            let next = match chunks_on(status, host.id) {
                Some(0) => String::new(),
                _ => format!(" ({chunks} chunks on its drives are obsolete)"),
            };
            return format!("DRAINED {}: it holds no needed data{next} and can be removed", host.name);
        }
        let moving = status
            .map
            .shards
            .iter()
            .filter(|shard| leader(status, shard.id).is_none_or(|(_, said)| said.voters.contains(&host.id)));
        format!(
            "DRAINING {}: {} metadata replicas and {} placement group slots left to move; {chunks} chunks on its \
             drives",
            host.name,
            moving.count(),
            slots_on(status, host.id)
        )
    };
    status.map.hosts.iter().filter(|host| host.draining).map(line).collect()
}

fn as_text(
    status: &ClusterStatus,
    judged: &Status,
    warnings: &[String],
    versions: String,
    capacities: &Capacities,
    verbose: bool,
) -> String {
    let map = &status.map;
    let down: Vec<&str> =
        map.hosts.iter().filter(|host| host.state == HostState::Down).map(|host| host.name.as_str()).collect();
    let broken = map.drives.iter().filter(|drive| drive.state == DriveState::Failed).count();
    let corrupt: u64 = status.drives.iter().map(|stats| stats.corrupt_chunks).sum();
    let space = |class| {
        let of_class = status.drives.iter().filter(|stats| map.drive_class(stats.drive) == class);
        let (total, free): (u64, u64) = of_class.fold((0, 0), |(t, f), s| (t + s.capacity_bytes, f + s.free_bytes));
        format!("{}, {} free of {} (parity included)", map.drives_of(class).count(), bytes(free), bytes(total))
    };
    let (health, spare) = (judged.health, judged.redundancy.as_ref().map_or(0, |state| state.tolerated_failures));
    let mut lines = vec![
        format!("cluster {}  epoch {}  erasure code {}", map.name, map.epoch.0, map.geometry),
        format!("hosts   {} up of {}", map.hosts.len() - down.len(), map.hosts.len()),
        format!("drives  {}", space(DriveClass::Hot)),
        format!(
            "shards  {} with {} replicas each: any {spare}{} {} may fail",
            map.shards.len(),
            map.shards.iter().map(|shard| shard.replicas.len()).min().unwrap_or(0),
            if down.is_empty() && margin::silent_hosts(judged).is_empty() { "" } else { " more" },
            if spare == 1 { "host" } else { "hosts" }
        ),
    ];
    lines.extend(judged.capacity.map(|it| {
        let [free, total, granted, silent, reserved] =
            [it.free_bytes, it.total_bytes, it.granted_bytes, it.silent_granted_bytes, it.reserved_bytes].map(bytes);
        format!(
            "space   {free} free of {total} usable; {granted} granted, {silent} to silent nodes; {reserved} reserved"
        )
    }));
    lines.extend(map.has_warm_drives().then(|| format!("warm    {}", space(DriveClass::Warm))));
    lines.extend(background::racks(judged));
    let leaderless = map.shards.iter().filter(|shard| leader(status, shard.id).is_none()).count();
    if leaderless > 0 {
        lines.push(format!("ELECTING {leaderless} shards have no leader at present (see -v)"));
    }
    if !down.is_empty() {
        let effect = match judged.redundancy.as_ref().map_or(0, |state| state.unreadable_groups) {
            0 => "their data is served from parity".to_owned(),
            groups => format!("the data of {groups} placement groups is UNREADABLE"),
        };
        lines.push(format!("DOWN    {}: {effect}", down.join(", ")));
        lines.extend(map.hosts.iter().filter(|host| host.is_lost()).map(|host| {
            format!("        {}: locked out by a recovery; see 'forebay cluster recover --help'", host.name)
        }));
        let writing = map.groups.iter().find(|group| group.writable).map(|group| group.geometry);
        lines.push(match writing {
            Some(geometry) => format!("        new data is written {geometry} until they return"),
            None => "        too few hosts are up to write safely: writes wait".into(),
        });
    }
    let silent = margin::silent_hosts(judged);
    if !silent.is_empty() {
        lines.push(format!("CAUTION {}: no answer, so counted as failed", silent.join(", ")));
    }
    lines.extend(margin::weaknesses(judged, &Default::default()).iter().map(|reason| format!("CAUTION {reason}")));
    lines.extend(redundancy::lines(status, judged.lost_stripes()));
    lines.extend(background::lines(judged));
    lines.extend(draining(status));
    let slow: Vec<&str> = map.hosts.iter().filter(|host| host.slow).map(|host| host.name.as_str()).collect();
    if !slow.is_empty() {
        lines.push(format!("SLOW    {}: much slower than the others, so they lead no shard", slow.join(", ")));
    }
    let unwell = |health| {
        let drives = map.drives.iter().filter(move |drive| drive.health == health).map(|drive| drive.id.to_string());
        drives.collect::<Vec<_>>().join(", ")
    };
    for (health, what) in [
        (DriveHealth::Slow, "much slower than others"),
        (DriveHealth::Damaging, "corrupted many chunks within an hour: drain and replace it"),
    ] {
        let drives = unwell(health);
        if !drives.is_empty() {
            lines.push(format!("UNWELL  {drives}: {what}; new data avoids it while there are enough other drives"));
        }
    }
    if broken > 0 {
        lines.push(format!("BROKEN  {broken} drives (see -v)"));
    }
    if corrupt > 0 {
        lines.push(format!(
            "CORRUPT {corrupt} corrupt chunks found since the hosts started; they are repaired unless LACKING or \
             LOST is shown (see -v)"
        ));
    }
    for fs in &map.filesystems {
        let tiers: Vec<String> = map
            .tiers
            .iter()
            .filter(|tier| tier.fs == fs.id)
            .map(|tier| format!("{} ({})", tier.name, tier.url))
            .collect();
        let tiers = if tiers.is_empty() { "no cold tier".into() } else { format!("cold tiers: {}", tiers.join(", ")) };
        let capacity = match capacities.get(&fs.id) {
            Some(&Some((capacity, hot))) => format!("; {} of its capacity of {} used", bytes(hot), bytes(capacity)),
            Some(None) => String::new(),
            None => "; capacity unknown: no reply in time".into(),
        };
        lines.push(format!("fs      {}  {tiers}{capacity}", fs.name));
    }
    lines.extend(warnings.iter().map(|warning| format!("OPEN    {warning}")));
    lines.push(versions);
    lines.push(format!("clients {} sessions", status.sessions.len()));
    lines.push(match health {
        Health::Ok => "health  ok ('forebay alerts' also checks filesystems, cold tiers and the stager)".into(),
        _ => format!("health  {}: 'forebay alerts' shows causes and remedies", health.as_str()),
    });
    let summary = crate::output::join_lines(&lines);
    if verbose { format!("{summary}\n{}", details(status)) } else { summary }
}

fn details(status: &ClusterStatus) -> String {
    let map = &status.map;
    let row = |cells: &[&str]| cells.iter().map(|cell| (*cell).to_string()).collect::<Vec<_>>();
    let mut hosts = vec![row(&["HOST", "ADDRESS", "STATE", "REPLICAS", "LEADS"])];
    let leads = margin::leads(status);
    for host in &map.hosts {
        let (count, leads) = (replicas(status, host.id).count(), leads.get(&host.id).unwrap_or(&0));
        let state = state_of(status, host);
        hosts.push(vec![host.name.clone(), host.address.clone(), state, count.to_string(), leads.to_string()]);
    }
    let name = |id: HostId| map.host(id).map_or_else(|| id.to_string(), |host| host.name.clone());
    let names = |ids: &[HostId]| ids.iter().map(|id| name(*id)).collect::<Vec<_>>().join(",");
    let mut shards = vec![row(&["SHARD", "LEADER", "TERM", "APPLIED", "VOTERS", "CATCHING UP"])];
    for shard in &map.shards {
        shards.push(match leader(status, shard.id) {
            Some((host, replica)) => vec![
                shard.id.to_string(),
                name(host),
                replica.term.to_string(),
                replica.applied.to_string(),
                names(&replica.voters),
                names(&replica.learners),
            ],
            None => vec![shard.id.to_string(), "none".into(), "".into(), "".into(), names(&shard.replicas), "".into()],
        });
    }
    let mut drives = vec![row(&["DRIVE", "HOST", "STATE", "LIVE", "FREE", "CHUNKS", "CORRUPT", "FAILURE"])];
    for drive in &map.drives {
        let mut cells = vec![drive.id.to_string(), drive.host.to_string(), drive_state_word(drive.state).to_owned()];
        if let Some(s) = status.drives.iter().find(|s| s.drive == drive.id) {
            let counts = [s.chunks.to_string(), s.corrupt_chunks.to_string(), s.failure.clone()];
            cells.extend([bytes(s.live_bytes), bytes(s.free_bytes)].into_iter().chain(counts));
        }
        drives.push(cells);
    }
    let mut sessions = vec![row(&["SESSION", "CLIENT", "FILESYSTEM", "RENEWED"])];
    for (id, client, fs, age_ms) in &status.sessions {
        sessions.push(vec![
            id.to_string(),
            client.clone(),
            fs.clone(),
            format!("{:.1} s ago", *age_ms as f64 / 1000.0),
        ]);
    }
    format!("\n{}\n\n{}\n\n{}\n\n{}", table(&hosts), table(&shards), table(&drives), table(&sessions))
}
