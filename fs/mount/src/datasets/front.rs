//! Answers the kernel's requests on the dataset mount.
//!
//! The kernel checks permissions (`default_permissions`). Frozen inodes are shown as writable by their owner, so that
//! copies of them are. What refuses a write is the OPEN request, or the kernel if the mount is read-only. It also keeps
//! that mount's locks, because it reports no close there that would end them.
//!
//! On the outer mount, the kernel refreshes a file's attributes at the first `stat` after it has read data from the
//! daemon, and the index answers that. Any other GETATTR of a file without an execute bit goes to the shard: the kernel
//! sends one before it refuses to execute the file, and another node may have run `chmod +x`.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem};
use forebay_fuse::abi::codes::opened;
use forebay_fuse::abi::{
    self, Entry, Handle, IoctlRequest, Listing, LockOwner, LockRequest, NodeId, Opened, ReadRequest, Reply, SetAttr,
    SizedValue, StatFs, WriteRequest,
};
use forebay_fuse::{Context, Errno};
use forebay_types::{Attr, ByteRange, Cred, FileKind, InodeId, limits};
use forebay_wire::meta::DirEntry;
use nix::libc;

use crate::Traffic;
use crate::accounting::DataPath;
use crate::datasets::files::{Files, lacks_execute};
use crate::datasets::index::{FROZEN_TTL, is_settled};
use crate::datasets::paths::{Place, Places, READ_ONLY};
use crate::export_rule::{Gate, Nodes};
use crate::fuse::convert::{self, inode};
use crate::fuse::{Channels, FrozenLocks, FuseSession, answer};
use crate::restart::state::SavedPlaces;

/// How long the kernel caches what can change: ordinary inodes, the names of datasets, and missing names.
const SHORT_TTL: Duration = Duration::from_secs(1);
/// Unit of `statfs`, in bytes.
const STATFS_UNIT: u32 = 4096;
/// The start of an input's symlink in a job's view; the dataset's name follows.
pub(super) const INPUT_TARGET: &[u8] = b"../../../.forebay/datasets/";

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
    gate: Gate,
    files: Arc<Files>,
    traffic: Arc<Traffic>,
    channels: Arc<Channels>,
    locks: FrozenLocks,
    /// Whether this is the read-only mount, which needs no OPEN.
    pub is_read_only: bool,
    places: Mutex<Places>,
    pages: Mutex<HashMap<u64, Page>>,
    /// Requests that read, look up, open or close.
    pub requests: AtomicU64,
}

impl Front {
    pub fn new(
        (fs, source): (Filesystem, &crate::MountSource),
        files: Arc<Files>,
        main: &FuseSession,
        is_read_only: bool,
    ) -> Self {
        Self {
            gate: Gate::new(fs.clone(), source),
            fs,
            files,
            traffic: main.traffic.clone(),
            channels: main.channels.clone(),
            locks: main.frozen_locks(),
            is_read_only,
            places: Mutex::new(Places::new(is_read_only)),
            pages: Mutex::default(),
            requests: AtomicU64::new(0),
        }
    }

    pub fn save(&self) -> SavedPlaces {
        self.places().save()
    }

