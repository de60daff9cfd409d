//! Rewrites one batch: reads its runs, writes the new stripes, and points every reference at them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use bytes::Bytes;
use forebay_client::{ClientError, Filesystem};
use forebay_types::{ByteRange, Errno, Extent, FsId, InodeId, Location, ShardId, StripeId, StripeRef};
use forebay_wire::map::DriveClass;
use forebay_wire::meta::dedup::StripeShape;
use forebay_wire::meta::rewrite::{EXTENTS_PER_REPOINT, MovedRun, StoredRun};
use futures::{StreamExt, TryStreamExt, stream};

use super::Rewriter;
use super::plan::{Batch, Reason, Source};

/// Stripes that are read, or written, at once. More would take CPU from foreground requests.
const STRIPES_AT_ONCE: usize = 2;
/// Runs with less than this between them are read together.
const GAP_BYTES: u32 = 64 << 10;
/// Placement groups that are tried for one stripe. Some may have a full drive.
const GROUPS_TRIED: usize = 4;

/// The runs that each extent of one filesystem and shard needs, in the live file and in its snapshots.
type Extents = BTreeMap<(InodeId, u64), BTreeSet<StoredRun>>;

impl Rewriter {
    /// The same as [`Self::copy`], but the old stripes are kept for a replica that misses the move.
    pub(super) async fn mark_and_copy(&self, shard: ShardId, batch: &Batch) -> Result<(), ClientError> {
        self.stores.filesystem(batch.fs).await?.mover().mark_moved(batch.stripes().collect(), batch.shards()).await?;
        self.copy(shard, batch).await
    }

    /// After an error, the caller must end the sessions.
    pub(super) async fn copy(&self, shard: ShardId, batch: &Batch) -> Result<(), ClientError> {
        let fs = self.stores.filesystem(batch.fs).await?;
        // Only work that frees space may use the reserve. Grants are of hot space, so they must not limit a write to warm
        // drives either; its caller has checked their room.
        let fs = if batch.reason == Reason::Sparse || batch.to == DriveClass::Warm { fs.using_spare() } else { fs };
        let reads: Vec<_> = batch.sources.iter().map(|source| self.read_runs(&fs, source, batch)).collect();
        let data: Vec<Vec<(StoredRun, Bytes)>> = stream::iter(reads).buffered(STRIPES_AT_ONCE).try_collect().await?;
        let data: BTreeMap<StoredRun, Bytes> = data.into_iter().flatten().collect();
        let writes: Vec<_> =
            batch.targets.iter().map(|runs| self.write_runs(&fs, (shard, batch), runs, &data)).collect();
        let copies: Vec<Vec<MovedRun>> = stream::iter(writes).buffered(STRIPES_AT_ONCE).try_collect().await?;
        let copies: BTreeMap<StoredRun, StripeRef> = copies.into_iter().flatten().map(|it| (it.from, it.to)).collect();

        let mut users: BTreeMap<(ShardId, FsId), Extents> = BTreeMap::new();
        let mut pins: BTreeMap<ShardId, BTreeSet<StripeShape>> = BTreeMap::new();
        pins.insert(shard, copies.values().map(shape_of).collect());
        for source in &batch.sources {
            for reference in &source.references {
                let run = source.run_of(reference);
                let extents = users.entry((reference.ino.shard(), reference.fs)).or_default();
                extents.entry((reference.ino, reference.offset)).or_default().insert(run);
                pins.entry(reference.ino.shard()).or_default().insert(shape_of(&copies[&run]));
            }
        }
        // All that may fail early comes first, because a batch that ends halfway leaves shared data stored twice.
        for (borrower, stripes) in pins.iter().filter(|(user, _)| **user != shard) {
            fs.mover().lend_copies(*borrower, stripes.iter().copied().collect()).await?;
        }
        let mut repoints = Vec::new();
        for ((user, id), extents) in users {
            repoints.push((self.stores.filesystem(id).await?, user, extents));
        }
        let mut result = Ok(());
        for (fs, user, extents) in repoints {
            result = result.and(repoint(&fs, user, extents, &copies).await);
        }
        result?;
        for (user, stripes) in pins {
            let stripes: Vec<StripeId> = stripes.iter().map(|shape| shape.stripe).collect();
            fs.mover().unpin_copies(user, &stripes).await?;
        }
        Ok(())
    }

