//! Which session has recently changed which bytes and attributes. A leader checks a [`Replay`] against this.
//!
//! Every replica keeps the history in memory, for as long as a session may replay against it, so a new leader has it too.
//! It is not replicated state: the leader logs its decision. Where the history does not reach back far enough, the leader
//! has the [`MissedChanges`] of the leases that it has taken away. For other inodes the change time decides, for the whole inode.
//! Reading, evicting and defragmenting a file are no changes.
//!
//! The replayed operations ran before those changes, and the client checked their permissions then. So the leader also
//! gives each the credentials that no later change of a mode, an ACL or an owner can refuse.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::BuildHasher;
use std::ops::RangeInclusive;

use forebay_env::Kv;
use forebay_types::{ByteRange, Cred, Extent, FsId, InodeId, Location, SessionId, Timestamp, limits};
use forebay_wire::meta::{LoggedOp, MutateOp, Mutation, NewNode, Overlap, Replay, ReplayedOp};
use rustc_hash::FxHashMap;

use crate::namespace::access::SETGID;
use crate::namespace::acl;
use crate::{Input, RangeSet, Shard, ShardError};

/// Commits mapped pages that include bytes which no application has stored. Those would count as changes, so a leader
/// [refuses](crate::LeaseTable::refusal) them where that matters, and the client then sends the others alone.
pub const PADDED: Cred = Cred { uid: 0, gid: u32::MAX - 1, groups: Vec::new() };
/// Marks a file whose data an outage has dropped. A leader refuses that if another session has emptied the file since.
pub const RETURNING: Cred = Cred { uid: 0, gid: u32::MAX - 2, groups: Vec::new() };

/// The fewest and the most changes kept for each shard, of about 100 bytes each.
const MIN_KEPT: usize = 1 << 14;
const MAX_KEPT: usize = 1 << 20;
/// The log shows that a session is absent at most this long after its leases have ended, also across a failover.
const NOTICE_MS: i64 = 60_000;
/// How long a session may stay away, and how long it may pause during its replay.
const ABSENCE_MS: i64 = 2 * 3_600_000 + RETURN_MS;
const RETURN_MS: i64 = 600_000;
/// The most ranges of a shard's [`MissedChanges`], of about 40 bytes each.
const MAX_MISSED: usize = 1 << 22;
/// The most inodes whose change time is remembered for replays in progress.
const MAX_EARLIER: usize = 1 << 17;

/// Attributes count as bytes past the largest file: first the mode, the user, the group and the default ACL.
const ATTRIBUTES: u64 = 1 << 63;
/// Only a truncation or a moved append changes this byte, the last of the data.
const SIZE: u64 = ATTRIBUTES - 1;
const MODE: u64 = ATTRIBUTES;
const USER: u64 = ATTRIBUTES + 1;
const GROUP: u64 = ATTRIBUTES + 2;
const DEFAULT_ACL: u64 = ATTRIBUTES + 3;
/// The group that a directory gives to new inodes: its own if it has the set-group-id bit, and otherwise none.
const GIVEN_GROUP: u64 = ATTRIBUTES + 4;
/// Each other extended attribute has one of the bytes from here on, by the hash of its name.
const XATTRS: u64 = ATTRIBUTES + 5;
const DATA: ByteRange = ByteRange { offset: 0, len: ATTRIBUTES };
const EVERYTHING: ByteRange = ByteRange { offset: 0, len: u64::MAX };

type Inode = (FsId, InodeId);

/// For each inode of a replay: the bytes that matter to it, and the changed ones among them.
struct Others(BTreeMap<InodeId, (RangeSet, RangeSet)>);

impl Others {
    fn of(ops: &[ReplayedOp]) -> Self {
        let mut inodes = BTreeMap::<InodeId, (RangeSet, RangeSet)>::new();
        for replayed in ops {
            // A new size may outdate a reservation, and a new owner or mode changes the operations' rights.
            replayed.inodes().for_each(|ino| inodes.entry(ino).or_default().0.insert(ByteRange::between(SIZE, XATTRS)));
            each_change(&replayed.logged.op, &mut |ino, range| {
                inodes.entry(ino).or_default().0.insert(ByteRange::new(range.offset, range.len));
            });
        }
        Self(inodes)
    }

