//! Split directories: routes names to their partitions, and merges attributes and listings. Models `client`'s
//! `parts.rs` around the real [`forebay_cache::PartitionMap`].

use std::sync::Arc;

use bytes::Bytes;
use forebay_cache::EntrySource;
use forebay_meta::listing::{NextReads, Page, PartRead, Walk};
use forebay_types::{Attr, Errno, InodeId};
use forebay_wire::meta::{Layout, MetaAnswer, MetaError, MetaReply, ReadOp};

use super::tasks::{Flow, Task, TaskStep, Waits};
use super::{Client, RETRY_LONGEST_NS, Requester, TIMEOUT_NS};
use crate::event::{Step, Timer};
use crate::faults::InjectedBug;
use crate::history::{Found, Op, Place};

/// `.` and `..` take the first two cookies.
pub(super) const BEFORE_NAMES: u64 = 2;

/// A directory listing in progress.
#[derive(Default)]
pub(super) struct Listing {
    names: Vec<(Bytes, InodeId)>,
    /// The page being assembled, for a split directory.
    page: Option<SplitPage>,
}

struct SplitPage {
    layout: Arc<Layout>,
    walk: Walk,
    asked: NextReads,
    pages: Vec<Page>,
}

/// Returns the steps of a listing.
pub(super) fn list(dir: InodeId) -> Vec<TaskStep> {
    vec![TaskStep::List(dir, BEFORE_NAMES)]
}

impl Client {
    /// Rewrites an operation to address the partitions that hold its names.
    pub(super) fn placed(&self, op: &Op) -> Op {
        let place = |(dir, name): &Place| (self.parts.place(*dir, name), name.clone());
        let mut placed = op.clone();
        match &mut placed {
            Op::Create { at, .. }
            | Op::Mkdir { at }
            | Op::Unlink { at }
            | Op::Rmdir { at }
            | Op::Link { at, .. }
            | Op::Lookup { at } => *at = place(at),
            Op::Rename { from, to, .. } => (*from, *to) = (place(from), place(to)),
            _ => {}
        }
        placed
    }

    /// Fetches a directory's partition layout.
    pub(super) fn learn_layout(&mut self, requester: Requester, dir: InodeId, step: &mut Step<'_>) -> Flow {
        let call = self.read_of(ReadOp::Layout { dir });
        self.first(requester, [TaskStep::EntrySource(dir)]);
        self.call_for_task(requester, dir.shard(), call, TIMEOUT_NS, step)
    }

    pub(super) fn learned(&mut self, requester: Requester, dir: InodeId, step: &Step<'_>) -> Flow {
        match self.take_got(requester).map(|answer| answer.reply) {
            Some(MetaReply::Layout(mut layout)) if layout.parts.first() == Some(&dir) => {
                if step.bug == Some(InjectedBug::EarlyMoves) {
                    layout.until = None;
                }
                self.parts.learn(dir, *layout);
                Flow::On
            }
            Some(MetaReply::Done) => Flow::On,
            Some(MetaReply::Error(MetaError::Posix(errno))) => self.over(requester, Found::Refused(errno)),
            _ => Flow::Fail,
        }
    }

    /// Ends a program's operation with this result.
    fn over(&mut self, requester: Requester, found: Found) -> Flow {
        let Requester::Program(n) = requester else { return Flow::Fail };
        self.set_found(n, Some(found));
        if let Some(task) = self.task(requester) {
            task.todo.clear();
        }
        Flow::On
    }

    /// Handles a name that is in another partition: fetches the layout, then restarts the operation.
    pub(super) fn misplaced(&mut self, n: usize, dir: InodeId, step: &mut Step<'_>) {
        self.end_attempt(n);
        if let Some(task) = self.task_of_program(n) {
            *task = Task::of([TaskStep::Learn(dir), TaskStep::PlaceAgain]);
        }
        self.drive(Requester::Program(n), step);
    }

