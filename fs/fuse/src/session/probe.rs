//! A mount as its programs see it: which size the kernel takes a file to have, and a way to make it ask.
//!
//! No notice makes a file shorter, and the kernel drops the attributes of an answer, without a word, where anything has happened to the file since
//! it asked. So who has to be sure looks.
#![allow(unsafe_code, reason = "`open_by_handle_at` and `statx`, which nix does not have")]

use std::collections::HashMap;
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

/// `FILEID_INO64_GEN`: the handles of FUSE are the halves of a node's number, the upper first, and its generation (`fuse_encode_fh`).
const HANDLE_TYPE: u32 = 0x81;

/// See the module.
#[derive(Debug)]
pub struct Probe {
    mountpoint: PathBuf,
    device: String,
    /// Threads that make the kernel ask, and the sizes that they have found before.
    asking: Mutex<HashMap<u32, u64>>,
}

/// A file that is looked at. The mount is in use meanwhile.
#[derive(Debug)]
pub struct Probed {
    probe: Arc<Probe>,
    file: Arc<OwnedFd>,
}

impl Probe {
    /// Of the mount that has this device, `major:minor`.
    #[must_use]
    pub fn new(mountpoint: PathBuf, device: String) -> Arc<Self> {
        Arc::new(Self { mountpoint, device, asking: Mutex::default() })
    }

    fn asking(&self) -> MutexGuard<'_, HashMap<u32, u64>> {
        self.asking.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The size that the kernel had, where a request is one that [`Probed::ask`] has caused.
    #[must_use]
    pub fn found_by(&self, caller: Caller) -> Option<u64> {
        self.asking().get(&caller.pid).copied()
    }

    /// Takes hold of a file that a request under way is about. The mount's root is opened for that.
    ///
    /// # Errors
    /// `EPERM` without `CAP_DAC_READ_SEARCH`; `EXDEV` where something else is at the mountpoint by now.
    pub async fn open(self: &Arc<Self>, node: NodeId, generation: u64) -> Result<Probed, Errno> {
        let probe = self.clone();
        let find = move || {
            let root = open(&probe.mountpoint, OFlag::O_DIRECTORY | OFlag::O_CLOEXEC, Mode::empty())?;
            let found = stat(&root, libc::AT_STATX_DONT_SYNC)?;
            if format!("{}:{}", found.stx_dev_major, found.stx_dev_minor) != probe.device {
                return Err(Errno::EXDEV);
            }
            let handle = [12, HANDLE_TYPE, (node.0 >> 32) as u32, node.0 as u32, generation as u32];
            let (root, flags) = (root.as_raw_fd(), libc::O_PATH | libc::O_CLOEXEC);
            // SAFETY: `handle` is a `file_handle` with as many bytes behind its two fields as it says, alive during the call.
            let file =
                Errno::result(unsafe { libc::syscall(libc::SYS_open_by_handle_at, root, &raw const handle, flags) })?;
            // SAFETY: the descriptor has just been made, and nobody else has it.
            Ok(Probed { probe, file: Arc::new(unsafe { OwnedFd::from_raw_fd(file as i32) }) })
        };
        tokio::task::spawn_blocking(find).await.unwrap_or(Err(Errno::ENODEV))
    }
}

impl Probed {
    /// Bytes that the kernel takes it to have. Asks nobody and waits for nothing.
    pub fn size(&self) -> Result<u64, Errno> {
        Ok(stat(&self.file, libc::AT_STATX_DONT_SYNC)?.stx_size)
    }

    /// Makes the kernel ask for its attributes, where it was `found` to have that size. It takes another one before it waits for pages.
    #[must_use]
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
    // SAFETY: the path is an empty string, and `found` has room for a `statx`; both are alive during the call.
    Errno::result(unsafe { libc::statx(file.as_raw_fd(), c"".as_ptr(), flags, libc::STATX_SIZE, found.as_mut_ptr()) })?;
    // SAFETY: it has only numbers, which were zeroed.
    Ok(unsafe { found.assume_init() })
}
