//! Adds drives to a layout: each takes its share of the slots from the drives that have the most for their size.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{DriveId, HostId};
use forebay_wire::details::Racks;
use forebay_wire::map::{ClusterMap, PlacementGroup};

use super::Weights;
use crate::racks::RackLimit;
use crate::rebuild::{give, members, others};

/// A group's position in the map, and a slot's index in the group.
type Slot = (usize, usize);

/// Gives slots of `layout` to those of `drives` that have none. Returns false, and changes nothing, if one of them can
/// take no slot.
pub(super) fn add_newcomers(map: &mut ClusterMap, racks: &Racks, layout: u32, drives: &BTreeSet<DriveId>) -> bool {
    let mut slots: BTreeMap<DriveId, Vec<Slot>> = drives.iter().map(|drive| (*drive, Vec::new())).collect();
    let of_layout = || map.groups.iter().enumerate().filter(|(_, group)| group.layout == layout);
    let Some(geometry) = of_layout().next().map(|(_, group)| group.geometry) else { return false };
    for (at, group) in of_layout() {
        for (index, drive) in group.drives.iter().enumerate() {
            slots.entry(*drive).and_modify(|own| own.push((at, index)));
        }
    }
    let (weights, groups) = (Weights::of(map), of_layout().count() as u64);
    let hosts: BTreeMap<DriveId, HostId> =
        drives.iter().filter_map(|drive| Some((*drive, map.drive(*drive)?.host))).collect();
    let weight_of = |host: Option<HostId>| -> u64 {
        hosts
            .iter()
            .filter(|(_, its)| host.is_none_or(|host| host == **its))
            .map(|(drive, _)| weights.get(*drive))
            .sum()
    };
    // A host has at most one slot of a group.
    let share = |drive: DriveId| {
        let of_all = groups * geometry.width() as u64 * weights.get(drive) / weight_of(None);
        of_all.min(groups * weights.get(drive) / weight_of(Some(hosts[&drive]))).max(1)
    };
    let newcomers: Vec<(DriveId, u64)> =
        slots.iter().filter(|(_, own)| own.is_empty()).map(|(drive, _)| (*drive, share(*drive))).collect();
    let limit = RackLimit::for_chunks(racks, geometry, hosts.values().copied());
    let (before, since) = (map.groups.clone(), map.epoch.next());
    let mut donors: BTreeSet<(Reverse<u64>, DriveId)> = BTreeSet::new();
    let load = |drive: DriveId, slots: usize| (Reverse(slots as u64 * 1024 / weights.get(drive)), drive);
    donors.extend(slots.iter().map(|(drive, own)| load(*drive, own.len())));
    // In rounds, so that the first newcomers do not take all slots that the others could have.
    for round in 0..newcomers.iter().map(|(_, share)| *share).max().unwrap_or(0) {
        for &(newcomer, _) in newcomers.iter().filter(|(_, share)| round < *share) {
            let fits = |&(at, index): &Slot| can_take(map, &limit, &map.groups[at], index, hosts[&newcomer]);
            let offer = |(_, donor): &(Reverse<u64>, DriveId)| {
                let own = Some(&slots[donor]).filter(|own| own.len() > 1)?;
                // Starting at another slot each time varies the hosts that the newcomer shares groups with.
                let start = (round as usize * 7 + newcomer.0 as usize) % own.len();
                let place = (start..own.len()).chain(0..start).find(|place| fits(&own[*place]))?;
                Some((*donor, place))
            };
            match donors.iter().find_map(offer) {
                Some((donor, place)) => {
                    let own = slots.entry(donor).or_default();
                    donors.remove(&load(donor, own.len()));
                    let (at, index) = own.remove(place);
                    donors.insert(load(donor, own.len()));
                    give(&mut map.groups[at], index, newcomer, since);
                }
                None if round == 0 => {
                    map.groups = before;
                    return false;
                }
                None => {}
            }
        }
    }
    true
}

/// Whether a host may take a slot that is not moving. It must not hold chunks of the group's other slots.
fn can_take(map: &ClusterMap, limit: &RackLimit, group: &PlacementGroup, index: usize, host: HostId) -> bool {
    let other_slots = (0..group.drives.len() as u8).filter(|other| usize::from(*other) != index);
    let mut holders = other_slots.flat_map(|other| group.holders(other)).filter_map(|drive| map.drive(drive));
    group.moving(index as u8).is_none()
        && holders.all(|drive| drive.host != host)
        && limit.admits(&others(&members(map, group).collect::<Vec<_>>(), index), host)
}

#[cfg(test)]
#[path = "join_tests.rs"]
mod tests;
