//! Zeroes or reserves a range of a file, and extends the file.

use forebay_types::{ByteRange, Errno, InodeId, limits};
use forebay_wire::meta::{MetaReply, Mutation};

use super::commit;
use crate::data::{extents, reservation};
use crate::error::Fault;
use crate::namespace::access;
use crate::tx::Tx;

/// The arguments of an `fallocate` call.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    pub range: ByteRange,
    pub zero: bool,
    pub keep_size: bool,
    pub drop_privileges: bool,
    /// The free bytes that a reservation of the range may take; `None` reserves nothing.
    pub reserve: Option<u64>,
}

pub(super) fn apply(tx: &mut Tx<'_>, m: &Mutation, ino: InodeId, shape: Shape) -> Result<MetaReply, Fault> {
    let mut inode = commit::need_writable(tx, m, ino)?;
    let Shape { range, zero, keep_size, drop_privileges, reserve } = shape;
    if range.is_empty() {
        return Err(Errno::Invalid.into());
    }
    if range.offset.checked_add(range.len).is_none_or(|end| end > limits::FILE_SIZE_MAX) {
        return Err(Errno::TooBig.into());
    }
    // Reserve first, so that the data that is zeroed needs no free space.
    if let Some(free_bytes) = reserve {
        reservation::add(tx, m.fs, &mut inode, range, free_bytes)?;
    }
    if zero {
        extents::clear(tx, m.fs, &mut inode, range)?;
    }
    if zero && keep_size && reserve.is_none() {
        reservation::release(tx, m.fs, &mut inode, range)?;
    }
    if !keep_size {
        inode.attr.size = inode.attr.size.max(range.end());
    }
    tx.set_mtime(&mut inode, tx.now);
    inode.attr.ctime = tx.now;
    access::drop_privileges(tx, m.fs, &mut inode, drop_privileges || m.cred.uid != 0);
    tx.put_inode(m.fs, &mut inode);
    Ok(MetaReply::Attr(inode.attr))
}