    /// Restarts an operation, after a backoff if its partitions are unchanged.
    pub(super) fn place_again(&mut self, requester: Requester, step: &mut Step<'_>) -> Flow {
        let Requester::Program(n) = requester else { return Flow::Fail };
        let Some(op) = self.op_of(n) else { return Flow::Fail };
        let placed = self.placed(&op);
        let (now, number) = (self.now(step), self.number());
        let Some(doing) = self.doing(n) else { return Flow::Fail };
        let pausing = &mut doing.pausing;
        if !std::mem::take(&mut pausing.over) && doing.placed == placed {
            let pause = pausing.ns;
            if now + pause >= pausing.until {
                return Flow::Fail;
            }
            pausing.ns = (pause * 2).min(RETRY_LONGEST_NS);
            (pausing.number, pausing.over) = (number, true);
            self.first(requester, [TaskStep::PlaceAgain]);
            self.after(step, pause, Timer::PlaceAgain(n, number));
            return Flow::Wait(Waits::Pause);
        }
        self.begin_attempt(n, placed, step);
        Flow::On
    }

    /// Resumes an operation after its backoff.
    pub(super) fn place_wakes(&mut self, n: usize, number: u64, step: &mut Step<'_>) {
        if self.doing(n).is_some_and(|doing| doing.pausing.number == number) {
            self.resume_if_waiting(Requester::Program(n), Waits::Pause, step);
        }
    }

    /// Invalidates a directory's other partitions after this client changed it.
    pub(super) fn parts_changed(&mut self, dir: InodeId) {
        for part in self.parts.others(dir) {
            self.cache.invalidate(part);
        }
    }

    // Attributes.

    /// Returns an inode's locally known attributes.
    pub(super) fn known(&self, ino: InodeId, now: u64) -> Option<Attr> {
        match self.delegation_cache.attr(ino) {
            Some(attr) => self.cache.is_valid(ino.shard(), now).then_some(attr),
            None if self.delegation_cache.is_gone(ino) => None,
            None => self.cache.attr(ino, now).copied(),
        }
    }

    /// Returns the known attributes of a directory's first partition, if it is split.
    pub(super) fn known_first(&self, ino: InodeId, now: u64) -> Option<Attr> {
        self.known(ino, now).filter(|attr| attr.parts > 0)
    }

    /// Records that attributes were read from a delegated partition.
    fn note_part_seen(&mut self, requester: Requester, part: InodeId, step: &mut Step<'_>) {
        let Requester::Program(n) = requester else { return };
        if let (Some(record), true) = (self.record_of(n), self.delegation_cache.has_directory(part)) {
            let seen = (self.session, part.shard(), self.delegation_cache.logged());
            step.history.records[record].part_mirrors.push(seen);
        }
    }

    /// Returns the cached attributes of all partitions, or `None` unless all are cached.
    pub(super) fn cached_partitions(&self, first: Attr, now: u64) -> Option<Found> {
        let others = self.parts.layout(first.ino)?.parts[1..].to_vec();
        let cached =
            |part: &InodeId| !self.delegation_cache.has_directory(*part) && !self.delegation_cache.is_gone(*part);
        let others =
            others.into_iter().map(|part| self.cache.attr(part, now).copied().filter(|attr| cached(&attr.ino)));
        let all: Option<Vec<Attr>> = [Some(first)].into_iter().chain(others).collect();
        Some(Found::Parts(all?.into_iter().map(|attr| (attr, true)).collect()))
    }

    /// After a directory's attributes arrive, fetches those of its other partitions if it is split.
    pub(super) fn gather_partitions(&mut self, requester: Requester) -> Flow {
        match self.task(requester).and_then(|task| task.answer.as_ref()).map(|answer| &answer.reply) {
            Some(MetaReply::Attr(attr)) if attr.parts > 0 => {
                let attr = Box::new(*attr);
                self.first(requester, [TaskStep::Gather(attr, false)])
            }
            _ => Flow::On,
        }
    }

