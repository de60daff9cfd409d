//! A client's programs, each of which runs one operation at a time.

use std::collections::VecDeque;

use forebay_cache::CloseOutcome;
use forebay_types::{ByteRange, NewMode, OpId, Timestamp};
use forebay_wire::meta::{MutateOp, NewNode, ReadOp, SetAttr, SetTime};

use super::answers::{self, NamesBefore};
use super::tasks::{self, Task, TaskStep, Waits};
use super::{Client, RETRY_FIRST_NS, Requester, TIMEOUT_NS, split};
use crate::event::{Step, Timer};
use crate::history::{Found, Op};

/// Runs one operation after the other.
#[derive(Default)]
pub(super) struct Program {
    doing: Option<CurrentOp>,
    /// Operations to run before any random ones.
    next: VecDeque<Op>,
    number: u64,
}

/// An operation in progress.
pub(super) struct CurrentOp {
    pub record: usize,
    pub op: Op,
    /// The operation with each directory replaced by the partition that holds the name.
    pub placed: Op,
    pub pausing: Pausing,
    pub changing: NamesBefore,
    /// The session's registration count at the shard when the operation was sent.
    pub introductions: u64,
    sequence: Option<u64>,
    pub task: Task,
    /// Its result, if that does not come from a shard's reply.
    found: Option<Found>,
}

/// The backoff before looking up an operation's partitions again.
pub(super) struct Pausing {
    pub ns: u64,
    pub until: u64,
    pub number: u64,
    pub over: bool,
}

impl Program {
    pub fn is_idle(&self) -> bool {
        self.doing.is_none() && self.next.is_empty()
    }

    /// Describes its current operation and what that waits for.
    pub fn waits_for(&self) -> Option<String> {
        let doing = self.doing.as_ref()?;
        Some(format!("{:?}: {:?} before {:?}", doing.op, doing.task.waits, doing.task.todo))
    }

    /// What its operation waits for.
    pub fn waits(&self) -> Option<Waits> {
        self.doing.as_ref().map(|doing| doing.task.waits)
    }

    /// Whether it is opening or closing the inode of `op`, which excludes other opens, closes and writes.
    fn handles(&self, op: &Op) -> bool {
        let of = |op: &Op| match op {
            Op::Open { ino, .. } | Op::Close { ino } | Op::Reopen { ino } | Op::Forget { ino } => Some((*ino, true)),
            Op::Write { ino } => Some((*ino, false)),
            _ => None,
        };
        let Some((ino, alone)) = of(op) else { return false };
        let doing = self.doing.as_ref().map(|doing| &doing.op);
        let mut others = doing.into_iter().chain(&self.next).filter_map(of);
        others.any(|(other, other_alone)| other == ino && (alone || other_alone))
    }
}

impl Client {
    /// Schedules a program's next operation after its think time.
    pub(super) fn rest(&mut self, n: usize, step: &mut Step<'_>) {
        let number = self.number();
        self.programs[n].number = number;
        let think = if self.programs[n].next.is_empty() { step.rng.below(step.faults.think_ns) } else { 0 };
        self.after(step, think, Timer::Program(n, number));
    }

    /// Queues operations for the first program.
    pub fn ask(&mut self, ops: impl IntoIterator<Item = Op>, step: &mut Step<'_>) {
        self.programs[0].next.extend(ops);
        if self.programs[0].doing.is_none() {
            self.rest(0, step);
        }
    }

    /// Queues an operation for a program.
    pub(super) fn then(&mut self, n: usize, op: Op) {
        self.programs[n].next.push_back(op);
    }

    pub(super) fn program_wakes(&mut self, n: usize, number: u64, step: &mut Step<'_>) {
        if self.programs[n].number != number {
            return;
        }
        if self.programs[n].doing.is_some() {
            return;
        }
        let op = match self.programs[n].next.pop_front() {
            Some(op) => Some(op),
            None if self.quiet => match self.left_locked(n) {
                Some(op) => Some(op),
                None => return,
            },
            None => {
                let open: Vec<_> = self.opens.all().collect();
                let op = self.workload.choose(step.rng, &open);
                Some(op).filter(|op| !self.programs.iter().any(|program| program.handles(op)))
            }
        };
        match op {
            Some(op) => self.begin(n, op, step),
            None => self.rest(n, step),
        }
    }

