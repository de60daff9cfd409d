//! The thread that owns a drive. It passes requests to the drive core, runs the resulting I/O on the device, and feeds
//! completions back.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError, sync_channel};
use std::time::{Duration, Instant};

use bytes::Bytes;
use forebay_direct::{AlignedBuffer, BufferPool};
use forebay_drive::{
    BLOCK, BlockSelection, ChunkInfo, ChunkKey, ChunkPlace, ChunkPut, Effect, Input, OpNumber, Purpose, ReadNumber,
    ReadOutcome, Recovered, RecoveryReport, Refusal,
};
use forebay_types::DeviceTimes;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::checksums::ChecksumCache;
use super::device::{Completion, Device, Io};
use super::discard::Discarder;
use super::error::DriveError;
use super::inline::DriveView;
use super::rows::RowWriter;
use super::writes::{self, DeviceWrite, FlushPacer, Records};
use super::{ChunkRead, DriveFigures, IO_DEADLINE};

/// How much longer an overdue operation gets. After a pause of the process or its machine, all in flight are overdue.
const LAST_CHANCE: Duration = Duration::from_secs(2);

/// The reply channel of a request, with the request's semaphore permit. If the caller stops waiting, the permit is
/// still held until the drive has finished the request.
pub(super) struct Reply<T> {
    to: oneshot::Sender<T>,
    _turn: OwnedSemaphorePermit,
}

impl<T> Reply<T> {
    pub(super) fn new(to: oneshot::Sender<T>, turn: OwnedSemaphorePermit) -> Self {
        Self { to, _turn: turn }
    }

    /// Sends the reply. The caller may have stopped waiting.
    fn send(self, answer: T) {
        drop(self.to.send(answer));
    }
}

/// A request to the engine thread.
pub(super) enum Request {
    Put(Vec<(ChunkPut, Reply<Result<(), DriveError>>)>),
    Get(ChunkKey, BlockSelection, Reply<Result<ChunkRead, DriveError>>),
    Delete(Vec<ChunkKey>, Reply<Result<(), DriveError>>),
    List(Option<ChunkKey>, usize, bool, Reply<Result<(Vec<ChunkKey>, bool), DriveError>>),
    Info(ChunkKey, Reply<Option<ChunkInfo>>),
    Locate(ChunkKey, Reply<Option<ChunkPlace>>),
    Stats(Reply<DriveFigures>),
    Trim(Discarder, OwnedSemaphorePermit),
    Shutdown(Reply<()>),
}

/// A request the core has not answered yet.
enum PendingRequest {
    Change(ChunkKey, Reply<Result<(), DriveError>>),
    Get(ChunkKey, BlockSelection, Reply<Result<ChunkRead, DriveError>>),
    /// The write of the clean-shutdown record, or a request that has been failed in a stall.
    WithoutCaller,
}

/// A chunk read in flight.
struct InFlightRead {
    purpose: Purpose,
    key: ChunkKey,
    sequence: u64,
    info: ChunkInfo,
    wanted: BlockSelection,
    /// The first part is the header block, followed by the data blocks if they are adjacent to it. Otherwise the second
    /// part holds the data blocks.
    parts: [Option<AlignedBuffer>; 2],
    /// The checksums of the wanted blocks, if they were cached. The header block is then not read.
    cached_crcs: Option<Vec<u32>>,
    missing: usize,
    error: Option<io::Error>,
}

/// The purpose of a device operation.
enum IoPurpose {
    Write(Records),
    Flush,
    Read(ReadNumber, usize),
}

/// Whether the drive accepts requests.
enum State {
    Open,
    /// Shutdown was requested, and requests in flight are being finished.
    Draining,
    /// The clean-shutdown record is being written.
    Closing,
    Closed,
}

pub(super) struct Engine {
    path: PathBuf,
    /// The core and the checksums, which inline reads look at too.
    shared: Arc<DriveView>,
    device: Box<dyn Device>,
    inbox: Receiver<Request>,
    waiting: BTreeMap<OpNumber, PendingRequest>,
    readings: HashMap<ReadNumber, InFlightRead>,
    /// Device operations in flight with their start times, oldest first.
    io_purposes: BTreeMap<u64, (Instant, IoPurpose)>,
    pacer: FlushPacer,
    last_op: OpNumber,
    last_io_id: u64,
    state: State,
    closers: Vec<Reply<()>>,
    failure: String,
    /// Set from when an operation is overdue until the device has caught up. Requests fail meanwhile.
    is_stalled: bool,
    times: DeviceTimes,
    /// Writes index rows to the host's store, if the drive was opened with one.
    rows: Option<RowWriter>,
    discarder: Option<Discarder>,
}

