//! The fault profile of a metadata run: a random subset of all faults, each with a random intensity.
//!
//! A run with every fault at its worst makes no progress, and some bugs show only while most things work. Each seed
//! therefore draws its own profile ("swarm testing", Groce et al., 2012).

use forebay_meta::DEFAULT_MAX_LEASES;

use crate::rng::Rng;

const MS: u64 = 1_000_000;

/// A deliberate bug in the simulated hosts or clients, used to test that a checker detects it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum InjectedBug {
    /// Metadata stores acknowledge flushes without performing them.
    LyingDisks,
    /// Mutations are answered before other clients' leases are revoked.
    AnswersWithoutBarrier,
    /// Clients release leases but keep using their caches.
    KeptCache,
    /// Clients never expire entries cached under a short TTL.
    EndlessMoments,
    /// Clients' clocks run at a third of their speed.
    SlowClocks,
    /// A retry is sent as a new mutation.
    FreshNumbers,
    /// Leaders grant exclusive leases despite conflicting ones.
    SharedExclusives,
    /// New leaders do not send what is in their shard's outbox.
    ForgottenOutbox,
    /// Leaders forget what is open.
    ForgottenOpens,
    /// Clients never send deferred closes.
    UntoldCloses,
    /// Orphans are never deleted.
    KeptOrphans,
    /// One replica's store loses a row.
    LostRow,
    /// Leaders serve reads without confirming their leadership.
    UnconfirmedReads,
    /// Clients send lost operation logs, and leaders accept them without the delegation.
    LogsFromAnybody,
    /// New leaders grant locks before all sessions have reclaimed theirs.
    EarlyLocks,
    /// New leaders forget which sessions may have lost locks.
    ForgottenDisplacements,
    /// Clients release a delegation before sending its operations.
    EarlyHandBack,
    /// Clients release a file's lease before committing its data.
    LateWriteBack,
    /// Clients that hold any range of a file buffer writes to all of it.
    WritesBeyondRanges,
    /// Clients assume that all entries have moved as soon as a split starts.
    EarlyMoves,
    /// Clients return prefetched listings even if the directory has changed.
    OldListings,

    /// Snapshots are cut without flushing the clients first.
    UnflushedSnapshots,
    /// Shards take a snapshot one after the other, so that transactions run between their cuts.
    StaggeredCuts,
}

/// The cluster shape, workload and fault rates of a run. Times are in nanoseconds; a mean interval of 0 disables that
/// fault.
#[derive(Clone, Debug)]
pub(crate) struct Faults {
    pub hosts: u32,
    pub shards: u16,
    pub clients: u32,
    pub programs: u32,
    /// Names in use in each directory.
    pub names: u64,
    pub active_ns: u64,
    /// Longest pause of a program between two operations.
    pub think_ns: u64,
    pub loss: u32,
    pub duplicates: u32,
    pub delay_ns: (u64, u64),
    /// Delayed messages per thousand, and their maximum delay.
    pub late: u32,
    pub late_ns: u64,
    pub partition_mean: u64,
    pub partition_ns: u64,
    pub crash_mean: u64,
    pub down_ns: u64,
    /// Hosts that may be down at once.
    pub most_down: usize,
    /// Whether a host that is down always refuses connections, as when only its daemon was killed.
    pub refuses: bool,
    pub pause_mean: u64,
    pub pause_ns: u64,
    pub client_pause_mean: u64,
    pub handover_mean: u64,
    pub session_loss_mean: u64,
    pub drift_ppm: u32,
    pub wall_ms: u64,
    pub flush_ns: (u64, u64),
    /// Flushes per thousand that stall for up to `stall_ns`.
    pub stalls: u32,
    pub stall_ns: u64,
    /// Applied entries a leader keeps in its log.
    pub log_kept: u64,
    /// A bit mask of the clients that request delegations, and lock operations per thousand.
    pub delegating: u64,
    pub locking: u32,
    /// Mean interval and duration of isolating and pausing a host together with a client.
    pub maroon_mean: u64,
    pub maroon_ns: u64,
    /// The entry count above which directories split, and the entries moved per step.
    pub split_above: u64,
    pub split_window: usize,
    /// Entries per page of a listing.
    pub listed_at_once: u32,
    /// Operations per thousand that start filling or emptying a directory.
    pub sweeping: u32,
    /// Whether programs read more than they change, since only a cached name can go stale.
    pub looking: bool,
    /// Writes per thousand operations.
    pub writing: u32,
    /// Reservations per thousand operations. If there are any, half of all new files get one too.
    pub reserving: u32,
    /// A bit mask of the clients that know range leases and snapshots, and operations per thousand that write one shared file.
    pub ranging: u64,
    pub sharing: u32,
    /// Maximum leases per shard.
    pub most_leases: usize,
    /// Number of inodes that a client caches before it offers the oldest leases.
    pub max_cached: usize,
    /// Whether lookups prefetch names, and open prefetches have sequels.
    pub prefetching: bool,
    /// Whether the last client is a host's own session, which takes no leases and dies whenever a host does.
    pub lodges: bool,
    /// Mean interval between snapshots.
    pub snapshot_mean: u64,
}

