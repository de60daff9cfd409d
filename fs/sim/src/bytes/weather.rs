//! What goes wrong with bytes in a run, drawn by its seed as in [`crate::faults`].

use forebay_cluster::replica_count;
use forebay_types::Geometry;

use super::boundaries::Victims;
use super::programs::FILES;
use super::world::MS;
use crate::dice::Dice;
use crate::faults::Sabotage;

/// Segments that a drive leaves to its cleaner, about.
const KEPT_FREE: u64 = 4;

/// What there is in a run. More has come with time, and a seed finds again what it found when there was less.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Reach {
    /// Programs wait for all that they write.
    Waiting,
    /// They may go on before, and files may be packed.
    Buffers,
    /// Writes may go astray, and drives stop answering; clients keep what they read, and do not wait for late drives.
    Devices,
    /// Shards are replicated.
    Replicas,
    /// Files may share stripes, and be compressed.
    Shared,
    /// Hosts tell how quick they are and others answer them, one may be slow, and devices may refuse to read single blocks.
    Compared,
    /// Programs may copy bytes from file to file, over shards, and crashes may be at effect boundaries.
    Copies,
}

/// Times are in nanoseconds; a mean of 0 is never.
#[derive(Clone, Debug)]
pub(super) struct Weather {
    pub geometry: Geometry,
    pub hosts: u32,
    pub drives_per_host: u32,
    /// Segments of 1 MiB of each drive.
    pub segments: u64,
    pub shards: u16,
    pub clients: u32,
    pub active_ns: u64,
    pub think_ns: u64,
    /// Most blocks of a chunk, about.
    pub chunk_blocks: u64,
    /// Most bytes of a file.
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
    /// A client dies.
    pub client_mean: u64,
    /// A block of a drive rots.
    pub rot_mean: u64,
    /// A drive breaks, and is replaced.
    pub break_mean: u64,
    /// A host or a drive is drained for a while.
    pub drain_mean: u64,
    pub drain_ns: u64,
    /// Hosts that join.
    pub joins: u32,
    pub rebuild_delay_ms: u64,
    pub balance_above_percent: u8,
    /// Whether hosts look for damage.
    pub scrubs: bool,
    /// Whether programs go on before what they have written is with its shard.
    pub buffers: bool,
    /// Whether hosts pack files.
    pub packs: bool,
    /// How many of a thousand writes of one drive do not happen, or land elsewhere on it, though it says that they are done; and which
    /// drive that is, in the order of the first map.
    pub astray: u32,
    pub unsound: u32,
    /// Whether clients keep what they read, and do not wait for late drives.
    pub keeps: bool,
    /// A drive stops answering, for so long at most or until its host starts again.
    pub stuck_mean: u64,
    pub stuck_ns: u64,
    /// Whether shards have replicas on the hosts.
    pub replicates: bool,
    /// Whether files share stripes.
    pub shares: bool,
    /// Whether what is written can be compressed, and is.
    pub compresses: bool,
    /// Whether hosts tell how quick they are, and the others.
    pub compares: bool,
    /// The host whose metadata store takes much longer than others do, if there is one.
    pub sluggish: u32,
    /// Whether blocks that rot can be such that cannot be read at all.
    pub refuses: bool,
    /// Whether programs copy bytes from file to file.
    pub copies: bool,
    /// A crash is set for one of the next effect boundaries.
    pub boundary_mean: u64,
    /// One is set from the beginning, after so many.
    pub crash_after: Option<(u64, Victims)>,
}

fn sometimes(dice: &mut Dice, low: u64, high: u64) -> u64 {
    if dice.chance(500) { dice.between(low, high) } else { 0 }
}

