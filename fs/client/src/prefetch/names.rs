//! Name prefetch: sends the RPCs for the pages that [`forebay_cache::NamePrefetcher`] chooses. The files'
//! attributes follow by [attribute prefetch](crate::prefetch::stats).

use std::time::Duration;

use forebay_cache::{Listing, Target};
use forebay_types::{Cred, InodeId, LeaseMode, limits};
use forebay_wire::meta::{DirEntry, ReadOp};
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
            Box::pin(self.prefetch_names(cred, dir, name)).await;
            cached = leases.name(dir, name);
        }
        if let Some(Some((ino, _))) = cached {
            self.state.names.lock().used(dir, ino);
        }
        cached
    }

    /// Starts a prefetch if one is due, and waits briefly for any in flight.
    async fn prefetch_names(&self, cred: &Cred, dir: InodeId, name: &[u8]) {
        let Some(attr) =
            self.shards.leases.attr(dir).filter(|_| self.shards.leases.has_lease_capacity(AttrPrefetch::Likely))
        else {
            return;
        };
        let leases = &self.shards.leases;
        let is_unanswered = || leases.name(dir, name).is_none();
        let sweep = self.state.names.lock().sweeps(&attr, leases.now());
        if let Some(goes_on) = sweep.filter(|_| leases.parts.home(dir) == dir) {
            self.sweep(cred, dir, goes_on, is_unanswered).await;
            if !is_unanswered() {
                return;
            }
        }
        let (lists_all, page) = {
            let mut names = self.state.names.lock();
            (names.lists_all(&attr), names.missed(dir, attr.version))
        };
        if lists_all || page.is_some() {
            // Other callers wait for this prefetch too, so it must survive this caller's cancellation.
            let (this, cred) = (self.clone(), cred.clone());
            tokio::spawn(async move {
                match page {
                    Some(page) => this.name_prefetch(cred, dir, page).await,
                    None => {
                        this.list_all(cred, dir).await;
                        this.state.names.lock().ended(dir, None);
                    }
                }
                this.state.names.ended.notify_waiters();
            });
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
    }

    /// Caches the complete listing of a directory or partition, unless it changes meanwhile.
    async fn list_all(&self, cred: Cred, dir: InodeId) -> Option<()> {
        let (mut all, mut first_version) = (Vec::<DirEntry>::new(), None);
        loop {
            let (after, limit) = (all.last().map_or(0, |entry| entry.cookie), limits::DIRENTS_PER_REPLY as u32);
            let page = ReadOp::ReadPart { part: dir, after, below: u64::MAX, limit, with_attrs: false, held: false };
            let ((entries, end), version) =
                timeout(TIMEOUT, self.local.read_entries(&cred, dir, page)).await.ok()?.ok()?;
            let version = version.filter(|version| *first_version.get_or_insert(*version) == *version)?;
            self.state.listed(dir, &entries);
            all.extend(entries);
            if end {
                let listing = Listing::new(cred, version, &all);
                self.shards.leases.lock().learn_listing(dir, listing);
                return Some(());
            }
        }
    }
}
