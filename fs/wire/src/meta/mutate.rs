//! Operations that change a shard's state.

use bytes::Bytes;
use forebay_types::{
    ByteRange, ContentVersion, Cred, Extent, InodeId, LifetimeClass, NewMode, SessionId, StripeId, Timestamp, limits,
};
use serde::{Deserialize, Serialize};

#[cfg(doc)]
use super::{MetaReply, ReadOp};
use super::{QuotaChange, Repair};
use crate::chunk::Receipt;

/// An operation that changes a shard's state.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum MutateOp {
    /// Create a filesystem's root directory (idempotent; sent once by the cluster group to shard 0).
    MakeRoot,
    /// Create an inode of any type except a directory.
    Create {
        /// The directory.
        parent: InodeId,
        name: Bytes,
        /// The type of inode to create.
        node: NewNode,
        /// Permission bits.
        mode: NewMode,
        /// Whether an existing name is an error (`O_EXCL`, `mknod`, `symlink`). Otherwise the existing entry is
        /// returned.
        exclusive: bool,
        /// Whether to open the new file for the session, for writing too, in the same step. An existing file is not
        /// opened.
        open: bool,
        /// Initial owner, times and content, for imports (superuser only).
        content: Option<Box<NewContent>>,
    },
    /// Create a directory.
    Mkdir {
        /// The parent directory.
        parent: InodeId,
        name: Bytes,
        /// Permission bits.
        mode: NewMode,
    },
    /// Remove an entry that is not a directory.
    Unlink {
        /// The directory.
        parent: InodeId,
        name: Bytes,
    },
    /// Remove an empty directory.
    Rmdir {
        /// The parent directory.
        parent: InodeId,
        name: Bytes,
        /// The inode that the client expects at this name, as for [`Self::Rename`].
        expected: Vec<InodeId>,
    },
    /// Rename an entry, replacing any entry with the new name. Sent to the shard of `parent`.
    Rename {
        /// The source directory.
        parent: InodeId,
        name: Bytes,
        /// The destination directory.
        new_parent: InodeId,
        new_name: Bytes,
        /// How to treat an existing destination.
        how: RenameHow,
        /// The inode that the client expects at the new name, followed by its other partitions if it is a split
        /// directory. The transaction contacts their shards from the start, which saves commits. A missing or wrong
        /// hint does not change the outcome.
        expected: Vec<InodeId>,
    },
    /// Create a hard link. Sent to the shard of `parent`.
    Link {
        ino: InodeId,
        /// The directory of the new name.
        parent: InodeId,
        /// The new name.
        name: Bytes,
    },
    /// Change attributes.
    SetAttr {
        ino: InodeId,
        /// What to change.
        set: SetAttr,
    },
    /// Set an extended attribute.
    SetXattr {
        ino: InodeId,
        /// Its full name.
        name: Bytes,
        value: Bytes,
        /// Whether it must, or must not, exist already.
        when: XattrWhen,
    },
    /// Remove an extended attribute.
    RemoveXattr {
        ino: InodeId,
        /// Its full name.
        name: Bytes,
    },
    /// Allocate stripe ids for the session. Stripes that it has not committed are erased when it ends.
    AllocateStripes {
        /// How many, at most [`forebay_types::limits::STRIPES_PER_ALLOCATION`].
        count: u32,
        /// The expected lifetime of their data.
        class: LifetimeClass,
    },
    /// Map ranges of a file to new extents, replacing the previous ones.
    Commit {
        ino: InodeId,
        /// New extents, in order, not overlapping.
        extents: Vec<Extent>,
        /// Receipts for every referenced stripe that is not committed yet.
        receipts: Vec<Receipt>,
        /// The file's size becomes at least this.
        size_at_least: u64,
        /// When the data was written, by the client's clock. It becomes the file's mtime and ctime, clamped between the
        /// last change and the shard's current time. `None` if the data is not new.
        touch: Option<Timestamp>,
        /// Whether to clear set-user-id and set-group-id, because the writer was unprivileged.
        drop_privileges: bool,
        /// Whether the data was written under a grant, or its writer has moved on. Quotas do not refuse such a commit.
        behind: bool,
    },
    /// Replace extents of a file with others that hold the same data, if the current extents are the expected ones.
    /// Used by recall (cold to hot) and evict (hot to cold). Fails with `Errno::Again` if the extents have changed.
    Exchange {
        ino: InodeId,
        /// The extents that the file must still have, in order.
        expect: Vec<Extent>,
        /// The new extents, which cover the same bytes.
        replace: Vec<Extent>,
        /// Receipts for every new stripe.
        receipts: Vec<Receipt>,
        /// Name and value of an extended attribute to set as well. It is skipped if the file's attribute list is full.
        xattr: Option<(Bytes, Bytes)>,
    },
    /// End a session: drop its stored replies, its open files and its uncommitted stripes.
    EndSession { session: SessionId },
    /// Create an unnamed file (`O_TMPFILE`), open for writing by the session. The last `Close` removes it, unless it
    /// has been linked by then.
    Tmpfile {
        /// The directory in which it is created, without an entry.
        parent: InodeId,
        /// Permission bits.
        mode: NewMode,
        /// Whether it may be linked later (no `O_EXCL`).
        linkable: bool,
    },
    /// Zero a range of a file, or only extend the file. This cannot reserve space, because data is never overwritten in
    /// place.
    Fallocate {
        ino: InodeId,
        range: ByteRange,
        /// Whether to turn the range into a hole.
        zero: bool,
        /// Whether to keep the file's size (`FALLOC_FL_KEEP_SIZE`). Otherwise it grows to at least the end of the
        /// range.
        keep_size: bool,
        /// Whether to clear set-user-id and set-group-id.
        drop_privileges: bool,
    },
    /// Copy a range between files, or within one, by sharing its extents. Returns the number of bytes copied from the
    /// start of the range, which is less than requested if the range has too many extents.
    CopyRange {
        /// The source file, in the same shard.
        from: InodeId,
        /// The source range. Bytes past the end of the file are ignored.
        range: ByteRange,
        /// The destination file.
        to: InodeId,
        /// The destination offset.
        to_offset: u64,
        /// Whether to clear set-user-id and set-group-id of `to`.
        drop_privileges: bool,
    },
    /// Record a read of a file. Sets the access time to `at` if it is older than the last change or than a day
    /// (`relatime`), and the file has not changed since `at`.
    Accessed {
        ino: InodeId,
        /// When it was read.
        at: Timestamp,
    },
    /// Reserve numbers for inodes that the session will create in delegated directories. Returns [`MetaReply::Inodes`].
    /// Unused numbers are never reissued.
    ReserveInodes {
        /// How many, at most [`forebay_types::limits::INODES_PER_RESERVATION`].
        count: u32,
    },
    /// Replay a batch of the session's operation log: operations that it ran locally in delegated directories, in
    /// order. Each succeeds or fails independently, and [`MetaReply::Logged`] lists the failures. The whole batch fails
    /// with `Errno::Stale` if the session no longer holds a directory or file that it refers to.
    Logged {
        /// At most [`forebay_types::limits::OPS_PER_LOG_MESSAGE`], and [`Self::Rewritable`].
        ops: Vec<LoggedOp>,
    },
    /// Change a quota, or which quota an inode is charged to.
    Quota(QuotaChange),
    /// Repair damage that fsck has found (superuser only).
    Repair(Repair),
    /// [`MutateOp::Accessed`] for several files, each independently. Files that are missing or not permitted are
    /// skipped.
    AccessedAll {
        /// Each file once, with when it was read; at most [`forebay_types::limits::ACCESSES_PER_MESSAGE`].
        files: Vec<(InodeId, Timestamp)>,
    },
    /// Atomic [`MutateOp::Commit`] of files that share stripes, for write-back after their writers have moved on.
    CommitAll {
        /// Each file once; at most [`forebay_types::limits::FILES_PER_COMMIT`].
        files: Vec<FileBytes>,
        /// Receipts for every referenced stripe that is not committed yet.
        receipts: Vec<Receipt>,
    },
    /// Abandon stripes that the session will not commit, and erase their chunks. Stripes that it has committed are
    /// kept.
    GiveUpStripes {
        /// At most [`forebay_types::limits::STRIPES_PER_ALLOCATION`].
        stripes: Vec<StripeId>,
        /// Whether none of their chunks is still in flight to a drive. If so, they are erased at once.
        settled: bool,
    },
    /// [`MutateOp::CopyRange`] from a file in another shard, whose extents the caller supplies (superuser only).
    /// Returns [`MetaReply::Copied`], which may cover only a prefix, or `Errno::Stale` if a stripe is no longer live.
    Share(SharedBytes),
    /// Atomic [`MutateOp::Exchange`] for files of one shard whose new extents share stripes. Returns
    /// [`MetaReply::Done`].
    ExchangeAll {
        /// Each file once; at most [`forebay_types::limits::FILES_PER_COMMIT`].
        files: Vec<FileExchange>,
        /// Receipts for every new stripe.
        receipts: Vec<Receipt>,
    },
    /// Atomic, exclusive [`MutateOp::Create`] of regular files with content, in directories of one shard (superuser
    /// only). Returns [`MetaReply::Done`].
    CreateAll {
        /// At most [`forebay_types::limits::FILES_PER_COMMIT`].
        files: Vec<NewFile>,
    },
    /// [`MutateOp::Share`] that may also replace part of one cold object in an immutable file, with a hot copy of that
    /// object. The file's times then stay unchanged.
    ShareHotCopy(SharedBytes),
    /// Delete a bounded number of the rows of a filesystem that is being deleted (superuser only). Returns
    /// [`MetaReply::Bytes`] with the next `from`, or [`MetaReply::Done`] if no row is left. The reply is `Busy` while
    /// the shard drives a transaction of the filesystem. After any other reply, the shard refuses every change to the
    /// filesystem.
    Purge {
        /// Where to continue; empty at the start. `None` deletes nothing yet.
        from: Option<Bytes>,
    },
    /// [`MutateOp::Fallocate`] that also reserves space for the holes in the range.
    Reserve {
        ino: InodeId,
        range: ByteRange,
        /// Whether to zero the range.
        zero: bool,
        /// Whether to keep the file's size.
        keep_size: bool,
        /// Whether to clear set-user-id and set-group-id.
        drop_privileges: bool,
        /// The unreserved free space of the drives. If the file's allocated bytes would grow by more, this fails with
        /// [`Errno::NoSpace`](forebay_types::Errno::NoSpace).
        free_bytes: u64,
    },
    /// A step of taking, deleting or copying a snapshot. Only for the superuser.
    Snapshot(super::SnapshotOp),
    /// Create a small tree in one commit, or nothing. All its directories stay in the shard of `parent`. Only for the
    /// superuser.
    CreateTree {
        /// The directory that gets the tree.
        parent: InodeId,
        /// At most [`forebay_types::limits::FILES_PER_COMMIT`].
        entries: Vec<TreeEntry>,
    },
    /// [`Self::AllocateStripes`] of ids with the filesystem's [tag](StripeId::tag). A leader logs every allocation in
    /// this form.
    AllocateTaggedStripes {
        /// How many.
        count: u32,
        class: LifetimeClass,
    },
    /// A step of deduplication.
    Dedup(super::dedup::DedupOp),
    /// [`Self::Logged`] after the session's leases have ended. An operation that conflicts with another session's change
    /// fails with `Errno::Stale`.
    Replay(super::Replay),
    /// Only as the last operation of [`Self::Logged`] or [`Self::Replay`]: the client still has the data of these stripes.
    /// If one has too few chunks on its drives, the whole batch fails with `NotDurable`, and the client writes it again.
    Rewritable {
        /// The stripes that the batch commits.
        stripes: Vec<StripeId>,
    },
    /// A step of rewriting stripes (superuser only).
    Rewrite(super::rewrite::RewriteOp),
    /// [`Self::Exchange`] that also fails with `Errno::Again` if the file would have no cold data left.
    ExchangeUnlessLast {
        /// The file and its extents.
        file: FileExchange,
        /// Receipts for every new stripe.
        receipts: Vec<Receipt>,
    },
    /// Remove the entry of a regular file, or make it a link of another file. Fails with `Errno::Stale` if the entry or
    /// its file has changed, and with `Errno::Busy` while another session has that file open for writing.
    ReplaceUnchanged {
        /// The directory.
        parent: InodeId,
        name: Bytes,
        /// The file that the entry must refer to.
        old: InodeId,
        /// The content that it must have.
        content: ContentVersion,
        /// The file that gets the name, if any.
        new: Option<InodeId>,
    },
}

