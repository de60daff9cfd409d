//! Repairs of directory entries, link counts, parent pointers and partitions.

use bytes::Bytes;
use forebay_types::{FileKind, FsId, InodeId};
use forebay_wire::meta::PartFacts;
use forebay_wire::meta::split::FIRST_PART_COOKIE;

use super::{each, inode_of};
use crate::error::Fault;
use crate::fsck::look::readable;
use crate::namespace::dir;
use crate::namespace::split::{self, Names, Part};
use crate::record::{CookieRecord, Dentry, Inode, decode};
use crate::tx::Tx;

/// The inode, unless it has changed since it was judged.
fn unchanged(tx: &Tx<'_>, fs: FsId, ino: InodeId, version: u64) -> Result<Option<Inode>, Fault> {
    Ok(inode_of(tx, fs, ino)?.filter(|inode| inode.attr.version == version))
}

pub(super) fn links(tx: &mut Tx<'_>, fs: FsId, ino: InodeId, version: u64, names: u32) -> Result<(), Fault> {
    let Some(mut inode) = unchanged(tx, fs, ino, version)?.filter(|_| names > 0) else { return Ok(()) };
    if inode.is_dir() {
        if inode.attr.nlink > 0 {
            return Ok(());
        }
        let mut subdirs = 0;
        each(tx, &tx.keys.of_inode(b'D', fs, ino), &mut |_, value| {
            let dentry: Option<Dentry> = decode("dentry", value).ok();
            subdirs += u32::from(dentry.is_some_and(|dentry| dentry.kind == FileKind::Directory));
            Ok(())
        })?;
        inode.attr.nlink = subdirs.saturating_add(2);
    } else {
        inode.attr.nlink = names;
        inode.linkable = false;
    }
    tx.delete(tx.keys.orphan(fs, ino));
    tx.put_inode(fs, &mut inode);
    Ok(())
}

pub(super) fn parent(tx: &mut Tx<'_>, fs: FsId, ino: InodeId, version: u64, parent: InodeId) -> Result<(), Fault> {
    if let Some(mut inode) = unchanged(tx, fs, ino, version)?
        && inode.is_dir()
        && inode.parent != parent
    {
        (inode.parent, inode.linkable) = (parent, false);
        tx.put_inode(fs, &mut inode);
    }
    Ok(())
}

pub(super) fn name(
    tx: &mut Tx<'_>,
    fs: FsId,
    (dir, name): (InodeId, &Bytes),
    ino: InodeId,
    kind: Option<FileKind>,
) -> Result<(), Fault> {
    let (key, held) = (tx.keys.dentry(fs, dir, name), tx.keys.intent(fs, dir, name));
    let found: Option<Dentry> = readable(tx, &key)?;
    let Some(old) = found.filter(|dentry| dentry.ino == ino) else { return Ok(()) };
    let Some(mut directory) = inode_of(tx, fs, dir)?.filter(|_| kind != Some(old.kind)) else { return Ok(()) };
    if tx.get_raw(&held)?.is_some() {
        return Ok(());
    }
    if ino.shard() == tx.me {
        let is = inode_of(tx, fs, ino)?.map(|inode| inode.attr.kind);
        // Remove an entry only if its inode is missing or is a directory. A file may have any number of names.
        let wrong = match kind {
            Some(kind) => is == Some(kind),
            None => is.is_none() || is == Some(FileKind::Directory),
        };
        if !wrong {
            return Ok(());
        }
    }
    let is_dir = |kind| u32::from(kind == FileKind::Directory);
    let links = directory.attr.nlink.saturating_sub(is_dir(old.kind));
    let place = tx.keys.cookie(fs, dir, old.cookie);
    let here: Option<CookieRecord> = readable(tx, &place)?;
    match kind {
        Some(kind) => {
            directory.attr.nlink = links.saturating_add(is_dir(kind));
            tx.put(key, &Dentry { kind, ..old });
            tx.put(place, &CookieRecord { name: name.clone(), ino, kind });
        }
        None => {
            directory.attr.nlink = links;
            directory.attr.size = directory.attr.size.saturating_sub(1);
            tx.delete(key);
            if here.is_some_and(|here| here.name == *name) {
                tx.delete(place);
            }
        }
    }
    tx.put_inode(fs, &mut directory);
    Ok(())
}