    pub(super) fn gather(&mut self, requester: Requester, first: Attr, cached: bool, step: &mut Step<'_>) -> Flow {
        let Some(layout) = self.parts.layout(first.ino) else {
            return self.first(requester, [TaskStep::Learn(first.ino), TaskStep::Gather(Box::new(first), cached)]);
        };
        if cached {
            self.note_part_seen(requester, first.ino, step);
        }
        if let Some(task) = self.task(requester) {
            task.gathered = vec![(first, cached)];
        }
        let others = layout.parts.iter().skip(1).map(|part| TaskStep::AttrOf(*part));
        let all: Vec<TaskStep> = others.chain([TaskStep::Gathered]).collect();
        self.first(requester, all)
    }

    pub(super) fn attr_of_part(&mut self, requester: Requester, part: InodeId, step: &mut Step<'_>) -> Flow {
        let now = self.now(step);
        if let Some(attr) = self.known(part, now) {
            self.note_part_seen(requester, part, step);
            if let Some(task) = self.task(requester) {
                task.gathered.push((attr, true));
            }
            return Flow::On;
        }
        let read = ReadOp::GetAttr { ino: part };
        self.first(requester, [TaskStep::ReadHere(read.clone()), TaskStep::Read(read), TaskStep::AttrTold])
    }

    pub(super) fn on_attr_reply(&mut self, requester: Requester) -> Flow {
        match self.take_got(requester).map(|answer| answer.reply) {
            Some(MetaReply::Attr(attr)) => {
                if let Some(task) = self.task(requester) {
                    task.gathered.push((attr, false));
                }
                Flow::On
            }
            // The partition was removed with its directory.
            Some(MetaReply::Error(MetaError::Posix(Errno::NoEntry))) => Flow::On,
            Some(MetaReply::Error(MetaError::Posix(errno))) => self.over(requester, Found::Refused(errno)),
            _ => Flow::Fail,
        }
    }

    pub(super) fn gathered(&mut self, requester: Requester) -> Flow {
        let gathered = self.task(requester).map(|task| std::mem::take(&mut task.gathered)).unwrap_or_default();
        self.over(requester, Found::Parts(gathered))
    }

    // Listings.

    /// Requests the entries after a cookie, from all partitions if the directory is known to be split.
    pub(super) fn list(&mut self, requester: Requester, dir: InodeId, after: u64, step: &mut Step<'_>) -> Flow {
        let limit = step.faults.listed_at_once;
        if after == BEFORE_NAMES
            && let Some(page) = self.listed_ahead(dir, step)
        {
            if let Some(task) = self.task(requester) {
                task.here = true;
            }
            return self.take_page(requester, dir, after, page);
        }
        match self.parts.layout(dir) {
            None => {
                let read = ReadOp::ReadDir { dir, after, limit, with_attrs: true };
                self.first(
                    requester,
                    [TaskStep::ReadHere(read.clone()), TaskStep::Read(read), TaskStep::Listed(dir, after)],
                )
            }
            // Refresh the layout: a finished split needs fewer requests.
            Some(layout) if layout.until.is_some() => {
                self.first(requester, [TaskStep::Learn(dir), TaskStep::ListParts(dir, after)])
            }
            Some(_) => self.first(requester, [TaskStep::ListParts(dir, after)]),
        }
    }

    /// Handles a page of a directory that the client took to be unsplit.
    pub(super) fn listed(&mut self, requester: Requester, dir: InodeId, after: u64, step: &mut Step<'_>) -> Flow {
        let got = self.take_got(requester);
        if let Some(split) = self.task(requester).and_then(|task| task.split.take()) {
            return self.first(requester, [TaskStep::Learn(split), TaskStep::ListParts(dir, after)]);
        }
        match got {
            Some(MetaAnswer { reply: MetaReply::Entries { .. }, .. }) => {}
            Some(MetaAnswer { reply: MetaReply::Error(MetaError::Posix(errno)), .. }) => {
                return self.over(requester, Found::Refused(errno));
            }
            _ => return Flow::Fail,
        }
        let page = got.and_then(|answer| self.entries_of(dir, answer)).unwrap_or_default();
        self.note_listed(dir, &page, step);
        self.take_page(requester, dir, after, page)
    }

