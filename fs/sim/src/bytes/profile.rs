//! The fault profile of a data-path run, drawn from its seed as in [`crate::faults`].

use forebay_cluster::replica_count;
use forebay_types::Geometry;

use super::boundaries::Victims;
use super::programs::FILES;
use super::world::MS;
use crate::faults::InjectedBug;
use crate::rng::Rng;

/// Approximate number of segments that a drive reserves for its cleaner.
const KEPT_FREE: u64 = 4;

/// The features that a run includes. Each level adds to the one before, so that a regression seed can replay with the
/// features that it was found with.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum FeatureLevel {
    /// Every write is synchronous.
    Waiting,
    /// Write-back and defragmentation.
    Buffers,
    /// Misdirected writes, hung drives, read caching and hedged reads.
    Devices,
    /// Replicated shards.
    Replicas,
    /// Shared stripes and compression.
    Shared,
    /// Latency reports, a slow host, and unreadable blocks.
    Compared,
    /// Cross-shard copies, and crashes at effect boundaries.
    Copies,
    /// Filesystem snapshots.
    Snapshots,
    /// Deduplication.
    Dedup,
}

/// The cluster shape, workload and fault rates of a run. Times are in nanoseconds; a mean interval of 0 disables that
/// fault.
#[derive(Clone, Debug)]
pub(super) struct FaultProfile {
    pub geometry: Geometry,
    pub hosts: u32,
    pub drives_per_host: u32,
    /// Number of 1 MiB segments per drive.
    pub segments: u64,
    pub shards: u16,
    pub clients: u32,
    pub active_ns: u64,
    pub think_ns: u64,
    /// Approximate maximum blocks per chunk.
    pub chunk_blocks: u64,
    /// Maximum file size.
    pub file_bytes: u64,
    pub loss: u32,
    pub delay_ns: (u64, u64),
    pub io_ns: (u64, u64),
    pub flush_ns: (u64, u64),
    pub crash_mean: u64,
    pub down_ns: u64,
    pub pause_mean: u64,
    pub pause_ns: u64,
    pub maroon_mean: u64,
    pub maroon_ns: u64,
    pub handover_mean: u64,
    /// Mean interval between client crashes.
    pub client_mean: u64,
    /// Mean interval between block corruptions.
    pub rot_mean: u64,
    /// Mean interval between drive failures, each followed by a replacement.
    pub break_mean: u64,
    /// Mean interval between temporary drains of a host or drive.
    pub drain_mean: u64,
    pub drain_ns: u64,
    /// Number of hosts that join.
    pub joins: u32,
    pub rebuild_delay_ms: u64,
    pub balance_above_percent: u8,
    /// Whether hosts scrub.
    pub scrubs: bool,
    /// Whether clients use write-back.
    pub buffers: bool,
    /// Whether hosts defragment files.
    pub packs: bool,
    /// Writes per thousand that one drive acknowledges but loses or misdirects, and that drive's index in the first
    /// map.
    pub astray: u32,
    pub unsound: u32,
    /// Whether clients cache and hedge reads.
    pub keeps: bool,
    /// Mean interval between drive hangs, and the longest hang that ends without a host restart.
    pub stuck_mean: u64,
    pub stuck_ns: u64,
    /// Whether shards have replicas on the hosts.
    pub replicates: bool,
    /// Whether files share stripes.
    pub shares: bool,
    /// Whether data is compressible and compressed.
    pub compresses: bool,
    /// Whether hosts report their own and others' latency.
    pub compares: bool,
    /// The host with a slow metadata store, or 0 for none.
    pub sluggish: u32,
    /// Whether corrupt blocks can also be unreadable.
    pub refuses: bool,
    /// Whether programs copy bytes from file to file.
    pub copies: bool,
    /// Mean interval between crashes scheduled at an upcoming effect boundary.
    pub boundary_mean: u64,
    /// Mean interval between snapshots.
    pub snapshot_mean: u64,
    /// Whether programs write each other's data again, by pinning its stripes.
    pub deduplicates: bool,
    /// A crash scheduled from the start, after this many boundaries.
    pub crash_after: Option<(u64, Victims)>,
}

fn sometimes(rng: &mut Rng, low: u64, high: u64) -> u64 {
    if rng.chance(500) { rng.between(low, high) } else { 0 }
}

