//! A simulated device with a volatile write cache, and the index rows that its host stores for it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use forebay_drive::{BLOCK, IndexRow, Layout, Need, Record, Recovered, Scan};
use forebay_types::Uuid;

use crate::rng::Rng;

/// A power failure tears writes at multiples of this size.
const SECTOR: usize = 512;

/// A write of consecutive whole blocks.
struct Write {
    first: u64,
    bytes: Bytes,
}

/// A device's contents and injected faults.
pub(super) struct Device {
    pub uuid: Uuid,
    layout: Layout,
    /// Number of times a drive was opened on it.
    pub starts: u32,
    /// The blocks that survive a power failure, by block number. Unwritten blocks are zero.
    medium: BTreeMap<u64, Bytes>,
    /// Blocks of the medium that cannot be read until they are written again.
    unreadable: BTreeSet<u64>,
    /// Completed but unflushed writes, in order.
    cached: Vec<Write>,
    /// Writes in flight, by the core's write number.
    flying: BTreeMap<u64, Write>,
    /// Every I/O fails.
    pub broken: bool,
    /// Flushes are acknowledged but not performed.
    lies: bool,
    /// Lost or misdirected writes per thousand.
    pub astray: u32,
    /// I/O hangs until this time.
    pub stuck_until: u64,
    /// Every row of the drive's index that the host's store was given.
    rows: Vec<IndexRow>,
    /// Blocks were corrupted or misdirected, so a full scan can find more than the index rows show.
    damaged: bool,
}

impl Device {
    /// Creates a formatted device with `segments` segments of 1 MiB.
    pub fn new(uuid: Uuid, segments: u64, lies: bool) -> Self {
        let layout = Layout::new((segments + 1) << 20, 1 << 20).expect("it is large enough");
        let mut device = Self {
            uuid,
            layout,
            starts: 0,
            medium: BTreeMap::new(),
            unreadable: BTreeSet::new(),
            cached: Vec::new(),
            flying: BTreeMap::new(),
            broken: false,
            lies,
            astray: 0,
            stuck_until: 0,
            rows: Vec::new(),
            damaged: false,
        };
        for (segment, head) in Recovered::first_headers(layout, uuid) {
            let write = Write { first: device.block(segment, 0), bytes: head.into() };
            device.keep(&write, usize::MAX);
        }
        device
    }

    pub fn size_bytes(&self) -> u64 {
        self.layout.device_bytes()
    }

    fn block(&self, segment: u32, offset: u32) -> u64 {
        (u64::from(segment) * u64::from(self.layout.segment_bytes) + u64::from(offset)) / BLOCK as u64
    }

    /// Puts the first bytes of a write onto the medium.
    fn keep(&mut self, write: &Write, bytes: usize) {
        for (n, block) in write.bytes.chunks(BLOCK).enumerate() {
            let (number, left) = (write.first + n as u64, bytes.saturating_sub(n * BLOCK));
            if left > 0 {
                self.unreadable.remove(&number);
            }
            if left >= BLOCK {
                self.medium.insert(number, write.bytes.slice(n * BLOCK..n * BLOCK + block.len()));
            } else if left > 0 {
                let mut torn = self.medium.get(&number).map_or_else(|| vec![0; BLOCK], |old| old.to_vec());
                torn[..left].copy_from_slice(&block[..left]);
                self.medium.insert(number, torn.into());
            }
        }
    }

    pub fn begin_write(&mut self, number: u64, (segment, offset): (u32, u32), head: &[u8], payload: &[u8]) {
        let write = Write { first: self.block(segment, offset), bytes: [head, payload].concat().into() };
        self.flying.insert(number, write);
    }

    /// Silently drops or misdirects a write in flight.
    pub fn misdirect(&mut self, number: u64, rng: &mut Rng) {
        self.damaged = true;
        let segment_blocks = u64::from(self.layout.segment_bytes) / BLOCK as u64;
        let starts_record = |block: &Bytes| Record::decode(block).is_ok();
        let records: Vec<u64> =
            self.medium.iter().filter(|(_, block)| starts_record(block)).map(|(number, _)| *number).collect();
        let Some(write) = self.flying.get_mut(&number) else { return };
        let segment = rng.below(u64::from(self.layout.segments));
        match rng.below(10) {
            0..=3 => write.bytes = Bytes::new(),
            4 => write.first = segment * segment_blocks,
            5 => write.first = segment * segment_blocks + rng.below(segment_blocks),
            // Overwrite another record, which can leave all its blocks with valid checksums.
            _ if !records.is_empty() => write.first = *rng.pick(&records),
            _ => {}
        }
    }

