//! Reads of a snapshot, and reads about the snapshots of a live filesystem.

use forebay_env::KvError;
use forebay_types::{ByteRange, Cred, Errno, FsId, InodeId, SessionId, limits};
use forebay_wire::meta::{MetaReply, ReadOp, SnapshotInode, SnapshotRead, SnapshotReply};

use super::versions::{self, PAGE_BYTES};
use super::{SnapshotState, View, space};
use crate::data::extents;
use crate::error::Fault;
use crate::key;
use crate::leader::open::OpenTable;
use crate::read::Reader;
use crate::record::{Inode, decode};
use crate::tx::Tx;

/// A page of inodes has at most this many that are unchanged and as many that have versions.
const INODE_ROWS: usize = 512;
/// A listed inode comes with its extents if it has at most this many.
const LISTED_EXTENTS: u64 = 16;

impl View<'_> {
    /// Serves a read of the snapshot. It needs no session and opens nothing.
    pub fn read(&self, cred: &Cred, op: &ReadOp) -> Result<MetaReply, Fault> {
        match op {
            ReadOp::Lookup { .. }
            | ReadOp::GetAttr { .. }
            | ReadOp::ReadDir { .. }
            | ReadOp::ReadPart { .. }
            | ReadOp::ReadSorted { .. }
            | ReadOp::Layout { .. }
            | ReadOp::PartAttr { .. }
            | ReadOp::ReadLink { .. }
            | ReadOp::GetXattr { .. }
            | ReadOp::ListXattr { .. }
            | ReadOp::Extents { .. } => {
                Reader { tx: self.tx(), fs: self.fs, session: SessionId(0), cred }.read(op, &mut OpenTable::new())
            }
            ReadOp::Snapshot(SnapshotRead::Inodes { .. }) if cred.uid != 0 => Err(Errno::NotPermitted.into()),
            ReadOp::Snapshot(SnapshotRead::Inodes { after }) => Ok(MetaReply::Snapshot(Box::new(self.inodes(*after)?))),
            _ => Err(Errno::ReadOnly.into()),
        }
    }

    fn inodes(&self, after: InodeId) -> Result<SnapshotReply, Fault> {
        let tx = self.tx();
        let range = (key::after(&tx.keys.inode(self.fs, after)), tx.keys.of_fs(key::INODES, self.fs).1);
        let page = self.page(&range, INODE_ROWS)?;
        let mut next = page.next.map(|row| InodeId(key::ino_of(&row).0.saturating_sub(1)));
        let (mut inodes, mut bytes) = (Vec::new(), 0);
        for value in page.rows.into_values().flatten() {
            let inode: Inode = decode("inode", &value)?;
            if inode.is_part() || inode.attr.nlink == 0 {
                continue;
            }
            let (ino, whole) = (inode.attr.ino, ByteRange::new(0, inode.attr.size));
            let map = match inode.extents {
                0 => Some(Vec::new()),
                1..=LISTED_EXTENTS => {
                    Some(extents::overlapping(&tx, self.fs, ino, whole, limits::EXTENTS_PER_MESSAGE)?)
                }
                _ => None,
            };
            let listed = SnapshotInode { attr: inode.attr, target: inode.target, extents: map };
            bytes += forebay_wire::encode(&listed).len();
            inodes.push(listed);
            if bytes >= PAGE_BYTES {
                next = Some(ino);
                break;
            }
        }
        Ok(SnapshotReply::Inodes { inodes, next })
    }
}

/// Serves a [`SnapshotRead`] of a live filesystem.
pub(crate) fn read_live(tx: &Tx<'_>, fs: FsId, cred: &Cred, read: &SnapshotRead) -> Result<MetaReply, Fault> {
    if cred.uid != 0 {
        return Err(Errno::NotPermitted.into());
    }
    let reply = match read {
        // The leader has waited for the sessions before it reads.
        SnapshotRead::Flush { .. } => return Ok(MetaReply::Done),
        SnapshotRead::Shared { inodes } if inodes.len() <= limits::INODES_PER_STAT => {
            let mut shared = Vec::new();
            for &ino in inodes {
                tx.local(ino)?;
                shared.extend(shares_data(tx, fs, ino)?.then_some(ino));
            }
            SnapshotReply::Shared(shared)
        }
        SnapshotRead::Space { from } => space::page(tx, fs, from)?,
        SnapshotRead::Ids => {
            let state: SnapshotState = tx.get("snapshot list", &tx.keys.snapshots(fs))?.unwrap_or_default();
            SnapshotReply::Ids(state.cuts.iter().map(|cut| cut.id).chain(state.pause.map(|_| state.last)).collect())
        }
        SnapshotRead::Copies => copies(tx, fs)?,
        // Only the leader's table of leases knows what is unsent.
        SnapshotRead::Shared { .. } | SnapshotRead::Inodes { .. } | SnapshotRead::Unsent { .. } => {
            return Err(Errno::Invalid.into());
        }
    };
    Ok(MetaReply::Snapshot(Box::new(reply)))
}

fn copies(tx: &Tx<'_>, fs: FsId) -> Result<SnapshotReply, Fault> {
    let (start, end) = tx.keys.of_fs(key::COPIES, fs);
    let begun = tx.store().scan(&start, &end, usize::MAX)?.iter().map(|(row, _)| key::copy_of(row)).collect();
    // A shard that cannot read the list refuses every step, so none is due.
    let mut finished_below = FsId(u32::MAX);
    if tx.snapshots.need_readable(fs).is_ok() {
        let state: SnapshotState = tx.get("snapshot list", &tx.keys.snapshots(fs))?.unwrap_or_default();
        finished_below = FsId(state.last.0.saturating_add(state.pause.is_none().into()));
    }
    Ok(SnapshotReply::Copies { begun, finished_below })
}

/// Estimates whether a live file shares data with a snapshot: the newest snapshot has the same first extent.
pub(crate) fn shares_data(tx: &Tx<'_>, fs: FsId, ino: InodeId) -> Result<bool, KvError> {
    if !tx.snapshots.has_cuts_of(fs) {
        return Ok(false);
    }
    let (start, end) = tx.keys.of_inode(b'E', fs, ino);
    let Some((row, live)) = tx.store().scan(&start, &end, 1)?.pop() else { return Ok(false) };
    is_seen(tx, &row, &live)
}

/// Whether a snapshot keeps this row of the extent table: it is a version, or the newest snapshot has the same.
pub(crate) fn is_seen(tx: &Tx<'_>, row: &[u8], value: &[u8]) -> Result<bool, KvError> {
    let fs = key::fs_of(row);
    match tx.snapshots.newest(fs) {
        Some(newest) => Ok(versions::get(tx.store(), row, newest)?.as_deref() == Some(value)),
        None => Ok(fs.is_history() || tx.snapshots.has_cuts_of(fs)),
    }
}