/// One entry of [`MutateOp::CreateTree`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct TreeEntry {
    /// The index of its directory, which is an earlier entry; `None` for the top.
    pub below: Option<u32>,
    /// Who creates it.
    pub cred: Cred,
    pub name: Bytes,
    /// Its permission bits.
    pub mode: u16,
    /// What it is; `None` for a directory.
    pub node: Option<NewNode>,
}

impl TreeEntry {
    /// A directory of root's at the top of the tree.
    pub fn directory(name: &str, mode: u16) -> Self {
        Self { below: None, cred: Cred::ROOT, name: Bytes::copy_from_slice(name.as_bytes()), mode, node: None }
    }

    /// Another kind of inode of root's, in the directory with the index `below`.
    pub fn leaf(below: u32, name: &str, mode: u16, node: NewNode) -> Self {
        Self { below: Some(below), node: Some(node), ..Self::directory(name, mode) }
    }
}

/// One file of [`MutateOp::CreateAll`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NewFile {
    /// The directory.
    pub parent: InodeId,
    /// The name, which must be free.
    pub name: Bytes,
    /// Permission bits.
    pub mode: u16,
    /// Owner, times and extents.
    pub content: NewContent,
}

/// The exchange of one file. The fields mean the same as in [`MutateOp::Exchange`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FileExchange {
    pub ino: InodeId,
    /// The extents that the file must still have, in order.
    pub expect: Vec<Extent>,
    /// The new extents, which cover the same bytes.
    pub replace: Vec<Extent>,
    /// Name and value of an extended attribute to set with them.
    pub xattr: Option<(Bytes, Bytes)>,
}

