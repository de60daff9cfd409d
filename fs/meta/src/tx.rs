//! One log entry's view of the store. Reads see the entry's own writes, which are buffered and stored as one atomic
//! batch.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::Arc;

use forebay_env::{Batch, Key, KvError, Pair};
use forebay_types::{FileKind, FsId, InodeId, OpId, SessionId, ShardId, Space, StripeId, Timestamp, limits};
use forebay_wire::meta::MetaError;

use crate::data::ragged;
use crate::entry::Effect;
use crate::error::{Fault, ShardError};
use crate::key::{self, Keys, Range};
use crate::namespace::split::SPLIT_WINDOW;
use crate::record::{Counters, Inode, Record, StripeRecord, decode, encode};
use crate::snapshot::Snapshots;
use crate::store::Store;
use crate::txn::relink::ChangedEntry;

/// From this many rows on, one scan from the first to the last may be cheaper than a lookup for each.
pub(crate) const MANY: usize = 16;
/// The scan is cheaper if it covers at most this many rows per wanted row: stepping to the next row costs 1/10 of a
/// lookup.
pub(crate) const NEIGHBOURS: usize = 8;

/// A row's encoded value; `None` if it does not exist.
type Stored = Option<Vec<u8>>;

/// A buffered write. Rows that one entry changes repeatedly stay decoded, and are encoded once at the end.
#[derive(Clone, Debug)]
pub(crate) enum Row {
    Bytes(Vec<u8>),
    Inode(Arc<Inode>),
    Stripe(Box<StripeRecord>),
    Usage(Space),
}

impl Row {
    fn bytes(&self) -> Vec<u8> {
        match self {
            Self::Bytes(bytes) => bytes.clone(),
            Self::Inode(inode) => encode(&**inode),
            Self::Stripe(stripe) => encode(&**stripe),
            Self::Usage(usage) => encode(usage),
        }
    }

    pub fn into_bytes(self) -> Vec<u8> {
        if let Self::Bytes(bytes) = self { bytes } else { self.bytes() }
    }

    /// Decodes this row as an inode record.
    pub fn inode(&self) -> Result<Arc<Inode>, ShardError> {
        match self {
            Self::Inode(inode) => Ok(inode.clone()),
            other => decode("inode", &other.bytes()).map(Arc::new),
        }
    }
}

/// `None` if the key is deleted.
type Written = Option<Row>;
pub(crate) type Writes = BTreeMap<Key, Written>;

/// All stored rows of a prefetched range.
struct PrefetchedRange {
    range: Range,
    rows: BTreeMap<Key, Vec<u8>>,
}

/// The buffered writes, read caches and context for applying one log entry or serving one read.
pub(crate) struct Tx<'a> {
    kv: &'a dyn Store,
    /// The snapshots and pauses as they were before this entry.
    pub snapshots: &'a Snapshots,
    /// The keys of the names that were locked before this entry, if they are known.
    pub locked_names: Option<&'a BTreeSet<Key>>,
    pub keys: Keys,
    pub me: ShardId,
    pub shard_count: u16,
    /// A directory with more entries needs to be split. It is this host's setting, so it must only cause effects.
    pub split_threshold: u64,
    /// How many entries move at a time during a split.
    pub split_window: usize,
    pub now: Timestamp,
    /// Inodes that are not open in any session.
    pub closed: BTreeSet<InodeId>,
    /// The number for the next new inode, if a client has chosen it.
    pub given: Option<InodeId>,
    /// Whether the session has the inode open, in the mode that the operation requires.
    pub held: bool,
    /// The inodes that got only an access time, and count as unchanged. `None` if the entry does not allow that.
    pub quietly_accessed: Option<BTreeSet<InodeId>>,
    /// Whether this replays a client's operation log, so that the application has already seen the operation succeed.
    pub logged: bool,
    /// See [`crate::Entry::is_level_five`].
    pub is_level_five: bool,
    /// Whether these rows are a client's copy, which has no stripes, usage or transactions.
    pub is_copy: bool,
    /// The entries that a client's operation log has changed here with an effect on other shards.
    pub relinked: Vec<ChangedEntry>,
    /// The position of the current operation in that log's batch.
    pub place: u32,
    /// The originator: the session whose operation this entry is or belongs to.
    pub author: Option<SessionId>,
    /// The mutation that this entry applies, or whose transaction it advances.
    pub operation: Option<OpId>,
    /// Directories that the operation's steps may have changed. Set if the operation ends with this entry.
    pub remote_dirs: Vec<InodeId>,
    /// Stripes whose live bytes changed.
    pub touched: BTreeSet<StripeId>,
    /// Extent rows that now reference a copy of their data. Snapshots see the change, so the rows get no versions.
    pub repointed: BTreeSet<Key>,
    /// The orphan that this entry deletes. The snapshots that have never seen its name keep none of it.
    pub reaped: Option<(FsId, InodeId)>,
    pub effects: Vec<Effect>,
    /// The effect that reports an exceeded budget. It survives the rollback of the refused operation.
    pub wanted: Option<Effect>,
    /// Inodes that gained or lost names, including in changes that were rolled back.
    pub named: Vec<(FsId, InodeId)>,
    writes: Writes,
    /// Cache of the stored values of frequently read and prefetched rows.
    stored: RefCell<HashMap<Key, Stored>>,
    /// Cache of decoded stored inodes, filled on first access.
    inodes: RefCell<HashMap<Key, Option<Arc<Inode>>>>,
    /// Ranges that were prefetched completely.
    known: Vec<PrefetchedRange>,
    /// The undo log: for each write, the buffered value that it replaced, newest last.
    undo: Vec<(Key, Option<Written>)>,
}

