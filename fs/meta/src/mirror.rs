//! A client's own copy of the directories of a shard that are delegated to it.
//!
//! It holds each such directory (or part of one that is split, which is a directory here as everywhere) with all its names,
//! and of the inodes behind the names those that the client has made itself since, directories too: nobody else has ever seen them; and files of others that it has *adopted*, under exclusive
//! leases. Of some files, adopted ones among them, only the record is here, without bytes and extended attributes: they are
//! *thin*. So all that is made below a delegated directory is in
//! the same shard, but what is made in the root is spread over all. What can be told or done with these alone is told and done here, by the
//! code that does it on the shard; the shard does it again when it is sent the [`LoggedOp`], with the same time and the
//! same inode number, and comes to the same. Everything else is `None`: for the shard.
//!
//! Invariants: between the client's calls to the shard, what is here equals what the shard has once it has done what was
//! logged; an inode here has one name, or is a directory. The caller keeps it so: before the shard changes an inode that
//! is here it has everything logged sent, and after it, it says what has become of it ([`Mirror::name_made`],
//! [`Mirror::name_removed`]) or forgets it ([`Mirror::forget_file`], [`Mirror::remove_directory`]).

mod rows;

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use forebay_types::{Attr, Cred, FileKind, FsId, InodeId, Location, OpId, Owner, SessionId, ShardId, Timestamp};
use forebay_wire::meta::{
    Delegated, LoggedOp, MetaError, MetaReply, MutateOp, Mutation, NamesKnown, OwnerUsage, ReadOp,
};

use crate::error::{Fault, ShardError};
use crate::key::{Keys, Slot};
use crate::open::OpenTable;
use crate::ops::{self, logged::is_loggable};
use crate::read::Reader;
use crate::record::{CookieRecord, Dentry, Inode, decode, encode};
use crate::session::Outcome;
use crate::store::Store;
use crate::tx::Tx;
use crate::{acl, dir, key, quota};
use rows::Rows;

/// Directories that are left with their names, at most.
const MOST_LEFT: usize = 4;

/// What became of a mutation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Run {
    /// It is for the shard.
    Elsewhere,
    /// It makes an inode, and was given no number for it.
    NeedsNumber,
    /// It is answered; where it has changed anything, the shard is to be sent this.
    Done(MetaReply, Option<Box<LoggedOp>>),
}

/// See the module.
#[derive(Debug)]
pub struct Mirror {
    pub(crate) rows: Rows,
    keys: Keys,
    shard_count: u16,
    fs: FsId,
    session: SessionId,
    opens: OpenTable,
    directories: BTreeSet<InodeId>,
    /// Files of which only the record is here.
    thin: BTreeSet<InodeId>,
    /// A file of another shard that may lose its name here: it has no other.
    lone: Option<InodeId>,
    /// Those who may not grow, as far as is known.
    over: BTreeSet<Owner>,
    /// [`Delegated::era`] as it was last told.
    era: u64,
    /// Directories that are not delegated any more and whose names are kept, the oldest first.
    left: VecDeque<(InodeId, NamesKnown)>,
}

impl Mirror {
    /// What the record of a file counts for in [`Self::bytes`].
    pub const RECORD_BYTES: usize = rows::INODE_BYTES;

    /// Nothing is delegated yet.
    #[must_use]
    pub fn new(fs: FsId, session: SessionId, shard: ShardId, shard_count: u16) -> Self {
        let keys = Keys(Slot::FIRST, shard);
        Self {
            rows: Rows::new(keys, fs),
            keys,
            shard_count,
            fs,
            session,
            opens: OpenTable::new(),
            directories: BTreeSet::new(),
            thin: BTreeSet::new(),
            lone: None,
            over: BTreeSet::new(),
            era: 0,
            left: VecDeque::new(),
        }
    }

    /// A directory is delegated. One of which only the new names are told must be [known](Self::known_names) as that says.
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

