//! Typed replies and their encoding: a header with the fixed-size fields, followed by data that is not copied.

use std::time::Duration;

use bytes::Bytes;
use nix::errno::Errno;

use super::layout::Put;
use super::{Handle, LockMode, LockRange, NodeId, Time};

/// Size of a reply's header.
pub const REPLY_HEADER_BYTES: usize = 16;

/// Inode attributes in FUSE form.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Attr {
    /// The inode number that applications see.
    pub ino: u64,
    /// File type and permission bits, as in `st_mode`.
    pub mode: u32,
    /// Hard links.
    pub nlink: u32,
    pub uid: u32,
    pub gid: u32,
    /// Device number, as the kernel packs it into 32 bits.
    pub rdev: u32,
    /// Size in bytes.
    pub size: u64,
    /// Space in units of 512 bytes.
    pub blocks: u64,
    /// Preferred I/O size, in bytes; a power of two.
    pub block_bytes: u32,
    /// Last access.
    pub atime: Time,
    /// Last modification.
    pub mtime: Time,
    /// Last status change.
    pub ctime: Time,
    /// Birth time; only STATX reports it.
    pub btime: Time,
}

/// A directory entry that was looked up or created.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The inode. `NodeId(0)` is a negative entry, cached for `entry_timeout`.
    pub node: NodeId,
    /// Distinguishes inodes that reuse a number.
    pub generation: u64,
    /// How long the kernel may cache the dentry (FUSE's entry timeout).
    pub entry_timeout: Duration,
    /// How long the kernel may cache the attributes (FUSE's attribute timeout).
    pub attr_timeout: Duration,
    /// The attributes.
    pub attr: Attr,
}

impl Entry {
    /// A negative entry that the kernel may cache for `life`.
    pub fn missing(life: Duration) -> Self {
        Self {
            node: NodeId(0),
            generation: 0,
            entry_timeout: life,
            attr_timeout: Duration::ZERO,
            attr: Attr::default(),
        }
    }
}

/// An open file or directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Opened {
    /// The handle that later requests use.
    pub handle: Handle,
    /// Flags from [`opened`](super::codes::opened).
    pub flags: u32,
    /// The backing file's id with [`PASSTHROUGH`](super::codes::opened::PASSTHROUGH), otherwise 0.
    pub backing: u32,
}

/// Space and inode usage.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StatFs {
    /// Total blocks.
    pub blocks: u64,
    pub blocks_free: u64,
    /// Free blocks available to unprivileged users.
    pub blocks_available: u64,
    /// Total inodes.
    pub files: u64,
    /// Free inodes.
    pub files_free: u64,
    /// Size of a block, in bytes.
    pub block_bytes: u32,
    /// Longest name, in bytes.
    pub name_max: u32,
}

/// A conflicting lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HeldLock {
    /// The byte range.
    pub range: LockRange,
    /// Shared or exclusive.
    pub mode: LockMode,
    /// The holder's process id; 0 if unknown.
    pub pid: u32,
}

/// A value, or only its size if that is what the caller requested.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SizedValue {
    /// The value's size, in bytes.
    Size(u32),
    /// The value.
    Data(Bytes),
}

impl SizedValue {
    /// Fits `data` to a buffer of `room` bytes, as `getxattr` and `listxattr` do: 0 requests the size, and too small a
    /// buffer is `ERANGE`.
    pub fn fit(data: Bytes, room: u32) -> Result<Self, Errno> {
        match u32::try_from(data.len()) {
            Ok(len) if room == 0 => Ok(Self::Size(len)),
            Ok(len) if len <= room => Ok(Self::Data(data)),
            _ => Err(Errno::ERANGE),
        }
    }
}

/// The daemon's reply to INIT.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InitReply {
    /// The negotiated minor version.
    pub minor: u32,
    /// How far to read ahead, in bytes.
    pub max_readahead: u32,
    /// The accepted subset of the offered flags.
    pub flags: u64,
    /// Maximum number of background requests in flight.
    pub max_background: u16,
    /// Number of background requests at which the kernel starts to throttle.
    pub congestion_threshold: u16,
    /// Maximum size of a write, in bytes.
    pub max_write: u32,
    /// Maximum number of pages per request.
    pub max_pages: u16,
}