impl Engine {
    pub(super) fn new(
        path: PathBuf,
        device: Box<dyn Device>,
        inbox: Receiver<Request>,
        rows: Option<RowWriter>,
        (recovered, starts): (Recovered, u32),
    ) -> (Self, RecoveryReport) {
        let mut effects = Vec::new();
        let (core, report) = recovered.start(starts, &mut effects);
        let mut engine = Self {
            path,
            shared: Arc::new(DriveView::new(core)),
            device,
            inbox,
            waiting: BTreeMap::new(),
            readings: HashMap::new(),
            io_purposes: BTreeMap::new(),
            pacer: FlushPacer::default(),
            last_op: 0,
            last_io_id: 0,
            state: State::Open,
            closers: Vec::new(),
            failure: String::new(),
            is_stalled: false,
            times: DeviceTimes::default(),
            rows,
            discarder: None,
        };
        engine.perform(effects);
        (engine, report)
    }

    pub(super) fn view(&self) -> Arc<DriveView> {
        self.shared.clone()
    }

    /// Runs until the drive is closed, and is idle or stalled.
    pub(super) fn run(&mut self) {
        let (mut ended, mut overdue_since) = (Vec::new(), None);
        loop {
            self.take_requests();
            while let Some(segment) = self.discarder.as_ref().and_then(|discarder| discarder.ended.try_recv().ok()) {
                self.step(Input::DiscardDone(segment));
            }
            self.keep_row();
            self.continue_closing();
            match self.state {
                State::Closed => return,
                State::Draining | State::Closing if self.is_stalled => return self.give_up("it is closed in a stall"),
                _ => {}
            }
            let most = self.pacer.delay(self.device.now()).unwrap_or(Duration::from_secs(1));
            if let Err(error) = self.device.wait(most, &mut ended) {
                self.give_up(&format!("waiting for the device: {error}"));
                return;
            }
            for completion in ended.drain(..) {
                self.complete(completion);
            }
            let now = self.device.now();
            for number in self.pacer.release(now) {
                self.step(Input::WriteDone { number, ok: true });
            }
            let oldest = self.io_purposes.first_key_value();
            let is_overdue = oldest.is_some_and(|(_, (since, _))| now.duration_since(*since) > IO_DEADLINE);
            overdue_since = is_overdue.then(|| overdue_since.unwrap_or_else(Instant::now));
            if !self.is_stalled && overdue_since.is_some_and(|since| since.elapsed() >= LAST_CHANCE) {
                // Linux only now begins to abort the operation and to reset the device, and then repeats the operation.
                tracing::error!("{}", self.stalled());
                self.is_stalled = true;
                self.fail_waiting(&self.stalled());
            }
            // A delete that was reported as failed must have taken effect before a listing can show its chunk.
            if self.is_stalled && !is_overdue && self.waiting.is_empty() {
                tracing::info!(drive = %self.path.display(), "the device answers again");
                self.is_stalled = false;
            }
        }
    }

    fn stalled(&self) -> DriveError {
        DriveError::Stalled { path: self.path.clone() }
    }

    /// Hands the next index row to the writer if that is idle. Only one at a time, because rows are built on this
    /// thread.
    fn keep_row(&mut self) {
        if let Some(rows) = self.rows.as_ref().filter(|rows| rows.has_time())
            && let Some(row) = self.shared.core_mut().next_row()
        {
            rows.write(row);
        }
    }

    fn take_requests(&mut self) {
        loop {
            match self.inbox.try_recv() {
                Ok(request) => self.take(request),
                Err(TryRecvError::Empty) => return,
                Err(TryRecvError::Disconnected) => {
                    if matches!(self.state, State::Open) {
                        self.state = State::Draining;
                    }
                    return;
                }
            }
        }
    }

