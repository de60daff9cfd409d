//! The requests of `forebay dataset`. Users see and change only their own datasets, and root all.

use std::cmp::Reverse;

use forebay_control::dataset::{DatasetReply, DatasetRequest, DatasetState, DatasetStatus};
use forebay_control::node::FaultClass;
use forebay_control::stager::{Problem, Refusal};
use forebay_directive::{Substitutions, Uri, ValueError};
use forebay_types::Uuid;

use super::schedule::Demands;
use super::{Dataset, Prefetch, Residency, Source};
use crate::core::Core;
use crate::core::ids::Millis;

/// Maximum number of prefetches and pins of one user.
const PREFETCHES_PER_USER: usize = 1_000;
/// Maximum bytes of a prefetch's patterns.
const PATTERNS_MAX_BYTES: usize = 16 << 10;
/// Minimum length of an abbreviated dataset id.
const ID_MIN_CHARS: usize = 6;

pub(super) fn refusal(exit_code: u8, code: &str, text: String) -> Refusal {
    Refusal { exit_code, code: code.into(), text }
}

fn is_named(target: &str, id: Option<Uuid>, source: &Source) -> bool {
    let by_id = target.len() >= ID_MIN_CHARS && id.is_some_and(|id| id.to_string().starts_with(target));
    by_id || (!source.uri.is_empty() && source.uri.trim_end_matches('/') == target.trim_end_matches('/'))
}

/// Checks a URI by the rules of an `in` line and returns it in the form that jobs use. `%` is an ordinary character.
pub fn canonical_uri(uri: &str) -> Result<String, String> {
    canonical(uri, Uri::parse)
}

/// [`canonical_uri`] that also takes a path.
pub fn canonical_source(source: &str) -> Result<String, String> {
    canonical(source, if source.starts_with('/') { Uri::parse_source } else { Uri::parse })
}

pub(super) fn check_patterns(source: &Source) -> Result<(), Refusal> {
    match source.include.iter().chain(&source.exclude).map(|glob| glob.len() + 1).sum::<usize>() {
        1.. if source.uri.starts_with('/') => {
            Err(refusal(2, "E-DIR-KEY", format!("{} is read in place; remove the patterns", source.uri)))
        }
        ..=PATTERNS_MAX_BYTES => Ok(()),
        _ => Err(refusal(2, "E-DIR-LIMIT", format!("the patterns exceed {PATTERNS_MAX_BYTES} bytes; use fewer"))),
    }
}

fn canonical(uri: &str, parse: fn(&str) -> Result<Uri, ValueError>) -> Result<String, String> {
    let (user, job_name, work_dir) = Default::default();
    let with = Substitutions { job: 0, array_job: None, array_task: None, user, job_name, work_dir };
    let parsed = parse(&uri.replace('%', "%%")).map_err(|error| error.to_string())?;
    Ok(parsed.resolve(&with).map_err(|error| error.to_string())?.to_string())
}

impl Core {
    /// Applies a request, and returns the target whose datasets the reply lists. The caller must then step the core.
    pub fn request_datasets(
        &mut self,
        now: Millis,
        (uid, gid): (u32, u32),
        request: DatasetRequest,
    ) -> Result<Option<String>, Refusal> {
        match request {
            DatasetRequest::List { target } => Ok(target),
            DatasetRequest::Prefetch { uri, include, exclude, keep_s } => {
                let until_ms = now.saturating_add(keep_s.max(1).saturating_mul(1000));
                self.prefetch(now, Source { uid, gid, uri, include, exclude, link: None }, Some(until_ms)).map(Some)
            }
            DatasetRequest::Pin { target } if target.contains("://") || target.starts_with('/') => {
                self.prefetch(now, Source { uid, gid, uri: target, ..Source::default() }, None).map(Some)
            }
            DatasetRequest::Pin { target } => self.pin(uid, &target).map(|()| Some(target)),
            DatasetRequest::Unpin { target } => {
                self.named(uid, &target)?;
                self.unpin(uid, &target).map(|()| Some(target))
            }
            DatasetRequest::Evict { target, remove } => self.evict(now, uid, &target, remove).map(|()| Some(target)),
            DatasetRequest::Link { uri, path, include, exclude, refresh_s } => {
                self.link(now, Source { uid, gid, uri, include, exclude, link: Some(path) }, refresh_s).map(Some)
            }
            DatasetRequest::Refresh { path } => self.refresh_link(now, uid, &path).map(|()| Some(path)),
            DatasetRequest::Unlink { path } => self.unlink(uid, &path).map(|()| Some(path)),
        }
    }

