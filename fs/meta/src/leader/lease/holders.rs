//! Adds, changes and removes single leases, and keeps the counts that spare other code a scan of them.

use std::collections::BTreeMap;

use forebay_types::{LeaseMode, SessionId};

use super::{Inode, LeaseTable, PendingRevocation, permissions};

/// One session's lease on one inode.
#[derive(Clone, Copy, Debug)]
pub(super) struct Holder {
    pub mode: LeaseMode,
    /// The pending revocation, if any.
    pub revocation: Option<PendingRevocation>,
    /// The number of its grant, which orders leases by age.
    pub grant: u64,
}

impl Holder {
    pub fn writes(&self) -> bool {
        self.mode == LeaseMode::Exclusive
    }

    /// Whether other sessions must wait for its release. An evicted lease covers nothing outdated.
    pub fn is_awaited(&self) -> bool {
        self.revocation.is_some_and(|revocation| !revocation.is_eviction)
    }
}

/// Counts and an index of all leases of a table.
#[derive(Default, Debug)]
pub(super) struct Census {
    pub held: usize,
    pub permission_leases: usize,
    /// The shared and the exclusive leases that are not being revoked, by the number of their grant.
    pub by_age: [BTreeMap<u64, (Inode, SessionId)>; 2],
    grants: u64,
}

impl LeaseTable {
    pub(super) fn holder(&self, inode: Inode, session: SessionId) -> Option<Holder> {
        self.inodes.get(&inode)?.holders.get(&session).copied()
    }

    /// Replaces or removes a lease.
    pub(super) fn set_holder(&mut self, inode: Inode, session: SessionId, new: Option<Holder>) {
        let (leases, census) = (self.inodes.entry(inode).or_default(), &mut self.census);
        let old = match new {
            Some(new) => leases.holders.insert(session, new),
            None => leases.holders.remove(&session),
        };
        let is_permissions = usize::from(permissions::key(inode) == inode);
        if let Some(old) = old {
            leases.writers -= u32::from(old.writes());
            leases.awaited -= u32::from(old.is_awaited());
            census.held -= 1;
            census.permission_leases -= is_permissions;
            census.by_age[usize::from(old.writes())].remove(&old.grant);
        }
        if let Some(new) = new {
            leases.writers += u32::from(new.writes());
            leases.awaited += u32::from(new.is_awaited());
            census.held += 1;
            census.permission_leases += is_permissions;
            if new.revocation.is_none() {
                census.by_age[usize::from(new.writes())].insert(new.grant, (inode, session));
            }
        }
        // A request revokes the leases that it waits for, so no other lease has a waiter.
        if old.into_iter().chain(new).any(|holder| holder.revocation.is_some()) {
            self.note_inode(inode);
        }
    }

    pub(super) fn hold(&mut self, session: SessionId, inode: Inode, mode: LeaseMode) {
        let Some(member) = self.members.get_mut(&session) else { return };
        member.inodes.insert(inode);
        self.census.grants += 1;
        self.set_holder(inode, session, Some(Holder { mode, revocation: None, grant: self.census.grants }));
    }

    pub(super) fn forget(&mut self, session: SessionId, inode: Inode) {
        if let Some(member) = self.members.get_mut(&session) {
            member.inodes.remove(&inode);
        }
        self.set_holder(inode, session, None);
        let leases = &self.inodes[&inode];
        if leases.holders.is_empty() && leases.claims == 0 && leases.revoked_at.is_none() {
            self.inodes.remove(&inode);
        }
    }

    /// Takes a session's leases without its consent, so it may keep changes that they covered.
    pub(super) fn drop_member(&mut self, session: SessionId) {
        if self.is_member(session) {
            self.note_unsent(session, self.written_by(session));
            self.remove_member(session);
        }
    }

    /// The inodes on which a session holds an exclusive or range lease.
    pub(super) fn written_by(&self, session: SessionId) -> Vec<Inode> {
        let held = self.members.get(&session).into_iter().flat_map(|member| &member.inodes);
        held.copied().filter(|inode| self.writes_behind(*inode, session)).chain(self.shared.held_by(session)).collect()
    }

    pub(super) fn remove_member(&mut self, session: SessionId) {
        let Some(member) = self.members.remove(&session) else { return };
        self.note_session(session);
        member.inodes.into_iter().for_each(|inode| self.set_holder(inode, session, None));
    }
}
