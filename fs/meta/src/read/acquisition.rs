//! Serves [`ReadOp::Acquire`](forebay_wire::meta::ReadOp::Acquire). The leader then drops the files that it cannot lease.

use std::collections::BTreeSet;

use bytes::Bytes;
use forebay_env::Kv;
use forebay_types::{Extent, FsId, InodeId, Timestamp, limits};
use forebay_wire::meta::{AcquiredFile, MetaReply};

use super::Reader;
use super::subtrees::RECORD_BYTES;
use crate::data::extents;
use crate::error::Fault;
use crate::quota;
use crate::record::{Inode, decode, encode};
use crate::shard::{Shard, has_extents};

/// The most extended attributes that come with a file, and their most bytes.
const XATTRS: usize = 16;
const XATTR_BYTES: usize = 4096;
/// The most extents that come with the first file, and with each of the others.
const EXTENTS: u64 = 1024;
const EXTENTS_OF_OTHERS: u64 = 16;

/// Clients read frozen and immutable files without a lease. Movers change cold files, and a reservation needs the extents.
pub(crate) fn is_acquirable(inode: &Inode, with_extents: bool) -> bool {
    let fits = match with_extents {
        true => has_extents(inode.attr.kind) && inode.extents <= EXTENTS && inode.attr.cold_bytes == 0,
        false => !inode.is_dir() && inode.reservation.is_empty(),
    };
    fits && inode.attr.nlink > 0 && !inode.frozen && !inode.attr.sealed
}

impl<K: Kv> Shard<K> {
    /// Whether an inode is a file that a client can acquire.
    pub(crate) fn may_acquire(&self, fs: FsId, ino: InodeId, with_extents: bool) -> bool {
        let inode = self.view(Timestamp::default()).inode(fs, ino);
        inode.is_ok_and(|inode| inode.is_some_and(|inode| is_acquirable(&inode, with_extents)))
    }
}

impl Reader<'_> {
    pub(super) fn acquire(&self, inodes: &[InodeId], with_extents: bool) -> Result<MetaReply, Fault> {
        let inodes = &inodes[..inodes.len().min(limits::INODES_PER_ADOPTION)];
        inodes.iter().try_for_each(|ino| self.tx.local(*ino))?;
        self.tx.prefetch_inodes(self.fs, inodes)?;
        let (mut files, mut uid, mut bytes, mut owners) = (Vec::new(), None, 0, BTreeSet::new());
        for &ino in inodes {
            let fits = |inode: &Inode| {
                is_acquirable(inode, with_extents)
                    && *uid.get_or_insert(inode.attr.uid) == inode.attr.uid
                    && (files.is_empty() || !with_extents || inode.extents <= EXTENTS_OF_OTHERS)
            };
            if let Some(inode) = self.tx.inode(self.fs, ino)?.filter(fits) {
                let xattrs = self.small_xattrs(&inode)?;
                let extents = if with_extents && xattrs.is_some() { self.small_extents(&inode)? } else { None };
                if extents.is_some() == with_extents {
                    owners.extend(quota::owners_and_filesystem(&inode).filter(|_| with_extents));
                    let file = AcquiredFile { ino, record: encode(&inode).into(), xattrs, extents };
                    bytes += forebay_wire::encoded_bytes(&file);
                    files.push(file);
                }
            }
            // The others are only guesses.
            if files.is_empty() || bytes >= RECORD_BYTES {
                break;
            }
        }
        let over = quota::over(&self.tx, self.fs, owners.into_iter())?;
        Ok(MetaReply::Acquired { now: Timestamp::default(), files, over })
    }

    /// All of a file's extents, unless they are too large for a reply or their count is corrupt.
    fn small_extents(&self, inode: &Inode) -> Result<Option<Vec<Extent>>, Fault> {
        let count = inode.extents as usize;
        let all = extents::all(&self.tx, self.fs, &inode.attr, count + 1)?;
        Ok(Some(all).filter(|all| all.len() == count && forebay_wire::encoded_bytes(all) <= RECORD_BYTES))
    }

    fn small_xattrs(&self, inode: &Inode) -> Result<Option<Vec<(Bytes, Bytes)>>, Fault> {
        let (range, mut all) = (self.tx.keys.of_inode(b'X', self.fs, inode.attr.ino), Vec::new());
        let rows = if inode.attr.xattrs { self.tx.scan(&range, XATTRS + 1)? } else { Vec::new() };
        if rows.len() > XATTRS || rows.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>() > XATTR_BYTES {
            return Ok(None);
        }
        for (key, value) in rows {
            all.push((Bytes::copy_from_slice(&key[range.0.len()..]), decode("extended attribute", &value)?));
        }
        Ok(Some(all))
    }
}
