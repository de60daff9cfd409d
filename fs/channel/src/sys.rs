//! System calls made directly, for x86-64 and AArch64.
//!
//! The preload library replaces some of libc's functions and runs in signal handlers. A direct call cannot re-enter the
//! library, is no cancellation point, and leaves `errno` alone.

use core::arch::asm;
use core::ptr::NonNull;
use core::sync::atomic::AtomicU32;

/// A positive error number.
pub type Errno = i32;

macro_rules! constants {
    ($($name:ident: $type:ty = $x86:expr $(, $arm:expr)?;)*) => {
        $(
            #[doc = concat!("Linux's `", stringify!($name), "`.")]
            #[allow(non_upper_case_globals, reason = "the names are libc's")]
            pub const $name: $type = { $(if cfg!(target_arch = "aarch64") { $arm } else)? { $x86 } };
        )*

        /// Each constant's name, value, and value according to the `libc` crate.
        #[cfg(all(test, feature = "daemon"))]
        #[allow(clippy::unnecessary_cast, reason = "the types differ from constant to constant")]
        const CONSTANTS: &[(&str, i64, i64)] = &[$((stringify!($name), $name as i64, libc::$name as i64)),*];
    };
}

constants! {
    EINTR: Errno = 4;
    EIO: Errno = 5;
    EBADF: Errno = 9;
    ENOMEM: Errno = 12;
    EBUSY: Errno = 16;
    EINVAL: Errno = 22;
    EMFILE: Errno = 24;
    EFBIG: Errno = 27;
    EPROTO: Errno = 71;
    ETIMEDOUT: Errno = 110;
    O_RDONLY: u32 = 0;
    O_WRONLY: u32 = 1;
    O_RDWR: u32 = 2;
    O_APPEND: u32 = 0o2000;
    O_DSYNC: u32 = 0o10000;
    O_DIRECT: u32 = 0o40000, 0o200000;
    O_NOATIME: u32 = 0o1000000;
    O_PATH: u32 = 0o10000000;
    F_GETFL: usize = 3;
    F_ADD_SEALS: usize = 1033;
    F_SEAL_SEAL: usize = 1;
    F_SEAL_SHRINK: usize = 2;
    F_SEAL_GROW: usize = 4;
    MFD_CLOEXEC: usize = 1;
    MFD_ALLOW_SEALING: usize = 2;
    PROT_READ: usize = 1;
    PROT_WRITE: usize = 2;
    MAP_SHARED: usize = 1;
    MAP_PRIVATE: usize = 2;
    MAP_ANONYMOUS: usize = 0x20;
    MAP_POPULATE: usize = 0x8000;
    MADV_DONTFORK: usize = 10;
    MADV_WIPEONFORK: usize = 18;
    MADV_POPULATE_WRITE: usize = 23;
    AT_EMPTY_PATH: usize = 0x1000;
    AT_STATX_DONT_SYNC: usize = 0x4000;
    STATX_BASIC_STATS: usize = 0x7ff;
    S_IFMT: u16 = 0o170000;
    S_IFREG: u16 = 0o100000;
    S_IFDIR: u16 = 0o40000;
    SEEK_CUR: usize = 1;
    LOCK_SH: usize = 1;
    RLIMIT_FSIZE: usize = 1;
    FUTEX_WAKE: usize = 1;
    FUTEX_WAIT_BITSET: usize = 9;
    CLOCK_MONOTONIC: i32 = 1;
    SYS_read: usize = 0, 63;
    SYS_write: usize = 1, 64;
    SYS_close: usize = 3, 57;
    SYS_lseek: usize = 8, 62;
    SYS_mmap: usize = 9, 222;
    SYS_munmap: usize = 11, 215;
    SYS_ioctl: usize = 16, 29;
    SYS_pread64: usize = 17, 67;
    SYS_pwrite64: usize = 18, 68;
    SYS_readv: usize = 19, 65;
    SYS_writev: usize = 20, 66;
    SYS_mincore: usize = 27, 232;
    SYS_madvise: usize = 28, 233;
    SYS_fcntl: usize = 72, 25;
    SYS_flock: usize = 73, 32;
    SYS_ftruncate: usize = 77, 46;
    SYS_futex: usize = 202, 98;
    SYS_preadv: usize = 295, 69;
    SYS_pwritev: usize = 296, 70;
    SYS_prlimit64: usize = 302, 261;
    SYS_memfd_create: usize = 319, 279;
    SYS_preadv2: usize = 327, 286;
    SYS_pwritev2: usize = 328, 287;
    SYS_statx: usize = 332, 291;
}

