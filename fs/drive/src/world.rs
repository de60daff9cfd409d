//! Test harness: an in-memory device with a volatile write cache, and a model of the acknowledged state.

use std::collections::BTreeMap;

use bytes::Bytes;
use forebay_erasure::crc;
use forebay_types::{Epoch, Geometry, LifetimeClass, PgId, ShardId, StripeId, Uuid};

use crate::record::{BLOCK, Record, RecordKind, SEGMENT_HEAD_BYTES};
use crate::space::{Segment, State};
use crate::{
    ChunkKey, ChunkPut, DriveCore, Effect, IndexRow, Input, Layout, Need, OpNumber, Purpose, ReadOutcome, Recovered,
    RecoveryReport, Refusal, Scan,
};

pub(crate) const DRIVE: Uuid = Uuid([0xd1; 16]);

pub(crate) fn layout() -> Layout {
    Layout::new(17 << 20, 1 << 20).unwrap()
}

pub(crate) fn key(n: u64) -> ChunkKey {
    let class = LifetimeClass::from_u8((n % 3) as u8).unwrap();
    (StripeId::new(PgId(1), ShardId(0), class, 1 + n / 6), (n % 6) as u8)
}

/// The content `version` of a key: `blocks` blocks.
pub(crate) fn content(key: ChunkKey, version: u8, blocks: usize) -> Bytes {
    let mut bytes = vec![version; blocks * BLOCK];
    for (i, block) in bytes.chunks_mut(BLOCK).enumerate() {
        block[..16].copy_from_slice(&key.0.to_bytes());
        block[16] = key.1;
        block[17] = i as u8;
    }
    bytes.into()
}

pub(crate) fn put(key: ChunkKey, version: u8, blocks: usize) -> ChunkPut {
    let payload = content(key, version, blocks);
    let crcs = crc::block_crcs(&payload);
    ChunkPut { key, geometry: Geometry { data: 4, parity: 2 }, epoch: Epoch(1), payload, crcs, uses_reserve: false }
}

/// A key's content after an operation, or `None` if it is deleted.
type KeyState = Option<Bytes>;

/// A powered-off drive and its expected contents.
#[derive(Clone)]
pub(crate) struct Image {
    medium: Vec<u8>,
    acked: BTreeMap<ChunkKey, KeyState>,
    starts: u32,
}

struct Write {
    number: u64,
    at: usize,
    bytes: Vec<u8>,
}

pub(crate) struct World {
    pub(crate) core: DriveCore,
    /// The bytes that survive a power failure.
    medium: Vec<u8>,
    /// Completed writes that are not flushed.
    cached: Vec<Write>,
    /// Writes in flight.
    flying: Vec<Write>,
    flush: Option<usize>,
    reads: Vec<Effect>,
    /// The segments that are being discarded.
    pub(crate) discarding: Vec<u32>,
    next_op: OpNumber,
    open_ops: BTreeMap<OpNumber, Vec<(ChunkKey, KeyState)>>,
    /// The last acknowledged state of each key.
    acked: BTreeMap<ChunkKey, KeyState>,
    pub(crate) refused: Vec<(OpNumber, Refusal)>,
    pub(crate) report: RecoveryReport,
    starts: u32,
    /// Every index row ever produced.
    pub(crate) rows: Vec<IndexRow>,
}

/// The latest row of each segment.
pub(crate) type Rows = BTreeMap<u32, Vec<u8>>;

pub(crate) fn latest(rows: &[IndexRow]) -> Rows {
    rows.iter().map(|row| (row.segment, row.bytes.clone())).collect()
}

/// Scans a medium, with or without rows. Also returns the number of bytes read.
pub(crate) fn recover(medium: &[u8], rows: Option<&Rows>) -> (Recovered, usize) {
    let mut scan = Scan::new(layout(), DRIVE, rows.is_some());
    let mut read = 0;
    loop {
        match scan.need() {
            Need::Read { segment, offset, bytes } => {
                let from = at(segment, offset);
                scan.feed(Some(&medium[from..from + bytes as usize]));
                read += bytes as usize;
            }
            Need::Row { segment } => scan.feed(rows.and_then(|rows| rows.get(&segment)).map(Vec::as_slice)),
            Need::Nothing => return (scan.finish(), read),
        }
    }
}

