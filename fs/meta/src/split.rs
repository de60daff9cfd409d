//! Directories that are split: their names are spread over *parts* by hash, so that no shard has all of a large one.
//!
//! A part is a directory's inode that no name leads to. The directory itself is its first part. The others are in other
//! shards, and everything that is done with names is done in them as in any directory: a file that is made in a part is
//! in the part's shard. What decides about permission, and what new inodes get, parts have copies of (`PartFacts`); a change
//! of those is answered when all parts have it ([`crate::txn::spread`]).
//!
//! Names move in byte order, a window at a time ([`crate::txn::split`]). `until` says how far that is: names before it are
//! in their parts, the others in the directory. Those in the window are `Busy`. A name is in its part before `until` passes
//! it, and nobody asks for it there before the directory's shard has told `until` to somebody, which it does only when
//! nobody believes any more what was before. So no name is ever missed, and none is changed in two places.
//!
//! Moved names keep their cookies, so that a listing of all parts, merged by cookie, gives each entry once whenever it moves.
//! What parts add has greater ones.
//!
//! A part does not count as an inode, for nobody's quota: its directory does.

use bytes::Bytes;
use forebay_env::Pair;
use forebay_types::{Errno, FileKind, FsId, InodeId, ShardId, Timestamp};
use forebay_wire::meta::split::{FIRST_PART_COOKIE, PARTS_MAX, part_of};
use forebay_wire::meta::{Layout, MetaError, MetaReply, MovedName, PartFacts, TxnId};
use serde::{Deserialize, Serialize};

use crate::access::Inherited;
use crate::dir::{self, Birth};
use crate::error::Fault;
use crate::key::Range;
use crate::record::{Dentry, Inode, decode};
use crate::tx::Tx;
use crate::txn::{self, Plan};

/// Names that move at a time, those that stay included, wherever that is not only simulated.
pub const SPLIT_WINDOW: usize = 2048;
/// Cookies that a directory keeps for what is made while it is being split.
const COOKIES_KEPT: u64 = 1 << 36;
/// Least and most parts.
const PARTS_LEAST: u16 = 4;
const PARTS_MOST: u16 = 16;

/// How the names of a directory are kept.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub(crate) enum Names {
    /// All here.
    #[default]
    Whole,
    /// This is the first part; others have the rest.
    Split(Box<Split>),
    /// This is another part.
    Part(Part),
}

/// A directory that is split, or is being split.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Split {
    /// All parts, once they are made.
    pub parts: Vec<InodeId>,
    /// Names before this one are where they belong; all are where there is none.
    pub until: Option<Bytes>,
    /// Names from `until` on and before this one are on their way.
    pub moving_to: Option<Bound>,
    /// See [`Layout::moved_below`].
    pub moved_below: u64,
    /// The transaction that is at it.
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

/// A part that is not the directory itself.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub(crate) struct Part {
    pub dir: InodeId,
    pub index: u16,
    pub of: u16,
    /// The directory's version that its facts are of.
    pub version: u64,
}

impl Split {
    /// Whether all parts are there, so that names may be in them.
    pub fn is_announced(&self) -> bool {
        !self.parts.is_empty()
    }

    pub fn layout(&self) -> Layout {
        Layout { parts: self.parts.clone(), until: self.until.clone(), moved_below: self.moved_below }
    }

    /// Whether a name belongs to another part than the first.
    pub fn goes_elsewhere(&self, name: &[u8]) -> bool {
        part_of(name, self.parts.len()) != 0
    }
}

impl Inode {
    pub fn is_part(&self) -> bool {
        matches!(self.names, Names::Part(_))
    }

    /// The directory as everybody sees it: of a part, what it is a part of.
    pub fn home(&self) -> InodeId {
        match &self.names {
            Names::Part(part) => part.dir,
            _ => self.attr.ino,
        }
    }

    /// The split, where it has other parts.
    pub fn split(&self) -> Option<&Split> {
        match &self.names {
            Names::Split(split) if split.is_announced() => Some(split),
            _ => None,
        }
    }

