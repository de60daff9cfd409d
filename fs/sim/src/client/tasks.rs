//! Runs the operations of programs and of the client as sequences of steps, some of which wait. Models `client`'s
//! `log.rs`, and `mutate` and `read` in its `shard.rs`. The real [`forebay_cache::DelegationCache`] makes the decisions.

use std::collections::VecDeque;

use forebay_cache::{FreezeGuard, LocalResult, OpenPrefetchRequest};
use forebay_meta::listing::PartRead;
use forebay_types::{Attr, Cred, InodeId, LeaseMode, OpId, ShardId};
use forebay_wire::lease::ReleasedLease;
use forebay_wire::meta::{MetaAnswer, MetaCall, MetaReply, MutateOp, Mutation, ReadOp};

use super::split::Listing;
use super::{Client, Requester, TIMEOUT_NS};
use crate::event::Step;
use crate::faults::InjectedBug;
use crate::host::FS;

/// Timeout for a delegation that another client must release first.
const DELEGATION_WAIT_NS: u64 = 500_000_000;
/// Inode numbers reserved at once; few, so that runs exhaust them.
const NUMBERS_AT_ONCE: u32 = 16;

/// One step of a task.
#[derive(Clone, Debug)]
pub(super) enum TaskStep {
    /// Run a mutation locally, if possible.
    Local(MutateOp),
    /// Serve a read from the delegated tree, if possible.
    ReadHere(ReadOp),
    AskFor(InodeId),
    AskedFor(InodeId),
    Reserve(ShardId),
    Reserved,
    SendLog,
    /// Freeze the delegated state that a mutation concerns, before falling back to the shard.
    Fallback(MutateOp),
    InTheWay(MutateOp),
    /// Send a read to the shard.
    Read(ReadOp),
    Mutate(MutateOp),
    Answered,
    EndFallback(MutateOp),
    /// Send the deferred close of a file whose name the mutation removes.
    EndRestBehind(MutateOp),
    /// Report closed inodes to a shard, with the sequence number of the close.
    TellClosed(ShardId, Vec<InodeId>, u64),
    /// Prefetch opens.
    OpenNext(OpenPrefetchRequest),
    /// Finish an open prefetch, given its sequence number and the registration count when it was sent.
    OpenedNext(OpenPrefetchRequest, u64, u64),
    /// Buffer a write, if the client holds a lease that allows it.
    TakeIn(InodeId),
    /// Request such a lease.
    WantLease(InodeId),
    /// Handle the reply to that request.
    LeaseRequested,
    KeepDirty(InodeId),
    WrittenThrough(InodeId),
    /// Commit everything written to the file so far.
    WriteBack(InodeId),
    EndWriteBack(InodeId),
    GiveUpFile(InodeId),
    /// Drop a file from the delegated tree, after the shard has learned whether it is open.
    ForgetFile(InodeId),
    GiveUpDirectory(InodeId),
    RemoveDirectory(InodeId),
    /// Send everything about a revoked inode to its shard.
    GiveBack(InodeId),
    /// Unfreeze the delegated state.
    Unseal,
    /// Release a lease at its leader.
    Tell(ShardId, u64, ReleasedLease),
    /// Finish a sync: all earlier operations were sent or lost.
    Synced(u64),
    /// Fetch a directory's partition layout.
    Learn(InodeId),
    EntrySource(InodeId),
    /// Restart the operation on the right partitions.
    PlaceAgain,
    /// Gather the attributes of a split directory's partitions. The flag of `Gather` says whether the first partition's
    /// came from the cache.
    GatherTold,
    Gather(Box<Attr>, bool),
    AttrOf(InodeId),
    AttrTold,
    Gathered,
    /// List a directory after a cookie.
    List(InodeId, u64),
    Listed(InodeId, u64),
    ListParts(InodeId, u64),
    /// Prefetch a directory's first entries.
    ListPrefetcher(InodeId),
    ListedAhead(InodeId),
    /// Finish a name prefetch.
    NamesListed(InodeId),
    Walk(InodeId, u64),
    ReadPart(InodeId, PartRead),
    PartRead(usize, InodeId),
}

