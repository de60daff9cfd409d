//! The FUSE filesystem implementation. Each method converts a request's arguments, runs the operation, and converts the
//! result into a reply.

use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem};
use forebay_fuse::abi::codes::{init, opened};
use forebay_fuse::abi::{
    Attr, Caller, CopyRequest, Entry, Handle, HeldLock, IoctlRequest, Listing, LockOwner, LockRequest, NodeId, Opened,
    ReadRequest, Reply, SetAttr, SizedValue, StatFs, WriteRequest,
};
use forebay_fuse::session::{Notifier, Probe};
use forebay_fuse::{Context, Errno};
use forebay_types::{InodeId, limits};
use forebay_wire::meta::{DirEntry, NewNode, RenameHow};
use nix::libc::{FALLOC_FL_KEEP_SIZE, O_DSYNC};
use tokio::runtime::Handle as Runtime;

use super::channel::open_files::{Caching, NewHandle};
use super::direct_io::Support;
use super::locks::{Listener, VISIT};
use super::write_errors::Call;
use crate::accounting::DataPath;
use crate::fuse::convert::{self, OpenMode, inode, kernel_attr};
use crate::fuse::kernel::NOT_SHORTER;
use crate::fuse::{Channels, Ops, counts_as_access, flush, handle_of, may_read, writes};
use crate::listing_order::ListingOrder;
use crate::losses::LossReports;
use crate::{MountOptions, Passthrough, Traffic, umount};

/// Unit of `statfs`, in bytes.
const STATFS_UNIT: u32 = 4096;
/// Free inodes that `statfs` reports when space is the only limit.
const FREE_INODES: u64 = 1 << 32;

/// Presents a Forebay filesystem to the kernel.
pub struct Front {
    pub(super) ops: Arc<Ops>,
    /// Bytes read and written, by path.
    pub traffic: Arc<Traffic>,
    /// The shared-memory channels of applications.
    pub channels: Arc<Channels>,
    passthrough: Option<Arc<Passthrough>>,
    no_link_atime: bool,
    no_dir_atime: bool,
    has_streams: bool,
    pub(crate) is_exported: bool,
    unmount: flush::Unmount,
}

impl Front {
    /// Wraps `fs`. The options determine which reads update access times.
    #[must_use]
    pub fn new(
        fs: Filesystem,
        options: &MountOptions,
        passthrough: Option<Arc<Passthrough>>,
        runtime: Runtime,
    ) -> Self {
        let (ops, traffic) = (Arc::new(Ops::new(fs, options, runtime.clone())), Arc::<Traffic>::default());
        let (weak, reports) =
            (Arc::downgrade(&ops), LossReports::start(ops.fs.clone(), traffic.jobs.clone(), &runtime));
        ops.fs.set_lock_listener(Box::new(Listener(weak.clone())));
        ops.fs.on_loss(move |loss| {
            if let Some(ops) = weak.upgrade() {
                ops.write_errors.record(&loss, |ino| ops.open_files.writers(ino));
            }
            reports.add(loss);
        });
        Self {
            channels: Channels::new(ops.clone(), traffic.clone(), options, runtime),
            ops,
            traffic,
            passthrough,
            no_link_atime: options.skips_atime(),
            no_dir_atime: options.skips_atime() || options.no_dir_atime,
            // File servers keep descriptors open long after their clients, and `sync` would apply to each request.
            has_streams: !options.export && !options.sync,
            is_exported: options.export,
            unmount: flush::Unmount::new(options.timeout),
        }
    }

    /// Returns a callback that takes the notifier, the size probe and the negotiated INIT flags. Until it is called,
    /// all cache timeouts are zero.
    pub fn kernel_attacher(&self) -> impl FnOnce(Notifier, Arc<Probe>, u64) + use<> {
        let (kernel, has_streams) = (self.ops.kernel.clone(), self.has_streams);
        move |notifier, probe, negotiated| {
            kernel.attach_notifier(notifier, probe);
            if negotiated & init::DIRECT_IO_ALLOW_MMAP != 0 {
                kernel.open_files.direct_support.get_or_init(|| Support { may_be_mapped: true, has_streams });
            }
        }
    }

