//! The journaled records of datasets and prefetches.

use forebay_control::node::FaultClass;
use forebay_control::stager::Problem;
use forebay_types::{InodeId, Uuid};
use serde::{Deserialize, Serialize};

use super::{Link, Readers, Target};
use crate::core::effect::Probed;
use crate::core::ids::{Millis, dataset_id};

/// A selection of a source, and the user who reads it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug, Default)]
pub struct Source {
    pub uid: u32,
    pub gid: u32,
    /// The URI, with substitutions expanded.
    pub uri: String,
    /// Globs of the files to include.
    pub include: Vec<String>,
    /// Globs of the files to exclude.
    pub exclude: Vec<String>,
    /// The path of the link that shows it. Its versions are datasets of their own, because others may read them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<String>,
}

impl Source {
    /// Returns an id that all versions of this user's selection have in common.
    pub fn id(&self) -> Uuid {
        self.version_id("")
    }

    /// Returns the id of the dataset that holds one version.
    pub fn version_id(&self, pin: &str) -> Uuid {
        let pin = self.link.as_ref().map_or_else(|| pin.to_owned(), |path| format!("{pin}\0{path}"));
        dataset_id(self.uid, &self.uri, &self.include, &self.exclude, &pin)
    }

    /// Returns all of what is at the link's path, for the same user.
    pub(super) fn linked_path(&self) -> Self {
        Self { uid: self.uid, gid: self.gid, uri: self.link.clone().unwrap_or_default(), ..Self::default() }
    }
}

/// Where a dataset's data is, or is going.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Residency {
    /// It has no space reserved.
    Cold,
    /// Its space is reserved, and its recall is queued or running.
    Filling,
    /// All its data is in the hot tier.
    Hot,
    /// Its data is being freed. Its names stay.
    Evicting,
    /// Its names and data are being removed.
    Removing,
}

/// The tasks that run on a dataset.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Step {
    /// Create the files, without data. Count and hold those that are read in place.
    Import,
    /// Bring the data to the hot tier.
    Recall,
    /// Free the data, after making sure that it has a cold copy.
    Evict,
    /// Remove the directory.
    Remove,
    /// End the hold on files that are read in place.
    Release,
}

/// One version of one selection of a source, for one user.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Dataset {
    /// The name of its directory.
    pub id: Uuid,
    /// Where it comes from.
    pub source: Source,
    /// The probe that found this version; `None` after a restore, and for a directory that had no record.
    pub probed: Option<Probed>,
    /// Equal for all versions and users of the same selection.
    pub family: Uuid,
    /// Equal for all users of the same version of the same selection.
    pub content: Uuid,
    /// Its directory, once it is imported.
    pub inode: Option<InodeId>,
    /// Number of files and bytes, once it is imported.
    pub imported: Option<(u64, u64)>,
    /// Where its data is.
    pub residency: Residency,
    /// Bytes that were hot when its last task ended.
    pub hot_bytes: u64,
    /// Whether any of its data may be hot, for example because a job has read it on demand.
    pub has_data: bool,
    /// Whether its data is on the warm drives.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_warm: bool,
    /// Whether its eviction first tries to move the data there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub demotes: bool,
    /// If it is read in place: whether its hold may exist. It does exist while the dataset is imported.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_holding: bool,
    /// If it is read in place in a link: the link's source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub linked_from: Option<String>,
    /// Whether it stands for the hot data in a link's directory. Other paths have users' files, which stay hot.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_cache: bool,
    /// Bytes read from the cold tier by finished recalls.
    pub fetched_bytes: u64,
    /// The task that has been requested and has not ended. A restarted stager joins it.
    pub running: Option<Step>,
    /// Counts finished tasks, so that the next one gets a new id.
    pub round: u32,
    /// When the record was created.
    pub created_ms: Millis,
    /// When a probe last found this version to be the current one.
    pub listed_ms: Millis,
    /// When a job or prefetch last began or ceased to use it.
    pub used_ms: Millis,
    /// How many jobs and prefetches have used it.
    pub uses: u32,
    /// When a recall last found all its data hot; `None` if the next pass must check that again.
    pub verified_ms: Option<Millis>,
    /// Why its last import or recall failed.
    pub problem: Option<Problem>,
    /// Why its last eviction or removal failed.
    pub evict_problem: Option<Problem>,
    /// Consecutive failures of its tasks.
    pub tries: u32,
    /// No task starts before this time.
    pub retry_at_ms: Millis,
}

