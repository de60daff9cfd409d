//! Replays a logged commit that other nodes' writes have cut into more extents than one log entry of the shard may have.
//!
//! The shard has refused it, and has applied the rest of its batch. The batch stays in flight until all pieces are stored.
//! After a failure or a kill it is sent again, gets the same reply, and the pieces are repeated, which changes nothing.

use forebay_meta::outside;
use forebay_types::{ByteRange, Cred, Errno, Extent, InodeId, ShardId, limits};
use forebay_wire::meta::{MetaError, MetaReply, MutateOp, Named, Replay, ReplayedOp};
use futures::FutureExt;

use crate::ClientError;
use crate::shard::{Fence, Shards};

/// The bytes of a file that an operation overwrites or cuts off.
fn replaced_by(op: &MutateOp, file: InodeId) -> Vec<ByteRange> {
    match op {
        MutateOp::Commit { ino, extents, .. } if *ino == file => extents.iter().map(|extent| extent.range).collect(),
        MutateOp::SetAttr { ino, set } if *ino == file => {
            Vec::from_iter(set.size.map(|size| ByteRange::between(size, limits::FILE_SIZE_MAX)))
        }
        _ => Vec::new(),
    }
}

impl Shards {
    /// Sends what the `later` operations of its batch have left of a commit, in halves until they are accepted.
    pub(super) async fn replay_in_pieces(
        &self,
        (shard, number): (ShardId, u64),
        refused: &ReplayedOp,
        later: &[ReplayedOp],
    ) -> Result<(), ClientError> {
        let MutateOp::Commit { ino, extents, .. } = &refused.logged.op else { return Ok(()) };
        let replaced = Vec::from_iter(later.iter().flat_map(|it| replaced_by(&it.logged.op, *ino)));
        let kept =
            |extent: &Extent| outside(extent, replaced.iter().filter_map(|it| it.intersect(extent.range)).collect());
        let mut left = vec![Vec::from_iter(extents.iter().flat_map(kept))];
        while let Some(piece) = left.pop() {
            let Some((first, last)) = piece.first().zip(piece.last()) else { continue };
            let span = ByteRange::between(first.range.offset, last.range.end());
            let mut logged = refused.logged.clone();
            if let MutateOp::Commit { extents, size_at_least, .. } = &mut logged.op {
                (*extents, *size_at_least) = (piece.clone(), span.end());
            }
            let last = self.log().mark_rewritable(std::iter::once(&mut logged));
            let ops = std::iter::once(logged).chain(last).map(|it| ReplayedOp::new(it, Named::default())).collect();
            let sequence = self.session.number()?;
            // The fence gives each attempt the batch's time.
            let call = self.mutation(sequence.id, &Cred::ROOT, MutateOp::Replay(Replay { since_ms: 0, ops }));
            let fence = Some(Fence::Piece { shard, number });
            match self.call_in(self.cluster.retry_budget(), shard, call, fence).await.map(|answer| answer.reply) {
                // So few bytes cannot be too many extents.
                Ok(_) if span.len <= limits::EXTENTS_PER_MESSAGE as u64 => {}
                Ok(MetaReply::Logged { failed, .. }) if failed.iter().any(|(_, error)| is_too_large(error)) => {
                    let middle = span.offset + span.len / 2;
                    let halves = [ByteRange::between(middle, span.end()), ByteRange::between(span.offset, middle)];
                    left.extend(halves.map(|half| Vec::from_iter(piece.iter().filter_map(|it| it.clip(half)))));
                }
                Ok(_) => {}
                Err(ClientError::NotDurable { stripe, .. }) => {
                    self.log().rewrite(stripe).boxed().await?;
                    left.push(piece);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Whether this is how the shard refuses a commit with too many extents.
pub(super) fn is_too_large(error: &MetaError) -> bool {
    *error == MetaError::Posix(Errno::Invalid)
}