    fn begin(&mut self, n: usize, op: Op, step: &mut Step<'_>) {
        let record = step.history.begin(self.id, op.clone(), step.now);
        if let Some((found, mirror)) = self.answer_here(&op, step) {
            let placed = self.placed(&op);
            self.note_found(&placed, &found);
            self.note_name_used(&placed, &found);
            step.history.records[record].cached = true;
            step.history.records[record].mirror = mirror;
            // A fenced client that does not know it yet may give stale results.
            if !step.ended.contains(&self.session) {
                step.history.end(record, step.now, found);
            }
            return self.rest(n, step);
        }
        if let Op::Close { ino } = &op {
            self.write_old(*ino, step);
            match self.close(*ino, step) {
                CloseOutcome::StaysOpen | CloseOutcome::Deferred => {
                    step.history.end(record, step.now, Found::Done);
                    return self.rest(n, step);
                }
                CloseOutcome::Ends { told } => self.unreported.extend((!told).then_some(*ino)),
            }
        }
        if let Op::Open { ino, write } = &op
            && let Some(attr) = self.open(*ino, *write, step)
        {
            step.history.records[record].cached = true;
            if !step.ended.contains(&self.session) {
                step.history.end(record, step.now, Found::Attr(Box::new(attr)));
            }
            return self.rest(n, step);
        }
        let placed = self.placed(&op);
        self.prefetch_names(&placed, step);
        let changing = self.begin_changes(&placed, step);
        let introductions = self.registrations_for(&placed);
        let task = Task::of(self.todo(&placed, step));
        let pausing = Pausing { ns: RETRY_FIRST_NS, until: self.now(step) + TIMEOUT_NS, number: 0, over: false };
        let is_of_locks = matches!(op, Op::Lock { .. } | Op::Unlock { .. } | Op::CloseLocks { .. });
        let locks = is_of_locks.then(|| op.clone());
        let (sequence, found) = (None, None);
        let doing = CurrentOp { record, op, placed, pausing, changing, introductions, sequence, task, found };
        self.programs[n].doing = Some(doing);
        match locks {
            Some(op) => self.begin_locking(n, &op, step),
            None => self.drive(Requester::Program(n), step),
        }
    }

    /// Abandons an attempt that will restart on other partitions.
    pub(super) fn end_attempt(&mut self, n: usize) {
        let Some(mut doing) = self.programs[n].doing.take() else { return };
        if let Some(sequence) = doing.sequence.take() {
            self.unanswered.remove(&sequence);
        }
        self.end_changes(&doing, None, None);
        doing.changing = NamesBefore::default();
        self.programs[n].doing = Some(doing);
    }

    /// Restarts an operation on the given partitions.
    pub(super) fn begin_attempt(&mut self, n: usize, placed: Op, step: &Step<'_>) {
        let changing = self.begin_changes(&placed, step);
        let (introductions, task) = (self.registrations_for(&placed), Task::of(self.todo(&placed, step)));
        if let Some(doing) = &mut self.programs[n].doing {
            (doing.placed, doing.changing, doing.introductions, doing.task) = (placed, changing, introductions, task);
        }
    }

    pub(super) fn doing(&mut self, n: usize) -> Option<&mut CurrentOp> {
        self.programs[n].doing.as_mut()
    }

    fn registrations_for(&self, op: &Op) -> u64 {
        let shard = match request(op) {
            Some(Request::Read(read)) => read.inode(),
            Some(Request::Mutate(mutate)) => mutate.inodes().first().copied(),
            None => None,
        };
        shard.and_then(|ino| self.registered.get(&ino.shard())).copied().unwrap_or(0)
    }