impl Dataset {
    pub(super) fn new(id: Uuid, source: Source, probed: Option<Probed>, now: Millis) -> Self {
        let shared = Source { uid: 0, ..source.clone() };
        Self {
            id,
            family: shared.id(),
            content: probed.as_ref().map_or(id, |probed| shared.version_id(&probed.pin)),
            source,
            has_data: probed.is_none(),
            inode: probed.as_ref().and_then(|probed| probed.in_place),
            probed,
            imported: None,
            residency: Residency::Cold,
            hot_bytes: 0,
            is_warm: false,
            demotes: false,
            is_holding: false,
            linked_from: None,
            is_cache: false,
            fetched_bytes: 0,
            running: None,
            round: 0,
            created_ms: now,
            listed_ms: now,
            used_ms: now,
            uses: 0,
            verified_ms: Some(now),
            problem: None,
            evict_problem: None,
            tries: 0,
            retry_at_ms: 0,
        }
    }

    /// Forgets what its directory contains, but not who staged it from where, so that its owner can still evict it.
    pub(crate) fn into_unchecked(mut self) -> Self {
        // A restore leaves holds as they are.
        if self.place().is_some() {
            self.count_again();
            return Self { round: self.round + 1, running: None, is_cache: false, ..self };
        }
        Self { round: self.round + 1, used_ms: self.used_ms, ..Self::new(self.id, self.source, None, self.created_ms) }
    }

    /// Returns its size, which is 0 until it is imported.
    pub fn bytes(&self) -> u64 {
        self.size().1
    }

    /// Returns its files and bytes. In place they are those of the last count.
    pub(super) fn size(&self) -> (u64, u64) {
        let counted = self.probed.as_ref().filter(|probed| probed.in_place.is_some());
        self.imported.or(counted.map(|probed| (probed.files, probed.bytes))).unwrap_or_default()
    }

    /// Returns who besides its user may read it.
    pub fn readers(&self) -> Readers {
        self.probed.as_ref().map_or(Readers::Owner, |probed| probed.readers)
    }

    /// Whether it has all its names, and keeps them.
    pub(crate) fn has_names(&self) -> bool {
        self.imported.is_some() && self.residency != Residency::Removing
    }

    /// Returns the problem that stops it until its user tries again.
    pub fn refusal(&self) -> Option<&Problem> {
        self.problem.as_ref().filter(|problem| problem.class == FaultClass::User)
    }

    pub(super) fn is_leaving(&self) -> bool {
        matches!(self.residency, Residency::Evicting | Residency::Removing)
    }

    /// Forgets the directory, which no longer exists.
    pub(super) fn lose_directory(&mut self) {
        (self.inode, self.imported, self.residency, self.hot_bytes) = (None, None, Residency::Cold, 0);
        self.is_warm = false;
    }
}

/// A request to keep a source hot without a job.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Prefetch {
    /// What to stage.
    pub source: Source,
    /// When the request ends; `None` for a pin.
    pub until_ms: Option<Millis>,
    /// For a `[[prestage]]` entry: the interval at which the source is listed again.
    pub refresh_ms: Option<Millis>,
    /// When the source must be listed.
    pub list_at_ms: Option<Millis>,
    /// The version that the last listing found.
    pub dataset: Option<Uuid>,
    /// Whether that version is known to be within the limits.
    pub admitted: bool,
    /// Why the source cannot be listed or kept.
    pub problem: Option<Problem>,
    /// The version that a pin belongs to, once it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<Uuid>,
}

impl Prefetch {
    /// Returns a pin of whichever version the source has when it is listed at `now`.
    pub(super) fn new(source: Source, now: Millis) -> Self {
        let (until_ms, refresh_ms, dataset, problem, version) = Default::default();
        Self { source, until_ms, refresh_ms, list_at_ms: Some(now), dataset, admitted: false, problem, version }
    }

    pub(super) fn id(&self) -> Uuid {
        self.version.unwrap_or_else(|| self.source.id())
    }

    /// Ties a user's pin to the version that was found for it.
    pub(super) fn keep_version(&mut self) {
        self.version = self.dataset.or(self.version).filter(|_| self.until_ms.is_none() && self.refresh_ms.is_none());
    }
}

/// An entry of the journal that belongs to no job.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
#[allow(clippy::large_enum_variant, reason = "most entries are datasets")]
pub enum Entry {
    /// A dataset.
    Dataset(Dataset),
    /// A prefetch.
    Prefetch(Prefetch),
    /// A link.
    Link(Link),
}

impl Entry {
    /// Returns the key of the entry.
    pub fn target(&self) -> Target {
        match self {
            Self::Dataset(dataset) => Target::Dataset(dataset.id),
            Self::Prefetch(prefetch) => Target::Prefetch(prefetch.id()),
            Self::Link(link) => Target::Link(link.id()),
        }
    }
}
