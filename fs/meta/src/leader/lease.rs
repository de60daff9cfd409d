//! The lease table: which session may cache which inode. It lives only in the shard leader's memory.
//!
//! A *shared* lease lets a session cache an inode's attributes, and a directory's entries or a file's data, until the
//! lease is revoked. An *exclusive* lease also lets it buffer writes to a file (write-back) or changes to a directory
//! (*delegation*). Leases are valid for [`limits::LEASE_MS`] after the leader last heard from the session. A session
//! that is silent for longer loses them and must register again before any other request.
//!
//! The leader's shell calls the table as follows, under the same lock as reading and applying the shard's state:
//!
//! * Before replying to a read: [`LeaseTable::may_read`] until it returns true, then [`LeaseTable::share`].
//! * Before proposing a mutation: [`LeaseTable::claim`] for each inode it names until all succeed, and
//!   [`LeaseTable::unclaim`] after it is applied. Claims are valid only in the table's [term](LeaseTable::term). If the
//!   term has changed, the mutation is not proposed and there is nothing to unclaim.
//! * After applying an entry: [`LeaseTable::changed`] with the changed inodes. The reply, and anything else that would
//!   reveal the change, waits until [`LeaseTable::settled`].
//! * A new leader starts with [`LeaseTable::new`] and serves only registrations while [`LeaseTable::awaits`] is true.
//!
//! A session whose lease is being revoked may see the change before it releases the lease, because its kernel may be
//! unable to invalidate its cache until it has that reply. The change is not complete at that point.
//!
//! Contended directories are not leased, but may be cached for a [short TTL](short_ttl). The writers of
//! a file that several sessions write get [range leases](ranges), and the sessions that create files in one directory
//! a lease on its [permissions]. A table that is nearly full [evicts](eviction) its oldest leases. The table reports
//! its changes as [news], so that the shell wakes only the requests that they concern.
//!
//! Invariants: an exclusive lease excludes all other sessions' leases on the inode. No session sees a change while
//! another session's lease still covers the old state. Every wait ends when the leases it waits for expire.

mod closes;
mod crowds;
mod eviction;
mod flush;
mod holders;
mod news;
mod permissions;
mod ranges;
mod registration;
mod revocation;
mod short_ttl;
mod taken;
mod time_slices;
mod unsent;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use forebay_types::{FsId, InodeId, LeaseMode, SessionId, limits};
use forebay_wire::lease::Revoke;

use crate::MissedChanges;
pub use closes::Inquiry;
use flush::Flush;
use holders::{Census, Holder};
pub use news::News;
pub use ranges::RangeGrant;
use ranges::SharedFiles;
pub use revocation::Barrier;
use revocation::PendingRevocation;
use time_slices::HandoverCredit;

/// An inode of a filesystem.
pub type Inode = (FsId, InodeId);

/// Nanoseconds of a monotonic clock.
type Nanos = u64;

const LEASE_NS: Nanos = limits::LEASE_MS * 1_000_000;
/// An inode is contended if it is revoked twice within this time.
const CONTENTION_NS: Nanos = 5_000_000_000;
/// How long a contended inode is not leased at first. The time doubles with each further contention, up to five times.
const COOL_DOWN_NS: Nanos = 1_000_000_000;
/// The limit on leases per shard, unless [another one](LeaseTable::with_limit) is set.
pub const DEFAULT_MAX_LEASES: usize = 1 << 20;

/// The result of requesting an exclusive lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exclusive {
    /// The session holds the lease.
    Granted,
    /// Conflicting leases are being revoked; try again later.
    Wait,
    /// The file is contended or the table is full: write through instead.
    Refused,
}

/// An exclusive lease that a session reclaims when it registers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Claim {
    /// The file.
    pub inode: Inode,
    /// Whether the lease is still valid by the session's clock.
    pub good: bool,
    /// Whether the file is unchanged from the version that the session has cached.
    pub unchanged: bool,
    /// Whether it is a range lease instead.
    pub ranges: bool,
}

