//! Maps ranges of a file to newly written extents.

use forebay_types::{ByteRange, Errno, Extent, InodeId, Location, Timestamp, limits};
use forebay_wire::chunk::Receipt;
use forebay_wire::meta::{FileBytes, MetaReply, Mutation};

use crate::data::{extents, stripes};
use crate::error::Fault;
use crate::namespace::access::{self, WRITE};
use crate::namespace::dir;
use crate::record::Inode;
use crate::shard::has_extents;
use crate::tx::Tx;

pub(super) struct New<'a> {
    pub extents: &'a [Extent],
    pub receipts: &'a [Receipt],
    pub size_at_least: u64,
    pub touch: Option<Timestamp>,
    pub drop_privileges: bool,
}

/// Loads a regular file whose data the caller may change. The caller must have it open, own it (and so be able to make
/// it writable), or have write permission. The file must not be immutable.
pub(super) fn need_writable(tx: &Tx<'_>, m: &Mutation, ino: InodeId) -> Result<Inode, Fault> {
    let inode = need_movable(tx, m, ino)?;
    access::need_mutable(&inode)?;
    Ok(inode)
}

/// Like `need_writable`, for a caller that only relocates data. Only the superuser is trusted to preserve an immutable
/// file's data while doing so.
pub(super) fn need_movable(tx: &Tx<'_>, m: &Mutation, ino: InodeId) -> Result<Inode, Fault> {
    let inode = dir::need_inode(tx, m.fs, ino)?;
    if inode.is_dir() {
        return Err(Errno::IsDirectory.into());
    }
    if !has_extents(inode.attr.kind) {
        return Err(Errno::Invalid.into());
    }
    if !tx.held && !access::owns(&inode, &m.cred) {
        access::need(&inode, &m.cred, WRITE)?;
    }
    if m.cred.uid != 0 {
        access::need_mutable(&inode)?;
    }
    Ok(inode)
}

/// Only the superuser (Forebay's own movers) may reference cold objects, since that allows reading the whole tier.
pub(super) fn need_may_reference(m: &Mutation, extents: &[Extent]) -> Result<(), Errno> {
    let cold = extents.iter().any(|e| matches!(e.location, Location::Object(_)));
    if cold && m.cred.uid != 0 { Err(Errno::NotPermitted) } else { Ok(()) }
}

/// Commits several files, each with the same checks as a single commit.
pub(super) fn apply_all(
    tx: &mut Tx<'_>,
    m: &Mutation,
    files: &[FileBytes],
    receipts: &[Receipt],
) -> Result<MetaReply, Fault> {
    if files.len() > limits::FILES_PER_COMMIT {
        return Err(Errno::Invalid.into());
    }
    for file in files {
        let FileBytes { ino, extents, size_at_least, touch, drop_privileges } = file;
        let (size_at_least, touch, drop_privileges) = (*size_at_least, *touch, *drop_privileges);
        apply(tx, m, *ino, &New { extents, receipts, size_at_least, touch, drop_privileges })?;
    }
    Ok(MetaReply::Done)
}

pub(super) fn apply(tx: &mut Tx<'_>, m: &Mutation, ino: InodeId, new: &New<'_>) -> Result<MetaReply, Fault> {
    let mut inode = need_writable(tx, m, ino)?;
    extents::check(new.extents)?;
    need_may_reference(m, new.extents)?;
    if new.size_at_least > limits::FILE_SIZE_MAX {
        return Err(Errno::TooBig.into());
    }
    stripes::admit(tx, m.id, new.extents, new.receipts)?;
    let end = inode.attr.size;
    inode.attr.size = inode.attr.size.max(new.size_at_least);
    // Drop data past the end of the file: it was truncated while the write was in flight.
    let file = ByteRange::new(0, inode.attr.size);
    extents::expect(tx, m.fs, &inode, new.extents.len())?;
    extents::put_all(tx, m.fs, &mut inode, end, new.extents.iter().filter_map(|extent| extent.clip(file)))?;
    if let Some(at) = new.touch {
        let at = at.max(inode.attr.ctime).min(tx.now);
        tx.set_mtime(&mut inode, at);
        inode.attr.ctime = inode.attr.ctime.max(at);
        access::drop_privileges(tx, m.fs, &mut inode, new.drop_privileges || m.cred.uid != 0);
    }
    tx.put_inode(m.fs, &mut inode);
    Ok(MetaReply::Attr(inode.attr))
}
