//! A client's copy of the directories that one shard has delegated to it.
//!
//! The copy holds each delegated directory or partition with all its entries. Of the inodes behind them it holds those
//! that the client has created since, including directories, and other clients' files that it has acquired (*adopted*)
//! under exclusive leases. Until their data is needed, those are *thin*: the copy has their inode but no extents
//! or extended attributes. Everything created locally stays on the shard of its directory. Directories in the root
//! are never created locally. The copy can also hold [`loose`] files, whose entries may be anywhere.
//!
//! Operations that need only these rows run locally, through the shard's own code. The shard later replays the
//! [`LoggedOp`] with the same time and inode number, and gets the same result. All other operations must be sent to the
//! shard.
//!
//! Invariants: between the client's RPCs, the copy equals the shard's state after replaying the operation log. Every
//! other file has one link, in a delegated directory. The caller maintains this. Before the shard changes an inode in
//! the copy, the caller sends the whole log. Afterwards it updates the copy ([`DelegatedTree::name_made`],
//! [`DelegatedTree::name_removed`]) or drops the inode ([`DelegatedTree::forget_file`], [`DelegatedTree::remove_directory`]).

mod loose;
mod rows;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use forebay_types::{
    Attr, Cred, FileKind, FsId, InodeId, Location, OpId, Owner, SessionId, ShardId, Timestamp, limits,
};
use forebay_wire::grant::Owners;
use forebay_wire::meta::{
    CachedEntries, Delegated, LoggedOp, MetaError, MetaReply, MutateOp, Mutation, OwnerUsage, ReadOp,
};

use crate::error::{Fault, ShardError};
use crate::key::{Keys, StatePrefix};
use crate::leader::open::OpenTable;
use crate::namespace::{acl, dir};
use crate::ops::{self, logged::is_loggable};
use crate::read::Reader;
use crate::record::{CookieRecord, Dentry, Inode, decode, encode};
use crate::session::Outcome;
use crate::store::Store;
use crate::tx::Tx;
use crate::{key, quota};
use rows::Rows;

/// How many formerly delegated directories keep their entries in the copy.
const MAX_FORMER_DIRECTORIES: usize = 4;

/// The result of trying a mutation locally.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LocalRun {
    /// It must be sent to the shard.
    Elsewhere,
    /// It creates an inode, but no inode number was supplied.
    NeedsNumber,
    /// The reply, and the operation to send to the shard if anything changed.
    Done(MetaReply, Option<Box<LoggedOp>>),
}

/// The rows and open files of the directories delegated by one shard.
#[derive(Debug)]
pub struct DelegatedTree {
    pub(crate) rows: Rows,
    keys: Keys,
    shard_count: u16,
    fs: FsId,
    session: SessionId,
    opens: OpenTable,
    directories: BTreeSet<InodeId>,
    /// Files whose inode is in the copy without extents or extended attributes.
    thin: BTreeSet<InodeId>,
    /// The files, thin or not, that were acquired with their extended attributes.
    with_xattrs: BTreeSet<InodeId>,
    loose: BTreeSet<InodeId>,
    /// A file of another shard that may be unlinked locally, because it has only one link.
    lone: Option<InodeId>,
    /// Owners known to have too little quota budget for local operations.
    over: BTreeSet<Owner>,
    /// The last [`Delegated::era`] received.
    era: u64,
    /// Formerly delegated directories whose entries are kept, oldest first.
    left: VecDeque<(InodeId, CachedEntries)>,
}

impl DelegatedTree {
    /// How much one inode adds to [`Self::bytes`].
    pub const RECORD_BYTES: usize = rows::INODE_BYTES;

    /// Creates an empty copy.
    pub fn new(fs: FsId, session: SessionId, shard: ShardId, shard_count: u16) -> Self {
        let keys = Keys(StatePrefix::FIRST, shard);
        Self {
            rows: Rows::new(keys, fs),
            keys,
            shard_count,
            fs,
            session,
            opens: OpenTable::new(),
            directories: BTreeSet::new(),
            thin: BTreeSet::new(),
            with_xattrs: BTreeSet::new(),
            loose: BTreeSet::new(),
            lone: None,
            over: BTreeSet::new(),
            era: 0,
            left: VecDeque::new(),
        }
    }

