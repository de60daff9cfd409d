//! `forebay block`: sparse files as block devices.
//!
//! A loop device does its I/O through an open file that holds an exclusive lock. So no other node can attach the image,
//! and a node that has lost the lock in an outage gets `EIO`. `nbdkit` opens its file again for each client, so such a
//! loop device holds the lock for it.

mod metrics;
mod nbd;

use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::Command as Program;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::Subcommand;
use forebay_fuse::transport::LoopDevice;
use nix::libc::{O_DIRECT, O_EXCL, O_NONBLOCK};
use nix::sys::stat::{major, minor};
use serde_json::json;

use crate::output::{Output, bytes};

/// An image's size is a multiple of this.
const BLOCK_BYTES: u64 = 4096;
const SECTOR_BYTES: u64 = 512;
/// How long a lock is tried. The kernel closes the file of a detached device a moment later.
const LOCK_PATIENCE: Duration = Duration::from_secs(2);

#[derive(Subcommand)]
pub enum Command {
    /// Create an image: a sparse file that takes space only as it is written.
    Create {
        /// A new file on a Forebay mount.
        path: PathBuf,
        /// Its size, as in 100GiB.
        #[arg(value_parser = size)]
        size: u64,
    },
    /// Change the size of an image. One that is attached can grow, on the node that has it.
    Resize {
        /// The image.
        path: PathBuf,
        /// Its new size.
        #[arg(value_parser = size)]
        size: u64,
        /// Allow a smaller size, which discards the end. Shrink the filesystem in it first.
        #[arg(long)]
        shrink: bool,
    },
    /// Delete an image that no node has attached.
    Delete {
        /// The image.
        path: PathBuf,
    },
    /// Attach an image to a loop device of this node, and print the device.
    Attach {
        /// The image. One in a snapshot is read-only.
        path: PathBuf,
        /// Attach it read-only, as any number of nodes can while none writes.
        #[arg(long)]
        ro: bool,
    },
    /// Flush and detach this node's loop devices of an image.
    Detach {
        /// The image, or a loop device.
        path: PathBuf,
    },
    /// Serve an image over NBD to one client at a time, until this program is stopped. Needs nbdkit.
    Serve {
        /// The image.
        path: PathBuf,
        /// Where to listen, as in 0.0.0.0:10809.
        #[arg(long, value_name = "IP:PORT")]
        listen: SocketAddr,
        /// File with the clients' keys for TLS, from psktool.
        #[arg(long, value_name = "FILE")]
        tls_psk: PathBuf,
        /// Serve it read-only.
        #[arg(long)]
        ro: bool,
        /// Where to serve Prometheus metrics.
        #[arg(long, value_name = "IP:PORT")]
        metrics: Option<SocketAddr>,
    },
}

fn size(text: &str) -> Result<u64, String> {
    let size = forebay_types::parse_size(text)?.checked_next_multiple_of(BLOCK_BYTES).filter(|size| *size > 0);
    size.ok_or_else(|| "give a size such as 100GiB".into())
}

pub fn run(command: Command, output: &Output) -> anyhow::Result<()> {
    let (Command::Create { path, .. }
    | Command::Resize { path, .. }
    | Command::Delete { path }
    | Command::Attach { path, .. }
    | Command::Detach { path }
    | Command::Serve { path, .. }) = &command;
    let path = path.clone();
    act(command, output).with_context(|| format!("image {}", path.display()))
}

