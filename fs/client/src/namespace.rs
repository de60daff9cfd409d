//! Namespace operations. Each is one RPC to the responsible shard, plus one for the attributes if the inode is on
//! another shard.

pub(crate) mod accesses;
pub(crate) mod attributes;
pub(crate) mod busy_directories;
pub(crate) mod parts;
pub(crate) mod path;
pub(crate) mod sorted;

use bytes::Bytes;
use forebay_cache::{EntrySource, MAX_PREFETCH_ENTRIES};
use forebay_types::{Attr, Cred, Errno, FileKind, InodeId, NewMode};
use forebay_wire::meta::{DirEntry, MetaAnswer, MetaError, MetaReply, MutateOp, NewNode, ReadOp, RenameHow};
use tokio::time::Instant;

use crate::ClientError;
use crate::filesystem::Filesystem;
use crate::journal::{Entry, Subject};
use crate::leases::{AttrPrefetch, Change};
use crate::shard::reply;

/// A directory entry that was found or created.
#[derive(Clone, Debug)]
pub struct NewEntry {
    /// The inode's attributes, including its number.
    pub attr: Attr,
    /// Whether this call created it.
    pub created: bool,
}

/// Lookup attempts if the inode vanishes before its attributes arrive, as when another file is renamed over it.
const LOOKUPS: usize = 8;

/// Whether a name is a real entry, not `.` or `..`.
pub(crate) fn is_plain(name: &[u8]) -> bool {
    name != b"." && name != b".."
}

/// Extracts the attributes from a reply that must contain them.
pub(crate) fn expect_attr(reply: MetaReply) -> Result<Attr, ClientError> {
    match reply {
        MetaReply::Attr(attr) => Ok(attr),
        _ => Err(ClientError::UnexpectedReply { what: "an inode's attributes" }),
    }
}

pub(crate) fn expect_done(reply: MetaReply) -> Result<(), ClientError> {
    match reply {
        MetaReply::Error(_) => Err(ClientError::UnexpectedReply { what: "a mutation" }),
        _ => Ok(()),
    }
}

impl Filesystem {
    /// Looks up a name.
    pub async fn lookup(&self, cred: &Cred, parent: InodeId, name: &[u8]) -> Result<Attr, ClientError> {
        self.shards.leases.yield_to_eviction().await;
        let attr = self.placed((parent, name), |parent| self.lookup_in(cred, parent, name)).await?;
        self.files.quota_grants.note_parent(&attr, parent);
        Ok(attr)
    }

    async fn lookup_in(&self, cred: &Cred, parent: InodeId, name: &[u8]) -> Result<Attr, ClientError> {
        let name = Bytes::copy_from_slice(name);
        if self.may_skip_search_check(cred) {
            match self.prefetcher().cached_or_prefetched_name(cred, parent, &name).await {
                Some(Some((ino, kind))) => {
                    self.prefetcher().note_found(parent, &name, (ino, kind));
                    match self.getattr(ino).await {
                        // Another node is replacing the entry, and the revocation is about to arrive.
                        Err(ClientError::Posix(Errno::NoEntry)) => {}
                        found => return found,
                    }
                }
                Some(None) => return Err(Errno::NoEntry.into()),
                None => {}
            }
        }
        for _ in 0..LOOKUPS {
            let reply = self.lookup_on_shard(cred, parent, &name).await?;
            match self.entry(reply).await {
                Err(ClientError::Posix(Errno::NoEntry)) => {}
                found => return found.map(|entry| entry.attr),
            }
        }
        Err(Errno::NoEntry.into())
    }

    /// Looks up a name on the directory's shard and caches the result.
    async fn lookup_on_shard(&self, cred: &Cred, parent: InodeId, name: &Bytes) -> Result<MetaReply, ClientError> {
        let op = ReadOp::Lookup { parent, name: name.clone() };
        let MetaAnswer { reply, grants, .. } = self.shards.read_answer(parent.shard(), cred, op).await?;
        let dir = grants.iter().find(|grant| grant.attr.ino == parent).map(|grant| grant.attr.version);
        let target = match &reply {
            MetaReply::Entry { ino, kind, .. } => Some(Some((*ino, *kind))),
            MetaReply::Error(MetaError::Posix(Errno::NoEntry)) => Some(None),
            _ => None,
        };
        if let (Some(version), Some(target), true) = (dir, target, is_plain(name)) {
            self.shards.leases.learn_names(parent, version, std::iter::once((name, target)), EntrySource::Used);
        }
        self.shards.leases.lookup_hints().note(parent, name, target.flatten().map(|(ino, _)| ino));
        if let Some(Some(found)) = target {
            self.prefetcher().note_found(parent, name, found);
            if let Some(version) = dir {
                self.prefetch.names.lock().found(parent, version, found);
            }
        }
        match reply {
            MetaReply::Error(MetaError::Posix(errno)) => Err(errno.into()),
            reply => Ok(reply),
        }
    }

