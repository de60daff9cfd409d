//! Credits and buffer ownership on the calling side of a link. Pure: the time is an argument.
//!
//! Callers abandon calls routinely, by hedging and by deadlines, while the host may still read or write the call's
//! memory. So that memory, and the call's credit, belong to [`Credits`] from [`Credits::take`] on, and leave it in only
//! two ways: with the reply, or after the queue pair has been destroyed.

use std::collections::BTreeMap;
use std::time::Duration;

use forebay_wire::frame::rdma::CREDITS;

use super::Timing;

/// Why a link that has not failed is closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Expired {
    /// Half of the credits belong to calls that were abandoned long ago.
    Abandoned,
    /// There are requests, and no reply has come for long.
    Silent,
    /// There has been no request for long.
    Idle,
}

/// The requests in flight on a link, each with what it holds. Times count from the start of the link.
pub(super) struct Credits<T> {
    in_flight: BTreeMap<u64, Entry<T>>,
    next_id: u64,
    /// When the last reply came, or the first request was sent after none was in flight.
    progress_at: Duration,
}

struct Entry<T> {
    held: T,
    abandoned_at: Option<Duration>,
}

impl<T> Credits<T> {
    pub fn new() -> Self {
        Self { in_flight: BTreeMap::new(), next_id: 0, progress_at: Duration::ZERO }
    }

    /// The id of the next request, if there is a credit for it.
    pub fn next_id(&self) -> Option<u64> {
        (self.in_flight.len() < CREDITS).then_some(self.next_id)
    }

    /// Takes a credit for the request with [`Self::next_id`], before it is sent.
    pub fn take(&mut self, now: Duration, held: T) {
        assert!(self.next_id().is_some(), "a request was sent without a credit");
        if self.in_flight.is_empty() {
            self.progress_at = now;
        }
        self.in_flight.insert(self.next_id, Entry { held, abandoned_at: None });
        self.next_id += 1;
    }

    /// Returns a credit because its reply has come. `None` means that no such request is in flight.
    pub fn replied(&mut self, now: Duration, id: u64) -> Option<T> {
        let entry = self.in_flight.remove(&id)?;
        self.progress_at = now;
        Some(entry.held)
    }

    /// Notes which calls have been abandoned, and says whether to close the link.
    pub fn check(&mut self, now: Duration, timing: &Timing, is_abandoned: impl Fn(&T) -> bool) -> Option<Expired> {
        let mut stuck = 0;
        for entry in self.in_flight.values_mut().filter(|entry| is_abandoned(&entry.held)) {
            stuck += usize::from(now >= *entry.abandoned_at.get_or_insert(now) + timing.abandoned);
        }
        let quiet = now.saturating_sub(self.progress_at);
        if self.in_flight.is_empty() {
            (quiet >= timing.idle).then_some(Expired::Idle)
        } else if stuck >= CREDITS / 2 {
            Some(Expired::Abandoned)
        } else {
            (quiet >= timing.silent).then_some(Expired::Silent)
        }
    }

    /// Gives up everything in flight, once the queue pair is gone.
    pub fn drain(&mut self) -> impl Iterator<Item = T> + use<T> {
        std::mem::take(&mut self.in_flight).into_values().map(|entry| entry.held)
    }
}

#[cfg(test)]
#[path = "credits_tests.rs"]
mod tests;
