//! Datasets and the space of the hot tier.
//!
//! A [`Dataset`] is one version of one selection of a source, for one user. It is imported and recalled once, however
//! many jobs and [`Prefetch`]es refer to it. References are not stored with the dataset: each scheduling pass derives
//! them from the job records, so they cannot leak.
//!
//! A pass ([`schedule`]) lets dependent jobs resolve their inputs ([`upstream`]), grants space and picks what to evict
//! ([`space`], [`relief`]), starts the datasets' tasks ([`tasks`]), and drives the jobs whose datasets have changed.
//!
//! A path of the filesystem is a dataset that is read [`in_place`]. A [`Link`] shows a source's newest dataset at a path.

mod in_place;
mod link;
mod link_requests;
mod prefetch;
mod record;
mod refused;
mod relief;
mod relist;
mod requests;
mod schedule;
mod space;
mod tasks;
mod upstream;
mod warm;

use std::collections::{BTreeMap, BTreeSet};

use forebay_control::stager::Problem;
use forebay_types::{InodeId, Owner, TaskId, Uuid};
use forebay_wire::tier::Donor;
use forebay_wire::tier::Progress;

pub use in_place::below;
pub use link::{Change, Link, NO_PLACE, Readers, Show};
pub use record::{Dataset, Entry, Prefetch, Residency, Source, Step};
pub use requests::{canonical_source, canonical_uri};
pub use space::{Space, too_large};
pub(crate) use upstream::{UPSTREAM, overlap};

use crate::core::effect::{Effect, Probed};
use crate::core::ids::{JobKey, Millis};

/// What a dataset effect works on. Each target has at most one effect in flight.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Target {
    /// A dataset.
    Dataset(Uuid),
    /// A prefetch.
    Prefetch(Uuid),
    /// A link.
    Link(Uuid),
    /// The source of a dataset whose jobs wait.
    Source(Uuid),
    /// The space of the hot tier.
    Space,
    /// The directory of datasets.
    Inventory,
}

/// A request from the core to the daemon that belongs to no job.
#[derive(Clone, PartialEq, Debug)]
pub enum DatasetEffect {
    /// Write this entry to the journal.
    Store(Box<Entry>),
    /// Delete this target's entry from the journal.
    Forget(Target),
    /// Perform an action and reply once with [`DatasetInput::Answer`].
    Perform(Target, Box<DatasetAction>),
    /// Stop the target's task. Its effect still gets its reply.
    Cancel(Target),
}

/// An operation that the daemon performs for datasets.
#[derive(Clone, PartialEq, Debug)]
pub enum DatasetAction {
    /// Measure the hot tier, and tell the clients what is reserved.
    Measure {
        /// The scratch directories to measure, by job id and name.
        scratch: Vec<(u32, String)>,
        /// The users and groups whose quotas matter.
        owners: Vec<Owner>,
        /// The bytes that are reserved for scratch directories and not yet written.
        reserved_bytes: u64,
    },
    /// List the dataset directories that exist.
    Inventory,
    /// Probe a source as its user.
    Probe(Source),
    /// List a link's source for as many readers as it allows, and create the link's directory if it is missing.
    ListLink(Box<Link>),
    /// Change a link's directory.
    Show(Box<Show>),
    /// Start or join a task and poll it until it ends.
    Run {
        task: TaskId,
        /// What to do.
        step: Step,
        dataset: Box<Dataset>,
        /// For a recall: datasets that may already hold some of its objects.
        donors: Vec<Donor>,
    },
}

/// The reply to a successful [`DatasetAction`].
#[derive(Clone, PartialEq, Debug)]
pub enum DatasetAnswer {
    /// The space of the hot and the warm tier, the bytes in each job's measured scratch directories, and the space within
    /// each quota.
    Space([Space; 2], BTreeMap<u32, u64>, BTreeMap<Owner, Space>),
    /// The ids of the dataset directories.
    Inventory(Vec<Uuid>),
    /// The result of a probe.
    Probed(Probed),
    /// The result of listing a link's source, and the link's directory.
    Linked(Probed, InodeId),
    /// A link's directory has been changed.
    Shown(Box<Show>),
    /// The task finished in this directory.
    Finished(InodeId, Progress),
    /// The eviction has moved all data to the warm drives.
    Demoted,
    /// The dataset's directory does not exist, or is another one than was imported.
    Gone,
}

/// An event that concerns datasets.
#[derive(Clone, PartialEq, Debug)]
pub enum DatasetInput {
    /// An effect ended.
    Answer(Target, Result<DatasetAnswer, Problem>),
    /// A task reported progress.
    Progress(Target, Progress),
}