impl FaultProfile {
    pub fn drawn(rng: &mut Rng) -> Self {
        let mut profile = Self::any(rng);
        // Limit file data to a fraction of the drives, so that there is always space to rebuild.
        let (hosts, drives) = (u64::from(profile.hosts), u64::from(profile.drives_per_host));
        let files = u64::from(profile.clients) * FILES as u64;
        profile.file_bytes = (((hosts * drives * profile.segments) << 20) / files / 8).clamp(256 << 10, 2 << 20);
        // Even the smallest files overfill the smallest clusters, and programs retry forever without space, so enlarge
        // those drives.
        let (data, all) =
            (u64::from(profile.geometry.data), u64::from(profile.geometry.data + profile.geometry.parity));
        let of_a_drive = ((files * profile.file_bytes * all / data / hosts / drives) >> 20) + 1;
        if of_a_drive * 4 > (profile.segments - KEPT_FREE) * 3 {
            profile.segments = KEPT_FREE + 2 * of_a_drive;
        }
        profile
    }

    fn any(rng: &mut Rng) -> Self {
        let codes = [(1, 0), (1, 1), (2, 1), (2, 1), (2, 2), (2, 2), (4, 2), (4, 2)];
        let (data, parity) = *rng.pick(&codes);
        let geometry = Geometry { data, parity };
        let delay = rng.between(MS / 10, 3 * MS);
        let io = rng.between(MS / 20, 2 * MS);
        Self {
            geometry,
            // Metadata needs more hosts than data when there is as much parity as data.
            hosts: (geometry.width() + rng.below(3) as usize).max(replica_count(geometry)) as u32,
            drives_per_host: rng.between(1, 2) as u32,
            segments: *rng.pick(&[12, 16, 40]),
            shards: rng.between(1, 2) as u16,
            clients: rng.between(1, 8) as u32,
            active_ns: rng.between(20_000, 120_000) * MS,
            think_ns: *rng.pick(&[20, 200, 1_000]) * MS,
            chunk_blocks: *rng.pick(&[1, 2, 4, 4, 16, 64]),
            file_bytes: 0,
            loss: sometimes(rng, 1, 50) as u32,
            delay_ns: (delay / 4, delay),
            io_ns: (io / 4, io),
            flush_ns: (MS / 10, rng.between(MS / 2, 5 * MS)),
            crash_mean: sometimes(rng, 5_000, 30_000) * MS,
            down_ns: *rng.pick(&[500, 5_000, 20_000]) * MS,
            pause_mean: sometimes(rng, 10_000, 30_000) * MS,
            pause_ns: *rng.pick(&[300, 4_000, 15_000]) * MS,
            maroon_mean: sometimes(rng, 10_000, 30_000) * MS,
            maroon_ns: *rng.pick(&[1_000, 6_000, 20_000]) * MS,
            handover_mean: sometimes(rng, 5_000, 30_000) * MS,
            client_mean: sometimes(rng, 10_000, 40_000) * MS,
            rot_mean: sometimes(rng, 2_000, 20_000) * MS,
            break_mean: sometimes(rng, 15_000, 60_000) * MS,
            drain_mean: sometimes(rng, 10_000, 40_000) * MS,
            drain_ns: *rng.pick(&[3_000, 20_000]) * MS,
            joins: rng.below(3) as u32,
            rebuild_delay_ms: *rng.pick(&[2_000, 10_000, 30_000]),
            balance_above_percent: *rng.pick(&[0, 1, 2, 5]),
            scrubs: true,
            buffers: false,
            packs: false,
            astray: 0,
            unsound: 0,
            keeps: false,
            stuck_mean: 0,
            stuck_ns: 0,
            replicates: false,
            shares: false,
            compresses: false,
            compares: false,
            sluggish: 0,
            refuses: false,
            copies: false,
            boundary_mean: 0,
            snapshot_mean: 0,
            deduplicates: false,
            crash_after: None,
        }
    }

    /// Enables the features up to `reach`.
    pub fn with(self, reach: FeatureLevel, seed: u64) -> Self {
        let all = if reach >= FeatureLevel::Buffers { self.with_buffers(seed) } else { self };
        let all = if reach >= FeatureLevel::Devices { all.with_devices(seed) } else { all };
        let all = Self { replicates: reach >= FeatureLevel::Replicas, ..all };
        let all = if reach >= FeatureLevel::Shared { all.with_shared(seed) } else { all };
        let all = if reach >= FeatureLevel::Compared { all.with_comparisons(seed) } else { all };
        if reach < FeatureLevel::Copies {
            return all;
        }
        let mut rng = Rng::new(seed.rotate_left(24));
        let all = Self { copies: rng.chance(600), boundary_mean: sometimes(&mut rng, 3_000, 20_000) * MS, ..all };
        let all = Self { deduplicates: reach >= FeatureLevel::Dedup, ..all };
        if reach >= FeatureLevel::Snapshots { all.with_snapshots() } else { all }
    }

