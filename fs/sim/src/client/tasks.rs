//! Runs the operations of programs and of the client as sequences of steps, some of which wait. Models `client`'s
//! `log.rs`, and `mutate` and `read` in its `shard.rs`. The real [`forebay_cache::Mirrors`] makes the decisions.

use std::collections::VecDeque;

use forebay_cache::{Here, Next, Seal};
use forebay_meta::listing::PartRead;
use forebay_types::{Attr, Cred, InodeId, OpId, ShardId};
use forebay_wire::lease::Given;
use forebay_wire::meta::{MetaAnswer, MetaCall, MetaReply, MutateOp, Mutation, ReadOp};

use super::split::Listing;
use super::{Client, TIMEOUT_NS, Who};
use crate::event::Step;
use crate::faults::InjectedBug;
use crate::host::FS;

/// Timeout for a delegation that another client must release first.
const DELEGATION_WAIT_NS: u64 = 500_000_000;
/// Inode numbers reserved at once; few, so that runs exhaust them.
const NUMBERS_AT_ONCE: u32 = 16;

/// One step of a task.
#[derive(Clone, Debug)]
pub(super) enum Do {
    /// Run a mutation locally, if possible.
    Here(MutateOp),
    /// Serve a read from the delegated tree, if possible.
    ReadHere(ReadOp),
    AskFor(InodeId),
    AskedFor(InodeId),
    Reserve(ShardId),
    Reserved,
    SendLog,
    /// Freeze the delegated state that a mutation concerns, before falling back to the shard.
    Detour(MutateOp),
    InTheWay(MutateOp),
    /// Send a read to the shard.
    Read(ReadOp),
    Mutate(MutateOp),
    Answered,
    EndDetour(MutateOp),
    /// Send the deferred close of a file whose name the mutation removes.
    EndRestBehind(MutateOp),
    /// Report closed inodes to a shard, with the sequence number of the close.
    TellClosed(ShardId, Vec<InodeId>, u64),
    /// Prefetch opens.
    OpenNext(Next),
    /// Finish an open prefetch, given its sequence number and the registration count when it was sent.
    OpenedNext(Next, u64, u64),
    /// Buffer a write, if the client holds the exclusive lease.
    TakeIn(InodeId),
    /// Handle the reply to an exclusive lease request.
    Wished,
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
    Tell(ShardId, u64, Given),
    /// Finish a sync: all earlier operations were sent or lost.
    Synced(u64),
    /// Fetch a directory's partition layout.
    Learn(InodeId),
    Learned(InodeId),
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
    ListAhead(InodeId),
    ListedAhead(InodeId),
    Walk(InodeId, u64),
    ReadPart(InodeId, PartRead),
    PartRead(usize, InodeId),
}

