//! Sweeps the deduplication index: each shard leader forgets the hints of dead stripes, and all hints of a filesystem
//! that has stopped deduplicating.
//!
//! It holds one page at a time. A dead hint costs a writer only one request, so the sweep is slow unless it finds many.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use forebay_meta::{IndexRow, host_mutation};
use forebay_types::{FsId, ShardId, StripeId};
use forebay_wire::meta::dedup::{BlockHash, DedupMode, DedupOp, DedupReply, Hint, StripeUsers};
use forebay_wire::meta::{MetaReply, MutateOp, StripeCall};

use crate::host::Member;

/// Hints per page, and stripes per query. The shard cannot apply entries while it reads them.
const PAGE: usize = 1024;
/// The pause after a page of which a quarter or more was forgotten.
const SHORT_PAUSE: Duration = Duration::from_millis(200);
/// The pause after any other page.
const LONG_PAUSE: Duration = Duration::from_secs(10);

/// How far the sweep of one shard has come.
struct Sweep {
    after: Option<(FsId, BlockHash)>,
    due: Instant,
}

impl Member {
    /// Runs the sweep until the host stops.
    pub(crate) async fn sweep_hints(self: Arc<Self>) {
        let mut sweeps: BTreeMap<ShardId, Sweep> = BTreeMap::new();
        loop {
            let led = self.metadata.led();
            sweeps.retain(|shard, _| led.contains(shard));
            for shard in led {
                let sweep = sweeps.entry(shard).or_insert_with(|| Sweep { after: None, due: Instant::now() });
                if sweep.due <= Instant::now() {
                    let forgotten = self.sweep_page(shard, &mut sweep.after).await.unwrap_or(0);
                    sweep.due = Instant::now() + if forgotten >= PAGE / 4 { SHORT_PAUSE } else { LONG_PAUSE };
                }
            }
            let due = sweeps.values().map(|sweep| sweep.due).min().unwrap_or_else(|| Instant::now() + LONG_PAUSE);
            // A stripe dies on another shard, which does not know its hints.
            tokio::time::sleep_until(due.into()).await;
        }
    }

    /// Sweeps the page that follows `after`. Returns the number of hints forgotten, or `None` if it has to be repeated.
    async fn sweep_page(&self, shard: ShardId, after: &mut Option<(FsId, BlockHash)>) -> Option<usize> {
        let page: Vec<IndexRow> = self.metadata.read_applied(shard, |shard| shard.hints(*after, PAGE))?.ok()?;
        let mut forgotten = 0;
        for rows in page.chunk_by(|one, next| one.0 == next.0) {
            let (fs, is_off) = (rows[0].0, self.has_stopped_deduplicating(rows[0].0).await?);
            let hints = rows.iter().filter(|_| !is_off).filter_map(|(.., hint)| hint.as_ref());
            let users = self.users_of(hints.flat_map(Hint::stripes).map(|shape| shape.stripe).collect()).await;
            let is_dead = |hint: &Hint| hint.stripes().any(|shape| users.get(&shape.stripe) == Some(&None));
            let dead = rows.iter().filter(|(.., hint)| is_off || hint.as_ref().is_none_or(is_dead));
            let dead: Vec<_> =
                dead.map(|(_, hash, hint)| (*hash, hint.as_ref().map_or([0; 16], |it| it.checksum))).collect();
            let count = dead.len();
            let forget = host_mutation(fs, MutateOp::Dedup(DedupOp::Forget(dead)));
            if count > 0 && self.metadata.submit(shard, forget).await == MetaReply::Done {
                forgotten += count;
            }
        }
        *after = page.last().filter(|_| page.len() == PAGE).map(|(fs, hash, _)| (*fs, *hash));
        Some(forgotten)
    }

    /// `None` if the cluster group cannot confirm it: this host may not have heard that deduplication was turned on.
    async fn has_stopped_deduplicating(&self, fs: FsId) -> Option<bool> {
        let is_off = || self.access.policy().filesystem(fs).is_none_or(|fs| fs.dedup == DedupMode::Off);
        if is_off() {
            self.access_at(self.client.current_map().await.ok()?.epoch).await.ok()?;
        }
        Some(is_off())
    }

    /// Asks the shards that allocated the stripes who references them. A dead stripe has `None`, and one whose shard
    /// does not answer is left out.
    async fn users_of(&self, mut stripes: Vec<StripeId>) -> BTreeMap<StripeId, Option<StripeUsers>> {
        stripes.sort_unstable_by_key(|stripe| (stripe.shard(), *stripe));
        stripes.dedup();
        let mut found = BTreeMap::new();
        for of_shard in stripes.chunk_by(|one, next| one.shard() == next.shard()) {
            for some in of_shard.chunks(PAGE) {
                let ask = || self.query_stripes(some[0].shard(), StripeCall::Users { stripes: some.to_vec() });
                // A refusal names the leader.
                let reply = match ask().await {
                    None => ask().await,
                    reply => reply,
                };
                let Some(MetaReply::Dedup(DedupReply::Users(users))) = reply else { break };
                found.extend(some.iter().copied().zip(users));
            }
        }
        found
    }
}
