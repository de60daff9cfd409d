//! A machine's drives, its metadata store, and its way to the cold tier.
//!
//! A drive is an empty real file whose blocks are kept here, from its `posix_fallocate` on. Any other file that is read
//! with `pread` or flushed counts as one of the cold tier, and keeps its real contents.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::c_int;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use forebay_env::{Batch, Durability, Kv, KvError, MemoryKv, Pair, Visitor};
use forebay_storage::kv::{KvStats, OpenError, Store};

use crate::{Machine, lock, random, scheduler};

const BLOCK: usize = 4096;
/// The most that an operation takes on a healthy device.
const LATENCY_US: usize = 500;
/// How often a thread looks whether its device still hangs.
const HANG_STEP: Duration = Duration::from_millis(250);

static MACHINES: Mutex<Vec<Disks>> = Mutex::new(Vec::new());

/// Sees every block that is written to a drive.
pub static ON_WRITE: OnceLock<fn(&[u8])> = OnceLock::new();

type Blocks = BTreeMap<usize, Arc<[u8]>>;

/// A device of a machine.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Device {
    /// A drive, in the order of their creation.
    Drive(usize),
    /// The disk of the metadata store.
    Metadata,
    /// The cold tier.
    Tier,
}

/// How a device behaves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Condition {
    /// It works.
    Healthy,
    /// An operation takes up to this many milliseconds.
    Slow(usize),
    /// No operation ends.
    Hung,
    /// Every operation fails.
    Failing,
    /// Every write fails.
    Full,
    /// The metadata store acknowledges flushes without performing them.
    Lying,
}

#[derive(Default)]
struct Drive {
    inode: u64,
    current: Blocks,
    durable: Blocks,
    unflushed: VecDeque<(Duration, usize, Arc<[u8]>)>,
}

#[derive(Default)]
struct Disks {
    drives: Vec<Drive>,
    store: Arc<MemoryKv>,
    conditions: BTreeMap<Device, Condition>,
}

/// A copy of a machine's disks.
pub struct Backup {
    drives: Vec<Blocks>,
    rows: Vec<Pair>,
}

pub(crate) fn start(machines: usize) {
    lock(&MACHINES).resize_with(machines, Disks::default);
}

impl Machine {
    fn with<T>(self, work: impl FnOnce(&mut Disks) -> T) -> T {
        work(&mut lock(&MACHINES)[self.0])
    }

    /// Changes how a device behaves.
    pub fn set_condition(self, device: Device, condition: Condition) {
        self.with(|disks| disks.conditions.insert(device, condition));
    }

    /// Whether one of its drives has writes that are not flushed yet.
    pub fn is_writing(self) -> bool {
        self.with(|disks| disks.drives.iter().any(|drive| !drive.unflushed.is_empty()))
    }

    /// Loses some of the writes that were not flushed: any blocks of a drive, and the end of the store's log.
    pub fn lose_unflushed_writes(self) {
        self.with(|disks| {
            let lies = disks.conditions.get(&Device::Metadata) == Some(&Condition::Lying);
            disks.store.crash(if lies { 0 } else { random::pick(&[0, random::below(disks.store.unflushed() + 1)]) });
            for drive in &mut disks.drives {
                let lost_one_in = random::pick(&[1, 2, 30]);
                let kept = drive.unflushed.drain(..).filter(|_| !random::one_in(lost_one_in));
                drive.durable.extend(kept.map(|(_, number, block)| (number, block)));
                drive.current = drive.durable.clone();
            }
        });
    }

    /// Flips a bit in one of the blocks that a drive has written at or after an offset.
    pub fn flip_bit(self, drive: usize, from_offset: usize) {
        self.with(|disks| {
            let Drive { current, durable, .. } = &mut disks.drives[drive];
            let nth = random::below(current.range(from_offset / BLOCK..).count());
            if let Some((number, block)) = current.range_mut(from_offset / BLOCK..).nth(nth) {
                Arc::make_mut(block)[random::below(BLOCK)] ^= 1 << random::below(8);
                durable.insert(*number, block.clone());
            }
        });
    }

