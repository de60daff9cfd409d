//! The catalog of filesystem snapshots: their states, the holds of jobs, and running clones and restores.
//!
//! A request only records what is wanted. The leader's coordinator does the work on the shards, and reports its end
//! with a [`SnapshotNote`].

pub(crate) mod schedules;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use forebay_env::{Batch, Kv, KvError};
use forebay_types::FsId;
use forebay_types::limits::SNAPSHOTS_PER_FILESYSTEM;
use forebay_wire::cluster::{ClusterError, ClusterReply};
use forebay_wire::event::{EventBody, EventCategory, EventSeverity};
use forebay_wire::level::Level;
use forebay_wire::map::FsEntry;
use forebay_wire::snapshot::{CopyJob, SnapshotAdmin, SnapshotCatalog, SnapshotEntry, SnapshotNote, SnapshotState};

use self::schedules::Schedules;
use crate::cluster::Cluster;
use crate::events::event_text::{CLUSTER_ACTOR, filesystem_name, snapshot_name};
use crate::form::check_name;
use crate::records::Table;

/// Key of the next id of a snapshot or copy.
const NEXT_KEY: &[u8] = b"c/next-snapshot";
/// Snapshots, by id.
pub(crate) const SNAPSHOTS: Table<SnapshotEntry> = Table::new("snapshot", b"c/snapshot/");
/// Holds, by snapshot and job.
pub(crate) const HOLDS: Table<(FsId, u32)> = Table::new("snapshot hold", b"c/snapshot-hold/");
/// Running clones and restores, by id.
pub(crate) const COPIES: Table<CopyJob> = Table::new("snapshot copy", b"c/snapshot-copy/");
/// The capacity that a filesystem had before it was first lowered after a snapshot, by snapshot.
const CAPACITIES: Table<(FsId, u64)> = Table::new("capacity of a snapshot", b"c/snapshot-capacity/");
/// The most jobs that are listed for one snapshot.
const LISTED_JOBS: usize = 8;
/// The number of failed cuts whose reasons are kept.
const KEPT_FAILURES: usize = 16;
/// The job under which uploads hold a snapshot; Slurm has no job 0. This hold stops only retention, and expires unless
/// it is repeated, so a crashed upload leaves none behind.
pub const UPLOAD_JOB: u32 = 0;
/// How long the hold of an upload lasts.
const UPLOAD_HOLD_MS: u64 = 300_000;

/// In-memory copy of the catalog.
pub(crate) struct Catalog {
    pub entries: BTreeMap<FsId, SnapshotEntry>,
    pub schedules: Schedules,
    holds: BTreeSet<(FsId, u32)>,
    capacities: BTreeMap<FsId, u64>,
    /// For each hold of an upload, the time of the first tick after its renewal or after this leader's start.
    upload_holds_ms: BTreeMap<FsId, u64>,
    copies: BTreeMap<FsId, CopyJob>,
    failures: VecDeque<(FsId, String)>,
    next: FsId,
}

fn hold_key((id, job): (FsId, u32)) -> Vec<u8> {
    [id.0.to_be_bytes(), job.to_be_bytes()].concat()
}

fn invalid<T>(reason: String) -> Result<T, ClusterError> {
    Err(ClusterError::Invalid { reason })
}

fn no_snapshot(id: FsId) -> ClusterError {
    ClusterError::NotFound { what: "snapshot with the id".into(), name: id.snapshot_number().to_string() }
}

impl Catalog {
    /// Loads the catalog. A cut that the previous leader did not finish is given up: deleting it resumes the shards.
    pub fn load(kv: &dyn Kv) -> Result<Self, KvError> {
        let mut entries = BTreeMap::new();
        for ((), mut entry) in SNAPSHOTS.load(kv, |_| Some(()))? {
            if entry.state == SnapshotState::Creating {
                entry.state = SnapshotState::Deleting;
            }
            entries.insert(entry.id, entry);
        }
        let next = match kv.get(NEXT_KEY)? {
            None => FsId::FIRST_SNAPSHOT.0 + 1,
            Some(bytes) => u32::from_be_bytes(bytes[..].try_into().map_err(|_| KvError {
                reason: "cannot read the next snapshot id (key c/next-snapshot): it is damaged".into(),
            })?),
        };
        Ok(Self {
            entries,
            schedules: Schedules::load(kv)?,
            holds: HOLDS.load(kv, |_| Some(()))?.into_iter().map(|((), hold)| hold).collect(),
            copies: COPIES.load(kv, |_| Some(()))?.into_iter().map(|((), job)| (job.id, job)).collect(),
            capacities: CAPACITIES.load(kv, |_| Some(()))?.into_iter().map(|((), it)| it).collect(),
            upload_holds_ms: BTreeMap::new(),
            failures: VecDeque::new(),
            next: FsId(next),
        })
    }