    fn take(&mut self, request: Request) {
        let is_open = matches!(self.state, State::Open);
        self.last_op += 1;
        let op = self.last_op;
        match request {
            Request::Put(chunks) if self.is_stalled => {
                chunks.into_iter().for_each(|(_, reply)| reply.send(Err(self.stalled())));
            }
            Request::Get(.., reply) if self.is_stalled => reply.send(Err(self.stalled())),
            Request::Delete(_, reply) if self.is_stalled => reply.send(Err(self.stalled())),
            Request::List(.., reply) if self.is_stalled => reply.send(Err(self.stalled())),
            Request::List(after, limit, intact, reply) => reply.send(Ok(self.shared.core().list(after, limit, intact))),
            Request::Info(key, reply) => reply.send(self.shared.core().info(key)),
            Request::Locate(key, reply) => reply.send(self.shared.core().locate(key)),
            Request::Stats(reply) => {
                let (core, times) = (self.shared.core(), self.shared.with_inline_reads(self.times));
                reply.send(DriveFigures {
                    core: core.stats(),
                    failure: if self.is_stalled { self.stalled().to_string() } else { self.failure.clone() },
                    groups: core.groups(),
                    times,
                });
            }
            Request::Trim(discarder, _turn) => {
                self.discarder.get_or_insert(discarder);
                self.step(Input::EnableDiscard);
            }
            Request::Shutdown(reply) => {
                self.closers.push(reply);
                if is_open {
                    self.state = State::Draining;
                }
            }
            // Dropping the reply makes the caller return `Closed`.
            Request::Put(..) | Request::Get(..) | Request::Delete(..) if !is_open => {}
            Request::Put(chunks) => {
                let mut effects = Vec::new();
                for (chunk, reply) in chunks {
                    self.last_op += 1;
                    self.waiting.insert(self.last_op, PendingRequest::Change(chunk.key, reply));
                    self.shared.core_mut().step(Input::Put(self.last_op, chunk), &mut effects);
                }
                self.perform(effects);
            }
            Request::Get(key, wanted, reply) => {
                self.waiting.insert(op, PendingRequest::Get(key, wanted, reply));
                self.step(Input::Get(op, key));
            }
            Request::Delete(keys, reply) => {
                let Some(&first) = keys.first() else {
                    return reply.send(Ok(()));
                };
                self.waiting.insert(op, PendingRequest::Change(first, reply));
                self.step(Input::Delete(op, keys));
            }
        }
    }

    fn continue_closing(&mut self) {
        let idle = self.waiting.is_empty() && self.io_purposes.is_empty();
        match self.state {
            State::Draining if idle => {
                self.state = State::Closing;
                self.last_op += 1;
                self.waiting.insert(self.last_op, PendingRequest::WithoutCaller);
                self.step(Input::Shutdown(self.last_op));
            }
            State::Closing if idle => {
                (self.state, self.discarder) = (State::Closed, None);
                for closer in self.closers.drain(..) {
                    closer.send(());
                }
            }
            _ => {}
        }
    }

    fn step(&mut self, input: Input) {
        let mut effects = Vec::new();
        self.shared.core_mut().step(input, &mut effects);
        self.perform(effects);
    }

    fn perform(&mut self, effects: Vec<Effect>) {
        // A rejected read is reported back to the core, which may produce more effects.
        let (mut todo, mut joined) = (VecDeque::from(effects), Vec::new());
        while let Some(effect) = todo.pop_front() {
            match effect {
                Effect::Write { number, segment, offset, head, payload } => {
                    let at = self.shared.core().layout().segment_offset(segment) + u64::from(offset);
                    writes::join(&mut joined, number, at, &head, payload);
                }
                Effect::Discard(segment) => self.discarder.iter().for_each(|discarder| discarder.begin(segment)),
                Effect::Flush => self.begin(IoPurpose::Flush, Io::Flush),
                Effect::Read { read, purpose, key, sequence, segment, offset, info } => {
                    let at = self.shared.core().layout().segment_offset(segment) + u64::from(offset);
                    if let Some(wanted) = self.wanted(purpose, info) {
                        self.begin_read(read, InFlightRead::new(purpose, (key, sequence, info), wanted), at);
                    } else {
                        let mut more = Vec::new();
                        self.shared.core_mut().step(Input::ReadDone { read, outcome: ReadOutcome::GivenUp }, &mut more);
                        todo.extend(more);
                    }
                }
                Effect::Done(op, result) => self.answer(op, result.map(|_| ())),
            }
        }
        for DeviceWrite { at, parts, records } in joined {
            self.pacer.begin(&records);
            self.begin(IoPurpose::Write(records), Io::Write { at, parts });
        }
    }

    fn begin(&mut self, io_purpose: IoPurpose, io: Io) {
        self.last_io_id += 1;
        self.io_purposes.insert(self.last_io_id, (self.device.now(), io_purpose));
        self.device.begin(self.last_io_id, io);
    }