/// The leases of one shard, by session and by inode, and their pending revocations.
#[derive(Default, Debug)]
pub struct LeaseTable {
    members: BTreeMap<SessionId, Member>,
    inodes: BTreeMap<Inode, Leases>,
    shared: SharedFiles,
    flushes: BTreeMap<FsId, Flush>,
    unsent: BTreeMap<SessionId, unsent::Unsent>,
    /// For the replays of those sessions.
    pub missed: MissedChanges,
    /// Sessions that may hold an earlier leader's leases and have not confirmed a registration with this one. They are
    /// waited for until `awaited_until`.
    awaited: BTreeSet<SessionId>,
    awaited_until: Nanos,
    /// The leadership term that this table belongs to.
    term: u64,
    /// The last registration number issued.
    introductions: u64,
    /// The last change number issued.
    changes: u64,
    /// See [`Self::era`].
    era: u64,
    census: Census,
    /// The limit on the number of leases, if not the default.
    most: Option<usize>,
    /// Changes since they were last taken; `None` unless the shell collects them.
    news: Option<News>,
    /// When idle inodes were last dropped from the table.
    tidied_at: Nanos,
    /// Inodes that changed while a short TTL was outstanding, and when that TTL expires.
    outlived: BTreeMap<Inode, Nanos>,
    /// The names in each directory that in-flight requests rename or remove, once for each request.
    moving: BTreeMap<Inode, Vec<Bytes>>,
    crowds: crowds::Crowds,
}

#[derive(Debug)]
struct Member {
    /// The session's own attempt number for this registration.
    attempt: u64,
    number: u64,
    registered_at: Nanos,
    until: Nanos,
    /// Whether the session is granted leases.
    takes_leases: bool,
    /// The number of the last revocation queued in `revokes`.
    told: u64,
    revokes: VecDeque<Revoke>,
    questions: BTreeMap<Inode, closes::Questions>,
    inodes: BTreeSet<Inode>,
}

#[derive(Default, Debug)]
struct Leases {
    /// Changed only by [`LeaseTable::set_holder`], which also keeps the two counts.
    holders: BTreeMap<SessionId, Holder>,
    /// The holders of an exclusive lease. There are several only while sessions register with a new leader.
    writers: u32,
    /// The holders that readers must [wait for](Holder::is_awaited).
    awaited: u32,
    /// In-flight mutations, during which no session gets a new exclusive lease.
    claims: u32,
    /// When a lease on the inode was last revoked.
    revoked_at: Option<Nanos>,
    /// The session whose own operation caused that revocation, if no other session had a lease.
    revoked_by_holder: Option<SessionId>,
    contention_count: u32,
    cool_until: Nanos,
    time_slices: HandoverCredit,
    /// When the inode last changed; determines the short TTL while it is contended.
    changed_at: Nanos,
    /// When the last outstanding short TTL expires.
    ttl_until: Nanos,
    /// When a split of the directory was last [proposed](LeaseTable::proposes_split).
    split_proposed_at: Option<Nanos>,
}

impl Leases {
    fn is_idle(&self, now: Nanos) -> bool {
        self.holders.is_empty()
            && self.claims == 0
            && now >= self.cool_until
            && self.revoked_at.is_none_or(|at| now >= at + CONTENTION_NS)
    }
}

impl LeaseTable {
    /// Creates the table for a new term. `sessions` may still hold leases from earlier leaders.
    pub fn new(term: u64, sessions: impl IntoIterator<Item = SessionId>, now: Nanos) -> Self {
        Self {
            awaited: sessions.into_iter().collect(),
            awaited_until: now + LEASE_NS,
            term,
            // Numbers start from the term, so that no two leaders issue the same one.
            introductions: term << 32,
            era: term << 32,
            ..Self::default()
        }
    }

    /// Sets the limit on the number of leases.
    #[must_use]
    pub fn with_limit(self, most: usize) -> Self {
        Self { most: Some(most), ..self }
    }

    /// The leadership term that this table belongs to; 0 if there is none.
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Drops the leases of sessions that have been silent for too long, and returns those sessions.
    pub fn expire(&mut self, now: Nanos) -> Vec<SessionId> {
        let late = self.members.iter().filter(|(_, member)| member.until <= now && !member.inodes.is_empty());
        let mut late: Vec<SessionId> = late.map(|(session, _)| *session).collect();
        late.iter().for_each(|session| self.drop_member(*session));
        late.extend(self.expire_ranges(now));
        self.make_room(now);
        self.outlived.retain(|_, until| now < *until);
        if now >= self.tidied_at + LEASE_NS {
            self.tidied_at = now;
            self.inodes.retain(|_, leases| !leases.is_idle(now));
            self.crowds.expire(now);
        }
        late
    }

