//! What goes wrong in a run: a random subset of all faults, each with a random intensity.
//!
//! A run with everything at its worst gets nothing done, and some bugs show only while most things work; so every seed
//! draws its own weather ("swarm testing", Groce et al., 2012).

use forebay_meta::MOST_LEASES;

use crate::dice::Dice;

const MS: u64 = 1_000_000;

/// Something of the simulated hosts or clients that is broken on purpose, to see that a checker notices.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sabotage {
    /// Stores say that they have flushed when they have not.
    LyingDisks,
    /// Mutations are answered while others still believe what was before.
    AnswersWithoutBarrier,
    /// Clients say that they have given up leases and go on believing.
    KeptBeliefs,
    /// Clients believe for ever what they may believe for a moment.
    EndlessMoments,
    /// Clients' clocks run at a third of their speed.
    SlowClocks,
    /// A retry is sent as a new mutation.
    FreshNumbers,
    /// Leaders grant exclusive leases whoever has others.
    SharedExclusives,
    /// New leaders do not send what is in their shard's outbox.
    ForgottenOutbox,
    /// Leaders forget what is open.
    ForgottenOpens,
    /// Clients do not say that files are closed which have rested.
    UntoldCloses,
    /// Names of orphans are not reaped.
    KeptOrphans,
    /// One replica's store loses a row.
    LostRow,
    /// Leaders answer reads without being certain that they lead.
    UnconfirmedReads,
    /// Clients send what is lost of a log, and leaders take it from who has not the directories any more that it is about.
    LogsFromAnybody,
    /// New leaders give locks before all have said what they have.
    EarlyLocks,
    /// New leaders do not know who may have lost locks to others.
    ForgottenDisplacements,
    /// Clients give a directory back before what they have done in it is sent.
    EarlyHandBack,
    /// Clients give a file back before what was written to it is with its shard.
    LateWriteBack,
    /// Clients take all names of a directory for moved as soon as it is being split.
    EarlyMoves,
    /// Clients tell what a directory had when it was listed ahead, whatever it has become.
    OldListings,
    /// Drives say that they have flushed when they have not.
    LyingDrives,
    /// Drives hand out the record that they find where another one should be, if it is whole.
    UncheckedRecords,
    /// Leaders do not tell their shards that slots of placement groups have other drives.
    UntoldSlots,
    /// Hosts erase chunks of slots that their drives do not have by the map that they had when they started.
    ErasesByOldMaps,
    /// Clients whose write-back has failed put those bytes over what was written since.
    OldBytesWin,
    /// Hosts that pack a file put what it was in the place of what it has become.
    PacksWhatHasChanged,
}

/// The weather of a run. Times are in nanoseconds; a mean of 0 is never.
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
    /// How often, in a thousand messages, and for how long at most, one is late.
    pub late: u32,
    pub late_ns: u64,
    pub partition_mean: u64,
    pub partition_ns: u64,
    pub crash_mean: u64,
    pub down_ns: u64,
    /// Hosts that may be down at once.
    pub most_down: usize,
    /// Whether a host that is down always says so to those who call it, as it does where only its daemon was killed.
    pub refuses: bool,
    pub pause_mean: u64,
    pub pause_ns: u64,
    pub client_pause_mean: u64,
    pub handover_mean: u64,
    pub session_loss_mean: u64,
    pub drift_ppm: u32,
    pub wall_ms: u64,
    pub flush_ns: (u64, u64),
    /// How often, in a thousand flushes, one takes up to `stall_ns`.
    pub stalls: u32,
    pub stall_ns: u64,
    /// Applied entries a leader keeps in its log.
    pub log_kept: u64,
    /// Clients that ask for directories, by a bit each, and how often, in a thousand operations, one is about locks.
    pub delegating: u64,
    pub locking: u32,
    /// How often a host is cut off from the others and stands still together with a client, and for how long.
    pub maroon_mean: u64,
    pub maroon_ns: u64,
    /// Directories with more names are split, so many names at a time.
    pub split_above: u64,
    pub split_window: usize,
    /// Entries that a program asks for at once.
    pub listed_at_once: u32,
    /// How often, in a thousand operations, a program begins to fill or to empty a directory.
    pub sweeping: u32,
    /// Whether programs look more often than they change: who is to miss that a name has moved has to believe it.
    pub looking: bool,
    /// How often, in a thousand operations, one writes to a file.
    pub writing: u32,
    /// Leases that a shard gives.
    pub most_leases: usize,
    /// Inodes that a client believes before it offers the oldest.
    pub most_believed: usize,
    /// Whether the last client is one of the hosts' own, which wants no leases: it dies with every host that does.
    pub lodges: bool,
}

