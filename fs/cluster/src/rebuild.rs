//! Reassigns the placement group slots of lost drives.
//!
//! A drive is *lost* if it has been down for longer than the rebuild delay, if it or its host is draining, or if it has
//! left the map. [`reassign`] gives each of its slots to a live drive on a host that has no other slot of the group;
//! [`Targets`] chooses which. A slot that no drive can take stays where it is. So does that of a draining warm drive
//! unless another has room, because the rewrite then empties its group.
//!
//! The map records a slot's previous drives ([`SlotMove`]) until all shard leaders report that their chunks are on the
//! new drive; see [`finish`]. If the new drive turns out to be full, [`redirect`] moves the slot to another drive, or
//! back.

pub(crate) mod throttle;
pub(crate) mod urgency;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use forebay_types::{DriveId, Epoch, HostId, PgId, ShardId};
use forebay_wire::cluster::{RebuildStatus, SlotProgress, Waiting, WaitsFor};
use forebay_wire::map::{ClusterMap, DriveClass, HostState, PlacementGroup, SlotMove};

use crate::placement::targets::{Conditions, Targets};

/// The counter of a host for the stripes of its shards that lack more chunks than they have parity.
pub const LOST_STRIPES: &str = "lost_stripes";
/// The counter of a host for the drives that it has not yet checked for missing chunks since its start.
pub const UNCHECKED_DRIVES: &str = "unchecked_drives";
/// The counter of a host that is 1 while it commits stripes that lack chunks, until its heartbeats count them.
pub const NEW_DEGRADED_STRIPES: &str = "new_degraded_stripes";
/// The counter of a host for the other hosts that are up, and that it cannot reach.
pub const UNREACHED_HOSTS: &str = "unreached_hosts";
/// The name of a host's count of the uploads whose master key it lacked in its last scrub.
pub const KEYLESS_UPLOADS: &str = "keyless_uploads";
/// Window for the reported rebuild rate, in milliseconds.
const RATE_OVER_MS: u64 = 15_000;
/// A moving slot is redirected after this many milliseconds without progress, if its target is full or unhealthy.
const STALLED_AFTER_MS: u64 = 30_000;

/// Returns the index and host of each slot of `group` whose drive is in the map.
pub(crate) fn members<'a>(
    map: &'a ClusterMap,
    group: &'a PlacementGroup,
) -> impl Iterator<Item = (usize, HostId)> + 'a {
    group.drives.iter().enumerate().filter_map(|(index, drive)| Some((index, map.drive(*drive)?.host)))
}

pub(crate) fn others(members: &[(usize, HostId)], index: usize) -> Vec<HostId> {
    members.iter().filter(|(at, _)| *at != index).map(|(_, host)| *host).collect()
}

/// Whether a warm group has lost all its drives. They were removed once it was empty.
fn is_retired(map: &ClusterMap, group: &PlacementGroup) -> bool {
    map.is_retiring(group) && members(map, group).next().is_none()
}

/// Whether the rewrite empties a group for as long as this drive has one of its slots.
pub(crate) fn is_given_up(map: &ClusterMap, group: &PlacementGroup, drive: DriveId) -> bool {
    group.class() == DriveClass::Warm && map.drive_is_leaving(drive)
}

/// Gives each slot of a lost drive to an eligible drive, if there is one, and returns the number reassigned.
pub(crate) fn reassign(map: &mut ClusterMap, is_lost: &dyn Fn(DriveId) -> bool, conditions: &Conditions<'_>) -> usize {
    let (since, mut targets, mut given) = (map.epoch.next(), None, 0);
    for at in 0..map.groups.len() {
        for index in 0..map.groups[at].drives.len() {
            if !is_lost(map.groups[at].drives[index]) || is_retired(map, &map.groups[at]) {
                continue;
            }
            let targets = targets.get_or_insert_with(|| Targets::new(map, conditions));
            let Some(target) = targets.best(map, (at, index), is_lost) else { continue };
            if !target.has_room && is_given_up(map, &map.groups[at], map.groups[at].drives[index]) {
                continue;
            }
            give(&mut map.groups[at], index, target.drive, since);
            targets.note(map, (at, index));
            given += 1;
        }
    }
    given
}

