//! Rebuild on shard leaders. Models `server`'s `rebuild.rs` and `rebuild/pass.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use forebay_cluster::{GroupUrgency, Work, groups_by_urgency, spare, work_by_urgency};
use forebay_meta::{Input, StripeFacts};
use forebay_types::{DriveId, Epoch, PgId, ShardId, StripeId};
use forebay_wire::cluster::SlotProgress;
use forebay_wire::map::{ClusterMap, PlacementGroup};
use forebay_wire::meta::MetaReply;

use super::host::Host;
use super::metadata::AnyShard;
use super::stripes::{Caller, Mend};
use super::world::MS;
use crate::faults::InjectedBug;
use crate::net::Node;

pub(super) type SlotKey = (ShardId, PgId, u8, Epoch);

const INTERVAL_NS: u64 = 500 * MS;
const RETRY_DELAY_NS: u64 = 2_000 * MS;
/// Stripes per page; small, so that runs need several pages.
const PAGE: usize = 16;

enum PassOutcome {
    Whole,
    Failed,
    Interrupted,
}

struct Slot {
    key: SlotKey,
    drive: DriveId,
    done_bytes: u64,
    failed: bool,
}

/// The earliest time at which each failed rebuild is retried.
type RetryTimes = BTreeMap<(ShardId, Option<PgId>), u64>;

fn repair_of(facts: &StripeFacts, missing: Vec<u8>) -> Mend {
    let StripeFacts { stripe, geometry, chunk_bytes, .. } = *facts;
    Mend { stripe, geometry, chunk_bytes, missing }
}

impl Host {
    pub(super) async fn rebuild(self: Rc<Self>) {
        let mut not_before = RetryTimes::new();
        loop {
            self.world.tasks.sleep(INTERVAL_NS).await;
            self.rebuild_round(&mut not_before).await;
        }
    }

    fn caller(&self) -> Caller {
        Caller { world: self.world.clone(), node: Node::Host(self.id), near: None, stragglers: Rc::default() }
    }

    fn read_led<T>(&self, shard: ShardId, read: impl FnOnce(&AnyShard) -> T) -> Option<T> {
        self.world.read_led(self.id, shard, read)
    }

    async fn rebuild_round(&self, not_before: &mut RetryTimes) {
        let (map, now) = (self.map(), self.world.tasks.now());
        not_before.retain(|_, until| *until > now);
        let moving: BTreeSet<(PgId, u8, Epoch)> = map
            .groups
            .iter()
            .flat_map(|group| group.moves.iter().map(|slot| (group.id, slot.index, slot.since)))
            .collect();
        self.progress.borrow_mut().retain(|(_, pg, index, since), _| moving.contains(&(*pg, *index, *since)));
        let mut told = Vec::new();
        for shard in self.world.shard_ids().filter(|shard| self.world.leads(self.id, *shard).is_some()) {
            self.count_degraded(shard);
            if self.log_slots(shard, &map).await {
                told.push(shard);
            }
        }
        for work in work_by_urgency(&map) {
            let need = match work {
                Work::Group(need) => need,
                Work::Lacking { spare } => {
                    for shard in self.world.shard_ids().filter(|shard| self.world.leads(self.id, *shard).is_some()) {
                        self.repair_degraded(shard, &map, spare, not_before).await;
                    }
                    continue;
                }
            };
            for shard in &told {
                let key = (*shard, Some(need.group.id));
                if not_before.contains_key(&key) {
                    continue;
                }
                match self.restore(*shard, &map, need).await {
                    PassOutcome::Whole => {}
                    PassOutcome::Failed => drop(not_before.insert(key, self.world.tasks.now() + RETRY_DELAY_NS)),
                    PassOutcome::Interrupted => return,
                }
                self.count_degraded(*shard);
                self.repair_degraded(*shard, &map, need.spare, not_before).await;
            }
        }
    }

    fn count_degraded(&self, shard: ShardId) {
        if let Some(count) = self.read_led(shard, |shard| shard.degraded_count().expect("store failed")) {
            self.lacking.borrow_mut().insert(shard, count);
        }
    }