/// A task's remaining steps and intermediate results.
#[derive(Default)]
pub(super) struct Task {
    pub todo: VecDeque<TaskStep>,
    pub waits: Waits,
    /// The task's final reply.
    pub answer: Option<MetaAnswer>,
    /// Whether that reply was produced locally.
    pub here: bool,
    /// The reply to the last call.
    pub got: Option<MetaAnswer>,
    /// The directory that the last reply reported as split.
    pub split: Option<InodeId>,
    /// The attributes of partitions so far, each with whether it came from the cache.
    pub gathered: Vec<(Attr, bool)>,
    pub listing: Listing,
    seals: Vec<FreezeGuard>,
    directories: Vec<InodeId>,
    asked: bool,
    /// Whether the task has checked if the name is the only link of a file on another shard.
    lone: bool,
    /// Whether a fallback to the shard has begun.
    falls_back: bool,
    /// The inode whose lease is being released.
    gives: Option<InodeId>,
}

/// What a task waits for.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) enum Waits {
    #[default]
    Nothing,
    /// A shard's reply.
    Ask,
    /// The operation log, to be sent up to this position.
    Log(u64),
    /// Frozen delegated state, to be unfrozen.
    News,
    /// A flush of this file, to succeed or fail.
    File(InodeId),
    /// A lock operation.
    Lock,
    /// A backoff timer.
    Pause,
}

impl Task {
    pub fn of(todo: impl IntoIterator<Item = TaskStep>) -> Self {
        Self { todo: todo.into_iter().collect(), ..Self::default() }
    }
}

/// The outcome of a step.
pub(super) enum Flow {
    On,
    Wait(Waits),
    /// The step failed; only cleanup steps remain.
    Fail,
}

impl Client {
    pub(super) fn task(&mut self, requester: Requester) -> Option<&mut Task> {
        match requester {
            Requester::Program(n) => self.task_of_program(n),
            Requester::Job(job) => self.jobs.get_mut(&job),
            Requester::Batch(_) | Requester::Lock(_) => None,
        }
    }

    /// Starts a background task.
    pub(super) fn begin_job(&mut self, todo: impl IntoIterator<Item = TaskStep>, step: &mut Step<'_>) {
        let job = self.number();
        self.jobs.insert(job, Task::of(todo));
        self.drive(Requester::Job(job), step);
    }

    /// Resumes a task with a reply, or with `None` after a timeout.
    pub(super) fn goes_on(&mut self, requester: Requester, answer: Option<MetaAnswer>, step: &mut Step<'_>) {
        let Some(task) = self.task(requester) else { return };
        task.got = answer;
        task.waits = Waits::Nothing;
        self.drive(requester, step);
    }

    /// Runs a task's steps until one has to wait.
    pub(super) fn drive(&mut self, requester: Requester, step: &mut Step<'_>) {
        loop {
            let Some(task) = self.task(requester) else { return };
            let Some(next) = task.todo.pop_front() else {
                return match requester {
                    Requester::Program(n) => match task.split.take() {
                        Some(dir) => self.misplaced(n, dir, step),
                        None => self.finish(n, step),
                    },
                    Requester::Job(job) => {
                        let answer = self.jobs.remove(&job).and_then(|task| task.answer);
                        self.job_over(job, answer, step);
                    }
                    Requester::Batch(_) | Requester::Lock(_) => {}
                };
            };
            match self.perform(requester, next, step) {
                Flow::On => {}
                Flow::Wait(waits) => {
                    if let Some(task) = self.task(requester) {
                        task.waits = waits;
                    }
                    return;
                }
                Flow::Fail => self.fail(requester, step),
            }
        }
    }

    /// Fails a task without a reply, keeping only its cleanup steps.
    pub(super) fn fail(&mut self, requester: Requester, step: &mut Step<'_>) {
        let Some(task) = self.task(requester) else { return };
        (task.answer, task.here) = (None, false);
        let gives = task.gives;
        task.todo.retain(|left| {
            let of_names =
                matches!(left, TaskStep::Unseal | TaskStep::Tell(..) | TaskStep::EndFallback(_) | TaskStep::Synced(_));
            of_names || matches!(left, TaskStep::WriteBack(_) | TaskStep::EndWriteBack(_))
        });
        for left in &mut task.todo {
            if let TaskStep::Tell(_, _, ReleasedLease { ino: InodeId::FLUSH, keep, .. }) = left {
                *keep = Some(LeaseMode::Shared);
            }
        }
        if let Some(ino) = gives {
            self.lose_delegations(ino.shard(), step);
        }
    }

