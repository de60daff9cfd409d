//! Serves [`ReadOp::Acquire`](forebay_wire::meta::ReadOp::Acquire). The leader then drops the files that it cannot lease.

use bytes::Bytes;
use forebay_env::Kv;
use forebay_types::{FsId, InodeId, Timestamp, limits};
use forebay_wire::meta::{AcquiredFile, MetaReply};

use super::Reader;
use super::subtrees::RECORD_BYTES;
use crate::error::Fault;
use crate::record::{Inode, decode, encode};
use crate::shard::Shard;

/// The most extended attributes that come with a file, and their most bytes.
const XATTRS: usize = 16;
const XATTR_BYTES: usize = 4096;

/// Clients read frozen and immutable files without a lease, and only its shard changes a file's reservation.
fn is_acquirable(inode: &Inode) -> bool {
    !inode.is_dir() && inode.attr.nlink > 0 && !inode.frozen && !inode.attr.sealed && inode.reservation.is_empty()
}

impl<K: Kv> Shard<K> {
    /// Whether an inode is a file that a client can acquire.
    pub(crate) fn may_acquire(&self, fs: FsId, ino: InodeId) -> bool {
        self.view(Timestamp::default()).inode(fs, ino).is_ok_and(|inode| inode.as_ref().is_some_and(is_acquirable))
    }
}

impl Reader<'_> {
    pub(super) fn acquire(&self, inodes: &[InodeId]) -> Result<MetaReply, Fault> {
        let inodes = &inodes[..inodes.len().min(limits::INODES_PER_ADOPTION)];
        inodes.iter().try_for_each(|ino| self.tx.local(*ino))?;
        self.tx.prefetch_inodes(self.fs, inodes)?;
        let (mut files, mut owner, mut bytes) = (Vec::new(), None, 0);
        for &ino in inodes {
            let inode = self.tx.inode(self.fs, ino)?.filter(is_acquirable);
            match inode.filter(|inode| *owner.get_or_insert(inode.attr.uid) == inode.attr.uid) {
                Some(inode) if bytes < RECORD_BYTES => {
                    let file = AcquiredFile { ino, record: encode(&inode).into(), xattrs: self.small_xattrs(&inode)? };
                    bytes += forebay_wire::encoded_bytes(&file);
                    files.push(file);
                }
                // The others are only guesses.
                None if files.is_empty() => break,
                _ => {}
            }
        }
        Ok(MetaReply::Acquired { now: Timestamp::default(), files })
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