    /// Logs the slots' new drives in the shard, and returns whether they are logged.
    async fn log_slots(&self, shard: ShardId, map: &ClusterMap) -> bool {
        if self.world.bug == Some(InjectedBug::UntoldSlots) {
            return true;
        }
        let moves: Vec<_> =
            map.groups.iter().flat_map(|group| group.moves.iter().map(move |slot| (group, slot))).collect();
        if moves.is_empty() {
            return true;
        }
        let Some(known) = self.read_led(shard, |shard| shard.slots().expect("store failed")) else { return false };
        for (group, slot) in moves {
            let (pg, index, since) = (group.id, slot.index, slot.since);
            if known.get(&(pg, index)).is_some_and(|(_, known)| *known >= since) {
                continue;
            }
            let drive = group.drives[usize::from(index)];
            if self.world.submit(self.id, shard, Input::Slot { pg, index, drive, since }).await != MetaReply::Done {
                return false;
            }
        }
        true
    }

    /// Repairs degraded stripes that can lose at most `can_lose` more chunks.
    async fn repair_degraded(&self, shard: ShardId, map: &ClusterMap, can_lose: i32, not_before: &mut RetryTimes) {
        if not_before.contains_key(&(shard, None)) || self.lacking.borrow().get(&shard) == Some(&0) {
            return;
        }
        let (mut after, mut failed) = (None, false);
        while !self.has_lost_more(map, can_lose) {
            let page = |shard: &AnyShard| shard.lacking(after, PAGE).expect("store failed");
            let Some(page) = self.read_led(shard, page) else { return };
            let Some(last) = page.last() else { break };
            after = Some(last.stripe);
            for facts in &page {
                let Some(group) = map.group(facts.stripe.pg()) else { continue };
                if spare(map, group, facts.missing) > can_lose {
                    continue;
                }
                let can =
                    |index: &u8| group.drives.get(usize::from(*index)).is_some_and(|drive| map.drive_is_up(*drive));
                let missing: Vec<u8> = facts.missing_chunks().filter(can).collect();
                if !missing.is_empty() {
                    let (done, all) = self.repair_one(shard, map, repair_of(facts, missing)).await;
                    failed |= !all;
                    self.record_repaired(shard, done).await;
                }
            }
        }
        if failed {
            not_before.insert((shard, None), self.world.tasks.now() + RETRY_DELAY_NS);
        }
        self.count_degraded(shard);
    }

    fn has_lost_more(&self, map: &ClusterMap, can_lose: i32) -> bool {
        let now = self.map();
        now.epoch != map.epoch && groups_by_urgency(&now).first().is_some_and(|most| most.spare < can_lose)
    }

    async fn repair_one(&self, shard: ShardId, map: &ClusterMap, mend: Mend) -> (Vec<(StripeId, u8, DriveId)>, bool) {
        let live = |shard: &AnyShard| shard.live_stripe(mend.stripe).expect("store failed");
        if self.world.read_applied(self.id, shard, live).flatten().is_none() {
            return (Vec::new(), true);
        }
        let (receipts, all) = self.caller().mend(map, &mend).await;
        (receipts.into_iter().map(|receipt| (receipt.stripe, receipt.index, receipt.drive)).collect(), all)
    }

    async fn record_repaired(&self, shard: ShardId, chunks: Vec<(StripeId, u8, DriveId)>) {
        if !chunks.is_empty() {
            self.world.submit(self.id, shard, Input::Mended { chunks }).await;
        }
    }

    /// Rebuilds a shard's missing chunks in the moving slots of one group.
    async fn restore(&self, shard: ShardId, map: &ClusterMap, need: GroupUrgency<'_>) -> PassOutcome {
        let mut slots = self.slots_to_restore(shard, map, need.group);
        if slots.is_empty() {
            return PassOutcome::Whole;
        }
        let mut after = None;
        loop {
            if self.is_needed_elsewhere(map, need) {
                return PassOutcome::Interrupted;
            }
            let page = |shard: &AnyShard| shard.stripes_of(need.group.id, after, PAGE).expect("store failed");
            let Some((stripes, next)) = self.read_led(shard, page) else { return PassOutcome::Interrupted };
            self.restore_page(shard, map, &mut slots, &stripes).await;
            match next {
                Some(next) => after = Some(next),
                None => break,
            }
        }
        self.judge(shard, need.group.id, slots)
    }

    fn slots_to_restore(&self, shard: ShardId, map: &ClusterMap, group: &PlacementGroup) -> Vec<Slot> {
        let mut slots = Vec::new();
        for slot in &group.moves {
            let (key, drive) = ((shard, group.id, slot.index, slot.since), group.drives[usize::from(slot.index)]);
            let is_whole = self.progress.borrow().get(&key).is_some_and(|told| told.whole);
            if !is_whole && map.drive_is_up(drive) {
                slots.push(Slot { key, drive, done_bytes: 0, failed: false });
            }
        }
        slots
    }