    /// Some owners may not grow any more: what they add is for the shard from now on.
    pub fn note_over(&mut self, owners: impl IntoIterator<Item = Owner>) {
        self.over.extend(owners);
    }

    /// Those who may not grow, as far as is known.
    pub fn over(&self) -> impl Iterator<Item = Owner> {
        self.over.iter().copied()
    }

    /// What the shard has of some owners, in their order: those who may grow are over no more.
    pub fn note_usage(&mut self, owners: &[Owner], usage: &[OwnerUsage]) {
        for (owner, usage) in owners.iter().zip(usage) {
            if !quota::is_tight(usage) {
                self.over.remove(owner);
            }
        }
    }

    /// Those whom an inode here counts for.
    pub fn owners(&self, ino: InodeId) -> impl Iterator<Item = Owner> {
        self.rows.record(ino).into_iter().flat_map(|inode| quota::owners(inode))
    }

    /// Whether those whom an inode here counts for may grow, as far as is known.
    #[must_use]
    pub fn may_grow(&self, ino: InodeId) -> bool {
        self.rows.record(ino).is_some() && self.owners(ino).all(|owner| !self.over.contains(&owner))
    }

    /// Directories that are delegated.
    pub fn directories(&self) -> impl Iterator<Item = InodeId> {
        self.directories.iter().copied()
    }

    /// Whether a directory is delegated.
    #[must_use]
    pub fn has_directory(&self, dir: InodeId) -> bool {
        self.directories.contains(&dir)
    }

    /// Whether an inode is here: a delegated directory, or something that was made in one.
    #[must_use]
    pub fn knows(&self, ino: InodeId) -> bool {
        self.rows.record(ino).is_some()
    }

    /// Attributes of an inode that is here.
    #[must_use]
    pub fn attr(&self, ino: InodeId) -> Option<Attr> {
        self.rows.record(ino).map(|inode| inode.attr)
    }

    /// Whether the session has opened an inode here.
    #[must_use]
    pub fn is_open(&self, ino: InodeId) -> bool {
        self.opens.is_open(self.fs, ino)
    }

    /// What has a name in a delegated directory.
    #[must_use]
    pub fn find(&self, dir: InodeId, name: &[u8]) -> Option<InodeId> {
        if !self.has_directory(dir) {
            return None;
        }
        self.dentry(dir, name).ok()?.map(|dentry| dentry.ino)
    }

    /// The next name to go may be that of this file of another shard. It has no other, and nobody here has it open.
    pub fn note_lone(&mut self, ino: InodeId) {
        self.lone = Some(ino);
    }

    /// Files of a directory that are here.
    pub fn files_of(&self, dir: InodeId) -> Result<Vec<InodeId>, ShardError> {
        let (start, end) = self.keys.of_inode(b'D', self.fs, dir);
        let mut files = Vec::new();
        for (_, value) in self.rows.scan(&start, &end, usize::MAX)? {
            let Dentry { ino, kind, .. } = decode("dentry", &value)?;
            files.extend((kind != FileKind::Directory && self.knows(ino)).then_some(ino));
        }
        Ok(files)
    }

    /// Files of a directory that are of this shard and not here, in the order of its listing from a name on, as far as
    /// they `may` be.
    pub fn strangers(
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

    /// A file of a delegated directory is the client's to change too; nothing happens where it is here already.
    pub fn adopt(&mut self, ino: InodeId, record: &[u8]) -> Result<(), ShardError> {
        let inode: Inode = decode("inode", record)?;
        if !self.knows(ino) && inode.attr.ino == ino && !inode.is_dir() {
            self.rows.set_inode(Arc::new(inode));
            self.thin.insert(ino);
        }
        Ok(())
    }

    /// Only a file's record stays here. Only while everything logged has been sent.
    pub fn thin_out(&mut self, ino: InodeId) {
        if self.is_file(ino) && self.thin.insert(ino) {
            self.remove_content(ino);
        }
    }

    fn remove_content(&mut self, ino: InodeId) {
        for table in [b'E', b'J', b'X'] {
            self.rows.remove_range(&self.keys.of_inode(table, self.fs, ino));
        }
    }

    /// Whether a file is here with its bytes.
    #[must_use]
    pub fn is_whole_file(&self, ino: InodeId) -> bool {
        self.is_file(ino) && !self.thin.contains(&ino)
    }

    /// Bytes kept.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.rows.bytes()
    }

