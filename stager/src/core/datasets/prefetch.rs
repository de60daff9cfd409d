//! Prefetches, pins and `[[prestage]]` entries: lists their sources, applies the users' limits, and ends them.

use std::collections::BTreeSet;

use forebay_control::node::FaultClass;
use forebay_control::stager::Problem;
use forebay_control::text::short_size;
use forebay_types::Uuid;

use super::{Catalog, Dataset, DatasetAction, Prefetch, Source, Target, too_large};
use crate::core::effect::{Effect, Probed};
use crate::core::ids::Millis;
use crate::core::policy::Policy;
use crate::core::stages::plan::user_problem;

/// Pause before a source that could not be reached is listed again.
const RETRY_MS: Millis = 10_000;

impl Catalog {
    /// Makes the `[[prestage]]` entries match the site's configuration.
    pub(crate) fn configure(&mut self, now: Millis, policy: &Policy) {
        self.configure_links(now, policy);
        let kept = |source: &Source| if source.link.is_some() { source.linked_path() } else { source.clone() };
        let is_configured = |id: &Uuid| policy.prestage.iter().any(|(source, _)| kept(source).id() == *id);
        let stale = self.prefetches.iter().filter(|(id, prefetch)| prefetch.refresh_ms.is_some() && !is_configured(id));
        for id in stale.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.end_prefetch(id);
        }
        for (source, refresh_ms) in &policy.prestage {
            let known = self.prefetches.get(&kept(source).id());
            self.put_prefetch(Prefetch {
                refresh_ms: Some(*refresh_ms),
                dataset: known.and_then(|known| known.dataset),
                admitted: known.is_some_and(|known| known.admitted),
                ..Prefetch::new(kept(source), now)
            });
        }
    }

    pub(super) fn put_prefetch(&mut self, prefetch: Prefetch) {
        let id = prefetch.id();
        self.prefetches.insert(id, prefetch);
        self.unsaved.insert(Target::Prefetch(id));
        self.dirty = true;
    }

    pub(super) fn end_prefetch(&mut self, id: Uuid) {
        self.prefetches.remove(&id);
        self.unsaved.insert(Target::Prefetch(id));
        self.dirty = true;
    }

    pub(super) fn drive_prefetches(&mut self, now: Millis, policy: &Policy, effects: &mut Vec<Effect>) {
        for id in self.prefetches.keys().copied().collect::<Vec<_>>() {
            let mut prefetch = self.prefetches[&id].clone();
            match prefetch.until_ms {
                Some(until) if until <= now => {
                    self.end_prefetch(id);
                    continue;
                }
                Some(until) => self.wake_at(until),
                None => {}
            }
            match prefetch.list_at_ms {
                Some(at) if now < at => self.wake_at(at),
                Some(_) if !self.in_flight.contains(&Target::Prefetch(id)) => {
                    self.perform(Target::Prefetch(id), DatasetAction::Probe(prefetch.source.clone()), effects);
                }
                _ => {}
            }
            let Some(dataset) = prefetch.dataset else { continue };
            if self.get(dataset).is_none() {
                // The dataset was being removed when the listing found it.
                (prefetch.dataset, prefetch.admitted, prefetch.list_at_ms) = (None, false, Some(now));
            } else if let Some(verdict) = self.judge(&prefetch, policy) {
                prefetch.admitted = verdict.is_ok();
                prefetch.dataset = prefetch.dataset.filter(|_| verdict.is_ok());
                prefetch.problem = verdict.err();
            } else {
                continue;
            }
            self.put_prefetch(prefetch);
        }
    }

    /// Decides whether a prefetch is within the limits, once its size is known.
    fn judge(&self, prefetch: &Prefetch, policy: &Policy) -> Option<Result<(), Problem>> {
        let (space, source) = (self.ledger.space.filter(|_| !prefetch.admitted)?, &prefetch.source);
        let (files, bytes) = self.get(prefetch.dataset?)?.imported?;
        if files == 0 && !(source.include.is_empty() && source.exclude.is_empty()) {
            let text = format!("the patterns select no file of {}", source.uri);
            return Some(Err(user_problem("E-IN-EMPTY", text, "write patterns relative to the source")));
        }
        if let Some(problem) = too_large(bytes, space, policy.high_percent) {
            return Some(Err(Problem { remedy: "ask for less with --include".into(), ..problem }));
        }
        let own = self.prefetches.values().filter(|other| other.admitted && other.source.uid == source.uid);
        let own: BTreeSet<Uuid> =
            own.filter_map(|other| other.dataset).filter(|id| prefetch.dataset != Some(*id)).collect();
        let kept: u64 = own.iter().filter_map(|id| self.get(*id)).map(Dataset::bytes).sum();
        let limit = space.percent(policy.pinned_percent_per_user);
        if source.uid == 0 || prefetch.refresh_ms.is_some() || kept + bytes <= limit {
            return Some(Ok(()));
        }
        let (bytes, kept, limit) = (short_size(bytes), short_size(kept), short_size(limit));
        let text = format!("{} has {bytes}, and you already keep {kept} of the {limit} that one user may", source.uri);
        Some(Err(user_problem("E-IN-QUOTA", text, "free some with 'forebay dataset unpin', or ask for less")))
    }

    /// Notes that a listing has found a version, and returns its dataset.
    pub(super) fn note_version(&mut self, now: Millis, source: &Source, probed: &Probed) -> Uuid {
        let id = source.version_id(&probed.pin);
        if self.get(id).is_none_or(|dataset| dataset.probed.is_none() && !dataset.is_leaving()) {
            let linked_from = probed.place().and_then(|(path, _)| self.link_at(path)).map(|it| it.source.uri.clone());
            let dataset = Dataset::new(id, source.clone(), Some(probed.clone()), now);
            self.datasets.insert(id, Dataset { linked_from, ..dataset });
        }
        self.edit(id, |dataset| dataset.note_listed(now, Some(probed)));
        id
    }

    /// Applies the result of listing a prefetch's source. After a failure the previous version stays.
    pub(super) fn listed(&mut self, now: Millis, id: Uuid, found: Result<Probed, Problem>) {
        let Some(mut prefetch) = self.prefetches.get(&id).cloned() else { return };
        prefetch.list_at_ms = prefetch.refresh_ms.map(|refresh| now.saturating_add(refresh.max(1)));
        match found {
            Ok(probed) => {
                self.end_prefetch(id);
                let id = self.note_version(now, &prefetch.source, &probed);
                self.edit(id, |dataset| {
                    dataset.begin_use(now);
                    dataset.verified_ms = None;
                    if probed.in_place.is_some() && dataset.running.is_none() {
                        dataset.count_again();
                    }
                });
                // A path may have grown.
                prefetch.admitted &= prefetch.dataset == Some(id) && probed.in_place.is_none();
                (prefetch.dataset, prefetch.problem) = (Some(id), None);
                prefetch.keep_version();
            }
            Err(problem) => {
                if problem.class != FaultClass::User {
                    prefetch.list_at_ms = Some(now + RETRY_MS);
                }
                prefetch.problem = Some(problem);
            }
        }
        self.put_prefetch(prefetch);
    }
}
