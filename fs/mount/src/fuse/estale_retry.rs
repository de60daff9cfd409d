//! Tracks threads that are retrying after `ESTALE`, because their file vanished between its lookup and its use.
//!
//! On `ESTALE` the kernel repeats the lookup, but only once, so a second failure would reach the application. That does
//! happen to files that are constantly replaced or removed, such as lock files. The mount therefore pins the file that
//! such a thread finds next.
//!
//! A pin lasts 2 s, and covers symlinks too. A removed directory is instead reported as empty, with no links.

use std::time::{Duration, Instant};

use forebay_cache::SparseMutex;

/// Time allowed from `ESTALE` to the repeated lookup, and from that lookup to the file's use.
pub(super) const TIME: Duration = Duration::from_secs(2);
/// Files pinned per retry. The kernel revalidates its dentry and then looks the name up, which may find yet another
/// file. It repeats both if it has to lock the directory.
const FINDS: u8 = 4;

struct Try {
    thread: u32,
    until: Instant,
    finds: u8,
}

/// The threads that are retrying.
#[derive(Default)]
pub(super) struct EstaleRetries(SparseMutex<Vec<Try>>);

impl EstaleRetries {
    /// Records that a thread is getting `ESTALE`.
    pub fn begin(&self, thread: u32) {
        let (mut all, now) = (self.0.lock(), Instant::now());
        all.retain(|other| other.thread != thread && now < other.until);
        all.push(Try { thread, until: now + TIME, finds: 0 });
    }

    /// Whether the thread is retrying.
    pub fn has(&self, thread: u32) -> bool {
        self.0.if_used(|all| {
            all.retain(|known| Instant::now() < known.until);
            all.iter().any(|known| known.thread == thread)
        })
    }

    /// Counts a file found by the thread, and ends its retry after `FINDS` of them.
    pub fn found(&self, thread: u32) {
        self.0.lock().retain_mut(|known| {
            known.finds += u8::from(known.thread == thread);
            known.finds < FINDS
        });
    }
}
