//! Chooses the drive that takes over a slot.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{DriveId, HostId, PgId};
use forebay_wire::chunk::DriveStats;
use forebay_wire::details::Racks;
use forebay_wire::map::{ClusterMap, DriveClass, DriveEntry};

use super::{Weights, rank};
use crate::drives::is_full;
use crate::racks::RackLimit;
use crate::rebuild::{members, others};
use crate::space::certain_bytes;

/// What is known about the drives besides the map.
#[derive(Default)]
pub(crate) struct Conditions<'a> {
    pub racks: Racks,
    pub reports: BTreeMap<DriveId, &'a DriveStats>,
    /// The drives that are full or unhealthy. They are a last resort.
    pub avoided: BTreeSet<DriveId>,
    /// The groups with a slot that cannot move on. Other moves do not wait for them.
    pub stuck: BTreeSet<PgId>,
}

/// Slot counts of one layout: per host, per drive, and groups shared per pair of hosts.
#[derive(Default)]
pub(crate) struct Loads {
    pub hosts: BTreeMap<HostId, u32>,
    pub drives: BTreeMap<DriveId, u32>,
    pairs: BTreeMap<(HostId, HostId), u32>,
}

impl Loads {
    pub fn of(map: &ClusterMap, layout: u32) -> Self {
        let mut loads = Self::default();
        for group in map.groups.iter().filter(|group| group.layout == layout) {
            let members: Vec<(usize, HostId)> = members(map, group).collect();
            for (index, host) in &members {
                loads.add(group.drives[*index], *host, &others(&members, *index));
            }
        }
        loads
    }

    fn add(&mut self, drive: DriveId, host: HostId, others: &[HostId]) {
        *self.hosts.entry(host).or_default() += 1;
        *self.drives.entry(drive).or_default() += 1;
        for other in others {
            *self.pairs.entry((host, *other)).or_default() += 1;
        }
    }

    fn shared(&self, host: HostId, others: &[HostId]) -> u32 {
        others.iter().filter_map(|other| self.pairs.get(&(host, *other))).sum()
    }
}

/// A drive that could take a slot.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Target {
    pub drive: DriveId,
    /// Whether it has room for the slot; `None` if it has not reported.
    pub fits: Option<bool>,
    /// Whether that room is certain.
    pub has_room: bool,
    /// Whether its rack would hold no more of the group's chunks than may be lost.
    pub is_in_other_rack: bool,
}

/// Chooses targets for a series of slots, and counts each choice against the later ones.
pub(crate) struct Targets<'a> {
    conditions: &'a Conditions<'a>,
    weights: Weights,
    host_weights: BTreeMap<(DriveClass, HostId), u64>,
    layouts: BTreeMap<u32, (Loads, RackLimit)>,
    /// The size of each group's slots.
    slot_bytes: BTreeMap<PgId, u64>,
    /// The bytes that moving slots have yet to bring to each drive.
    incoming_bytes: BTreeMap<DriveId, u64>,
}

impl<'a> Targets<'a> {
    pub fn new(map: &ClusterMap, conditions: &'a Conditions<'a>) -> Self {
        let mut slot_bytes: BTreeMap<PgId, u64> = BTreeMap::new();
        for &(pg, bytes) in conditions.reports.values().flat_map(|stats| &stats.groups) {
            slot_bytes.entry(pg).and_modify(|known| *known = bytes.max(*known)).or_insert(bytes);
        }
        let mut incoming_bytes: BTreeMap<DriveId, u64> = BTreeMap::new();
        for (group, slot) in map.groups.iter().flat_map(|group| group.moves.iter().map(move |slot| (group, slot))) {
            let drive = group.drives[usize::from(slot.index)];
            let mut arrived = conditions.reports.get(&drive).into_iter().flat_map(|stats| &stats.groups);
            let arrived_bytes = arrived.find(|(pg, _)| *pg == group.id).map_or(0, |(_, bytes)| *bytes);
            *incoming_bytes.entry(drive).or_default() += slot_bytes.get(&group.id).unwrap_or(&0) - arrived_bytes;
        }
        let (weights, mut host_weights) = (Weights::of(map), BTreeMap::new());
        for drive in map.drives.iter().filter(|drive| map.drive_takes_new(drive.id)) {
            *host_weights.entry((drive.class, drive.host)).or_default() += weights.get(drive.id);
        }
        Self { conditions, weights, host_weights, layouts: BTreeMap::new(), slot_bytes, incoming_bytes }
    }

