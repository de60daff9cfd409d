//! Stores packed file data: small amounts inline, the rest in stripes on the drives.

use std::time::Duration;

use forebay_cache::{BuiltStripe, Packed, Run, WriteBuffer, build_stripe, build_stripe_pieces, join};
use forebay_direct::BufferPool;
use forebay_erasure::LayoutError;
use forebay_types::{ByteRange, Codec, Errno, Extent, Geometry, InodeId, LifetimeClass, Location, StripeId, limits};
use forebay_wire::chunk::{CHUNKS_PER_BATCH, Receipt};
use forebay_wire::meta::dedup::{BLOCKS_PER_MESSAGE, EXTENTS_PER_HINT};
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::WriteBack;
use super::run_bounded::run_bounded;
use crate::ClientError;
use crate::cluster::RetryBudget;
use crate::dedup::{Author, Claim};
use crate::stripe::NewStripe;
use crate::stripe::pool::UncommittedStripe;

/// Batches of one file in flight at once: 32 stripes.
pub(super) const BATCHES_AT_ONCE: usize = 8;
/// After this many stripes found their drives full, the filesystem counts as full, unless deleted data is about to be
/// erased.
const FULL_STRIPES: u32 = 3;
/// Pause between attempts while a writer waits for that. Hosts do not notify clients of an erasure.
const FREEING_PAUSE: Duration = Duration::from_millis(500);
/// Compression backs off only for stripes that have a run of this length.
const STREAM_RUN_BYTES: u64 = limits::CHUNK_MAX_BYTES as u64;

// All extents that deduplication finds for a flush go into one commit.
const _: () = assert!(BLOCKS_PER_MESSAGE * EXTENTS_PER_HINT <= limits::EXTENTS_PER_MESSAGE);

/// File data that is durable but not yet referenced by the extent map. Dropping it abandons its stripes.
#[derive(Default)]
pub struct Written {
    pub(crate) extents: Vec<Extent>,
    /// Receipts that prove the stripes durable.
    pub(crate) receipts: Vec<Receipt>,
    pub(crate) stripes: Vec<UncommittedStripe>,
    /// What deduplication holds for the extents that it has found, and does after the commit.
    pub(crate) claims: Vec<Claim>,
}

impl Written {
    /// Adds ranges that become holes.
    #[must_use]
    pub fn with_holes(mut self, holes: &[ByteRange]) -> Self {
        self.extents.extend(holes.iter().map(|range| Extent { range: *range, location: Location::Hole }));
        self.extents.sort_by_key(|extent| extent.range.offset);
        self
    }

    pub(crate) fn extend(&mut self, more: Self) {
        self.extents.extend(more.extents);
        self.receipts.extend(more.receipts);
        self.stripes.extend(more.stripes);
        self.claims.extend(more.claims);
    }
}

impl From<Extent> for Written {
    /// Wraps an extent that has no stripe.
    fn from(extent: Extent) -> Self {
        Self { extents: vec![extent], ..Self::default() }
    }
}

impl From<Vec<Extent>> for Written {
    /// Wraps sorted extents that have no stripes.
    fn from(extents: Vec<Extent>) -> Self {
        Self { extents, ..Self::default() }
    }
}

/// A unit of work for one task.
enum Job {
    Single(Packed),
    /// The runs of each of [`CHUNKS_PER_BATCH`] stripes.
    Batch(Vec<Vec<Run>>),
}

/// Stripes in batches; the parts that fill no batch go one by one.
fn jobs(parts: Vec<Packed>) -> Vec<Job> {
    let (mut jobs, mut batch) = (Vec::new(), Vec::new());
    for part in parts {
        match part {
            Packed::Stripe(runs) => batch.push(runs),
            Packed::Inline(_) => jobs.push(Job::Single(part)),
        }
        if batch.len() == CHUNKS_PER_BATCH {
            jobs.push(Job::Batch(std::mem::take(&mut batch)));
        }
    }
    jobs.extend(batch.into_iter().map(|runs| Job::Single(Packed::Stripe(runs))));
    jobs
}

/// The retry budget for the data of one stripe.
#[derive(Clone, Copy)]
struct Retries {
    attempts: RetryBudget,
    /// Stripes that found full drives.
    full: u32,
    /// When a writer stops waiting for freed space, also on a hard mount.
    full_until: Option<Instant>,
}

impl WriteBack {
    /// Writes packed parts of a file concurrently, inline or to stripes.
    pub(crate) async fn write_parts(
        &self,
        ino: InodeId,
        class: LifetimeClass,
        parts: Vec<Packed>,
    ) -> Result<Vec<Written>, ClientError> {
        let write = |job| {
            let this = self.clone();
            async move { this.write_job(ino, class, job).await }
        };
        Ok(run_bounded(jobs(parts), BATCHES_AT_ONCE, write).await?.into_iter().flatten().collect())
    }