/// A point to roll back to.
pub(crate) struct Savepoint {
    undo: usize,
    touched: BTreeSet<StripeId>,
    effects: usize,
    relinked: usize,
}

impl<'a> Tx<'a> {
    pub fn new(kv: &'a dyn Store, keys: Keys, shard_count: u16, now: Timestamp) -> Self {
        Self {
            kv,
            snapshots: Snapshots::empty(),
            locked_names: None,
            keys,
            me: keys.1,
            shard_count,
            split_threshold: u64::MAX,
            split_window: SPLIT_WINDOW,
            now,
            closed: BTreeSet::new(),
            given: None,
            held: false,
            quietly_accessed: None,
            logged: false,
            is_level_five: false,
            is_copy: false,
            relinked: Vec::new(),
            place: 0,
            author: None,
            operation: None,
            remote_dirs: Vec::new(),
            touched: BTreeSet::new(),
            repointed: BTreeSet::new(),
            reaped: None,
            effects: Vec::new(),
            wanted: None,
            named: Vec::new(),
            writes: Writes::new(),
            stored: RefCell::default(),
            inodes: RefCell::default(),
            known: Vec::new(),
            undo: Vec::new(),
        }
    }

    /// Whether there are no buffered writes.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// The store, which has none of the buffered writes.
    pub fn store(&self) -> &'a dyn Store {
        self.kv
    }

    /// The keys with buffered writes, each with whether its row now exists.
    pub fn written_keys(&self) -> impl Iterator<Item = (&Key, bool)> {
        self.writes.iter().map(|(key, row)| (key, row.is_some()))
    }

    pub fn into_batch(self) -> Batch {
        Batch { writes: self.writes.into_iter().map(|(key, row)| (key, row.map(Row::into_bytes))).collect() }
    }

    /// The buffered writes, not encoded. `None` deletes a key.
    pub fn into_rows(self) -> Writes {
        self.writes
    }

    /// The inodes whose attributes, entries or data have buffered writes.
    pub fn changed(&self) -> Vec<(FsId, InodeId)> {
        let of_inode = self.writes.keys().filter(|key| matches!(key.get(3), Some(b'D' | b'E' | b'I' | b'K' | b'X')));
        let mut changed: Vec<(FsId, InodeId)> = of_inode.map(|key| (key::fs_of(key), key::ino_of(key))).collect();
        changed.retain(|(fs, _)| !fs.is_history());
        changed.sort_unstable();
        changed.dedup();
        changed
    }

    /// Those of `inodes` that are not directories, or were not before they were deleted.
    pub fn files_of(&self, inodes: &[(FsId, InodeId)]) -> Result<Vec<(FsId, InodeId)>, ShardError> {
        let mut files = Vec::new();
        for &(fs, ino) in inodes {
            let key = self.keys.inode(fs, ino);
            let is_dir = match self.writes.get(&key) {
                Some(Some(now)) => Some(now.inode()?.is_dir()),
                _ => self.stored_inode(&key)?.map(|was| was.is_dir()),
            };
            files.extend((is_dir == Some(false)).then_some((fs, ino)));
        }
        Ok(files)
    }

    /// Visits every inode that has a buffered write: its stored record with -1, and its new record with 1.
    pub fn changed_inodes(
        &self,
        mut visit: impl FnMut(FsId, Result<Arc<Inode>, ShardError>, i64) -> Result<(), ShardError>,
    ) -> Result<(), ShardError> {
        let (start, end) = self.keys.all(b'I');
        for (key, after) in self.writes.range(start..end) {
            let fs = key::fs_of(key);
            match self.stored_inode(key) {
                Err(ShardError::Store(error)) => return Err(error.into()),
                before => before.transpose().map_or(Ok(()), |before| visit(fs, before, -1))?,
            }
            if let Some(after) = after {
                visit(fs, after.inode(), 1)?;
            }
        }
        Ok(())
    }

    pub fn savepoint(&self) -> Savepoint {
        Savepoint {
            undo: self.undo.len(),
            touched: self.touched.clone(),
            effects: self.effects.len(),
            relinked: self.relinked.len(),
        }
    }

    pub fn rollback(&mut self, to: Savepoint) {
        while self.undo.len() > to.undo {
            match self.undo.pop() {
                Some((key, Some(before))) => drop(self.writes.insert(key, before)),
                Some((key, None)) => drop(self.writes.remove(&key)),
                None => {}
            }
        }
        self.touched = to.touched;
        self.effects.truncate(to.effects);
        self.relinked.truncate(to.relinked);
    }

    pub fn put_raw(&mut self, key: Key, value: Vec<u8>) {
        self.write(key, Some(Row::Bytes(value)));
    }

    fn write(&mut self, key: Key, row: Written) {
        let before = self.writes.insert(key.clone(), row);
        self.undo.push((key, before));
    }

    pub fn put<T: Record>(&mut self, key: Key, value: &T) {
        self.put_raw(key, encode(value));
    }

    pub fn delete(&mut self, key: Key) {
        self.write(key, None);
    }

    pub fn get_raw(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        match self.writes.get(key) {
            Some(written) => Ok(written.as_ref().map(Row::bytes)),
            None => Ok(self.stored(key)?),
        }
    }

    /// Reads a row from the store, ignoring buffered writes.
    pub fn stored(&self, key: &[u8]) -> Result<Stored, KvError> {
        if let Some(known) = self.known(key, key) {
            return Ok(known.rows.get(key).cloned());
        }
        if !key::is_hot_row(key) {
            return self.kv.get(key);
        }
        if let Some(known) = self.stored.borrow().get(key) {
            return Ok(known.clone());
        }
        let stored = self.kv.get(key)?;
        self.stored.borrow_mut().insert(key.into(), stored.clone());
        Ok(stored)
    }

    /// Reads an inode from the store, ignoring buffered writes.
    fn stored_inode(&self, key: &[u8]) -> Result<Option<Arc<Inode>>, ShardError> {
        let read = |bytes: &Vec<u8>| decode("inode", bytes).map(Arc::new);
        if let Some(known) = self.known(key, key) {
            return known.rows.get(key).map(read).transpose();
        }
        // A client's copy keeps its inodes decoded, so they need no cache.
        if self.is_copy {
            return self.kv.inode(key);
        }
        if let Some(known) = self.inodes.borrow().get(key) {
            return Ok(known.clone());
        }
        // Most prefetched inodes are read only once, so their decoded form is not cached.
        if let Some(known) = self.stored.borrow().get(key) {
            return known.as_ref().map(read).transpose();
        }
        let inode = self.kv.inode(key)?;
        self.inodes.borrow_mut().insert(key.into(), inode.clone());
        Ok(inode)
    }

    /// A prefetched range that covers all keys from `from` to `to`.
    fn known(&self, from: &[u8], to: &[u8]) -> Option<&PrefetchedRange> {
        self.known.iter().find(|known| known.range.0.as_slice() <= from && to < known.range.1.as_slice())
    }

    fn stored_in(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<Pair>, KvError> {
        let Some(known) = self.known(start, end) else { return self.kv.scan(start, end, limit) };
        let rows = known.rows.range::<[u8], _>((Bound::Included(start), Bound::Excluded(end)));
        Ok(rows.take(limit).map(|(key, value)| (key.clone(), value.clone())).collect())
    }

    fn last_stored(&self, start: &[u8], end: &[u8]) -> Result<Option<Pair>, KvError> {
        let Some(known) = self.known(start, end) else { return self.kv.last(start, end) };
        let rows = known.rows.range::<[u8], _>((Bound::Included(start), Bound::Excluded(end)));
        Ok(rows.last().map(|(key, value)| (key.clone(), value.clone())))
    }

    /// Prefetches a range that is about to get many lookups, unless it has more than `most` rows. Returns whether it
    /// was prefetched. This also helps when the range should be empty and most lookups would miss.
    pub fn expect(&mut self, range: Range, most: usize) -> Result<bool, Fault> {
        let rows = self.kv.scan(&range.0, &range.1, most + 1)?;
        let all = rows.len() <= most;
        if all {
            self.known.push(PrefetchedRange { range, rows: rows.into_iter().collect() });
        }
        Ok(all)
    }

    /// Prefetches inodes with one scan if their numbers are close together, as for inodes created in sequence.
    pub fn prefetch_inodes(&self, fs: FsId, inodes: &[InodeId]) -> Result<(), Fault> {
        let (Some(first), Some(last)) = (inodes.iter().min(), inodes.iter().max()) else { return Ok(()) };
        if self.is_copy || (last.0 - first.0) >> limits::SHARD_BITS > (inodes.len() * NEIGHBOURS) as u64 {
            return Ok(());
        }
        let mut stored = self.stored.borrow_mut();
        let end = key::after(&self.keys.inode(fs, *last));
        self.kv.visit(&self.keys.inode(fs, *first), &end, &mut |key, value| {
            stored.insert(key.into(), Some(value.to_vec()));
            true
        })?;
        Ok(())
    }

    pub fn get<T: Record>(&self, what: &'static str, key: &[u8]) -> Result<Option<T>, Fault> {
        Ok(self.get_raw(key)?.map(|bytes| decode(what, &bytes)).transpose()?)
    }

    pub fn scan(&self, (start, end): &Range, limit: usize) -> Result<Vec<Pair>, Fault> {
        if start >= end {
            return Ok(Vec::new());
        }
        let mine = self.writes.range(start.clone()..end.clone());
        // Each of our deletions can hide at most one of the store's keys.
        let hidden = mine.clone().filter(|(_, value)| value.is_none()).count();
        let stored = self.stored_in(start, end, limit.saturating_add(hidden))?;
        if mine.clone().next().is_none() {
            return Ok(stored);
        }
        let mut merged: BTreeMap<Key, Vec<u8>> = stored.into_iter().collect();
        for (key, value) in mine {
            match value {
                Some(row) => merged.insert(key.clone(), row.bytes()),
                None => merged.remove(key),
            };
        }
        Ok(merged.into_iter().take(limit).collect())
    }

    pub fn last(&self, (start, end): &Range) -> Result<Option<Pair>, Fault> {
        if start >= end {
            return Ok(None);
        }
        let mine = self.last_written(&(start.clone(), end.clone()));
        let mut end = end.clone();
        while let Some(stored) = self.last_stored(start, &end)? {
            if mine.as_ref().is_some_and(|(key, _)| *key >= stored.0) {
                break;
            }
            if !self.writes.contains_key(&stored.0) {
                return Ok(Some(stored));
            }
            end = stored.0;
        }
        Ok(mine)
    }

    /// The last row in a range among those that this entry has written.
    pub fn last_written(&self, (start, end): &Range) -> Option<Pair> {
        let mut written = self.writes.range::<[u8], _>((Bound::Included(&start[..]), Bound::Excluded(&end[..]))).rev();
        written.find_map(|(key, row)| Some((key.clone(), row.as_ref()?.bytes())))
    }

    pub fn any(&self, range: &Range) -> Result<bool, Fault> {
        Ok(!self.scan(range, 1)?.is_empty())
    }

    /// Deletes every key of a range, a page at a time.
    pub fn delete_all(&mut self, range: &Range) -> Result<(), Fault> {
        loop {
            let page = self.scan(range, 1024)?;
            let last = page.len() < 1024;
            for (key, _) in page {
                self.delete(key);
            }
            if last {
                return Ok(());
            }
        }
    }

    /// Refuses a request that names another shard's inode.
    pub fn local(&self, ino: InodeId) -> Result<(), Fault> {
        if ino.shard() == self.me {
            return Ok(());
        }
        Err(MetaError::NotServed { shard: ino.shard(), epoch: forebay_types::Epoch(0), leader: None }.into())
    }

    pub fn inode(&self, fs: FsId, ino: InodeId) -> Result<Option<Inode>, Fault> {
        let key = self.keys.inode(fs, ino);
        let inode = match self.writes.get(&key) {
            Some(written) => written.as_ref().map(Row::inode).transpose()?,
            None => self.stored_inode(&key)?,
        };
        Ok(inode.map(Arc::unwrap_or_clone))
    }

    /// Writes a changed inode and increments its version.
    pub fn put_inode(&mut self, fs: FsId, inode: &mut Inode) {
        inode.attr.version += 1;
        inode.attr.acl = inode.acl.is_some() || inode.default_acl.is_some();
        ragged::note(self, fs, inode);
        self.set_inode(fs, inode);
    }

    /// Sets the modification time of an inode, so that a regular file gets a new [version](forebay_types::Attr::content).
    pub fn set_mtime(&self, inode: &mut Inode, at: Timestamp) {
        let attr = &mut inode.attr;
        if at <= attr.mtime && attr.kind == FileKind::Regular && (self.is_level_five || self.is_copy) {
            attr.rdev = attr.rdev.wrapping_add(1);
        }
        attr.mtime = at;
    }

    /// Writes an inode without updating any of its fields.
    pub fn set_inode(&mut self, fs: FsId, inode: &Inode) {
        self.write(self.keys.inode(fs, inode.attr.ino), Some(Row::Inode(Arc::new(inode.clone()))));
    }

    pub fn counters(&self) -> Result<Counters, Fault> {
        Ok(self.get("counters", &self.keys.counters())?.unwrap_or_default())
    }

    pub fn put_counters(&mut self, counters: &Counters) {
        self.put(self.keys.counters(), counters);
    }

    pub fn usage(&self, fs: FsId) -> Result<Space, Fault> {
        let key = self.keys.usage(fs);
        match self.writes.get(&key) {
            Some(Some(Row::Usage(usage))) => Ok(*usage),
            _ => Ok(self.get("usage", &key)?.unwrap_or_default()),
        }
    }

    pub fn stripe(&self, stripe: StripeId) -> Result<Option<StripeRecord>, Fault> {
        if self.is_copy {
            return Ok(None);
        }
        let key = self.keys.stripe(stripe);
        match self.writes.get(&key) {
            Some(Some(Row::Stripe(record))) => Ok(Some(**record)),
            _ => self.get("stripe", &key),
        }
    }

    pub fn put_stripe(&mut self, stripe: StripeId, record: StripeRecord) {
        self.write(self.keys.stripe(stripe), Some(Row::Stripe(Box::new(record))));
    }

    /// Adjusts the filesystem's usage. A corrupt count stays wrong until fsck finds it.
    pub fn add_usage(&mut self, fs: FsId, bytes: i64, inodes: i64, saved_bytes: i64) -> Result<(), Fault> {
        if !self.is_copy && (bytes, inodes, saved_bytes) != (0, 0, 0) {
            let usage = self.usage(fs)?.changed(bytes, inodes, saved_bytes);
            self.write(self.keys.usage(fs), Some(Row::Usage(usage)));
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "tx_tests.rs"]
mod tests;
