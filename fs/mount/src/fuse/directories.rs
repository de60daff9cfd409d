//! Reading directories.
//!
//! An open directory buffers its last batch of entries, because a shard returns more than the kernel takes in one
//! request. Seeking backwards discards the buffer, so a rewound directory is read fresh.
//!
//! A new or renamed entry gets a cookie above all others of its partition, so a listing could follow such entries
//! forever. A listing that needs a second batch therefore gets a [`Budget`].

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use forebay_fuse::Context;
use forebay_types::{Cred, Errno, InodeId};
use forebay_wire::meta::DirEntry;
use forebay_wire::meta::split::{FIRST_PART_COOKIE, cookie_in_whole, place_in_part};

use crate::fuse::{Ops, Outcome};
use crate::restart::state::SavedListings;
use crate::takeover::{Note, notes};

/// Entries per RPC. They come with attributes, because applications often stat what they list.
const BATCH: u32 = 1024;

/// The open directories, by handle.
#[derive(Default)]
pub(super) struct Listings {
    open: Mutex<HashMap<u64, Arc<Listing>>>,
}

/// An open directory.
struct Listing {
    /// The opener's credentials. Reads are checked against them, whichever process has the descriptor now.
    cred: Cred,
    known: tokio::sync::Mutex<BufferedEntries>,
    _note: Option<forebay_direct::Record>,
}

/// Buffered entries: a contiguous run that follows the cookie `after`.
#[derive(Default)]
struct BufferedEntries {
    after: u64,
    entries: VecDeque<DirEntry>,
    /// Whether they reach the end of the directory.
    end: bool,
    /// Whether a batch has been fetched since the last seek.
    has_fetched: bool,
    budget: Option<Budget>,
}

/// Limits how many more entries a listing takes from each partition's range of cookies.
///
/// In each range, the entries that existed when the directory's size was read come before all later ones, and are no
/// more than that size. So only entries added during the listing are left out, which POSIX allows.
#[derive(Clone, Copy)]
struct Budget {
    /// The number of entries that the directory had.
    entries: u64,
    /// The range that the listing has reached, and the entries taken from it.
    part: usize,
    taken: u64,
}

impl Budget {
    fn new(entries: u64) -> Self {
        Self { entries, part: 0, taken: 0 }
    }

    /// Counts the next entry. Returns whether the listing includes it.
    fn take(&mut self, cookie: u64) -> bool {
        let (part, _) = place_in_part(cookie);
        if part != self.part {
            (self.part, self.taken) = (part, 0);
        }
        self.taken += 1;
        self.taken <= self.entries
    }

    /// The cookie to continue after: `after`, or the start of the next range if this one's budget is used up.
    fn next(&self, after: u64) -> u64 {
        if self.taken < self.entries { after } else { after.max(cookie_in_whole(self.part + 1, FIRST_PART_COOKIE) - 1) }
    }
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

    fn open(&self, handle: u64, cred: Cred) {
        let _note = notes::keep(|| Note::Listing { is_snapshot: false, handle, cred: cred.clone() });
        self.lock().insert(handle, Arc::new(Listing { cred, known: tokio::sync::Mutex::default(), _note }));
    }

    /// Saves the handles without their buffers. A listing continues from its cookie.
    pub fn save(&self) -> SavedListings {
        self.lock().iter().map(|(handle, listing)| (*handle, listing.cred.clone())).collect()
    }

    pub fn restore(&self, saved: SavedListings) {
        saved.into_iter().for_each(|(handle, cred)| self.open(handle, cred));
    }

    /// Closes a directory handle.
    pub fn close(&self, handle: u64) {
        self.lock().remove(&handle);
    }
}

impl Ops {
    /// `opendir`. The kernel has already checked permissions.
    pub(super) fn open_directory(&self, at: &Context) -> u64 {
        self.listings.open(at.unique(), self.cred(at.caller()));
        at.unique()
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
            self.fetch_batch(&listing.cred, dir, &mut known).await?;
            self.kernel.catch_up(dir).await;
        }
        // Stop at the first entry that `take` refuses.
        let _ = known.entries.iter().all(&mut take);
        Ok(())
    }

    /// Refills an empty buffer. Changes nothing if it fails or is cancelled.
    async fn fetch_batch(&self, cred: &Cred, dir: InodeId, known: &mut BufferedEntries) -> Outcome<()> {
        let (mut after, mut budget) = (known.after, known.budget);
        if known.has_fetched && budget.is_none() {
            // A directory's size is its number of entries.
            budget = Some(Budget::new(Box::pin(self.fs.getattr(dir)).await?.size));
        }
        loop {
            after = budget.map_or(after, |budget| budget.next(after));
            let (mut entries, end) = self.fs.readdir(cred, dir, after, BATCH, true).await?;
            let last = entries.last().map(|entry| entry.cookie).filter(|_| !end);
            if let Some(budget) = &mut budget {
                entries.retain(|entry| budget.take(entry.cookie));
            }
            match last {
                Some(last) if entries.is_empty() => after = last,
                _ => {
                    (known.entries, known.end) = (entries.into(), last.is_none());
                    (known.has_fetched, known.budget) = (true, budget);
                    return Ok(());
                }
            }
        }
    }
}

#[cfg(test)]
#[path = "directories_tests.rs"]
mod tests;