    fn prefetch(&mut self, now: Millis, mut source: Source, until_ms: Option<Millis>) -> Result<String, Refusal> {
        source.uri = canonical_source(&source.uri).map_err(|reason| refusal(2, "E-DIR-VALUE", reason))?;
        check_patterns(&source)?;
        let (uri, known) = (source.uri.clone(), self.catalog.prefetches.get(&source.id()));
        // A repeated prefetch never shortens the time, and leaves a pin pinned.
        let live = known.filter(|known| known.dataset.is_some() || known.list_at_ms.is_some());
        let until_ms = live.map_or(until_ms, |known| Some(known.until_ms?.max(until_ms?)));
        let refresh_ms = known.and_then(|known| known.refresh_ms);
        self.add(Prefetch { until_ms, refresh_ms, ..Prefetch::new(source, now) })?;
        Ok(uri)
    }

    fn add(&mut self, prefetch: Prefetch) -> Result<(), Refusal> {
        let (id, uid) = (prefetch.id(), prefetch.source.uid);
        let others = self.catalog.prefetches.iter().filter(|(key, other)| other.source.uid == uid && **key != id);
        if others.count() >= PREFETCHES_PER_USER {
            let text = format!("you have {PREFETCHES_PER_USER} prefetches and pins; end some: forebay dataset unpin");
            return Err(refusal(4, "E-IN-QUOTA", text));
        }
        self.catalog.put_prefetch(prefetch);
        Ok(())
    }

    /// Returns the caller's datasets that a target names. Fails if it names neither a dataset nor a prefetch.
    fn named(&self, uid: u32, target: &str) -> Result<Vec<Uuid>, Refusal> {
        let is_meant = |id, source: &Source| (uid == 0 || uid == source.uid) && is_named(target, id, source);
        let named = self.catalog.datasets.values().filter(|dataset| is_meant(Some(dataset.id), &dataset.source));
        let ids: Vec<Uuid> = named.map(|dataset| dataset.id).collect();
        if ids.is_empty() && !self.catalog.prefetches.values().any(|prefetch| is_meant(None, &prefetch.source)) {
            let text = format!("you have no dataset {target:?}; 'forebay dataset list' shows yours");
            return Err(refusal(2, "E-DATASET-UNKNOWN", text));
        }
        Ok(ids)
    }

    /// Pins one version, without listing its source again.
    fn pin(&mut self, uid: u32, target: &str) -> Result<(), Refusal> {
        for id in self.named(uid, target)? {
            let Some(dataset) = self.catalog.get(id).filter(|dataset| dataset.probed.is_some()) else {
                return Err(refusal(
                    2,
                    "E-DATASET-UNKNOWN",
                    format!("the version of {id} is unknown; pin it by its URI"),
                ));
            };
            let pin = Prefetch::new(dataset.source.clone(), 0);
            self.add(Prefetch { list_at_ms: None, dataset: Some(id), version: Some(id), ..pin })?;
        }
        Ok(())
    }

    fn unpin(&mut self, uid: u32, target: &str) -> Result<(), Refusal> {
        let is_meant = |p: &&Prefetch| (uid == 0 || uid == p.source.uid) && is_named(target, p.dataset, &p.source);
        let meant: Vec<&Prefetch> = self.catalog.prefetches.values().filter(is_meant).collect();
        if !meant.is_empty() && meant.iter().all(|prefetch| prefetch.refresh_ms.is_some()) {
            let text = format!("{target} is a [[prestage]] entry; remove it from site.toml and restart the stager");
            return Err(refusal(2, "E-DATASET-BUSY", text));
        }
        for id in meant.iter().filter(|it| it.refresh_ms.is_none()).map(|it| it.id()).collect::<Vec<_>>() {
            self.catalog.end_prefetch(id);
        }
        Ok(())
    }

    fn evict(&mut self, now: Millis, uid: u32, target: &str, remove: bool) -> Result<(), Refusal> {
        let (ids, demands) = (self.named(uid, target)?, self.demands(now));
        for id in &ids {
            let is_pinned = self.catalog.prefetches.values().any(|it| it.dataset == Some(*id) && it.until_ms.is_none());
            let remedy = match demands.get(id) {
                _ if self.catalog.get(*id).is_some_and(|dataset| !dataset.is_spare()) => {
                    "it is a path of the filesystem; unpin it, and use forebay fs evict".to_owned()
                }
                Some(demand) if !demand.jobs.is_empty() => format!("job {} uses it; wait for it", demand.jobs[0].job),
                Some(demand) if demand.protected && !is_pinned => "its link is about to show it; wait".to_owned(),
                Some(demand) if demand.protected => format!("it is pinned; first run: forebay dataset unpin {id}"),
                _ => continue,
            };
            return Err(refusal(2, "E-DATASET-BUSY", format!("dataset {id} is not evicted: {remedy}")));
        }
        self.unpin(uid, target)?;
        for id in ids {
            // A recall in flight must stop first, which the next pass requests.
            let is_linked = self.catalog.get(id).is_some_and(|dataset| dataset.is_cache);
            self.catalog.displace(id, remove && !is_linked);
            self.catalog.edit(id, |dataset| (dataset.retry_at_ms, dataset.evict_problem) = (0, None));
        }
        Ok(())
    }