    /// Whether cached entries can be served without checking the caller's search permission on the shard.
    pub(crate) fn may_skip_search_check(&self, cred: &Cred) -> bool {
        cred.uid == 0 || self.shards.leases.others_check()
    }

    /// [`Self::entry`] for the reply to a create. An entry that already existed is not cached, because it may be newer
    /// than the cached directory.
    async fn entry_now(&self, change: Change, reply: MetaReply) -> Result<NewEntry, ClientError> {
        if let MetaReply::Entry { ino, kind, created: true, .. } = &reply {
            change.becomes(Some((*ino, *kind)));
        }
        self.entry(reply).await
    }

    pub(crate) async fn entry(&self, reply: MetaReply) -> Result<NewEntry, ClientError> {
        let MetaReply::Entry { ino, attr, created, .. } = reply else {
            return Err(ClientError::UnexpectedReply { what: "a name" });
        };
        let attr = match attr {
            Some(attr) => self.whole(self.with_local_changes(attr)).await?,
            None => self.getattr(ino).await?,
        };
        Ok(NewEntry { attr, created })
    }

    /// Overlays this node's uncommitted writes and access times on `attr`.
    pub(crate) fn with_local_changes(&self, mut attr: Attr) -> Attr {
        if attr.kind == FileKind::Regular
            && let Some(file) = self.files.find(attr.ino)
        {
            file.lock().overlay(&mut attr);
        }
        self.with_access(attr)
    }

    /// [`Self::with_local_changes`] of the cached attributes, under the file's lock. Otherwise a write-back that finished in
    /// between would be missing from both.
    fn cached_with_local_changes(&self, ino: InodeId) -> Option<Attr> {
        self.cached_with_file_state(ino).map(|attr| self.with_access(attr))
    }

    fn cached_with_file_state(&self, ino: InodeId) -> Option<Attr> {
        let Some(file) = self.files.find(ino) else { return self.shards.leases.attr(ino) };
        let state = file.lock();
        let mut attr = self.shards.leases.attr_through(ino, &file.lease)?;
        if attr.kind == FileKind::Regular {
            state.overlay(&mut attr);
        }
        Some(attr)
    }

    /// [`Self::seen`] with an access time that may be old, which spares an open, leased file the node-wide locks.
    #[must_use]
    pub fn attr_for_read(&self, ino: InodeId) -> Option<Attr> {
        self.cached_with_file_state(ino).filter(|attr| attr.parts == 0)
    }

    fn with_access(&self, mut attr: Attr) -> Attr {
        if let Some(at) = self.shards.accesses.of(attr.ino).filter(|at| *at >= attr.ctime && attr.access_counts(*at)) {
            attr.atime = at;
        }
        attr
    }

    /// An inode's cached attributes with local changes applied. `None` if not cached, or for a split directory.
    #[must_use]
    pub fn seen(&self, ino: InodeId) -> Option<Attr> {
        self.cached_with_local_changes(ino).filter(|attr| attr.parts == 0)
    }

