//! Which sessions may believe what they were told of which inodes. Volatile, on the shard's leader only.
//!
//! A *shared* lease lets a session keep an inode's attributes, its names if it is a directory, and its bytes if it is
//! a file, until it is told to give the lease back. An *exclusive* one lets it also keep back what it has written, or, of
//! a directory, what it has done there: the directory is *delegated* to it. A lease is good for [`limits::LEASE_MS`] after its session was last heard of here; a session that is silent for
//! longer has none any more, and must introduce itself anew before anything else.
//!
//! Protocol of the leader's shell, all under one lock with the reading and the applying of the shard's state:
//!
//! * before a read is answered: [`LeaseTable::may_read`], until it says so; then [`LeaseTable::share`];
//! * before a mutation is proposed: [`LeaseTable::claim`] for each inode that it names, until all are granted;
//!   [`LeaseTable::unclaim`] after it was applied. What was claimed is so in the [term](LeaseTable::term) of the table only: in another
//!   it is not proposed, and there is nothing to unclaim;
//! * after an entry was applied: [`LeaseTable::changed`] with the inodes it has changed; its answer, and whatever
//!   else would tell of it, waits until [`LeaseTable::settled`];
//! * a new leader begins with a [`LeaseTable::new`] and answers nothing but introductions while it
//!   [`LeaseTable::awaits`] anybody.
//!
//! A session that has been asked to give up what it believes may be told of the change before it has: its kernel may
//! not be able to forget before it has the answer. The change has not ended then.
//!
//! Directories in dispute are leased to nobody, but believed for a [moment](moments).
//!
//! Invariants: while a session has an exclusive lease of an inode no other has any; nobody else is told of a change while
//! somebody's lease still lets it believe what was before; every wait ends when the leases it waits for run out.

mod giving;
mod moments;
mod turns;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use forebay_types::{FsId, InodeId, LeaseMode, SessionId, limits};
use forebay_wire::lease::Revoke;

pub use giving::Barrier;
use giving::Giving;
use turns::Turns;

/// An inode of a filesystem.
pub type Inode = (FsId, InodeId);

/// Nanoseconds of a monotonic clock.
type Nanos = u64;

const LEASE_NS: Nanos = limits::LEASE_MS * 1_000_000;
/// A second revocation within this time shows that an inode is in dispute.
const DISPUTE_NS: Nanos = 5_000_000_000;
/// For how long an inode in dispute is not leased, the first time; it doubles with each further dispute, up to five times.
const COOL_DOWN_NS: Nanos = 1_000_000_000;
/// Most leases of one shard, where nothing else is said.
pub const MOST_LEASES: usize = 1 << 20;

/// What becomes of a wish for an exclusive lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exclusive {
    /// The session has it.
    Granted,
    /// Others have been asked to give up theirs.
    Wait,
    /// The file is in dispute, or too much is leased: write through.
    Refused,
}

/// An exclusive lease that a session says it has.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Claim {
    /// The file.
    pub inode: Inode,
    /// Whether the lease is still good by the session's clock.
    pub good: bool,
    /// Whether the file is as the session knows it.
    pub unchanged: bool,
}

/// See the module.
#[derive(Default, Debug)]
pub struct LeaseTable {
    members: BTreeMap<SessionId, Member>,
    inodes: BTreeMap<Inode, Leases>,
    /// Sessions that may have leases of an earlier leader and are not known to have said so to this one, and until when they are waited
    /// for.
    awaited: BTreeSet<SessionId>,
    awaited_until: Nanos,
    /// The term whose leader this is of.
    term: u64,
    /// The last number given to an introduction.
    introductions: u64,
    /// The last number given to a change.
    changes: u64,
    /// See [`Self::era`].
    era: u64,
    /// Leases in all.
    held: usize,
    /// How many there may be.
    most: Option<usize>,
    revocations: u64,
    /// When what is not needed any more was last dropped.
    tidied_at: Nanos,
    /// What has changed while somebody might believe it for a moment, and until when that may be.
    outlived: BTreeMap<Inode, Nanos>,
    /// Directories in which mutations are on their way that move or remove something by its name, and how many.
    moving: BTreeMap<Inode, u32>,
}

