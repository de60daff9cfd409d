//! Directory prefetch: sends the RPCs for the listings that [`ListPrefetcher`] chooses.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_cache::{ListPrefetcher, ListingHead, ListingState, MAX_PREFETCH_ENTRIES};
use forebay_meta::listing::Page;
use forebay_types::{Cred, InodeId};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use crate::filesystem::Filesystem;

/// Timeout of a prefetch. An application that lists the directory meanwhile waits for it too.
const WAIT: Duration = Duration::from_secs(1);

/// The directory prefetch state, shared between tasks.
#[derive(Default)]
pub(crate) struct ListPrefetchState {
    core: Mutex<ListPrefetcher>,
    /// Signals that a prefetch ended.
    news: Notify,
}

impl ListPrefetchState {
    pub fn lock(&self) -> MutexGuard<'_, ListPrefetcher> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Filesystem {
    /// Returns all entries of a directory if it was prefetched, and starts prefetching the likely next directories.
    pub(crate) async fn prefetched_listing(&self, cred: &Cred, dir: InodeId) -> Option<Page> {
        let next = self.listings.lock().begins(dir);
        for dir in next {
            tokio::spawn(self.clone().list_prefetch(cred.clone(), dir));
        }
        let (leases, until) = (&self.shards.leases, Instant::now() + WAIT);
        loop {
            // Subscribe before checking, so that no notification is missed.
            let news = self.listings.news.notified();
            let version = leases.attr(dir).map(|attr| attr.version);
            let listed = self.listings.lock().take(dir, cred, version);
            match listed {
                // The version of a delegated directory does not reflect local operations.
                ListingState::Yes(_) if leases.delegations.has_directory(dir) => return None,
                ListingState::Yes(mut entries) => {
                    entries.iter_mut().for_each(|entry| entry.attr = self.seen(entry.ino));
                    return Some((entries, true));
                }
                ListingState::InFlight if timeout_at(until, news).await.is_ok() => {}
                ListingState::InFlight | ListingState::No => return None,
            }
        }
    }

    async fn list_prefetch(self, cred: Cred, dir: InodeId) {
        let found = timeout(WAIT, self.read_listing_head(&cred, dir, MAX_PREFETCH_ENTRIES)).await;
        let had = match found {
            Ok(Ok(((entries, end), Some(version)))) => Some(ListingHead { cred, version, entries, end }),
            Ok(Ok((_, None))) => None,
            other => {
                tracing::debug!(%dir, ?other, "directory prefetch failed");
                None
            }
        };
        let mut core = self.listings.lock();
        if let Some(had) = &had {
            core.listed(&had.entries);
        }
        core.ended(dir, had);
        drop(core);
        self.listings.news.notify_waiters();
    }
}
