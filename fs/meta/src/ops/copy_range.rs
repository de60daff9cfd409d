//! Copies a range between files of one shard by sharing its extents, without copying data.
//!
//! A stripe counts its live bytes once per referencing extent, so the data stays until the last reference is gone. Cold
//! objects are shared too. Inline data is small, and is copied.

use forebay_types::{ByteRange, Errno, InodeId, limits};
use forebay_wire::meta::{MetaReply, Mutation, SharedBytes};

use super::{commit, share};
use crate::data::extents;
use crate::error::Fault;
use crate::namespace::access::{self, READ};
use crate::namespace::dir;
use crate::record::Inode;
use crate::shard::has_extents;
use crate::tx::Tx;

/// The source and destination of a copy.
#[derive(Clone, Copy)]
pub(super) struct Copy {
    pub from: InodeId,
    pub range: ByteRange,
    pub to: InodeId,
    pub to_offset: u64,
    pub drop_privileges: bool,
}

fn need_readable(tx: &Tx<'_>, m: &Mutation, ino: InodeId) -> Result<Inode, Fault> {
    let inode = dir::need_inode(tx, m.fs, ino)?;
    if inode.is_dir() {
        return Err(Errno::IsDirectory.into());
    }
    if !has_extents(inode.attr.kind) {
        return Err(Errno::Invalid.into());
    }
    if !tx.held {
        access::need(&inode, &m.cred, READ)?;
    }
    Ok(inode)
}

pub(super) fn apply(tx: &mut Tx<'_>, m: &Mutation, copy: Copy) -> Result<MetaReply, Fault> {
    let source = need_readable(tx, m, copy.from)?;
    let target = commit::need_writable(tx, m, copy.to)?;
    let file = ByteRange::new(0, source.attr.size);
    let Some(range) = ByteRange::new(copy.range.offset, copy.range.len).intersect(file) else {
        return Ok(MetaReply::Copied { bytes: 0, attr: target.attr });
    };
    if copy.to_offset.checked_add(range.len).is_none_or(|end| end > limits::FILE_SIZE_MAX) {
        return Err(Errno::TooBig.into());
    }
    if copy.from == copy.to && ByteRange::new(copy.to_offset, range.len).intersect(range).is_some() {
        return Err(Errno::Invalid.into());
    }
    // Fetch one extra extent, which shows where a partial copy ends.
    let map = extents::overlapping(tx, m.fs, copy.from, range, limits::EXTENTS_PER_COPY + 1)?;
    let drop_privileges = copy.drop_privileges || m.cred.uid != 0;
    share::map(tx, m.fs, target, &SharedBytes::of(&map, range, (copy.to, copy.to_offset), drop_privileges))
}
