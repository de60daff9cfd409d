//! The test world's model of the dataset directories and the hot tier. Every dataset has 1,000 bytes, which datasets
//! with the same contents share.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{InodeId, Owner, Uuid};

use super::datasets::{
    Change, Dataset, DatasetAction, DatasetAnswer, DatasetEffect, DatasetInput, Entry, Readers, Space, Step, Target,
};
use super::world::{AfterEffect, World, finished, infra};
use super::{Answer, Failure, Input, Probed};

pub struct TierModel {
    pub total_bytes: u64,
    /// Bytes of files that are no datasets.
    pub other_bytes: u64,
    /// The part of them that is in views, which an eviction frees.
    pub scratch_bytes: BTreeMap<String, u64>,
    /// If set, a recall that does not fit is refused, and these bytes are reported as free but take no data. Otherwise
    /// such a recall fails the test.
    pub unusable_bytes: Option<u64>,
    /// The bytes that unfinished recalls have stored.
    pub partly_hot: BTreeMap<Uuid, u64>,
    /// Limits on all used bytes.
    pub quotas: BTreeMap<Owner, u64>,
    /// What the clients were told to leave free.
    pub reserved_bytes: u64,
    /// If set, dataset effects stay pending until the test performs them.
    pub manual: bool,
    pub pending: Vec<(Target, DatasetAction)>,
    /// The version that every source has.
    pub pin: String,
    pub probes: u32,
    pub directories: BTreeMap<Uuid, InodeId>,
    /// The hot datasets, with their contents.
    pub hot: BTreeMap<Uuid, Uuid>,
    /// The size of the warm drives, and their datasets.
    pub warm_bytes: u64,
    pub warm: BTreeSet<Uuid>,
    /// The tasks that have run, with their sources.
    pub tasks: Vec<(Step, String)>,
    /// Who may read every source.
    pub readers: Readers,
    /// The version that each link's directory has, and the readers of the directories.
    pub shown: BTreeMap<String, Uuid>,
    pub opened: BTreeMap<Option<Uuid>, Readers>,
    /// The datasets that hold their paths.
    pub holding: BTreeSet<Uuid>,
    paths: BTreeMap<String, InodeId>,
    journal: BTreeMap<Target, Entry>,
    inodes: u64,
}

impl Default for TierModel {
    fn default() -> Self {
        let (pending, directories, hot, tasks, journal) = Default::default();
        let (total_bytes, pin) = (1 << 50, "p".into());
        Self {
            total_bytes,
            other_bytes: 0,
            unusable_bytes: None,
            partly_hot: BTreeMap::new(),
            warm_bytes: 0,
            warm: BTreeSet::new(),
            scratch_bytes: BTreeMap::new(),
            quotas: BTreeMap::new(),
            reserved_bytes: 0,
            manual: false,
            pending,
            pin,
            probes: 0,
            directories,
            hot,
            tasks,
            readers: Readers::Owner,
            shown: BTreeMap::new(),
            opened: BTreeMap::new(),
            holding: BTreeSet::new(),
            paths: BTreeMap::new(),
            journal,
            inodes: 0,
        }
    }
}

impl TierModel {
    pub fn take(&mut self, effect: DatasetEffect) {
        match effect {
            DatasetEffect::Store(entry) => drop(self.journal.insert(entry.target(), *entry)),
            DatasetEffect::Forget(target) => drop(self.journal.remove(&target)),
            DatasetEffect::Perform(target, action) => {
                assert!(self.pending.iter().all(|(other, _)| *other != target), "two effects for {target:?}");
                self.pending.push((target, *action));
            }
            DatasetEffect::Cancel(_) => {}
        }
    }

    /// Changes the journal as a restore of the filesystem does.
    pub fn note_restore(&mut self) {
        for entry in self.journal.values_mut() {
            if let Entry::Dataset(dataset) = entry {
                *dataset = dataset.clone().into_unchecked();
            }
        }
    }

    /// Loses the pending effects, and returns the journal's entries as a restart reads them.
    pub fn recover(&mut self) -> Vec<Entry> {
        self.pending.clear();
        self.journal
            .values()
            .map(|entry| serde_json::from_slice(&serde_json::to_vec(entry).unwrap()).unwrap())
            .collect()
    }

    pub fn ensure(&mut self, dataset: Uuid) -> InodeId {
        self.inodes += 1;
        *self.directories.entry(dataset).or_insert(InodeId(self.inodes))
    }

    pub fn inode_of(&mut self, path: &str) -> InodeId {
        self.inodes += 1;
        *self.paths.entry(path.into()).or_insert(InodeId(self.inodes))
    }

    pub fn used_bytes(&self) -> u64 {
        let whole = 1000 * self.hot.values().collect::<BTreeSet<_>>().len() as u64;
        self.other_bytes + whole + self.partly_hot.values().sum::<u64>()
    }

    /// Returns the sources on which a task has run, in order.
    pub fn sources(&self, step: Step) -> Vec<&str> {
        self.tasks.iter().filter(|(ran, _)| *ran == step).map(|(_, uri)| uri.as_str()).collect()
    }
}

