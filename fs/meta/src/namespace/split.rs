//! Split directories: entries are spread by name hash over partitions (*parts*), so that no one shard holds all of a
//! large directory.
//!
//! A partition is a directory inode without a name. The directory itself is the first partition. The others are on
//! other shards and handle their entries like any directory, so a file created in a partition lives on that partition's
//! shard. Partitions hold copies of the attributes that determine permissions and inheritance (`PartFacts`). A change
//! to those is answered once all partitions have it ([`crate::txn::spread`]).
//!
//! Entries move in byte order, one window at a time ([`crate::txn::split`]). Names before the boundary `until` are in
//! their partitions, the others are in the directory, and those in the window are `Busy`. An entry reaches its
//! partition before `until` passes it. No client looks for it there until the directory's shard has returned the new
//! `until`, which it does only after all leases on the old state have ended. So no entry is ever missed or changed in
//! two places.
//!
//! Moved entries keep their cookies, so a listing that merges all partitions by cookie returns each entry once,
//! whenever it moves. Entries added to a partition get higher cookies.
//!
//! A partition counts neither as an inode nor against any quota; its directory does.

use bytes::Bytes;
use forebay_env::{Kv, Pair};
use forebay_types::{Attr, Errno, FileKind, FsId, InodeId, ShardId, Timestamp};
use forebay_wire::meta::split::{FIRST_PART_COOKIE, PARTS_MAX, part_of};
use forebay_wire::meta::{Layout, MetaError, MetaReply, MovedName, PartFacts, TxnId};
use serde::{Deserialize, Serialize};

use crate::error::Fault;
use crate::key::Range;
use crate::namespace::access::Inherited;
use crate::namespace::dir::{self, NewInode};
use crate::record::{Dentry, Inode, decode};
use crate::shard::Shard;
use crate::tx::Tx;
use crate::txn::{self, Plan};

/// The number of entries per window, including those that stay. Only tests use other values.
pub const SPLIT_WINDOW: usize = 2048;
/// Cookies reserved for entries created while the directory is being split.
const COOKIES_KEPT: u64 = 1 << 36;
/// The minimum and maximum number of partitions.
const MIN_PARTS: u16 = 4;
const MAX_PARTS: u16 = 16;

/// Where a directory's entries are stored.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub(crate) enum Names {
    /// The directory is not split.
    #[default]
    Whole,
    /// This is a split directory, and so its first partition.
    Split(Box<Split>),
    /// This is one of the other partitions.
    Part(Part),
}

/// A directory that is split, or is being split.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Split {
    /// All partitions; empty until they have been created.
    pub parts: Vec<InodeId>,
    /// Names before this one are in their partitions; `None` once all are.
    pub until: Option<Bytes>,
    /// The end of the window being moved, which starts at `until`.
    pub moving_to: Option<Bound>,
    /// See [`Layout::moved_below`].
    pub moved_below: u64,
    /// The transaction that runs the split.
    pub txn: Option<TxnId>,
}

/// The end of a window.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) enum Bound {
    Before(Bytes),
    End,
}

impl Bound {
    fn is_after(&self, name: &[u8]) -> bool {
        match self {
            Self::Before(end) => name < end,
            Self::End => true,
        }
    }
}

/// A partition other than the directory itself.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Part {
    pub dir: InodeId,
    pub index: u16,
    pub of: u16,
    /// The version of the directory that its copied attributes come from.
    pub version: u64,
}

impl Split {
    /// Whether all partitions exist, so that they may hold entries.
    pub fn is_announced(&self) -> bool {
        !self.parts.is_empty()
    }

    pub fn layout(&self) -> Layout {
        Layout { parts: self.parts.clone(), until: self.until.clone(), moved_below: self.moved_below }
    }

    /// Whether a name belongs to a partition other than the first.
    pub fn belongs_to_other_part(&self, name: &[u8]) -> bool {
        part_of(name, self.parts.len()) != 0
    }
}

impl Inode {
    pub fn is_part(&self) -> bool {
        matches!(self.names, Names::Part(_))
    }

    /// The directory that clients see: the split directory for a partition, otherwise this inode.
    pub fn home(&self) -> InodeId {
        match &self.names {
            Names::Part(part) => part.dir,
            _ => self.attr.ino,
        }
    }

    /// The split state, if this directory has other partitions.
    pub fn split(&self) -> Option<&Split> {
        match &self.names {
            Names::Split(split) if split.is_announced() => Some(split),
            _ => None,
        }
    }

    /// Whether a split has started and not finished.
    pub fn is_being_split(&self) -> bool {
        matches!(&self.names, Names::Split(split) if split.until.is_some())
    }

