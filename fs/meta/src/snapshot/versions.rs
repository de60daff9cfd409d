//! Row versions: their keys, and how they are saved, read, swept and repaired.
//!
//! A version's key is its row's key, moved to another key space and followed by a zero byte and `until`. Rows of a
//! table have keys of one length or end in a name without a NUL, so versions sort like their rows.

use bytes::Bytes;
use forebay_env::{Key, KvError, Pair};
use forebay_types::{FsId, InodeId, Location};

use super::SnapshotState;
use crate::data::stripes;
use crate::error::Fault;
use crate::key::{self, Keys, Range, VERSIONS};
use crate::record::{CookieRecord, Dentry, ExtentRecord, Inode, decode, encode};
use crate::store::Store;
use crate::tx::Tx;

/// The tables whose rows have versions.
pub(crate) const TABLES: [u8; 5] = *b"DEIKX";
/// The bits that [`FsId::history`] sets in the first byte of a filesystem id.
const HISTORY_BITS: u8 = 0xc0;
/// A page ends at the first row after this many bytes.
pub(super) const PAGE_BYTES: usize = 2 << 20;
/// The rows of one table whose versions one log entry sweeps.
const SWEEP_ROWS: usize = 2048;

/// A saved value of a row.
pub(super) struct Version<'a> {
    pub row: &'a [u8],
    /// The `until` of the row's previous version, or 0. The snapshots above this and up to `until` see this one.
    pub after: FsId,
    pub until: FsId,
    /// `None` if the row did not exist.
    pub value: Option<&'a [u8]>,
}

/// Whether a key is well formed and in a table whose rows have versions.
pub(super) fn is_row(row: &[u8]) -> bool {
    let is_shaped = match row.get(3) {
        Some(b'I') => row.len() == 16,
        Some(b'E' | b'K') => row.len() == 24,
        Some(b'D' | b'X') => row.len() > 16 && !row[16..].contains(&0),
        _ => false,
    };
    is_shaped && key::ino_of(row).shard() == key::shard_of(row)
}

/// Whether a key, given from its table letter on, is in the key space of versions.
pub(crate) fn is_version(key: &[u8]) -> bool {
    matches!(key, [VERSIONS, ..] | [b'E', HISTORY_BITS..=u8::MAX, ..])
}

/// Moves a key of one of [`TABLES`] to the key space of versions.
fn stem(row: &[u8]) -> Key {
    let mut key = Key::from(row);
    if row[3] == b'E' {
        key[4] |= HISTORY_BITS;
    } else {
        key.insert(3, VERSIONS);
    }
    key
}

fn version_key(row: &[u8], until: FsId) -> Key {
    let mut key = stem(row);
    key.push(0);
    key.extend_from_slice_copy(&until.0.to_be_bytes());
    key
}

/// The first key after all versions of a row.
fn end_of_versions(row: &[u8]) -> Key {
    let mut key = stem(row);
    key.push(1);
    key
}

/// The keys of all versions of a row.
pub(crate) fn all_of(row: &[u8]) -> Range {
    (version_key(row, FsId(0)), end_of_versions(row))
}

/// The key of a row, given that key or the key of one of its versions. `None` if it is malformed.
pub(crate) fn row_of(key: &[u8]) -> Option<Key> {
    if is_version(&key[3..]) { parse(key).map(|(row, _)| row) } else { is_row(key).then(|| Key::from(key)) }
}

/// The key that separates the versions of the rows below `at` from the others.
fn bound(at: &[u8]) -> Key {
    match at {
        [row @ .., 0] if is_row(row) => end_of_versions(row),
        _ => stem(at),
    }
}

/// The row and the `until` in a version's key; `None` if the key is malformed.
fn parse(version: &[u8]) -> Option<(Key, FsId)> {
    let (front, suffix) = version.split_last_chunk::<5>()?;
    let [0, until @ ..] = *suffix else { return None };
    let mut row = Key::from(front);
    match front.get(3..5)? {
        [b'E', _] => row[4] &= !HISTORY_BITS,
        [VERSIONS, table] if *table != b'E' => {
            row.remove(3);
        }
        _ => return None,
    }
    is_row(&row).then_some((row, FsId(u32::from_be_bytes(until))))
}

