//! Stripe I/O for clients and hosts: writes with parity, ranged reads, reconstruction and repair. Models `client`'s
//! `stripe.rs` and `repair.rs`.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use forebay_cache::Stragglers;
use forebay_erasure::{Codec, StripeLayout, crc};
use forebay_types::{DriveId, Geometry, StripeId, StripeRef, limits};
use forebay_wire::chunk::{ChunkError, GetChunk, PutChunk, Receipt};
use forebay_wire::map::{ClusterMap, PlacementGroup};
use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;

use super::near::ReadState;
use super::world::{MS, World};
use crate::net::Node;

/// Timeout of a drive call.
const CALL_NS: u64 = 5_000 * MS;
/// By this time every drive call has completed or timed out.
const ALL_CALLS_ENDED_NS: u64 = 2 * CALL_NS;

/// A node that writes and reads chunks.
#[derive(Clone)]
pub(super) struct Caller {
    pub world: Rc<World>,
    pub node: Node,
    /// The client's read cache and hedging state; absent for hosts, and for clients in some seeds.
    pub near: Option<Rc<ReadState>>,
    pub stragglers: Rc<RefCell<Stragglers>>,
}

/// Why bytes of a stripe could not be read.
pub(super) enum ReadError {
    /// The assigned drives do not have the stripe.
    Gone,
    /// Too few chunks are readable at the moment.
    TooFew(String),
}

/// A failed chunk read.
pub(super) struct ChunkFailure {
    not_found: bool,
    reason: String,
}

pub(super) fn failure(reason: &str) -> ChunkFailure {
    ChunkFailure { not_found: false, reason: reason.into() }
}

/// The blocks to read from a stripe's chunks.
pub(super) struct BlockRanges {
    pub stripe: StripeId,
    pub geometry: Geometry,
    pub blocks: Range<u32>,
}

/// The chunks of a stripe to repair.
pub(super) struct Mend {
    pub stripe: StripeId,
    pub geometry: Geometry,
    pub chunk_bytes: u32,
    pub missing: Vec<u8>,
}

impl Caller {
    /// Splits data into chunks and adds parity.
    pub fn chunks(&self, layout: StripeLayout, data: &Bytes) -> Vec<Bytes> {
        let size = layout.chunk_bytes as usize;
        let mut chunks: Vec<Bytes> =
            (0..usize::from(layout.geometry.data)).map(|n| data.slice(n * size..(n + 1) * size)).collect();
        let slices: Vec<&[u8]> = chunks.iter().map(|chunk| &chunk[..]).collect();
        let parity = self.world.codec.encode(layout.geometry, &slices).expect("as many chunks as the code has");
        chunks.extend(parity.into_iter().map(Bytes::from));
        chunks
    }

    /// Writes a stripe to its drives. If it misses the write quorum, the error says whether all its puts have ended.
    pub async fn write(
        &self,
        map: &ClusterMap,
        id: StripeId,
        geometry: Geometry,
        chunks: &[Bytes],
    ) -> Result<Vec<Receipt>, bool> {
        let group = map.group(id.pg()).ok_or(true)?;
        let puts = chunks.iter().zip(&group.drives).enumerate().map(|(index, (chunk, &drive))| {
            let put = self.put(map, (id, index as u8), geometry, drive, chunk.clone());
            async move { (drive, put.await) }
        });
        let (mut puts, mut wait_limit_ns): (FuturesUnordered<_>, _) = (puts.collect(), ALL_CALLS_ENDED_NS);
        let mut missing: BTreeSet<DriveId> = group.drives.iter().copied().collect();
        let (mut receipts, mut settled) = (Vec::new(), true);
        let tasks = &self.world.tasks;
        let mut since = tasks.now();
        loop {
            let left_ns = wait_limit_ns.saturating_sub(tasks.now() - since);
            let Some(Some((drive, answer))) = tasks.within(left_ns, puts.next()).await else { break };
            missing.remove(&drive);
            settled &= answer.is_some();
            receipts.extend(answer.into_iter().flatten());
            if wait_limit_ns == ALL_CALLS_ENDED_NS && receipts.len() >= geometry.write_quorum() {
                (wait_limit_ns, since) = (self.stragglers.borrow().timeout(&missing), tasks.now());
            }
        }
        self.stragglers.borrow_mut().note(&group.drives, &missing);
        if receipts.len() >= geometry.write_quorum() { Ok(receipts) } else { Err(settled) }
    }