    /// Returns the steps of an operation.
    fn todo(&self, op: &Op, step: &Step<'_>) -> Vec<TaskStep> {
        match request(op) {
            Some(Request::Read(ReadOp::ReadDir { dir, .. })) => split::list(dir),
            Some(Request::Read(read @ ReadOp::GetAttr { ino })) => match self.known_first(ino, self.now(step)) {
                Some(first) => vec![TaskStep::Gather(Box::new(first), true)],
                None => vec![
                    TaskStep::ReadHere(read.clone()),
                    TaskStep::Read(read),
                    TaskStep::Answered,
                    TaskStep::GatherTold,
                ],
            },
            // The shard never learned that it was open.
            Some(Request::Read(read @ ReadOp::Close { .. })) if !self.shard_may_know_open(op) => {
                vec![TaskStep::ReadHere(read)]
            }
            Some(Request::Read(read)) => {
                vec![TaskStep::ReadHere(read.clone()), TaskStep::Read(read), TaskStep::Answered]
            }
            // Flush first, so that earlier writes cannot overwrite explicitly set attributes.
            Some(Request::Mutate(set @ (MutateOp::SetAttr { ino, .. } | MutateOp::Reserve { ino, .. }))) => {
                [TaskStep::WriteBack(ino)].into_iter().chain(tasks::mutation(set)).collect()
            }
            Some(Request::Mutate(mutate)) => tasks::mutation(self.expecting(mutate, step)),
            None if matches!(op, Op::Sync) => {
                let written = self.writes.dirty().into_iter().map(TaskStep::WriteBack);
                written.chain([TaskStep::SendLog, TaskStep::Synced(self.delegation_cache.logged())]).collect()
            }
            None => Self::to_write(op),
        }
    }

    /// Sets the expected target of a name to be replaced, as a kernel's lookup would: either current, or from before
    /// its last change.
    fn expecting(&self, mut op: MutateOp, step: &Step<'_>) -> MutateOp {
        if let MutateOp::Rmdir { parent, name, expected }
        | MutateOp::Rename { new_parent: parent, new_name: name, expected, .. } = &mut op
            && let Some(writes) = step.watch.names.get(&(self.parts.home(*parent), name.clone()))
            && let Some((ino, _)) =
                writes.last().and_then(|last| if writes.len() % 3 == 0 { last.before } else { last.after })
        {
            *expected = [vec![ino], self.parts.others(ino)].concat();
        }
        op
    }

    /// Whether the shard may know that what is closed was open.
    fn shard_may_know_open(&self, op: &Op) -> bool {
        match op {
            Op::Close { ino } => !self.unreported.contains(ino),
            _ => true,
        }
    }

    pub(super) fn task_of_program(&mut self, n: usize) -> Option<&mut Task> {
        self.programs[n].doing.as_mut().map(|doing| &mut doing.task)
    }

    /// Returns a program's current operation.
    pub(super) fn op_of(&self, n: usize) -> Option<Op> {
        self.programs[n].doing.as_ref().map(|doing| doing.op.clone())
    }

    /// Sets the result of a program's operation.
    pub(super) fn set_found(&mut self, n: usize, found: Option<Found>) {
        if let Some(doing) = &mut self.programs[n].doing {
            doing.found = found;
        }
    }

    /// Returns the history index of a program's operation.
    pub(super) fn record_of(&self, n: usize) -> Option<usize> {
        self.programs[n].doing.as_ref().map(|doing| doing.record)
    }

    /// Records the mutation id under which an operation is sent.
    pub(super) fn name_call(&mut self, requester: Requester, id: OpId, step: &mut Step<'_>) {
        let n = match requester {
            Requester::Program(n) => n,
            Requester::Job(job) => return self.name_write_back(job, id, step),
            Requester::Batch(_) | Requester::Lock(_) => return,
        };
        let Some(doing) = &mut self.programs[n].doing else { return };
        doing.sequence = Some(id.sequence);
        step.history.name(doing.record, id);
    }