/// Links an inode into `dir` under its inode number. Another repair fixes its link count or parent.
pub(super) fn attach(tx: &mut Tx<'_>, fs: FsId, dir: InodeId, ino: InodeId, kind: FileKind) -> Result<(), Fault> {
    let name = Bytes::from(ino.0.to_string());
    let taken = tx.get_raw(&tx.keys.dentry(fs, dir, &name))?.is_some();
    let gone = ino.shard() == tx.me && inode_of(tx, fs, ino)?.is_none();
    if let Some(mut directory) = inode_of(tx, fs, dir)?
        && directory.is_dir()
        && directory.attr.nlink > 0
        && !taken
        && !gone
    {
        dir::insert(tx, fs, &mut directory, &name, ino, kind);
    }
    Ok(())
}

/// Removes an entry that lookups cannot find. If it was the inode's only entry, a later round links the inode into
/// `lost+found`.
pub(super) fn stray(tx: &mut Tx<'_>, fs: FsId, dir: InodeId, name: &Bytes, ino: InodeId) -> Result<(), Fault> {
    let found: Option<Dentry> = readable(tx, &tx.keys.dentry(fs, dir, name))?;
    let Some(dentry) = found.filter(|dentry| dentry.ino == ino) else { return Ok(()) };
    let Some(mut inode) = inode_of(tx, fs, dir)? else { return Ok(()) };
    if split::is_misplaced(&inode.names, name) && dir::holder(tx, fs, dir, name)?.is_none() {
        let is_dir = u32::from(dentry.kind == FileKind::Directory);
        inode.attr.size = inode.attr.size.saturating_sub(1);
        inode.attr.nlink = inode.attr.nlink.saturating_sub(is_dir);
        tx.delete(tx.keys.dentry(fs, dir, name));
        tx.delete(tx.keys.cookie(fs, dir, dentry.cookie));
        tx.put_inode(fs, &mut inode);
    }
    Ok(())
}

/// Turns an orphaned partition into an ordinary directory, which has no entry yet. A later repair recounts usage.
pub(super) fn lone_part(tx: &mut Tx<'_>, fs: FsId, ino: InodeId, version: u64) -> Result<(), Fault> {
    if let Some(mut inode) = unchanged(tx, fs, ino, version)?
        && inode.is_part()
    {
        inode.names = Names::Whole;
        inode.dying = None;
        tx.put_inode(fs, &mut inode);
    }
    Ok(())
}

/// Recreates or resets a partition from its directory's attributes, unless the partition has a later version of them.
pub(super) fn part(
    tx: &mut Tx<'_>,
    fs: FsId,
    ino: InodeId,
    (dir, index, of): (InodeId, u16, u16),
    facts: &PartFacts,
) -> Result<(), Fault> {
    let Some(mut inode) = inode_of(tx, fs, ino)? else {
        return split::make_part(tx, fs, ino, (dir, index, of), facts);
    };
    let later = matches!(&inode.names, Names::Part(part) if part.dir == dir && part.version > facts.version);
    if !inode.is_dir() || later {
        return Ok(());
    }
    inode.names = Names::Part(Part { dir, index, of, version: 0 });
    inode.parent = dir;
    inode.next_cookie = inode.next_cookie.max(FIRST_PART_COOKIE);
    inode.attr.nlink = inode.attr.nlink.max(2);
    tx.put_inode(fs, &mut inode);
    split::set_part(tx, fs, ino, facts, None)
}