    /// Completes a write, and returns whether it succeeded.
    pub fn end_write(&mut self, number: u64) -> bool {
        if !self.broken
            && let Some(write) = self.flying.remove(&number)
        {
            self.cached.push(write);
        }
        !self.broken
    }

    /// Returns the number of writes that a flush starting now covers.
    pub fn begin_flush(&self) -> usize {
        self.cached.len()
    }

    pub fn end_flush(&mut self, count: usize) -> bool {
        if !self.broken && !self.lies {
            for write in self.cached.drain(..count).collect::<Vec<_>>() {
                self.keep(&write, usize::MAX);
            }
        }
        !self.broken
    }

    /// Reads whole blocks, or returns `None` on a device error.
    pub fn read(&self, segment: u32, offset: u32, bytes: usize) -> Option<Bytes> {
        let first = self.block(segment, offset);
        let mut out = Vec::with_capacity(bytes);
        for number in first..first + (bytes / BLOCK) as u64 {
            let within =
                |write: &&Write| (write.first..write.first + (write.bytes.len() / BLOCK) as u64).contains(&number);
            match (self.cached.iter().rev().find(within), self.medium.get(&number)) {
                (None, _) if self.unreadable.contains(&number) => return None,
                (Some(write), _) => out.extend(&write.bytes[(number - write.first) as usize * BLOCK..][..BLOCK]),
                (None, Some(block)) => out.extend(block),
                (None, None) => out.resize(out.len() + BLOCK, 0),
            }
        }
        (!self.broken).then(|| out.into())
    }

    /// Simulates a power failure, which keeps any prefix of each unflushed write and ends a hang.
    pub fn lose_power(&mut self, rng: &mut Rng) {
        self.stuck_until = 0;
        let flying = std::mem::take(&mut self.flying).into_values();
        for write in std::mem::take(&mut self.cached).into_iter().chain(flying) {
            let kept = match rng.below(4) {
                0 => 0,
                1 => rng.below((write.bytes.len() / SECTOR) as u64 + 1) as usize * SECTOR,
                _ => usize::MAX,
            };
            self.keep(&write, kept);
        }
        self.lose_rows();
    }

    /// Drops the newest index rows, the oldest or a random subset. Uses its own generator, so that the rest of a seed's
    /// run is unaffected.
    fn lose_rows(&mut self) {
        let mut rng = Rng::new(u128::from_be_bytes(self.uuid.0) as u64 ^ (u64::from(self.starts) << 32));
        let some = rng.below(self.rows.len() as u64 + 1) as usize;
        match rng.below(4) {
            0 => {}
            1 => self.rows.truncate(some),
            2 => drop(self.rows.drain(..some)),
            _ => self.rows.retain(|_| rng.chance(500)),
        }
    }

    pub fn keep_row(&mut self, row: IndexRow) {
        self.rows.push(row);
    }

    /// Flips a bit in a block of the medium.
    pub fn rot(&mut self, segment: u32, offset: u32, rng: &mut Rng) {
        let number = self.block(segment, offset);
        // If the block is still in the cache, the flush overwrites the damage.
        let mut block = self.medium.get(&number).map_or_else(|| vec![0; BLOCK], |old| old.to_vec());
        block[rng.below(BLOCK as u64) as usize] ^= 1 << rng.below(8);
        self.medium.insert(number, block.into());
        self.damaged = true;
    }

    /// Makes a block unreadable.
    pub fn refuse(&mut self, segment: u32, offset: u32) {
        self.unreadable.insert(self.block(segment, offset));
        self.damaged = true;
    }

    /// Scans the device. On a healthy device the result must be the same with and without index rows.
    pub fn scan(&mut self) -> Recovered {
        if !self.damaged && !self.broken && !self.lies {
            let chunks = |indexed| {
                let core = self.scan_with(indexed).start(self.starts, &mut Vec::new()).0;
                let keys = core.list(None, usize::MAX, false).0;
                keys.into_iter().map(|key| (key, core.info(key))).collect::<Vec<_>>()
            };
            assert_eq!(chunks(true), chunks(false), "rows of an index change what a drive has");
        }
        let recovered = self.scan_with(true);
        self.rows.extend(recovered.rows());
        recovered
    }

    fn scan_with(&self, indexed: bool) -> Recovered {
        let mut scan = Scan::new(self.layout, self.uuid, indexed);
        loop {
            match scan.need() {
                Need::Read { segment, offset, bytes } => {
                    scan.feed(self.read(segment, offset, bytes as usize).as_deref());
                }
                Need::Row { segment } => {
                    let row = self.rows.iter().rfind(|row| row.segment == segment);
                    scan.feed(row.map(|row| row.bytes.as_slice()));
                }
                Need::Nothing => return scan.finish(),
            }
        }
    }
}
