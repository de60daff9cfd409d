//! Clones and restores: writes a snapshot's rows into a live filesystem, and derives the rows that have no versions.

use bytes::Bytes;
use forebay_env::Key;
use forebay_types::{FsId, InodeId};

use super::View;
use super::versions::{self, TABLES};
use crate::error::Fault;
use crate::key;
use crate::ops::xattr::listed_bytes;
use crate::quota;
use crate::record::{FragmentedRecord, Inode, decode, encode};
use crate::tx::Tx;

/// The rows of one table that one log entry reads.
const PAGE_ROWS: usize = 1024;

/// Copies a page of a snapshot into `fs`: a restore if the snapshot is of `fs`, otherwise a clone. Returns the next
/// page's cursor.
pub(super) fn page(
    tx: &mut Tx<'_>,
    fs: FsId,
    snapshot: FsId,
    from: &[u8],
    keeps_settings: bool,
) -> Result<Option<Bytes>, Fault> {
    let view = View::open(tx, snapshot)?;
    let is_clone = view.fs != fs;
    for table in TABLES {
        let range = versions::range_from(tx.keys, table, view.fs, from);
        let page = if is_clone { view.page(&range, PAGE_ROWS)? } else { view.saved(&range, PAGE_ROWS)? };
        for (mut row, value) in page.rows {
            row[4..8].copy_from_slice(&fs.0.to_be_bytes());
            if keeps_settings && table == b'X' && keep_setting(tx, fs, &row, value.is_some())? {
                continue;
            }
            let value = if is_clone && table == key::INODES { value.map(without_quota) } else { value };
            put_row(tx, fs, row, value)?;
        }
        if let Some(next) = page.next {
            return Ok(Some(versions::cursor(&next)));
        }
    }
    Ok(None)
}

/// Returns whether an extended attribute is a setting of an existing inode, and so must stay as it is. The inode has
/// already been copied, so it counts the attribute if that `is_in_snapshot`. This corrects the count.
fn keep_setting(tx: &mut Tx<'_>, fs: FsId, row: &[u8], is_in_snapshot: bool) -> Result<bool, Fault> {
    let name = row.get(16..).unwrap_or_default();
    if !forebay_wire::xattr::is_setting(name) {
        return Ok(false);
    }
    let stored = tx.get_raw(&tx.keys.inode(fs, key::ino_of(row)))?;
    let Some(mut inode) = stored.and_then(|bytes| decode::<Inode>("inode", &bytes).ok()) else { return Ok(false) };
    match (tx.get_raw(row)?.is_some(), is_in_snapshot) {
        (true, false) => {
            (inode.xattr_list_bytes, inode.attr.xattrs) = (inode.xattr_list_bytes + listed_bytes(name), true)
        }
        (false, true) => inode.xattr_list_bytes = inode.xattr_list_bytes.saturating_sub(listed_bytes(name)),
        _ => return Ok(true),
    }
    tx.set_inode(fs, &inode);
    Ok(true)
}

/// An inode's row, charged to no quota directory.
fn without_quota(value: Vec<u8>) -> Vec<u8> {
    match decode::<Inode>("inode", &value) {
        Ok(inode) if inode.quota_dir.is_some() => encode(&Inode { quota_dir: None, ..inode }),
        _ => value,
    }
}

/// Writes or deletes a row. An unreadable one is copied as it is, and left to fsck.
fn put_row(tx: &mut Tx<'_>, fs: FsId, row: Key, new: Option<Vec<u8>>) -> Result<(), Fault> {
    let old = tx.get_raw(&row)?;
    if old == new {
        return Ok(());
    }
    for (value, sign) in [(&old, -1), (&new, 1)] {
        let Some(value) = value else { continue };
        versions::count_live(tx, &row, value, sign)?;
        if key::is_inode(&row)
            && let Ok(inode) = decode::<Inode>("inode", value)
        {
            count_inode(tx, fs, key::ino_of(&row), &inode, sign)?;
        }
    }
    match new {
        Some(value) => tx.put_raw(row, value),
        None => tx.delete(row),
    }
    Ok(())
}

/// Adds an inode to the usage and to the lists of orphans and fragmented files, or removes it if `sign` is -1.
fn count_inode(tx: &mut Tx<'_>, fs: FsId, ino: InodeId, inode: &Inode, sign: i64) -> Result<(), Fault> {
    let (orphan, ragged) = (tx.keys.orphan(fs, ino), tx.keys.ragged(fs, ino));
    match (inode.attr.nlink == 0, sign > 0) {
        (true, true) => tx.put_raw(orphan, Vec::new()),
        (true, false) => tx.delete(orphan),
        (false, _) => {}
    }
    match (inode.ragged, sign > 0) {
        (true, true) => tx.put(ragged, &FragmentedRecord::default()),
        (true, false) => tx.delete(ragged),
        (false, _) => {}
    }
    let (usage, signed) = (quota::usage_of(inode), |count: u64| sign.saturating_mul(count as i64));
    tx.add_usage(fs, signed(usage.bytes), signed(usage.inodes), signed(usage.saved_bytes))
}
