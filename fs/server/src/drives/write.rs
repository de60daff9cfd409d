//! Stores chunks. Each succeeds or fails by itself, but those of a batch reach their drive as one request.

use bytes::Bytes;
use forebay_drive::ChunkPut;
use forebay_types::{DriveId, limits};
use forebay_wire::chunk::{CHUNKS_PER_BATCH, ChunkError, ChunkReply, PutChunk, Receipt};

use super::{Drives, chunk_error, header, may_have};

impl Drives {
    /// With `spare`, the chunk may use the space that is reserved for rebuilds.
    pub(super) async fn put(&self, put: PutChunk, payload: Bytes, spare: bool) -> Result<Receipt, ChunkError> {
        self.store(put.drive, vec![self.admit(put, payload, spare)]).await.remove(0)
    }

    pub(super) async fn put_batch(
        &self,
        chunks: Vec<PutChunk>,
        mut payload: Bytes,
        spare: bool,
    ) -> Result<ChunkReply, ChunkError> {
        let len = |put: &PutChunk| put.crcs.len() * limits::BLOCK_BYTES;
        let (count, bytes) = (chunks.len(), chunks.iter().map(len).sum::<usize>());
        if !(1..=CHUNKS_PER_BATCH).contains(&count) || bytes != payload.len() {
            let reason = format!("a batch of {count} chunks with checksums for {bytes} of {} bytes", payload.len());
            return Err(ChunkError::Invalid { reason });
        }
        let mut stores = Vec::new();
        for puts in chunks.chunk_by(|a, b| a.drive == b.drive) {
            let admitted = puts.iter().map(|put| self.admit(put.clone(), payload.split_to(len(put)), spare));
            stores.push(self.store(puts[0].drive, admitted.collect()));
        }
        Ok(ChunkReply::PutBatch(futures::future::join_all(stores).await.concat()))
    }

    /// Whether the drive's last reported free space covers `bytes` in addition to the reserve for rebuilds.
    fn has_room(&self, drive: DriveId, bytes: usize) -> bool {
        let settings = self.map.get().settings;
        let Some(slot) = self.slot(drive) else { return true };
        let mut latest = slot.latest.lock();
        let Some(stats) = latest.as_mut() else { return true };
        let left = stats.free_bytes.saturating_sub(bytes as u64);
        let has_room = left >= settings.spare_bytes(stats.capacity_bytes);
        if has_room {
            // A busy drive reports late, and the cluster group grants space by this estimate meanwhile.
            stats.free_bytes = left;
        }
        has_room
    }

    /// Checks a chunk's form, and that its drive has space for it.
    fn admit(&self, put: PutChunk, payload: Bytes, spare: bool) -> Result<ChunkPut, ChunkError> {
        let PutChunk { drive, stripe, index, geometry, epoch, crcs } = put;
        let bytes = payload.len();
        if !spare && !self.has_room(drive, bytes) {
            return Err(ChunkError::NoSpace { drive });
        }
        if bytes == 0 || !bytes.is_multiple_of(limits::BLOCK_BYTES) || bytes > limits::CHUNK_MAX_BYTES {
            return Err(ChunkError::Invalid { reason: format!("a chunk of {bytes} bytes") });
        }
        if usize::from(index) >= geometry.width() {
            return Err(ChunkError::Invalid { reason: format!("chunk {index} of a {geometry} stripe") });
        }
        let capacity_bytes = || Some(self.slot(drive)?.latest.lock().as_ref()?.capacity_bytes);
        let uses_reserve = spare && capacity_bytes().is_some_and(|it| self.map.get().settings.spare_bytes(it) == 0);
        Ok(ChunkPut { key: (stripe, index), geometry, epoch, payload, crcs, uses_reserve })
    }

    /// Stores the admitted chunks, and returns a result for each of `puts`.
    async fn store(&self, drive: DriveId, puts: Vec<Result<ChunkPut, ChunkError>>) -> Vec<Result<Receipt, ChunkError>> {
        let epoch = puts.iter().flatten().map(|chunk| chunk.epoch).max();
        let _stays = if let Some(epoch) = epoch { self.enter(drive, epoch).await } else { None };
        let (working, mut chunks) = (self.working(drive), Vec::with_capacity(puts.len()));
        let accept = |put: Result<ChunkPut, ChunkError>| {
            let chunk = put?;
            let key @ (stripe, index) = chunk.key;
            // The writer used an old map. The chunk would be leaked on a drive that may already have been found empty.
            if chunk.epoch <= self.map.epoch() && !may_have(&self.map.get(), drive, key) {
                return Err(ChunkError::NotItsSlot { drive, stripe, index });
            }
            working.as_ref().map_err(ChunkError::clone)?;
            let accepted = (key, chunk.payload.len() as u32, header::sample(key, &chunk.payload));
            chunks.push(chunk);
            Ok(accepted)
        };
        let accepted: Vec<Result<_, ChunkError>> = puts.into_iter().map(accept).collect();
        let stored = if let Ok(working) = &working { working.put_all(chunks).await } else { Vec::new() };
        let (mut stored, mut receipts) = (stored.into_iter(), Vec::with_capacity(accepted.len()));
        for chunk in accepted {
            receipts.push(chunk.and_then(|(key, bytes, sample)| {
                stored.next().expect("a result for each accepted chunk").map_err(|error| chunk_error(drive, error))?;
                self.damage.mark_repaired(drive, key);
                if let Some((slot, sample)) = self.slot(drive).zip(sample) {
                    slot.header.note_written(sample);
                }
                Ok(self.receipt_key.sign_receipt(drive, key.0, key.1, bytes))
            }));
        }
        receipts
    }
}