/// The features that a run includes. Each level adds to the one before, so that a regression seed can replay with the
/// features that it was found with.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum FeatureLevel {
    /// Namespace operations only.
    Names,
    /// Delegation and locks.
    Delegation,
    /// Directory splits.
    Splits,
    /// File writes, and shards with few leases.
    Writes,
    /// Clients with small lease caches, and clients that prefetch names.
    Offers,
    /// Range leases, and a file that all clients write.
    Ranges,
}

fn sometimes(rng: &mut Rng, low: u64, high: u64) -> u64 {
    if rng.chance(500) { rng.between(low, high) } else { 0 }
}

impl Faults {
    /// Adjusts the profile so that an injected bug shows quickly.
    pub fn fit_for(mut self, bug: Option<InjectedBug>) -> Self {
        if bug == Some(InjectedBug::UnconfirmedReads) {
            // A leader that slept through its successor's election wakes together with a client that the successor has
            // timed out. The client then calls it before it learns of the successor.
            (self.maroon_mean, self.maroon_ns, self.active_ns) = (20_000 * MS, 14_000 * MS, 90_000 * MS);
            // Programs mostly idle, because a call in flight when the host falls asleep would move on to another host.
            (self.hosts, self.clients, self.programs, self.names, self.think_ns) = (3, 4, 3, 2, 100 * MS);
            (self.partition_mean, self.crash_mean, self.pause_mean, self.client_pause_mean) = (0, 0, 0, 0);
            (self.handover_mean, self.session_loss_mean) = (0, 0);
        }
        if matches!(bug, Some(InjectedBug::LogsFromAnybody | InjectedBug::EarlyHandBack)) {
            self.delegating = u64::MAX;
        }
        if bug == Some(InjectedBug::LogsFromAnybody) {
            // Pause clients long enough for their delegations to pass to others.
            (self.client_pause_mean, self.pause_ns, self.active_ns) = (6_000 * MS, 20_000 * MS, 60_000 * MS);
        }
        if bug == Some(InjectedBug::LateWriteBack) {
            (self.writing, self.most_leases) = (300, DEFAULT_MAX_LEASES);
        }
        if bug == Some(InjectedBug::EarlyMoves) {
            (self.shards, self.split_above, self.split_window, self.sweeping) = (3, 6, 1, 60);
            (self.names, self.listed_at_once) = (20, 5);
        }
        if bug == Some(InjectedBug::EarlyLocks) {
            (self.locking, self.handover_mean) = (600, 3_000 * MS);
        }
        if bug == Some(InjectedBug::ForgottenDisplacements) {
            // Others take and release a paused client's locks, and the leader changes before it wakes.
            (self.locking, self.handover_mean, self.hosts, self.clients) = (800, 4_000 * MS, 3, 3);
            (self.client_pause_mean, self.pause_ns, self.active_ns) = (6_000 * MS, 25_000 * MS, 180_000 * MS);
        }
        if bug == Some(InjectedBug::SlowClocks) {
            // Clients pause for longer than their leases, and keep caching the few names that all clients use.
            (self.client_pause_mean, self.pause_ns, self.active_ns) = (6_000 * MS, 20_000 * MS, 30_000 * MS);
            (self.clients, self.programs, self.names, self.think_ns, self.locking) = (4, 3, 2, 50 * MS, 0);
        }
        self
    }