    /// Attributes of an inode.
    pub async fn getattr(&self, ino: InodeId) -> Result<Attr, ClientError> {
        if let Some(attr) = self.cached_with_local_changes(ino) {
            return self.whole(attr).await;
        }
        if let Some(attr) = self.attr_in_burst(ino).await {
            return self.whole(self.with_access(attr?)).await;
        }
        if let Some(attr) = self.prefetcher().stat_in_batch(ino).await {
            return self.whole(self.with_local_changes(attr)).await;
        }
        // If the file is closed meanwhile, its state may be dropped before the reply arrives, and the reply may predate
        // its last flush.
        let before = self.files.find(ino).map(|file| {
            let end = file.lock().local_size(0);
            (file, end)
        });
        let reply = self.shards.read(ino.shard(), &Cred::ROOT, ReadOp::GetAttr { ino }).await?;
        let mut attr = self.with_local_changes(expect_attr(reply)?);
        if let Some((file, end)) = before {
            attr.size = attr.size.max(end);
            if let Some(at) = file.lock().read_at.filter(|at| *at >= attr.ctime && attr.access_counts(*at)) {
                attr.atime = at;
            }
        }
        self.whole(attr).await
    }

    /// Returns the entries after a cookie (0 for the start), and whether the directory ends with them. Requested
    /// attributes may be missing. A full listing returns each entry that exists throughout exactly once.
    pub async fn readdir(
        &self,
        cred: &Cred,
        dir: InodeId,
        after: u64,
        limit: u32,
        with_attrs: bool,
    ) -> Result<(Vec<DirEntry>, bool), ClientError> {
        let with_attrs = with_attrs
            && self.has_lease_capacity(if after == 0 { AttrPrefetch::Likely } else { AttrPrefetch::Listed(limit) });
        if after == 0
            && with_attrs
            && limit >= MAX_PREFETCH_ENTRIES
            && !self.prefetcher().has_in_subtree(cred, dir).await
            && let Some(page) = self.prefetcher().prefetched_listing(cred, dir).await
        {
            return Ok(page);
        }
        let cached = (after == 0).then(|| self.cached_listing(cred, dir, with_attrs)).flatten();
        let (entries, end) = match cached.filter(|entries| entries.len() <= limit as usize) {
            Some(entries) => (entries, true),
            None => self.list_parts(cred, dir, after, limit, with_attrs).await?,
        };
        self.prefetch.listed(dir, &entries);
        Ok((entries, end))
    }

    /// All entries of a directory, unless its shard would tell more.
    pub(crate) fn cached_listing(&self, cred: &Cred, dir: InodeId, with_attrs: bool) -> Option<Vec<DirEntry>> {
        let mut entries = self.shards.leases.listing(dir, cred).filter(|_| self.may_skip_search_check(cred))?.entries();
        for entry in entries.iter_mut().filter(|_| with_attrs) {
            entry.attr = self.seen(entry.ino);
            if entry.attr.is_none() && entry.ino.shard() == dir.shard() && is_plain(&entry.name) {
                return None;
            }
        }
        Some(entries)
    }

    /// Target of a symlink.
    pub async fn readlink(&self, cred: &Cred, ino: InodeId) -> Result<Bytes, ClientError> {
        let leases = &self.shards.leases;
        let cached = leases.lock().link_target(ino, leases.now());
        if let Some(target) = cached.filter(|_| !leases.delegations.is_gone(ino)) {
            return Ok(target);
        }
        self.bytes(cred, ino, ReadOp::ReadLink { ino })
            .await
            .inspect(|target| leases.lock().learn_link_target(ino, target))
    }

    pub(crate) async fn bytes(&self, cred: &Cred, ino: InodeId, op: ReadOp) -> Result<Bytes, ClientError> {
        match self.shards.read(ino.shard(), cred, op).await? {
            MetaReply::Bytes(bytes) => Ok(bytes),
            _ => Err(ClientError::UnexpectedReply { what: "a value" }),
        }
    }

    /// Creates a file, symlink, pipe, socket or device. An existing entry is returned, or is an error with `exclusive`.
    pub async fn create(
        &self,
        cred: &Cred,
        parent: InodeId,
        name: &[u8],
        node: NewNode,
        mode: impl Into<NewMode>,
        exclusive: bool,
    ) -> Result<NewEntry, ClientError> {
        let mode = mode.into();
        let create = |parent: InodeId| {
            let (name_bytes, node) = (Bytes::copy_from_slice(name), node.clone());
            let op = MutateOp::Create { parent, name: name_bytes, node, mode, exclusive, open: false, content: None };
            self.make_in(cred, parent, name, op)
        };
        self.placed((parent, name), create).await
    }