/// Asserts that recovery gives the same result with and without these rows.
pub(crate) fn same_with_rows(medium: &[u8], rows: &Rows) {
    let start = |rows: Option<&Rows>| recover(medium, rows).0.start(1 << 20, &mut Vec::new());
    let ((with, report), (without, full_report)) = (start(Some(rows)), start(None));
    assert_eq!(report, full_report);
    assert_eq!(Vec::from_iter(with.index.live.after(None)), Vec::from_iter(without.index.live.after(None)));
    assert_eq!(with.index.dead, without.index.dead);
    for (number, (one, other)) in with.space.segments.iter().zip(&without.space.segments).enumerate() {
        // A segment that a stale row calls full is sealed instead of reopened.
        let state = |segment: &Segment| match segment.state {
            State::Open(_) => State::Sealed,
            other => other,
        };
        let books = |segment: &Segment| (segment.generation, segment.end, segment.live, segment.live_bytes);
        assert_eq!((state(one), books(one)), (state(other), books(other)), "segment {number}");
        assert_eq!(
            (one.tombstones, Vec::from_iter(one.keys.iter())),
            (other.tombstones, Vec::from_iter(other.keys.iter())),
            "segment {number}"
        );
    }
}

fn at(segment: u32, offset: u32) -> usize {
    segment as usize * layout().segment_bytes as usize + offset as usize
}

/// Returns an xorshift generator of numbers below its argument.
fn rng(seed: u64) -> impl FnMut(u64) -> u64 {
    let mut state = seed | 1;
    move |below| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state % below
    }
}

impl World {
    pub(crate) fn new() -> Self {
        let mut medium = vec![0u8; layout().segments as usize * layout().segment_bytes as usize];
        for (segment, head) in Recovered::first_headers(layout(), DRIVE) {
            medium[at(segment, 0)..][..head.len()].copy_from_slice(&head);
        }
        Self::on(medium, Vec::new(), BTreeMap::new(), 1)
    }

    /// Closes the drive.
    pub(crate) fn image(mut self) -> Image {
        self.shut_down();
        Image { medium: self.medium, acked: self.acked, starts: self.starts }
    }

    pub(crate) fn of(image: Image) -> Self {
        Self::on(image.medium, Vec::new(), image.acked, image.starts + 1)
    }

    fn on(medium: Vec<u8>, mut rows: Vec<IndexRow>, acked: BTreeMap<ChunkKey, KeyState>, starts: u32) -> Self {
        let mut effects = Vec::new();
        let recovered = recover(&medium, Some(&latest(&rows))).0;
        rows.extend(recovered.rows());
        let (core, report) = recovered.start(starts, &mut effects);
        let (cached, flying, reads, open_ops, refused) = Default::default();
        let mut world = Self {
            core,
            medium,
            cached,
            flying,
            flush: None,
            reads,
            discarding: Vec::new(),
            next_op: 0,
            open_ops,
            acked,
            refused,
            report,
            starts,
            rows,
        };
        world.absorb(effects);
        world
    }

    pub(crate) fn medium(&mut self) -> &mut Vec<u8> {
        &mut self.medium
    }

    pub(crate) fn step(&mut self, input: Input) {
        let mut effects = Vec::new();
        self.core.step(input, &mut effects);
        self.absorb(effects);
        while let Some(row) = self.core.next_row() {
            self.rows.push(row);
        }
    }

