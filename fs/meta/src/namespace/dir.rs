//! Directory entries and inode lifetime: adding and removing names, link counts, and deleting an inode with its last
//! link.

use bytes::Bytes;
use forebay_types::{Attr, Cred, Errno, FileKind, FsId, InodeId, LifetimeClass, limits};
use forebay_wire::meta::{MetaError, MetaReply, TxnId};

use crate::data::extents;
use crate::entry::Effect;
use crate::error::Fault;
use crate::namespace::access::{self, Inherited, SEARCH};
use crate::namespace::split::{self, Names};
use crate::record::{CookieRecord, Dentry, Inode};
use crate::tx::Tx;

/// Cookie of a directory's first name; 1 is `.` and 2 is `..`.
pub(crate) const FIRST_COOKIE: u64 = 3;

/// The parameters of a new inode.
pub(crate) struct NewInode {
    pub ino: InodeId,
    pub kind: FileKind,
    pub parent: InodeId,
    pub uid: u32,
    pub class: LifetimeClass,
    pub quota_dir: Option<InodeId>,
    pub inherited: Inherited,
}

/// Loads an inode of this shard; `NoEntry` if it does not exist.
pub(crate) fn need_inode(tx: &Tx<'_>, fs: FsId, ino: InodeId) -> Result<Inode, Fault> {
    tx.local(ino)?;
    tx.inode(fs, ino)?.ok_or_else(|| Errno::NoEntry.into())
}

/// Loads a directory of this shard that has not been removed.
pub(crate) fn need_live_dir(tx: &Tx<'_>, fs: FsId, ino: InodeId) -> Result<Inode, Fault> {
    let dir = need_inode(tx, fs, ino)?;
    if !dir.is_dir() {
        return Err(Errno::NotDirectory.into());
    }
    if dir.attr.nlink == 0 {
        return Err(Errno::NoEntry.into());
    }
    Ok(dir)
}

/// Loads a directory of this shard that the caller may search and that is not being removed.
pub(crate) fn need_dir(tx: &Tx<'_>, fs: FsId, ino: InodeId, cred: &Cred) -> Result<Inode, Fault> {
    let dir = need_live_dir(tx, fs, ino)?;
    access::need(&dir, cred, SEARCH)?;
    if dir.dying.is_some() {
        return Err(MetaError::Busy.into());
    }
    Ok(dir)
}

/// Looks up a name. Fails with `Busy` if a transaction has locked it, and with `Split` if it belongs to another
/// partition.
pub(crate) fn find(tx: &Tx<'_>, fs: FsId, dir: &Inode, name: &[u8]) -> Result<Option<Dentry>, Fault> {
    split::need_this_partition(dir, name)?;
    let of = dir.attr.ino;
    if !tx.is_copy && holder(tx, fs, of, name)?.is_some() {
        return Err(MetaError::Busy.into());
    }
    find_held(tx, fs, of, name)
}

/// Looks up a name, ignoring any transaction's lock on it.
pub(crate) fn find_held(tx: &Tx<'_>, fs: FsId, dir: InodeId, name: &[u8]) -> Result<Option<Dentry>, Fault> {
    tx.get("dentry", &tx.keys.dentry(fs, dir, name))
}

/// The transaction that has locked a name, if any.
pub(crate) fn holder(tx: &Tx<'_>, fs: FsId, dir: InodeId, name: &[u8]) -> Result<Option<TxnId>, Fault> {
    tx.get("intent", &tx.keys.intent(fs, dir, name))
}

/// The names in a directory that a rename or a replacement has locked, in order. Only for reads.
pub(crate) fn moving_names<'a>(tx: &Tx<'a>, fs: FsId, dir: InodeId) -> Result<Vec<&'a [u8]>, Fault> {
    let ((first, end), mut names) = (tx.keys.of_inode(b'N', fs, dir), Vec::new());
    for key in tx.locked_names.into_iter().flat_map(|all| all.range(first.clone()..end.clone())) {
        let name = &key[first.len()..];
        if let Some(txn) = holder(tx, fs, dir, name)?
            && crate::txn::moves_name(tx, txn)?
        {
            names.push(name);
        }
    }
    Ok(names)
}

/// Locks a name for a transaction.
pub(crate) fn hold(tx: &mut Tx<'_>, fs: FsId, dir: InodeId, name: &[u8], txn: TxnId) {
    tx.put(tx.keys.intent(fs, dir, name), &txn);
}

/// Releases the lock taken by [`hold`].
pub(crate) fn release(tx: &mut Tx<'_>, fs: FsId, dir: InodeId, name: &[u8]) {
    tx.delete(tx.keys.intent(fs, dir, name));
}