/// What is simulated beside changes of names: more and more over time, so that a seed that has found something goes on doing so.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Reach {
    /// Nothing.
    Names,
    /// Directories that are delegated, and locks.
    Delegation,
    /// Directories that are split, too.
    Splits,
    /// Files that are written to, too, and shards that give few leases.
    Writes,
    /// Clients that have room for few leases, too.
    Offers,
}

fn sometimes(dice: &mut Dice, low: u64, high: u64) -> u64 {
    if dice.chance(500) { dice.between(low, high) } else { 0 }
}

impl Faults {
    /// The weather in which something that is broken matters soon.
    pub fn fit_for(mut self, sabotage: Option<Sabotage>) -> Self {
        if sabotage == Some(Sabotage::UnconfirmedReads) {
            // A leader that has slept through its successor's election wakes together with a client that has as well, and that
            // the successor has waited for in vain: it is asked before it hears of anybody.
            (self.maroon_mean, self.maroon_ns, self.active_ns) = (20_000 * MS, 14_000 * MS, 90_000 * MS);
            // Whoever waits for a host when it falls asleep asks another when it wakes: programs think most of the time.
            (self.hosts, self.clients, self.programs, self.names, self.think_ns) = (3, 4, 3, 2, 100 * MS);
            (self.partition_mean, self.crash_mean, self.pause_mean, self.client_pause_mean) = (0, 0, 0, 0);
            (self.handover_mean, self.session_loss_mean) = (0, 0);
        }
        if matches!(sabotage, Some(Sabotage::LogsFromAnybody | Sabotage::EarlyHandBack)) {
            self.delegating = u64::MAX;
        }
        if sabotage == Some(Sabotage::LogsFromAnybody) {
            // Clients stand still for so long that what is delegated to them is given to others.
            (self.client_pause_mean, self.pause_ns, self.active_ns) = (6_000 * MS, 20_000 * MS, 60_000 * MS);
        }
        if sabotage == Some(Sabotage::LateWriteBack) {
            (self.writing, self.most_leases) = (300, MOST_LEASES);
        }
        if sabotage == Some(Sabotage::EarlyMoves) {
            (self.shards, self.split_above, self.split_window, self.sweeping) = (3, 6, 1, 60);
            (self.names, self.listed_at_once) = (20, 5);
        }
        if sabotage == Some(Sabotage::EarlyLocks) {
            (self.locking, self.handover_mean) = (600, 3_000 * MS);
        }
        if sabotage == Some(Sabotage::ForgottenDisplacements) {
            // Others take what a client has that stands still, and give it back, and another host leads when it wakes.
            (self.locking, self.handover_mean, self.hosts, self.clients) = (800, 4_000 * MS, 3, 3);
            (self.client_pause_mean, self.pause_ns, self.active_ns) = (6_000 * MS, 25_000 * MS, 180_000 * MS);
        }
        if sabotage == Some(Sabotage::SlowClocks) {
            // Clients stand still for longer than leaders wait for them, and go on believing the few names that all are at.
            (self.client_pause_mean, self.pause_ns, self.active_ns) = (6_000 * MS, 20_000 * MS, 30_000 * MS);
            (self.clients, self.programs, self.names, self.think_ns, self.locking) = (4, 3, 2, 50 * MS, 0);
        }
        self
    }

