//! Read requests. They are served from applied state, check permissions, and change only the table of open inodes.

pub(crate) mod acquisition;
mod subtrees;

use bytes::Bytes;
use forebay_env::{Key, Kv, Pair};
use forebay_types::{ByteRange, Cred, Errno, FileKind, FsId, InodeId, Owner, SessionId, Statfs, Timestamp, limits};
use forebay_wire::grant::Charge;
use forebay_wire::meta::{CachedEntries, Delegated, DirEntry, MetaError, MetaReply, OpenedFile, ReadOp};

use crate::data::extents;
use crate::error::Fault;
use crate::key;
use crate::leader::open::{OWN, OpenTable};
use crate::namespace::access::{self, READ, SEARCH, WRITE};
use crate::namespace::acl;
use crate::namespace::name::{self, NameKind};
use crate::namespace::{dir, frozen, sorted, tree};
use crate::ops::xattr::{self, Space};
use crate::quota;
use crate::record::{CookieRecord, Inode, decode, encode};
use crate::shard::{Shard, has_extents};
use crate::snapshot::{self, View};
use crate::tx::Tx;

/// The maximum bytes of inline data and of object names in one reply.
pub(crate) const INLINE_PER_REPLY: u64 = 1 << 20;
/// Opening a file for reading returns its whole extent map if it has at most this many extents.
const EXTENTS_WITH_OPEN: u64 = 16;

pub(crate) struct Reader<'a> {
    pub tx: Tx<'a>,
    pub fs: FsId,
    pub session: SessionId,
    pub cred: &'a Cred,
}

impl<K: Kv> Shard<K> {
    /// Checks whether a directory or partition can be delegated, and returns its parent. Does not read the entries,
    /// because there may be very many and the request may be retried often.
    pub(crate) fn may_delegate(&self, fs: FsId, dir: InodeId) -> Result<InodeId, MetaError> {
        let reader = Reader { tx: self.view(Timestamp::default()), fs, session: SessionId(0), cred: &Cred::ROOT };
        reader.delegable(dir).map(|inode| inode.parent).map_err(MetaError::from)
    }

    /// Serves a read. Only `Open`, `Close` and `CloseAll` change `opens`; the files that `OpenNext` returns are not
    /// opened yet. `fs` may be the id of a snapshot.
    pub fn read(&self, fs: FsId, session: SessionId, cred: &Cred, op: &ReadOp, opens: &mut OpenTable) -> MetaReply {
        if fs.is_snapshot() {
            let view = View::open(&self.view(Timestamp::default()), fs);
            return view.and_then(|view| view.read(cred, op)).unwrap_or_else(|fault| MetaReply::Error(fault.into()));
        }
        if let Err(error) = opens.need_registered(self.id(), session) {
            return MetaReply::Error(error);
        }
        let reader = Reader { tx: self.view(Timestamp::default()), fs, session, cred };
        reader.read(op, opens).unwrap_or_else(|fault| MetaReply::Error(fault.into()))
    }
}

