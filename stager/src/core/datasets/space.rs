//! Reserves the hot tier's space, and chooses what to evict.
//!
//! Space is *committed* if the drives report it used, or if it is promised to a recall or a scratch directory and not
//! yet written. A claim is granted only if it fits below the high watermark beside everything committed. Evicted bytes
//! count as free for that test only once the drives report them free.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use forebay_control::stager::Problem;
use forebay_control::text::short_size;
use forebay_types::{Owner, Uuid};

use super::schedule::{Demands, Rank};
use super::{Catalog, Dataset, DatasetAction, Residency, Target};
use crate::core::Core;
use crate::core::effect::{Effect, Slot};
use crate::core::ids::{JobKey, Millis};
use crate::core::live::JOBS_AT_ONCE;
use crate::core::record::{Record, Stage};
use crate::core::stages::plan::user_problem;
use crate::core::stages::relief::Pushback;

/// Interval between measurements while jobs are active, and otherwise.
const MEASURE_MS: (Millis, Millis) = (2_000, 10_000);
/// Time after which the drives report an eviction: shards keep dead stripes for 30 s, and then erase them.
pub(super) const FREED_WITHIN_MS: Millis = 45_000;
/// Each use, up to [`USES_MAX`], makes a dataset as valuable as one that was used this much later.
const USE_BONUS_MS: Millis = 3_600_000;
const USES_MAX: u32 = 8;

/// The size of the hot tier, after the erasure code's overhead.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Space {
    /// Capacity.
    pub total_bytes: u64,
    /// Free space.
    pub free_bytes: u64,
}

impl Space {
    pub(super) fn used_bytes(self) -> u64 {
        self.total_bytes.saturating_sub(self.free_bytes)
    }

    pub(in crate::core) fn percent(self, percent: u8) -> u64 {
        (u128::from(self.total_bytes) * u128::from(percent) / 100) as u64
    }
}

/// Returns the problem of a request that can never fit below the high watermark.
pub fn too_large(bytes: u64, space: Space, high_percent: u8) -> Option<Problem> {
    let limit = space.percent(high_percent);
    let text = format!("{} is requested, but the hot tier can hold only {}", short_size(bytes), short_size(limit));
    let remedy = "submit a job that asks for less (include=, capacity=, ready=none), or have the operator add space";
    (bytes > limit).then(|| user_problem("E-IN-SIZE", text, remedy))
}

/// The last measurement, and the changes that it cannot show yet.
#[derive(Default)]
pub(super) struct Ledger {
    pub space: Option<Space>,
    pub warm: super::warm::WarmLedger,
    pub refused: super::refused::RefusedRecalls,
    pub measure_at_ms: Millis,
    scratch_used: BTreeMap<u32, u64>,
    /// Bytes recalled since the last measurement, and in the interval before it: drives report with a delay.
    pub recalled: [u64; 2],
    /// Evicted bytes that the drives still report as used, each with the time by which they will not.
    freed: VecDeque<(Millis, u64)>,
    /// Promised and unwritten bytes, as of the last pass.
    pub reserved_bytes: u64,
    /// The part of them that is for scratch directories, and what the clients were last told of it.
    scratch_reserved: (u64, u64),
    /// The limit and the free bytes of the users and groups that have a quota.
    pub quotas: BTreeMap<Owner, Space>,
}

impl Ledger {
    pub fn measured(
        &mut self,
        [space, warm]: [Space; 2],
        scratch_used: BTreeMap<u32, u64>,
        quotas: BTreeMap<Owner, Space>,
    ) {
        (self.quotas, self.warm.space) = (quotas, warm);
        let mut fallen = self.space.map_or(0, Space::used_bytes).saturating_sub(space.used_bytes());
        for (_, bytes) in &mut self.freed {
            let seen = fallen.min(*bytes);
            (*bytes, fallen) = (*bytes - seen, fallen - seen);
        }
        (self.space, self.scratch_used, self.recalled) = (Some(space), scratch_used, [0, self.recalled[0]]);
    }

    pub fn note_freed(&mut self, now: Millis, bytes: u64) {
        self.freed.push_back((now + FREED_WITHIN_MS, bytes));
    }
}

/// The order in which datasets are evicted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Worth {
    /// No new job can get it: its source has a newer version, or is unknown.
    Outdated,
    Unused,
    /// Another version or user of its source waits for data and may share its files.
    Donor,
    Prefetched,
    Queued,
}

