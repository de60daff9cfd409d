//! Finds the snapshots and clones that have data in a filesystem's cold tiers.
//!
//! References pass from a filesystem to its snapshots, and from those to clones, which have higher ids. The search
//! goes in the same order, so it misses none that is passed on meanwhile.

use forebay_client::{ClientError, Cluster, Filesystem};
use forebay_types::{Errno, FsId, TierId};
use forebay_wire::snapshot::SnapshotState;

use crate::operations::client_name;

/// Describes a snapshot of `fs` that has data in one of `tiers`, with the remedy.
pub async fn in_snapshots(fs: &Filesystem, tiers: &[TierId]) -> Result<Option<String>, ClientError> {
    let Some(newest) = fs.cluster().snapshots(fs.id()).await?.snapshots.pop() else { return Ok(None) };
    let all = fs.cluster().await_cuts(fs.id(), newest.id).await?.snapshots;
    for entry in all.iter().filter(|entry| entry.state == SnapshotState::Ready) {
        let mut is_found = false;
        let scanned = fs.snapshot(entry.id).cold_files(|file| is_found |= tiers.contains(&file.tier)).await;
        match scanned {
            Ok(()) if is_found => {
                let (name, of) = (&entry.name, fs.name());
                return Ok(Some(format!("snapshot '{name}' of filesystem '{of}' has data only there; delete it")));
            }
            // A snapshot that has just been deleted is stale.
            Ok(()) | Err(ClientError::Posix(Errno::Stale)) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// Describes a clone of `source`, or a snapshot of one, that has data in one of `tiers`, with the remedy.
pub async fn in_clones(cluster: &Cluster, source: FsId, tiers: &[TierId]) -> Result<Option<String>, ClientError> {
    if tiers.is_empty() {
        return Ok(None);
    }
    let mut after = source;
    loop {
        let map = cluster.current_map().await?;
        let later = map.filesystems.iter().filter(|entry| entry.id > after && !entry.is_being_deleted());
        let Some(entry) = later.min_by_key(|entry| entry.id) else { return Ok(None) };
        after = entry.id;
        if entry.is_being_restored() {
            let name = entry.given_name();
            return Ok(Some(format!(
                "filesystem '{name}' is being cloned or restored, and may need it; wait for that"
            )));
        }
        let fs = Filesystem::mount(cluster, &entry.name, &client_name()).await?;
        let found = in_filesystem(&fs, tiers).await;
        fs.abandon().await;
        if let Some(found) = found? {
            return Ok(Some(found));
        }
    }
}

async fn in_filesystem(fs: &Filesystem, tiers: &[TierId]) -> Result<Option<String>, ClientError> {
    let mut is_found = false;
    fs.checker().cold_files(|file| is_found |= tiers.contains(&file.tier)).await?;
    if is_found {
        let name = fs.name();
        return Ok(Some(format!("the clone '{name}' has data only there; run 'forebay fs recall {name} /'")));
    }
    in_snapshots(fs, tiers).await
}