#[derive(Debug)]
struct Member {
    /// The session's own number for the introduction that it began with.
    attempt: u64,
    number: u64,
    until: Nanos,
    /// Whether it is given leases.
    believes: bool,
    /// Number of the last of `revokes`.
    told: u64,
    revokes: VecDeque<Revoke>,
    inodes: BTreeSet<Inode>,
}

#[derive(Default, Debug)]
struct Leases {
    holders: BTreeMap<SessionId, Holder>,
    /// Mutations under way that nobody may write behind.
    claims: u32,
    /// When somebody last had to give up a lease of it.
    revoked_at: Option<Nanos>,
    disputes: u32,
    cool_until: Nanos,
    turns: Turns,
    /// When it was last changed in dispute.
    changed_at: Nanos,
    /// Until when somebody may believe it for a moment.
    moment_until: Nanos,
}

#[derive(Debug)]
struct Holder {
    mode: LeaseMode,
    /// Absent while it may be kept.
    giving: Option<Giving>,
}

impl Leases {
    fn is_idle(&self, now: Nanos) -> bool {
        self.holders.is_empty()
            && self.claims == 0
            && now >= self.cool_until
            && self.revoked_at.is_none_or(|at| now >= at + DISPUTE_NS)
    }
}

impl LeaseTable {
    /// The table of the leader of a term. `sessions` may have leases from those before it.
    #[must_use]
    pub fn new(term: u64, sessions: impl IntoIterator<Item = SessionId>, now: Nanos) -> Self {
        Self {
            awaited: sessions.into_iter().collect(),
            awaited_until: now + LEASE_NS,
            term,
            // So that no two leaders give the same number.
            introductions: term << 32,
            era: term << 32,
            ..Self::default()
        }
    }

    /// The same table with so many leases at most.
    #[must_use]
    pub fn of_at_most(self, most: usize) -> Self {
        Self { most: Some(most), ..self }
    }