    fn add(&mut self, change: Change) {
        let (Some((wanted, changed)), change) = (self.0.get_mut(&change.inode.1), change.widened()) else { return };
        // Any change of its data spares a file from removal.
        if changed.within(DATA).next().is_none() {
            changed.insert(change.first);
        }
        let span = ByteRange::between(change.first.offset, change.first.end() + (change.count - 1) * change.stride);
        wanted.within(span).flat_map(|part| change.within(part)).for_each(|range| changed.insert(range));
    }

    fn add_missed(&mut self, ino: InodeId, missed: &RangeSet) {
        if let Some((wanted, changed)) = self.0.get_mut(&ino) {
            let met = wanted.ranges().flat_map(|part| missed.within(part));
            missed.ranges().take(1).chain(met).for_each(|range| changed.insert(range));
        }
    }

    fn within(&self, ino: InodeId, range: ByteRange) -> impl Iterator<Item = ByteRange> {
        let range = ByteRange::new(range.offset, range.len);
        self.0.get(&ino).into_iter().flat_map(move |(_, changed)| changed.within(range))
    }

    fn touch(&self, ino: InodeId, attributes: &[u64]) -> bool {
        attributes.iter().any(|at| self.within(ino, byte(*at)).next().is_some())
    }
}

/// A change of `count` records of one length at equal distances, as the ranks of a parallel program make them.
#[derive(Clone, Copy, Debug)]
struct Change {
    inode: Inode,
    session: SessionId,
    at_ms: i64,
    first: ByteRange,
    stride: u64,
    count: u64,
    /// Whether it is an append that a replay has moved. `first` is where its client had put it.
    is_moved: bool,
}

impl Change {
    fn new(inode: Inode, session: SessionId, at_ms: i64, first: ByteRange) -> Self {
        Self { inode, session, at_ms, first, stride: 0, count: 1, is_moved: false }
    }

    fn touches(self, attribute: u64) -> bool {
        self.within(byte(attribute)).next().is_some()
    }

    fn empties(self) -> bool {
        self.first.intersect(DATA) == Some(DATA)
    }

    /// The bytes that it may have changed. Only the shard's rows tell where a moved append has landed.
    fn widened(self) -> Self {
        if self.is_moved { Self { first: ByteRange::between(self.first.offset, DATA.end()), ..self } } else { self }
    }

    /// Adds a range that continues the change. Returns false if it does not.
    fn extend(&mut self, range: ByteRange) -> bool {
        if self.count == 1 && range.offset == self.first.end() {
            self.first.len += range.len;
            return true;
        }
        let Some(distance) = range.offset.checked_sub(self.first.offset) else { return false };
        let follows =
            range.len == self.first.len && (self.count == 1 || self.stride.checked_mul(self.count) == Some(distance));
        if follows {
            (self.stride, self.count) = (distance / self.count, self.count + 1);
        }
        follows
    }

    /// The changed parts of `range`.
    fn within(self, range: ByteRange) -> impl Iterator<Item = ByteRange> {
        let skipped = range.offset.saturating_sub(self.first.end()).checked_div(self.stride).unwrap_or(0);
        (skipped..self.count)
            .map(move |n| ByteRange { offset: self.first.offset + n * self.stride, len: self.first.len })
            .take_while(move |record| record.offset < range.end())
            .filter_map(move |record| record.intersect(range))
    }
}

fn byte(offset: u64) -> ByteRange {
    ByteRange { offset, len: 1 }
}