/// Adds a name, which must be unused, to a directory. Updates and writes `dir`.
pub(crate) fn insert(tx: &mut Tx<'_>, fs: FsId, dir: &mut Inode, name: &Bytes, ino: InodeId, kind: FileKind) {
    let cookie = dir.next_cookie;
    // Saturate: a corrupt count stays wrong until fsck repairs it, and must not fail the operation.
    dir.next_cookie = dir.next_cookie.saturating_add(1);
    dir.attr.size = dir.attr.size.saturating_add(1);
    if kind == FileKind::Directory {
        dir.attr.nlink = dir.attr.nlink.saturating_add(1);
    }
    dir.attr.mtime = tx.now;
    dir.attr.ctime = tx.now;
    put_name(tx, fs, dir.attr.ino, name, &Dentry { ino, kind, cookie });
    tx.put_inode(fs, dir);
    if split::needs_split(tx, dir) {
        tx.effects.push(Effect::Crowded { fs, dir: dir.attr.ino });
    }
}

/// Writes an entry's two rows: by name and by cookie.
pub(crate) fn put_name(tx: &mut Tx<'_>, fs: FsId, of: InodeId, name: &Bytes, dentry: &Dentry) {
    let Dentry { ino, kind, cookie } = *dentry;
    tx.named.push((fs, ino));
    tx.put(tx.keys.dentry(fs, of, name), dentry);
    tx.put(tx.keys.cookie(fs, of, cookie), &CookieRecord { name: name.clone(), ino, kind });
}

/// Removes a name from a directory. Updates and writes `dir`.
pub(crate) fn remove(tx: &mut Tx<'_>, fs: FsId, dir: &mut Inode, name: &[u8], dentry: &Dentry) {
    dir.attr.size = dir.attr.size.saturating_sub(1);
    if dentry.kind == FileKind::Directory {
        dir.attr.nlink = dir.attr.nlink.saturating_sub(1);
    }
    dir.attr.mtime = tx.now;
    dir.attr.ctime = tx.now;
    let of = dir.attr.ino;
    tx.delete(tx.keys.dentry(fs, of, name));
    tx.delete(tx.keys.cookie(fs, of, dentry.cookie));
    tx.named.push((fs, dentry.ino));
    tx.put_inode(fs, dir);
}

/// Unlocks and removes a name at the end of the transaction that [locked](hold) it.
pub(crate) fn remove_held(tx: &mut Tx<'_>, fs: FsId, dir: InodeId, name: &[u8]) -> Result<(), Fault> {
    release(tx, fs, dir, name);
    let mut parent = need_inode(tx, fs, dir)?;
    let dentry = find_held(tx, fs, dir, name)?.ok_or(Errno::NoEntry)?;
    remove(tx, fs, &mut parent, name, &dentry);
    Ok(())
}

/// Points an existing name at another inode.
pub(crate) fn replace(
    tx: &mut Tx<'_>,
    fs: FsId,
    dir: InodeId,
    name: &Bytes,
    old: &Dentry,
    new: &Dentry,
) -> Result<(), Fault> {
    let mut dir = need_inode(tx, fs, dir)?;
    remove(tx, fs, &mut dir, name, old);
    insert(tx, fs, &mut dir, name, new.ino, new.kind);
    Ok(())
}

/// Fails unless the directory has no entries and no transaction is creating one.
pub(crate) fn need_empty(tx: &Tx<'_>, fs: FsId, dir: InodeId) -> Result<(), Fault> {
    if tx.any(&tx.keys.of_inode(b'D', fs, dir))? {
        return Err(Errno::NotEmpty.into());
    }
    if tx.any(&tx.keys.of_inode(b'N', fs, dir))? {
        return Err(MetaError::Busy.into());
    }
    Ok(())
}

/// Fails if another subdirectory would exceed the directory's link limit.
pub(crate) fn need_subdir_capacity(parent: &Inode) -> Result<(), Errno> {
    if parent.attr.nlink >= limits::DIRECTORY_LINK_MAX { Err(Errno::TooManyLinks) } else { Ok(()) }
}

