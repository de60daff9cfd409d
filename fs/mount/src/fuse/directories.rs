//! Reading directories.
//!
//! An open directory buffers its last batch of entries, because a shard returns more than the kernel takes in one
//! request. Seeking backwards discards the buffer, so a rewound directory is read fresh.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use forebay_fuse::abi::Caller;
use forebay_types::{Cred, Errno, InodeId};
use forebay_wire::meta::DirEntry;

use crate::fuse::{Ops, Outcome};

/// Entries per RPC. They come with attributes, because applications often stat what they list.
const BATCH: u32 = 1024;

/// The open directories, by handle.
#[derive(Default)]
pub(super) struct Listings {
    last: AtomicU64,
    open: Mutex<HashMap<u64, Arc<Listing>>>,
}

/// An open directory.
struct Listing {
    /// The opener's credentials. Reads are checked against them, whichever process has the descriptor now.
    cred: Cred,
    known: tokio::sync::Mutex<BufferedEntries>,
}

/// Buffered entries: a contiguous run that follows the cookie `after`.
#[derive(Default)]
struct BufferedEntries {
    after: u64,
    entries: VecDeque<DirEntry>,
    /// Whether they reach the end of the directory.
    end: bool,
}

impl BufferedEntries {
    /// Drops entries up to `after`, or all of them if the buffer does not cover that position.
    fn go_to(&mut self, after: u64) {
        let last = self.entries.back().map_or(self.after, |entry| entry.cookie);
        if after == 0 || after < self.after || after > last {
            *self = Self { after, ..Self::default() };
        }
        while self.entries.front().is_some_and(|entry| entry.cookie <= after) {
            self.entries.pop_front();
        }
        self.after = after;
    }
}

impl Listings {
    fn lock(&self) -> MutexGuard<'_, HashMap<u64, Arc<Listing>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens a directory and returns its handle.
    fn open(&self, cred: Cred) -> u64 {
        let handle = self.last.fetch_add(1, Ordering::Relaxed) + 1;
        self.lock().insert(handle, Arc::new(Listing { cred, known: tokio::sync::Mutex::default() }));
        handle
    }

    /// Closes a directory handle.
    pub fn close(&self, handle: u64) {
        self.lock().remove(&handle);
    }
}

impl Ops {
    /// `opendir`. The kernel has already checked permissions.
    pub(super) fn open_directory(&self, caller: Caller) -> u64 {
        self.listings.open(self.cred(caller))
    }

    /// Passes the entries after the cookie to `take` until it returns false. Passes at least one, except at the end of
    /// the directory.
    pub(super) async fn read_directory(
        &self,
        handle: u64,
        dir: InodeId,
        after: u64,
        mut take: impl FnMut(&DirEntry) -> bool,
    ) -> Outcome<()> {
        let listing = self.listings.lock().get(&handle).cloned().ok_or(Errno::BadHandle)?;
        let mut known = listing.known.lock().await;
        known.go_to(after);
        if known.entries.is_empty() && !known.end {
            let (entries, end) = self.fs.readdir(&listing.cred, dir, after, BATCH, true).await?;
            known.end = end || entries.is_empty();
            known.entries = entries.into();
            self.kernel.catch_up(dir).await;
        }
        // Stop at the first entry that `take` refuses.
        let _ = known.entries.iter().all(&mut take);
        Ok(())
    }
}

#[cfg(test)]
#[path = "directories_tests.rs"]
mod tests;