/// Existing extents to map into a range of another file.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct SharedBytes {
    /// The destination file.
    pub ino: InodeId,
    /// The destination range. Any part that no extent covers becomes a hole.
    pub range: ByteRange,
    /// The extents: in order, not overlapping, within `range`; at most [`forebay_types::limits::EXTENTS_PER_COPY`].
    pub extents: Vec<Extent>,
    /// Whether to clear set-user-id and set-group-id.
    pub drop_privileges: bool,
}

impl SharedBytes {
    /// Takes the extents of `map` within `from` and shifts them to `offset` in the file `ino`. If there are too many
    /// extents, the result covers only a prefix of the range.
    pub fn of(map: &[Extent], from: ByteRange, (ino, offset): (InodeId, u64), drop_privileges: bool) -> Self {
        let moved = |part: Extent| Extent {
            range: ByteRange::new(offset.saturating_add(part.range.offset - from.offset), part.range.len),
            location: part.location,
        };
        let parts = map.iter().filter_map(|extent| extent.clip(from));
        let extents = parts.take(limits::EXTENTS_PER_COPY + 1).map(moved).collect();
        let mut all = Self { ino, range: ByteRange::new(offset, from.len), extents, drop_privileges };
        all.truncate(limits::EXTENTS_PER_COPY);
        all
    }

