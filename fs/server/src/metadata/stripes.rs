//! Handles hosts' queries and reports about a shard's stripes.

use forebay_meta::{Input, ShardError};
use forebay_types::{DriveId, Errno, PgId, ShardId, StripeId, limits};
use forebay_wire::meta::dedup::DedupReply;
use forebay_wire::meta::{LiveStripe, MetaError, MetaReply, StripeCall};

use super::{AnyShard, Metadata};

fn storage(error: &ShardError) -> MetaReply {
    MetaReply::Error(MetaError::Storage { reason: error.to_string() })
}

impl Metadata {
    /// Handles a request about stripes.
    pub(super) async fn about_stripes(&self, shard: ShardId, call: StripeCall) -> MetaReply {
        match call {
            StripeCall::Gone { stripes } => self.gone(shard, stripes).await,
            StripeCall::Live { pg, after } => self.live(shard, pg, after).await,
            StripeCall::Lost { drive, chunks } => self.lost(shard, drive, chunks).await,
            StripeCall::Users { stripes } => self.users(shard, stripes).await,
            StripeCall::References { first, last, from } => {
                let is_wanted = |stripe: StripeId| stripe.shard() == first.shard() && (first..=last).contains(&stripe);
                match self.read_led(shard, |it| it.references(&is_wanted, &from, limits::STRIPES_PER_QUESTION)).await {
                    None => self.not_served(shard, self.leader(shard)),
                    Some(page) => page.map_or_else(|error| storage(&error), MetaReply::References),
                }
            }
        }
    }

    /// Returns those of `stripes` that have been deleted: they have no record, and no extent references them.
    async fn gone(&self, shard: ShardId, stripes: Vec<StripeId>) -> MetaReply {
        if stripes.len() > limits::STRIPES_PER_QUESTION {
            return MetaReply::Error(Errno::Invalid.into());
        }
        let read = |shard: &AnyShard| (shard.without_record(&stripes), shard.export());
        let Some((unknown, export)) = self.read_led(shard, read).await else {
            return self.not_served(shard, self.leader(shard));
        };
        let unknown = match unknown {
            Ok(unknown) if unknown.is_empty() => return MetaReply::Gone(Vec::new()),
            Ok(unknown) => unknown,
            Err(error) => return storage(&error),
        };
        // Scanning all extents is slow, but rarely needed.
        match tokio::task::spawn_blocking(move || export.retain_unreferenced(unknown)).await {
            Ok(Ok(gone)) => MetaReply::Gone(gone.into_iter().collect()),
            Ok(Err(error)) => storage(&error),
            Err(_) => MetaReply::Error(MetaError::Busy),
        }
    }

    async fn users(&self, shard: ShardId, stripes: Vec<StripeId>) -> MetaReply {
        if stripes.len() > limits::STRIPES_PER_QUESTION {
            return MetaReply::Error(Errno::Invalid.into());
        }
        match self.read_led(shard, |shard| shard.users_of(&stripes)).await {
            None => self.not_served(shard, self.leader(shard)),
            Some(users) => users.map_or_else(MetaReply::Error, |users| MetaReply::Dedup(DedupReply::Users(users))),
        }
    }

    async fn live(&self, shard: ShardId, pg: PgId, after: Option<StripeId>) -> MetaReply {
        // Before the read, so that any commit which it misses finds this.
        match self.table.get(shard).zip(self.read_led(shard, AnyShard::next_stripe_number).await) {
            None => return self.not_served(shard, self.leader(shard)),
            Some((_, Err(error))) => return storage(&error),
            Some((served, Ok(next))) => served.leases.with(|leader| leader.searches.note(pg, next)).await,
        }
        let read = |shard: &AnyShard| shard.stripes_of(pg, after, limits::STRIPES_PER_QUESTION);
        match self.read_led(shard, read).await {
            None => self.not_served(shard, self.leader(shard)),
            Some(Err(error)) => storage(&error),
            Some(Ok((stripes, next))) => {
                let live = stripes.iter().map(|facts| LiveStripe {
                    stripe: facts.stripe,
                    chunk_bytes: facts.chunk_bytes,
                    missing: facts.missing,
                });
                MetaReply::Live { stripes: live.collect(), next }
            }
        }
    }

    /// Marks chunks as missing, if the map assigns their slots to `drive`.
    async fn lost(&self, shard: ShardId, drive: DriveId, mut chunks: Vec<(StripeId, u8)>) -> MetaReply {
        if chunks.len() > limits::STRIPES_PER_QUESTION {
            return MetaReply::Error(Errno::Invalid.into());
        }
        let map = self.map.get();
        chunks.retain(|(stripe, index)| {
            map.group(stripe.pg()).is_some_and(|group| group.drives.get(usize::from(*index)) == Some(&drive))
        });
        let lost = match self.read_led(shard, |shard| shard.counted_present(drive, &chunks)).await {
            None => return self.not_served(shard, self.leader(shard)),
            Some(Err(error)) => return storage(&error),
            Some(Ok(lost)) if lost.is_empty() => return MetaReply::Lost(lost),
            Some(Ok(lost)) => lost,
        };
        let chunks = lost.iter().map(|(stripe, index)| (*stripe, *index, drive)).collect();
        match self.submit(shard, Input::Lost { chunks }).await {
            MetaReply::Done => MetaReply::Lost(lost),
            other => other,
        }
    }

    /// Records that all chunks of these stripes have been erased.
    pub async fn erased(&self, shard: ShardId, stripes: Vec<StripeId>) {
        if let MetaReply::Error(error) = self.submit(shard, Input::Erased { stripes }).await {
            // The next leader lists them as garbage again, and erasing absent chunks succeeds at once.
            tracing::debug!(%shard, %error, "cannot remove the records of erased stripes yet");
        }
    }
}
