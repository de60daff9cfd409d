//! Writes several small files into one stripe. That takes one round of drive writes, and each file is later read from
//! one drive.
//!
//! All files of a stripe are committed by one entry in the operation log. So either all of them reference the stripe or
//! none does, whatever happens to individual files later.
//!
//! A stripe of very small files stays in the [read-around cache](crate::read_around). Unpacked or compiled files are usually
//! read next, and the kernel does not cache partly written pages.

use std::sync::Arc;

use forebay_cache::{BuiltStripe, Packed, Run, pack};
use forebay_types::limits;
use forebay_wire::meta::{FileBytes, MutateOp};
use tokio::sync::MutexGuard;

use super::flush_batch::FlushBatch;
use super::stripes::build_fitting_stripe;
use crate::ClientError;
use crate::file::File;
use crate::filesystem::Filesystem;

/// A file with more runs than this is not written into a shared stripe.
const MAX_RUNS: usize = 16;

/// A file's data and its flush lock. The lock is dropped after the data.
type Held<'a> = (FlushBatch<'a>, MutexGuard<'a, ()>);

impl Filesystem {
    /// Writes back those closed files of one shard that can share a stripe. The others stay dirty.
    pub(super) async fn write_into_shared_stripe(&self, files: &[Arc<File>]) -> Result<(), ClientError> {
        let Some(shard) = files.first().map(|file| file.ino.shard()) else { return Ok(()) };
        let (mut class, mut held): (_, Vec<Held<'_>>) = (None, Vec::new());
        for file in files {
            // Skip a file whose lock is busy, because other tasks are waiting for the locks held here.
            let Ok(lock) = file.flush_lock.try_lock() else { continue };
            if !self.shards.leases.delegations.has_file(file.ino) {
                continue;
            }
            let its = self.class_of(file).await?;
            let flush_batch = self
                .take_dirty(file, u64::MAX)
                .filter(|flush_batch| flush_batch.behind && *class.get_or_insert(its) == its);
            held.extend(flush_batch.map(|flush_batch| (flush_batch, lock)));
        }
        // Data this small goes inline through the operation log.
        let is_little = !self.is_encrypted()
            && held.iter().map(|(flush_batch, _)| flush_batch.buffer.bytes()).sum::<u64>() <= limits::INLINE_MAX as u64;
        let Some(class) = class.filter(|_| held.len() > 1 && !is_little) else { return Ok(()) };
        let codec = self.shards.cluster.map().await?.compression(self.id()).codec();
        let (stripe, geometry, unnamed) = self.pool.take(&self.shards, shard, class).await?;
        let mut room = u64::from(geometry.data) * limits::CHUNK_MAX_BYTES as u64;
        held.retain(|(flush_batch, _)| {
            let fits = flush_batch.buffer.bytes() <= room && flush_batch.buffer.bytes() >= self.least_stripe_bytes();
            room -= if fits { flush_batch.buffer.bytes() } else { 0 };
            fits
        });
        let all: Vec<Vec<Run>> = held.iter().map(|(flush_batch, _)| runs(flush_batch)).collect();
        if held.is_empty() || all.iter().any(|runs| runs.len() > MAX_RUNS) {
            return Ok(());
        }
        let BuiltStripe { layout, data, extents } = build_fitting_stripe(stripe, geometry, &all, codec)?;
        let receipts = match self.stripes.write(stripe, layout, data.clone()).await {
            Ok(receipts) => receipts,
            Err(failure) => return Err(unnamed.refused(failure)),
        };
        // A file that was removed meanwhile must not keep the others from being committed.
        let is_here = |flush_batch: &FlushBatch<'_>| {
            flush_batch.is_valid() && self.shards.leases.delegations.has_file(flush_batch.file.ino)
        };
        let (there, extents): (Vec<Held<'_>>, Vec<_>) =
            held.into_iter().zip(extents).filter(|((flush_batch, _), _)| is_here(flush_batch)).unzip();
        let files = there.iter().zip(extents).map(|((flush_batch, _), extents)| FileBytes {
            ino: flush_batch.file.ino,
            size_at_least: flush_batch.buffer.end(),
            extents,
            touch: flush_batch.touch.at,
            drop_privileges: flush_batch.touch.drop_privileges,
        });
        if self.shards.run_local(&MutateOp::CommitAll { files: files.collect(), receipts }).await? {
            unnamed.named();
            if there.iter().all(|(flush_batch, _)| flush_batch.buffer.bytes() <= limits::INLINE_MAX as u64) {
                self.read_around.keep(stripe, 0, vec![data]);
            }
            there.into_iter().for_each(|(flush_batch, _lock)| flush_batch.done());
        }
        Ok(())
    }
}

fn runs(flush_batch: &FlushBatch<'_>) -> Vec<Run> {
    let parts = pack(&flush_batch.buffer, usize::MAX).into_iter();
    parts
        .flat_map(|part| match part {
            Packed::Inline(runs) | Packed::Stripe(runs) => runs,
        })
        .collect()
}
