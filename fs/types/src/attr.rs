//! Attributes of inodes and of filesystems.

use serde::{Deserialize, Serialize};

use crate::{InodeId, Timestamp};

/// The file type of an inode.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub enum FileKind {
    /// A regular file.
    Regular,
    /// A directory.
    Directory,
    /// A symbolic link.
    Symlink,
    /// A named pipe.
    Fifo,
    /// A Unix domain socket.
    Socket,
    /// A character device.
    CharDevice,
    /// A block device.
    BlockDevice,
}

/// The attributes of an inode, as `stat` shows them.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Attr {
    pub ino: InodeId,
    /// File type.
    pub kind: FileKind,
    /// Permission bits, 0o0000 to 0o7777, without the file type.
    pub mode: u16,
    /// Hard links; for a directory 2 plus its subdirectories.
    pub nlink: u32,
    pub uid: u32,
    /// Owning group.
    pub gid: u32,
    /// Size in bytes. For a directory, a value that grows with its entries; for a symlink, the length of its target.
    pub size: u64,
    /// Bytes covered by extents, excluding holes.
    pub allocated_bytes: u64,
    /// Allocated bytes that are only in a cold tier.
    pub cold_bytes: u64,
    /// Allocated bytes that compression has saved.
    pub saved_bytes: u64,
    /// Last access.
    pub atime: Timestamp,
    /// Last change of content.
    pub mtime: Timestamp,
    /// Last change of content or attributes.
    pub ctime: Timestamp,
    /// Creation.
    pub btime: Timestamp,
    /// A device's [number](Self::device). A regular file keeps [`ContentVersion::backdatings`] here.
    pub rdev: u32,
    /// Distinguishes files that have had the same inode number.
    pub generation: u64,
    /// Increases with every change of the inode. Equal versions have equal attributes and content.
    pub version: u64,
    /// Number of times the file has shrunk; wraps around. While it is unchanged, no previously reported size is too
    /// large.
    pub truncations: u32,
    /// Whether the inode has an access or default ACL. The kernel requests the ACL at every permission check, and this
    /// flag lets the mount reply without an RPC if there is none.
    pub acl: bool,
    /// Whether the inode has file capabilities (`security.capability`). A change of content or owner removes them.
    pub capability: bool,
    /// Whether the inode has ever had extended attributes other than ACLs. If not, lookups of them can be skipped.
    pub xattrs: bool,
    /// Whether the file is immutable, as with fs-verity: changing its data or size fails with `EPERM` for every caller.
    /// Its names and other attributes may still change.
    pub sealed: bool,
    /// Number of partitions of a split directory; 0 if it is not split. A split directory's size, link count and times
    /// cover only its first partition, and must be combined with those of the others.
    pub parts: u16,
}

/// Identifies one content of a regular file. Changes of its names, permissions and extended attributes keep it.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct ContentVersion {
    pub size: u64,
    pub mtime: Timestamp,
    /// Number of changes that have not advanced `mtime`, counted from cluster level 5 on; wraps around.
    pub backdatings: u32,
}

impl Attr {
    /// The device number; 0 for other kinds of inodes.
    pub fn device(&self) -> u32 {
        if self.kind == FileKind::Regular { 0 } else { self.rdev }
    }

    /// The version of a regular file's content.
    pub fn content(&self) -> ContentVersion {
        ContentVersion { size: self.size, mtime: self.mtime, backdatings: self.rdev }
    }

    /// Whether a read at `at` updates the access time under Linux's `relatime` rule: the access time is not newer than
    /// the last change, or is at least a day old.
    pub fn access_counts(&self, at: Timestamp) -> bool {
        const DAY_SECS: i64 = 24 * 60 * 60;
        let old =
            self.atime <= self.mtime || self.atime <= self.ctime || at.secs.saturating_sub(self.atime.secs) >= DAY_SECS;
        old && at > self.atime
    }

    /// Clears the bits that would let the file run as another user after its content or owner has changed: set-user-id,
    /// and set-group-id if the group may execute. Directories keep both.
    pub fn clear_setid(&mut self) {
        if self.kind == FileKind::Directory {
            return;
        }
        self.mode &= !0o4000;
        if self.mode & 0o010 != 0 {
            self.mode &= !0o2000;
        }
    }
}

/// Requested permission bits for a new inode.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NewMode {
    /// The mode that the creator requested, 0o0000 to 0o7777.
    pub mode: u16,
    /// Bits to clear. Ignored if the parent directory has a default ACL.
    pub umask: u16,
}

impl From<u16> for NewMode {
    /// Uses `mode` with an empty umask.
    fn from(mode: u16) -> Self {
        Self { mode, umask: 0 }
    }
}

/// Space and inodes of a filesystem, as `df` shows them.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Statfs {
    /// Capacity for file data in bytes, excluding parity.
    pub total_bytes: u64,
    /// Free capacity in bytes.
    pub free_bytes: u64,
    /// Inodes in use.
    pub used_inodes: u64,
    /// Inodes that can still be created; `None` if only space limits them.
    pub free_inodes: Option<u64>,
    /// Bytes of file data that compression has saved.
    pub saved_bytes: u64,
}
