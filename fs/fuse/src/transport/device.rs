//! Opens, mounts and clones `/dev/fuse`.
#![allow(unsafe_code, reason = "an ioctl, and a write that is to fail")]

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;

use nix::mount::{MsFlags, mount};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::{Port, block};
use crate::abi::Notification;

/// Flags of mount(2).
pub type MountFlags = MsFlags;

/// Path of the FUSE device.
const PATH: &str = "/dev/fuse";

mod ioctl {
    //! `FUSE_DEV_IOC_CLONE`
    nix::ioctl_read!(clone_device, 229, 0, u32);
}

/// An open `/dev/fuse`. After mounting, it belongs to that mount.
#[derive(Debug)]
pub struct Device {
    file: File,
}

/// Parameters for mount(2).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MountSettings {
    /// The mount's source, as shown in `/proc/mounts`.
    pub source: String,
    /// The filesystem type is `fuse.` or `fuseblk.` followed by this.
    pub subtype: String,
    /// Mount flags.
    pub flags: MountFlags,
    /// Whether the kernel checks permissions by mode, owner and group. The filesystem may check again.
    pub default_permissions: bool,
}

impl From<OwnedFd> for Device {
    fn from(descriptor: OwnedFd) -> Self {
        Self { file: descriptor.into() }
    }
}

impl Device {
    /// Opens `/dev/fuse`.
    pub fn open() -> io::Result<Self> {
        Ok(Self { file: File::options().read(true).write(true).open(PATH)? })
    }

    /// Mounts with this device. Requests then start to arrive, INIT first. Users of the mount block until INIT gets its
    /// reply.
    pub fn mount(&self, mountpoint: &Path, settings: &MountSettings) -> io::Result<()> {
        self.mount_as("fuse", "", mountpoint, settings)
    }

    /// Like [`Self::mount`], but as `fuseblk` on a loop device. The kernel then sends DESTROY, and umount(2) waits for
    /// the reply.
    pub fn mount_block(&self, mountpoint: &Path, settings: &MountSettings) -> io::Result<()> {
        let (mountpoint, block_size) = (std::path::absolute(mountpoint)?, format!(",blksize={}", block::BLOCK_BYTES));
        block::hold_namespace()?;
        block::with_device_at(&settings.source, || self.mount_as("fuseblk", &block_size, &mountpoint, settings))
    }

    fn mount_as(&self, driver: &str, more_data: &str, mountpoint: &Path, settings: &MountSettings) -> io::Result<()> {
        let (uid, gid) = (nix::unistd::geteuid(), nix::unistd::getegid());
        let mut data = format!("fd={},rootmode=40000,user_id={uid},group_id={gid},allow_other", self.file.as_raw_fd());
        if settings.default_permissions {
            data.push_str(",default_permissions");
        }
        data.push_str(more_data);
        let kind = format!("{driver}.{}", settings.subtype);
        let source = settings.source.as_str();
        Ok(mount(Some(source), mountpoint, Some(kind.as_str()), settings.flags, Some(data.as_str()))?)
    }

    /// Opens another descriptor for the same mount. A reply must go to the descriptor that its request came from.
    pub fn another(&self) -> io::Result<Self> {
        let new = Self::open()?;
        let mut ours = self.file.as_raw_fd().cast_unsigned();
        // SAFETY: the kernel reads one u32 from `ours`, which outlives the call.
        unsafe { ioctl::clone_device(new.file.as_raw_fd(), &raw mut ours) }?;
        Ok(new)
    }

    /// The underlying file.
    #[must_use]
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Sends a notification. Blocks while it waits for a page or a directory that a request has locked.
    pub fn notify(&self, notification: Notification) -> io::Result<()> {
        match self.send(0, &notification.encode()) {
            // The kernel has nothing cached.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            sent => sent,
        }
    }

    /// Whether the mount has neither ended nor been aborted.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        let mut polled = [PollFd::new(self.file.as_fd(), PollFlags::empty())];
        poll(&mut polled, PollTimeout::ZERO) != Ok(1)
    }

    /// Writes `head` followed by one byte from address 0, in a single call.
    pub(super) fn write_faulting(&self, head: &[u8]) -> io::Result<()> {
        let part = |start: *const u8, iov_len| nix::libc::iovec { iov_base: start.cast_mut().cast(), iov_len };
        let parts = [part(head.as_ptr(), head.len()), part(std::ptr::null(), 1)];
        // SAFETY: both iovecs outlive the call. Only the kernel dereferences their addresses, for reading, and it
        // checks them.
        nix::errno::Errno::result(unsafe { nix::libc::writev(self.file().as_raw_fd(), parts.as_ptr(), 2) })?;
        Ok(())
    }
}
