//! Split directories: routes names to their partitions, and merges attributes and listings. Models `client`'s
//! `parts.rs` around the real [`forebay_cache::Parts`].

use std::sync::Arc;

use bytes::Bytes;
use forebay_cache::Learned;
use forebay_meta::listing::{Page, PartRead, Turn, Walk};
use forebay_types::{Attr, Errno, InodeId};
use forebay_wire::meta::{Layout, MetaAnswer, MetaError, MetaReply, ReadOp};

use super::tasks::{Do, Flow, Task, Waits};
use super::{Client, RETRY_LONGEST_NS, TIMEOUT_NS, Who};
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
    asked: Turn,
    pages: Vec<Page>,
}

/// Returns the steps of a listing.
pub(super) fn list(dir: InodeId) -> Vec<Do> {
    vec![Do::List(dir, BEFORE_NAMES)]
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
    pub(super) fn learn_layout(&mut self, who: Who, dir: InodeId, step: &mut Step<'_>) -> Flow {
        let call = self.read_of(ReadOp::Layout { dir });
        self.first(who, [Do::Learned(dir)]);
        self.ask_of(who, dir.shard(), call, TIMEOUT_NS, step)
    }

    pub(super) fn learned(&mut self, who: Who, dir: InodeId, step: &Step<'_>) -> Flow {
        match self.take_got(who).map(|answer| answer.reply) {
            Some(MetaReply::Layout(mut layout)) if layout.parts.first() == Some(&dir) => {
                if step.bug == Some(InjectedBug::EarlyMoves) {
                    layout.until = None;
                }
                self.parts.learn(dir, *layout);
                Flow::On
            }
            Some(MetaReply::Done) => Flow::On,
            Some(MetaReply::Error(MetaError::Posix(errno))) => self.over(who, Found::Refused(errno)),
            _ => Flow::Fail,
        }
    }

    /// Ends a program's operation with this result.
    fn over(&mut self, who: Who, found: Found) -> Flow {
        let Who::Program(n) = who else { return Flow::Fail };
        self.set_found(n, Some(found));
        if let Some(task) = self.task(who) {
            task.todo.clear();
        }
        Flow::On
    }

    /// Handles a name that is in another partition: fetches the layout, then restarts the operation.
    pub(super) fn misplaced(&mut self, n: usize, dir: InodeId, step: &mut Step<'_>) {
        self.end_attempt(n);
        if let Some(task) = self.task_of_program(n) {
            *task = Task::of([Do::Learn(dir), Do::PlaceAgain]);
        }
        self.drive(Who::Program(n), step);
    }

    /// Restarts an operation, after a backoff if its partitions are unchanged.
    pub(super) fn place_again(&mut self, who: Who, step: &mut Step<'_>) -> Flow {
        let Who::Program(n) = who else { return Flow::Fail };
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
            self.first(who, [Do::PlaceAgain]);
            self.after(step, pause, Timer::PlaceAgain(n, number));
            return Flow::Wait(Waits::Pause);
        }
        self.begin_attempt(n, placed, step);
        Flow::On
    }

    /// Resumes an operation after its backoff.
    pub(super) fn place_wakes(&mut self, n: usize, number: u64, step: &mut Step<'_>) {
        if self.doing(n).is_some_and(|doing| doing.pausing.number == number) {
            self.looks_again(Who::Program(n), Waits::Pause, step);
        }
    }

    /// Invalidates a directory's other partitions after this client changed it.
    pub(super) fn parts_changed(&mut self, dir: InodeId) {
        for part in self.parts.others(dir) {
            self.cache.outdate(part);
        }
    }

    // Attributes.

    /// Returns an inode's locally known attributes.
    fn known(&self, ino: InodeId, now: u64) -> Option<Attr> {
        match self.mirrors.attr(ino) {
            Some(attr) => self.cache.is_good(ino.shard(), now).then_some(attr),
            None if self.mirrors.is_gone(ino) => None,
            None => self.cache.attr(ino, now).copied(),
        }
    }

    /// Returns the known attributes of a directory's first partition, if it is split.
    pub(super) fn known_first(&self, ino: InodeId, now: u64) -> Option<Attr> {
        self.known(ino, now).filter(|attr| attr.parts > 0)
    }

    /// Records that attributes were read from a delegated partition.
    fn note_part_seen(&mut self, who: Who, part: InodeId, step: &mut Step<'_>) {
        let Who::Program(n) = who else { return };
        if let (Some(record), true) = (self.record_of(n), self.mirrors.has_directory(part)) {
            let seen = (self.session, part.shard(), self.mirrors.logged());
            step.history.records[record].part_mirrors.push(seen);
        }
    }

    /// Returns the cached attributes of all partitions, or `None` unless all are cached.
    pub(super) fn believed_parts(&self, first: Attr, now: u64) -> Option<Found> {
        let others = self.parts.layout(first.ino)?.parts[1..].to_vec();
        let believed = |part: &InodeId| !self.mirrors.has_directory(*part) && !self.mirrors.is_gone(*part);
        let others =
            others.into_iter().map(|part| self.cache.attr(part, now).copied().filter(|attr| believed(&attr.ino)));
        let all: Option<Vec<Attr>> = [Some(first)].into_iter().chain(others).collect();
        Some(Found::Parts(all?.into_iter().map(|attr| (attr, true)).collect()))
    }

    /// After a directory's attributes arrive, fetches those of its other partitions if it is split.
    pub(super) fn gather_told(&mut self, who: Who) -> Flow {
        match self.task(who).and_then(|task| task.answer.as_ref()).map(|answer| &answer.reply) {
            Some(MetaReply::Attr(attr)) if attr.parts > 0 => {
                let attr = Box::new(*attr);
                self.first(who, [Do::Gather(attr, false)])
            }
            _ => Flow::On,
        }
    }

    pub(super) fn gather(&mut self, who: Who, first: Attr, believed: bool, step: &mut Step<'_>) -> Flow {
        let Some(layout) = self.parts.layout(first.ino) else {
            return self.first(who, [Do::Learn(first.ino), Do::Gather(Box::new(first), believed)]);
        };
        if believed {
            self.note_part_seen(who, first.ino, step);
        }
        if let Some(task) = self.task(who) {
            task.gathered = vec![(first, believed)];
        }
        let others = layout.parts.iter().skip(1).map(|part| Do::AttrOf(*part));
        let all: Vec<Do> = others.chain([Do::Gathered]).collect();
        self.first(who, all)
    }

    pub(super) fn attr_of_part(&mut self, who: Who, part: InodeId, step: &mut Step<'_>) -> Flow {
        let now = self.now(step);
        if let Some(attr) = self.known(part, now) {
            self.note_part_seen(who, part, step);
            if let Some(task) = self.task(who) {
                task.gathered.push((attr, true));
            }
            return Flow::On;
        }
        let read = ReadOp::GetAttr { ino: part };
        self.first(who, [Do::ReadHere(read.clone()), Do::Read(read), Do::AttrTold])
    }

    pub(super) fn attr_told(&mut self, who: Who) -> Flow {
        match self.take_got(who).map(|answer| answer.reply) {
            Some(MetaReply::Attr(attr)) => {
                if let Some(task) = self.task(who) {
                    task.gathered.push((attr, false));
                }
                Flow::On
            }
            // The partition was removed with its directory.
            Some(MetaReply::Error(MetaError::Posix(Errno::NoEntry))) => Flow::On,
            Some(MetaReply::Error(MetaError::Posix(errno))) => self.over(who, Found::Refused(errno)),
            _ => Flow::Fail,
        }
    }

    pub(super) fn gathered(&mut self, who: Who) -> Flow {
        let gathered = self.task(who).map(|task| std::mem::take(&mut task.gathered)).unwrap_or_default();
        self.over(who, Found::Parts(gathered))
    }

    // Listings.

    /// Requests the entries after a cookie, from all partitions if the directory is known to be split.
    pub(super) fn list(&mut self, who: Who, dir: InodeId, after: u64, step: &mut Step<'_>) -> Flow {
        let limit = step.faults.listed_at_once;
        if after == BEFORE_NAMES
            && let Some(page) = self.listed_ahead(dir, step)
        {
            if let Some(task) = self.task(who) {
                task.here = true;
            }
            return self.take_page(who, dir, after, page);
        }
        match self.parts.layout(dir) {
            None => {
                let read = ReadOp::ReadDir { dir, after, limit, with_attrs: true };
                self.first(who, [Do::ReadHere(read.clone()), Do::Read(read), Do::Listed(dir, after)])
            }
            // Refresh the layout: a finished split needs fewer requests.
            Some(layout) if layout.until.is_some() => self.first(who, [Do::Learn(dir), Do::ListParts(dir, after)]),
            Some(_) => self.first(who, [Do::ListParts(dir, after)]),
        }
    }

    /// Handles a page of a directory that the client took to be unsplit.
    pub(super) fn listed(&mut self, who: Who, dir: InodeId, after: u64, step: &mut Step<'_>) -> Flow {
        let got = self.take_got(who);
        if let Some(split) = self.task(who).and_then(|task| task.split.take()) {
            return self.first(who, [Do::Learn(split), Do::ListParts(dir, after)]);
        }
        match got {
            Some(MetaAnswer { reply: MetaReply::Entries { .. }, .. }) => {}
            Some(MetaAnswer { reply: MetaReply::Error(MetaError::Posix(errno)), .. }) => {
                return self.over(who, Found::Refused(errno));
            }
            _ => return Flow::Fail,
        }
        let page = got.and_then(|answer| self.entries_of(dir, answer)).unwrap_or_default();
        self.note_listed(dir, &page, step);
        self.take_page(who, dir, after, page)
    }

    /// Extracts a partition's entries, and caches them if a lease was granted.
    pub(super) fn entries_of(&mut self, place: InodeId, answer: MetaAnswer) -> Option<Page> {
        let MetaAnswer { reply: MetaReply::Entries { entries, end }, grants, .. } = answer else { return None };
        if let Some(version) = grants.iter().find(|g| g.attr.ino == place).map(|grant| grant.attr.version) {
            for entry in &entries {
                self.learn_name(place, version, &entry.name, Some((entry.ino, entry.kind)), Learned::Ahead);
            }
        }
        Some((entries, end))
    }

    fn take_page(&mut self, who: Who, dir: InodeId, after: u64, (entries, end): Page) -> Flow {
        let after = entries.last().map_or(after, |entry| entry.cookie);
        let Some(task) = self.task(who) else { return Flow::Fail };
        task.listing.names.extend(entries.into_iter().map(|entry| (entry.name, entry.ino)));
        if end {
            let names = std::mem::take(&mut task.listing.names);
            return self.over(who, Found::Names(names));
        }
        self.first(who, [Do::List(dir, after)])
    }

    /// Starts a page of a split directory.
    pub(super) fn list_parts(&mut self, who: Who, dir: InodeId, after: u64, step: &Step<'_>) -> Flow {
        // The directory was removed meanwhile.
        let Some(layout) = self.parts.layout(dir) else { return self.over(who, Found::Refused(Errno::NoEntry)) };
        if let Some(task) = self.task(who) {
            let walk = Walk::new(after, step.faults.listed_at_once);
            task.listing.page = Some(SplitPage { layout, walk, asked: Turn::End, pages: Vec::new() });
        }
        self.first(who, [Do::Walk(dir, after)])
    }

    pub(super) fn walk(&mut self, who: Who, dir: InodeId, after: u64) -> Flow {
        let Some(task) = self.task(who) else { return Flow::Fail };
        let Some(mut page) = task.listing.page.take() else { return Flow::Fail };
        page.walk.answered(&page.asked, std::mem::take(&mut page.pages));
        let Some(turn) = page.walk.ask(&page.layout) else { return self.take_page(who, dir, after, page.walk.page()) };
        let reads = match &turn {
            Turn::End => Vec::new(),
            Turn::Added(read) => vec![*read],
            Turn::Moved(first, others) => [*first].into_iter().chain(others.iter().copied()).collect(),
        };
        page.asked = turn;
        task.listing.page = Some(page);
        let reads = reads.into_iter().map(|read| Do::ReadPart(dir, read));
        let all: Vec<Do> = reads.chain([Do::Walk(dir, after)]).collect();
        self.first(who, all)
    }

    pub(super) fn read_part(&mut self, who: Who, dir: InodeId, read: PartRead) -> Flow {
        let held = self.opens.is_open(dir);
        let page = self.task(who).and_then(|task| task.listing.page.as_ref());
        let Some(ino) = page.map(|page| page.layout.parts[read.part]) else { return Flow::Fail };
        let PartRead { part, after, below, limit } = read;
        let read = ReadOp::ReadPart { part: ino, after, below, limit, with_attrs: true, held };
        self.first(who, [Do::ReadHere(read.clone()), Do::Read(read), Do::PartRead(part, ino)])
    }

    pub(super) fn part_read(&mut self, who: Who, part: usize, ino: InodeId) -> Flow {
        let page = match self.take_got(who) {
            Some(MetaAnswer { reply: MetaReply::Error(MetaError::Posix(errno)), .. }) => {
                // The partition was removed with its directory.
                if errno != Errno::NoEntry || part == 0 {
                    return self.over(who, Found::Refused(errno));
                }
                (Vec::new(), true)
            }
            Some(answer) => match self.entries_of(ino, answer) {
                Some(page) => page,
                None => return Flow::Fail,
            },
            None => return Flow::Fail,
        };
        if let Some(split) = self.task(who).and_then(|task| task.listing.page.as_mut()) {
            split.pages.push(page);
        }
        Flow::On
    }

    pub(super) fn take_got(&mut self, who: Who) -> Option<MetaAnswer> {
        self.task(who).and_then(|task| task.got.take())
    }
}