    /// Whether the inode's stored state may be returned to `session` now: no other session holds it exclusively or
    /// still caches an older state. Another session's exclusive lease is revoked down to a shared one, and all range
    /// leases are revoked.
    pub fn may_read(&mut self, inode: Inode, session: SessionId, now: Nanos) -> bool {
        self.end_sharing(inode, now);
        self.may_write(inode, session, now)
    }

    /// [`Self::may_read`] for a writer of a file that is not shared. It does not count as a read.
    pub fn may_write(&mut self, inode: Inode, session: SessionId, now: Nanos) -> bool {
        if let Some(writer) = self.other_writer(inode, session) {
            self.revoke(inode, writer, Some(LeaseMode::Shared), now);
        }
        let may = self.is_current(inode, session, now);
        if !may {
            self.note_obstacle(inode);
        }
        may
    }

    /// [`Self::may_read`] without revoking anything.
    pub fn is_current(&self, inode: Inode, session: SessionId, now: Nanos) -> bool {
        if self.has_stale_ttl(inode, now) || self.has_ranges(inode) {
            return false;
        }
        self.others_are_current(inode, session) && self.permissions_are_current(inode, session)
    }

    /// Whether no other session writes the inode, or has yet to drop an older state of it.
    fn others_are_current(&self, inode: Inode, session: SessionId) -> bool {
        let Some(leases) = self.inodes.get(&inode).filter(|leases| leases.writers + leases.awaited > 0) else {
            return true;
        };
        let own = leases.holders.get(&session);
        leases.writers == u32::from(own.is_some_and(Holder::writes))
            && leases.awaited == u32::from(own.is_some_and(Holder::is_awaited))
    }

    /// Whether the inode's stored state is complete enough to return to `session`: like `is_current`, but the session
    /// itself must not hold an exclusive lease either, since its own state would be newer.
    pub fn is_complete(&self, inode: Inode, session: SessionId, now: Nanos) -> bool {
        self.is_current(inode, session, now) && !self.writes_behind(inode, session)
    }

    /// The holder of an exclusive lease other than `session`, if any.
    fn other_writer(&self, inode: Inode, session: SessionId) -> Option<SessionId> {
        let mut holders = self.inodes.get(&inode).filter(|leases| leases.writers > 0)?.holders.iter();
        holders
            .find(|(holder, state)| **holder != session && state.mode == LeaseMode::Exclusive)
            .map(|(holder, _)| *holder)
    }

    /// Whether the session's own lease on the inode is being revoked.
    pub fn is_being_revoked(&self, inode: Inode, session: SessionId) -> bool {
        self.revocation(inode, session).is_some()
    }

    fn revocation(&self, inode: Inode, session: SessionId) -> Option<PendingRevocation> {
        self.inodes.get(&inode)?.holders.get(&session)?.revocation
    }

    /// Whether a session is registered and takes leases and locks.
    pub fn wants_leases(&self, session: SessionId) -> bool {
        self.members.get(&session).is_some_and(|member| member.takes_leases)
    }

    /// Whether a session can be granted leases.
    fn may_hold(&self, session: SessionId, now: Nanos) -> bool {
        self.wants_leases(session) && !self.is_silent(session, now)
    }

    /// Grants a shared lease to go with a reply. Returns the mode that the session now holds, or `None` if it may not
    /// cache the inode. Call only after [`Self::may_read`].
    pub fn share(&mut self, inode: Inode, session: SessionId, now: Nanos) -> Option<LeaseMode> {
        self.share_as(inode, session, LeasePriority::UnlessContended, now)
    }

    /// [`Self::share`], even if the file is contended.
    pub fn share_contended(&mut self, inode: Inode, session: SessionId, now: Nanos) -> Option<LeaseMode> {
        self.share_as(inode, session, LeasePriority::Required, now)
    }

    fn share_as(&mut self, inode: Inode, session: SessionId, priority: LeasePriority, now: Nanos) -> Option<LeaseMode> {
        if !self.may_hold(session, now) || self.has_ranges(inode) {
            return None;
        }
        if let Some(leases) = self.inodes.get(&inode) {
            if let Some(holder) = leases.holders.get(&session) {
                return holder.revocation.is_none().then_some(holder.mode);
            }
            let cool = now < leases.cool_until && priority != LeasePriority::Required;
            if cool || leases.awaited > 0 {
                return None;
            }
        }
        if priority != LeasePriority::Required && self.is_full_for(LeaseMode::Shared) {
            return None;
        }
        self.hold(session, inode, LeaseMode::Shared);
        Some(LeaseMode::Shared)
    }

