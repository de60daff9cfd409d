//! Frozen inodes: how a directory is frozen, what a user can still do to one, and the reads that need no lease.
//!
//! [`crate::namespace::access::may`] denies write permission on a frozen inode, which protects a directory's names and a file's
//! data. This module covers the attributes.

use bytes::Bytes;
use forebay_types::frozen::{FrozenInode, INODES_PER_REQUEST, MODE_BIT};
use forebay_types::{Cred, Errno, Extent, FileKind, FsId, InodeId, Location};
use forebay_wire::meta::{MetaReply, SetAttr};

use crate::data::extents;
use crate::error::Fault;
use crate::namespace::dir;
use crate::namespace::split::Names;
use crate::read::{INLINE_PER_REPLY, Reader};
use crate::record::Inode;
use crate::tx::Tx;

/// The longest extent map that is returned with a frozen file.
const SHORT_MAP_EXTENTS: usize = 8;

/// [`MODE_BIT`] if the inode is frozen, otherwise 0.
pub(crate) fn mode_bit(inode: &Inode) -> u16 {
    if inode.frozen { MODE_BIT } else { 0 }
}

/// Splits a mode that may carry [`MODE_BIT`] into its permission bits and the flag.
pub(crate) fn split_mode(mode: u16) -> (u16, bool) {
    (mode & !MODE_BIT, mode & MODE_BIT != 0)
}

/// Freezes a directory; the caller writes the inode. The directory must be empty and unsplit, because the flag reaches
/// other inodes only when they are created.
pub(crate) fn freeze(tx: &Tx<'_>, fs: FsId, inode: &mut Inode) -> Result<(), Fault> {
    if inode.frozen {
        return Ok(());
    }
    if !inode.is_dir() {
        return Err(Errno::NotDirectory.into());
    }
    if inode.names != Names::Whole {
        return Err(Errno::NotEmpty.into());
    }
    dir::need_empty(tx, fs, inode.attr.ino)?;
    inode.frozen = true;
    Ok(())
}

/// Returns the part of a permitted change of attributes that takes effect; an error if the inode is frozen against it.
///
/// Job scripts run `chmod +x` on staged programs before they execute them. That makes a file executable for those who
/// can read it. Any other `chmod` by the owner succeeds and changes nothing.
pub(crate) fn effective(inode: &Inode, cred: &Cred, set: &SetAttr) -> Result<SetAttr, Errno> {
    if !inode.frozen || cred.uid == 0 {
        return Ok(set.clone());
    }
    if *set != (SetAttr { mode: set.mode, drop_privileges: set.drop_privileges, ..SetAttr::default() }) {
        return Err(Errno::NotPermitted);
    }
    let (kind, mode) = (inode.attr.kind, inode.attr.mode);
    let adds_execute = kind == FileKind::Regular && set.mode.is_some_and(|wanted| wanted & !mode & 0o100 != 0);
    Ok(SetAttr { mode: adds_execute.then_some(mode | ((mode & 0o444) >> 2)), ..SetAttr::default() })
}

/// Answers [`forebay_wire::meta::ReadOp::FrozenLookup`].
pub(crate) fn lookup(reader: &Reader<'_>, parent: InodeId, name: &Bytes) -> Result<MetaReply, Fault> {
    need_superuser(reader)?;
    match reader.lookup(parent, name)? {
        MetaReply::Entry { ino, .. } if ino.shard() == reader.tx.me => inodes(reader, &[ino]),
        elsewhere => Ok(elsewhere),
    }
}

/// Answers [`forebay_wire::meta::ReadOp::FrozenInodes`].
pub(crate) fn inodes(reader: &Reader<'_>, wanted: &[InodeId]) -> Result<MetaReply, Fault> {
    need_superuser(reader)?;
    if wanted.len() > INODES_PER_REQUEST {
        return Err(Errno::Invalid.into());
    }
    let (tx, fs) = (&reader.tx, reader.fs);
    wanted.iter().try_for_each(|ino| tx.local(*ino))?;
    tx.prefetch_inodes(fs, wanted)?;
    let (mut found, mut inline_bytes) = (Vec::with_capacity(wanted.len()), 0);
    for &ino in wanted {
        let Some(inode) = tx.inode(fs, ino)?.filter(is_immutable) else { continue };
        let mut map = None;
        if inode.attr.kind == FileKind::Regular && has_short_hot_map(&inode) && inline_bytes < INLINE_PER_REPLY {
            let all = extents::all(tx, fs, &inode.attr, SHORT_MAP_EXTENTS)?;
            inline_bytes += all.iter().filter(is_inline).map(|extent| extent.range.len).sum::<u64>();
            map = Some(all);
        }
        found.push(FrozenInode { attr: inode.attr, extents: map });
    }
    Ok(MetaReply::Frozen(found))
}

/// These reads check no permissions: the kernel of the node that caches their results does.
fn need_superuser(reader: &Reader<'_>) -> Result<(), Errno> {
    if reader.cred.uid == 0 { Ok(()) } else { Err(Errno::Access) }
}

/// Whether an inode may be cached without a lease. The superuser can write to a frozen file unless it is also sealed.
fn is_immutable(inode: &Inode) -> bool {
    let is_kind_immutable = match inode.attr.kind {
        FileKind::Regular => inode.attr.sealed,
        FileKind::Directory => !inode.is_part(),
        FileKind::Symlink => true,
        _ => false,
    };
    inode.frozen && inode.attr.nlink > 0 && is_kind_immutable
}

fn has_short_hot_map(inode: &Inode) -> bool {
    inode.extents <= SHORT_MAP_EXTENTS as u64 && inode.attr.cold_bytes == 0
}

fn is_inline(extent: &&Extent) -> bool {
    matches!(extent.location, Location::Inline(_))
}
