//! The fsck driver: a state machine that decides which request to send to which shard next.
//!
//! It scans all shards slice by slice, collects cross-shard mismatches as suspects, and rechecks them under a watch. It
//! then plans and requests repairs, and starts over until it finds nothing or can repair nothing more.
//!
//! Call [`FsckDriver::ask`] until it returns `None`, pass each reply to [`FsckDriver::answer`], then call
//! [`FsckDriver::advance`]. Repeat until `advance` returns false. Requests may run concurrently and complete in any
//! order; [`FsckDriver::ask`] limits how many are in flight.
//!
//! Invariant: every cross-shard finding was true at a single moment. Between a watch's first and last probe, the inodes
//! involved gained or lost no entry, did not change and were in no transaction, and their entries were counted in that
//! interval.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use forebay_types::{FileKind, FsId, InodeId, ShardId};
use forebay_wire::meta::{
    Finding, FsckHold, FsckPage, FsckRead, FsckReply, FsckSeen, InodeFacts, NameFacts, Part, Repair,
};

use super::loans::Loans;
use super::splits::Splits;
use super::verdict::{self, Evidence};
use super::{PART_INODES, plan};

/// Most requests in flight.
const MAX_IN_FLIGHT: usize = 8;
/// Most attempts to scan one slice. A scan restarts when a shard's leader changes.
const MAX_SCAN_ATTEMPTS: u32 = 8;
/// Most rechecks of a suspect that keeps changing.
const MAX_RECHECKS: u32 = 6;
/// Most rounds of scanning and repairing.
const ROUNDS: u32 = 10;
/// Most slices. The inode count that determines their number may itself be damaged.
const PARTS_MAX: u64 = 256;
/// Most suspects per watch, which keeps the requests small.
const WATCHED: usize = 2048;
/// Most suspects per round. Further damage is found in the next round or the next fsck run.
const SUSPECTS: usize = 1 << 20;

/// A request that the caller must execute.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FsckRequest {
    /// Send a read to a shard.
    Read(ShardId, FsckRead),
    /// Send a repair to a shard.
    Repair(ShardId, Repair),
    /// Look up `lost+found` in the root directory, or create it.
    LostAndFound,
    /// Wait briefly, because the inodes being checked are in use.
    Pause,
}

/// The result of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// A shard's reply.
    Reply(Box<FsckReply>),
    /// The shard leader does not know the scan.
    Stale,
    /// The inode of `lost+found`.
    Directory(InodeId),
    /// The request is done, or it failed and the next round will detect that.
    Done,
}

/// The result of an fsck run.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Summary {
    /// Inodes checked.
    pub inodes: u64,
    /// Directory entries checked.
    pub names: u64,
    /// Shards checked.
    pub shards: usize,
    /// Each finding, and whether it was repaired.
    pub findings: Vec<(Finding, bool)>,
    /// Inodes that kept changing, so that their entries could not be checked.
    pub unsettled: usize,
    /// Whether everything was scanned. False if repeated leader changes prevented a scan.
    pub complete: bool,
}

/// What the scan has collected about one inode of the current slice.
#[derive(Default)]
struct ScannedInode {
    facts: Option<InodeFacts>,
    names: u32,
    dir: InodeId,
    kind: Option<FileKind>,
    kinds_differ: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Collect,
    Watch,
    Before,
    Count,
    After,
    Rest,
    LoansBefore,
    LoansAfter,
    LostAndFound,
    Repair,
    Over,
}

/// The state of one fsck run over a whole filesystem.
pub struct FsckDriver {
    fs: FsId,
    shards: Vec<ShardId>,
    repair: bool,
    parts: u32,
    rng: u64,
    phase: Phase,
    part: u32,
    round: u32,
    asks: VecDeque<FsckRequest>,
    outstanding: usize,
    begun: u32,
    restart_scan: bool,
    known: BTreeMap<InodeId, ScannedInode>,
    page_findings: Vec<Finding>,
    names: u64,
    parents: Vec<(InodeId, InodeId)>,
    holds: BTreeSet<FsckHold>,
    active: BTreeSet<(ShardId, u64)>,
    suspects: BTreeSet<InodeId>,
    /// Directory cycles. The inodes of each must be judged together.
    cycles: Vec<Vec<InodeId>>,
    splits: Splits,
    loans: Loans,
    split_groups: Vec<Vec<InodeId>>,
    batch: BTreeSet<InodeId>,
    watch: u64,
    before: Vec<(ShardId, FsckSeen)>,
    after: Vec<(ShardId, FsckSeen)>,
    counted: Vec<NameFacts>,
    unsettled: BTreeSet<InodeId>,
    looks: u32,
    if_unchanged: BTreeMap<InodeId, (u64, u32)>,
    found: BTreeSet<Finding>,
    ever: BTreeSet<Finding>,
    lost_and_found: Option<InodeId>,
    summary: Summary,
}

