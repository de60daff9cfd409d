//! Write-back of file data. Under an exclusive or range lease a write returns at once, and is committed before another
//! client can access its bytes. Models `client`'s `write.rs` and `leases/releasing.rs`.

use std::collections::BTreeMap;

use bytes::Bytes;
use forebay_types::{ByteRange, Errno, Extent, InodeId, LeaseMode, Location, OpId, ShardId, Timestamp};
use forebay_wire::meta::{MetaAnswer, MetaError, MetaReply, MutateOp, ReadOp};

use super::tasks::{self, Flow, Task, TaskStep, Waits};
use super::{Client, Requester};
use crate::check::Rule;
use crate::event::{Step, Timer};
use crate::faults::InjectedBug;
use crate::history::{Found, Op};

/// Maximum age of dirty data.
const DIRTY_AGE_NS: u64 = 5_000_000_000;
/// The size of a write, and the number of offsets that writes use.
const WRITE_BYTES: u64 = 8;
const PLACES: u64 = 4;
/// The distance between a client's own places in a run with a shared file. It has room for every client.
const STRIDE_BYTES: u64 = 4 * WRITE_BYTES;

/// A file's uncommitted writes, identified by their index in the history.
#[derive(Default)]
struct File {
    dirty: Vec<usize>,
    /// Writes being committed.
    flushing: Vec<usize>,
    /// Number of times its exclusive lease was lost.
    lost: u64,
    /// A write-back timer is set.
    armed: bool,
}

impl File {
    fn all(&self) -> impl Iterator<Item = usize> {
        self.dirty.iter().chain(&self.flushing).copied()
    }
}

/// A client's uncommitted writes.
#[derive(Default)]
pub(super) struct Writes {
    files: BTreeMap<InodeId, File>,
    /// Write-back jobs, each with its file and that file's `lost` count at the start.
    jobs: BTreeMap<u64, (InodeId, u64)>,
}

impl Writes {
    /// Whether all writes are committed.
    pub fn is_clean(&self) -> bool {
        self.files.values().all(|file| file.all().next().is_none())
    }

    /// Returns the files with uncommitted writes.
    pub fn dirty(&self) -> Vec<InodeId> {
        self.files.iter().filter(|(_, file)| file.all().next().is_some()).map(|(ino, _)| *ino).collect()
    }
}

/// Builds the commit for the write with this history index.
fn commit(ino: InodeId, write: usize, range: ByteRange) -> MutateOp {
    let location = Location::Inline(Bytes::copy_from_slice(&(write as u64).to_le_bytes()));
    MutateOp::Commit {
        ino,
        extents: vec![Extent { range, location }],
        receipts: Vec::new(),
        size_at_least: range.end(),
        touch: Some(Timestamp { secs: write as i64, nanos: 0 }),
        drop_privileges: false,
        behind: false,
    }
}

impl Client {
    /// Returns the client's effective lease on a file, counting delegation.
    fn lease_of(&self, ino: InodeId, step: &Step<'_>) -> Option<LeaseMode> {
        let now = self.now(step);
        if self.delegation_cache.has_file(ino) && self.cache.is_valid(ino.shard(), now) {
            return Some(LeaseMode::Exclusive);
        }
        self.cache.mode(ino, now)
    }

    /// The bytes of the write with this history index. Where clients share a file, they interleave their writes, and
    /// one in seven goes to the first client's places.
    fn bytes_of(&self, write: usize, step: &Step<'_>) -> ByteRange {
        let place = write as u64 % PLACES;
        if step.faults.sharing == 0 {
            return ByteRange::new(place * WRITE_BYTES, WRITE_BYTES);
        }
        let owner = if write.is_multiple_of(7) { 0 } else { u64::from(self.id) };
        ByteRange::new(place * STRIDE_BYTES + owner * WRITE_BYTES, WRITE_BYTES)
    }

    /// Returns its valid range leases at this instant.
    pub fn held_ranges(&self, world_ns: u64) -> Vec<(InodeId, ByteRange)> {
        self.cache.held_ranges(self.clock.nanos(world_ns)).collect()
    }

    /// Requests a lease for a program's write. The prediction is sometimes wrong, and includes a neighbour's bytes.
    pub(super) fn want_lease(&mut self, requester: Requester, ino: InodeId, step: &Step<'_>) -> Flow {
        let Requester::Program(n) = requester else { return Flow::On };
        let Some(write) = self.record_of(n) else { return Flow::On };
        if step.faults.ranging >> self.id & 1 == 0 {
            return self.first(requester, [TaskStep::Read(ReadOp::Exclusive { ino, must: false })]);
        }
        let range = self.bytes_of(write, step);
        let len = if write.is_multiple_of(5) { 2 * WRITE_BYTES } else { WRITE_BYTES };
        let ahead = vec![ByteRange::new(range.offset + STRIDE_BYTES, len)];
        self.first(requester, [TaskStep::Read(ReadOp::WriteLease { ino, range, ahead })])
    }

