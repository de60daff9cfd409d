//! Writes several small files into one stripe. That takes one round of drive writes, and each file is later read from
//! one drive.
//!
//! All files of a stripe are committed by one entry in the operation log. So either all of them reference the stripe or
//! none does, whatever happens to individual files later.
//!
//! A stripe of very small files stays in the [read-around cache](crate::around). Unpacked or compiled files are usually
//! read next, and the kernel does not cache partly written pages.

use std::sync::Arc;

use forebay_cache::{Laid, Packed, Run, pack};
use forebay_types::limits;
use forebay_wire::meta::{FileBytes, MutateOp};
use tokio::sync::MutexGuard;

use super::behind::LEAST_BYTES;
use super::stripes::laid_out;
use super::taken::Taken;
use crate::ClientError;
use crate::file::File;
use crate::filesystem::Filesystem;

/// A file with more runs than this is not written into a shared stripe.
const MOST_RUNS: usize = 16;

/// A file's data and its flush lock. The lock is dropped after the data.
type Held<'a> = (Taken<'a>, MutexGuard<'a, ()>);

impl Filesystem {
    /// Writes back those closed files of one shard that can share a stripe. The others stay dirty.
    pub(super) async fn write_together(&self, files: &[Arc<File>]) -> Result<(), ClientError> {
        let Some(shard) = files.first().map(|file| file.ino.shard()) else { return Ok(()) };
        let (mut class, mut held): (_, Vec<Held<'_>>) = (None, Vec::new());
        for file in files {
            // Skip a file whose lock is busy, because other tasks are waiting for the locks held here.
            let Ok(lock) = file.flush_lock.try_lock() else { continue };
            if !self.shards.leases.delegations.has_file(file.ino) {
                continue;
            }
            let its = self.class_of(file).await?;
            let taken =
                self.take_dirty(file, u64::MAX).filter(|taken| taken.behind && *class.get_or_insert(its) == its);
            held.extend(taken.map(|taken| (taken, lock)));
        }
        // Data this small goes inline through the operation log.
        let is_little = held.iter().map(|(taken, _)| taken.buffer.bytes()).sum::<u64>() <= limits::INLINE_MAX as u64;
        let Some(class) = class.filter(|_| held.len() > 1 && !is_little) else { return Ok(()) };
        let codec = self.shards.cluster.map().await?.compression(self.id()).codec();
        let (stripe, geometry, unnamed) = self.pool.take(&self.shards, shard, class).await?;
        let mut room = u64::from(geometry.data) * limits::CHUNK_MAX_BYTES as u64;
        held.retain(|(taken, _)| {
            let fits = taken.buffer.bytes() <= room && taken.buffer.bytes() >= LEAST_BYTES;
            room -= if fits { taken.buffer.bytes() } else { 0 };
            fits
        });
        let all: Vec<Vec<Run>> = held.iter().map(|(taken, _)| runs(taken)).collect();
        if held.is_empty() || all.iter().any(|runs| runs.len() > MOST_RUNS) {
            return Ok(());
        }
        let Laid { layout, data, extents } = laid_out(stripe, geometry, &all, codec)?;
        let receipts = match self.stripes.write(stripe, layout, data.clone()).await {
            Ok(receipts) => receipts,
            Err(failure) => return Err(unnamed.refused(failure)),
        };
        // A file that was removed meanwhile must not keep the others from being committed.
        let is_here = |taken: &Taken<'_>| taken.is_good() && self.shards.leases.delegations.has_file(taken.file.ino);
        let (there, extents): (Vec<Held<'_>>, Vec<_>) =
            held.into_iter().zip(extents).filter(|((taken, _), _)| is_here(taken)).unzip();
        let files = there.iter().zip(extents).map(|((taken, _), extents)| FileBytes {
            ino: taken.file.ino,
            size_at_least: taken.buffer.end(),
            extents,
            touch: taken.touch.at,
            drop_privileges: taken.touch.drop_privileges,
        });
        if self.shards.run_here(&MutateOp::CommitAll { files: files.collect(), receipts }).await? {
            unnamed.named();
            if there.iter().all(|(taken, _)| taken.buffer.bytes() <= limits::INLINE_MAX as u64) {
                self.surroundings.keep(stripe, 0, vec![data]);
            }
            there.into_iter().for_each(|(taken, _lock)| taken.done());
        }
        Ok(())
    }
}

fn runs(taken: &Taken<'_>) -> Vec<Run> {
    let parts = pack(&taken.buffer, usize::MAX).into_iter();
    parts
        .flat_map(|part| match part {
            Packed::Inline(runs) | Packed::Stripe(runs) => runs,
        })
        .collect()
}
