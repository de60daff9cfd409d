//! Attribute prefetch: sends the RPCs for the inodes that [`forebay_cache::StatPrefetcher`] chooses.

use std::time::Duration;

use forebay_cache::MissAction;
use forebay_types::{Attr, Cred, InodeId};
use forebay_wire::meta::{MetaCall, ReadOp};
use tokio::time::{Instant, timeout_at};

use super::Prefetcher;
use crate::cluster::RetryBudget;
use crate::leases::AttrPrefetch;

/// Timeout of a prefetch. After it, a waiting caller fetches its inode alone.
const WAIT: Duration = Duration::from_secs(1);

impl Prefetcher {
    /// Fetches an inode's attributes as part of a prefetch batch. `None` if the caller should fetch them alone.
    pub(crate) async fn stat_in_batch(&self, ino: InodeId) -> Option<Attr> {
        if !self.shards.leases.has_lease_capacity(AttrPrefetch::Likely) {
            return None;
        }
        let until = Instant::now() + WAIT;
        loop {
            // Subscribe before checking, so that no notification is missed.
            let ended = self.state.stats.ended.notified();
            let missed = self.state.stats.lock().missed(ino);
            match missed {
                MissAction::Alone => return self.shards.leases.attr(ino),
                MissAction::InFlight => timeout_at(until, ended).await.ok()?,
                // Other callers wait for this batch too, so it must survive this caller's cancellation.
                MissAction::Ask(all) => {
                    let this = self.clone();
                    tokio::spawn(async move { this.stat_prefetch(all).await });
                }
            }
        }
    }

    async fn stat_prefetch(&self, inodes: Vec<InodeId>) {
        let Some(shard) = inodes.first().map(|ino| ino.shard()) else { return };
        let leases = &self.shards.leases;
        // The shard may be out of date for inodes that are delegated to this client.
        let is_unknown = |ino: &InodeId| leases.attr(*ino).is_none() && !leases.delegations.is_gone(*ino);
        let unknown: Vec<InodeId> = inodes.iter().copied().filter(is_unknown).collect();
        let op = ReadOp::GetAttrs { inodes: unknown };
        let call = MetaCall::Read { fs: self.shards.fs, session: self.shards.session.id(), cred: Cred::ROOT, op };
        // The attributes arrive in the reply's grants.
        if let Err(error) = self.shards.call_in(RetryBudget::once(WAIT), shard, call, None).await {
            tracing::debug!(%shard, %error, "attribute prefetch failed");
        }
        self.state.stats.lock().ended(&inodes);
        self.state.stats.ended.notify_waiters();
    }
}