    /// [`Self::write_parts`] for the data that deduplication does not find. The last result has the rest, and must be
    /// committed last.
    pub(crate) async fn write_new_blocks(
        &self,
        ino: InodeId,
        class: LifetimeClass,
        data: (Option<Author>, &WriteBuffer),
        stripe_bytes: usize,
    ) -> Result<Vec<Written>, ClientError> {
        let lookup = self.dedup.look_up(ino.shard(), &[data]).await.remove(0);
        let mut written = self.write_parts(ino, class, self.pack(&lookup.rest, stripe_bytes)).await?;
        let (extents, claim) = lookup.finish(written.iter().flat_map(|part| &part.extents));
        written.push(Written { extents, claims: claim.into_iter().collect(), ..Written::default() });
        Ok(written)
    }

    fn write_job(
        &self,
        ino: InodeId,
        class: LifetimeClass,
        job: Job,
    ) -> BoxFuture<'_, Result<Vec<Written>, ClientError>> {
        Box::pin(async move {
            let retries = Retries { attempts: self.shards.cluster.retry_budget(), full: 0, full_until: None };
            match job {
                Job::Single(Packed::Inline(runs)) => {
                    let extents = runs.into_iter().flat_map(inline_extents).collect();
                    Ok(vec![Written { extents, ..Written::default() }])
                }
                Job::Single(Packed::Stripe(runs)) => Ok(vec![self.write_runs(ino, class, runs, retries).await?]),
                Job::Batch(stripes) => self.write_batch(ino, class, stripes, retries).await,
            }
        })
    }

    /// Writes stripes of one placement group with one request per drive. Data whose stripe fails, or does not hold all
    /// of it, continues in stripes of its own.
    async fn write_batch(
        &self,
        ino: InodeId,
        class: LifetimeClass,
        stripes: Vec<Vec<Run>>,
        retries: Retries,
    ) -> Result<Vec<Written>, ClientError> {
        let codec = self.shards.cluster.map().await?.compression(self.shards.fs).codec();
        let ids = self.pool.take_batch(&self.shards, ino.shard(), class).await?;
        let (mut stripes, mut batch, mut sent) = (stripes.into_iter(), Vec::new(), Vec::new());
        for ((id, geometry, stripe), runs) in ids.into_iter().zip(&mut stripes) {
            let (now, later) = split(runs, usize::from(geometry.data) * limits::CHUNK_MAX_BYTES);
            let (new, extents) = self.build(ino, (id, geometry), &now, codec)?;
            sent.push((stripe.holding(new.data.clone()), extents, now, later));
            batch.push(new);
        }
        let send = async {
            let slot = async { Ok(self.stripes.batch_slots.acquire().await) };
            let _slot = retries.attempts.within("earlier writes to the drives have not completed", slot).await?;
            Ok::<_, ClientError>(self.stripes.write_batch(batch).await)
        };
        let (results, ()) = tokio::join!(send, self.pool.allocate_ahead(&self.shards, ino.shard(), class));
        let mut done = Vec::new();
        let mut left: Vec<(Vec<Run>, Option<ClientError>)> = stripes.map(|runs| (runs, None)).collect();
        for ((stripe, extents, now, later), result) in sent.into_iter().zip(results?) {
            match result {
                Ok(receipts) => {
                    done.push(Written { extents, receipts, stripes: vec![stripe], claims: Vec::new() });
                    left.extend((!later.is_empty()).then_some((later, None)));
                }
                Err(failure) => left.push((now.into_iter().chain(later).collect(), Some(stripe.refused(failure)))),
            }
        }
        let mut rest = Vec::new();
        for (runs, error) in left {
            rest.push(async move {
                let mut retries = retries;
                if let Some(error) = error {
                    self.before_retry(&mut retries, &runs, error).await?;
                }
                self.write_runs(ino, class, runs, retries).await
            });
        }
        done.extend(futures::future::try_join_all(rest).await?);
        Ok(done)
    }

    /// Writes runs into one stripe, or into several if the chosen placement group is narrower. A stripe that misses its
    /// quorum is abandoned and replaced, until the deadline or until several have found full drives.
    async fn write_runs(
        &self,
        ino: InodeId,
        class: LifetimeClass,
        runs: Vec<Run>,
        mut retries: Retries,
    ) -> Result<Written, ClientError> {
        let codec = self.shards.cluster.map().await?.compression(self.shards.fs).codec();
        let mut rest = runs;
        let mut done = Written::default();
        while !rest.is_empty() {
            let (id, geometry, stripe) = self.pool.take(&self.shards, ino.shard(), class).await?;
            let (now, later) = split(rest, usize::from(geometry.data) * limits::CHUNK_MAX_BYTES);
            let (new, extents) = self.build(ino, (id, geometry), &now, codec)?;
            let data = new.data.clone();
            match self.stripes.write_batch(vec![new]).await.remove(0) {
                Ok(receipts) => {
                    done.extents.extend(extents);
                    done.receipts.extend(receipts);
                    done.stripes.push(stripe.holding(data));
                    rest = later;
                }
                Err(failure) => {
                    rest = now.into_iter().chain(later).collect();
                    self.before_retry(&mut retries, &rest, stripe.refused(failure)).await?;
                }
            }
        }
        Ok(done)
    }

    /// Builds a stripe from runs of one file, with what the file's state knows about them.
    fn build(
        &self,
        ino: InodeId,
        (id, geometry): (StripeId, Geometry),
        runs: &[Run],
        codec: Option<Codec>,
    ) -> Result<(NewStripe, Vec<Extent>), ClientError> {
        let file = self.files.find(ino);
        let stream = file.as_ref().filter(|_| runs.iter().any(|run| run.len() >= STREAM_RUN_BYTES));
        let codec = codec.filter(|_| stream.is_none_or(|file| file.lock().compression.next_is_probed()));
        let (data, extents) = build_stripe_pieces(id, geometry, &[runs.to_vec()], codec).map_err(bad_layout)?;
        let extents: Vec<Extent> = extents.into_iter().flatten().collect();
        let crcs = file.zip(runs.first()).and_then(|(file, first)| {
            let mut state = file.lock();
            if extents.iter().any(|extent| matches!(extent.location, Location::Compressed(_))) {
                state.compression.reset();
            }
            state.journaled.block_crcs(first.file_offset, &data.pieces)
        });
        Ok((NewStripe { id, data, crcs }, extents))
    }

    /// Pauses and refreshes the map after a stripe of `runs` failed with `error`; returns that error if no retry is left.
    async fn before_retry(&self, retries: &mut Retries, runs: &[Run], error: ClientError) -> Result<(), ClientError> {
        retries.full += u32::from(matches!(error, ClientError::Posix(Errno::NoSpace)));
        if retries.full >= FULL_STRIPES {
            let until =
                *retries.full_until.get_or_insert_with(|| Instant::now() + self.shards.cluster.options().timeout);
            if Instant::now() >= until || !Box::pin(self.cached_space.is_being_freed(&self.shards)).await {
                return Err(error);
            }
            // The erasure may end during the pause, so several more stripes are tried.
            retries.full = 0;
            tokio::time::sleep(FREEING_PAUSE).await;
            // The cluster group has forgotten these bytes during a long wait.
            self.files.space_grant.count_ungranted(runs.iter().map(Run::len).sum());
        }
        retries.attempts.pause(&error).await.map_err(|_| error)?;
        retries.attempts.refresh(&self.shards.cluster).await;
        Ok(())
    }
}