impl World {
    /// Performs one dataset effect.
    pub fn perform_for_dataset(&mut self, index: usize, then: AfterEffect) {
        let (target, action) = self.tier.pending[index].clone();
        let answer = match action {
            DatasetAction::Measure { reserved_bytes, .. } => {
                self.tier.reserved_bytes = reserved_bytes;
                let total_bytes = self.tier.total_bytes;
                let space = Space { total_bytes, free_bytes: total_bytes - self.tier.used_bytes() };
                let within = |(owner, limit): (&Owner, &u64)| {
                    (*owner, Space { total_bytes: *limit, free_bytes: limit.saturating_sub(self.tier.used_bytes()) })
                };
                let total_bytes = self.tier.warm_bytes;
                let warm = Space { total_bytes, free_bytes: total_bytes - 1000 * self.tier.warm.len() as u64 };
                Ok(DatasetAnswer::Space([space, warm], BTreeMap::new(), self.tier.quotas.iter().map(within).collect()))
            }
            DatasetAction::Inventory => Ok(DatasetAnswer::Inventory(self.tier.directories.keys().copied().collect())),
            DatasetAction::Probe(source) => self.probe(&source.uri, false).map(|answer| match answer {
                Answer::Probed(probed) => DatasetAnswer::Probed(probed),
                other => panic!("{other:?}"),
            }),
            DatasetAction::ListLink(link) => self.probe(&link.source.uri, false).map(|answer| {
                let (Answer::Probed(probed), readers) = (answer, self.tier.readers) else { panic!("no probe") };
                let probed = Probed { pin: format!("{} {readers:?}", probed.pin), readers, ..probed };
                DatasetAnswer::Linked(probed, self.tier.inode_of(link.path()))
            }),
            DatasetAction::Show(show) => {
                self.tier.opened.extend(show.open.iter().copied());
                match show.change {
                    Change::None => {}
                    Change::To { version, .. } => {
                        assert!(self.tier.directories.contains_key(&version), "{version} is shown without its names");
                        self.tier.shown.insert(show.path.clone(), version);
                    }
                    Change::Remove => drop(self.tier.shown.remove(&show.path)),
                }
                Ok(DatasetAnswer::Shown(show))
            }
            DatasetAction::Run { step, dataset, .. } => self.run_for_dataset(step, &dataset),
        };
        match then {
            AfterEffect::Again => {}
            AfterEffect::Lost => self.restart(),
            AfterEffect::Answered | AfterEffect::AnsweredTwice => {
                self.tier.pending.remove(index);
                self.input(Input::Dataset(DatasetInput::Answer(target, answer)));
            }
        }
    }

    fn run_for_dataset(&mut self, step: Step, dataset: &Dataset) -> Result<DatasetAnswer, Failure> {
        let is_held = self.holds.iter().any(|(held, _)| *held == dataset.id);
        if (self.store_down && step != Step::Remove) || (is_held && matches!(step, Step::Evict | Step::Remove)) {
            return Err(infra());
        }
        let tier = &mut self.tier;
        match (step, dataset.place()) {
            (Step::Import, None) => drop(tier.ensure(dataset.id)),
            (Step::Import, Some(_)) => drop(tier.holding.insert(dataset.id)),
            (Step::Release, _) => drop(tier.holding.remove(&dataset.id)),
            (Step::Evict | Step::Remove, _) => assert!(!tier.holding.contains(&dataset.id), "it holds itself"),
            (Step::Recall, _) => {}
        }
        let dir = dataset.place().map(|(_, inode)| inode).or(tier.directories.get(&dataset.id).copied());
        let Some(dir) = dir else { return Ok(DatasetAnswer::Gone) };
        if step == Step::Evict && dataset.demotes && 1000 * (tier.warm.len() as u64 + 1) <= tier.warm_bytes {
            tier.hot.remove(&dataset.id);
            tier.warm.insert(dataset.id);
            return Ok(DatasetAnswer::Demoted);
        }
        let missing = 1000 - tier.partly_hot.get(&dataset.id).unwrap_or(&0);
        let overfills = |unusable: u64| tier.used_bytes() + missing + unusable > tier.total_bytes;
        if step == Step::Recall && tier.unusable_bytes.is_some_and(overfills) {
            return Err(Failure { code: "E-INFRA-SPACE".into(), ..infra() });
        }
        tier.partly_hot.remove(&dataset.id);
        tier.warm.remove(&dataset.id);
        tier.tasks.push((step, dataset.source.uri.clone()));
        let (before, mut done) = (tier.used_bytes(), finished(10, 1000));
        match step {
            Step::Import if dataset.source.include == ["nothing"] => done = finished(0, 0),
            Step::Import if dataset.place().is_some() && !tier.hot.contains_key(&dataset.id) => done.done_bytes = 0,
            Step::Import | Step::Release => {}
            Step::Recall => drop(tier.hot.insert(dataset.id, dataset.content)),
            Step::Evict | Step::Remove => drop(tier.hot.remove(&dataset.id)),
        }
        if step == Step::Remove {
            tier.directories.remove(&dataset.id);
        }
        assert!(tier.used_bytes() <= tier.total_bytes, "the recall of {} overfills the hot tier", dataset.source.uri);
        done.moved_bytes = tier.used_bytes().saturating_sub(before);
        Ok(DatasetAnswer::Finished(dir, done))
    }
}