/// A request for space, of a job or of one dataset.
struct Claim {
    job: Option<(Rank, JobKey)>,
    uid: u32,
    scratch_bytes: u64,
    datasets: BTreeSet<Uuid>,
    /// The most valuable data that may be evicted for it.
    displaces: Worth,
}

impl Record {
    pub(super) fn scratch_capacity(&self) -> u64 {
        self.scratch.iter().filter_map(|scratch| scratch.capacity_bytes).fold(0, u64::saturating_add)
    }
}

impl Catalog {
    /// Returns the contents that are hot or have their space. Another user's dataset with these contents needs none.
    fn covered(&self) -> BTreeSet<Uuid> {
        let has_space = |dataset: &&Dataset| matches!(dataset.residency, Residency::Filling | Residency::Hot);
        self.datasets.values().filter(has_space).map(|dataset| dataset.content).collect()
    }

    /// Returns the bytes that recalls have been promised and have not written.
    pub(super) fn unrecalled_bytes(&self) -> u64 {
        let mut missing: BTreeMap<Uuid, u64> = BTreeMap::new();
        for dataset in self.datasets.values().filter(|d| matches!(d.residency, Residency::Filling | Residency::Hot)) {
            let bytes = dataset.bytes().saturating_sub(self.hot_bytes(dataset));
            missing.entry(dataset.content).and_modify(|least| *least = bytes.min(*least)).or_insert(bytes);
        }
        missing.values().sum()
    }

    fn contents(&self, claim: &Claim) -> Vec<Uuid> {
        claim.datasets.iter().filter_map(|id| Some(self.get(*id)?.content)).collect()
    }

    /// Returns the bytes of a claim's datasets: in total, and those that have no space yet.
    fn size_of(&self, claim: &Claim, covered: &BTreeSet<Uuid>) -> (u64, u64) {
        let datasets = || claim.datasets.iter().filter_map(|id| self.get(*id));
        let lacking = datasets().filter(|dataset| !covered.contains(&dataset.content));
        let missing = lacking.map(|dataset| dataset.bytes().saturating_sub(dataset.hot_bytes));
        let total = datasets().map(Dataset::bytes).fold(claim.scratch_bytes, u64::saturating_add);
        (total, missing.fold(claim.scratch_bytes, u64::saturating_add))
    }

    /// Returns the bytes that evictions are about to free.
    pub(super) fn leaving_bytes(&self) -> u64 {
        let leaving = self.datasets.values().filter(|dataset| dataset.is_leaving()).map(|dataset| dataset.hot_bytes);
        leaving.chain(self.ledger.freed.iter().map(|(_, bytes)| *bytes)).sum()
    }

