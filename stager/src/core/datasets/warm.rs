//! Keeps datasets on the warm drives when they must leave the hot ones.
//!
//! Such a dataset counts as cold: a job reserves hot space for it, and its recall finds the data nearby. Datasets go
//! there up to the high watermark, and the least recently used leave above the low one.

use forebay_types::Uuid;

use super::schedule::Demands;
use super::space::FREED_WITHIN_MS;
use super::{Catalog, Dataset, Residency, Space};
use crate::core::ids::Millis;

/// The last measurement of the warm drives.
#[derive(Default)]
pub(super) struct WarmLedger {
    /// Zero without warm drives.
    pub space: Space,
    /// The time by which the drives report the last evictions.
    settled_at_ms: Millis,
}

impl Catalog {
    /// Like [`Self::displace`], but the data goes to the warm drives if it fits there.
    pub(super) fn demote(&mut self, id: Uuid, high_percent: u8) -> u64 {
        let is_whole = self.get(id).is_some_and(|it| it.residency == Residency::Hot && it.evict_problem.is_none());
        let bytes = self.displace(id, false);
        let coming: u64 = self.datasets.values().filter(|it| it.demotes && it.is_leaving()).map(Dataset::bytes).sum();
        let space = self.ledger.warm.space;
        if is_whole && bytes > 0 && space.used_bytes() + coming + bytes <= space.percent(high_percent) {
            self.edit(id, |dataset| dataset.demotes = true);
        }
        bytes
    }

    /// The warm datasets that no job or prefetch wants, least recently used first.
    pub(super) fn idle_warm(&self, now: Millis, demands: &Demands) -> Vec<&Dataset> {
        let is_idle = |it: &&Dataset| {
            let is_resting = it.residency == Residency::Cold && it.running.is_none() && it.retry_at_ms <= now;
            it.is_warm && is_resting && !demands.contains_key(&it.id)
        };
        let mut idle: Vec<&Dataset> = self.datasets.values().filter(is_idle).collect();
        idle.sort_by_key(|dataset| dataset.used_ms);
        idle
    }

    /// Evicts warm datasets down to the low watermark.
    pub(super) fn relieve_warm_drives(&mut self, now: Millis, demands: &Demands, low_percent: u8) {
        let WarmLedger { space, settled_at_ms } = self.ledger.warm;
        let mut excess = space.used_bytes().saturating_sub(space.percent(low_percent));
        if excess == 0 || now < settled_at_ms {
            return;
        }
        for (id, bytes) in Vec::from_iter(self.idle_warm(now, demands).iter().map(|it| (it.id, it.bytes()))) {
            if excess > 0 {
                self.displace(id, false);
                (excess, self.ledger.warm.settled_at_ms) = (excess.saturating_sub(bytes), now + FREED_WITHIN_MS);
            }
        }
    }
}

#[cfg(test)]
#[path = "warm_tests.rs"]
mod tests;