/// The value of a version that says that the row did not exist. Every value in the extent table must decode.
fn absent(row: &[u8]) -> Vec<u8> {
    if row[3] == b'E' { encode(&ExtentRecord { len: 0, location: Location::Hole }) } else { Vec::new() }
}

fn is_absent(row: &[u8], value: &[u8]) -> bool {
    if row[3] != b'E' {
        return value.is_empty();
    }
    // The length spares decoding real extents.
    value.len() <= 8 && decode::<ExtentRecord>("extent", value).is_ok_and(|extent| extent.location == Location::Hole)
}

fn is_readable(row: &[u8], value: &[u8]) -> bool {
    match row[3] {
        b'D' => decode::<Dentry>("row", value).is_ok(),
        b'E' => decode::<ExtentRecord>("row", value).is_ok(),
        b'I' => decode::<Inode>("row", value).is_ok(),
        b'K' => decode::<CookieRecord>("row", value).is_ok(),
        _ => decode::<Bytes>("row", value).is_ok(),
    }
}

/// Up to `limit` versions of a row, beginning with the one that `snapshot` sees.
fn from_snapshot(store: &dyn Store, row: &[u8], snapshot: FsId, limit: usize) -> Result<Vec<Pair>, KvError> {
    store.scan(&version_key(row, snapshot), &end_of_versions(row), limit)
}

/// A row's value in a snapshot.
pub(super) fn get(store: &dyn Store, row: &[u8], snapshot: FsId) -> Result<Option<Vec<u8>>, KvError> {
    match from_snapshot(store, row, snapshot, 1)?.pop() {
        Some((_, value)) => Ok((!is_absent(row, &value)).then_some(value)),
        None => store.get(row),
    }
}

/// The last row in a range that has a version. The range must lie within one table of one filesystem.
pub(super) fn last_row(store: &dyn Store, start: &[u8], end: &[u8]) -> Result<Option<Key>, KvError> {
    let (start, mut end) = (bound(start), bound(end));
    while start < end {
        let Some((key, _)) = store.last(&start, &end)? else { break };
        if let Some((row, _)) = parse(&key) {
            return Ok(Some(row));
        }
        end = key;
    }
    Ok(None)
}

/// Visits all versions of up to `limit` rows of a range, which must lie within one table of one filesystem. Returns the
/// row at which the next page begins.
pub(super) fn walk(
    store: &dyn Store,
    (start, end): &Range,
    limit: usize,
    mut visit: impl FnMut(Version<'_>),
) -> Result<Option<Key>, KvError> {
    if start >= end {
        return Ok(None);
    }
    let (mut rows, mut bytes, mut next) = (0, 0, None);
    let (mut current, mut after) = (Key::new(), FsId(0));
    store.visit(&bound(start), &bound(end), &mut |key, value| {
        // A malformed key is left to fsck.
        let Some((row, until)) = parse(key) else { return true };
        if row != current {
            if rows >= limit || bytes >= PAGE_BYTES {
                next = Some(row);
                return false;
            }
            rows += 1;
            (current, after) = (row, FsId(0));
        }
        bytes += key.len() + value.len();
        visit(Version { row: &current, after, until, value: (!is_absent(&current, value)).then_some(value) });
        after = until;
        true
    })?;
    Ok(next)
}

/// A row's key without the shard's prefix, so that it means the same on every replica.
pub(super) fn cursor(row: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&row[3..])
}

/// A filesystem's rows in a table, from a [`cursor`] on. An empty cursor is before all rows.
pub(super) fn range_from(keys: Keys, table: u8, fs: FsId, from: &[u8]) -> Range {
    let (start, end) = keys.of_fs(table, fs);
    (start.max(keys.whole(from)), end)
}

/// Adds an extent's length, times `sign`, to its stripe's live bytes. Does nothing for other rows, and leaves an
/// unreadable extent to fsck.
pub(super) fn count_live(tx: &mut Tx<'_>, row: &[u8], value: &[u8], sign: i64) -> Result<(), Fault> {
    if row[3] != b'E' {
        return Ok(());
    }
    let Ok(ExtentRecord { len, location }) = decode("extent", value) else { return Ok(()) };
    let (Some(at), Ok(len)) = (location.stripe(), i64::try_from(len)) else { return Ok(()) };
    stripes::add_live(tx, at.stripe, sign * len)
}