    /// Ends an operation. Without a reply its outcome is unknown.
    pub(super) fn finish(&mut self, n: usize, step: &mut Step<'_>) {
        let Some(doing) = self.programs[n].doing.take() else { return };
        if let Some(sequence) = doing.sequence {
            self.unanswered.remove(&sequence);
        }
        let answer = doing.task.answer.as_ref();
        let found = match &doing.op {
            // The shard needs no notification.
            op @ Op::Close { .. } if answer.is_none() && !self.shard_may_know_open(op) => Some(Found::Done),
            _ => doing.found.clone().or_else(|| answer.map(|answer| answers::found(&answer.reply))),
        };
        if let Some(found) = &found {
            step.history.records[doing.record].cached |= doing.task.here;
            // A fenced client that does not know it yet may give stale results.
            if !doing.task.here || !step.ended.contains(&self.session) {
                step.history.end(doing.record, step.now, found.clone());
            }
            self.workload.learn(&doing.op, found, step.rng);
        }
        self.conclude(n, &doing, answer, found.as_ref(), step);
        if let Op::Close { ino } = &doing.op {
            self.unreported.remove(ino);
        }
        self.rest(n, step);
    }
}

enum Request {
    Read(ReadOp),
    Mutate(MutateOp),
}

/// Returns the shard request for an operation, if it needs one.
fn request(op: &Op) -> Option<Request> {
    let mode = NewMode::from(0o755);
    Some(match op.clone() {
        Op::Create { at: (parent, name), exclusive, open } => {
            let node = NewNode::File;
            Request::Mutate(MutateOp::Create { parent, name, node, mode, exclusive, open, content: None })
        }
        Op::Mkdir { at: (parent, name) } => Request::Mutate(MutateOp::Mkdir { parent, name, mode }),
        Op::Unlink { at: (parent, name) } => Request::Mutate(MutateOp::Unlink { parent, name }),
        Op::Rmdir { at: (parent, name) } => Request::Mutate(MutateOp::Rmdir { parent, name, expected: Vec::new() }),
        Op::Rename { from: (parent, name), to: (new_parent, new_name), how } => {
            Request::Mutate(MutateOp::Rename { parent, name, new_parent, new_name, how, expected: Vec::new() })
        }
        Op::Link { ino, at: (parent, name) } => Request::Mutate(MutateOp::Link { ino, parent, name }),
        Op::SetAttr { ino, mark } => {
            let mtime = Some(SetTime::At(Timestamp { secs: mark, nanos: 0 }));
            // Also change the mode, which a split directory must copy to its partitions.
            let mode = Some(0o700 | (mark & 0o77) as u16);
            Request::Mutate(MutateOp::SetAttr { ino, set: SetAttr { mtime, mode, ..SetAttr::default() } })
        }
        Op::Reserve { ino, mark } => {
            // The ranges overlap those of writes. With little free space, even a delegated file's goes to the shard.
            let (range, keep_size) = (ByteRange::new(mark % 5 * 8, 12), mark.is_multiple_of(2));
            let free_bytes = if mark.is_multiple_of(7) { 1 << 20 } else { u64::MAX };
            Request::Mutate(MutateOp::Reserve {
                ino,
                range,
                zero: false,
                keep_size,
                drop_privileges: false,
                free_bytes,
            })
        }
        Op::Lookup { at: (parent, name) } => Request::Read(ReadOp::Lookup { parent, name }),
        Op::GetAttr { ino } => Request::Read(ReadOp::GetAttr { ino }),
        Op::ReadDir { dir } => Request::Read(ReadOp::ReadDir { dir, after: 2, limit: 1_000, with_attrs: true }),
        Op::Open { ino, write } => Request::Read(ReadOp::Open { ino, read: true, write, turn: 0 }),
        Op::Reopen { ino } => Request::Read(ReadOp::Open { ino, read: false, write: false, turn: 0 }),
        Op::Close { ino } | Op::Forget { ino } => Request::Read(ReadOp::Close { ino, turn: 0 }),
        Op::Write { .. } | Op::Sync | Op::Lock { .. } | Op::Unlock { .. } | Op::CloseLocks { .. } => return None,
    })
}

/// Whether a result is `ENOENT`.
pub(super) fn is_missing(found: Option<&Found>) -> bool {
    matches!(found, Some(Found::Refused(forebay_types::Errno::NoEntry)))
}
