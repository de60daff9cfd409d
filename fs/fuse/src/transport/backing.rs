//! Backing files for passthrough: files on another filesystem that the kernel reads in place of the mount's own.
#![allow(unsafe_code, reason = "two ioctls")]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use super::Device;

mod ioctl {
    //! `FUSE_DEV_IOC_BACKING_OPEN`, which takes a `fuse_backing_map` (descriptor, flags and padding), and
    //! `FUSE_DEV_IOC_BACKING_CLOSE`.
    nix::ioctl_write_ptr!(open, 229, 1, [i32; 4]);
    nix::ioctl_write_ptr!(close, 229, 2, u32);
}

/// Registers backing files for one mount. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Backings(pub(super) Arc<Device>);

/// A registered backing file. The kernel holds it, with no descriptor, until this is dropped and no open file uses it.
#[derive(Debug)]
pub struct Backing {
    device: Arc<Device>,
    number: u32,
}

impl Backings {
    /// Registers a backing file with the kernel.
    ///
    /// # Errors
    /// `EPERM` without `CAP_SYS_ADMIN` or if passthrough was not negotiated; `ELOOP` for a file on a stacked
    /// filesystem.
    pub fn add(&self, file: &File) -> io::Result<Backing> {
        let map = [file.as_raw_fd(), 0, 0, 0];
        // SAFETY: the kernel reads 16 bytes from `map`, which outlives the call.
        let number = unsafe { ioctl::open(self.0.file().as_raw_fd(), &raw const map) }?;
        Ok(Backing { device: self.0.clone(), number: number.cast_unsigned() })
    }

    /// Takes over a backing file that the previous program of this process has registered.
    pub fn inherit(&self, number: u32) -> Backing {
        Backing { device: self.0.clone(), number }
    }
}

impl Backing {
    /// The id to put in [`Opened::backing`](crate::abi::Opened::backing).
    pub fn number(&self) -> u32 {
        self.number
    }
}

impl Drop for Backing {
    fn drop(&mut self) {
        // SAFETY: the kernel reads one u32 from `self.number`, which outlives the call.
        if let Err(error) = unsafe { ioctl::close(self.device.file().as_raw_fd(), &raw const self.number) } {
            tracing::debug!(%error, "cannot close a backing file; it stays open until unmount");
        }
    }
}