impl Weather {
    pub fn drawn(dice: &mut Dice) -> Self {
        let mut weather = Self::any(dice);
        // What files name takes a part of the drives at most, so that there is always room to restore it.
        let (hosts, drives) = (u64::from(weather.hosts), u64::from(weather.drives_per_host));
        let files = u64::from(weather.clients) * FILES as u64;
        weather.file_bytes = (((hosts * drives * weather.segments) << 20) / files / 8).clamp(256 << 10, 2 << 20);
        // The smallest files are too much for the fewest and smallest drives, so these are larger: programs never give up where there is no room.
        let (data, all) =
            (u64::from(weather.geometry.data), u64::from(weather.geometry.data + weather.geometry.parity));
        let of_a_drive = ((files * weather.file_bytes * all / data / hosts / drives) >> 20) + 1;
        if of_a_drive * 4 > (weather.segments - KEPT_FREE) * 3 {
            weather.segments = KEPT_FREE + 2 * of_a_drive;
        }
        weather
    }

    fn any(dice: &mut Dice) -> Self {
        let codes = [(1, 0), (1, 1), (2, 1), (2, 1), (2, 2), (2, 2), (4, 2), (4, 2)];
        let (data, parity) = *dice.pick(&codes);
        let geometry = Geometry { data, parity };
        let delay = dice.between(MS / 10, 3 * MS);
        let io = dice.between(MS / 20, 2 * MS);
        Self {
            geometry,
            // Names need more hosts than bytes where there is as much parity as data.
            hosts: (geometry.width() + dice.below(3) as usize).max(replica_count(geometry)) as u32,
            drives_per_host: dice.between(1, 2) as u32,
            segments: *dice.pick(&[12, 16, 40]),
            shards: dice.between(1, 2) as u16,
            clients: dice.between(1, 8) as u32,
            active_ns: dice.between(20_000, 120_000) * MS,
            think_ns: *dice.pick(&[20, 200, 1_000]) * MS,
            chunk_blocks: *dice.pick(&[1, 2, 4, 4, 16, 64]),
            file_bytes: 0,
            loss: sometimes(dice, 1, 50) as u32,
            delay_ns: (delay / 4, delay),
            io_ns: (io / 4, io),
            flush_ns: (MS / 10, dice.between(MS / 2, 5 * MS)),
            crash_mean: sometimes(dice, 5_000, 30_000) * MS,
            down_ns: *dice.pick(&[500, 5_000, 20_000]) * MS,
            pause_mean: sometimes(dice, 10_000, 30_000) * MS,
            pause_ns: *dice.pick(&[300, 4_000, 15_000]) * MS,
            maroon_mean: sometimes(dice, 10_000, 30_000) * MS,
            maroon_ns: *dice.pick(&[1_000, 6_000, 20_000]) * MS,
            handover_mean: sometimes(dice, 5_000, 30_000) * MS,
            client_mean: sometimes(dice, 10_000, 40_000) * MS,
            rot_mean: sometimes(dice, 2_000, 20_000) * MS,
            break_mean: sometimes(dice, 15_000, 60_000) * MS,
            drain_mean: sometimes(dice, 10_000, 40_000) * MS,
            drain_ns: *dice.pick(&[3_000, 20_000]) * MS,
            joins: dice.below(3) as u32,
            rebuild_delay_ms: *dice.pick(&[2_000, 10_000, 30_000]),
            balance_above_percent: *dice.pick(&[0, 1, 2, 5]),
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
            crash_after: None,
        }
    }

    /// All that is simulated.
    pub fn with(self, reach: Reach, seed: u64) -> Self {
        let all = if reach >= Reach::Buffers { self.with_buffers(seed) } else { self };
        let all = if reach >= Reach::Devices { all.with_devices(seed) } else { all };
        let all = Self { replicates: reach >= Reach::Replicas, ..all };
        let all = if reach >= Reach::Shared { all.with_shared(seed) } else { all };
        let all = if reach >= Reach::Compared { all.with_comparisons(seed) } else { all };
        if reach < Reach::Copies {
            return all;
        }
        let mut dice = Dice::new(seed.rotate_left(24));
        Self { copies: dice.chance(600), boundary_mean: sometimes(&mut dice, 3_000, 20_000) * MS, ..all }
    }

