//! Holds small reads back while more have been submitted already, so that they go out together.
//!
//! As in the kernel's block layer, the threads that take requests set the plug, and the last one releases it when their
//! input is empty. A read thus waits only for requests that exist, and never for a reply or for the application.

use std::mem::DropGuard;
use std::sync::OnceLock;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::task::Waker;

/// The plug is released after this many requests, even if more follow.
const MAX_REQUESTS: usize = 64;

/// The plug of one queue of reads. Input can vanish, as when its process is killed, so the sender needs a timeout too.
#[derive(Default, Debug)]
#[repr(align(128))]
pub struct Plug {
    /// Rises with each change, and is odd while the plug is set.
    turn: AtomicU64,
    /// The threads in [`Self::around`].
    holders: AtomicUsize,
    requests: AtomicUsize,
    has_reads: AtomicBool,
    sender: OnceLock<Waker>,
}

impl Plug {
    /// Runs `begin`, which may queue reads. The plug stays set if `more_follows`, which promises another call of this
    /// or of [`Self::release`].
    pub fn around<T>(&self, begin: impl FnOnce() -> T, more_follows: impl FnOnce(&T) -> bool) -> T {
        self.holders.fetch_add(1, SeqCst);
        let holder = DropGuard::new(&self.holders, |holders| _ = holders.fetch_sub(1, SeqCst));
        self.turn.fetch_or(1, SeqCst);
        let begun = begin();
        drop(holder);
        let is_last = self.holders.load(SeqCst) == 0;
        if self.requests.fetch_add(1, Relaxed) + 1 >= MAX_REQUESTS
            || (is_last && !(self.has_reads.load(SeqCst) && more_follows(&begun)))
        {
            self.release();
        }
        begun
    }

    /// Lets the reads go out.
    pub fn release(&self) {
        if self.turn.try_update(SeqCst, SeqCst, |turn| (turn % 2 == 1).then_some(turn + 1)).is_ok() {
            self.requests.store(0, Relaxed);
            if self.has_reads.swap(false, SeqCst)
                && let Some(sender) = self.sender.get()
            {
                sender.wake_by_ref();
            }
        }
    }

    /// Sets the task that a release wakes. Only the first call has an effect.
    pub fn set_sender(&self, waker: &Waker) {
        self.sender.get_or_init(|| waker.clone());
    }

    /// Records that a read is queued. If the plug is set, returns a number for [`Self::is_in`], and the release will wake
    /// the sender.
    pub fn add_read(&self) -> Option<u64> {
        let turn = Some(self.turn.load(SeqCst)).filter(|turn| turn % 2 == 1)?;
        if !self.has_reads.load(SeqCst) {
            self.has_reads.store(true, SeqCst);
        }
        Some(turn)
    }

    /// Whether the plug has not been released since [`Self::add_read`] returned `turn`. Ask again after each wake-up.
    pub fn is_in(&self, turn: u64) -> bool {
        self.add_read() == Some(turn) && self.turn.load(SeqCst) == turn
    }
}

#[cfg(test)]
#[path = "plug_tests.rs"]
mod tests;