    /// Returns the blocks to read. If the caller requested blocks beyond the chunk, fails the request and returns
    /// `None`.
    fn wanted(&mut self, purpose: Purpose, info: ChunkInfo) -> Option<BlockSelection> {
        let Purpose::Get(op) = purpose else {
            return Some(BlockSelection::all_of(info.chunk_bytes));
        };
        match self.waiting.get(&op) {
            Some(PendingRequest::Get(_, wanted, _)) if wanted.are_in(info.chunk_bytes) => Some(wanted.clone()),
            _ => {
                if let Some(PendingRequest::Get(_, _, reply)) = self.waiting.remove(&op) {
                    let reason = "the requested blocks are outside the chunk";
                    reply.send(Err(DriveError::Invalid { reason }));
                }
                None
            }
        }
    }

    fn begin_read(&mut self, read: ReadNumber, mut reading: InFlightRead, at: u64) {
        let blocks = reading.wanted.blocks.clone();
        let wanted = blocks.len() * BLOCK;
        if blocks.start == 0 {
            reading.missing = 1;
            self.begin(IoPurpose::Read(read, 0), Io::Read { at, buffer: buffer(BLOCK + wanted) });
        } else {
            reading.missing = 1;
            if reading.uses_cache() {
                reading.cached_crcs = self.shared.checksums().find(reading.sequence, &blocks);
            }
            if reading.cached_crcs.is_none() {
                reading.missing += 1;
                self.begin(IoPurpose::Read(read, 0), Io::Read { at, buffer: buffer(BLOCK) });
            }
            let at = at + BLOCK as u64 * (1 + u64::from(blocks.start));
            self.begin(IoPurpose::Read(read, 1), Io::Read { at, buffer: buffer(wanted) });
        }
        self.readings.insert(read, reading);
    }

    fn complete(&mut self, Completion { id, result }: Completion) {
        let Some((since, io_purpose)) = self.io_purposes.remove(&id) else { return };
        let took_us = self.device.now().duration_since(since).as_micros() as u64;
        let (count, sum_us) = match io_purpose {
            IoPurpose::Write(_) | IoPurpose::Flush => (&mut self.times.writes, &mut self.times.write_us),
            IoPurpose::Read(..) => (&mut self.times.reads, &mut self.times.read_us),
        };
        *count += 1;
        *sum_us += took_us;
        match io_purpose {
            IoPurpose::Write(records) => {
                if self.note("write", result.map(drop)) {
                    return self.pacer.complete(records);
                }
                for number in records.numbers {
                    self.step(Input::WriteDone { number, ok: false });
                }
            }
            IoPurpose::Flush => {
                let ok = self.note("flush", result.map(drop));
                self.step(Input::FlushDone { ok });
            }
            IoPurpose::Read(read, part) => {
                let Some(reading) = self.readings.get_mut(&read) else {
                    return;
                };
                match result {
                    Ok(buffer) => reading.parts[part] = buffer,
                    Err(error) => reading.error = Some(error),
                }
                reading.missing -= 1;
                if reading.missing == 0
                    && let Some(reading) = self.readings.remove(&read)
                {
                    self.finish_read(read, reading);
                }
            }
        }
    }

    /// Returns whether `result` is a success. Records the first device failure for later errors and stats.
    fn note(&mut self, action: &str, result: io::Result<()>) -> bool {
        match result {
            Ok(()) => true,
            Err(error) => {
                if self.failure.is_empty() {
                    self.failure = format!("cannot {action}: {error}");
                    tracing::error!(drive = %self.path.display(), failure = %self.failure, "the drive no longer accepts writes");
                }
                false
            }
        }
    }

    fn finish_read(&mut self, read: ReadNumber, mut reading: InFlightRead) {
        let (key, purpose, info) = (reading.key, reading.purpose, reading.info);
        let failed = reading
            .error
            .take()
            .map(|error| DriveError::Failed { path: self.path.clone(), reason: format!("cannot read: {error}") });
        let result = match failed {
            Some(failed) => Err(failed),
            None => reading.check(&mut self.shared.checksums()).map_err(|block| DriveError::Corrupt {
                stripe: key.0,
                index: key.1,
                block,
            }),
        };
        let mut is_newly_damaged = false;
        let outcome = match &result {
            Ok((payload, crcs)) => {
                ReadOutcome::Good((purpose == Purpose::Move).then(|| (payload.clone(), crcs.clone())))
            }
            Err(error) => {
                self.shared.checksums().forget(reading.sequence);
                if !self.shared.core().is_damaged(key) {
                    tracing::warn!(drive = %self.path.display(), %error, "a chunk is damaged");
                    is_newly_damaged = true;
                }
                ReadOutcome::Corrupt
            }
        };
        self.step(Input::ReadDone { read, outcome });
        if is_newly_damaged {
            self.shared.newly_damaged().push(key);
        }
        if let Purpose::Get(op) = purpose
            && let Some(PendingRequest::Get(_, _, reply)) = self.waiting.remove(&op)
        {
            reply.send(result.map(|(payload, crcs)| ChunkRead { payload, crcs, info }));
        }
    }