    /// Extracts a partition's entries, and caches them if a lease was granted.
    pub(super) fn entries_of(&mut self, place: InodeId, answer: MetaAnswer) -> Option<Page> {
        let MetaAnswer { reply: MetaReply::Entries { entries, end }, grants, .. } = answer else { return None };
        if let Some(version) = grants.iter().find(|g| g.attr.ino == place).map(|grant| grant.attr.version) {
            for entry in &entries {
                self.learn_name(place, version, &entry.name, Some((entry.ino, entry.kind)), EntrySource::Ahead);
            }
        }
        Some((entries, end))
    }

    fn take_page(&mut self, requester: Requester, dir: InodeId, after: u64, (entries, end): Page) -> Flow {
        let after = entries.last().map_or(after, |entry| entry.cookie);
        let Some(task) = self.task(requester) else { return Flow::Fail };
        task.listing.names.extend(entries.into_iter().map(|entry| (entry.name, entry.ino)));
        if end {
            let names = std::mem::take(&mut task.listing.names);
            return self.over(requester, Found::Names(names));
        }
        self.first(requester, [TaskStep::List(dir, after)])
    }

    /// Starts a page of a split directory.
    pub(super) fn list_parts(&mut self, requester: Requester, dir: InodeId, after: u64, step: &Step<'_>) -> Flow {
        // The directory was removed meanwhile.
        let Some(layout) = self.parts.layout(dir) else { return self.over(requester, Found::Refused(Errno::NoEntry)) };
        if let Some(task) = self.task(requester) {
            let walk = Walk::new(after, step.faults.listed_at_once);
            task.listing.page = Some(SplitPage { layout, walk, asked: NextReads::End, pages: Vec::new() });
        }
        self.first(requester, [TaskStep::Walk(dir, after)])
    }

    pub(super) fn walk(&mut self, requester: Requester, dir: InodeId, after: u64) -> Flow {
        let Some(task) = self.task(requester) else { return Flow::Fail };
        let Some(mut page) = task.listing.page.take() else { return Flow::Fail };
        page.walk.answered(&page.asked, std::mem::take(&mut page.pages));
        let Some(turn) = page.walk.ask(&page.layout) else {
            return self.take_page(requester, dir, after, page.walk.page());
        };
        let reads = match &turn {
            NextReads::End => Vec::new(),
            NextReads::Added(read) => vec![*read],
            NextReads::Moved(first, others) => [*first].into_iter().chain(others.iter().copied()).collect(),
        };
        page.asked = turn;
        task.listing.page = Some(page);
        let reads = reads.into_iter().map(|read| TaskStep::ReadPart(dir, read));
        let all: Vec<TaskStep> = reads.chain([TaskStep::Walk(dir, after)]).collect();
        self.first(requester, all)
    }

    pub(super) fn read_part(&mut self, requester: Requester, dir: InodeId, read: PartRead) -> Flow {
        let held = self.opens.is_open(dir);
        let page = self.task(requester).and_then(|task| task.listing.page.as_ref());
        let Some(ino) = page.map(|page| page.layout.parts[read.part]) else { return Flow::Fail };
        let PartRead { part, after, below, limit } = read;
        let read = ReadOp::ReadPart { part: ino, after, below, limit, with_attrs: true, held };
        self.first(requester, [TaskStep::ReadHere(read.clone()), TaskStep::Read(read), TaskStep::PartRead(part, ino)])
    }

    pub(super) fn part_read(&mut self, requester: Requester, part: usize, ino: InodeId) -> Flow {
        let page = match self.take_got(requester) {
            Some(MetaAnswer { reply: MetaReply::Error(MetaError::Posix(errno)), .. }) => {
                // The partition was removed with its directory.
                if errno != Errno::NoEntry || part == 0 {
                    return self.over(requester, Found::Refused(errno));
                }
                (Vec::new(), true)
            }
            Some(answer) => match self.entries_of(ino, answer) {
                Some(page) => page,
                None => return Flow::Fail,
            },
            None => return Flow::Fail,
        };
        if let Some(split) = self.task(requester).and_then(|task| task.listing.page.as_mut()) {
            split.pages.push(page);
        }
        Flow::On
    }

    pub(super) fn take_got(&mut self, requester: Requester) -> Option<MetaAnswer> {
        self.task(requester).and_then(|task| task.got.take())
    }
}