    /// Records that a file's uncommitted writes have outlived a registration.
    pub(super) fn writes_reclaimed(&self, ino: InodeId, step: &mut Step<'_>) {
        let writes = self.writes.files.get(&ino).into_iter().flat_map(File::all);
        writes.for_each(|write| step.history.records[write].reclaimed = true);
    }

    /// Buffers and completes a write if the client holds a lease that allows it.
    pub(super) fn take_in(&mut self, requester: Requester, ino: InodeId, step: &mut Step<'_>) -> Flow {
        let Requester::Program(n) = requester else { return Flow::On };
        let Some(write) = self.record_of(n) else { return Flow::On };
        let now = self.now(step);
        let ranged = match step.bug {
            Some(InjectedBug::WritesBeyondRanges) => self.cache.held_ranges(now).any(|(of, _)| of == ino),
            _ => self.cache.holds_range(ino, self.bytes_of(write, step), now),
        };
        if ranged || self.lease_of(ino, step) == Some(LeaseMode::Exclusive) {
            step.history.records[write].ranged = ranged;
            self.keep_dirty(requester, ino, step);
            self.written(requester, Found::Done);
        }
        Flow::On
    }

    /// Handles the reply to a lease request.
    pub(super) fn on_lease_reply(&mut self, requester: Requester) -> Flow {
        let answer = self.task(requester).and_then(|task| task.got.take());
        match answer.map(|answer| answer.reply) {
            Some(MetaReply::Error(MetaError::Posix(errno))) => self.written(requester, Found::Refused(errno)),
            Some(_) => {}
            None => return Flow::Fail,
        }
        Flow::On
    }

    /// Completes a program's write.
    fn written(&mut self, requester: Requester, found: Found) {
        let Requester::Program(n) = requester else { return };
        self.set_found(n, Some(found));
        if let Some(task) = self.task(requester) {
            task.here = true;
            task.todo.clear();
        }
    }

    pub(super) fn keep_dirty(&mut self, requester: Requester, ino: InodeId, step: &mut Step<'_>) {
        let Requester::Program(n) = requester else { return };
        let Some(write) = self.record_of(n) else { return };
        step.history.records[write].offset = Some(self.bytes_of(write, step).offset);
        self.writes.files.entry(ino).or_default().dirty.push(write);
        self.arm_write_back(ino, step);
    }

    /// Completes a write-through once its commit has ended.
    pub(super) fn written_through(&mut self, requester: Requester, ino: InodeId) -> Flow {
        let Requester::Program(n) = requester else { return Flow::On };
        let write = self.record_of(n);
        if self.writes.files.get(&ino).is_none_or(|file| file.all().all(|left| Some(left) != write)) {
            self.set_found(n, Some(Found::Done));
        }
        Flow::On
    }

    fn arm_write_back(&mut self, ino: InodeId, step: &mut Step<'_>) {
        if let Some(file) = self.writes.files.get_mut(&ino)
            && !std::mem::replace(&mut file.armed, true)
        {
            self.after(step, DIRTY_AGE_NS, Timer::WriteOld(ino));
        }
    }

    /// Starts the write-back of a file that is closed or has been dirty too long.
    pub(super) fn write_old(&mut self, ino: InodeId, step: &mut Step<'_>) {
        if let Some(file) = self.writes.files.get_mut(&ino) {
            file.armed = false;
            self.begin_job([TaskStep::WriteBack(ino)], step);
        }
    }

    /// Waits until all of a file's writes so far are committed.
    pub(super) fn write_back(&mut self, requester: Requester, ino: InodeId, step: &mut Step<'_>) -> Flow {
        let Some(file) = self.writes.files.get_mut(&ino) else { return Flow::On };
        if file.flushing.is_empty() {
            let Some(last) = file.dirty.last().copied() else {
                if !file.armed {
                    self.writes.files.remove(&ino);
                }
                return Flow::On;
            };
            file.flushing = std::mem::take(&mut file.dirty);
            let lost = file.lost;
            let job = self.number();
            self.writes.jobs.insert(job, (ino, lost));
            let op = commit(ino, last, self.bytes_of(last, step));
            self.jobs.insert(job, Task::of(tasks::mutation(op)));
            self.drive(Requester::Job(job), step);
        }
        self.first(requester, [TaskStep::WriteBack(ino)]);
        match self.writes.files.get(&ino) {
            Some(file) if !file.flushing.is_empty() => Flow::Wait(Waits::File(ino)),
            _ => Flow::On,
        }
    }

