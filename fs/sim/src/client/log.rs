//! The operation log of delegated directories: kept by the real core, sent in rounds, and reported to the checkers.
//! Models `OperationLog::send` in `client`'s `log/sender.rs`.

use std::collections::BTreeSet;

use forebay_cache::{BatchOutcome, LocalResult};
use forebay_types::{Cred, InodeId, ShardId};
use forebay_wire::meta::{MetaAnswer, MutateOp};

use super::tasks::Waits;
use super::{Client, Requester, TIMEOUT_NS};
use crate::check::Target;
use crate::check::log::LocalOp;
use crate::event::{Step, Timer};
use crate::history::{Found, Place};

/// Pause before a log that could not be sent is tried again.
const SEND_PAUSE_NS: u64 = 1_000_000_000;

/// A round of batches in flight.
#[derive(Default)]
pub(super) struct Round {
    number: u64,
    /// Shards that have not replied.
    waits: BTreeSet<ShardId>,
    failed: bool,
}

/// The names that a mutation may change.
fn places(op: &MutateOp) -> Vec<Place> {
    match op {
        MutateOp::Create { parent, name, .. }
        | MutateOp::Mkdir { parent, name, .. }
        | MutateOp::Unlink { parent, name }
        | MutateOp::Rmdir { parent, name, .. }
        | MutateOp::Link { parent, name, .. } => vec![(*parent, name.clone())],
        MutateOp::Rename { parent, name, new_parent, new_name, .. } => {
            vec![(*parent, name.clone()), (*new_parent, new_name.clone())]
        }
        _ => Vec::new(),
    }
}

impl Client {
    /// Returns a name's local target, if known.
    fn target(&self, (dir, name): &Place, now: u64) -> Target {
        let ino = self.delegation_cache.find(*dir, name)?;
        Some((ino, self.delegation_cache.attr(ino).or_else(|| self.cache.attr(ino, now).copied())?.kind))
    }

    /// Whether the name being removed is the only link of an unused file on another shard, so that it can be removed
    /// locally. Models the start of `adopt_for`.
    pub(super) fn may_lose_lone(&mut self, op: &MutateOp, now: u64) -> bool {
        let (MutateOp::Unlink { parent, .. }, Some(ino)) = (op, self.delegation_cache.victim_elsewhere(op)) else {
            return false;
        };
        let is_alone = self.cache.attr(ino, now).is_some_and(|attr| attr.nlink == 1);
        let may = is_alone && !self.opens.is_open(ino) && !self.writes.dirty().contains(&ino);
        if may {
            self.delegation_cache.note_lone(*parent, ino);
        }
        may
    }

    /// Runs a mutation on the delegated tree, and records its effects for comparison with the shard's replay.
    pub(super) fn run_in_mirror(
        &mut self,
        requester: Requester,
        good: bool,
        op: &MutateOp,
        step: &mut Step<'_>,
    ) -> LocalResult {
        let (now, places) = (self.now(step), places(op));
        let before: Vec<Target> = places.iter().map(|place| self.target(place, now)).collect();
        let logged = self.delegation_cache.logged();
        let here = self.delegation_cache.run(good, &Cred::ROOT, op, now);
        let number = self.delegation_cache.logged();
        if number == logged {
            if matches!(here, LocalResult::Answer(_)) {
                self.note_mirror_read(requester, op.inodes()[0].shard(), step);
            }
            return here;
        }
        let after: Vec<Target> = places.iter().map(|place| self.target(place, now)).collect();
        let of_names = before.iter().chain(&after).flatten().map(|(ino, _)| *ino);
        let inodes: BTreeSet<InodeId> = op.inodes().into_iter().chain(of_names).collect();
        let shard = op.inodes()[0].shard();
        let (here_too, elsewhere): (Vec<InodeId>, _) = inodes.into_iter().partition(|ino| ino.shard() == shard);
        elsewhere.into_iter().for_each(|ino| self.cache.invalidate(ino));
        let attrs = here_too.into_iter().map(|ino| (ino, self.delegation_cache.attr(ino))).collect();
        let names = places.into_iter().zip(before.into_iter().zip(after)).map(|(place, (b, a))| (place, b, a));
        let id = step.watch.log.did(self.session, number, LocalOp::new(shard, step.now, names.collect(), attrs));
        if let Requester::Job(job) = requester {
            self.name_write_back(job, id, step);
        }
        if let Requester::Program(n) = requester
            && let Some(record) = self.record_of(n)
        {
            step.history.name(record, id);
            let record = &mut step.history.records[record];
            (record.mirror, record.logged) = (Some((self.session, shard, number)), true);
        }
        self.arm_log(step);
        here
    }