    /// A directory is not delegated any more. Its files stay until they are forgotten themselves.
    pub fn remove_directory(&mut self, dir: InodeId) {
        self.remove_names(dir);
        self.leave(dir);
    }

    /// [`Self::remove_directory`] of one that is going to be delegated again: its names are kept, as one of a few.
    pub fn leave_directory(&mut self, dir: InodeId) {
        let Some(inode) = self.rows.record(dir) else { return };
        let known = NamesKnown { era: self.era, names: inode.attr.size, next_cookie: inode.next_cookie };
        self.leave(dir);
        self.left.push_back((dir, known));
        if self.left.len() > MOST_LEFT {
            self.forget_left();
        }
    }

    /// What is known of the names of a directory that was [left](Self::leave_directory).
    #[must_use]
    pub fn known_names(&self, dir: InodeId) -> Option<NamesKnown> {
        self.left.iter().find(|(left, _)| *left == dir).map(|(_, known)| *known)
    }

    /// Forgets the names of the directory that was left first; whether there was one.
    pub fn forget_left(&mut self) -> bool {
        let Some((dir, _)) = self.left.pop_front() else { return false };
        self.remove_names(dir);
        true
    }

    fn remove_names(&mut self, dir: InodeId) {
        for table in [b'D', b'K'] {
            self.rows.remove_range(&self.keys.of_inode(table, self.fs, dir));
        }
    }

    fn leave(&mut self, dir: InodeId) {
        self.rows.remove_inode(dir);
        self.opens.close(self.fs, self.session, dir, u64::MAX);
        self.directories.remove(&dir);
    }

    /// The shard is about to change a file by itself, or others may. What is known of its name stays.
    pub fn forget_file(&mut self, ino: InodeId) {
        self.remove_content(ino);
        self.rows.remove_inode(ino);
        self.thin.remove(&ino);
        self.opens.close(self.fs, self.session, ino, u64::MAX);
    }

    /// The shard has put a name into a delegated directory, which has these attributes now.
    pub fn name_made(&mut self, dir: &Attr, name: &Bytes, ino: InodeId, kind: FileKind) -> Result<(), ShardError> {
        self.change_directory(dir, |tx, fs, inode| {
            dir::insert(tx, fs, inode, name, ino, kind);
            Ok(())
        })
    }

    /// The shard has taken a name from a delegated directory, which has these attributes now.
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