    /// Returns the part of the catalog that concerns `fs`, or all of it.
    pub fn list(&self, fs: Option<FsId>) -> SnapshotCatalog {
        let is_wanted = |of: FsId| fs.is_none_or(|fs| fs == of);
        let snapshots: Vec<SnapshotEntry> =
            self.entries.values().filter(|entry| is_wanted(entry.fs)).cloned().collect();
        SnapshotCatalog {
            holds: snapshots.iter().flat_map(|entry| self.job_holds_of(entry.id).take(LISTED_JOBS)).collect(),
            snapshots,
            schedules: self.schedules.all().filter(|schedule| is_wanted(schedule.fs)).cloned().collect(),
            copies: self.copies.values().filter(|job| is_wanted(job.into)).copied().collect(),
            failures: self.failures.iter().cloned().collect(),
        }
    }

    /// The snapshots of a filesystem in any state, oldest first.
    pub fn of(&self, fs: FsId) -> impl Iterator<Item = &SnapshotEntry> {
        self.entries.values().filter(move |entry| entry.fs == fs)
    }

    /// Whether a job or an upload holds the snapshot, or a clone or restore reads it.
    pub fn is_needed(&self, id: FsId) -> bool {
        self.holds_of(id).next().is_some() || self.is_copied(id)
    }

    /// Marks a snapshot for deletion, and ends its holds.
    pub fn begin_deletion(&mut self, id: FsId, stores: &mut Batch) {
        self.set_state(id, SnapshotState::Deleting, stores);
        let holds: Vec<(FsId, u32)> = self.holds_of(id).collect();
        holds.into_iter().for_each(|hold| self.release(hold, stores));
    }

    /// Ends the holds that uploads have not renewed.
    pub fn expire_upload_holds(&mut self, now_ms: u64, stores: &mut Batch) {
        let held: Vec<(FsId, u32)> = self.holds.iter().filter(|hold| hold.1 == UPLOAD_JOB).copied().collect();
        for hold in held {
            let since_ms = *self.upload_holds_ms.entry(hold.0).or_insert(now_ms);
            if now_ms.saturating_sub(since_ms) > UPLOAD_HOLD_MS {
                self.release(hold, stores);
            }
        }
    }

    fn job_holds_of(&self, id: FsId) -> impl Iterator<Item = (FsId, u32)> {
        self.holds_of(id).filter(|hold| hold.1 != UPLOAD_JOB)
    }

    fn holds_of(&self, id: FsId) -> impl Iterator<Item = (FsId, u32)> {
        self.holds.range((id, 0)..=(id, u32::MAX)).copied()
    }

    fn add_copy(&mut self, job: CopyJob, stores: &mut Batch) {
        COPIES.put(stores, &job.id.0.to_be_bytes(), &job);
        self.copies.insert(job.id, job);
    }

    fn is_copied(&self, id: FsId) -> bool {
        self.copies.values().any(|job| job.snapshot == id)
    }

    fn state(&self, id: FsId) -> Option<SnapshotState> {
        self.entries.get(&id).map(|entry| entry.state)
    }

    /// Returns the filesystem of a snapshot that is ready.
    fn ready(&self, id: FsId) -> Result<FsId, ClusterError> {
        let entry = self.entries.get(&id).filter(|entry| entry.state == SnapshotState::Ready);
        entry.map(|entry| entry.fs).ok_or_else(|| no_snapshot(id))
    }

    fn set_state(&mut self, id: FsId, state: SnapshotState, stores: &mut Batch) {
        if let Some(entry) = self.entries.get_mut(&id) {
            entry.state = state;
            SNAPSHOTS.put(stores, &id.0.to_be_bytes(), entry);
        }
    }