    /// Writes one record of a drive over another. `record_blocks` gives the length of the record that a block starts.
    pub fn misdirect_write(self, drive: usize, record_blocks: fn(&[u8]) -> Option<usize>) {
        self.with(|disks| {
            let Drive { current, durable, .. } = &mut disks.drives[drive];
            let records =
                Vec::from_iter(current.iter().filter_map(|(number, block)| Some((*number, record_blocks(block)?))));
            if records.is_empty() {
                return;
            }
            let ((from, blocks), (to, room)) = (random::pick(&records), random::pick(&records));
            let copy = Vec::from_iter(
                current.range(from..from + blocks.min(room)).map(|(number, block)| (number - from + to, block.clone())),
            );
            current.extend(copy.clone());
            durable.extend(copy);
        });
    }

    /// Deletes the first row of its metadata store at or after a key.
    pub fn lose_row(self, from: &[u8]) {
        let store = self.with(|disks| disks.store.clone());
        let rows = store.scan(from, &[0xff; 64], 1).expect("memory does not fail");
        let writes = rows.into_iter().map(|(key, _)| (key, None)).collect();
        store.write(Batch { writes }, Durability::Flushed).expect("memory does not fail");
    }

    /// Copies its disks at one instant.
    pub fn back_up(self) -> Backup {
        self.with(|disks| Backup {
            drives: disks.drives.iter().map(|drive| drive.current.clone()).collect(),
            rows: disks.store.scan(&[], &[0xff; 64], usize::MAX).expect("memory does not fail"),
        })
    }

    /// Returns a drive to an old copy.
    pub fn restore_drive(self, drive: usize, backup: &Backup) {
        self.with(|disks| {
            let (inode, blocks) = (disks.drives[drive].inode, &backup.drives[drive]);
            disks.drives[drive] =
                Drive { inode, current: blocks.clone(), durable: blocks.clone(), unflushed: VecDeque::new() };
        });
    }

    /// Returns the metadata store to an old copy.
    pub fn restore_store(self, backup: &Backup) {
        let (store, writes) =
            (MemoryKv::new(), backup.rows.iter().cloned().map(|(key, value)| (key, Some(value))).collect());
        store.write(Batch { writes }, Durability::Flushed).expect("memory does not fail");
        self.with(|disks| disks.store = Arc::new(store));
    }
}

impl Device {
    fn of(inode: u64) -> Self {
        let drive = Machine::current().with(|disks| disks.drives.iter().position(|drive| drive.inode == inode));
        drive.map_or(Self::Tier, Self::Drive)
    }

    fn condition(self) -> Condition {
        Machine::current().with(|disks| disks.conditions.get(&self).copied().unwrap_or(Condition::Healthy))
    }

    /// Blocks for the time of one operation.
    fn wait(self) {
        let most_us = if let Condition::Slow(ms) = self.condition() { ms * 1000 } else { LATENCY_US };
        scheduler::sleep(Duration::from_micros(1 + random::below(most_us) as u64));
        while self.condition() == Condition::Hung {
            scheduler::sleep(HANG_STEP);
        }
    }

    fn check(self, writes: bool) -> Result<(), c_int> {
        match self.condition() {
            Condition::Failing => Err(libc::EIO),
            Condition::Full if writes => Err(libc::ENOSPC),
            _ => Ok(()),
        }
    }

    /// Runs an operation. Returns `None` for one on the cold tier that has not failed.
    fn operate<T>(self, writes: bool, work: impl FnOnce(&mut Drive) -> T) -> Option<Result<T, c_int>> {
        self.wait();
        match (self.check(writes), self) {
            (Err(errno), _) => Some(Err(errno)),
            (Ok(()), Self::Drive(drive)) => Some(Ok(Machine::current().with(|disks| work(&mut disks.drives[drive])))),
            (Ok(()), _) => None,
        }
    }
}

pub(crate) fn add_drive(inode: u64) {
    Machine::current().with(|disks| disks.drives.push(Drive { inode, ..Drive::default() }));
}

pub(crate) fn is_full(path: &[u8]) -> bool {
    let device = if path.ends_with(b"/meta") { Device::Metadata } else { Device::Tier };
    device.condition() == Condition::Full
}

fn check_alignment(at: usize, bytes: &[u8]) {
    assert!(
        bytes.is_empty() || (at | bytes.len() | bytes.as_ptr().addr()).is_multiple_of(BLOCK),
        "unaligned direct I/O"
    );
}

