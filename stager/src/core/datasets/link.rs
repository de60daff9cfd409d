//! Links: directories that follow a source.
//!
//! Each listing of the source yields a version, which is a dataset with names only. The link's directory is then made
//! equal to it, unless a job reads that directory. Until it can be, new jobs get the version mounted in its place.
//!
//! A version is listed and imported as the widest [`Readers`] that the source allows. A directory is open only to those
//! who could read all that is in it, and who can read the source now.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use forebay_control::node::FaultClass;
use forebay_control::stager::Problem;
use forebay_types::{InodeId, Uuid};
use serde::{Deserialize, Serialize};

use super::schedule::Demands;
use super::{Catalog, Dataset, DatasetAction, DatasetAnswer, Source, Step, Target, below, overlap};
use crate::core::Core;
use crate::core::effect::{Effect, Probed};
use crate::core::ids::Millis;
use crate::core::record::Stage;

/// The code of a link whose directory cannot be made, or has been moved.
pub const NO_PLACE: &str = "E-LINK-PATH";
/// Pause after a failure that may pass.
const RETRY_MS: Millis = 10_000;
/// Pause after any other. A user's new link that has failed is forgotten then.
const REFUSED_MS: Millis = 60_000;
/// The most versions that keep the hot data of a file which a refresh replaces.
const KEEPERS_MAX: usize = 32;

/// Who may read a link or a version, besides its owner.
#[derive(Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub enum Readers {
    #[default]
    Owner,
    Group(u32),
    Everyone,
}

impl Readers {
    /// Returns the widest readers that are among both.
    fn and(self, other: Self) -> Self {
        match (self, other) {
            (Self::Everyone, rest) | (rest, Self::Everyone) => rest,
            _ if self == other => self,
            _ => Self::Owner,
        }
    }

    pub(crate) fn is_owner(&self) -> bool {
        *self == Self::Owner
    }
}

/// The journaled state of a link.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, Debug)]
pub struct Link {
    /// What it shows, for whom, and where.
    pub source: Source,
    /// The pause between listings; `None` if it is listed only on request.
    pub refresh_ms: Option<Millis>,
    /// Whether it is a `[[prestage]]` entry.
    pub is_configured: bool,
    pub list_at_ms: Option<Millis>,
    /// Whether its user waits for a listing.
    pub is_requested: bool,
    /// When the last listing succeeded.
    pub listed_ms: Option<Millis>,
    pub dir: Option<InodeId>,
    /// The source's key prefix.
    pub prefix: String,
    /// The version that the last listing found.
    pub latest: Option<Uuid>,
    /// The version that the directory equals; `None` while it changes.
    pub shown: Option<Uuid>,
    /// Who may read the source now.
    pub readers: Readers,
    /// Who may read all files in the directory; `None` before it has any.
    pub contents: Option<Readers>,
    /// The [`Show::open`] that was applied last.
    pub opened: Vec<(Option<Uuid>, Readers)>,
    pub is_removed: bool,
    /// The directory is not changed before this time.
    pub retry_at_ms: Millis,
    /// Why the last listing has failed.
    pub problem: Option<Problem>,
    /// Why the last change has failed.
    pub change_problem: Option<Problem>,
}

impl Link {
    /// Differs between users, so that no user can claim a path without the right to create it.
    pub fn id(&self) -> Uuid {
        self.source.linked_path().id()
    }

    /// Returns its path, as the nodes see it.
    pub fn path(&self) -> &str {
        self.source.link.as_deref().unwrap_or_default()
    }

    /// Returns the dataset that stands for its directory's hot data.
    pub(super) fn cache(&self) -> Option<Uuid> {
        Some(self.source.linked_path().version_id(&self.dir?.0.to_string()))
    }

    /// Forgets what its directory contains and who can read that.
    pub(crate) fn into_unchecked(self) -> Self {
        Self { latest: None, shown: None, contents: Some(Readers::Owner), opened: Vec::new(), ..self }
    }
}

