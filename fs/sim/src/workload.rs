//! Generates operations on a few names in a few directories, so that clients conflict.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use forebay_types::{Errno, FileKind, InodeId, LockKind, LockMode, ShardId};
use forebay_wire::meta::RenameHow;

use crate::faults::Faults;
use crate::history::{Found, Op, Place, WantedLock};
use crate::rng::Rng;

/// Number of directories and files that a client remembers.
const DIRECTORIES: usize = 6;
const FILES: usize = 8;
/// The name in the root directory of the file that all clients write.
const SHARED: &[u8] = b"shared";

/// A client's known inodes and its mix of operations.
pub(crate) struct Workload {
    client: u32,
    names: u64,
    marks: i64,
    directories: Vec<InodeId>,
    files: Vec<InodeId>,
    /// How often each kind of operation is chosen.
    weights: [u64; 12],
    /// The client's own directories, if it sometimes works there alone and syncs.
    own: Option<Vec<InodeId>>,
    /// Lock operations per thousand, and the number of shards that they use.
    locking: (u32, u16),
    /// Operations per thousand that start filling or emptying a directory, and the remaining operations of that sweep.
    sweeping: u32,
    sweep: VecDeque<Op>,
    /// Writes to open files per thousand operations.
    writing: u32,
    /// Reservations per thousand operations.
    reserving: u32,
    /// Operations per thousand that write the shared file, and that file once it is known.
    sharing: u32,
    shared: Option<InodeId>,
    places: BTreeMap<InodeId, Place>,
}

impl Workload {
    pub fn drawn(client: u32, faults: &Faults, delegates: bool, rng: &mut Rng) -> Self {
        let mut weights = [0; 12];
        weights.iter_mut().for_each(|weight| *weight = *rng.pick(&[0, 1, 4, 4, 10]));
        // Without creates and `mkdir` there would be nothing to operate on.
        weights[0] = weights[0].max(4);
        weights[1] = weights[1].max(1);
        if faults.looking {
            (weights[5], weights[6]) = (weights[5].max(4), weights[6].max(10));
        }
        Self {
            client,
            names: faults.names,
            marks: 0,
            directories: vec![InodeId::ROOT],
            files: Vec::new(),
            weights,
            own: delegates.then(Vec::new),
            locking: (faults.locking, faults.shards),
            sweeping: faults.sweeping,
            sweep: VecDeque::new(),
            writing: faults.writing,
            reserving: faults.reserving,
            // Each write of a client without range leases revokes them all.
            sharing: if faults.ranging >> client & 1 == 1 { faults.sharing } else { faults.sharing / 20 },
            shared: None,
            places: BTreeMap::new(),
        }
    }

    /// Plans to fill a directory, or to empty and remove it. Random operations rarely do either.
    fn begin_sweep(&mut self, rng: &mut Rng) {
        let dir = *rng.pick(&self.directories);
        if rng.chance(600) { self.fill(dir, rng) } else { self.empty(dir) }
    }

    fn fill(&mut self, dir: InodeId, rng: &mut Rng) {
        for n in 0..self.names {
            let at = (dir, Bytes::from(format!("n{n}")));
            if rng.chance(800) {
                self.sweep.push_back(match rng.below(8) {
                    0 => Op::Mkdir { at },
                    _ => Op::Create { at, exclusive: true, open: false },
                });
            }
        }
    }

    fn empty(&mut self, dir: InodeId) {
        let places = (0..self.names).map(|n| (dir, Bytes::from(format!("n{n}"))));
        self.sweep.extend(places.clone().map(|at| Op::Unlink { at }));
        self.sweep.extend(places.map(|at| Op::Rmdir { at }));
        self.sweep.extend(self.places.get(&dir).map(|at| Op::Rmdir { at: at.clone() }));
    }

    fn place(&self, rng: &mut Rng) -> Place {
        let name = format!("n{}", rng.below(self.names));
        match &self.own {
            Some(own) if !own.is_empty() && rng.chance(500) => (*rng.pick(own), Bytes::from(name)),
            _ => (*rng.pick(&self.directories), Bytes::from(name)),
        }
    }