    /// Returns the datasets that may be evicted, least valuable first.
    pub(super) fn victims(&self, now: Millis, demands: &Demands) -> Vec<(Worth, Millis, Uuid)> {
        let (mut newest, mut waiting, mut filling) = (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
        for dataset in self.datasets.values() {
            let latest = newest.entry(dataset.family).or_insert((dataset.listed_ms, dataset.content));
            *latest = (dataset.listed_ms, dataset.content).max(*latest);
            if dataset.residency != Residency::Hot && demands.get(&dataset.id).is_some_and(|demand| demand.import) {
                waiting.insert(dataset.family);
            }
            filling.extend((dataset.residency == Residency::Filling).then_some(dataset.content));
        }
        let held: Vec<_> = self.datasets.values().filter(|it| it.is_holding).filter_map(Dataset::place).collect();
        let judge = |dataset: &Dataset| {
            if !dataset.is_spare() || held.iter().any(|(path, _)| dataset.overlaps(path)) {
                return None;
            }
            let idle = dataset.running.is_none() && !dataset.is_leaving() && dataset.retry_at_ms <= now;
            let worth = match demands.get(&dataset.id) {
                _ if !dataset.has_data || !idle || filling.contains(&dataset.content) => return None,
                Some(demand) if demand.protected => return None,
                Some(demand) if demand.jobs.is_empty() => Worth::Prefetched,
                Some(_) => Worth::Queued,
                None if waiting.contains(&dataset.family) => Worth::Donor,
                None if dataset.probed.is_none() || newest[&dataset.family].1 != dataset.content => Worth::Outdated,
                None => Worth::Unused,
            };
            Some((worth, dataset.used_ms + Millis::from(dataset.uses.min(USES_MAX)) * USE_BONUS_MS, dataset.id))
        };
        let mut victims: Vec<_> = self.datasets.values().filter_map(judge).collect();
        victims.sort_unstable();
        victims
    }

    /// Starts to move one of the [`Self::victims`] out of the hot tier. Returns the bytes that this frees.
    pub(super) fn give_up(&mut self, worth: Worth, id: Uuid, high_percent: u8) -> u64 {
        match worth {
            Worth::Unused | Worth::Prefetched | Worth::Queued => self.demote(id, high_percent),
            Worth::Outdated | Worth::Donor => self.displace(id, false),
        }
    }

    /// Starts to evict a dataset, or to remove it. Data that it shares with another user's dataset frees nothing.
    pub(super) fn displace(&mut self, id: Uuid, remove: bool) -> u64 {
        let Some(dataset) = self.get(id) else { return 0 };
        let shares = |other: &Dataset| other.id != id && other.content == dataset.content;
        let is_shared = self.datasets.values().any(|other| shares(other) && other.residency == Residency::Hot);
        let bytes = if is_shared { 0 } else { dataset.hot_bytes };
        let is_incomplete = dataset.probed.is_some() && dataset.inode.is_none();
        let residency = if remove || is_incomplete { Residency::Removing } else { Residency::Evicting };
        self.edit(id, |dataset| (dataset.residency, dataset.hot_bytes, dataset.demotes) = (residency, bytes, false));
        bytes
    }
}

impl Core {
    /// Grants the claims that fit, in order, and makes room for the first one that does not.
    pub(super) fn allocate(&mut self, now: Millis, demands: &Demands, effects: &mut Vec<Effect>) {
        self.catalog.ledger.freed.retain(|(until, _)| now < *until);
        self.resume_jobs(now, effects);
        let is_full = self.relieve_recalls(now, demands, effects);
        let mut committed = self.committed_bytes();
        let space = self.catalog.ledger.space;
        let high = space.map_or(0, |space| space.percent(self.policy.high_percent));
        let mut covered = self.catalog.covered();
        let (mut first_waiting, mut is_blocked, mut granted) = (None, is_full, 0);
        let (mut backlog, mut in_backlog) = (0u64, BTreeSet::new());
        let (over_quota, mut lacks_space) = (self.relieve_quotas(now, demands, effects), false);
        for claim in self.claims(now, demands) {
            let (total, need) = self.catalog.size_of(&claim, &covered);
            // Its data may still be hot. If it got that back for nothing, it would have to yield again at once.
            let is_behind =
                first_waiting.as_ref().is_some_and(|(first, _): &(Claim, u64)| first.displaces == Worth::Queued);
            let stays_back = claim.job.as_ref().is_some_and(|(rank, key)| {
                (is_full || (is_behind && rank.deferred)) && self.records.get(key).is_some_and(|job| job.space.yielded)
            });
            let need = if stays_back && need == 0 { total } else { need };
            if let Some((_, key)) = claim.job.as_ref().filter(|_| over_quota.contains(&claim.uid)) {
                self.show_delay(now, key, Some("making room within its user's quota".into()), effects);
            } else if let Some(problem) = space
                .and_then(|space| too_large(total, space, self.policy.high_percent))
                .filter(|_| need > 0 && !stays_back)
            {
                self.refuse(now, &claim, problem, effects);
            } else if need == 0 || (!is_blocked && self.fits(&claim, committed.saturating_add(need), high)) {
                committed += need;
                covered.extend(self.catalog.contents(&claim));
                granted += 1;
                if granted <= JOBS_AT_ONCE {
                    self.grant(now, &claim, need > 0 && committed > high, effects)
                } else {
                    self.catalog.dirty = true
                }
            } else if space.is_some() {
                if let Some((_, key)) = &claim.job {
                    let order = if is_blocked { ", behind other jobs" } else { "" };
                    let reason = format!("waiting for {} of free space in the hot tier{order}", short_size(need));
                    self.show_delay(now, key, Some(reason), effects);
                }
                // Later claims must not starve a large one, unless other files leave too little space for it anyway.
                let can_fit = !is_blocked && self.can_ever_fit(need, high);
                lacks_space |= !is_blocked && !can_fit && claim.displaces == Worth::Queued;
                if can_fit {
                    in_backlog.clone_from(&covered);
                    in_backlog.extend(self.catalog.contents(&claim));
                    (is_blocked, first_waiting) = (true, Some((claim, need)));
                } else if is_blocked && claim.displaces == Worth::Queued && backlog < high {
                    backlog = backlog.saturating_add(self.catalog.size_of(&claim, &in_backlog).1);
                    in_backlog.extend(self.catalog.contents(&claim));
                }
            }
        }
        if let Some(space) = space {
            self.make_room(now, space, (committed, backlog), first_waiting, effects);
            self.catalog.relieve_warm_drives(now, demands, self.policy.low_percent);
            let passing = self.catalog.leaving_bytes() + self.catalog.ledger.recalled.iter().sum::<u64>();
            if let excess @ 1.. = committed.saturating_sub(passing).saturating_sub(space.total_bytes) {
                self.end_overtaken(now, excess, effects);
            }
        }
        if lacks_space {
            self.evict_scratch(now, |_| true, effects);
        }
        let is_tight = is_blocked || space.is_some_and(|space| committed > space.percent(self.policy.low_percent));
        self.measure(now, is_tight, effects);
    }

