//! Changes of the cluster's settings and of its erasure code.

use std::collections::{BTreeMap, BTreeSet};

use forebay_env::Batch;
use forebay_types::{Geometry, PgId};
use forebay_wire::cluster::{ClusterError, ClusterReply};
use forebay_wire::details::BackgroundWork;
use forebay_wire::map::{ClusterMap, DriveClass, Settings};

use crate::Cluster;
use crate::form::replica_count;
use crate::placement::{groups_for_rewrites, regroup_in};
use crate::racks::racks_suffice;
use crate::space::{slot_counts, usable_space};

/// Upper limit of the spare setting. Rebuilding one of several hosts never needs more than half of a drive.
const MAX_SPARE_PERCENT: u8 = 50;
/// A code that needs more space is refused if the data would then fill the drives beyond this.
const CONVERTED_PERCENT_MAX: u128 = 90;

impl Cluster {
    pub(crate) fn configure(&mut self, settings: Settings, stores: &mut Batch) -> Result<ClusterReply, ClusterError> {
        if settings.rebuild_bytes_per_sec == 0 {
            return Err(ClusterError::Invalid { reason: "the rebuild rate must be greater than 0".into() });
        }
        if settings.scrub_bytes_per_sec == 0 {
            return Err(ClusterError::Invalid {
                reason: "the scrub rate must be greater than 0; to disable scrubs, use --scrub-every never".into(),
            });
        }
        if settings.pack_bytes_per_sec == 0 {
            return Err(ClusterError::Invalid {
                reason: "the defragmentation (pack) rate must be greater than 0".into(),
            });
        }
        if settings.spare_percent > MAX_SPARE_PERCENT {
            return Err(ClusterError::Invalid {
                reason: format!(
                    "cannot reserve {}% of each drive for rebuilds: the maximum is {MAX_SPARE_PERCENT}%",
                    settings.spare_percent
                ),
            });
        }
        if settings.balance_above_percent > 100 {
            return Err(ClusterError::Invalid {
                reason: format!(
                    "invalid balance threshold {}%: use 1 to 100, or never",
                    settings.balance_above_percent
                ),
            });
        }
        if self.map.settings != settings {
            self.map.settings = settings;
            self.store_map(stores);
        }
        Ok(ClusterReply::Done { epoch: self.map.epoch })
    }

    pub(crate) fn set_paused(&mut self, changes: &[(BackgroundWork, bool)], stores: &mut Batch) -> ClusterReply {
        let mut changed = false;
        for &(work, is_paused) in changes {
            let paused = &mut self.extensions.paused;
            changed |= if is_paused { paused.insert(work) } else { paused.remove(&work) };
        }
        if changed {
            self.store_map(stores);
        }
        ClusterReply::Done { epoch: self.map.epoch }
    }

    /// Changes the erasure code. New stripes have it at once; shards gain replicas, and hosts rewrite the old stripes.
    pub(crate) fn set_geometry(&mut self, code: Geometry, stores: &mut Batch) -> Result<ClusterReply, ClusterError> {
        if code != self.map.geometry {
            let refused =
                |reason| ClusterError::Invalid { reason: format!("cannot change the code to {code}: {reason}") };
            self.check_geometry(code).map_err(refused)?;
            self.map.geometry = code;
            self.regroup();
            self.store_map(stores);
        }
        Ok(ClusterReply::Done { epoch: self.map.epoch })
    }

    fn check_geometry(&self, code: Geometry) -> Result<(), String> {
        let (map, racks, old) = (&self.map, &self.extensions.racks, self.map.geometry);
        code.to_string().parse::<Geometry>()?;
        // An extent must fit into a new stripe, and a Raft group never shrinks.
        if code.data < old.data || code.parity < old.parity {
            return Err(format!("the cluster has {old}, and neither number can be lowered"));
        }
        let drives: Vec<_> = map.drives_of(DriveClass::Hot).filter(|drive| map.drive_takes_new(drive.id)).collect();
        let hosts = BTreeSet::from_iter(drives.iter().map(|drive| drive.host)).len();
        let needed = code.width().max(replica_count(code));
        if hosts < needed {
            return Err(format!(
                "it needs {needed} hosts that are up and not draining (K+M for data, 2M+1 for metadata), and there are \
                 {hosts}: add {} first",
                needed - hosts
            ));
        }
        if racks_suffice(racks, map, old) && !racks_suffice(racks, map, code) {
            return Err(format!(
                "a rack could no longer fail, because each may hold only {} of {} chunks: add hosts in other racks, or \
                 choose more parity",
                code.parity,
                code.width()
            ));
        }
        let warm: Vec<_> = map.drives_of(DriveClass::Warm).filter(|drive| map.drive_takes_new(drive.id)).collect();
        let hosts = BTreeSet::from_iter(warm.iter().map(|drive| drive.host)).len();
        if (1..code.width()).contains(&hosts) {
            return Err(format!(
                "it needs warm drives on {} hosts, and {hosts} have one: add more first",
                code.width()
            ));
        }
        let mut then = ClusterMap { geometry: code, ..map.clone() };
        regroup_in(&mut then, racks);
        DriveClass::ALL.into_iter().try_for_each(|class| self.check_room(&then, class))
    }

    /// Checks that the data of a class still fits once all of it is in the groups that take new stripes in `then`.
    fn check_room(&self, then: &ClusterMap, class: DriveClass) -> Result<(), String> {
        let (map, reports) = (&self.map, self.drives.values().flatten());
        let reported = BTreeSet::from_iter(reports.clone().map(|stats| stats.drive));
        if let Some(drive) = map.drives_of(class).find(|it| map.drive_takes_new(it.id) && !reported.contains(&it.id)) {
            return Err(format!("{} has not reported its space yet: try again", drive.id));
        }
        let mut slot_bytes: BTreeMap<PgId, u64> = BTreeMap::new();
        for &(pg, bytes) in reports.clone().flat_map(|stats| &stats.groups) {
            slot_bytes.entry(pg).and_modify(|known| *known = bytes.max(*known)).or_insert(bytes);
        }
        let of_class = slot_bytes.iter().filter_map(|(pg, bytes)| Some((map.group(*pg)?, u128::from(*bytes))));
        let of_class = of_class.filter(|(group, _)| group.class() == class);
        let data_bytes: u128 = of_class.map(|(group, bytes)| bytes * u128::from(group.geometry.data)).sum();
        let total = |map: &ClusterMap| usable_space(map, class, reports.clone()).map_or(0, |space| space.total_bytes);
        let percent = data_bytes * 100 / u128::from(total(then).max(1));
        // Layouts of equally efficient codes differ a little.
        if percent <= CONVERTED_PERCENT_MAX || total(then) >= total(map) / 100 * 99 {
            return Ok(());
        }
        let slots = slot_counts(&groups_for_rewrites(then, class));
        let drives = slots.iter().filter_map(|(drive, slots)| Some((map.drive(*drive)?, *slots)));
        let first = drives.min_by_key(|(drive, slots)| drive.capacity_bytes / slots);
        let host = first.and_then(|(drive, _)| map.host(drive.host)).map_or("", |host| &host.name);
        Err(format!(
            "the data would fill {percent} % of the usable space of the {class} drives, and at most \
             {CONVERTED_PERCENT_MAX} % is allowed: add drives, first to host {host}, or remove files"
        ))
    }
}

#[cfg(test)]
#[path = "settings_tests.rs"]
mod tests;
