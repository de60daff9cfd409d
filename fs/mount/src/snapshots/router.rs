//! Sends each request of the main mount to the live filesystem or to the snapshots. The live side never sees a node of
//! a snapshot, which it would take for an inode number.

use std::time::Duration;

use bytes::Bytes;
use forebay_channel::control::Control;
use forebay_fuse::abi::{
    Attr, CopyRequest, Entry, Handle, HeldLock, IoctlRequest, LockOwner, LockRequest, NodeId, Opened, Operation,
    ReadRequest, Reply, SetAttr, SizedValue, StatFs, WriteRequest,
};
use forebay_fuse::{Context, Errno, Filesystem};
use forebay_types::InodeId;
use forebay_wire::snapshot::DIRECTORY;
use futures::future::Either;

use crate::MountSource;
use crate::export_rule::{Gate, Nodes};
use crate::fuse::FrozenLocks;
use crate::fuse::convert::inode;
use crate::fuse::front::Front;
use crate::restart::state::SavedSnapshots;
use crate::snapshots::nodes::{DIRECTORY_NODE, is_snapshot_node};
use crate::snapshots::tree::Tree;

/// The main mount as the kernel sees it.
pub(crate) struct Router {
    live: Front,
    snapshots: Tree,
    gate: Gate,
}

impl Router {
    /// Adds the snapshots of `fs` to `live`, which serves `fs`.
    pub fn new(live: Front, fs: forebay_client::Filesystem, locks: FrozenLocks, source: &MountSource) -> Self {
        Self { gate: Gate::new(fs.clone(), source), snapshots: Tree::new(fs, locks, live.is_exported), live }
    }

    pub fn save_snapshots(&self) -> SavedSnapshots {
        self.snapshots.save()
    }

    pub fn restore_snapshots(&self, saved: SavedSnapshots) {
        self.snapshots.restore(saved);
    }

    /// Whether a name in a live directory is the `.snapshots` that the mount adds.
    async fn is_added(&self, at: &Context, dir: NodeId, name: &[u8]) -> Result<bool, Errno> {
        if name != DIRECTORY.as_bytes() || inode(dir) != InodeId::ROOT {
            return Ok(false);
        }
        Box::pin(self.snapshots.is_shown()).await.map_err(self.snapshots.refuse(at))
    }
}

impl Nodes for Router {
    fn inode_of(&self, node: NodeId) -> Option<(InodeId, Option<forebay_client::SnapshotReader>)> {
        match is_snapshot_node(node) {
            true => self.snapshots.node(node).ok().map(|node| (node.ino, Some(node.reader))),
            false => Some((inode(node), None)),
        }
    }

    async fn is_cached_directory(&self, parent: NodeId, name: &[u8]) -> bool {
        !is_snapshot_node(parent) && self.live.is_cached_directory(parent, name).await
    }
}

/// Defines methods that go to the side of their node. The snapshots' future is boxed, to keep the live one small.
macro_rules! by_node {
    ($($name:ident($($argument:ident: $type:ty),*) -> $out:ty;)*) => {
        $(fn $name(
            &self,
            at: &Context,
            node: NodeId,
            $($argument: $type),*
        ) -> impl Future<Output = Result<$out, Errno>> + Send {
            if is_snapshot_node(node) {
                Either::Left(Box::pin(self.snapshots.$name(at, node, $($argument),*)))
            } else {
                Either::Right(self.live.$name(at, node, $($argument),*))
            }
        })*
    };
}

impl Filesystem for Router {
    fn progress(&self) -> u64 {
        self.live.progress()
    }

    fn plug(&self) -> Option<&forebay_direct::Plug> {
        self.live.plug()
    }

    async fn admit(&self, at: &Context, operation: &Operation) -> Result<(), Errno> {
        self.gate.admit(self, at, operation).await?;
        crate::io_limit::LIMITS.admit(at).await;
        Ok(())
    }

    async fn failed(&self, at: &Context, errno: Errno) {
        self.live.failed(at, errno).await;
    }

    fn answered(&self, at: &Context, answer: &Result<Reply, Errno>) {
        self.live.answered(at, answer);
    }

    fn forget(&self, node: NodeId, lookups: u64) {
        if is_snapshot_node(node) { self.snapshots.forget(node, lookups) } else { self.live.forget(node, lookups) }
    }

    async fn lookup(&self, at: &Context, node: NodeId, name: Bytes) -> Result<Entry, Errno> {
        if node == DIRECTORY_NODE && name == ".." {
            Box::pin(self.live.lookup(at, NodeId::ROOT, Bytes::from_static(b"."))).await
        } else if is_snapshot_node(node) {
            Box::pin(self.snapshots.lookup(at, node, name)).await
        } else if self.is_added(at, node, &name).await? {
            Box::pin(self.snapshots.directory_entry()).await.map_err(self.snapshots.refuse(at))
        } else {
            self.live.lookup(at, node, name).await
        }
    }

