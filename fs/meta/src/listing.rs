//! Client-side listing of a split directory: which partition to read next, and how to order the results.
//!
//! A listing first returns the entries whose cookies the directory itself assigned, merged by cookie from whichever
//! partition holds them now. It then returns each partition's additions, one partition at a time. An entry that moves
//! during the listing appears exactly once: it keeps its cookie, it reaches its partition before the directory drops
//! it, and the directory is read first ([`NextReads::Moved`]).

use forebay_wire::meta::split::{FIRST_PART_COOKIE, cookie_in_whole, place_in_part};
use forebay_wire::meta::{DirEntry, Layout};

/// The minimum number of entries requested per partition when several are read concurrently.
const MIN_PER_PART: u32 = 32;

/// A read request to one partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PartRead {
    /// The partition's index.
    pub part: usize,
    /// Return entries after this cookie, in the partition's own numbering.
    pub after: u64,
    /// Return only entries below this cookie.
    pub below: u64,
    /// The maximum number of entries.
    pub limit: u32,
}

/// A partition's reply: its entries, and whether it has no more.
pub type Page = (Vec<DirEntry>, bool);

/// The next reads of a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum NextReads {
    /// Read the directory itself, then the other partitions concurrently, and [`merge`] the pages.
    Moved(PartRead, Vec<PartRead>),
    /// Read this partition and pass the page to [`added`].
    Added(PartRead),
    /// The listing is complete.
    End,
}

/// A listing in progress, which collects up to a given number of entries after a cookie.
#[derive(Clone, Debug)]
pub struct Walk {
    after: u64,
    limit: u32,
    entries: Vec<DirEntry>,
    /// Set once no more reads are needed; true if the end of the directory was reached.
    over: Option<bool>,
}

impl Walk {
    /// Starts listing after a directory-wide cookie. Collects at most `limit` entries, and at least one if any remain.
    pub fn new(after: u64, limit: u32) -> Self {
        Self { after, limit: limit.max(1), entries: Vec::new(), over: None }
    }

    fn room(&self) -> u32 {
        self.limit - self.entries.len() as u32
    }

    /// The next reads, whose replies go to [`Self::answered`]. Returns `None` when [`Self::page`] is ready.
    pub fn ask(&mut self, layout: &Layout) -> Option<NextReads> {
        if self.over.is_some() {
            return None;
        }
        let next = if self.room() > 0 { turn(layout, self.after, self.room()) } else { NextReads::End };
        if next == NextReads::End {
            self.over = Some(self.room() > 0);
            return None;
        }
        Some(next)
    }

    /// Takes the replies to `asked`, in request order.
    pub fn answered(&mut self, asked: &NextReads, mut pages: Vec<Page>) {
        let (entries, goes_on) = match asked {
            NextReads::End => return,
            NextReads::Moved(..) => merge(pages, self.room()),
            NextReads::Added(read) => match pages.pop() {
                Some(page) => added(read.part, page),
                None => return,
            },
        };
        self.entries.extend(entries);
        match goes_on {
            Some(place) => self.after = place,
            None => self.over = Some(false),
        }
    }

    /// The entries, and whether there are no more.
    pub fn page(self) -> Page {
        (self.entries, self.over == Some(true))
    }
}

/// The directory-wide cookie after all entries of a partition.
fn end_of(part: usize) -> u64 {
    cookie_in_whole(part + 1, FIRST_PART_COOKIE) - 1
}

/// The reads that fetch the entries after a directory-wide cookie.
pub fn turn(layout: &Layout, after: u64, limit: u32) -> NextReads {
    let parts = layout.parts.len();
    let (part, after) = place_in_part(after);
    if part >= parts {
        return NextReads::End;
    }
    if part > 0 {
        return NextReads::Added(PartRead { part, after: after.max(FIRST_PART_COOKIE - 1), below: u64::MAX, limit });
    }
    let first = PartRead { part, after, below: FIRST_PART_COOKIE, limit };
    if after >= layout.moved_below {
        return NextReads::Moved(first, Vec::new());
    }
    let limit = (2 * limit / parts as u32).max(MIN_PER_PART).min(limit);
    let below = layout.moved_below;
    NextReads::Moved(first, (1..parts).map(|part| PartRead { part, after, below, limit }).collect())
}

/// Merges the pages of a [`NextReads::Moved`] into at most `limit` entries. Also returns the cookie to continue from, or
/// `None` if this page ends here and the next one continues after its last entry.
pub fn merge(pages: Vec<Page>, limit: u32) -> (Vec<DirEntry>, Option<u64>) {
    let unfinished = pages.iter().filter(|(_, end)| !end);
    let known_to = unfinished.filter_map(|(entries, _)| entries.last().map(|entry| entry.cookie)).min();
    let mut all: Vec<DirEntry> = pages.into_iter().flat_map(|(entries, _)| entries).collect();
    all.retain(|entry| known_to.is_none_or(|known_to| entry.cookie <= known_to));
    all.sort_by_key(|entry| entry.cookie);
    // An entry that is being moved appears in two pages.
    all.dedup_by_key(|entry| entry.cookie);
    let whole = known_to.is_none() && all.len() <= limit as usize;
    all.truncate(limit as usize);
    (all, whole.then(|| end_of(0)))
}

/// Converts the page of a [`NextReads::Added`] to directory-wide cookies. The result is as for [`merge`].
pub fn added(part: usize, (mut entries, end): Page) -> (Vec<DirEntry>, Option<u64>) {
    entries.iter_mut().for_each(|entry| entry.cookie = cookie_in_whole(part, entry.cookie));
    // Treat an empty page as the last one, or it would be requested forever.
    let end = end || entries.is_empty();
    (entries, end.then(|| end_of(part)))
}