/// What happens to the files of a link's directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    None,
    /// They become those of `version`. The versions in `keepers` get the hot data that this would drop.
    To {
        version: Uuid,
        keepers: Vec<Uuid>,
    },
    /// They are removed, with the directory.
    Remove,
}

/// A change of a link's directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Show {
    pub link: Uuid,
    pub path: String,
    pub dir: InodeId,
    /// The readers of the directory (`None`) and of each version. They are applied first.
    pub open: Vec<(Option<Uuid>, Readers)>,
    pub change: Change,
}

/// The first of the jobs that have named a link, and of those that read its directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct LinkJobs {
    pub any: u32,
    pub in_place: Option<u32>,
}

/// The links' in-memory state.
#[derive(Default)]
pub(super) struct LinkState {
    /// The jobs of each link, as of the last pass.
    pub jobs: BTreeMap<Uuid, LinkJobs>,
    /// The links whose effect in flight is a [`Show`].
    pub showing: BTreeSet<Uuid>,
    /// Whether the jobs that wait for a link must look again.
    pub has_news: bool,
}

impl Catalog {
    pub(super) fn edit_link(&mut self, id: Uuid, change: impl FnOnce(&mut Link)) {
        change(self.links.entry(id).or_default());
        self.unsaved.insert(Target::Link(id));
        (self.dirty, self.link_state.has_news) = (true, true);
    }

    /// Returns the link that a path is in.
    pub(crate) fn link_at(&self, path: &str) -> Option<&Link> {
        let contains = |link: &&Link| link.dir.is_some() && !link.is_removed && below(link.path(), path).is_some();
        self.links.values().filter(contains).max_by_key(|link| link.listed_ms)
    }

    /// Whether a link at, above or below a path is being changed.
    pub(crate) fn is_changing(&self, path: &str) -> bool {
        self.link_state.showing.iter().filter_map(|id| self.links.get(id)).any(|link| overlap(link.path(), path))
    }

    fn versions<'a>(&'a self, link: &'a Link) -> impl Iterator<Item = &'a Dataset> {
        self.datasets.values().filter(|it| it.source.uid == link.source.uid && it.source.link == link.source.link)
    }

    /// Returns the newest version that has its names.
    pub(super) fn newest(&self, link: &Link) -> Option<Uuid> {
        link.latest.filter(|id| self.get(*id).is_some_and(Dataset::has_names)).or(link.shown)
    }

    /// Returns the version of a link whose id starts with `wanted`.
    pub(crate) fn find_linked(&self, link: &Link, wanted: &str) -> Option<Uuid> {
        let named = self.versions(link).filter(|it| it.has_names()).map(|it| it.id);
        link.shown.into_iter().chain(named).find(|id| id.to_string().starts_with(wanted))
    }

    /// Returns why a link does not follow its source.
    pub(super) fn link_problem<'a>(&'a self, link: &'a Link) -> Option<&'a Problem> {
        let of_import = || self.get(link.latest?).filter(|it| it.imported.is_none())?.problem.as_ref();
        link.problem.as_ref().or(link.change_problem.as_ref()).or_else(of_import)
    }

    /// Returns the version that a job reads: the `wanted` one, or the newest. `None` if the job must wait.
    pub(crate) fn version_for(&self, link: &Link, wanted: Option<Uuid>) -> Result<Option<Uuid>, Problem> {
        let version = wanted.or_else(|| self.newest(link));
        let is_read = self.link_state.jobs.get(&link.id()).is_some_and(|jobs| jobs.in_place.is_some());
        let is_coming = version == link.latest && !is_read && link.change_problem.is_none();
        let is_open = link.opened.iter().any(|(opened, _)| *opened == version);
        if version.is_some() && (version == link.shown || (is_open && !is_coming)) {
            return Ok(version);
        }
        self.link_problem(link).filter(|problem| problem.class == FaultClass::User).cloned().map_or(Ok(None), Err)
    }

