//! Tracks recent requests that exceeded the shard's quota budget, so that the leader of shard 0 can move budget here.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};

use forebay_types::{FsId, Owner, Space};
use forebay_wire::meta::OwnerUsage;

/// How long a refused request is remembered, in nanoseconds. Longer than the clients' retry interval.
const KEPT_NS: u64 = 2_000_000_000;
/// Maximum number of owners tracked. Others are recorded on a later retry, once entries have expired.
const MAX_OWNERS: usize = 1 << 16;

/// The largest recently refused demand of each owner, and when it expires, in the host's monotonic nanoseconds.
#[derive(Default)]
pub(crate) struct QuotaDemands(Mutex<HashMap<(FsId, Owner), (Space, u64)>>);

impl QuotaDemands {
    /// Records that a refused request needed a total budget of `wanted` for `owner` in this shard.
    pub fn note(&self, fs: FsId, owner: Owner, wanted: Space, now: u64) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if all.len() >= MAX_OWNERS {
            all.retain(|_, (_, until)| *until > now);
        }
        if all.len() < MAX_OWNERS {
            let (most, until) = all.entry((fs, owner)).or_default();
            let before = if *until > now { *most } else { Space::default() };
            *most = Space::new(before.bytes.max(wanted.bytes), before.inodes.max(wanted.inodes));
            *until = now + KEPT_NS;
        }
    }

    /// Fills in the recent demand of each owner in a usage report.
    pub fn add_to(&self, fs: FsId, owners: &[Owner], usage: &mut [OwnerUsage], now: u64) {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for (owner, usage) in owners.iter().zip(usage) {
            usage.wanted = all.get(&(fs, *owner)).filter(|(_, until)| *until > now).map_or(Space::default(), |w| w.0);
        }
    }
}

#[cfg(test)]
#[path = "wants_tests.rs"]
mod tests;