/// Moves each stalled slot to a drive that is not avoided or has room for it, or else back to the drive that had all its
/// chunks when the move began. Returns whether any slot was redirected.
fn redirect(
    map: &mut ClusterMap,
    stalled: &[(PgId, u8)],
    is_lost: &dyn Fn(DriveId) -> bool,
    conditions: &Conditions<'_>,
) -> bool {
    let (since, mut targets, mut redirected) = (map.epoch.next(), None, false);
    for &(pg, slot) in stalled {
        let index = usize::from(slot);
        let Some(at) = map.groups.iter().position(|group| group.id == pg) else { continue };
        let targets = targets.get_or_insert_with(|| Targets::new(map, conditions));
        let best = targets.best(map, (at, index), is_lost);
        let roomy = best.filter(|best| !conditions.avoided.contains(&best.drive)).map(|best| best.drive);
        let back = || {
            let drive = *map.groups[at].moving(slot)?.from.first()?;
            let beside = others(&members(map, &map.groups[at]).collect::<Vec<_>>(), index);
            let is_there = map.drive_takes_new(drive) && !is_lost(drive) || is_given_up(map, &map.groups[at], drive);
            (is_there && !beside.contains(&map.drive(drive)?.host)).then_some(drive)
        };
        let tight = best.filter(|best| best.fits == Some(true)).map(|best| best.drive);
        if let Some(drive) = roomy.or_else(back).or(tight) {
            give(&mut map.groups[at], index, drive, since);
            targets.note(map, (at, index));
            redirected = true;
        }
    }
    redirected
}

/// Assigns a slot to `drive` as of epoch `since`, and records its previous holders.
pub(crate) fn give(group: &mut PlacementGroup, index: usize, drive: DriveId, since: Epoch) {
    let old = std::mem::replace(&mut group.drives[index], drive);
    let index = index as u8;
    match group.moves.iter_mut().find(|slot| slot.index == index) {
        Some(slot) => {
            slot.since = since;
            slot.from.retain(|before| *before != drive && *before != old);
            slot.from.push(old);
        }
        None => group.moves.push(SlotMove { index, since, from: vec![old] }),
    }
}

/// Ends the moves of fully redundant slots, except those that must wait (see [`ending`]). Returns whether any ended.
pub(crate) fn finish(map: &mut ClusterMap, is_whole: &dyn Fn(PgId, u8, Epoch) -> bool) -> bool {
    let mut changed = false;
    for at in 0..map.groups.len() {
        let ending = ending(map, &map.groups[at], is_whole);
        map.groups[at].moves.retain(|slot| !ending.contains(&slot.index));
        changed |= !ending.is_empty();
    }
    changed
}

/// Returns the slots of a group that no longer need their previous drives: those that are fully redundant and on a host
/// that no other slot is still leaving. Otherwise that host would be the only holder of two chunks of a stripe, and its
/// failure would lose both. Slots that move to each other's hosts finish together.
fn ending(map: &ClusterMap, group: &PlacementGroup, is_whole: &dyn Fn(PgId, u8, Epoch) -> bool) -> Vec<u8> {
    let host = |drive: &DriveId| map.drive(*drive).map(|drive| drive.host);
    let (mut ending, mut staying): (Vec<&SlotMove>, Vec<&SlotMove>) =
        group.moves.iter().partition(|slot| is_whole(group.id, slot.index, slot.since));
    while let Some(leaving) = staying.pop() {
        let left: Vec<HostId> = leaving.from.iter().filter_map(host).collect();
        let has_come = |slot: &mut &SlotMove| {
            host(&group.drives[usize::from(slot.index)]).is_some_and(|host| left.contains(&host))
        };
        staying.extend(ending.extract_if(.., has_come));
    }
    ending.into_iter().map(|slot| slot.index).collect()
}

/// Tracks down drives and hosts, the shard leaders' progress reports for moving slots, and the rebuild rate.
#[derive(Debug, Default)]
pub(crate) struct Rebuilds {
    away_since_ms: BTreeMap<DriveId, u64>,
    down_since_ms: BTreeMap<HostId, u64>,
    told: BTreeMap<(PgId, u8, Epoch, ShardId), SlotProgress>,
    /// Slots for which a shard reports an error: the bytes done at the last progress, and the time of that progress.
    standing: BTreeMap<(PgId, u8, Epoch), (u64, u64)>,
    lacking: BTreeMap<ShardId, u64>,
    /// Bytes rebuilt onto new drives since this host became leader.
    restored_bytes: u64,
    /// Timestamped samples of `restored_bytes`.
    samples: VecDeque<(u64, u64)>,
}

