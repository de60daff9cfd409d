//! Reads the size that the kernel has cached for a file, and forces a GETATTR, by calling `statx` on the mount.
//!
//! No notification shrinks a file, and the kernel silently discards the attributes in a reply if the file changed since
//! the request. Checking from outside is the only way to be sure of its size.
//!
//! A *visit* only opens and closes, for what the kernel does at a close.
#![allow(unsafe_code, reason = "`open_by_handle_at` and `statx`, which nix does not have")]

use std::collections::{HashMap, HashSet};
use std::mem::MaybeUninit;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nix::errno::Errno;
use nix::fcntl::{OFlag, open};
use nix::libc;
use nix::sys::stat::Mode;

use super::Blocking;
use crate::abi::{Caller, NodeId};

/// `FILEID_INO64_GEN`. A FUSE file handle is the upper and lower half of the node id, then the generation
/// (`fuse_encode_fh`).
const HANDLE_TYPE: u32 = 0x81;

/// Opens files through the daemon's own mount, and recognises the requests that this causes.
#[derive(Debug)]
pub struct Probe {
    mountpoint: PathBuf,
    device: String,
    /// Threads that are forcing a GETATTR, each with the size that it found before.
    asking: Mutex<HashMap<u32, u64>>,
    /// Threads that are opening something for a visit.
    visiting: Mutex<HashSet<u32>>,
}

/// A file opened for probing. The mount is busy while this exists.
#[derive(Debug)]
pub struct Probed {
    probe: Arc<Probe>,
    file: Arc<OwnedFd>,
}

impl Probe {
    /// Creates a probe for the mount with this device number, `major:minor`.
    pub fn new(mountpoint: PathBuf, device: String) -> Arc<Self> {
        Arc::new(Self { mountpoint, device, asking: Mutex::default(), visiting: Mutex::default() })
    }

    /// The mount's device number, `major:minor`.
    pub fn device(&self) -> &str {
        &self.device
    }

    fn visiting(&self) -> MutexGuard<'_, HashSet<u32>> {
        self.visiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether this caller's OPEN or OPENDIR is that of a visit.
    pub fn is_visitor(&self, caller: Caller) -> bool {
        caller.uid == 0 && self.visiting().contains(&caller.pid)
    }

    fn visit(&self, open: impl FnOnce() -> Result<OwnedFd, Errno>) -> Result<(), Errno> {
        let thread = nix::unistd::gettid().as_raw().cast_unsigned();
        self.visiting().insert(thread);
        let opened = open();
        self.visiting().remove(&thread);
        opened.map(drop)
    }

    /// Visits the mount's root. Its RELEASEDIR queues behind the kernel's earlier background requests, such as RELEASE.
    pub async fn visit_root(self: &Arc<Self>) -> Result<(), Errno> {
        let probe = self.clone();
        own_call(move || probe.visit(|| probe.open_root(OFlag::O_DIRECTORY))).await
    }

    /// Visits a file. The kernel then writes its mapped pages back and keeps them, which no notification does. Fails
    /// like [`Self::open`].
    pub async fn visit_file(self: &Arc<Self>, node: NodeId, generation: u64) -> Result<(), Errno> {
        let probe = self.clone();
        own_call(move || {
            let root = probe.open_root(OFlag::O_DIRECTORY)?;
            // It must not wait for the holder of a kernel lease.
            probe.visit(|| open_by_handle(&root, (node, generation), libc::O_RDONLY | libc::O_NONBLOCK))
        })
        .await
    }

    fn asking(&self) -> MutexGuard<'_, HashMap<u32, u64>> {
        self.asking.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// If [`Probed::ask`] caused this caller's request, returns the size that the kernel had.
    pub fn found_by(&self, caller: Caller) -> Option<u64> {
        self.asking().get(&caller.pid).copied()
    }

    fn open_root(&self, flags: OFlag) -> Result<OwnedFd, Errno> {
        let root = open(&self.mountpoint, flags | OFlag::O_CLOEXEC, Mode::empty())?;
        let found = stat(&root, libc::AT_STATX_DONT_SYNC)?;
        let is_ours = format!("{}:{}", found.stx_dev_major, found.stx_dev_minor) == self.device;
        if is_ours { Ok(root) } else { Err(Errno::EXDEV) }
    }

    /// Opens, by handle, a file that has a request in flight. This also opens the mount's root.
    ///
    /// # Errors
    /// `EPERM` without `CAP_DAC_READ_SEARCH`; `EXDEV` if another filesystem is now at the mountpoint.
    pub async fn open(self: &Arc<Self>, node: NodeId, generation: u64) -> Result<Probed, Errno> {
        let probe = self.clone();
        own_call(move || {
            let file = open_by_handle(&probe.open_root(OFlag::O_DIRECTORY)?, (node, generation), libc::O_PATH)?;
            Ok(Probed { probe, file: Arc::new(file) })
        })
        .await
    }
}

async fn own_call<T: Send + 'static>(call: impl FnOnce() -> Result<T, Errno> + Send + 'static) -> Result<T, Errno> {
    tokio::task::spawn_blocking(|| super::own_calls::run(call)).await.unwrap_or(Err(Errno::ENODEV))
}

fn open_by_handle(root: &OwnedFd, (node, generation): (NodeId, u64), flags: i32) -> Result<OwnedFd, Errno> {
    let handle = [12, HANDLE_TYPE, (node.0 >> 32) as u32, node.0 as u32, generation as u32];
    let (root, flags) = (root.as_raw_fd(), flags | libc::O_CLOEXEC);
    // SAFETY: `handle` is a `file_handle` whose length field matches the bytes after its header, and it outlives the call.
    let file = Errno::result(unsafe { libc::syscall(libc::SYS_open_by_handle_at, root, &raw const handle, flags) })?;
    // SAFETY: the descriptor was just created and has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(file as i32) })
}

impl Probed {
    /// Returns the kernel's cached size. Sends no request and does not block.
    pub fn size(&self) -> Result<u64, Errno> {
        Ok(stat(&self.file, libc::AT_STATX_DONT_SYNC)?.stx_size)
    }

    /// Forces a GETATTR; `found` is the size that the kernel had. The kernel applies a new size before it waits for
    /// pages.
    pub fn ask(&self, found: u64) -> Blocking {
        let (probe, file) = (self.probe.clone(), self.file.clone());
        Blocking::start(None, move || {
            let thread = nix::unistd::gettid().as_raw().cast_unsigned();
            probe.asking().insert(thread, found);
            let asked = stat(&file, libc::AT_STATX_FORCE_SYNC);
            probe.asking().remove(&thread);
            asked.map(drop)
        })
    }
}

fn stat(file: &OwnedFd, sync: i32) -> Result<libc::statx, Errno> {
    let (mut found, flags) = (MaybeUninit::zeroed(), libc::AT_EMPTY_PATH | sync);
    // SAFETY: the path is an empty string and `found` is large enough for a `statx`; both outlive the call.
    Errno::result(unsafe { libc::statx(file.as_raw_fd(), c"".as_ptr(), flags, libc::STATX_SIZE, found.as_mut_ptr()) })?;
    // SAFETY: `statx` contains only integers, and was zeroed.
    Ok(unsafe { found.assume_init() })
}