    fn fits(&self, claim: &Claim, bytes: u64, high: u64) -> bool {
        let job =
            claim.job.as_ref().filter(|_| claim.displaces == Worth::Queued).and_then(|(_, key)| self.records.get(key));
        // The first comparison with the excess spares most claims the scan of all jobs.
        bytes <= high
            || job.is_some_and(|job| {
                bytes - high <= self.catalog.ledger.reserved_bytes && bytes - high <= self.preemptible_bytes(job)
            })
    }

    pub(super) fn unwritten_bytes(&self, record: &Record) -> u64 {
        record
            .scratch_capacity()
            .saturating_sub(self.catalog.ledger.scratch_used.get(&record.key.job).copied().unwrap_or(0))
    }

    fn committed_bytes(&mut self) -> u64 {
        let ledger = &self.catalog.ledger;
        let scratch = self.scheduled().filter(|record| record.has_space()).map(|record| self.unwritten_bytes(record));
        let scratch = scratch.fold(0, u64::saturating_add);
        let reserved = scratch.saturating_add(self.catalog.unrecalled_bytes());
        let used = ledger.space.map_or(0, Space::used_bytes) + ledger.recalled.iter().sum::<u64>();
        // The inputs of an urgent job must fit into the reservations that it has overtaken.
        let excess = used
            .saturating_add(reserved)
            .saturating_sub(ledger.space.map_or(0, |it| it.percent(self.policy.high_percent)));
        let urgent = self
            .scheduled()
            .filter(|it| excess > 0 && it.has_space())
            .max_by_key(|it| self.policy.priorities.urgency(&it.seen));
        let scratch = scratch.saturating_sub(urgent.map_or(0, |job| self.preemptible_bytes(job).min(excess)));
        (self.catalog.ledger.reserved_bytes, self.catalog.ledger.scratch_reserved.0) = (reserved, scratch);
        used.saturating_add(reserved)
    }

    /// Whether `need` would fit once all jobs had ended and all datasets that are not pinned were evicted.
    fn can_ever_fit(&self, need: u64, high: u64) -> bool {
        let catalog = &self.catalog;
        let pins = catalog.prefetches.values().filter(|prefetch| prefetch.admitted && prefetch.until_ms.is_none());
        let pinned: BTreeSet<Uuid> = pins.filter_map(|pin| Some(catalog.get(pin.dataset?)?.content)).collect();
        let mut sizes = BTreeMap::new();
        for dataset in catalog.datasets.values().filter(|d| d.has_data && d.is_spare() && !pinned.contains(&d.content))
        {
            if dataset.probed.is_none() && dataset.evict_problem.is_none() {
                return true;
            }
            sizes.insert(dataset.content, dataset.bytes());
        }
        let freed = catalog.ledger.freed.iter().map(|(_, bytes)| bytes);
        let passing: u64 = sizes.values().chain(catalog.ledger.scratch_used.values()).chain(freed).sum();
        catalog.ledger.space.map_or(0, Space::used_bytes).saturating_sub(passing).saturating_add(need) <= high
    }