/// A successful reply.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// Success with no payload.
    Done,
    /// Data in one buffer.
    Data(Bytes),
    /// Data in several consecutive buffers.
    Pieces(Vec<Bytes>),
    /// A directory entry.
    Entry(Entry),
    /// Attributes and their cache timeout.
    Attr(Attr, Duration),
    /// Attributes for STATX.
    Statx(Attr, Duration),
    /// An opened file or directory.
    Opened(Opened),
    /// A file that was created and opened.
    Created(Entry, Opened),
    /// Number of bytes written or copied.
    Written(u32),
    /// Number of bytes copied, as a 64-bit count.
    Copied(u64),
    /// Space and inode usage.
    StatFs(StatFs),
    /// A value, or its size.
    Sized(SizedValue),
    /// The conflicting lock, if any.
    Lock(Option<HeldLock>),
    /// A file offset.
    Offset(u64),
    /// A device block number.
    Block(u64),
    /// What `ioctl` returned, and its output.
    Ioctl(i32, Bytes),
    /// Events of `poll`.
    Events(u32),
    /// The reply to INIT.
    Init(InitReply),
}

/// An encoded reply or notification.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Encoded {
    /// The header and fixed-size fields.
    pub head: Vec<u8>,
    /// The data that follows, in order.
    pub data: Vec<Bytes>,
}

impl Encoded {
    /// Total length in bytes.
    pub fn len(&self) -> usize {
        self.head.len() + self.data.iter().map(Bytes::len).sum::<usize>()
    }

    /// Writes the total length into the header's first field.
    pub(super) fn with_length(mut self) -> Self {
        let length = self.len() as u32;
        self.head[..4].copy_from_slice(&length.to_ne_bytes());
        self
    }