/// Calls `visit` with everything of existing inodes that an operation changes, except names and times.
fn each_change(op: &MutateOp, visit: &mut dyn FnMut(InodeId, ByteRange)) {
    match op {
        MutateOp::Commit { ino, extents, .. } => extents.iter().for_each(|extent| visit(*ino, extent.range)),
        MutateOp::CommitAll { files, .. } => {
            files.iter().for_each(|file| file.extents.iter().for_each(|extent| visit(file.ino, extent.range)));
        }
        MutateOp::Fallocate { ino, range, zero: true, .. } | MutateOp::Reserve { ino, range, zero: true, .. } => {
            visit(*ino, *range)
        }
        MutateOp::CopyRange { range, to, to_offset, .. } => visit(*to, ByteRange::new(*to_offset, range.len)),
        MutateOp::Share(shared) => visit(shared.ino, shared.range),
        MutateOp::SetAttr { ino, set } => {
            let are_set = [set.mode.is_some(), set.uid.is_some(), set.gid.is_some()];
            let attributes = (ATTRIBUTES..).zip(are_set).filter(|(_, is_set)| *is_set).map(|(at, _)| byte(at));
            attributes.chain(set.size.map(|size| ByteRange::between(size, DATA.end()))).for_each(|it| visit(*ino, it));
        }
        MutateOp::SetXattr { ino, name, .. } | MutateOp::RemoveXattr { ino, name } => {
            let at = match &name[..] {
                // Each of the two rewrites the other.
                acl::ACCESS => MODE,
                acl::DEFAULT => DEFAULT_ACL,
                _ => XATTRS + (rustc_hash::FxBuildHasher.hash_one(name) >> 2),
            };
            visit(*ino, byte(at));
        }
        MutateOp::Logged { ops } => {
            // No other session can have unsent work on these.
            let made = crate::touch::made_by_client(op);
            let mut visit_older = |ino, range| {
                if !made.contains(&ino) {
                    visit(ino, range);
                }
            };
            ops.iter().for_each(|logged| each_change(&logged.op, &mut visit_older));
        }
        MutateOp::Replay(replay) => {
            let applied = replay.ops.iter().filter(|it| matches!(it.overlap, Overlap::None | Overlap::Partial));
            applied.for_each(|it| each_change(&it.logged.op, visit));
        }
        _ => {}
    }
}

fn changes_of(input: &Input, at_ms: i64) -> Vec<Change> {
    let Input::Mutate(mutation) = input else { return Vec::new() };
    let mut changes: Vec<Change> = Vec::new();
    each_change(&mutation.op, &mut |ino, range| {
        let (inode, range) = ((mutation.fs, ino), ByteRange::new(range.offset, range.len));
        if !changes.last_mut().is_some_and(|last| last.inode == inode && last.extend(range)) {
            changes.push(Change::new(inode, mutation.id.session, at_ms, range));
        }
    });
    if let MutateOp::Replay(replay) = &mutation.op {
        changes.extend(replay.ops.iter().filter_map(|it| moved(it, (mutation.fs, mutation.id.session), at_ms)));
    }
    changes
}

/// The change of an operation that is moved to its file's end.
fn moved(replayed: &ReplayedOp, (fs, session): (FsId, SessionId), at_ms: i64) -> Option<Change> {
    let (MutateOp::Commit { ino, extents, .. }, Overlap::Appended) = (&replayed.logged.op, replayed.overlap) else {
        return None;
    };
    let range = ByteRange::between(extents.first()?.range.offset, extents.last()?.range.end());
    Some(Change { is_moved: true, ..Change::new((fs, *ino), session, at_ms, range) })
}

/// The groups that the directories whose mode or group an input sets give to new inodes, before it is applied.
#[derive(Debug)]
pub struct GivenGroups(Vec<(Change, Option<u32>)>);

impl GivenGroups {
    /// Reads them from the shard.
    pub fn before<K: Kv>(shard: &Shard<K>, input: &Input) -> Self {
        let Input::Mutate(mutation) = input else { return Self(Vec::new()) };
        let mut groups = Vec::new();
        each_change(&mutation.op, &mut |ino, range| {
            if range == byte(MODE) || range == byte(GROUP) {
                let change = Change::new((mutation.fs, ino), mutation.id.session, 0, byte(GIVEN_GROUP));
                groups.push((change, given_group(shard, change.inode)));
            }
        });
        Self(groups)
    }
}

fn given_group<K: Kv>(shard: &Shard<K>, (fs, ino): Inode) -> Option<u32> {
    shard.attr(fs, ino).ok().flatten().filter(|attr| attr.mode & SETGID != 0).map(|attr| attr.gid)
}