    pub fn drawn(rng: &mut Rng) -> Self {
        let delay = rng.between(MS / 10, 3 * MS);
        let flush = rng.between(MS / 10, 5 * MS);
        Self {
            hosts: *rng.pick(&[1, 3, 3, 3, 3, 5]),
            shards: rng.between(1, 4) as u16,
            clients: rng.between(2, 4) as u32,
            programs: rng.between(1, 3) as u32,
            names: rng.between(2, 6),
            active_ns: rng.between(8_000, 30_000) * MS,
            think_ns: *rng.pick(&[5, 50, 500]) * MS,
            loss: sometimes(rng, 1, 80) as u32,
            duplicates: sometimes(rng, 1, 80) as u32,
            delay_ns: (delay / 4, delay),
            late: sometimes(rng, 1, 50) as u32,
            late_ns: *rng.pick(&[20, 300, 3_000]) * MS,
            partition_mean: sometimes(rng, 3_000, 15_000) * MS,
            partition_ns: *rng.pick(&[500, 3_000, 15_000]) * MS,
            crash_mean: sometimes(rng, 2_000, 15_000) * MS,
            down_ns: *rng.pick(&[200, 2_000, 8_000]) * MS,
            most_down: usize::MAX,
            refuses: false,
            pause_mean: sometimes(rng, 3_000, 15_000) * MS,
            pause_ns: *rng.pick(&[300, 1_500, 12_000]) * MS,
            client_pause_mean: sometimes(rng, 3_000, 15_000) * MS,
            handover_mean: sometimes(rng, 2_000, 10_000) * MS,
            session_loss_mean: sometimes(rng, 5_000, 20_000) * MS,
            drift_ppm: sometimes(rng, 100, 8_000) as u32,
            wall_ms: sometimes(rng, 1, 5_000),
            flush_ns: (flush / 4, flush),
            stalls: sometimes(rng, 1, 20) as u32,
            stall_ns: *rng.pick(&[100, 1_000, 4_000]) * MS,
            log_kept: *rng.pick(&[2, 20, 200, 8_192]),
            delegating: 0,
            locking: 0,
            maroon_mean: 0,
            maroon_ns: 0,
            split_above: u64::MAX,
            split_window: 1,
            listed_at_once: 1_000,
            sweeping: 0,
            looking: false,
            writing: 0,
            reserving: 0,
            ranging: 0,
            sharing: 0,
            most_leases: DEFAULT_MAX_LEASES,
            max_cached: usize::MAX,
            prefetching: false,
            lodges: false,
            snapshot_mean: 0,
        }
    }

    /// Enables the features up to `reach`.
    pub fn with(self, reach: FeatureLevel, seed: u64) -> Self {
        let all = if reach >= FeatureLevel::Delegation { self.with_delegation(seed) } else { self };
        let all = if reach >= FeatureLevel::Splits { all.with_splits(seed) } else { all };
        let all = if reach >= FeatureLevel::Writes { all.with_writes(seed) } else { all };
        let all = if reach >= FeatureLevel::Offers { all.with_offers(seed) } else { all };
        if reach >= FeatureLevel::Ranges { all.with_ranges(seed) } else { all }
    }