    /// Whether the session holds a lease on the inode, including one being revoked.
    pub fn holds(&self, inode: Inode, session: SessionId) -> bool {
        self.inodes.get(&inode).is_some_and(|leases| leases.holders.contains_key(&session))
    }

    /// The mode of the session's lease on the inode, unless it is being revoked. Used for inodes that the session
    /// changed.
    #[must_use]
    pub fn has(&self, inode: Inode, session: SessionId) -> Option<LeaseMode> {
        let holder = self.inodes.get(&inode)?.holders.get(&session)?;
        holder.revocation.is_none().then_some(holder.mode)
    }

    /// Requests an exclusive lease. `priority` says whether other leases may be revoked for it, and whether it is granted
    /// on a contended file.
    pub fn exclusive(&mut self, inode: Inode, session: SessionId, priority: LeasePriority, now: Nanos) -> Exclusive {
        if priority != LeasePriority::Required && self.is_full_for(LeaseMode::Exclusive) {
            return Exclusive::Refused;
        }
        let outcome = self.exclusive_over_limit(inode, session, priority, now);
        if outcome == Exclusive::Wait {
            self.note_obstacle(inode);
        }
        outcome
    }

    /// Grants the exclusive lease on an inode that the session created under a delegation. The session may have further
    /// unsent changes, which no other session may miss, so the lease is granted even if the table is full, and is then
    /// revoked at once.
    ///
    /// Returns false if it is not granted: the session was silent, its lease is being revoked, or another session has
    /// accessed the inode since.
    pub fn made(&mut self, inode: Inode, session: SessionId, now: Nanos) -> bool {
        let is_full = self.is_full_for(LeaseMode::Exclusive);
        let has = self.exclusive_over_limit(inode, session, LeasePriority::IfFree, now) == Exclusive::Granted;
        if has && is_full {
            self.revoke(inode, session, None, now);
        }
        has
    }

    /// [`Self::exclusive`], ignoring the limit on leases.
    fn exclusive_over_limit(
        &mut self,
        inode: Inode,
        session: SessionId,
        priority: LeasePriority,
        now: Nanos,
    ) -> Exclusive {
        if !self.may_hold(session, now) || self.has_ranges(inode) {
            return Exclusive::Refused;
        }
        let leases = self.inodes.entry(inode).or_default();
        let cool = now < leases.cool_until && priority != LeasePriority::Required;
        match leases.holders.get(&session) {
            // The release waits for the session's own requests, so waiting here would deadlock.
            Some(Holder { revocation: Some(revocation), .. })
                if revocation.is_blocked && priority == LeasePriority::TimeSliced =>
            {
                return Exclusive::Refused;
            }
            Some(Holder { revocation: Some(_), .. }) => return Exclusive::Wait,
            Some(Holder { mode: LeaseMode::Exclusive, .. }) => return Exclusive::Granted,
            _ => {}
        }
        if cool {
            return Exclusive::Refused;
        }
        let is_claimed = leases.claims > 0;
        // The holder of a delegation changes the directory's permissions without telling the shard.
        let mut others = self.other_holders(inode, session);
        if self.census.permission_leases > 0 {
            others.extend(self.other_holders(permissions::key(inode), session));
        }
        if others.is_empty() && !is_claimed {
            self.hold(session, inode, LeaseMode::Exclusive);
            return Exclusive::Granted;
        }
        if priority == LeasePriority::IfFree {
            return Exclusive::Refused;
        }
        if others.iter().any(|(key, other)| !self.is_being_revoked(*key, *other))
            && let Some(leases) = self.inodes.get_mut(&inode)
        {
            if priority == LeasePriority::TimeSliced {
                leases.time_slices.wants(session);
            }
            leases.note_revocation(now);
        }
        others.into_iter().for_each(|(key, other)| self.revoke(key, other, None, now));
        Exclusive::Wait
    }

    fn other_holders(&self, inode: Inode, session: SessionId) -> Vec<(Inode, SessionId)> {
        let holders = self.inodes.get(&inode).into_iter().flat_map(|leases| leases.holders.keys());
        holders.filter(|holder| **holder != session).map(|holder| (inode, *holder)).collect()
    }