    fn release(&mut self, hold: (FsId, u32), stores: &mut Batch) {
        if hold.1 == UPLOAD_JOB {
            self.upload_holds_ms.remove(&hold.0);
        }
        if self.holds.remove(&hold) {
            HOLDS.delete(stores, &hold_key(hold));
        }
    }

    /// Records that the present snapshots of a filesystem can hold up to `bytes`, before its capacity is lowered.
    pub fn note_capacity(&mut self, fs: FsId, bytes: u64, stores: &mut Batch) {
        for id in self.entries.values().filter(|entry| entry.fs == fs).map(|entry| entry.id) {
            CAPACITIES.put(stores, &id.0.to_be_bytes(), &(id, *self.capacities.entry(id).or_insert(bytes)));
        }
    }

    /// The id of the next snapshot or copy.
    pub fn next_id(&self) -> FsId {
        self.next
    }

    /// Never gives out the next `count` ids.
    pub fn skip_ids(&mut self, count: u32, stores: &mut Batch) {
        self.next = FsId(self.next.0 + count);
        stores.put(NEXT_KEY, self.next.0.to_be_bytes());
    }

    /// Takes the next id. It writes, so it must be a request's last step that can fail.
    fn new_id(&mut self, stores: &mut Batch) -> Result<FsId, ClusterError> {
        let id = self.next;
        if !id.is_snapshot() {
            return invalid("this cluster has used all snapshot ids: move the data to a new cluster".into());
        }
        self.next = FsId(id.0 + 1);
        stores.put(NEXT_KEY, self.next.0.to_be_bytes());
        Ok(id)
    }
}

impl Cluster {
    pub(crate) fn administer_snapshot(
        &mut self,
        request: SnapshotAdmin,
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        let id = match request {
            SnapshotAdmin::Create { fs, name } => self.create_snapshot(fs, name, None, stores)?,
            SnapshotAdmin::Delete { id, force } => self.delete_snapshot(id, force, stores).map(|()| id)?,
            SnapshotAdmin::Restore { id } => self.restore_snapshot(id, stores)?,
            SnapshotAdmin::Clone { id, name } => self.clone_snapshot(id, name, stores)?,
            SnapshotAdmin::SetSchedule(schedule) => self.set_schedule(schedule, stores).map(|()| FsId(0))?,
            SnapshotAdmin::RemoveSchedule { fs, name } => self.remove_schedule(fs, name, stores).map(|()| FsId(0))?,
        };
        Ok(ClusterReply::Snapshot { id })
    }

    pub(crate) fn create_snapshot(
        &mut self,
        fs: FsId,
        name: String,
        schedule: Option<String>,
        stores: &mut Batch,
    ) -> Result<FsId, ClusterError> {
        check_name("snapshot", &name)?;
        self.usable_filesystem(fs)?;
        let kept = || self.snapshots.of(fs).filter(|entry| entry.state != SnapshotState::Deleting);
        if kept().any(|entry| entry.name == name) {
            return Err(ClusterError::Exists { what: "snapshot".into(), name });
        }
        if kept().count() >= SNAPSHOTS_PER_FILESYSTEM {
            let of = filesystem_name(&self.map, fs);
            return invalid(format!(
                "filesystem '{of}' has the maximum of {SNAPSHOTS_PER_FILESYSTEM} snapshots: delete one first"
            ));
        }
        let id = self.snapshots.new_id(stores)?;
        let entry =
            SnapshotEntry { id, fs, name, time_s: self.events.time_s, state: SnapshotState::Creating, schedule };
        SNAPSHOTS.put(stores, &id.0.to_be_bytes(), &entry);
        self.snapshots.entries.insert(id, entry);
        Ok(id)
    }

