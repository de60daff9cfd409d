//! Knows whether this host is committing degraded stripes, or has just done so.
//!
//! The count of degraded stripes reaches the cluster group by a poll and a heartbeat. Health asks each host for this too,
//! so that it lets no host stop in between.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Twice the intervals of that poll and of a heartbeat.
const REPORTED_WITHIN: Duration = Duration::from_secs(2);

/// When the last such commit ended. Each one in flight holds a reference.
#[derive(Default)]
pub(crate) struct DegradedCommits(Arc<Mutex<Option<Instant>>>);

/// Guard for a commit in flight.
#[derive(Clone)]
pub(super) struct DegradedCommit(Arc<Mutex<Option<Instant>>>);

impl DegradedCommits {
    pub(super) fn begin(&self) -> DegradedCommit {
        DegradedCommit(self.0.clone())
    }

    pub fn may_be_unreported(&self) -> bool {
        let ended = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::strong_count(&self.0) > 1 || ended.is_some_and(|at| at.elapsed() < REPORTED_WITHIN)
    }
}

impl Drop for DegradedCommit {
    fn drop(&mut self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }
}
