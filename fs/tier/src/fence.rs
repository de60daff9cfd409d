//! Tier fences. While a tier is checked and detached, a mover starts no task that could make a file depend on it.
//!
//! A fence expires unless it is renewed, so a killed `forebay fs tier detach` blocks nothing for long.

use std::collections::BTreeMap;

use forebay_types::{FsId, TierId, Uuid};
use forebay_wire::access::site_tier;
use forebay_wire::tier::{TaskSpec, TierError, WarmStep};

/// Maximum time for which one request keeps a fence in place.
const HOLD_MAX_MS: u32 = 120_000;

/// Whether a task writes to the tier `fenced` of filesystem `of`, or can leave files with data in it.
pub fn uses(spec: &TaskSpec, of: FsId, fenced: TierId) -> bool {
    match spec {
        TaskSpec::Import { tier, .. } | TaskSpec::Export { tier, .. } => site_tier(*tier) == fenced,
        TaskSpec::Upload { tier, .. } | TaskSpec::Download { tier, .. } => site_tier(*tier) == fenced,
        TaskSpec::Deliver(delivery) => site_tier(delivery.tier) == fenced,
        TaskSpec::Job(task) => site_tier(task.place().1) == fenced,
        TaskSpec::Stage(staging) => site_tier(staging.tier) == fenced,
        // An unchanged file goes back to the tier it was imported from, whichever tier the task names.
        TaskSpec::Evict { fs, .. } | TaskSpec::ApplyPolicy { fs, .. } | TaskSpec::CompactEvicted { fs, .. } => {
            *fs == of
        }
        TaskSpec::Own { fs, evict_to, .. } => *fs == of && evict_to.is_some(),
        TaskSpec::Warm { fs, step } => *fs == of && matches!(step, WarmStep::Evict(_)),
        TaskSpec::Recall { .. } | TaskSpec::Remove { .. } | TaskSpec::Collect { .. } | TaskSpec::ReleaseTier { .. } => {
            false
        }
    }
}

#[derive(Debug)]
struct Fence {
    fs: FsId,
    tier: TierId,
    until_ms: u64,
}

/// The fences of one host, by token. Times are milliseconds of a monotonic clock.
#[derive(Debug, Default)]
pub struct Fences(BTreeMap<Uuid, Fence>);

impl Fences {
    /// Sets, renews or (with `hold_ms` 0) lifts a fence. Returns whether it was in place until now.
    pub fn set(&mut self, now_ms: u64, token: Uuid, (fs, tier): (FsId, TierId), hold_ms: u32) -> bool {
        self.0.retain(|_, fence| now_ms < fence.until_ms);
        let until_ms = now_ms + u64::from(hold_ms.min(HOLD_MAX_MS));
        self.0.insert(token, Fence { fs, tier, until_ms }).is_some()
    }

    /// Checks that a task may start.
    ///
    /// # Errors
    /// [`TierError::Unavailable`] if a fence blocks it.
    pub fn admit(&self, now_ms: u64, spec: &TaskSpec) -> Result<(), TierError> {
        self.check(now_ms, |fence| uses(spec, fence.fs, fence.tier))
    }

    /// Checks that a tier may be probed. The stager admits a job only after a probe.
    ///
    /// # Errors
    /// [`TierError::Unavailable`] if the tier is fenced.
    pub fn admit_probe(&self, now_ms: u64, tier: TierId) -> Result<(), TierError> {
        self.check(now_ms, |fence| fence.tier == site_tier(tier))
    }

    fn check(&self, now_ms: u64, refuses: impl Fn(&Fence) -> bool) -> Result<(), TierError> {
        let Some(fence) = self.0.values().find(|fence| now_ms < fence.until_ms && refuses(fence)) else {
            return Ok(());
        };
        let reason = "'forebay fs tier detach' is running for it; try again".to_owned();
        Err(TierError::Unavailable { url: fence.tier.to_string(), reason })
    }
}

#[cfg(test)]
#[path = "fence_tests.rs"]
mod tests;
