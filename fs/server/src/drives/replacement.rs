//! Keeps a credential from changing a stored chunk, which a snapshot or a clone may share.

use bytes::Bytes;
use forebay_types::limits;
use forebay_wire::chunk::{ChunkError, ChunkRequest};

use super::Drives;

impl Drives {
    /// Fails if the request would give a stored chunk other contents. A repeated write passes.
    pub(super) async fn refuse_replacement(
        &self,
        request: &ChunkRequest,
        mut payload: Bytes,
    ) -> Result<(), ChunkError> {
        let puts = match request {
            ChunkRequest::Put(put) | ChunkRequest::PutSpare(put) => std::slice::from_ref(put),
            ChunkRequest::PutBatch { chunks, .. } => chunks,
            _ => return Ok(()),
        };
        for put in puts {
            let (key, len) = ((put.stripe, put.index), put.crcs.len() * limits::BLOCK_BYTES);
            let data = payload.split_to(len.min(payload.len()));
            // The write itself reports a drive that does not work.
            let Ok(drive) = self.working(put.drive) else { continue };
            let Ok(Some(stored)) = drive.info(key).await else { continue };
            let is_same = (stored.geometry, stored.chunk_bytes as usize) == (put.geometry, data.len())
                && drive.get(key, 0..put.crcs.len() as u32).await.is_ok_and(|read| read.payload == data);
            if !is_same {
                let reason =
                    format!("{} chunk {} is stored already, and a credential may not replace it", key.0, key.1);
                return Err(ChunkError::Invalid { reason });
            }
        }
        Ok(())
    }
}
