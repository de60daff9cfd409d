//! Adding, draining and removing drives, including the check that a removal loses no data.

pub(crate) mod balance;
pub(crate) mod health;
pub(crate) mod spare_capacity;

use std::collections::BTreeSet;

use forebay_env::Batch;
use forebay_types::{DriveId, HostId, Uuid};
use forebay_wire::chunk::DriveStats;
use forebay_wire::cluster::{ClusterError, ClusterReply};
use forebay_wire::map::{DriveClass, DriveEntry, DriveHealth, DriveState, HostState, PlacementGroup};

use crate::Cluster;
use crate::placement::geometry_for;

/// A drive is full when less than 1/`FULL_PART` of it is free.
const FULL_PART: u64 = 10;

/// The reason why a removal is refused for a moment after each change of the map.
pub const REPORT_PENDING: &str = "the host has not counted its chunks since the last change of the cluster: try again";

/// Whether a drive would be full after storing `more_bytes`. Like an unhealthy drive, a full one receives slots only if
/// no other drive can take them.
pub(crate) fn is_full(stats: &DriveStats, more_bytes: u64) -> bool {
    stats.free_bytes.saturating_sub(more_bytes) < stats.capacity_bytes / FULL_PART
}

impl Cluster {
    /// Adds drives of a host to the map. They are used once the host reports that they work.
    pub(crate) fn add_drives(
        &mut self,
        host: &str,
        (drives, class): (Vec<(Uuid, u64)>, DriveClass),
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        let id = self.host_id(host)?;
        let mut new = Vec::new();
        for (uuid, capacity_bytes) in drives {
            match self.map.drives.iter().find(|drive| drive.uuid == uuid) {
                None => new.push((uuid, capacity_bytes)),
                Some(known) if (known.host, known.class) == (id, class) => {}
                Some(known) => {
                    let reason = format!("drive {uuid} of host {host} is already in this cluster as {}", known.id);
                    return Err(ClusterError::Invalid { reason });
                }
            }
        }
        if !new.is_empty() {
            for (uuid, capacity_bytes) in new {
                self.push_drive(id, (uuid, capacity_bytes), class, DriveState::Failed);
            }
            self.ids.store(stores);
            self.store_map(stores);
        }
        Ok(ClusterReply::Done { epoch: self.map.epoch })
    }

    /// Gives a new drive an id and an entry in the map. The caller stores both.
    pub(crate) fn push_drive(&mut self, host: HostId, drive: (Uuid, u64), class: DriveClass, state: DriveState) {
        let (id, (uuid, capacity_bytes), health) = (self.ids.next_drive(), drive, DriveHealth::Well);
        self.map.drives.push(DriveEntry { id, host, uuid, capacity_bytes, state, draining: false, health, class });
    }

    fn drive_entry(&self, id: DriveId) -> Result<&DriveEntry, ClusterError> {
        let missing = || ClusterError::NotFound { what: "drive".into(), name: id.to_string() };
        self.map.drive(id).ok_or_else(missing)
    }

    /// Starts or cancels draining a drive.
    pub(crate) fn drain_drive(
        &mut self,
        id: DriveId,
        drain: bool,
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        let is_hot = self.drive_entry(id)?.class == DriveClass::Hot;
        let others =
            self.map.drives_of(DriveClass::Hot).filter(|drive| drive.id != id && self.map.drive_takes_new(drive.id));
        let hosts: BTreeSet<HostId> = others.map(|drive| drive.host).collect();
        if drain && is_hot && geometry_for(self.map.geometry, hosts.len()).is_none() {
            let reason = format!("only {} hosts would be left for writes, which is too few", hosts.len());
            return Err(ClusterError::InUse { name: id.to_string(), reason });
        }
        let drive = self.map.drives.iter_mut().find(|drive| drive.id == id && drive.draining != drain);
        if let Some(drive) = drive {
            drive.draining = drain;
            self.regroup();
            self.store_map(stores);
        }
        Ok(ClusterReply::Done { epoch: self.map.epoch })
    }

    /// Removes a drive from the map if it is empty or, with `force`, if no data depends on it.
    pub(crate) fn remove_drive(
        &mut self,
        id: DriveId,
        force: bool,
        stores: &mut Batch,
    ) -> Result<ClusterReply, ClusterError> {
        let draining = self.drive_entry(id)?.draining;
        let drives = BTreeSet::from([id]);
        let refused = |reason| Err(ClusterError::InUse { name: id.to_string(), reason });
        if !draining && self.groups_on(&drives).next().is_some() {
            return refused(
                "stripes may be written to it; drain it ('forebay cluster drive drain') and wait until it is empty"
                    .into(),
            );
        }
        if let Some(reason) = self.stripes_on(&drives, force) {
            return refused(reason);
        }
        self.forget_drives(&drives);
        self.regroup();
        self.store_map(stores);
        Ok(ClusterReply::Done { epoch: self.map.epoch })
    }

    pub(crate) fn drives_of(&self, host: HostId) -> BTreeSet<DriveId> {
        self.map.drives.iter().filter(|drive| drive.host == host).map(|drive| drive.id).collect()
    }

    /// Removes drives from the map and from the previous holders of moving slots.
    pub(crate) fn forget_drives(&mut self, drives: &BTreeSet<DriveId>) {
        let emptied =
            BTreeSet::from_iter(self.groups_on(drives).filter(|it| self.is_emptied(it, true)).map(|it| it.id));
        // A move to a removed drive would never end.
        for group in self.map.groups.iter_mut().filter(|group| emptied.contains(&group.id)) {
            group.moves.retain(|slot| !drives.contains(&group.drives[usize::from(slot.index)]));
        }
        self.map.drives.retain(|drive| !drives.contains(&drive.id));
        let left: BTreeSet<DriveId> = self.map.drives.iter().map(|drive| drive.id).collect();
        for slot in self.map.groups.iter_mut().flat_map(|group| &mut group.moves) {
            slot.from.retain(|drive| left.contains(drive));
        }
        for stats in self.drives.values_mut() {
            stats.retain(|stats| !drives.contains(&stats.drive));
        }
    }

