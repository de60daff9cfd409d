//! Lists a directory in the byte order of its names, which is the order of the dentry table.

use bytes::Bytes;
use forebay_types::{Errno, InodeId, limits};
use forebay_wire::meta::{MetaReply, SortedEntry};

use crate::error::Fault;
use crate::namespace::access::{self, READ, SEARCH};
use crate::namespace::dir;
use crate::read::{INLINE_PER_REPLY, Reader};
use crate::record::{Dentry, decode};

/// Answers [`forebay_wire::meta::ReadOp::ReadSorted`].
pub(crate) fn page(by: &Reader<'_>, part: InodeId, from: &[u8], limit: u32, xattr: &[u8]) -> Result<MetaReply, Fault> {
    let Reader { tx, fs, cred, .. } = by;
    if !xattr.starts_with(b"user.") {
        return Err(Errno::Invalid.into());
    }
    let dir = dir::need_live_dir(tx, *fs, part)?;
    access::need(&dir, cred, READ | SEARCH)?;
    let limit = (limit as usize).clamp(1, limits::DIRENTS_PER_REPLY);
    let (first, end) = tx.keys.of_inode(b'D', *fs, part);
    // One extra row shows whether there are more.
    let rows = tx.scan(&(tx.keys.dentry(*fs, part, from), end), limit + 1)?;
    let limit = by.listable(part, rows.iter().take(limit).map(|(key, _)| &key[first.len()..]))?;
    let dentries = rows.iter().take(limit).map(|(_, value)| decode("dentry", value));
    let dentries = dentries.collect::<Result<Vec<Dentry>, _>>()?;
    let here: Vec<InodeId> = dentries.iter().map(|dentry| dentry.ino).filter(|ino| ino.shard() == tx.me).collect();
    tx.prefetch_inodes(*fs, &here)?;
    let (mut entries, mut value_bytes) = (Vec::with_capacity(dentries.len()), 0);
    for ((key, _), Dentry { ino, kind, .. }) in rows.iter().zip(dentries) {
        let inode = if ino.shard() == tx.me { tx.inode(*fs, ino)? } else { None };
        let value: Option<Bytes> = match &inode {
            Some(inode) if inode.attr.xattrs && access::may(inode, cred, READ) => {
                tx.get("extended attribute", &tx.keys.xattr(*fs, ino, xattr))?
            }
            _ => None,
        };
        value_bytes += value.as_ref().map_or(0, |value| value.len() as u64);
        let (name, attr) = (Bytes::copy_from_slice(&key[first.len()..]), inode.map(|inode| inode.attr));
        entries.push(SortedEntry { name, ino, kind, attr, xattr: value });
        if value_bytes > INLINE_PER_REPLY {
            break;
        }
    }
    let others = dir.split().map(|split| split.layout().parts.split_off(1)).unwrap_or_default();
    Ok(MetaReply::Sorted { end: entries.len() == rows.len(), entries, others })
}