    /// Creates an entry in the given partition of its directory.
    async fn make_in(&self, cred: &Cred, parent: InodeId, name: &[u8], op: MutateOp) -> Result<NewEntry, ClientError> {
        self.make_in_burst(cred, parent, name, op).await.map(|(entry, _)| entry)
    }

    /// [`Self::make_in`] that also returns whether the entry continues a [burst](crate::namespace::busy_directories) of new files.
    async fn make_in_burst(
        &self,
        cred: &Cred,
        parent: InodeId,
        name: &[u8],
        op: MutateOp,
    ) -> Result<(NewEntry, bool), ClientError> {
        let (change, began) = (self.shards.leases.change(parent, name), Instant::now());
        let reply = self.shards.mutate(parent.shard(), cred, op).await?;
        let entry = self.entry_now(change, reply).await?;
        self.files.quota_grants.note_parent(&entry.attr, parent);
        let is_file = entry.created && entry.attr.kind != FileKind::Directory;
        let continues = is_file && self.note_change(parent, began, Some(&entry.attr));
        Ok((entry, continues))
    }

    /// Creates a file and opens it for reading and writing, whatever its mode. An existing file is returned unopened,
    /// or is an error with `exclusive`. Close an opened file with [`Self::release`].
    pub async fn create_open(
        &self,
        cred: &Cred,
        parent: InodeId,
        name: &[u8],
        mode: NewMode,
        exclusive: bool,
    ) -> Result<NewEntry, ClientError> {
        self.placed((parent, name), |parent| self.create_open_in(cred, parent, name, mode, exclusive)).await
    }

    async fn create_open_in(
        &self,
        cred: &Cred,
        parent: InodeId,
        name: &[u8],
        mode: NewMode,
        exclusive: bool,
    ) -> Result<NewEntry, ClientError> {
        let (name_bytes, node) = (Bytes::copy_from_slice(name), NewNode::File);
        let op = MutateOp::Create { parent, name: name_bytes, node, mode, exclusive, open: true, content: None };
        let known = self.shards.opens.registrations(parent.shard());
        let (entry, is_in_burst) = self.make_in_burst(cred, parent, name, op).await?;
        if entry.created {
            self.made_open(entry.attr.ino, known).await?;
        }
        if is_in_burst {
            self.shards.opens.lock().close_in_batch(entry.attr.ino);
        }
        Ok(entry)
    }

    /// Creates and opens an unnamed file in a directory (`O_TMPFILE`). The last [`Self::release`] deletes it, unless it
    /// is `linkable` and [`Self::link`] has given it a name.
    pub async fn tmpfile(
        &self,
        cred: &Cred,
        parent: InodeId,
        mode: NewMode,
        linkable: bool,
    ) -> Result<Attr, ClientError> {
        let op = MutateOp::Tmpfile { parent, mode, linkable };
        let known = self.shards.opens.registrations(parent.shard());
        let reply = self.shards.mutate(parent.shard(), cred, op).await?;
        let entry = self.entry(reply).await?;
        self.made_open(entry.attr.ino, known).await?;
        Ok(entry.attr)
    }

    /// Records the open of a newly created file. `known` is the shard's registration count from before the create.
    async fn made_open(&self, ino: InodeId, known: u64) -> Result<(), ClientError> {
        self.shards.opens.lock().open(ino, true);
        if !self.shards.leases.delegations.is_open(ino) {
            self.shards.leases.recorder.set(Subject::Created(ino), || Some(Entry::Created { ino }));
            self.shards.opens.tell(ino);
        }
        self.opened(ino);
        if self.shards.opens.registrations(ino.shard()) != known {
            // The session registered during the create, so the new leader may not know that this file is open.
            let op = ReadOp::Open { ino, read: false, write: false, turn: self.shards.leases.next_attempt() };
            expect_done(self.shards.read(ino.shard(), &Cred::ROOT, op).await?)?;
        }
        Ok(())
    }

    pub(crate) fn opened(&self, ino: InodeId) {
        let file = self.files.get(ino);
        file.lock().opens += 1;
    }

    /// Creates a directory.
    pub async fn mkdir(
        &self,
        cred: &Cred,
        parent: InodeId,
        name: &[u8],
        mode: impl Into<NewMode>,
    ) -> Result<Attr, ClientError> {
        let mode = mode.into();
        let make = |parent: InodeId| {
            let op = MutateOp::Mkdir { parent, name: Bytes::copy_from_slice(name), mode };
            self.make_in(cred, parent, name, op)
        };
        self.placed((parent, name), make).await.map(|entry| entry.attr)
    }