    fn absorb(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Write { number, segment, offset, head, payload } => {
                    assert!(!self.discarding.contains(&segment), "a write beside a discard");
                    let at = at(segment, offset);
                    self.flying.push(Write { number, at, bytes: [head, payload.to_vec()].concat() });
                }
                Effect::Flush => {
                    assert!(self.flush.is_none(), "one flush at a time");
                    self.flush = Some(self.cached.len());
                }
                Effect::Discard(segment) => {
                    // A device may act at once, and on any part of the range.
                    let blocks = &mut self.medium[at(segment, SEGMENT_HEAD_BYTES as u32)..at(segment + 1, 0)];
                    blocks.chunks_mut(BLOCK).step_by(1 + segment as usize % 3).for_each(|block| block.fill(0));
                    self.discarding.push(segment);
                }
                read @ Effect::Read { .. } => self.reads.push(read),
                Effect::Done(op, result) => {
                    let made = self.open_ops.remove(&op).expect("every operation ends once");
                    match result {
                        Ok(_) => self.acked.extend(made),
                        Err(refusal) => self.refused.push((op, refusal)),
                    }
                }
            }
        }
    }

    fn begin(&mut self, made: Vec<(ChunkKey, KeyState)>) -> OpNumber {
        self.next_op += 1;
        self.open_ops.insert(self.next_op, made);
        self.next_op
    }

    pub(crate) fn put(&mut self, chunk: ChunkPut) -> OpNumber {
        let op = self.begin(vec![(chunk.key, Some(chunk.payload.clone()))]);
        self.step(Input::Put(op, chunk));
        op
    }

    pub(crate) fn delete(&mut self, keys: Vec<ChunkKey>) -> OpNumber {
        let op = self.begin(keys.iter().map(|key| (*key, None)).collect());
        self.step(Input::Delete(op, keys));
        op
    }

    /// Reads a chunk, or returns `None` if the drive does not have it.
    pub(crate) fn get(&mut self, key: ChunkKey) -> Option<Result<Bytes, ()>> {
        let op = self.begin(Vec::new());
        let before = self.reads.len();
        self.step(Input::Get(op, key));
        if self.reads.len() == before {
            self.refused.retain(|(refused, _)| *refused != op);
            return None;
        }
        self.open_ops.remove(&op);
        let effect = self.reads.pop()?;
        Some(self.perform(effect))
    }

    fn visible(&self, from: usize, bytes: usize) -> Vec<u8> {
        let mut out = self.medium[from..from + bytes].to_vec();
        for write in &self.cached {
            let (start, end) = (from.max(write.at), (from + bytes).min(write.at + write.bytes.len()));
            if start < end {
                out[start - from..end - from].copy_from_slice(&write.bytes[start - write.at..end - write.at]);
            }
        }
        out
    }

    fn perform(&mut self, effect: Effect) -> Result<Bytes, ()> {
        let Effect::Read { read, purpose, key, sequence, segment, offset, info } = effect else {
            panic!("only reads are performed");
        };
        let bytes = self.visible(at(segment, offset), BLOCK + info.chunk_bytes as usize);
        let found = Record::decode(&bytes[..BLOCK]).ok().filter(|record| record.sequence == sequence);
        let payload = Bytes::from(bytes).slice(BLOCK..);
        let good = match found.map(|record| record.kind) {
            Some(RecordKind::Chunk(chunk)) if chunk.key == key && crc::verify(&payload, &chunk.crcs).is_ok() => {
                Some(chunk.crcs)
            }
            _ => None,
        };
        let outcome = match &good {
            None => ReadOutcome::Corrupt,
            Some(crcs) => ReadOutcome::Good((purpose == Purpose::Move).then(|| (payload.clone(), crcs.clone()))),
        };
        self.step(Input::ReadDone { read, outcome });
        good.map(|_| payload).ok_or(())
    }

    /// Completes one I/O in flight; returns false if there is none.
    pub(crate) fn advance(&mut self, pick: usize) -> bool {
        let choices = self.flying.len() + self.reads.len() + usize::from(self.flush.is_some());
        if choices == 0 {
            return self.discarding.pop().map(|segment| self.step(Input::DiscardDone(segment))).is_some();
        }
        let pick = pick % choices;
        if pick < self.flying.len() {
            let write = self.flying.remove(pick);
            let number = write.number;
            self.cached.push(write);
            self.step(Input::WriteDone { number, ok: true });
        } else if pick - self.flying.len() < self.reads.len() {
            let effect = self.reads.remove(pick - self.flying.len());
            let _ = self.perform(effect);
        } else if let Some(count) = self.flush.take() {
            for write in self.cached.drain(..count) {
                self.medium[write.at..][..write.bytes.len()].copy_from_slice(&write.bytes);
            }
            self.step(Input::FlushDone { ok: true });
        }
        true
    }

    /// Completes one write or flush; returns false if there is none.
    pub(crate) fn advance_writes(&mut self) -> bool {
        match (self.flying.len(), self.flush) {
            (0, None) => false,
            (0, Some(_)) => self.advance(self.reads.len()),
            _ => self.advance(0),
        }
    }

    /// The chunks that are being read.
    pub(crate) fn reading(&self) -> Vec<ChunkKey> {
        let key = |effect: &Effect| match effect {
            Effect::Read { key, .. } => Some(*key),
            _ => None,
        };
        self.reads.iter().filter_map(key).collect()
    }

    /// Fails the first read in flight as corrupt.
    pub(crate) fn damage_what_is_read(&mut self) -> ChunkKey {
        let Effect::Read { read, key, .. } = self.reads.remove(0) else { panic!("only reads are under way") };
        self.step(Input::ReadDone { read, outcome: ReadOutcome::Corrupt });
        key
    }

    pub(crate) fn drain(&mut self) {
        while self.advance(0) {}
        assert!(self.open_ops.is_empty(), "operations that never end: {:?}", self.open_ops.keys());
        self.core.check_invariants();
    }

    pub(crate) fn shut_down(&mut self) {
        let op = self.begin(Vec::new());
        self.step(Input::Shutdown(op));
        self.drain();
    }

    /// Simulates a power failure and a restart. Any prefix of each unflushed write may reach the medium.
    pub(crate) fn crash(mut self, seed: u64) -> Self {
        self.lose_rows(rng(!seed));
        let mut random = rng(seed);
        self.lose_power(|bytes| match random(4) {
            0 => 0,
            1 => random(bytes as u64 / 512 + 1) as usize * 512,
            _ => bytes,
        })
    }

    /// Drops the newest rows, the oldest or a random subset, since the row store fails independently.
    fn lose_rows(&mut self, mut random: impl FnMut(u64) -> u64) {
        let lost = random(self.rows.len() as u64 + 1) as usize;
        match random(4) {
            0 => {}
            1 => self.rows.truncate(lost),
            2 => drop(self.rows.drain(..lost)),
            _ => self.rows.retain(|_| random(2) == 0),
        }
    }

    /// Number of writes that a power failure could lose.
    pub(crate) fn unflushed(&self) -> usize {
        self.cached.len() + self.flying.len()
    }

    /// Simulates a power failure and a restart. `kept` maps each unflushed write's length to the bytes that survive.
    pub(crate) fn lose_power(mut self, mut kept: impl FnMut(usize) -> usize) -> Self {
        for write in self.cached.drain(..).chain(self.flying.drain(..)) {
            let keep = kept(write.bytes.len());
            self.medium[write.at..][..keep].copy_from_slice(&write.bytes[..keep]);
        }
        same_with_rows(&self.medium, &latest(&self.rows));
        let mut allowed: BTreeMap<ChunkKey, Vec<KeyState>> = BTreeMap::new();
        for (key, made) in self.open_ops.into_values().flatten() {
            allowed.entry(key).or_default().push(made);
        }
        let mut next = Self::on(self.medium, self.rows, self.acked.clone(), self.starts + 1);
        assert_eq!((&next.report.corrupt, &next.report.lost_segments.len()), (&Vec::new(), &0), "a crash is no damage");
        for (key, unsure) in allowed {
            let now = next.get(key).map(|read| read.expect("what recovery keeps is whole"));
            let sure = self.acked.get(&key).cloned().flatten();
            assert!(now == sure || unsure.contains(&now), "{key:?} is neither what it was nor what it was to be");
            next.acked.insert(key, now);
        }
        next.check();
        next
    }

    /// Asserts that each key has its last acknowledged content, or that of an operation in flight.
    pub(crate) fn check(&mut self) {
        let unsure: Vec<(ChunkKey, KeyState)> = self.open_ops.values().flatten().cloned().collect();
        for (key, sure) in self.acked.clone() {
            let now = self.get(key).map(|read| read.expect("an undamaged chunk is read whole"));
            assert!(now == sure || unsure.contains(&(key, now)), "{key:?} is not what was acknowledged");
        }
        let alive = self.acked.values().flatten().count();
        if unsure.is_empty() {
            assert_eq!(self.core.stats().chunks, alive as u64, "chunks nobody stored, or lost ones");
            let bytes: usize = self.acked.values().flatten().map(Bytes::len).sum();
            assert_eq!(self.core.stats().live_bytes, bytes as u64);
        }
    }
}