    pub fn facts(&self) -> PartFacts {
        let attr = &self.attr;
        PartFacts {
            version: attr.version,
            mode: attr.mode | crate::namespace::frozen::mode_bit(self),
            uid: attr.uid,
            gid: attr.gid,
            class: self.class,
            acl: self.acl.clone(),
            default_acl: self.default_acl.clone(),
            quota_dir: self.quota_dir,
        }
    }
}

/// How far the split of a directory has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SplitProgress {
    /// It has not begun.
    Unsplit {
        /// The directory's size.
        entries: u64,
    },
    /// Partitions are being created or filled.
    Running,
    /// All entries are in their partitions.
    Complete,
}

impl<K: Kv> Shard<K> {
    /// The progress of a directory's split, or `None` if the directory is gone.
    pub fn split_progress(&self, fs: FsId, dir: InodeId) -> Result<Option<SplitProgress>, MetaError> {
        let inode = self.view(Timestamp::default()).inode(fs, dir)?;
        Ok(inode.map(|inode| match inode.names {
            Names::Whole => SplitProgress::Unsplit { entries: inode.attr.size },
            _ if inode.is_being_split() => SplitProgress::Running,
            _ => SplitProgress::Complete,
        }))
    }
}

/// The number of partitions per split directory in a cluster of `shard_count` shards.
pub fn parts_of(shard_count: u16) -> u16 {
    shard_count.checked_next_power_of_two().unwrap_or(MAX_PARTS).clamp(MIN_PARTS, MAX_PARTS)
}

/// Refuses a name that belongs to another partition of the directory, or is being moved there.
pub(crate) fn need_this_partition(dir: &Inode, name: &[u8]) -> Result<(), MetaError> {
    let elsewhere = MetaError::Split { dir: dir.home() };
    match &dir.names {
        Names::Whole => Ok(()),
        Names::Part(part) if part_of(name, part.of.into()) == usize::from(part.index) => Ok(()),
        Names::Part(_) => Err(elsewhere),
        Names::Split(split) if !split.is_announced() || !split.belongs_to_other_part(name) => Ok(()),
        Names::Split(split) => match &split.until {
            Some(until) if name >= until => match &split.moving_to {
                Some(end) if end.is_after(name) => Err(MetaError::Busy),
                _ => Ok(()),
            },
            _ => Err(elsewhere),
        },
    }
}

/// Whether an entry stored here belongs to another partition, so that lookups would miss it.
pub(crate) fn is_misplaced(names: &Names, name: &[u8]) -> bool {
    match names {
        Names::Whole => false,
        Names::Part(part) => part_of(name, part.of.into()) != usize::from(part.index),
        Names::Split(split) => {
            let moved = split.until.as_ref().is_none_or(|until| name < until);
            split.is_announced() && moved && split.belongs_to_other_part(name)
        }
    }
}

/// Whether a directory should be split.
pub(crate) fn needs_split(tx: &Tx<'_>, dir: &Inode) -> bool {
    dir.attr.size > tx.split_threshold
        && tx.shard_count > 1
        && dir.next_cookie < FIRST_PART_COOKIE - COOKIES_KEPT
        && match &dir.names {
            Names::Whole => true,
            Names::Split(split) => split.until.is_some() && split.txn.is_none(),
            Names::Part(_) => false,
        }
}

/// Starts a split, or resumes one whose transaction was lost.
pub(crate) fn begin(tx: &mut Tx<'_>, fs: FsId, dir: InodeId, parts: u16, threshold: u64) -> Result<MetaReply, Fault> {
    let mut inode = dir::need_inode(tx, fs, dir)?;
    let fits = inode.is_dir() && inode.attr.nlink > 0 && inode.dying.is_none();
    if !fits || inode.next_cookie >= FIRST_PART_COOKIE - COOKIES_KEPT || crate::ops::purge::has_begun(tx, fs)? {
        return Ok(MetaReply::Done);
    }
    let is_unconditional = tx.is_level_five && threshold == 0;
    let known = match &inode.names {
        // It has shrunk since, perhaps in the same batch of a client's log that took it over the threshold.
        Names::Whole if inode.attr.size <= threshold && !is_unconditional => return Ok(MetaReply::Done),
        Names::Whole if (2..=PARTS_MAX).contains(&parts) && tx.shard_count > 1 => Vec::new(),
        Names::Split(split) if split.until.is_some() && split.txn.is_none() => split.parts.clone(),
        _ => return Ok(MetaReply::Done),
    };
    let id = txn::begin(tx)?;
    match &mut inode.names {
        Names::Split(split) if split.is_announced() => split.txn = Some(id),
        names => {
            let until = Some(Bytes::new());
            let (parts, moving_to, txn) = (Vec::new(), None, Some(id));
            *names = Names::Split(Box::new(Split { parts, until, moving_to, moved_below: FIRST_PART_COOKIE, txn }));
        }
    }
    let numbers = if known.is_empty() { numbers(tx, dir, parts)? } else { known };
    let (plan, first) = txn::split::SplitTxn::new(&inode, numbers);
    tx.put_inode(fs, &mut inode);
    txn::launch_background(tx, fs, id, Plan::Split(Box::new(plan)), first)?;
    Ok(MetaReply::Done)
}

