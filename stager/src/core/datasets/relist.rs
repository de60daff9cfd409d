//! Lists the sources of waiting jobs again, and restages the jobs whose sources have changed.

use std::collections::BTreeMap;

use forebay_control::stager::JobPhase;
use forebay_types::Uuid;

use super::{Catalog, DatasetAction, DatasetAnswer, Target};
use crate::core::Core;
use crate::core::effect::Effect;
use crate::core::ids::Millis;
use crate::core::record::{InputRecord, Record, Release, Stage};
use crate::core::slurm::slurm_job::SlurmState;
use crate::core::stages::relief::Pushback;

/// The pause between listings is this part of the time that a job has waited, within these bounds.
const WAIT_PER_PAUSE: Millis = 8;
const PAUSE_MS: (Millis, Millis) = (30_000, 600_000);
/// It is also at least this multiple of the time that a listing takes.
const PAUSE_PER_LISTING: Millis = 20;
/// A job keeps each version this many times longer than the one before, so that it starts although its source keeps
/// changing.
const PATIENCE: Millis = 8;
const LISTINGS_AT_ONCE: usize = 4;

/// The last listing of a dataset's source.
#[derive(Clone, Copy, Default)]
pub(super) struct Listing {
    began_ms: Millis,
    ended_ms: Millis,
    has_changed: bool,
}

impl Record {
    /// Whether other data would cost the job nothing that it has done. The tasks of an array share one version.
    fn can_restage(&self) -> bool {
        let is_waiting = match self.stage {
            Stage::Ready if self.seen.held => !self.hold.held && !self.release_is_unconfirmed(),
            Stage::Ready => self.hold.release == Release::Seen,
            _ => self.is_staging() && !self.has_space(),
        };
        is_waiting
            && self.seen.state == SlurmState::Pending
            && self.seen.array_job.is_none()
            && !(self.run.resumed || self.options.burst_buffer || self.space.pushback == Pushback::Holding)
    }
}

impl InputRecord {
    fn follows_source(&self) -> bool {
        let has_versions = self.link.is_some() || !self.is_path();
        self.follows && has_versions && self.dataset.is_some() && self.skipped.is_none() && self.unpinned_uri.is_none()
    }
}

impl Catalog {
    /// A source that cannot be listed leaves its jobs with the version that they have.
    pub(super) fn relisted(&mut self, now: Millis, id: Uuid, answer: Option<DatasetAnswer>) {
        let known = self.get(id).and_then(|dataset| dataset.probed.as_ref());
        let has_changed =
            matches!((answer, known), (Some(DatasetAnswer::Probed(new)), Some(old)) if new.pin != old.pin);
        if let Some(listing) = self.listings.get_mut(&id) {
            (listing.ended_ms, listing.has_changed) = (now, has_changed);
        }
    }

    fn relist(&mut self, now: Millis, pauses: &BTreeMap<Uuid, Millis>, effects: &mut Vec<Effect>) {
        let in_flight = &self.in_flight;
        self.listings.retain(|id, _| pauses.contains_key(id) || in_flight.contains(&Target::Source(*id)));
        let running = self.listings.keys().filter(|id| in_flight.contains(&Target::Source(**id))).count();
        let mut due = Vec::new();
        for (id, pause) in pauses.iter().filter(|(id, _)| !in_flight.contains(&Target::Source(**id))) {
            let Listing { began_ms, ended_ms, .. } = self.listings.get(id).copied().unwrap_or_default();
            due.push((ended_ms + (ended_ms.saturating_sub(began_ms) * PAUSE_PER_LISTING).max(*pause), *id));
        }
        due.sort_unstable();
        for (at, id) in due.into_iter().take(LISTINGS_AT_ONCE.saturating_sub(running)) {
            match self.get(id) {
                Some(_) if now < at => self.wake_at(at),
                Some(dataset) => {
                    self.perform(Target::Source(id), DatasetAction::Probe(dataset.source.clone()), effects);
                    self.listings.insert(id, Listing { began_ms: now, ..Listing::default() });
                }
                None => {}
            }
        }
    }
}

impl Core {
    pub(super) fn follow_sources(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        let (mut pauses, mut outdated, mut wake) = (BTreeMap::new(), Vec::new(), Millis::MAX);
        for record in self.scheduled().filter(|record| record.can_restage()) {
            let Some(since) = record.entered(JobPhase::Admitted) else { continue };
            let kept_until =
                since.saturating_add(PATIENCE.saturating_pow(record.stage_in.restages).saturating_mul(PAUSE_MS.0));
            let mut is_outdated = false;
            for input in record.inputs.iter().filter(|input| input.follows_source()) {
                if now < kept_until {
                    wake = wake.min(kept_until);
                } else if let Some(used) = &input.link {
                    let newest = self.catalog.link_at(&used.path).and_then(|link| self.catalog.newest(link));
                    is_outdated |= newest.is_some_and(|newest| newest != used.version);
                } else if let Some(id) = input.dataset {
                    let pause = ((now - since) / WAIT_PER_PAUSE).clamp(PAUSE_MS.0, PAUSE_MS.1);
                    pauses.entry(id).and_modify(|least: &mut Millis| *least = pause.min(*least)).or_insert(pause);
                    is_outdated |=
                        self.catalog.listings.get(&id).is_some_and(|it| it.has_changed && it.began_ms > since);
                }
            }
            outdated.extend(is_outdated.then(|| record.key.clone()));
        }
        if wake < Millis::MAX {
            self.catalog.wake_at(wake);
        }
        self.catalog.relist(now, &pauses, effects);
        for key in outdated {
            self.touch(now, &key, effects, |job| job.outdate());
        }
    }
}

#[cfg(test)]
#[path = "relist_tests.rs"]
mod tests;
