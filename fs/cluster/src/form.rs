//! Builds the first map of a new cluster.

use forebay_types::{DriveId, Epoch, Geometry, HostId, ShardId, limits};
use forebay_wire::cluster::{ClusterError, Formation, FormingHost};
use forebay_wire::details::Racks;
use forebay_wire::map::{
    ClusterMap, DriveClass, DriveEntry, DriveHealth, DriveState, HostEntry, HostState, Settings, ShardEntry,
};

use crate::hosts::replicas::{self, MembershipState};
use crate::placement;

/// Validates `formation` and returns the new cluster's first map.
pub fn form(formation: &Formation) -> Result<ClusterMap, ClusterError> {
    check(formation)?;
    let mut hosts = Vec::new();
    let mut drives = Vec::new();
    for (n, host) in formation.hosts.iter().enumerate() {
        let id = HostId(n as u32 + 1);
        let (name, address, state) = (host.name.clone(), host.address.clone(), HostState::Up);
        hosts.push(HostEntry { id, name, address, state, draining: false, slow: false });
        for &(uuid, capacity_bytes) in &host.drives {
            let drive = DriveId(drives.len() as u32 + 1);
            drives.push(DriveEntry {
                id: drive,
                host: id,
                uuid,
                capacity_bytes,
                state: DriveState::Active,
                draining: false,
                health: DriveHealth::Well,
                class: DriveClass::Hot,
            });
        }
    }
    let ids: Vec<HostId> = hosts.iter().map(|host| host.id).collect();
    let replicas = replica_count(formation.geometry);
    let shards = (0..formation.shards)
        .map(|n| ShardEntry { id: ShardId(n), replicas: replicas_of(n, &ids, replicas) })
        .collect();
    let mut map = ClusterMap {
        cluster: formation.cluster,
        name: formation.name.clone(),
        epoch: Epoch(1),
        geometry: formation.geometry,
        hosts,
        drives,
        groups: Vec::new(),
        shards,
        filesystems: Vec::new(),
        tiers: Vec::new(),
        settings: Settings::default(),
    };
    placement::regroup(&mut map);
    while let Some(change) = replicas::next_move(&map, &Racks::new(), &|_| MembershipState::Settled) {
        change.apply(&mut map);
    }
    Ok(map)
}

/// Number of replicas of a metadata shard, each on a different host: 2·m+1, regardless of the number of hosts. Like a
/// stripe, an entry that is durable on a majority survives any m failures, and the survivors are still a majority.
pub fn replica_count(geometry: Geometry) -> usize {
    2 * usize::from(geometry.parity) + 1
}

/// Returns the hosts of shard `n`, initial leader first. Leaders are assigned round-robin, so all hosts lead about
/// equally many shards. The followers' offset changes with each round, so a failed host's shards spread over all other
/// hosts.
fn replicas_of(n: u16, hosts: &[HostId], count: usize) -> Vec<HostId> {
    let (n, len) = (usize::from(n), hosts.len());
    let others = (1..len).map(|k| (n + 1 + (k - 1 + n / len) % (len - 1)) % len);
    std::iter::once(n % len).chain(others).take(count).map(|at| hosts[at]).collect()
}

/// Error message for a cluster with enough hosts for the code's stripes, but too few for equally safe metadata.
fn too_few_for_metadata(hosts: usize, code: Geometry) -> String {
    let (needed, lost) = (replica_count(code), code.parity);
    let parity = hosts.saturating_sub(1) / 2;
    let narrower = match parity {
        0 => "1+0, which has no redundancy".to_owned(),
        _ => format!("{}+{parity}", hosts - parity),
    };
    format!(
        "{code} needs {needed} hosts, there are {hosts}: metadata needs {needed} replicas so that a majority remains \
         when {lost} cannot be reached. Name {} more, or choose a code with less parity (--ec {narrower})",
        needed - hosts
    )
}

fn check(formation: &Formation) -> Result<(), ClusterError> {
    let invalid = |reason: String| Err(ClusterError::Invalid { reason });
    let hosts = formation.hosts.len();
    let width = formation.geometry.width();
    check_name("cluster", &formation.name)?;
    if hosts < width {
        return invalid(format!(
            "{} needs {width} hosts (chunks of a stripe never share a host), there are {hosts}: \
             name more hosts or choose a narrower code with --ec",
            formation.geometry
        ));
    }
    if hosts < replica_count(formation.geometry) {
        return invalid(too_few_for_metadata(hosts, formation.geometry));
    }
    if formation.shards == 0 || formation.shards > limits::MAX_SHARDS {
        return invalid(format!("{} metadata shards: choose from 1 to {}", formation.shards, limits::MAX_SHARDS));
    }
    for (n, FormingHost { name, address, drives }) in formation.hosts.iter().enumerate() {
        check_name("host", name)?;
        if drives.is_empty() {
            return invalid(format!("host {name} has no drive: start its forebayd with --drive"));
        }
        let same = |other: &&FormingHost| other.name == *name || other.address == *address;
        if let Some(other) = formation.hosts[..n].iter().find(same) {
            return invalid(format!("hosts {} ({}) and {name} ({address}) are the same", other.name, other.address));
        }
    }
    Ok(())
}

/// Validates a cluster, host, filesystem or tier name: 1 to 63 letters, digits, `-`, `_` and `.`, starting with a
/// letter or digit.
pub fn check_name(what: &str, name: &str) -> Result<(), ClusterError> {
    let legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if (1..=63).contains(&name.len())
        && name.chars().all(legal)
        && name.starts_with(|c: char| c.is_ascii_alphanumeric())
    {
        return Ok(());
    }
    Err(ClusterError::Invalid {
        reason: format!(
            "'{name}' is not a valid {what} name: use 1 to 63 letters, digits, '-', '_' and '.', \
             a letter or digit first"
        ),
    })
}

#[cfg(test)]
#[path = "form_tests.rs"]
mod tests;