    /// Keeps at most the first `extents` extents, and ends the range where the first dropped one begins.
    pub fn truncate(&mut self, extents: usize) {
        if let Some(next) = self.extents.get(extents) {
            self.range = ByteRange::between(self.range.offset, next.range.offset);
            self.extents.truncate(extents);
        }
    }
}

/// One file of a batched commit. The fields mean the same as in [`MutateOp::Commit`].
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct FileBytes {
    pub ino: InodeId,
    /// New extents, in order, not overlapping.
    pub extents: Vec<Extent>,
    /// The file's size becomes at least this.
    pub size_at_least: u64,
    /// When the data was written.
    pub touch: Option<Timestamp>,
    /// Whether to clear set-user-id and set-group-id.
    pub drop_privileges: bool,
}

/// A mutation that a client has run on its copy of a delegated directory. Replaying it with the same time and inode
/// number gives the same result.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LoggedOp {
    /// When it ran, by the client's estimate of the shard's clock.
    pub now: Timestamp,
    /// The number of the inode that it created, if any.
    pub ino: Option<InodeId>,
    /// The caller's credentials.
    pub cred: Cred,
    /// The operation. It involves only one shard, and only inodes with a single link.
    #[serde(deserialize_with = "shallow_op")]
    pub op: MutateOp,
}