// glibc answers both from the vDSO, without a system call.
unsafe extern "C" {
    safe fn sched_getcpu() -> i32;
    safe fn clock_gettime(clock: i32, time: &mut [i64; 2]) -> i32;
}

/// Makes a system call with up to six arguments.
///
/// # Safety
/// The arguments must be valid for that call.
pub unsafe fn call<const N: usize>(number: usize, arguments: [usize; N]) -> Result<usize, Errno> {
    let mut a = [0; 6];
    a[..N].copy_from_slice(&arguments);
    let result: usize;
    // SAFETY: this is the kernel's calling convention, and the caller vouches for the arguments.
    #[cfg(target_arch = "x86_64")]
    unsafe {
        asm!("syscall", inlateout("rax") number => result, in("rdi") a[0], in("rsi") a[1], in("rdx") a[2],
            in("r10") a[3], in("r8") a[4], in("r9") a[5], lateout("rcx") _, lateout("r11") _, options(nostack));
    }
    // SAFETY: as above.
    #[cfg(target_arch = "aarch64")]
    unsafe {
        asm!("svc 0", in("x8") number, inlateout("x0") a[0] => result, in("x1") a[1], in("x2") a[2], in("x3") a[3],
            in("x4") a[4], in("x5") a[5], options(nostack));
    }
    match result.cast_signed() {
        error @ -4095..0 => Err(-error as Errno),
        _ => Ok(result),
    }
}

/// The fields of `struct statx` that channels use.
#[derive(Clone, Copy, Default)]
#[repr(C)]
pub struct Status {
    _mask_to_links: [u32; 5],
    /// Owner.
    pub uid: u32,
    _gid: u32,
    mode: u16,
    /// Inode number.
    pub inode: u64,
    /// Size in bytes.
    pub size: u64,
    _blocks_to_birth: [u64; 6],
    /// Time of the last status change, in seconds.
    pub changed_secs: i64,
    /// The nanoseconds of that time.
    pub changed_nanos: u32,
    _modified_to_rdev: [u32; 7],
    /// Major and minor number of the filesystem's device.
    pub device: [u32; 2],
    _rest: [u64; 14],
}

impl Status {
    /// Returns what the kernel has cached about an open file. This sends no request to any filesystem.
    pub fn of(fd: i32) -> Result<Self, Errno> {
        Self::with_flags(fd, AT_STATX_DONT_SYNC)
    }

    /// Returns what `fstat` would.
    pub fn current(fd: i32) -> Result<Self, Errno> {
        Self::with_flags(fd, 0)
    }

    fn with_flags(fd: i32, flags: usize) -> Result<Self, Errno> {
        let mut status = Self::default();
        let (path, into) = (c"".as_ptr() as usize, &raw mut status as usize);
        // SAFETY: the path is a C string, and `Status` has the size and layout of `struct statx`.
        unsafe { call(SYS_statx, [fd as usize, path, AT_EMPTY_PATH | flags, STATX_BASIC_STATS, into]) }?;
        Ok(status)
    }

    /// Whether this is a regular file.
    pub fn is_regular(&self) -> bool {
        self.mode & S_IFMT == S_IFREG
    }

    /// Whether this could be a file or directory of a FUSE mount, which has no device or a loop device. The library
    /// sends its ioctls to nothing else.
    pub fn may_be_fuse(&self) -> bool {
        const LOOP_MAJOR: u32 = 7;
        matches!(self.device[0], 0 | LOOP_MAJOR) && matches!(self.mode & S_IFMT, S_IFREG | S_IFDIR)
    }

    /// The device as the kernel numbers it. That takes under 24 bits if it [may be FUSE](Self::may_be_fuse).
    pub fn device_number(&self) -> u32 {
        self.device[0] << 20 | self.device[1]
    }
}

/// Returns the access mode and status flags of an open file.
pub fn open_flags(fd: i32) -> Result<u32, Errno> {
    // SAFETY: `F_GETFL` takes no pointer and changes nothing.
    unsafe { call(SYS_fcntl, [fd as usize, F_GETFL]) }.map(|flags| flags as u32)
}

/// Atomically moves the position of an open file and returns the new position.
pub fn move_position(fd: i32, by: i64) -> Result<u64, Errno> {
    // SAFETY: `lseek` takes no pointer.
    unsafe { call(SYS_lseek, [fd as usize, by as usize, SEEK_CUR]) }.map(|position| position as u64)
}