/// Saves the stored values of the rows that this entry changes, where a snapshot needs them. Call it at the end of each
/// entry, before [`stripes::settle`].
pub(crate) fn save(tx: &mut Tx<'_>) -> Result<(), Fault> {
    let snapshots = tx.snapshots;
    if !snapshots.has_cuts() {
        return Ok(());
    }
    let reaped = match tx.reaped {
        Some((fs, ino)) => Some((fs, ino, newest_with_version(tx, fs, ino)?)),
        None => None,
    };
    let mut written: Vec<(Key, bool, FsId)> = Vec::new();
    for (row, exists) in tx.written_keys().filter(|(row, _)| is_row(row) && !tx.repointed.contains(*row)) {
        let fs = key::fs_of(row);
        snapshots.need_readable(fs)?;
        let of_orphan = reaped.filter(|it| (it.0, it.1) == (fs, key::ino_of(row)));
        written.extend(of_orphan.map_or(snapshots.newest(fs), |it| it.2).map(|newest| (row.clone(), exists, newest)));
    }
    for (row, exists, newest) in written {
        // `until` may be above the newest snapshot, if a newer one was deleted.
        match from_snapshot(tx.store(), &row, newest, 2)?.as_slice() {
            [] => save_row(tx, &row, newest)?,
            // The row was created and removed between two snapshots.
            [(version, value)] if !exists && is_absent(&row, value) => tx.delete(version.clone()),
            _ => {}
        }
    }
    Ok(())
}

/// The newest snapshot that does not see an inode as it is now.
fn newest_with_version(tx: &Tx<'_>, fs: FsId, ino: InodeId) -> Result<Option<FsId>, KvError> {
    let row = tx.keys.inode(fs, ino);
    for cut in tx.snapshots.state(fs).into_iter().flat_map(|state| state.cuts.iter().rev()) {
        if !from_snapshot(tx.store(), &row, cut.id, 1)?.is_empty() {
            return Ok(Some(cut.id));
        }
    }
    Ok(None)
}

fn save_row(tx: &mut Tx<'_>, row: &[u8], until: FsId) -> Result<(), Fault> {
    // Only a repair replaces an unreadable row, and it must not leave an unreadable version.
    let old = tx.stored(row)?.filter(|old| is_readable(row, old));
    if old == tx.get_raw(row)? {
        return Ok(());
    }
    if let Some(old) = &old {
        count_live(tx, row, old, 1)?;
    }
    tx.put_raw(version_key(row, until), old.unwrap_or_else(|| absent(row)));
    Ok(())
}

/// Deletes a page of the versions that none of the snapshots in `state` sees. Returns the next page's cursor.
pub(super) fn sweep(tx: &mut Tx<'_>, fs: FsId, state: &SnapshotState, from: &[u8]) -> Result<Option<Bytes>, Fault> {
    for table in TABLES {
        let mut unseen = Vec::new();
        let next = walk(tx.store(), &range_from(tx.keys, table, fs, from), SWEEP_ROWS, |version| {
            if state.cuts_between(version.after, version.until).is_empty() {
                unseen.push((Key::from(version.row), version.until, version.value.map(<[u8]>::to_vec)));
            }
        })?;
        for (row, until, value) in unseen {
            if let Some(value) = value {
                count_live(tx, &row, &value, -1)?;
            }
            tx.delete(version_key(&row, until));
        }
        if let Some(next) = next {
            return Ok(Some(cursor(&next)));
        }
    }
    Ok(None)
}

/// Whether a version has a well-formed key and a readable value.
pub(crate) fn is_sound(version: &[u8], value: &[u8]) -> bool {
    parse(version).is_some_and(|(row, _)| is_absent(&row, value) || is_readable(&row, value))
}

/// Repairs a version that is not [sound](is_sound). An unreadable one then says that the row did not exist: without it
/// the snapshot would show a newer value.
pub(crate) fn repair(tx: &mut Tx<'_>, version: Key, value: &[u8]) {
    if is_sound(&version, value) {
        return;
    }
    match parse(&version) {
        Some((row, _)) => tx.put_raw(version, absent(&row)),
        None => tx.delete(version),
    }
}

#[cfg(test)]
#[path = "versions_tests.rs"]
mod tests;
