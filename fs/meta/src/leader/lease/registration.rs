//! Sessions register with the leader, reclaim their leases, and renew them.

use std::collections::{BTreeSet, VecDeque};

use forebay_types::{LeaseMode, SessionId};
use forebay_wire::lease::Revoke;

use super::{Claim, Inode, LEASE_NS, LeaseTable, Member, Nanos, PendingRevocation};

impl LeaseTable {
    /// Whether some session may hold leases that this leader does not know of. Nothing may be read or changed while
    /// that is so.
    pub fn awaits(&self, now: Nanos) -> bool {
        !self.awaited.is_empty() && now < self.awaited_until
    }

    /// Whether a session other than `session` may hold leases that this leader does not know of.
    pub fn awaits_others(&self, session: SessionId, now: Nanos) -> bool {
        self.awaits(now) && self.awaited.iter().any(|other| *other != session)
    }

    /// Whether a session may still hold valid leases from an earlier leader. It keeps those even if the inodes have
    /// changed.
    pub fn trusts(&self, session: SessionId, now: Nanos) -> bool {
        self.awaits(now) && self.awaited.contains(&session)
    }

    /// Whether the leader has not heard from a session for longer than the lease time, or never has.
    pub fn is_silent(&self, session: SessionId, now: Nanos) -> bool {
        self.members.get(&session).is_none_or(|member| member.until <= now)
    }

    /// Registers a session, which reclaims the exclusive leases in `exclusive`. Returns its new registration number and
    /// the leases it keeps; it loses all others. It keeps:
    ///
    /// * leases it already holds here, including those being revoked. Their revocations are queued again, because the
    ///   session may never receive this reply and keep using its cache;
    /// * leases from an earlier leader that are still valid;
    /// * leases on files that have not changed since.
    ///
    /// Returns `None` if it reclaims an expired lease that a session not yet registered may hold (retry later), or if
    /// the request is stale because the session has since registered with a later `attempt`.
    ///
    /// After a failover this request may have been delayed, and the session may have acquired other leases since it was
    /// sent. The leader therefore keeps waiting for the session until it [uses](Self::confirm_registration) its new number.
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
        // The claim of another session that is still awaited may be stale, so it does not count.
        let counts = |holder: &SessionId| !early || *holder == session || !self.awaited.contains(holder);
        let kept = exclusive.iter().filter(|claim| match self.inodes.get(&claim.inode) {
            _ if claim.ranges => self.holds_ranges(claim.inode, session) || early && claim.good,
            Some(leases) if leases.holders.keys().any(counts) => self.writes_behind(claim.inode, session),
            _ if self.has_ranges(claim.inode) => early && claim.good,
            leases => claim.unchanged && leases.is_none_or(|leases| leases.claims == 0) || early && claim.good,
        });
        let (ranges, kept): (Vec<&Claim>, Vec<&Claim>) = kept.partition(|claim| claim.ranges);
        let [ranges, kept] = [ranges, kept].map(|all| all.iter().map(|claim| claim.inode).collect::<Vec<Inode>>());
        let asked: Vec<(Inode, PendingRevocation)> =
            kept.iter().filter_map(|inode| Some((*inode, self.revocation(*inode, session)?))).collect();
        self.remove_member(session);
        self.introductions += 1;
        let member = Member {
            number: self.introductions,
            attempt,
            until: now + LEASE_NS,
            registered_at: now,
            takes_leases: true,
            told: 0,
            revokes: VecDeque::new(),
            questions: std::collections::BTreeMap::new(),
            inodes: BTreeSet::new(),
        };
        self.members.insert(session, member);
        kept.iter().for_each(|inode| self.hold(session, *inode, LeaseMode::Exclusive));
        asked.into_iter().for_each(|(inode, revocation)| self.requeue_revocation(inode, session, revocation));
        self.reclaim_ranges(session, &ranges, now);
        Some((self.introductions, [kept, ranges].concat()))
    }

    /// [`Self::introduce`] for a session that wants no leases; it is granted none from now on.
    pub fn register_without_leases(&mut self, session: SessionId, attempt: u64, now: Nanos) -> Option<u64> {
        let (number, _) = self.introduce(session, attempt, &[], now)?;
        if let Some(member) = self.members.get_mut(&session) {
            member.takes_leases = false;
        }
        self.forget_unsent(session);
        Some(number)
    }

    /// When the session registered under `number`, if that is its current number.
    pub fn registered_at(&self, session: SessionId, number: u64) -> Option<Nanos> {
        self.members.get(&session).filter(|member| member.number == number).map(|member| member.registered_at)
    }

    /// Whether `number` is the session's current registration number.
    pub fn knows(&self, session: SessionId, number: u64) -> bool {
        self.members.get(&session).is_some_and(|member| member.number == number)
    }

    /// [`Self::knows`] for an incoming request. A match proves that the session received the reply to its registration
    /// and that the registration was not stale, so the leader stops waiting for it.
    pub fn confirm_registration(&mut self, session: SessionId, number: u64) -> bool {
        let knows = self.knows(session, number);
        if knows {
            self.awaited.remove(&session);
        }
        knows
    }

    /// Removes a session that has ended or need not be waited for.
    pub fn end_session(&mut self, session: SessionId) {
        self.drop_member(session);
        self.remove_ranges_of(session);
        self.awaited.remove(&session);
    }

    /// Renews a session's leases and drops its queued revocations up to number `seen`. Returns false if the session
    /// must register again.
    pub fn renew(&mut self, session: SessionId, number: u64, seen: u64, now: Nanos) -> bool {
        if !self.confirm_registration(session, number) {
            return false;
        }
        let Some(member) = self.members.get_mut(&session) else { return false };
        member.until = now + LEASE_NS;
        let first = member.told + 1 - member.revokes.len() as u64;
        let done = (seen + 1).saturating_sub(first).min(member.revokes.len() as u64);
        member.revokes.drain(..done as usize);
        true
    }

    /// Whether a poll that has seen the revocations up to number `seen` has nothing to report.
    pub fn is_quiet(&self, session: SessionId, number: u64, seen: u64) -> bool {
        self.members.get(&session).is_some_and(|member| member.number == number && member.told <= seen)
    }

    /// Returns the number of the session's last revocation and its queued revocations, oldest first. Returns `None` if
    /// the session must register again.
    pub fn revokes(&self, session: SessionId, number: u64) -> Option<(u64, Vec<Revoke>)> {
        let member = self.members.get(&session).filter(|member| member.number == number)?;
        Some((member.told, member.revokes.iter().copied().collect()))
    }
}
