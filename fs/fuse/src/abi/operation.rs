//! Decoded requests. Names, values and data share the memory of the request buffer.

use bytes::Bytes;

use super::Opcode;

/// The kernel's id for an inode, which it received in an [`Entry`](super::Entry).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct NodeId(pub u64);

impl NodeId {
    /// The root of the mount.
    pub const ROOT: Self = Self(1);
}

/// The id of an open file or directory, which the kernel received in an [`Opened`](super::Opened).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Handle(pub u64);

/// An opaque id of a lock's owner: a process's file table, or an open file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LockOwner(pub u64);

/// A time relative to the Unix epoch. The nanoseconds always count forwards.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Time {
    /// Seconds, negative before 1970.
    pub secs: i64,
    /// Nanoseconds after that, below 1,000,000,000.
    pub nanos: u32,
}

/// A time to set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SetTime {
    /// The time at which the operation runs.
    Now,
    /// The given time.
    At(Time),
}

/// The caller's ids, as seen from the daemon's namespaces.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Caller {
    /// Filesystem user id.
    pub uid: u32,
    /// Filesystem group id.
    pub gid: u32,
    /// Thread id; 0 if the thread is not visible to the daemon or the request is the kernel's own.
    pub pid: u32,
}

/// The header of every request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header {
    /// The operation code.
    pub opcode: Opcode,
    /// The request's id, unique within a mount.
    pub unique: u64,
    /// The inode that the request applies to; 0 for some operations.
    pub node: NodeId,
    pub caller: Caller,
}

/// A request.
#[derive(Clone, PartialEq, Debug)]
pub struct Request {
    pub header: Header,
    /// The operation and its arguments.
    pub operation: Operation,
}

/// Attributes to change. `None` leaves a field unchanged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SetAttr {
    /// Permission bits, possibly with the file type bits.
    pub mode: Option<u32>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    /// Size in bytes.
    pub size: Option<u64>,
    /// Access time.
    pub atime: Option<SetTime>,
    /// Modification time.
    pub mtime: Option<SetTime>,
    /// Status change time, if the kernel maintains it.
    pub ctime: Option<Time>,
    /// The open file that the call was made on.
    pub handle: Option<Handle>,
    /// The truncating lock owner, for mandatory locks.
    pub lock_owner: Option<LockOwner>,
    /// Clear the set-id bits (with `HANDLE_KILLPRIV_V2`).
    pub kill_privileges: bool,
}

/// The API that a lock belongs to.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum LockKind {
    /// `fcntl`: a byte range, owned by a process or, with `F_OFD_SETLK`, by an open file.
    Posix,
    /// `flock`: the whole file, owned by an open file.
    Flock,
}

/// Whether a lock is shared or exclusive.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum LockMode {
    /// Other owners may hold shared locks too.
    Shared,
    /// No other owner may hold a lock.
    Exclusive,
}

/// An inclusive byte range. A lock to the end of the file has `last` set to `i64::MAX`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct LockRange {
    /// First byte.
    pub first: u64,
    /// Last byte.
    pub last: u64,
}

/// A lock to acquire, release or test.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LockRequest {
    /// The open file that the call was made on.
    pub handle: Handle,
    pub owner: LockOwner,
    /// `fcntl` or `flock`.
    pub kind: LockKind,
    /// The byte range.
    pub range: LockRange,
    /// The requested mode; `None` unlocks the range.
    pub mode: Option<LockMode>,
    /// The owner's process id, which `F_GETLK` reports to other processes.
    pub pid: u32,
}

/// Arguments of WRITE.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WriteRequest {
    /// The open file.
    pub handle: Handle,
    /// File offset.
    pub offset: u64,
    /// The data to write.
    pub data: Bytes,
    /// The open file's current flags, from `open` and `fcntl`.
    pub flags: u32,
    /// This is page cache write-back, for which the kernel guesses the handle.
    pub from_cache: bool,
    /// Clear the set-id bits (with `HANDLE_KILLPRIV_V2`).
    pub kill_privileges: bool,
}

/// Arguments of READ.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReadRequest {
    /// The open file.
    pub handle: Handle,
    /// File offset.
    pub offset: u64,
    /// Maximum number of bytes.
    pub size: u32,
    /// The open file's current flags, from `open` and `fcntl`.
    pub flags: u32,
    /// The reader, for direct I/O. `None` if the kernel is filling its page cache; those pages stay locked until the
    /// reply.
    pub lock_owner: Option<LockOwner>,
}

