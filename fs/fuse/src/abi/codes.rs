//! Protocol constants from `linux/fuse.h`.

macro_rules! opcodes {
    ($($name:ident = $number:literal;)*) => {
        /// A request's operation code. The names are the kernel's.
        #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
        pub enum Opcode {
            $(#[doc = concat!("Number ", $number, ".")] $name,)*
            /// An opcode that this protocol version does not define.
            Unknown(u32),
        }

        impl Opcode {
            /// All known opcodes.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// Converts from the wire value.
            pub fn from_raw(raw: u32) -> Self {
                match raw { $($number => Self::$name,)* other => Self::Unknown(other) }
            }

            /// Returns the wire value.
            pub fn raw(self) -> u32 {
                match self { $(Self::$name => $number,)* Self::Unknown(raw) => raw }
            }

            /// Returns the name, for logging.
            pub fn name(self) -> &'static str {
                match self { $(Self::$name => stringify!($name),)* Self::Unknown(_) => "Unknown" }
            }
        }
    };
}

opcodes! {
    Lookup = 1; Forget = 2; GetAttr = 3; SetAttr = 4; ReadLink = 5; Symlink = 6; MkNod = 8; MkDir = 9; Unlink = 10;
    RmDir = 11; Rename = 12; Link = 13; Open = 14; Read = 15; Write = 16; StatFs = 17; Release = 18; Fsync = 20;
    SetXattr = 21; GetXattr = 22; ListXattr = 23; RemoveXattr = 24; Flush = 25; Init = 26; OpenDir = 27; ReadDir = 28;
    ReleaseDir = 29; FsyncDir = 30; GetLk = 31; SetLk = 32; SetLkW = 33; Access = 34; Create = 35; Interrupt = 36;
    Bmap = 37; Destroy = 38; Ioctl = 39; Poll = 40; NotifyReply = 41; BatchForget = 42; Fallocate = 43;
    ReadDirPlus = 44; Rename2 = 45; Lseek = 46; CopyFileRange = 47; SetupMapping = 48; RemoveMapping = 49; SyncFs = 50;
    TmpFile = 51; Statx = 52; CopyFileRange64 = 53;
}

/// Major protocol version.
pub const MAJOR: u32 = 7;
/// Minor protocol version. Newer kernel features are not requested.
pub const MINOR: u32 = 41;
/// Oldest minor version whose structures this crate can decode (Linux 4.5).
pub const OLDEST_MINOR: u32 = 24;

/// The 64-bit INIT flags. The kernel offers them and the reply accepts a subset.
pub mod init {
    /// A file may have concurrent reads.
    pub const ASYNC_READ: u64 = 1;
    /// The filesystem handles `fcntl` locks.
    pub const POSIX_LOCKS: u64 = 1 << 1;
    /// `O_TRUNC` is passed with OPEN.
    pub const ATOMIC_O_TRUNC: u64 = 1 << 3;
    /// `.` and `..` are looked up, which NFS export needs.
    pub const EXPORT_SUPPORT: u64 = 1 << 4;
    /// Writes may be larger than a page.
    pub const BIG_WRITES: u64 = 1 << 5;
    /// The filesystem applies the umask.
    pub const DONT_MASK: u64 = 1 << 6;
    /// The filesystem handles `flock` locks.
    pub const FLOCK_LOCKS: u64 = 1 << 10;
    /// Cached pages are invalidated when attributes show a change.
    pub const AUTO_INVAL_DATA: u64 = 1 << 12;
    /// READDIRPLUS is supported.
    pub const DO_READDIRPLUS: u64 = 1 << 13;
    /// The kernel chooses between READDIR and READDIRPLUS.
    pub const READDIRPLUS_AUTO: u64 = 1 << 14;
    /// A file may have concurrent direct I/O requests.
    pub const ASYNC_DIO: u64 = 1 << 15;
    /// The kernel buffers writes in dirty pages.
    pub const WRITEBACK_CACHE: u64 = 1 << 16;
    /// A directory may have concurrent lookups and listings.
    pub const PARALLEL_DIROPS: u64 = 1 << 18;
    /// The filesystem stores POSIX ACLs and the kernel checks them.
    pub const POSIX_ACL: u64 = 1 << 20;
    /// The reply sets the maximum number of pages per request.
    pub const MAX_PAGES: u64 = 1 << 22;
    /// Symlink targets are cached.
    pub const CACHE_SYMLINKS: u64 = 1 << 23;
    /// Cached pages are invalidated only on the daemon's request.
    pub const EXPLICIT_INVAL_DATA: u64 = 1 << 25;
    /// The filesystem clears set-id bits, and requests say when.
    pub const HANDLE_KILLPRIV_V2: u64 = 1 << 28;
    /// SETXATTR has an extra flags field.
    pub const SETXATTR_EXT: u64 = 1 << 29;
    /// The upper 32 flag bits are valid.
    pub const INIT_EXT: u64 = 1 << 30;
    /// The kernel can expire a dentry without dropping it. Only offered; the reply need not accept it.
    pub const HAS_EXPIRE_ONLY: u64 = 1 << 35;
    /// Files opened for direct I/O may be mapped shared.
    pub const DIRECT_IO_ALLOW_MMAP: u64 = 1 << 36;
    /// Files may be opened with a backing file, which the kernel reads directly (Linux 6.9).
    pub const PASSTHROUGH: u64 = 1 << 37;
    /// The kernel can send unanswered requests again (Linux 6.9). Only offered; the reply need not accept it.
    pub const HAS_RESEND: u64 = 1 << 39;
    /// `sync` and `syncfs` are passed on as SYNCFS (protocol 7.47). Offered only to a privileged daemon.
    pub const HAS_SYNCFS: u64 = 1 << 44;
}

/// Flags in the reply to an open of a file or directory.
pub mod opened {
    /// Bypass the page cache.
    pub const DIRECT_IO: u32 = 1;
    /// Keep the cached pages.
    pub const KEEP_CACHE: u32 = 1 << 1;
    /// Cache listings of this directory.
    pub const CACHE_DIR: u32 = 1 << 3;
    /// Send no FLUSH on close.
    pub const NOFLUSH: u32 = 1 << 5;
    /// The file may have concurrent direct writes.
    pub const PARALLEL_DIRECT_WRITES: u32 = 1 << 6;
    /// I/O goes to the backing file. Not allowed with [`KEEP_CACHE`], or while the file is also open without this flag.
    pub const PASSTHROUGH: u32 = 1 << 7;
}