    /// Adds snapshots, and space for the two that exist at once.
    fn with_snapshots(self) -> Self {
        let active_ns = self.active_ns.min(40_000 * MS);
        Self { active_ns, snapshot_mean: active_ns / 4, segments: self.segments * 3, ..self }
    }

    /// A run short enough to repeat for each effect boundary: one program works for a few seconds, with defragmentation
    /// and drains. The one crash is its only fault.
    pub fn brief(mut self, crash: (u64, Victims)) -> Self {
        (self.geometry, self.hosts, self.drives_per_host) = (Geometry { data: 2, parity: 1 }, 4, 1);
        (self.segments, self.shards, self.clients, self.chunk_blocks, self.file_bytes) = (12, 1, 1, 4, 256 << 10);
        (self.active_ns, self.think_ns, self.down_ns) = (4_000 * MS, 250 * MS, 500 * MS);
        (self.loss, self.crash_mean, self.pause_mean, self.maroon_mean, self.handover_mean) = (0, 0, 0, 0, 0);
        (self.client_mean, self.rot_mean, self.break_mean, self.joins) = (0, 0, 0, 0);
        (self.drain_mean, self.drain_ns) = (1_500 * MS, 3_000 * MS);
        Self { buffers: true, packs: true, replicates: true, shares: true, crash_after: Some(crash), ..self }
    }

    /// Adds latency reports, a slow host and unreadable blocks.
    fn with_comparisons(self, seed: u64) -> Self {
        let mut rng = Rng::new(seed.rotate_left(8));
        let sluggish = if rng.chance(300) { rng.between(1, self.hosts.into()) as u32 } else { 0 };
        Self { compares: true, sluggish, refuses: rng.chance(500), ..self }
    }

    /// Adds shared stripes and compression.
    fn with_shared(self, seed: u64) -> Self {
        let mut rng = Rng::new(seed.rotate_left(48));
        Self { shares: rng.chance(600), compresses: rng.chance(400), ..self }
    }

    /// Adds write-back and defragmentation.
    fn with_buffers(self, seed: u64) -> Self {
        // Use a separate generator, so that the rest of the profile is unchanged.
        let mut rng = Rng::new(seed.rotate_left(32));
        Self { buffers: rng.chance(700), packs: rng.chance(500), ..self }
    }

    /// Adds silent device faults and hangs, also from a separate generator.
    fn with_devices(mut self, seed: u64) -> Self {
        let mut rng = Rng::new(seed.rotate_left(16));
        let (goes_astray, astray) = (rng.chance(350), *rng.pick(&[2, 20, 200]));
        // Without parity no loss can be survived.
        self.astray = if goes_astray && self.geometry.parity > 0 { astray } else { 0 };
        self.unsound = rng.below(u64::from(self.hosts * self.drives_per_host)) as u32;
        self.stuck_mean = sometimes(&mut rng, 15_000, 60_000) * MS;
        self.stuck_ns = *rng.pick(&[1_000, 10_000, 40_000]) * MS;
        self.keeps = rng.chance(500);
        if rng.chance(200) {
            // Enough segments for the drive to separate shards.
            self.segments = 96;
        }
        self
    }

    /// Adjusts the profile so that an injected bug shows quickly.
    pub fn fit_for(mut self, bug: Option<InjectedBug>) -> Self {
        let Some(bug) = bug else { return self };
        (self.geometry, self.hosts, self.drives_per_host) = (Geometry { data: 2, parity: 1 }, 5, 1);
        (self.active_ns, self.think_ns, self.clients, self.rebuild_delay_ms) = (60_000 * MS, 20 * MS, 6, 2_000);
        (self.crash_mean, self.down_ns) = (6_000 * MS, 8_000 * MS);
        (self.stuck_mean, self.keeps, self.astray) =
            (0, false, if bug == InjectedBug::UncheckedRecords { 200 } else { 0 });
        (self.shares, self.compresses, self.copies) = (false, false, false);
        (self.sluggish, self.refuses, self.boundary_mean) = (0, false, 0);
        (self.buffers, self.packs) = (bug == InjectedBug::OldBytesWin, bug == InjectedBug::PacksWhatHasChanged);
        if self.buffers || self.packs {
            return self;
        }
        if !matches!(bug, InjectedBug::LyingDrives | InjectedBug::LyingDisks) {
            // Move slots constantly, and leave any resulting loss for readers to find.
            (self.drain_mean, self.drain_ns) = (4_000 * MS, 4_000 * MS);
            (self.rot_mean, self.break_mean, self.scrubs) = (0, 0, false);
        }
        self
    }
}
