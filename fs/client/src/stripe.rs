//! Stripe I/O: writes with parity, ranged reads, and reconstruction of an unavailable chunk from any K others.
//!
//! While a slot moves to another drive, its chunk may be on the new drive, on the previous one, or on neither. They are
//! tried in that order, and a chunk missing from both does not mean that the stripe was deleted.

mod batch;
pub(crate) mod encryption;
mod hedge;
mod in_place;
pub(crate) mod pool;
mod put;
mod queue;

use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use forebay_cache::{HedgePolicy, Stragglers};
use forebay_direct::Plug;
use forebay_erasure::{Codec, Piece, ReedSolomonCodec, StripeLayout, crc};
use forebay_net::{Peer, call_chunk};
use forebay_types::{DriveId, Geometry, StripeId, StripeRef};
use forebay_wire::chunk::{ChunkError, ChunkReply, ChunkRequest, GetChunk};
use forebay_wire::cluster::ClusterError;
use forebay_wire::map::{ClusterMap, PlacementGroup};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

pub(crate) use put::{NewStripe, WriteFailure};

use crate::cluster::RetryBudget;
use crate::{ClientError, Cluster, ExportStatus};

/// A client may have one batch of stripes in flight per this many bytes of its dirty limit, and at least
/// [`MIN_BATCHES`].
const DIRTY_BYTES_PER_BATCH: u64 = 16 << 20;
const MIN_BATCHES: u64 = 8;
/// Read-ahead is not hedged sooner than this. Its requests come in bursts and wait for each other, but no caller does.
const READ_AHEAD_PATIENCE_NANOS: u64 = 50_000_000;

/// Reads and writes stripes.
#[derive(Clone)]
pub(crate) struct Stripes {
    pub cluster: Cluster,
    codec: Arc<ReedSolomonCodec>,
    /// One for each class of drives, so that a drive is compared with those like it.
    hedge_policy: Arc<[Mutex<HedgePolicy>; 2]>,
    read_ahead_hedge_policy: Arc<[Mutex<HedgePolicy>; 2]>,
    stragglers: Arc<Mutex<Stragglers>>,
    /// Limits the batches in flight of all files, so that many writers do not make the drives' replies time out.
    pub batch_slots: Arc<Semaphore>,
    pub uses_spare: bool,
    /// Present if whole stripes are written encrypted.
    pub key: Option<Arc<crate::stripe::encryption::LazyKey>>,
    /// Present if the client has a credential.
    export: Option<watch::Receiver<ExportStatus>>,
    /// Present if reads of several stripes share their requests.
    batches: Option<Arc<batch::Batches>>,
    /// Absent for read-ahead, whose hedge delays are longer.
    queues: Option<Arc<queue::GetQueues>>,
    pub plug: Arc<Plug>,
}

/// Why bytes of a stripe could not be read.
pub(crate) enum ReadError {
    /// The drives no longer have the stripe, so the caller's extent map is stale.
    Gone,
    /// Anything else.
    Failed(ClientError),
}

/// The range to read from each chunk of a stripe.
pub(crate) struct ChunkRange {
    pub stripe: StripeId,
    pub geometry: Geometry,
    /// The blocks, which are the same in each chunk.
    pub blocks: Range<u32>,
}

/// A failed read of one chunk.
pub(crate) struct ChunkFailure {
    /// Whether the drive that should have the chunk reported it missing.
    not_found: bool,
    pub reason: String,
}

impl From<String> for ChunkFailure {
    fn from(reason: String) -> Self {
        Self { not_found: false, reason }
    }
}

impl Stripes {
    pub fn new(cluster: Cluster) -> Self {
        let (codec, hedge_policy, stragglers) = (Arc::new(ReedSolomonCodec::new()), Arc::default(), Arc::default());
        let batches = (cluster.options().dirty_limit_bytes / DIRTY_BYTES_PER_BATCH).max(MIN_BATCHES);
        let batch_slots = Arc::new(Semaphore::new(batches as usize));
        let read_ahead_hedge_policy =
            Arc::new([READ_AHEAD_PATIENCE_NANOS; 2].map(HedgePolicy::with_patience).map(Mutex::new));
        let plug = Arc::<Plug>::default();
        Self {
            queues: Some(Arc::new(queue::GetQueues::new(cluster.clone(), Arc::clone(&hedge_policy), plug.clone()))),
            plug,
            cluster,
            codec,
            hedge_policy,
            read_ahead_hedge_policy,
            stragglers,
            batch_slots,
            uses_spare: false,
            key: None,
            export: None,
            batches: None,
        }
    }