/// Decodes a logged operation. The type allows logs within logs, and enough of them would overflow the stack.
fn shallow_op<'de, D: serde::Deserializer<'de>>(from: D) -> Result<MutateOp, D::Error> {
    const DEPTH_MAX: u8 = 4;
    thread_local!(static DEPTH: std::cell::Cell<u8> = const { std::cell::Cell::new(0) });
    let depth = DEPTH.get();
    if depth == DEPTH_MAX {
        return Err(serde::de::Error::custom("logs of operations are nested too deeply"));
    }
    DEPTH.set(depth + 1);
    let op = MutateOp::deserialize(from);
    DEPTH.set(depth);
    op
}

/// The type of inode to create.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum NewNode {
    /// A regular file.
    File,
    /// A symlink to this target.
    Symlink(Bytes),
    /// A named pipe.
    Fifo,
    /// A Unix domain socket.
    Socket,
    /// A character device with this device number.
    CharDevice(u32),
    /// A block device with this device number.
    BlockDevice(u32),
}

/// Owner, times and content of an imported file.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct NewContent {
    pub uid: u32,
    pub gid: u32,
    /// Modification time.
    pub mtime: Timestamp,
    /// Size in bytes.
    pub size: u64,
    /// The file's extents.
    pub extents: Vec<Extent>,
    /// Whether the file is [immutable](forebay_types::Attr::sealed).
    pub sealed: bool,
}

/// Attributes to change. A field that is `None` stays unchanged.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct SetAttr {
    /// Permission bits.
    pub mode: Option<u16>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    /// Size: truncates, or grows with a hole.
    pub size: Option<u64>,
    /// Last access.
    pub atime: Option<SetTime>,
    /// Last change of content.
    pub mtime: Option<SetTime>,
    /// Lifetime class of future writes (superuser only). New files and directories inherit their parent's class.
    pub class: Option<LifetimeClass>,
    /// Whether to clear set-user-id and set-group-id, for any caller, because an unprivileged user changed the content.
    pub drop_privileges: bool,
}

/// How a rename treats an existing destination.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum RenameHow {
    /// Replace it, as POSIX specifies.
    Replace,
    /// Fail (`RENAME_NOREPLACE`).
    NoReplace,
    /// Swap the two entries (`RENAME_EXCHANGE`).
    Exchange,
}

/// A time to set.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum SetTime {
    /// The shard's current time.
    Now,
    /// The given time.
    At(Timestamp),
}

/// The precondition for setting an extended attribute.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum XattrWhen {
    /// Create or replace it.
    Always,
    /// Only if it does not exist (`XATTR_CREATE`).
    Absent,
    /// Only if it exists (`XATTR_REPLACE`).
    Present,
}