    /// Drops everything.
    pub fn clear(&mut self) {
        *self = Self::new(self.fs, self.session, self.keys.1, self.shard_count);
    }

    /// Adds a delegated directory. If `delegated` has only the additions, the copy must still hold the
    /// [known](Self::known_names) entries that they are relative to.
    pub fn add_directory(&mut self, delegated: &Delegated) -> Result<InodeId, ShardError> {
        let inode: Inode = decode("inode", &delegated.inode)?;
        let dir = inode.attr.ino;
        if delegated.since == 0 {
            self.remove_names(dir);
        }
        self.left.retain(|(left, _)| *left != dir);
        self.era = delegated.era;
        self.rows.set_inode(Arc::new(inode));
        for entry in &delegated.names {
            let (name, ino, kind, cookie) = (&entry.name, entry.ino, entry.kind, entry.cookie);
            self.rows.set(self.keys.dentry(self.fs, dir, name), Some(encode(&Dentry { ino, kind, cookie })));
            let record = CookieRecord { name: name.clone(), ino, kind };
            self.rows.set(self.keys.cookie(self.fs, dir, cookie), Some(encode(&record)));
        }
        self.directories.insert(dir);
        self.note_over(delegated.over.iter().copied());
        Ok(dir)
    }

    /// Records owners that are short of quota budget. Operations that grow their usage go to the shard from now on.
    pub fn note_over(&mut self, owners: impl IntoIterator<Item = Owner>) {
        self.over.extend(owners);
    }

    /// The owners known to be short of quota budget.
    pub fn over(&self) -> impl Iterator<Item = Owner> {
        self.over.iter().copied()
    }

    /// Takes the shard's current usage of `owners`, in the same order, and clears those that have enough budget again.
    pub fn note_usage(&mut self, owners: &[Owner], usage: &[OwnerUsage]) {
        for (owner, usage) in owners.iter().zip(usage) {
            if !quota::is_tight(usage) {
                self.over.remove(owner);
            }
        }
    }

    /// The owners that an inode in the copy is charged to.
    pub fn owners(&self, ino: InodeId) -> impl Iterator<Item = Owner> {
        self.rows.record(ino).into_iter().flat_map(|inode| quota::owners_and_filesystem(inode))
    }

    /// The owners under which writes to a file in the copy are granted.
    pub fn grant_owners(&self, ino: InodeId) -> Option<Owners> {
        self.rows.record(ino).map(|inode| quota::grant_owners(inode))
    }

    /// Whether the inode is in the copy and none of its owners is known to be short of quota budget.
    pub fn may_grow(&self, ino: InodeId) -> bool {
        self.rows.record(ino).is_some() && self.owners(ino).all(|owner| !self.over.contains(&owner))
    }

    /// Directories that are delegated.
    pub fn directories(&self) -> impl Iterator<Item = InodeId> {
        self.directories.iter().copied()
    }

    /// Whether a directory is delegated.
    pub fn has_directory(&self, dir: InodeId) -> bool {
        self.directories.contains(&dir)
    }

    /// Whether an inode is in the copy: a delegated directory, or a file created or acquired in one.
    pub fn knows(&self, ino: InodeId) -> bool {
        self.rows.record(ino).is_some()
    }

    /// The attributes of an inode in the copy.
    pub fn attr(&self, ino: InodeId) -> Option<Attr> {
        self.rows.record(ino).map(|inode| inode.attr)
    }

    /// The number of partitions of the directory that a delegated directory or partition belongs to.
    pub fn partitions(&self, dir: InodeId) -> Option<u64> {
        Some(match &self.rows.record(dir)?.names {
            crate::namespace::split::Names::Whole => 1,
            crate::namespace::split::Names::Split(split) => split.parts.len() as u64,
            crate::namespace::split::Names::Part(part) => part.of.into(),
        })
    }

    /// Whether the session has opened the inode locally.
    pub fn is_open(&self, ino: InodeId) -> bool {
        self.opens.is_open(self.fs, ino)
    }