/// Cuts runs so that the first part has at most `bytes` bytes.
fn split(runs: Vec<Run>, bytes: usize) -> (Vec<Run>, Vec<Run>) {
    let mut room = bytes as u64;
    let (mut now, mut later) = (Vec::new(), Vec::new());
    for run in runs {
        let len = run.len();
        if len <= room {
            room -= len;
            now.push(run);
            continue;
        }
        let (mut head, mut tail) = (Vec::new(), Vec::new());
        let mut left = room as usize;
        for mut piece in run.pieces {
            let part = piece.split_to(piece.len().min(left));
            left -= part.len();
            head.extend((!part.is_empty()).then_some(part));
            tail.extend((!piece.is_empty()).then_some(piece));
        }
        if !head.is_empty() {
            now.push(Run { file_offset: run.file_offset, pieces: head });
        }
        later.push(Run { file_offset: run.file_offset + room, pieces: tail });
        room = 0;
    }
    (now, later)
}

/// [`build_stripe`] for data that is known to fit into the stripe.
pub(super) fn build_fitting_stripe(
    stripe: StripeId,
    geometry: Geometry,
    files: &[Vec<Run>],
    codec: Option<Codec>,
) -> Result<BuiltStripe, ClientError> {
    let built = build_stripe(stripe, geometry, files, codec).map_err(bad_layout)?;
    BufferPool::global().count_copy(built.data.len());
    Ok(built)
}

fn bad_layout(error: LayoutError) -> ClientError {
    tracing::error!(%error, "cannot build a stripe");
    ClientError::Posix(Errno::Io)
}

fn inline_extents(run: Run) -> Vec<Extent> {
    // Copy out of the pool, because metadata caches keep inline data for a long time.
    let data = BufferPool::global().copy_out(join(run.pieces));
    vec![Extent { range: ByteRange::new(run.file_offset, data.len() as u64), location: Location::Inline(data) }]
}

#[cfg(test)]
#[path = "stripes_tests.rs"]
mod tests;