/// Allocates inode numbers for all partitions, round-robin over the shards starting with the directory's own.
fn numbers(tx: &mut Tx<'_>, dir: InodeId, parts: u16) -> Result<Vec<InodeId>, Fault> {
    let mut numbers = vec![dir];
    for index in 1..parts {
        let shard = ShardId(((u32::from(tx.me.0) + u32::from(index)) % u32::from(tx.shard_count)) as u16);
        let ino = if shard == tx.me { dir::next_ino(tx)? } else { dir::next_ino_in(tx, shard)? };
        numbers.push(ino);
    }
    Ok(numbers)
}

/// Creates a partition unless it exists.
pub(crate) fn make_part(
    tx: &mut Tx<'_>,
    fs: FsId,
    ino: InodeId,
    (dir, index, of): (InodeId, u16, u16),
    facts: &PartFacts,
) -> Result<(), Fault> {
    tx.local(ino)?;
    if tx.inode(fs, ino)?.is_some() {
        return Ok(());
    }
    let kind = FileKind::Directory;
    let (acl, default_acl) = (facts.acl.clone(), facts.default_acl.clone());
    let inherited = Inherited { gid: facts.gid, mode: facts.mode, acl, default_acl };
    let (uid, class, quota_dir) = (facts.uid, facts.class, facts.quota_dir);
    let mut inode = dir::born(tx, NewInode { ino, kind, parent: dir, uid, class, quota_dir, inherited });
    inode.names = Names::Part(Part { dir, index, of, version: facts.version });
    inode.next_cookie = FIRST_PART_COOKIE;
    // Leave its times at zero until its first entry changes, so that the other partitions determine the directory's
    // times.
    (inode.attr.mtime, inode.attr.ctime) = (Timestamp::default(), Timestamp::default());
    dir::insert_inode(tx, fs, &mut inode)
}

/// Updates a partition's copy of its directory's attributes.
pub(crate) fn set_part(
    tx: &mut Tx<'_>,
    fs: FsId,
    ino: InodeId,
    facts: &PartFacts,
    mtime: Option<Timestamp>,
) -> Result<(), Fault> {
    let mut inode = dir::need_inode(tx, fs, ino)?;
    let Names::Part(part) = &mut inode.names else { return Err(Errno::Invalid.into()) };
    if part.version >= facts.version {
        // A later change arrived first.
        return Ok(());
    }
    part.version = facts.version;
    (inode.attr.mode, inode.frozen) = crate::namespace::frozen::split_mode(facts.mode);
    (inode.attr.uid, inode.attr.gid) = (facts.uid, facts.gid);
    (inode.acl, inode.default_acl) = (facts.acl.clone(), facts.default_acl.clone());
    (inode.class, inode.quota_dir) = (facts.class, facts.quota_dir);
    inode.attr.mtime = mtime.unwrap_or(inode.attr.mtime);
    tx.put_inode(fs, &mut inode);
    Ok(())
}

/// Chooses the next window, ending it before any name to be moved that a transaction has locked.
pub(crate) fn take_names(tx: &mut Tx<'_>, fs: FsId, dir: InodeId) -> Result<(), Fault> {
    let Some(mut inode) = tx.inode(fs, dir)? else { return Ok(()) };
    let Names::Split(split) = &mut inode.names else { return Ok(()) };
    let Some(from) = split.until.clone().filter(|_| split.moving_to.is_none()) else { return Ok(()) };
    let page = tx.scan(&rows(tx, b'D', fs, dir, &from, &Bound::End), tx.split_window + 1)?;
    let name_in = |key: &[u8]| Bytes::copy_from_slice(key.get(PREFIX..).unwrap_or_default());
    let mut end = page.get(tx.split_window).map_or(Bound::End, |(key, _)| Bound::Before(name_in(key)));
    let held = tx.scan(&rows(tx, b'N', fs, dir, &from, &end), usize::MAX / 2)?;
    let held = held.iter().map(|(key, _)| name_in(key)).find(|name| split.belongs_to_other_part(name));
    if let Some(held) = held {
        if held == from {
            return Err(MetaError::Busy.into());
        }
        end = Bound::Before(held);
    }
    split.moving_to = Some(end);
    tx.put_inode(fs, &mut inode);
    Ok(())
}