    pub fn drawn(dice: &mut Dice) -> Self {
        let delay = dice.between(MS / 10, 3 * MS);
        let flush = dice.between(MS / 10, 5 * MS);
        Self {
            hosts: *dice.pick(&[1, 3, 3, 3, 3, 5]),
            shards: dice.between(1, 4) as u16,
            clients: dice.between(2, 4) as u32,
            programs: dice.between(1, 3) as u32,
            names: dice.between(2, 6),
            active_ns: dice.between(8_000, 30_000) * MS,
            think_ns: *dice.pick(&[5, 50, 500]) * MS,
            loss: sometimes(dice, 1, 80) as u32,
            duplicates: sometimes(dice, 1, 80) as u32,
            delay_ns: (delay / 4, delay),
            late: sometimes(dice, 1, 50) as u32,
            late_ns: *dice.pick(&[20, 300, 3_000]) * MS,
            partition_mean: sometimes(dice, 3_000, 15_000) * MS,
            partition_ns: *dice.pick(&[500, 3_000, 15_000]) * MS,
            crash_mean: sometimes(dice, 2_000, 15_000) * MS,
            down_ns: *dice.pick(&[200, 2_000, 8_000]) * MS,
            most_down: usize::MAX,
            refuses: false,
            pause_mean: sometimes(dice, 3_000, 15_000) * MS,
            pause_ns: *dice.pick(&[300, 1_500, 12_000]) * MS,
            client_pause_mean: sometimes(dice, 3_000, 15_000) * MS,
            handover_mean: sometimes(dice, 2_000, 10_000) * MS,
            session_loss_mean: sometimes(dice, 5_000, 20_000) * MS,
            drift_ppm: sometimes(dice, 100, 8_000) as u32,
            wall_ms: sometimes(dice, 1, 5_000),
            flush_ns: (flush / 4, flush),
            stalls: sometimes(dice, 1, 20) as u32,
            stall_ns: *dice.pick(&[100, 1_000, 4_000]) * MS,
            log_kept: *dice.pick(&[2, 20, 200, 8_192]),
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
            most_leases: MOST_LEASES,
            most_believed: usize::MAX,
            lodges: false,
        }
    }

    /// All that is simulated.
    pub fn with(self, reach: Reach, seed: u64) -> Self {
        let all = if reach >= Reach::Delegation { self.with_delegation(seed) } else { self };
        let all = if reach >= Reach::Splits { all.with_splits(seed) } else { all };
        let all = if reach >= Reach::Writes { all.with_writes(seed) } else { all };
        if reach >= Reach::Offers { all.with_offers(seed) } else { all }
    }

    /// Nothing goes wrong but that a daemon is killed every few seconds, and started again.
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

    /// What programs do beside changing names. It has dice of its own, so that a seed has the same weather with and without.
    fn with_delegation(mut self, seed: u64) -> Self {
        let mut dice = Dice::new(seed ^ 0x5bd1_e995_c2b2_ae35);
        self.locking = *dice.pick(&[0, 0, 50, 400]);
        self.maroon_mean = if dice.chance(200) { dice.between(5_000, 20_000) * MS } else { 0 };
        self.maroon_ns = *dice.pick(&[3_000, 14_000]) * MS;
        self.delegating = if dice.chance(600) { dice.next() } else { 0 };
        if self.delegating != 0 {
            // Nothing has to be waited for in a directory that is delegated: programs would do nothing else.
            self.think_ns = self.think_ns.max(100 * MS);
        }
        self
    }

    /// Directories that grow and are split. It has dice of its own as well.
    fn with_splits(mut self, seed: u64) -> Self {
        let mut dice = Dice::new(seed ^ 0x94d0_49bb_1331_11eb);
        if !dice.chance(400) {
            return self;
        }
        self.split_above = dice.between(4, 12);
        self.split_window = *dice.pick(&[1, 2, 3, 6]);
        self.names = self.split_above * dice.between(2, 3);
        self.listed_at_once = *dice.pick(&[2, 5, 1_000]);
        self.sweeping = *dice.pick(&[10, 30, 60]);
        self.think_ns = self.think_ns.min(*dice.pick(&[20, 100, 500]) * MS);
        if self.delegating != 0 {
            self.think_ns = self.think_ns.max(100 * MS);
        }
        // With one shard there is nobody to share names with.
        self.shards = self.shards.max(dice.between(2, 4) as u16);
        self.looking = !dice.chance(700);
        self
    }

    /// Files that are written to. It has dice of its own as well.
    fn with_writes(mut self, seed: u64) -> Self {
        let mut dice = Dice::new(seed ^ 0xd6e8_feb8_6659_fd93);
        self.writing = *dice.pick(&[0, 30, 100, 300]);
        if self.writing > 0 && dice.chance(300) {
            self.most_leases = dice.between(2, 20) as usize;
        }
        self
    }

    /// Clients that offer leases. It has dice of its own as well.
    fn with_offers(mut self, seed: u64) -> Self {
        let mut dice = Dice::new(seed ^ 0x2545_f491_4f6c_dd1d);
        if dice.chance(300) {
            self.most_believed = dice.between(1, 12) as usize;
        }
        self
    }
}
