//! The steps on this machine: its drives, and its systemd units.

use std::collections::BTreeMap;
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, anyhow, bail, ensure};
use forebay_types::device::{NOT_BLANK_REMEDY, is_blank};

use super::{Run, warn_unapplied};
use crate::command::install::change::Change;
use crate::command::program;
use crate::generate;

const OPTIONS_FILE: &str = "/etc/forebay/forebayd-main.env";
/// Cloud images have a root disk of about half this size.
const SMALL_METADATA_DISK_BYTES: u64 = 20 << 30;
const UNITS: &str = "/etc/systemd/system";

/// Whether systemd passes a word on as it is.
fn is_plain(word: &str) -> bool {
    word.chars().all(|it| it.is_ascii_alphanumeric() || "/._-+:".contains(it))
}

/// Whether a block device is a whole disk that has no partition, and that is neither mounted nor part of a volume.
/// Fails for such a disk if `forebayd` would refuse it.
fn is_free_disk(device: &Path) -> anyhow::Result<bool> {
    use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
    let number = device.metadata()?.rdev();
    let sysfs =
        PathBuf::from(format!("/sys/dev/block/{}:{}", nix::sys::stat::major(number), nix::sys::stat::minor(number)));
    let below = std::fs::read_dir(&sysfs).into_iter().flatten().flatten().map(|entry| entry.path());
    let has_partition = below.chain([sysfs]).any(|dir| dir.join("partition").exists());
    let claimed = std::fs::OpenOptions::new().read(true).custom_flags(nix::libc::O_EXCL).open(device);
    if has_partition || claimed.as_ref().is_err_and(|error| error.kind() == std::io::ErrorKind::ResourceBusy) {
        return Ok(false);
    }
    let mut disk = claimed?;
    let size_bytes = disk.seek(SeekFrom::End(0))?;
    let read = |at: u64, len: usize| {
        let mut part = vec![0; len];
        disk.read_exact_at(&mut part, at).map(|()| part)
    };
    ensure!(is_blank(size_bytes, read)?, "it is not empty: {NOT_BLANK_REMEDY}");
    Ok(true)
}

/// Returns the values of `--drive`: the free disks that a pattern matches, or one new file with its size.
pub fn find_drives(pattern: &Path) -> anyhow::Result<Vec<String>> {
    drives_among(pattern, is_free_disk)
}

fn drives_among(pattern: &Path, is_free: fn(&Path) -> anyhow::Result<bool>) -> anyhow::Result<Vec<String>> {
    let has_size =
        |text: &&str| text.rsplit_once(':').is_some_and(|(_, size)| forebay_directive::parse_size_bytes(size).is_ok());
    if let Some(file) = pattern.to_str().filter(has_size).filter(|text| text.starts_with('/') && is_plain(text)) {
        return Ok(vec![file.to_owned()]);
    }
    let (Some(dir), Some(name)) = (pattern.parent().filter(|dir| dir.is_absolute()), pattern.file_name()) else {
        bail!("--drives {} is not an absolute path", pattern.display());
    };
    let mut find = Command::new("find");
    find.arg("-H").arg(dir).args(["-mindepth", "1", "-maxdepth", "1", "-name"]).arg(name);
    let mut paths: Vec<PathBuf> =
        program::run(&mut find).map_err(|error| anyhow!("--drives: {error}"))?.lines().map(Into::into).collect();
    paths.sort();
    // The daemon has the drives of an earlier run in use.
    let options = std::fs::read_to_string(OPTIONS_FILE).unwrap_or_default();
    // udev gives one device several names.
    let mut drives = BTreeMap::new();
    for path in paths {
        let (shown, real) =
            (path.display(), path.canonicalize().with_context(|| format!("--drives: {}", path.display()))?);
        ensure!(path.to_str().is_some_and(is_plain), "--drives: systemd would misread {shown}: use another name of it");
        ensure!(
            real.metadata()?.file_type().is_block_device(),
            "--drives: {shown} is no block device: narrow the pattern"
        );
        let is_it = |word: &&str| Path::new(word).canonicalize().is_ok_and(|it| it == real);
        if let Some(earlier) = options.split_whitespace().find(is_it) {
            drives.insert(real, earlier.to_owned());
        } else if is_free(&real).with_context(|| format!("--drives: {shown}"))? {
            let (new, name) = (shown.to_string(), drives.entry(real).or_insert(shown.to_string()));
            // All namespaces of an NVMe drive compete for the name without a namespace's number.
            if new.starts_with(&format!("{name}_")) {
                *name = new;
            }
        }
    }
    ensure!(
        !drives.is_empty(),
        "--drives {} matches nothing on this machine but partitions and disks in use: correct the pattern",
        pattern.display()
    );
    Ok(drives.into_values().collect())
}

