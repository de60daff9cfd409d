//! Which sessions have which inodes open. Volatile, on the shard's leader only.
//!
//! A new leader does not know what is open, so every inode counts as open until all sessions have had time to report
//! ([`OpenTable::complete`]). A session reports its open files when it registers
//! ([`ReadOp::Register`](forebay_wire::meta::ReadOp::Register)), and all its other requests are refused until then.
//!
//! Clients give each open and close a sequence number (`turn`), so that requests that arrive out of order have no
//! effect.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use forebay_types::{FsId, InodeId, SessionId, ShardId, Timestamp};
use forebay_wire::meta::{FsckReply, MetaError, OpenInode, PeerAction, PeerStep};

use super::close_times::CloseTimes;
use super::host_mutations::HostSequence;
use crate::entry::{Entry, Input};

/// The session that hosts use for their own work. It never has files open.
pub(crate) const OWN: SessionId = SessionId(0);

/// How many closes are remembered. An `Open` that was overtaken by its `Close` is assumed to arrive within this many.
const ENDS_REMEMBERED: usize = 1 << 14;

type Inode = (FsId, InodeId);

/// A session's open of an inode. A second `Open` only updates this record; clients count their own opens.
#[derive(Clone, Copy, Default, Debug)]
struct Opened {
    /// Whether any of its opens was for writing.
    write: bool,
    /// The same, without the opens that ask for no access.
    is_writer: bool,
    /// Whether the session has been about to run the file.
    has_run: bool,
    /// The sequence number of its last `Open`; 0 if the file was opened by its creation, which no older request can
    /// follow.
    turn: u64,
    /// The open is a prefetch that no application has requested yet.
    ahead: bool,
}

/// The files that one prefetch request opened for a session.
#[derive(Default, Debug)]
struct PrefetchBatch {
    turn: u64,
    inodes: Vec<Inode>,
}

/// Open inodes of one shard.
#[derive(Default, Debug)]
pub struct OpenTable {
    /// Sessions that have the inode open.
    open: BTreeMap<Inode, BTreeMap<SessionId, Opened>>,
    closed: Vec<Inode>,
    /// The sequence number of each session's last close of an inode, so that an older `Open` arriving late is ignored.
    /// `ends` holds the keys, oldest first.
    ended: BTreeMap<(Inode, SessionId), u64>,
    ends: VecDeque<(Inode, SessionId)>,
    /// Each session's last batch of prefetched opens, whose reply it may not have received.
    ahead: BTreeMap<SessionId, PrefetchBatch>,
    /// Inodes that in-flight entries may delete, with the number of such entries.
    closing: BTreeMap<Inode, u32>,
    /// Sessions that have reported their open files; `None` on a shard's first leader, which needs no reports.
    introduced: Option<BTreeSet<SessionId>>,
    /// Whether some sessions may not have reported yet.
    incomplete: bool,
    /// `None` until the first [`Self::tick`].
    close_times: Option<CloseTimes>,
    /// Kept here because, like the opens, it lasts for one term and `prepare` needs it.
    pub(crate) host_sequence: HostSequence,
}

impl OpenTable {
    /// The table of a shard's first leader: nothing is open and no reports are needed.
    pub fn new() -> Self {
        Self::default()
    }

    /// The table of a leader that succeeds another.
    pub fn after_failover() -> Self {
        Self { introduced: Some(BTreeSet::new()), incomplete: true, ..Self::default() }
    }

    /// Records that every session has registered or ended.
    pub fn complete(&mut self) {
        self.incomplete = false;
    }

