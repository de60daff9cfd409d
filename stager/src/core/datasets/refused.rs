//! Makes room for recalls that the drives have refused, although their space was granted.
//!
//! Other writers may have taken that space, or unevenly filled drives take less than they report. Inputs that are each
//! partly hot would then wait for each other for ever, so the last jobs yield until the others' inputs fit.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use forebay_types::Uuid;

use super::schedule::Demands;
use super::{Dataset, Residency};
use crate::core::Core;
use crate::core::effect::Effect;
use crate::core::ids::{JobKey, Millis};
use crate::core::record::Record;

/// A first refusal may be due to a reservation that has just ended. Only one that comes this much later counts.
const CONFIRMED_AFTER_MS: Millis = 10_000;
/// How long a refused recall has the freed space to itself, from its next attempt.
const HEAD_START_MS: Millis = 60_000;

struct Refusal {
    first_ms: Millis,
    /// Until then, no other job gets space.
    until_ms: Millis,
}

/// The recalls that have found no space. A restarted stager learns of them when they fail again.
#[derive(Default)]
pub(super) struct RefusedRecalls {
    datasets: BTreeMap<Uuid, Refusal>,
    /// Whether too little has been freed since the last refusal.
    needs_room: bool,
}

impl RefusedRecalls {
    pub fn add(&mut self, now: Millis, id: Uuid, retry_at_ms: Millis) {
        let refusal = self.datasets.entry(id).or_insert(Refusal { first_ms: now, until_ms: 0 });
        if now >= refusal.first_ms + CONFIRMED_AFTER_MS {
            (refusal.until_ms, self.needs_room) = (retry_at_ms + HEAD_START_MS, true);
        }
    }

    /// Returns whether the dataset's recall was refused.
    pub fn remove(&mut self, id: Uuid) -> bool {
        self.datasets.remove(&id).is_some()
    }

    fn is_recent(&self, now: Millis, id: Uuid) -> bool {
        self.datasets.get(&id).is_some_and(|refusal| now < refusal.until_ms)
    }
}

impl Core {
    /// Frees as much as all recalls still need. Returns whether a job waits for a refused recall. No more space may be
    /// granted then, because the drives' reports overstate it.
    pub(super) fn relieve_recalls(&mut self, now: Millis, demands: &Demands, effects: &mut Vec<Effect>) -> bool {
        let (datasets, refused) = (&self.catalog.datasets, &mut self.catalog.ledger.refused);
        refused.datasets.retain(|id, _| datasets.get(id).is_some_and(|it| it.residency == Residency::Filling));
        let refused = &self.catalog.ledger.refused;
        let is_refused = |record| self.awaited(record).any(|dataset| refused.is_recent(now, dataset.id));
        if refused.datasets.is_empty() || !self.scheduled().any(is_refused) {
            return false;
        }
        if !refused.needs_room {
            return true;
        }
        let mut lacking = self.catalog.unrecalled_bytes().saturating_sub(self.catalog.leaving_bytes());
        for (worth, _, id) in self.catalog.victims(now, demands) {
            if lacking > 0 {
                lacking = lacking.saturating_sub(self.catalog.give_up(worth, id, self.policy.high_percent));
            }
        }
        // The size of a scratch is not known. If it frees too little, the next refusal says so.
        if lacking == 0 || self.evict_scratch(now, |_| true, effects) {
            self.catalog.ledger.refused.needs_room = false;
        } else if let Some(key) = self.next_to_yield(now, demands) {
            self.touch(now, &key, effects, |job| job.give_way());
        }
        true
    }

    /// The datasets that have their space and keep a job from starting.
    fn awaited<'a>(&'a self, record: &'a Record) -> impl Iterator<Item = &'a Dataset> {
        let inputs =
            record.used_inputs().filter(|(input, _)| input.wait_hot && record.is_staging() && record.has_space());
        inputs.filter_map(|(_, id)| self.catalog.get(id)).filter(|dataset| dataset.residency == Residency::Filling)
    }

    /// The last job that waits for other data than the first job. There is none until the data of the job before it can
    /// be evicted, which may be enough.
    fn next_to_yield(&self, now: Millis, demands: &Demands) -> Option<JobKey> {
        let is_stopping = |dataset: &Dataset| {
            dataset.residency == Residency::Filling && !demands.get(&dataset.id).is_some_and(|it| it.wants_data())
        };
        if self.scheduled().any(Record::is_dropping_holds) || self.catalog.datasets.values().any(is_stopping) {
            return None;
        }
        let order = |record: &&Record| (Reverse(self.policy.priorities.urgency(&record.seen)), self.rank(record, now));
        let first = self.scheduled().filter(|record| self.awaited(record).next().is_some()).min_by_key(order)?;
        let kept: BTreeSet<Uuid> = self.awaited(first).map(|dataset| dataset.content).collect();
        let competes = |record: &&Record| self.awaited(record).any(|dataset| !kept.contains(&dataset.content));
        self.scheduled().filter(competes).max_by_key(order).map(|record| record.key.clone())
    }
}

#[cfg(test)]
#[path = "refused_tests.rs"]
mod tests;