/// What other sessions have changed in each inode since a session lost its lease on it.
#[derive(Default, Debug)]
pub struct MissedChanges {
    sets: BTreeMap<(Inode, SessionId), RangeSet>,
    ranges: usize,
    /// The files that another session has truncated to nothing.
    emptied: BTreeSet<(Inode, SessionId)>,
}

impl MissedChanges {
    pub(crate) fn begin(&mut self, inode: Inode, session: SessionId) {
        self.sets.entry((inode, session)).or_default();
        self.emptied.remove(&(inode, session));
    }

    pub(crate) fn is_emptied(&self, inode: Inode, session: SessionId) -> bool {
        self.emptied.contains(&(inode, session))
    }

    pub(crate) fn end(&mut self, inode: Inode, session: SessionId) {
        self.emptied.remove(&(inode, session));
        self.ranges -= self.sets.remove(&(inode, session)).map_or(0, |set| set.len());
    }

    /// Records an input that was applied without an error.
    pub(crate) fn record(&mut self, input: &Input) {
        if self.sets.is_empty() {
            return;
        }
        for change in changes_of(input, 0) {
            let absent = self.sets.range_mut(sessions_of(change.inode));
            for (key, missed) in absent.filter(|((_, session), _)| *session != change.session || change.is_moved) {
                self.emptied.extend(change.empties().then_some(*key));
                self.ranges -= missed.len();
                change.widened().within(EVERYTHING).for_each(|range| missed.insert(range));
                if self.ranges + missed.len() > MAX_MISSED {
                    missed.insert(EVERYTHING);
                }
                self.ranges += missed.len();
            }
        }
    }
}

fn sessions_of(inode: Inode) -> RangeInclusive<(Inode, SessionId)> {
    (inode, SessionId(0))..=(inode, SessionId(u64::MAX))
}

/// A session that is away, or is replaying its work.
#[derive(Debug)]
struct Absence {
    /// It needs the changes from the first time on, until the second.
    from_ms: i64,
    until_ms: i64,
    /// The inodes for which it may have unsent work, if the leader that let it leave knew them.
    inodes: Option<Vec<Inode>>,
}

/// A replica's recent changes. Times are those of its host's monotonic clock.
#[derive(Default, Debug)]
pub struct ChangeHistory {
    /// Each change, with the number of its inode's previous one.
    changes: VecDeque<(Change, Option<usize>)>,
    /// The number of the first of them.
    dropped: usize,
    /// The number of each inode's last change.
    latest: FxHashMap<Inode, usize>,
    /// It has every change after this time.
    complete_after_ms: i64,
    /// When an inode last changed before that, by any session but the one that replays. The replay itself moves the
    /// inode's change time, so that is read only once.
    earlier: BTreeMap<(Inode, SessionId), i64>,
    /// When a replay last found that another session had truncated its file to nothing.
    emptied: BTreeMap<(Inode, SessionId), i64>,
    /// When a session's truncation was last dropped, and the least such size. Its later writes there would mix with the data
    /// that it meant to remove.
    uncut: BTreeMap<(Inode, SessionId), (i64, u64)>,
    absences: BTreeMap<SessionId, Absence>,
}

impl ChangeHistory {
    /// An empty history, for a replica that has applied unknown entries until now.
    pub fn new(now_ms: i64) -> Self {
        Self { complete_after_ms: now_ms, ..Self::default() }
    }

    /// Learns which sessions are absent, from any input that was not refused.
    pub fn note_absences(&mut self, input: &Input, now_ms: i64) {
        let (session, for_ms, inodes) = match input {
            Input::Leave { session } => (*session, ABSENCE_MS, None),
            Input::LeaveWith { session, unsent } => (*session, ABSENCE_MS, Some(unsent.clone())),
            Input::Join { session } if self.absences.contains_key(session) => (*session, RETURN_MS, None),
            Input::Mutate(mutation) => match mutation.op {
                MutateOp::Replay(_) => (mutation.id.session, RETURN_MS, None),
                MutateOp::EndSession { session } => return drop(self.absences.remove(&session)),
                _ => return,
            },
            _ => return,
        };
        self.absences.retain(|_, absence| now_ms < absence.until_ms);
        let from_ms = self.absences.get(&session).map_or(now_ms - NOTICE_MS, |absence| absence.from_ms);
        self.absences.insert(session, Absence { from_ms, until_ms: now_ms + for_ms, inodes });
    }

