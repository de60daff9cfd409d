//! What a seed draws before its run. It leaves most kinds of fault out, so that the others meet often.

use clap::ValueEnum;
use forebay_simulated_os::Machine;
use forebay_simulated_os::random::{below, one_in, pick};
use forebay_types::Geometry;

use crate::faults::Fault;
use crate::programs::habits::Habit;

#[derive(Clone, Debug)]
pub struct Plan {
    pub hosts: usize,
    pub drives_per_host: usize,
    /// Their segments are cleaned often, and the grants of a few killed nodes use them up.
    pub has_small_drives: bool,
    /// The size of each host's drives, in halves of the usual one.
    pub drive_halves: Vec<u64>,
    /// Whether each host has a warm drive after its hot ones.
    pub has_warm_drives: bool,
    /// Whether the administrator asks for [changes](crate::changes).
    pub changes: bool,
    /// The number of racks, once such a change has named them.
    pub racks: usize,
    pub purges: bool,
    pub geometry: Geometry,
    pub shards: u16,
    pub host_threads: usize,
    pub split_above: u64,
    pub most_leases: usize,
    pub rebuild_delay: &'static str,
    pub compression: &'static str,
    pub dedup: &'static str,
    pub is_encrypted: bool,
    pub has_tier: bool,
    pub has_snapshots: bool,
    pub nodes: usize,
    pub delegates: bool,
    pub is_hard: bool,
    pub dirty_limit_bytes: u64,
    /// Reads of another node's files end its delegations.
    pub looks_at_others_one_in: usize,
    pub syncs_one_in: usize,
    pub habit: Habit,
    pub preempts_one_in: Option<usize>,
    pub faults: Vec<Fault>,
    /// All faults of a single host strike this one, unless they destroy data.
    pub unlucky_host: Option<Machine>,
    pub fault_count: usize,
    pub longest_fault_s: usize,
}

impl Plan {
    /// The drives of each host, hot and warm.
    pub fn all_drives(&self) -> usize {
        self.drives_per_host + usize::from(self.has_warm_drives)
    }

    pub fn draw(mut faults: Vec<Fault>) -> Self {
        let (hosts, data, parity) =
            pick(&[(3, 2, 1), (3, 2, 1), (3, 2, 1), (4, 2, 1), (4, 3, 1), (5, 2, 1), (5, 3, 2)]);

        let is_long = one_in(50);
        faults.sort_unstable();
        if faults.is_empty() {
            faults.extend((0..1 + below(6)).map(|_| pick(Fault::value_variants())));
        }
        // A drain needs a host to move to.
        let data = if faults.contains(&Fault::DrainedHost) { 2 } else { data };
        let hosts = hosts.max(3 + usize::from(faults.contains(&Fault::DrainedHost)));
        let is_uneven = one_in(3);
        Self {
            hosts,
            drives_per_host: pick(&[1, 1, 2]),
            has_small_drives: faults.contains(&Fault::FullDrives) || one_in(8),
            drive_halves: (0..hosts).map(|_| if is_uneven { 2 + below(3) as u64 } else { 2 }).collect(),
            has_warm_drives: one_in(3),
            changes: one_in(2),
            racks: 3 + below(hosts - 2),
            purges: one_in(4),
            geometry: Geometry { data, parity },
            shards: pick(&[1, 2, 2, 3]),
            host_threads: pick(&[1, 1, 2]),
            split_above: pick(&[8, 1 << 16]),
            most_leases: forebay_server::DEFAULT_MAX_LEASES,
            rebuild_delay: pick(&["10s", "10m"]),
            compression: pick(&["none", "lz4", "zstd"]),
            dedup: pick(&["off", "off", "user", "filesystem"]),
            is_encrypted: one_in(3),
            has_tier: one_in(2) || faults.contains(&Fault::BrokenTier),
            has_snapshots: one_in(2),
            nodes: 2 + below(2),
            delegates: !one_in(4),
            is_hard: one_in(2),
            dirty_limit_bytes: pick(&[4 << 20, 256 << 20]),
            looks_at_others_one_in: pick(&[3, 30]),
            syncs_one_in: pick(&[2, 8, 30]),
            habit: pick(&[Habit::Scatter, Habit::Publish, Habit::Rewrite]),
            preempts_one_in: pick(&[None, Some(1000), Some(50)]),
            faults,
            unlucky_host: one_in(3).then(|| Machine(1 + below(hosts))),
            fault_count: if is_long { 3 } else { 4 + below(12) },
            longest_fault_s: if is_long { 3600 } else { pick(&[20, 50, 100, 200]) },
        }
    }
}
