//! Mounts a filesystem and starts the FUSE session that serves it.

use std::io;
use std::path::Path;
use std::sync::Arc;

use forebay_client::Filesystem;
use forebay_direct::Sizing;
use forebay_fuse::abi::codes::init;
use forebay_fuse::session::{InFlight, Probe, SessionError};
use forebay_fuse::transport::{Device, MountFlags, MountSettings};
use forebay_fuse::{Session, Settings};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::fuse::Channels;
use crate::fuse::front::Front;
use crate::mounts::{self, MountEntry};
use crate::snapshots::Router;
use crate::{MountError, MountOptions, MountSource, Passthrough, Traffic};

/// The kernel's read-ahead, in KiB. It is also what a page fault fetches, so the client does the rest of the read-ahead.
const READ_AHEAD_KIB: u32 = 512;

/// A mount that is being served.
pub struct FuseSession {
    /// What is mounted where.
    pub entry: MountEntry,
    /// Resolves when the kernel ends the mount.
    pub ended: oneshot::Receiver<io::Result<()>>,
    /// Requests in flight.
    pub in_flight: InFlight,
    /// Set if passthrough is enabled and the kernel supports it.
    pub passthrough: Option<Arc<Passthrough>>,
    /// Bytes that applications have read and written, by path.
    pub traffic: Arc<Traffic>,
    /// The shared-memory channels of applications.
    pub channels: Arc<Channels>,
}

pub(crate) fn mount_flags(options: &MountOptions) -> MountFlags {
    let flag = |on: bool, flag: MountFlags| if on { flag } else { MountFlags::empty() };
    flag(options.read_only, MountFlags::MS_RDONLY)
        | flag(!options.suid, MountFlags::MS_NOSUID)
        | flag(!options.dev, MountFlags::MS_NODEV)
        | flag(!options.exec, MountFlags::MS_NOEXEC)
        | flag(options.no_atime, MountFlags::MS_NOATIME)
        | flag(options.no_dir_atime, MountFlags::MS_NODIRATIME)
        | flag(options.sync, MountFlags::MS_SYNCHRONOUS)
}

/// The settings of a FUSE session that requests these INIT flags.
pub(crate) fn session_settings(options: &MountOptions, flags: u64) -> Settings {
    let sizing = Sizing::of_this_machine();
    let background_requests = options.max_background.unwrap_or(sizing.background_requests);
    Settings {
        readers: match options.cores.len() {
            0 => options.within_memory(sizing.fuse_readers, |limits| limits.fuse_readers),
            // Even one core gets two readers, so that one that is held up in a system call does not stop the mount.
            cores => cores.max(2),
        },
        timeout: options.timeout,
        is_hard: options.hard,
        background_requests,
        flags,
        ..Settings::default()
    }
}

impl FuseSession {
    /// Mounts and starts serving, with requests running on `runtime`. Blocks during the INIT negotiation.
    pub fn start(
        fs: Filesystem,
        runtime: Handle,
        source: &MountSource,
        mountpoint: &Path,
        options: &MountOptions,
    ) -> Result<Self, MountError> {
        let failed = |source: io::Error| {
            let remedy = match source.kind() {
                io::ErrorKind::NotFound => "; is FUSE loaded (modprobe fuse)?",
                io::ErrorKind::PermissionDenied => "; mounting requires root",
                _ => "",
            };
            MountError::Fuse { mountpoint: mountpoint.into(), source, remedy }
        };
        let device = Device::open().map_err(failed)?;
        let settings = MountSettings {
            source: source.text.clone(),
            subtype: mounts::SUBTYPE.into(),
            flags: mount_flags(options),
            default_permissions: true,
        };
        let mount = if options.blkdev { Device::mount_block } else { Device::mount };
        mount(&device, mountpoint, &settings).map_err(failed)?;
        let entry = mounts::at(mountpoint).map_err(failed)?;
        let entry = entry.ok_or_else(|| failed(io::Error::other("the mount disappeared right after mounting")))?;
        // Creates carry the umask, because a default ACL overrides it. The filesystem clears set-id bits. Inodes can be
        // looked up by number, for NFS export. Listings include attributes. Append descriptors can be mapped.
        let made = init::POSIX_ACL | init::DONT_MASK | init::HANDLE_KILLPRIV_V2 | init::EXPORT_SUPPORT;
        let flags =
            made | init::DO_READDIRPLUS | init::READDIRPLUS_AUTO | init::DIRECT_IO_ALLOW_MMAP | init::HAS_SYNCFS;
        let flags = flags | if options.passthrough.is_some() { init::PASSTHROUGH } else { 0 };
        let settings = session_settings(options, Settings::default().flags | flags);
        let transport = crate::cores::transport(device, &options.cores);
        let mut passthrough =
            options.passthrough.clone().map(|room| Passthrough::new(fs.clone(), room, transport.backings()));
        let front = Front::new(fs.clone(), options, passthrough.clone(), runtime.clone());
        let (traffic, channels) = (front.traffic.clone(), front.channels.clone());
        if options.accounting {
            match crate::Accounting::start() {
                Ok(accounting) => drop(traffic.accounting.set(accounting)),
                Err(error) => tracing::warn!(%error, "cannot start a thread: this mount does not count I/O by job"),
            }
        }
        let kernel_attacher = front.kernel_attacher();
        let unserved = |error| {
            if let Err(error) = entry.unmount(true) {
                tracing::warn!(%error, "cannot unmount after the session failed to start");
            }
            error
        };
        let router = Arc::new(Router::new(front, fs, source));
        let session = Session::start(transport, router, settings, runtime.clone()).map_err(|error| {
            unserved(failed(match error {
                SessionError::Io { source, .. } => source,
                other => io::Error::other(other),
            }))
        })?;
        let probe = Probe::new(entry.mountpoint.clone(), entry.device.clone());
        kernel_attacher(session.notifier, probe, session.negotiated.flags);
        // A site's nodes share mount options but may run different kernels.
        if passthrough.take_if(|_| session.negotiated.flags & init::PASSTHROUGH == 0).is_some() {
            tracing::warn!(
                "this kernel has no FUSE passthrough (Linux 6.9, CONFIG_FUSE_PASSTHROUGH): use cache_size= here"
            );
        }
        if let Some(passthrough) = &passthrough {
            passthrough.start(&runtime).map_err(unserved)?;
        }
        read_ahead(&entry);
        Ok(Self { entry, ended: session.ended, in_flight: session.in_flight, passthrough, traffic, channels })
    }
}

/// Raises read-ahead through sysfs, because INIT offers less than the kernel can do. If this fails, the mount is only
/// slower.
pub(crate) fn read_ahead(entry: &MountEntry) {
    let suffix = if entry.is_blkdev() { "-fuseblk" } else { "" };
    let path = format!("/sys/class/bdi/{}{suffix}/read_ahead_kb", entry.device);
    if let Err(error) = std::fs::write(&path, READ_AHEAD_KIB.to_string()) {
        tracing::info!(path, %error, "cannot raise the kernel's read-ahead");
    }
}