    pub(crate) fn was_absent(&self, session: SessionId) -> bool {
        self.absences.contains_key(&session)
    }

    /// The inodes for which a session may have unsent work, if it has left and they are known.
    pub fn unsent_of(&self, session: SessionId) -> Option<&[(FsId, InodeId)]> {
        self.absences.get(&session)?.inodes.as_deref()
    }

    /// Records an input that was applied without an error.
    pub fn record<K: Kv>(&mut self, shard: &Shard<K>, input: &Input, before: GivenGroups, now_ms: i64) {
        let regrouped = before.0.into_iter().filter(|(change, group)| given_group(shard, change.inode) != *group);
        let regrouped = regrouped.map(|(change, _)| Change { at_ms: now_ms, ..change });
        for change in changes_of(input, now_ms).into_iter().chain(regrouped) {
            if self.changes.len() == MAX_KEPT {
                self.drop_oldest();
            }
            let previous = self.latest.insert(change.inode, self.dropped + self.changes.len());
            self.changes.push_back((change, previous));
        }
        let absences = self.absences.values().filter(|absence| now_ms < absence.until_ms);
        let needed_from_ms = absences.map(|absence| absence.from_ms).fold(now_ms - NOTICE_MS, i64::min);
        while self.changes.len() > MIN_KEPT && self.changes[0].0.at_ms < needed_from_ms {
            self.drop_oldest();
        }
        if self.changes.capacity() > 4 * self.changes.len().max(MIN_KEPT) {
            self.changes.shrink_to_fit();
            self.latest.shrink_to_fit();
        }
    }

    fn drop_oldest(&mut self) {
        let Some((Change { inode, session, at_ms, .. }, _)) = self.changes.pop_front() else { return };
        if self.latest.get(&inode) == Some(&self.dropped) {
            self.latest.remove(&inode);
        }
        (self.dropped, self.complete_after_ms) = (self.dropped + 1, at_ms);
        let replaying = self.earlier.range_mut(sessions_of(inode));
        replaying.filter(|((_, by), _)| *by != session).for_each(|(_, last)| *last = at_ms.max(*last));
    }

    /// An inode's changes from a time on, newest first.
    fn since(&self, inode: Inode, since_ms: i64) -> impl Iterator<Item = Change> {
        let numbered = |number: usize| self.changes.get(number.checked_sub(self.dropped)?).copied();
        let last = self.latest.get(&inode).copied().and_then(numbered);
        std::iter::successors(last, move |(_, previous)| previous.and_then(numbered))
            .map(|(change, _)| change)
            .take_while(move |change| change.at_ms >= since_ms)
    }

    /// Whether this is a [`RETURNING`] mark on a file that its replay has just found emptied. After a lease period the mark
    /// could be that of another outage.
    pub fn is_needless_mark(&self, Mutation { fs, id, cred, op, .. }: &Mutation, now_ms: i64) -> bool {
        let MutateOp::SetXattr { ino, .. } = op else { return false };
        let found_ms = self.emptied.get(&((*fs, *ino), id.session));
        *cred == RETURNING && found_ms.is_some_and(|found_ms| now_ms - found_ms < limits::LEASE_MS as i64)
    }

