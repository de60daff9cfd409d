//! The in-memory store of a client's copy. Inodes are kept decoded, because every operation reads and changes them and
//! only tests need them encoded.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use forebay_env::{Key, KvError, Pair, Visitor};
use forebay_types::{FsId, InodeId, Timestamp};
use rustc_hash::FxHashMap;

use crate::error::ShardError;
use crate::key::{self, Keys, Range};
use crate::record::{Inode, encode};
use crate::store::Store;
use crate::tx::{Row, Tx, Writes};

/// The minimum memory per inode, including its number.
pub(super) const INODE_BYTES: usize = size_of::<Inode>() + size_of::<InodeId>();

/// How many leading bytes of a key are compared as integers.
const HEAD_BYTES: usize = 32;

/// A key in a form that compares quickly and in key order: the zero-padded leading bytes as integers, the remaining
/// bytes, and the length.
#[derive(PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Place((u64, u64, u64, u64), Option<Box<[u8]>>, usize);

impl Place {
    fn of(key: &[u8]) -> Self {
        let (first, rest) = key.split_at(key.len().min(HEAD_BYTES));
        let mut head = [0; HEAD_BYTES];
        head[..first.len()].copy_from_slice(first);
        Self([0, 8, 16, 24].map(|at| key::number(&head, at)).into(), (!rest.is_empty()).then(|| rest.into()), key.len())
    }

    fn key(&self) -> Key {
        let mut key = Key::from(<[u64; 4]>::from(self.0).map(u64::to_be_bytes).as_flattened());
        key.extend_from_slice_copy(self.1.as_deref().unwrap_or_default());
        key.truncate(self.2);
        key
    }
}

/// The rows of a client's copy. All inodes belong to one filesystem.
#[derive(Debug)]
pub(crate) struct Rows {
    keys: Keys,
    fs: FsId,
    inodes: FxHashMap<InodeId, Arc<Inode>>,
    others: BTreeMap<Place, Vec<u8>>,
    /// The last lookup in `others` and its result. An operation looks up its name three or four times.
    last: RefCell<Option<(Key, Option<Vec<u8>>)>>,
    bytes: usize,
}

impl Rows {
    /// Creates an empty store.
    pub fn new(keys: Keys, fs: FsId) -> Self {
        Self { keys, fs, inodes: FxHashMap::default(), others: BTreeMap::new(), last: RefCell::default(), bytes: 0 }
    }

    /// A view of the rows for an operation that runs at `now`, in a cluster of `shard_count` shards.
    pub fn view(&self, shard_count: u16, now: Timestamp) -> Tx<'_> {
        let mut tx = Tx::new(self, self.keys, shard_count, now);
        tx.is_copy = true;
        tx
    }

    /// An inode's record.
    pub fn record(&self, ino: InodeId) -> Option<&Arc<Inode>> {
        self.inodes.get(&ino)
    }

    pub fn set_inode(&mut self, inode: Arc<Inode>) {
        self.bytes += INODE_BYTES;
        if self.inodes.insert(inode.attr.ino, inode).is_some() {
            self.bytes -= INODE_BYTES;
        }
    }

    pub fn remove_inode(&mut self, ino: InodeId) {
        if self.inodes.remove(&ino).is_some() {
            self.bytes -= INODE_BYTES;
        }
    }

    /// Sets or removes a row other than an inode record.
    pub fn set(&mut self, key: Key, value: Option<Vec<u8>>) {
        let len = key.len();
        self.last.get_mut().take_if(|(last, _)| *last == key);
        let before = match value {
            Some(value) => {
                self.bytes += len + value.len();
                self.others.insert(Place::of(&key), value)
            }
            None => self.others.remove(&Place::of(&key)),
        };
        self.bytes -= before.map_or(0, |before| len + before.len());
    }

    /// Applies a view's buffered writes.
    pub fn write(&mut self, rows: Writes) -> Result<(), ShardError> {
        for (key, row) in rows {
            match row {
                Some(row) if key::is_inode(&key) => self.set_inode(row.inode()?),
                None if key::is_inode(&key) => self.remove_inode(key::ino_of(&key)),
                row => self.set(key, row.map(Row::into_bytes)),
            }
        }
        Ok(())
    }

    /// Removes a range of rows other than inode records.
    pub fn remove_range(&mut self, (start, end): &Range) {
        let keys: Vec<Key> =
            self.others.range(Place::of(start)..Place::of(end)).map(|(place, _)| place.key()).collect();
        keys.into_iter().for_each(|key| self.set(key, None));
    }

    /// The size of the rows in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// An inode as an encoded row.
    fn pair(&self, inode: &Inode) -> Pair {
        (self.keys.inode(self.fs, inode.attr.ino), encode(inode))
    }

    /// The inode rows with keys in `start..end`, unordered. Scans all inodes, since only tests ask for ranges of them.
    fn inodes_in(&self, start: &[u8], end: &[u8]) -> impl Iterator<Item = Pair> {
        let (first, after) = self.keys.all(key::INODES);
        let inodes = (start < &after[..] && &first[..] < end).then(|| self.inodes.values());
        let rows = inodes.into_iter().flatten().map(|inode| self.pair(inode));
        rows.filter(move |(key, _)| start <= &key[..] && &key[..] < end)
    }

    fn others_in(&self, start: &[u8], end: &[u8]) -> impl DoubleEndedIterator<Item = Pair> {
        self.others.range(Place::of(start)..Place::of(end)).map(|(place, value)| (place.key(), value.clone()))
    }
}

impl Store for Rows {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        if key::is_inode(key) {
            return Ok(self.record(key::ino_of(key)).map(|inode| encode(&**inode)));
        }
        let mut last = self.last.borrow_mut();
        last.take_if(|(last, _)| last[..] != *key);
        let find = || (Key::from(key), self.others.get(&Place::of(key)).cloned());
        Ok(last.get_or_insert_with(find).1.clone())
    }

    fn scan(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<Pair>, KvError> {
        let mut found: Vec<Pair> = self.others_in(start, end).take(limit).collect();
        let others = found.len();
        found.extend(self.inodes_in(start, end));
        if found.len() > others {
            found.sort_unstable();
            found.truncate(limit);
        }
        Ok(found)
    }

    fn last(&self, start: &[u8], end: &[u8]) -> Result<Option<Pair>, KvError> {
        Ok(self.others_in(start, end).next_back().max(self.inodes_in(start, end).max()))
    }

    fn visit(&self, start: &[u8], end: &[u8], visit: &mut Visitor<'_>) -> Result<(), KvError> {
        // It does not matter here whether the visitor stopped early.
        let _ = self.scan(start, end, usize::MAX)?.iter().all(|(key, value)| visit(key, value));
        Ok(())
    }

    fn inode(&self, key: &[u8]) -> Result<Option<Arc<Inode>>, ShardError> {
        Ok(self.record(key::ino_of(key)).cloned())
    }
}

#[cfg(test)]
#[path = "rows_tests.rs"]
mod tests;
