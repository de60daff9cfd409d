//! Writing stripes: parity, one request per drive, and the wait for a write quorum.
//!
//! Up to [`CHUNKS_PER_BATCH`] stripes of one placement group form a batch, and each drive gets its chunks of all of
//! them in one request. Every stripe still has its own receipts, and succeeds or fails by itself.
//!
//! Unless it is encrypted, data is sent from the buffers that it arrived in, with the checksums that it got for the journal.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use forebay_cache::{StripePieces, slices};
use forebay_crypto::DataKey;
use forebay_direct::{BufferPool, PoolBuffer};
use forebay_erasure::{StripeLayout, crc};
use forebay_net::{NetError, Payload, call_chunk};
use forebay_types::{DriveId, Errno, Geometry, StripeId};
use forebay_wire::chunk::{CHUNKS_PER_BATCH, ChunkError, ChunkReply, ChunkRequest, PutChunk, Receipt};
use forebay_wire::map::ClusterMap;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};

use super::Stripes;
use crate::ClientError;
use crate::stripe::encryption::append_ciphered;

/// One chunk that was sent and is not durable.
#[derive(Clone)]
pub(crate) struct PutFailure {
    /// Whether its drive is full.
    full: bool,
    /// Whether the drive rejected it. Otherwise it may still arrive.
    refused: bool,
    pub reason: String,
}

impl From<String> for PutFailure {
    fn from(reason: String) -> Self {
        Self { full: false, refused: false, reason }
    }
}

impl From<ChunkError> for PutFailure {
    fn from(error: ChunkError) -> Self {
        Self { full: matches!(error, ChunkError::NoSpace { .. }), refused: true, reason: error.to_string() }
    }
}

/// A stripe of which fewer than a write quorum of chunks became durable.
#[derive(Debug)]
pub(crate) struct WriteFailure {
    pub error: ClientError,
    /// Whether none of its chunks is still in flight.
    pub settled: bool,
    /// The chunks that did become durable.
    pub receipts: Vec<Receipt>,
}

impl From<ClientError> for WriteFailure {
    /// It failed before anything was sent.
    fn from(error: ClientError) -> Self {
        Self { error, settled: true, receipts: Vec::new() }
    }
}

/// A stripe to write.
#[derive(Clone)]
pub(crate) struct NewStripe {
    pub id: StripeId,
    pub data: StripePieces,
    /// The block checksums of all its data, if they are known already.
    pub crcs: Option<Vec<u32>>,
}

/// The chunks for one drive, which stay in the buffers that they came in.
struct Chunks {
    /// The stripe and the block checksums of each.
    crcs: Vec<(StripeId, Vec<u32>)>,
    buffers: Vec<Bytes>,
}

/// The drives' replies for one stripe.
#[derive(Clone, Default)]
struct Replies {
    receipts: Vec<Receipt>,
    failures: Vec<PutFailure>,
}

impl Replies {
    fn result(self, stripe: StripeId, need: usize) -> Result<Vec<Receipt>, WriteFailure> {
        let Self { receipts, failures } = self;
        if receipts.len() >= need {
            return Ok(receipts);
        }
        let settled = failures.iter().all(|failure| failure.refused);
        if failures.iter().any(|failure| failure.full) {
            return Err(WriteFailure { error: ClientError::Posix(Errno::NoSpace), settled, receipts });
        }
        let reason = failures.into_iter().next_back().map_or_else(String::new, |failure| failure.reason);
        let error = ClientError::TooFewChunks { stripe, have: receipts.len(), need, reason };
        Err(WriteFailure { error, settled, receipts })
    }
}

impl Stripes {
    /// Writes a stripe of `layout.data_bytes()` bytes to its drives. Fails if fewer than a write quorum of its chunks
    /// became durable. No metadata references the stripe in that case.
    pub async fn write(&self, id: StripeId, layout: StripeLayout, data: Bytes) -> Result<Vec<Receipt>, WriteFailure> {
        self.write_pieces(id, StripePieces { layout, pieces: vec![data] }).await
    }

    /// [`Self::write`] of data that is in several buffers.
    pub async fn write_pieces(&self, id: StripeId, data: StripePieces) -> Result<Vec<Receipt>, WriteFailure> {
        self.write_batch(vec![NewStripe { id, data, crcs: None }]).await.remove(0)
    }