    /// Looks up a name in a delegated directory.
    pub fn find(&self, dir: InodeId, name: &[u8]) -> Option<InodeId> {
        if !self.has_directory(dir) {
            return None;
        }
        self.dentry(dir, name).ok()?.map(|dentry| dentry.ino)
    }

    /// Allows the next local unlink to remove this file of another shard. The file must have one link and not be open
    /// on this client.
    pub fn note_lone(&mut self, ino: InodeId) {
        self.lone = Some(ino);
    }

    /// The files of a directory that are in the copy.
    pub fn files_of(&self, dir: InodeId) -> Result<Vec<InodeId>, ShardError> {
        let (start, end) = self.keys.of_inode(b'D', self.fs, dir);
        let mut files = Vec::new();
        for (_, value) in self.rows.scan(&start, &end, usize::MAX)? {
            let Dentry { ino, kind, .. } = decode("dentry", &value)?;
            files.extend((kind != FileKind::Directory && self.knows(ino)).then_some(ino));
        }
        Ok(files)
    }

    /// Up to `most` files of a directory that are on this shard, are not in the copy and satisfy `may`, in listing
    /// order starting at the name `from`.
    pub fn acquirable_files(
        &self,
        dir: InodeId,
        from: &[u8],
        most: usize,
        may: impl Fn(InodeId) -> bool,
    ) -> Result<Vec<InodeId>, ShardError> {
        let Some(first) = self.dentry(dir, from)? else { return Ok(Vec::new()) };
        let (mut at, end) = (self.keys.cookie(self.fs, dir, first.cookie), self.keys.of_inode(b'K', self.fs, dir).1);
        let mut found = Vec::new();
        loop {
            let page = self.rows.scan(&at, &end, most)?;
            for (_, value) in &page {
                let CookieRecord { ino, kind, .. } = decode("directory entry", value)?;
                let stranger = kind != FileKind::Directory && ino.shard() == self.keys.1 && !self.knows(ino);
                if stranger && may(ino) {
                    found.push(ino);
                }
                if found.len() == most {
                    return Ok(found);
                }
            }
            match page.last() {
                Some((last, _)) if page.len() == most => at = key::after(last),
                _ => return Ok(found),
            }
        }
    }

    /// Adds an acquired file of a delegated directory as a thin file, unless it is already in the copy.
    pub fn adopt(&mut self, ino: InodeId, record: &[u8]) -> Result<(), ShardError> {
        let inode: Inode = decode("inode", record)?;
        if !self.knows(ino) && inode.attr.ino == ino && !inode.is_dir() {
            self.rows.set_inode(Arc::new(inode));
            self.thin.insert(ino);
        }
        Ok(())
    }

    /// Drops a file's extents and extended attributes, keeping its inode. The whole operation log must have been sent.
    pub fn thin_out(&mut self, ino: InodeId) {
        if self.is_file(ino) && (self.thin.insert(ino) | self.with_xattrs.remove(&ino)) {
            self.remove_content(ino);
        }
    }

    fn remove_content(&mut self, ino: InodeId) {
        for table in *b"EJX" {
            self.rows.remove_range(&self.keys.of_inode(table, self.fs, ino));
        }
    }

    /// Whether a file is in the copy with its extents.
    pub fn has_full_file(&self, ino: InodeId) -> bool {
        self.is_file(ino) && !self.thin.contains(&ino)
    }

    /// The size of the copy in bytes.
    pub fn bytes(&self) -> usize {
        self.rows.bytes()
    }

    /// Removes a directory that is no longer delegated. Its files stay until they are dropped individually.
    pub fn remove_directory(&mut self, dir: InodeId) {
        self.remove_names(dir);
        self.leave(dir);
    }

    /// [`Self::remove_directory`] for a directory that will be delegated again: keeps the entries of the last few.
    pub fn leave_directory(&mut self, dir: InodeId) {
        let Some(inode) = self.rows.record(dir) else { return };
        let known = CachedEntries { era: self.era, names: inode.attr.size, next_cookie: inode.next_cookie };
        self.leave(dir);
        self.left.push_back((dir, known));
        if self.left.len() > MAX_FORMER_DIRECTORIES {
            self.evict_former_directory();
        }
    }

