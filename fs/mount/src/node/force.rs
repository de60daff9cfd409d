//! Forced unmount, for a daemon that does not respond or must not be waited for.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use nix::mount::{MntFlags, umount2};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::mounts::{self, MountEntry};

/// Maximum number of symlinks followed to a mountpoint (the kernel's `MAXSYMLINKS`).
const LINKS_MAX: u32 = 40;
/// How long a killed daemon may take to exit.
const EXIT_WAIT: Duration = Duration::from_secs(1);

/// Why a forced unmount failed.
#[derive(Debug, thiserror::Error)]
pub enum ForceError {
    /// There is no such mount.
    #[error("no Forebay filesystem is mounted{}", at.as_ref().map(|p| format!(" at {}", p.display())).unwrap_or_default())]
    None {
        /// The mountpoint that was given, if any.
        at: Option<PathBuf>,
    },
    /// There are several mounts, and no mountpoint was given.
    #[error("several Forebay filesystems are mounted ({mountpoints}): name one")]
    Several { mountpoints: String },
    /// A system call failed.
    #[error("{what}: {source}")]
    Refused {
        /// The step that failed.
        what: String,
        source: io::Error,
    },
}

/// Ends a mount at once: fails all waiting requests, kills its daemon, and detaches it. Its guard stores what was
/// not flushed. Returns the mountpoint. `mountpoint` may be `None` if there is only one mount.
pub fn force_unmount(mountpoint: Option<&Path>) -> Result<PathBuf, ForceError> {
    let entry = find(mountpoint)?;
    let killed = daemons(&entry);
    // First, or the guard would start a successor. A forced unmount aborts too, and needs no fusectl.
    if let Err(error) = entry.abort() {
        tracing::info!(%error, "connection not aborted through fusectl");
        let _ = umount2(&entry.mountpoint, MntFlags::MNT_FORCE | MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
    }
    for daemon in &killed {
        // It does not matter if the process is already gone.
        let _ = kill(Pid::from_raw(*daemon), Signal::SIGKILL);
    }
    let what = format!("umount -l {}", entry.mountpoint.display());
    entry.unmount(true).map_err(|source| ForceError::Refused { what, source })?;
    remove_dead_dataset_mounts(&entry, &killed);
    Ok(entry.mountpoint)
}

/// Detaches the dataset mount that a killed daemon leaves behind. If that fails, the next mount does it.
fn remove_dead_dataset_mounts(main: &MountEntry, killed: &[i32]) {
    // Its connection ends when the daemon's last thread has exited, which closes the daemon's descriptors.
    let has_descriptors =
        |pid: &i32| std::fs::read_dir(format!("/proc/{pid}/task")).is_ok_and(|tasks| tasks.count() > 1);
    let until = Instant::now() + EXIT_WAIT;
    while killed.iter().any(has_descriptors) && Instant::now() < until {
        std::thread::sleep(EXIT_WAIT / 100);
    }
    for entry in mounts::all().unwrap_or_default() {
        // The probe waits while the guard still has the connection.
        if entry.source == main.source
            && entry.is_dead_dataset_mount()
            && let Err(error) = entry.unmount(true)
        {
            tracing::info!(dir = %entry.mountpoint.display(), %error, "cannot unmount the dataset mount");
        }
    }
}

fn find(mountpoint: Option<&Path>) -> Result<MountEntry, ForceError> {
    let what = "/proc/self/mountinfo".to_owned();
    let mut ours = mounts::ours().map_err(|source| ForceError::Refused { what, source })?;
    if let Some(at) = mountpoint {
        let at = real_path(at);
        ours.retain(|entry| entry.mountpoint == at);
    } else if ours.len() > 1 {
        let mountpoints: Vec<String> = ours.iter().map(|entry| entry.mountpoint.display().to_string()).collect();
        return Err(ForceError::Several { mountpoints: mountpoints.join(", ") });
    }
    ours.pop().ok_or_else(|| ForceError::None { at: mountpoint.map(Into::into) })
}

/// Resolves a mountpoint to the path in the kernel's mount table, without accessing the mounted filesystem, which may
/// hang.
pub(crate) fn real_path(path: &Path) -> PathBuf {
    let mut path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    for _ in 0..LINKS_MAX {
        let (Some(folder), Some(name)) = (path.parent(), path.file_name()) else { break };
        let folder = folder.canonicalize().unwrap_or_else(|_| folder.to_owned());
        match std::fs::read_link(folder.join(name)) {
            Ok(target) => path = folder.join(target),
            Err(_) => return folder.join(name),
        }
    }
    path
}

/// Finds the daemons that serve a mount, by its source and mountpoint in their arguments.
pub(crate) fn daemons(entry: &MountEntry) -> Vec<i32> {
    let mountpoint = entry.mountpoint.as_os_str().as_encoded_bytes();
    let serves = |pid: &i32| {
        let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        let has = |wanted: &[u8]| line.split(|byte| *byte == 0).any(|argument| argument == wanted);
        let source = |argument| crate::MountSource::parse(std::str::from_utf8(argument).ok()?).ok();
        let is_source = |source: crate::MountSource| source.text == entry.source || source.shown() == entry.source;
        name.trim() == crate::program::NAME
            && has(mountpoint)
            && line.split(|byte| *byte == 0).filter_map(source).any(is_source)
    };
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = processes.filter_map(|process| process.file_name().to_str().and_then(|pid| pid.parse().ok()));
    pids.filter(serves).collect()
}

#[cfg(test)]
#[path = "force_tests.rs"]
mod tests;