    /// Inserts steps at the front of a task.
    pub(super) fn first(
        &mut self,
        requester: Requester,
        todo: impl IntoIterator<Item = TaskStep, IntoIter: DoubleEndedIterator>,
    ) -> Flow {
        if let Some(task) = self.task(requester) {
            todo.into_iter().rev().for_each(|next| task.todo.push_front(next));
        }
        Flow::On
    }

    pub(super) fn call_for_task(
        &mut self,
        requester: Requester,
        shard: ShardId,
        call: MetaCall,
        wait_ns: u64,
        step: &mut Step<'_>,
    ) -> Flow {
        let until = self.now(step) + wait_ns;
        if let Some(task) = self.task(requester) {
            task.waits = Waits::Ask;
        }
        self.call_shard(requester, shard, call, until, step);
        Flow::Wait(Waits::Ask)
    }

    pub(super) fn read_of(&mut self, mut op: ReadOp) -> MetaCall {
        if let ReadOp::Open { turn, .. } | ReadOp::Close { turn, .. } = &mut op {
            *turn = self.number();
        }
        MetaCall::Read { fs: FS, session: self.session, cred: Cred::ROOT, op }
    }

    /// Builds a mutation with the session's next sequence number.
    pub(super) fn mutation_of(&mut self, op: MutateOp) -> (OpId, MetaCall) {
        self.last_sequence += 1;
        self.unanswered.insert(self.last_sequence);
        let id = OpId { session: self.session, sequence: self.last_sequence };
        let acknowledged_below = self.unanswered.first().copied().unwrap_or(self.last_sequence + 1);
        (id, MetaCall::Mutate(Box::new(Mutation { fs: FS, id, acknowledged_below, cred: Cred::ROOT, op })))
    }