    /// If the mutation is a replay, removes or marks what conflicts. `in_flight` are the entries before it in the log
    /// that have not been applied.
    pub fn check<'a, K: Kv>(
        &mut self,
        (shard, missed): (&Shard<K>, &MissedChanges),
        mutation: &mut Mutation,
        in_flight: impl Iterator<Item = &'a Input>,
        (now_ms, wall): (i64, Timestamp),
    ) -> Result<(), ShardError> {
        let (fs, session) = (mutation.fs, mutation.id.session);
        let MutateOp::Replay(Replay { since_ms, ops }) = &mut mutation.op else { return Ok(()) };
        let mut others = Others::of(ops);
        let inodes = BTreeSet::from_iter(others.0.keys().map(|ino| (fs, *ino)));
        let recent = Vec::from_iter(inodes.iter().flat_map(|inode| self.since(*inode, *since_ms)));
        let stored = Vec::from_iter(recent.iter().copied().filter(|it| it.is_moved && it.session == session));
        let is_near = |change: &Change| inodes.contains(&change.inode);
        let pending = Vec::from_iter(in_flight.flat_map(|input| changes_of(input, now_ms)).filter(is_near));
        // The group that a directory will give is not known until the entry is applied.
        let regrouped = pending.iter().filter(|change| change.touches(MODE) || change.touches(GROUP));
        let regrouped = regrouped.map(|it| Change::new(it.inode, it.session, now_ms, byte(GIVEN_GROUP)));
        self.emptied.retain(|_, found_ms| now_ms - *found_ms < limits::LEASE_MS as i64);
        for change in recent.into_iter().chain(pending.iter().copied()).chain(regrouped) {
            // After a moved append, its own session's later offsets are wrong too.
            if change.session != session || change.is_moved {
                others.add(change);
                self.emptied.extend(change.empties().then_some(((change.inode, session), now_ms)));
            }
        }
        self.uncut.retain(|(_, of), (at_ms, _)| now_ms - *at_ms < RETURN_MS && (*of != session || *at_ms >= *since_ms));
        let cut_from = |inode, size| Change::new(inode, session, now_ms, ByteRange::between(size, DATA.end()));
        for &inode in &inodes {
            self.uncut.get(&(inode, session)).into_iter().for_each(|(_, size)| others.add(cut_from(inode, *size)));
        }
        // A directory's change time also moves with its entries, so only recorded changes count here.
        let restricted = Vec::from_iter(ops.iter_mut().map(|replayed| restrict_heir(&mut replayed.logged.op, &others)));
        if self.earlier.len() > MAX_EARLIER {
            self.earlier.clear();
        }
        let millis = |time: Timestamp| time.secs.saturating_mul(1000).saturating_add((time.nanos / 1_000_000).into());
        for inode in inodes {
            let age_ms = shard.attr(fs, inode.1)?.map(|attr| millis(wall).saturating_sub(millis(attr.ctime)));
            let changed_ms = age_ms.map_or(i64::MIN, |age_ms| now_ms.saturating_sub(age_ms));
            let at_ms = *self.earlier.entry((inode, session)).or_insert(changed_ms.min(self.complete_after_ms));
            if at_ms >= *since_ms {
                match missed.sets.get(&(inode, session)) {
                    Some(missed) => others.add_missed(inode.1, missed),
                    None => others.add(Change::new(inode, session, at_ms, EVERYTHING)),
                }
            }
        }
        let mut room = limits::EXTENTS_PER_MESSAGE;
        for (replayed, is_restricted) in ops.iter_mut().zip(restricted) {
            if replayed.overlap == Overlap::Appended {
                omit_stored(&mut replayed.logged.op, &stored);
            }
            replayed.overlap = if is_restricted { Overlap::Partial } else { overlap(replayed, &others, &mut room) };
            if let Some(change) = moved(replayed, (fs, session), now_ms) {
                others.add(change);
            }
            if let (MutateOp::SetAttr { ino, set }, Overlap::Whole) = (&replayed.logged.op, replayed.overlap)
                && let Some(size) = set.size
            {
                let uncut = self.uncut.entry(((fs, *ino), session)).or_insert((now_ms, size));
                *uncut = (now_ms, size.min(uncut.1));
                others.add(cut_from((fs, *ino), size));
            }
            keep_rights(replayed, &others, |ino| {
                shard.view(wall).inode(fs, ino).ok().flatten().is_some_and(|inode| inode.frozen)
            });
        }
        Ok(())
    }
}

