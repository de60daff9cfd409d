//! Writes several small files into one stripe. That takes one round of drive writes, and each file is later read from
//! one drive.
//!
//! All files of a stripe are committed by one entry in the operation log. So either all of them reference the stripe or
//! none does, whatever happens to individual files later.
//!
//! A stripe of very small files stays in the [read-around cache](crate::read::around). Unpacked or compiled files are usually
//! read next, and the kernel does not cache partly written pages.

use std::sync::Arc;

use bytes::Bytes;
use forebay_cache::{BuiltStripe, Packed, Run, StripePieces, WriteBuffer, pack};
use forebay_types::{Extent, LifetimeClass, ShardId, StripeId, limits};
use forebay_wire::chunk::Receipt;
use forebay_wire::meta::{FileBytes, MutateOp};
use tokio::sync::MutexGuard;

use super::flush_batch::FlushBatch;
use super::stripes::build_fitting_stripe;
use super::{TO_END, WriteBack};
use crate::ClientError;
use crate::dedup::{Claim, Lookup};
use crate::file::File;
use crate::stripe::pool::UncommittedStripe;

/// A file with more runs than this is not written into a shared stripe.
const MAX_RUNS: usize = 16;

/// A file's data and its flush lock. The lock is dropped after the data.
type Held<'a> = (FlushBatch<'a>, MutexGuard<'a, ()>);

/// A durable stripe that no file references yet.
struct SharedStripe {
    id: StripeId,
    data: Bytes,
    /// The extents of each file that has data in it.
    extents: Vec<Vec<Extent>>,
    receipts: Vec<Receipt>,
    guard: UncommittedStripe,
}

impl WriteBack {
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
                .take_dirty(file, TO_END)
                // Only a commit of its own can say that a file's data is appended.
                .filter(|flush_batch| flush_batch.touch.appended_from.is_none())
                .filter(|flush_batch| flush_batch.behind && *class.get_or_insert(its) == its);
            held.extend(flush_batch.map(|flush_batch| (flush_batch, lock)));
        }
        // Data this small goes inline through the operation log.
        let is_little = !self.stripes.is_encrypted()
            && held.iter().map(|(flush_batch, _)| flush_batch.buffer.bytes()).sum::<u64>() <= limits::INLINE_MAX as u64;
        let Some(class) = class.filter(|_| held.len() > 1 && !is_little) else { return Ok(()) };
        let dirty: Vec<_> = held.iter().map(|(batch, _)| (batch.touch.authors.only(), &*batch.buffer)).collect();
        let lookups = self.dedup.look_up(shard, &dirty).await;
        let mut held: Vec<(Held<'_>, Lookup)> = held.into_iter().zip(lookups).collect();
        let stripe = self.write_unknown_data(shard, class, &mut held).await?;
        let (mut written, receipts, stripe) = match stripe {
            Some(SharedStripe { extents, receipts, id, data, guard }) => {
                (extents.into_iter(), receipts, Some((id, data, guard)))
            }
            None => (Vec::new().into_iter(), Vec::new(), None),
        };
        let (mut there, mut files, mut claims) = (Vec::new(), Vec::new(), Vec::new());
        for ((flush_batch, lock), lookup) in held {
            let written = if lookup.rest.is_empty() { Some(Vec::new()) } else { written.next() };
            // A file that was removed meanwhile must not keep the others from being committed.
            let is_here = flush_batch.is_valid() && self.shards.leases.delegations.has_file(flush_batch.file.ino);
            let Some(written) = written.filter(|_| is_here) else {
                // The data must be dirty again before the lock is free.
                drop(flush_batch);
                continue;
            };
            let (mut extents, claim) = lookup.finish(&written);
            extents.extend(written);
            extents.sort_by_key(|extent| extent.range.offset);
            files.push(FileBytes {
                ino: flush_batch.file.ino,
                size_at_least: flush_batch.buffer.end(),
                extents,
                touch: flush_batch.touch.at,
                drop_privileges: flush_batch.touch.drop_privileges,
            });
            claims.extend(claim);
            there.push((flush_batch, lock));
        }
        let uses_stripe = |id: &StripeId| {
            let mut extents = files.iter().flat_map(|file: &FileBytes| &file.extents);
            extents.any(|extent| extent.location.stripe().is_some_and(|at| at.stripe == *id))
        };
        let stripe = stripe.filter(|(id, ..)| uses_stripe(id));
        let kept = stripe.iter().filter_map(|(.., guard)| guard.data()).collect();
        let _keeping = self.shards.log().keep(&self.stripes, kept).await?;
        if self.shards.run_local(&MutateOp::CommitAll { files, receipts }).await? {
            claims.into_iter().for_each(Claim::committed);
            if let Some((id, data, guard)) = stripe {
                guard.named();
                if there.iter().all(|(flush_batch, _)| flush_batch.buffer.bytes() <= limits::INLINE_MAX as u64) {
                    self.read_around.keep(id, 0, vec![data]);
                }
            }
            there.into_iter().for_each(|(flush_batch, _lock)| flush_batch.done());
        }
        Ok(())
    }

    /// Writes the data that deduplication has not found into one stripe, and lets go of the files that do not fit.
    /// Returns `None` if it has written nothing.
    async fn write_unknown_data(
        &self,
        shard: ShardId,
        class: LifetimeClass,
        held: &mut Vec<(Held<'_>, Lookup)>,
    ) -> Result<Option<SharedStripe>, ClientError> {
        if held.iter().all(|(_, lookup)| lookup.rest.is_empty()) {
            return Ok(None);
        }
        let codec = self.shards.cluster.map().await?.compression(self.shards.fs).codec();
        let (id, geometry, guard) = self.pool.take(&self.shards, shard, class).await?;
        let mut room = u64::from(geometry.data) * limits::CHUNK_MAX_BYTES as u64;
        held.retain(|(_, Lookup { rest, .. })| {
            let fits = rest.is_empty() || (self.least_stripe_bytes()..=room).contains(&rest.bytes());
            room -= if fits { rest.bytes() } else { 0 };
            fits
        });
        let all: Vec<Vec<Run>> = held.iter().map(|(_, it)| runs(&it.rest)).filter(|runs| !runs.is_empty()).collect();
        if all.is_empty() || all.iter().any(|runs| runs.len() > MAX_RUNS) {
            return Ok(None);
        }
        let BuiltStripe { layout, data, extents } = build_fitting_stripe(id, geometry, &all, codec)?;
        match self.stripes.write(id, layout, data.clone()).await {
            Ok(receipts) => {
                let guard = guard.holding(StripePieces { layout, pieces: vec![data.clone()] });
                Ok(Some(SharedStripe { id, data, extents, receipts, guard }))
            }
            Err(failure) => Err(guard.refused(failure)),
        }
    }
}

fn runs(data: &WriteBuffer) -> Vec<Run> {
    let parts = pack(data, usize::MAX).into_iter();
    parts
        .flat_map(|part| match part {
            Packed::Inline(runs) | Packed::Stripe(runs) => runs,
        })
        .collect()
}
