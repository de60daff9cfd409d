//! A set of records in a memory file, which another process reads after this one was killed.
//!
//! A record has a head and data, and stays until its [`Record`] is dropped, so nothing is ever compacted. The file has a
//! table of slots, an arena for copies, optionally the process's [`BufferPool`], and the [`Deadlines`]. Data that is in the file
//! already is not copied. One store to a slot's first word adds or removes a record. The same program reads the file, so it has
//! no version.

use std::fs::File;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use forebay_types::limits::BLOCK_BYTES;
use nix::fcntl::{FcntlArg, SealFlag, fcntl};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::resource::{Resource, getrlimit};
use nix::time::{ClockId, clock_gettime};

use crate::arena::{Allocation, Appender, Arena};
use crate::{BufferPool, Deadlines, deadlines};

/// A slot has its state, the offsets of the head and of the data, both lengths, and room for a small head. In a shared block,
/// the head of a long-lived record would keep the whole block in use.
const SLOT_WORDS: usize = 16;
const SLOT_BYTES: usize = SLOT_WORDS * 8;
const SMALL_HEAD_BYTES: usize = SLOT_BYTES - 4 * 8;
const LIVE: u64 = u64::from_le_bytes(*b"fb-live!");
const FREE: u64 = u64::from_le_bytes(*b"fb-free!");
/// The state of the slot after the last one that was ever used.
const END: u64 = u64::from_le_bytes(*b"fb-end!!");
/// The first slot has only this word: the number of records that have found no room.
const OMITTED_WORD: usize = 0;
/// The table takes 1/this of the arena's size.
const TABLE_PART: usize = 4;
/// The parts of the file are multiples of this, which every page size divides.
const PART_UNIT_BYTES: usize = 2 << 20;
/// Copies below [`BLOCK_BYTES`] share blocks of this size.
const SHARED_BLOCK_BYTES: usize = 16 << 10;

/// The time by a clock that all processes of this boot share.
#[must_use]
pub fn monotonic_ns() -> u64 {
    clock_gettime(ClockId::CLOCK_MONOTONIC).map_or(0, |time| Duration::from(time).as_nanos() as u64)
}

/// The writer of a journal. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Journal(Arc<Parts>);

#[derive(Debug)]
struct Parts {
    file: File,
    table: Mutex<Table>,
    copies: Arc<Arena>,
    shared_block: Mutex<Option<Appender>>,
    pool: Option<Arc<Arena>>,
    deadlines: Deadlines,
}

#[derive(Debug)]
struct Table {
    memory: Allocation,
    free: Vec<usize>,
    end: usize,
    omitted: u64,
}

/// A record. Dropping this removes it from the journal.
#[derive(Debug)]
pub struct Record {
    journal: Journal,
    slot: Option<usize>,
    _head: Bytes,
    data: Bytes,
}

fn map_start(file: &File, len: usize) -> io::Result<Allocation> {
    Arc::new(Arena::in_file(file, 0..len)?).allocate(len).ok_or_else(damaged)
}

fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the journal is damaged")
}

impl Journal {
    /// Creates a journal with room for `copy_bytes`, which take no memory until they are used. Unless `pool_bytes` is 0 or
    /// the process has its [pool](BufferPool::global) already, that becomes a part of the file.
    pub fn create(copy_bytes: usize, pool_bytes: usize) -> io::Result<Self> {
        let table_end = (copy_bytes / TABLE_PART).next_multiple_of(PART_UNIT_BYTES);
        let copies_end = table_end + copy_bytes.next_multiple_of(PART_UNIT_BYTES);
        let pool_end = copies_end + pool_bytes / BLOCK_BYTES * BLOCK_BYTES;
        let end = pool_end.next_multiple_of(PART_UNIT_BYTES) + deadlines::BYTES;
        // Exceeding it would raise SIGXFSZ.
        if getrlimit(Resource::RLIMIT_FSIZE)?.0 < end as u64 {
            return Err(io::Error::other(format!("the limit on file sizes (ulimit -f) is below its {end} bytes")));
        }
        let file = File::from(memfd_create(c"forebay-journal", MFdFlags::MFD_CLOEXEC | MFdFlags::MFD_ALLOW_SEALING)?);
        file.set_len(end as u64)?;
        fcntl(&file, FcntlArg::F_ADD_SEALS(SealFlag::F_SEAL_SHRINK))?;
        let mut memory = map_start(&file, table_end)?;
        memory.publish(SLOT_WORDS, END);
        let table = Mutex::new(Table { memory, free: Vec::new(), end: 1, omitted: 0 });
        let copies = Arc::new(Arena::in_file(&file, table_end..copies_end)?);
        let pool = (pool_end > copies_end)
            .then(|| Arena::in_file(&file, copies_end..pool_end).map(|it| Arc::new(it.with_huge_pages())));
        let (pool, deadlines) = (pool.transpose()?, Deadlines::in_file(&file, end - deadlines::BYTES)?);
        pool.iter().cloned().for_each(BufferPool::place_global);
        Ok(Self(Arc::new(Parts { file, table, copies, shared_block: Mutex::default(), pool, deadlines })))
    }

