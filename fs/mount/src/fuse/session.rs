//! Mounts a filesystem and starts the FUSE session that serves it, or takes one over in a [restart](crate::restart).

use std::io;
use std::path::Path;
use std::sync::Arc;

use forebay_client::Filesystem;
use forebay_direct::Sizing;
use forebay_fuse::Settings;
use forebay_fuse::abi::codes::init;
use forebay_fuse::session::{InFlight, Probe};
use forebay_fuse::transport::{Device, MountFlags, MountSettings, hold_namespace};
use forebay_types::InodeId;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::daemon::MountRequest;
use crate::fuse::connection::{Connection, Unserved};
use crate::fuse::front::Front;
use crate::fuse::{Channels, FrozenLocks, Ops};
use crate::mounts::{self, MountEntry};
use crate::restart::state::SavedMain;
use crate::restart::{Descriptors, Inherited};
use crate::snapshots::Router;
use crate::takeover::notes;
use crate::{MountError, MountOptions, Passthrough, Traffic};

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
    pub(crate) connection: Connection,
    ops: Arc<Ops>,
    router: Arc<Router>,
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
        readers: options.within_memory(sizing.fuse_readers, |limits| limits.fuse_readers).max(options.cores.len()),
        timeout: options.timeout,
        is_hard: options.hard,
        background_requests,
        flags,
        ..Settings::default()
    }
}

fn mount_error(mountpoint: &Path, source: io::Error) -> MountError {
    let remedy = match source.kind() {
        io::ErrorKind::NotFound => "; is FUSE loaded (modprobe fuse)?",
        io::ErrorKind::PermissionDenied => "; mounting requires root",
        _ => "",
    };
    MountError::Fuse { mountpoint: mountpoint.into(), source, remedy }
}

/// Mounts on a loop device if `blkdev` demands it, or if only that makes the kernel pass `sync` on.
fn mount(mountpoint: &Path, settings: &MountSettings, blkdev: Option<bool>) -> io::Result<Device> {
    if blkdev.unwrap_or_else(Device::syncs_only_block_mounts) {
        let device = Device::open()?;
        match device.mount_block(mountpoint, settings) {
            Err(error) if blkdev.is_none() => {
                tracing::info!(%error, "sync and syncfs do not flush this mount; use 'forebay local sync'");
            }
            mounted => return mounted.map(|()| device),
        }
    }
    let device = Device::open()?;
    device.mount(mountpoint, settings).map(|()| device)
}

impl FuseSession {
    /// Mounts and starts serving. Needs a tokio runtime, and blocks during the INIT negotiation.
    pub fn start(fs: Filesystem, request: &MountRequest, mountpoint: &Path) -> Result<Self, MountError> {
        let (failed, options) = (|source| mount_error(mountpoint, source), &request.options);
        let settings = MountSettings {
            source: request.source.shown(),
            subtype: mounts::SUBTYPE.into(),
            flags: mount_flags(options),
            default_permissions: true,
        };
        let device = mount(mountpoint, &settings, options.blkdev).map_err(failed)?;
        let entry = mounts::at(mountpoint).map_err(failed)?;
        let entry = entry.ok_or_else(|| failed(io::Error::other("the mount disappeared right after mounting")))?;
        let started = Self::serve(fs, request, Unserved::mounted(device, entry.clone(), options)).and_then(|session| {
            if options.passthrough.is_some() && session.passthrough.is_none() {
                tracing::warn!(
                    "this kernel has no FUSE passthrough (Linux 6.9, CONFIG_FUSE_PASSTHROUGH): use cache_size= here"
                );
            }
            session.passthrough.iter().try_for_each(|copies| copies.start(&Handle::current()))?;
            Ok(session)
        });
        if started.is_ok() {
            read_ahead(&entry);
        } else if let Err(error) = entry.unmount(true) {
            tracing::warn!(%error, "cannot unmount after the session failed to start");
        }
        started
    }

