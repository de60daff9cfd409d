//! Formats a drive for a running host, at an administrator's request.
//!
//! The path comes over the network, so this is stricter than `--drive`: it creates no directory, opens nothing but
//! regular files and block devices, and writes only to a file that it creates or to an unused, empty device.

use std::io::ErrorKind;
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use forebay_drive::DriveSpec;
use forebay_env::Kv;
use forebay_storage::drive::{self, OpenError};
use forebay_types::Uuid;
use forebay_wire::map::ClusterMap;

use crate::drives::found;
use crate::host::HostError;
use crate::host::identity::{self, KnownDrive};

/// Formats the drive and stores it among the host's known drives, so that every later start opens it. A drive that an
/// interrupted attempt left at the path is returned as it is. An error names the cause and the remedy.
pub(crate) fn prepare(kv: &dyn Kv, map: &ClusterMap, spec: &DriveSpec) -> Result<KnownDrive, String> {
    let (path, shown) = (spec.path.as_path(), spec.path.display());
    let exists = check_path(spec)?;
    let mut known = identity::load_drives(kv).map_err(|error| error.to_string())?;
    let in_map = |uuid: Uuid| map.drives.iter().find(|entry| entry.uuid == uuid).map(|entry| entry.id);
    if let Some(there) = exists.then(|| drive::inspect(path).ok()).flatten() {
        if let Some(id) = in_map(there.drive) {
            return Err(format!("{shown} is already in use as {id}: choose another path"));
        }
        let prepared = known.into_iter().find(|drive| drive.uuid == there.drive && drive.path == path);
        return prepared.filter(|_| there.cluster == Uuid::NIL).ok_or_else(|| {
            format!(
                "{shown} holds a Forebay drive that was removed, or belongs to another host or path: choose another \
                 path, or wipe it if nothing on it is needed"
            )
        });
    }
    if let Some(id) = known.iter().filter(|drive| drive.path == path).find_map(|drive| in_map(drive.uuid)) {
        return Err(format!(
            "{shown} is the path of {id}, whose disk may only be missing: drain and remove {id} first, or choose \
             another path"
        ));
    }
    if exists && path.is_file() {
        return Err(OpenError::Exists { path: path.into() }.to_string());
    }
    if exists {
        drive::check_unclaimed(path).map_err(|error| error.to_string())?;
    }
    let made = found::make(spec).map_err(|error| {
        // The file was created, but its filesystem is too small or has failed.
        if !exists && matches!(error, HostError::Drive(OpenError::Io { action, .. }) if action != "open it") {
            let _ = std::fs::remove_file(path);
        }
        error.to_string()
    })?;
    known.retain(|drive| drive.path != path);
    known.push(made.clone());
    identity::store_drives(kv, &known).map_err(|error| error.to_string())?;
    Ok(made)
}

/// Returns whether the path exists, if it could hold a drive.
fn check_path(spec: &DriveSpec) -> Result<bool, String> {
    let (path, shown) = (spec.path.as_path(), spec.path.display());
    if !path.is_absolute() {
        return Err(format!("{shown} is a relative path: give the full path on the host"));
    }

    match path.metadata() {
        Ok(found) if found.is_file() || found.file_type().is_block_device() => Ok(true),
        Ok(_) => {
            Err(format!("{shown} is neither a block device nor a file: give a device, or a new file as PATH:SIZE"))
        }
        Err(error) if error.kind() != ErrorKind::NotFound => Err(format!("{shown}: {error}: check the path")),
        Err(_) if found::is_missing_device(path) => {
            Err(format!("device {shown} does not exist: check its name with lsblk"))
        }
        Err(_) if spec.size_bytes == 0 => {
            Err(format!("{shown} does not exist: check the path, or give a size to create a file, as in PATH:64GiB"))
        }
        Err(_) if path.parent().is_some_and(Path::is_dir) => Ok(false),
        Err(_) => Err(format!("the directory of {shown} does not exist: check the path and that its disk is mounted")),
    }
}

#[cfg(test)]
#[path = "new_drive_tests.rs"]
mod tests;
