//! Opens, mounts and clones `/dev/fuse`.
#![allow(unsafe_code, reason = "an ioctl, the calls that make a superblock, and a write that is to fail")]

use std::ffi::{CStr, CString};
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::path::Path;

use nix::errno::Errno;
use nix::libc;
use nix::mount::{MsFlags, mount};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use super::{Port, block};
use crate::abi::codes::init::HAS_SYNCFS;
use crate::abi::{Dialect, InitRequest, Notification, Operation, decode};

/// Flags of mount(2).
pub type MountFlags = MsFlags;

/// Path of the FUSE device.
const PATH: &str = "/dev/fuse";
/// The first minor version in which `fuseblk` mounts get SYNCFS (Linux 6.18).
const BLOCK_SYNCS_FROM_MINOR: u32 = 45;
/// The kernel refuses to read a request into less.
const LEAST_READ_BYTES: usize = 8192;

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

    /// Whether this kernel passes `sync` and `syncfs` on to a mount [on a loop device](Self::mount_block), and to no other.
    pub fn syncs_only_block_mounts() -> bool {
        let offer =
            Self::kernel_offer().inspect_err(|error| tracing::info!(%error, "cannot ask for the FUSE features"));
        offer.is_ok_and(|offer| offer.minor >= BLOCK_SYNCS_FROM_MINOR && offer.flags & HAS_SYNCFS == 0)
    }

    /// Reads the INIT request of a superblock that is never mounted, and so leaves nothing behind.
    fn kernel_offer() -> io::Result<InitRequest> {
        const FSOPEN_CLOEXEC: u32 = 1;
        const SET_STRING: u32 = 1;
        const CREATE: u32 = 6;
        // SAFETY: the name is a C string.
        let context = Errno::result(unsafe { libc::syscall(libc::SYS_fsopen, c"fuse".as_ptr(), FSOPEN_CLOEXEC) })?;
        // SAFETY: the descriptor is new, and has no other owner.
        let context = unsafe { OwnedFd::from_raw_fd(context as i32) };
        let configure = |command: u32, setting: Option<(&CStr, &CStr)>| {
            let [key, value] = setting.map_or([std::ptr::null(); 2], |(key, value)| [key.as_ptr(), value.as_ptr()]);
            // SAFETY: the key and the value are C strings that outlive the call, or null.
            Errno::result(unsafe { libc::syscall(libc::SYS_fsconfig, context.as_raw_fd(), command, key, value, 0) })
        };
        let device = Self::open()?;
        let number = CString::new(device.file.as_raw_fd().to_string())?;
        for setting in [(c"fd", &*number), (c"rootmode", c"40000"), (c"user_id", c"0"), (c"group_id", c"0")] {
            configure(SET_STRING, Some(setting))?;
        }
        configure(CREATE, None)?;
        let mut request = vec![0; LEAST_READ_BYTES];
        let len = device.file().read(&mut request)?;
        request.truncate(len);
        match decode(request.into(), Dialect::default()).map(|request| request.operation) {
            Ok(Operation::Init(offer)) => Ok(offer),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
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
        // INIT limits reads only in pages, which have 64 KiB on some Arm servers.
        data.push_str(&format!(",max_read={}{more_data}", crate::Settings::default().request_bytes));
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
    pub fn is_connected(&self) -> bool {
        let mut polled = [PollFd::new(self.file.as_fd(), PollFlags::empty())];
        poll(&mut polled, PollTimeout::ZERO) != Ok(1)
    }

    /// Writes `head` followed by one byte from address 0, in a single call.
    pub(super) fn write_faulting(&self, head: &[u8]) -> io::Result<()> {
        let part = |start: *const u8, iov_len| libc::iovec { iov_base: start.cast_mut().cast(), iov_len };
        let parts = [part(head.as_ptr(), head.len()), part(std::ptr::null(), 1)];
        // SAFETY: both iovecs outlive the call. Only the kernel dereferences their addresses, for reading, and it
        // checks them.
        Errno::result(unsafe { libc::writev(self.file().as_raw_fd(), parts.as_ptr(), 2) })?;
        Ok(())
    }
}
