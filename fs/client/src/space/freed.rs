//! Tracks whether this client recently freed space, in which case a quota error is worth retrying.
//!
//! A quota's leader collects usage from the shards twice a second. Also, an unlinked open file is freed on its last
//! close, which may still be in flight after the application has exited. So removing one file and writing another could
//! fail spuriously. Only a client that freed space retries; others get the error at once.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use forebay_wire::meta::{MutateOp, RenameHow};

/// How long to wait for freed quota: two rounds of redistribution, plus one for a shard that reports late.
const FREED_QUOTA_WAIT: Duration = Duration::from_millis(1500);

/// The time until which quota errors are retried, in the client's monotonic nanoseconds.
#[derive(Default)]
pub(crate) struct FreedSpace(AtomicU64);

impl FreedSpace {
    /// Records that space was freed.
    pub fn note(&self, now: u64) {
        self.0.fetch_max(now + FREED_QUOTA_WAIT.as_nanos() as u64, Ordering::Relaxed);
    }

    /// Whether freed quota may become available soon.
    pub fn is_awaited(&self, now: u64) -> bool {
        now < self.0.load(Ordering::Relaxed)
    }
}

/// Whether an operation may free space.
pub(crate) fn frees(op: &MutateOp) -> bool {
    match op {
        MutateOp::Unlink { .. } | MutateOp::Rmdir { .. } | MutateOp::ReplaceUnchanged { .. } => true,
        MutateOp::Rename { how, .. } => *how == RenameHow::Replace,
        MutateOp::SetAttr { set, .. } => set.size.is_some(),
        _ => false,
    }
}

#[cfg(test)]
#[path = "freed_tests.rs"]
mod tests;
