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
use super::{ChunkRead, Drive, ReadRings};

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
    fn locate(&self, key: ChunkKey) -> Option<ChunkPlace> {
        self.core.try_read().ok()?.locate(key)
    }
}

impl Drive {
    /// Finds the record of a chunk, unless it is missing or known to be corrupt, or the drive is closed.
    pub async fn locate(&self, key: ChunkKey) -> Option<ChunkPlace> {
        let found = self.shared.view.upgrade()?.locate(key);
        if found.is_some() {
            return found;
        }
        self.ask(|reply| Request::Locate(key, reply)).await.ok()?
    }

    /// [`Self::fetch`] on the calling thread. Returns `None` if the caller has to use that function instead.
    pub async fn fetch_inline(&self, rings: &ReadRings, key: ChunkKey, blocks: Range<u32>) -> Option<ChunkRead> {
        let (view, wanted) = (self.shared.view.upgrade()?, BlockSelection { blocks, checked: false });
        let place = view.locate(key).filter(|place| wanted.are_in(place.info.chunk_bytes))?;
        let read = self.read_blocks((rings, &view), key, place, &wanted);
        let (payload, crcs) = tokio::time::timeout(PATIENCE, read).await.ok()??;
        (view.locate(key) == Some(place)).then_some(ChunkRead { payload, crcs, info: place.info })
    }

    async fn read_blocks(
        &self,
        (rings, view): (&ReadRings, &DriveView),
        key: ChunkKey,
        place: ChunkPlace,
        wanted: &BlockSelection,
    ) -> Option<(Bytes, Vec<u32>)> {
        let read = |block: u32, count: usize| async move {
            // The permit bounds the reads that a hung device can hold.
            let held = (self.shared.file.upgrade()?, Arc::clone(&self.shared.turns).try_acquire_owned().ok()?);
            let (at, since) = (place.device_offset + u64::from(block) * BLOCK as u64, Instant::now());
            let data = rings.read(held, at, count * BLOCK).await?;
            view.reads.fetch_add(1, Relaxed);
            view.read_us.fetch_add(since.elapsed().as_micros() as u64, Relaxed);
            Some(data)
        };
        let (first, count) = (wanted.blocks.start, wanted.blocks.len());
        if first == 0 {
            let record = read(0, 1 + count).await?;
            let crcs = wanted.verify(key, place.sequence, &record[..BLOCK], &record[BLOCK..]).ok()?;
            return Some((record.slice(BLOCK..), crcs));
        }
        let cached = view.checksums().find(place.sequence, &wanted.blocks);
        if let Some(crcs) = cached {
            return Some((read(1 + first, count).await?, crcs));
        }
        let (header, payload) = tokio::join!(read(0, 1), read(1 + first, count));
        let (header, payload) = (header?, payload?);
        let (crcs, table) = wanted.verify_with_table(key, place.sequence, &header, &payload).ok()?;
        view.checksums().keep(place.sequence, table);
        Some((payload, crcs))
    }
}