    /// Reads a stripe's runs, decrypted and still compressed.
    async fn read_runs(
        &self,
        fs: &Filesystem,
        source: &Source,
        batch: &Batch,
    ) -> Result<Vec<(StoredRun, Bytes)>, ClientError> {
        let (StripeShape { stripe, geometry, chunk_bytes }, mut read) = (source.shape, Vec::new());
        for runs in source.runs.chunk_by(|run, next| next.offset - run.end() < GAP_BYTES) {
            let (offset, end) = (runs[0].offset, runs[runs.len() - 1].end());
            let location = Location::Stripe(StripeRef { stripe, geometry, chunk_bytes, offset });
            let extent = Extent { range: ByteRange::new(0, (end - offset).into()), location };
            if !batch.is_awaited {
                self.member.wait_for_pack_rate(extent.range.len, batch.is_urgent).await;
            }
            let begun = Instant::now();
            let data = fs.mover().read_extent(&extent).await?;
            // The throttle would take the latency of a warm drive for load.
            if !batch.is_awaited && self.member.map.get().stripe_class(stripe) == DriveClass::Hot {
                self.member.rewrites.note_latency(begun.elapsed());
            }
            if data.len() as u64 != extent.range.len {
                return Err(Errno::Io.into());
            }
            let of_run = |run: &StoredRun| data.slice((run.offset - offset) as usize..(run.end() - offset) as usize);
            read.extend(runs.iter().map(|run| (*run, of_run(run))));
        }
        Ok(read)
    }

    /// Writes one new stripe.
    async fn write_runs(
        &self,
        fs: &Filesystem,
        (shard, batch): (ShardId, &Batch),
        runs: &[StoredRun],
        data: &BTreeMap<StoredRun, Bytes>,
    ) -> Result<Vec<MovedRun>, ClientError> {
        let mut failure = ClientError::Posix(Errno::Again);
        for _ in 0..GROUPS_TRIED {
            let Some(group) = self.member.rewrites.next_group(&self.member.map.get(), batch.to, batch.geometry) else {
                break;
            };
            let pieces = runs.iter().map(|run| data[run].clone()).collect();
            match fs.mover().copy_runs((shard, batch.tag, batch.class), (group, batch.geometry), pieces).await {
                Ok(starts) => {
                    return Ok(runs.iter().zip(starts).map(|(from, to)| MovedRun { from: *from, to }).collect());
                }
                Err(error @ (ClientError::Posix(Errno::NoSpace) | ClientError::NotDurable { .. })) => failure = error,
                Err(error) => return Err(error),
            }
        }
        Err(failure)
    }
}

fn shape_of(at: &StripeRef) -> StripeShape {
    StripeShape { stripe: at.stripe, geometry: at.geometry, chunk_bytes: at.chunk_bytes }
}

async fn repoint(
    fs: &Filesystem,
    shard: ShardId,
    extents: Extents,
    copies: &BTreeMap<StoredRun, StripeRef>,
) -> Result<(), ClientError> {
    let extents = Vec::from_iter(extents);
    for page in extents.chunks(EXTENTS_PER_REPOINT) {
        let runs: BTreeSet<StoredRun> = page.iter().flat_map(|(_, runs)| runs).copied().collect();
        let runs = runs.into_iter().map(|from| MovedRun { from, to: copies[&from] }).collect();
        fs.mover().repoint(shard, runs, page.iter().map(|(extent, _)| *extent).collect()).await?;
    }
    Ok(())
}
