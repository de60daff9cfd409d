//! One rebuild pass over a shard's stripes in a placement group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use forebay_cluster::GroupUrgency;
use forebay_meta::StripeFacts;
use forebay_net::call_chunk;
use forebay_types::{DriveId, PgId, ShardId, StripeId};
use forebay_wire::chunk::{ChunkReply, ChunkRequest};
use forebay_wire::map::{ClusterMap, PlacementGroup, SlotMove};

use super::{Rebuilder, SlotKey, repair_of};
use crate::host::Member;

/// Stripes per page. Small, so that stripes that were live when listed are still live when rebuilt.
const PAGE: usize = 64;
/// Stripes per page when only counting.
const COUNT_PAGE: usize = 4096;
/// Maximum chunks per drive listing.
const LISTED: u32 = 4096;
/// Timeout of a drive listing.
pub(super) const TIMEOUT: Duration = Duration::from_secs(10);

/// How a pass ended.
pub(super) enum PassOutcome {
    /// Nothing is missing.
    Whole,
    /// Some chunks could not be rebuilt.
    Failed,
    /// More urgent work has appeared, or this host no longer leads the shard.
    Interrupted,
}

/// A moving slot, and any failure that this pass had on it.
struct Slot {
    key: SlotKey,
    drive: DriveId,
    failure: Option<String>,
}

impl Member {
    /// Returns the stripes from `first` to `last` whose chunk `index` is on the drive.
    pub(crate) async fn held_by(
        &self,
        map: &ClusterMap,
        drive: DriveId,
        index: u8,
        (first, last): (StripeId, StripeId),
    ) -> Result<BTreeSet<StripeId>, String> {
        let host = map.drive(drive).and_then(|entry| map.host(entry.host));
        let host = host.ok_or_else(|| format!("{drive} is not in the map"))?;
        let peer = self.client.peer(&host.address);
        let mut after = (StripeId(first.0 - 1), u8::MAX);
        let mut held = BTreeSet::new();
        loop {
            let request = ChunkRequest::List { drive, epoch: map.epoch, after: Some(after), limit: LISTED };
            let (chunks, end) = match call_chunk(&peer, &request, Bytes::new(), TIMEOUT).await {
                Ok((ChunkReply::Listed { chunks, end }, _)) => (chunks, end),
                Ok((ChunkReply::Error(error), _)) => return Err(error.to_string()),
                Ok(_) => return Err(format!("unexpected reply from {drive} to a listing")),
                Err(error) => return Err(error.to_string()),
            };
            let wanted = chunks.iter().filter(|(stripe, at)| *stripe <= last && *at == index);
            held.extend(wanted.map(|(stripe, _)| *stripe));
            match chunks.last() {
                Some(&at) if !end && at.0 <= last => after = at,
                _ => return Ok(held),
            }
        }
    }
}

impl Rebuilder {
    /// Rebuilds the shard's missing chunks in the group's moving slots.
    pub(super) async fn restore(&self, shard: ShardId, map: &Arc<ClusterMap>, need: GroupUrgency<'_>) -> PassOutcome {
        let group = need.group;
        let mut slots = self.slots_to_restore(shard, map, group);
        if slots.is_empty() {
            return PassOutcome::Whole;
        }
        let Some(stripe_bytes) = self.count(shard, group.id).await else { return PassOutcome::Interrupted };
        for slot in &slots {
            // The last failure stays until a chunk is rebuilt, or else the cluster group could miss that the move stalls.
            self.member.rebuilds.change(slot.key, |told| (told.total_bytes, told.done_bytes) = (stripe_bytes, 0));
        }
        let mut after = None;
        loop {
            if self.is_needed_elsewhere(map, need) {
                return PassOutcome::Interrupted;
            }
            let page = self.read(shard, |shard| shard.stripes_of(group.id, after, PAGE)).await;
            let Some((stripes, next)) = page else { return PassOutcome::Interrupted };
            self.restore_page(shard, map, &mut slots, &stripes).await;
            match next {
                Some(next) => after = Some(next),
                None => break,
            }
        }
        self.judge(shard, group.id, slots).await
    }

    /// Returns the unfinished moving slots whose drives are up. For the others, records that the drive is down.
    fn slots_to_restore(&self, shard: ShardId, map: &ClusterMap, group: &PlacementGroup) -> Vec<Slot> {
        let mut slots = Vec::new();
        for &SlotMove { index, since, .. } in &group.moves {
            let (key, drive) = ((shard, group.id, index, since), group.drives[usize::from(index)]);
            if self.member.rebuilds.is_whole(key) {
                continue;
            }
            if map.drive_is_up(drive) {
                slots.push(Slot { key, drive, failure: None });
            } else {
                self.member.rebuilds.change(key, |told| told.reason = format!("{drive} is down"));
            }
        }
        slots
    }