fn systemctl(words: &[&str]) -> anyhow::Result<()> {
    let done = Command::new("systemctl").args(words).output().context("cannot run systemctl")?;
    let said = program::one_line(&String::from_utf8_lossy(&done.stderr));
    ensure!(done.status.success(), "systemctl {} failed: {said}", words.join(" "));
    Ok(())
}

impl Run<'_> {
    /// Writes a file unless it exists. An administrator may have changed it.
    fn create(&mut self, path: &Path, content: &str) -> anyhow::Result<()> {
        if path.exists() {
            return Ok(());
        }
        if let Some(change) = Change::of(Path::new("/"), path, content.to_owned())? {
            change.apply()?;
        }
        self.changed(format_args!("wrote {}", path.display()))
    }

    fn start(&mut self, unit: &str) -> anyhow::Result<()> {
        if systemctl(&["is-active", "--quiet", unit]).is_ok() {
            return Ok(());
        }
        systemctl(&["daemon-reload"])?;
        systemctl(&["enable", "--now", unit])?;
        self.changed(format_args!("started {unit}"))
    }

    pub(super) fn start_daemon(&mut self, drives: &[String]) -> anyhow::Result<()> {
        let (host, port) = self.own.rsplit_once(':').unwrap_or_default();
        let listen = format!("{}:{port}", if host.starts_with('[') { "[::]" } else { "0.0.0.0" });
        let drives: String = drives.iter().map(|drive| format!(" --drive {drive}")).collect();
        self.create(Path::new(OPTIONS_FILE), &format!("FOREBAYD_OPTIONS=--listen {listen}{drives}\n"))?;
        if std::fs::read_to_string(OPTIONS_FILE).is_ok_and(|options| !options.contains(&drives)) {
            warn_unapplied("--drives", format_args!("{OPTIONS_FILE} has others; see 'forebay cluster drive add'"));
        }
        let root = nix::sys::statvfs::statvfs("/var/lib").map(|found| found.blocks() * found.fragment_size());
        if root.is_ok_and(|bytes| bytes < SMALL_METADATA_DISK_BYTES) {
            forebay_program::console::message(format_args!(
                "warning: the metadata goes to /var/lib, whose filesystem has less than 20 GiB: enlarge it, or check the template's RootDevice"
            ));
        }
        self.start("forebayd@main.service")
    }

    pub(super) fn start_mount(&mut self) -> anyhow::Result<()> {
        if let Some(change) = Change::of_updatedb(Path::new("/"))? {
            change.apply()?;
            self.changed(format_args!("changed {}", generate::UPDATEDB_CONF))?;
        }
        let units = generate::systemd(&self.config, "");
        let unit = units.iter().find(|unit| unit.name.ends_with(".mount")).context("there is no mount unit")?;
        self.create(&Path::new(UNITS).join(&unit.name), &unit.content)?;
        self.start(&unit.name)
    }

    pub(super) fn start_uploads(&mut self, every_s: u64) -> anyhow::Result<()> {
        let (forebay, fs) = (super::cluster::command_line()?, &self.given.filesystem);
        let forebay = forebay.display();
        let service = format!(
            "\
[Unit]
Description=Upload a snapshot of Forebay's filesystem {fs}

[Service]
Type=oneshot
ExecStart=/bin/sh -c 'name=upload-$$(date -u +%%Y%%m%%d-%%H%%M%%S); {forebay} fs snapshot create {fs} $$name || exit; \
{forebay} fs snapshot upload {fs} $$name --tier cold; status=$$?; {forebay} fs snapshot delete {fs} $$name; exit $$status'
"
        );
        let timer = format!(
            "[Timer]\nOnActiveSec={every_s}\nOnUnitInactiveSec={every_s}\n\n[Install]\nWantedBy=timers.target\n"
        );
        self.create(&Path::new(UNITS).join("forebay-upload.service"), &service)?;
        let path = Path::new(UNITS).join("forebay-upload.timer");
        self.create(&path, &timer)?;
        if std::fs::read_to_string(&path).is_ok_and(|found| !found.contains(&format!("InactiveSec={every_s}\n"))) {
            warn_unapplied("--upload-every", format_args!("{} has another interval; edit it", path.display()));
        }
        self.start("forebay-upload.timer")
    }
}

#[cfg(test)]
#[path = "host_tests.rs"]
mod tests;
