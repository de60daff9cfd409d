//! Lease eviction. A client with more than [`ClientOptions::most_leases`](crate::ClientOptions::most_leases) leases
//! offers the oldest to their leaders. The leaders revoke them, and they are [released](super::releasing) as usual.
//!
//! Releasing is slower than granting, so attributes are [prefetched](AttrPrefetch) only while there is capacity for their
//! leases.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use forebay_cache::EvictionCandidate;
use forebay_net::call_lease;
use forebay_types::{InodeId, ShardId};
use forebay_wire::lease::{LeaseReply, LeaseRequest};
use futures::StreamExt;
use futures::future::join_all;

use super::keeper::LeaseKeeper;
use super::{AT_ONCE, Leases, MAX_DROPPED, POLL_PAUSE, POLL_SLACK};

/// Eviction scans all leases, so it takes 1/`PART` of them at a time.
const PART: usize = 16;
/// Eviction counts as far behind when the limit is exceeded by 1/`FAR_BEHIND`.
const FAR_BEHIND: usize = 4;
/// Number of inodes per offer. A client that needs one of them waits until its release comes up.
const OFFERED_AT_ONCE: usize = 1024;
/// Longest wait for offered leases to be revoked. Any that were not are offered again.
const REVOCATION_WAIT: Duration = Duration::from_secs(2);
/// An enforced limit slows lookups down when it is exceeded by 1/`TOO_FAR_BEHIND`. Prefetch alone stops short of that.
const TOO_FAR_BEHIND: usize = 2;
/// How long each lookup is delayed then.
const LOOKUP_DELAY: Duration = Duration::from_millis(2);

/// A kind of attribute prefetch. Each prefetched file takes a lease.
#[derive(Clone, Copy)]
pub(crate) enum AttrPrefetch {
    /// Attributes that will probably be used. They may cause evictions, unless eviction is far behind.
    Likely,
    /// Attributes for a later page of a listing, with this many entries. Most listings of large directories need only
    /// names, so these must not cause evictions.
    Listed(u32),
}

impl AttrPrefetch {
    /// Whether this prefetch is allowed for a client with `leases` leases and a limit of `most`.
    fn fits(self, leases: usize, most: usize) -> bool {
        match self {
            Self::Likely => leases <= most.saturating_add(most / FAR_BEHIND),
            Self::Listed(count) => leases + count as usize <= most,
        }
    }
}

impl Leases {
    pub fn enforce_limit(&self) {
        self.is_limit_enforced.store(true, Relaxed);
    }

    /// Lets eviction catch up with a caller that is about to take another lease. This cannot wait until it has: the
    /// caller may hold a directory lock in the kernel that a release needs.
    pub async fn yield_to_eviction(&self) {
        let most = self.most.saturating_add(self.most / TOO_FAR_BEHIND);
        let is_behind = self.is_limit_enforced.load(Relaxed) && self.lock().len() > most;
        if is_behind {
            Box::pin(tokio::time::sleep(LOOKUP_DELAY)).await;
        }
    }

    /// Invalidates the inodes of dropped leases if there are too many. No revocation comes for those that were removed.
    async fn limit_dropped(&self) {
        if self.lock().dropped_count() > MAX_DROPPED {
            let dropped: Vec<InodeId> = self.lock().dropped().collect();
            futures::stream::iter(dropped).for_each_concurrent(AT_ONCE, |ino| self.forget(ino)).await;
        }
    }

    /// Whether the lease limit allows this prefetch.
    pub fn has_lease_capacity(&self, ahead: AttrPrefetch) -> bool {
        ahead.fits(self.lock().len(), self.most)
    }
}

impl LeaseKeeper {
    /// Background task that evicts leases whenever there are too many.
    pub async fn run_lease_eviction(self) {
        let leases = &self.shards.leases;
        loop {
            leases.limit_dropped().await;
            if leases.lock().len() <= leases.most {
                leases.crowded.notified().await;
                continue;
            }
            let oldest = {
                let core = leases.lock();
                core.oldest(core.len().div_ceil(PART), leases.now())
            };
            let mut has_made_room = false;
            for some in oldest.chunks(OFFERED_AT_ONCE) {
                let mut by_shard: BTreeMap<ShardId, Vec<EvictionCandidate>> = BTreeMap::new();
                for old in some.iter().filter(|old| leases.lock().is_old(old)) {
                    by_shard.entry(old.ino.shard()).or_default().push(*old);
                }
                let offers = by_shard.into_iter().map(|(shard, old)| self.offer(shard, old));
                has_made_room |= join_all(offers).await.contains(&Some(()));
            }
            if !has_made_room {
                // No event signals that a leader is reachable again, so poll.
                tokio::time::sleep(POLL_PAUSE).await;
            }
        }
    }

    /// Offers leases to a shard's leader and waits until their release has begun. `None` on failure or timeout.
    async fn offer(&self, shard: ShardId, mut old: Vec<EvictionCandidate>) -> Option<()> {
        let (leases, cluster) = (&self.shards.leases, &self.shards.cluster);
        let peer = cluster.peer(&cluster.leader(&*cluster.known_map()?, shard)?.address);
        let (number, inodes) = (leases.lock().number(shard), old.iter().map(|old| old.ino).collect());
        let request =
            LeaseRequest::Offer { session: self.shards.session.id(), shard, number, fs: self.shards.fs, inodes };
        // If this host is not the leader, the polls will find the new one.
        call_lease(&peer, &request, POLL_SLACK).await.ok().filter(|reply| *reply == LeaseReply::Done)?;
        let asked = async {
            loop {
                let given = leases.given.notified();
                while old.pop_if(|old| !leases.lock().is_old(old)).is_some() {}
                if old.is_empty() {
                    return;
                }
                given.await;
            }
        };
        tokio::time::timeout(REVOCATION_WAIT, asked).await.ok()
    }
}

#[cfg(test)]
#[path = "eviction_tests.rs"]
mod tests;