    /// Returns the bytes per slot of the shard's stripes in a group.
    async fn count(&self, shard: ShardId, pg: PgId) -> Option<u64> {
        let (mut after, mut bytes) = (None, 0);
        loop {
            let (stripes, next) = self.read(shard, |shard| shard.stripes_of(pg, after, COUNT_PAGE)).await?;
            bytes += stripes.iter().map(|facts| u64::from(facts.chunk_bytes)).sum::<u64>();
            match next {
                Some(next) => after = Some(next),
                None => return Some(bytes),
            }
        }
    }

    /// Whether this pass should stop: the group's moves or reachable drives have changed, or another group has lost
    /// more.
    fn is_needed_elsewhere(&self, map: &ClusterMap, need: GroupUrgency<'_>) -> bool {
        let now = self.member.map.get();
        if now.epoch == map.epoch {
            return false;
        }
        let same = now.group(need.group.id).is_some_and(|group| group.moves == need.group.moves);
        let reachable = need.group.drives.iter().all(|drive| now.drive_is_up(*drive) == map.drive_is_up(*drive));
        !same || !reachable || self.has_lost_more(map, need.spare)
    }

    async fn restore_page(&self, shard: ShardId, map: &Arc<ClusterMap>, slots: &mut [Slot], stripes: &[StripeFacts]) {
        let (Some(first), Some(last)) = (stripes.first(), stripes.last()) else { return };
        let mut missing: BTreeMap<StripeId, Vec<u8>> = BTreeMap::new();
        let (mut in_place, searches) = (Vec::new(), self.member.metadata.searches(shard));
        for slot in slots.iter_mut() {
            let index = slot.key.2;
            let held = match self.member.held_by(map, slot.drive, index, (first.stripe, last.stripe)).await {
                Ok(held) => held,
                Err(reason) => {
                    slot.failure = Some(reason);
                    continue;
                }
            };
            let mut there = 0;
            for facts in stripes {
                if !held.contains(&facts.stripe) {
                    missing.entry(facts.stripe).or_default().push(index);
                    continue;
                }
                there += u64::from(facts.chunk_bytes);
                if facts.missing_chunks().any(|missing| missing == index) {
                    in_place.push((facts.stripe, index, slot.drive));
                }
            }
            self.member.rebuilds.change(slot.key, |told| told.done_bytes += there);
        }
        let lacks: BTreeMap<StripeId, StripeFacts> = stripes.iter().map(|facts| (facts.stripe, *facts)).collect();
        let repairs = missing.into_iter().map(|(stripe, missing)| repair_of(&lacks[&stripe], missing)).collect();
        for restored in self.repair_all(shard, map, repairs).await {
            for &(stripe, index, drive) in &restored.done {
                if let Some(slot) = slots.iter().find(|slot| slot.key.2 == index) {
                    let bytes = u64::from(restored.chunk_bytes);
                    self.member.rebuilds.change(slot.key, |told| {
                        told.done_bytes += bytes;
                        told.reason.clear();
                    });
                }
                if lacks[&stripe].missing_chunks().any(|missing| missing == index) {
                    in_place.push((stripe, index, drive));
                }
            }
            if let Some(reason) = restored.failure {
                let left = slots.iter_mut().filter(|slot| restored.left.contains(&slot.key.2));
                left.for_each(|slot| slot.failure = Some(reason.clone()));
            }
        }
        if !in_place.is_empty() {
            self.record_repaired(shard, in_place, searches).await;
        }
    }

    /// Records for each slot whether it is complete for this shard.
    async fn judge(&self, shard: ShardId, pg: PgId, slots: Vec<Slot>) -> PassOutcome {
        let mut ended = PassOutcome::Whole;
        for slot in slots {
            // Stripes committed without this chunk during the pass are on the degraded list.
            let Some(lacks) = self.read(shard, |shard| shard.lacks(pg, &[slot.key.2])).await else {
                return PassOutcome::Interrupted;
            };
            let failure =
                slot.failure.or_else(|| lacks.then(|| "stripes were recently written without this drive".into()));
            self.member.rebuilds.change(slot.key, |told| {
                told.whole = failure.is_none();
                told.reason = failure.clone().unwrap_or_default();
            });
            if failure.is_some() {
                ended = PassOutcome::Failed;
            }
        }
        ended
    }
}
