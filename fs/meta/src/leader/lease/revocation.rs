//! Revocation and release of leases.

use forebay_types::{InodeId, LeaseMode, SessionId};
use forebay_wire::lease::Revoke;

use super::time_slices::HandoverCredit;
use super::{CONTENTION_NS, COOL_DOWN_NS, Holder, Inode, LeaseTable, Leases, Member, Nanos};

/// Changes that must not be revealed until other sessions have released their leases.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Barrier {
    number: u64,
    author: Option<SessionId>,
    inodes: Vec<Inode>,
    /// When the last short TTL on the old state expires.
    ttls_until: Nanos,
}

/// A pending revocation of one lease.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingRevocation {
    /// The mode that the session may keep.
    keep: Option<LeaseMode>,
    /// The number of the change that caused the revocation, or of the last change before it.
    since: u64,
    /// The revocation's number.
    number: u64,
    /// The number of the earlier revocation that only downgraded the lease to shared; 0 if there was none.
    shared: u64,
    /// The session has flushed, but cannot release the rest of the lease until its own requests are answered.
    pub is_blocked: bool,
    /// The shared lease is revoked only to free memory, and the inode has not changed since.
    pub is_eviction: bool,
}

impl Leases {
    /// Records a revocation, and marks the inode as contended if it follows another too soon. Revoking a lease that had
    /// to be granted during a cool-down does not extend the cool-down.
    pub(super) fn note_revocation(&mut self, now: Nanos) {
        let is_again = self.revoked_at.is_some_and(|at| now < at.max(self.cool_until) + CONTENTION_NS);
        if !is_again {
            (self.contention_count, self.time_slices) = (0, HandoverCredit::default());
        } else if now >= self.cool_until && !self.time_slices.pay() {
            self.cool_until = now + (COOL_DOWN_NS << self.contention_count.min(5));
            self.contention_count += 1;
            self.time_slices = HandoverCredit::default();
        }
        (self.revoked_at, self.revoked_by_holder) = (Some(now), None);
    }
}

impl Member {
    /// Queues a revocation for the session and returns its number.
    pub(super) fn ask(&mut self, (fs, ino): Inode, mode: LeaseMode, keep: Option<LeaseMode>) -> u64 {
        self.told += 1;
        self.revokes.push_back(Revoke { fs, ino, mode, keep, number: self.told });
        self.told
    }
}

impl LeaseTable {
    /// Handles a session's release of a lease, or its downgrade to shared. `number` is the revocation that it responds
    /// to, or 0 if the inode is gone.
    ///
    /// A session that only downgrades after a full revocation is *held up*: changes may be applied, but are not
    /// revealed until it has released the rest.
    pub fn give(&mut self, session: SessionId, inode: Inode, keep: Option<LeaseMode>, number: u64) {
        if inode == super::unsent::REQUEST {
            return self.unsent_answered(session, keep, number);
        }
        if let (fs, InodeId::FLUSH) = inode {
            self.note_inode(inode);
            return self.flush_answered(fs, session, keep, number);
        }
        if self.question_answered(session, inode, keep == Some(LeaseMode::Exclusive), number) {
            return;
        }
        self.give_ranges(session, inode, keep, number);
        let Some(holder) = self.holder(inode, session) else { return };
        // A response to an earlier revocation must not affect a lease granted since.
        let asked = holder.revocation.map_or(0, |revocation| revocation.number);
        let revocation = match (keep, holder.revocation) {
            (None, _) if number == asked => return self.forget(session, inode),
            (Some(LeaseMode::Shared), Some(PendingRevocation { keep: Some(_), .. })) if number == asked => None,
            // The session responds to the earlier downgrade and has not seen the full revocation yet.
            (Some(LeaseMode::Shared), Some(PendingRevocation { keep: None, shared, .. })) if number == shared => {
                holder.revocation
            }
            (Some(LeaseMode::Shared), Some(revocation)) if number == asked => {
                Some(PendingRevocation { is_blocked: true, ..revocation })
            }
            _ => return,
        };
        self.set_holder(inode, session, Some(Holder { mode: LeaseMode::Shared, revocation, ..holder }));
    }

    /// Queues a revocation for a session and returns its number; `None` if the session is not registered.
    pub(super) fn queue_revocation(
        &mut self,
        session: SessionId,
        inode: Inode,
        (mode, keep): (LeaseMode, Option<LeaseMode>),
    ) -> Option<u64> {
        let number = self.members.get_mut(&session)?.ask(inode, mode, keep);
        self.note_session(session);
        Some(number)
    }

    /// Revokes a lease only to free memory. Other sessions need not wait for the release of a shared one.
    pub(super) fn evict(&mut self, inode: Inode, session: SessionId, now: Nanos) {
        let is_plain = self.has(inode, session) == Some(LeaseMode::Shared);
        if !self.is_being_revoked(inode, session) || self.writes_behind(inode, session) {
            self.revoke(inode, session, None, now);
        }
        if let Some(holder) = self.holder(inode, session).filter(|_| is_plain) {
            let revocation = holder.revocation.map(|revocation| PendingRevocation { is_eviction: true, ..revocation });
            self.set_holder(inode, session, Some(Holder { revocation, ..holder }));
        }
    }

    /// The session wants to evict an inode from its cache. Revokes its lease as usual, but without counting that as
    /// contention. A revocation is sent even if the session has no lease here, as for an inode it removed, because a
    /// client drops a cached inode only on revocation.
    pub fn offered(&mut self, session: SessionId, inode: Inode, now: Nanos) {
        if self.holds(inode, session) {
            self.evict(inode, session, now);
        } else {
            self.queue_revocation(session, inode, (LeaseMode::Shared, None));
        }
    }

