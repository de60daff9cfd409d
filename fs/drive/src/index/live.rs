//! The parts of the index that grow with the stored data, packed into [tables](Table).

use std::cmp::Ordering;
use std::collections::BTreeMap;

use forebay_types::{Epoch, Geometry, StripeId};

use super::table::Table;
use super::{ChunkKey, Entry};

/// A page is split when it has more rows, and joins the one before it when it has fewer.
const MOST_ROWS: usize = 128;
const LEAST_ROWS: usize = 32;
const FIRST_KEY: ChunkKey = (StripeId(0), 0);

const KEY_FIELDS: usize = 6;
const FIELDS: usize = KEY_FIELDS + 9;
type Row = [u64; FIELDS];

/// The lowest bit and the length of each part of a stripe id that varies by itself.
const ID_PARTS: [(u32, u32); KEY_FIELDS - 1] = [(96, 32), (80, 16), (72, 8), (48, 24), (0, 48)];
/// Sequence numbers jump at each start of the drive.
const START_SHIFT: u32 = 40;

/// The fields of a key, which sort as it does.
fn key_fields((stripe, index): ChunkKey) -> [u64; KEY_FIELDS] {
    let [a, b, c, d, e] = ID_PARTS.map(|(lowest, bits)| (stripe.0 >> lowest) as u64 & ((1 << bits) - 1));
    [a, b, c, d, e, index.into()]
}

fn key_of(fields: &[u64]) -> ChunkKey {
    let id = ID_PARTS.iter().zip(fields).fold(0, |id, ((lowest, _), part)| id | u128::from(*part) << lowest);
    (StripeId(id), fields[KEY_FIELDS - 1] as u8)
}

fn row_of(key: ChunkKey, entry: Entry) -> Row {
    let Entry { segment, offset, payload_bytes, geometry, epoch, fingerprint, sequence, corrupt } = entry;
    let mut row = [0; FIELDS];
    row[..KEY_FIELDS].copy_from_slice(&key_fields(key));
    row[KEY_FIELDS..].copy_from_slice(&[
        segment.into(),
        offset.into(),
        payload_bytes.into(),
        u16::from_be_bytes([geometry.data, geometry.parity]).into(),
        epoch.0,
        fingerprint,
        sequence >> START_SHIFT,
        sequence & ((1 << START_SHIFT) - 1),
        corrupt.into(),
    ]);
    row
}

fn entry_of(row: Row) -> Entry {
    let [.., segment, offset, payload_bytes, geometry, epoch, fingerprint, start, sequence, corrupt] = row;
    Entry {
        segment: segment as u32,
        offset: offset as u32,
        payload_bytes: payload_bytes as u32,
        geometry: Geometry { data: (geometry >> 8) as u8, parity: geometry as u8 },
        epoch: Epoch(epoch),
        fingerprint,
        sequence: start << START_SHIFT | sequence,
        corrupt: corrupt != 0,
    }
}

/// The place of a key in a page, or where it would be inserted.
fn search(page: &Table<FIELDS>, key: ChunkKey) -> Result<usize, usize> {
    let (wanted, mut from, mut to) = (key_fields(key), 0, page.len());
    while from < to {
        let middle = from.midpoint(to);
        match page.fields(middle).take(KEY_FIELDS).cmp(wanted) {
            Ordering::Less => from = middle + 1,
            Ordering::Equal => return Ok(middle),
            Ordering::Greater => to = middle,
        }
    }
    Err(from)
}

/// The live chunks, in key order.
#[derive(Clone, Debug)]
pub(crate) struct LiveChunks {
    /// Each page has the keys from its own up to the next page's. One starts at [`FIRST_KEY`].
    pages: BTreeMap<ChunkKey, Table<FIELDS>>,
    len: usize,
}

impl Default for LiveChunks {
    fn default() -> Self {
        Self { pages: BTreeMap::from([(FIRST_KEY, Table::EMPTY)]), len: 0 }
    }
}

impl LiveChunks {
    /// `chunks` must be in key order, with each key once.
    pub fn of_sorted(chunks: impl Iterator<Item = (ChunkKey, Entry)>) -> Self {
        let (mut live, mut rows) = (Self::default(), chunks.map(|(key, entry)| row_of(key, entry)).fuse());
        loop {
            let page = Vec::from_iter(rows.by_ref().take(MOST_ROWS * 3 / 4));
            let Some(first) = page.first() else { return live };
            live.pages.insert(key_of(first), Table::of(&page));
            live.len += page.len();
        }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    fn page(&self, key: ChunkKey) -> (ChunkKey, &Table<FIELDS>) {
        let (start, page) = self.pages.range(..=key).next_back().expect("a page starts at the first key");
        (*start, page)
    }

    fn page_mut(&mut self, key: ChunkKey) -> (ChunkKey, &mut Table<FIELDS>) {
        let (start, page) = self.pages.range_mut(..=key).next_back().expect("a page starts at the first key");
        (*start, page)
    }

    pub fn get(&self, key: &ChunkKey) -> Option<Entry> {
        let (_, page) = self.page(*key);
        search(page, *key).ok().map(|at| entry_of(page.row(at)))
    }

    /// Returns the entry that it replaces.
    pub fn insert(&mut self, key: ChunkKey, entry: Entry) -> Option<Entry> {
        let (start, page) = self.page_mut(key);
        let found = search(page, key);
        let old = found.ok().map(|at| entry_of(page.remove(at)));
        page.insert(found.unwrap_or_else(|at| at), row_of(key, entry));
        if page.len() > MOST_ROWS {
            let rows = Vec::from_iter(page.rows());
            self.store(start, &rows);
        }
        self.len += usize::from(old.is_none());
        old
    }

    pub fn remove(&mut self, key: &ChunkKey) -> Option<Entry> {
        let (start, page) = self.page_mut(*key);
        let at = search(page, *key).ok()?;
        let old = entry_of(page.remove(at));
        if page.len() < LEAST_ROWS && start != FIRST_KEY {
            let left = Vec::from_iter(page.rows());
            self.pages.remove(&start);
            let (start, before) = self.page(start);
            let rows = Vec::from_iter(before.rows().chain(left));
            self.store(start, &rows);
        }
        self.len -= 1;
        Some(old)
    }

    /// Replaces the page at `start` by one or two with these rows.
    fn store(&mut self, start: ChunkKey, rows: &[Row]) {
        let (first, second) = rows.split_at(if rows.len() > MOST_ROWS { rows.len() / 2 } else { rows.len() });
        self.pages.insert(start, Table::of(first));
        self.pages.extend(second.first().map(|row| (key_of(row), Table::of(second))));
    }

    /// The chunks after a key, or all.
    pub fn after(&self, after: Option<ChunkKey>) -> impl Iterator<Item = (ChunkKey, Entry)> {
        let (start, _) = self.page(after.unwrap_or(FIRST_KEY));
        let rows = self.pages.range(start..).flat_map(|(_, page)| page.rows());
        rows.map(|row| (key_of(&row), entry_of(row))).skip_while(move |(key, _)| Some(*key) <= after)
    }
}

/// Keys in the order of their addition.
#[derive(Clone, Debug)]
pub(crate) struct KeyList(Table<KEY_FIELDS>);

impl KeyList {
    pub const EMPTY: Self = Self(Table::EMPTY);

    pub fn push(&mut self, key: ChunkKey) {
        self.0.insert(self.0.len(), key_fields(key));
    }

    pub fn iter(&self) -> impl Iterator<Item = ChunkKey> {
        self.0.rows().map(|fields| key_of(&fields))
    }
}

#[cfg(test)]
#[path = "live_tests.rs"]
mod tests;