    /// Admits a mutation that names the inode, if no other session holds it exclusively; otherwise revokes that lease
    /// and returns false. After success, no new exclusive lease is granted until [`Self::unclaim`].
    /// Range leases are revoked and waited for too.
    pub fn claim(&mut self, inode: Inode, session: SessionId, now: Nanos) -> bool {
        self.end_sharing(inode, now);
        if self.has_ranges(inode) {
            self.note_obstacle(inode);
            return false;
        }
        self.claim_for_commit(inode, session, now)
    }

    /// [`Self::claim`] for a commit of written data, which does not wait for range leases.
    pub fn claim_for_commit(&mut self, inode: Inode, session: SessionId, now: Nanos) -> bool {
        self.claim_from(inode, self.other_writer(inode, session), None, now)
    }

    /// [`Self::claim`] on a directory for a transaction step. The directory must not be delegated to any session,
    /// including the step's originator, which may not know of the step. Shared leases are kept.
    pub fn claim_undelegated(&mut self, inode: Inode, now: Nanos) -> bool {
        let holders = self.inodes.get(&inode).filter(|leases| leases.writers > 0).map(|leases| &leases.holders);
        let writer = holders.and_then(|all| all.iter().find(|(_, holder)| holder.mode == LeaseMode::Exclusive));
        self.claim_from(inode, writer.map(|(session, _)| *session), Some(LeaseMode::Shared), now)
    }

    fn claim_from(&mut self, inode: Inode, writer: Option<SessionId>, keep: Option<LeaseMode>, now: Nanos) -> bool {
        let leases = self.inodes.entry(inode).or_default();
        match writer {
            None => {
                leases.claims += 1;
                true
            }
            Some(writer) => {
                if leases.holders.get(&writer).is_some_and(|holder| holder.revocation.is_none()) {
                    leases.note_revocation(now);
                }
                self.revoke(inode, writer, keep, now);
                self.note_obstacle(inode);
                false
            }
        }
    }

    /// Whether the session holds an exclusive lease on the inode, even one being revoked: its buffered changes may
    /// still arrive.
    pub fn writes_behind(&self, inode: Inode, session: SessionId) -> bool {
        let holder = self.inodes.get(&inode).and_then(|leases| leases.holders.get(&session));
        holder.is_some_and(|holder| holder.mode == LeaseMode::Exclusive)
    }

    /// Ends a claim once its mutation has finished.
    pub fn unclaim(&mut self, inode: Inode) {
        if let Some(leases) = self.inodes.get_mut(&inode) {
            leases.claims = leases.claims.saturating_sub(1);
        }
        self.note_inode(inode);
    }

    /// The number of the session's last revocation.
    pub fn last_revocation(&self, session: SessionId) -> u64 {
        self.members.get(&session).map_or(0, |member| member.told)
    }

    /// Records an in-flight request that renames or removes a name. Call this before looking the name up. Until
    /// [`Self::end_moving`], an inode that gets this name meanwhile is neither delegated nor acquired.
    pub fn begin_moving(&mut self, dir: Inode, name: Bytes) {
        self.moving.entry(dir).or_default().push(name);
    }

    /// Ends [`Self::begin_moving`]: the request was applied or never will be.
    pub fn end_moving(&mut self, dir: Inode, name: &[u8]) {
        let Some(names) = self.moving.get_mut(&dir) else { return };
        if let Some(at) = names.iter().position(|it| it == name) {
            names.swap_remove(at);
        }
        if names.is_empty() {
            self.moving.remove(&dir);
        }
        self.note_inode(dir);
    }

    /// The names that in-flight requests rename or remove, by directory.
    pub(crate) fn moving(&self) -> impl Iterator<Item = (&Inode, &Vec<Bytes>)> {
        self.moving.iter()
    }

    /// Whether a session is registered.
    pub fn is_member(&self, session: SessionId) -> bool {
        self.members.contains_key(&session)
    }

    /// The total number of leases.
    pub fn len(&self) -> usize {
        self.census.held
    }

    /// Whether the table holds no leases.
    pub fn is_empty(&self) -> bool {
        self.census.held == 0
    }
}

/// The priority of a lease request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LeasePriority {
    /// Only if no other lease has to be revoked.
    IfFree,
    /// Unless the file is contended.
    UnlessContended,
    /// Like `UnlessContended`, for a directory that a few sessions may [hold in time slices](time_slices).
    TimeSliced,
    /// Even if the file is contended or the table is full, because the operation cannot work without the lease.
    Required,
}

#[cfg(test)]
#[path = "lease_tests.rs"]
mod tests;