    /// A profile whose only fault is that a daemon is killed and restarted every few seconds.
    pub fn only_kills(self) -> Self {
        Self {
            lodges: true,
            hosts: self.hosts.max(3),
            active_ns: 60_000 * MS,
            think_ns: self.think_ns.min(50 * MS),
            crash_mean: 8_000 * MS,
            down_ns: 4_000 * MS,
            most_down: 1,
            refuses: true,
            loss: 0,
            duplicates: 0,
            late: 0,
            partition_mean: 0,
            pause_mean: 0,
            client_pause_mean: 0,
            handover_mean: 0,
            session_loss_mean: 0,
            stalls: 0,
            ..self
        }
    }

    /// Adds delegation and locks. Uses a separate generator, so that the rest of the profile is unchanged.
    fn with_delegation(mut self, seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x5bd1_e995_c2b2_ae35);
        self.locking = *rng.pick(&[0, 0, 50, 400]);
        self.maroon_mean = if rng.chance(200) { rng.between(5_000, 20_000) * MS } else { 0 };
        self.maroon_ns = *rng.pick(&[3_000, 14_000]) * MS;
        self.delegating = if rng.chance(600) { rng.next() } else { 0 };
        if self.delegating != 0 {
            // Delegated operations never wait, so without think time they would dominate the run.
            self.think_ns = self.think_ns.max(100 * MS);
        }
        self
    }

    /// Adds directory splits, from a separate generator.
    fn with_splits(mut self, seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x94d0_49bb_1331_11eb);
        if !rng.chance(400) {
            return self;
        }
        self.split_above = rng.between(4, 12);
        self.split_window = *rng.pick(&[1, 2, 3, 6]);
        self.names = self.split_above * rng.between(2, 3);
        self.listed_at_once = *rng.pick(&[2, 5, 1_000]);
        self.sweeping = *rng.pick(&[10, 30, 60]);
        self.think_ns = self.think_ns.min(*rng.pick(&[20, 100, 500]) * MS);
        if self.delegating != 0 {
            self.think_ns = self.think_ns.max(100 * MS);
        }
        // A split needs at least two shards.
        self.shards = self.shards.max(rng.between(2, 4) as u16);
        self.looking = !rng.chance(700);
        self
    }

    /// Adds range leases, from a separate generator. Sometimes the first client is too old for them.
    fn with_ranges(mut self, seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0xbf58_476d_1ce4_e5b9);
        self.ranging = if rng.chance(200) { !1 } else { u64::MAX };
        if rng.chance(300) { self.with_shared_file() } else { self }
    }

    /// Adds frequent snapshots, and writes for them to flush. With an odd seed, the first client acts as release 0.1.0.
    pub fn with_snapshots(self, seed: u64) -> Self {
        let ranging = if seed % 2 == 1 { !1 } else { u64::MAX };
        let (writing, think_ns) = (self.writing.max(100), self.think_ns.max(50 * MS));
        Self { snapshot_mean: 1_500 * MS, ranging, writing, think_ns, ..self }
    }

    /// Makes most operations write one file.
    pub fn with_shared_file(self) -> Self {
        // Buffered writes never wait, so without think time they would dominate the run.
        Self { sharing: 850, think_ns: 100 * MS, ..self }
    }

    /// Adds file writes, from a separate generator.
    fn with_writes(mut self, seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0xd6e8_feb8_6659_fd93);
        self.writing = *rng.pick(&[0, 30, 100, 300]);
        if self.writing > 0 && rng.chance(300) {
            self.most_leases = rng.between(2, 20) as usize;
        }
        self
    }

    /// Adds small lease caches and name prefetch, from a separate generator.
    fn with_offers(mut self, seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x2545_f491_4f6c_dd1d);
        if rng.chance(300) {
            self.max_cached = rng.between(1, 12) as usize;
        }
        self.prefetching = rng.chance(500);
        self
    }
}
