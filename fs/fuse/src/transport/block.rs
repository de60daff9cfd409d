//! Loop devices. A `fuseblk` mount needs one, which the kernel never reads or writes.
#![allow(unsafe_code, reason = "the ioctls of loop devices")]

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::path::{Component, Path, PathBuf};

use nix::errno::Errno;
use nix::sched::{CloneFlags, unshare};
use nix::sys::memfd::{MFdFlags, memfd_create};

/// Block size of the mount, and size of its device.
pub(super) const BLOCK_BYTES: u64 = 4096;
/// How often to ask for a free loop device, which another process may take first.
const ATTEMPTS: usize = 64;

/// `LO_FLAGS_AUTOCLEAR`: the kernel frees the device when its last user closes it.
const AUTOCLEAR: u32 = 4;

/// `struct loop_config`
#[repr(C)]
pub struct LoopConfig {
    fd: i32,
    before_flags: [u32; 14],
    flags: u32,
    after_flags: [u64; 30],
}

mod ioctl {
    //! `LOOP_SET_FD`, `LOOP_CLR_FD`, `LOOP_CONFIGURE` and `LOOP_CTL_GET_FREE`
    nix::ioctl_write_int_bad!(attach, 0x4C00);
    nix::ioctl_none_bad!(detach, 0x4C01);
    nix::ioctl_write_ptr_bad!(configure, 0x4C0A, super::LoopConfig);
    nix::ioctl_none_bad!(find_free, 0x4C82);
}

/// A loop device. Once this is dropped, the kernel frees the device when its last user closes it.
pub struct LoopDevice {
    path: PathBuf,
    /// `None` once it is kept.
    file: Option<File>,
}

impl LoopDevice {
    /// Returns a new device's path, and a descriptor that keeps it. Not even a kill leaves it behind.
    fn of_memory() -> io::Result<(PathBuf, File)> {
        let memory = File::from(memfd_create(c"forebay-blkdev", MFdFlags::MFD_CLOEXEC)?);
        memory.set_len(BLOCK_BYTES)?;
        let config =
            LoopConfig { fd: memory.as_raw_fd(), before_flags: [0; 14], flags: AUTOCLEAR, after_flags: [0; 30] };
        // SAFETY: the argument has the layout that the kernel reads, and outlives the call.
        let device = match Self::attach_with(|device| unsafe { ioctl::configure(device, &raw const config) }) {
            // Before Linux 5.8, the drop below sets that flag.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => Self::attach(&memory),
            attached => attached,
        }?;
        // Some kernels refuse to mount a device that is open for writing.
        Ok((device.path.clone(), File::open(&device.path)?))
    }

    /// The device's file in `/dev`.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Leaves the device attached when this process exits.
    pub fn keep(mut self) -> PathBuf {
        self.file = None;
        self.path.clone()
    }

    /// Attaches a free device to an open file. The device keeps that very open file, with its flags and its locks.
    pub fn attach(backing: &File) -> io::Result<Self> {
        // SAFETY: the argument is an open descriptor, passed by value.
        Self::attach_with(|device| unsafe { ioctl::attach(device, backing.as_raw_fd()) })
    }

    fn attach_with(attach: impl Fn(RawFd) -> nix::Result<i32>) -> io::Result<Self> {
        let open = |path: &Path| File::options().read(true).write(true).open(path);
        let control = open(Path::new("/dev/loop-control"))?;
        for _ in 0..ATTEMPTS {
            // SAFETY: the ioctl takes no argument.
            let number = unsafe { ioctl::find_free(control.as_raw_fd()) }?;
            let path = PathBuf::from(format!("/dev/loop{number}"));
            let file = match open(&path) {
                // Another process has taken it, and is freeing it again.
                Err(error) if error.raw_os_error() == Some(nix::libc::ENXIO) => continue,
                opened => opened?,
            };
            match attach(file.as_raw_fd()) {
                Ok(_) => return Ok(Self { path, file: Some(file) }),
                Err(Errno::EBUSY) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Err(Errno::EBUSY.into())
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        let Some(file) = &self.file else { return };
        // SAFETY: the ioctl takes no argument.
        if let Err(error) = unsafe { ioctl::detach(file.as_raw_fd()) } {
            tracing::warn!(device = %self.path.display(), %error, "cannot release the loop device; use losetup -d");
        }
    }
}

/// Keeps this process's mount namespace open until the process exits.
///
/// The last process of a namespace unmounts everything in it, before its descriptors are released. A killed daemon
/// would thus wait forever for its own reply to DESTROY. If a descriptor holds the namespace, the unmount follows the
/// release of all descriptors, which has ended the connection.
pub fn hold_namespace() -> io::Result<()> {
    File::open("/proc/self/ns/mnt").map(std::mem::forget)
}

/// Runs `mount` where the relative path `source` leads to a new loop device. The kernel looks a block mount's source
/// up as a path, so this lets `/proc/mounts` show the same source as for any other mount.
pub(super) fn with_device_at(source: &str, mount: impl FnOnce() -> io::Result<()> + Send) -> io::Result<()> {
    let is_name = |component| matches!(component, Component::Normal(_));
    if !Path::new(source).components().all(is_name) {
        return Err(io::Error::other(format!("the source '{source}' is not a relative path of names")));
    }
    let (device, _kept) = LoopDevice::of_memory().map_err(|error| {
        io::Error::other(format!("cannot create a loop device: {error}; run modprobe loop as root"))
    })?;
    let make = |parent: &Path| nix::unistd::mkdtemp(&parent.join("forebay-blkdev-XXXXXX"));
    // A container's root may be read-only.
    let dir = make(&std::env::temp_dir()).or_else(|_| make(Path::new("/dev/shm")))?;
    let link = dir.join(source);
    let mount_in_dir = || {
        std::fs::create_dir_all(link.parent().unwrap_or(&dir))?;
        std::os::unix::fs::symlink(&device, &link)?;
        // This gives the thread a working directory of its own.
        unshare(CloneFlags::CLONE_FS)?;
        std::env::set_current_dir(&dir)?;
        mount()
    };
    let mounted = std::thread::scope(|scope| scope.spawn(mount_in_dir).join());
    if let Err(error) = std::fs::remove_dir_all(&dir) {
        tracing::warn!(dir = %dir.display(), %error, "cannot remove a temporary directory");
    }
    mounted.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}
