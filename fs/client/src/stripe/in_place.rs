//! Reads stripe data into memory that an application shares, and can change at any time.
//!
//! The only use of that memory's contents is to compare their checksums. A mismatch proves nothing about the drive, so the
//! blocks are then read as usual, into private memory. Reconstruction uses private memory too.

use bytes::Bytes;
use forebay_direct::BufferPool;
use forebay_erasure::{Piece, StripeLayout, crc};
use forebay_net::{Destination, get_chunk_in_place};
use forebay_types::limits::BLOCK_BYTES;
use forebay_types::{StripeId, StripeRef};
use forebay_wire::chunk::GetChunk;
use forebay_wire::map::ClusterMap;
use futures::FutureExt;
use futures::future::{BoxFuture, try_join_all};

use super::{ChunkFailure, ChunkRange, ReadError, Stripes};

impl Stripes {
    /// Makes one attempt to put `len` bytes of a stripe, as the drives have them, at `to`. Returns whether it did.
    pub fn read_into(&self, at: StripeRef, len: u32, to: Destination) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let Ok(layout) = StripeLayout::new(at.geometry, at.chunk_bytes) else { return false };
            let Some(map) = self.cluster.known_map() else { return false };
            if at.offset.saturating_add(len) > layout.data_bytes() {
                return false;
            }
            let mut reads = Vec::new();
            for piece in layout.pieces(at.offset, len) {
                let to = to.after((piece.stripe_offset - at.offset) as usize);
                reads.push(self.piece_into(&map, at.stripe, layout, piece, to).boxed());
            }
            try_join_all(reads).await.is_ok()
        })
    }

    async fn piece_into(
        &self,
        map: &ClusterMap,
        stripe: StripeId,
        layout: StripeLayout,
        piece: Piece,
        to: Destination,
    ) -> Result<(), ReadError> {
        let (index, len) = (piece.index, piece.bytes.len());
        let is_aligned = len == piece.blocks.len() * BLOCK_BYTES && to.at.is_multiple_of(8);
        let source =
            map.group(stripe.pg()).filter(|group| is_aligned && group.moving(index).is_none()).and_then(|group| {
                let drive = group.holders(index).next().filter(|drive| map.drive_is_up(*drive))?;
                Some((group, drive, self.cluster.host(map, map.drive(drive)?.host)?))
            });
        let private = match source {
            Some((group, drive, peer)) => {
                let (first_block, blocks) = (piece.blocks.start, piece.blocks.len() as u32);
                let wants = &ChunkRange { stripe, geometry: layout.geometry, blocks: piece.blocks.clone() };
                let get = GetChunk { drive, stripe, index, first_block, blocks };
                let sent = async {
                    match get_chunk_in_place(&peer, get.clone(), to.clone(), self.cluster.call_timeout()).await {
                        Ok(Some(crcs)) if crc::shared_block_crcs(to.memory.words(to.at, len)) == crcs => {
                            self.cluster.count_answer();
                            Ok(Bytes::new())
                        }
                        Ok(_) => self.get_slot(map, group, stripe, index, wants.blocks.clone()).await,
                        Err(error) => Err(ChunkFailure::from(error.to_string())),
                    }
                };
                // This drops `sent` before it returns, so a slow drive cannot overwrite what has been rebuilt.
                self.read_hedged((group.class(), drive, blocks), None, sent, |failure| {
                    self.rebuild(map, group, wants, index, failure)
                })
                .await?
            }
            None => self.piece(stripe, layout, &piece).await?,
        };
        BufferPool::global().count_copy(private.len());
        to.memory.copy_in(to.at, &private);
        Ok(())
    }
}

#[cfg(test)]
#[path = "in_place_tests.rs"]
mod tests;
