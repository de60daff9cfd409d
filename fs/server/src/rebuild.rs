//! Rebuild: each shard leader restores the missing chunks of its shard's stripes.
//!
//! When the map moves a slot to another drive, the leader first logs the move. From then on the shard accepts receipts
//! for that slot only from the new drive. The leader then walks the group's stripes, compares them with the new drive's
//! listing, and rebuilds the missing chunks ([`ChunkRepairer`]). After a pass that leaves nothing missing, the next heartbeat
//! reports the slot complete for this shard. Progress is not persisted: a new leader repeats the pass and finds the
//! finished chunks on the drives.
//!
//! Stripes that were committed with chunks missing are on the shard's degraded list, and are rebuilt the same way. The
//! stripes that have lost the most go first ([`work_by_urgency`]).
//!
//! The rate is limited by a cluster setting, and reduced while drives are slow ([`Throttle`]), unless a stripe has no
//! redundancy left.

mod pass;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use forebay_client::{ChunkRepairer, RepairRequest};
use forebay_cluster::{Throttle, Work, groups_by_urgency, spare, work_by_urgency};
use forebay_meta::{Input, ReceiptKey, ShardError, StripeFacts};
use forebay_types::{DriveId, Epoch, PgId, ShardId, StripeId};
use forebay_wire::cluster::{REBUILDS_PER_HEARTBEAT, SlotProgress};
use forebay_wire::map::ClusterMap;
use forebay_wire::meta::MetaReply;
use futures::StreamExt;

use crate::host::Member;
use crate::metadata::AnyShard;

/// Interval between checks of the map and the shards.
const INTERVAL: Duration = Duration::from_millis(500);
/// Delay before a failed rebuild is retried.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Stripes rebuilt concurrently.
const CONCURRENT_STRIPES: usize = 6;
/// Stripes per page of the degraded list.
const PAGE: usize = 256;
/// Maximum rebuilt chunks recorded per log entry.
const REPAIRS_PER_ENTRY: usize = 1024;

type SlotKey = (ShardId, PgId, u8, Epoch);

/// This host's rebuild progress, for its heartbeats.
#[derive(Default)]
pub(crate) struct Rebuilds {
    slots: Mutex<BTreeMap<SlotKey, SlotProgress>>,
    /// The slots that are complete, or on which a pass has failed.
    tried: Mutex<BTreeSet<SlotKey>>,
    lacking: Mutex<BTreeMap<ShardId, u64>>,
    /// The degraded stripes that the last pass has found beyond repair.
    lost: Mutex<BTreeMap<ShardId, u64>>,
}

impl Rebuilds {
    /// Returns the progress of each slot and the number of degraded stripes, for the shards in `led`.
    pub fn report(&self, led: &[ShardId]) -> (Vec<SlotProgress>, Vec<(ShardId, u64)>) {
        let all = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        let mut slots: Vec<SlotProgress> = all.values().filter(|slot| led.contains(&slot.shard)).cloned().collect();
        // All hosts report the same complete slots first, because a move ends only with every shard's report.
        slots.sort_by_key(|slot| (slot.whole, slot.pg, slot.index));
        slots.truncate(REBUILDS_PER_HEARTBEAT);
        let lacking = self.lacking.lock().unwrap_or_else(PoisonError::into_inner);
        (slots, lacking.iter().filter(|(shard, _)| led.contains(shard)).map(|(shard, n)| (*shard, *n)).collect())
    }

    /// The stripes of these shards that lack more chunks than they have parity.
    pub fn lost_stripes(&self, led: &[ShardId]) -> u64 {
        let lost = self.lost.lock().unwrap_or_else(PoisonError::into_inner);
        led.iter().filter_map(|shard| lost.get(shard)).sum()
    }

    fn set_lost(&self, shard: ShardId, stripes: u64) {
        self.lost.lock().unwrap_or_else(PoisonError::into_inner).insert(shard, stripes);
    }

    fn change(&self, key: SlotKey, change: impl FnOnce(&mut SlotProgress)) {
        let (shard, pg, index, since) = key;
        let new = || SlotProgress {
            shard,
            pg,
            index,
            since,
            done_bytes: 0,
            total_bytes: 0,
            whole: false,
            reason: String::new(),
        };
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        let slot = slots.entry(key).or_insert_with(new);
        change(slot);
        if slot.whole || !slot.reason.is_empty() {
            self.tried.lock().unwrap_or_else(PoisonError::into_inner).insert(key);
        }
    }

