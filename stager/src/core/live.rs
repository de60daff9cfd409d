//! The core's in-memory state. It is not journaled, and losing it in a restart is harmless.

use std::collections::{BTreeMap, BTreeSet};

use forebay_control::stager::JobPhase;
use forebay_wire::tier::Progress;

use crate::core::effect::{Probed, Slot};
use crate::core::ids::{JobKey, Millis};
use crate::core::slurm::slurm_job::SlurmJob;

/// Places in the transfer queue are counted up to here; exact ones would cost a scan of the queue for every job in it.
const QUEUE_PLACE_MAX: usize = 100;

/// The most jobs that one step drives for a common cause. Users' requests wait for a step.
pub(crate) const JOBS_AT_ONCE: usize = 512;

/// An array's id and submit time.
pub(crate) type ArrayKey = (u32, u64);

/// The probe of a source that all tasks of an array share.
#[derive(Debug)]
pub(crate) enum SharedProbe {
    /// This task probes it, in this slot.
    Asked(JobKey, Slot),
    Done(Probed),
    /// The version of a link that the tasks read.
    Version(forebay_types::Uuid),
}

/// Effects in flight, queued transfers, task progress and deadlines.
#[derive(Default, Debug)]
pub(crate) struct VolatileState {
    /// Effects in flight, with the generation in which each was requested.
    pub in_flight: BTreeMap<(JobKey, Slot), u64>,
    /// Queued transfers, with the time since which each has waited and its user's uid.
    pub queue: BTreeMap<(JobKey, Slot), (Millis, u32)>,
    /// Transfers in flight, with each one's uid.
    pub transfers: BTreeMap<(JobKey, Slot), u32>,
    /// The latest progress of each task.
    pub progress: BTreeMap<(JobKey, Slot), Progress>,
    /// When a job's recall first reported progress, and the bytes that were hot by then.
    pub rate_from: BTreeMap<JobKey, (Millis, u64)>,
    /// The contents of each `attach.json` write in flight.
    pub attach_asked: BTreeMap<JobKey, String>,
    /// Phase and attempt that `status.json` was last written for.
    pub status_for: BTreeMap<JobKey, (JobPhase, u32)>,
    /// When each job's record must next be driven.
    deadlines: BTreeSet<(Millis, JobKey)>,
    wakes: BTreeMap<JobKey, Millis>,
    /// Jobs whose script has not been read yet.
    pub candidates: BTreeMap<u32, SlurmJob>,
    /// Arrays whose tasks do not all have their own entry yet, with their user and their tasks that have not started.
    pub unsplit: BTreeMap<u32, (u32, usize)>,
    /// Jobs without directives, with their submit times.
    pub ignored: BTreeMap<u32, u64>,
    /// Jobs whose id Slurm has reused for a newer job.
    pub replaced: BTreeSet<JobKey>,
    /// Jobs whose view cannot be created yet, because an older job with the same id still has its view there.
    pub waits_for_id: BTreeSet<JobKey>,
    /// Comments that the stager set but Slurm does not show, with the number of consecutive job lists without them.
    pub untold: BTreeMap<JobKey, (String, u32)>,
    /// Jobs without a record that a user, by id, wants to add an input to, with the time of the request.
    pub sought: BTreeMap<(u32, u32), Millis>,
    /// The last added input of a job that has failed, by its name.
    pub refused_inputs: BTreeMap<JobKey, (String, forebay_control::stager::Problem)>,
    /// Why a job waits for space or for other jobs.
    pub delays: BTreeMap<JobKey, String>,
    /// When Slurm expects a pending job to start, in seconds. It changes too often to be journaled.
    pub expected_start_s: BTreeMap<JobKey, u64>,
    /// The script of each array.
    pub array_scripts: BTreeMap<ArrayKey, String>,
    /// The probes of each array's sources, by URI.
    pub array_probes: BTreeMap<(ArrayKey, String), SharedProbe>,
    /// Scripts being fetched and arrays being split.
    pub fetching: BTreeSet<(u32, Slot)>,
    /// When the last two job lists arrived, the older first.
    pub listed_ms: [Millis; 2],
    /// When the caller of each unconfirmed copy has last asked for it.
    pub callers: BTreeMap<(JobKey, u32), Millis>,
}

