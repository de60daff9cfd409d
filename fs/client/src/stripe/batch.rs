//! Reads the chunks that a drive got in one batch with one request.
//!
//! A reader plans the [`Batches`] of several stripes, and then reads each stripe as always. The first read of a planned
//! chunk sends its batch, and the others wait for that reply. A batch thus only stands in for the first request to a
//! drive: a late one is hedged like that request, and blocks that it does not yield are requested by themselves.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use forebay_erasure::{StripeLayout, crc};
use forebay_net::{NetError, Peer, call_chunk};
use forebay_types::{StripeRef, limits};
use forebay_wire::chunk::{ChunkReply, ChunkRequest, GETS_PER_BATCH, GetChunk};
use forebay_wire::level::Level;
use forebay_wire::map::ClusterMap;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};

use super::{ChunkFailure, Stripes};
use crate::Cluster;

/// The verified blocks of each range that the drive has returned, or the reason why its host has not replied.
pub(super) type Reply = Result<Arc<[Option<Bytes>]>, String>;

/// For each planned range, the reply to its batch and its index in that.
pub(super) struct Batches(HashMap<GetChunk, (Shared<BoxFuture<'static, Reply>>, usize)>);

impl Stripes {
    /// For reads of these stripe ranges, given with their lengths, that run at the same time. A batch is sent only
    /// once, so retries must not use the result.
    pub fn in_batches(self, ranges: impl Iterator<Item = (StripeRef, u32)>) -> Self {
        let Some(map) = self.cluster.known_map().filter(|_| self.cluster.level() >= Level::FIVE) else { return self };
        let mut planned = HashMap::new();
        for gets in plan(&map, ranges).into_iter().filter(|gets| gets.len() > 1) {
            let peer = map.drive(gets[0].drive).and_then(|drive| self.cluster.host(&map, drive.host));
            let (Some(peer), cluster, sent) = (peer, self.cluster.clone(), gets.clone()) else { continue };
            let reply = async move { send(&cluster, &peer, sent).await }.boxed().shared();
            planned.extend(gets.into_iter().enumerate().map(|(index, get)| (get, (reply.clone(), index))));
        }
        Self { batches: Some(Arc::new(Batches(planned))), ..self }
    }

    /// Returns the blocks if they are in a batch, and its reply has them intact.
    pub(super) async fn get_batched(&self, get: &GetChunk) -> Result<Option<Bytes>, ChunkFailure> {
        let Some((reply, index)) = self.batches.as_ref().and_then(|batches| batches.0.get(get)) else {
            return Ok(None);
        };
        Ok(reply.clone().await?.get(*index).cloned().flatten())
    }
}

/// Groups the chunks' ranges by drive and placement group, as their writer did.
fn plan(map: &ClusterMap, ranges: impl Iterator<Item = (StripeRef, u32)>) -> Vec<Vec<GetChunk>> {
    let (mut batches, mut open) = (Vec::new(), BTreeMap::<_, Vec<GetChunk>>::new());
    for (StripeRef { stripe, geometry, chunk_bytes, offset }, len) in ranges {
        let Some((group, layout)) = map.group(stripe.pg()).zip(StripeLayout::new(geometry, chunk_bytes).ok()) else {
            continue;
        };
        for piece in layout.pieces(offset, len) {
            let (index, first_block, blocks) = (piece.index, piece.blocks.start, piece.blocks.len() as u32);
            let Some(drive) = group.holders(index).next() else { continue };
            let get = GetChunk { drive, stripe, index, first_block, blocks };
            let batch = open.entry((drive, stripe.pg())).or_default();
            let bytes = batch.iter().map(GetChunk::bytes).sum::<usize>() + get.bytes();
            if batch.len() == GETS_PER_BATCH || bytes > limits::PAYLOAD_MAX_BYTES {
                batches.push(std::mem::take(batch));
            }
            batch.push(get);
        }
    }
    batches.extend(open.into_values());
    batches
}

/// Requests ranges from the drives of one host.
pub(super) async fn send(cluster: &Cluster, peer: &Peer, gets: Vec<GetChunk>) -> Reply {
    let request = ChunkRequest::GetBatch(gets);
    let (results, mut payload) = match call_chunk(peer, &request, Bytes::new(), cluster.call_timeout()).await {
        Ok((ChunkReply::GotBatch(results), payload)) => (results, payload),
        Ok(_) | Err(NetError::Unsupported { .. }) => return Ok(Arc::default()),
        // A second request to this host would only double the wait.
        Err(error) => return Err(error.to_string()),
    };
    let ranges = || request.gets().iter().zip(&results);
    let bytes: usize = ranges().filter(|(_, result)| result.is_ok()).map(|(get, _)| get.bytes()).sum();
    if results.len() != request.gets().len() || bytes != payload.len() {
        return Ok(Arc::default());
    }
    cluster.count_answer();
    let found = ranges().map(|(get, result)| {
        let crcs = result.as_ref().ok()?;
        Some(payload.split_to(get.bytes())).filter(|blocks| crc::verify(blocks, crcs).is_ok())
    });
    Ok(found.collect())
}

#[cfg(test)]
#[path = "batch_tests.rs"]
mod tests;