    /// Revokes the leases of all sessions except the originator on inodes that an entry changed. Returns the barrier to
    /// wait for, or `None` if no other session caches them.
    pub fn changed(&mut self, inodes: Vec<Inode>, author: Option<SessionId>, now: Nanos) -> Option<Barrier> {
        self.changes += 1;
        let number = self.changes;
        let (mut concerned, mut ttls_until) = (Vec::new(), 0);
        for inode in inodes {
            ttls_until = self.outlast_ttls(inode, now).max(ttls_until);
            let Some(leases) = self.inodes.get_mut(&inode) else { continue };
            let others: Vec<(SessionId, bool)> = leases
                .holders
                .iter()
                .filter(|(holder, _)| Some(**holder) != author)
                .map(|(holder, state)| (*holder, state.revocation.is_none()))
                .collect();
            if others.is_empty() {
                continue;
            }
            if others.iter().any(|(_, new)| *new) {
                leases.note_revocation(now);
            }
            others.into_iter().for_each(|(other, _)| self.revoke(inode, other, None, now));
            concerned.push(inode);
        }
        let awaited = !concerned.is_empty() || ttls_until > now;
        awaited.then_some(Barrier { number, author, inodes: concerned, ttls_until })
    }

    /// Call it after [`Self::changed`] for the files that a step of `author`'s transaction has changed.
    pub fn note_own_revocations(&mut self, inodes: &[Inode], author: SessionId) {
        for inode in inodes {
            if let Some(leases) = self.inodes.get_mut(inode).filter(|leases| leases.holders.keys().eq([&author])) {
                leases.revoked_by_holder = Some(author);
            }
        }
    }

    /// Ends a cool-down that the session has caused itself. Its steps would renew that for as long as it lacks the file.
    pub fn end_own_contention(&mut self, inode: Inode, session: SessionId, now: Nanos) {
        if let Some(leases) = self.inodes.get_mut(&inode).filter(|leases| leases.revoked_by_holder == Some(session)) {
            leases.cool_until = leases.cool_until.min(now);
        }
    }

    /// Returns a barrier for a reply that reveals the state of these inodes without changing them, such as an error.
    /// Like a reader, the originator must wait for sessions that still cache the state before earlier changes. Returns
    /// `None` if there are none.
    pub fn looked_at(&self, inodes: Vec<Inode>, author: Option<SessionId>, now: Nanos) -> Option<Barrier> {
        let ttls_until = inodes.iter().filter_map(|inode| self.outlived.get(inode)).max().copied().unwrap_or(0);
        let barrier = Barrier { number: self.changes, author, inodes, ttls_until };
        (!self.settled(&barrier, now)).then_some(barrier)
    }

    /// Whether no session except the originator still caches the state before the barrier's changes.
    pub fn settled(&self, barrier: &Barrier, now: Nanos) -> bool {
        let before = |(session, holder): (&SessionId, &Holder)| {
            Some(*session) != barrier.author
                && holder.is_awaited()
                && holder.revocation.is_some_and(|revocation| revocation.since <= barrier.number)
        };
        let mut inodes = barrier.inodes.iter();
        now >= barrier.ttls_until
            && inodes.all(|inode| match self.inodes.get(inode) {
                Some(leases) => leases.awaited == 0 || !leases.holders.iter().any(before),
                None => true,
            })
    }

    /// Records that a reply waits for this barrier.
    pub fn note_barrier(&mut self, barrier: &Barrier) {
        barrier.inodes.iter().for_each(|inode| self.note_obstacle(*inode));
    }

    /// Revokes a session's lease down to `keep`, unless a pending revocation already goes that far.
    pub(super) fn revoke(&mut self, inode: Inode, session: SessionId, keep: Option<LeaseMode>, now: Nanos) {
        let changes = self.changes;
        let Some(holder) = self.holder(inode, session) else { return };
        if let Some(eviction) = holder.revocation.filter(|revocation| revocation.is_eviction) {
            let revocation = Some(PendingRevocation { since: changes, is_eviction: false, ..eviction });
            return self.set_holder(inode, session, Some(Holder { revocation, ..holder }));
        }
        if holder.revocation.is_some_and(|revocation| revocation.keep.is_none() || keep.is_some()) {
            return;
        }
        let since = holder.revocation.map_or(changes, |revocation| revocation.since);
        let shared =
            holder.revocation.filter(|revocation| revocation.keep.is_some()).map_or(0, |revocation| revocation.number);
        match self.members.get(&session) {
            Some(member) if member.until <= now => self.drop_member(session),
            Some(_) => self.ask(inode, session, keep, (since, shared)),
            None => {}
        }
    }

    /// Queues a pending revocation again for a session that has re-registered.
    pub(super) fn requeue_revocation(&mut self, inode: Inode, session: SessionId, revocation: PendingRevocation) {
        self.ask(inode, session, revocation.keep, (revocation.since, 0));
    }

    /// Queues a revocation of a lease that the session holds.
    fn ask(&mut self, inode: Inode, session: SessionId, keep: Option<LeaseMode>, (since, shared): (u64, u64)) {
        let Some(holder) = self.holder(inode, session) else { return };
        let Some(number) = self.queue_revocation(session, inode, (holder.mode, keep)) else { return };
        let revocation = Some(PendingRevocation { keep, since, number, shared, is_blocked: false, is_eviction: false });
        self.set_holder(inode, session, Some(Holder { revocation, ..holder }));
    }
}