    /// Whether a name is a directory that the kernel has looked up.
    pub(crate) async fn is_cached_directory(&self, parent: NodeId, name: &[u8]) -> bool {
        let found = self.ops.fs.lookup(&forebay_types::Cred::ROOT, inode(parent), name).await;
        found.is_ok_and(|attr| self.ops.kernel.has_directory(attr.ino))
    }

    /// Builds an entry reply, and records which xattrs the inode lacks.
    fn entry(&self, at: &Context, dir: NodeId, name: &Bytes, attr: &forebay_types::Attr) -> Entry {
        self.ops.negative_xattr_cache.record_sent(attr);
        let reply = self.ops.kernel.begin_reply(at);
        Entry {
            node: convert::node(attr.ino),
            generation: attr.generation,
            entry_timeout: self.ops.kernel.entry_timeout_of(reply, inode(dir), name, Some(attr)),
            attr_timeout: self.ops.kernel.attr_timeout_of(reply, attr),
            attr: kernel_attr(attr),
        }
    }

    /// Builds a READDIRPLUS entry. The listing may be slightly stale, so an entry that is not currently cached is sent
    /// without attributes.
    fn listed(&self, at: &Context, dir: NodeId, entry: &DirEntry) -> Entry {
        let target = Some((entry.ino, entry.kind));
        let from_cache = || {
            let attr = self.ops.fs.seen(entry.ino).filter(|_| entry.name != "." && entry.name != "..")?;
            let reply = self.ops.kernel.begin_reply(at);
            let entry_timeout = self.ops.kernel.listed_entry_timeout(reply, inode(dir), &entry.name, target);
            (!entry_timeout.is_zero()).then_some((attr, reply, entry_timeout))
        };
        let Some((attr, reply, entry_timeout)) = from_cache() else {
            let attr = Attr { ino: convert::node(entry.ino).0, mode: convert::kind(entry.kind), ..Attr::default() };
            return Entry { attr, ..Entry::missing(Duration::ZERO) };
        };
        self.ops.negative_xattr_cache.record_sent(&attr);
        Entry {
            node: convert::node(attr.ino),
            generation: attr.generation,
            entry_timeout,
            attr_timeout: self.ops.kernel.attr_timeout_of(reply, &attr),
            attr: kernel_attr(&attr),
        }
    }

    /// Returns `KEEP_CACHE` if the kernel may keep the file's pages on open, because stale ones have already been
    /// invalidated. Returns 0 if a read must update the access time, since page cache hits send no request.
    fn keeps(&self, ino: InodeId) -> u32 {
        let drops = self.ops.kernel.unknown_pages.may_have(ino) || self.ops.fs.would_count_access(ino);
        if drops { 0 } else { opened::KEEP_CACHE }
    }

    /// Builds the reply to an `open` with these flags. `is_new` means that it created an empty file.
    fn opened(&self, at: &Context, ino: InodeId, flags: i32, is_new: bool) -> Opened {
        let (mode, handle) = (OpenMode::of(flags), handle_of(at.unique(), flags));
        let is_counted = self.is_open_already(at, handle);
        let backing = self.passthrough.as_ref().and_then(|copies| copies.open(ino));
        if let Some(copies) = self.passthrough.as_ref().filter(|_| is_counted) {
            copies.release(ino);
        }
        let new = NewHandle { flags, is_new, thread: at.caller().pid, by_copy: backing.is_some() };
        let Caching { is_direct, drops_pages } = self.ops.open_files.open((ino, handle), new);
        if let Some(backing) = backing {
            // With passthrough, no read will reach the daemon.
            if counts_as_access(flags) {
                self.ops.fs.accessed(ino);
            }
            return Opened { handle, flags: opened::PASSTHROUGH, backing };
        }
        let direct = if is_direct { opened::DIRECT_IO } else { 0 };
        let lacks_copies = mode.read && mode.write && self.ops.mapped.opened(ino, handle);
        let drops_pages = drops_pages || lacks_copies || is_counted || is_new;
        Opened { handle, flags: if drops_pages { direct } else { self.keeps(ino) | direct }, backing: 0 }
    }

