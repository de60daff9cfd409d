//! Which version of its source an input is: the newest, one that `version=` names, or one of a link's.

use forebay_control::stager::Problem;
use forebay_types::{FsId, InodeId, Uuid};
use serde::{Deserialize, Serialize};

use crate::core::datasets::below;
use crate::core::effect::Slot;
use crate::core::ids::dataset_id;
use crate::core::live::SharedProbe;
use crate::core::reconciler::Reconciler;
use crate::core::record::{InputRecord, Record, Release, Stage};
use crate::core::stages::plan::user_problem;
use crate::core::stages::relief::Pushback;
use crate::fs::DATASETS;

/// The link that an input is in.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct LinkUse {
    pub path: String,
    pub dir: InodeId,
    pub version: Uuid,
    /// If the link's directory has another version: the input's path in the version's own directory.
    pub mounted: Option<String>,
}

fn version_directory(mount: &str, version: Uuid) -> String {
    format!("{}{DATASETS}/{version}", mount.trim_end_matches('/'))
}

impl InputRecord {
    /// Whether it is a path of the filesystem, which is read in place.
    pub(in crate::core) fn is_path(&self) -> bool {
        self.uri.starts_with('/')
    }

    /// Returns what is probed.
    pub(in crate::core) fn source(&self) -> &str {
        self.link.as_ref().and_then(|used| used.mounted.as_deref()).unwrap_or(&self.uri)
    }

    /// Returns the id of the version that the job reads. A path has one only in a link.
    pub(in crate::core) fn version(&self) -> Option<String> {
        let dataset = if self.is_path() { self.link.as_ref().map(|used| used.version) } else { self.dataset };
        let snapshot = self.probed_snapshot().map(|found| format!("snapshot-{}", found.id));
        dataset.filter(|_| self.skipped.is_none()).map(|id| id.to_string()).or(snapshot)
    }

    /// Derives its dataset or snapshot from its probe.
    pub(in crate::core) fn resolve(&mut self, uid: u32) {
        if !self.is_path() {
            self.pin_generation();
        }
        self.snapshot = self.probed_snapshot().map(|snapshot| FsId(FsId::FIRST_SNAPSHOT.0 | snapshot.id));
        let staged = self.probed.as_ref().filter(|probed| probed.snapshot.is_none());
        self.dataset = staged.map(|probed| dataset_id(uid, &self.uri, &self.include, &self.exclude, &probed.pin));
    }

    /// Returns a path of its data on the nodes that needs no view.
    pub(in crate::core) fn fixed_path(&self, mount: &str) -> Option<String> {
        let probed = self.probed.as_ref()?;
        let path = match (&probed.snapshot, &probed.file) {
            _ if self.is_path() => self.source().to_owned(),
            (Some(found), _) => format!("{}/.snapshots/{}/{}", mount.trim_end_matches('/'), found.name, probed.prefix),
            (None, file) => format!("{}/{}", version_directory(mount, self.dataset?), file.as_deref().unwrap_or("")),
        };
        Some(path.trim_end_matches('/').to_owned())
    }

    /// The problem of a `version=` that cannot be read.
    pub(in crate::core) fn lacks_version(&self, cause: &str) -> Problem {
        let text = format!("version {} of {} is gone: {cause}", self.wanted.as_deref().unwrap_or_default(), self.uri);
        user_problem("E-IN-VERSION", text, "name one that 'forebay dataset list' shows, or remove version=")
    }
}

impl Record {
    /// Returns the value of [`forebay_directive::mark::LINK_MOUNTS_VARIABLE`].
    pub(in crate::core) fn link_mounts(&self, mount: &str) -> String {
        let used = self.inputs.iter().filter(|input| input.skipped.is_none()).filter_map(|input| input.link.as_ref());
        let lines =
            |used: &LinkUse| format!("{}\n{}\n{}", version_directory(mount, used.version), used.path, used.dir.0);
        let mut mounts: Vec<String> = used.filter(|used| used.mounted.is_some()).map(lines).collect();
        mounts.sort();
        mounts.dedup();
        mounts.join("\n")
    }

    /// Returns the part of a manifest's label that names the inputs' versions.
    pub(in crate::core) fn versions_label(&self) -> String {
        let versions = self.inputs.iter().filter_map(|input| Some(format!(" {}={}", input.name, input.version()?)));
        let versions: String = versions.collect();
        if versions.is_empty() { versions } else { format!(", inputs{versions}") }
    }
}