    fn delete_snapshot(&mut self, id: FsId, force: bool, stores: &mut Batch) -> Result<(), ClusterError> {
        let name = snapshot_name(&self.map, &self.snapshots, id);
        let refuse = |why: &str| invalid(format!("{name} cannot be deleted: {why}"));
        let holds = self.snapshots.job_holds_of(id).take(LISTED_JOBS);
        let jobs: Vec<String> = holds.map(|(_, job)| job.to_string()).collect();
        match self.snapshots.state(id) {
            None => Err(no_snapshot(id)),
            Some(SnapshotState::Deleting) => Ok(()),
            Some(SnapshotState::Creating) => refuse("it is still being taken; try again when it is ready"),
            Some(SnapshotState::Ready) if self.snapshots.is_copied(id) => {
                refuse("a clone or restore is reading it; try again when that has finished")
            }
            Some(SnapshotState::Ready) if !force && !jobs.is_empty() => {
                refuse(&format!("it is an input of job {}; wait for that, or pass --force", jobs.join(", ")))
            }
            Some(SnapshotState::Ready) => {
                self.snapshots.begin_deletion(id, stores);
                Ok(())
            }
        }
    }

    /// Fails if a snapshot may hold more than its organization has given the filesystem now.
    fn need_capacity_for(&self, snapshot: FsId, fs: FsId) -> Result<(), ClusterError> {
        match (self.snapshots.capacities.get(&snapshot), self.access.ownership(fs).capacity_bytes) {
            (Some(&needed), Some(given)) if needed > given => {
                let (name, size) = (filesystem_name(&self.map, fs), forebay_types::size::print_size(needed));
                invalid(format!(
                    "the snapshot may hold up to {size}: first run 'forebay fs update {name} --capacity {size}'"
                ))
            }
            _ => Ok(()),
        }
    }

    fn restore_snapshot(&mut self, snapshot: FsId, stores: &mut Batch) -> Result<FsId, ClusterError> {
        let into = self.snapshots.ready(snapshot)?;
        self.need_capacity_for(snapshot, into)?;
        let at = self.usable_filesystem(into)?;
        let name = self.map.filesystems[at].name.clone();
        if self.snapshots.of(into).any(|entry| entry.state == SnapshotState::Creating) {
            let reason = "a snapshot of it is being taken; try again when that is ready".into();
            return Err(ClusterError::InUse { name: format!("filesystem '{name}'"), reason });
        }
        self.need_unused(&name)?;
        let id = self.snapshots.new_id(stores)?;
        self.sessions.close_all_of(&name, stores);
        self.begin_copy(CopyJob { id, snapshot, into }, stores);
        Ok(id)
    }

    fn clone_snapshot(&mut self, snapshot: FsId, name: String, stores: &mut Batch) -> Result<FsId, ClusterError> {
        let source = self.snapshots.ready(snapshot)?;
        self.need_capacity_for(snapshot, source)?;
        let into = self.new_filesystem_id(&name)?;
        self.access.need_capacity(self.access.ownership(source), None)?;
        let id = self.snapshots.new_id(stores)?;
        let compression = self.map.compression(source);
        self.map.filesystems.push(FsEntry { id: into, name, compression });
        self.tag_filesystem(into, Some(source), stores);
        self.begin_copy(CopyJob { id, snapshot, into }, stores);
        Ok(id)
    }

    /// Records a copy, and renames its target so that no client can mount it.
    fn begin_copy(&mut self, job: CopyJob, stores: &mut Batch) {
        self.snapshots.add_copy(job, stores);
        self.mark_copy_targets(stores);
    }

    /// Gives exactly the targets of copies the suffix that stops mounts.
    fn mark_copy_targets(&mut self, stores: &mut Batch) {
        let mut has_changed = false;
        for entry in self.map.filesystems.iter_mut().filter(|entry| !entry.is_being_deleted()) {
            let is_target = self.snapshots.copies.values().any(|job| job.into == entry.id);
            if is_target != entry.is_being_restored() {
                entry.name = [entry.given_name(), if is_target { FsEntry::RESTORING_SUFFIX } else { "" }].concat();
                has_changed = true;
            }
        }
        if has_changed {
            self.store_map(stores);
        }
    }

    /// After a loss, keeps each filesystem closed until its shards agree on its restores. The recovered map may be older
    /// or newer than the catalog.
    pub(crate) fn recover_copies(&mut self, is_lossy: bool, stores: &mut Batch) {
        if self.level() < Level::FOUR {
            return;
        }
        for entry in self.map.filesystems.iter().filter(|entry| is_lossy && !entry.is_being_deleted()) {
            if !self.snapshots.copies.values().any(|job| job.is_catch_up() && job.into == entry.id)
                && let Ok(id) = self.snapshots.new_id(stores)
            {
                self.snapshots.add_copy(CopyJob::catch_up(id, entry.id), stores);
            }
        }
        self.mark_copy_targets(stores);
    }

