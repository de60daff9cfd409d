//! Lock leases. The session that has a file's lease grants the file's locks itself, and the table has none of them.
//!
//! A lease ends when its session returns it with those locks, or registers again, which reports them too. Until then
//! no other call for the file is executed.
//!
//! The lease of a silent session *lapses* instead. Nothing is known of its locks, so it is treated like a session that
//! is missing after a failover: it loses those that conflict with any granted before it registers again.

use forebay_types::{FileLock, FsId, SessionId};
use forebay_wire::lock::{LockCall, LockRefusal, LockReply};
use forebay_wire::meta::MetaError;

use super::{LockOutcome, SessionLocks, WaitId};
use crate::leader::lease::Inode;

impl SessionLocks {
    /// The file and the session of the lease that must end before a call is executed.
    pub fn lease_in_the_way(&self, fs: FsId, call: &LockCall) -> Option<(Inode, SessionId)> {
        let ino = match call {
            LockCall::Test { ino, .. } | LockCall::Try { ino, .. } | LockCall::Wait { ino, .. } => *ino,
            LockCall::Withdraw { ino, before, .. } if !before.is_empty() => *ino,
            _ => return None,
        };
        Some(((fs, ino), *self.leased.get(&(fs, ino))?))
    }

    /// Lets the lease of a silent session lapse, and returns that session. Fails with the call's outcome while a lease
    /// stays in its way.
    pub(super) fn pass_lease(
        &mut self,
        fs: FsId,
        call: &LockCall,
        is_silent: &dyn Fn(SessionId) -> bool,
    ) -> Result<Option<SessionId>, Box<LockOutcome>> {
        let Some((inode, holder)) = self.lease_in_the_way(fs, call) else { return Ok(None) };
        let busy = LockOutcome::only(LockReply::Error(MetaError::Busy));
        if !is_silent(holder) {
            let is_wait = matches!(call, LockCall::Wait { .. });
            return Err(Box::new(if is_wait { LockOutcome::only(LockReply::Waits) } else { busy }));
        }
        if !self.lost_marks.is_marked(holder, inode.1) {
            let first = self.lost_marks.record([holder].into(), vec![inode.1]);
            return Err(Box::new(LockOutcome { first, ..busy }));
        }
        self.leased.remove(&inode);
        self.lapsed.insert(inode, holder);
        Ok(Some(holder))
    }

    /// Grants a lease if no other session has or wants a lock on the file, or may still report one.
    pub(super) fn lease(&mut self, inode: Inode, session: SessionId) -> LockReply {
        let is_alone = self.missing.is_empty()
            && !self.lapsed.contains_key(&inode)
            && self.leased.get(&inode).is_none_or(|holder| *holder == session)
            && self.table.held(inode).all(|held| held.session == session)
            && self.table.waited_for(inode).is_empty();
        if !is_alone {
            return LockReply::Refused(LockRefusal::Conflict);
        }
        self.table.replace(inode, session, &[]);
        self.leased.insert(inode, session);
        LockReply::Held
    }

    /// Ends a session's lease. Without one, the list is older than the session's registration, and is ignored.
    pub(super) fn end_lease(&mut self, inode: Inode, session: SessionId, locks: &[FileLock]) -> Vec<WaitId> {
        if self.leased.get(&inode) != Some(&session) {
            return Vec::new();
        }
        self.leased.remove(&inode);
        self.table.replace(inode, session, &Vec::from_iter(locks.iter().map(|lock| FileLock { session, ..*lock }))).1
    }
}
