//! Tracks fragmented (*ragged*) files. Small scattered writes leave many small extents, each of which costs readers a
//! request and the shard a row.
//!
//! A file is fragmented if it has at least [`MIN_EXTENTS`] extents that average less than [`SMALL_BYTES`]. The shard
//! lists such files for the defragmenter, which rewrites neighbouring extents together into stripes and swaps them into
//! the map ([`forebay_wire::meta::MutateOp::Exchange`]). A file with holes between its extents may stay fragmented.
//! [`Input::Packed`](crate::Input::Packed) records the attempt, and the file is reported again only when its extent
//! count has doubled.
//!
//! Invariant: a file is listed if and only if its inode's flag is set, and the flag is set if and only if it is
//! fragmented. The exception is an inode with corrupt counts, which fsck repairs.

use forebay_env::Kv;
use forebay_types::{FsId, InodeId, Timestamp};
use forebay_wire::meta::MetaReply;

use crate::Shard;
use crate::error::{Fault, ShardError};
use crate::key;
use crate::record::{FragmentedRecord, Inode, decode};
use crate::shard::has_extents;
use crate::snapshot;
use crate::tx::Tx;

/// Files with fewer extents are left as they are.
pub const MIN_EXTENTS: u64 = 64;
/// Extents are small if they average fewer bytes than this. It is 1/8 of a two-chunk stripe, and about what a drive
/// reads in the time of one request's latency.
pub const SMALL_BYTES: u64 = 64 << 10;
/// Defragmenting a file that a snapshot shares stores its data twice, so it is done only from this many extents on.
const MIN_SHARED_EXTENTS: u64 = 1 << 20;

/// A fragmented file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FragmentedFile {
    pub fs: FsId,
    pub ino: InodeId,
    pub version: u64,
    /// Its number of extents.
    pub extents: u64,
    /// Their mean size.
    pub mean_bytes: u64,
    /// When it was last changed, by the shard's clock.
    pub changed: Timestamp,
}

/// A page of fragmented files, and the position to continue from; `None` at the end.
pub type FragmentedPage = (Vec<FragmentedFile>, Option<(FsId, InodeId)>);

/// Whether this inode is a fragmented file.
pub(crate) fn is_fragmented(inode: &Inode) -> bool {
    has_extents(inode.attr.kind) && inode.extents >= MIN_EXTENTS && mean_bytes(inode) < SMALL_BYTES
}

fn mean_bytes(inode: &Inode) -> u64 {
    let stored_bytes = inode.attr.allocated_bytes.saturating_sub(inode.reservation.unused_bytes);
    stored_bytes.saturating_sub(inode.attr.cold_bytes) / inode.extents.max(1)
}

/// Updates the list and the inode's flag before the inode is written.
pub(crate) fn note(tx: &mut Tx<'_>, fs: FsId, inode: &mut Inode) {
    let ragged = is_fragmented(inode);
    if ragged == inode.ragged {
        return;
    }
    inode.ragged = ragged;
    let key = tx.keys.ragged(fs, inode.attr.ino);
    if ragged { tx.put(key, &FragmentedRecord::default()) } else { tx.delete(key) }
}

/// Records that the file has been defragmented as far as possible, if it still has this version.
pub(crate) fn packed(tx: &mut Tx<'_>, fs: FsId, ino: InodeId, version: u64) -> Result<MetaReply, Fault> {
    if let Some(inode) = tx.inode(fs, ino)?
        && inode.ragged
        && inode.attr.version == version
    {
        tx.put(tx.keys.ragged(fs, ino), &FragmentedRecord { packed: inode.extents });
    }
    Ok(MetaReply::Done)
}

impl<K: Kv> Shard<K> {
    /// Scans up to `limit` listed files after `after`, and returns those worth defragmenting.
    pub fn ragged(&self, after: Option<(FsId, InodeId)>, limit: usize) -> Result<FragmentedPage, ShardError> {
        let (mut start, end) = self.keys().all(b'J');
        if let Some((fs, ino)) = after {
            start = key::after(&self.keys().ragged(fs, ino));
        }
        let rows = self.kv().scan(&start, &end, limit)?;
        let next =
            if rows.len() < limit { None } else { rows.last().map(|(key, _)| (key::fs_of(key), key::ino_of(key))) };
        let (tx, mut found) = (self.view(Timestamp::default()), Vec::new());
        for (key, value) in &rows {
            let (fs, ino) = (key::fs_of(key), key::ino_of(key));
            let FragmentedRecord { packed } = decode("ragged file", value)?;
            let Some(bytes) = self.kv().get(&self.keys().inode(fs, ino))? else { continue };
            let inode: Inode = decode("inode", &bytes)?;
            if inode.extents / 2 >= packed
                && (inode.extents >= MIN_SHARED_EXTENTS || !snapshot::shares_data(&tx, fs, ino)?)
            {
                let (version, changed) = (inode.attr.version, inode.attr.ctime);
                found.push(FragmentedFile {
                    fs,
                    ino,
                    version,
                    extents: inode.extents,
                    mean_bytes: mean_bytes(&inode),
                    changed,
                });
            }
        }
        Ok((found, next))
    }
}