    async fn put(
        &self,
        map: &ClusterMap,
        (stripe, index): (StripeId, u8),
        geometry: Geometry,
        drive: DriveId,
        chunk: Bytes,
    ) -> Option<Result<Receipt, ChunkError>> {
        let host = map.drive(drive)?.host;
        let put = PutChunk { drive, stripe, index, geometry, epoch: map.epoch, crcs: crc::block_crcs(&chunk) };
        let answer = self.world.call(self.node, host, CALL_NS, |host| async move { host.put(put, chunk).await });
        answer.await
    }

    async fn get(
        &self,
        map: &ClusterMap,
        stripe: StripeId,
        drive: DriveId,
        index: u8,
        blocks: Range<u32>,
    ) -> Result<Bytes, ChunkFailure> {
        let host = map.drive(drive).ok_or_else(|| failure("the drive is not in the map"))?.host;
        let count = blocks.end - blocks.start;
        let get = GetChunk { drive, stripe, index, first_block: blocks.start, blocks: count };
        // Ask the drive to verify only after a checksum mismatch.
        for checked in [false, true] {
            let get = get.clone();
            match self
                .world
                .call(self.node, host, CALL_NS, move |host| async move { host.get(get, checked).await })
                .await
            {
                Some(Ok((payload, crcs))) if crc::verify(&payload, &crcs).is_ok() => return Ok(payload),
                Some(Ok(_)) => {}
                Some(Err(error)) => {
                    let not_found = matches!(error, ChunkError::NotFound { .. });
                    return Err(ChunkFailure { not_found, reason: error.to_string() });
                }
                None => return Err(failure("no answer")),
            }
        }
        Err(failure("its data was corrupted in transit"))
    }