    /// Records that a read was served from a delegated tree.
    pub(super) fn note_mirror_read(&mut self, requester: Requester, shard: ShardId, step: &mut Step<'_>) {
        let Requester::Program(n) = requester else { return };
        if let Some(record) = self.record_of(n) {
            step.history.records[record].mirror = Some((self.session, shard, self.delegation_cache.logged()));
        }
    }

    fn arm_log(&mut self, step: &mut Step<'_>) {
        let now = self.now(step);
        if let (Some(due), false) = (self.delegation_cache.due(now), self.log_armed) {
            self.log_armed = true;
            self.after(step, due.saturating_sub(now), Timer::Log);
        }
    }

    /// Sends the log if it is due.
    pub(super) fn log_wakes(&mut self, step: &mut Step<'_>) {
        self.log_armed = false;
        let now = self.now(step);
        if self.delegation_cache.due(now).is_some_and(|due| due <= now) {
            self.send_log(step);
            self.log_armed = true;
            return self.after(step, SEND_PAUSE_NS, Timer::Log);
        }
        self.arm_log(step);
    }

    /// Sends the next round, unless one is in flight.
    pub(super) fn send_log(&mut self, step: &mut Step<'_>) {
        if !self.round.waits.is_empty() {
            return;
        }
        let batches = self.delegation_cache.next_batches();
        self.round.number += 1;
        self.round.failed = false;
        self.round.waits = batches.iter().map(|(shard, _)| *shard).collect();
        let until = self.now(step) + TIMEOUT_NS;
        for (shard, batch) in batches {
            let op = MutateOp::Logged { ops: batch.ops };
            let call = match self.batches.get(&batch.number) {
                Some((_, call)) => call.clone(),
                None => {
                    let (id, call) = self.mutation_of(op);
                    self.batches.insert(batch.number, (id, call.clone()));
                    call
                }
            };
            let id = self.batches[&batch.number].0;
            self.on_its_way.insert(shard, batch.number);
            step.watch.log.sent(id, self.round.number, &batch.places);
            self.call_shard(Requester::Batch(shard), shard, call, until, step);
        }
        if self.round.waits.is_empty() {
            self.log_moved(false, step);
        }
    }

    /// Handles a shard's reply to its batch, or the lack of one.
    pub(super) fn batch_over(&mut self, shard: ShardId, answer: Option<MetaAnswer>, step: &mut Step<'_>) {
        let Some(number) = self.on_its_way.remove(&shard) else { return };
        match answer {
            // The batch was declared lost while in flight, and that has been reported.
            None if !self.delegation_cache.is_in_flight(shard, number) => {
                if let Some((id, _)) = self.batches.remove(&number) {
                    self.unanswered.remove(&id.sequence);
                }
            }
            None => self.round.failed = true,
            Some(mut answer) => {
                self.cache.retain_learned(&mut answer);
                let (logged, all) = (self.delegation_cache.logged(), self.delegation_cache.all_of(shard));
                let sent = self.delegation_cache.answered(shard, number, &answer);
                if let Some((id, _)) = self.batches.remove(&number) {
                    self.unanswered.remove(&id.sequence);
                }
                match sent {
                    BatchOutcome::Done | BatchOutcome::Lost { ops: 0 } => {}
                    BatchOutcome::Lost { .. } | BatchOutcome::Refused { .. } => {
                        self.round.failed = true;
                        if !step.ended.contains(&self.session) && step.watch.log.is_open(self.session, shard) {
                            let (id, now) = (self.id, step.now);
                            let detail = format!("client {id} at {now} had valid leases but lost {sent:?}");
                            step.watch.violated(crate::check::Rule::SyncedStays, detail);
                        }
                        step.watch.log.lost(self.session, shard, logged, step.now);
                        self.drop_cache(&all);
                        self.reset_registration(shard, step);
                        self.seals_gone(step);
                    }
                    BatchOutcome::Odd => panic!("{answer:?} answers a log"),
                }
            }
        }
        self.round.waits.remove(&shard);
        if !self.round.waits.is_empty() {
            return;
        }
        let failed = self.round.failed;
        self.log_moved(failed, step);
        if self.waiting(|waits| matches!(waits, Waits::Log(_))).is_empty() {
            return;
        }
        self.send_log(step);
    }