    fn serve(fs: Filesystem, request: &MountRequest, mut unserved: Unserved) -> Result<Self, MountError> {
        if notes::are_kept() {
            unserved.transport = unserved.transport.with_resident_buffers();
        }
        let (entry, options) = (unserved.entry.clone(), &request.options);
        // Creates carry the umask, because a default ACL overrides it. The filesystem clears set-id bits. Inodes can be
        // looked up by number, for NFS export. Listings include attributes. Direct descriptors can be mapped.
        let made = init::POSIX_ACL | init::DONT_MASK | init::HANDLE_KILLPRIV_V2 | init::EXPORT_SUPPORT;
        let flags =
            made | init::DO_READDIRPLUS | init::READDIRPLUS_AUTO | init::DIRECT_IO_ALLOW_MMAP | init::HAS_SYNCFS;
        let flags = flags | if options.passthrough.is_some() { init::PASSTHROUGH } else { 0 };
        let settings = session_settings(options, Settings::default().flags | flags);
        let passthrough =
            options.passthrough.clone().map(|room| Passthrough::new(fs.clone(), room, unserved.transport.backings()));
        let front = Front::new(fs.clone(), options, passthrough.clone(), Handle::current());
        let (traffic, channels) = (front.traffic.clone(), front.channels.clone());
        if options.accounting {
            match crate::Accounting::start() {
                Ok(accounting) => drop(traffic.accounting.set(accounting)),
                Err(error) => tracing::warn!(%error, "cannot start a thread: this mount does not count I/O by job"),
            }
        }
        let (kernel_attacher, ops) = (front.kernel_attacher(), front.ops.clone());
        let router = Arc::new(Router::new(front, fs, FrozenLocks(ops.clone()), &request.source));
        let (session, connection) =
            unserved.serve(router.clone(), settings).map_err(|source| mount_error(&entry.mountpoint, source))?;
        let probe = Probe::new(entry.mountpoint.clone(), entry.device.clone());
        ops.locks.attach(probe.clone(), session.control.clone());
        kernel_attacher(session.notifier, probe, session.negotiated.flags);
        if notes::are_kept() && !session.negotiated.can_resend {
            tracing::info!(
                "this kernel cannot resend FUSE requests (Linux 6.9), so the mount ends if its client is killed"
            );
            notes::stop();
        }
        // A site's nodes share mount options but may run different kernels.
        let passthrough = passthrough.filter(|_| session.negotiated.flags & init::PASSTHROUGH != 0);
        let (ended, in_flight) = (session.ended, session.in_flight);
        Ok(Self { entry, ended, in_flight, passthrough, traffic, channels, connection, ops, router })
    }

    /// The locks that the dataset mount shares with this one.
    pub(crate) fn frozen_locks(&self) -> FrozenLocks {
        FrozenLocks(self.ops.clone())
    }

    /// Empties the kernel's caches while the mount is served, and keeps names and attributes out of them until the result
    /// is dropped. The next program then has to invalidate only the files that were used meanwhile.
    pub(crate) async fn empty_kernel_caches(&self) -> impl Sized {
        let uncached = self.ops.kernel.stop_caching().await;
        self.ops.mapped.trim_to(0).await;
        uncached
    }

    /// Call it after [`Self::empty_kernel_caches`], with no request in flight. Also returns the files of which the kernel
    /// may have pages.
    pub(crate) fn save(&self, descriptors: &mut Descriptors) -> io::Result<(SavedMain, Vec<InodeId>)> {
        let ops = &self.ops;
        let (files, appenders) = ops.open_files.save();
        let saved = SavedMain {
            connection: self.connection.save(descriptors)?,
            files,
            appenders,
            mapped: ops.mapped.save(),
            write_errors: ops.write_errors.save(),
            writers: self.traffic.checkpoints.save(),
            listings: ops.listings.save(),
            directories: ops.kernel.save_directories(),
            snapshots: self.router.save_snapshots(),
            passthrough: self.passthrough.as_ref().map(|copies| copies.save()),
            has_unknown_pages: ops.kernel.unknown_pages.exist(),
            completed: Vec::new(),
        };
        let mut cached = ops.kernel.pages.recently_used();
        cached.extend(saved.files.iter().map(|file| file.ino));
        Ok((saved, cached.into_iter().collect()))
    }

    /// Takes over the previous program's mount, which stays paused. Needs a tokio runtime.
    pub(crate) fn resume(
        fs: Filesystem,
        request: &MountRequest,
        saved: SavedMain,
        inherited: &mut Inherited,
    ) -> Result<Self, MountError> {
        let failed = |source| mount_error(&saved.connection.mountpoint.path(), source);
        let unserved = Unserved::inherited(&saved.connection, inherited, &request.options).map_err(failed)?;
        if unserved.entry.is_blkdev() {
            hold_namespace().map_err(failed)?;
        }
        let session = Self::serve(fs, request, unserved)?;
        let ops = &session.ops;
        let by_copy = saved.passthrough.iter().flat_map(|it| &it.open).filter_map(|(ino, _, is)| is.then_some(*ino));
        let by_copy = std::collections::BTreeSet::from_iter(by_copy);
        let direct = std::collections::BTreeSet::from_iter(saved.appenders);
        for file in saved.files {
            let ino = file.ino;
            ops.open_files.restore(file, by_copy.contains(&ino), |handle| direct.contains(&(ino, handle)));
            ops.kernel.shared(ino, None);
        }
        if saved.has_unknown_pages {
            ops.kernel.unknown_pages.begin();
        }
        ops.completed.restore(saved.completed);
        ops.mapped.restore(saved.mapped);
        ops.inherit_closes();
        let fencing = ops.clone();
        tokio::spawn(async move { fencing.fence_inherited().await });
        ops.write_errors.restore(saved.write_errors);
        session.traffic.checkpoints.restore(saved.writers);
        ops.listings.restore(saved.listings);
        ops.kernel.restore_directories(saved.directories);
        session.router.restore_snapshots(saved.snapshots);
        if let Some((copies, saved)) = session.passthrough.as_ref().zip(saved.passthrough) {
            copies.resume(saved, &Handle::current());
        }
        Ok(session)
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