    /// Whether the shards in `led` are rebuilding slots of a drive that is down or draining. Other background work waits
    /// for that, but not for a move that is stuck.
    pub fn is_busy(&self, map: &ClusterMap, led: &[ShardId]) -> bool {
        let tried = self.tried.lock().unwrap_or_else(PoisonError::into_inner);
        let moves = map.groups.iter().flat_map(|group| group.moves.iter().map(|slot| (group.id, slot)));
        let mut rebuilds = moves.filter(|(_, slot)| slot.from.first().is_none_or(|drive| !map.drive_takes_new(*drive)));
        rebuilds.any(|(pg, slot)| led.iter().any(|shard| !tried.contains(&(*shard, pg, slot.index, slot.since))))
    }

    fn is_whole(&self, key: SlotKey) -> bool {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner).get(&key).is_some_and(|slot| slot.whole)
    }

    /// Whether the shard had no degraded stripes at the last count.
    fn has_no_degraded(&self, shard: ShardId) -> bool {
        self.lacking.lock().unwrap_or_else(PoisonError::into_inner).get(&shard) == Some(&0)
    }

    /// Drops the progress of slots that are no longer moving.
    fn keep(&self, map: &ClusterMap) {
        let moves =
            map.groups.iter().flat_map(|group| group.moves.iter().map(|slot| (group.id, slot.index, slot.since)));
        let moving: BTreeSet<(PgId, u8, Epoch)> = moves.collect();
        let mut slots = self.slots.lock().unwrap_or_else(PoisonError::into_inner);
        slots.retain(|(_, pg, index, since), _| moving.contains(&(*pg, *index, *since)));
        self.tried.lock().unwrap_or_else(PoisonError::into_inner).retain(|key| slots.contains_key(key));
    }
}

/// The host's background task for rebuilds.
pub(crate) struct Rebuilder {
    member: Arc<Member>,
    repairer: ChunkRepairer,
    receipt_key: ReceiptKey,
    pace: Mutex<Throttle>,
    /// The earliest retry time after a failure, by shard and group. The group is `None` for the shard's degraded list.
    not_before: Mutex<BTreeMap<(ShardId, Option<PgId>), Instant>>,
}

impl Rebuilder {
    pub fn new(member: Arc<Member>, receipt_key: ReceiptKey) -> Self {
        let repairer = ChunkRepairer::new(&member.client);
        let pace = Throttle::new(member.map.get().settings.rebuild_bytes_per_sec);
        Self { member, repairer, receipt_key, pace: Mutex::new(pace), not_before: Mutex::default() }
    }

    /// Runs the task until the host stops.
    pub async fn run(self) {
        tokio::join!(self.run_rounds(), self.watch_whole_shards());
    }

    /// Notices a shard's first degraded stripes at once, because a round at a low rate can take hours.
    async fn watch_whole_shards(&self) {
        loop {
            // Nothing announces that a log entry has made a stripe degraded.
            tokio::time::sleep(INTERVAL).await;
            for shard in self.member.metadata.led() {
                if self.member.rebuilds.has_no_degraded(shard) {
                    self.count_degraded(shard);
                }
            }
        }
    }