    pub fn restore(&self, saved: SavedPlaces) {
        self.places().restore(saved);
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

    async fn find(&self, parent: NodeId, name: &Bytes) -> Result<Entry, ClientError> {
        let (dir, place) = self.places().of(parent);
        let placed = |attr: &Attr, child, entry_timeout| {
            let node = self.places().looked_up(parent, name, attr.ino, child);
            let attr_timeout = if child == Place::Frozen { frozen_ttl(attr) } else { SHORT_TTL };
            let shown = if child == Place::Frozen { frozen_attr(attr) } else { kernel_attr(attr) };
            Entry { node, generation: attr.generation, entry_timeout, attr_timeout, attr: shown }
        };
        let below_input = |attr: &Attr, ttl| match attr.kind {
            FileKind::Directory => placed(attr, Place::Frozen, ttl),
            _ => frozen_entry(attr, ttl),
        };
        match place {
            None | Some(Place::Frozen) => {
                let attr = self.files.lookup(dir, name).await?.attr;
                let ttl = frozen_ttl(&attr);
                Ok(if place.is_some() { below_input(&attr, ttl) } else { frozen_entry(&attr, ttl) })
            }
            Some(Place::Datasets) => {
                let found = self.dataset(dir, name).await?;
                Ok(found.map_or(Entry::missing(SHORT_TTL), |attr| placed(&attr, Place::Frozen, SHORT_TTL)))
            }
            // The kernel detaches the read-only mount if this lookup ever fails, so it needs no request.
            Some(Place::Root) if parent == NodeId::ROOT && !self.is_read_only && name == READ_ONLY => {
                let node = self.places().looked_up(parent, name, InodeId::ROOT, Place::Root);
                let attr = abi::Attr { ino: node.0, mode: libc::S_IFDIR | 0o755, nlink: 1, ..abi::Attr::default() };
                Ok(Entry { node, generation: 0, entry_timeout: FROZEN_TTL, attr_timeout: FROZEN_TTL, attr })
            }
            Some(place) => {
                let Some(child) = place.child(name) else { return Ok(Entry::missing(SHORT_TTL)) };
                let attr = Box::pin(self.fs.lookup(&Cred::ROOT, dir, name)).await?;
                if attr.kind != child.kind() {
                    return Ok(Entry::missing(SHORT_TTL));
                }
                let input = if child == Place::Input { Box::pin(self.input(attr.ino)).await? } else { None };
                Ok(input.map_or_else(|| placed(&attr, child, SHORT_TTL), |input| below_input(&input, SHORT_TTL)))
            }
        }
    }

    /// The directory of a dataset; `None` if it is not frozen.
    async fn dataset(&self, datasets: InodeId, name: &[u8]) -> Result<Option<Attr>, ClientError> {
        let ino = Box::pin(self.fs.lookup(&Cred::ROOT, datasets, name)).await?.ino;
        match self.files.inode(ino).await {
            Err(ClientError::Posix(forebay_types::Errno::Stale)) => Ok(None),
            found => found.map(|dataset| Some(dataset.attr)),
        }
    }

    /// The frozen directory or file that an input's symlink names. Only root's links count, because the kernel does not
    /// check the permissions of the directories that this skips.
    async fn input(&self, link: InodeId) -> Result<Option<Attr>, ClientError> {
        let target = self.fs.readlink(&Cred::ROOT, link).await?;
        let Some(below) = target.strip_prefix(INPUT_TARGET) else { return Ok(None) };
        if self.fs.getattr(link).await?.uid != 0 {
            return Ok(None);
        }
        let mut names = below.splitn(2, |byte| *byte == b'/');
        let datasets = self.fs.resolve(&Cred::ROOT, "/.forebay/datasets").await?.ino;
        match (self.dataset(datasets, names.next().unwrap_or_default()).await?, names.next()) {
            (Some(dir), Some(file)) => Ok(Some(self.files.lookup(dir.ino, &Bytes::copy_from_slice(file)).await?.attr)),
            (dir, _) => Ok(dir),
        }
    }

    /// Returns a node's inode if that is frozen.
    fn frozen(&self, node: NodeId) -> Option<InodeId> {
        let (ino, place) = self.places().of(node);
        matches!(place, None | Some(Place::Frozen)).then_some(ino)
    }

    fn inode(&self, node: NodeId) -> InodeId {
        self.places().of(node).0
    }

    async fn attributes(&self, node: NodeId) -> Result<(abi::Attr, Duration), ClientError> {
        let Some(ino) = self.frozen(node) else {
            return Ok((kernel_attr(&Box::pin(self.fs.getattr(self.inode(node))).await?), SHORT_TTL));
        };
        let attr = self.files.attributes(ino).await?.attr;
        Ok((frozen_attr(&attr), frozen_ttl(&attr)))
    }

    /// Fetches the page after a cookie, skipping pages that have no visible entry.
    async fn fetch_page(&self, node: NodeId, after: u64) -> Result<Page, ClientError> {
        let (dir, place) = self.places().of(node);
        let mut from = after;
        loop {
            let (mut entries, end) = self.files.reader.names(dir, from).await?;
            let next = entries.last().filter(|_| !end).map(|last| last.cookie);
            let is_dot = |entry: &DirEntry| entry.name == "." || entry.name == "..";
            match place {
                None | Some(Place::Frozen) => {}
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

impl Nodes for Front {
    fn inode_of(&self, node: NodeId) -> Option<(InodeId, Option<forebay_client::SnapshotReader>)> {
        Some((self.inode(node), None))
    }

    async fn is_cached_directory(&self, parent: NodeId, _: &[u8]) -> bool {
        self.frozen(parent).is_none()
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

fn frozen_attr(attr: &Attr) -> abi::Attr {
    let shown = kernel_attr(attr);
    abi::Attr { mode: shown.mode | libc::S_IWUSR, ..shown }
}

fn frozen_entry(attr: &Attr, entry_timeout: Duration) -> Entry {
    let (node, generation) = (convert::node(attr.ino), attr.generation);
    Entry { node, generation, entry_timeout, attr_timeout: frozen_ttl(attr), attr: frozen_attr(attr) }
}

fn refuse(at: &Context) -> impl FnOnce(ClientError) -> Errno {
    move |error| convert::errno(at.opcode().name(), inode(at.node()), &error)
}

impl forebay_fuse::Filesystem for Front {
    fn progress(&self) -> u64 {
        self.fs.cluster().answers()
    }

    fn plug(&self) -> Option<&forebay_direct::Plug> {
        Some(self.fs.plug())
    }

    async fn admit(&self, at: &Context, operation: &abi::Operation) -> Result<(), Errno> {
        self.gate.admit(self, at, operation).await?;
        crate::io_limit::LIMITS.admit(at).await;
        Ok(())
    }

    async fn failed(&self, at: &Context, errno: Errno) {
        self.traffic.jobs.note_failed_request(at, errno).await;
    }

    fn answered(&self, at: &Context, answer: &Result<Reply, Errno>) {
        self.traffic.count_request(DataPath::DatasetMount, at, answer);
    }

    fn forget(&self, node: NodeId, lookups: u64) {
        self.places().forget(node, lookups);
        self.files.reader.release(inode(node));
    }

    async fn lookup(&self, at: &Context, node: NodeId, name: Bytes) -> Result<Entry, Errno> {
        self.count();
        match self.find(node, &name).await {
            Err(ClientError::Posix(forebay_types::Errno::NoEntry)) => Ok(Entry::missing(SHORT_TTL)),
            found => found.map_err(refuse(at)),
        }
    }

    async fn getattr(&self, at: &Context, node: NodeId, _: Option<Handle>) -> Result<(abi::Attr, Duration), Errno> {
        self.count();
        self.attributes(node).await.map_err(refuse(at))
    }

    /// The owner's `chmod` of a frozen inode succeeds and can only make a file executable, as on the main mount.
    /// Because of this request the outer mount is not marked read-only.
    async fn setattr(&self, at: &Context, node: NodeId, set: SetAttr) -> Result<(abi::Attr, Duration), Errno> {
        let is_chmod = (set.uid, set.gid, set.size, set.atime, set.mtime) == (None, None, None, None, None);
        let ino = self.frozen(node).filter(|_| is_chmod).ok_or(Errno::EROFS)?;
        let attr = self.files.inode(ino).await.map_err(refuse(at))?.attr;
        if !(lacks_execute(&attr) && set.mode.is_some_and(|mode| mode & 0o100 != 0)) {
            return Ok((frozen_attr(&attr), frozen_ttl(&attr)));
        }
        // The kernel has checked that the caller is the owner.
        let mode = Some(attr.mode | ((attr.mode & 0o444) >> 2));
        let change = forebay_wire::meta::SetAttr { mode, ..Default::default() };
        Box::pin(self.fs.set(&Cred::ROOT, attr.ino, change)).await.map_err(refuse(at))?;
        let attr = self.files.fetch(attr.ino).await.map_err(refuse(at))?.attr;
        Ok((frozen_attr(&attr), frozen_ttl(&attr)))
    }

    async fn readlink(&self, at: &Context, node: NodeId) -> Result<Bytes, Errno> {
        self.count();
        Box::pin(self.fs.readlink(&Cred::ROOT, self.inode(node))).await.map_err(refuse(at))
    }

    async fn open(&self, at: &Context, _: NodeId, flags: u32, _kill_privileges: bool) -> Result<Opened, Errno> {
        self.count();
        if self.is_read_only {
            return Err(Errno::ENOSYS);
        }
        if flags.cast_signed() & libc::O_ACCMODE != libc::O_RDONLY {
            return Err(Errno::EROFS);
        }
        Ok(Opened { handle: FrozenLocks::file_handle(at), flags: opened::KEEP_CACHE | opened::NOFLUSH, backing: 0 })
    }

    async fn release(
        &self,
        at: &Context,
        node: NodeId,
        handle: Handle,
        _flags: u32,
        flock: Option<LockOwner>,
    ) -> Result<(), Errno> {
        self.count();
        self.locks.release(inode(node), handle, flock).await.map_err(refuse(at))
    }

    async fn setlk(&self, at: &Context, node: NodeId, lock: LockRequest, wait: bool) -> Result<(), Errno> {
        Box::pin(self.locks.set(at, inode(node), &lock, wait)).await.map_err(refuse(at))
    }

    async fn flush(&self, _: &Context, _: NodeId, _: Handle, _: LockOwner) -> Result<(), Errno> {
        self.count();
        Err(Errno::ENOSYS)
    }

    async fn read(&self, at: &Context, node: NodeId, read: ReadRequest) -> Result<Vec<Bytes>, Errno> {
        self.count();
        self.locks.note_read(at, inode(node));
        let file = self.files.inode(inode(node)).await.map_err(refuse(at))?;
        let pieces = self.files.read(file, ByteRange::new(read.offset, read.size.into())).await.map_err(refuse(at))?;
        self.files.note_read(inode(node));
        Ok(pieces)
    }

    async fn opendir(&self, at: &Context, _: NodeId, _flags: u32) -> Result<Opened, Errno> {
        self.count();
        Ok(Opened { handle: self.locks.directory_handle(at), flags: 0, backing: 0 })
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
            None => Box::pin(self.fetch_page(node, after)).await.map_err(refuse(at))?,
        };
        let (mut listing, are_inputs) = (Listing::new(size), self.places().of(node).1 == Some(Place::Inputs));
        for entry in page.entries.iter().filter(|entry| entry.cookie > after) {
            // Only a lookup tells what an input is shown as.
            let kind = if are_inputs && entry.kind == FileKind::Symlink { 0 } else { convert::kind(entry.kind) };
            if !listing.add(convert::node(entry.ino).0, entry.cookie, kind, &entry.name) {
                break;
            }
        }
        self.pages().insert(handle.0, page);
        Ok(listing.done())
    }

    async fn releasedir(&self, _: &Context, _: NodeId, handle: Handle, _flags: u32) -> Result<(), Errno> {
        self.count();
        self.pages().remove(&handle.0);
        self.locks.release_directory(handle);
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

    answer! {
        Err(Errno::EROFS);
        write(WriteRequest) -> u32;
        symlink(Bytes, Bytes) -> Entry;
        mknod(Bytes, u32, u32, u32) -> Entry;
        mkdir(Bytes, u32, u32) -> Entry;
        unlink(Bytes) -> ();
        rmdir(Bytes) -> ();
        rename(Bytes, NodeId, Bytes, u32) -> ();
        link(NodeId, Bytes) -> Entry;
    }
}