impl VolatileState {
    /// Sets or clears the time at which a job's record must next be driven.
    pub fn set_wake(&mut self, key: &JobKey, at: Option<Millis>) {
        if let Some(old) = self.wakes.remove(key) {
            self.deadlines.remove(&(old, key.clone()));
        }
        if let Some(at) = at {
            self.wakes.insert(key.clone(), at);
            self.deadlines.insert((at, key.clone()));
        }
    }

    /// Returns the earliest deadline of any job.
    pub fn next_wake(&self) -> Option<Millis> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// Returns the first jobs whose deadline has passed.
    pub fn due(&self, now: Millis) -> Vec<JobKey> {
        self.deadlines.iter().take_while(|(at, _)| *at <= now).take(JOBS_AT_ONCE).map(|(_, key)| key.clone()).collect()
    }

    /// Whether an effect is in flight.
    pub fn runs(&self, key: &JobKey, slot: Slot) -> bool {
        self.in_flight.contains_key(&(key.clone(), slot))
    }

    /// Returns a job's effects in flight, with their generations.
    pub fn running(&self, key: &JobKey) -> Vec<(Slot, u64)> {
        let of_job = self.in_flight.range((key.clone(), Slot::Script)..);
        of_job.take_while(|((k, _), _)| k == key).map(|((_, slot), generation)| (*slot, *generation)).collect()
    }

    /// Removes a job's transfers from the queue.
    pub fn unqueue(&mut self, key: &JobKey) {
        let of_job = self.queue.range((key.clone(), Slot::Script)..).take_while(|((k, _), _)| k == key);
        let slots: Vec<_> = of_job.map(|(id, _)| id.clone()).collect();
        for id in slots {
            self.queue.remove(&id);
        }
    }

    /// Returns the next transfer to start. Users with fewer running transfers go first; ties go to the longest wait.
    pub fn next_transfer(&self, may_start: impl Fn(&(JobKey, Slot)) -> bool) -> Option<(JobKey, Slot)> {
        let mut running: BTreeMap<u32, usize> = BTreeMap::new();
        for uid in self.transfers.values() {
            *running.entry(*uid).or_default() += 1;
        }
        let rank = |uid: &u32| running.get(uid).copied().unwrap_or(0);
        self.queue
            .iter()
            .filter(|(id, _)| may_start(id))
            .min_by_key(|(id, (since, uid))| (rank(uid), *since, *id))
            .map(|(id, _)| id.clone())
    }

    /// Returns a job's position in the transfer queue, from 1 to [`QUEUE_PLACE_MAX`].
    pub fn queue_place(&self, key: &JobKey) -> Option<usize> {
        let of_job = self.queue.range((key.clone(), Slot::Script)..).take_while(|((k, _), _)| k == key);
        let since = of_job.map(|(_, (since, _))| *since).min()?;
        Some(1 + self.queue.values().filter(|(other, _)| *other < since).take(QUEUE_PLACE_MAX - 1).count())
    }

    /// Drops the state of a job whose record was deleted.
    pub fn forget(&mut self, key: &JobKey) {
        self.set_wake(key, None);
        self.unqueue(key);
        self.progress.retain(|(k, _), _| k != key);
        self.rate_from.remove(key);
        self.callers.retain(|(k, _), _| k != key);
        self.status_for.remove(key);
        self.attach_asked.remove(key);
        self.replaced.remove(key);
        self.waits_for_id.remove(key);
        self.untold.remove(key);
        self.refused_inputs.remove(key);
    }
}
