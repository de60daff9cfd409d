//! Reads blocks of a chunk, from its drive or from the [cache](super::cache).

use std::ops::Range;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use forebay_direct::BufferPool;
use forebay_drive::ChunkKey;
use forebay_storage::drive::{Drive, InlineBatch};
use forebay_types::{DriveId, limits};
use forebay_wire::chunk::{ChunkError, ChunkReply, GETS_PER_BATCH, GetChunk};
use forebay_wire::map::ClusterMap;
use futures::future::join_all;

use super::cache::{Blocks, Lookup, RecordRange};
use super::{Drives, chunk_error, may_have};

/// Returns the chunk and the blocks of a request, if its drive may serve them.
fn range_of(map: &ClusterMap, get: &GetChunk) -> Result<(ChunkKey, Range<u32>), ChunkError> {
    let GetChunk { drive, stripe, index, first_block, blocks } = *get;
    let end = first_block.checked_add(blocks).filter(|_| blocks > 0);
    let Some(end) = end else {
        return Err(ChunkError::Invalid { reason: format!("{blocks} blocks from {first_block} on") });
    };
    if !may_have(map, drive, (stripe, index)) {
        return Err(ChunkError::NotFound { drive, stripe, index });
    }
    Ok(((stripe, index), first_block..end))
}

impl Drives {
    /// Only the read of a named `client` may be served from the cache.
    pub(super) async fn get(&self, get: GetChunk, checked: bool, client: Option<&str>) -> Result<Blocks, ChunkError> {
        let ((key, blocks), working) = (range_of(&self.map.get(), &get)?, self.working(get.drive)?);
        if client.is_some_and(|client| self.readers.note(&get, client)) {
            // Unboxed, it would enlarge the future of every request.
            return Box::pin(self.read_shared(get.drive, &working, key, blocks)).await;
        }
        self.read(get.drive, &working, key, blocks, checked).await
    }

    /// Answers each range as [`Self::get`] does.
    pub(super) async fn get_batch(&self, gets: Vec<GetChunk>, client: Option<&str>) -> (ChunkReply, Bytes) {
        let (count, bytes) = (gets.len(), gets.iter().map(GetChunk::bytes).fold(0, usize::saturating_add));
        if !(1..=GETS_PER_BATCH).contains(&count) || bytes > limits::PAYLOAD_MAX_BYTES {
            let reason = format!("a batch of {count} ranges with {bytes} bytes");
            return (ChunkReply::Error(ChunkError::Invalid { reason }), Bytes::new());
        }
        if let Some((crcs, payload)) = self.read_inline(self.locate_all(&gets, client), count).await {
            return (ChunkReply::GotBatch(crcs.into_iter().map(Ok).collect()), payload);
        }
        let reads = join_all(gets.into_iter().map(|get| self.get(get, false, client))).await;
        let bytes = reads.iter().flatten().map(|(_, blocks)| blocks.len()).sum();
        let mut payload = BufferPool::global().take(bytes);
        reads.iter().flatten().for_each(|(_, blocks)| payload.extend_from_slice(blocks));
        BufferPool::global().count_copy(bytes);
        (ChunkReply::GotBatch(reads.into_iter().map(|read| read.map(|(crcs, _)| crcs)).collect()), payload.freeze())
    }

    /// Locates all ranges, unless one of them is for the cache or will fail.
    fn locate_all(&self, gets: &[GetChunk], client: Option<&str>) -> Option<InlineBatch> {
        let map = self.map.get();
        let is_shared = |get| client.is_some_and(|client| self.readers.note(get, client));
        gets.chunk_by(|a, b| a.drive == b.drive).try_fold(InlineBatch::default(), |batch, gets| {
            let ranges = gets.iter().map(|get| range_of(&map, get).ok().filter(|_| !is_shared(get)));
            batch.with(&self.working(gets[0].drive).ok()?, ranges)
        })
    }

    async fn read_inline(&self, batch: Option<InlineBatch>, ranges: usize) -> Option<(Vec<Vec<u32>>, Bytes)> {
        let read = batch?.read(self.rings.as_ref()?).await?;
        self.inline_reads.fetch_add(ranges as u64, Ordering::Relaxed);
        Some(read)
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
        let locate = || InlineBatch::default().with(working, [Some((key, blocks.clone()))].into_iter());
        if !checked && let Some((mut crcs, payload)) = self.read_inline(locate(), 1).await {
            return Ok((crcs.remove(0), payload));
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