    /// So little happens that it can be run once for each effect boundary: one program works for a few seconds, files are packed, and slots move
    /// away from what is drained. Nothing else goes wrong than that one crash.
    pub fn brief(mut self, crash: (u64, Victims)) -> Self {
        (self.geometry, self.hosts, self.drives_per_host) = (Geometry { data: 2, parity: 1 }, 4, 1);
        (self.segments, self.shards, self.clients, self.chunk_blocks, self.file_bytes) = (12, 1, 1, 4, 256 << 10);
        (self.active_ns, self.think_ns, self.down_ns) = (4_000 * MS, 250 * MS, 500 * MS);
        (self.loss, self.crash_mean, self.pause_mean, self.maroon_mean, self.handover_mean) = (0, 0, 0, 0, 0);
        (self.client_mean, self.rot_mean, self.break_mean, self.joins) = (0, 0, 0, 0);
        (self.drain_mean, self.drain_ns) = (1_500 * MS, 3_000 * MS);
        Self { buffers: true, packs: true, replicates: true, shares: true, crash_after: Some(crash), ..self }
    }

    /// The same, with hosts that tell of each other.
    fn with_comparisons(self, seed: u64) -> Self {
        let mut dice = Dice::new(seed.rotate_left(8));
        let sluggish = if dice.chance(300) { dice.between(1, self.hosts.into()) as u32 } else { 0 };
        Self { compares: true, sluggish, refuses: dice.chance(500), ..self }
    }

    /// The same, where files may share stripes and be compressed.
    fn with_shared(self, seed: u64) -> Self {
        let mut dice = Dice::new(seed.rotate_left(48));
        Self { shares: dice.chance(600), compresses: dice.chance(400), ..self }
    }

    /// The same, where programs may go on before what they have written is with its shard, and hosts may pack files.
    fn with_buffers(self, seed: u64) -> Self {
        // Drawn apart, so that all else is as it was.
        let mut dice = Dice::new(seed.rotate_left(32));
        Self { buffers: dice.chance(700), packs: dice.chance(500), ..self }
    }

    /// The same, with devices that do worse than to lose what they have. They have dice of their own as well.
    fn with_devices(mut self, seed: u64) -> Self {
        let mut dice = Dice::new(seed.rotate_left(16));
        let (goes_astray, astray) = (dice.chance(350), *dice.pick(&[2, 20, 200]));
        // Without parity nothing may be lost.
        self.astray = if goes_astray && self.geometry.parity > 0 { astray } else { 0 };
        self.unsound = dice.below(u64::from(self.hosts * self.drives_per_host)) as u32;
        self.stuck_mean = sometimes(&mut dice, 15_000, 60_000) * MS;
        self.stuck_ns = *dice.pick(&[1_000, 10_000, 40_000]) * MS;
        self.keeps = dice.chance(500);
        if dice.chance(200) {
            // Large enough to keep what is of different shards apart.
            self.segments = 96;
        }
        self
    }

    /// The weather in which something that is broken matters soon.
    pub fn fit_for(mut self, sabotage: Option<Sabotage>) -> Self {
        let Some(sabotage) = sabotage else { return self };
        (self.geometry, self.hosts, self.drives_per_host) = (Geometry { data: 2, parity: 1 }, 5, 1);
        (self.active_ns, self.think_ns, self.clients, self.rebuild_delay_ms) = (60_000 * MS, 20 * MS, 6, 2_000);
        (self.crash_mean, self.down_ns) = (6_000 * MS, 8_000 * MS);
        (self.stuck_mean, self.keeps, self.astray) =
            (0, false, if sabotage == Sabotage::UncheckedRecords { 200 } else { 0 });
        (self.shares, self.compresses, self.copies) = (false, false, false);
        (self.sluggish, self.refuses, self.boundary_mean) = (0, false, 0);
        (self.buffers, self.packs) = (sabotage == Sabotage::OldBytesWin, sabotage == Sabotage::PacksWhatHasChanged);
        if self.buffers || self.packs {
            return self;
        }
        if !matches!(sabotage, Sabotage::LyingDrives | Sabotage::LyingDisks) {
            // Slots move all the time, and what is lost by that nobody finds but who wants to read it.
            (self.drain_mean, self.drain_ns) = (4_000 * MS, 4_000 * MS);
            (self.rot_mean, self.break_mean, self.scrubs) = (0, 0, false);
        }
        self
    }
}