    /// Describes the entries kept for a directory that was [left](Self::leave_directory).
    pub fn known_names(&self, dir: InodeId) -> Option<CachedEntries> {
        self.left.iter().find(|(left, _)| *left == dir).map(|(_, known)| *known)
    }

    /// Drops the kept entries of the oldest formerly delegated directory. Returns false if there is none.
    pub fn evict_former_directory(&mut self) -> bool {
        let Some((dir, _)) = self.left.pop_front() else { return false };
        self.remove_names(dir);
        true
    }

    fn remove_names(&mut self, dir: InodeId) {
        for table in *b"DK" {
            self.rows.remove_range(&self.keys.of_inode(table, self.fs, dir));
        }
    }

    fn leave(&mut self, dir: InodeId) {
        self.rows.remove_inode(dir);
        self.opens.forget(self.fs, dir);
        self.directories.remove(&dir);
    }

    /// Drops a file that the shard or another client is about to change. Its directory entry stays.
    pub fn forget_file(&mut self, ino: InodeId) {
        self.remove_content(ino);
        self.rows.remove_inode(ino);
        self.unlist(ino);
        self.opens.forget(self.fs, ino);
    }

    fn unlist(&mut self, ino: InodeId) {
        for files in [&mut self.thin, &mut self.with_xattrs, &mut self.loose] {
            files.remove(&ino);
        }
    }

    /// Applies an entry that the shard added to a delegated directory. `dir` holds the directory's new attributes.
    pub fn name_made(&mut self, dir: &Attr, name: &Bytes, ino: InodeId, kind: FileKind) -> Result<(), ShardError> {
        self.change_directory(dir, |tx, fs, inode| {
            dir::insert(tx, fs, inode, name, ino, kind);
            Ok(())
        })
    }

    /// Applies the shard's removal of an entry from a delegated directory. `dir` holds the directory's new attributes.
    pub fn name_removed(&mut self, dir: &Attr, name: &Bytes) -> Result<(), ShardError> {
        let of = dir.ino;
        self.change_directory(dir, |tx, fs, inode| {
            if let Some(dentry) = dir::find_held(tx, fs, of, name)? {
                dir::remove(tx, fs, inode, name, &dentry);
            }
            Ok(())
        })
    }

