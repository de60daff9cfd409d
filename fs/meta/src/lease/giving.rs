//! Leases that are asked for, and what is given back.

use forebay_types::{LeaseMode, SessionId};
use forebay_wire::lease::Revoke;

use super::turns::Turns;
use super::{COOL_DOWN_NS, DISPUTE_NS, Holder, Inode, LeaseTable, Leases, Member, Nanos};

/// Changes that are not to be told of before others have given back their leases.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Barrier {
    number: u64,
    author: Option<SessionId>,
    inodes: Vec<Inode>,
    /// Until when what was before may be believed for a moment.
    moments_until: Nanos,
}

/// A lease that its session was asked for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Giving {
    /// What may be kept.
    keep: Option<LeaseMode>,
    /// The change that is the reason, or the last one before.
    since: u64,
    /// The revocation's number.
    number: u64,
    /// The number of the one before it, which let it keep the lease as shared; 0 where there was none.
    shared: u64,
    /// The session has written back, and cannot give up the rest before calls of its own are answered.
    pub is_held_up: bool,
}

impl Leases {
    /// Somebody has to give up a lease. One that had to be given in spite of a dispute makes that no longer.
    pub(super) fn note_revocation(&mut self, now: Nanos) {
        let is_again = self.revoked_at.is_some_and(|at| now < at.max(self.cool_until) + DISPUTE_NS);
        if !is_again {
            (self.disputes, self.turns) = (0, Turns::default());
        } else if now >= self.cool_until && !self.turns.pay() {
            self.cool_until = now + (COOL_DOWN_NS << self.disputes.min(5));
            self.disputes += 1;
            self.turns = Turns::default();
        }
        self.revoked_at = Some(now);
    }
}

impl Member {
    /// It is going to be told of a revocation; the number of that.
    fn ask(&mut self, (fs, ino): Inode, mode: LeaseMode, keep: Option<LeaseMode>) -> u64 {
        self.told += 1;
        self.revokes.push_back(Revoke { fs, ino, mode, keep, number: self.told });
        self.told
    }
}

impl LeaseTable {
    /// The session has given up its lease, or keeps it as shared, because of a revocation or (0) as the inode is gone. Who keeps as shared what he was asked
    /// for altogether is *held up*: changes may be made, and are told of when he has given up the rest.
    pub fn give(&mut self, session: SessionId, inode: Inode, keep: Option<LeaseMode>, number: u64) {
        let Some(leases) = self.inodes.get_mut(&inode) else { return };
        let Some(holder) = leases.holders.get_mut(&session) else { return };
        // An answer to an earlier revocation says nothing of a lease that was granted since.
        let asked = holder.giving.map_or(0, |giving| giving.number);
        match (keep, holder.giving) {
            (Some(LeaseMode::Exclusive), _) => {}
            (None, _) if number == asked => self.forget(session, inode),
            (Some(LeaseMode::Shared), Some(Giving { keep: Some(_), .. })) if number == asked => {
                *holder = Holder { mode: LeaseMode::Shared, giving: None };
            }
            // It answers what it was told first, and does not know yet that it is to give up the rest.
            (Some(LeaseMode::Shared), Some(Giving { keep: None, shared, .. })) if number == shared => {
                holder.mode = LeaseMode::Shared;
            }
            (Some(LeaseMode::Shared), Some(giving)) if number == asked => {
                *holder = Holder { mode: LeaseMode::Shared, giving: Some(Giving { is_held_up: true, ..giving }) };
            }
            _ => {}
        }
    }

    /// The session has no room for what it believes of an inode: it is asked for that as if somebody else needed it, but that makes no dispute.
    /// Also where it has no lease here, as of what it has removed: it stops believing only when it is asked.
    pub fn offered(&mut self, session: SessionId, inode: Inode, now: Nanos) {
        if self.holds(inode, session) {
            self.revoke(inode, session, None, now);
        } else if let Some(member) = self.members.get_mut(&session) {
            member.ask(inode, LeaseMode::Shared, None);
            self.revocations += 1;
        }
    }