    /// Chooses the next operation. `open` lists the client's open files.
    pub fn choose(&mut self, rng: &mut Rng, open: &[InodeId]) -> Op {
        if self.sharing > 0 && rng.chance(self.sharing) {
            return match self.shared {
                Some(ino) if open.contains(&ino) => Op::Write { ino },
                Some(ino) => Op::Open { ino, write: true },
                None => Op::Create { at: (InodeId::ROOT, Bytes::from_static(SHARED)), exclusive: false, open: false },
            };
        }
        if self.locking.0 > 0 && rng.chance(self.locking.0) {
            return self.lock(rng);
        }
        if self.writing > 0 && !open.is_empty() && rng.chance(self.writing) {
            return Op::Write { ino: *rng.pick(open) };
        }
        if self.reserving > 0 && !self.files.is_empty() && rng.chance(self.reserving) {
            return Op::Reserve { ino: *rng.pick(&self.files), mark: rng.below(70) };
        }
        if self.own.is_some() && rng.chance(40) {
            return Op::Sync;
        }
        if self.sweeping > 0 && self.sweep.is_empty() && rng.chance(self.sweeping) {
            self.begin_sweep(rng);
        }
        // Interleave other operations with the sweep.
        if !self.sweep.is_empty()
            && rng.chance(800)
            && let Some(op) = self.sweep.pop_front()
        {
            return op;
        }
        let mut at = rng.below(self.weights.iter().sum());
        let kind = self.weights.iter().position(|weight| {
            let here = at < *weight;
            at = at.saturating_sub(*weight);
            here
        });
        let place = self.place(rng);
        let file = if self.files.is_empty() { None } else { Some(*rng.pick(&self.files)) };
        match (kind.unwrap_or(0), file) {
            (1, _) => Op::Mkdir { at: place },
            (2, _) => Op::Unlink { at: place },
            (3, _) => Op::Rmdir { at: place },
            (4, _) => {
                let how =
                    *rng.pick(&[RenameHow::Replace, RenameHow::Replace, RenameHow::NoReplace, RenameHow::Exchange]);
                Op::Rename { from: place, to: self.place(rng), how }
            }
            (5, _) => Op::ReadDir { dir: place.0 },
            (6, _) => Op::Lookup { at: place },
            (7, Some(ino)) => Op::Link { ino, at: place },
            (8, Some(file)) => {
                self.marks += 1;
                let ino = if self.sweeping > 0 && rng.chance(300) { place.0 } else { file };
                Op::SetAttr { ino, mark: (i64::from(self.client) << 32) + self.marks }
            }
            (9, Some(ino)) => Op::Open { ino, write: rng.chance(500) },
            (10, _) if !open.is_empty() => Op::Close { ino: *rng.pick(open) },
            (11, _) => {
                let all: Vec<InodeId> = self.directories.iter().chain(&self.files).chain(open).copied().collect();
                Op::GetAttr { ino: *rng.pick(&all) }
            }
            _ => Op::Create { at: place, exclusive: rng.chance(600), open: rng.chance(300) },
        }
    }

    /// Chooses a lock operation on one of a few inodes. Shards do not require them to exist.
    fn lock(&self, rng: &mut Rng) -> Op {
        let shard = ShardId(rng.below(self.locking.1.into()) as u16);
        let ino = InodeId::new(shard, rng.between(1, 2));
        let kind = *rng.pick(&[LockKind::Posix, LockKind::Posix, LockKind::Flock]);
        let (first, last) = match kind {
            LockKind::Posix => *rng.pick(&[(0, 9), (0, 4), (5, 9), (3, 6), (0, u64::MAX)]),
            LockKind::Flock => (0, u64::MAX),
        };
        let wish = WantedLock { kind, first, last, mode: *rng.pick(&[LockMode::Exclusive, LockMode::Shared]) };
        match rng.below(8) {
            0..=2 => Op::Unlock { ino, wish },
            3 => Op::CloseLocks { ino },
            4 | 5 => Op::Lock { ino, wish, wait_limit_ns: None },
            _ => {
                let wait_limit = *rng.pick(&[300, 3_000, 15_000, 40_000]);
                Op::Lock { ino, wish, wait_limit_ns: Some(wait_limit * 1_000_000) }
            }
        }
    }

    /// Updates the known inodes from an operation's result.
    pub fn learn(&mut self, op: &Op, found: &Found, rng: &mut Rng) {
        match (op, found) {
            (Op::Create { at, .. }, Found::Entry { ino, .. }) if at.1 == SHARED => self.shared = Some(*ino),
            // It was created under a delegation that has been lost.
            (Op::Open { ino, .. } | Op::Write { ino }, Found::Refused(_)) if self.shared == Some(*ino) => {
                self.shared = None;
            }
            _ => {}
        }
        if let (Op::Create { .. }, Found::Entry { ino, created: true, .. }) = (op, found)
            && self.reserving > 0
            && rng.chance(500)
        {
            self.sweep.push_front(Op::Reserve { ino: *ino, mark: rng.below(70) });
        }
        if let (Op::Mkdir { at }, Found::Entry { ino, .. }) = (op, found) {
            self.places.insert(*ino, at.clone());
            // No other client knows it yet, so the sweep can run to completion.
            if self.sweeping > 0 && self.sweep.is_empty() && rng.chance(100) {
                self.fill(*ino, rng);
                self.empty(*ino);
            }
        }
        if let (Op::Mkdir { .. }, Found::Entry { ino, .. }, Some(own)) = (op, found, &mut self.own) {
            keep(own, *ino, DIRECTORIES / 2, rng);
        }
        match (op, found) {
            (_, Found::Entry { ino, kind: FileKind::Directory, .. }) => {
                keep(&mut self.directories, *ino, DIRECTORIES, rng);
                // Always keep the root, where all clients meet.
                self.directories[0] = InodeId::ROOT;
            }
            (_, Found::Entry { ino, .. }) => keep(&mut self.files, *ino, FILES, rng),
            (Op::ReadDir { dir: ino } | Op::GetAttr { ino }, Found::Refused(Errno::NoEntry)) => {
                self.directories.retain(|dir| dir != ino || *dir == InodeId::ROOT);
                self.files.retain(|file| file != ino);
                self.own.iter_mut().for_each(|own| own.retain(|dir| dir != ino));
            }
            _ => {}
        }
    }
}

fn keep(known: &mut Vec<InodeId>, ino: InodeId, most: usize, rng: &mut Rng) {
    if known.contains(&ino) {
        return;
    }
    if known.len() < most {
        known.push(ino);
    } else {
        let at = rng.below(most as u64) as usize;
        known[at] = ino;
    }
}