    /// Returns the claims in the order of service. Urgent jobs come first. Among equal ones
    /// users take turns, those with fewer jobs that have space first. Then
    /// come the inputs that stream in behind their jobs, the prefetches, and the jobs that cannot start soon.
    fn claims(&self, now: Millis, demands: &Demands) -> Vec<Claim> {
        let mut turns: BTreeMap<u32, usize> = BTreeMap::new();
        let mut jobs = Vec::new();
        for record in self.scheduled() {
            let is_imported = |id| self.catalog.get(id).is_some_and(|dataset| dataset.imported.is_some());
            if record.has_space() {
                *turns.entry(record.seen.uid).or_default() += 1;
            } else if record.is_staging() && record.used_inputs().all(|(_, id)| is_imported(id)) {
                let rank = self.rank(record, now);
                jobs.push(Claim {
                    job: Some((rank, record.key.clone())),
                    uid: record.seen.uid,
                    scratch_bytes: record.scratch_capacity(),
                    datasets: record.used_inputs().filter(|(input, _)| input.wait_hot).map(|(_, id)| id).collect(),
                    displaces: if rank.deferred { Worth::Unused } else { Worth::Queued },
                });
            }
        }
        jobs.sort_by(|a, b| a.job.cmp(&b.job));
        let mut claims = Vec::new();
        for mut claim in jobs {
            let turn = turns.entry(claim.uid).or_default();
            *turn += 1;
            // Otherwise two jobs could take the space from each other for ever.
            let record = claim.job.as_ref().and_then(|(_, key)| self.records.get(key));
            let urgency = Reverse(record.map(|record| self.policy.priorities.urgency(&record.seen)));
            if record.is_some_and(|record| {
                record.space.pushback == Pushback::Done && (*turn > 1 || record.space.was_limited)
            }) {
                claim.displaces = Worth::Unused;
            }
            claims.push(((if claim.displaces == Worth::Queued { 0 } else { 3 }, urgency, *turn), claim));
        }
        for (id, demand) in demands.iter().filter(|(_, demand)| demand.wants_data()) {
            let is_due = |d: &&Dataset| d.residency == Residency::Cold && d.imported.is_some() && d.refusal().is_none();
            let Some(dataset) = self.catalog.get(*id).filter(is_due) else { continue };
            let (uid, datasets) = (dataset.source.uid, BTreeSet::from([*id]));
            let claim = Claim { job: None, uid, scratch_bytes: 0, datasets, displaces: Worth::Donor };
            claims.push(((if demand.first_job.is_some() { 1 } else { 2 }, Reverse(None), 0), claim));
        }
        claims.sort_by_key(|(order, _)| *order);
        claims.into_iter().map(|(_, claim)| claim).collect()
    }

    fn grant(&mut self, now: Millis, claim: &Claim, overtakes: bool, effects: &mut Vec<Effect>) {
        // A dataset that is being evicted cannot take its space yet. The end of that task brings another pass.
        if claim.datasets.iter().any(|id| self.catalog.get(*id).is_some_and(Dataset::is_leaving)) {
            return;
        }
        if let Some((_, key)) = &claim.job {
            self.live.delays.remove(key);
            self.touch(now, key, effects, |reconciler| {
                (reconciler.record.space.reserved, reconciler.record.space.overtook) = (reconciler.resume(), overtakes)
            });
            if !self.records.get(key).is_some_and(Record::has_space) {
                return;
            }
        }
        for id in &claim.datasets {
            if self.catalog.get(*id).is_some_and(|dataset| dataset.residency == Residency::Cold) {
                self.catalog.edit(*id, |dataset| (dataset.residency, dataset.has_data) = (Residency::Filling, true));
            }
        }
    }

    /// Stops a job that can never fit. An input with `ready=none` that is too large is only read on demand.
    fn refuse(&mut self, now: Millis, claim: &Claim, problem: Problem, effects: &mut Vec<Effect>) {
        let Some((_, key)) = &claim.job else { return };
        self.touch(now, key, effects, |reconciler| {
            let waited = reconciler.record.inputs.iter().enumerate().filter(|(_, i)| i.wait_hot && i.skipped.is_none());
            let largest = waited.max_by_key(|(_, input)| input.imported.map(|(_, bytes)| bytes));
            reconciler.input_refused(largest.map_or(Slot::View, |(index, _)| Slot::Recall(index as u32)), problem);
        });
    }