    /// Sets the key of the filesystem.
    pub fn with_key(self, key: Option<crate::stripe::encryption::LazyKey>) -> Self {
        Self { key: key.map(Arc::new), ..self }
    }

    /// Ends the retries of reads once the client has no export rule. To a reader, drives that refuse look like an outage.
    pub fn with_export(self, export: Option<watch::Receiver<ExportStatus>>) -> Self {
        Self { export, ..self }
    }

    /// For reads that no caller waits for yet.
    pub fn reading_ahead(&self) -> Self {
        Self { hedge_policy: self.read_ahead_hedge_policy.clone(), queues: None, ..self.clone() }
    }

    /// Lets writes use the spare space that is reserved for rebuilds.
    pub fn using_spare(self) -> Self {
        Self { uses_spare: true, ..self }
    }

    fn stragglers(&self) -> std::sync::MutexGuard<'_, Stragglers> {
        self.stragglers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads `len` bytes of a stripe from `at.offset` on, as one piece per chunk, in order. Retries until `attempts`
    /// run out.
    pub async fn read(&self, at: StripeRef, len: u32, attempts: &mut RetryBudget) -> Result<Vec<Bytes>, ReadError> {
        let layout = StripeLayout::new(at.geometry, at.chunk_bytes).map_err(|error| {
            tracing::error!(%error, stripe = %at.stripe, "bad extent");
            ReadError::Failed(ClientError::Posix(forebay_types::Errno::Io))
        })?;
        let pieces = layout.pieces(at.offset, len);
        let mut hosts_answered = false;
        loop {
            let epoch = self.cluster.epoch();
            let read = |piece| self.piece(at.stripe, layout, piece);
            let parts = match &pieces[..] {
                [only] => read(only).await.map(|part| vec![part]),
                all => futures::future::try_join_all(Vec::from_iter(all.iter().map(read))).await,
            };
            let reason = match parts {
                Ok(parts) => return Ok(parts),
                Err(ReadError::Failed(error @ ClientError::TooFewChunks { .. })) => error,
                Err(ReadError::Gone) => {
                    // A stale map sends the reads to the chunks' previous drives.
                    attempts.refresh(&self.cluster).await;
                    if self.cluster.epoch() > epoch {
                        continue;
                    }
                    return Err(ReadError::Gone);
                }
                Err(error) => return Err(error),
            };
            if let Some(Err(denial)) = self.export.as_ref().map(|status| status.borrow().clone()) {
                return Err(ReadError::Failed(ClusterError::Denied(denial).into()));
            }
            // Data that is lost must fail on a hard mount too, so only the time without an outage counts. An outage
            // can end between an attempt and the check, so the hosts must have answered before the attempt too.
            if self.cluster.is_hard() && attempts.allows_retries() {
                let answered_before = hosts_answered;
                let Some(map) = self.cluster.known_map() else { return Err(ReadError::Failed(reason)) };
                hosts_answered = Box::pin(self.cluster.reaches_group(&map, at.stripe.pg())).await;
                if !(answered_before && hosts_answered) {
                    attempts.restart();
                }
            }
            attempts.pause(&reason).await.map_err(|_| ReadError::Failed(reason))?;
            attempts.refresh(&self.cluster).await;
        }
    }

    /// The wanted bytes of one chunk, by the [short path](queue) if that yields them.
    async fn piece(&self, stripe: StripeId, layout: StripeLayout, piece: &Piece) -> Result<Bytes, ReadError> {
        let (_counted, queued) = self.queues.as_ref().and_then(|queues| queues.offer(stripe, piece)).unzip();
        let outcome = match queued.flatten() {
            Some(outcome) => outcome.await.ok(),
            None => None,
        };
        let blocks = match outcome {
            Some(Ok(blocks)) => blocks,
            failed => Box::pin(self.blocks(stripe, layout, piece, failed.and_then(Result::err))).await?,
        };
        Ok(blocks.slice(piece.within_blocks()))
    }