    fn finish_copy(&mut self, id: FsId, stores: &mut Batch) {
        let Some(job) = self.snapshots.copies.remove(&id) else { return };
        COPIES.delete(stores, &id.0.to_be_bytes());
        self.mark_copy_targets(stores);
        if job.is_catch_up() {
            return;
        }
        let (into, source) =
            (filesystem_name(&self.map, job.into), snapshot_name(&self.map, &self.snapshots, job.snapshot));
        let text = format!("filesystem '{into}' now has the contents of {source}");
        self.record_snapshot_event(EventSeverity::Info, text, stores);
    }

    pub(crate) fn note_snapshot(
        &mut self,
        note: SnapshotNote,
        is_host: bool,
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        match note {
            SnapshotNote::Hold { id, job } => {
                self.snapshots.ready(id)?;
                if job == UPLOAD_JOB {
                    self.snapshots.upload_holds_ms.remove(&id);
                }
                if self.snapshots.holds.insert((id, job)) {
                    HOLDS.put(stores, &hold_key((id, job)), &(id, job));
                }
            }
            SnapshotNote::Release { id, job } => self.snapshots.release((id, job), stores),
            _ if !is_host => return Err(ClusterError::HostsOnly),
            SnapshotNote::Taken { id } if self.snapshots.state(id) == Some(SnapshotState::Creating) => {
                self.snapshots.set_state(id, SnapshotState::Ready, stores);
                let text = format!("took {}", snapshot_name(&self.map, &self.snapshots, id));
                self.record_snapshot_event(EventSeverity::Info, text, stores);
            }
            SnapshotNote::Failed { id, reason } if self.snapshots.state(id) == Some(SnapshotState::Creating) => {
                self.snapshots.begin_deletion(id, stores);
                let text = format!("cannot take {}: {reason}", snapshot_name(&self.map, &self.snapshots, id));
                self.record_snapshot_event(EventSeverity::Warning, text, stores);
                if self.snapshots.failures.len() == KEPT_FAILURES {
                    self.snapshots.failures.pop_front();
                }
                self.snapshots.failures.push_back((id, reason));
            }
            SnapshotNote::Dropped { id } if self.snapshots.state(id) == Some(SnapshotState::Deleting) => {
                let text = format!("removed {}", snapshot_name(&self.map, &self.snapshots, id));
                self.record_snapshot_event(EventSeverity::Info, text, stores);
                self.snapshots.entries.remove(&id);
                if self.snapshots.capacities.remove(&id).is_some() {
                    CAPACITIES.delete(stores, &id.0.to_be_bytes());
                }
                SNAPSHOTS.delete(stores, &id.0.to_be_bytes());
            }
            SnapshotNote::Copied { id } => self.finish_copy(id, stores),
            // A repetition, or a note about a cut that has been given up.
            SnapshotNote::Taken { .. } | SnapshotNote::Failed { .. } | SnapshotNote::Dropped { .. } => {}
        }
        Ok(ClusterReply::Done { epoch: self.map.epoch })
    }

    /// Fails if a filesystem has snapshots in any state.
    pub(crate) fn need_no_snapshots(&self, entry: &FsEntry) -> Result<(), ClusterError> {
        let name = &entry.name;
        match self.snapshots.of(entry.id).count() {
            0 => Ok(()),
            count => Err(ClusterError::InUse {
                name: format!("filesystem '{name}'"),
                reason: format!(
                    "it has snapshots ({count}); delete those that 'forebay fs snapshot list {name}' shows"
                ),
            }),
        }
    }

    pub(crate) fn record_snapshot_event(&mut self, severity: EventSeverity, text: String, stores: &mut Batch) {
        let body = EventBody { category: EventCategory::Filesystem, severity, actor: CLUSTER_ACTOR.into(), text };
        self.events.append(None, body, stores);
    }
}

#[cfg(test)]
#[path = "snapshots_tests.rs"]
pub(crate) mod tests;