    /// Whether a transaction is splitting it.
    pub fn is_being_split(&self) -> bool {
        matches!(&self.names, Names::Split(split) if split.until.is_some())
    }

    pub fn facts(&self) -> PartFacts {
        let attr = &self.attr;
        PartFacts {
            version: attr.version,
            mode: attr.mode | crate::frozen::mode_bit(self),
            uid: attr.uid,
            gid: attr.gid,
            class: self.class,
            acl: self.acl.clone(),
            default_acl: self.default_acl.clone(),
            quota_dir: self.quota_dir,
        }
    }
}

/// Into how many parts directories are split in a cluster of so many shards.
#[must_use]
pub fn parts_of(shard_count: u16) -> u16 {
    shard_count.checked_next_power_of_two().unwrap_or(PARTS_MOST).clamp(PARTS_LEAST, PARTS_MOST)
}

/// Refuses a name that is, or would be, in another part of the directory.
pub(crate) fn need_here(dir: &Inode, name: &[u8]) -> Result<(), MetaError> {
    let elsewhere = MetaError::Split { dir: dir.home() };
    match &dir.names {
        Names::Whole => Ok(()),
        Names::Part(part) if part_of(name, part.of.into()) == usize::from(part.index) => Ok(()),
        Names::Part(_) => Err(elsewhere),
        Names::Split(split) if !split.is_announced() || !split.goes_elsewhere(name) => Ok(()),
        Names::Split(split) => match &split.until {
            Some(until) if name >= until => match &split.moving_to {
                Some(end) if end.is_after(name) => Err(MetaError::Busy),
                _ => Ok(()),
            },
            _ => Err(elsewhere),
        },
    }
}

/// Whether a name that is here should not be: nobody would find it.
pub(crate) fn is_astray(names: &Names, name: &[u8]) -> bool {
    match names {
        Names::Whole => false,
        Names::Part(part) => part_of(name, part.of.into()) != usize::from(part.index),
        Names::Split(split) => {
            let moved = split.until.as_ref().is_none_or(|until| name < until);
            split.is_announced() && moved && split.goes_elsewhere(name)
        }
    }
}

/// Whether a directory should be split.
pub(crate) fn is_crowded(tx: &Tx<'_>, dir: &Inode) -> bool {
    dir.attr.size > tx.crowded_above
        && tx.shard_count > 1
        && dir.next_cookie < FIRST_PART_COOKIE - COOKIES_KEPT
        && match &dir.names {
            Names::Whole => true,
            Names::Split(split) => split.until.is_some() && split.txn.is_none(),
            Names::Part(_) => false,
        }
}

/// Begins a split, or goes on with one whose transaction is lost.
pub(crate) fn begin(tx: &mut Tx<'_>, fs: FsId, dir: InodeId, parts: u16) -> Result<MetaReply, Fault> {
    let mut inode = dir::need_inode(tx, fs, dir)?;
    let fits = inode.is_dir() && inode.attr.nlink > 0 && inode.dying.is_none();
    if !fits || inode.next_cookie >= FIRST_PART_COOKIE - COOKIES_KEPT {
        return Ok(MetaReply::Done);
    }
    let known = match &inode.names {
        // It has lost names since, perhaps with the same part of a client's log that had made it crowded.
        Names::Whole if inode.attr.size <= tx.crowded_above => return Ok(MetaReply::Done),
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
    let (plan, first) = txn::split::SplitUp::new(&inode, numbers);
    tx.put_inode(fs, &mut inode);
    txn::launch_alone(tx, fs, id, Plan::Split(Box::new(plan)), first)?;
    Ok(MetaReply::Done)
}

/// Numbers for all parts: shards in turn, from the directory's own on.
fn numbers(tx: &mut Tx<'_>, dir: InodeId, parts: u16) -> Result<Vec<InodeId>, Fault> {
    let mut numbers = vec![dir];
    for index in 1..parts {
        let shard = ShardId(((u32::from(tx.me.0) + u32::from(index)) % u32::from(tx.shard_count)) as u16);
        let ino = if shard == tx.me { dir::next_ino(tx)? } else { dir::next_ino_in(tx, shard)? };
        numbers.push(ino);
    }
    Ok(numbers)
}

/// Makes a part, unless it is there.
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
    let mut inode = dir::born(tx, Birth { ino, kind, parent: dir, uid, class, quota_dir, inherited });
    inode.names = Names::Part(Part { dir, index, of, version: facts.version });
    inode.next_cookie = FIRST_PART_COOKIE;
    // Its first change is that of the first name: until then the directory's times are those of its other parts.
    (inode.attr.mtime, inode.attr.ctime) = (Timestamp::default(), Timestamp::default());
    dir::give_birth(tx, fs, &mut inode)
}