    /// Returns the groups in which one of `drives` holds a slot, or is a previous holder of a moving slot.
    pub(crate) fn groups_on(&self, drives: &BTreeSet<DriveId>) -> impl Iterator<Item = &PlacementGroup> {
        self.map.groups.iter().filter(move |group| drives.iter().any(|drive| group.is_held_by(*drive)))
    }

    /// A working drive's report. One made under an older map does not count, because the drive may have been written to
    /// since.
    fn current_report(&self, id: DriveId) -> Option<&DriveStats> {
        let entry = self.map.drive(id)?;
        self.map.host(entry.host).filter(|host| host.state == HostState::Up)?;
        self.reported_epochs.get(&entry.host).filter(|epoch| **epoch == self.map.epoch)?;
        self.drives.get(&entry.host)?.iter().find(|stats| stats.drive == id && stats.failure.is_empty())
    }

    /// Whether a retiring group has no data left: its working drives have none, and the others are too few to hold a
    /// stripe. With `force`, they may be as many as its parity.
    fn is_emptied(&self, group: &PlacementGroup, force: bool) -> bool {
        let mut unknown = 0;
        for index in 0..group.drives.len() as u8 {
            let present = group.holders(index).filter(|drive| self.map.drive(*drive).is_some());
            let reports = Vec::from_iter(present.map(|drive| self.current_report(drive)));
            if reports.iter().flatten().any(|stats| stats.groups.iter().any(|(pg, _)| *pg == group.id)) {
                return false;
            }
            unknown += u8::from(reports.iter().any(Option::is_none));
        }
        self.map.is_retiring(group) && (unknown < group.geometry.data || force && unknown <= group.geometry.parity)
    }

    /// Returns the reason why `drives` cannot be removed, if any.
    pub(crate) fn stripes_on(&self, drives: &BTreeSet<DriveId>, force: bool) -> Option<String> {
        let in_use = Vec::from_iter(self.groups_on(drives).filter(|group| !self.is_emptied(group, force)));
        in_use.first()?;
        let chunks = drives.iter().try_fold(0, |sum, id| Some(sum + self.current_report(*id)?.chunks));
        if chunks == Some(0) {
            return None;
        }
        let is_pending = |drive: &DriveEntry| {
            self.map.drive_is_up(drive.id) && self.reported_epochs.get(&drive.host) != Some(&self.map.epoch)
        };
        if in_use.iter().all(|group| self.map.is_retiring(group)) && self.map.drives.iter().any(is_pending) {
            return Some(REPORT_PENDING.into());
        }
        if force {
            return self.lost_without(drives, &in_use);
        }
        if drives.iter().filter_map(|id| self.map.drive(*id)).all(is_pending) {
            return Some(REPORT_PENDING.into());
        }
        let (it, is) = if drives.len() == 1 { ("it", "the drive") } else { ("its drives", "one of its drives") };
        let stuck: Vec<_> =
            in_use.iter().filter(|group| group.drives.iter().any(|drive| drives.contains(drive))).collect();
        let what = match chunks {
            Some(chunks) => format!("{chunks} chunks are on {it}"),
            None => format!("the chunks on {it} are not known (the host is down, or {is} has failed)"),
        };
        let why = match stuck.len() {
            0 => "they are being rebuilt on other drives: wait until 'forebay status' shows no REBUILD".into(),
            _ if stuck.iter().all(|group| self.map.is_retiring(group)) => {
                "they are being rewritten to other drives: wait until 'forebay status' shows no REWRITE".into()
            }
            n => format!("no other host can take them for {n} placement groups: add a host"),
        };
        Some(format!("{what}, and {why}. --force abandons them if all data can be read without them"))
    }

    /// Returns the reason why removing `drives` could lose data, if any. A committed stripe has at least k+1 durable
    /// chunks, so k remain if all other drives of its group work and have all their chunks.
    fn lost_without(&self, drives: &BTreeSet<DriveId>, groups: &[&PlacementGroup]) -> Option<String> {
        for group in groups {
            if group.geometry.parity == 0 {
                return Some(format!("stripes written {} have no parity: they would be lost", group.geometry));
            }
            // Find the slots that the removal affects. All other slots must be complete.
            let loses = |index: u8| group.holders(index).any(|drive| drives.contains(&drive));
            let slots = (0..group.drives.len() as u8).filter(|index| loses(*index)).count();
            if slots > 1 {
                return Some(format!("{} would lose {slots} chunks of each stripe", group.id));
            }
            for (index, &drive) in group.drives.iter().enumerate() {
                if loses(index as u8) {
                    continue;
                }
                let damaged = self.drives.values().flatten().any(|s| s.drive == drive && s.damaged_chunks > 0);
                let what = match (damaged, self.map.drive_is_up(drive), group.moving(index as u8)) {
                    (true, _, _) => "has damaged chunks",
                    (_, false, _) => "is missing",
                    (_, _, Some(_)) => "does not have all of its chunks yet",
                    _ => continue,
                };
                return Some(format!("{drive} {what}, and the two share stripes: losing both could lose data"));
            }
        }
        None
    }
}

#[cfg(test)]
#[path = "drives_tests.rs"]
mod tests;