    /// Always false, because there is a header.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

/// Encodes the reply to request `unique`.
pub fn encode(unique: u64, answer: Result<Reply, Errno>) -> Encoded {
    let mut head = Vec::with_capacity(REPLY_HEADER_BYTES + 144);
    // Placeholder for the length.
    head.u32(0);
    let data = match answer {
        Ok(reply) => {
            head.u32(0).u64(unique);
            put_reply(&mut head, reply)
        }
        Err(errno) => {
            // Zero would be success.
            let errno = if errno == Errno::UnknownErrno { Errno::EIO } else { errno };
            head.u32((errno as i32).wrapping_neg().cast_unsigned()).u64(unique);
            Vec::new()
        }
    };
    Encoded { head, data }.with_length()
}

fn put_reply(head: &mut Vec<u8>, reply: Reply) -> Vec<Bytes> {
    match reply {
        Reply::Done => {}
        Reply::Data(data) | Reply::Sized(SizedValue::Data(data)) => return vec![data],
        Reply::Pieces(pieces) => return pieces,
        Reply::Entry(entry) => put_entry(head, &entry),
        Reply::Attr(attr, life) => {
            head.u64(life.as_secs()).u32(life.subsec_nanos()).zeros(4);
            put_attr(head, &attr);
        }
        Reply::Statx(attr, life) => put_statx(head, &attr, life),
        Reply::Opened(opened) => put_opened(head, opened),
        Reply::Created(entry, opened) => {
            put_entry(head, &entry);
            put_opened(head, opened);
        }
        Reply::Written(bytes) | Reply::Sized(SizedValue::Size(bytes)) => {
            head.u32(bytes).zeros(4);
        }
        Reply::Copied(value) | Reply::Offset(value) | Reply::Block(value) => {
            head.u64(value);
        }
        Reply::StatFs(space) => put_statfs(head, &space),
        Reply::Lock(held) => put_lock(head, held),
        Reply::Ioctl(result, output) => {
            head.u32(result.cast_unsigned()).zeros(12);
            return vec![output];
        }
        Reply::Events(events) => {
            head.u32(events).zeros(4);
        }
        Reply::Init(init) => put_init(head, &init),
    }
    Vec::new()
}

/// `fuse_attr`, 88 bytes.
fn put_attr(out: &mut Vec<u8>, attr: &Attr) {
    out.u64(attr.ino).u64(attr.size).u64(attr.blocks);
    for time in [attr.atime, attr.mtime, attr.ctime] {
        out.u64(time.secs.cast_unsigned());
    }
    for time in [attr.atime, attr.mtime, attr.ctime] {
        out.u32(time.nanos);
    }
    out.u32(attr.mode).u32(attr.nlink).u32(attr.uid).u32(attr.gid).u32(attr.rdev).u32(attr.block_bytes).u32(0);
}

/// `fuse_entry_out`, 128 bytes.
pub(super) fn put_entry(out: &mut Vec<u8>, entry: &Entry) {
    out.u64(entry.node.0).u64(entry.generation);
    out.u64(entry.entry_timeout.as_secs()).u64(entry.attr_timeout.as_secs());
    out.u32(entry.entry_timeout.subsec_nanos()).u32(entry.attr_timeout.subsec_nanos());
    put_attr(out, &entry.attr);
}

/// `fuse_open_out`, 16 bytes.
fn put_opened(out: &mut Vec<u8>, opened: Opened) {
    out.u64(opened.handle.0).u32(opened.flags).u32(opened.backing);
}

/// `fuse_statx_out`, 288 bytes.
fn put_statx(out: &mut Vec<u8>, attr: &Attr, life: Duration) {
    /// `STATX_BASIC_STATS | STATX_BTIME`
    const MASK: u32 = 0x7ff | 0x800;
    out.u64(life.as_secs()).u32(life.subsec_nanos()).zeros(4 + 16);
    out.u32(MASK).u32(attr.block_bytes).u64(0);
    out.u32(attr.nlink).u32(attr.uid).u32(attr.gid).u16(attr.mode as u16).zeros(2);
    out.u64(attr.ino).u64(attr.size).u64(attr.blocks).u64(0);
    for time in [attr.atime, attr.btime, attr.ctime, attr.mtime] {
        out.u64(time.secs.cast_unsigned()).u32(time.nanos).zeros(4);
    }
    let (major, minor) = device(attr.rdev);
    out.u32(major).u32(minor).zeros(8 + 14 * 8);
}

/// Unpacks a device's major and minor number from the kernel's encoding (`new_encode_dev`).
fn device(rdev: u32) -> (u32, u32) {
    ((rdev >> 8) & 0xfff, (rdev & 0xff) | ((rdev >> 12) & 0xf_ff00))
}

/// `fuse_kstatfs`, 80 bytes.
fn put_statfs(out: &mut Vec<u8>, space: &StatFs) {
    out.u64(space.blocks).u64(space.blocks_free).u64(space.blocks_available).u64(space.files).u64(space.files_free);
    out.u32(space.block_bytes).u32(space.name_max).u32(space.block_bytes).zeros(4 + 6 * 4);
}

/// `fuse_file_lock`, 24 bytes.
fn put_lock(out: &mut Vec<u8>, held: Option<HeldLock>) {
    let (range, kind, pid) = match held {
        None => (LockRange { first: 0, last: 0 }, nix::libc::F_UNLCK, 0),
        Some(HeldLock { range, mode: LockMode::Shared, pid }) => (range, nix::libc::F_RDLCK, pid),
        Some(HeldLock { range, mode: LockMode::Exclusive, pid }) => (range, nix::libc::F_WRLCK, pid),
    };
    out.u64(range.first).u64(range.last).u32(kind.cast_unsigned()).u32(pid);
}

/// `fuse_init_out`, 64 bytes.
fn put_init(out: &mut Vec<u8>, init: &InitReply) {
    /// Timestamp granularity: 1 ns.
    const TIME_UNIT: u32 = 1;
    out.u32(super::codes::MAJOR).u32(init.minor).u32(init.max_readahead).u32(init.flags as u32);
    out.u16(init.max_background).u16(init.congestion_threshold).u32(init.max_write).u32(TIME_UNIT);
    // Backing files must be on an unstacked filesystem, which leaves a level for an overlay on top of this one.
    let stack_depth = u32::from(init.flags & super::codes::init::PASSTHROUGH != 0);
    out.u16(init.max_pages).u16(0).u32((init.flags >> 32) as u32).u32(stack_depth).zeros(24);
}

#[cfg(test)]
#[path = "reply_tests.rs"]
mod tests;