/// What a part has of its directory.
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
        // A later change has come first.
        return Ok(());
    }
    part.version = facts.version;
    (inode.attr.mode, inode.frozen) = crate::frozen::split_mode(facts.mode);
    (inode.attr.uid, inode.attr.gid) = (facts.uid, facts.gid);
    (inode.acl, inode.default_acl) = (facts.acl.clone(), facts.default_acl.clone());
    (inode.class, inode.quota_dir) = (facts.class, facts.quota_dir);
    inode.attr.mtime = mtime.unwrap_or(inode.attr.mtime);
    tx.put_inode(fs, &mut inode);
    Ok(())
}

/// Chooses the next window, which must hold no name that a transaction is at.
pub(crate) fn take_names(tx: &mut Tx<'_>, fs: FsId, dir: InodeId) -> Result<(), Fault> {
    let Some(mut inode) = tx.inode(fs, dir)? else { return Ok(()) };
    let Names::Split(split) = &mut inode.names else { return Ok(()) };
    let Some(from) = split.until.clone().filter(|_| split.moving_to.is_none()) else { return Ok(()) };
    let page = tx.scan(&rows(tx, b'D', fs, dir, &from, &Bound::End), tx.split_window + 1)?;
    let name_in = |key: &[u8]| Bytes::copy_from_slice(key.get(PREFIX..).unwrap_or_default());
    let mut end = page.get(tx.split_window).map_or(Bound::End, |(key, _)| Bound::Before(name_in(key)));
    let held = tx.scan(&rows(tx, b'N', fs, dir, &from, &end), usize::MAX / 2)?;
    let held = held.iter().map(|(key, _)| name_in(key)).find(|name| split.goes_elsewhere(name));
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

/// Bytes of a key before the name: slot, shard, table, filesystem and inode.
const PREFIX: usize = 16;

/// Rows of a directory in a table, by name.
fn rows(tx: &Tx<'_>, table: u8, fs: FsId, dir: InodeId, from: &Bytes, end: &Bound) -> Range {
    let (start, after) = tx.keys.of_inode(table, fs, dir);
    let end = match end {
        Bound::Before(name) => [&start[..], name].concat().into(),
        Bound::End => after,
    };
    ([&start[..], from].concat().into(), end)
}

/// The names of the window that belong to other parts, in order, each with its part.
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

/// Puts names into a part that were moved there. Times stay: the whole directory has not changed.
pub(crate) fn give_names(tx: &mut Tx<'_>, fs: FsId, part: InodeId, names: &[MovedName]) -> Result<(), Fault> {
    let mut inode = dir::need_inode(tx, fs, part)?;
    if !inode.is_part() || inode.attr.nlink == 0 {
        return Err(Errno::NotDirectory.into());
    }
    for MovedName { name, ino, kind, cookie } in names {
        if dir::find_held(tx, fs, part, name)?.is_some() {
            // Given before, by a transaction that was lost.
            continue;
        }
        inode.attr.size += 1;
        inode.attr.nlink += u32::from(*kind == FileKind::Directory);
        dir::put_name(tx, fs, part, name, &Dentry { ino: *ino, kind: *kind, cookie: *cookie });
    }
    tx.put_inode(fs, &mut inode);
    Ok(())
}

/// All parts have what they were given: the names of the window are in the directory itself no more. Whether there are
/// more to move.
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
