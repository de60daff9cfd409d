//! The calls with which a host rewrites stripes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use forebay_cache::{Run, build_stripe_pieces};
use forebay_tier::evict::key::digest;
use forebay_types::{ByteRange, ObjectRef};
use forebay_types::{Cred, Errno, FsId, Geometry, InodeId, LifetimeClass, PgId, ShardId, StripeId, StripeRef};
use forebay_wire::meta::dedup::{DedupOp, DedupReply, StripeShape};
use forebay_wire::meta::rewrite::{EXTENTS_PER_REPOINT, ObjectUse};
use forebay_wire::meta::rewrite::{MovedRun, REWRITE_PIN, RewriteOp};
use forebay_wire::meta::{FsckRead, FsckReply};
use forebay_wire::meta::{MetaReply, MutateOp};

use super::MoverOps;
use crate::ClientError;

impl MoverOps<'_> {
    /// Writes runs of stored data into one new stripe of `shard`, and returns where each begins. The stripe has all its
    /// chunks, and stays until [`Self::unpin_copies`] or the end of the session.
    pub async fn copy_runs(
        self,
        (shard, tag, class): (ShardId, FsId, LifetimeClass),
        group: (PgId, Geometry),
        runs: Vec<Bytes>,
    ) -> Result<Vec<StripeRef>, ClientError> {
        self.fs.write_back.admit_move(runs.iter().map(Bytes::len).sum()).await?;
        let allocated = self.send(shard, MutateOp::Rewrite(RewriteOp::Allocate { tag, class, group })).await?;
        let MetaReply::Stripes { stripes, .. } = allocated else { return Err(unexpected()) };
        let (stripe, geometry) = (*stripes.first().ok_or_else(unexpected)?, group.1);
        let runs: Vec<Vec<Run>> = runs.into_iter().map(|run| vec![Run { file_offset: 0, pieces: vec![run] }]).collect();
        let mut settled = false;
        let copy = async {
            let (data, extents) = build_stripe_pieces(stripe, geometry, &runs, None).map_err(|_| Errno::Invalid)?;
            let shape = StripeShape { stripe, geometry, chunk_bytes: data.layout.chunk_bytes };
            let receipts = self.fs.stripes.write_pieces(stripe, data).await.map_err(|failure| {
                settled = failure.settled;
                failure.error
            })?;
            self.send(shard, MutateOp::Rewrite(RewriteOp::Admit { shape, receipts })).await?;
            let starts = extents.iter().map(|extents| extents.first()?.location.stripe());
            starts.collect::<Option<Vec<_>>>().ok_or_else(unexpected)
        };
        let copied = copy.await;
        if copied.is_err() {
            // If this fails too, the end of the session frees the stripe.
            let _ = self.send(shard, MutateOp::GiveUpStripes { stripes: vec![stripe], settled }).await;
        }
        copied
    }

    /// Makes another shard borrow such stripes, until [`Self::unpin_copies`] or the end of the session.
    pub async fn lend_copies(self, borrower: ShardId, stripes: Vec<StripeShape>) -> Result<(), ClientError> {
        let count = stripes.len();
        match self.send(borrower, MutateOp::Dedup(DedupOp::Pin { number: REWRITE_PIN, stripes })).await? {
            MetaReply::Dedup(DedupReply::Pinned(pinned)) if pinned.len() == count => Ok(()),
            // One has lost a chunk since.
            MetaReply::Dedup(DedupReply::Pinned(_)) => Err(Errno::Again.into()),
            _ => Err(unexpected()),
        }
    }

    /// Records that extents in `shards` are about to stop referencing `stripes`, though their files do not change.
    pub async fn mark_moved(self, stripes: BTreeSet<StripeId>, shards: BTreeSet<ShardId>) -> Result<(), ClientError> {
        for owner in BTreeSet::from_iter(stripes.iter().map(|stripe| stripe.shard())) {
            let stripes = stripes.iter().filter(|stripe| stripe.shard() == owner).copied().collect();
            self.send(owner, MutateOp::Rewrite(RewriteOp::MarkMoved { stripes, shards: shards.clone() })).await?;
        }
        Ok(())
    }

    /// Points extents of this filesystem in one shard, each given by its file and offset, at the copies of their data.
    pub async fn repoint(
        self,
        shard: ShardId,
        runs: Vec<MovedRun>,
        extents: Vec<(InodeId, u64)>,
    ) -> Result<(), ClientError> {
        self.send(shard, MutateOp::Rewrite(RewriteOp::Repoint { runs, extents })).await.map(drop)
    }

    /// Points the extents that use an evicted object at `to`. `runs` has each live range, in order, and the offset of
    /// its copy.
    pub async fn repoint_evicted(
        self,
        old: &ObjectUse,
        to: &ObjectRef,
        runs: &[(ByteRange, u64)],
    ) -> Result<(), ClientError> {
        let mut extents = old.extents.clone();
        extents.sort_unstable_by_key(|(extent, _)| (extent.1.shard(), *extent));
        let of_shards = extents.chunk_by(|(a, _), (b, _)| a.1.shard() == b.1.shard());
        for page in of_shards.flat_map(|extents| extents.chunks(EXTENTS_PER_REPOINT)) {
            let run_of = |used: &ByteRange| runs.partition_point(|(run, _)| run.offset <= used.offset).checked_sub(1);
            let needed: BTreeSet<usize> = page.iter().filter_map(|(_, used)| run_of(used)).collect();
            let (runs, extents) =
                (needed.into_iter().map(|at| runs[at]).collect(), page.iter().map(|it| it.0).collect());
            let op = RewriteOp::RepointEvicted { from: old.object.key.clone(), to: to.clone(), runs, extents };
            self.send(page[0].0.1.shard(), MutateOp::Rewrite(op)).await?;
        }
        Ok(())
    }

    /// Returns some of the objects that this filesystem has evicted, each with all its references, and the `first` for
    /// the next call. The first call has 0. Each reads the extent tables of all shards.
    pub async fn object_uses(self, first: u64) -> Result<(Vec<ObjectUse>, Option<u64>), ClientError> {
        const EXTENTS_MAX: usize = 2 << 20;
        let (mut found, mut extents, mut last) = (BTreeMap::<u64, Vec<ObjectUse>>::new(), 0, u64::MAX);
        for shard in &self.fs.cluster().map().await?.shards {
            let mut next = Some(Bytes::new());
            while let Some(from) = next {
                let request = FsckRead::ObjectUses { digests: (first, last), from };
                let FsckReply::ObjectUses(page, rest) = self.fs.checker().ask(shard.id, request).await? else {
                    return Err(unexpected());
                };
                for more in page {
                    extents += more.extents.len();
                    let alike = found.entry(digest(&more.object.key)).or_default();
                    match alike.iter_mut().find(|known| known.object.key == more.object.key) {
                        Some(known) => known.extents.extend(more.extents),
                        None => alike.push(more),
                    }
                }
                while extents > EXTENTS_MAX
                    && found.len() > 1
                    && let Some((highest, dropped)) = found.pop_last()
                {
                    (last, extents) = (highest - 1, extents - dropped.iter().map(|it| it.extents.len()).sum::<usize>());
                }
                next = rest;
            }
        }
        Ok((found.into_values().flatten().collect(), last.checked_add(1)))
    }

    /// Leaves such stripes to the extents of a shard that reference them.
    pub async fn unpin_copies(self, shard: ShardId, stripes: &[StripeId]) -> Result<(), ClientError> {
        let pins = stripes.iter().map(|stripe| (*stripe, REWRITE_PIN)).collect();
        self.send(shard, MutateOp::Dedup(DedupOp::Unpin { pins, saved_bytes: 0 })).await.map(drop)
    }

    async fn send(self, shard: ShardId, op: MutateOp) -> Result<MetaReply, ClientError> {
        self.fs.shards.mutate(shard, &Cred::ROOT, op).await
    }
}

fn unexpected() -> ClientError {
    ClientError::UnexpectedReply { what: "a step of a rewrite" }
}
