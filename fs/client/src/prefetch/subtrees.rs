//! Subtree prefetch: sends the RPCs for the walks that [`forebay_cache::SubtreePrefetcher`] recognises.

use std::time::Duration;

use forebay_cache::TreeWalk;
use forebay_types::{Cred, InodeId};
use forebay_wire::meta::{DirEntry, MetaAnswer, MetaCall, MetaReply, ReadOp, SUBTREE_ENTRIES};
use rustc_hash::FxHashMap;

use super::Prefetcher;
use crate::cluster::RetryBudget;

/// Timeout of a request. After it, the caller lists its directory alone.
const WAIT: Duration = Duration::from_secs(1);

impl Prefetcher {
    /// Whether a directory that is part of a walk can be listed without an RPC. Fetches it first, with those that follow.
    pub(crate) async fn has_in_subtree(&self, cred: &Cred, dir: InodeId) -> bool {
        let shards = &self.shards;
        let (leases, delegations) = (&shards.leases, &shards.leases.delegations);
        let Some(walk) = self.state.subtrees.lock().begins(dir, leases.now()) else { return false };
        if shards.fs.is_snapshot() || !leases.may_skip_search_check(cred) {
            return false;
        }
        let removes = walk == TreeWalk::Removal && delegations.wanted;
        let is_here =
            |dir| delegations.has_directory(dir) || !removes && self.local.cached_listing(cred, dir, true).is_some();
        let mut has = is_here(dir);
        if !has {
            drop(self.state.sequel.lock().await);
            has = is_here(dir);
        }
        if has {
            if !removes {
                self.continue_walk(cred, dir);
            }
            return true;
        }
        if leases.attr(dir).is_some_and(|attr| attr.parts > 0 || attr.size + 2 > SUBTREE_ENTRIES) {
            return false;
        }
        let mut dirs = self.state.subtrees.lock().upcoming(dir);
        dirs.retain(|dir| !is_here(*dir) && !delegations.is_gone(*dir));
        if removes {
            Box::pin(shards.request_subtrees(dirs, cred)).await;
        } else {
            Box::pin(self.list_subtrees(cred, dirs)).await;
        }
        let has = is_here(dir);
        if !has {
            self.state.subtrees.lock().missed();
        }
        has
    }

    fn continue_walk(&self, cred: &Cred, dir: InodeId) {
        let mut dirs = self.state.subtrees.lock().take_sequel(dir);
        dirs.retain(|dir| !self.shards.leases.delegations.has_directory(*dir));
        if !dirs.is_empty()
            && let Ok(fetching) = self.state.sequel.clone().try_lock_owned()
        {
            let (this, cred) = (self.clone(), cred.clone());
            tokio::spawn(async move {
                this.list_subtrees(&cred, dirs).await;
                drop(fetching);
            });
        }
    }

    /// Lists the subtree of `dir` for a program that looks up its files by name, and if it `goes_on`, those that follow.
    pub(super) async fn sweep(&self, cred: &Cred, dir: InodeId, goes_on: bool, is_needed: impl Fn() -> bool) {
        let leases = &self.shards.leases;
        // Such programs have many threads.
        let _one_at_a_time = self.state.sequel.lock().await;
        if !is_needed() {
            return;
        }
        let mut dirs = if goes_on { self.state.subtrees.lock().upcoming(dir) } else { vec![dir] };
        dirs.retain(|dir| !leases.delegations.has_directory(*dir) && leases.listing(*dir, cred).is_none());
        let listings = self.list_subtrees(cred, dirs).await;
        for (dir, entries) in &listings {
            self.state.subtrees.lock().listed(*dir, entries);
        }
        self.state.names.lock().swept(&listings);
    }

    async fn list_subtrees(&self, cred: &Cred, dirs: Vec<InodeId>) -> Vec<(InodeId, Vec<DirEntry>)> {
        let Some(shard) = dirs.first().map(|dir| dir.shard()) else { return Vec::new() };
        let op = ReadOp::ListSubtrees { dirs: dirs.clone() };
        let call = MetaCall::Read { fs: self.shards.fs, session: self.shards.session.id(), cred: cred.clone(), op };
        let (listings, grants) = match self.shards.call_in(RetryBudget::once(WAIT), shard, call, None).await {
            Ok(MetaAnswer { reply: MetaReply::Listings(listings), grants, .. }) => (listings, grants),
            other => {
                tracing::debug!(%shard, ?other, "subtree prefetch failed");
                return Vec::new();
            }
        };
        let versions = FxHashMap::from_iter(grants.iter().map(|grant| (grant.attr.ino, grant.attr.version)));
        for (dir, entries) in &listings {
            if let Some(version) = versions.get(dir) {
                self.local.learn_entries(cred, (*dir, *version), entries, true);
            }
        }
        self.state.subtrees.lock().fetched(&dirs, &listings);
        listings
    }
}