    /// The blocks of a piece: from a drive that has them, or rebuilt from the others. `since` is when a batch has asked
    /// for them.
    async fn blocks(
        &self,
        stripe: StripeId,
        layout: StripeLayout,
        piece: &Piece,
        since: Option<Instant>,
    ) -> Result<Bytes, ReadError> {
        let map = &*self.cluster.map().await.map_err(ReadError::Failed)?;
        let wants = &ChunkRange { stripe, geometry: layout.geometry, blocks: piece.blocks.clone() };
        let Some(group) = map.group(stripe.pg()) else {
            return Err(too_few(stripe, layout.geometry, 0, "its placement group is not in the map".into()));
        };
        let otherwise = |failure| self.rebuild(map, group, wants, piece.index, failure);
        let holder = group.holders(piece.index).find(|drive| map.drive_is_up(*drive));
        let Some(drive) = holder else { return otherwise(String::from("its drive is down").into()).await };
        let sent = self.get_slot(map, group, stripe, piece.index, piece.blocks.clone());
        self.read_hedged((group.class(), drive, piece.blocks.len() as u32), since, sent, otherwise).await
    }

    /// Blocks of a chunk, rebuilt from the others. Boxed, so that a healthy read does not copy this future's state.
    fn rebuild<'a>(
        &'a self,
        map: &'a ClusterMap,
        group: &'a PlacementGroup,
        wants: &'a ChunkRange,
        index: u8,
        failure: ChunkFailure,
    ) -> BoxFuture<'a, Result<Bytes, ReadError>> {
        Box::pin(async move {
            tracing::debug!(stripe = %wants.stripe, index, reason = failure.reason, "rebuilding a chunk");
            let (wanted, mut chunks) = (usize::from(index), vec![None; wants.geometry.width()]);
            self.gather(map, group, wants, &[wanted], &mut chunks, failure).await?;
            self.reconstruct(wants, &mut chunks, &[wanted])?;
            Ok(chunks[wanted].take().unwrap_or_default())
        })
    }

    /// Reconstructs the `wanted` chunks from the others.
    pub fn reconstruct(
        &self,
        wants: &ChunkRange,
        chunks: &mut [Option<Bytes>],
        wanted: &[usize],
    ) -> Result<(), ReadError> {
        self.codec.reconstruct(wants.geometry, chunks, wanted).map_err(|error| {
            tracing::error!(%error, stripe = %wants.stripe, "a chunk cannot be rebuilt");
            ReadError::Failed(ClientError::Posix(forebay_types::Errno::Io))
        })
    }

    /// Fetches chunks until `chunks` holds enough for reconstruction, skipping those in `without`. `first` is the
    /// failure of an earlier read.
    pub async fn gather(
        &self,
        map: &ClusterMap,
        group: &PlacementGroup,
        wants: &ChunkRange,
        without: &[usize],
        chunks: &mut [Option<Bytes>],
        first: ChunkFailure,
    ) -> Result<(), ReadError> {
        let (stripe, need) = (wants.stripe, usize::from(wants.geometry.data));
        let mut missing = usize::from(first.not_found);
        let mut reason = first.reason;
        let mut have = chunks.iter().flatten().count();
        // Try slots whose drives are up first. The rest are a fallback, because the map may be stale.
        let others = (0..group.drives.len()).filter(|index| !without.contains(index) && chunks[*index].is_none());
        let mut order: Vec<usize> = others.collect();
        order.sort_by_key(|&index| !group.holders(index as u8).any(|drive| map.drive_is_up(drive)));
        let mut waiting = order.into_iter();
        let mut asked: FuturesUnordered<_> = FuturesUnordered::new();
        while have < need {
            while asked.len() + have < need {
                let Some(index) = waiting.next() else { break };
                let blocks = wants.blocks.clone();
                asked.push(async move { (index, self.get_slot(map, group, stripe, index as u8, blocks).await) });
            }
            match asked.next().await {
                Some((index, Ok(blocks))) => {
                    chunks[index] = Some(blocks);
                    have += 1;
                }
                Some((_, Err(failure))) => {
                    missing += usize::from(failure.not_found);
                    reason = failure.reason;
                }
                None if is_gone(wants.geometry, have, missing) => return Err(ReadError::Gone),
                None => return Err(too_few(stripe, wants.geometry, have, reason)),
            }
        }
        Ok(())
    }

    /// Blocks of the chunk of a slot, from the first drive that has them.
    pub async fn get_slot(
        &self,
        map: &ClusterMap,
        group: &PlacementGroup,
        stripe: StripeId,
        index: u8,
        blocks: Range<u32>,
    ) -> Result<Bytes, ChunkFailure> {
        let mut failed = ChunkFailure::from(format!("the drives of slot {index} of {} are down", group.id));
        let moving = group.moving(index).is_some();
        for (at, drive) in group.holders(index).enumerate() {
            // The map may be stale, so try a drive that is down, but only if the slot has no other.
            if (moving || at > 0) && !map.drive_is_up(drive) {
                continue;
            }
            match self.get(map, stripe, drive, index, blocks.clone()).await {
                Ok(found) => return Ok(found),
                Err(failure) => failed = ChunkFailure { not_found: failure.not_found && !moving, ..failure },
            }
        }
        Err(failed)
    }

    async fn get(
        &self,
        map: &ClusterMap,
        stripe: StripeId,
        drive: DriveId,
        index: u8,
        range: Range<u32>,
    ) -> Result<Bytes, ChunkFailure> {
        let peer = map.drive(drive).and_then(|d| self.cluster.host(map, d.host));
        let peer = peer.ok_or_else(|| ChunkFailure::from(format!("{drive} is not in the map")))?;
        let get = GetChunk { drive, stripe, index, first_block: range.start, blocks: range.len() as u32 };
        if let Some(payload) = self.get_batched(&get).await? {
            return Ok(payload);
        }
        match self.receive(&peer, &get, false).await? {
            Ok(payload) => return Ok(payload),
            // The drive or the network corrupted the data. A checked read shows which, and triggers a repair if needed.
            Err(error) => tracing::debug!(%stripe, index, %drive, %error, "a drive sent corrupt data"),
        }
        self.receive(&peer, &get, true).await?.map_err(|error| {
            tracing::warn!(%stripe, index, %drive, %error, "data from a drive was corrupted in transit");
            error.to_string().into()
        })
    }

    /// Fetches blocks of a chunk and verifies them. With `checked`, the drive also verifies them before sending.
    async fn receive(
        &self,
        peer: &Peer,
        get: &GetChunk,
        checked: bool,
    ) -> Result<Result<Bytes, crc::Mismatch>, ChunkFailure> {
        let (drive, expected) = (get.drive, get.bytes());
        let request = if checked { ChunkRequest::GetChecked(get.clone()) } else { ChunkRequest::Get(get.clone()) };
        match call_chunk(peer, &request, Bytes::new(), self.cluster.call_timeout()).await {
            Ok((ChunkReply::Got { crcs }, payload)) => {
                if payload.len() != expected {
                    return Err(format!("{drive} sent {} bytes for {expected}", payload.len()).into());
                }
                self.cluster.count_answer();
                Ok(crc::verify(&payload, &crcs).map(|()| payload))
            }
            Ok((ChunkReply::Error(error), _)) => {
                if let ChunkError::Corrupt { .. } = error {
                    // The drive's host reports the corruption and has the chunk repaired.
                    tracing::debug!(%error, "served from the other chunks of the stripe");
                }
                Err(ChunkFailure { not_found: matches!(error, ChunkError::NotFound { .. }), reason: error.to_string() })
            }
            Ok(_) => Err(format!("unexpected reply to a chunk read from {drive}").into()),
            Err(error) => Err(error.to_string().into()),
        }
    }
}

/// Whether a stripe has been erased, if `have` of its chunks were read and the drives of `missing` others have none. With
/// no more data than parity chunks, that must also show while as many hosts are down as may be.
fn is_gone(geometry: Geometry, have: usize, missing: usize) -> bool {
    missing > usize::from(geometry.parity) || (have == 0 && missing >= usize::from(geometry.data).max(2))
}

fn too_few(stripe: StripeId, geometry: Geometry, have: usize, reason: String) -> ReadError {
    ReadError::Failed(ClientError::TooFewChunks { stripe, have, need: usize::from(geometry.data), reason })
}

#[cfg(test)]
#[path = "stripe_tests.rs"]
pub(crate) mod tests;