    /// Removes an entry that is not a directory.
    pub async fn unlink(&self, cred: &Cred, parent: InodeId, name: &[u8]) -> Result<(), ClientError> {
        self.placed((parent, name), |parent| self.unlink_in(cred, parent, name)).await
    }

    async fn unlink_in(&self, cred: &Cred, parent: InodeId, name: &[u8]) -> Result<(), ClientError> {
        let (change, began) = (self.shards.leases.change(parent, name), Instant::now());
        let op = MutateOp::Unlink { parent, name: Bytes::copy_from_slice(name) };
        expect_done(self.shards.mutate(parent.shard(), cred, op).await?)?;
        self.note_change(parent, began, None);
        change.becomes(None);
        Ok(())
    }

    /// Removes an empty directory.
    pub async fn rmdir(&self, cred: &Cred, parent: InodeId, name: &[u8]) -> Result<(), ClientError> {
        self.placed((parent, name), |parent| self.rmdir_in(cred, parent, name)).await
    }

    async fn rmdir_in(&self, cred: &Cred, parent: InodeId, name: &[u8]) -> Result<(), ClientError> {
        let expected = self.shards.leases.expected(parent, name);
        let change = self.shards.leases.change(parent, name);
        let op = MutateOp::Rmdir { parent, name: Bytes::copy_from_slice(name), expected };
        expect_done(self.shards.mutate(parent.shard(), cred, op).await?)?;
        self.prefetch.subtrees.lock().removed(parent, self.shards.leases.now());
        change.becomes(None);
        Ok(())
    }

    /// Renames an entry.
    pub async fn rename(
        &self,
        cred: &Cred,
        from: (InodeId, &[u8]),
        to: (InodeId, &[u8]),
        how: RenameHow,
    ) -> Result<(), ClientError> {
        let rename =
            |[parent, new_parent]: [InodeId; 2]| self.rename_in(cred, (parent, from.1), (new_parent, to.1), how);
        self.placed_both([from, to], rename).await
    }

    async fn rename_in(
        &self,
        cred: &Cred,
        from: (InodeId, &[u8]),
        to: (InodeId, &[u8]),
        how: RenameHow,
    ) -> Result<(), ClientError> {
        let leases = &self.shards.leases;
        let moved = leases.name(from.0, from.1).flatten();
        let here = leases.delegations.look(|mirrors| mirrors.find(from.0, from.1));
        if let Some(ino) = moved.map(|(ino, _)| ino).or(here) {
            self.write_back.settle_closed(ino).await?;
        }
        let (known_to, expected) = (leases.name(to.0, to.1), leases.expected(to.0, to.1));
        let (from_change, to_change) = (leases.change(from.0, from.1), leases.change(to.0, to.1));
        let op = MutateOp::Rename {
            parent: from.0,
            name: Bytes::copy_from_slice(from.1),
            new_parent: to.0,
            new_name: Bytes::copy_from_slice(to.1),
            how,
            expected,
        };
        let answer = self.shards.mutate_answer(from.0.shard(), cred, op, None).await?;
        let now = leases.lock().renamed(from_change.place(), to_change.place(), (how, moved, known_to), &answer);
        reply(answer).and_then(expect_done)?;
        for (change, now) in [from_change, to_change].into_iter().zip(now) {
            if let Some(now) = now {
                change.becomes(now);
            }
        }
        Ok(())
    }

    /// Creates a hard link.
    pub async fn link(&self, cred: &Cred, ino: InodeId, parent: InodeId, name: &[u8]) -> Result<Attr, ClientError> {
        self.placed((parent, name), |parent| self.link_in(cred, ino, parent, name)).await
    }

    async fn link_in(&self, cred: &Cred, ino: InodeId, parent: InodeId, name: &[u8]) -> Result<Attr, ClientError> {
        let _change = self.shards.leases.change(parent, name);
        let op = MutateOp::Link { ino, parent, name: Bytes::copy_from_slice(name) };
        expect_done(self.shards.mutate(parent.shard(), cred, op).await?)?;
        self.getattr(ino).await
    }
}