    /// Lists the caller's datasets and prefetches, or those that `target` names.
    pub fn list_datasets(&mut self, now: Millis, uid: u32, target: Option<&str>) -> DatasetReply {
        let demands = self.demands(now);
        let catalog = &self.catalog;
        let is_shown = |id, source: &Source| {
            (uid == 0 || uid == source.uid) && target.is_none_or(|target| is_named(target, id, source))
        };
        let shown = catalog.datasets.values().filter(|dataset| is_shown(Some(dataset.id), &dataset.source));
        let mut datasets: Vec<_> = shown.map(|dataset| self.dataset_status(now, dataset, &demands)).collect();
        let unlisted = catalog.prefetches.values().filter(|p| p.dataset.is_none() && is_shown(None, &p.source));
        datasets.extend(unlisted.map(|prefetch| {
            let has_failed = prefetch.problem.as_ref().is_some_and(|problem| problem.class == FaultClass::User);
            let state = if has_failed { DatasetState::Failed } else { DatasetState::Listing };
            status(now, &prefetch.source, state, Some(prefetch))
        }));
        datasets.sort_by(|a, b| (&a.uri, a.uid, Reverse(a.created_s)).cmp(&(&b.uri, b.uid, Reverse(b.created_s))));
        let space = catalog.ledger.space.unwrap_or_default();
        let (reserved_bytes, links) = (catalog.ledger.reserved_bytes, catalog.list_links(uid, target));
        DatasetReply {
            datasets,
            links,
            capacity_bytes: space.total_bytes,
            used_bytes: space.used_bytes(),
            reserved_bytes,
        }
    }

    fn dataset_status(&self, now: Millis, dataset: &Dataset, demands: &Demands) -> DatasetStatus {
        let (catalog, demand) = (&self.catalog, demands.get(&dataset.id));
        let mut requests = [dataset.id, dataset.source.id()].into_iter().filter_map(|id| catalog.prefetches.get(&id));
        let prefetch = requests.find(|prefetch| prefetch.dataset == Some(dataset.id));
        let is_wanted = demand.is_some_and(|demand| demand.import);
        let state = match dataset.residency {
            Residency::Evicting | Residency::Removing => DatasetState::Evicting,
            _ if dataset.refusal().is_some() => DatasetState::Failed,
            _ if (is_wanted && dataset.imported.is_none()) || prefetch.is_some_and(|p| !p.admitted) => {
                DatasetState::Listing
            }
            Residency::Hot => DatasetState::Hot,
            Residency::Filling => DatasetState::Staging,
            Residency::Cold if is_wanted => DatasetState::Waiting,
            Residency::Cold if dataset.is_cache && dataset.hot_bytes >= dataset.bytes().max(1) => DatasetState::Hot,
            Residency::Cold => DatasetState::Cold,
        };
        let base = status(now, &dataset.source, state, prefetch);
        DatasetStatus {
            id: dataset.id.to_string(),
            created_s: Some(dataset.created_ms / 1000),
            used_s: Some(dataset.used_ms / 1000),
            files: dataset.size().0,
            bytes: dataset.bytes(),
            hot_bytes: catalog.hot_bytes(dataset),
            fetched_bytes: dataset.fetched_bytes,
            jobs: demand.map_or(0, |demand| demand.jobs.len() as u32),
            problem: dataset
                .problem
                .as_ref()
                .or(dataset.evict_problem.as_ref())
                .or(base.problem.as_ref())
                .map(for_command),
            left_out: dataset.probed.as_ref().map(|probed| probed.left_out.clone()).unwrap_or_default(),
            ..base
        }
    }
}

/// Rewords a remedy that was written for a job's directive, for the user of `forebay dataset`.
pub(super) fn for_command(problem: &Problem) -> Problem {
    let remedy = problem.remedy.replace("the directive", "the URL").replace("exclude=", "--exclude");
    let remedy =
        remedy.replace("include=, capacity= or ready=none", "--include").replace("source or destination", "source");
    Problem { remedy, ..problem.clone() }
}

fn status(now: Millis, source: &Source, state: DatasetState, prefetch: Option<&Prefetch>) -> DatasetStatus {
    DatasetStatus {
        id: String::new(),
        uri: source.uri.clone(),
        include: source.include.clone(),
        exclude: source.exclude.clone(),
        link: source.link.clone(),
        uid: source.uid,
        created_s: None,
        used_s: None,
        state,
        files: 0,
        bytes: 0,
        hot_bytes: 0,
        fetched_bytes: 0,
        jobs: 0,
        pinned: prefetch.is_some_and(|prefetch| prefetch.until_ms.is_none()),
        keep_s: prefetch.and_then(|prefetch| prefetch.until_ms).map(|until| until.saturating_sub(now) / 1000),
        problem: prefetch.and_then(|prefetch| prefetch.problem.as_ref()).map(for_command),
        left_out: Vec::new(),
    }
}

#[cfg(test)]
#[path = "requests_tests.rs"]
mod tests;
