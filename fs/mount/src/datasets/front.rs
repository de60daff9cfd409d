//! Answers the kernel's requests on the dataset mount.
//!
//! The kernel checks permissions (`default_permissions`) and keeps locks, which are therefore local to the node.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem};
use forebay_fuse::abi::{
    self, Entry, Handle, IoctlRequest, Listing, LockOwner, NodeId, Opened, ReadRequest, Reply, SetAttr, SizedValue,
    StatFs, WriteRequest,
};
use forebay_fuse::{Context, Errno};
use forebay_types::{Attr, Cred, FileKind, InodeId, limits};
use forebay_wire::meta::DirEntry;

use crate::Traffic;
use crate::accounting::DataPath;
use crate::datasets::files::{Files, lacks_execute};
use crate::datasets::index::{FROZEN_TTL, is_settled};
use crate::datasets::paths::{Place, Places};
use crate::fuse::Channels;
use crate::fuse::convert::{self, inode};

/// How long the kernel caches what can change: ordinary inodes, the names of datasets, and missing names.
const SHORT_TTL: Duration = Duration::from_secs(1);
/// Unit of `statfs`, in bytes.
const STATFS_UNIT: u32 = 4096;

/// The entries of an open directory that follow a cookie. A shard returns more at once than the kernel takes.
struct Page {
    after: u64,
    /// Only the visible ones.
    entries: Vec<DirEntry>,
    /// The cookie at which the next page starts; `None` for the last page.
    next: Option<u64>,
}

impl Page {
    fn continues(&self, after: u64) -> bool {
        // Cookie 0 is a rewind, which must show names that were added since.
        after != 0 && after >= self.after && self.next.is_none_or(|next| after < next)
    }
}

/// The dataset mount as the kernel sees it.
pub(super) struct Front {
    fs: Filesystem,
    files: Arc<Files>,
    traffic: Arc<Traffic>,
    channels: Arc<Channels>,
    places: Mutex<Places>,
    pages: Mutex<HashMap<u64, Page>>,
    last_handle: AtomicU64,
    /// Requests that read, look up, open or close.
    pub requests: AtomicU64,
}

impl Front {
    pub fn new(fs: Filesystem, files: Arc<Files>, traffic: Arc<Traffic>, channels: Arc<Channels>) -> Self {
        Self {
            fs,
            files,
            traffic,
            channels,
            places: Mutex::default(),
            pages: Mutex::default(),
            last_handle: AtomicU64::new(0),
            requests: AtomicU64::new(0),
        }
    }

    fn count(&self) {
        self.requests.fetch_add(1, Ordering::Relaxed);
    }

    fn places(&self) -> MutexGuard<'_, Places> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pages(&self) -> MutexGuard<'_, HashMap<u64, Page>> {
        self.pages.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn find(&self, dir: InodeId, name: &Bytes) -> Result<Entry, ClientError> {
        let place = self.places().of(dir);
        match place {
            None => {
                let attr = self.files.lookup(dir, name).await?.attr;
                Ok(entry(&attr, frozen_ttl(&attr), frozen_ttl(&attr)))
            }
            Some(Place::Datasets) => {
                let ino = Box::pin(self.fs.lookup(&Cred::ROOT, dir, name)).await?.ino;
                match self.files.inode(ino).await {
                    Err(ClientError::Posix(forebay_types::Errno::Stale)) => Ok(Entry::missing(SHORT_TTL)),
                    found => found.map(|dataset| entry(&dataset.attr, SHORT_TTL, frozen_ttl(&dataset.attr))),
                }
            }
            Some(place) => {
                let Some(child) = place.child(name) else { return Ok(Entry::missing(SHORT_TTL)) };
                let attr = Box::pin(self.fs.lookup(&Cred::ROOT, dir, name)).await?;
                if attr.kind != child.kind() {
                    return Ok(Entry::missing(SHORT_TTL));
                }
                self.places().looked_up(attr.ino, child);
                Ok(entry(&attr, SHORT_TTL, SHORT_TTL))
            }
        }
    }

    async fn attributes(&self, ino: InodeId) -> Result<(abi::Attr, Duration), ClientError> {
        if self.places().of(ino).is_some() {
            return Ok((kernel_attr(&Box::pin(self.fs.getattr(ino)).await?), SHORT_TTL));
        }
        let attr = self.files.attributes(ino).await?.attr;
        Ok((kernel_attr(&attr), frozen_ttl(&attr)))
    }

    /// Fetches the page after a cookie, skipping pages that have no visible entry.
    async fn fetch_page(&self, dir: InodeId, after: u64) -> Result<Page, ClientError> {
        let place = self.places().of(dir);
        let mut from = after;
        loop {
            let (mut entries, end) = self.files.reader.names(dir, from).await?;
            let next = entries.last().filter(|_| !end).map(|last| last.cookie);
            let is_dot = |entry: &DirEntry| entry.name == "." || entry.name == "..";
            match place {
                None => {}
                Some(Place::Datasets) => {
                    let frozen = self.files.reader.inodes(&entries).await?;
                    entries.retain(|entry| is_dot(entry) || frozen.contains_key(&entry.ino));
                }
                Some(place) => entries.retain(|entry| {
                    is_dot(entry) || place.child(&entry.name).is_some_and(|child| child.kind() == entry.kind)
                }),
            }
            match (entries.last(), next) {
                (None, Some(next)) => from = next,
                (last, _) => {
                    let next = next.and(last.map(|last| last.cookie));
                    return Ok(Page { after, entries, next });
                }
            }
        }
    }
}

fn frozen_ttl(attr: &Attr) -> Duration {
    if is_settled(attr) { FROZEN_TTL } else { SHORT_TTL }
}

fn kernel_attr(attr: &Attr) -> abi::Attr {
    let shown = convert::kernel_attr(attr);
    // A directory may have been cached while an import was still adding subdirectories. One link means "not counted",
    // so that `find` does not stop looking for them early.
    if attr.kind == FileKind::Directory { abi::Attr { nlink: 1, ..shown } } else { shown }
}

fn entry(attr: &Attr, entry_timeout: Duration, attr_timeout: Duration) -> Entry {
    Entry {
        node: convert::node(attr.ino),
        generation: attr.generation,
        entry_timeout,
        attr_timeout,
        attr: kernel_attr(attr),
    }
}

fn refuse(at: &Context) -> impl FnOnce(ClientError) -> Errno {
    move |error| convert::errno(at.opcode().name(), inode(at.node()), &error)
}

impl forebay_fuse::Filesystem for Front {
    fn progress(&self) -> u64 {
        self.fs.cluster().answers()
    }

