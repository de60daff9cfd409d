//! Deletes the rows of a filesystem, a page per log entry.
//!
//! It goes table by table and follows no names, so it also removes orphans, immutable files and damaged trees. Stripes
//! and cross-shard references are released with the extents, as when a file is deleted.
//!
//! The first entry closes the filesystem on the shard for good, so no late request of an ended session can add a row.

use bytes::Bytes;
use forebay_env::Key;
use forebay_types::{Errno, FsId};
use forebay_wire::meta::{MetaError, MetaReply, MutateOp, Mutation};

use crate::data::stripes;
use crate::error::Fault;
use crate::record::{ExtentRecord, TxnRecord, decode};
use crate::tx::Tx;

/// The tables whose keys begin with a filesystem. Those that make work for background tasks come first, and the usage
/// comes after the inodes that it counts.
const TABLES: &[u8] = b"YJOhEDKMNXIWVFer";
/// Rows deleted by one log entry.
const PAGE: usize = 2048;

/// `from` is a key without the shard's prefix, so that it means the same on every replica.
pub(super) fn apply(tx: &mut Tx<'_>, m: &Mutation, from: Option<&[u8]>) -> Result<MetaReply, Fault> {
    if m.cred.uid != 0 {
        return Err(Errno::NotPermitted.into());
    }
    if has_transactions(tx, m.fs)? {
        return Err(MetaError::Busy.into());
    }
    tx.put_raw(tx.keys.deleted(m.fs), Vec::new());
    let Some(from) = from else { return Ok(MetaReply::Done) };
    let (prefix, _) = tx.keys.everything();
    let mut left = PAGE;
    for &table in TABLES.iter().skip_while(|table| from.first().is_some_and(|first| first != *table)) {
        let (mut start, end) = tx.keys.of_fs(table, m.fs);
        if from.first() == Some(&table) {
            // The store is slow to skip the tombstones of earlier pages.
            start = start.max(Key::from_vec([&prefix[..], from].concat()));
        }
        for (key, value) in tx.scan(&(start, end), left + 1)? {
            if left == 0 {
                return Ok(MetaReply::Bytes(Bytes::copy_from_slice(&key[prefix.len()..])));
            }
            left -= 1;
            if table == b'E' {
                release(tx, &value)?;
            }
            tx.delete(key);
        }
    }
    Ok(MetaReply::Done)
}

/// Whether the purge of `fs` has begun on this shard.
pub(crate) fn has_begun(tx: &Tx<'_>, fs: FsId) -> Result<bool, Fault> {
    Ok(tx.get_raw(&tx.keys.deleted(fs))?.is_some())
}

/// Refuses a change to a filesystem whose purge has begun.
pub(crate) fn admit(tx: &Tx<'_>, m: &Mutation) -> Result<(), Fault> {
    let only_removes = matches!(m.op, MutateOp::Purge { .. } | MutateOp::EndSession { .. });
    if only_removes || !has_begun(tx, m.fs)? { Ok(()) } else { Err(Errno::Stale.into()) }
}

/// Whether this shard drives a transaction of `fs`.
pub(crate) fn has_transactions(tx: &Tx<'_>, fs: FsId) -> Result<bool, Fault> {
    let rows = tx.scan(&tx.keys.all(b'T'), usize::MAX)?;
    Ok(rows.iter().any(|(_, value)| decode::<TxnRecord>("transaction", value).is_ok_and(|txn| txn.round.fs == fs)))
}

/// Drops an extent's reference to its stripe. The stripe of an unreadable extent is left to fsck.
fn release(tx: &mut Tx<'_>, extent: &[u8]) -> Result<(), Fault> {
    let Ok(ExtentRecord { len, location }) = decode("extent", extent) else { return Ok(()) };
    let (Some(at), Ok(len)) = (location.stripe(), i64::try_from(len)) else { return Ok(()) };
    stripes::add_live(tx, at.stripe, -len)
}
