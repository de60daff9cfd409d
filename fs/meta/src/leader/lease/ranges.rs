//! Range leases, which let several sessions buffer writes to disjoint parts of one file.
//!
//! A file becomes *shared* when several sessions have committed to it a few times and none has read it meanwhile. Its
//! writers then get byte ranges instead of the exclusive lease. A range lease caches no attributes, and all of a
//! session's ranges on a file are revoked together.
//!
//! Invariants:
//!
//! * Sessions' ranges are disjoint, and are granted only while the file has no other lease.
//! * A request to write is answered only when no other session holds any of its bytes, even if it is refused. Earlier
//!   overlapping writes are thus committed, and a commit itself never waits for a range lease. Otherwise two sessions
//!   could wait for each other's flush.
//! * Every other read or change of the file waits until all range leases are released, including its own session's.

use std::collections::BTreeMap;

use forebay_types::{ByteRange, FsId, LeaseMode, SessionId, limits};

use super::flush::inodes_of;
use super::taken::{Entries, TakenBytes, stride_of};
use super::{CONTENTION_NS, Inode, LeaseTable, Nanos};

/// A file is shared after this many commits without a read. Fewer would penalise programs that both read and write.
const SHARED_AFTER_COMMITS: u32 = 8;
/// A session that has this many entries in a file's table must flush the file and start over.
const MAX_ENTRIES_PER_HOLDER: usize = 1 << 16;
/// So must one that has this many strided records, because its client stores each of them.
const MAX_RECORDS_PER_HOLDER: usize = 1 << 20;

/// The result of requesting a range lease.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RangeGrant {
    /// The file is not shared, so the rules of the exclusive lease apply.
    NotShared,
    /// Conflicting leases are being revoked; try again later.
    Wait,
    /// The session holds these ranges. If there are none, it must write through.
    Granted(Vec<ByteRange>),
}

/// The files that sessions have recently asked to write, and their range leases.
#[derive(Default, Debug)]
pub(super) struct SharedFiles {
    files: BTreeMap<Inode, SharedFile>,
    /// The total number of entries in the files' tables.
    ranges: usize,
}

#[derive(Default, Debug)]
struct SharedFile {
    holders: BTreeMap<SessionId, RangeHolder>,
    taken: TakenBytes,
    commits: Commits,
    /// All holders are being revoked, and `taken` may be incomplete.
    is_ending: bool,
    asked_at: Nanos,
}

/// The commits to a file since it was last read.
#[derive(Default, Debug)]
struct Commits {
    count: u32,
    first_by: Option<SessionId>,
    by_several: bool,
}

#[derive(Default, Debug)]
struct RangeHolder {
    entries: Entries,
    /// The number of the pending revocation, if any.
    revocation: Option<u64>,
}

impl SharedFile {
    /// Grants `needed`, which no other session holds, and `ahead` up to the first byte that another one holds.
    fn grant(&mut self, session: SessionId, needed: ByteRange, ahead: &[ByteRange]) -> Vec<ByteRange> {
        let ahead = ahead.iter().take(limits::RANGES_AHEAD).map(|range| ByteRange::new(range.offset, range.len));
        let ahead: Vec<ByteRange> = ahead.collect();
        let (entries, stride) = (&mut self.holders.entry(session).or_default().entries, stride_of(&ahead));
        let mut granted = Vec::new();
        for wanted in ahead {
            let got = self.taken.take(wanted, stride, (session, entries));
            granted.extend((!got.is_empty()).then_some(got));
            if got != wanted {
                break;
            }
        }
        // This comes last, because it is usually a part of the first record and then takes no entry.
        let got = self.taken.take(needed, None, (session, entries));
        granted.splice(0..0, (!got.is_empty()).then_some(got));
        if entries.is_empty() && granted.is_empty() && !self.is_ending {
            self.holders.remove(&session);
        }
        granted
    }

    fn entries_of(&self, session: SessionId) -> usize {
        self.holders.get(&session).map_or(0, |holder| holder.entries.len())
    }
}

impl SharedFiles {
    fn holder(&self, inode: Inode, session: SessionId) -> Option<&RangeHolder> {
        self.files.get(&inode)?.holders.get(&session)
    }

