//! Backing files: files of another filesystem that the kernel reads in the place of a mount's (passthrough).
#![allow(unsafe_code, reason = "two ioctls")]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use super::Device;

mod ioctl {
    //! `FUSE_DEV_IOC_BACKING_OPEN`, of a `fuse_backing_map`: a descriptor, flags and padding; and `FUSE_DEV_IOC_BACKING_CLOSE`.
    nix::ioctl_write_ptr!(open, 229, 1, [i32; 4]);
    nix::ioctl_write_ptr!(close, 229, 2, u32);
}

/// Gives the kernel backing files of one mount. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Backings(pub(super) Arc<Device>);

/// A file that the kernel holds, without a descriptor, until this is dropped and nothing is open by it any more.
#[derive(Debug)]
pub struct Backing {
    device: Arc<Device>,
    number: u32,
}

impl Backings {
    /// Has the kernel hold a file.
    ///
    /// # Errors
    /// `EPERM` without `CAP_SYS_ADMIN`, or where passthrough was not agreed on; `ELOOP` for a file of a stacked filesystem.
    pub fn add(&self, file: &File) -> io::Result<Backing> {
        let map = [file.as_raw_fd(), 0, 0, 0];
        // SAFETY: the kernel reads 16 bytes at the address given, which is that of `map`, alive during the call.
        let number = unsafe { ioctl::open(self.0.file().as_raw_fd(), &raw const map) }?;
        Ok(Backing { device: self.0.clone(), number: number.cast_unsigned() })
    }
}

impl Backing {
    /// What [`Opened::backing`](crate::abi::Opened::backing) names it by.
    #[must_use]
    pub fn number(&self) -> u32 {
        self.number
    }
}

impl Drop for Backing {
    fn drop(&mut self) {
        // SAFETY: the kernel reads one u32 at the address given, which is that of a field, alive during the call.
        if let Err(error) = unsafe { ioctl::close(self.device.file().as_raw_fd(), &raw const self.number) } {
            tracing::debug!(%error, "a backing file stays until the mount has ended");
        }
    }
}