impl FsckDriver {
    /// Starts a check of a filesystem with about `inodes` inodes on these shards. `seed` can be any number, preferably
    /// a random one.
    pub fn new(fs: FsId, shards: Vec<ShardId>, inodes: u64, repair: bool, seed: u64) -> Self {
        let parts = (inodes / PART_INODES + 1).min(PARTS_MAX) as u32;
        let mut this = Self {
            fs,
            repair,
            parts,
            rng: seed | 1,
            phase: Phase::Collect,
            part: 0,
            round: 1,
            asks: VecDeque::new(),
            outstanding: 0,
            begun: 0,
            restart_scan: false,
            known: BTreeMap::new(),
            page_findings: Vec::new(),
            names: 0,
            parents: Vec::new(),
            holds: BTreeSet::new(),
            active: BTreeSet::new(),
            suspects: BTreeSet::new(),
            cycles: Vec::new(),
            splits: Splits::default(),
            loans: Loans::default(),
            split_groups: Vec::new(),
            batch: BTreeSet::new(),
            watch: 0,
            before: Vec::new(),
            after: Vec::new(),
            counted: Vec::new(),
            unsettled: BTreeSet::new(),
            looks: 0,
            if_unchanged: BTreeMap::new(),
            found: BTreeSet::new(),
            ever: BTreeSet::new(),
            lost_and_found: None,
            summary: Summary { shards: shards.len(), complete: true, ..Summary::default() },
            shards,
        };
        this.begin_part();
        this
    }

