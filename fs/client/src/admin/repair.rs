//! Chunk repair. A missing chunk is copied from its previous drive or reconstructed from any K verified chunks, and
//! written to the drive that now has its slot.

use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_types::{Geometry, StripeId, limits};
use forebay_wire::chunk::Receipt;
use forebay_wire::map::{ClusterMap, PlacementGroup};

use crate::stripe::{ChunkFailure, ChunkRange, ReadError, Stripes};
use crate::{ClientError, Cluster};

/// Repairs missing chunks.
#[derive(Clone)]
pub struct ChunkRepairer {
    stripes: Stripes,
}

/// The chunks of a stripe to repair.
#[derive(Clone, Debug)]
pub struct RepairRequest {
    pub stripe: StripeId,
    /// The stripe's erasure code.
    pub geometry: Geometry,
    /// Size of each chunk.
    pub chunk_bytes: u32,
    /// Indices of the missing chunks.
    pub missing: Vec<u8>,
}

/// The result of a repair.
#[derive(Debug, Default)]
pub struct RepairOutcome {
    /// A receipt for each repaired chunk.
    pub receipts: Vec<Receipt>,
    /// The last error, if not all chunks were repaired.
    pub failure: Option<String>,
    /// How long the drives took to answer.
    pub took: Duration,
}

impl ChunkRepairer {
    /// Creates a repairer that reads and writes as a client of the cluster.
    pub fn new(cluster: &Cluster) -> Self {
        Self { stripes: Stripes::new(cluster.clone()).using_spare() }
    }

    /// Repairs a stripe's missing chunks according to `map`. Skips chunks whose target drives are down.
    pub async fn repair(&self, map: &ClusterMap, repair: &RepairRequest) -> RepairOutcome {
        let mut done = RepairOutcome::default();
        let Some(group) = map.group(repair.stripe.pg()) else {
            return RepairOutcome { failure: Some(format!("{} is not in the map", repair.stripe.pg())), ..done };
        };
        let (able, unable): (Vec<u8>, Vec<u8>) = repair
            .missing
            .iter()
            .partition(|index| group.drives.get(usize::from(**index)).is_some_and(|drive| map.drive_is_up(*drive)));
        if let Some(index) = unable.last() {
            done.failure = Some(format!("the drive of slot {index} of {} is down", group.id));
        }
        if able.is_empty() {
            return done;
        }
        let begun = Instant::now();
        let chunks = match self.chunks(map, group, repair, &able).await {
            Ok(chunks) => chunks,
            Err(reason) => return RepairOutcome { failure: Some(reason), took: begun.elapsed(), ..done },
        };
        let puts = able.iter().zip(chunks).map(|(&index, chunk)| {
            let drive = group.drives[usize::from(index)];
            self.stripes.put(map, (repair.stripe, index), repair.geometry, drive, chunk)
        });
        for put in futures::future::join_all(puts).await {
            match put {
                Ok(receipt) => done.receipts.push(receipt),
                Err(failure) => done.failure = Some(failure.reason),
            }
        }
        done.took = begun.elapsed();
        done
    }

    /// The data of the missing chunks, read from their slots' previous drives or reconstructed.
    async fn chunks(
        &self,
        map: &ClusterMap,
        group: &PlacementGroup,
        repair: &RepairRequest,
        missing: &[u8],
    ) -> Result<Vec<Bytes>, String> {
        let blocks = 0..repair.chunk_bytes / limits::BLOCK_BYTES as u32;
        let wants = ChunkRange { stripe: repair.stripe, geometry: repair.geometry, blocks: blocks.clone() };
        let mut chunks: Vec<Option<Bytes>> = vec![None; repair.geometry.width()];
        for &index in missing {
            let before = group.moving(index).is_some_and(|slot| slot.from.iter().any(|drive| map.drive_is_up(*drive)));
            if before {
                chunks[usize::from(index)] =
                    self.stripes.get_slot(map, group, repair.stripe, index, blocks.clone()).await.ok();
            }
        }
        let wanted: Vec<usize> = missing.iter().map(|index| usize::from(*index)).collect();
        let mut to_compute: Vec<usize> = wanted.iter().copied().filter(|index| chunks[*index].is_none()).collect();
        let nothing = || ChunkFailure::from(String::from("no chunk was requested"));
        if !to_compute.is_empty()
            && self.stripes.gather(map, group, &wants, &to_compute, &mut chunks, nothing()).await.is_err()
        {
            // Some may be in place although they are listed as missing, because a receipt can get lost.
            for &index in &to_compute {
                chunks[index] =
                    self.stripes.get_slot(map, group, repair.stripe, index as u8, blocks.clone()).await.ok();
            }
            to_compute.retain(|index| chunks[*index].is_none());
            let gathered = self.stripes.gather(map, group, &wants, &to_compute, &mut chunks, nothing()).await;
            gathered.map_err(|error| reason_of(&error))?;
        }
        if !to_compute.is_empty() {
            let computed = self.stripes.reconstruct(&wants, &mut chunks, &to_compute);
            computed.map_err(|error| reason_of(&error))?;
        }
        wanted.into_iter().map(|index| chunks[index].take().ok_or_else(|| "a chunk was not computed".into())).collect()
    }
}

fn reason_of(error: &ReadError) -> String {
    match error {
        ReadError::Gone => "its chunks are on none of the drives that should have them".into(),
        ReadError::Failed(ClientError::TooFewChunks { have, need, reason, .. }) => {
            format!("{have} of its chunks are readable, {need} are needed: {reason}")
        }
        ReadError::Failed(error) => error.to_string(),
    }
}

#[cfg(test)]
#[path = "repair_tests.rs"]
mod tests;
