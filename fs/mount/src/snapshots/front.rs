//! Answers the kernel's requests for `.snapshots` and the nodes below it.
//!
//! No request that the live filesystem serves may get `ENOSYS` here: the kernel would stop sending it for the whole
//! mount. The [router](super::router) answers `statfs`, `rmdir`, `ioctl` and the requests that name two nodes.

use std::time::Duration;

use bytes::Bytes;
use forebay_client::ClientError;
use forebay_fuse::abi::codes::opened;
use forebay_fuse::abi::{
    Attr, Entry, Handle, HeldLock, Listing, LockOwner, LockRequest, NodeId, Opened, ReadRequest, Reply, SetAttr,
    SizedValue, WriteRequest,
};
use forebay_fuse::{Context, Errno};
use forebay_types::InodeId;

use crate::fuse::convert::{self, OpenMode};
use crate::fuse::{FrozenLocks, answer};
use crate::snapshots::listings::Output;
use crate::snapshots::nodes::lock_number;
use crate::snapshots::tree::{Node, Tree};

impl Tree {
    /// Converts a client error into the errno for the kernel.
    pub fn refuse(&self, at: &Context) -> impl FnOnce(ClientError) -> Errno {
        move |error| {
            let ino = self.node(at.node()).map_or(InodeId::ROOT, |node| node.ino);
            convert::errno(at.opcode().name(), ino, &error)
        }
    }
}

impl forebay_fuse::Filesystem for Tree {
    fn forget(&self, node: NodeId, lookups: u64) {
        self.drop_lookups(node, lookups);
    }

    async fn lookup(&self, at: &Context, node: NodeId, name: Bytes) -> Result<Entry, Errno> {
        self.find(at.caller(), node, &name).await.map_err(self.refuse(at))
    }

    async fn getattr(&self, at: &Context, node: NodeId, _: Option<Handle>) -> Result<(Attr, Duration), Errno> {
        self.attributes(node).await.map_err(self.refuse(at))
    }

    async fn statx(
        &self,
        at: &Context,
        node: NodeId,
        handle: Option<Handle>,
        _flags: u32,
        _mask: u32,
    ) -> Result<(Attr, Duration), Errno> {
        self.getattr(at, node, handle).await
    }

    async fn readlink(&self, at: &Context, node: NodeId) -> Result<Bytes, Errno> {
        let Node { reader, ino, .. } = self.node(node).map_err(self.refuse(at))?;
        reader.readlink(ino).await.map_err(self.refuse(at))
    }

    // The kernel has checked permissions.
    async fn open(&self, at: &Context, _: NodeId, flags: u32, _kill_privileges: bool) -> Result<Opened, Errno> {
        if OpenMode::of(flags.cast_signed()).write {
            return Err(Errno::EROFS);
        }
        Ok(Opened { handle: FrozenLocks::file_handle(at), flags: opened::KEEP_CACHE | opened::NOFLUSH, backing: 0 })
    }

    async fn read(&self, at: &Context, node: NodeId, read: ReadRequest) -> Result<Vec<Bytes>, Errno> {
        let Node { reader, ino, .. } = self.node(node).map_err(self.refuse(at))?;
        self.locks.note_read(at, lock_number(reader.id(), ino));
        reader.read(ino, read.offset, read.size).await.map_err(self.refuse(at))
    }

    async fn release(
        &self,
        at: &Context,
        node: NodeId,
        handle: Handle,
        _flags: u32,
        flock: Option<LockOwner>,
    ) -> Result<(), Errno> {
        let Ok(Node { reader, ino, .. }) = self.node(node) else { return Ok(()) };
        reader.release(ino);
        self.locks.release(lock_number(reader.id(), ino), handle, flock).await.map_err(self.refuse(at))
    }

    async fn setlk(&self, at: &Context, node: NodeId, lock: LockRequest, wait: bool) -> Result<(), Errno> {
        let Node { reader, ino, .. } = self.node(node).map_err(self.refuse(at))?;
        self.locks.set(at, lock_number(reader.id(), ino), &lock, wait).await.map_err(self.refuse(at))
    }

    async fn lseek(&self, at: &Context, node: NodeId, _: Handle, offset: u64, whence: u32) -> Result<u64, Errno> {
        let hole = match whence.cast_signed() {
            nix::libc::SEEK_DATA => false,
            nix::libc::SEEK_HOLE => true,
            _ => return Err(Errno::EINVAL),
        };
        if offset.cast_signed() < 0 {
            return Err(Errno::ENXIO);
        }
        let Node { reader, ino, .. } = self.node(node).map_err(self.refuse(at))?;
        reader.seek(ino, offset, hole).await.map_err(self.refuse(at))
    }

    async fn opendir(&self, at: &Context, _: NodeId, _flags: u32) -> Result<Opened, Errno> {
        Ok(Opened { handle: self.listings.open(Handle(at.unique()), self.cred(at.caller())), flags: 0, backing: 0 })
    }

    async fn readdir(
        &self,
        at: &Context,
        node: NodeId,
        handle: Handle,
        after: u64,
        size: u32,
        plus: bool,
    ) -> Result<Reply, Errno> {
        self.list(node, handle, after, Output { listing: Listing::new(size), plus }).await.map_err(self.refuse(at))
    }

    async fn releasedir(&self, _: &Context, _: NodeId, handle: Handle, _flags: u32) -> Result<(), Errno> {
        self.listings.close(handle);
        Ok(())
    }

    async fn getxattr(&self, at: &Context, node: NodeId, name: Bytes, size: u32) -> Result<SizedValue, Errno> {
        SizedValue::fit(self.xattr(at.caller(), node, &name).await.map_err(self.refuse(at))?, size)
    }

    async fn listxattr(&self, at: &Context, node: NodeId, size: u32) -> Result<SizedValue, Errno> {
        SizedValue::fit(self.xattr_names(at.caller(), node).await.map_err(self.refuse(at))?, size)
    }

    // Nothing can write, so there is nothing to flush, and no exclusive `fcntl` lock.
    answer! {
        Ok(());
        flush(Handle, LockOwner) -> ();
        fsync(Handle, bool) -> ();
        fsyncdir(Handle, bool) -> ();
        syncfs() -> ();
    }

    answer! {
        Ok(None);
        getlk(LockRequest) -> Option<HeldLock>;
    }

    answer! {
        Err(Errno::EROFS);
        setattr(SetAttr) -> (Attr, Duration);
        symlink(Bytes, Bytes) -> Entry;
        mknod(Bytes, u32, u32, u32) -> Entry;
        mkdir(Bytes, u32, u32) -> Entry;
        unlink(Bytes) -> ();
        create(Bytes, u32, u32, u32) -> (Entry, Opened);
        tmpfile(u32, u32, u32) -> (Entry, Opened);
        write(WriteRequest) -> u32;
        setxattr(Bytes, Bytes, u32, bool) -> ();
        removexattr(Bytes) -> ();
        fallocate(Handle, u64, u64, u32) -> ();
    }
}