    /// Blocks of the chunk of a slot, from the first drive that has them.
    async fn get_slot(
        &self,
        map: &ClusterMap,
        group: &PlacementGroup,
        stripe: StripeId,
        index: u8,
        blocks: Range<u32>,
    ) -> Result<Bytes, ChunkFailure> {
        let mut failed = failure("the drives of the slot are down");
        let moving = group.moving(index).is_some();
        for (at, drive) in group.holders(index).enumerate() {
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

    /// Fetches enough chunks to reconstruct the rest, skipping those in `without`.
    async fn gather(
        &self,
        map: &ClusterMap,
        group: &PlacementGroup,
        wants: &BlockRanges,
        without: &[usize],
        chunks: &mut [Option<Bytes>],
        first: ChunkFailure,
    ) -> Result<(), ReadError> {
        let need = usize::from(wants.geometry.data);
        let mut missing = usize::from(first.not_found);
        let mut reason = first.reason;
        let mut have = chunks.iter().flatten().count();
        let others = (0..group.drives.len()).filter(|index| !without.contains(index) && chunks[*index].is_none());
        let mut order: Vec<usize> = others.collect();
        order.sort_by_key(|&index| !group.holders(index as u8).any(|drive| map.drive_is_up(drive)));
        let mut waiting = order.into_iter();
        let mut asked: FuturesUnordered<_> = FuturesUnordered::new();
        while have < need {
            while asked.len() + have < need {
                let Some(index) = waiting.next() else { break };
                let blocks = wants.blocks.clone();
                let stripe = wants.stripe;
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
                None if missing > usize::from(wants.geometry.parity) => return Err(ReadError::Gone),
                None => return Err(ReadError::TooFew(format!("{have} chunks of {}: {reason}", wants.stripe))),
            }
        }
        Ok(())
    }

    fn reconstruct(&self, wants: &BlockRanges, chunks: &mut [Option<Bytes>], wanted: &[usize]) {
        self.world.codec.reconstruct(wants.geometry, chunks, wanted).expect("there are as many chunks as it takes");
    }

    /// Reads `len` bytes of a stripe's data, by a map.
    pub async fn read(&self, map: &ClusterMap, at: StripeRef, len: u32) -> Result<Vec<u8>, ReadError> {
        match &self.near {
            Some(near) => near.read(self, map, at, len).await,
            None => self.read_far(map, at, len).await,
        }
    }

    /// Rebuilds blocks of one chunk from others.
    async fn rebuild(
        &self,
        map: &ClusterMap,
        group: &PlacementGroup,
        wants: &BlockRanges,
        wanted: usize,
        first: ChunkFailure,
    ) -> Result<Bytes, ReadError> {
        let mut chunks = vec![None; wants.geometry.width()];
        self.gather(map, group, wants, &[wanted], &mut chunks, first).await?;
        self.reconstruct(wants, &mut chunks, &[wanted]);
        Ok(chunks[wanted].take().unwrap_or_default())
    }

    /// Reads bytes of a stripe from drives.
    pub async fn read_far(&self, map: &ClusterMap, at: StripeRef, len: u32) -> Result<Vec<u8>, ReadError> {
        let layout = StripeLayout::new(at.geometry, at.chunk_bytes).expect("as it was written");
        let mut out = Vec::with_capacity(len as usize);
        for piece in layout.pieces(at.offset, len) {
            let wanted = usize::from(piece.index);
            let wants = BlockRanges { stripe: at.stripe, geometry: at.geometry, blocks: piece.blocks.clone() };
            let group = map.group(at.stripe.pg()).ok_or_else(|| ReadError::TooFew("no such group".into()))?;
            let there = group.holders(piece.index).any(|drive| map.drive_is_up(drive));
            let get = || self.get_slot(map, group, at.stripe, piece.index, piece.blocks.clone());
            let rebuild = |failure| self.rebuild(map, group, &wants, wanted, failure);
            let blocks = match &self.near {
                Some(near) if there => {
                    let asked = (group.drives[wanted], piece.blocks.end - piece.blocks.start);
                    near.quickest(&self.world, asked, get(), rebuild).await?
                }
                Some(_) => rebuild(failure("its drive is down")).await?,
                None => {
                    // Sometimes skip the drive, as if it had been slow.
                    let avoids = self.world.rng.borrow_mut().chance(100);
                    let sent = if there && !avoids { get().await } else { Err(failure("its drive is down")) };
                    match sent {
                        Ok(blocks) => blocks,
                        Err(failure) => rebuild(failure).await?,
                    }
                }
            };
            out.extend_from_slice(&blocks[piece.within_blocks()]);
        }
        Ok(out)
    }

    /// Repairs a stripe's missing chunks. Returns the receipts, and whether all were repaired.
    pub async fn mend(&self, map: &ClusterMap, mend: &Mend) -> (Vec<Receipt>, bool) {
        let Some(group) = map.group(mend.stripe.pg()) else { return (Vec::new(), false) };
        let is_up = |index: &&u8| map.drive_is_up(group.drives[usize::from(**index)]);
        let able: Vec<u8> = mend.missing.iter().filter(is_up).copied().collect();
        let Ok(chunks) = self.missing_chunks(map, group, mend, &able).await else { return (Vec::new(), false) };
        let puts = able.iter().zip(chunks).map(|(&index, chunk)| {
            self.put(map, (mend.stripe, index), mend.geometry, group.drives[usize::from(index)], chunk)
        });
        let receipts: Vec<Receipt> = join_all(puts).await.into_iter().flatten().flatten().collect();
        let all = receipts.len() == mend.missing.len();
        (receipts, all)
    }

    /// Copies the missing chunks from the slots' previous drives, or reconstructs them.
    async fn missing_chunks(
        &self,
        map: &ClusterMap,
        group: &PlacementGroup,
        mend: &Mend,
        missing: &[u8],
    ) -> Result<Vec<Bytes>, ReadError> {
        let blocks = 0..mend.chunk_bytes / limits::BLOCK_BYTES as u32;
        let wants = BlockRanges { stripe: mend.stripe, geometry: mend.geometry, blocks: blocks.clone() };
        let mut chunks: Vec<Option<Bytes>> = vec![None; mend.geometry.width()];
        for &index in missing {
            let before = group.moving(index).is_some_and(|slot| slot.from.iter().any(|drive| map.drive_is_up(*drive)));
            if before {
                chunks[usize::from(index)] = self.get_slot(map, group, mend.stripe, index, blocks.clone()).await.ok();
            }
        }
        let wanted: Vec<usize> = missing.iter().map(|index| usize::from(*index)).collect();
        let mut to_compute: Vec<usize> = wanted.iter().copied().filter(|index| chunks[*index].is_none()).collect();
        let nothing = || failure("nothing was requested");
        if !to_compute.is_empty() && self.gather(map, group, &wants, &to_compute, &mut chunks, nothing()).await.is_err()
        {
            for &index in &to_compute {
                chunks[index] = self.get_slot(map, group, mend.stripe, index as u8, blocks.clone()).await.ok();
            }
            to_compute.retain(|index| chunks[*index].is_none());
            self.gather(map, group, &wants, &to_compute, &mut chunks, nothing()).await?;
        }
        if !to_compute.is_empty() {
            self.reconstruct(&wants, &mut chunks, &to_compute);
        }
        Ok(wanted.into_iter().map(|index| chunks[index].take().expect("it was read or reconstructed")).collect())
    }
}
