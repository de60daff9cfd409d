//! An open drive: the real core on a simulated device. Models `storage`'s `drive/engine.rs`.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use bytes::Bytes;
use forebay_drive::{
    BLOCK, BlockSelection, ChunkInfo, ChunkKey, ChunkPut, DriveCore, Effect, Input, OpNumber, Purpose, ReadOutcome,
    Record, RecordKind, Refusal,
};
use forebay_erasure::crc;
use forebay_types::{DeviceTimes, DriveId};
use forebay_wire::chunk::{ChunkError, DriveStats};
use futures::channel::oneshot::{self, Sender};

use super::device::Device;
use super::tasks::TaskGroup;
use super::world::{MS, World};
use crate::faults::InjectedBug;

/// A drive is closed if an I/O takes longer than this; equal to `IO_DEADLINE` in `storage`.
pub(super) const IO_DEADLINE_NS: u64 = 30_000 * MS;

/// A record's segment, offset and number of payload blocks.
pub(super) type Place = (u32, u32, u32);

/// The bytes of blocks, and their checksums.
pub(super) type Blocks = (Bytes, Vec<u32>);

enum Waiting {
    Change(Sender<Result<(), Refusal>>),
    Get(ChunkKey, BlockSelection, Sender<Result<Blocks, ChunkError>>),
    /// Only the record's location is wanted.
    Locate(Sender<Place>),
}

/// A read of the device.
struct Reading {
    read: u64,
    purpose: Purpose,
    key: ChunkKey,
    sequence: u64,
    place: (u32, u32),
    info: ChunkInfo,
}

/// A drive core with its device and pending requests.
pub(super) struct Drive {
    pub id: DriveId,
    world: Rc<World>,
    life: TaskGroup,
    pub device: Rc<RefCell<Device>>,
    core: RefCell<DriveCore>,
    waiting: RefCell<BTreeMap<OpNumber, Waiting>>,
    last_op: Cell<OpNumber>,
    failure: RefCell<String>,
    times: Cell<DeviceTimes>,
    /// The device timed out and receives no more I/O.
    closed: Cell<bool>,
}

/// Returns the blocks' checksums from whichever record is at that location, without checking its identity.
fn found_there(wanted: &BlockSelection, head: &[u8], payload: &[u8]) -> Option<Vec<u32>> {
    let RecordKind::Chunk(chunk) = Record::decode(head).ok()?.kind else { return None };
    let crcs = chunk.crcs.get(wanted.blocks.start as usize..wanted.blocks.end as usize)?.to_vec();
    crc::verify(payload, &crcs).is_ok().then_some(crcs)
}

impl Drive {
    /// Opens a drive, running crash recovery.
    pub fn open(world: &Rc<World>, life: TaskGroup, id: DriveId, device: Rc<RefCell<Device>>) -> Rc<Self> {
        let mut effects = Vec::new();
        device.borrow_mut().starts += 1;
        let recovered = device.borrow_mut().scan();
        let starts = device.borrow().starts;
        let (core, _) = recovered.start(starts, &mut effects);
        let drive = Rc::new(Self {
            id,
            world: world.clone(),
            life,
            device,
            core: RefCell::new(core),
            waiting: RefCell::default(),
            last_op: Cell::new(0),
            failure: RefCell::default(),
            times: Cell::default(),
            closed: Cell::new(false),
        });
        drive.perform(effects);
        drive
    }

    fn step(self: &Rc<Self>, input: Input) {
        let mut effects = Vec::new();
        let is_done = matches!(input, Input::WriteDone { .. } | Input::FlushDone { .. });
        self.core.borrow_mut().step(input, &mut effects);
        if is_done || effects.iter().any(|effect| matches!(effect, Effect::Write { .. } | Effect::Flush)) {
            self.world.at_boundary(None);
        }
        self.perform(effects);
        while let Some(row) = self.core.borrow_mut().next_row() {
            self.device.borrow_mut().keep_row(row);
        }
    }

