//! Racks: hosts that may fail together.
//!
//! With a K+M code, a rack should hold at most M chunks of a group and M replicas of a shard. Every choice of a host asks
//! [`RackLimit`]. A rebuild exceeds the limit rather than wait, and [`spread_groups`] corrects that later.

use std::collections::{BTreeMap, BTreeSet};

use forebay_env::Batch;
use forebay_types::{Geometry, HostId};
use forebay_wire::cluster::{ClusterError, ClusterReply};
use forebay_wire::details::Racks;
use forebay_wire::map::{ClusterMap, PlacementGroup};

use crate::Cluster;
use crate::form::{check_name, replica_count};
use crate::placement::targets::{Conditions, Targets};
use crate::rebuild::{give, members};

/// No slot starts to move to another rack while this many are moving.
const MOVES_AT_ONCE: usize = 64;

/// How many chunks of one group, or replicas of one shard, a rack may hold.
#[derive(Default)]
pub(crate) struct RackLimit {
    /// A number for each host's rack. Empty if the hosts cannot keep the limit: trying would only load them unevenly.
    rack_of: BTreeMap<HostId, usize>,
    most: usize,
}

impl RackLimit {
    fn new(racks: &Racks, (count, most): (usize, usize), hosts: impl Iterator<Item = HostId>) -> Self {
        let names = Vec::from_iter(BTreeSet::from_iter(racks.values()));
        let number = |(host, name): (&HostId, &String)| Some((*host, names.binary_search(&name).ok()?));
        let limit = Self { rack_of: racks.iter().filter_map(number).collect(), most };
        let mut chosen = Vec::new();
        for host in BTreeSet::from_iter(hosts) {
            if chosen.len() < count && limit.admits(&chosen, host) {
                chosen.push(host);
            }
        }
        if most > 0 && chosen.len() == count { limit } else { Self::default() }
    }

    /// The limit for the chunks of a group that is placed on some of `hosts`.
    pub fn for_chunks(racks: &Racks, geometry: Geometry, hosts: impl Iterator<Item = HostId>) -> Self {
        Self::new(racks, (geometry.width(), geometry.parity.into()), hosts)
    }

    /// The limit for the chunks of a group of the map. A host that is down counts, because it may return.
    pub fn for_group(racks: &Racks, map: &ClusterMap, geometry: Geometry) -> Self {
        Self::for_chunks(racks, geometry, staying(map))
    }

    /// The limit for the replicas of a shard.
    pub fn for_replicas(racks: &Racks, map: &ClusterMap, geometry: Geometry) -> Self {
        Self::new(racks, (replica_count(geometry), geometry.parity.into()), staying(map))
    }

    /// Whether there are racks, and the hosts can keep the limit.
    pub fn applies(&self) -> bool {
        !self.rack_of.is_empty()
    }

    /// Whether `host` may hold one more, if `beside` hold the others.
    pub fn admits(&self, beside: &[HostId], host: HostId) -> bool {
        let Some(rack) = self.rack_of.get(&host) else { return true };
        beside.iter().filter(|other| self.rack_of.get(other) == Some(rack)).count() < self.most
    }

    /// Whether `to` may take the place of `from` among `hosts`. A move within a rack changes nothing.
    pub fn admits_move(&self, hosts: &[HostId], from: HostId, to: HostId) -> bool {
        let beside: Vec<HostId> = hosts.iter().copied().filter(|host| *host != from).collect();
        self.rack_of.get(&from) == self.rack_of.get(&to) || self.admits(&beside, to)
    }

    /// Whether the rack of `host`, which is one of `hosts`, holds too many.
    pub fn is_exceeded_at(&self, hosts: &[HostId], host: HostId) -> bool {
        !self.admits(&hosts.iter().copied().filter(|other| *other != host).collect::<Vec<_>>(), host)
    }
}

fn staying(map: &ClusterMap) -> impl Iterator<Item = HostId> {
    map.hosts.iter().filter(|host| !host.draining).map(|host| host.id)
}

/// Whether data and metadata with this code can be placed so that any one rack may fail. False without racks.
pub fn racks_suffice(racks: &Racks, map: &ClusterMap, geometry: Geometry) -> bool {
    RackLimit::for_group(racks, map, geometry).applies() && RackLimit::for_replicas(racks, map, geometry).applies()
}

/// Moves one slot of each group that has too many in a rack, and returns the number moved. Groups that hold no data and
/// get none are left alone.
pub(crate) fn spread_groups(map: &mut ClusterMap, conditions: &Conditions<'_>) -> usize {
    let with_data = BTreeSet::from_iter(conditions.reports.values().flat_map(|stats| &stats.groups).map(|(pg, _)| *pg));
    let moving = map.groups.iter().filter(|group| !conditions.stuck.contains(&group.id));
    let room = MOVES_AT_ONCE.saturating_sub(moving.map(|group| group.moves.len()).sum());
    let (mut limits, mut targets, mut moved, since) = (BTreeMap::new(), None, 0, map.epoch.next());
    for at in 0..map.groups.len() {
        let group: &PlacementGroup = &map.groups[at];
        let is_settled = group.moves.is_empty() && group.drives.iter().all(|drive| map.drive_takes_new(*drive));
        if moved == room || !is_settled || !(group.writable || with_data.contains(&group.id)) {
            continue;
        }
        let limit: &RackLimit =
            limits.entry(group.layout).or_insert_with(|| RackLimit::for_group(&conditions.racks, map, group.geometry));
        let hosts: Vec<HostId> = members(map, group).map(|(_, host)| host).collect();
        let crowded: Vec<usize> =
            (0..hosts.len()).filter(|index| limit.is_exceeded_at(&hosts, hosts[*index])).collect();
        // Each group gives up another of them, so that the rack's hosts are relieved evenly.
        let Some(&index) = at.checked_rem(crowded.len()).map(|turn| &crowded[turn]) else { continue };
        let targets = targets.get_or_insert_with(|| Targets::new(map, conditions));
        if let Some(target) = targets.best(map, (at, index), &|_| false)
            && target.is_in_other_rack
            && target.fits == Some(true)
            && !conditions.avoided.contains(&target.drive)
        {
            give(&mut map.groups[at], index, target.drive, since);
            targets.note(map, (at, index));
            moved += 1;
        }
    }
    moved
}

impl Cluster {
    /// Puts hosts into a rack, or takes them out of theirs.
    pub(crate) fn set_rack(
        &mut self,
        names: &[String],
        rack: Option<String>,
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        rack.as_deref().map_or(Ok(()), |rack| check_name("rack", rack))?;
        let mut racks = self.extensions.racks.clone();
        for name in names {
            let host = self.host_id(name)?;
            match &rack {
                Some(rack) => racks.insert(host, rack.clone()),
                None => racks.remove(&host),
            };
        }
        // Two spellings would count as two racks, and the cluster as safe.
        let is_variant =
            |other: &&String| rack.as_ref().is_some_and(|it| it != *other && it.eq_ignore_ascii_case(other));
        if let Some(other) = racks.values().find(is_variant) {
            let reason = format!("there is a rack '{other}' already: use that spelling, or another name");
            return Err(ClusterError::Invalid { reason });
        }
        if racks != self.extensions.racks {
            self.extensions.racks = racks;
            self.store_map(stores);
        }
        Ok(ClusterReply::Done { epoch: self.map.epoch })
    }
}

#[cfg(test)]
#[path = "racks_tests.rs"]
mod tests;