impl Reader<'_> {
    pub fn read(&self, op: &ReadOp, opens: &mut OpenTable) -> Result<MetaReply, Fault> {
        match op {
            ReadOp::Lookup { parent, name } => self.lookup(*parent, name),
            ReadOp::GetAttr { ino } | ReadOp::Permissions { dir: ino } => Ok(MetaReply::Attr(self.inode(*ino)?.attr)),
            ReadOp::ReadDir { dir, after, limit, with_attrs } => {
                let held = opens.holds(self.fs, self.session, *dir);
                self.readdir(*dir, (*after, u64::MAX), *limit, *with_attrs, held, false)
            }
            ReadOp::ReadPart { part, after, below, limit, with_attrs, held } => {
                let held = *held || opens.holds(self.fs, self.session, *part);
                self.readdir(*part, (*after, *below), *limit, *with_attrs, held, true)
            }
            ReadOp::ReadSorted { part, from, limit, xattr } => sorted::page(self, *part, from, *limit, xattr),
            ReadOp::Dedup(_) if self.cred.uid != 0 => Err(Errno::NotPermitted.into()),
            ReadOp::Dedup(read) => crate::data::dedup::read(&self.tx, self.fs, read),
            ReadOp::Layout { dir } => match self.inode(*dir)?.split() {
                Some(split) => Ok(MetaReply::Layout(Box::new(split.layout()))),
                None => Ok(MetaReply::Done),
            },
            ReadOp::PartAttr { part, until } => {
                crate::namespace::split::part_attr(&self.tx, self.fs, &self.inode(*part)?, until).map(MetaReply::Attr)
            }
            // This is only the check of the caller. The server starts the split.
            ReadOp::Split { dir, .. } => {
                access::need(&dir::need_dir(&self.tx, self.fs, *dir, self.cred)?, self.cred, WRITE)?;
                Ok(MetaReply::Done)
            }
            ReadOp::ReadLink { ino } => {
                let inode = self.inode(*ino)?;
                let link = inode.attr.kind == FileKind::Symlink;
                if link { Ok(MetaReply::Bytes(inode.target)) } else { Err(Errno::Invalid.into()) }
            }
            ReadOp::GetXattr { ino, name } => self.get_xattr(*ino, name),
            ReadOp::ListXattr { ino } => self.list_xattr(*ino),
            ReadOp::Open { ino, read, write, turn } => self.open(*ino, (*read, *write), *turn, opens),
            ReadOp::Close { ino, turn } => {
                opens.close(self.fs, self.session, *ino, *turn);
                Ok(MetaReply::Done)
            }
            ReadOp::CloseAll { inodes, turn } => {
                inodes.iter().for_each(|ino| opens.close(self.fs, self.session, *ino, *turn));
                Ok(MetaReply::Done)
            }
            ReadOp::Extents { ino, range, .. } => {
                let held = opens.holds(self.fs, self.session, *ino);
                self.extents(*ino, *range, held)
            }
            ReadOp::Statfs => {
                let usage = self.tx.usage(self.fs)?;
                Ok(MetaReply::Statfs(Statfs {
                    total_bytes: usage.bytes,
                    free_bytes: crate::data::reservation::total(&self.tx)?,
                    used_inodes: usage.inodes,
                    free_inodes: None,
                    saved_bytes: usage.saved_bytes,
                }))
            }
            ReadOp::Class { ino } => self.extents(*ino, ByteRange::new(0, 0), false),
            ReadOp::Exclusive { ino, .. } | ReadOp::WriteLease { ino, .. } => {
                let inode = self.inode(*ino)?;
                if has_extents(inode.attr.kind) { Ok(MetaReply::Attr(inode.attr)) } else { Err(Errno::Invalid.into()) }
            }
            ReadOp::Delegate { dir, known } => {
                self.delegate(*dir, known.as_ref()).map(|it| MetaReply::Delegated(Box::new(it)))
            }
            ReadOp::Charge { ino, range } => {
                let inode = self.inode(*ino)?;
                let is_reserved = inode.reservation.overlap(ByteRange::new(range.offset, range.len)) == range.len;
                Ok(MetaReply::Charge(Charge { owners: quota::grant_owners(&inode), parent: inode.parent, is_reserved }))
            }
            ReadOp::QuotaDir { ino } => Ok(MetaReply::QuotaDir(self.inode(*ino)?.quota_dir)),
            ReadOp::Quotas { after, limit } => self.quotas(*after, *limit),
            ReadOp::Owners { after, limit } => self.owners(*after, *limit),
            ReadOp::OwnerUsage { owners } => {
                let owners = owners.iter().take(limits::OWNERS_PER_MESSAGE);
                let usage = owners.map(|owner| quota::usage(&self.tx, self.fs, *owner));
                usage.collect::<Result<_, _>>().map(MetaReply::OwnerUsage)
            }
            // The server handles these requests itself, from a snapshot where needed: see `fsck`.
            ReadOp::Fsck(_) | ReadOp::GrantQuota { .. } | ReadOp::CheckUse { .. } => Err(Errno::NotSupported.into()),
            ReadOp::Register { .. } => Ok(MetaReply::Done),
            ReadOp::OpenNext { dir, after, limit, .. } => self.next_files((*dir, after), *limit, opens),
            ReadOp::Adopt { inodes } => self.acquirable(inodes).map(MetaReply::Adopted),
            ReadOp::Acquire { inodes, with_extents } => self.acquire(inodes, *with_extents),
            ReadOp::ListSubtrees { dirs } => self.list_subtrees(dirs),
            ReadOp::DelegateSubtrees { dirs } => self.delegate_subtrees(dirs, opens),
            // The attributes are returned in the lease grants.
            ReadOp::GetAttrs { .. } => Ok(MetaReply::Done),
            ReadOp::Above { txn, ino, child } => tree::above(&self.tx, self.fs, *txn, *ino, *child),
            ReadOp::Movable { of, cred } => tree::movable(&self.tx, self.fs, of, cred),
            ReadOp::FrozenInodes { inodes } => frozen::inodes(self, inodes),
            ReadOp::FrozenLookup { parent, name } => frozen::lookup(self, *parent, name),
            ReadOp::Snapshot(read) => snapshot::read_live(&self.tx, self.fs, self.cred, read),
        }
    }

    /// Loads a directory or partition that is small enough to delegate and that no transaction or split is changing.
    /// A frozen one is refused: it takes no changes.
    fn delegable(&self, ino: InodeId) -> Result<Inode, Fault> {
        let dir = self.inode(ino)?;
        if !dir.is_dir() {
            return Err(Errno::NotDirectory.into());
        }
        let quiet = dir.attr.nlink > 0 && dir.dying.is_none() && !dir.is_being_split();
        let held = self.tx.keys.of_inode(b'N', self.fs, ino);
        if !quiet || dir.frozen || dir.attr.size > limits::NAMES_PER_DELEGATION as u64 || self.tx.any(&held)? {
            return Err(Errno::Again.into());
        }
        // A copy has no marks, and would allow a move that the shard refuses. They outlast the lock by one commit.
        if self.tx.any(&self.tx.keys.of_inode(b'M', self.fs, ino))? {
            return Err(MetaError::Busy.into());
        }
        Ok(dir)
    }

    /// Returns the directory and its entries for a delegation. Omits the `known` entries if there have only been
    /// additions since.
    fn delegate(&self, ino: InodeId, known: Option<&CachedEntries>) -> Result<Delegated, Fault> {
        let dir = self.delegable(ino)?;
        let (first, end) = self.tx.keys.of_inode(b'K', self.fs, ino);
        let (mut since, mut page) = (0, Vec::new());
        if let Some(known) = known {
            let new = (self.tx.keys.cookie(self.fs, ino, known.next_cookie), end.clone());
            page = self.tx.scan(&new, limits::NAMES_PER_DELEGATION + 1)?;
            // Cookies are never reused, so the sum exceeds the size if any known entry was removed.
            if known.names + page.len() as u64 == dir.attr.size {
                since = known.next_cookie;
            }
        }
        if since == 0 {
            page = self.tx.scan(&(first, end), limits::NAMES_PER_DELEGATION + 1)?;
        }
        let (mut names, mut bytes) = (Vec::with_capacity(page.len()), 0);
        for (key, value) in page {
            let CookieRecord { name, ino, kind } = decode("directory entry", &value)?;
            bytes += name.len() + limits::BYTES_BESIDE_NAME;
            names.push(DirEntry { name, ino, kind, cookie: key::number(&key, 16), attr: None });
        }
        if names.len() > limits::NAMES_PER_DELEGATION || bytes > limits::NAME_BYTES_PER_DELEGATION {
            return Err(Errno::Again.into());
        }
        let callers = [Owner::User(self.cred.uid), Owner::Group(self.cred.gid), Owner::Group(dir.attr.gid)];
        let makers = callers.into_iter().chain(dir.quota_dir.map(Owner::Directory)).chain([Owner::FILESYSTEM]);
        let over = quota::over(&self.tx, self.fs, makers)?;
        let inode = encode(&dir).into();
        Ok(Delegated { now: Timestamp::default(), inode, era: 0, since, names, over })
    }

    /// Returns the records of those files that have exactly one link, which is then the entry in the delegated
    /// directory. Leaves out files with reserved ranges, so that only their shard changes the reservation.
    fn acquirable(&self, inodes: &[InodeId]) -> Result<Vec<(InodeId, Bytes)>, Fault> {
        let (mut found, inodes) = (Vec::new(), &inodes[..inodes.len().min(limits::INODES_PER_ADOPTION)]);
        self.tx.prefetch_inodes(self.fs, inodes)?;
        for &ino in inodes {
            self.tx.local(ino)?;
            let inode = self.tx.inode(self.fs, ino)?.filter(|inode| !inode.is_dir() && inode.attr.nlink == 1);
            let inode = inode.filter(|inode| inode.reservation.is_empty());
            found.extend(inode.map(|inode| (ino, encode(&inode).into())));
        }
        Ok(found)
    }

    fn quotas(&self, after: Option<Owner>, limit: u32) -> Result<MetaReply, Fault> {
        self.tx.local(InodeId::ROOT)?;
        let page = self.page_of_owners(b'Y', after.map(|owner| self.tx.keys.quota(self.fs, owner)), limit)?;
        let states = page.iter().map(|(_, value)| decode("quota", value));
        Ok(MetaReply::Quotas(states.collect::<Result<_, _>>()?))
    }

    fn owners(&self, after: Option<Owner>, limit: u32) -> Result<MetaReply, Fault> {
        let page = self.page_of_owners(b'V', after.map(|owner| self.tx.keys.owner(self.fs, owner)), limit)?;
        let mut owners = Vec::with_capacity(page.len());
        for (key, value) in page {
            let used = decode("owner's usage", &value)?;
            owners.extend(key::owner_of(&key).map(|owner| (owner, used)));
        }
        Ok(MetaReply::Owners(owners))
    }

    fn page_of_owners(&self, table: u8, after: Option<Key>, limit: u32) -> Result<Vec<Pair>, Fault> {
        let (first, end) = self.tx.keys.of_fs(table, self.fs);
        // A listing leaves out the filesystem itself and its reserved space, which sort first.
        let last = after.unwrap_or_else(|| [&first[..], b"d", &InodeId::ROOT.0.to_be_bytes()].concat().into());
        self.tx.scan(&(key::after(&last), end), (limit as usize).min(limits::OWNERS_PER_MESSAGE))
    }

    fn inode(&self, ino: InodeId) -> Result<Inode, Fault> {
        dir::need_inode(&self.tx, self.fs, ino)
    }

    pub fn lookup(&self, parent: InodeId, name: &Bytes) -> Result<MetaReply, Fault> {
        let dir = dir::need_dir(&self.tx, self.fs, parent, self.cred)?;
        let (ino, kind) = match name::check(name)? {
            NameKind::Dot => (parent, FileKind::Directory),
            NameKind::DotDot => (dir.parent, FileKind::Directory),
            NameKind::Plain => {
                let found = dir::find(&self.tx, self.fs, &dir, name)?.ok_or(Errno::NoEntry)?;
                (found.ino, found.kind)
            }
        };
        dir::entry(&self.tx, self.fs, ino, kind, false)
    }

    /// Lists the entries with cookies between `after` and `below`. A split directory requires `part`, which lists this
    /// partition only.
    fn readdir(
        &self,
        ino: InodeId,
        (after, below): (u64, u64),
        limit: u32,
        attrs: bool,
        held: bool,
        part: bool,
    ) -> Result<MetaReply, Fault> {
        let dir = self.inode(ino)?;
        if !dir.is_dir() {
            return Err(Errno::NotDirectory.into());
        }
        if !part && dir.split().is_some() {
            return Err(MetaError::Split { dir: ino }.into());
        }
        if !held {
            access::need(&dir, self.cred, READ)?;
        }
        let attrs = attrs && access::may(&dir, self.cred, SEARCH);
        let limit = (limit as usize).clamp(1, limits::DIRENTS_PER_REPLY);
        let mut entries = Vec::new();
        for (cookie, name, ino) in [(1, &b"."[..], ino), (2, &b".."[..], dir.parent)] {
            if after < cookie && entries.len() < limit && !dir.is_part() {
                entries.push(self.dir_entry(Bytes::copy_from_slice(name), ino, FileKind::Directory, cookie, attrs)?);
            }
        }
        let from = after.saturating_add(1).max(dir::FIRST_COOKIE);
        let end = match below {
            u64::MAX => self.tx.keys.of_inode(b'K', self.fs, ino).1,
            below => self.tx.keys.cookie(self.fs, ino, below),
        };
        let range = (self.tx.keys.cookie(self.fs, ino, from), end);
        let room = limit - entries.len();
        // Read one extra row to learn whether there are more.
        let page = self.tx.scan(&range, room + 1)?;
        let records = page.iter().take(room).map(|(_, value)| decode("directory entry", value));
        let mut records = records.collect::<Result<Vec<CookieRecord>, _>>()?;
        records.truncate(self.listable(ino, records.iter().map(|record| &record.name[..]))?);
        let end = records.len() == page.len();
        if attrs {
            let here = records.iter().map(|record| record.ino).filter(|ino| ino.shard() == self.tx.me);
            self.tx.prefetch_inodes(self.fs, &here.collect::<Vec<_>>())?;
        }
        for ((key, _), record) in page.iter().zip(records) {
            entries.push(self.dir_entry(record.name, record.ino, record.kind, key::number(key, 16), attrs)?);
        }
        Ok(MetaReply::Entries { entries, end })
    }

    /// How many of these entries precede the first that is [moving](dir::moving_names), and so may have its new name already.
    /// Fails with `Busy` if that is the first. The hosts' own session gets the rows as they are.
    pub fn listable<'n>(
        &self,
        dir: InodeId,
        mut names: impl ExactSizeIterator<Item = &'n [u8]>,
    ) -> Result<usize, Fault> {
        let all = names.len();
        let moving = if self.session == OWN { Vec::new() } else { dir::moving_names(&self.tx, self.fs, dir)? };
        match names.position(|name| moving.binary_search(&name).is_ok()) {
            Some(0) => Err(MetaError::Busy.into()),
            locked => Ok(locked.unwrap_or(all)),
        }
    }

    fn dir_entry(
        &self,
        name: Bytes,
        ino: InodeId,
        kind: FileKind,
        cookie: u64,
        attrs: bool,
    ) -> Result<DirEntry, Fault> {
        let here = attrs && ino.shard() == self.tx.me;
        let attr = if here { self.tx.inode(self.fs, ino)?.map(|inode| inode.attr) } else { None };
        Ok(DirEntry { name, ino, kind, cookie, attr })
    }

    fn get_xattr(&self, ino: InodeId, name: &Bytes) -> Result<MetaReply, Fault> {
        let inode = self.inode(ino)?;
        match xattr::space(name)? {
            Space::User if !inode.is_dir() && inode.attr.kind != FileKind::Regular => return Err(Errno::NoData.into()),
            Space::User => access::need(&inode, self.cred, READ)?,
            Space::Trusted if self.cred.uid != 0 => return Err(Errno::NoData.into()),
            Space::Trusted | Space::Security => {}
            Space::AccessAcl | Space::DefaultAcl => {
                if inode.attr.kind == FileKind::Symlink {
                    return Err(Errno::NotSupported.into());
                }
                let list = if &name[..] == acl::ACCESS { &inode.acl } else { &inode.default_acl };
                return Ok(MetaReply::Bytes(acl::encode(list.as_ref().ok_or(Errno::NoData)?)));
            }
        }
        let value: Option<Bytes> = self.tx.get("extended attribute", &self.tx.keys.xattr(self.fs, ino, name))?;
        Ok(MetaReply::Bytes(value.ok_or(Errno::NoData)?))
    }

    fn list_xattr(&self, ino: InodeId) -> Result<MetaReply, Fault> {
        let inode = self.inode(ino)?;
        let lists = [(acl::ACCESS, inode.acl.is_some()), (acl::DEFAULT, inode.default_acl.is_some())];
        let lists = lists.into_iter().filter(|(_, there)| *there).map(|(name, _)| Bytes::from_static(name));
        let range = self.tx.keys.of_inode(b'X', self.fs, ino);
        let prefix = range.0.len();
        let page = self.tx.scan(&range, limits::XATTR_LIST_MAX)?;
        let names = page.iter().map(|(key, _)| Bytes::copy_from_slice(&key[prefix..]));
        let visible = |name: &Bytes| self.cred.uid == 0 || !name.starts_with(b"trusted.");
        Ok(MetaReply::Names(names.filter(visible).chain(lists).collect()))
    }

    fn open(
        &self,
        ino: InodeId,
        (read, write): (bool, bool),
        turn: u64,
        opens: &mut OpenTable,
    ) -> Result<MetaReply, Fault> {
        let inode = self.inode(ino)?;
        if inode.attr.nlink == 0 && !opens.holds(self.fs, self.session, ino) {
            return Err(Errno::NoEntry.into());
        }
        match inode.attr.kind {
            // A symlink may be opened with neither flag, which only keeps it from being deleted.
            FileKind::Symlink if read || write => return Err(Errno::Loop.into()),
            FileKind::Directory if write => return Err(Errno::IsDirectory.into()),
            _ => {}
        }
        if inode.dying.is_some() || opens.is_closing(self.fs, ino) {
            return Err(MetaError::Busy.into());
        }
        let want = if read { READ } else { 0 } | if write { WRITE } else { 0 };
        access::need(&inode, self.cred, want)?;
        if write {
            access::need_mutable(&inode)?;
        }
        // An open with neither flag also counts as open for writing: the caller may write a file it just created,
        // whatever its mode.
        opens.open_as((self.fs, ino), self.session, (write || !read, write), turn);
        if read && !write && has_extents(inode.attr.kind) && inode.extents <= EXTENTS_WITH_OPEN {
            let extents = extents::all(&self.tx, self.fs, &inode.attr, limits::EXTENTS_PER_MESSAGE)?;
            return Ok(MetaReply::Extents { attr: inode.attr, extents, covered_to: u64::MAX, class: inode.class });
        }
        Ok(MetaReply::Attr(inode.attr))
    }

    /// Finds files to prefetch: those added to the directory after the name `after`, then those before it. Skips files
    /// that the caller may not read, that are open for writing, or that the session already has open. The caller opens
    /// them, since it knows which ones can be leased.
    fn next_files(&self, (dir, after): (InodeId, &Bytes), limit: u32, opens: &OpenTable) -> Result<MetaReply, Fault> {
        let limit = (limit as usize).min(limits::FILES_PER_OPENING);
        if limit == 0 {
            return Ok(MetaReply::Opened(Vec::new()));
        }
        let dir = dir::need_dir(&self.tx, self.fs, dir, self.cred)?;
        let last = if after.is_empty() {
            // A caller that knows no name learns them all.
            access::need(&dir, self.cred, READ)?;
            0
        } else {
            dir::find(&self.tx, self.fs, &dir, after)?.ok_or(Errno::NoEntry)?.cookie
        };
        let (start, end) = self.tx.keys.of_inode(b'K', self.fs, dir.attr.ino);
        let place = |cookie| self.tx.keys.cookie(self.fs, dir.attr.ino, cookie);
        let mut page = self.tx.scan(&(place(last.saturating_add(1)), end), limit)?;
        page.extend(self.tx.scan(&(start, place(last)), limit - page.len())?);
        let records = page.iter().map(|(_, value)| decode("directory entry", value));
        let mut records = records.collect::<Result<Vec<CookieRecord>, _>>()?;
        // A prefetch waits for nothing.
        records.truncate(self.listable(dir.attr.ino, records.iter().map(|record| &record.name[..])).unwrap_or(0));
        records.retain(|record| record.kind == FileKind::Regular && record.ino.shard() == self.tx.me);
        self.tx.prefetch_inodes(self.fs, &records.iter().map(|record| record.ino).collect::<Vec<_>>())?;
        let (mut files, mut inline) = (Vec::with_capacity(records.len()), 0);
        for CookieRecord { name, ino, .. } in records {
            let is_free = |inode: &Inode| {
                let is_there = inode.attr.nlink > 0 && inode.dying.is_none() && !opens.is_closing(self.fs, ino);
                // Prefetching a file that is being written would force its writer to flush, possibly for nothing.
                let is_quiet = !opens.is_written(self.fs, ino) && !opens.holds(self.fs, self.session, ino);
                is_there && is_quiet && access::may(inode, self.cred, READ)
            };
            let inode = self.tx.inode(self.fs, ino)?.filter(|inode| inode.extents <= EXTENTS_WITH_OPEN);
            let Some(inode) = inode.filter(is_free) else { continue };
            let extents = extents::all(&self.tx, self.fs, &inode.attr, limits::EXTENTS_PER_MESSAGE)?;
            inline += extents.iter().map(|extent| extent.location.carried_bytes()).sum::<u64>();
            if inline > INLINE_PER_REPLY {
                break;
            }
            files.push(OpenedFile { name, attr: inode.attr, extents, class: inode.class });
        }
        Ok(MetaReply::Opened(files))
    }

    fn extents(&self, ino: InodeId, range: ByteRange, held: bool) -> Result<MetaReply, Fault> {
        let inode = self.inode(ino)?;
        if inode.is_dir() {
            return Err(Errno::IsDirectory.into());
        }
        if !has_extents(inode.attr.kind) {
            return Err(Errno::Invalid.into());
        }
        let may = held || access::owns(&inode, self.cred) || access::may(&inode, self.cred, WRITE);
        if !may {
            access::need(&inode, self.cred, READ)?;
        }
        let range = ByteRange::new(range.offset, range.len);
        let found = extents::overlapping(&self.tx, self.fs, ino, range, limits::EXTENTS_PER_MESSAGE)?;
        let mut covered_to = range.end();
        if found.len() >= limits::EXTENTS_PER_MESSAGE {
            covered_to = found.last().map_or(covered_to, |extent| extent.range.end().min(covered_to));
        }
        let mut inline = 0;
        let mut extents = Vec::with_capacity(found.len());
        for extent in found.into_iter().filter_map(|extent| extent.clip(range)) {
            inline += extent.location.carried_bytes();
            if inline > INLINE_PER_REPLY {
                covered_to = extent.range.offset;
                break;
            }
            extents.push(extent);
        }
        Ok(MetaReply::Extents { attr: inode.attr, extents, covered_to, class: inode.class })
    }
}