/// Returns the process's file size limit in bytes: `u64::MAX` for none, 0 if it cannot be read.
pub fn file_size_limit() -> u64 {
    let mut limits = [0u64; 2];
    // SAFETY: `limits` has the layout of `struct rlimit64`.
    unsafe { call(SYS_prlimit64, [0, RLIMIT_FSIZE, 0, &raw mut limits as usize]) }.map_or(0, |_| limits[0])
}

/// A descriptor that is closed on drop.
pub struct Descriptor(pub(crate) i32);

impl Descriptor {
    /// The descriptor's number.
    pub fn number(&self) -> i32 {
        self.0
    }
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        // SAFETY: this value owns the descriptor.
        let _ = unsafe { call(SYS_close, [self.0 as usize]) };
    }
}

/// Readable and writable memory that is unmapped on drop.
pub struct Mapping {
    start: NonNull<u8>,
    bytes: usize,
}

impl Mapping {
    /// Maps the start of a file as shared memory. A forked child does not inherit the mapping.
    pub(crate) fn shared(fd: i32, bytes: usize, populate: bool) -> Result<Self, Errno> {
        Self::new(fd, bytes, if populate { MAP_SHARED | MAP_POPULATE } else { MAP_SHARED }, MADV_DONTFORK)
    }

    /// Maps zeroed private memory, which a forked child finds zeroed again.
    pub fn wiped_on_fork(bytes: usize) -> Result<Self, Errno> {
        Self::new(-1, bytes, MAP_PRIVATE | MAP_ANONYMOUS, MADV_WIPEONFORK)
    }

    fn new(fd: i32, bytes: usize, flags: usize, advice: usize) -> Result<Self, Errno> {
        // SAFETY: the kernel chooses the address, so no existing memory is replaced.
        let start = unsafe { call(SYS_mmap, [0, bytes, PROT_READ | PROT_WRITE, flags, fd as usize, 0]) }?;
        let mapping = Self { start: NonNull::new(start as *mut u8).ok_or(ENOMEM)?, bytes };
        // SAFETY: the range is the new mapping, and the advice affects only forked children.
        unsafe { call(SYS_madvise, [start, bytes, advice]) }?;
        Ok(mapping)
    }

    /// Takes ownership of a mapping whose `Mapping` was forgotten.
    ///
    /// # Safety
    /// `start` and `bytes` must describe such a mapping, and nothing may use it after the result is dropped.
    pub unsafe fn from_raw(start: NonNull<u8>, bytes: usize) -> Self {
        Self { start, bytes }
    }

    /// The first byte, which is page-aligned.
    pub fn start(&self) -> NonNull<u8> {
        self.start
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: this value owns the mapping.
        let _ = unsafe { call(SYS_munmap, [self.start.as_ptr() as usize, self.bytes]) };
    }
}

/// A point on the monotonic clock, in nanoseconds. A signal that interrupts a wait does not move it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Deadline(u64);

const NANOS_PER_SEC: u64 = 1_000_000_000;

impl Deadline {
    /// The time `millis` milliseconds from now.
    pub fn after_ms(millis: u32) -> Self {
        let mut now = [0; 2];
        clock_gettime(CLOCK_MONOTONIC, &mut now);
        Self(now[0] as u64 * NANOS_PER_SEC + now[1] as u64 + u64::from(millis) * 1_000_000)
    }

    /// Whether the clock has reached it.
    pub fn has_passed(self) -> bool {
        self <= Self::after_ms(0)
    }
}

/// Sleeps while `word` is `expected`, until a wake-up or a signal. Returns false if the deadline passed.
pub(crate) fn futex_wait(word: &AtomicU32, expected: u32, deadline: Deadline) -> bool {
    const MATCH_ANY: usize = u32::MAX as usize;
    let time = [deadline.0 / NANOS_PER_SEC, deadline.0 % NANOS_PER_SEC];
    let arguments =
        [word.as_ptr() as usize, FUTEX_WAIT_BITSET, expected as usize, time.as_ptr() as usize, 0, MATCH_ANY];
    // SAFETY: `word` and `time`, which has the layout of `struct timespec`, outlive the call.
    unsafe { call(SYS_futex, arguments) }.is_ok() || !deadline.has_passed()
}

/// Wakes the thread that sleeps on `word`, in any process.
pub(crate) fn futex_wake(word: &AtomicU32) {
    // SAFETY: `word` outlives the call.
    let _ = unsafe { call(SYS_futex, [word.as_ptr() as usize, FUTEX_WAKE, 1]) };
}

/// The processor that this thread runs on.
pub(crate) fn current_cpu() -> u32 {
    sched_getcpu().cast_unsigned()
}

#[cfg(all(test, feature = "daemon"))]
#[path = "sys_tests.rs"]
mod tests;