    fn perform(&mut self, requester: Requester, next: TaskStep, step: &mut Step<'_>) -> Flow {
        match next {
            TaskStep::Local(op) => self.run_here(requester, op, step),
            TaskStep::ReadHere(op) => self.read_locally(requester, &op, step),
            TaskStep::AskFor(dir) => {
                let call = self.read_of(ReadOp::Delegate { dir, known: self.delegation_cache.known_names(dir) });
                self.first(requester, [TaskStep::AskedFor(dir)]);
                self.call_for_task(requester, dir.shard(), call, DELEGATION_WAIT_NS, step)
            }
            TaskStep::AskedFor(dir) => self.asked_for(requester, dir, step),
            TaskStep::Reserve(shard) => {
                let (id, call) = self.mutation_of(MutateOp::ReserveInodes { count: NUMBERS_AT_ONCE });
                self.reserving.insert(requester, id.sequence);
                self.first(requester, [TaskStep::Reserved]);
                self.call_for_task(requester, shard, call, TIMEOUT_NS, step)
            }
            TaskStep::Reserved => {
                let sequence = self.reserving.remove(&requester);
                if let Some(sequence) = sequence {
                    self.unanswered.remove(&sequence);
                }
                match self.task(requester).and_then(|task| task.got.take()).map(|answer| answer.reply) {
                    Some(MetaReply::Inodes { first, count }) => {
                        self.delegation_cache.add_numbers(first, count);
                        Flow::On
                    }
                    _ => Flow::Fail,
                }
            }
            TaskStep::SendLog => {
                let until = self.delegation_cache.logged();
                if self.delegation_cache.sent() >= until {
                    return Flow::On;
                }
                if let Some(task) = self.task(requester) {
                    task.waits = Waits::Log(until);
                }
                self.delegation_cache.note_awaited(self.now(step));
                self.send_log(step);
                Flow::Wait(Waits::Log(until))
            }
            TaskStep::Fallback(op) => {
                let fallback_step = self.delegation_cache.begin_fallback(&op);
                let mut todo = Vec::new();
                todo.extend(fallback_step.send_first.then_some(TaskStep::SendLog));
                todo.extend((!fallback_step.seals.is_empty()).then(|| TaskStep::InTheWay(op)));
                if let Some(task) = self.task(requester) {
                    task.seals = fallback_step.seals;
                    task.falls_back = true;
                }
                self.first(requester, todo)
            }
            TaskStep::InTheWay(op) => {
                let (files, directories) =
                    (self.delegation_cache.conflicting_files(&op), self.delegation_cache.directories_of(&op));
                if let Some(task) = self.task(requester) {
                    task.directories = directories;
                }
                self.first(requester, files.into_iter().map(TaskStep::GiveUpFile))
            }
            TaskStep::Read(op) => {
                let Some(ino) = op.inode() else { return Flow::Fail };
                if let ReadOp::Open { ino, .. } = op {
                    self.opens.tell(ino);
                }
                let call = self.read_of(op);
                self.call_for_task(requester, ino.shard(), call, TIMEOUT_NS, step)
            }
            TaskStep::Mutate(op) => {
                let Some(shard) = shard_of(&op) else { return Flow::Fail };
                let (id, call) = self.mutation_of(op);
                self.name_call(requester, id, step);
                self.call_for_task(requester, shard, call, TIMEOUT_NS, step)
            }
            TaskStep::Answered => {
                if let Some(task) = self.task(requester) {
                    task.answer = task.got.take();
                }
                Flow::On
            }
            TaskStep::EndFallback(op) => {
                let Some(task) = self.task(requester).filter(|task| task.falls_back) else { return Flow::On };
                let (answer, directories) = (task.answer.clone(), std::mem::take(&mut task.directories));
                let left = self
                    .delegation_cache
                    .end_fallback(&op, answer.as_ref(), &directories)
                    .expect("its rows can be read");
                let now = self.now(step);
                self.delegation_cache.over(&op.inodes(), answer.is_some(), now);
                self.first(requester, left.into_iter().map(TaskStep::GiveUpDirectory))
            }
            TaskStep::EndRestBehind(op) => {
                let closed = self.end_rest_behind(&op, step);
                self.first(requester, closed)
            }
            TaskStep::TellClosed(shard, inodes, turn) => {
                let call = self.closed_call(inodes, turn);
                self.call_for_task(requester, shard, call, TIMEOUT_NS, step)
            }
            TaskStep::OpenNext(next) => self.open_next(requester, next, step),
            TaskStep::OpenedNext(next, turn, known) => {
                self.opened_next(requester, &next, (turn, known), step);
                Flow::On
            }
            TaskStep::TakeIn(ino) => self.take_in(requester, ino, step),
            TaskStep::WantLease(ino) => self.want_lease(requester, ino, step),
            TaskStep::LeaseRequested => self.on_lease_reply(requester),
            TaskStep::KeepDirty(ino) => {
                self.keep_dirty(requester, ino, step);
                Flow::On
            }
            TaskStep::WrittenThrough(ino) => self.written_through(requester, ino),
            TaskStep::WriteBack(ino) => self.write_back(requester, ino, step),
            TaskStep::EndWriteBack(ino) => {
                self.cache.end_write_back(ino);
                Flow::On
            }
            TaskStep::GiveUpFile(ino) if self.delegation_cache.is_open(ino) => {
                self.opens.tell(ino);
                let call = self.read_of(ReadOp::Open { ino, read: false, write: false, turn: 0 });
                self.first(requester, [TaskStep::ForgetFile(ino)]);
                self.call_for_task(requester, ino.shard(), call, TIMEOUT_NS, step)
            }
            TaskStep::GiveUpFile(ino) => {
                self.delegation_cache.forget_file(ino);
                Flow::On
            }
            TaskStep::ForgetFile(ino) => {
                let told = self.task(requester).and_then(|task| task.got.take());
                if matches!(told, Some(MetaAnswer { reply: MetaReply::Attr(_), .. })) {
                    self.shard_knows_open(ino, step);
                }
                self.delegation_cache.forget_file(ino);
                Flow::On
            }
            TaskStep::GiveUpDirectory(dir) => {
                let files = self.delegation_cache.released_with(dir).into_iter().map(TaskStep::GiveUpFile);
                let all: Vec<TaskStep> = files.chain([TaskStep::RemoveDirectory(dir)]).collect();
                self.first(requester, all)
            }
            TaskStep::RemoveDirectory(dir) => {
                self.delegation_cache.remove_directory(dir);
                Flow::On
            }
            TaskStep::GiveBack(ino) => self.release_delegation(requester, ino, step),
            TaskStep::Unseal => {
                let seals = self.task(requester).map(|task| std::mem::take(&mut task.seals)).unwrap_or_default();
                seals.into_iter().for_each(|seal| self.delegation_cache.unfreeze(seal));
                self.unsealed(requester, step);
                Flow::On
            }
            TaskStep::Tell(shard, number, given) => {
                self.start_release(shard, number, given, step);
                Flow::On
            }
            TaskStep::Synced(until) => {
                self.synced(requester, until, step);
                Flow::On
            }
            TaskStep::Learn(dir) => self.learn_layout(requester, dir, step),
            TaskStep::EntrySource(dir) => self.learned(requester, dir, step),
            TaskStep::PlaceAgain => self.place_again(requester, step),
            TaskStep::GatherTold => self.gather_partitions(requester),
            TaskStep::Gather(first, cached) => self.gather(requester, *first, cached, step),
            TaskStep::AttrOf(part) => self.attr_of_part(requester, part, step),
            TaskStep::AttrTold => self.on_attr_reply(requester),
            TaskStep::Gathered => self.gathered(requester),
            TaskStep::List(dir, after) => self.list(requester, dir, after, step),
            TaskStep::Listed(dir, after) => self.listed(requester, dir, after, step),
            TaskStep::ListPrefetcher(dir) => self.list_ahead(requester, dir, step),
            TaskStep::ListedAhead(dir) => self.end_listing_ahead(requester, dir, step),
            TaskStep::NamesListed(dir) => self.names_listed(requester, dir, step),
            TaskStep::ListParts(dir, after) => self.list_parts(requester, dir, after, step),
            TaskStep::Walk(dir, after) => self.walk(requester, dir, after),
            TaskStep::ReadPart(dir, read) => self.read_part(requester, dir, read),
            TaskStep::PartRead(part, ino) => self.part_read(requester, part, ino),
        }
    }