    fn perform(self: &Rc<Self>, effects: Vec<Effect>) {
        let mut todo = VecDeque::from(effects);
        while let Some(effect) = todo.pop_front() {
            match effect {
                Effect::Write { number, segment, offset, head, payload } => {
                    self.device.borrow_mut().begin_write(number, (segment, offset), &head, &payload);
                    self.maybe_misdirect(number);
                    let me = self.clone();
                    self.after_io(false, async move {
                        let ok = me.note("write", me.device.borrow_mut().end_write(number));
                        me.step(Input::WriteDone { number, ok });
                    });
                }
                Effect::Flush => {
                    let (me, count) = (self.clone(), self.device.borrow().begin_flush());
                    self.after_io(false, async move {
                        let ok = me.note("flush", me.device.borrow_mut().end_flush(count));
                        me.step(Input::FlushDone { ok });
                    });
                }
                Effect::Read { read, purpose, key, sequence, segment, offset, info } => {
                    let reading = Reading { read, purpose, key, sequence, place: (segment, offset), info };
                    if let Some(wanted) = self.wanted(&reading) {
                        let me = self.clone();
                        self.after_io(true, async move { me.finish_read(&reading, wanted) });
                    } else {
                        let mut more = Vec::new();
                        self.core.borrow_mut().step(Input::ReadDone { read, outcome: ReadOutcome::GivenUp }, &mut more);
                        todo.extend(more);
                    }
                }
                Effect::Done(op, result) => match self.waiting.borrow_mut().remove(&op) {
                    // The caller may have stopped waiting.
                    Some(Waiting::Change(reply)) => drop(reply.send(result.map(drop))),
                    Some(Waiting::Get((stripe, index), _, reply)) => {
                        let failed = |refusal| match refusal {
                            Refusal::NotFound => ChunkError::NotFound { drive: self.id, stripe, index },
                            other => ChunkError::Failed { drive: self.id, reason: format!("{other:?}") },
                        };
                        drop(reply.send(result.map(|_| Blocks::default()).map_err(failed)));
                    }
                    Some(Waiting::Locate(_)) | None => {}
                },
            }
        }
    }

    fn maybe_misdirect(&self, number: u64) {
        let (mut device, world) = (self.device.borrow_mut(), &self.world);
        if device.astray > 0 && !world.calm.get() && world.rng.borrow_mut().chance(device.astray) {
            device.misdirect(number, &mut world.rng.borrow_mut());
        }
    }

    /// Runs `then` when the simulated I/O completes.
    fn after_io(self: &Rc<Self>, reads: bool, then: impl Future<Output = ()> + 'static) {
        let (me, took, begun) = (self.clone(), self.world.io_nanos(self.id), self.world.tasks.now());
        self.world.tasks.spawn(self.life, async move {
            me.world.tasks.sleep(took).await;
            if me.answers(begun).await {
                then.await;
            }
        });
        let mut times = self.times.get();
        let (count, sum_us) = match reads {
            true => (&mut times.reads, &mut times.read_us),
            false => (&mut times.writes, &mut times.write_us),
        };
        *count += 1;
        *sum_us += took / 1000;
        self.times.set(times);
    }

    /// Waits for a hung device. Returns false if the deadline passes or the drive is closed.
    async fn answers(&self, since: u64) -> bool {
        let deadline = since + IO_DEADLINE_NS;
        while !self.closed.get() {
            let (now, until) = (self.world.tasks.now(), self.device.borrow().stuck_until);
            if now >= until {
                return true;
            }
            if now >= deadline {
                self.give_up();
            } else {
                self.world.tasks.sleep(until.min(deadline) - now).await;
            }
        }
        false
    }

    /// Closes the drive after a timeout and fails all pending requests.
    fn give_up(&self) {
        self.closed.set(true);
        for waiting in self.waiting.take().into_values() {
            match waiting {
                Waiting::Change(reply) => drop(reply.send(Err(Refusal::Failed))),
                Waiting::Get(_, _, reply) => drop(reply.send(Err(self.failed("its device does not answer")))),
                Waiting::Locate(_) => {}
            }
        }
    }

    fn failed(&self, reason: &str) -> ChunkError {
        ChunkError::Failed { drive: self.id, reason: reason.into() }
    }

    /// Whether the drive was closed after a timeout.
    pub fn is_closed(&self) -> bool {
        self.closed.get()
    }

    fn note(&self, action: &str, ok: bool) -> bool {
        if !ok && self.failure.borrow().is_empty() {
            *self.failure.borrow_mut() = format!("cannot {action}");
        }
        ok
    }

    /// Returns the blocks to read, or `None` if the request's range is empty or out of bounds.
    fn wanted(&self, reading: &Reading) -> Option<BlockSelection> {
        let ((segment, offset), all) = (reading.place, BlockSelection::all_of(reading.info.chunk_bytes));
        let Purpose::Get(op) = reading.purpose else { return Some(all) };
        let mut waiting = self.waiting.borrow_mut();
        match waiting.get(&op) {
            Some(Waiting::Get(_, wanted, _)) if wanted.are_in(reading.info.chunk_bytes) => Some(wanted.clone()),
            _ => {
                match waiting.remove(&op) {
                    Some(Waiting::Locate(reply)) => drop(reply.send((segment, offset, all.blocks.end))),
                    Some(Waiting::Get(_, _, reply)) => {
                        let reason = "the requested blocks are outside the chunk".into();
                        drop(reply.send(Err(ChunkError::Invalid { reason })));
                    }
                    Some(Waiting::Change(_)) | None => {}
                }
                None
            }
        }
    }

