//! The records of a file's dirty data: one for each write. Repeating them in their order gives that data.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use forebay_direct::Record;
use forebay_erasure::crc;
use forebay_types::limits::BLOCK_BYTES;
use forebay_types::{ByteRange, InodeId};

use super::appends::SentAppends;
use super::requests::Origin;
use super::{Entry, Recorder, WriteEntry};

/// Approximate memory of a record without its data.
const RECORD_BYTES: u64 = 320;

struct Write {
    entry: WriteEntry,
    origin: Option<Origin>,
    record: Record,
    /// The checksums of its blocks, if it consists of whole ones.
    crcs: Option<Box<[u32]>>,
}

impl Write {
    fn len(&self) -> u64 {
        self.record.data().len() as u64
    }
}

impl Drop for Write {
    fn drop(&mut self) {
        self.origin.iter().for_each(|origin| origin.outlive(None));
    }
}

#[derive(Default)]
pub(crate) struct JournaledWrites {
    recorder: Option<Recorder>,
    /// By offset and order.
    writes: BTreeMap<(u64, u64), Write>,
    last_order: u64,
    /// The flush that began last has the writes up to this order, before this offset.
    flushing: (u64, u64),
    data_bytes: u64,
    replay: Option<Record>,
    time_set: Option<Record>,
    pub appends: SentAppends,
}

impl JournaledWrites {
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// The memory of the records. It far exceeds the dirty data if the writes are tiny, or overlap in part.
    pub fn memory_bytes(&self) -> u64 {
        self.data_bytes + self.writes.len() as u64 * RECORD_BYTES
    }

    /// Records a write, and replaces `data` with the journal's copy.
    pub fn add(&mut self, recorder: &Recorder, write: WriteEntry, data: &mut Bytes) {
        if recorder.journal().is_none() || data.is_empty() {
            return;
        }
        self.last_order = self.recorder.get_or_insert_with(|| recorder.clone()).next_order();
        let origin = Origin::current();
        let request = origin.as_ref().map(|origin| origin.id);
        let (start, end) = (write.offset, write.offset + data.len() as u64);
        self.insert(self.last_order, (WriteEntry { request, ..write }, origin), data);
        let is_covered = |&(offset, order): &(u64, u64), earlier: &mut Write| {
            order < self.last_order && offset + earlier.len() <= end
        };
        let covered = self.writes.extract_if((start, 0)..(end, 0), is_covered);
        self.data_bytes -= covered.map(|(_, earlier)| earlier.len()).sum::<u64>();
    }

    fn insert(&mut self, order: u64, (entry, origin): (WriteEntry, Option<Origin>), data: &mut Bytes) {
        let is_whole = entry.offset.is_multiple_of(BLOCK_BYTES as u64) && data.len().is_multiple_of(BLOCK_BYTES);
        let crcs = is_whole.then(|| crc::block_crcs(data).into_boxed_slice());
        let data_crc = crcs.as_deref().map_or_else(|| crc::crc32c(data), crc::combine);
        let record =
            self.recorder.as_ref().and_then(|it| it.add_at(order, &Entry::Write(entry.clone()), data_crc, data));
        self.data_bytes += data.len() as u64;
        self.writes.extend(record.map(|record| ((entry.offset, order), Write { entry, origin, record, crcs })));
    }

    /// The block checksums of consecutive pieces of the file from `offset` on, if each is whole blocks of a write.
    pub fn block_crcs(&self, mut offset: u64, pieces: &[Bytes]) -> Option<Vec<u32>> {
        let mut crcs = Vec::new();
        for piece in pieces {
            let ((start, _), write) = self.writes.range(..=(offset, u64::MAX)).next_back()?;
            let from = (offset - start) as usize;
            let recorded = write.record.data().get(from..)?.get(..piece.len())?;
            // Only the same memory is sure to hold the same bytes: the file may have been overwritten meanwhile.
            let is_same = std::ptr::eq(recorded, &piece[..]);
            if !is_same || !from.is_multiple_of(BLOCK_BYTES) || !piece.len().is_multiple_of(BLOCK_BYTES) {
                return None;
            }
            crcs.extend_from_slice(&write.crcs.as_ref()?[from / BLOCK_BYTES..][..piece.len() / BLOCK_BYTES]);
            offset += piece.len() as u64;
        }
        Some(crcs)
    }

    /// Records that the data has outlived its lease.
    pub fn note_replay(&mut self, ino: InodeId, since_ms: i64) {
        self.replay = self.note(&Entry::WriteReplay { ino, since_ms });
    }

    /// Records that the writes so far no longer set the modification time.
    pub fn note_time_set(&mut self, ino: InodeId) {
        self.time_set = self.note(&Entry::TimeSet { ino });
    }

    fn note(&self, entry: &Entry<'_>) -> Option<Record> {
        self.recorder.as_ref().filter(|_| !self.is_empty())?.add(entry)
    }

    /// Notes that a flush has taken the dirty data before `end`.
    pub fn begin_flush(&mut self, end: u64) {
        self.flushing = (self.last_order, end);
    }

    /// Removes what that flush has committed.
    pub fn end_flush(&mut self) {
        self.keep_only(self.flushing.0, self.flushing.1..u64::MAX);
        self.appends.end_flush(self.flushing.1);
    }

    /// Removes the data from `size` on.
    pub fn truncate(&mut self, size: u64) {
        self.keep_only(self.last_order, 0..size);
        self.appends.truncate(size);
    }

    /// Cuts the writes up to `last_order` down to a range.
    fn keep_only(&mut self, last_order: u64, kept: Range<u64>) {
        let is_cut = |&(offset, order): &(u64, u64), write: &mut Write| {
            order <= last_order && (offset < kept.start || offset + write.len() > kept.end)
        };
        let mut older: Vec<_> = self.writes.extract_if(.., is_cut).collect();
        // Oldest first, or a kill could leave a write without the later one that has replaced its bytes.
        older.sort_unstable_by_key(|((_, order), _)| *order);
        for ((offset, order), write) in older {
            self.data_bytes -= write.len();
            let (start, end) = (offset.max(kept.start), (offset + write.len()).min(kept.end));
            if start < end {
                let mut rest = write.record.data().slice((start - offset) as usize..(end - offset) as usize);
                let padding = write.entry.padding.part([ByteRange::between(start, end)]);
                let entry = WriteEntry { offset: start, padding, ..write.entry };
                self.insert(order, (entry, None), &mut rest);
            }
        }
        if self.is_empty() {
            (self.replay, self.time_set) = (None, None);
        }
    }
}

#[cfg(test)]
#[path = "writes_tests.rs"]
mod tests;