    /// Records a session's open files as of sequence number `turn`, which it took before collecting them. An earlier
    /// report may have been stale, so files that it opened before `turn` and does not list now are closed.
    pub fn introduce(&mut self, fs: FsId, session: SessionId, turn: u64, inodes: &[OpenInode]) {
        if self.introduced.as_mut().is_some_and(|introduced| !introduced.insert(session)) {
            let named: BTreeSet<InodeId> = inodes.iter().map(|open| open.ino).collect();
            let is_over = |(inode, sessions): &(&Inode, &BTreeMap<SessionId, Opened>)| {
                let since = sessions.get(&session).map_or(0, |opened| opened.turn);
                inode.0 == fs && (1..turn).contains(&since) && !named.contains(&inode.1)
            };
            let over: Vec<InodeId> = self.open.iter().filter(is_over).map(|((_, ino), _)| *ino).collect();
            over.into_iter().for_each(|ino| self.close(fs, session, ino, turn));
        }
        for OpenInode { ino, write } in inodes {
            self.open(fs, session, *ino, *write, turn);
        }
    }

    /// Whether this leader knows which files the session has open.
    pub fn is_registered(&self, session: SessionId) -> bool {
        session == OWN || self.introduced.as_ref().is_none_or(|introduced| introduced.contains(&session))
    }

    /// Refuses a session that has not registered.
    pub(crate) fn need_registered(&self, shard: ShardId, session: SessionId) -> Result<(), MetaError> {
        if self.is_registered(session) { Ok(()) } else { Err(MetaError::NotIntroduced { shard }) }
    }

    /// Whether any session has, or may have, the inode open.
    pub fn is_open(&self, fs: FsId, ino: InodeId) -> bool {
        self.incomplete || self.open.contains_key(&(fs, ino))
    }

    /// Whether the session has the inode open in any mode.
    pub fn holds(&self, fs: FsId, session: SessionId, ino: InodeId) -> bool {
        self.how(fs, session, ino).is_some()
    }

    /// Whether the session has the inode open for writing.
    pub fn holds_for_write(&self, fs: FsId, session: SessionId, ino: InodeId) -> bool {
        self.how(fs, session, ino).is_some_and(|opened| opened.write)
    }

    /// Whether any session has the inode open for writing.
    pub(crate) fn is_written(&self, fs: FsId, ino: InodeId) -> bool {
        self.open.get(&(fs, ino)).is_some_and(|sessions| sessions.values().any(|opened| opened.write))
    }

    /// The sessions besides `asking` that may be running the file, or else writing it.
    pub(crate) fn possible_users(&self, inode: Inode, asking: SessionId, run: bool) -> Vec<SessionId> {
        let may_use = |opened: &Opened| if run { opened.has_run || !opened.is_writer } else { opened.is_writer };
        let all = self.open.get(&inode).into_iter().flatten();
        all.filter(|(session, opened)| **session != asking && may_use(opened)).map(|(session, _)| *session).collect()
    }

    /// Records that a session is about to run a file that it has open.
    pub(crate) fn note_run(&mut self, inode: Inode, session: SessionId) {
        if let Some(opened) = self.open.get_mut(&inode).and_then(|sessions| sessions.get_mut(&session)) {
            opened.has_run = true;
        }
    }

    /// Serves [`FsckRead::Writers`](forebay_wire::meta::FsckRead::Writers). `joined` are the sessions that may have leases.
    pub fn writers(&self, fs: FsId, mut inodes: Vec<InodeId>, joined: &[SessionId]) -> FsckReply {
        if !self.incomplete || joined.iter().all(|session| self.is_registered(*session)) {
            inodes.retain(|ino| self.is_written(fs, *ino));
        }
        FsckReply::Writers(inodes)
    }

    /// Closes the files of an absent session that are `named`, so that removing them frees their space. Its next
    /// registration opens them again.
    pub fn close_named(&mut self, session: SessionId, named: impl Fn(FsId, InodeId) -> bool) {
        let own = self.open.iter().filter_map(|(inode, sessions)| Some((*inode, sessions.get(&session)?.turn)));
        let own: Vec<(Inode, u64)> = own.filter(|((fs, ino), _)| named(*fs, *ino)).collect();
        own.into_iter().for_each(|((fs, ino), turn)| self.close(fs, session, ino, turn));
    }