/// `to` holds zeros.
pub(crate) fn read(inode: u64, at: usize, to: &mut [u8]) -> Option<Result<usize, c_int>> {
    Device::of(inode).operate(false, |drive| {
        check_alignment(at, to);
        for (number, block) in drive.current.range(at / BLOCK..(at + to.len()) / BLOCK) {
            to[number * BLOCK - at..][..BLOCK].copy_from_slice(block);
        }
        to.len()
    })
}

pub(crate) fn write(inode: u64, at: usize, parts: &[&[u8]]) -> Option<Result<usize, c_int>> {
    Device::of(inode).operate(true, |drive| {
        parts.iter().for_each(|part| check_alignment(at, part));
        for (number, block) in (at / BLOCK..).zip(parts.iter().flat_map(|part| part.chunks(BLOCK))) {
            ON_WRITE.get().inspect(|see| see(block));
            let block: Arc<[u8]> = block.into();
            drive.current.insert(number, block.clone());
            drive.unflushed.push_back((scheduler::now(), number, block));
        }
        parts.iter().map(|part| part.len()).sum()
    })
}

/// Covers only the writes that have ended before it begins.
pub(crate) fn flush(inode: u64) -> Result<(), c_int> {
    let begun = scheduler::now();
    let flushed = Device::of(inode).operate(true, |drive| {
        while let Some((_, number, block)) = drive.unflushed.pop_front_if(|(ended, ..)| *ended <= begun) {
            drive.durable.insert(number, block);
        }
    });
    flushed.unwrap_or(Ok(()))
}

/// Opens the metadata store of the calling thread's machine. As with RocksDB, it is lost with the file `CURRENT`.
pub fn open_store(path: &Path) -> Result<Arc<dyn Store>, OpenError> {
    let failed = |error: std::io::Error| OpenError::Failed { path: path.into(), reason: error.to_string() };
    Device::Metadata.wait();
    Device::Metadata.check(true).map_err(std::io::Error::from_raw_os_error).map_err(failed)?;
    if !path.join("CURRENT").exists() {
        std::fs::create_dir_all(path).and_then(|()| std::fs::write(path.join("CURRENT"), "")).map_err(failed)?;
        Machine::current().with(|disks| disks.store = Arc::default());
    }
    let rows = Machine::current().with(|disks| disks.store.clone());
    // RocksDB writes the log that it has recovered into a table.
    rows.flush_log().expect("memory does not fail");
    Ok(Arc::new(OpenStore { rows, is_out_of_space: AtomicBool::new(false) }))
}

struct OpenStore {
    rows: Arc<MemoryKv>,
    is_out_of_space: AtomicBool,
}

impl Store for OpenStore {
    fn is_out_of_space(&self) -> bool {
        self.is_out_of_space.load(Relaxed)
    }

    fn stats(&self) -> KvStats {
        KvStats::default()
    }
}

impl Kv for OpenStore {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        self.rows.get(key)
    }

    fn scan(&self, start: &[u8], end: &[u8], limit: usize) -> Result<Vec<Pair>, KvError> {
        self.rows.scan(start, end, limit)
    }

    fn last(&self, start: &[u8], end: &[u8]) -> Result<Option<Pair>, KvError> {
        self.rows.last(start, end)
    }

    fn visit(&self, start: &[u8], end: &[u8], visit: &mut Visitor<'_>) -> Result<(), KvError> {
        self.rows.visit(start, end, visit)
    }

    fn write(&self, batch: Batch, durability: Durability) -> Result<(), KvError> {
        // A host writes its own records under a lock that all hosts of this program share.
        let waits = durability == Durability::Flushed && !batch.writes.iter().any(|(key, _)| key.starts_with(b"h/"));
        if waits {
            Device::Metadata.wait();
        }
        let checked = if self.is_out_of_space() { Err(libc::ENOSPC) } else { Device::Metadata.check(true) };
        self.is_out_of_space.store(checked == Err(libc::ENOSPC), Relaxed);
        checked.map_err(|errno| KvError { reason: std::io::Error::from_raw_os_error(errno).to_string() })?;
        let lies = Device::Metadata.condition() == Condition::Lying;
        self.rows.write(batch, if lies { Durability::Buffered } else { durability })?;
        // A crash can also come between the flush and its result.
        if waits && random::one_in(4) {
            Device::Metadata.wait();
        }
        Ok(())
    }
}