    /// Adds what the links want from their versions.
    pub(super) fn link_demands(&self, demands: &mut Demands) {
        for link in self.links.values() {
            for id in [link.latest, link.shown].into_iter().flatten() {
                let demand = demands.entry(id).or_default();
                demand.import |= link.latest == Some(id) && self.get(id).is_some_and(|it| it.imported.is_none());
                demand.protected |= link.shown != Some(id);
            }
        }
    }

    /// Removes the versions that no job has read and none can get any more.
    pub(super) fn remove_versions(&mut self, now: Millis, demands: &Demands) {
        let is_useless = |it: &&Dataset| {
            let is_idle = it.running.is_none() && !it.is_leaving() && it.retry_at_ms <= now;
            let has_link = || self.links.values().any(|link| link.source == it.source);
            it.source.link.is_some() && is_idle && !demands.contains_key(&it.id) && (it.uses == 0 || !has_link())
        };
        for id in self.datasets.values().filter(is_useless).map(|it| it.id).collect::<Vec<_>>() {
            self.displace(id, true);
        }
    }

    /// Returns the change that a link's directory needs, and who may read all its files meanwhile.
    fn due_show(&self, id: Uuid, link: &Link) -> Option<(Show, Option<Readers>)> {
        let (dir, jobs) = (link.dir?, self.link_state.jobs.get(&id));
        let is_free = link.contents.is_none() || jobs.is_none_or(|jobs| jobs.in_place.is_none());
        let newer = link.latest.filter(|_| is_free && link.shown != link.latest).and_then(|id| self.get(id));
        let (change, contents) = match newer.filter(|it| it.has_names()) {
            _ if link.is_removed => (if jobs.is_none() { Change::Remove } else { Change::None }, link.contents),
            Some(newer) => {
                let is_used = |it: &&Dataset| it.uses > 0 && it.has_names() && it.id != newer.id;
                let mut used: Vec<&Dataset> = self.versions(link).filter(is_used).collect();
                used.sort_by_key(|it| Reverse(it.used_ms));
                let keepers = used.iter().take(KEEPERS_MAX).map(|it| it.id).collect();
                let contents = link.contents.unwrap_or(Readers::Everyone).and(newer.readers());
                (Change::To { version: newer.id, keepers }, Some(contents))
            }
            None => (Change::None, link.contents),
        };
        let readers = if change == Change::Remove { Readers::Owner } else { link.readers };
        let mut open = vec![(None, contents.unwrap_or_default().and(readers))];
        for version in self.versions(link).filter(|it| it.imported.is_some() || it.probed.is_none()) {
            let of_source = if version.source == link.source { readers } else { Readers::Owner };
            open.push((Some(version.id), version.readers().and(of_source)));
        }
        let is_due = change != Change::None || open != link.opened;
        is_due.then(|| (Show { link: id, path: link.path().to_owned(), dir, open, change }, contents))
    }

    /// Whether the next pass changes the link's directory, or its readers.
    pub(super) fn is_show_due(&self, link: &Link) -> bool {
        link.change_problem.is_none() && self.due_show(link.id(), link).is_some()
    }