/// Builds a new inode without writing it.
pub(crate) fn born(tx: &Tx<'_>, birth: NewInode) -> Inode {
    let Inherited { gid, mode, acl, default_acl } = birth.inherited;
    let (mode, frozen) = crate::namespace::frozen::split_mode(mode);
    let dir = birth.kind == FileKind::Directory;
    Inode {
        attr: Attr {
            ino: birth.ino,
            kind: birth.kind,
            mode,
            nlink: if dir { 2 } else { 1 },
            uid: birth.uid,
            gid,
            size: 0,
            allocated_bytes: 0,
            cold_bytes: 0,
            saved_bytes: 0,
            atime: tx.now,
            mtime: tx.now,
            ctime: tx.now,
            btime: tx.now,
            rdev: 0,
            // Inode numbers are never reused.
            generation: 1,
            version: 0,
            truncations: 0,
            acl: false,
            capability: false,
            xattrs: false,
            sealed: false,
            parts: 0,
        },
        class: birth.class,
        parent: birth.parent,
        next_cookie: FIRST_COOKIE,
        dying: None,
        target: Bytes::new(),
        acl,
        default_acl,
        linkable: false,
        quota_dir: birth.quota_dir,
        names: Names::Whole,
        extents: 0,
        inline: false,
        ragged: false,
        xattr_list_bytes: 0,
        frozen,
        reservation: Default::default(),
        unknown_extensions: Default::default(),
    }
}

/// Allocates an unused inode number of this shard: the one a client chose from its reserved range, or else the next
/// one.
pub(crate) fn next_ino(tx: &mut Tx<'_>) -> Result<InodeId, Fault> {
    if let Some(given) = tx.given.take() {
        return Ok(given);
    }
    let mut counters = tx.counters()?;
    let ino = InodeId::new(tx.me, counters.inode);
    counters.inode += 1;
    tx.put_counters(&counters);
    Ok(ino)
}

/// Allocates an unused inode number of another shard. The high bits hold this shard's number plus one, so that they
/// differ between allocating shards and from the target shard's own numbers, where they are zero.
pub(crate) fn next_ino_in(tx: &mut Tx<'_>, shard: forebay_types::ShardId) -> Result<InodeId, Fault> {
    let own = next_ino(tx)?.counter();
    Ok(InodeId::new(shard, ((u64::from(tx.me.0) + 1) << 40) | own))
}

/// Writes a new inode and counts it in the usage. A partition is not counted, since a split directory appears as one
/// inode.
pub(crate) fn insert_inode(tx: &mut Tx<'_>, fs: FsId, inode: &mut Inode) -> Result<(), Fault> {
    if !inode.is_part() {
        tx.add_usage(fs, 0, 1, 0)?;
    }
    tx.put_inode(fs, inode);
    Ok(())
}

/// Drops one link of a file, or all links of an empty directory. Without links, the inode is deleted if it is closed
/// and otherwise becomes an orphan.
pub(crate) fn drop_link(tx: &mut Tx<'_>, fs: FsId, mut inode: Inode) -> Result<(), Fault> {
    inode.attr.nlink = if inode.is_dir() { 0 } else { inode.attr.nlink.saturating_sub(1) };
    inode.attr.ctime = tx.now;
    let ino = inode.attr.ino;
    if inode.attr.nlink == 0 && tx.closed.contains(&ino) {
        return destroy(tx, fs, inode);
    }
    tx.put_inode(fs, &mut inode);
    if inode.attr.nlink > 0 {
        return Ok(());
    }
    tx.put_raw(tx.keys.orphan(fs, ino), Vec::new());
    tx.effects.push(Effect::Orphaned { fs, ino });
    Ok(())
}

/// Deletes an inode that has no links and is not listed as an orphan. To bound the work per log entry, an inode with
/// very many extents loses only some of them and becomes an orphan, to be reaped again.
pub(crate) fn destroy(tx: &mut Tx<'_>, fs: FsId, mut inode: Inode) -> Result<(), Fault> {
    let ino = inode.attr.ino;
    if !extents::clear_some(tx, fs, &mut inode)? {
        tx.put_inode(fs, &mut inode);
        tx.put_raw(tx.keys.orphan(fs, ino), Vec::new());
        tx.effects.push(Effect::Orphaned { fs, ino });
        return Ok(());
    }
    crate::data::reservation::release(tx, fs, &mut inode, forebay_types::ByteRange::new(0, u64::MAX))?;
    if inode.attr.xattrs {
        tx.delete_all(&tx.keys.of_inode(b'X', fs, ino))?;
    }
    tx.delete(tx.keys.inode(fs, ino));
    if inode.ragged {
        tx.delete(tx.keys.ragged(fs, ino));
    }
    if inode.is_part() { Ok(()) } else { tx.add_usage(fs, 0, -1, 0) }
}

/// Builds an `Entry` reply, with the inode's attributes if it is on this shard.
pub(crate) fn entry(tx: &Tx<'_>, fs: FsId, ino: InodeId, kind: FileKind, created: bool) -> Result<MetaReply, Fault> {
    let attr = if ino.shard() == tx.me { tx.inode(fs, ino)?.map(|inode| inode.attr) } else { None };
    Ok(MetaReply::Entry { ino, kind, attr, created })
}
