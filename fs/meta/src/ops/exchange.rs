//! Replaces extents of a file with others that hold the same data, for recall and evict.

use bytes::Bytes;
use forebay_types::{ByteRange, Errno, Extent, InodeId, limits};
use forebay_wire::chunk::Receipt;
use forebay_wire::meta::{FileExchange, MetaError, MetaReply, Mutation, XattrWhen};

use super::{commit, xattr};
use crate::data::{extents, stripes};
use crate::error::Fault;
use crate::tx::Tx;

/// The expected and the new extents of a file.
pub(super) struct Swap<'a> {
    pub expect: &'a [Extent],
    pub replace: &'a [Extent],
    pub receipts: &'a [Receipt],
    /// An extended attribute to set as well.
    pub xattr: Option<&'a (Bytes, Bytes)>,
}

/// The ranges that the extents cover, with adjacent ones merged.
fn cover(extents: &[Extent]) -> Vec<ByteRange> {
    let mut cover: Vec<ByteRange> = Vec::new();
    for range in extents.iter().map(|e| e.range) {
        match cover.last_mut() {
            Some(last) if last.end() == range.offset => last.len += range.len,
            _ => cover.push(range),
        }
    }
    cover
}

/// Exchanges the extents of several files. The first refusal refuses the whole mutation, which the caller rolls back.
pub(super) fn apply_all(
    tx: &mut Tx<'_>,
    m: &Mutation,
    files: &[FileExchange],
    receipts: &[Receipt],
) -> Result<MetaReply, Fault> {
    if files.len() > limits::FILES_PER_COMMIT {
        return Err(Errno::Invalid.into());
    }
    for FileExchange { ino, expect, replace, xattr } in files {
        apply(tx, m, *ino, &Swap { expect, replace, receipts, xattr: xattr.as_ref() })?;
    }
    Ok(MetaReply::Done)
}

/// Exchanges a file's extents, unless no cold data would be left. The caller rolls a refusal back.
pub(super) fn apply_unless_last(
    tx: &mut Tx<'_>,
    m: &Mutation,
    FileExchange { ino, expect, replace, xattr }: &FileExchange,
    receipts: &[Receipt],
) -> Result<MetaReply, Fault> {
    match apply(tx, m, *ino, &Swap { expect, replace, receipts, xattr: xattr.as_ref() })? {
        MetaReply::Attr(attr) if attr.cold_bytes == 0 => Err(Errno::Again.into()),
        reply => Ok(reply),
    }
}

pub(super) fn apply(tx: &mut Tx<'_>, m: &Mutation, ino: InodeId, swap: &Swap<'_>) -> Result<MetaReply, Fault> {
    let &Swap { expect, replace, receipts, xattr } = swap;
    let mut inode = commit::need_movable(tx, m, ino)?;
    extents::check(expect)?;
    extents::check(replace)?;
    commit::need_may_reference(m, replace)?;
    let ranges = cover(expect);
    if ranges != cover(replace) {
        return Err(Errno::Invalid.into());
    }
    for range in ranges {
        // Read more extents than `expect` can hold, so that a more finely divided map is not mistaken for a match.
        let limit = 2 * limits::EXTENTS_PER_MESSAGE;
        let there = extents::overlapping(tx, m.fs, ino, range, limit)?;
        let beyond = range.end() > inode.attr.size;
        if beyond || extents::normalize(&there, range) != extents::normalize(expect, range) {
            return Err(Errno::Again.into());
        }
    }
    stripes::admit(tx, m.id, replace, receipts)?;
    for extent in replace {
        extents::put(tx, m.fs, &mut inode, extent.clone())?;
    }
    if let Some((name, value)) = xattr {
        match xattr::put(tx, m, &mut inode, (name, value), XattrWhen::Always) {
            Err(Fault::Refused(MetaError::Posix(Errno::NoSpace))) => {}
            put => put?,
        }
    }
    tx.put_inode(m.fs, &mut inode);
    Ok(MetaReply::Attr(inode.attr))
}