    /// The range leases on a filesystem's files.
    pub(super) fn holders_in(&self, fs: FsId) -> impl Iterator<Item = (Inode, SessionId)> {
        let files = self.files.range(inodes_of(fs));
        files.flat_map(|(inode, file)| file.holders.keys().map(move |session| (*inode, *session)))
    }

    /// The files in which a session holds ranges.
    pub(super) fn held_by(&self, session: SessionId) -> impl Iterator<Item = Inode> {
        self.files.iter().filter(move |(_, file)| file.holders.contains_key(&session)).map(|(inode, _)| *inode)
    }

    /// Whether the session's range lease on a file is being revoked.
    pub(super) fn is_being_revoked(&self, inode: Inode, session: SessionId) -> bool {
        self.holder(inode, session).is_some_and(|holder| holder.revocation.is_some())
    }

    fn remove(&mut self, inode: Inode, session: SessionId) {
        let Some(file) = self.files.get_mut(&inode) else { return };
        let Some(holder) = file.holders.remove(&session) else { return };
        self.ranges -= holder.entries.len();
        file.taken.remove(holder.entries);
        file.is_ending &= !file.holders.is_empty();
    }
}

impl LeaseTable {
    fn remove_ranges(&mut self, inode: Inode, session: SessionId) {
        self.shared.remove(inode, session);
        self.note_inode(inode);
    }

    /// Drops all range leases of a session.
    pub(super) fn remove_ranges_of(&mut self, session: SessionId) {
        for inode in Vec::from_iter(self.shared.held_by(session)) {
            self.remove_ranges(inode, session);
        }
    }

    /// Handles a release. Only a complete one that responds to the pending revocation ends a range lease.
    pub(super) fn give_ranges(&mut self, session: SessionId, inode: Inode, keep: Option<LeaseMode>, number: u64) {
        if keep.is_none() && self.shared.holder(inode, session).is_some_and(|own| own.revocation == Some(number)) {
            self.remove_ranges(inode, session);
        }
    }

    /// The number of table entries that range leases take. Records at equal distances share one.
    pub fn range_entries(&self) -> usize {
        self.shared.ranges
    }

    /// Whether any session holds a range lease on a file, even one being revoked.
    pub fn has_ranges(&self, inode: Inode) -> bool {
        self.shared.files.get(&inode).is_some_and(|file| !file.holders.is_empty())
    }

    /// Whether the session holds a range lease on a file, even one being revoked.
    pub fn holds_ranges(&self, inode: Inode, session: SessionId) -> bool {
        self.shared.holder(inode, session).is_some()
    }

    /// Requests a lease on `needed`, for which other leases are revoked, and on as much of `ahead` as is free.
    pub fn ranges(
        &mut self,
        inode: Inode,
        session: SessionId,
        (needed, ahead): (ByteRange, &[ByteRange]),
        now: Nanos,
    ) -> RangeGrant {
        if !self.may_hold(session, now) {
            self.end_sharing(inode, now);
            return RangeGrant::NotShared;
        }
        let needed = ByteRange::new(needed.offset, needed.len);
        let file = self.shared.files.entry(inode).or_default();
        file.asked_at = now;
        if !file.commits.by_several || file.commits.count < SHARED_AFTER_COMMITS {
            return RangeGrant::NotShared;
        }
        for other in file.taken.others(needed, session) {
            self.revoke_ranges(inode, other, now);
        }
        // This includes the requester, whose cached attributes and pages the other writers would make stale.
        for holder in self.holders_of(inode) {
            self.revoke(inode, holder, None, now);
        }
        let is_taken = self.shared.files.get(&inode).is_some_and(|file| !file.taken.others(needed, session).is_empty());
        if is_taken || !self.holders_of(inode).is_empty() {
            self.note_obstacle(inode);
            return RangeGrant::Wait;
        }
        let has_too_many = |own: &RangeHolder| {
            own.entries.len() >= MAX_ENTRIES_PER_HOLDER || own.entries.records >= MAX_RECORDS_PER_HOLDER
        };
        let is_full = self.shared.ranges >= self.limit();
        if is_full || self.shared.holder(inode, session).is_some_and(has_too_many) {
            self.revoke_ranges(inode, session, now);
        }
        if is_full || self.shared.holder(inode, session).is_some_and(|own| own.revocation.is_some()) {
            return RangeGrant::Granted(Vec::new());
        }
        let file = self.shared.files.entry(inode).or_default();
        let before = file.entries_of(session);
        let granted = file.grant(session, needed, ahead);
        self.shared.ranges += file.entries_of(session) - before;
        RangeGrant::Granted(granted)
    }

