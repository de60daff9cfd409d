//! Takes space from what can do without it: jobs that cannot start soon, finished scratch, and a user's idle inputs.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::Owner;

use super::Dataset;
use super::schedule::Demands;
use super::space::Worth;
use crate::core::Core;
use crate::core::effect::{Effect, Slot};
use crate::core::ids::{JobKey, Millis};
use crate::core::record::{Record, Release, Stage};
use crate::core::slurm::slurm_job::SlurmState;
use crate::core::stages::relief::{Eviction, Grace, Pushback};

/// Maximum number of scratch directories that are evicted at once.
const SCRATCH_AT_ONCE: usize = 4;
/// While an owner has jobs, the free part of the owner's quota is kept at this many times the idle inputs.
const FREE_PER_IDLE: u64 = 3;
/// Finished scratch is evicted when less than this share of a quota would stay free.
const FREE_PERCENT: u8 = 25;

fn is_charged_to(owner: Owner, uid: u32, gid: u32) -> bool {
    owner == Owner::User(uid) || owner == Owner::Group(gid)
}

/// Whether a limit or a dependency keeps a job from starting, however many nodes are idle.
fn is_limited(record: &Record) -> bool {
    let reason = record.seen.reason.as_str();
    ["JobArrayTaskLimit", "QOS", "Assoc", "Max", "Dependency", "Partition"]
        .iter()
        .any(|start| reason.starts_with(start))
}

impl Core {
    /// Makes the job that needs its data last give up its holds and its space, in favour of the job `first`.
    pub(super) fn yield_one(&mut self, now: Millis, first: &JobKey, effects: &mut Vec<Effect>) {
        let is_yielding = |record: &Record| record.is_dropping_holds() || record.space.pushback == Pushback::Holding;
        let Some(first) = self.records.get(first).filter(|_| !self.scheduled().any(is_yielding)) else { return };
        let mut with_space = BTreeMap::<u32, usize>::new();
        for record in self.scheduled().filter(|record| record.has_space()) {
            *with_space.entry(record.seen.uid).or_default() += 1;
        }
        let count = |record: &Record| with_space.get(&record.seen.uid).copied().unwrap_or(0);
        let urgency = |record: &Record| self.policy.priorities.urgency(&record.seen);
        let can_push_back = |record: &Record| {
            let is_released = record.seen.state == SlurmState::Pending && record.hold.release == Release::Seen;
            let is_sibling = record.seen.array_job.is_some() && record.seen.array_job == first.seen.array_job;
            let is_idle = is_limited(record) && !is_sibling && first.space.pushback == Pushback::Never;
            // Slurm's burst buffer plugin would not wait for a second stage-in.
            is_released
                && !record.seen.held
                && !record.options.burst_buffer
                && (is_idle || (urgency(first), count(record)) > (urgency(record), count(first) + 1))
        };
        let has_data = |id| self.catalog.get(id).is_some_and(|it| it.hot_bytes > 0 && it.place().is_none());
        let can_yield = |record: &&Record| {
            let idle = match record.stage {
                Stage::Staging if !record.has_space() => true,
                Stage::Staging => self.rank(record, now).deferred,
                Stage::Ready => self.cannot_start(record, now) || can_push_back(record),
                _ => record.stage_out.parked_ms.is_some(),
            };
            let scratch = record.has_space() && record.scratch_capacity() > 0;
            idle && !record.space.yielded
                && record.key != first.key
                && (scratch || record.used_inputs().any(|(_, id)| has_data(id)))
        };
        let needs_hold = |record: &Record| record.stage == Stage::Ready && !self.cannot_start(record, now);
        let order = |record: &&Record| {
            (
                !needs_hold(record),
                !record.is_staging(),
                is_limited(record),
                std::cmp::Reverse(urgency(record)),
                self.rank(record, now),
            )
        };
        let last = self.scheduled().filter(can_yield).max_by_key(order);
        if let Some((key, needs_hold)) = last.map(|record| (record.key.clone(), needs_hold(record))) {
            self.touch(now, &key, effects, |job| {
                if needs_hold { job.push_back(is_limited(job.record)) } else { job.give_way() }
            });
        }
    }