    async fn run_rounds(&self) {
        let mut timer = tokio::time::interval(INTERVAL);
        timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            timer.tick().await;
            self.round().await;
        }
    }

    /// Makes one pass over all rebuild work. Stops early if more urgent work appears.
    async fn round(&self) {
        let map = self.member.map.get();
        self.pace().set_budget(map.settings.rebuild_bytes_per_sec);
        self.member.rebuilds.keep(&map);
        let mut told = Vec::new();
        for shard in self.member.metadata.led() {
            self.count_degraded(shard);
            if self.tell(shard, &map).await {
                told.push(shard);
            }
        }
        for work in work_by_urgency(&map, self.member.id) {
            let need = match work {
                Work::Group(need) => need,
                Work::Lacking { spare } => {
                    for shard in self.member.metadata.led() {
                        self.repair_degraded(shard, &map, spare).await;
                    }
                    continue;
                }
            };
            for shard in &told {
                let key = (*shard, Some(need.group.id));
                if self.waits(key) {
                    continue;
                }
                match self.restore(*shard, &map, need).await {
                    pass::PassOutcome::Whole => {}
                    pass::PassOutcome::Failed => self.wait(key),
                    pass::PassOutcome::Interrupted => return,
                }
                self.count_degraded(*shard);
                self.repair_degraded(*shard, &map, need.spare).await;
            }
        }
    }

    /// Logs the map's slot moves that the shard has not recorded yet. Returns whether it has recorded all of them now.
    async fn tell(&self, shard: ShardId, map: &ClusterMap) -> bool {
        let moves = map.groups.iter().flat_map(|group| group.moves.iter().map(move |slot| (group, slot)));
        let moves: Vec<_> = moves.collect();
        if moves.is_empty() {
            return true;
        }
        let Some(known) = self.read(shard, |shard| shard.slots()).await else { return false };
        for (group, slot) in moves {
            let (pg, index, since) = (group.id, slot.index, slot.since);
            if known.get(&(pg, index)).is_some_and(|(_, known)| *known >= since) {
                continue;
            }
            let drive = group.drives[usize::from(index)];
            let told = self.member.metadata.submit(shard, Input::Slot { pg, index, drive, since }).await;
            if told != MetaReply::Done {
                return false;
            }
        }
        true
    }

    /// Rebuilds the stripes on the degraded list that can survive at most `can_lose` more lost chunks.
    async fn repair_degraded(&self, shard: ShardId, map: &Arc<ClusterMap>, can_lose: i32) {
        if self.waits((shard, None)) || self.member.rebuilds.has_no_degraded(shard) {
            return;
        }
        let mut after = None;
        let (mut failed, mut lost) = (false, 0);
        while !self.has_lost_more(map, can_lose) {
            let Some(page) = self.read(shard, |shard| shard.lacking(after, PAGE)).await else { return };
            let Some(last) = page.last() else {
                self.member.rebuilds.set_lost(shard, lost);
                break;
            };
            let searches = self.member.metadata.searches(shard);
            after = Some(last.stripe);
            let repairs = page.iter().filter_map(|facts| {
                let group =
                    map.group(facts.stripe.pg()).filter(|group| spare(map, group, facts.missing) <= can_lose)?;
                let can =
                    |index: &u8| group.drives.get(usize::from(*index)).is_some_and(|drive| map.drive_is_up(*drive));
                let missing: Vec<u8> = facts.missing_chunks().filter(can).collect();
                (!missing.is_empty()).then(|| repair_of(facts, missing))
            });
            let results = self.repair_all(shard, map, repairs.collect()).await;
            failed |= results.iter().any(|result| result.failure.is_some());
            let chunks = results.into_iter().flat_map(|result| result.done).collect();
            self.record_repaired(shard, chunks, searches).await;
            // Only now, because a chunk that counts as missing may still have been readable.
            let is_lost = |facts: &StripeFacts| facts.missing.count_ones() > facts.geometry.parity.into();
            let current = |facts: &StripeFacts| {
                self.member.metadata.read_applied(shard, |it| it.live_stripe(facts.stripe))?.ok()?
            };
            lost += page.iter().filter(|facts| is_lost(facts)).filter_map(current).filter(is_lost).count() as u64;
        }
        if failed {
            self.wait((shard, None));
        }
        self.count_degraded(shard);
    }

    /// Whether the map has changed since `map`, and a group can now survive fewer than `can_lose` more lost chunks.
    fn has_lost_more(&self, map: &ClusterMap, can_lose: i32) -> bool {
        let now = self.member.map.get();
        now.epoch != map.epoch && groups_by_urgency(&now).first().is_some_and(|most| most.spare < can_lose)
    }

    /// Rebuilds the chunks of several stripes concurrently.
    async fn repair_all(
        &self,
        shard: ShardId,
        map: &Arc<ClusterMap>,
        repairs: Vec<RepairRequest>,
    ) -> Vec<RepairOutcome> {
        let all = futures::stream::iter(repairs).map(|repair| self.repair_one(shard, map, repair));
        all.buffer_unordered(CONCURRENT_STRIPES).collect().await
    }

    async fn repair_one(&self, shard: ShardId, map: &ClusterMap, repair: RepairRequest) -> RepairOutcome {
        let bytes = u64::from(repair.chunk_bytes) * repair.missing.len() as u64;
        let missing = repair.missing.iter().fold(0, |mask, index| mask | 1 << index);
        if map.group(repair.stripe.pg()).is_some_and(|group| spare(map, group, missing) <= 0) {
            self.pace().hurry();
        }
        let wait_ms = self.pace().take(self.now_ms(), bytes);
        // This sleep is the rate limit, so there is no event to wait for.
        tokio::time::sleep(Duration::from_millis(wait_ms)).await;
        // A stripe that is live now cannot be erased until its grace period ends, which is far longer than a rebuild
        // takes.
        let live = self.member.metadata.read_applied(shard, |shard| shard.live_stripe(repair.stripe));
        if !matches!(live, Some(Ok(Some(_)))) {
            return RepairOutcome::default();
        }
        let repaired = self.repairer.repair(map, &repair).await;
        if !repaired.receipts.is_empty() {
            self.pace().took(repaired.took.as_micros() as u64);
        }
        let good = repaired.receipts.iter().filter(|receipt| {
            receipt.stripe == repair.stripe
                && receipt.chunk_bytes == repair.chunk_bytes
                && self.receipt_key.check_receipt(receipt)
        });
        let done: Vec<_> = good.map(|receipt| (receipt.stripe, receipt.index, receipt.drive)).collect();
        let unproven = done.len() < repaired.receipts.len();
        let failure =
            repaired.failure.or_else(|| unproven.then(|| "a drive's receipt was not signed by this cluster".into()));
        if let Some(reason) = &failure {
            tracing::debug!(%shard, stripe = %repair.stripe, reason, "cannot rebuild chunks, will retry");
        }
        let is_done = |index: &u8| done.iter().any(|(_, done, _)| done == index);
        let left = repair.missing.iter().copied().filter(|index| !is_done(index)).collect();
        RepairOutcome { done, chunk_bytes: repair.chunk_bytes, left, failure }
    }

    /// Records in the shard's log that these chunks are now present. `searches` is from before their drives said so.
    async fn record_repaired(
        &self,
        shard: ShardId,
        mut chunks: Vec<(StripeId, u8, DriveId)>,
        searches: Option<(u64, u64)>,
    ) {
        let metadata = &self.member.metadata;
        let (delay, late) = metadata.delay_searches(shard, &chunks);
        let Some(term) = delay.term else { return };
        if metadata.searches(shard) != searches {
            let unconfirmed = metadata.unconfirmed(late, pass::TIMEOUT).await;
            chunks.retain(|chunk| !unconfirmed.contains_key(chunk));
        }
        for chunks in chunks.chunks(REPAIRS_PER_ENTRY) {
            // If this fails, the next leader sees them listed as missing and finds them on the drives.
            let _ =
                metadata.submit_holding(shard, term, Input::Mended { chunks: chunks.to_vec() }, delay.clone()).await;
        }
    }

    fn count_degraded(&self, shard: ShardId) {
        if let Some(Ok(count)) = self.member.metadata.read_applied(shard, |shard| shard.degraded_count()) {
            self.member.rebuilds.lacking.lock().unwrap_or_else(PoisonError::into_inner).insert(shard, count);
            if count == 0 {
                self.member.rebuilds.set_lost(shard, 0);
            }
        }
    }

    /// Runs `read` on a shard under confirmed leadership. Returns `None` if this host is not the leader or the read
    /// fails.
    async fn read<T>(&self, shard: ShardId, read: impl FnOnce(&AnyShard) -> Result<T, ShardError>) -> Option<T> {
        match self.member.metadata.read_led(shard, read).await? {
            Ok(value) => Some(value),
            Err(error) => {
                tracing::error!(%shard, %error, "the shard's stripes cannot be read");
                None
            }
        }
    }

    fn pace(&self) -> std::sync::MutexGuard<'_, Throttle> {
        self.pace.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn now_ms(&self) -> u64 {
        self.member.clock.millis()
    }

    fn waits(&self, key: (ShardId, Option<PgId>)) -> bool {
        let until = self.not_before.lock().unwrap_or_else(PoisonError::into_inner).get(&key).copied();
        until.is_some_and(|until| until > Instant::now())
    }

    fn wait(&self, key: (ShardId, Option<PgId>)) {
        let mut waiting = self.not_before.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        waiting.retain(|_, until| *until > now);
        waiting.insert(key, now + RETRY_DELAY);
    }
}

/// The result of rebuilding one stripe's chunks.
#[derive(Default)]
struct RepairOutcome {
    done: Vec<(StripeId, u8, DriveId)>,
    chunk_bytes: u32,
    /// The chunks that could not be rebuilt. `failure` gives the reason.
    left: Vec<u8>,
    failure: Option<String>,
}

fn repair_of(facts: &StripeFacts, missing: Vec<u8>) -> RepairRequest {
    let StripeFacts { stripe, geometry, chunk_bytes, .. } = *facts;
    RepairRequest { stripe, geometry, chunk_bytes, missing }
}