    /// Whether a killed daemon has opened the handle of a resent request.
    fn is_open_already(&self, at: &Context, handle: Handle) -> bool {
        at.is_resent() && self.ops.open_files.file_of(handle).is_some()
    }

    /// Like [`refuse`], for an inode that was looked up earlier. Applications replace files by renaming over them, so a
    /// missing inode may have a successor. `ESTALE` makes the kernel repeat the lookup.
    fn refuse_found(&self, at: &Context) -> impl FnOnce(ClientError) -> Errno {
        move |error| match refuse(at)(error) {
            // A process may still be inside a removed directory.
            Errno::ENOENT if !self.ops.kernel.has_directory(inode(at.node())) => {
                self.ops.estale_retry.begin(at.caller().pid);
                Errno::ESTALE
            }
            errno => errno,
        }
    }

    /// Passes on the result of a request that would have made a file at least `end` bytes long.
    async fn mark_if_cut<T>(
        &self,
        at: &Context,
        (ino, end): (InodeId, u64),
        result: Result<T, ClientError>,
    ) -> Result<T, Errno> {
        let result = result.map_err(refuse(at));
        if let Err(errno) = result {
            Box::pin(self.traffic.jobs.mark_cut(&self.ops.fs, at.caller().uid, (ino, end), errno)).await;
        }
        result
    }

    fn attributes(&self, at: &Context, attr: &forebay_types::Attr) -> (Attr, Duration) {
        self.ops.negative_xattr_cache.record_sent(attr);
        (kernel_attr(attr), self.ops.kernel.attr_timeout_of(self.ops.kernel.begin_reply(at), attr))
    }
}

/// The caller, unless it is root. For requests that do not say whether the caller may keep set-id bits.
fn unless_root(at: &Context) -> Option<Caller> {
    Some(at.caller()).filter(|caller| caller.uid != 0)
}

/// Converts a client error into the errno for the kernel.
fn refuse(at: &Context) -> impl FnOnce(ClientError) -> Errno {
    move |error| convert::errno(at.opcode().name(), inode(at.node()), &error)
}

/// [`refuse`] for the check of a [program](super::programs).
fn refuse_in_use(at: &Context) -> impl FnOnce(ClientError) -> Errno {
    move |error| super::programs::text_busy(&error).unwrap_or_else(|| refuse(at)(error))
}

impl forebay_fuse::Filesystem for Front {
    fn progress(&self) -> u64 {
        self.ops.fs.cluster().answers()
    }

    fn plug(&self) -> Option<&forebay_direct::Plug> {
        Some(self.ops.fs.plug())
    }

    async fn failed(&self, at: &Context, errno: Errno) {
        self.traffic.jobs.note_failed_request(at, errno).await;
    }

    fn answered(&self, at: &Context, answer: &Result<Reply, Errno>) {
        self.traffic.count_request(DataPath::Fuse, at, answer);
    }

    fn forget(&self, node: NodeId, lookups: u64) {
        self.ops.kernel.forgotten(inode(node), lookups);
    }

    async fn lookup(&self, at: &Context, node: NodeId, name: Bytes) -> Result<Entry, Errno> {
        match self.ops.lookup(at.caller(), inode(node), &name).await {
            Ok(attr) => {
                self.ops.kernel.pages.settle(&attr).await;
                if name != "." {
                    self.ops.kernel.place(inode(node), &name, &attr).await;
                }
                Ok(self.entry(at, node, &name, &attr))
            }
            Err(error) => {
                // Negative entries can be cached too.
                let missing = matches!(error, ClientError::Posix(forebay_types::Errno::NoEntry));
                let life = if missing {
                    self.ops.kernel.entry_timeout_of(self.ops.kernel.begin_reply(at), inode(node), &name, None)
                } else {
                    Duration::ZERO
                };
                if life.is_zero() { Err(refuse(at)(error)) } else { Ok(Entry::missing(life)) }
            }
        }
    }