impl Rebuilds {
    /// Records a host's progress reports for the shards that it leads. A slot that a shard has reported complete stays
    /// complete: from then on, under any leader, the shard accepts no receipts from other drives for it.
    pub fn note(&mut self, map: &ClusterMap, slots: Vec<SlotProgress>, lacking: Vec<(ShardId, u64)>) {
        let moves = |slot: &SlotProgress| {
            map.group(slot.pg).and_then(|group| group.moving(slot.index)).is_some_and(|now| now.since == slot.since)
        };
        // A host with an older map may report moves that have already finished.
        for mut new in slots.into_iter().filter(moves) {
            let key = (new.pg, new.index, new.since, new.shard);
            let old = self.told.get(&key);
            let before = old.map_or(0, |old| old.done_bytes);
            new.whole |= old.is_some_and(|old| old.whole);
            // A new shard leader counts from zero, but soon finds the finished chunks.
            new.done_bytes = new.done_bytes.max(before);
            self.restored_bytes += new.done_bytes - before;
            self.told.insert(key, new);
        }
        self.lacking.extend(lacking);
    }

    /// Tracks which drives are down, reassigns the slots of lost drives, and ends completed moves. Returns whether the
    /// map changed.
    pub fn tick(&mut self, now_ms: u64, map: &mut ClusterMap, conditions: &Conditions<'_>) -> bool {
        let away: BTreeSet<DriveId> =
            map.drives.iter().map(|drive| drive.id).filter(|drive| !map.drive_is_up(*drive)).collect();
        self.away_since_ms.retain(|drive, _| away.contains(drive));
        away.into_iter().for_each(|drive| {
            self.away_since_ms.entry(drive).or_insert(now_ms);
        });
        let down: BTreeSet<HostId> =
            map.hosts.iter().filter(|host| host.state == HostState::Down).map(|host| host.id).collect();
        self.down_since_ms.retain(|host, _| down.contains(host));
        down.into_iter().for_each(|host| {
            self.down_since_ms.entry(host).or_insert(now_ms);
        });
        let lost = self.lost(now_ms, map);
        let given = reassign(map, &|drive| lost.contains(&drive), conditions);
        let stalled = self.stalled(now_ms, map, &conditions.avoided);
        let redirected = redirect(map, &stalled, &|drive| lost.contains(&drive), conditions);
        let shards = map.shards.len();
        let told = &self.told;
        let ended = finish(map, &|pg, index, since| {
            let of_slot = told.range((pg, index, since, ShardId(0))..=(pg, index, since, ShardId(u16::MAX)));
            of_slot.filter(|(_, slot)| slot.whole).count() == shards
        });
        let moving: BTreeSet<(PgId, u8, Epoch)> =
            map.groups.iter().flat_map(|group| group.moves.iter().map(|s| (group.id, s.index, s.since))).collect();
        self.told.retain(|(pg, index, since, _), _| moving.contains(&(*pg, *index, *since)));
        self.samples.push_back((now_ms, self.restored_bytes));
        while self.samples.len() > 1 && self.samples[0].0 + RATE_OVER_MS < now_ms {
            self.samples.pop_front();
        }
        given > 0 || redirected || ended
    }

