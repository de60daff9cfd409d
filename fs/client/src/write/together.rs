//! Small files that share a stripe: one round to the drives for all of them, and each is read from one drive later.
//!
//! Their maps are changed in the client's log, all of a stripe's at once: so the stripe is named by all of them or by none, whatever
//! becomes of single ones afterwards.
//!
//! A stripe of the smallest files stays in memory like one that was [read around](crate::around) one of them: what is unpacked or compiled is read next,
//! and the kernel keeps no page that was written in part.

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

/// A file in more pieces than this has a stripe of its own.
const MOST_RUNS: usize = 16;

/// A file's bytes, and the lock under which they go out: released after them.
type Held<'a> = (Taken<'a>, MutexGuard<'a, ()>);

impl Filesystem {
    /// Writes back files of one shard that were closed, as far as they can share a stripe. What is not written back stays dirty.
    pub(super) async fn write_together(&self, files: &[Arc<File>]) -> Result<(), ClientError> {
        let Some(shard) = files.first().map(|file| file.ino.shard()) else { return Ok(()) };
        let (mut class, mut held): (_, Vec<Held<'_>>) = (None, Vec::new());
        for file in files {
            // Whoever has it is not waited for, as others wait for these.
            let Ok(lock) = file.flush_lock.try_lock() else { continue };
            if !self.shards.leases.delegations.has_file(file.ino) {
                continue;
            }
            let its = self.class_of(file).await?;
            let taken =
                self.take_dirty(file, u64::MAX).filter(|taken| taken.behind && *class.get_or_insert(its) == its);
            held.extend(taken.map(|taken| (taken, lock)));
        }
        // So little goes into the log.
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
        // One that was removed meanwhile must not keep the others from being named.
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