/// Lets an operation pass the checks that it passed when it ran. A frozen inode still refuses it.
fn keep_rights(replayed: &mut ReplayedOp, others: &Others, is_frozen: impl Fn(InodeId) -> bool) {
    // Only the superuser passes the checks of ownership, which a new owner or sticky bit can fail.
    let may_need_root = replayed.inodes().any(|ino| others.touch(ino, &[MODE, USER]));
    let gets_root = may_need_root && !replayed.inodes().any(is_frozen);
    let LoggedOp { cred, op, .. } = &mut replayed.logged;
    if let MutateOp::SetAttr { ino, set } = op {
        // A later `chown` would have cleared the set-id bits.
        if others.touch(*ino, &[USER]) {
            set.mode = set.mode.map(|mode| mode & !0o6000);
        }
        set.drop_privileges |= gets_root && cred.uid != 0 && set.size.is_some();
    }
    if cred.uid != 0 {
        let makes_inode = matches!(op, MutateOp::Create { .. } | MutateOp::Mkdir { .. });
        *cred = if gets_root && !makes_inode { Cred::ROOT } else { std::mem::take(cred).checked_by_kernel() };
    }
}

/// Takes the data out of an append that an earlier replay has `stored`. A client that has missed the reply sends it again.
fn omit_stored(op: &mut MutateOp, stored: &[Change]) {
    if let MutateOp::Commit { ino, extents, size_at_least, .. } = op
        && crate::data::extents::check(extents).is_ok()
    {
        let ranges = |range| stored.iter().filter(|it| it.inode.1 == *ino).flat_map(|it| it.within(range)).collect();
        *extents = extents.iter().flat_map(|it| outside(it, ranges(it.range))).collect();
        *size_at_least = extents.last().map_or(0, |last| last.range.end());
    }
}

/// Leaves a new inode to its owner alone if another session has changed what it inherits from its directory: the group
/// or the default ACL. Its mode was chosen for other users. Returns whether it has lost permissions.
fn restrict_heir(op: &mut MutateOp, others: &Others) -> bool {
    if matches!(op, MutateOp::Create { node: NewNode::Symlink(_), .. }) {
        return false;
    }
    let (MutateOp::Create { parent, mode, .. } | MutateOp::Mkdir { parent, mode, .. }) = op else { return false };
    let restricts = mode.mode & 0o077 != 0 && others.touch(*parent, &[GIVEN_GROUP, DEFAULT_ACL]);
    if restricts {
        mode.mode &= !0o077;
    }
    restricts
}

/// Compares an operation with the other sessions' changes. A commit loses the bytes that they have changed, unless it
/// appends. The log entry has `room` for so many more extents.
fn overlap(replayed: &mut ReplayedOp, others: &Others, room: &mut usize) -> Overlap {
    let changed = |ino, range| others.within(ino, range);
    let mut overlaps = replayed.named.victim.is_some_and(|victim| changed(victim, DATA).next().is_some());
    each_change(&replayed.logged.op, &mut |ino, range| overlaps |= changed(ino, range).next().is_some());
    match &mut replayed.logged.op {
        // It would add zeros to what the other session has left.
        MutateOp::Reserve { ino, keep_size: false, .. } if others.touch(*ino, &[SIZE]) => Overlap::Whole,
        _ if !overlaps => Overlap::None,
        MutateOp::Commit { ino, extents, size_at_least, .. } if crate::data::extents::check(extents).is_ok() => {
            if replayed.overlap == Overlap::Appended {
                return Overlap::Appended;
            }
            let (before, most) = (extents.len(), extents.len() + *room);
            let parts = extents.iter().flat_map(|it| outside(it, changed(*ino, it.range).collect()));
            *extents = parts.take(most + 1).collect();
            if extents.len() > most {
                // The entry could not be replicated. An empty extent is refused as invalid, and the client then sends less.
                *extents = vec![Extent { range: ByteRange::default(), location: Location::Hole }];
            }
            *room -= extents.len().saturating_sub(before);
            *size_at_least = extents.last().map_or(0, |last| last.range.end());
            if extents.is_empty() { Overlap::Whole } else { Overlap::Partial }
        }
        _ => Overlap::Whole,
    }
}

/// The parts of an extent outside these ranges.
pub fn outside(extent: &Extent, mut ranges: Vec<ByteRange>) -> Vec<Extent> {
    ranges.sort_unstable();
    let (mut parts, mut at) = (Vec::new(), extent.range.offset);
    for range in ranges {
        parts.extend(extent.clip(ByteRange::between(at, range.offset)));
        at = at.max(range.end());
    }
    parts.extend(extent.clip(ByteRange::between(at, extent.range.end())));
    parts
}