    fn roll(&mut self) -> u64 {
        self.rng = self.rng.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.rng ^ (self.rng >> 31)).max(1)
    }

    /// A human-readable description of the current phase.
    pub fn progress(&self) -> String {
        let what = match self.phase {
            Phase::Collect => format!("scanning slice {} of {}", self.part + 1, self.parts),
            Phase::LostAndFound | Phase::Repair => format!("repairing {} findings", self.found.len()),
            Phase::LoansBefore | Phase::LoansAfter => "rechecking cross-shard stripe references".into(),
            Phase::Over => "over".into(),
            _ => format!("rechecking {} inodes", self.batch.len() + self.suspects.len()),
        };
        format!("round {}: {what}", self.round)
    }

    /// Returns the next request, or `None` if replies or a call to [`Self::advance`] must come first.
    pub fn ask(&mut self) -> Option<FsckRequest> {
        // Repairs depend on each other, so they run one at a time.
        let at_once = if self.phase == Phase::Repair { 1 } else { MAX_IN_FLIGHT };
        if self.outstanding >= at_once {
            return None;
        }
        let ask = self.asks.pop_front()?;
        self.outstanding += 1;
        Some(ask)
    }

    /// Records the reply to a request.
    pub fn answer(&mut self, ask: FsckRequest, answer: Answer) {
        self.outstanding = self.outstanding.saturating_sub(1);
        match (ask, answer) {
            (FsckRequest::Read(shard, FsckRead::Examine { check, page, part, only }), Answer::Reply(reply)) => {
                let FsckReply::Page(found) = *reply else { return self.restart_scan = true };
                if !found.end && !self.restart_scan {
                    let next = FsckRead::Examine { check, page: page + 1, part, only };
                    self.asks.push_front(FsckRequest::Read(shard, next));
                }
                self.take_page(shard, found);
            }
            (FsckRequest::Read(_, FsckRead::Examine { .. }), _) => {
                // A slice can be judged only with the facts from all shards.
                self.restart_scan = true;
                self.asks.clear();
            }
            (FsckRequest::Read(shard, FsckRead::Look { .. }), Answer::Reply(reply)) => {
                if let FsckReply::Seen(seen) = *reply {
                    let to = if self.phase == Phase::Before { &mut self.before } else { &mut self.after };
                    to.push((shard, seen));
                }
            }
            (FsckRequest::Read(shard, FsckRead::Loans { .. }), Answer::Reply(reply)) => match *reply {
                FsckReply::Loans(seen) if self.phase == Phase::LoansBefore => self.loans.before(shard, seen),
                FsckReply::Loans(seen) => self.found.extend(self.loans.after(seen)),
                _ => {}
            },
            (FsckRequest::LostAndFound, Answer::Directory(ino)) => self.lost_and_found = Some(ino),
            _ => {}
        }
    }

    /// Moves to the next phase once all requests have replies. Returns false when the check is over.
    pub fn advance(&mut self) -> bool {
        match self.phase {
            Phase::Collect => self.end_part(),
            Phase::Watch => self.look(Phase::Before),
            Phase::Before if self.batch.is_empty() => self.look(Phase::After),
            Phase::Before => self.count(),
            Phase::Count if self.restart_scan => self.settle(false),
            Phase::Count => self.look(Phase::After),
            Phase::After => self.settle(true),
            Phase::Rest => self.next_batch(),
            Phase::LoansBefore => self.probe_loans(Phase::LoansAfter),
            Phase::LoansAfter => self.next_loans(),
            Phase::LostAndFound => self.plan_repairs(),
            Phase::Repair => self.next_round(),
            Phase::Over => {}
        }
        self.phase != Phase::Over
    }

    /// Returns the result of the check.
    pub fn into_summary(self) -> Summary {
        self.summary
    }

    fn all(&mut self, phase: Phase, question: impl Fn(ShardId) -> FsckRead) {
        self.phase = phase;
        self.asks = self.shards.iter().map(|shard| FsckRequest::Read(*shard, question(*shard))).collect();
    }

    fn begin_part(&mut self) {
        self.known.clear();
        self.loans.begin_part();
        self.page_findings.clear();
        self.names = 0;
        self.restart_scan = false;
        if self.part == 0 {
            self.holds.clear();
            self.active.clear();
            self.splits.clear();
        }
        let (check, part) = (self.roll(), Part { number: self.part, of: self.parts });
        self.all(Phase::Collect, |_| FsckRead::Examine { check, page: 0, part, only: Vec::new() });
    }

    fn take_page(&mut self, shard: ShardId, page: FsckPage) {
        if self.phase == Phase::Count {
            return self.counted.extend(page.names);
        }
        for facts in page.inodes {
            self.known.entry(facts.ino).or_default().facts = Some(facts);
        }
        self.names += page.names.len() as u64;
        for name in page.names {
            let known = self.known.entry(name.ino).or_default();
            known.names = known.names.saturating_add(1);
            known.dir = name.dir;
            known.kinds_differ |= known.kind.is_some_and(|kind| kind != name.kind);
            known.kind = Some(name.kind);
        }
        self.page_findings.extend(page.findings);
        self.holds.extend(page.holds);
        self.splits.extend(page.splits);
        self.loans.extend(page.loans);
        self.active.extend(page.txns.into_iter().map(|number| (shard, number)));
    }

    fn end_part(&mut self) {
        if self.restart_scan {
            self.begun += 1;
            if self.begun < MAX_SCAN_ATTEMPTS {
                self.begin_part();
                self.asks.push_front(FsckRequest::Pause);
                return;
            }
            self.summary.complete = false;
        }
        self.begun = 0;
        let part = Part { number: self.part, of: self.parts };
        let root = self.known.get(&InodeId::ROOT).is_some_and(|known| known.facts.is_some());
        if part.has(InodeId::ROOT.0) && !root && self.summary.complete {
            self.found.insert(Finding::NamesOfNothing { fs: self.fs, dir: InodeId::ROOT });
        }
        for (ino, known) in std::mem::take(&mut self.known) {
            self.summary.inodes += u64::from(self.round == 1 && known.facts.is_some());
            if known.is_suspect(ino, &self.splits) && self.suspects.len() < SUSPECTS {
                self.suspects.insert(ino);
            }
            if let Some(facts) = known.facts.filter(|facts| facts.kind == FileKind::Directory && facts.nlink > 0) {
                self.parents.push((ino, facts.parent));
            }
        }
        self.summary.names += if self.round == 1 { self.names } else { 0 };
        for finding in std::mem::take(&mut self.page_findings) {
            // An inode may be listed as an orphan, and so deleted, only after its entries have been counted.
            if let Finding::Orphan { ino, listed: false, .. } = finding {
                self.suspects.insert(ino);
            }
            self.found.insert(finding);
        }
        self.loans.end_part();
        self.part += 1;
        if self.part < self.parts {
            return self.begin_part();
        }
        let mut parents = std::mem::take(&mut self.parents);
        self.cycles = verdict::cycles(&mut parents);
        self.split_groups = self.splits.suspects(self.fs);
        self.suspects.extend(self.cycles.iter().chain(&self.split_groups).flatten());
        let active = &self.active;
        self.holds.retain(|hold| !active.contains(&(hold.txn.source, hold.txn.number)));
        self.looks = 0;
        self.if_unchanged.clear();
        self.unsettled.clear();
        self.next_batch();
    }

    fn next_batch(&mut self) {
        if self.suspects.is_empty() {
            if (self.unsettled.is_empty() && self.holds.is_empty()) || self.looks >= MAX_RECHECKS {
                return self.next_loans();
            }
            self.looks += 1;
            self.suspects = std::mem::take(&mut self.unsettled);
            let suspects = &self.suspects;
            let of_groups = self.together().filter(|group| group.iter().any(|ino| suspects.contains(ino)));
            let whole: Vec<InodeId> = of_groups.flatten().copied().collect();
            self.suspects.extend(whole);
        }
        // The inodes of a group must be in the same batch.
        let of_groups = self.together().flatten().copied().filter(|ino| self.suspects.contains(ino));
        let mut order: Vec<InodeId> = of_groups.collect();
        order.extend(self.suspects.iter().copied().take(WATCHED));
        self.batch = order.into_iter().take(WATCHED).collect();
        self.suspects.retain(|ino| !self.batch.contains(ino));
        self.before.clear();
        self.after.clear();
        self.counted.clear();
        self.watch = self.roll();
        let (watch, inodes) = (self.watch, Vec::from_iter(self.batch.iter().copied()));
        self.all(Phase::Watch, |_| FsckRead::Watch { watch, inodes: inodes.clone() });
    }

    /// Groups of inodes that must be judged together.
    fn together(&self) -> impl Iterator<Item = &Vec<InodeId>> {
        self.cycles.iter().chain(&self.split_groups)
    }

    fn look(&mut self, phase: Phase) {
        let (watch, moving) = (self.watch, Vec::from_iter(self.batch.iter().copied()));
        let lost: Vec<FsckHold> = self.holds.iter().take(FsckRead::INODES_MAX).cloned().collect();
        // Also probe the parents of directory entries: one may be a partition that was created after the scan.
        let of_directories = self.counted.iter().filter(|name| name.kind == FileKind::Directory);
        let mut looked_at = self.batch.clone();
        looked_at.extend(of_directories.map(|name| name.dir));
        self.all(phase, |shard| {
            let inodes = looked_at.iter().copied().filter(|ino| ino.shard() == shard).collect();
            let driven = lost.iter().filter(|hold| hold.txn.source == shard).map(|hold| hold.txn.number);
            let held = lost.iter().filter(|hold| plan::holder_of(hold) == shard);
            let (txns, holds) = match phase {
                Phase::Before => (driven.collect(), Vec::new()),
                _ => (Vec::new(), held.cloned().collect()),
            };
            FsckRead::Look { watch, inodes, moving: moving.clone(), txns, holds }
        });
    }

    fn count(&mut self) {
        self.restart_scan = false;
        let (check, only) = (self.roll(), Vec::from_iter(self.batch.iter().copied()));
        self.all(Phase::Count, |_| FsckRead::Examine { check, page: 0, part: Part::ALL, only: only.clone() });
    }

    /// Ends a watch and judges the inodes that stayed unchanged. `whole` says whether all entries were counted.
    fn settle(&mut self, whole: bool) {
        self.restart_scan = false;
        let names = std::mem::take(&mut self.counted);
        let shards = self.shards.len();
        let all_there = whole && self.before.len() == shards && self.after.len() == shards;
        let batch = std::mem::take(&mut self.batch);
        let evidence = Evidence::new(&batch, (&self.before, &self.after), names, &self.splits);
        for &ino in &batch {
            match evidence.if_unchanged(ino).filter(|_| all_there) {
                None => drop(self.unsettled.insert(ino)),
                Some(inode) => {
                    self.if_unchanged.insert(ino, (inode.map_or(0, |inode| inode.version), evidence.names_of(ino)));
                    self.found.extend(evidence.judge(self.fs, ino, inode));
                }
            }
        }
        if all_there {
            let fs = self.fs;
            let rest = self.cycles.iter().filter_map(|cycle| evidence.cycle(fs, cycle));
            self.found.extend(rest);
            let splits = self.split_groups.iter().flat_map(|group| evidence.split(fs, group));
            self.found.extend(splits);
            let over = |hold: &&FsckHold| evidence.is_lost(hold);
            self.found.extend(self.holds.iter().filter(over).cloned().map(Finding::LostHold));
            self.holds.clear();
        }
        self.phase = Phase::Rest;
        let waits = self.suspects.is_empty() && (!self.unsettled.is_empty() || !self.holds.is_empty());
        self.asks = if waits && self.looks < MAX_RECHECKS { [FsckRequest::Pause].into() } else { VecDeque::new() };
    }

    fn next_loans(&mut self) {
        if self.loans.next_batch() { self.probe_loans(Phase::LoansBefore) } else { self.judged() }
    }

    fn probe_loans(&mut self, phase: Phase) {
        self.phase = phase;
        self.asks = self.shards.iter().map(|shard| FsckRequest::Read(*shard, self.loans.question(*shard))).collect();
    }

    /// Ends the checking part of a round, and either starts the repairs or finishes.
    fn judged(&mut self) {
        self.summary.unsettled = self.unsettled.len();
        self.ever.extend(self.found.iter().cloned());
        if self.found.is_empty() || !self.repair || self.round >= ROUNDS {
            return self.end();
        }
        self.phase = Phase::LostAndFound;
        let lost = |finding: &Finding| matches!(finding, Finding::Unreachable { .. } | Finding::Cycle { .. });
        let needed = self.found.iter().any(lost) && !plan::has_damage_within(&self.found);
        self.asks = if needed { [FsckRequest::LostAndFound].into() } else { VecDeque::new() };
    }

    fn plan_repairs(&mut self) {
        let known = plan::PlanContext {
            if_unchanged: &self.if_unchanged,
            lost_and_found: self.lost_and_found,
            splits: &self.splits,
        };
        let repairs = plan::repairs(&self.found, &known);
        if repairs.is_empty() {
            return self.end();
        }
        self.phase = Phase::Repair;
        self.asks = repairs.into_iter().map(|(shard, repair)| FsckRequest::Repair(shard, repair)).collect();
    }

    fn next_round(&mut self) {
        self.round += 1;
        self.part = 0;
        self.found.clear();
        self.suspects.clear();
        self.begin_part();
    }

    fn end(&mut self) {
        self.phase = Phase::Over;
        let left = &self.found;
        let all = std::mem::take(&mut self.ever).into_iter();
        self.summary.findings = all
            .map(|finding| {
                let repaired = !left.contains(&finding);
                (finding, repaired)
            })
            .collect();
    }
}

impl ScannedInode {
    /// Whether the inode and its entries would be inconsistent if they had been read at the same moment.
    fn is_suspect(&self, ino: InodeId, splits: &Splits) -> bool {
        let Some(facts) = self.facts else { return self.names > 0 };
        let kind_fits = self.names == 0 || (self.kind == Some(facts.kind) && !self.kinds_differ);
        let fits = match facts.kind {
            FileKind::Directory if ino == InodeId::ROOT => self.names == 0 && facts.parent == ino && facts.nlink > 0,
            FileKind::Directory if facts.nlink == 0 => self.names == 0,
            FileKind::Directory if splits.dir_of(ino).is_some() => self.names == 0,
            FileKind::Directory => self.names == 1 && splits.home(self.dir) == facts.parent,
            _ => self.names == facts.nlink,
        };
        !fits || !kind_fits
    }
}
