//! Directory prefetch: sends the RPCs for the listings that [`forebay_cache::ListPrefetcher`] chooses.

use std::time::Duration;

use forebay_cache::{ListingHead, ListingState, MAX_PREFETCH_ENTRIES};
use forebay_meta::listing::Page;
use forebay_types::{Cred, InodeId};
use tokio::time::{Instant, timeout, timeout_at};

use super::{Prefetcher, is_small};
use crate::leases::AttrPrefetch;

/// Timeout of a prefetch. An application that lists the directory meanwhile waits for it too.
const WAIT: Duration = Duration::from_secs(1);

impl Prefetcher {
    /// Returns all entries of a directory if it was prefetched, and starts prefetching the likely next directories.
    pub(crate) async fn prefetched_listing(&self, cred: &Cred, dir: InodeId) -> Option<Page> {
        let next = self.state.listings.lock().begins(dir);
        for dir in next {
            if self.local.cached_listing(cred, dir, true).is_some() {
                self.state.listings.lock().ended(dir, None);
                self.state.listings.ended.notify_waiters();
                continue;
            }
            let (this, cred) = (self.clone(), cred.clone());
            tokio::spawn(async move { this.list_prefetch(cred, dir).await });
        }
        let (leases, until) = (&self.shards.leases, Instant::now() + WAIT);
        loop {
            // Subscribe before checking, so that no notification is missed.
            let ended = self.state.listings.ended.notified();
            let version = leases.attr(dir).map(|attr| attr.version);
            let listed = self.state.listings.lock().take(dir, cred, version);
            match listed {
                // The version of a delegated directory does not reflect local operations.
                ListingState::Yes(_) if leases.delegations.has_directory(dir) => return None,
                ListingState::Yes(mut entries) => {
                    entries.iter_mut().for_each(|entry| entry.attr = self.local.seen(entry.ino));
                    return Some((entries, true));
                }
                ListingState::InFlight if timeout_at(until, ended).await.is_ok() => {}
                ListingState::InFlight | ListingState::No => return None,
            }
        }
    }

    /// Lists a small directory for a program that reads many files, as an interpreter does that searches for modules.
    pub(super) async fn list_for_lookups(&self, cred: &Cred, dir: InodeId) {
        let is_small = self.shards.leases.attr(dir).is_some_and(|attr| is_small(&attr));
        if is_small
            && self.shards.leases.has_lease_capacity(AttrPrefetch::Likely)
            && self.state.files.lock().lists_at_once(dir)
            && let Ok(Ok(((entries, _), _))) =
                timeout(WAIT, self.local.read_listing_head(cred, dir, MAX_PREFETCH_ENTRIES)).await
        {
            self.state.listed(dir, &entries);
        }
    }

    async fn list_prefetch(&self, cred: Cred, dir: InodeId) {
        let found = timeout(WAIT, self.local.read_listing_head(&cred, dir, MAX_PREFETCH_ENTRIES)).await;
        let had = match found {
            Ok(Ok(((entries, end), Some(version)))) => Some(ListingHead { cred, version, entries, end }),
            Ok(Ok((_, None))) => None,
            other => {
                tracing::debug!(%dir, ?other, "directory prefetch failed");
                None
            }
        };
        if let Some(had) = &had {
            self.state.listed(dir, &had.entries);
        }
        self.state.listings.lock().ended(dir, had);
        self.state.listings.ended.notify_waiters();
    }
}