    /// Writes 1 to [`CHUNKS_PER_BATCH`] stripes of one placement group, and returns the result of each in order.
    ///
    /// Every failure is that of a stripe, which the caller retries with a fresh map. That includes a group that this
    /// client's map lacks: shards allocate stripes in new groups as soon as a host is marked down.
    pub async fn write_batch(&self, stripes: Vec<NewStripe>) -> Vec<Result<Vec<Receipt>, WriteFailure>> {
        let count = stripes.len();
        self.send_batch(stripes).await.unwrap_or_else(|error| (0..count).map(|_| Err(error.clone().into())).collect())
    }

    /// The outer error means that nothing was sent.
    async fn send_batch(
        &self,
        stripes: Vec<NewStripe>,
    ) -> Result<Vec<Result<Vec<Receipt>, WriteFailure>>, ClientError> {
        let map = self.cluster.map().await?;
        let (pg, geometry) = (stripes[0].id.pg(), stripes[0].data.layout.geometry);
        let fits = |NewStripe { id, data, .. }: &NewStripe| id.pg() == pg && data.layout.geometry == geometry;
        let is_batch = stripes.len() <= CHUNKS_PER_BATCH && stripes.iter().all(fits);
        let Some(group) = map.group(pg).filter(|_| is_batch) else {
            return Err(ClientError::UnexpectedReply { what: "a stripe's placement group" });
        };
        let slots = self.encode(geometry, &stripes, self.data_key().await?)?;
        let ids: Vec<StripeId> = stripes.into_iter().map(|stripe| stripe.id).collect();
        let mut puts = FuturesUnordered::new();
        for (index, (chunks, &drive)) in slots.into_iter().zip(&group.drives).enumerate() {
            let put = self.put_chunks(&map, (drive, index as u8), geometry, chunks);
            puts.push(async move { (drive, put.await) });
        }
        let mut missing: BTreeSet<DriveId> = group.drives.iter().copied().collect();
        let (mut replies, mut until) = (vec![Replies::default(); ids.len()], None);
        loop {
            let next = match until {
                Some(until) => timeout_at(until, puts.next()).await,
                None => Ok(puts.next().await),
            };
            // All drives have replied, or the wait timed out and the missing chunks will be repaired later.
            let Ok(Some((drive, results))) = next else { break };
            missing.remove(&drive);
            for (stripe, result) in replies.iter_mut().zip(results) {
                match result {
                    Ok(receipt) => stripe.receipts.push(receipt),
                    Err(failure) => stripe.failures.push(failure),
                }
            }
            if until.is_none() && replies.iter().all(|stripe| stripe.receipts.len() >= geometry.write_quorum()) {
                until = Some(Instant::now() + Duration::from_nanos(self.stragglers().timeout(&missing)));
            }
        }
        self.stragglers().note(&group.drives, &missing);
        missing.iter().filter_map(|drive| map.drive(*drive)).for_each(|drive| self.cluster.suspect_host(drive.host));
        if !missing.is_empty() || replies.iter().any(|stripe| !stripe.failures.is_empty()) {
            // With a stale map, every stripe would miss the same chunk.
            self.cluster.suspect_map();
        }
        Ok(replies.into_iter().zip(ids).map(|(stripe, id)| stripe.result(id, geometry.write_quorum())).collect())
    }