    /// Answers a read, if it can be answered from what is here.
    pub fn read(&mut self, cred: &Cred, op: &ReadOp) -> Option<MetaReply> {
        let here = match op {
            ReadOp::Lookup { parent: dir, .. } | ReadOp::ReadDir { dir, .. } | ReadOp::ReadPart { part: dir, .. } => {
                self.has_directory(*dir)
            }
            ReadOp::Close { ino, .. } => self.opens.holds(self.fs, self.session, *ino),
            ReadOp::GetAttr { ino } | ReadOp::QuotaDir { ino } | ReadOp::Open { ino, .. } => self.knows(*ino),
            // A delegated directory's lists are in its inode; its other extended attributes are not here.
            // Nor are those of a thin file.
            ReadOp::GetXattr { ino, name } if self.has_directory(*ino) || self.thin.contains(ino) => {
                acl::is_list(name) && self.knows(*ino)
            }
            ReadOp::ReadLink { ino } | ReadOp::Exclusive { ino, .. } => self.is_file(*ino),
            ReadOp::GetXattr { ino, .. } | ReadOp::ListXattr { ino } | ReadOp::Extents { ino, .. } => {
                self.is_whole_file(*ino)
            }
            ReadOp::Statfs
            | ReadOp::Introduce { .. }
            | ReadOp::Delegate { .. }
            | ReadOp::Quotas { .. }
            | ReadOp::OwnerUsage { .. }
            | ReadOp::Owners { .. }
            | ReadOp::Adopt { .. }
            | ReadOp::GetAttrs { .. }
            | ReadOp::CloseAll { .. }
            | ReadOp::OpenNext { .. }
            | ReadOp::Layout { .. }
            | ReadOp::Above { .. }
            | ReadOp::Movable { .. }
            | ReadOp::FrozenInodes { .. }
            | ReadOp::FrozenLookup { .. }
            | ReadOp::Fsck(_) => false,
        };
        if !here {
            return None;
        }
        let tx = self.rows.view(self.shard_count, Timestamp::default());
        let reader = Reader { tx, fs: self.fs, session: self.session, cred };
        let reply = reader.read(op, &mut self.opens).unwrap_or_else(|fault| MetaReply::Error(fault.into()));
        // What has no name and is open is not here.
        self.opens.take_closed();
        match (reply, op) {
            // Its caller has to hear from the shard how the directory is split.
            (MetaReply::Error(MetaError::Split { .. }), _) => None,
            (MetaReply::Extents { attr, .. }, ReadOp::Open { ino, .. }) if self.thin.contains(ino) => {
                Some(MetaReply::Attr(attr))
            }
            (reply, _) => Some(reply),
        }
    }

    /// Carries a mutation out, if that can be done with what is here. `now`: the shard's time as far as it is known;
    /// `number`: for the inode that it makes, of those set aside for the session and not used yet.
    pub fn run(&mut self, now: Timestamp, number: Option<InodeId>, cred: &Cred, op: &MutateOp) -> Run {
        match self.try_run(now, number, cred, op) {
            Ok(run) => run,
            Err(error) => Run::Done(MetaReply::Error(MetaError::Storage { reason: error.to_string() }), None),
        }
    }

    fn try_run(
        &mut self,
        now: Timestamp,
        number: Option<InodeId>,
        cred: &Cred,
        op: &MutateOp,
    ) -> Result<Run, ShardError> {
        let Some(dir) = self.is_whole(op)? else { return Ok(Run::Elsewhere) };
        if number.is_none() && matches!(op, MutateOp::Mkdir { .. }) {
            return Ok(Run::NeedsNumber);
        }
        let victim = self.victim(op)?;
        // Nothing takes place before what was there already.
        let now = self.attr(dir).map_or(now, |attr| now.max(attr.ctime));
        let mut tx = self.rows.view(self.shard_count, now);
        tx.given = number;
        tx.closed = victim.into_iter().collect();
        let id = OpId { session: self.session, sequence: 0 };
        let opens = matches!(op, MutateOp::Create { open: true, .. });
        let op = match op {
            // The shard hears of what is open when it has to know.
            MutateOp::Create { parent, name, node, mode, exclusive, open: true, content } => {
                let (parent, name, node, content) = (*parent, name.clone(), node.clone(), content.clone());
                MutateOp::Create { parent, name, node, mode: *mode, exclusive: *exclusive, open: false, content }
            }
            op => op.clone(),
        };
        let mutation = Mutation { fs: self.fs, id, acknowledged_below: 0, cred: cred.clone(), op };
        let outcome = ops::mutate(&mut tx, &mutation, &[]);
        if outcome.is_ok() && quota::grows_any(&tx, &self.over)? {
            // The shard knows better, and says so.
            return Ok(Run::Elsewhere);
        }
        let reply = match outcome {
            Ok(Outcome::Done(reply)) => reply,
            Ok(Outcome::Pending(_)) | Err(Fault::Refused(MetaError::Split { .. })) => return Ok(Run::Elsewhere),
            Err(Fault::Refused(error)) => return Ok(Run::Done(MetaReply::Error(error), None)),
            Err(Fault::Broken(error)) => return Err(error),
        };
        let made = match &reply {
            MetaReply::Entry { ino, created: true, .. } => Some(*ino),
            _ => None,
        };
        if made.is_some() && number.is_none() {
            return Ok(Run::NeedsNumber);
        }
        if tx.is_empty() {
            return Ok(Run::Done(reply, None));
        }
        let rows = tx.into_rows();
        self.rows.write(rows)?;
        if let (Some(ino), true) = (made, opens) {
            self.opens.opened(self.fs, self.session, ino);
        }
        match (&mutation.op, made, victim) {
            (MutateOp::Mkdir { .. }, Some(ino), _) => drop(self.directories.insert(ino)),
            (MutateOp::Rmdir { .. }, _, Some(ino)) => drop(self.directories.remove(&ino)),
            (_, _, Some(ino)) if !self.knows(ino) => drop(self.thin.remove(&ino)),
            _ => {}
        }
        let logged = LoggedOp { now, ino: made, cred: mutation.cred, op: mutation.op };
        Ok(Run::Done(reply, Some(Box::new(logged))))
    }