    fn drive_link(&mut self, now: Millis, id: Uuid, effects: &mut Vec<Effect>) {
        if self.links[&id].latest.is_some_and(|latest| self.get(latest).is_none()) {
            self.edit_link(id, |link| (link.latest, link.list_at_ms) = (None, Some(now)));
        }
        let link = self.links[&id].clone();
        let has_failed = link.list_at_ms.is_none();
        if link.dir.is_none() && (link.is_removed || has_failed) {
            if !link.is_removed && now < link.retry_at_ms {
                return self.wake_at(link.retry_at_ms);
            }
            if link.is_removed && link.listed_ms.is_some() {
                // A pin would keep looking for the path.
                let within = self.prefetches.iter().filter(|(_, it)| below(link.path(), &it.source.uri).is_some());
                let of_users = within.filter(|(_, it)| it.refresh_ms.is_none()).map(|(id, _)| *id);
                of_users.collect::<Vec<_>>().into_iter().for_each(|id| self.end_prefetch(id));
            }
            self.edit_link(id, |_| {});
            self.links.remove(&id);
            return;
        }
        match self.due_show(id, &link) {
            Some(_) if now < link.retry_at_ms => self.wake_at(link.retry_at_ms),
            Some((show, contents)) => {
                if let Change::To { keepers, .. } = &show.change {
                    keepers.iter().for_each(|keeper| self.edit(*keeper, |it| it.has_data = true));
                    self.edit_link(id, |link| (link.shown, link.contents) = (None, contents));
                }
                self.link_state.showing.insert(id);
                return self.perform(Target::Link(id), DatasetAction::Show(Box::new(show)), effects);
            }
            None => {}
        }
        // A source that keeps changing would otherwise never be shown.
        let latest = link.latest.and_then(|id| self.get(id));
        let is_importing = latest.is_some_and(|it| it.imported.is_none() && it.problem.is_none());
        match link.list_at_ms.filter(|_| !link.is_removed && !is_importing) {
            Some(at) if now < at => self.wake_at(at),
            Some(_) => {
                self.edit_link(id, |link| link.list_at_ms = None);
                self.perform(Target::Link(id), DatasetAction::ListLink(Box::new(link)), effects);
            }
            None => {}
        }
    }

    /// Applies the reply to a link's effect.
    pub(super) fn link_answered(&mut self, now: Millis, id: Uuid, answer: Result<DatasetAnswer, Problem>) {
        let was_showing = self.link_state.showing.remove(&id);
        let pause = |problem: &Problem| if problem.class == FaultClass::User { REFUSED_MS } else { RETRY_MS };
        if !was_showing {
            self.edit_link(id, |link| link.is_requested &= link.list_at_ms.is_some());
        }
        match answer {
            Ok(DatasetAnswer::Linked(probed, dir)) => self.link_listed(now, id, probed, dir),
            Ok(DatasetAnswer::Shown(show)) if show.change != Change::Remove => self.link_shown(now, *show),
            Ok(_) => self.lose_link_directory(now, id),
            Err(problem) if was_showing => self.edit_link(id, |link| {
                (link.retry_at_ms, link.change_problem) = (now + pause(&problem), Some(problem));
            }),
            Err(problem) => self.edit_link(id, |link| {
                if [NO_PLACE, "E-IN-403"].contains(&problem.code.as_str()) {
                    (link.readers, link.retry_at_ms) = (Readers::Owner, 0);
                }
                let is_refused = problem.class == FaultClass::User;
                if is_refused && link.dir.is_none() && !link.is_configured {
                    link.retry_at_ms = now + REFUSED_MS;
                } else if !is_refused || link.refresh_ms.is_some() {
                    link.list_at_ms.get_or_insert(now + pause(&problem).min(link.refresh_ms.unwrap_or(Millis::MAX)));
                }
                link.problem = Some(problem);
            }),
        }
    }

    fn lose_link_directory(&mut self, now: Millis, id: Uuid) {
        if let Some(cache) = self.links[&id].cache() {
            self.edit(cache, |cache| cache.is_cache = false);
        }
        self.edit_link(id, |link| {
            (link.dir, link.shown, link.contents, link.opened) = Default::default();
            (link.list_at_ms, link.change_problem) = (Some(now), None);
        });
    }

    fn link_listed(&mut self, now: Millis, id: Uuid, probed: Probed, dir: InodeId) {
        if self.links[&id].dir.is_some_and(|known| known != dir) {
            self.lose_link_directory(now, id);
        }
        let source = self.links[&id].source.clone();
        let version = self.note_version(now, &source, &probed);
        self.edit_link(id, |link| {
            (link.dir, link.latest, link.listed_ms, link.problem) = (Some(dir), Some(version), Some(now), None);
            link.list_at_ms = link.list_at_ms.or(link.refresh_ms.map(|refresh| now.saturating_add(refresh)));
            if link.readers != probed.readers {
                (link.readers, link.retry_at_ms) = (probed.readers, 0);
            }
            link.prefix.clone_from(&probed.prefix);
        });
        // Anyone may have read its files since they were last evicted.
        let path = source.linked_path();
        let in_place = Probed { files: probed.files, bytes: probed.bytes, ..Probed::of_path(path.uri.clone(), dir) };
        let cache = path.version_id(&in_place.pin);
        self.datasets.entry(cache).or_insert_with(|| Dataset::new(cache, path, Some(in_place.clone()), now));
        self.edit(cache, |cache| {
            (cache.is_cache, cache.has_data, cache.linked_from) = (true, true, Some(source.uri));
            (cache.inode, cache.probed) = (Some(dir), Some(in_place));
        });
    }