    fn run_here(&mut self, requester: Requester, op: MutateOp, step: &mut Step<'_>) -> Flow {
        let Some(first) = op.inodes().first().copied() else { return Flow::On };
        let now = self.now(step);
        let good = self.cache.is_valid(first.shard(), now);
        match self.run_in_mirror(requester, good, &op, step) {
            LocalResult::Answer(reply) => {
                if let Some(task) = self.task(requester) {
                    (task.answer, task.here) = (Some(reply.into()), true);
                    task.todo.clear();
                }
                Flow::On
            }
            LocalResult::Sealed => {
                self.first(requester, [TaskStep::Local(op)]);
                Flow::Wait(Waits::News)
            }
            LocalResult::NeedsNumbers => self.first(requester, [TaskStep::Reserve(first.shard()), TaskStep::Local(op)]),
            LocalResult::Full => self.first(requester, [TaskStep::SendLog, TaskStep::Local(op)]),
            LocalResult::Nothing | LocalResult::AfterSending => {
                let wanted = if self.delegates { self.delegation_cache.is_wanted(&op, now) } else { None };
                let wanted = wanted.filter(|dir| !self.parts.is_being_split(*dir));
                let Some(task) = self.task(requester) else { return Flow::On };
                match wanted {
                    Some(dir) if !std::mem::replace(&mut task.asked, true) => {
                        self.first(requester, [TaskStep::AskFor(dir), TaskStep::Local(op)])
                    }
                    _ if !std::mem::replace(&mut task.lone, true) && self.may_lose_lone(&op, now) => {
                        self.first(requester, [TaskStep::Local(op)])
                    }
                    _ => Flow::On,
                }
            }
        }
    }

    fn read_locally(&mut self, requester: Requester, op: &ReadOp, step: &mut Step<'_>) -> Flow {
        let Some(ino) = op.inode() else { return Flow::On };
        let good = self.cache.is_valid(ino.shard(), self.now(step)) || matches!(op, ReadOp::Close { .. });
        let held = matches!(op, ReadOp::ReadDir { dir, .. } if self.opens.is_open(*dir));
        match self.delegation_cache.read(good, held, &Cred::ROOT, op) {
            // A shard that knew of the open must also learn of the close.
            LocalResult::Answer(_) if matches!(op, ReadOp::Close { .. }) => Flow::On,
            LocalResult::Answer(reply) => {
                self.note_mirror_read(requester, ino.shard(), step);
                let Some(task) = self.task(requester) else { return Flow::On };
                task.here = true;
                if matches!(op, ReadOp::ReadDir { .. } | ReadOp::ReadPart { .. }) {
                    // The page is served locally, so skip the shard call.
                    task.got = Some(reply.into());
                    task.todo.pop_front();
                } else {
                    task.answer = Some(reply.into());
                    task.todo.clear();
                }
                Flow::On
            }
            LocalResult::AfterSending if !matches!(op, ReadOp::Close { .. }) => {
                self.first(requester, [TaskStep::SendLog])
            }
            LocalResult::Nothing => {
                let awaited = self.delegation_cache.awaits_time_slice(op, self.now(step));
                let Some(task) = self.task(requester) else { return Flow::On };
                match awaited {
                    Some(dir) if !std::mem::replace(&mut task.asked, true) => {
                        self.first(requester, [TaskStep::AskFor(dir), TaskStep::ReadHere(op.clone())])
                    }
                    _ => Flow::On,
                }
            }
            _ => Flow::On,
        }
    }

