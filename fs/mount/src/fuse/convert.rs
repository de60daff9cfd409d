//! Conversions between FUSE types and Forebay types.

use std::sync::OnceLock;
use std::time::Instant;

use forebay_client::ClientError;
use forebay_fuse::abi::{self, NodeId, Time};
use forebay_types::{Attr, Errno, FileKind, InodeId, NewMode, Timestamp};
use forebay_wire::meta::{NewNode, RenameHow, SetAttr, SetTime, XattrWhen};

use crate::fuse::error_log::ErrorLog;

/// Preferred I/O size that `stat` reports (`st_blksize`), in bytes.
pub(crate) const BLOCK_BYTES: u32 = 128 * 1024;
/// Unit in which `stat` counts allocated space, in bytes.
const STAT_UNIT: u64 = 512;

/// The directory at the top of the mount, if the source names a subdirectory. A process serves one main mount.
static SUBDIRECTORY: OnceLock<InodeId> = OnceLock::new();

/// Makes `dir` the root of this process's mount. Call once, before mounting.
pub(crate) fn set_root(dir: InodeId) {
    SUBDIRECTORY.get_or_init(|| dir);
}

fn root() -> InodeId {
    SUBDIRECTORY.get().copied().unwrap_or(InodeId::ROOT)
}

/// Converts a FUSE node id to an inode id. They are equal except for the root.
pub(crate) fn inode(node: NodeId) -> InodeId {
    if node == NodeId::ROOT { root() } else { InodeId(node.0) }
}

/// The node id of an inode.
pub(crate) fn node(ino: InodeId) -> NodeId {
    if ino == root() { NodeId::ROOT } else { NodeId(ino.0) }
}

/// The file type bits of `st_mode`.
pub(crate) fn kind(kind: FileKind) -> u32 {
    match kind {
        FileKind::Regular => nix::libc::S_IFREG,
        FileKind::Directory => nix::libc::S_IFDIR,
        FileKind::Symlink => nix::libc::S_IFLNK,
        FileKind::Fifo => nix::libc::S_IFIFO,
        FileKind::Socket => nix::libc::S_IFSOCK,
        FileKind::CharDevice => nix::libc::S_IFCHR,
        FileKind::BlockDevice => nix::libc::S_IFBLK,
    }
}

/// Converts attributes to their FUSE form.
pub(crate) fn kernel_attr(attr: &Attr) -> abi::Attr {
    let time = |time: Timestamp| Time { secs: time.secs, nanos: time.nanos };
    abi::Attr {
        ino: node(attr.ino).0,
        mode: kind(attr.kind) | u32::from(attr.mode),
        nlink: attr.nlink,
        uid: attr.uid,
        gid: attr.gid,
        rdev: attr.device(),
        size: attr.size,
        blocks: attr.allocated_bytes.div_ceil(STAT_UNIT),
        block_bytes: BLOCK_BYTES,
        atime: time(attr.atime),
        mtime: time(attr.mtime),
        ctime: time(attr.ctime),
        btime: time(attr.btime),
    }
}

/// Converts a SETATTR request.
pub(super) fn set_attr(set: &abi::SetAttr) -> SetAttr {
    SetAttr {
        mode: set.mode.map(permissions),
        uid: set.uid,
        gid: set.gid,
        size: set.size,
        atime: set.atime.map(set_time),
        mtime: set.mtime.map(set_time),
        class: None,
        drop_privileges: set.kill_privileges,
    }
}

fn set_time(time: abi::SetTime) -> SetTime {
    match time {
        abi::SetTime::Now => SetTime::Now,
        abi::SetTime::At(Time { secs, nanos }) => SetTime::At(Timestamp { secs, nanos }),
    }
}

/// Permission bits of a mode.
pub(super) fn permissions(mode: u32) -> u16 {
    (mode & 0o7777) as u16
}

/// Permission bits and umask for a new inode.
pub(super) fn new_mode(mode: u32, umask: u32) -> NewMode {
    NewMode { mode: permissions(mode), umask: permissions(umask) }
}

/// Parses `renameat2` flags. Returns `None` if they are unsupported.
pub(super) fn rename_how(flags: u32) -> Option<RenameHow> {
    match flags {
        0 => Some(RenameHow::Replace),
        nix::libc::RENAME_NOREPLACE => Some(RenameHow::NoReplace),
        nix::libc::RENAME_EXCHANGE => Some(RenameHow::Exchange),
        _ => None,
    }
}

/// The node that `mknod` should create, or `None` for an unsupported file type.
pub(super) fn new_node(mode: u32, rdev: u32) -> Option<NewNode> {
    Some(match mode & nix::libc::S_IFMT {
        nix::libc::S_IFREG | 0 => NewNode::File,
        nix::libc::S_IFIFO => NewNode::Fifo,
        nix::libc::S_IFSOCK => NewNode::Socket,
        nix::libc::S_IFCHR => NewNode::CharDevice(rdev),
        nix::libc::S_IFBLK => NewNode::BlockDevice(rdev),
        _ => return None,
    })
}

/// Parses `setxattr` flags.
pub(super) fn xattr_when(flags: i32) -> Result<XattrWhen, Errno> {
    match flags {
        0 => Ok(XattrWhen::Always),
        nix::libc::XATTR_CREATE => Ok(XattrWhen::Absent),
        nix::libc::XATTR_REPLACE => Ok(XattrWhen::Present),
        _ => Err(Errno::Invalid),
    }
}

/// The access that an `open` requests.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct OpenMode {
    pub read: bool,
    pub write: bool,
    pub truncate: bool,
}

impl OpenMode {
    /// Parses `open` flags.
    pub fn of(flags: i32) -> Self {
        let access = flags & nix::libc::O_ACCMODE;
        let truncate = flags & nix::libc::O_TRUNC != 0;
        // The kernel opens a file for execution with an internal flag, and checks execute permission itself.
        let run = flags & FMODE_EXEC != 0;
        Self { read: access != nix::libc::O_WRONLY && !run, write: access != nix::libc::O_RDONLY || truncate, truncate }
    }
}

/// `FMODE_EXEC`: the file is opened for execution.
pub(super) const FMODE_EXEC: i32 = 0o40;

/// Rate limiter for the error log.
static ERROR_LOG: ErrorLog = ErrorLog::new();

/// Returns the errno that the application sees. Errors that are not plain POSIX errors are logged here, and only here.
pub(crate) fn errno(op: &'static str, ino: InodeId, error: &ClientError) -> forebay_fuse::Errno {
    let errno = error.errno();
    if !matches!(error, ClientError::Posix(_)) {
        let error = error.to_string();
        if let Some(like_it) = ERROR_LOG.note(op, &error, Instant::now()) {
            let before = (like_it > 0).then_some(like_it);
            tracing::warn!(op, %ino, %error, before, "request failed");
        }
    }
    forebay_fuse::Errno::from_raw(errno.raw())
}

#[cfg(test)]
#[path = "convert_tests.rs"]
pub(super) mod tests;
