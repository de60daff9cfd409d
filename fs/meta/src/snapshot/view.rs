//! A snapshot's rows as a [`Store`], so that the ordinary reads can run on it.

use std::collections::BTreeMap;
use std::sync::Arc;

use forebay_env::{Key, KvError, Pair, Visitor};
use forebay_types::{Errno, FsId, Timestamp};

use super::versions::{self, PAGE_BYTES, TABLES};
use crate::error::{Fault, ShardError};
use crate::key::{self, Keys, Range};
use crate::record::{Inode, decode};
use crate::store::Store;
use crate::tx::Tx;

/// The most rows that a scan reads at a time.
const SCAN_ROWS: usize = 1024;

/// The rows of one filesystem as a snapshot sees them, under that filesystem's keys. All other rows are missing.
pub(crate) struct View<'a> {
    store: &'a dyn Store,
    keys: Keys,
    shard_count: u16,
    id: FsId,
    /// The filesystem that the snapshot was taken of.
    pub fs: FsId,
}

/// A part of a range that took a bounded time to read. It may have no rows and still not be the last.
pub(super) struct Page {
    /// `None` for a row that the snapshot does not have.
    pub rows: BTreeMap<Key, Option<Vec<u8>>>,
    /// Where the next page begins.
    pub next: Option<Key>,
}

impl<'a> View<'a> {
    /// Opens a snapshot over the stored state beneath `tx`. Fails with `Stale` if it does not exist.
    pub fn open(tx: &Tx<'a>, id: FsId) -> Result<Self, Fault> {
        let fs = tx.snapshots.source(id)?.ok_or(Errno::Stale)?;
        Ok(Self { store: tx.store(), keys: tx.keys, shard_count: tx.shard_count, id, fs })
    }

    /// A [`Tx`] for reading these rows.
    pub fn tx(&self) -> Tx<'_> {
        Tx::new(self, self.keys, self.shard_count, Timestamp::default())
    }

    /// The rows that have changed since the snapshot, with their values in it. Reads up to `limit` rows.
    pub(super) fn saved(&self, range: &Range, limit: usize) -> Result<Page, KvError> {
        let mut rows = BTreeMap::new();
        let next = versions::walk(self.store, range, limit, |version| {
            if version.after < self.id && self.id <= version.until {
                rows.insert(Key::from(version.row), version.value.map(<[u8]>::to_vec));
            }
        })?;
        Ok(Page { rows, next })
    }

    /// The rows that the snapshot has. Reads up to `limit` live rows and as many with versions.
    pub(super) fn page(&self, range: &Range, limit: usize) -> Result<Page, KvError> {
        let Page { mut rows, mut next } = self.saved(range, limit)?;
        let end = next.clone().unwrap_or_else(|| range.1.clone());
        if range.0 < end {
            let (mut count, mut bytes) = (0, 0);
            self.store.visit(&range.0, &end, &mut |row, value| {
                if count >= limit || bytes >= PAGE_BYTES {
                    next = Some(Key::from(row));
                    return false;
                }
                count += 1;
                bytes += value.len();
                if versions::is_row(row) {
                    rows.entry(Key::from(row)).or_insert_with(|| Some(value.to_vec()));
                }
                true
            })?;
        }
        rows.retain(|row, value| value.is_some() && next.as_ref().is_none_or(|next| row < next));
        Ok(Page { rows, next })
    }

    /// The part of a range that is in the filesystem, and in the table where the range starts.
    fn clamp(&self, start: &[u8], end: &[u8]) -> Option<Range> {
        let table = start.get(3).copied().filter(|table| TABLES.contains(table))?;
        let (first, after) = self.keys.of_fs(table, self.fs);
        let range = (first.max(Key::from(start)), after.min(Key::from(end)));
        (range.0 < range.1).then_some(range)
    }

    /// Passes the rows of a range to `take` until it returns false. The first page reads `limit` rows.
    fn each(
        &self,
        (start, end): (&[u8], &[u8]),
        mut limit: usize,
        mut take: impl FnMut(Key, Vec<u8>) -> bool,
    ) -> Result<(), KvError> {
        let Some(mut range) = self.clamp(start, end) else { return Ok(()) };
        loop {
            let Page { rows, next } = self.page(&range, limit.clamp(1, SCAN_ROWS))?;
            let wants_more = rows.into_iter().all(|(row, value)| value.is_none_or(|value| take(row, value)));
            let Some(next) = next.filter(|_| wants_more) else { return Ok(()) };
            range.0 = next;
            limit = limit.saturating_mul(4);
        }
    }
}

impl Store for View<'_> {
    fn get(&self, row: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        if !versions::is_row(row) || key::fs_of(row) != self.fs {
            return Ok(None);
        }
        versions::get(self.store, row, self.id)
    }

    fn scan(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<Pair>, KvError> {
        let mut found = Vec::new();
        if limit > 0 {
            self.each((start, end), limit, |row, value| {
                found.push((row, value));
                found.len() < limit
            })?;
        }
        Ok(found)
    }

    fn last(&self, start: &[u8], end: &[u8]) -> Result<Option<Pair>, KvError> {
        let Some((start, mut end)) = self.clamp(start, end) else { return Ok(None) };
        while start < end {
            let live = self.store.last(&start, &end)?.map(|(row, _)| row);
            let Some(row) = live.max(versions::last_row(self.store, &start, &end)?) else { break };
            if let Some(value) = self.get(&row)? {
                return Ok(Some((row, value)));
            }
            end = row;
        }
        Ok(None)
    }

    fn visit(&self, start: &[u8], end: &[u8], visit: &mut Visitor<'_>) -> Result<(), KvError> {
        self.each((start, end), SCAN_ROWS, |row, value| visit(&row, &value))
    }

    fn inode(&self, row: &[u8]) -> Result<Option<Arc<Inode>>, ShardError> {
        self.get(row)?.map(|bytes| decode("inode", &bytes).map(Arc::new)).transpose()
    }
}