    fn answered(&self, at: &Context, answer: &Result<Reply, Errno>) {
        if let Some(accounting) = self.traffic.accounting.get() {
            accounting.count_request(DataPath::DatasetMount, at, answer);
        }
    }

    fn forget(&self, node: NodeId, lookups: u64) {
        self.places().forget(inode(node), lookups);
        self.files.reader.release(inode(node));
    }

    async fn lookup(&self, at: &Context, node: NodeId, name: Bytes) -> Result<Entry, Errno> {
        self.count();
        match self.find(inode(node), &name).await {
            Err(ClientError::Posix(forebay_types::Errno::NoEntry)) => Ok(Entry::missing(SHORT_TTL)),
            found => found.map_err(refuse(at)),
        }
    }

    async fn getattr(&self, at: &Context, node: NodeId, _: Option<Handle>) -> Result<(abi::Attr, Duration), Errno> {
        self.count();
        self.attributes(inode(node)).await.map_err(refuse(at))
    }

    /// The owner's `chmod` of a frozen inode succeeds and can only make a file executable, as on the main mount.
    /// Because of this request the mount is not marked read-only.
    async fn setattr(&self, at: &Context, node: NodeId, set: SetAttr) -> Result<(abi::Attr, Duration), Errno> {
        let is_chmod = (set.uid, set.gid, set.size, set.atime, set.mtime) == (None, None, None, None, None);
        if !is_chmod || self.places().of(inode(node)).is_some() {
            return Err(Errno::EROFS);
        }
        let attr = self.files.inode(inode(node)).await.map_err(refuse(at))?.attr;
        if !(lacks_execute(&attr) && set.mode.is_some_and(|mode| mode & 0o100 != 0)) {
            return Ok((kernel_attr(&attr), frozen_ttl(&attr)));
        }
        // The kernel has checked that the caller is the owner.
        let mode = Some(attr.mode | ((attr.mode & 0o444) >> 2));
        let change = forebay_wire::meta::SetAttr { mode, ..Default::default() };
        Box::pin(self.fs.set(&Cred::ROOT, attr.ino, change)).await.map_err(refuse(at))?;
        let attr = self.files.fetch(attr.ino).await.map_err(refuse(at))?.attr;
        Ok((kernel_attr(&attr), frozen_ttl(&attr)))
    }

    async fn readlink(&self, at: &Context, node: NodeId) -> Result<Bytes, Errno> {
        self.count();
        Box::pin(self.fs.readlink(&Cred::ROOT, inode(node))).await.map_err(refuse(at))
    }

    async fn open(&self, _: &Context, _: NodeId, _flags: u32, _kill_privileges: bool) -> Result<Opened, Errno> {
        self.count();
        Err(Errno::ENOSYS)
    }