/// The length of a key before the name: state prefix, shard, table, filesystem and inode.
const PREFIX: usize = 16;

/// The key range of a directory's rows in a table, from the name `from` up to `end`.
fn rows(tx: &Tx<'_>, table: u8, fs: FsId, dir: InodeId, from: &Bytes, end: &Bound) -> Range {
    let (start, after) = tx.keys.of_inode(table, fs, dir);
    let end = match end {
        Bound::Before(name) => [&start[..], name].concat().into(),
        Bound::End => after,
    };
    ([&start[..], from].concat().into(), end)
}

/// The window's entries that belong to other partitions, in order, each with its partition index.
pub(crate) fn window(tx: &Tx<'_>, fs: FsId, dir: InodeId, split: &Split) -> Result<Vec<(usize, MovedName)>, Fault> {
    let (Some(from), Some(end)) = (&split.until, &split.moving_to) else { return Ok(Vec::new()) };
    let page: Vec<Pair> = tx.scan(&rows(tx, b'D', fs, dir, from, end), usize::MAX / 2)?;
    let mut names = Vec::new();
    for (key, value) in page {
        let name = Bytes::copy_from_slice(key.get(PREFIX..).unwrap_or_default());
        let part = part_of(&name, split.parts.len());
        if part != 0 {
            let Dentry { ino, kind, cookie } = decode("dentry", &value)?;
            names.push((part, MovedName { name, ino, kind, cookie }));
        }
    }
    Ok(names)
}

/// A partition's attributes for a client that counts the names from `until` on in the directory itself.
pub(crate) fn part_attr(tx: &Tx<'_>, fs: FsId, part: &Inode, until: &Bytes) -> Result<Attr, Fault> {
    let (mut attr, moved_on) = (part.attr, MetaError::Split { dir: part.home() });
    if !part.is_part() {
        let is_current = part.split().is_some_and(|split| split.until.as_ref() == Some(until));
        return if is_current { Ok(attr) } else { Err(moved_on.into()) };
    }
    let copies = tx.scan(&rows(tx, b'D', fs, attr.ino, until, &Bound::End), SPLIT_WINDOW + 1)?;
    if copies.len() > SPLIT_WINDOW {
        return Err(moved_on.into());
    }
    for (_, value) in copies {
        let Dentry { kind, .. } = decode("dentry", &value)?;
        attr.size = attr.size.saturating_sub(1);
        attr.nlink = attr.nlink.saturating_sub(u32::from(kind == FileKind::Directory));
    }
    Ok(attr)
}

/// Inserts moved entries into a partition. Times are unchanged, because the directory as a whole has not changed.
pub(crate) fn give_names(tx: &mut Tx<'_>, fs: FsId, part: InodeId, names: &[MovedName]) -> Result<(), Fault> {
    let mut inode = dir::need_inode(tx, fs, part)?;
    if !inode.is_part() || inode.attr.nlink == 0 {
        return Err(Errno::NotDirectory.into());
    }
    for MovedName { name, ino, kind, cookie } in names {
        if dir::find_held(tx, fs, part, name)?.is_some() {
            // Already inserted by a transaction that was lost.
            continue;
        }
        inode.attr.size += 1;
        inode.attr.nlink += u32::from(*kind == FileKind::Directory);
        dir::put_name(tx, fs, part, name, &Dentry { ino: *ino, kind: *kind, cookie: *cookie });
    }
    tx.put_inode(fs, &mut inode);
    Ok(())
}

/// Deletes the window's moved entries from the directory and advances `until`, once all partitions have stored them.
/// Returns whether more entries remain to be moved.
pub(crate) fn pass_window(tx: &mut Tx<'_>, fs: FsId, inode: &mut Inode) -> Result<bool, Fault> {
    let dir = inode.attr.ino;
    let Names::Split(split) = &mut inode.names else { return Ok(false) };
    for (_, MovedName { name, kind, cookie, .. }) in window(tx, fs, dir, split)? {
        inode.attr.size = inode.attr.size.saturating_sub(1);
        inode.attr.nlink = inode.attr.nlink.saturating_sub(u32::from(kind == FileKind::Directory));
        tx.delete(tx.keys.dentry(fs, dir, &name));
        tx.delete(tx.keys.cookie(fs, dir, cookie));
    }
    split.until = match split.moving_to.take() {
        Some(Bound::Before(name)) => Some(name),
        Some(Bound::End) => None,
        None => split.until.take(),
    };
    if split.until.is_none() {
        (split.txn, split.moved_below) = (None, inode.next_cookie);
    }
    let more = split.until.is_some();
    tx.put_inode(fs, inode);
    Ok(more)
}