impl Reconciler<'_> {
    /// Chooses an input's version and probes it. Returns whether that is done, or the job goes without the input.
    pub(in crate::core) fn find_input(&mut self, index: usize) -> bool {
        let slot = Slot::Probe(index as u32);
        while self.record.inputs[index].skipped.is_none() {
            // The probe in flight is of the version that was chosen before.
            if self.record.inputs[index].probed.is_none() && self.live.runs(&self.record.key, slot) {
                return false;
            }
            let is_path = self.record.inputs[index].is_path();
            match if is_path { self.choose_linked(index) } else { self.choose_dataset(index).map(|()| true) } {
                Ok(false) => return false,
                Ok(true) if self.record.inputs[index].probed.is_some() => break,
                Ok(true) => self.want_probe(index),
                Err(problem) => {
                    self.record.inputs[index].probed = None;
                    self.input_refused(slot, problem);
                    self.wake_at(self.now);
                }
            }
            if self.record.inputs[index].probed.is_none() {
                return self.record.inputs[index].skipped.is_some();
            }
        }
        true
    }

    /// Finds the version that a URL's `version=` names: among the user's datasets, or else at the source.
    fn choose_dataset(&mut self, index: usize) -> Result<(), Problem> {
        let (uid, input) = (self.record.seen.uid, &mut self.record.inputs[index]);
        let Some(wanted) = input.wanted.clone().filter(|_| input.dataset.is_none()) else { return Ok(()) };
        if let Some(dataset) = self.catalog.find_version(uid, input, &wanted) {
            input.uri.clone_from(&dataset.source.uri);
            (input.probed, input.dataset, input.is_earlier) = (dataset.probed.clone(), Some(dataset.id), true);
            return Ok(());
        }
        let mut found = input.clone();
        found.resolve(uid);
        match found.version().filter(|version| !version.starts_with(&wanted)) {
            Some(now) => Err(input.lacks_version(&format!("you have no such dataset, and the source is now {now}"))),
            None => Ok(()),
        }
    }

    /// Chooses the version of the link that a path is in, if any. Returns false while the job must wait for a link.
    fn choose_linked(&mut self, index: usize) -> Result<bool, Problem> {
        let (catalog, input) = (self.catalog, &self.record.inputs[index]);
        if input.link.is_some() {
            return Ok(true);
        }
        // The path may be missing in the link's directory, or lead there through a symlink.
        let path = input.probed.as_ref().map_or(&input.uri, |probed| &probed.prefix);
        let Some((link, dir)) = catalog.link_at(path).and_then(|link| Some((link, link.dir?))) else {
            if input.wanted.is_some() && input.probed.is_some() {
                let text = format!("{} is in no link, so it has no versions", input.uri);
                return Err(user_problem("E-IN-VERSION", text, "remove version=, or name a snapshot"));
            }
            return Ok(!catalog.is_changing(path));
        };
        let shared = self.record.seen.array_key().filter(|_| self.record.round == 0).map(|it| (it, link.path().into()));
        let of_array = match shared.as_ref().and_then(|key| self.live.array_probes.get(key)) {
            Some(SharedProbe::Version(version)) => catalog.find_linked(link, &version.to_string()),
            _ => None,
        };
        let of_job = self.record.inputs.iter().filter_map(|it| it.link.as_ref()).find(|it| it.dir == dir);
        let named = |wanted: &String| {
            let found =
                catalog.find_linked(link, wanted).ok_or_else(|| input.lacks_version("the link lacks its names"));
            found.and_then(|found| match of_job.filter(|used| used.version != found) {
                Some(_) => {
                    let text = format!("the job names two versions of {}", link.path());
                    Err(user_problem("E-IN-VERSION", text, "give all its inputs in that link the same version="))
                }
                None => Ok(found),
            })
        };
        let wanted = input.wanted.as_ref().map(named).transpose()?;
        let (version, is_mounted) = match of_job {
            Some(used) => (used.version, used.mounted.is_some()),
            None => match catalog.version_for(link, wanted.or(of_array))? {
                Some(version) => (version, link.shown != Some(version)),
                None => return Ok(false),
            },
        };
        let rest = below(link.path(), path).unwrap_or_default();
        let mounted = is_mounted.then(|| version_directory(&self.policy.mount, version) + rest);
        self.live.array_probes.extend(shared.map(|key| (key, SharedProbe::Version(version))));
        let input = &mut self.record.inputs[index];
        (input.link, input.probed) = (Some(LinkUse { path: link.path().to_owned(), dir, version, mounted }), None);
        Ok(true)
    }

    /// Stages a waiting job again, because a source has changed. One that Slurm could start is held first.
    pub(in crate::core) fn outdate(&mut self) {
        if self.record.stage == Stage::Ready && !self.record.seen.held {
            self.record.stage_in.is_outdated = true;
            return self.push_back(false);
        }
        self.abandon();
        let record = &mut *self.record;
        if record.space.pushback == Pushback::Holding {
            (record.space.pushback, record.hold.release) = (Pushback::Never, Release::Never);
        }
        (record.round, record.stage_in.restages) = (record.round + 1, record.stage_in.restages + 1);
        (record.stage_in.restage, record.stage_in.is_outdated, record.stage_in.wait_since_ms) = (true, false, self.now);
        self.enter(Stage::Resolving);
    }
}