    /// An inode whose times it goes by, where a mutation can be carried out with what is here.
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
            MutateOp::Unlink { parent, name } => {
                let is_lone = |dentry: Dentry| self.lone == Some(dentry.ino);
                let may = self.has_directory(*parent)
                    && (self.may_go(*parent, name)? || self.dentry(*parent, name)?.is_some_and(is_lone));
                may.then_some(*parent)
            }
            MutateOp::Rename { parent, name, new_parent, new_name, .. } => {
                let here = self.has_directory(*parent) && self.has_directory(*new_parent);
                let moved = here && self.dentry(*parent, name)?.is_none_or(|d| self.is_file(d.ino));
                let may = moved && self.may_go(*new_parent, new_name)?;
                may.then_some(*parent)
            }
            MutateOp::Commit { ino, extents, behind, .. } => {
                // Whose writer waits is for the shard to say whether there is room.
                let here = extents.iter().all(|extent| *behind || matches!(extent.location, Location::Inline(_)));
                (here && self.is_whole_file(*ino)).then_some(*ino)
            }
            MutateOp::CommitAll { files, .. } => {
                let here = files.iter().all(|file| self.is_whole_file(file.ino));
                let last_change = |ino: &InodeId| self.attr(*ino).map(|attr| attr.ctime);
                files.iter().map(|file| file.ino).max_by_key(last_change).filter(|_| here)
            }
            // Of the directory itself not everything is here.
            MutateOp::SetXattr { ino, .. } | MutateOp::RemoveXattr { ino, .. } => {
                self.is_whole_file(*ino).then_some(*ino)
            }
            // What is cut off, and the capability that goes with an owner, are not here.
            MutateOp::SetAttr { ino, set } if self.thin.contains(ino) => {
                let capability = self.attr(*ino).is_some_and(|attr| attr.capability);
                (self.knows(*ino) && set.size.is_none() && !capability).then_some(*ino)
            }
            MutateOp::SetAttr { ino, .. } | MutateOp::Accessed { ino, .. } => self.knows(*ino).then_some(*ino),
            _ => None,
        };
        Ok(whole)
    }

    /// Whether what has a name, if anything, may lose it here.
    fn may_go(&self, dir: InodeId, name: &[u8]) -> Result<bool, ShardError> {
        Ok(self.dentry(dir, name)?.is_none_or(|d| self.is_file(d.ino) && !self.opens.is_open(self.fs, d.ino)))
    }

    fn victim(&self, op: &MutateOp) -> Result<Option<InodeId>, ShardError> {
        let (dir, name) = match op {
            MutateOp::Unlink { parent, name } | MutateOp::Rmdir { parent, name, .. } => (*parent, name),
            MutateOp::Rename { new_parent, new_name, .. } => (*new_parent, new_name),
            _ => return Ok(None),
        };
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