    /// The deadlines in the same file.
    #[must_use]
    pub fn deadlines(&self) -> &Deadlines {
        &self.0.deadlines
    }

    /// The file, for the process that will [read](Self::read) it.
    #[must_use]
    pub fn file(&self) -> &File {
        &self.0.file
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn offset_of(&self, data: &[u8]) -> Option<u64> {
        let mut arenas = self.0.pool.iter().chain([&self.0.copies]);
        if data.is_empty() { Some(0) } else { arenas.find_map(|arena| Some(arena.file_offset_of(data)? as u64)) }
    }

    fn copy(&self, data: &[u8]) -> Option<Bytes> {
        let block = |bytes| self.0.copies.allocate(bytes).map(Appender::new);
        if data.len() >= BLOCK_BYTES {
            return block(data.len())?.append(data).map(Bytes::from_owner);
        }
        let mut shared = self.0.shared_block.lock().unwrap_or_else(PoisonError::into_inner);
        let piece = shared.as_mut().and_then(|block| block.append(data));
        piece.or_else(|| shared.insert(block(SHARED_BLOCK_BYTES)?).append(data)).map(Bytes::from_owner)
    }

    /// Adds a record. If there is no room, the journal cannot be read until the result is dropped.
    #[must_use]
    pub fn add(&self, head: &[u8], mut data: Bytes) -> Record {
        if self.offset_of(&data).is_none() {
            BufferPool::global().count_copy(data.len());
            data = self.copy(&data).unwrap_or(data);
        }
        let is_small = head.len() <= SMALL_HEAD_BYTES;
        let large_head = if is_small { Some(Bytes::new()) } else { self.copy(head) };
        let place = |copy: &Bytes| {
            Some([self.offset_of(copy)?, self.offset_of(&data)?, (head.len() as u64) << 32 | data.len() as u64])
        };
        let place = large_head.as_ref().and_then(place);
        let mut table = self.table();
        let slot = place.and_then(|place| table.fill(place, is_small.then_some(head)));
        if slot.is_none() {
            table.count_omitted(1);
        }
        Record { journal: self.clone(), slot, _head: large_head.unwrap_or_default(), data }
    }

    /// Releases unused pages to the kernel.
    pub fn trim(&self) {
        self.0.copies.trim(PART_UNIT_BYTES);
    }

    /// Returns the head and the data of each record, in no order. The writer must not run any more.
    pub fn read(file: &File) -> io::Result<Vec<(Bytes, Bytes)>> {
        let all = Bytes::from_owner(map_start(file, file.metadata()?.len() as usize)?);
        let part =
            |offset: u64, len: u32| all.get(offset as usize..)?.get(..len as usize).map(|part| all.slice_ref(part));
        let mut slots = all.as_chunks::<8>().0.as_chunks::<SLOT_WORDS>().0.iter().map(|it| it.map(u64::from_ne_bytes));
        if slots.next().is_none_or(|first| first[OMITTED_WORD] != 0) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the journal was full, or is damaged"));
        }
        let mut records = Vec::new();
        loop {
            match slots.next() {
                Some([LIVE, head, data, lens, ..]) => {
                    records.push(part(head, (lens >> 32) as u32).zip(part(data, lens as u32)).ok_or_else(damaged)?);
                }
                Some([FREE, ..]) => {}
                Some([END, ..]) => return Ok(records),
                _ => return Err(damaged()),
            }
        }
    }
}

impl Table {
    fn fill(&mut self, mut place: [u64; 3], small_head: Option<&[u8]>) -> Option<usize> {
        let slot = self.free.pop().or_else(|| {
            self.end = Some(self.end + 1).filter(|end| end * SLOT_BYTES < self.memory.bytes().len())?;
            self.memory.publish(self.end * SLOT_WORDS, END);
            Some(self.end - 1)
        })?;
        if let Some(head) = small_head {
            let start = (slot + 1) * SLOT_BYTES - SMALL_HEAD_BYTES;
            self.memory.bytes_mut()[start..][..head.len()].copy_from_slice(head);
            place[0] = start as u64;
        }
        let words = &mut self.memory.bytes_mut().as_chunks_mut().0[slot * SLOT_WORDS + 1..][..place.len()];
        words.copy_from_slice(&place.map(u64::to_ne_bytes));
        self.memory.publish(slot * SLOT_WORDS, LIVE);
        Some(slot)
    }

    fn count_omitted(&mut self, more: i64) {
        self.omitted = self.omitted.saturating_add_signed(more);
        self.memory.publish(OMITTED_WORD, self.omitted);
    }
}

impl Record {
    /// The journal's copy of the data. Keep this instead of the original, so that memory holds it once.
    #[must_use]
    pub fn data(&self) -> &Bytes {
        &self.data
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        let mut table = self.journal.table();
        let Some(slot) = self.slot else { return table.count_omitted(-1) };
        table.memory.publish(slot * SLOT_WORDS, FREE);
        table.free.push(slot);
    }
}

#[cfg(test)]
#[path = "journal_tests.rs"]
mod tests;