    /// Closes everything that a session has open.
    pub fn end_session(&mut self, session: SessionId) {
        let (closed, close_times) = (&mut self.closed, &mut self.close_times);
        self.open.retain(|inode, sessions| {
            sessions.remove(&session);
            if sessions.is_empty() {
                closed.push(*inode);
                close_times.iter_mut().for_each(|times| times.closed(*inode));
            }
            !sessions.is_empty()
        });
        if let Some(introduced) = &mut self.introduced {
            introduced.remove(&session);
        }
        self.ahead.remove(&session);
    }

    /// Records an in-flight entry. The inodes that it may delete cannot be opened.
    pub(crate) fn begin(&mut self, entry: &Entry) {
        for inode in removed_by(entry) {
            *self.closing.entry(inode).or_default() += 1;
        }
    }

    /// Records that an in-flight entry has been applied or never will be.
    pub fn settle(&mut self, entry: &Entry) {
        for inode in removed_by(entry) {
            let Some(count) = self.closing.get_mut(&inode) else { continue };
            *count -= 1;
            if *count == 0 {
                self.closing.remove(&inode);
            }
        }
    }

    /// Whether an in-flight entry may delete the inode.
    pub(crate) fn is_closing(&self, fs: FsId, ino: InodeId) -> bool {
        self.closing.contains_key(&(fs, ino))
    }

    /// Records that the session created the inode and has it open for writing ([`crate::Effect::Opened`]). Does nothing
    /// if it has closed the inode since, because a retried create may arrive late.
    pub fn opened(&mut self, fs: FsId, session: SessionId, ino: InodeId) {
        if !self.ended.contains_key(&((fs, ino), session)) {
            self.open(fs, session, ino, true, 0);
        }
    }

    /// Opens an inode for a session. Returns false, and opens nothing, if the session closed it after sending this
    /// open.
    pub(crate) fn open(&mut self, fs: FsId, session: SessionId, ino: InodeId, write: bool, turn: u64) -> bool {
        self.open_as((fs, ino), session, (write, write), turn)
    }

    /// [`Self::open`] that can allow a session to write although it has not asked for that.
    pub(crate) fn open_as(
        &mut self,
        (fs, ino): Inode,
        session: SessionId,
        (write, is_writer): (bool, bool),
        turn: u64,
    ) -> bool {
        let is_late = |ended: &u64| turn != 0 && turn < *ended;
        if self.ended.get(&((fs, ino), session)).is_some_and(is_late) {
            return false;
        }
        let opened = self.open.entry((fs, ino)).or_default().entry(session).or_default();
        opened.write |= write;
        opened.is_writer |= is_writer;
        opened.turn = opened.turn.max(turn);
        opened.ahead = false;
        true
    }

    /// Starts a batch of prefetched opens. Closes the unused files of the previous batch unless `heard` acknowledges
    /// that batch's sequence number. Returns false if `turn` is a duplicate or out of date.
    pub(crate) fn begin_ahead(&mut self, session: SessionId, turn: u64, heard: u64) -> bool {
        let last = self.ahead.entry(session).or_default();
        if turn <= last.turn {
            return false;
        }
        let last = std::mem::replace(last, PrefetchBatch { turn, inodes: Vec::new() });
        if last.turn != heard {
            let is_ahead = |(fs, ino): &Inode| self.how(*fs, session, *ino).is_some_and(|opened| opened.ahead);
            let unasked: Vec<Inode> = last.inodes.into_iter().filter(is_ahead).collect();
            unasked.into_iter().for_each(|(fs, ino)| self.close(fs, session, ino, last.turn));
        }
        true
    }

    /// [`Self::open`] as part of the current prefetch batch, for a file that the session does not have open.
    pub(crate) fn open_ahead(&mut self, (fs, ino): Inode, session: SessionId) -> bool {
        let Some(turn) = self.ahead.get(&session).map(|ahead| ahead.turn) else { return false };
        let is_open = self.open(fs, session, ino, false, turn);
        if let Some(opened) = self.open.get_mut(&(fs, ino)).and_then(|sessions| sessions.get_mut(&session)) {
            opened.ahead = is_open;
        }
        if let Some(ahead) = self.ahead.get_mut(&session).filter(|_| is_open) {
            ahead.inodes.push((fs, ino));
        }
        is_open
    }

