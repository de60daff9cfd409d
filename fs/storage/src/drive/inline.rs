//! Reads that the calling runtime does by itself, which saves two task switches each.
//!
//! Such a read looks the chunk up in the drive's index, reads it through one of the runtime's [rings](ReadRings), and
//! looks it up again. It does not pin the segment: if the chunk is still in the same place, the segment has not been
//! reused. In every other case, and after any error or delay, the caller asks the drive's thread, which alone records
//! damage and enforces the I/O deadline.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_drive::{BLOCK, BlockSelection, ChunkKey, ChunkPlace, DriveCore};
use forebay_types::DeviceTimes;

use super::checksums::ChecksumCache;
use super::engine::Request;
use super::read_rings::DeviceRead;
use super::{Drive, ReadRings};

/// A read that takes longer is repeated on the drive's thread.
const PATIENCE: Duration = Duration::from_secs(1);

/// What a drive's thread shares with inline reads.
pub(super) struct DriveView {
    core: RwLock<DriveCore>,
    checksums: Mutex<ChecksumCache>,
    newly_damaged: Mutex<Vec<ChunkKey>>,
    /// The device reads that were done inline, and the sum of their times.
    reads: AtomicU64,
    read_us: AtomicU64,
}

impl DriveView {
    pub fn new(core: DriveCore) -> Self {
        let (checksums, newly_damaged, reads, read_us) = Default::default();
        Self { core: RwLock::new(core), checksums, newly_damaged, reads, read_us }
    }

    pub fn core(&self) -> RwLockReadGuard<'_, DriveCore> {
        self.core.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn core_mut(&self) -> RwLockWriteGuard<'_, DriveCore> {
        self.core.write().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn checksums(&self) -> MutexGuard<'_, ChecksumCache> {
        self.checksums.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn newly_damaged(&self) -> MutexGuard<'_, Vec<ChunkKey>> {
        self.newly_damaged.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds the inline reads to the times of the drive's thread.
    pub fn with_inline_reads(&self, times: DeviceTimes) -> DeviceTimes {
        let (reads, read_us) = (times.reads + self.reads.load(Relaxed), times.read_us + self.read_us.load(Relaxed));
        DeviceTimes { reads, read_us, ..times }
    }

    /// Never waits, because the drive's thread may hold the lock for a long step.
    fn try_core(&self) -> Option<RwLockReadGuard<'_, DriveCore>> {
        self.core.try_read().ok()
    }

    fn find_checksums(&self, ranges: &mut [Located]) {
        let cache = self.checksums();
        // A read from the first block gets the header in the same operation.
        for range in ranges.iter_mut().filter(|range| range.wanted.blocks.start > 0) {
            range.crcs = cache.find(range.place.sequence, &range.wanted.blocks);
        }
    }

    /// Whether all chunks are still where they were found.
    fn are_in_place(&self, ranges: &[Located]) -> bool {
        self.try_core().is_some_and(|core| ranges.iter().all(|range| core.locate(range.key) == Some(range.place)))
    }
}

impl Drive {
    /// Finds the record of a chunk, unless it is missing or known to be corrupt, or the drive is closed.
    pub async fn locate(&self, key: ChunkKey) -> Option<ChunkPlace> {
        let found = self.shared.view.upgrade()?.try_core().and_then(|core| core.locate(key));
        if found.is_some() {
            return found;
        }
        self.ask(|reply| Request::Locate(key, reply)).await.ok()?
    }

    /// [`Self::fetch`] of several ranges on the calling thread. Returns the checksums of each, and all their blocks in
    /// one buffer. `None` if the caller has to use that function instead.
    pub async fn fetch_inline(
        &self,
        rings: &ReadRings,
        ranges: &[(ChunkKey, Range<u32>)],
    ) -> Option<(Vec<Vec<u32>>, Bytes)> {
        let (view, mut found) = (self.shared.view.upgrade()?, Vec::with_capacity(ranges.len()));
        {
            let core = view.try_core()?;
            for (key, blocks) in ranges {
                let wanted = BlockSelection { blocks: blocks.clone(), checked: false };
                let place = core.locate(*key).filter(|place| wanted.are_in(place.info.chunk_bytes))?;
                found.push(Located { key: *key, wanted, place, crcs: None });
            }
        }
        view.find_checksums(&mut found);
        // The buffer has the headers first, so that the blocks of all ranges are consecutive.
        let header_bytes = found.iter().filter(|range| range.crcs.is_none()).count() * BLOCK;
        let (mut reads, mut headers_end, mut len) = (Vec::new(), 0, header_bytes);
        for Located { wanted, place, crcs, .. } in &found {
            if crcs.is_none() {
                add_read(&mut reads, place.device_offset, &mut headers_end, BLOCK);
            }
            let at = place.device_offset + u64::from(1 + wanted.blocks.start) * BLOCK as u64;
            add_read(&mut reads, at, &mut len, wanted.blocks.len() * BLOCK);
        }
        // The permit bounds the reads that a hung device can hold.
        let held = (self.shared.file.upgrade()?, Arc::clone(&self.shared.turns).try_acquire_owned().ok()?);
        let since = Instant::now();
        let buffer = tokio::time::timeout(PATIENCE, rings.read(held, &reads, len)).await.ok()??;
        view.reads.fetch_add(reads.len() as u64, Relaxed);
        view.read_us.fetch_add(reads.len() as u64 * since.elapsed().as_micros() as u64, Relaxed);
        if !view.are_in_place(&found) {
            return None;
        }
        let mut headers = buffer[..header_bytes].chunks(BLOCK);
        let checksums = found.into_iter().map(|Located { key, wanted, place, crcs }| {
            crcs.or_else(|| {
                let (crcs, table) = wanted.verify_with_table(key, place.sequence, headers.next()?, &[]).ok()?;
                if wanted.blocks.start > 0 {
                    view.checksums().keep(place.sequence, table);
                }
                Some(crcs)
            })
        });
        Some((checksums.collect::<Option<_>>()?, buffer.slice(header_bytes..)))
    }
}

/// A range that is read inline.
struct Located {
    key: ChunkKey,
    wanted: BlockSelection,
    place: ChunkPlace,
    /// Its checksums, if they are cached. The header block is then not read.
    crcs: Option<Vec<u32>>,
}

/// Adds a read of `len` bytes at `at` into the buffer at `to`, and advances `to`. It joins the last read if it can.
fn add_read(reads: &mut Vec<DeviceRead>, at: u64, to: &mut usize, len: usize) {
    let follows = |last: &mut DeviceRead| last.at + last.parts.iter().map(|part| part.len() as u64).sum::<u64>() == at;
    let mut read = reads.pop_if(follows).unwrap_or_else(|| DeviceRead { at, parts: Vec::new() });
    let start = read.parts.pop_if(|last| last.end == *to).map_or(*to, |last| last.start);
    *to += len;
    read.parts.push(start..*to);
    reads.push(read);
}
