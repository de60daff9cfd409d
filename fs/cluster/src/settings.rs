//! Changes of the cluster's settings and of its erasure code.

use std::collections::BTreeSet;

use forebay_env::Batch;
use forebay_types::Geometry;
use forebay_wire::cluster::{ClusterError, ClusterReply};
use forebay_wire::details::BackgroundWork;
use forebay_wire::map::{DriveClass, DriveEntry, Settings};

use crate::Cluster;
use crate::form::replica_count;
use crate::racks::racks_suffice;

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
        self.check_room(code, &drives)?;
        let warm: Vec<_> = map.drives_of(DriveClass::Warm).filter(|drive| map.drive_takes_new(drive.id)).collect();
        let hosts = BTreeSet::from_iter(warm.iter().map(|drive| drive.host)).len();
        if (1..code.width()).contains(&hosts) {
            return Err(format!(
                "it needs warm drives on {} hosts, and {hosts} have one: add more first",
                code.width()
            ));
        }
        self.check_room(code, &warm)
    }

    /// Checks that the data of some drives still fits on them with another code.
    fn check_room(&self, code: Geometry, drives: &[&DriveEntry]) -> Result<(), String> {
        let map = &self.map;
        let (mut now_bytes, mut then_bytes, mut usable_bytes) = (0, 0, 0);
        for drive in drives {
            let mut reports = self.drives.get(&drive.host).into_iter().flatten();
            let stats = reports.find(|stats| stats.drive == drive.id);
            let stats = stats.ok_or_else(|| format!("{} has not reported its space yet: try again", drive.id))?;
            usable_bytes += u128::from(stats.capacity_bytes - map.settings.spare_bytes(stats.capacity_bytes));
            for (group, bytes) in stats.groups.iter().filter_map(|(pg, bytes)| Some((map.group(*pg)?, *bytes))) {
                let data_bytes = u128::from(bytes) * u128::from(group.geometry.data) / group.geometry.width() as u128;
                now_bytes += u128::from(bytes);
                then_bytes += data_bytes * code.width() as u128 / u128::from(code.data);
            }
        }
        let percent = then_bytes * 100 / usable_bytes.max(1);
        if then_bytes > now_bytes && percent > CONVERTED_PERCENT_MAX {
            return Err(format!(
                "the data would fill {percent} % of the drives, and at most {CONVERTED_PERCENT_MAX} % is allowed: add \
                 drives or remove files"
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
#[path = "settings_tests.rs"]
mod tests;