fn act(command: Command, output: &Output) -> anyhow::Result<()> {
    let sized = |path: &Path, size: u64| {
        output.print_line(&json!({ "path": path, "size_bytes": size }), || {
            format!("{} has {}", path.display(), bytes(size))
        });
    };
    match command {
        Command::Create { path, size } => {
            need_mount(&File::open(parent(&path))?)?;
            let file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
            // The first error is the one to report.
            file.set_len(size).and_then(|()| file.sync_all()).inspect_err(|_| drop(std::fs::remove_file(&path)))?;
            sized(&path, size);
        }
        Command::Resize { path, size, shrink } => {
            resize(&path, size, shrink)?;
            sized(&path, size);
        }
        Command::Delete { path } => {
            let locked = open_locked(&path, false)?;
            ensure!(locked.metadata()?.len() % SECTOR_BYTES == 0, "its size is not that of an image: use rm");
            std::fs::remove_file(&path)?;
            File::open(parent(&path))?.sync_all()?;
            output.print_line(&json!({ "path": path }), || format!("deleted {}", path.display()));
        }
        Command::Attach { path, ro } => {
            let (device, read_only) = attach(&path, ro)?;
            let device = device.keep();
            output.print(&json!({ "path": path, "device": device, "read_only": read_only }), || {
                device.display().to_string()
            });
        }
        Command::Detach { path } => {
            let devices = detach(&path)?;
            output.print_line(&json!({ "devices": devices }), || format!("detached {}", devices.join(", ")));
        }
        Command::Serve { path, listen, tls_psk, ro, metrics } => {
            return nbd::serve(&path, (listen, metrics), &tls_psk, ro);
        }
    }
    Ok(())
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Without this check, a missing mount would put the image on the node's own disk.
fn need_mount(file: &File) -> anyhow::Result<()> {
    let device = file.metadata()?.dev();
    let device = format!("{}:{}", major(device), minor(device));
    let is_ours = forebay_mount::mounts::ours()?.iter().any(|mount| mount.device == device);
    ensure!(is_ours, "it is not on a Forebay mount: mount the filesystem, or correct the path");
    Ok(())
}

fn open(path: &Path, read_only: bool) -> anyhow::Result<File> {
    // Opening a pipe would wait.
    ensure!(path.metadata()?.is_file(), "it is not a regular file: create one with 'forebay block create'");
    let file = File::options().read(true).write(!read_only).custom_flags(O_DIRECT).open(path)?;
    need_mount(&file).map(|()| file)
}

fn open_locked(path: &Path, read_only: bool) -> anyhow::Result<File> {
    let (file, until) = (open(path, read_only)?, Instant::now() + LOCK_PATIENCE);
    loop {
        match if read_only { file.try_lock_shared() } else { file.try_lock() } {
            Ok(()) => return Ok(file),
            // A blocking `flock` has no timeout, so this polls.
            Err(TryLockError::WouldBlock) if Instant::now() < until => std::thread::sleep(LOCK_PATIENCE / 20),
            Err(TryLockError::WouldBlock) => {
                bail!("it is attached or served, here or on another node: detach it there, or stop its server")
            }
            Err(TryLockError::Error(error)) => return Err(error).context("cannot lock it"),
        }
    }
}

/// Also returns whether the device is read-only.
fn attach(path: &Path, read_only: bool) -> anyhow::Result<(LoopDevice, bool)> {
    let is_frozen = |error: &anyhow::Error| {
        error.downcast_ref::<std::io::Error>().is_some_and(|error| error.kind() == ErrorKind::ReadOnlyFilesystem)
    };
    let (file, read_only) = match open_locked(path, read_only) {
        Err(error) if !read_only && is_frozen(&error) => (open_locked(path, true)?, true),
        file => (file?, read_only),
    };
    let device = LoopDevice::attach(&file).context("cannot create a loop device; run as root, after modprobe loop")?;
    Ok((device, read_only))
}

fn losetup(flags: &[&str], path: &Path) -> anyhow::Result<String> {
    let done =
        Program::new("losetup").args(flags).arg(std::path::absolute(path)?).output().context("cannot run losetup")?;
    ensure!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr).trim());
    Ok(String::from_utf8_lossy(&done.stdout).into_owned())
}

/// This node's loop devices of an image.
fn devices_of(path: &Path) -> anyhow::Result<Vec<String>> {
    let listed = losetup(&["--list", "--noheadings", "--output", "NAME", "--associated"], path)?;
    Ok(listed.split_whitespace().map(str::to_owned).collect())
}

fn resize(path: &Path, size: u64, shrink: bool) -> anyhow::Result<()> {
    let devices = devices_of(path)?;
    let file = if devices.is_empty() { open_locked(path, false)? } else { open(path, false)? };
    let old = file.metadata()?.len();
    if size < old {
        ensure!(devices.is_empty(), "it cannot shrink while it is attached: run 'forebay block detach'");
        ensure!(shrink, "it has {}, and would lose its end: shrink its filesystem, then give --shrink", bytes(old));
    }
    file.set_len(size)?;
    file.sync_all()?;
    devices.iter().try_for_each(|device| losetup(&["--set-capacity"], Path::new(device)).map(drop))
}

fn detach(path: &Path) -> anyhow::Result<Vec<String>> {
    let found = path.metadata().context("if its mount is gone, give the loop device instead")?;
    let devices =
        if found.file_type().is_block_device() { vec![path.display().to_string()] } else { devices_of(path)? };
    ensure!(!devices.is_empty(), "it is not attached on this node");
    for device in &devices {
        let opened = File::options().read(true).custom_flags(O_EXCL | O_NONBLOCK).open(device);
        let flushed = opened.with_context(|| format!("cannot take {device}; unmount it first"))?.sync_all();
        let goes_by_itself = losetup(&["--list", "--noheadings", "--output", "AUTOCLEAR"], Path::new(device))?;
        ensure!(goes_by_itself.trim() != "1", "{device} is served, or still open: stop the program that has it");
        losetup(&["--detach"], Path::new(device))?;
        flushed.with_context(|| format!("{device} is detached, but its last writes are lost"))?;
    }
    Ok(devices)
}
