//! Matches the drives on the command line with those that the host has used before.
//!
//! A drive is identified by its superblock, not its path: device paths change between boots, and one device may have
//! several. A newly created drive has a new identity, so none is created at the path of a drive that the cluster still
//! uses. That drive's disk may only be temporarily missing.

use std::collections::BTreeSet;
use std::path::Path;

use forebay_drive::DriveSpec;
use forebay_drive::Superblock;
use forebay_env::Kv;
use forebay_storage::drive::{self, NewDrive, OpenError};
use forebay_types::{DriveId, Uuid};

use crate::host::HostError;
use crate::host::identity::{self, KnownDrive};

/// The administrator creates this file in the directory of a host that has lost its metadata and kept its drives.
pub(crate) const RECOVERY_FILE: &str = "recover";

/// Remembers the drives at these paths, whichever cluster they belong to. A recovery then returns them to it.
pub(crate) fn take_back(kv: &dyn Kv, specs: &[DriveSpec]) -> Result<(), HostError> {
    let mut known = identity::load_drives(kv)?;
    for spec in specs {
        let Ok(there) = drive::inspect(&spec.path) else { continue };
        if !known.iter().any(|drive| drive.uuid == there.drive) {
            tracing::info!(path = %spec.path.display(), "the drive waits for 'forebay cluster recover'");
            known.push(remembered(spec, &there));
        }
    }
    Ok(identity::store_drives(kv, &known)?)
}

/// Finds the drives at these paths, creates those that do not exist yet, and persists the list of all drives ever
/// configured.
pub(crate) fn drives(kv: &dyn Kv, specs: &[DriveSpec]) -> Result<Vec<KnownDrive>, HostError> {
    let before = identity::load_drives(kv)?;
    let member = identity::load_membership(kv)?;
    let ours = member.iter().flat_map(|member| member.map.drives.iter().filter(|drive| drive.host == member.host));
    let ours: BTreeSet<Uuid> = ours.map(|drive| drive.uuid).collect();
    let mut known = before.clone();
    for spec in specs {
        let there = drive::inspect(&spec.path).ok();
        if let Some(drive) = known.iter_mut().find(|drive| there.is_some_and(|there| there.drive == drive.uuid)) {
            if !is_at(&drive.path, drive.uuid) {
                tracing::info!(was = %drive.path.display(), is = %spec.path.display(), "a drive's path has changed");
                drive.path.clone_from(&spec.path);
            }
            continue;
        }
        // Several drives may have used this path over time. Prefer the one that is in the cluster map.
        let here = |drive: &KnownDrive| drive.path == spec.path;
        let expected = known.iter().position(|drive| here(drive) && ours.contains(&drive.uuid));
        let here_before = expected.or_else(|| known.iter().position(here));
        match (there, here_before) {
            // Either an earlier start created the drive and crashed before recording it, or the map assigns it to this
            // host.
            (Some(there), _) if there.cluster == Uuid::NIL || ours.contains(&there.drive) => {
                known.push(remembered(spec, &there))
            }
            (Some(there), None) => {
                let (path, drive, cluster) = (spec.path.clone(), there.drive, there.cluster);
                return Err(OpenError::NotOurs { path, drive, cluster }.into());
            }
            // The problem is reported later, for the drive that belongs at this path.
            _ if expected.is_some() => {}
            (Some(_), Some(_)) => {
                tracing::warn!(path = %spec.path.display(), "path not used: it does not hold a drive of this host");
            }
            (None, None) => known.push(make(spec)?),
            // The drive that was here has been removed from the cluster.
            (None, Some(n)) => match make(spec) {
                Ok(new) => known[n] = new,
                Err(error) => tracing::warn!(%error, "cannot create a drive to replace the removed one"),
            },
        }
    }
    if known != before {
        identity::store_drives(kv, &known)?;
    }
    Ok(known)
}

fn is_at(path: &Path, drive: Uuid) -> bool {
    drive::inspect(path).is_ok_and(|there| there.drive == drive)
}

/// Whether a path leads to no device in `/dev`. A file there would be in memory, and lose its data at the next boot.
pub(super) fn is_missing_device(path: &Path) -> bool {
    let nearest =
        std::path::absolute(path).ok().and_then(|path| path.ancestors().find_map(|it| it.canonicalize().ok()));
    !path.exists() && nearest.is_some_and(|dir| dir.starts_with("/dev") && !dir.starts_with("/dev/shm"))
}

/// Formats a drive with a new identity.
pub(crate) fn make(spec: &DriveSpec) -> Result<KnownDrive, HostError> {
    if is_missing_device(&spec.path) {
        let what = format!("device {} does not exist", spec.path.display());
        return Err(HostError::Io { what, source: std::io::Error::other("check its name with lsblk") });
    }
    let mut uuid = [0; 16];
    getrandom::fill(&mut uuid).map_err(HostError::Random)?;
    if let Some(folder) = spec.path.parent().filter(|folder| !folder.as_os_str().is_empty()) {
        std::fs::create_dir_all(folder)
            .map_err(|source| HostError::Io { what: format!("cannot make {}", folder.display()), source })?;
    }
    let new = NewDrive {
        size_bytes: spec.size_bytes,
        segment_bytes: None,
        drive: Uuid(uuid),
        cluster: Uuid::NIL,
        drive_id: DriveId(0),
    };
    Ok(remembered(spec, &drive::create(&spec.path, &new)?))
}

fn remembered(spec: &DriveSpec, made: &Superblock) -> KnownDrive {
    // A block device given without a size uses its own.
    let size_bytes = if spec.size_bytes == 0 { made.layout.device_bytes() } else { spec.size_bytes };
    KnownDrive { path: spec.path.clone(), size_bytes, uuid: made.drive }
}

#[cfg(test)]
#[path = "found_tests.rs"]
mod tests;