    /// The sessions that hold a shared or exclusive lease on an inode.
    fn holders_of(&self, inode: Inode) -> Vec<SessionId> {
        self.inodes.get(&inode).map(|leases| leases.holders.keys().copied().collect()).unwrap_or_default()
    }

    /// Records an applied commit. A session that got some of its bytes since the writer asked is revoked, because its
    /// kernel may cache them.
    pub fn committed(&mut self, inode: Inode, session: SessionId, bytes: impl Iterator<Item = ByteRange>, now: Nanos) {
        let Some(file) = self.shared.files.get_mut(&inode).filter(|file| !file.is_ending) else { return };
        let commits = &mut file.commits;
        commits.count = commits.count.saturating_add(1);
        commits.by_several |= *commits.first_by.get_or_insert(session) != session;
        let others: Vec<SessionId> =
            bytes.flat_map(|range| file.taken.others(ByteRange::new(range.offset, range.len), session)).collect();
        others.into_iter().for_each(|other| self.revoke_ranges(inode, other, now));
    }

    /// Revokes all range leases on a file, for a read or a change that is not a commit. No more are granted until its
    /// writers have committed several times again, so the caller gets its turn.
    pub fn end_sharing(&mut self, inode: Inode, now: Nanos) {
        let Some(file) = self.shared.files.get_mut(&inode) else { return };
        file.commits = Commits::default();
        file.is_ending = !file.holders.is_empty();
        let holders: Vec<SessionId> = file.holders.keys().copied().collect();
        holders.into_iter().for_each(|holder| self.revoke_ranges(inode, holder, now));
    }

    /// Revokes a session's ranges of a file, if it has any. A silent session loses them at once.
    pub fn revoke_ranges(&mut self, inode: Inode, session: SessionId, now: Nanos) {
        if !self.holds_ranges(inode, session) {
            return;
        }
        if self.is_silent(session, now) {
            return self.drop_silent(inode, session);
        }
        if self.shared.is_being_revoked(inode, session) {
            return;
        }
        let number = self.queue_revocation(session, inode, (LeaseMode::Exclusive, None));
        if let Some(holder) = self.shared.files.get_mut(&inode).and_then(|file| file.holders.get_mut(&session)) {
            holder.revocation = number;
        }
    }

    /// Takes a file's ranges from a silent session, which must then register again and so learns of the loss.
    fn drop_silent(&mut self, inode: Inode, session: SessionId) {
        self.drop_member(session);
        self.remove_ranges(inode, session);
    }

    /// Replaces the range leases of a session that has just registered with those on `kept`. A registration does not
    /// say which bytes they cover, so they are revoked, and until then exclude every new write.
    pub(super) fn reclaim_ranges(&mut self, session: SessionId, kept: &[Inode], now: Nanos) {
        self.remove_ranges_of(session);
        for inode in kept {
            self.shared.files.entry(*inode).or_default().holders.insert(session, RangeHolder::default());
            self.end_sharing(*inode, now);
        }
    }

    /// Drops the revoked range leases of silent sessions, and returns those sessions. A silent session keeps the ranges
    /// that no other one wants, so that it can still commit its data when it returns.
    pub(super) fn expire_ranges(&mut self, now: Nanos) -> Vec<SessionId> {
        let mut late = Vec::new();
        for (inode, file) in &self.shared.files {
            let revoked = file.holders.iter().filter(|(_, holder)| holder.revocation.is_some());
            late.extend(revoked.map(|(session, _)| (*inode, *session)));
        }
        late.retain(|(_, session)| self.is_silent(*session, now));
        late.iter().for_each(|(inode, session)| self.drop_silent(*inode, *session));
        self.shared.files.retain(|_, file| !file.holders.is_empty() || now < file.asked_at + CONTENTION_NS);
        late.into_iter().map(|(_, session)| session).collect()
    }
}

#[cfg(test)]
#[path = "ranges_tests.rs"]
mod tests;