    async fn rmdir(&self, at: &Context, node: NodeId, name: Bytes) -> Result<(), Errno> {
        if is_snapshot_node(node) || self.is_added(at, node, &name).await? {
            return Err(Errno::EROFS);
        }
        self.live.rmdir(at, node, name).await
    }

    async fn rename(
        &self,
        at: &Context,
        node: NodeId,
        name: Bytes,
        new_parent: NodeId,
        new_name: Bytes,
        flags: u32,
    ) -> Result<(), Errno> {
        if is_snapshot_node(node) != is_snapshot_node(new_parent) {
            return Err(Errno::EXDEV);
        }
        if is_snapshot_node(node)
            || self.is_added(at, node, &name).await?
            || self.is_added(at, new_parent, &new_name).await?
        {
            return Err(Errno::EROFS);
        }
        self.live.rename(at, node, name, new_parent, new_name, flags).await
    }

    async fn link(&self, at: &Context, node: NodeId, target: NodeId, name: Bytes) -> Result<Entry, Errno> {
        need_live(target, node)?;
        self.live.link(at, node, target, name).await
    }

    // After `EXDEV` the kernel copies the data itself.
    async fn copy_file_range(&self, at: &Context, node: NodeId, copy: CopyRequest) -> Result<u64, Errno> {
        need_live(node, copy.target)?;
        self.live.copy_file_range(at, node, copy).await
    }

    // A channel belongs to the mount, so any of its files can attach one. A snapshot's files cannot be bound to it.
    async fn ioctl(&self, at: &Context, node: NodeId, ioctl: IoctlRequest) -> Result<(i32, Bytes), Errno> {
        if is_snapshot_node(node)
            && !matches!(Control::decode(ioctl.command, &ioctl.input), Some(Control::Attach { .. }))
        {
            return Err(Errno::ENOTTY);
        }
        self.live.ioctl(at, node, ioctl).await
    }

    fn statfs(&self, at: &Context, node: NodeId) -> impl Future<Output = Result<StatFs, Errno>> + Send {
        self.live.statfs(at, if is_snapshot_node(node) { NodeId::ROOT } else { node })
    }

    by_node! {
        getattr(handle: Option<Handle>) -> (Attr, Duration);
        statx(handle: Option<Handle>, flags: u32, mask: u32) -> (Attr, Duration);
        setattr(set: SetAttr) -> (Attr, Duration);
        readlink() -> Bytes;
        symlink(name: Bytes, target: Bytes) -> Entry;
        mknod(name: Bytes, mode: u32, rdev: u32, umask: u32) -> Entry;
        mkdir(name: Bytes, mode: u32, umask: u32) -> Entry;
        unlink(name: Bytes) -> ();
        open(flags: u32, kill_privileges: bool) -> Opened;
        create(name: Bytes, flags: u32, mode: u32, umask: u32) -> (Entry, Opened);
        tmpfile(flags: u32, mode: u32, umask: u32) -> (Entry, Opened);
        read(read: ReadRequest) -> Vec<Bytes>;
        write(write: WriteRequest) -> u32;
        flush(handle: Handle, owner: LockOwner) -> ();
        release(handle: Handle, flags: u32, flock: Option<LockOwner>) -> ();
        fsync(handle: Handle, data_only: bool) -> ();
        opendir(flags: u32) -> Opened;
        readdir(handle: Handle, after: u64, size: u32, plus: bool) -> Reply;
        releasedir(handle: Handle, flags: u32) -> ();
        fsyncdir(handle: Handle, data_only: bool) -> ();
        syncfs() -> ();
        setxattr(name: Bytes, value: Bytes, flags: u32, clear_sgid: bool) -> ();
        getxattr(name: Bytes, size: u32) -> SizedValue;
        listxattr(size: u32) -> SizedValue;
        removexattr(name: Bytes) -> ();
        access(mask: u32) -> ();
        getlk(lock: LockRequest) -> Option<HeldLock>;
        setlk(lock: LockRequest, wait: bool) -> ();
        fallocate(handle: Handle, offset: u64, length: u64, mode: u32) -> ();
        lseek(handle: Handle, offset: u64, whence: u32) -> u64;
        poll(handle: Handle, events: u32) -> u32;
        bmap(block: u64, block_bytes: u32) -> u64;
    }
}

/// Refuses a link or a copy whose source or destination is in a snapshot.
fn need_live(source: NodeId, destination: NodeId) -> Result<(), Errno> {
    match (is_snapshot_node(source), is_snapshot_node(destination)) {
        (_, true) => Err(Errno::EROFS),
        (true, false) => Err(Errno::EXDEV),
        (false, false) => Ok(()),
    }
}