    fn finish_read(self: &Rc<Self>, reading: &Reading, wanted: BlockSelection) {
        let (segment, offset) = reading.place;
        let (key, drive) = (reading.key, self.id);
        let read = |offset, count: usize| self.device.borrow().read(segment, offset, count * BLOCK);
        let head = read(offset, 1);
        let payload = read(offset + (1 + wanted.blocks.start) * BLOCK as u32, wanted.blocks.len());
        let result = match (head, payload) {
            (Some(head), Some(payload)) => {
                let crcs = match self.world.bug {
                    Some(InjectedBug::UncheckedRecords) => found_there(&wanted, &head, &payload).ok_or(0),
                    _ => wanted.verify(key, reading.sequence, &head, &payload),
                };
                crcs.map(|crcs| (payload, crcs)).map_err(|block| ChunkError::Corrupt {
                    drive,
                    stripe: key.0,
                    index: key.1,
                    block,
                })
            }
            _ => Err(self.failed("cannot read")),
        };
        let outcome = match &result {
            Ok(found) => ReadOutcome::Good((reading.purpose == Purpose::Move).then(|| found.clone())),
            Err(_) => ReadOutcome::Corrupt,
        };
        self.step(Input::ReadDone { read: reading.read, outcome });
        if let Purpose::Get(op) = reading.purpose
            && let Some(Waiting::Get(_, _, reply)) = self.waiting.borrow_mut().remove(&op)
        {
            drop(reply.send(result));
        }
    }

    fn begin(&self, waiting: Waiting) -> OpNumber {
        self.last_op.set(self.last_op.get() + 1);
        self.waiting.borrow_mut().insert(self.last_op.get(), waiting);
        self.last_op.get()
    }

    /// Stores a chunk durably.
    pub async fn put(self: &Rc<Self>, chunk: ChunkPut) -> Result<(), Refusal> {
        if self.closed.get() {
            return Err(Refusal::Failed);
        }
        let (reply, answer) = oneshot::channel();
        let op = self.begin(Waiting::Change(reply));
        self.step(Input::Put(op, chunk));
        answer.await.unwrap_or(Err(Refusal::Failed))
    }

    /// Erases chunks durably.
    pub async fn delete(self: &Rc<Self>, keys: Vec<ChunkKey>) -> Result<(), Refusal> {
        if self.closed.get() {
            return Err(Refusal::Failed);
        }
        let (reply, answer) = oneshot::channel();
        let op = self.begin(Waiting::Change(reply));
        self.step(Input::Delete(op, keys));
        answer.await.unwrap_or(Err(Refusal::Failed))
    }

    /// Blocks of a chunk.
    pub async fn get(self: &Rc<Self>, key: ChunkKey, wanted: BlockSelection) -> Result<Blocks, ChunkError> {
        if self.closed.get() {
            return Err(self.failed("the drive is closed"));
        }
        let (reply, answer) = oneshot::channel();
        let op = self.begin(Waiting::Get(key, wanted, reply));
        self.step(Input::Get(op, key));
        answer.await.unwrap_or_else(|_| Err(self.failed("the drive is closed")))
    }

    /// Returns the location of a chunk's record, if the drive has it.
    pub fn locate(self: &Rc<Self>, key: ChunkKey) -> Option<Place> {
        let (reply, mut answer) = oneshot::channel();
        let op = self.begin(Waiting::Locate(reply));
        self.step(Input::Get(op, key));
        answer.try_recv().ok().flatten()
    }

    /// Whether the device currently holds the chunk with these checksums.
    pub fn has(self: &Rc<Self>, key: ChunkKey, crcs: &[u32]) -> bool {
        let Some((segment, offset, blocks)) = self.locate(key) else { return false };
        let payload = self.device.borrow().read(segment, offset + BLOCK as u32, blocks as usize * BLOCK);
        payload.is_some_and(|payload| crc::verify(&payload, crcs).is_ok())
    }

    /// Lists chunks after `after`, and whether that is the end. Returns `None` if the drive is closed.
    pub fn list(&self, after: Option<ChunkKey>, limit: usize, intact: bool) -> Option<(Vec<ChunkKey>, bool)> {
        (!self.closed.get()).then(|| self.core.borrow().list(after, limit, intact))
    }

    pub fn stats(&self) -> DriveStats {
        if self.closed.get() {
            return DriveStats { failure: "the drive is closed".into(), ..DriveStats::empty(self.id, 0) };
        }
        let core = self.core.borrow();
        let figures = core.stats();
        DriveStats {
            capacity_bytes: figures.capacity_bytes,
            live_bytes: figures.live_bytes,
            free_bytes: figures.free_bytes,
            chunks: figures.chunks,
            corrupt_chunks: figures.corrupt_chunks,
            damaged_chunks: figures.damaged_chunks,
            cleaned_bytes: figures.cleaned_bytes,
            written_bytes: figures.written_bytes,
            flushes: figures.flushes,
            failure: self.failure.borrow().clone(),
            groups: core.groups(),
            times: self.times.get(),
            ..DriveStats::empty(self.id, 0)
        }
    }
}
