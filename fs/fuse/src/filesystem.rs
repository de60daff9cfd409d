//! The trait that a filesystem implements, with one method per operation.

use std::future::Future;

use bytes::Bytes;
use forebay_direct::Plug;
use nix::errno::Errno;

use crate::abi::{
    Attr, CopyRequest, Entry, Handle, HeldLock, IoctlRequest, LockOwner, LockRequest, NodeId, Opened, Operation,
    ReadRequest, Reply, SetAttr, SizedValue, StatFs, WriteRequest,
};
use crate::session::Context;

use std::time::Duration;

macro_rules! operations {
    ($(
        $(#[doc = $doc:literal])*
        $name:ident($($argument:ident: $type:ty),*) -> $out:ty, else $errno:ident;
    )*) => {
        /// A FUSE filesystem. Any method may wait. Its future is dropped if the caller receives a fatal signal or the
        /// deadline passes. Unimplemented methods return the errno that the kernel expects from a filesystem without
        /// that operation.
        pub trait Filesystem: Send + Sync + 'static {
            /// A counter that changes whenever a server replies. While it changes, requests that move data may run past
            /// their deadline.
            fn progress(&self) -> u64 {
                0
            }

            /// The plug to set while small reads follow each other.
            fn plug(&self) -> Option<&Plug> {
                None
            }

            /// Called before each method. An error is the request's reply.
            fn admit(&self, context: &Context, operation: &Operation) -> impl Future<Output = Result<(), Errno>> + Send {
                let _ = (context, operation);
                async { Ok(()) }
            }

            /// Called before the reply if a request that [stores](Operation::stores) or [reads](Operation::reads) has
            /// failed or timed out. It has no deadline and cannot be interrupted, so it must limit its own waits.
            fn failed(&self, context: &Context, errno: Errno) -> impl Future<Output = ()> + Send {
                let _ = (context, errno);
                async {}
            }

            /// Called with the result of each method, just before the reply is sent. Must not block.
            fn answered(&self, context: &Context, answer: &Result<Reply, Errno>) {
                let _ = (context, answer);
            }

            /// Handles FORGET: the kernel has dropped `lookups` references to `node`. Must not block.
            fn forget(&self, node: NodeId, lookups: u64) {
                let _ = (node, lookups);
            }

            $(
                $(#[doc = $doc])*
                fn $name(
                    &self,
                    context: &Context,
                    node: NodeId,
                    $($argument: $type),*
                ) -> impl Future<Output = Result<$out, Errno>> + Send {
                    let _ = (context, node, $(&$argument),*);
                    async { Err(Errno::$errno) }
                }
            )*
        }
    };
}

operations! {
    /// Looks up `name` in the directory `node`.
    lookup(name: Bytes) -> Entry, else ENOSYS;
    /// Returns the attributes and their cache timeout.
    getattr(handle: Option<Handle>) -> (Attr, Duration), else ENOSYS;
    /// [`Self::getattr`] with the flags and mask of `statx`. Called when [`Self::getattr`] is not enough. After
    /// `ENOSYS` the kernel does without the birth time.
    statx(handle: Option<Handle>, flags: u32, mask: u32) -> (Attr, Duration), else ENOSYS;
    /// Changes attributes and returns the new ones.
    setattr(set: SetAttr) -> (Attr, Duration), else ENOSYS;
    /// Returns a symlink's target.
    readlink() -> Bytes, else ENOSYS;
    /// Creates a symlink.
    symlink(name: Bytes, target: Bytes) -> Entry, else ENOSYS;
    /// Creates a file, FIFO, socket or device; `mode` includes the file type.
    mknod(name: Bytes, mode: u32, rdev: u32, umask: u32) -> Entry, else ENOSYS;
    /// Creates a directory.
    mkdir(name: Bytes, mode: u32, umask: u32) -> Entry, else ENOSYS;
    /// Removes an entry that is not a directory.
    unlink(name: Bytes) -> (), else ENOSYS;
    /// Removes an empty directory.
    rmdir(name: Bytes) -> (), else ENOSYS;
    /// Renames an entry; `flags` are those of `renameat2`.
    rename(name: Bytes, new_parent: NodeId, new_name: Bytes, flags: u32) -> (), else ENOSYS;
    /// Creates a hard link to `target` in the directory `node`.
    link(target: NodeId, name: Bytes) -> Entry, else ENOSYS;
    /// Opens a file; `flags` are those of `open`.
    open(flags: u32, kill_privileges: bool) -> Opened, else ENOSYS;
    /// Creates and opens a file, or opens an existing one if `flags` allow that.
    create(name: Bytes, flags: u32, mode: u32, umask: u32) -> (Entry, Opened), else ENOSYS;
    /// Creates and opens an unnamed file in the directory `node`.
    tmpfile(flags: u32, mode: u32, umask: u32) -> (Entry, Opened), else EOPNOTSUPP;
    /// Reads up to `size` bytes; fewer only at the end of the file.
    read(read: ReadRequest) -> Vec<Bytes>, else ENOSYS;
    /// Writes all of the data and returns its length.
    write(write: WriteRequest) -> u32, else ENOSYS;
    /// Called when a descriptor is closed. Must release the `fcntl` locks of `owner` on the file.
    flush(handle: Handle, owner: LockOwner) -> (), else ENOSYS;
    /// Called when the last reference to an open file is gone. `flock` is the owner of its `flock` lock, if any.
    release(handle: Handle, flags: u32, flock: Option<LockOwner>) -> (), else ENOSYS;
    /// Makes written data durable.
    fsync(handle: Handle, data_only: bool) -> (), else ENOSYS;
    /// Opens a directory.
    opendir(flags: u32) -> Opened, else ENOSYS;
    /// Returns the entries after the cookie `after` (0 for the start) as a [`Listing`](crate::abi::Listing) of at most
    /// `size` bytes. An empty listing marks the end. With `plus`, each entry has attributes and counts as a lookup.
    readdir(handle: Handle, after: u64, size: u32, plus: bool) -> Reply, else ENOSYS;
    /// Called when the last reference to an open directory is gone.
    releasedir(handle: Handle, flags: u32) -> (), else ENOSYS;
    /// Makes a directory's changes durable.
    fsyncdir(handle: Handle, data_only: bool) -> (), else ENOSYS;
    /// Returns space and inode usage.
    statfs() -> StatFs, else ENOSYS;
    /// Makes everything durable. Also called for DESTROY.
    syncfs() -> (), else ENOSYS;
    /// Sets an extended attribute; `flags` are those of `setxattr`.
    setxattr(name: Bytes, value: Bytes, flags: u32, clear_sgid: bool) -> (), else EOPNOTSUPP;
    /// Returns an extended attribute's value; see [`SizedValue::fit`] for `size`.
    getxattr(name: Bytes, size: u32) -> SizedValue, else EOPNOTSUPP;
    /// Returns the NUL-terminated names of the extended attributes; see [`SizedValue::fit`] for `size`.
    listxattr(size: u32) -> SizedValue, else EOPNOTSUPP;
    /// Removes an extended attribute.
    removexattr(name: Bytes) -> (), else EOPNOTSUPP;
    /// Checks access. Not called if the kernel checks permissions itself.
    access(mask: u32) -> (), else ENOSYS;
    /// Returns a lock that conflicts with `lock`, if any.
    getlk(lock: LockRequest) -> Option<HeldLock>, else ENOSYS;
    /// Acquires or releases a lock. On a conflict, fails with `EAGAIN` or, with `wait`, blocks. That wait has no
    /// deadline and any signal ends it. A lock that was granted when the future is dropped must be released.
    setlk(lock: LockRequest, wait: bool) -> (), else ENOSYS;
    /// Allocates space, punches a hole or zeroes a range; `mode` is that of `fallocate`.
    fallocate(handle: Handle, offset: u64, length: u64, mode: u32) -> (), else EOPNOTSUPP;
    /// Finds data or a hole; `whence` is `SEEK_DATA` or `SEEK_HOLE`.
    lseek(handle: Handle, offset: u64, whence: u32) -> u64, else ENOSYS;
    /// Copies a range to another file and returns the number of bytes copied. After `ENOSYS` the kernel copies.
    copy_file_range(copy: CopyRequest) -> u64, else ENOSYS;
    /// Runs an `ioctl` and returns its result and output.
    ioctl(ioctl: IoctlRequest) -> (i32, Bytes), else ENOTTY;
    /// Returns which of the requested events are ready.
    poll(handle: Handle, events: u32) -> u32, else ENOSYS;
    /// Maps a file block to a device block.
    bmap(block: u64, block_bytes: u32) -> u64, else ENOSYS;
}