    /// The best other drive of its class for a slot of the group at position `at`, on a host that has no other slot of that group.
    pub fn best(
        &mut self,
        map: &ClusterMap,
        (at, index): (usize, usize),
        is_lost: &dyn Fn(DriveId) -> bool,
    ) -> Option<Target> {
        let (group, Conditions { racks, reports, avoided, .. }) = (&map.groups[at], self.conditions);
        let (loads, limit) = self
            .layouts
            .entry(group.layout)
            .or_insert_with(|| (Loads::of(map, group.layout), RackLimit::for_group(racks, map, group.geometry)));
        let beside = others(&members(map, group).collect::<Vec<_>>(), index);
        let largest =
            self.host_weights.iter().filter(|((of, _), _)| *of == group.class()).map(|(_, it)| *it).max().unwrap_or(1);
        let judge = |drive: &DriveEntry| {
            let more_bytes =
                self.slot_bytes.get(&group.id).unwrap_or(&0) + self.incoming_bytes.get(&drive.id).unwrap_or(&0);
            let stats = reports.get(&drive.id);
            let fits = stats.map(|stats| stats.free_bytes >= more_bytes);
            let has_room = stats.is_some_and(|stats| certain_bytes(map, stats) >= more_bytes);
            let is_in_other_rack = limit.admits(&beside, drive.host);
            // Among drives that end up full, only the space counts.
            let fill_permille = stats.filter(|stats| is_full(stats, more_bytes)).map_or(0, |stats| {
                let used_bytes = stats.capacity_bytes.saturating_sub(stats.free_bytes) + more_bytes;
                u128::from(used_bytes) * 1000 / u128::from(stats.capacity_bytes.max(1))
            });
            let of_host = loads.hosts.get(&drive.host).copied().unwrap_or(0);
            let own = loads.drives.get(&drive.id).copied().unwrap_or(0);
            let safety = (fits == Some(false), !is_in_other_rack, avoided.contains(&drive.id), fill_permille);
            let evenness = (
                rank(of_host, self.host_weights[&(drive.class, drive.host)], largest),
                loads.shared(drive.host, &beside),
                rank(own, self.weights.get(drive.id), Weights::LARGEST),
            );
            ((safety, evenness, drive.id), Target { drive: drive.id, fits, has_room, is_in_other_rack })
        };
        let is_candidate = |drive: &&DriveEntry| {
            drive.id != group.drives[index]
                && map.drive_takes_new(drive.id)
                && !is_lost(drive.id)
                && !beside.contains(&drive.host)
        };
        map.drives_of(group.class())
            .filter(is_candidate)
            .map(judge)
            .min_by_key(|(key, _)| *key)
            .map(|(_, target)| target)
    }

    /// The size of each slot of a group.
    pub fn slot_bytes(&self, group: PgId) -> u64 {
        self.slot_bytes.get(&group).copied().unwrap_or(0)
    }

    /// Notes that the slot has been given to its new drive.
    pub fn note(&mut self, map: &ClusterMap, (at, index): (usize, usize)) {
        let (group, drive) = (&map.groups[at], map.groups[at].drives[index]);
        *self.incoming_bytes.entry(drive).or_default() += self.slot_bytes.get(&group.id).unwrap_or(&0);
        if let Some(((loads, _), entry)) = self.layouts.get_mut(&group.layout).zip(map.drive(drive)) {
            loads.add(drive, entry.host, &others(&members(map, group).collect::<Vec<_>>(), index));
        }
    }
}
