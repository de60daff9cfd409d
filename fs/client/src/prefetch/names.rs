//! Name prefetch: sends the RPCs for the pages that [`forebay_cache::NamePrefetcher`] chooses. The files'
//! attributes follow by [attribute prefetch](crate::prefetch::stats).

use std::time::Duration;

use forebay_cache::Target;
use forebay_types::{Cred, InodeId, LeaseMode};
use forebay_wire::meta::ReadOp;
use tokio::time::{Instant, timeout, timeout_at};

use super::Prefetcher;
use crate::leases::AttrPrefetch;

/// Timeout of a prefetch.
const TIMEOUT: Duration = Duration::from_secs(1);
/// How long a lookup waits for a prefetch in flight before it sends its own RPC.
const WAIT: Duration = Duration::from_millis(250);

impl Prefetcher {
    /// A cached directory entry. After a miss, it may first prefetch more of the directory's entries.
    pub(crate) async fn cached_or_prefetched_name(&self, cred: &Cred, dir: InodeId, name: &[u8]) -> Option<Target> {
        let leases = &self.shards.leases;
        let mut cached = leases.name(dir, name);
        // A contended directory has no lease.
        if cached.is_none() && leases.mode(dir) == Some(LeaseMode::Shared) {
            Box::pin(self.list_for_lookups(cred, dir)).await;
            Box::pin(self.prefetch_names(cred, dir)).await;
            cached = leases.name(dir, name);
        }
        if let Some(Some((ino, _))) = cached {
            self.state.names.lock().used(dir, ino);
        }
        cached
    }

    /// Starts a prefetch if one is due, and waits briefly for any in flight.
    async fn prefetch_names(&self, cred: &Cred, dir: InodeId) {
        let Some(attr) =
            self.shards.leases.attr(dir).filter(|_| self.shards.leases.has_lease_capacity(AttrPrefetch::Likely))
        else {
            return;
        };
        let page = self.state.names.lock().missed(dir, attr.version);
        if let Some(page) = page {
            // Other callers wait for this page too, so it must survive this caller's cancellation.
            let (this, cred) = (self.clone(), cred.clone());
            tokio::spawn(async move { this.name_prefetch(cred, dir, page).await });
        }
        let until = Instant::now() + WAIT;
        loop {
            // Subscribe before checking, so that no notification is missed.
            let ended = self.state.names.ended.notified();
            let is_in_flight = self.state.names.lock().is_in_flight(dir);
            if !is_in_flight || timeout_at(until, ended).await.is_err() {
                return;
            }
        }
    }

    /// Lists a page with the caller's credentials, so the shard refuses it if the caller may not read the directory.
    async fn name_prefetch(&self, cred: Cred, dir: InodeId, page: ReadOp) {
        match timeout(TIMEOUT, self.local.read_entries(&cred, dir, page)).await {
            Ok(Ok(((entries, end), Some(version)))) => {
                self.state.stats.lock().listed(&entries);
                self.state.names.lock().ended(dir, Some((version, &entries, end)));
            }
            other => {
                let error = other.map(Result::err);
                tracing::debug!(%dir, ?error, "name prefetch cached nothing");
                self.state.names.lock().ended(dir, None);
            }
        }
        self.state.names.ended.notify_waiters();
    }
}
