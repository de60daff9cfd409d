//! Reads that the calling runtime does by itself, which saves two task switches each.
//!
//! Such a read looks the chunk up in the drive's index, reads it through one of the runtime's [rings](ReadRings), and
//! looks it up again. It does not pin the segment: if the chunk is still in the same place, the segment has not been
//! reused. In every other case, and after any error or delay, the caller asks the drive's thread, which alone records
//! damage and enforces the I/O deadline.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;
use forebay_drive::{BLOCK, BlockSelection, ChunkKey, ChunkPlace, DriveCore};
use forebay_types::DeviceTimes;

use super::checksums::ChecksumCache;
use super::engine::Request;
use super::read_rings::{Part, Source};
use super::{Drive, ReadRings};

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
}

/// Ranges that are read inline, from any drives, with one submission and into one buffer.
#[derive(Default)]
pub struct InlineBatch {
    /// Each drive, with its part of `ranges`.
    drives: Vec<(Arc<DriveView>, Range<usize>)>,
    sources: Vec<Source>,
    ranges: Vec<Located>,
}

impl InlineBatch {
    /// Locates ranges of one drive. `None` if the caller has to use [`Drive::fetch`] instead, also for a range that is
    /// `None`.
    pub fn with(mut self, drive: &Drive, ranges: impl Iterator<Item = Option<(ChunkKey, Range<u32>)>>) -> Option<Self> {
        let (view, source, first) =
            (drive.shared.view.upgrade()?, self.sources.len().try_into().ok()?, self.ranges.len());
        self.ranges.reserve(ranges.size_hint().0);
        {
            let core = view.try_core()?;
            for range in ranges {
                let (key, blocks) = range?;
                let wanted = BlockSelection { blocks, checked: false };
                let place = core.locate(key).filter(|place| wanted.are_in(place.info.chunk_bytes))?;
                self.ranges.push(Located { source, key, wanted, place, crcs: None });
            }
        }
        view.find_checksums(&mut self.ranges[first..]);
        // The permit bounds the reads that a hung device can hold.
        let permit = Arc::clone(&drive.shared.turns).try_acquire_owned().ok()?;
        self.sources.push(Source::new(drive.shared.file.upgrade()?, permit));
        self.drives.push((view, first..self.ranges.len()));
        Some(self)
    }

    /// Returns the checksums of each range, and all their blocks in one buffer. `None` if the caller has to use
    /// [`Drive::fetch`] instead.
    pub async fn read(self, rings: &ReadRings) -> Option<(Vec<Vec<u32>>, Bytes)> {
        let Self { drives, sources, ranges } = self;
        // The buffer has the headers first, so that the blocks of all ranges are consecutive.
        let header_bytes = ranges.iter().filter(|range| range.crcs.is_none()).count() * BLOCK;
        let (mut parts, mut headers_end, mut len) = (Vec::with_capacity(2 * ranges.len()), 0, header_bytes);
        for Located { source, wanted, place, crcs, .. } in &ranges {
            if crcs.is_none() {
                add_part(&mut parts, (*source, place.device_offset), &mut headers_end, BLOCK);
            }
            let at = place.device_offset + u64::from(1 + wanted.blocks.start) * BLOCK as u64;
            add_part(&mut parts, (*source, at), &mut len, wanted.blocks.len() * BLOCK);
        }
        let (buffer, sources) = rings.read(sources, &parts, len).await?;
        for ((view, own), source) in drives.iter().zip(sources) {
            view.reads.fetch_add(source.reads, Relaxed);
            view.read_us.fetch_add(source.time.as_micros() as u64, Relaxed);
            if !view.are_in_place(&ranges[own.clone()]) {
                return None;
            }
        }
        let mut headers = buffer[..header_bytes].chunks(BLOCK);
        let checksums = ranges.into_iter().map(|Located { source, key, wanted, place, crcs }| {
            crcs.or_else(|| {
                let (crcs, table) = wanted.verify_with_table(key, place.sequence, headers.next()?, &[]).ok()?;
                if wanted.blocks.start > 0 {
                    drives[usize::from(source)].0.checksums().keep(place.sequence, table);
                }
                Some(crcs)
            })
        });
        Some((checksums.collect::<Option<_>>()?, buffer.slice(header_bytes..)))
    }
}

/// A range that is read inline.
struct Located {
    /// The index of its drive in the batch.
    source: u8,
    key: ChunkKey,
    wanted: BlockSelection,
    place: ChunkPlace,
    /// Its checksums, if they are cached. The header block is then not read.
    crcs: Option<Vec<u32>>,
}

/// Adds `len` bytes at `at` of a source that go into the buffer at `to`, and advances `to`.
fn add_part(parts: &mut Vec<Part>, (source, at): (u8, u64), to: &mut usize, len: usize) {
    let part = Part { source, at, to: *to..*to + len };
    *to += len;
    match parts.last_mut() {
        Some(last) if last.is_followed_by(&part) && last.to.end == part.to.start => last.to.end = *to,
        _ => parts.push(part),
    }
}