    async fn getattr(&self, at: &Context, node: NodeId, handle: Option<Handle>) -> Result<(Attr, Duration), Errno> {
        if let Some(found) = self.ops.kernel.probed_size(at) {
            let attr = Box::pin(self.ops.fs.getattr(inode(node))).await.map_err(refuse(at))?;
            // A larger size would have to wait for pending page invalidations, which may be waiting for this request.
            return if attr.size < found { Ok((kernel_attr(&attr), Duration::ZERO)) } else { Err(NOT_SHORTER) };
        }
        // A request with a handle is the kernel's own, before a read or a seek to the end.
        let found = pin!(self.ops.kernel.attributes(inode(node), at.caller().pid, handle.is_some()));
        let found = if node == NodeId::ROOT { self.unmount.look(at.caller(), found).await } else { found.await };
        Ok(self.attributes(at, &found.map_err(self.refuse_found(at))?))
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

    async fn setattr(&self, at: &Context, node: NodeId, set: SetAttr) -> Result<(Attr, Duration), Errno> {
        let change = pin!(self.ops.set(at.caller(), inode(node), convert::set_attr(&set), set.handle.is_some()));
        let changed = match set.size {
            Some(size) => {
                self.ops.check_change(inode(node)).await.map_err(refuse_in_use(at))?;
                let change = self.ops.change_once(at, inode(node), change);
                self.ops.resize((inode(node), set.handle), size, at, change).await
            }
            None => self.ops.on_behalf_of(at.caller().pid, change).await,
        };
        let attr = changed.map_err(self.refuse_found(at))?;
        let unprivileged = (set.size.is_some() && set.kill_privileges).then(|| at.caller());
        let attr = self.ops.after_truncation(attr, unprivileged).await.map_err(refuse(at))?;
        Ok(self.attributes(at, &attr))
    }

    async fn readlink(&self, at: &Context, node: NodeId) -> Result<Bytes, Errno> {
        let target =
            self.ops.fs.readlink(&self.ops.cred(at.caller()), inode(node)).await.map_err(self.refuse_found(at))?;
        if !self.no_link_atime {
            self.ops.fs.record_access(inode(node));
        }
        Ok(target)
    }

    async fn symlink(&self, at: &Context, node: NodeId, name: Bytes, target: Bytes) -> Result<Entry, Errno> {
        let make = pin!(self.ops.make(at.caller(), inode(node), &name, NewNode::Symlink(target), 0o777.into()));
        self.ops.create_once(at, make).await.map(|attr| self.entry(at, node, &name, &attr)).map_err(refuse(at))
    }

    async fn mknod(
        &self,
        at: &Context,
        node: NodeId,
        name: Bytes,
        mode: u32,
        rdev: u32,
        umask: u32,
    ) -> Result<Entry, Errno> {
        let kind = convert::new_node(mode, rdev).ok_or(Errno::EINVAL)?;
        let mode = convert::new_mode(mode, umask);
        let make = pin!(self.ops.make(at.caller(), inode(node), &name, kind, mode));
        self.ops.create_once(at, make).await.map(|attr| self.entry(at, node, &name, &attr)).map_err(refuse(at))
    }

    async fn mkdir(&self, at: &Context, node: NodeId, name: Bytes, mode: u32, umask: u32) -> Result<Entry, Errno> {
        let (cred, mode) = (self.ops.cred(at.caller()), convert::new_mode(mode, umask));
        let make = pin!(self.ops.fs.mkdir(&cred, inode(node), &name, mode));
        let attr = self.ops.create_once(at, make).await.map_err(refuse(at))?;
        self.ops.kernel.place(inode(node), &name, &attr).await;
        Ok(self.entry(at, node, &name, &attr))
    }

    async fn unlink(&self, at: &Context, node: NodeId, name: Bytes) -> Result<(), Errno> {
        let (cred, dir) = (self.ops.cred(at.caller()), inode(node));
        let remove = pin!(self.ops.fs.unlink(&cred, dir, &name));
        self.ops.kernel.changing(&[(dir, &name)], self.ops.once(at, remove)).await.map_err(refuse(at))
    }

    async fn rmdir(&self, at: &Context, node: NodeId, name: Bytes) -> Result<(), Errno> {
        let (cred, dir) = (self.ops.cred(at.caller()), inode(node));
        let remove = pin!(self.ops.fs.rmdir(&cred, dir, &name));
        self.ops.kernel.changing(&[(dir, &name)], self.ops.once(at, remove)).await.map_err(refuse(at))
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
        let (from, to) = ((inode(node), &name[..]), (inode(new_parent), &new_name[..]));
        let rename = pin!(self.ops.rename(at.caller(), from, to, flags));
        self.ops.kernel.changing(&[from, to], self.ops.once(at, rename)).await.map_err(refuse(at))?;
        let exchanged = convert::rename_how(flags) == Some(RenameHow::Exchange);
        self.ops.kernel.moved(at, (from.0, &name), (to.0, &new_name), exchanged);
        self.traffic.checkpoints.renamed((at.caller().pid, at.caller().uid));
        Ok(())
    }

    async fn link(&self, at: &Context, node: NodeId, target: NodeId, name: Bytes) -> Result<Entry, Errno> {
        let cred = self.ops.cred(at.caller());
        let link = pin!(self.ops.fs.link(&cred, inode(target), inode(node), &name));
        let link = self.ops.change_once(at, inode(target), link);
        let linked = self.ops.kernel.changing(&[(inode(node), &name)], link).await;
        linked.map(|attr| self.entry(at, node, &name, &attr)).map_err(refuse(at))
    }

    async fn open(&self, at: &Context, node: NodeId, flags: u32, _kill_privileges: bool) -> Result<Opened, Errno> {
        let flags = flags.cast_signed();
        if self.ops.locks.is_visit(at) {
            return Ok(Opened { handle: VISIT, flags: opened::KEEP_CACHE, backing: 0 });
        }
        let (handle, mut _opening) = (handle_of(at.unique(), flags), None);
        if !self.is_open_already(at, handle) {
            if OpenMode::of(flags).write {
                self.ops.check_writer(at.caller().pid).await.map_err(refuse(at))?;
            }
            self.ops.open(at.caller(), inode(node), OpenMode::of(flags)).await.map_err(self.refuse_found(at))?;
            _opening = self.ops.check_open(inode(node), handle).await.map_err(refuse_in_use(at))?;
        }
        Ok(self.opened(at, inode(node), flags, false))
    }

    async fn create(
        &self,
        at: &Context,
        node: NodeId,
        name: Bytes,
        flags: u32,
        mode: u32,
        umask: u32,
    ) -> Result<(Entry, Opened), Errno> {
        let (flags, mode) = (flags.cast_signed(), convert::new_mode(mode, umask));
        let create = pin!(self.ops.create(at.caller(), inode(node), &name, mode, flags));
        let attr =
            self.ops.create_open_once(at, handle_of(at.unique(), flags), create).await.map_err(refuse_in_use(at))?;
        Ok((self.entry(at, node, &name, &attr), self.opened(at, attr.ino, flags, attr.size == 0)))
    }

    async fn tmpfile(
        &self,
        at: &Context,
        node: NodeId,
        flags: u32,
        mode: u32,
        umask: u32,
    ) -> Result<(Entry, Opened), Errno> {
        let (flags, mode) = (flags.cast_signed(), convert::new_mode(mode, umask));
        let create = pin!(self.ops.tmpfile(at.caller(), inode(node), mode, flags));
        let attr = self.ops.create_open_once(at, handle_of(at.unique(), flags), create).await.map_err(refuse(at))?;
        // There is no dentry to cache.
        let (kept, life) = self.attributes(at, &attr);
        let node = convert::node(attr.ino);
        let entry =
            Entry { node, generation: attr.generation, entry_timeout: Duration::ZERO, attr_timeout: life, attr: kept };
        Ok((entry, self.opened(at, attr.ino, flags, true)))
    }

    async fn read(&self, at: &Context, node: NodeId, read: ReadRequest) -> Result<Vec<Bytes>, Errno> {
        let ino = inode(node);
        self.ops.check_lock(ino, read.handle).map_err(refuse(at))?;
        let pieces = self.ops.read(at, ino, read).await.map_err(refuse(at))?;
        if let Some(copies) = &self.passthrough {
            copies.read(ino, pieces.iter().map(|piece| piece.len() as u64).sum());
        }
        Ok(pieces)
    }

    async fn write(&self, at: &Context, node: NodeId, write: WriteRequest) -> Result<u32, Errno> {
        let size = write.data.len() as u32;
        let ino = inode(node);
        if !write.from_cache {
            self.ops.write_errors.check(write.handle, at.caller().pid, Call::Write).map_err(refuse(at))?;
            self.traffic.checkpoints.written(write.handle, (at.caller().pid, at.caller().uid));
        }
        // The kernel does not sync direct writes itself.
        let syncs = write.flags.cast_signed() & O_DSYNC != 0 && self.ops.is_direct(ino, &write);
        let open = (ino, write.handle);
        if write.from_cache {
            self.ops.write(at, ino, write).await.map_err(refuse(at))?;
        } else {
            let unprivileged = write.kill_privileges.then(|| at.caller());
            let end = write.offset + write.data.len() as u64;
            let change = pin!(self.ops.write(at, ino, write));
            let written = self.ops.change_content(open, unprivileged, change).await;
            self.mark_if_cut(at, (ino, end), written).await?;
        }
        self.ops.kernel.written(ino);
        if syncs {
            Box::pin(self.fsync(at, node, open.1, true)).await?;
        }
        Ok(size)
    }

    async fn flush(&self, at: &Context, node: NodeId, handle: Handle, owner: LockOwner) -> Result<(), Errno> {
        if handle == VISIT {
            return Ok(());
        }
        self.ops.kernel.sizes.closed(inode(node), at.caller().pid);
        if writes(handle) {
            let caller = (at.caller().pid, at.caller().uid);
            let is_opener = || self.ops.open_files.openers(inode(node)).contains(&(handle, Some(caller.0)));
            self.traffic.checkpoints.closed(&self.ops.fs, (inode(node), handle), caller, is_opener);
        }
        let unlock = pin!(self.ops.unlock_process((inode(node), handle), owner, at.caller().pid));
        // RELEASE arrives after `close` returns, so anything that other nodes must see by then is sent now.
        let flush = pin!(async { if writes(handle) { self.ops.fs.close(inode(node)).await } else { Ok(()) } });
        let (unlocked, flushed) = tokio::join!(unlock, flush);
        if may_read(handle) {
            self.ops.fs.report_access(inode(node));
        }
        if let Err(error) = &flushed {
            Box::pin(self.traffic.jobs.note_failed_call((at.caller().pid, at.caller().uid), error.to_string())).await;
        } else if writes(handle) {
            self.traffic.jobs.until_errors_are_reported(at.caller().uid).await;
        }
        self.ops.write_errors.check(handle, at.caller().pid, Call::Close).and(flushed).and(unlocked).map_err(refuse(at))
    }

    async fn release(
        &self,
        at: &Context,
        node: NodeId,
        handle: Handle,
        flags: u32,
        flock: Option<LockOwner>,
    ) -> Result<(), Errno> {
        let ino = inode(node);
        // A killed daemon may have released it.
        let Some(open) = self.ops.open_files.release((ino, handle)) else { return Ok(()) };
        let releasing = self.ops.begin_release(ino, handle);
        self.ops.kernel.unknown_pages.released(ino);
        if open.can_map {
            self.ops.mapped.released(ino, handle);
        }
        if let Some(copies) = &self.passthrough {
            copies.release(ino);
        }
        if open.had_channel && writes(handle) {
            // A killed program can leave a write in its channel.
            self.ops.writes.until_done(ino, 0..u64::MAX).await;
        }
        if writes(handle) {
            self.traffic.checkpoints.release(&self.ops.fs, (ino, handle), flags.cast_signed(), flock.is_some()).await;
        }
        self.ops.write_errors.release(handle);
        let unlock = pin!(self.ops.unlock_handle((ino, handle), flock, releasing));
        let release = pin!(self.ops.fs.release(ino));
        let (unlocked, released) = tokio::join!(unlock, release);
        released.and(unlocked).map_err(refuse(at))
    }

    async fn fsync(&self, at: &Context, node: NodeId, handle: Handle, _data_only: bool) -> Result<(), Errno> {
        let (synced, errors) = (self.ops.fs.fsync(inode(node)).await, &self.ops.write_errors);
        let lost = errors.check(handle, at.caller().pid, Call::Sync).and(errors.take(at, inode(node), Some(handle)));
        lost.and(synced).map_err(refuse(at))
    }

    async fn opendir(&self, at: &Context, _node: NodeId, _flags: u32) -> Result<Opened, Errno> {
        let handle = if self.ops.locks.is_visit(at) { VISIT } else { Handle(self.ops.open_directory(at)) };
        Ok(Opened { handle, flags: 0, backing: 0 })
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
        let (mut listing, mut order) = (Listing::new(size), ListingOrder::at(after, self.is_exported));
        loop {
            let after = order.after();
            let add = |entry: &DirEntry| match order.offset_of(entry) {
                None => true,
                Some(offset) if plus => listing.add_plus(&self.listed(at, node, entry), offset, &entry.name),
                Some(offset) => listing.add(convert::node(entry.ino).0, offset, convert::kind(entry.kind), &entry.name),
            };
            self.ops.read_directory(handle.0, inode(node), after, add).await.map_err(refuse(at))?;
            if !order.needs_more() {
                break;
            }
        }
        if after == 0 && !self.no_dir_atime {
            self.ops.fs.record_access(inode(node));
        }
        Ok(listing.done())
    }

    async fn releasedir(&self, _at: &Context, _node: NodeId, handle: Handle, _flags: u32) -> Result<(), Errno> {
        if handle == VISIT {
            self.ops.locks.end_visit();
        }
        self.ops.listings.close(handle.0);
        Ok(())
    }

    // Directory changes are durable once they return, except in delegated directories.
    async fn fsyncdir(&self, at: &Context, node: NodeId, _handle: Handle, _data_only: bool) -> Result<(), Errno> {
        self.ops.fs.sync_names().await.and(self.ops.write_errors.take(at, inode(node), None)).map_err(refuse(at))
    }

    async fn statfs(&self, at: &Context, node: NodeId) -> Result<StatFs, Errno> {
        if flush::is_umount(at.caller()) {
            if !umount::HELPERS.iter().all(|helper| Path::new(helper).exists()) {
                self.unmount.flush(&self.ops.fs).await.map_err(refuse(at))?;
            }
            return Err(Errno::EOPNOTSUPP);
        }
        let space = self.ops.fs.statfs_of(inode(node)).await.map_err(refuse(at))?;
        let free_inodes = space.free_inodes.unwrap_or(FREE_INODES);
        let unit = u64::from(STATFS_UNIT);
        let free = space.free_bytes / unit;
        Ok(StatFs {
            blocks: space.total_bytes / unit,
            blocks_free: free,
            blocks_available: free,
            files: space.used_inodes + free_inodes,
            files_free: free_inodes,
            block_bytes: STATFS_UNIT,
            name_max: limits::NAME_MAX as u32,
        })
    }

    async fn syncfs(&self, at: &Context, _node: NodeId) -> Result<(), Errno> {
        match at.opcode() {
            forebay_fuse::abi::Opcode::Destroy => self.unmount.flush_last(&self.ops.fs).await,
            _ => Box::pin(flush::sync(&self.ops.fs, at.caller())).await,
        }
        .map_err(refuse(at))
    }

    async fn setxattr(
        &self,
        at: &Context,
        node: NodeId,
        name: Bytes,
        value: Bytes,
        flags: u32,
        _clear_sgid: bool,
    ) -> Result<(), Errno> {
        let flags = flags.cast_signed();
        let set = pin!(self.ops.set_xattr(at.caller(), inode(node), &name, &value, flags));
        self.ops.once(at, set).await.map_err(refuse(at))
    }

    async fn getxattr(&self, at: &Context, node: NodeId, name: Bytes, size: u32) -> Result<SizedValue, Errno> {
        let value = self.ops.get_xattr(at.caller(), inode(node), &name).await.map_err(self.refuse_found(at))?;
        SizedValue::fit(value, size)
    }

    async fn listxattr(&self, at: &Context, node: NodeId, size: u32) -> Result<SizedValue, Errno> {
        let names = self.ops.list_xattrs(at.caller(), inode(node)).await.map_err(refuse(at))?;
        SizedValue::fit(names, size)
    }

    async fn removexattr(&self, at: &Context, node: NodeId, name: Bytes) -> Result<(), Errno> {
        self.ops.once(at, pin!(self.ops.remove_xattr(at.caller(), inode(node), &name))).await.map_err(refuse(at))
    }

    async fn getlk(&self, at: &Context, node: NodeId, lock: LockRequest) -> Result<Option<HeldLock>, Errno> {
        self.ops.conflicting_lock(inode(node), &lock).await.map_err(refuse(at))
    }

    async fn setlk(&self, at: &Context, node: NodeId, lock: LockRequest, wait: bool) -> Result<(), Errno> {
        self.ops.set_lock(at, inode(node), &lock, wait).await.map_err(refuse(at))
    }

    async fn fallocate(
        &self,
        at: &Context,
        node: NodeId,
        handle: Handle,
        offset: u64,
        length: u64,
        mode: u32,
    ) -> Result<(), Errno> {
        let change = pin!(self.ops.allocate(at.caller(), inode(node), (offset, length), mode.cast_signed()));
        let change = self.ops.on_behalf_of(at.caller().pid, change);
        let allocated = self.ops.change_content((inode(node), handle), unless_root(at), change).await;
        if mode.cast_signed() & FALLOC_FL_KEEP_SIZE != 0 {
            return allocated.map_err(refuse(at));
        }
        self.mark_if_cut(at, (inode(node), offset.saturating_add(length)), allocated).await
    }

    async fn lseek(&self, at: &Context, node: NodeId, _handle: Handle, offset: u64, whence: u32) -> Result<u64, Errno> {
        self.ops.seek(inode(node), offset.cast_signed(), whence.cast_signed()).await.map_err(refuse(at))
    }

    async fn ioctl(&self, at: &Context, _node: NodeId, ioctl: IoctlRequest) -> Result<(i32, Bytes), Errno> {
        if ioctl.command == forebay_fuse::flush::COMMAND {
            return self.unmount.flush(&self.ops.fs).await.map(|()| (0, Bytes::new())).map_err(refuse(at));
        }
        self.channels.ioctl(at, ioctl).await
    }

    async fn copy_file_range(&self, at: &Context, node: NodeId, copy: CopyRequest) -> Result<u64, Errno> {
        let (from, to) = ((inode(node), copy.offset), (inode(copy.target), copy.target_offset));
        self.ops.check_lock(from.0, copy.handle).map_err(refuse(at))?;
        let change = pin!(self.ops.copy(at.caller(), from, to, copy.length));
        let change = self.ops.on_behalf_of(at.caller().pid, change);
        let copied = self.ops.change_content((to.0, copy.target_handle), unless_root(at), change).await;
        self.mark_if_cut(at, (to.0, to.1.saturating_add(copy.length)), copied).await
    }
}