    fn asked_for(&mut self, requester: Requester, dir: InodeId, step: &mut Step<'_>) -> Flow {
        let now = self.now(step);
        let answer = self.task(requester).and_then(|task| task.got.take());
        match answer.as_ref().map(|answer| (answer, &answer.reply)) {
            Some((answer, MetaReply::Delegated(delegated))) => {
                // Accept the delegation only if it was not revoked meanwhile; a later revocation will find the
                // delegated tree.
                if self.cache.may_take_over(dir, answer, now) {
                    let shards = self.map.shards.len() as u16;
                    let added = self.delegation_cache.add((FS, self.session), dir, shards, delegated, now);
                    added.expect("it can be read");
                }
            }
            _ => self.delegation_cache.refused(dir, now),
        }
        Flow::On
    }

    fn release_delegation(&mut self, requester: Requester, ino: InodeId, step: &mut Step<'_>) -> Flow {
        let Some(seal) = self.delegation_cache.begin_release(ino, self.now(step)) else {
            // The shard still has the inode, and must receive its removal before it may touch it.
            let is_gone = self.delegation_cache.is_gone(ino);
            return self.first(requester, is_gone.then_some(TaskStep::SendLog));
        };
        let directory = self.delegation_cache.has_directory(ino);
        if let Some(task) = self.task(requester) {
            task.seals.push(seal);
            task.gives = Some(ino);
        }
        let release_lease = if directory { TaskStep::GiveUpDirectory(ino) } else { TaskStep::GiveUpFile(ino) };
        if step.bug == Some(InjectedBug::EarlyHandBack) {
            return self.first(requester, [release_lease, TaskStep::Unseal]);
        }
        self.first(requester, [TaskStep::SendLog, release_lease, TaskStep::Unseal])
    }

    /// Wakes the other tasks that waited for frozen state.
    fn unsealed(&mut self, requester: Requester, step: &mut Step<'_>) {
        let others = self.waiting(|waits| waits == Waits::News);
        for other in others.into_iter().filter(|other| *other != requester) {
            self.resume_if_waiting(other, Waits::News, step);
        }
    }

    /// Resumes a task if it is still waiting for `for_what`.
    pub(super) fn resume_if_waiting(&mut self, requester: Requester, for_what: Waits, step: &mut Step<'_>) {
        if let Some(task) = self.task(requester).filter(|task| task.waits == for_what) {
            task.waits = Waits::Nothing;
            self.drive(requester, step);
        }
    }

    /// Returns the tasks whose wait matches the predicate.
    pub(super) fn waiting(&self, what: impl Fn(Waits) -> bool) -> Vec<Requester> {
        let programs = self.programs.iter().enumerate();
        let programs =
            programs.filter(|(_, program)| program.waits().is_some_and(&what)).map(|(n, _)| Requester::Program(n));
        let jobs = self.jobs.iter().filter(|(_, task)| what(task.waits)).map(|(job, _)| Requester::Job(*job));
        programs.chain(jobs).collect()
    }
}

/// Returns the steps of a mutation.
pub(super) fn mutation(op: MutateOp) -> Vec<TaskStep> {
    let steps = [TaskStep::Local, TaskStep::EndRestBehind, TaskStep::Fallback, TaskStep::Mutate, TaskStep::EndFallback];
    let [here, closed, fallback_step, mutate, end] = steps.map(|step| step(op.clone()));
    vec![here, closed, fallback_step, mutate, TaskStep::Answered, end, TaskStep::Unseal]
}

/// Returns the shard that handles a mutation.
fn shard_of(op: &MutateOp) -> Option<ShardId> {
    match op {
        // The new name's shard drives a link.
        MutateOp::Link { parent, .. } => Some(parent.shard()),
        op => op.inodes().first().map(|ino| ino.shard()),
    }
}
