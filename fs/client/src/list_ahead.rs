//! Directory prefetch: sends the RPCs for the listings that [`ListAhead`] chooses.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use forebay_cache::{Beginning, ENTRIES_AHEAD, ListAhead, Listed};
use forebay_meta::listing::Page;
use forebay_types::{Cred, InodeId};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

use crate::filesystem::Filesystem;

/// Timeout of a prefetch. An application that lists the directory meanwhile waits for it too.
const WAIT: Duration = Duration::from_secs(1);

/// The directory prefetch state, shared between tasks.
#[derive(Default)]
pub(crate) struct Listings {
    core: Mutex<ListAhead>,
    /// Signals that a prefetch ended.
    news: Notify,
}

impl Listings {
    pub fn lock(&self) -> MutexGuard<'_, ListAhead> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Filesystem {
    /// Returns all entries of a directory if it was prefetched, and starts prefetching the likely next directories.
    pub(crate) async fn listed_ahead(&self, cred: &Cred, dir: InodeId) -> Option<Page> {
        let next = self.listings.lock().begins(dir);
        for dir in next {
            tokio::spawn(self.clone().list_ahead(cred.clone(), dir));
        }
        let (leases, until) = (&self.shards.leases, Instant::now() + WAIT);
        loop {
            // Subscribe before checking, so that no notification is missed.
            let news = self.listings.news.notified();
            let version = leases.attr(dir).map(|attr| attr.version);
            let listed = self.listings.lock().take(dir, cred, version);
            match listed {
                // The version of a delegated directory does not reflect local operations.
                Listed::Yes(_) if leases.delegations.has_directory(dir) => return None,
                Listed::Yes(mut entries) => {
                    entries.iter_mut().for_each(|entry| entry.attr = self.seen(entry.ino));
                    return Some((entries, true));
                }
                Listed::UnderWay if timeout_at(until, news).await.is_ok() => {}
                Listed::UnderWay | Listed::No => return None,
            }
        }
    }

    async fn list_ahead(self, cred: Cred, dir: InodeId) {
        let found = timeout(WAIT, self.read_beginning(&cred, dir, ENTRIES_AHEAD)).await;
        let had = match found {
            Ok(Ok(((entries, end), Some(version)))) => Some(Beginning { cred, version, entries, end }),
            Ok(Ok((_, None))) => None,
            other => {
                tracing::debug!(%dir, ?other, "not listed ahead");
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