    /// Records the mutation id under which a write-back is sent.
    pub(super) fn name_write_back(&self, job: u64, id: OpId, step: &mut Step<'_>) {
        let Some(file) = self.writes.jobs.get(&job).and_then(|(ino, _)| self.writes.files.get(ino)) else { return };
        for write in &file.flushing {
            step.history.records[*write].commit = Some(id);
            step.history.name(*write, id);
        }
    }

    /// Whether a write-back job has lost its lease, so that others may have written since.
    pub(super) fn is_fenced(&self, requester: Requester) -> bool {
        let Requester::Job(job) = requester else { return false };
        let Some((ino, lost)) = self.writes.jobs.get(&job) else { return false };
        self.writes.files.get(ino).is_none_or(|file| file.lost != *lost)
    }

    /// Handles the end of a job that may have been a write-back.
    pub(super) fn job_over(&mut self, job: u64, answer: Option<MetaAnswer>, step: &mut Step<'_>) {
        let Some((ino, lost)) = self.writes.jobs.remove(&job) else { return };
        let Some(file) = self.writes.files.get_mut(&ino) else { return };
        let writes = std::mem::take(&mut file.flushing);
        let is_done = match answer.map(|answer| answer.reply) {
            // `NoEntry` means that the file was removed meanwhile.
            Some(MetaReply::Attr(_) | MetaReply::Done | MetaReply::Error(MetaError::Posix(Errno::NoEntry))) => true,
            Some(reply) => {
                let detail = format!("what client {} wrote to {ino} was answered {reply:?}", self.id);
                step.watch.violated(Rule::WritesSeen, detail);
                true
            }
            None => false,
        };
        if is_done {
            writes.iter().for_each(|write| step.history.records[*write].acknowledged_at = Some(step.now));
        } else if file.lost == lost {
            // The lease is released anyway, and the writer gets an error.
            writes.iter().for_each(|write| step.history.records[*write].in_doubt = true);
            file.dirty.splice(..0, writes);
            self.arm_write_back(ino, step);
        }
        for requester in self.waiting(|waits| waits == Waits::File(ino)) {
            if let Some(task) = self.task(requester).filter(|_| !is_done) {
                // Waiting tasks do not retry it.
                task.todo.pop_front();
            }
            self.resume_if_waiting(requester, Waits::File(ino), step);
        }
    }

    /// Marks a shard's uncommitted writes as possibly invisible, after the leases there expired.
    pub(super) fn writes_in_doubt(&self, shard: ShardId, step: &mut Step<'_>) {
        let files = self.writes.files.iter().filter(|(ino, _)| ino.shard() == shard);
        files.flat_map(|(_, file)| file.all()).for_each(|write| step.history.records[write].in_doubt = true);
    }

    /// Discards a file's uncommitted writes after its exclusive lease was lost.
    pub(super) fn lose_writes(&mut self, ino: InodeId, step: &mut Step<'_>) {
        let Some(file) = self.writes.files.get_mut(&ino) else { return };
        file.lost += 1;
        // Writes to a removed file cannot be missed.
        let is_there = step.watch.attrs.get(&ino).and_then(|all| all.last()).is_some_and(|last| last.attr.is_some());
        for write in file.all() {
            let record = &mut step.history.records[write];
            let was_sure = !std::mem::replace(&mut record.in_doubt, true) && record.end.is_some();
            if was_sure && is_there && !step.ended.contains(&self.session) {
                let detail = format!("client {} had a valid lease but lost {record:?}", self.id);
                step.watch.violated(Rule::WritesSeen, detail);
            }
        }
        file.dirty.clear();
    }

    /// Discards all uncommitted writes when the session ends.
    pub(super) fn forget_writes(&mut self, step: &mut Step<'_>) {
        let files = std::mem::take(&mut self.writes).files;
        files.values().flat_map(File::all).for_each(|write| step.history.records[write].in_doubt = true);
    }

    /// Returns the steps of a write.
    pub(super) fn to_write(op: &Op) -> Vec<TaskStep> {
        let Op::Write { ino } = *op else { return Vec::new() };
        let through = [TaskStep::KeepDirty(ino), TaskStep::WriteBack(ino), TaskStep::WrittenThrough(ino)];
        [TaskStep::TakeIn(ino), TaskStep::WantLease(ino), TaskStep::LeaseRequested, TaskStep::TakeIn(ino)]
            .into_iter()
            .chain(through)
            .collect()
    }
}
