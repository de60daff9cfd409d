//! Opens a host's metadata store: makes it private, refuses a newer format, and migrates an older one.
//!
//! The key `h/format` holds the format as 4 big-endian bytes. Release 0.1.0 wrote no such key, and counts as format 1.
//! A format is the lowest cluster level that a program must support to open the store. A store keeps its format, which
//! allows a rollback, until its cluster goes to a higher level.

use std::fs::{DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;
use std::sync::{Arc, PoisonError, RwLock};

use forebay_env::{Batch, Durability, Kv, KvError};
use forebay_storage::kv::{RocksKv, Store};
use forebay_wire::level::Level;

use crate::host::HostError;
use crate::host::identity;
use crate::scrub;

/// The newest format.
pub(crate) const FORMAT: u32 = Level::NEWEST.0;
const RELEASED_FORMAT: u32 = 1;
const FORMAT_KEY: &[u8] = b"h/format";
/// The highest level that the host has seen its cluster at, as 4 big-endian bytes. Absent for level 1.
const LEVEL_KEY: &[u8] = b"h/level";

/// Held exclusively during a migration, so that no write in the old format follows it.
static MIGRATING: RwLock<()> = RwLock::new(());

const OWNER_ONLY: u32 = 0o700;
const GROUP_AND_OTHERS: u32 = 0o077;
const STICKY: u32 = 0o1000;

#[cfg(feature = "simulation")]
type OpenStore = fn(&Path) -> Result<Arc<dyn Store>, forebay_storage::kv::OpenError>;

/// Once this is set, the hosts of this process call it in place of RocksDB.
#[cfg(feature = "simulation")]
pub static SIMULATED_STORE: std::sync::OnceLock<OpenStore> = std::sync::OnceLock::new();

/// Opens the store of the host in `dir`, creating both where they are missing.
pub(crate) fn open(dir: &Path) -> Result<Arc<dyn Store>, HostError> {
    let path = dir.join("meta");
    #[cfg(feature = "simulation")]
    if let Some(open) = SIMULATED_STORE.get() {
        return Ok(open(&path)?);
    }
    // Opening for writing replays and rewrites files, so a newer store is refused first. If this read fails, the open
    // below reports why, and the format is checked again in any case.
    if let Ok(value) = RocksKv::peek(&path, FORMAT_KEY) {
        check_format(&path, value)?;
    }
    make_private(dir, &path)?;
    let kv = RocksKv::open(&path)?;
    check_format(&path, kv.get(FORMAT_KEY).map_err(|error| blame(&kv, error.into()))?)?;
    Ok(Arc::new(kv))
}

/// Attributes a failed start to the store, if that has reported damage.
pub(super) fn blame(kv: &dyn Store, error: HostError) -> HostError {
    if kv.is_damaged() { HostError::Damaged(Box::new(error)) } else { error }
}

/// Returns the level that a program must support to open the store.
pub(crate) fn format(kv: &dyn Kv) -> Result<Level, KvError> {
    read_level(kv, FORMAT_KEY)
}

/// Returns the highest level that the host has seen its cluster at.
pub(crate) fn cluster_level(kv: &dyn Kv) -> Result<Level, KvError> {
    read_level(kv, LEVEL_KEY)
}

/// Adds the write that records the cluster's level. The store must have been migrated to it.
pub(crate) fn put_cluster_level(batch: &mut Batch, level: Level) {
    if level > Level::ONE {
        batch.put(LEVEL_KEY, level.0.to_be_bytes());
    }
}

fn read_level(kv: &dyn Kv, key: &[u8]) -> Result<Level, KvError> {
    let damaged = |_| KvError { reason: format!("the store's key {} is damaged: restore it", key.escape_ascii()) };
    let bytes = kv.get(key)?.map(<[u8; 4]>::try_from).transpose().map_err(damaged)?;
    Ok(bytes.map_or(Level::ONE, |bytes| Level(u32::from_be_bytes(bytes))))
}

/// Writes a batch with host records, in the store's format.
pub(crate) fn write(kv: &dyn Kv, batch: Batch, durability: Durability) -> Result<(), KvError> {
    let _not_migrating = MIGRATING.read().unwrap_or_else(PoisonError::into_inner);
    kv.write(forebay_cluster::form_at(format(kv)?, batch), durability)
}

/// Migrates the store to the format of `level`, unless it has that already. Older programs then refuse it.
pub(crate) fn migrate(kv: &dyn Kv, level: Level) -> Result<(), KvError> {
    let _migrating = MIGRATING.write().unwrap_or_else(PoisonError::into_inner);
    let (old, new) = (format(kv)?, level.min(Level(FORMAT)));
    if old < new {
        let mut batch = if old == Level::ONE { upgrade(kv)? } else { Batch::default() };
        batch.put(FORMAT_KEY, new.0.to_be_bytes());
        kv.write(batch, Durability::Flushed)?;
        tracing::info!(format = new.0, "migrated the metadata store: earlier releases can no longer open it");
    }
    Ok(())
}

/// Returns the format that a value of [`FORMAT_KEY`] stands for, if this program reads it.
fn check_format(path: &Path, value: Option<Vec<u8>>) -> Result<u32, HostError> {
    let damaged = |_| KvError { reason: format!("the format of {} is damaged: restore it", path.display()) };
    let bytes = value.map(<[u8; 4]>::try_from).transpose().map_err(damaged)?;
    match bytes.map_or(RELEASED_FORMAT, u32::from_be_bytes) {
        found if found > FORMAT => Err(HostError::NewerFormat { path: path.into(), found, supported: FORMAT }),
        found => Ok(found),
    }
}

/// The writes that leave format 1: one batch, so that a crash leaves the store in the old format or in the new one. It covers only the host's own
/// records: replicated ones change through their shard's log.
fn upgrade(kv: &dyn Kv) -> Result<Batch, KvError> {
    let mut batch = Batch::default();
    identity::migrate(kv, &mut batch)?;
    scrub::LAST_REPORT.migrate(kv, &mut batch)?;
    Ok(batch)
}

/// The store holds tier credentials and the data of small files, so only its owner may enter it.
fn make_private(dir: &Path, store: &Path) -> Result<(), HostError> {
    let failed = |what: String| move |source| HostError::Io { what, source };
    std::fs::create_dir_all(dir)
        .and_then(|()| DirBuilder::new().recursive(true).mode(OWNER_ONLY).create(store))
        .map_err(failed(format!("cannot make {}", store.display())))?;
    restrict(store).map_err(failed(format!("cannot make {} private; run forebayd as its owner", store.display())))?;
    if let Err(error) = is_shared(dir).and_then(|shared| if shared { Ok(()) } else { restrict(dir) }) {
        tracing::warn!(dir = %dir.display(), %error, "the host's directory remains accessible to other users; its store is private");
    }
    Ok(())
}

fn restrict(path: &Path) -> io::Result<()> {
    let mode = std::fs::metadata(path)?.permissions().mode();
    if mode & GROUP_AND_OTHERS == 0 {
        return Ok(());
    }
    std::fs::set_permissions(path, Permissions::from_mode(mode & !GROUP_AND_OTHERS))
}

/// Whether a host's directory is also used for something else, like `/tmp` or `/var/lib`: closing it would break that.
fn is_shared(dir: &Path) -> io::Result<bool> {
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir()
            && !matches!(entry.file_name().to_str(), Some("meta" | super::new_store::DAMAGED | "lost+found"))
        {
            return Ok(true);
        }
    }
    Ok(std::fs::metadata(dir)?.permissions().mode() & STICKY != 0)
}

#[cfg(test)]
#[path = "store_tests.rs"]
mod tests;