    /// If Slurm may preempt the running job `victim` for `job`: its grace time.
    fn grace_ms(&self, job: &Record, victim: &Record) -> Option<Millis> {
        // All components of a heterogeneous job would have to be preemptible, and only the first has a record.
        if victim.stage != Stage::Running || !victim.upstream.components.is_empty() {
            return None;
        }
        let ran_ms = self.live.listed_ms[1].saturating_sub(victim.since_ms);
        self.policy.priorities.preempts(&job.seen, &victim.seen, ran_ms)
    }

    /// The unwritten reservations of the running jobs that Slurm may preempt for `job`. It does so only for a job that is
    /// not held, so they must not keep `job` held.
    pub(super) fn preemptible_bytes(&self, job: &Record) -> u64 {
        let is_victim = |it: &&Record| it.has_space() && self.grace_ms(job, it).is_some();
        self.scheduled().filter(is_victim).map(|it| self.unwritten_bytes(it)).fold(0, u64::saturating_add)
    }

    /// Takes back `excess` bytes that are promised twice. Slurm preempts only for nodes, so it may have started an urgent
    /// job beside those whose reservations it has overtaken.
    pub(super) fn end_overtaken(&mut self, now: Millis, mut excess: u64, effects: &mut Vec<Effect>) {
        let priorities = &self.policy.priorities;
        let urgent: Vec<&Record> = self
            .scheduled()
            .filter(|it| it.space.overtook && it.stage == Stage::Running && self.unwritten_bytes(it) > 0)
            .collect();
        let grace_ms = |victim: &Record| urgent.iter().find_map(|job| self.grace_ms(job, victim));
        let is_victim = |it: &&Record| {
            let has_refused = it.retries.iter().any(|retry| retry.slot == Slot::Requeue);
            it.has_space()
                && (it.space.grace.is_some() || !has_refused)
                && self.unwritten_bytes(it) > 0
                && match it.stage {
                    Stage::Running => it.space.grace.is_some() || grace_ms(it).is_some(),
                    _ => urgent.iter().any(|job| priorities.outranks(&job.seen, &it.seen)),
                }
        };
        let mut victims: Vec<&Record> = self.scheduled().filter(is_victim).collect();
        // The job that has run for the shortest time loses least.
        victims.sort_by_key(|it| {
            (it.stage == Stage::Running, priorities.urgency(&it.seen), std::cmp::Reverse(it.since_ms))
        });
        let mut due = Vec::new();
        for victim in victims {
            let is_leaving = matches!(victim.space.pushback, Pushback::Requeued | Pushback::Holding)
                || victim.space.grace.is_some()
                || self.live.runs(&victim.key, Slot::Requeue);
            let can_hold = victim.stage == Stage::Ready
                && !victim.seen.held
                && victim.hold.release == Release::Seen
                && !victim.options.burst_buffer;
            if excess > 0 && !is_leaving && (can_hold || victim.stage == Stage::Running) {
                due.push((victim.key.clone(), grace_ms(victim)));
            }
            excess = excess.saturating_sub(self.unwritten_bytes(victim));
        }
        for (key, grace_ms) in due {
            self.touch(now, &key, effects, |job| match grace_ms {
                None => job.push_back(false),
                Some(0) => job.want(Slot::Requeue),
                Some(grace_ms) => job.record.space.grace = Some(Grace::Due(grace_ms)),
            });
        }
    }

    /// Whether a hold or a distant begin time keeps a ready job from starting. The scheduler's estimate does not: it
    /// assumes that running jobs use up their time limits, and is a year away behind a job without one.
    pub(super) fn cannot_start(&self, record: &Record, now: Millis) -> bool {
        self.rank(record, now).deferred && (record.seen.held || record.seen.reason == "BeginTime")
    }

    /// Evicts the oldest scratch of the `chosen` jobs that have ended. Returns whether any is being evicted.
    pub(super) fn evict_scratch(
        &mut self,
        now: Millis,
        chosen: impl Fn(&Record) -> bool,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let finished = || self.records.values().filter(|record| record.keeps_scratch(now) && chosen(record));
        if finished().any(|record| record.stage_out.eviction == Eviction::Wanted) {
            return true;
        }
        let mut oldest: Vec<_> = finished()
            .filter(|record| record.can_evict_scratch(now))
            .map(|it| (it.run.ended_ms, it.key.clone()))
            .collect();
        oldest.sort_unstable();
        for (_, key) in oldest.iter().take(SCRATCH_AT_ONCE) {
            self.touch(now, key, effects, |reconciler| reconciler.record.stage_out.eviction = Eviction::Wanted);
        }
        !oldest.is_empty()
    }