    fn change_directory(
        &mut self,
        now: &Attr,
        change: impl FnOnce(&mut Tx<'_>, FsId, &mut Inode) -> Result<(), Fault>,
    ) -> Result<(), ShardError> {
        let Some(mut inode) = self.rows.record(now.ino).map(|inode| Inode::clone(inode)) else { return Ok(()) };
        let mut tx = self.rows.view(self.shard_count, now.ctime);
        match change(&mut tx, self.fs, &mut inode) {
            Ok(()) => {}
            Err(Fault::Broken(error)) => return Err(error),
            Err(Fault::Refused(error)) => {
                return Err(ShardError::Corrupt { what: "delegated directory", reason: error.to_string() });
            }
        }
        inode.attr = *now;
        tx.set_inode(self.fs, &inode);
        let rows = tx.into_rows();
        self.rows.write(rows)
    }

    /// Serves a read from the copy; `None` if it must go to the shard.
    pub fn read(&mut self, cred: &Cred, op: &ReadOp) -> Option<MetaReply> {
        let here = match op {
            ReadOp::Lookup { parent: dir, .. } | ReadOp::ReadDir { dir, .. } | ReadOp::ReadPart { part: dir, .. } => {
                self.has_directory(*dir)
            }
            ReadOp::Close { ino, .. } => self.opens.holds(self.fs, self.session, *ino),
            ReadOp::GetAttr { ino } | ReadOp::QuotaDir { ino } | ReadOp::Open { ino, .. } => self.knows(*ino),
            ReadOp::GetXattr { ino, .. } | ReadOp::ListXattr { ino } if self.with_xattrs.contains(ino) => true,
            // For a delegated directory or a thin file, the copy has the ACLs, which are in the inode, but no other
            // extended attributes.
            ReadOp::GetXattr { ino, name } if self.has_directory(*ino) || self.thin.contains(ino) => {
                acl::is_list(name) && self.knows(*ino)
            }
            ReadOp::ReadLink { ino } | ReadOp::Exclusive { ino, .. } => self.is_file(*ino),
            ReadOp::WriteLease { ino, .. } => self.is_file(*ino),
            ReadOp::Class { ino } => self.has_full_file(*ino),
            ReadOp::Permissions { dir: ino } | ReadOp::Charge { ino, .. } => self.knows(*ino),
            ReadOp::GetXattr { ino, .. } | ReadOp::ListXattr { ino } | ReadOp::Extents { ino, .. } => {
                self.has_full_file(*ino)
            }
            ReadOp::Statfs
            | ReadOp::Register { .. }
            | ReadOp::Delegate { .. }
            | ReadOp::Quotas { .. }
            | ReadOp::OwnerUsage { .. }
            | ReadOp::GrantQuota { .. }
            | ReadOp::Owners { .. }
            | ReadOp::Adopt { .. }
            | ReadOp::Acquire { .. }
            | ReadOp::ListSubtrees { .. }
            | ReadOp::DelegateSubtrees { .. }
            | ReadOp::GetAttrs { .. }
            | ReadOp::CloseAll { .. }
            | ReadOp::CheckUse { .. }
            | ReadOp::Split { .. }
            | ReadOp::PartAttr { .. }
            | ReadOp::OpenNext { .. }
            | ReadOp::Layout { .. }
            | ReadOp::ReadSorted { .. }
            | ReadOp::Above { .. }
            | ReadOp::Movable { .. }
            | ReadOp::FrozenInodes { .. }
            | ReadOp::FrozenLookup { .. }
            | ReadOp::Snapshot(_)
            | ReadOp::Dedup(_)
            | ReadOp::Fsck(_) => false,
        };
        if !here {
            return None;
        }
        let tx = self.rows.view(self.shard_count, Timestamp::default());
        let reader = Reader { tx, fs: self.fs, session: self.session, cred };
        let reply = reader.read(op, &mut self.opens).unwrap_or_else(|fault| MetaReply::Error(fault.into()));
        // Discard the closes: the copy has no orphans to reap.
        self.opens.take_closed();
        match (reply, op) {
            // The caller must get the directory's split layout from the shard.
            (MetaReply::Error(MetaError::Split { .. }), _) => None,
            (MetaReply::Extents { attr, .. }, ReadOp::Open { ino, .. }) if self.thin.contains(ino) => {
                Some(MetaReply::Attr(attr))
            }
            (reply, _) => Some(reply),
        }
    }

    /// Runs a mutation locally if the copy has all it needs. `now` is the client's estimate of the shard's time.
    /// `number` is an unused inode number from the session's reserved range, for an inode that the mutation creates.
    pub fn run(&mut self, now: Timestamp, number: Option<InodeId>, cred: &Cred, op: &MutateOp) -> LocalRun {
        self.is_whole(op).and_then(|dir| self.try_run(dir, now, number, cred, op)).unwrap_or_else(broken)
    }

    fn try_run(
        &mut self,
        dir: Option<InodeId>,
        now: Timestamp,
        number: Option<InodeId>,
        cred: &Cred,
        op: &MutateOp,
    ) -> Result<LocalRun, ShardError> {
        let Some(dir) = dir else { return Ok(LocalRun::Elsewhere) };
        if number.is_none() && matches!(op, MutateOp::Mkdir { .. }) {
            return Ok(LocalRun::NeedsNumber);
        }
        let victim = self.victim(op)?;
        self.lone.take_if(|ino| victim == Some(*ino));
        let linked = if let MutateOp::Link { ino, .. } = op { Some(*ino) } else { None };
        let (moved, into) = match op {
            MutateOp::Rename { parent, name, new_parent, .. } => (self.find(*parent, name), Some(*new_parent)),
            _ => (None, None),
        };
        // Timestamps never go backwards.
        let changed = [Some(dir), linked, victim, moved, into].into_iter().flatten();
        let now = changed.filter_map(|ino| self.rows.record(ino)).fold(now, |now, inode| now.max(inode.attr.ctime));
        let mut tx = self.rows.view(self.shard_count, now);
        tx.given = number;
        tx.closed = victim.into_iter().collect();
        let id = OpId { session: self.session, sequence: 0 };
        let opens = matches!(op, MutateOp::Create { open: true, .. });
        let op = match op {
            // The shard learns of the open only when it needs to, so the logged create does not open the file.
            MutateOp::Create { parent, name, node, mode, exclusive, open: true, content } => {
                let (parent, name, node, content) = (*parent, name.clone(), node.clone(), content.clone());
                MutateOp::Create { parent, name, node, mode: *mode, exclusive: *exclusive, open: false, content }
            }
            op => op.clone(),
        };
        let mutation = Mutation { fs: self.fs, id, acknowledged_below: 0, cred: cred.clone(), op };
        let outcome = ops::mutate(&mut tx, &mutation, &[]);
        if outcome.is_ok() && quota::grows_any(&tx, &self.over)? {
            // Only the shard knows the current budget, so it decides.
            return Ok(LocalRun::Elsewhere);
        }
        let reply = match outcome {
            Ok(Outcome::Done(reply)) => reply,
            Ok(Outcome::Pending(_)) | Err(Fault::Refused(MetaError::Split { .. })) => return Ok(LocalRun::Elsewhere),
            Err(Fault::Refused(error)) => return Ok(LocalRun::Done(MetaReply::Error(error), None)),
            Err(Fault::Broken(error)) => return Err(error),
        };
        let made = match &reply {
            MetaReply::Entry { ino, created: true, .. } if linked.is_none() => Some(*ino),
            _ => None,
        };
        if made.is_some() && number.is_none() {
            return Ok(LocalRun::NeedsNumber);
        }
        if tx.is_empty() {
            return Ok(LocalRun::Done(reply, None));
        }
        let rows = tx.into_rows();
        self.rows.write(rows)?;
        if let (Some(ino), true) = (made, opens) {
            self.opens.opened(self.fs, self.session, ino);
        }
        match (&mutation.op, made, victim) {
            (MutateOp::Mkdir { .. }, Some(ino), _) => drop(self.directories.insert(ino)),
            (MutateOp::Rmdir { .. }, _, Some(ino)) => drop(self.directories.remove(&ino)),
            (MutateOp::Link { ino, .. }, ..) if self.knows(*ino) => drop(self.loose.insert(*ino)),
            (MutateOp::Rename { new_parent, .. }, ..) if !self.has_directory(*new_parent) => {
                self.loose.extend(moved.filter(|ino| self.rows.record(*ino).is_some()));
            }
            (_, _, Some(ino)) if !self.knows(ino) => self.unlist(ino),
            _ => {}
        }
        let mut logged = LoggedOp { now, ino: made, cred: mutation.cred, op: mutation.op };
        if let (MutateOp::Create { mode, .. } | MutateOp::Mkdir { mode, .. }, Some(attr)) =
            (&mut logged.op, made.and_then(|ino| self.attr(ino)))
        {
            // The result is the same in this directory, and no more open if a replay finds another default ACL there.
            *mode = (mode.mode & !0o777 | attr.mode & 0o777).into();
        }
        Ok(LocalRun::Done(reply, Some(Box::new(logged))))
    }

    /// If a mutation can run locally, returns the inode whose ctime is the lower bound for its timestamp.
    fn is_whole(&self, op: &MutateOp) -> Result<Option<InodeId>, ShardError> {
        if !is_loggable(op) {
            return Ok(None);
        }
        let whole = match op {
            MutateOp::Create { parent, .. } => self.has_directory(*parent).then_some(*parent),
            MutateOp::Mkdir { parent, .. } => {
                (*parent != InodeId::ROOT && self.has_directory(*parent)).then_some(*parent)
            }
            MutateOp::Rmdir { parent, name, .. } => {
                let known = |dentry: Dentry| self.knows(dentry.ino) && !self.opens.is_open(self.fs, dentry.ino);
                let may = self.has_directory(*parent) && self.dentry(*parent, name)?.is_none_or(known);
                may.then_some(*parent)
            }
            MutateOp::Link { ino, parent, .. } => {
                (self.has_directory(*parent) && self.is_file(*ino)).then_some(*parent)
            }
            MutateOp::Unlink { parent, name } => {
                let is_lone = |dentry: Dentry| self.lone == Some(dentry.ino);
                let may = self.has_directory(*parent)
                    && (self.can_remove_locally(*parent, name)? || self.dentry(*parent, name)?.is_some_and(is_lone));
                may.then_some(*parent)
            }
            MutateOp::Rename { parent, name, new_parent, new_name, .. } => {
                let here = self.has_directory(*parent) && self.has_directory(*new_parent);
                let moved = here && self.dentry(*parent, name)?.is_none_or(|d| self.is_file(d.ino));
                let may = moved && self.can_remove_locally(*new_parent, new_name)?;
                may.then_some(*parent)
            }
            MutateOp::Commit { ino, extents, behind, .. } => {
                // If the writer is still waiting, only inline data is committed locally; for the rest the shard checks
                // the quota.
                let here = extents.iter().all(|extent| *behind || matches!(extent.location, Location::Inline(_)));
                (here && self.has_full_file(*ino)).then_some(*ino)
            }
            MutateOp::CommitAll { files, .. } => {
                let here = files.iter().all(|file| self.has_full_file(file.ino));
                let last_change = |ino: &InodeId| self.attr(*ino).map(|attr| attr.ctime);
                files.iter().map(|file| file.ino).max_by_key(last_change).filter(|_| here)
            }
            // The shard cannot refuse a logged reservation, so it must be small, with plenty of space left.
            MutateOp::Reserve { ino, range, free_bytes, .. } => {
                let fits =
                    range.len <= limits::LOGGED_RESERVE_BYTES && *free_bytes >= limits::LOGGED_RESERVE_FREE_BYTES;
                (fits && self.has_full_file(*ino)).then_some(*ino)
            }
            // The ACLs are in the inode.
            MutateOp::SetXattr { ino, name, .. } | MutateOp::RemoveXattr { ino, name } => {
                let has_row =
                    if self.with_xattrs.contains(ino) { loose::is_plain_xattr(name) } else { self.has_full_file(*ino) };
                let here = has_row || self.knows(*ino) && acl::is_list(name);
                here.then_some(*ino)
            }
            // A thin file lacks the extents that truncation removes and the capability that an owner change drops.
            MutateOp::SetAttr { ino, set } if self.thin.contains(ino) => {
                let capability = self.attr(*ino).is_some_and(|attr| attr.capability);
                (self.knows(*ino) && set.size.is_none() && !capability).then_some(*ino)
            }
            MutateOp::SetAttr { ino, .. } | MutateOp::Accessed { ino, .. } => self.knows(*ino).then_some(*ino),
            _ => None,
        };
        Ok(whole)
    }

    /// Whether the name is unused, or refers to a closed file in the copy that can be unlinked locally.
    fn can_remove_locally(&self, dir: InodeId, name: &[u8]) -> Result<bool, ShardError> {
        Ok(self.dentry(dir, name)?.is_none_or(|d| self.is_file(d.ino) && !self.opens.is_open(self.fs, d.ino)))
    }

    fn victim(&self, op: &MutateOp) -> Result<Option<InodeId>, ShardError> {
        let Some((dir, name)) = op.victim() else { return Ok(None) };
        Ok(self.dentry(dir, name)?.map(|dentry| dentry.ino))
    }

    fn is_file(&self, ino: InodeId) -> bool {
        self.knows(ino) && !self.has_directory(ino)
    }

    pub(crate) fn dentry(&self, dir: InodeId, name: &[u8]) -> Result<Option<Dentry>, ShardError> {
        let bytes = self.rows.get(&self.keys.dentry(self.fs, dir, name))?;
        bytes.map(|bytes| decode("dentry", &bytes)).transpose()
    }
}

fn broken(error: ShardError) -> LocalRun {
    LocalRun::Done(MetaReply::Error(MetaError::Storage { reason: error.to_string() }), None)
}