/// Arguments of COPY_FILE_RANGE. The source is the request's inode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CopyRequest {
    /// The open source file.
    pub handle: Handle,
    /// Source offset.
    pub offset: u64,
    /// The destination inode.
    pub target: NodeId,
    /// The open destination file.
    pub target_handle: Handle,
    /// Destination offset.
    pub target_offset: u64,
    /// Length in bytes.
    pub length: u64,
    /// Flags of `copy_file_range`.
    pub flags: u64,
}

/// An `ioctl`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct IoctlRequest {
    /// The open file.
    pub handle: Handle,
    /// FUSE's flags for the call (`FUSE_IOCTL_…`).
    pub flags: u32,
    /// The command number.
    pub command: u32,
    pub argument: u64,
    /// The data that the argument points to, with the length encoded in the command number.
    pub input: Bytes,
    /// Maximum output size, in bytes.
    pub output_bytes: u32,
}

/// Arguments of INIT, the kernel's first request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InitRequest {
    /// The kernel's major version: 7.
    pub major: u32,
    /// The kernel's minor version.
    pub minor: u32,
    /// The kernel's read-ahead limit, in bytes.
    pub max_readahead: u32,
    /// Offered flags, from [`init`](super::codes::init).
    pub flags: u64,
}

/// An operation and its arguments. Unless stated otherwise, it applies to the header's `node`.
#[derive(Clone, PartialEq, Debug)]
pub enum Operation {
    /// Looks up a name in a directory.
    Lookup { name: Bytes },
    /// The kernel has dropped `lookups` references to the inode. No reply.
    Forget { lookups: u64 },
    /// [`Self::Forget`] for several inodes. No reply.
    BatchForget { nodes: Vec<(NodeId, u64)> },
    /// Gets attributes.
    GetAttr { handle: Option<Handle> },
    /// Gets attributes, including the birth time.
    Statx { handle: Option<Handle>, flags: u32, mask: u32 },
    /// Changes attributes.
    SetAttr(SetAttr),
    /// Reads a symlink's target.
    ReadLink,
    /// Creates a symlink.
    Symlink { name: Bytes, target: Bytes },
    /// Creates a file, FIFO, socket or device.
    MkNod { name: Bytes, mode: u32, rdev: u32, umask: u32 },
    /// Creates a directory.
    MkDir { name: Bytes, mode: u32, umask: u32 },
    /// Removes an entry that is not a directory.
    Unlink { name: Bytes },
    /// Removes an empty directory.
    RmDir { name: Bytes },
    /// Renames an entry; `flags` are those of `renameat2`.
    Rename { name: Bytes, new_parent: NodeId, new_name: Bytes, flags: u32 },
    /// Creates a hard link to `node` in the header's directory.
    Link { node: NodeId, name: Bytes },
    /// Opens a file; `flags` are those of `open`.
    Open { flags: u32, kill_privileges: bool },
    /// Reads.
    Read(ReadRequest),
    /// Writes.
    Write(WriteRequest),
    /// Gets space and inode usage.
    StatFs,
    /// The last reference to an open file is gone. `flock` is the owner of its `flock` lock, if any.
    Release { handle: Handle, flags: u32, flock: Option<LockOwner> },
    /// Makes written data durable.
    Fsync { handle: Handle, data_only: bool },
    /// Sets an extended attribute; `flags` are those of `setxattr`.
    SetXattr { name: Bytes, value: Bytes, flags: u32, clear_sgid: bool },
    /// Gets an extended attribute's value, of at most `size` bytes; 0 requests only its size.
    GetXattr { name: Bytes, size: u32 },
    /// Lists extended attribute names, NUL-terminated, in at most `size` bytes; 0 requests only the size.
    ListXattr { size: u32 },
    /// Removes an extended attribute.
    RemoveXattr { name: Bytes },
    /// `lock_owner` is closing a descriptor of an open file.
    Flush { handle: Handle, lock_owner: LockOwner },
    /// Negotiates the protocol version and features.
    Init(InitRequest),
    /// Opens a directory.
    OpenDir { flags: u32 },
    /// Lists the entries after the cookie `after`, in at most `size` bytes, with attributes if `plus`.
    ReadDir { handle: Handle, after: u64, size: u32, plus: bool },
    /// Closes an open directory.
    ReleaseDir { handle: Handle, flags: u32 },
    /// Makes a directory's changes durable.
    FsyncDir { handle: Handle, data_only: bool },
    /// Tests for a conflicting lock.
    GetLock(LockRequest),
    /// Acquires or releases a lock, blocking if `wait`.
    SetLock { lock: LockRequest, wait: bool },
    /// Checks access; `mask` is that of `access`.
    Access { mask: u32 },
    /// Creates and opens a file.
    Create { name: Bytes, flags: u32, mode: u32, umask: u32, kill_privileges: bool },
    /// Creates and opens an unnamed file.
    TmpFile { flags: u32, mode: u32, umask: u32 },
    /// The caller of request `unique` has received a signal.
    Interrupt { unique: u64 },
    /// Maps a file block to a device block.
    Bmap { block: u64, block_bytes: u32 },
    /// The mount is ending, and umount(2) waits for the reply. Sent only to `fuseblk` mounts.
    Destroy,
    /// `ioctl`.
    Ioctl(IoctlRequest),
    /// `poll`.
    Poll { handle: Handle, kernel_handle: u64, flags: u32, events: u32 },
    /// Allocates space, punches a hole or zeroes a range; `mode` is that of `fallocate`.
    Fallocate { handle: Handle, offset: u64, length: u64, mode: u32 },
    /// Finds data or a hole; `whence` is that of `lseek`.
    Lseek { handle: Handle, offset: u64, whence: u32 },
    /// Copies between files. `long_reply` means that the reply has a 64-bit count.
    CopyFileRange { copy: CopyRequest, long_reply: bool },
    /// Makes everything durable.
    SyncFs,
    /// An operation that this crate does not support.
    Unsupported,
}