    fn link_shown(&mut self, now: Millis, Show { link: id, path, open, change, .. }: Show) {
        self.edit_link(id, |link| (link.opened, link.change_problem) = (open, None));
        let Change::To { version, .. } = change else { return };
        let contents = self.get(version).map(Dataset::readers).unwrap_or_default();
        self.edit_link(id, |link| (link.shown, link.contents) = (Some(version), Some(contents)));
        // A count in flight is followed by a recall, which finds the new files.
        let is_stale = |it: &&Dataset| it.overlaps(&path) && it.running != Some(Step::Import);
        for id in self.datasets.values().filter(is_stale).map(|it| it.id).collect::<Vec<_>>() {
            self.edit(id, Dataset::count_again);
        }
        let within = self.prefetches.values().filter(|prefetch| below(&path, &prefetch.source.uri).is_some());
        for prefetch in within.cloned().collect::<Vec<_>>() {
            self.put_prefetch(super::Prefetch { list_at_ms: Some(now), ..prefetch });
        }
    }
}

impl Core {
    /// Returns the jobs of each link. One that has named a directory above a link reads that link in place.
    pub(super) fn link_jobs(&self) -> BTreeMap<Uuid, LinkJobs> {
        let mut found = BTreeMap::new();
        let may_run = self.scheduled().filter(|it| it.awaits_ending() || it.next_attempt.is_some());
        for record in may_run.filter(|record| record.blocked.is_none()) {
            for input in record.inputs.iter().filter(|input| input.is_path() && input.skipped.is_none()) {
                let probed = input.probed.as_ref().filter(|_| record.stage > Stage::Resolving);
                let (path, is_mounted) = match (&input.link, probed) {
                    (Some(used), _) => (&used.path, used.mounted.is_some()),
                    (None, Some(probed)) => (&probed.prefix, false),
                    (None, None) => continue,
                };
                for (id, _) in self.catalog.links.iter().filter(|(_, link)| overlap(link.path(), path)) {
                    let jobs = found.entry(*id).or_insert(LinkJobs { any: record.key.job, in_place: None });
                    jobs.in_place = jobs.in_place.or((!is_mounted).then_some(record.key.job));
                }
            }
        }
        found
    }

    /// Lists the sources and changes the directories that are due, and drives the jobs that wait for that.
    pub(super) fn drive_links(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        if self.catalog.links.is_empty() && !self.catalog.link_state.has_news {
            return;
        }
        let jobs = self.link_jobs();
        let catalog = &mut self.catalog;
        catalog.link_state.has_news |= jobs != catalog.link_state.jobs;
        catalog.link_state.jobs = jobs;
        for id in catalog.links.keys().copied().collect::<Vec<_>>() {
            if !catalog.in_flight.contains(&Target::Link(id)) {
                catalog.drive_link(now, id, effects);
            }
        }
        if std::mem::take(&mut catalog.link_state.has_news) {
            let waiting = self.scheduled().filter(|record| record.stage == Stage::Resolving);
            let waiting = waiting.filter(|record| record.inputs.iter().any(|input| input.is_path()));
            let waiting: Vec<_> = waiting.map(|record| record.key.clone()).collect();
            self.drive_jobs(now, waiting.iter(), effects);
        }
    }
}

#[cfg(test)]
#[path = "link_tests.rs"]
mod tests;