    /// An entry has changed these inodes; everybody but its author has to give up what they believe. `None` where
    /// nobody else believes anything.
    pub fn changed(&mut self, inodes: Vec<Inode>, author: Option<SessionId>, now: Nanos) -> Option<Barrier> {
        self.changes += 1;
        let number = self.changes;
        let (mut concerned, mut moments_until) = (Vec::new(), 0);
        for inode in inodes {
            moments_until = self.outlive(inode, now).max(moments_until);
            let Some(leases) = self.inodes.get_mut(&inode) else { continue };
            let others: Vec<(SessionId, bool)> = leases
                .holders
                .iter()
                .filter(|(holder, _)| Some(**holder) != author)
                .map(|(holder, state)| (*holder, state.giving.is_none()))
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
        let awaited = !concerned.is_empty() || moments_until > now;
        awaited.then_some(Barrier { number, author, inodes: concerned, moments_until })
    }

    /// An entry's answer tells of these inodes, as a refusal does: others may still believe what was before earlier changes, and its author waits
    /// for them as a reader would. `None` where nobody does.
    #[must_use]
    pub fn looked_at(&self, inodes: Vec<Inode>, author: Option<SessionId>, now: Nanos) -> Option<Barrier> {
        let moments_until = inodes.iter().filter_map(|inode| self.outlived.get(inode)).max().copied().unwrap_or(0);
        let barrier = Barrier { number: self.changes, author, inodes, moments_until };
        (!self.settled(&barrier, now)).then_some(barrier)
    }

    /// Whether nobody believes any more what was before the changes.
    #[must_use]
    pub fn settled(&self, barrier: &Barrier, now: Nanos) -> bool {
        let before = |(session, holder): (&SessionId, &Holder)| {
            Some(*session) != barrier.author && holder.giving.is_some_and(|giving| giving.since <= barrier.number)
        };
        let mut inodes = barrier.inodes.iter();
        now >= barrier.moments_until
            && inodes.all(|inode| match self.inodes.get(inode) {
                Some(leases) => !leases.holders.iter().any(before),
                None => true,
            })
    }

    /// Asks a session for a lease, unless it has been asked for as much already.
    pub(super) fn revoke(&mut self, inode: Inode, session: SessionId, keep: Option<LeaseMode>, now: Nanos) {
        let changes = self.changes;
        let Some(leases) = self.inodes.get(&inode) else { return };
        let Some(holder) = leases.holders.get(&session) else { return };
        if holder.giving.is_some_and(|giving| giving.keep.is_none() || keep.is_some()) {
            return;
        }
        let since = holder.giving.map_or(changes, |giving| giving.since);
        let shared = holder.giving.filter(|giving| giving.keep.is_some()).map_or(0, |giving| giving.number);
        match self.members.get(&session) {
            Some(member) if member.until <= now => self.drop_member(session),
            Some(_) => self.ask(inode, session, keep, (since, shared)),
            None => {}
        }
    }

    /// Asks a session that begins anew for what it was asked for before.
    pub(super) fn ask_again(&mut self, inode: Inode, session: SessionId, giving: Giving) {
        self.ask(inode, session, giving.keep, (giving.since, 0));
    }

    /// Asks a session for a lease that it has.
    fn ask(&mut self, inode: Inode, session: SessionId, keep: Option<LeaseMode>, (since, shared): (u64, u64)) {
        let Some(holder) = self.inodes.get_mut(&inode).and_then(|leases| leases.holders.get_mut(&session)) else {
            return;
        };
        let Some(member) = self.members.get_mut(&session) else { return };
        let number = member.ask(inode, holder.mode, keep);
        self.revocations += 1;
        holder.giving = Some(Giving { keep, since, number, shared, is_held_up: false });
    }
}