impl Operation {
    /// Whether it waits for another process's lock rather than for a server, and so has no deadline.
    pub fn waits_for_a_lock(&self) -> bool {
        // The kernel can set `wait` on an unlock too.
        matches!(self, Self::SetLock { lock: LockRequest { mode: Some(_), .. }, wait: true })
    }

    /// Whether it stores a program's data or makes a name, so that the program's files lack something if it fails.
    pub fn stores(&self) -> bool {
        match self {
            Self::CopyFileRange { .. }
            | Self::Create { .. }
            | Self::TmpFile { .. }
            | Self::MkNod { .. }
            | Self::MkDir { .. }
            | Self::Symlink { .. }
            | Self::Link { .. }
            | Self::Rename { .. } => true,
            // The kernel's write-back has no calling process.
            Self::Write(write) => !write.from_cache,
            // This mode only reserves space.
            Self::Fallocate { mode, .. } => *mode != nix::libc::FALLOC_FL_KEEP_SIZE as u32,
            Self::SetAttr(set) => set.size.is_some(),
            _ => false,
        }
    }

    /// Whether it reads data, names or attributes, so that a program which ignores its failure computes from too little.
    pub fn reads(&self) -> bool {
        matches!(
            self,
            Self::Read(_)
                | Self::Lseek { .. }
                | Self::Open { .. }
                | Self::Lookup { .. }
                | Self::GetAttr { .. }
                | Self::Statx { .. }
                | Self::GetXattr { .. }
                | Self::ListXattr { .. }
                | Self::ReadLink
                | Self::OpenDir { .. }
                | Self::ReadDir { .. }
        )
    }

    /// Whether it may move a lot of data and so take a long time.
    pub fn moves_data(&self) -> bool {
        match self {
            Self::Read(_)
            | Self::Write(_)
            | Self::Flush { .. }
            | Self::Fsync { .. }
            | Self::Release { .. }
            | Self::Fallocate { .. }
            | Self::CopyFileRange { .. }
            | Self::Lseek { .. }
            | Self::SyncFs
            | Self::Destroy => true,
            Self::SetAttr(set) => set.size.is_some(),
            Self::Open { flags, .. } | Self::Create { flags, .. } => flags & nix::libc::O_TRUNC as u32 != 0,
            _ => false,
        }
    }
}