    fn is_needed_elsewhere(&self, map: &ClusterMap, need: GroupUrgency<'_>) -> bool {
        let now = self.map();
        if now.epoch == map.epoch {
            return false;
        }
        let same = now.group(need.group.id).is_some_and(|group| group.moves == need.group.moves);
        let reachable = need.group.drives.iter().all(|drive| now.drive_is_up(*drive) == map.drive_is_up(*drive));
        !same || !reachable || self.has_lost_more(map, need.spare)
    }

    async fn restore_page(&self, shard: ShardId, map: &ClusterMap, slots: &mut [Slot], stripes: &[StripeFacts]) {
        let (Some(first), Some(last)) = (stripes.first(), stripes.last()) else { return };
        let mut missing: BTreeMap<StripeId, Vec<u8>> = BTreeMap::new();
        let mut in_place = Vec::new();
        for slot in slots.iter_mut() {
            let index = slot.key.2;
            let Some(held) = self.held(map, slot.drive, index, (first.stripe, last.stripe)).await else {
                slot.failed = true;
                continue;
            };
            for facts in stripes {
                if !held.contains(&facts.stripe) {
                    missing.entry(facts.stripe).or_default().push(index);
                    continue;
                }
                slot.done_bytes += u64::from(facts.chunk_bytes);
                if facts.missing_chunks().any(|missing| missing == index) {
                    in_place.push((facts.stripe, index, slot.drive));
                }
            }
        }
        for facts in stripes {
            let Some(missing) = missing.remove(&facts.stripe) else { continue };
            let (done, all) = self.repair_one(shard, map, repair_of(facts, missing.clone())).await;
            for (_, index, _) in &done {
                let slot = slots.iter_mut().find(|slot| slot.key.2 == *index);
                slot.into_iter().for_each(|slot| slot.done_bytes += u64::from(facts.chunk_bytes));
            }
            let is_left = |index: u8| missing.contains(&index) && done.iter().all(|(_, done, _)| *done != index);
            slots.iter_mut().filter(|slot| !all && is_left(slot.key.2)).for_each(|slot| slot.failed = true);
            in_place
                .extend(done.into_iter().filter(|(_, index, _)| facts.missing_chunks().any(|lacks| lacks == *index)));
        }
        self.record_repaired(shard, in_place).await;
    }

    /// Returns the stripes from `first` to `last` for which the drive holds chunk `index`.
    async fn held(
        &self,
        map: &ClusterMap,
        drive: DriveId,
        index: u8,
        (first, last): (StripeId, StripeId),
    ) -> Option<BTreeSet<StripeId>> {
        let host = map.drive(drive)?.host;
        let (mut after, epoch) = ((StripeId(first.0 - 1), u8::MAX), map.epoch);
        let mut held = BTreeSet::new();
        loop {
            let list = |host: Rc<Host>| host.list(drive, epoch, Some(after));
            let (chunks, end) = self.world.call(Node::Host(self.id), host, 10_000 * MS, list).await??;
            held.extend(
                chunks.iter().filter(|(stripe, at)| *stripe <= last && *at == index).map(|(stripe, _)| *stripe),
            );
            match chunks.last() {
                Some(&at) if !end && at.0 <= last => after = at,
                _ => return Some(held),
            }
        }
    }

    /// Reports for each slot whether this shard's chunks are all in place.
    fn judge(&self, shard: ShardId, pg: PgId, slots: Vec<Slot>) -> PassOutcome {
        let mut ended = PassOutcome::Whole;
        for Slot { key, done_bytes, failed, .. } in slots {
            let lacks = |shard: &AnyShard| shard.lacks(pg, &[key.2]).expect("store failed");
            let Some(lacks) = self.read_led(shard, lacks) else { return PassOutcome::Interrupted };
            let (shard, pg, index, since) = key;
            let whole = !failed && !lacks;
            let reason = if whole { String::new() } else { "chunks are missing".into() };
            let told = SlotProgress { shard, pg, index, since, done_bytes, total_bytes: 0, whole, reason };
            self.progress.borrow_mut().insert(key, told);
            if !whole {
                ended = PassOutcome::Failed;
            }
        }
        ended
    }
}
