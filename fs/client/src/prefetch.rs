//! Metadata prefetch. The predictors of `forebay_cache` choose what to fetch, and [`Prefetcher`] sends the RPCs.

mod files;
mod listings;
mod names;
pub(crate) mod stats;
mod subtrees;

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use forebay_cache::{ListPrefetcher, NamePrefetcher, OpenPrefetcher, StatPrefetcher, SubtreePrefetcher};
use forebay_types::{Attr, InodeId, limits};
use forebay_wire::meta::DirEntry;
use tokio::sync::Notify;

use crate::namespace::local::LocalView;
use crate::read::fetcher::Fetcher;
use crate::shard::Shards;

/// A predictor, shared between tasks.
#[derive(Default)]
pub(crate) struct Predictor<T> {
    core: Mutex<T>,
    /// Signals that one of its prefetches has ended.
    ended: Notify,
}

impl<T> Predictor<T> {
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The predictors of a filesystem, or of one of its snapshots.
#[derive(Default)]
pub(crate) struct PrefetchState {
    pub files: Predictor<OpenPrefetcher>,
    pub listings: Predictor<ListPrefetcher>,
    pub names: Predictor<NamePrefetcher>,
    pub stats: Predictor<StatPrefetcher>,
    pub subtrees: Predictor<SubtreePrefetcher>,
    /// Held while the next subtrees of a walk are fetched in the background.
    sequel: Arc<tokio::sync::Mutex<()>>,
}

impl PrefetchState {
    /// Tells the predictors of a listing.
    pub fn listed(&self, dir: InodeId, entries: &[DirEntry]) {
        self.subtrees.lock().listed(dir, entries);
        self.listings.lock().listed(entries);
        self.stats.lock().listed(entries);
    }
}

/// Prefetches through a session, into its caches.
#[derive(Clone)]
pub(crate) struct Prefetcher {
    pub shards: Shards,
    pub local: LocalView,
    pub fetcher: Arc<Fetcher>,
    pub state: Arc<PrefetchState>,
}

/// Whether one request opens all files of a directory.
fn is_small(dir: &Attr) -> bool {
    dir.parts == 0 && dir.size <= limits::FILES_PER_OPENING as u64
}