    /// For each slot of the group, data first: its chunk of every stripe.
    fn encode(
        &self,
        geometry: Geometry,
        stripes: &[NewStripe],
        key: Option<&DataKey>,
    ) -> Result<Vec<Chunks>, ClientError> {
        let failed = |reason: String| {
            tracing::error!(reason, "parity cannot be computed");
            ClientError::Posix(Errno::Io)
        };
        let sizes = || stripes.iter().map(|stripe| stripe.data.layout.chunk_bytes as usize);
        let mut buffers: Vec<Vec<Bytes>> = Vec::with_capacity(geometry.width());
        let ciphers: Vec<_> = stripes.iter().filter_map(|stripe| Some(key?.stripe_cipher(stripe.id))).collect();
        for index in 0..usize::from(geometry.data) {
            let (mut pieces, mut encrypted) = (Vec::new(), key.map(|_| BufferPool::global().take(sizes().sum())));
            for (at, (NewStripe { id, data, .. }, size)) in stripes.iter().zip(sizes()).enumerate() {
                let chunk = slices(&data.pieces, index * size..(index + 1) * size);
                let chunk = chunk.ok_or_else(|| failed(format!("{id} has less data than its layout")))?;
                match &mut encrypted {
                    Some(buffer) => append_ciphered(buffer, &ciphers[at], index * size, &chunk),
                    None => pieces.extend(chunk),
                }
            }
            buffers.push(encrypted.map_or(pieces, |buffer| vec![buffer.freeze()]));
        }
        let mut parity: Vec<PoolBuffer> =
            (0..geometry.parity).map(|_| BufferPool::global().take(sizes().sum())).collect();
        let (mut crcs, mut at) = (vec![Vec::new(); geometry.width()], 0);
        for (stripe, size) in stripes.iter().zip(sizes()) {
            let data: Vec<_> = buffers.iter().filter_map(|slot| slices(slot, at..at + size)).collect();
            let mut chunks: Vec<&mut [u8]> = parity.iter_mut().map(|buffer| &mut buffer.unfilled()[..size]).collect();
            // Checksums cover the bytes that the drives get.
            let known = stripe.crcs.as_deref().filter(|_| key.is_none());
            let found = self.codec.encode_into(geometry, (&data, known), &mut chunks);
            for (slot, chunk) in crcs.iter_mut().zip(found.map_err(|error| failed(error.to_string()))?) {
                slot.push((stripe.id, chunk));
            }
            parity.iter_mut().for_each(|buffer| buffer.advance(size));
            at += size;
        }
        buffers.extend(parity.into_iter().map(|buffer| vec![buffer.freeze()]));
        Ok(crcs.into_iter().zip(buffers).map(|(crcs, buffers)| Chunks { crcs, buffers }).collect())
    }

    /// Writes one chunk to a drive.
    pub async fn put(
        &self,
        map: &ClusterMap,
        (stripe, index): (StripeId, u8),
        geometry: Geometry,
        drive: DriveId,
        chunk: Bytes,
    ) -> Result<Receipt, PutFailure> {
        let chunks = Chunks { crcs: vec![(stripe, crc::block_crcs(&chunk))], buffers: vec![chunk] };
        self.put_chunks(map, (drive, index), geometry, chunks).await.remove(0)
    }

    /// Sends a drive chunk `index` of each stripe in one request, and returns one result per stripe.
    async fn put_chunks(
        &self,
        map: &ClusterMap,
        (drive, index): (DriveId, u8),
        geometry: Geometry,
        Chunks { crcs, buffers }: Chunks,
    ) -> Vec<Result<Receipt, PutFailure>> {
        let count = crcs.len();
        let Some(peer) = map.drive(drive).and_then(|d| self.cluster.host(map, d.host)) else {
            return vec![Err(format!("{drive} is not in the map").into()); count];
        };
        let put = |(stripe, crcs)| PutChunk { drive, stripe, index, geometry, epoch: map.epoch, crcs };
        let chunks: Vec<PutChunk> = crcs.into_iter().map(put).collect();
        let request = match <[PutChunk; 1]>::try_from(chunks) {
            Ok([put]) if self.uses_spare => ChunkRequest::PutSpare(put),
            Ok([put]) => ChunkRequest::Put(put),
            Err(chunks) => ChunkRequest::PutBatch { chunks, spare: self.uses_spare },
        };
        let reply = call_chunk(&peer, &request, Payload::Many(buffers), self.cluster.call_timeout()).await;
        let results = results_of(drive, count, reply);
        if results.iter().any(Result::is_ok) {
            self.cluster.count_answer();
        } else if let Some(drive) =
            map.drive(drive).filter(|_| results.iter().any(|it| it.as_ref().is_err_and(|it| !it.refused)))
        {
            self.cluster.suspect_host(drive.host);
        }
        results
    }
}

/// One result for each of the `count` chunks that a request had.
fn results_of(
    drive: DriveId,
    count: usize,
    reply: Result<(ChunkReply, Bytes), NetError>,
) -> Vec<Result<Receipt, PutFailure>> {
    let failure: PutFailure = match reply {
        Ok((ChunkReply::Put(receipt), _)) if count == 1 => return vec![Ok(receipt)],
        Ok((ChunkReply::PutBatch(results), _)) if results.len() == count => {
            return results.into_iter().map(|result| result.map_err(PutFailure::from)).collect();
        }
        Ok((ChunkReply::Error(error), _)) => error.into(),
        Ok(_) => format!("unexpected reply to a chunk write from {drive}").into(),
        Err(error) => error.to_string().into(),
    };
    vec![Err(failure); count]
}

#[cfg(test)]
#[path = "put_tests.rs"]
mod tests;
