//! A host's identity, drives and cluster membership, persisted in its key-value store.

use std::path::PathBuf;

use forebay_cluster::Table;
use forebay_env::{Batch, Durability, Kv, KvError};
use forebay_types::{HostId, Uuid};
use forebay_wire::map::ClusterMap;
use serde::{Deserialize, Serialize};

const HOST: Table<HostId> = Table::new("host's id", b"h/host");
/// A copy of the cluster group's map, for the next start.
const MAP: Table<ClusterMap> = Table::new("host's cluster map", b"h/map");
const DRIVES: Table<Vec<KnownDrive>> = Table::new("host's list of drives", b"h/drives");

/// The path, size and identity of a drive that this host has used.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct KnownDrive {
    pub path: PathBuf,
    pub size_bytes: u64,
    pub uuid: Uuid,
}

/// The host's id in its cluster, and the cluster map.
#[derive(Clone, Debug)]
pub(crate) struct Membership {
    pub host: HostId,
    pub map: ClusterMap,
}

/// Adds the writes that move the records of release 0.1.0 to their versioned keys.
pub(crate) fn migrate(kv: &dyn Kv, batch: &mut Batch) -> Result<(), KvError> {
    HOST.migrate(kv, batch)?;
    MAP.migrate(kv, batch)?;
    DRIVES.migrate(kv, batch)?;
    // That release knows no store format and reads the drives first. It must stop there, not start as an empty host.
    DRIVES.block_released_reader(batch);
    Ok(())
}

/// Loads the known drives, in the order in which they were first configured.
pub(crate) fn load_drives(kv: &dyn Kv) -> Result<Vec<KnownDrive>, KvError> {
    Ok(DRIVES.get(kv, b"")?.unwrap_or_default().0)
}

pub(crate) fn store_drives(kv: &dyn Kv, drives: &[KnownDrive]) -> Result<(), KvError> {
    let mut batch = Batch::default();
    let (_, extensions) = DRIVES.get(kv, b"")?.unwrap_or_default();
    DRIVES.rewrite(&mut batch, b"", &drives.to_vec(), &extensions);
    crate::host::store::write(kv, batch, Durability::Flushed)
}

/// Loads the host's membership, if it has joined a cluster.
pub(crate) fn load_membership(kv: &dyn Kv) -> Result<Option<Membership>, KvError> {
    let (Some((host, _)), Some((map, _))) = (HOST.get(kv, b"")?, MAP.get(kv, b"")?) else { return Ok(None) };
    Ok(Some(Membership { host, map }))
}

/// The writes that make the host a member, for [`crate::host::store::write`].
pub(crate) fn membership_batch(host: HostId, map: &ClusterMap) -> Batch {
    let mut batch = map_batch(map);
    HOST.put(&mut batch, b"", &host);
    batch
}

/// Persists a newer map.
pub(crate) fn store_map(kv: &dyn Kv, map: &ClusterMap, durability: Durability) -> Result<(), KvError> {
    crate::host::store::write(kv, map_batch(map), durability)
}

fn map_batch(map: &ClusterMap) -> Batch {
    let mut batch = Batch::default();
    MAP.put(&mut batch, b"", map);
    batch
}
