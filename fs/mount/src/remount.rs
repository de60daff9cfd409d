//! `mount -o remount`: changes the flags that the kernel enforces, and refuses changes that need a new daemon.

use std::path::Path;

use nix::mount::{MsFlags, mount};

use crate::fuse::session::mount_flags;
use crate::mounts::{self, MountEntry};
use crate::node::force::{daemons, real_path};
use crate::{MountError, MountOptions};

/// Options that the kernel lists for FUSE mounts. mount(8) repeats them if the mount is not in fstab.
const OF_KERNEL: [&str; 6] = ["user_id", "group_id", "default_permissions", "allow_other", "blksize", "max_read"];

/// Whether a list of options asks for a remount.
pub fn is_requested(list: &str) -> bool {
    list.split(',').any(|option| option == "remount")
}

/// Applies `list` to the mount at `mountpoint` and to its dataset mount. With `fake`, only checks it.
pub fn run(mountpoint: &Path, list: &str, sloppy: bool, fake: bool) -> Result<(), MountError> {
    let failed = |source| MountError::Mountpoint { mountpoint: mountpoint.into(), source };
    let entry = mounts::at(&real_path(mountpoint)).map_err(failed)?.filter(MountEntry::is_ours);
    let entry = entry.ok_or_else(|| MountError::NotMounted { mountpoint: mountpoint.into() })?;
    let running = daemons(&entry).into_iter().find_map(|pid| options_of(pid.cast_unsigned())).unwrap_or_default();
    let options = changed(&running, list, sloppy)?;
    if fake {
        return Ok(());
    }
    apply(&entry, mount_flags(&options))?;
    let Ok(dir) = options.dataset_directory(&entry.mountpoint) else { return Ok(()) };
    let is_datasets = |found: &MountEntry| {
        found.source == entry.source && found.fstype.strip_prefix("fuse.") == Some(mounts::DATASETS_SUBTYPE)
    };
    let dir = real_path(&dir);
    for (dir, more) in [(dir.join(crate::datasets::READ_ONLY), MsFlags::MS_RDONLY), (dir, MsFlags::empty())] {
        if let Some(datasets) = mounts::at(&dir).map_err(failed)?.filter(is_datasets) {
            apply(&datasets, mount_flags(&options) | more)?;
        }
    }
    Ok(())
}

fn apply(entry: &MountEntry, flags: MsFlags) -> Result<(), MountError> {
    let flags = flags | MsFlags::MS_REMOUNT;
    mount(None::<&str>, &entry.mountpoint, None::<&str>, flags, None::<&str>).map_err(|errno| {
        let remedy = match errno {
            nix::errno::Errno::EBUSY => "; close the files that are open for writing",
            nix::errno::Errno::EPERM => "; mounting requires root",
            _ => "",
        };
        MountError::Fuse { mountpoint: entry.mountpoint.clone(), source: errno.into(), remedy }
    })
}

/// Returns the list of options that the daemon `pid` was started with; `None` if it has exited.
pub(crate) fn options_of(pid: u32) -> Option<String> {
    let line = std::fs::read(format!("/proc/{pid}/cmdline")).ok().filter(|line| !line.is_empty())?;
    let line = String::from_utf8_lossy(&line);
    let (mut arguments, mut lists) = (line.split('\0'), Vec::new());
    while let Some(argument) = arguments.next() {
        // Short flags may be combined, and the value may be attached, as in `-so ro` and `-oro`.
        let flags = argument.strip_prefix('-').map(|flags| flags.trim_start_matches(['s', 'n', 'v']));
        match flags.and_then(|flags| flags.strip_prefix('o')) {
            Some("") => lists.extend(arguments.next()),
            Some(list) => lists.push(list.trim_start_matches('=')),
            None => {}
        }
    }
    Some(lists.join(","))
}

/// Returns the options after a remount with `list`, of a mount that was started with `running`.
fn changed(running: &str, list: &str, sloppy: bool) -> Result<MountOptions, MountError> {
    let is_ours = |option: &&str| {
        *option != "remount" && !OF_KERNEL.contains(&option.split_once('=').map_or(*option, |(key, _)| key))
    };
    let asked: Vec<&str> = list.split(',').filter(is_ours).collect();
    let fixed =
        |options: MountOptions| MountOptions { read_only: false, suid: false, dev: false, exec: true, ..options };
    let refused = |option: &str, what: &str| MountError::Option {
        option: option.into(),
        reason: format!(
            "cannot be {what} by a remount, which changes only ro, suid, dev and exec: umount, then mount with the \
             new options"
        ),
    };
    let given = MountOptions::parse(&asked.join(","), sloppy)?;
    let before = fixed(MountOptions::parse(running, true)?);
    // mount(8) passes `rw` and `exec` on by leaving out their opposites.
    let after = MountOptions::parse(&format!("{running},rw,exec,{}", asked.join(",")), true)?;
    if fixed(after.clone()) != before {
        let differs = |option: &&&str| {
            !MountOptions::parse(&format!("{running},{option}"), true).is_ok_and(|options| fixed(options) == before)
        };
        return Err(refused(asked.iter().find(differs).copied().unwrap_or(list), "set"));
    }
    let flags = [
        ("noatime", before.no_atime && !given.no_atime),
        ("nodiratime", before.no_dir_atime && !given.no_dir_atime),
        ("sync", before.sync && !given.sync),
    ];
    match flags.iter().find(|(_, is_dropped)| *is_dropped) {
        Some((option, _)) => Err(refused(option, "left out")),
        None => Ok(after),
    }
}

#[cfg(test)]
#[path = "remount_tests.rs"]
mod tests;