    async fn flush(&self, _: &Context, _: NodeId, _: Handle, _: LockOwner) -> Result<(), Errno> {
        self.count();
        Err(Errno::ENOSYS)
    }

    async fn read(&self, at: &Context, node: NodeId, read: ReadRequest) -> Result<Vec<Bytes>, Errno> {
        self.count();
        let file = self.files.inode(inode(node)).await.map_err(refuse(at))?;
        let pieces = self.files.read(file, read.offset, read.size).await.map_err(refuse(at))?;
        self.files.note_read(inode(node));
        let bytes = pieces.iter().map(|piece| piece.len() as u64).sum();
        self.traffic.dataset_mount_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(pieces)
    }

    async fn opendir(&self, _: &Context, _: NodeId, _flags: u32) -> Result<Opened, Errno> {
        self.count();
        Ok(Opened { handle: Handle(self.last_handle.fetch_add(1, Ordering::Relaxed) + 1), flags: 0, backing: 0 })
    }

    async fn readdir(
        &self,
        at: &Context,
        node: NodeId,
        handle: Handle,
        after: u64,
        size: u32,
        _plus: bool,
    ) -> Result<Reply, Errno> {
        self.count();
        // The kernel sends one READDIR at a time for a handle.
        let kept = self.pages().remove(&handle.0).filter(|page| page.continues(after));
        let page = match kept {
            Some(page) => page,
            None => Box::pin(self.fetch_page(inode(node), after)).await.map_err(refuse(at))?,
        };
        let mut listing = Listing::new(size);
        for entry in page.entries.iter().filter(|entry| entry.cookie > after) {
            if !listing.add(convert::node(entry.ino).0, entry.cookie, convert::kind(entry.kind), &entry.name) {
                break;
            }
        }
        self.pages().insert(handle.0, page);
        Ok(listing.done())
    }

    async fn releasedir(&self, _: &Context, _: NodeId, handle: Handle, _flags: u32) -> Result<(), Errno> {
        self.count();
        self.pages().remove(&handle.0);
        Ok(())
    }

    async fn statfs(&self, at: &Context, _: NodeId) -> Result<StatFs, Errno> {
        let space = Box::pin(self.fs.statfs_of(InodeId::ROOT)).await.map_err(refuse(at))?;
        let (blocks, free) = (space.total_bytes / u64::from(STATFS_UNIT), space.free_bytes / u64::from(STATFS_UNIT));
        let (block_bytes, name_max) = (STATFS_UNIT, limits::NAME_MAX as u32);
        Ok(StatFs { blocks, blocks_free: free, blocks_available: free, block_bytes, name_max, ..StatFs::default() })
    }

    async fn ioctl(&self, at: &Context, _: NodeId, ioctl: IoctlRequest) -> Result<(i32, Bytes), Errno> {
        self.channels.dataset_ioctl(at, ioctl).await
    }

    // After ENOSYS the kernel stops asking for extended attributes.
    async fn getxattr(&self, _: &Context, _: NodeId, _name: Bytes, _size: u32) -> Result<SizedValue, Errno> {
        Err(Errno::ENOSYS)
    }

    async fn listxattr(&self, _: &Context, _: NodeId, size: u32) -> Result<SizedValue, Errno> {
        SizedValue::fit(Bytes::new(), size)
    }

    async fn write(&self, _: &Context, _: NodeId, _: WriteRequest) -> Result<u32, Errno> {
        Err(Errno::EROFS)
    }

    async fn symlink(&self, _: &Context, _: NodeId, _name: Bytes, _target: Bytes) -> Result<Entry, Errno> {
        Err(Errno::EROFS)
    }

    async fn mknod(&self, _: &Context, _: NodeId, _: Bytes, _mode: u32, _rdev: u32, _: u32) -> Result<Entry, Errno> {
        Err(Errno::EROFS)
    }

    async fn mkdir(&self, _: &Context, _: NodeId, _name: Bytes, _mode: u32, _umask: u32) -> Result<Entry, Errno> {
        Err(Errno::EROFS)
    }

    async fn unlink(&self, _: &Context, _: NodeId, _name: Bytes) -> Result<(), Errno> {
        Err(Errno::EROFS)
    }

    async fn rmdir(&self, _: &Context, _: NodeId, _name: Bytes) -> Result<(), Errno> {
        Err(Errno::EROFS)
    }

    async fn rename(&self, _: &Context, _: NodeId, _: Bytes, _: NodeId, _: Bytes, _flags: u32) -> Result<(), Errno> {
        Err(Errno::EROFS)
    }

    async fn link(&self, _: &Context, _: NodeId, _target: NodeId, _name: Bytes) -> Result<Entry, Errno> {
        Err(Errno::EROFS)
    }
}