    pub(crate) fn close(&mut self, fs: FsId, session: SessionId, ino: InodeId, turn: u64) {
        self.note_end(((fs, ino), session), turn);
        let Some(sessions) = self.open.get_mut(&(fs, ino)) else { return };
        if sessions.get(&session).is_some_and(|opened| opened.turn > turn) {
            return;
        }
        sessions.remove(&session);
        if sessions.is_empty() {
            self.open.remove(&(fs, ino));
            self.closed.push((fs, ino));
            self.close_times.iter_mut().for_each(|times| times.closed((fs, ino)));
        }
    }

    /// Drops the opens of an inode in a client's copy. Unlike a close, this makes no later open count as late.
    pub(crate) fn forget(&mut self, fs: FsId, ino: InodeId) {
        self.open.remove(&(fs, ino));
    }

    /// Records `now` as the time of the closes since the previous call. Once called, it must be called regularly.
    pub fn tick(&mut self, now: Timestamp) {
        self.close_times.get_or_insert_with(|| CloseTimes::new(now)).tick(now);
    }

    /// Serves [`FsckRead::FileUse`](forebay_wire::meta::FsckRead::FileUse).
    pub fn file_use(&mut self, now: Timestamp, fs: FsId, inodes: &[InodeId]) -> FsckReply {
        let times = self.close_times.get_or_insert_with(|| CloseTimes::new(now));
        times.tick(now);
        let (open, others): (Vec<InodeId>, Vec<InodeId>) =
            inodes.iter().partition(|ino| self.open.contains_key(&(fs, **ino)));
        let closed = others.into_iter().filter_map(|ino| Some((ino, times.get((fs, ino))?))).collect();
        FsckReply::FileUse { now, since: times.since(), open, closed }
    }

    fn note_end(&mut self, end: (Inode, SessionId), turn: u64) {
        let last = self.ended.entry(end).or_insert_with(|| {
            self.ends.push_back(end);
            turn
        });
        *last = turn.max(*last);
        if self.ends.len() > ENDS_REMEMBERED
            && let Some(oldest) = self.ends.pop_front()
        {
            self.ended.remove(&oldest);
        }
    }

    /// The inodes whose last open has ended since the previous call.
    pub(crate) fn take_closed(&mut self) -> Vec<Inode> {
        if self.incomplete {
            return Vec::new();
        }
        let mut closed = std::mem::take(&mut self.closed);
        closed.retain(|(fs, ino)| !self.is_open(*fs, *ino));
        closed
    }

    fn how(&self, fs: FsId, session: SessionId, ino: InodeId) -> Option<Opened> {
        self.open.get(&(fs, ino)).and_then(|sessions| sessions.get(&session)).copied()
    }
}

/// The inodes that applying an entry may delete.
fn removed_by(entry: &Entry) -> Vec<Inode> {
    let (fs, inodes) = match &entry.input {
        Input::Reap { fs, ino } => (*fs, std::slice::from_ref(ino)),
        Input::Mutate(mutation) => (mutation.fs, entry.closed.as_slice()),
        // A writer must not open the file between the leader's look at the opens and the step.
        Input::Peer(PeerStep { fs, action: PeerAction::DropUnchanged { ino, .. }, .. }) => {
            (*fs, std::slice::from_ref(ino))
        }
        Input::Peer(step) => (step.fs, entry.closed.as_slice()),
        Input::Answer { .. }
        | Input::Join { .. }
        | Input::Leave { .. }
        | Input::LeaveWith { .. }
        | Input::Erased { .. }
        | Input::Slot { .. }
        | Input::Mended { .. }
        | Input::Lost { .. }
        | Input::Unconfirmed { .. }
        | Input::Packed { .. }
        | Input::Split { .. }
        | Input::Displace { .. }
        | Input::DisplaceFrom { .. }
        | Input::Heard { .. }
        | Input::Digest { .. }
        | Input::Cluster { .. } => return Vec::new(),
    };
    inodes.iter().map(|ino| (fs, *ino)).collect()
}

#[cfg(test)]
#[path = "open_tests.rs"]
mod tests;