/// A task's remaining steps and intermediate results.
#[derive(Default)]
pub(super) struct Task {
    pub todo: VecDeque<Do>,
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
    seals: Vec<Seal>,
    directories: Vec<InodeId>,
    asked: bool,
    /// Whether the task has checked if the name is the only link of a file on another shard.
    lone: bool,
    /// Whether a fallback to the shard has begun.
    detours: bool,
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
    pub fn of(todo: impl IntoIterator<Item = Do>) -> Self {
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
    pub(super) fn task(&mut self, who: Who) -> Option<&mut Task> {
        match who {
            Who::Program(n) => self.task_of_program(n),
            Who::Job(job) => self.jobs.get_mut(&job),
            Who::Batch(_) | Who::Lock(_) => None,
        }
    }

    /// Starts a background task.
    pub(super) fn begin_job(&mut self, todo: impl IntoIterator<Item = Do>, step: &mut Step<'_>) {
        let job = self.number();
        self.jobs.insert(job, Task::of(todo));
        self.drive(Who::Job(job), step);
    }

    /// Resumes a task with a reply, or with `None` after a timeout.
    pub(super) fn goes_on(&mut self, who: Who, answer: Option<MetaAnswer>, step: &mut Step<'_>) {
        let Some(task) = self.task(who) else { return };
        task.got = answer;
        task.waits = Waits::Nothing;
        self.drive(who, step);
    }

    /// Runs a task's steps until one has to wait.
    pub(super) fn drive(&mut self, who: Who, step: &mut Step<'_>) {
        loop {
            let Some(task) = self.task(who) else { return };
            let Some(next) = task.todo.pop_front() else {
                return match who {
                    Who::Program(n) => match task.split.take() {
                        Some(dir) => self.misplaced(n, dir, step),
                        None => self.finish(n, step),
                    },
                    Who::Job(job) => {
                        let answer = self.jobs.remove(&job).and_then(|task| task.answer);
                        self.job_over(job, answer, step);
                    }
                    Who::Batch(_) | Who::Lock(_) => {}
                };
            };
            match self.perform(who, next, step) {
                Flow::On => {}
                Flow::Wait(waits) => {
                    if let Some(task) = self.task(who) {
                        task.waits = waits;
                    }
                    return;
                }
                Flow::Fail => self.fail(who, step),
            }
        }
    }

    /// Fails a task without a reply, keeping only its cleanup steps.
    pub(super) fn fail(&mut self, who: Who, step: &mut Step<'_>) {
        let Some(task) = self.task(who) else { return };
        (task.answer, task.here) = (None, false);
        let gives = task.gives;
        task.todo.retain(|left| {
            let of_names = matches!(left, Do::Unseal | Do::Tell(..) | Do::EndDetour(_) | Do::Synced(_));
            of_names || matches!(left, Do::WriteBack(_) | Do::EndWriteBack(_))
        });
        if let Some(ino) = gives {
            self.lose_delegations(ino.shard(), step);
        }
    }

    /// Inserts steps at the front of a task.
    pub(super) fn first(
        &mut self,
        who: Who,
        todo: impl IntoIterator<Item = Do, IntoIter: DoubleEndedIterator>,
    ) -> Flow {
        if let Some(task) = self.task(who) {
            todo.into_iter().rev().for_each(|next| task.todo.push_front(next));
        }
        Flow::On
    }

    pub(super) fn ask_of(
        &mut self,
        who: Who,
        shard: ShardId,
        call: MetaCall,
        wait_ns: u64,
        step: &mut Step<'_>,
    ) -> Flow {
        let until = self.now(step) + wait_ns;
        if let Some(task) = self.task(who) {
            task.waits = Waits::Ask;
        }
        self.ask_shard(who, shard, call, until, step);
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

    fn perform(&mut self, who: Who, next: Do, step: &mut Step<'_>) -> Flow {
        match next {
            Do::Here(op) => self.run_here(who, op, step),
            Do::ReadHere(op) => self.look_here(who, &op, step),
            Do::AskFor(dir) => {
                let call = self.read_of(ReadOp::Delegate { dir, known: self.mirrors.known_names(dir) });
                self.first(who, [Do::AskedFor(dir)]);
                self.ask_of(who, dir.shard(), call, DELEGATION_WAIT_NS, step)
            }
            Do::AskedFor(dir) => self.asked_for(who, dir, step),
            Do::Reserve(shard) => {
                let (id, call) = self.mutation_of(MutateOp::ReserveInodes { count: NUMBERS_AT_ONCE });
                self.reserving.insert(who, id.sequence);
                self.first(who, [Do::Reserved]);
                self.ask_of(who, shard, call, TIMEOUT_NS, step)
            }
            Do::Reserved => {
                let sequence = self.reserving.remove(&who);
                if let Some(sequence) = sequence {
                    self.unanswered.remove(&sequence);
                }
                match self.task(who).and_then(|task| task.got.take()).map(|answer| answer.reply) {
                    Some(MetaReply::Inodes { first, count }) => {
                        self.mirrors.add_numbers(first, count);
                        Flow::On
                    }
                    _ => Flow::Fail,
                }
            }
            Do::SendLog => {
                let until = self.mirrors.logged();
                if self.mirrors.sent() >= until {
                    return Flow::On;
                }
                if let Some(task) = self.task(who) {
                    task.waits = Waits::Log(until);
                }
                self.mirrors.note_awaited(self.now(step));
                self.send_log(step);
                Flow::Wait(Waits::Log(until))
            }
            Do::Detour(op) => {
                let detour = self.mirrors.begin_detour(&op);
                let mut todo = Vec::new();
                todo.extend(detour.send_first.then_some(Do::SendLog));
                todo.extend((!detour.seals.is_empty()).then(|| Do::InTheWay(op)));
                if let Some(task) = self.task(who) {
                    task.seals = detour.seals;
                    task.detours = true;
                }
                self.first(who, todo)
            }
            Do::InTheWay(op) => {
                let (files, directories) = (self.mirrors.files_in_the_way(&op), self.mirrors.directories_of(&op));
                if let Some(task) = self.task(who) {
                    task.directories = directories;
                }
                self.first(who, files.into_iter().map(Do::GiveUpFile))
            }
            Do::Read(op) => {
                let Some(ino) = op.inode() else { return Flow::Fail };
                if let ReadOp::Open { ino, .. } = op {
                    self.opens.tell(ino);
                }
                let call = self.read_of(op);
                self.ask_of(who, ino.shard(), call, TIMEOUT_NS, step)
            }
            Do::Mutate(op) => {
                let Some(shard) = shard_of(&op) else { return Flow::Fail };
                let (id, call) = self.mutation_of(op);
                self.name_call(who, id, step);
                self.ask_of(who, shard, call, TIMEOUT_NS, step)
            }
            Do::Answered => {
                if let Some(task) = self.task(who) {
                    task.answer = task.got.take();
                }
                Flow::On
            }
            Do::EndDetour(op) => {
                let Some(task) = self.task(who).filter(|task| task.detours) else { return Flow::On };
                let (answer, directories) = (task.answer.clone(), std::mem::take(&mut task.directories));
                let left = self.mirrors.end_detour(&op, answer.as_ref(), &directories).expect("its rows can be read");
                let now = self.now(step);
                self.mirrors.over(&op.inodes(), answer.is_some(), now);
                self.first(who, left.into_iter().map(Do::GiveUpDirectory))
            }
            Do::EndRestBehind(op) => {
                let closed = self.end_rest_behind(&op, step);
                self.first(who, closed)
            }
            Do::TellClosed(shard, inodes, turn) => {
                let call = self.closed_call(inodes, turn);
                self.ask_of(who, shard, call, TIMEOUT_NS, step)
            }
            Do::OpenNext(next) => self.open_next(who, next, step),
            Do::OpenedNext(next, turn, known) => {
                self.opened_next(who, &next, (turn, known), step);
                Flow::On
            }
            Do::TakeIn(ino) => self.take_in(who, ino, step),
            Do::Wished => self.wished(who),
            Do::KeepDirty(ino) => {
                self.keep_dirty(who, ino, step);
                Flow::On
            }
            Do::WrittenThrough(ino) => self.written_through(who, ino),
            Do::WriteBack(ino) => self.write_back(who, ino, step),
            Do::EndWriteBack(ino) => {
                self.cache.end_write_back(ino);
                Flow::On
            }
            Do::GiveUpFile(ino) if self.mirrors.is_open(ino) => {
                self.opens.tell(ino);
                let call = self.read_of(ReadOp::Open { ino, read: false, write: false, turn: 0 });
                self.first(who, [Do::ForgetFile(ino)]);
                self.ask_of(who, ino.shard(), call, TIMEOUT_NS, step)
            }
            Do::GiveUpFile(ino) => {
                self.mirrors.forget_file(ino);
                Flow::On
            }
            Do::ForgetFile(ino) => {
                let told = self.task(who).and_then(|task| task.got.take());
                if matches!(told, Some(MetaAnswer { reply: MetaReply::Attr(_), .. })) {
                    self.shard_knows_open(ino, step);
                }
                self.mirrors.forget_file(ino);
                Flow::On
            }
            Do::GiveUpDirectory(dir) => {
                let files = self.mirrors.goes_with(dir).into_iter().map(Do::GiveUpFile);
                let all: Vec<Do> = files.chain([Do::RemoveDirectory(dir)]).collect();
                self.first(who, all)
            }
            Do::RemoveDirectory(dir) => {
                self.mirrors.remove_directory(dir);
                Flow::On
            }
            Do::GiveBack(ino) => self.give_back_delegated(who, ino, step),
            Do::Unseal => {
                let seals = self.task(who).map(|task| std::mem::take(&mut task.seals)).unwrap_or_default();
                seals.into_iter().for_each(|seal| self.mirrors.break_seal(seal));
                self.unsealed(who, step);
                Flow::On
            }
            Do::Tell(shard, number, given) => {
                self.begin_telling(shard, number, given, step);
                Flow::On
            }
            Do::Synced(until) => {
                self.synced(who, until, step);
                Flow::On
            }
            Do::Learn(dir) => self.learn_layout(who, dir, step),
            Do::Learned(dir) => self.learned(who, dir, step),
            Do::PlaceAgain => self.place_again(who, step),
            Do::GatherTold => self.gather_told(who),
            Do::Gather(first, believed) => self.gather(who, *first, believed, step),
            Do::AttrOf(part) => self.attr_of_part(who, part, step),
            Do::AttrTold => self.attr_told(who),
            Do::Gathered => self.gathered(who),
            Do::List(dir, after) => self.list(who, dir, after, step),
            Do::Listed(dir, after) => self.listed(who, dir, after, step),
            Do::ListAhead(dir) => self.list_ahead(who, dir, step),
            Do::ListedAhead(dir) => self.end_listing_ahead(who, dir, step),
            Do::ListParts(dir, after) => self.list_parts(who, dir, after, step),
            Do::Walk(dir, after) => self.walk(who, dir, after),
            Do::ReadPart(dir, read) => self.read_part(who, dir, read),
            Do::PartRead(part, ino) => self.part_read(who, part, ino),
        }
    }

    fn run_here(&mut self, who: Who, op: MutateOp, step: &mut Step<'_>) -> Flow {
        let Some(first) = op.inodes().first().copied() else { return Flow::On };
        let now = self.now(step);
        let good = self.cache.is_good(first.shard(), now);
        match self.run_in_mirror(who, good, &op, step) {
            Here::Answer(reply) => {
                if let Some(task) = self.task(who) {
                    (task.answer, task.here) = (Some(reply.into()), true);
                    task.todo.clear();
                }
                Flow::On
            }
            Here::Sealed => {
                self.first(who, [Do::Here(op)]);
                Flow::Wait(Waits::News)
            }
            Here::NeedsNumbers => self.first(who, [Do::Reserve(first.shard()), Do::Here(op)]),
            Here::Full => self.first(who, [Do::SendLog, Do::Here(op)]),
            Here::Nothing | Here::AfterSending => {
                let wanted = if self.delegates { self.mirrors.is_wanted(&op, now) } else { None };
                let wanted = wanted.filter(|dir| !self.parts.is_being_split(*dir));
                let Some(task) = self.task(who) else { return Flow::On };
                match wanted {
                    Some(dir) if !std::mem::replace(&mut task.asked, true) => {
                        self.first(who, [Do::AskFor(dir), Do::Here(op)])
                    }
                    _ if !std::mem::replace(&mut task.lone, true) && self.may_lose_lone(&op, now) => {
                        self.first(who, [Do::Here(op)])
                    }
                    _ => Flow::On,
                }
            }
        }
    }

    fn look_here(&mut self, who: Who, op: &ReadOp, step: &mut Step<'_>) -> Flow {
        let Some(ino) = op.inode() else { return Flow::On };
        let good = self.cache.is_good(ino.shard(), self.now(step)) || matches!(op, ReadOp::Close { .. });
        let held = matches!(op, ReadOp::ReadDir { dir, .. } if self.opens.is_open(*dir));
        match self.mirrors.read(good, held, &Cred::ROOT, op) {
            // A shard that knew of the open must also learn of the close.
            Here::Answer(_) if matches!(op, ReadOp::Close { .. }) => Flow::On,
            Here::Answer(reply) => {
                self.note_mirror_read(who, ino.shard(), step);
                let Some(task) = self.task(who) else { return Flow::On };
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
            Here::AfterSending if !matches!(op, ReadOp::Close { .. }) => self.first(who, [Do::SendLog]),
            Here::Nothing => {
                let awaited = self.mirrors.awaits_turn(op, self.now(step));
                let Some(task) = self.task(who) else { return Flow::On };
                match awaited {
                    Some(dir) if !std::mem::replace(&mut task.asked, true) => {
                        self.first(who, [Do::AskFor(dir), Do::ReadHere(op.clone())])
                    }
                    _ => Flow::On,
                }
            }
            _ => Flow::On,
        }
    }

    fn asked_for(&mut self, who: Who, dir: InodeId, step: &mut Step<'_>) -> Flow {
        let now = self.now(step);
        let answer = self.task(who).and_then(|task| task.got.take());
        match answer.as_ref().map(|answer| (answer, &answer.reply)) {
            Some((answer, MetaReply::Delegated(delegated))) => {
                // Accept the delegation only if it was not revoked meanwhile; a later revocation will find the
                // delegated tree.
                if self.cache.may_take_over(dir, answer, now) {
                    let shards = self.map.shards.len() as u16;
                    let added = self.mirrors.add((FS, self.session), dir, shards, delegated, now);
                    added.expect("it can be read");
                }
            }
            _ => self.mirrors.refused(dir, now),
        }
        Flow::On
    }

    fn give_back_delegated(&mut self, who: Who, ino: InodeId, step: &mut Step<'_>) -> Flow {
        let Some(seal) = self.mirrors.begin_giving(ino, self.now(step)) else {
            // The shard still has the inode, and must receive its removal before it may touch it.
            let is_gone = self.mirrors.is_gone(ino);
            return self.first(who, is_gone.then_some(Do::SendLog));
        };
        let directory = self.mirrors.has_directory(ino);
        if let Some(task) = self.task(who) {
            task.seals.push(seal);
            task.gives = Some(ino);
        }
        let give_up = if directory { Do::GiveUpDirectory(ino) } else { Do::GiveUpFile(ino) };
        if step.bug == Some(InjectedBug::EarlyHandBack) {
            return self.first(who, [give_up, Do::Unseal]);
        }
        self.first(who, [Do::SendLog, give_up, Do::Unseal])
    }

    /// Wakes the other tasks that waited for frozen state.
    fn unsealed(&mut self, who: Who, step: &mut Step<'_>) {
        let others = self.waiting(|waits| waits == Waits::News);
        for other in others.into_iter().filter(|other| *other != who) {
            self.looks_again(other, Waits::News, step);
        }
    }

    /// Resumes a task if it is still waiting for `for_what`.
    pub(super) fn looks_again(&mut self, who: Who, for_what: Waits, step: &mut Step<'_>) {
        if let Some(task) = self.task(who).filter(|task| task.waits == for_what) {
            task.waits = Waits::Nothing;
            self.drive(who, step);
        }
    }

    /// Returns the tasks whose wait matches the predicate.
    pub(super) fn waiting(&self, what: impl Fn(Waits) -> bool) -> Vec<Who> {
        let programs = self.programs.iter().enumerate();
        let programs = programs.filter(|(_, program)| program.waits().is_some_and(&what)).map(|(n, _)| Who::Program(n));
        let jobs = self.jobs.iter().filter(|(_, task)| what(task.waits)).map(|(job, _)| Who::Job(*job));
        programs.chain(jobs).collect()
    }
}

/// Returns the steps of a mutation.
pub(super) fn mutation(op: MutateOp) -> Vec<Do> {
    let steps = [Do::Here, Do::EndRestBehind, Do::Detour, Do::Mutate, Do::EndDetour];
    let [here, closed, detour, mutate, end] = steps.map(|step| step(op.clone()));
    vec![here, closed, detour, mutate, Do::Answered, end, Do::Unseal]
}

/// Returns the shard that handles a mutation.
fn shard_of(op: &MutateOp) -> Option<ShardId> {
    match op {
        // The new name's shard drives a link.
        MutateOp::Link { parent, .. } => Some(parent.shard()),
        op => op.inodes().first().map(|ino| ino.shard()),
    }
}