    /// The term whose leader this is the table of; 0 where there is none.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.term
    }

    fn is_full(&self) -> bool {
        self.held >= self.most.unwrap_or(MOST_LEASES)
    }

    /// Whether somebody may have leases that are not known here: nothing can be read or changed until then.
    #[must_use]
    pub fn awaits(&self, now: Nanos) -> bool {
        !self.awaited.is_empty() && now < self.awaited_until
    }

    /// Whether others than a session may have leases that are not known here.
    #[must_use]
    pub fn awaits_others(&self, session: SessionId, now: Nanos) -> bool {
        self.awaits(now) && self.awaited.iter().any(|other| *other != session)
    }

    /// Whether a session may have good leases of an earlier leader: it keeps them whatever has become of the inodes.
    #[must_use]
    pub fn trusts(&self, session: SessionId, now: Nanos) -> bool {
        self.awaits(now) && self.awaited.contains(&session)
    }

    /// Whether a session has not been heard of for longer than its leases are good, or never.
    #[must_use]
    pub fn is_silent(&self, session: SessionId, now: Nanos) -> bool {
        self.members.get(&session).is_none_or(|member| member.until <= now)
    }

    /// A session begins anew here and claims exclusive leases; its number from now on, and those that it gets: what it
    /// has here already, what it was asked for included, which it is asked for again: it may never hear this answer, and believe
    /// what it had; what it had from a leader before, if they are still good; and what nobody has changed since.
    /// It has given up everything else. `None`: not yet, because it claims what others who have not been heard may have; or
    /// because it comes late, and the session has introduced itself with a later `attempt` since.
    ///
    /// Where an earlier leader has led, this may have been on its way for long, and the session may have got other leases since: it is
    /// waited for until it [has heard](Self::hears) of its number.
    pub fn introduce(
        &mut self,
        session: SessionId,
        attempt: u64,
        exclusive: &[Claim],
        now: Nanos,
    ) -> Option<(u64, Vec<Inode>)> {
        if self.members.get(&session).is_some_and(|member| member.attempt >= attempt) {
            return None;
        }
        let early = self.trusts(session, now);
        if self.awaits_others(session, now) && exclusive.iter().any(|claim| !claim.good) {
            return None;
        }
        // What somebody else has claimed who is waited for still may be old.
        let counts = |holder: &SessionId| !early || *holder == session || !self.awaited.contains(holder);
        let kept = exclusive.iter().filter(|claim| match self.inodes.get(&claim.inode) {
            Some(leases) if leases.holders.keys().any(counts) => self.writes_behind(claim.inode, session),
            leases => claim.unchanged && leases.is_none_or(|leases| leases.claims == 0) || early && claim.good,
        });
        let kept: Vec<Inode> = kept.map(|claim| claim.inode).collect();
        let asked: Vec<(Inode, Giving)> =
            kept.iter().filter_map(|inode| Some((*inode, self.giving(*inode, session)?))).collect();
        self.drop_member(session);
        self.introductions += 1;
        let member = Member {
            number: self.introductions,
            attempt,
            until: now + LEASE_NS,
            believes: true,
            told: 0,
            revokes: VecDeque::new(),
            inodes: BTreeSet::new(),
        };
        self.members.insert(session, member);
        kept.iter().for_each(|inode| self.hold(session, *inode, LeaseMode::Exclusive));
        asked.into_iter().for_each(|(inode, giving)| self.ask_again(inode, session, giving));
        Some((self.introductions, kept))
    }

    /// [`Self::introduce`] of a session that wants no leases: it is given none from now on.
    pub fn introduce_without(&mut self, session: SessionId, attempt: u64, now: Nanos) -> Option<u64> {
        let (number, _) = self.introduce(session, attempt, &[], now)?;
        if let Some(member) = self.members.get_mut(&session) {
            member.believes = false;
        }
        Some(number)
    }

    /// Whether the session is the one that was given this number.
    #[must_use]
    pub fn knows(&self, session: SessionId, number: u64) -> bool {
        self.members.get(&session).is_some_and(|member| member.number == number)
    }

    /// [`Self::knows`] of a session that calls: it has the answer to its introduction, which was not an old one.
    pub fn hears(&mut self, session: SessionId, number: u64) -> bool {
        let knows = self.knows(session, number);
        if knows {
            self.awaited.remove(&session);
        }
        knows
    }

    /// A session has ended, or need not be waited for.
    pub fn end_session(&mut self, session: SessionId) {
        self.drop_member(session);
        self.awaited.remove(&session);
    }

    /// The session is alive, and knows of everything up to revocation `seen`. False where it has to introduce itself.
    pub fn renew(&mut self, session: SessionId, number: u64, seen: u64, now: Nanos) -> bool {
        if !self.hears(session, number) {
            return false;
        }
        let Some(member) = self.members.get_mut(&session) else { return false };
        member.until = now + LEASE_NS;
        let first = member.told + 1 - member.revokes.len() as u64;
        let done = (seen + 1).saturating_sub(first).min(member.revokes.len() as u64);
        member.revokes.drain(..done as usize);
        true
    }

    /// What the session has to be told to give up, oldest first, with the number of the last; `None` where it has to
    /// introduce itself.
    #[must_use]
    pub fn revokes(&self, session: SessionId, number: u64) -> Option<(u64, Vec<Revoke>)> {
        let member = self.members.get(&session).filter(|member| member.number == number)?;
        Some((member.told, member.revokes.iter().copied().collect()))
    }

    /// Ends the leases of sessions that have not been heard of for too long; those.
    pub fn expire(&mut self, now: Nanos) -> Vec<SessionId> {
        let late = self.members.iter().filter(|(_, member)| member.until <= now && !member.inodes.is_empty());
        let late: Vec<SessionId> = late.map(|(session, _)| *session).collect();
        late.iter().for_each(|session| self.drop_member(*session));
        self.outlived.retain(|_, until| now < *until);
        if now >= self.tidied_at + LEASE_NS {
            self.tidied_at = now;
            self.inodes.retain(|_, leases| !leases.is_idle(now));
        }
        late
    }

    /// Whether what is stored of an inode may be told to `session` now: nobody else writes behind it or still believes
    /// something older. Where not, those are asked to.
    pub fn may_read(&mut self, inode: Inode, session: SessionId, now: Nanos) -> bool {
        if let Some(writer) = self.writer_beside(inode, session) {
            self.revoke(inode, writer, Some(LeaseMode::Shared), now);
        }
        self.is_true(inode, session, now)
    }

    /// [`Self::may_read`], asking nobody for anything.
    #[must_use]
    pub fn is_true(&self, inode: Inode, session: SessionId, now: Nanos) -> bool {
        if self.is_outlived(inode, now) {
            return false;
        }
        let Some(leases) = self.inodes.get(&inode) else { return true };
        let mut others = leases.holders.iter().filter(|(holder, _)| **holder != session);
        others.all(|(_, holder)| holder.mode == LeaseMode::Shared && holder.giving.is_none())
    }

    /// Whether what is stored of an inode is all there is, as far as `session` is to be told: nobody writes behind it, the session
    /// itself included, which knows more.
    #[must_use]
    pub fn is_all(&self, inode: Inode, session: SessionId, now: Nanos) -> bool {
        self.is_true(inode, session, now) && !self.writes_behind(inode, session)
    }

    /// Another session that writes behind.
    fn writer_beside(&self, inode: Inode, session: SessionId) -> Option<SessionId> {
        let mut holders = self.inodes.get(&inode)?.holders.iter();
        holders
            .find(|(holder, state)| **holder != session && state.mode == LeaseMode::Exclusive)
            .map(|(holder, _)| *holder)
    }

    /// Whether the session has itself been asked to give up its lease of the inode.
    #[must_use]
    pub fn is_giving(&self, inode: Inode, session: SessionId) -> bool {
        self.giving(inode, session).is_some()
    }

    fn giving(&self, inode: Inode, session: SessionId) -> Option<Giving> {
        self.inodes.get(&inode)?.holders.get(&session)?.giving
    }

    /// Whether a session is known here and wants leases, and locks.
    #[must_use]
    pub fn wants_leases(&self, session: SessionId) -> bool {
        self.members.get(&session).is_some_and(|member| member.believes)
    }

    /// Whether a session can be given leases.
    fn may_hold(&self, session: SessionId, now: Nanos) -> bool {
        self.wants_leases(session) && !self.is_silent(session, now)
    }

    /// A session that is being told of an inode may believe it, in which way; `None` where it may not. Only after
    /// [`Self::may_read`].
    pub fn share(&mut self, inode: Inode, session: SessionId, now: Nanos) -> Option<LeaseMode> {
        self.share_as(inode, session, Wish::Gladly, now)
    }

    /// [`Self::share`], also of a file in dispute.
    pub fn share_in_dispute(&mut self, inode: Inode, session: SessionId, now: Nanos) -> Option<LeaseMode> {
        self.share_as(inode, session, Wish::Must, now)
    }

    fn share_as(&mut self, inode: Inode, session: SessionId, wish: Wish, now: Nanos) -> Option<LeaseMode> {
        if !self.may_hold(session, now) {
            return None;
        }
        if let Some(leases) = self.inodes.get(&inode) {
            if let Some(holder) = leases.holders.get(&session) {
                return holder.giving.is_none().then_some(holder.mode);
            }
            let cool = now < leases.cool_until && wish != Wish::Must;
            if cool || leases.holders.values().any(|holder| holder.giving.is_some()) {
                return None;
            }
        }
        if self.is_full() {
            return None;
        }
        self.hold(session, inode, LeaseMode::Shared);
        Some(LeaseMode::Shared)
    }

    /// Whether the session has a lease of the inode, or has been asked for it.
    #[must_use]
    pub fn holds(&self, inode: Inode, session: SessionId) -> bool {
        self.inodes.get(&inode).is_some_and(|leases| leases.holders.contains_key(&session))
    }

    /// What the session may believe of an inode that it has changed.
    #[must_use]
    pub fn has(&self, inode: Inode, session: SessionId) -> Option<LeaseMode> {
        let holder = self.inodes.get(&inode)?.holders.get(&session)?;
        holder.giving.is_none().then_some(holder.mode)
    }

    /// A session wants to write behind. With `free`, only if nobody has to give anything up for it; with `must`, even
    /// where the file is in dispute.
    pub fn exclusive(&mut self, inode: Inode, session: SessionId, wish: Wish, now: Nanos) -> Exclusive {
        if self.is_full() { Exclusive::Refused } else { self.exclusive_beyond(inode, session, wish, now) }
    }

    /// A session has made an inode by itself, and may have gone on with it since: it has the exclusive lease, however many there are,
    /// as nobody may look at the inode before it has told what it did. Where there are too many it is asked for it at once. False
    /// where it does not have it: it was silent, has been asked for it, or somebody else was at the inode since.
    pub fn made(&mut self, inode: Inode, session: SessionId, now: Nanos) -> bool {
        let is_full = self.is_full();
        let has = self.exclusive_beyond(inode, session, Wish::IfFree, now) == Exclusive::Granted;
        if has && is_full {
            self.revoke(inode, session, None, now);
        }
        has
    }

    /// [`Self::exclusive`], however many leases there are.
    fn exclusive_beyond(&mut self, inode: Inode, session: SessionId, wish: Wish, now: Nanos) -> Exclusive {
        if !self.may_hold(session, now) {
            return Exclusive::Refused;
        }
        let leases = self.inodes.entry(inode).or_default();
        let cool = now < leases.cool_until && wish != Wish::Must;
        match leases.holders.get(&session) {
            // It would wait for itself.
            Some(Holder { giving: Some(giving), .. }) if giving.is_held_up && wish == Wish::InTurn => {
                return Exclusive::Refused;
            }
            Some(Holder { giving: Some(_), .. }) => return Exclusive::Wait,
            Some(Holder { mode: LeaseMode::Exclusive, .. }) => return Exclusive::Granted,
            _ => {}
        }
        if cool {
            return Exclusive::Refused;
        }
        let others: Vec<SessionId> = leases.holders.keys().copied().filter(|holder| *holder != session).collect();
        if others.is_empty() && leases.claims == 0 {
            self.hold(session, inode, LeaseMode::Exclusive);
            return Exclusive::Granted;
        }
        if wish == Wish::IfFree {
            return Exclusive::Refused;
        }
        if let Some(leases) = self.inodes.get_mut(&inode)
            && leases.holders.iter().any(|(holder, state)| *holder != session && state.giving.is_none())
        {
            if wish == Wish::InTurn {
                leases.turns.wants(session);
            }
            leases.note_revocation(now);
        }
        others.into_iter().for_each(|other| self.revoke(inode, other, None, now));
        Exclusive::Wait
    }

    /// Whether a mutation that names the inode may go ahead: nobody else writes behind it. Where so, nobody begins to
    /// until [`Self::unclaim`].
    pub fn claim(&mut self, inode: Inode, session: SessionId, now: Nanos) -> bool {
        self.claim_from(inode, self.writer_beside(inode, session), None, now)
    }

    /// [`Self::claim`] of a directory by another shard: it is delegated to nobody, the author of the step included, who
    /// may know nothing of it. Others go on believing what they know.
    pub fn claim_undelegated(&mut self, inode: Inode, now: Nanos) -> bool {
        let holders = self.inodes.get(&inode).map(|leases| &leases.holders);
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
                if leases.holders.get(&writer).is_some_and(|holder| holder.giving.is_none()) {
                    leases.note_revocation(now);
                }
                self.revoke(inode, writer, keep, now);
                false
            }
        }
    }

    /// Whether the session has an exclusive lease of the inode, asked for or not: what it kept back may still come.
    #[must_use]
    pub fn writes_behind(&self, inode: Inode, session: SessionId) -> bool {
        let holder = self.inodes.get(&inode).and_then(|leases| leases.holders.get(&session));
        holder.is_some_and(|holder| holder.mode == LeaseMode::Exclusive)
    }

    /// A mutation that was let go ahead is over.
    pub fn unclaim(&mut self, inode: Inode) {
        if let Some(leases) = self.inodes.get_mut(&inode) {
            leases.claims = leases.claims.saturating_sub(1);
        }
    }

    /// The number of the last revocation that a session was asked for.
    #[must_use]
    pub fn last_asked(&self, session: SessionId) -> u64 {
        self.members.get(&session).map_or(0, |member| member.told)
    }

    /// A mutation is going to move or remove something by its name in a directory. Only then is it looked at what that is: until
    /// [`Self::end_moving`] no directory in there is delegated any more that has been made since.
    pub fn begin_moving(&mut self, dir: Inode) {
        *self.moving.entry(dir).or_default() += 1;
    }

    /// It was applied, or never will be.
    pub fn end_moving(&mut self, dir: Inode) {
        if let Some(count) = self.moving.get_mut(&dir) {
            *count -= 1;
            if *count == 0 {
                self.moving.remove(&dir);
            }
        }
    }

    /// Whether what is in a directory may be about to be moved or removed.
    #[must_use]
    pub fn is_moving(&self, dir: Inode) -> bool {
        self.moving.contains_key(&dir)
    }

    /// Whether a session is known here.
    #[must_use]
    pub fn is_member(&self, session: SessionId) -> bool {
        self.members.contains_key(&session)
    }

    /// Times that a session was asked to give up a lease.
    #[must_use]
    pub fn revocations(&self) -> u64 {
        self.revocations
    }

    /// Leases in all.
    #[must_use]
    pub fn len(&self) -> usize {
        self.held
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.held == 0
    }

    fn hold(&mut self, session: SessionId, inode: Inode, mode: LeaseMode) {
        let Some(member) = self.members.get_mut(&session) else { return };
        member.inodes.insert(inode);
        let holders = &mut self.inodes.entry(inode).or_default().holders;
        if holders.insert(session, Holder { mode, giving: None }).is_none() {
            self.held += 1;
        }
    }

    fn forget(&mut self, session: SessionId, inode: Inode) {
        if let Some(member) = self.members.get_mut(&session) {
            member.inodes.remove(&inode);
        }
        if let Some(leases) = self.inodes.get_mut(&inode)
            && leases.holders.remove(&session).is_some()
        {
            self.held -= 1;
            if leases.holders.is_empty() && leases.claims == 0 && leases.revoked_at.is_none() {
                self.inodes.remove(&inode);
            }
        }
    }

    fn drop_member(&mut self, session: SessionId) {
        let Some(member) = self.members.remove(&session) else { return };
        for inode in member.inodes {
            if let Some(leases) = self.inodes.get_mut(&inode)
                && leases.holders.remove(&session).is_some()
            {
                self.held -= 1;
            }
        }
    }
}

/// How much a session wants a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wish {
    /// Only if nobody has to give anything up for it.
    IfFree,
    /// Unless the file is in dispute.
    Gladly,
    /// The same of a directory, which a few may [take from each other](turns).
    InTurn,
    /// In any case: it cannot do without.
    Must,
}

#[cfg(test)]
#[path = "lease_tests.rs"]
mod tests;