    /// Evicts spare data down to the low watermark, and valuable data only as far as a waiting claim needs it.
    /// Spare data also makes way for the `backlog` of jobs behind that claim, because freeing space takes half a minute.
    fn make_room(
        &mut self,
        now: Millis,
        space: Space,
        (committed, backlog): (u64, u64),
        waiting: Option<(Claim, u64)>,
        effects: &mut Vec<Effect>,
    ) {
        let (high, low) = (space.percent(self.policy.high_percent), space.percent(self.policy.low_percent));
        let need = waiting.as_ref().map_or(0, |(_, need)| *need);
        let mut level = committed.saturating_add(need).saturating_sub(self.catalog.leaving_bytes());
        // Recent recalls are counted twice for a moment, which is no reason to evict.
        level = level.saturating_sub(self.catalog.ledger.recalled.iter().sum());
        let mut spare_level = level.saturating_add(backlog);
        if spare_level <= high {
            return;
        }
        let claim = waiting.map(|(claim, _)| claim);
        let displaces = claim.as_ref().map_or(Worth::Unused, |claim| claim.displaces);
        let needed: BTreeSet<Uuid> = claim.iter().flat_map(|claim| self.catalog.contents(claim)).collect();
        let demands = self.demands(now);
        for (worth, _, id) in self.catalog.victims(now, &demands) {
            if worth > displaces || if worth <= Worth::Unused { spare_level <= low } else { level <= high } {
                return;
            }
            if self.catalog.get(id).is_some_and(|dataset| !needed.contains(&dataset.content)) {
                let freed = self.catalog.give_up(worth, id, self.policy.high_percent);
                (level, spare_level) = (level.saturating_sub(freed), spare_level.saturating_sub(freed));
            }
        }
        if let Some((_, key)) = claim.and_then(|claim| claim.job).filter(|_| level > high && displaces == Worth::Queued)
            && !self.evict_scratch(now, |_| true, effects)
        {
            self.yield_one(now, &key, effects);
        }
    }

    /// Gives the holds back to ready jobs that had yielded and can now start. Their data streams in behind them.
    fn resume_jobs(&mut self, now: Millis, effects: &mut Vec<Effect>) {
        let is_due = |record: &&Record| {
            record.space.yielded
                && (Stage::Ready..=Stage::Running).contains(&record.stage)
                && !self.cannot_start(record, now)
        };
        for key in self.scheduled().filter(is_due).map(|record| record.key.clone()).collect::<Vec<_>>() {
            self.touch(now, &key, effects, |reconciler| {
                reconciler.resume();
            });
        }
    }

    /// Requests a measurement if one is due. Scratch directories count as empty unless space is tight.
    fn measure(&mut self, now: Millis, is_tight: bool, effects: &mut Vec<Effect>) {
        if self.catalog.in_flight.contains(&Target::Space) {
            return;
        }
        let (reserved_bytes, published) = self.catalog.ledger.scratch_reserved;
        let is_idle = self.catalog.jobs.is_empty() && reserved_bytes == published;
        let interval = if is_idle { MEASURE_MS.1 } else { MEASURE_MS.0 };
        let due = self.catalog.ledger.measure_at_ms + interval;
        if now < due {
            return self.catalog.wake_at(due);
        }
        let mut scratch = Vec::new();
        for record in self.scheduled().filter(|record| is_tight && record.has_space() && record.run.started) {
            let limited = record.scratch.iter().filter(|dir| dir.capacity_bytes.is_some());
            scratch.extend(limited.map(|dir| (record.key.job, dir.name.clone())));
        }
        let (measure, ledger) =
            (DatasetAction::Measure { scratch, owners: self.owners(), reserved_bytes }, &mut self.catalog.ledger);
        ledger.scratch_reserved.1 = reserved_bytes;
        self.catalog.perform(Target::Space, measure, effects);
        if !self.catalog.inventoried && !self.catalog.in_flight.contains(&Target::Inventory) {
            self.catalog.perform(Target::Inventory, DatasetAction::Inventory, effects);
        }
    }

    /// Sets or clears the reason why a job waits, which its comment shows.
    pub(super) fn show_delay(&mut self, now: Millis, key: &JobKey, reason: Option<String>, effects: &mut Vec<Effect>) {
        if self.live.delays.get(key) == reason.as_ref() {
            return;
        }
        self.live.delays.remove(key);
        self.live.delays.extend(reason.map(|reason| (key.clone(), reason)));
        self.touch(now, key, effects, |_| {});
    }
}