    /// Returns the slots that have stalled while moving to a drive that is now avoided.
    fn stalled(&mut self, now_ms: u64, map: &ClusterMap, avoided: &BTreeSet<DriveId>) -> Vec<(PgId, u8)> {
        let mut all: BTreeMap<(PgId, u8, Epoch), (u64, bool)> = BTreeMap::new();
        for ((pg, index, since, _), slot) in &self.told {
            let (done_bytes, fails) = all.entry((*pg, *index, *since)).or_default();
            *done_bytes += slot.done_bytes;
            *fails |= !slot.reason.is_empty();
        }
        self.standing.retain(|slot, _| all.get(slot).is_some_and(|(_, fails)| *fails));
        for (slot, (done_bytes, _)) in all.into_iter().filter(|(_, (_, fails))| *fails) {
            let known = self.standing.entry(slot).or_insert((done_bytes, now_ms));
            if known.0 < done_bytes {
                *known = (done_bytes, now_ms);
            }
        }
        let since = |slot: &(PgId, u8, Epoch)| self.standing.get(slot).map(|(_, since_ms)| *since_ms);
        let moves = map.groups.iter().flat_map(|group| group.moves.iter().map(move |slot| (group, slot)));
        let stalled = moves.filter(|(group, slot)| {
            since(&(group.id, slot.index, slot.since)).is_some_and(|since_ms| since_ms + STALLED_AFTER_MS <= now_ms)
                && avoided.contains(&group.drives[usize::from(slot.index)])
        });
        stalled.map(|(group, slot)| (group.id, slot.index)).collect()
    }

    /// Returns the groups with a lost drive that none can replace, or with a move that has stalled.
    pub fn stuck_groups(&self, now_ms: u64, map: &ClusterMap) -> BTreeSet<PgId> {
        let lost = self.lost(now_ms, map);
        let waiting = map.groups.iter().filter(|group| group.drives.iter().any(|drive| lost.contains(drive)));
        let stalled = self.standing.iter().filter(|(_, (_, since_ms))| since_ms + STALLED_AFTER_MS <= now_ms);
        waiting.map(|group| group.id).chain(stalled.map(|(slot, _)| slot.0)).collect()
    }

    /// Returns a copy of the map in which hosts that have been down for the rebuild delay are marked as draining.
    pub fn without_lost_hosts(&self, now_ms: u64, map: &ClusterMap) -> ClusterMap {
        let mut map = map.clone();
        let delay_ms = map.settings.rebuild_delay_ms;
        for host in &mut map.hosts {
            host.draining |= self.down_since_ms.get(&host.id).is_some_and(|since| since + delay_ms <= now_ms);
        }
        map
    }

    fn lost(&self, now_ms: u64, map: &ClusterMap) -> BTreeSet<DriveId> {
        let of_slots: BTreeSet<DriveId> = map.groups.iter().flat_map(|group| group.drives.iter().copied()).collect();
        of_slots.into_iter().filter(|drive| self.left_ms(now_ms, map, *drive) == Some(0)).collect()
    }

    /// Returns the time left until a drive counts as lost, or `None` if it is up and not draining.
    fn left_ms(&self, now_ms: u64, map: &ClusterMap, drive: DriveId) -> Option<u64> {
        if map.drive_is_leaving(drive) {
            return Some(0);
        }
        let since = self.away_since_ms.get(&drive)?;
        Some((since + map.settings.rebuild_delay_ms).saturating_sub(now_ms))
    }

    /// Returns the rebuild status for reporting.
    pub fn status(&self, now_ms: u64, map: &ClusterMap) -> RebuildStatus {
        let mut slots: BTreeMap<DriveId, u32> = BTreeMap::new();
        let kept = map.groups.iter().filter(|group| !map.is_retiring(group));
        kept.flat_map(|group| &group.drives).for_each(|drive| *slots.entry(*drive).or_default() += 1);
        let waiting = slots.into_iter().filter_map(|(drive, slots)| {
            let what = match self.left_ms(now_ms, map, drive)? {
                0 => WaitsFor::Spare,
                left_ms => WaitsFor::Return { left_ms },
            };
            Some(Waiting { drive, slots, what })
        });
        let rate = match (self.samples.front(), self.samples.back()) {
            (Some((from_ms, before)), Some((to_ms, after))) if to_ms > from_ms => {
                (after - before) * 1000 / (to_ms - from_ms)
            }
            _ => 0,
        };
        RebuildStatus {
            slots: self.told.values().cloned().collect(),
            lacking: self.lacking.iter().filter(|(_, n)| **n > 0).map(|(shard, n)| (*shard, *n)).collect(),
            bytes_per_sec: rate,
            waiting: waiting.collect(),
            unheard: map.shards.iter().map(|shard| shard.id).filter(|id| !self.lacking.contains_key(id)).collect(),
        }
    }
}

#[cfg(test)]
#[path = "rebuild_tests.rs"]
mod tests;