    /// Returns the users and groups that have jobs or hot inputs.
    pub(super) fn owners(&self) -> Vec<Owner> {
        let jobs = self.scheduled().map(|record| (record.seen.uid, record.seen.gid));
        let inputs = self
            .catalog
            .datasets
            .values()
            .filter(|it| it.has_data || it.is_warm)
            .map(|it| (it.source.uid, it.source.gid));
        let owners = jobs.chain(inputs).flat_map(|(uid, gid)| [Owner::User(uid), Owner::Group(gid)]);
        owners.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Evicts idle inputs and finished scratch that would let jobs run into a quota. Returns the users whose jobs must
    /// wait for that.
    pub(super) fn relieve_quotas(
        &mut self,
        now: Millis,
        demands: &Demands,
        effects: &mut Vec<Effect>,
    ) -> BTreeSet<u32> {
        let mut waiting = BTreeSet::new();
        if self.catalog.ledger.quotas.is_empty() {
            return waiting;
        }
        // For each owner: the most that one of its jobs has yet to write, and the jobs' users.
        let mut needs = BTreeMap::<Owner, (u64, BTreeSet<u32>)>::new();
        for record in self.scheduled().filter(|record| record.is_staging() || record.has_space()) {
            let datasets = record.used_inputs().filter_map(|(_, id)| self.catalog.get(id));
            let missing = datasets.map(|dataset| dataset.bytes().saturating_sub(dataset.hot_bytes));
            let need =
                missing.fold(if record.run.started { 0 } else { record.scratch_capacity() }, u64::saturating_add);
            for owner in [Owner::User(record.seen.uid), Owner::Group(record.seen.gid)] {
                if self.catalog.ledger.quotas.contains_key(&owner) {
                    let (most, users) = needs.entry(owner).or_default();
                    *most = need.max(*most);
                    users.insert(record.seen.uid);
                }
            }
        }
        // A quota counts warm data too.
        let warm = self.catalog.idle_warm(now, demands).into_iter().filter(|it| !it.has_data);
        let mut victims: Vec<_> = warm.map(|it| (Worth::Unused, it.used_ms, it.id)).collect();
        victims.extend(self.catalog.victims(now, demands));
        for (owner, (need, users)) in needs {
            let is_charged = |dataset: &&Dataset| is_charged_to(owner, dataset.source.uid, dataset.source.gid);
            let idle = victims.iter().filter(|(worth, ..)| *worth <= Worth::Donor);
            let idle =
                idle.filter_map(|(.., id)| self.catalog.get(*id)).filter(is_charged).filter(|it| !it.is_leaving());
            // What was read on demand has not been counted.
            let idle: Vec<_> =
                idle.map(|it| (it.id, if it.hot_bytes > 0 { it.hot_bytes } else { it.bytes() })).collect();
            let (mut quota, mut idle_bytes) =
                (self.catalog.ledger.quotas[&owner], idle.iter().map(|it| it.1).sum::<u64>());
            for (id, bytes) in idle {
                if quota.free_bytes < need.saturating_add(idle_bytes.saturating_mul(FREE_PER_IDLE)) {
                    self.catalog.displace(id, false);
                    (quota.free_bytes, idle_bytes) = (quota.free_bytes + bytes, idle_bytes - bytes);
                }
            }
            self.catalog.ledger.quotas.insert(owner, quota);
            let is_leaving = self.catalog.datasets.values().filter(is_charged).any(Dataset::is_leaving);
            let is_tight = quota.free_bytes < need.saturating_add(quota.percent(FREE_PERCENT));
            let is_owners = |record: &Record| is_charged_to(owner, record.seen.uid, record.seen.gid);
            if is_leaving || (is_tight && self.evict_scratch(now, is_owners, effects)) {
                waiting.extend(users);
            }
        }
        waiting
    }
}

#[cfg(test)]
#[path = "relief_tests.rs"]
mod tests;
