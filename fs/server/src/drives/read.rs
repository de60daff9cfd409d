//! Reads blocks of a chunk, from its drive or from the [cache](super::cache).

use std::ops::Range;
use std::sync::atomic::Ordering;

use forebay_drive::ChunkKey;
use forebay_storage::drive::Drive;
use forebay_types::{DriveId, limits};
use forebay_wire::chunk::{ChunkError, GetChunk};

use super::cache::{Blocks, Lookup, RecordRange};
use super::{Drives, chunk_error};

impl Drives {
    /// Only the read of a named `client` may be served from the cache.
    pub(super) async fn get(&self, get: GetChunk, checked: bool, client: Option<&str>) -> Result<Blocks, ChunkError> {
        let GetChunk { drive, stripe, index, first_block, blocks } = get;
        let end = first_block.checked_add(blocks).filter(|_| blocks > 0);
        let Some(end) = end else {
            return Err(ChunkError::Invalid { reason: format!("{blocks} blocks from {first_block} on") });
        };
        let key: ChunkKey = (stripe, index);
        if !self.may_have(drive, key) {
            return Err(ChunkError::NotFound { drive, stripe, index });
        }
        let working = self.working(drive)?;
        if client.is_some_and(|client| self.readers.note(&get, client)) {
            // Unboxed, it would enlarge the future of every request.
            return Box::pin(self.read_shared(drive, &working, key, first_block..end)).await;
        }
        self.read(drive, &working, key, first_block..end, checked).await
    }

    async fn read_shared(
        &self,
        drive: DriveId,
        working: &Drive,
        key: ChunkKey,
        blocks: Range<u32>,
    ) -> Result<Blocks, ChunkError> {
        let end_bytes = u64::from(blocks.end) * limits::BLOCK_BYTES as u64;
        let Some(place) = working.locate(key).await.filter(|place| end_bytes <= u64::from(place.info.chunk_bytes))
        else {
            return self.read(drive, working, key, blocks, false).await;
        };
        let range = RecordRange {
            drive: working.superblock().drive,
            chunk: key,
            sequence: place.sequence,
            first_block: blocks.start,
            blocks: blocks.end - blocks.start,
        };
        let vacancy = match self.cache.find(range).await {
            Lookup::Hit(kept) => return Ok(kept),
            Lookup::Miss(vacancy) => vacancy,
        };
        let read = self.read(drive, working, key, blocks, false).await?;
        // If the chunk was replaced meanwhile, the data may be another record's.
        if let Some(vacancy) = vacancy
            && working.locate(key).await == Some(place)
        {
            vacancy.fill(&read);
        }
        Ok(read)
    }

    async fn read(
        &self,
        drive: DriveId,
        working: &Drive,
        key: ChunkKey,
        blocks: Range<u32>,
        checked: bool,
    ) -> Result<Blocks, ChunkError> {
        if let Some(rings) = self.rings.as_ref().filter(|_| !checked)
            && let Some(read) = working.fetch_inline(rings, key, blocks.clone()).await
        {
            self.inline_reads.fetch_add(1, Ordering::Relaxed);
            return Ok((read.crcs, read.payload));
        }
        let read = if checked { working.get(key, blocks).await } else { working.fetch(key, blocks).await };
        match read {
            Ok(read) => Ok((read.crcs, read.payload)),
            Err(error) => {
                if self.note_damage(drive, key, &error) {
                    self.unchecked.note_corrupt(drive);
                }
                Err(chunk_error(drive, error))
            }
        }
    }
}