    fn answer(&mut self, op: OpNumber, result: Result<(), Refusal>) {
        match self.waiting.remove(&op) {
            Some(PendingRequest::Change(key, reply)) => reply.send(result.map_err(|refusal| self.error(key, refusal))),
            Some(PendingRequest::Get(key, _, reply)) => {
                if let Err(refusal) = result {
                    reply.send(Err(self.error(key, refusal)));
                }
            }
            Some(PendingRequest::WithoutCaller) | None => {}
        }
    }

    fn error(&self, (stripe, index): ChunkKey, refusal: Refusal) -> DriveError {
        match refusal {
            Refusal::NotFound => DriveError::NotFound { stripe, index },
            Refusal::NoSpace => DriveError::NoSpace { path: self.path.clone() },
            Refusal::StaleEpoch { held } => DriveError::StaleEpoch { stripe, index, held },
            Refusal::Invalid => DriveError::Invalid { reason: "the chunk exceeds a limit" },
            Refusal::Failed => DriveError::Failed { path: self.path.clone(), reason: self.failure.clone() },
        }
    }

    /// Replies to all waiting callers. The core goes on with their requests.
    fn fail_waiting(&mut self, error: &DriveError) {
        for waiting in self.waiting.values_mut() {
            match std::mem::replace(waiting, PendingRequest::WithoutCaller) {
                PendingRequest::Change(_, reply) => reply.send(Err(error.clone())),
                PendingRequest::Get(_, _, reply) => reply.send(Err(error.clone())),
                PendingRequest::WithoutCaller => {}
            }
        }
    }

    /// Abandons the device: fails all pending requests and waits for no I/O.
    fn give_up(&mut self, why: &str) {
        tracing::error!(drive = %self.path.display(), failure = why, "abandoning the drive");
        self.fail_waiting(&DriveError::Failed { path: self.path.clone(), reason: why.to_owned() });
        self.closers.clear();
        // Drop the inbox now, so new requests fail with `Closed` at once, however long releasing the device takes.
        self.inbox = sync_channel(0).1;
    }
}

/// Returns a pool buffer of `len` bytes with stale contents. The caller must overwrite all of it.
fn buffer(len: usize) -> AlignedBuffer {
    BufferPool::global().take_for_overwrite(len)
}

impl InFlightRead {
    fn new(purpose: Purpose, (key, sequence, info): (ChunkKey, u64, ChunkInfo), wanted: BlockSelection) -> Self {
        Self { purpose, key, sequence, info, wanted, parts: [None, None], cached_crcs: None, missing: 0, error: None }
    }

    /// A checked read must test the header on the device, and a read from the first block gets it in the same operation.
    fn uses_cache(&self) -> bool {
        !self.wanted.checked && self.wanted.blocks.start > 0
    }

    /// Returns the data and its stored CRCs, or the first bad block; see [`BlockSelection::verify`].
    fn check(&mut self, checksums: &mut ChecksumCache) -> Result<(Bytes, Vec<u32>), u32> {
        if let Some(crcs) = self.cached_crcs.take() {
            return Ok((Bytes::from_owner(self.parts[1].take().ok_or(self.wanted.blocks.start)?), crcs));
        }
        let head = Bytes::from_owner(self.parts[0].take().ok_or(self.wanted.blocks.start)?);
        let payload = self.parts[1].take().map_or_else(|| head.slice(BLOCK..), Bytes::from_owner);
        let (crcs, table) = self.wanted.verify_with_table(self.key, self.sequence, &head[..BLOCK], &payload)?;
        if self.uses_cache() {
            checksums.keep(self.sequence, table);
        }
        Ok((payload, crcs))
    }
}

#[cfg(test)]
#[path = "engine_tests.rs"]
mod tests;