/// The records of all datasets and prefetches, and their in-memory state.
#[derive(Default)]
pub(crate) struct Catalog {
    datasets: BTreeMap<Uuid, Dataset>,
    prefetches: BTreeMap<Uuid, Prefetch>,
    links: BTreeMap<Uuid, Link>,
    link_state: link::LinkState,
    listings: BTreeMap<Uuid, relist::Listing>,
    in_flight: BTreeSet<Target>,
    /// Datasets whose task has been told to stop.
    stopping: BTreeSet<Uuid>,
    progress: BTreeMap<Uuid, Progress>,
    /// The job whose report counts the bytes of each recall in flight.
    payers: BTreeMap<Uuid, JobKey>,
    /// Entries that this step must journal.
    unsaved: BTreeSet<Target>,
    /// Datasets that have changed since their jobs were last driven.
    news: BTreeSet<Uuid>,
    ledger: space::Ledger,
    inventoried: bool,
    /// Jobs between `Resolving` and `Outgoing`, and those that have not dropped their holds yet.
    pub jobs: BTreeSet<JobKey>,
    /// Whether anything has happened that a pass must look at.
    pub dirty: bool,
    last_pass_ms: Millis,
    earliest_pass_ms: Millis,
    wake_ms: Option<Millis>,
}

impl Catalog {
    /// Takes over the journaled entries.
    pub fn restore(&mut self, entries: Vec<Entry>) {
        for entry in entries {
            match entry {
                Entry::Dataset(dataset) => drop(self.datasets.insert(dataset.id, dataset)),
                Entry::Prefetch(mut prefetch) => {
                    // Release 0.4.0 had one pin for each source.
                    let stored = prefetch.id();
                    prefetch.keep_version();
                    if prefetch.id() != stored {
                        self.unsaved.extend([stored, prefetch.id()].map(Target::Prefetch));
                    }
                    self.prefetches.insert(prefetch.id(), prefetch);
                }
                Entry::Link(mut link) => {
                    let was_listing = link.is_requested || link.refresh_ms.is_some() || link.latest.is_none();
                    link.list_at_ms = link.list_at_ms.or(was_listing.then_some(0));
                    self.links.insert(link.id(), link);
                }
            }
        }
        self.dirty = true;
    }

    /// Returns a dataset's record.
    pub fn get(&self, id: Uuid) -> Option<&Dataset> {
        self.datasets.get(&id)
    }

    /// Returns the progress of a dataset's task in flight.
    pub fn progress(&self, id: Uuid) -> Option<&Progress> {
        self.progress.get(&id)
    }

    /// Returns the bytes of a dataset that are known to be hot.
    pub fn hot_bytes(&self, dataset: &Dataset) -> u64 {
        let recalling = self.progress(dataset.id).filter(|_| dataset.running == Some(Step::Recall));
        dataset.hot_bytes.max(recalling.map_or(0, |progress| progress.done_bytes))
    }

    /// Whether a job's report counts the bytes of the dataset's recall in flight.
    pub fn is_payer(&self, id: Uuid, job: &JobKey) -> bool {
        self.payers.get(&id) == Some(job)
    }

    /// Notes that the eviction of a scratch has ended, and has freed `bytes`.
    pub fn note_evicted(&mut self, now: Millis, bytes: u64) {
        self.ledger.note_freed(now, bytes);
        // Whether more must go depends on the quotas as they are now.
        self.ledger.quotas.clear();
        self.dirty = true;
    }

    /// Returns the number of recalls in flight.
    pub fn recalls(&self) -> usize {
        let is_recall = |target: &&Target| match target {
            Target::Dataset(id) => self.get(*id).is_some_and(|dataset| dataset.running == Some(Step::Recall)),
            _ => false,
        };
        self.in_flight.iter().filter(is_recall).count()
    }

    /// Returns the time of the next pass.
    pub fn next_wake(&self) -> Option<Millis> {
        if self.dirty { Some(self.earliest_pass_ms) } else { self.wake_ms.map(|at| at.max(self.earliest_pass_ms)) }
    }

    fn wake_at(&mut self, at: Millis) {
        self.wake_ms = Some(self.wake_ms.map_or(at, |wake| wake.min(at)));
    }

    /// Changes a dataset's record, and arranges for the journal and the dataset's jobs to learn of it.
    fn edit(&mut self, id: Uuid, change: impl FnOnce(&mut Dataset)) {
        if let Some(dataset) = self.datasets.get_mut(&id) {
            change(dataset);
            self.link_state.has_news |= dataset.source.link.is_some();
            self.unsaved.insert(Target::Dataset(id));
            self.news.insert(id);
            self.dirty = true;
        }
    }

    fn perform(&mut self, target: Target, action: DatasetAction, effects: &mut Vec<Effect>) {
        self.in_flight.insert(target);
        effects.push(Effect::Dataset(DatasetEffect::Perform(target, Box::new(action))));
    }

    /// Emits the journal effects for everything that has changed.
    pub fn save(&mut self, effects: &mut Vec<Effect>) {
        for target in std::mem::take(&mut self.unsaved) {
            let entry = match target {
                Target::Dataset(id) => self.datasets.get(&id).cloned().map(Entry::Dataset),
                Target::Prefetch(id) => self.prefetches.get(&id).cloned().map(Entry::Prefetch),
                Target::Link(id) => self.links.get(&id).cloned().map(Entry::Link),
                Target::Source(_) | Target::Space | Target::Inventory => continue,
            };
            let effect = entry.map_or(DatasetEffect::Forget(target), |entry| DatasetEffect::Store(Box::new(entry)));
            effects.push(Effect::Dataset(effect));
        }
    }
}