    /// Wakes the tasks that wait for the log, after it has advanced or `failed` to.
    pub(super) fn log_moved(&mut self, failed: bool, step: &mut Step<'_>) {
        for requester in self.waiting(|waits| matches!(waits, Waits::Log(_))) {
            let sent = self.delegation_cache.sent();
            // A task that resumed earlier may have ended this one.
            let Some(task) = self.task(requester) else { continue };
            if !matches!(task.waits, Waits::Log(until) if failed || sent >= until) {
                continue;
            }
            task.waits = Waits::Nothing;
            if failed {
                self.fail(requester, step);
            }
            self.drive(requester, step);
        }
    }

    /// Drops all delegations of a shard.
    pub(super) fn lose_delegations(&mut self, shard: ShardId, step: &mut Step<'_>) {
        self.forget_delegations(shard, step);
        self.reset_registration(shard, step);
        self.delegations_lost(step);
    }

    /// The first half of [`Self::lose_delegations`].
    pub(super) fn forget_delegations(&mut self, shard: ShardId, step: &mut Step<'_>) {
        let (logged, all) = (self.delegation_cache.logged(), self.delegation_cache.all_of(shard));
        self.delegation_cache.lose(shard);
        step.watch.log.lost(self.session, shard, logged, step.now);
        self.drop_cache(&all);
    }

    /// Wakes the tasks that waited for lost delegations.
    pub(super) fn delegations_lost(&mut self, step: &mut Step<'_>) {
        self.seals_gone(step);
        self.log_moved(false, step);
    }

    /// Whether the last batch sent to a shard is still considered in flight.
    pub(super) fn is_in_flight(&self, shard: ShardId) -> bool {
        self.on_its_way.get(&shard).is_some_and(|number| self.delegation_cache.is_in_flight(shard, *number))
    }

    fn drop_cache(&mut self, lost: &[InodeId]) {
        for ino in lost {
            self.cache.release_lease(*ino, None);
        }
    }

    /// Registers again, because a batch that was declared lost may still be in flight.
    fn reset_registration(&mut self, shard: ShardId, step: &mut Step<'_>) {
        if self.cache.reset_registration(shard) {
            self.register(shard, 0, step);
        }
    }

    /// Wakes the tasks that waited for a lost frozen tree.
    fn seals_gone(&mut self, step: &mut Step<'_>) {
        for requester in self.waiting(|waits| waits == Waits::News) {
            self.resume_if_waiting(requester, Waits::News, step);
        }
    }

    /// Completes a sync and reports any lost operations.
    pub(super) fn synced(&mut self, requester: Requester, until: u64, step: &mut Step<'_>) {
        let Requester::Program(n) = requester else { return };
        let sent = self.delegation_cache.sent() >= until;
        let lost = self.delegation_cache.take_lost().is_some();
        let Some(record) = self.record_of(n) else { return };
        if lost {
            step.watch.log.told(self.session);
            step.history.end(record, step.now, Found::Lost);
        } else if sent {
            let at = step.now;
            let ended = step.ended.contains(&self.session);
            if let (Some(detail), false) = (step.watch.log.unsynced(self.session, until), ended) {
                let detail = format!("client {} at {at}: {detail}", self.id);
                step.watch.violated(crate::check::Rule::SyncedStays, detail);
            }
            step.history.end(record, step.now, Found::Done);
        }
    }
}
