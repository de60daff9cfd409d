//! Short TTLs (*moments*) for caching contended directories.
//!
//! A contended directory gets no leases, because every change would have to revoke them all. But every path lookup
//! below it still has to read it, so clients may cache it for a short TTL. A TTL is never revoked. Instead, a change is
//! not revealed until all outstanding TTLs have expired. The TTL is proportional to the time since the last change,
//! which bounds the slowdown of changes. A directory that changes constantly is not cached at all.

use forebay_types::SessionId;

use super::{Inode, LeaseTable, Nanos};

/// The TTL is the time since the last change divided by this.
const TTL_DIVISOR: Nanos = 16;
/// The minimum TTL. A shorter one saves nothing, since an RPC takes about as long.
const MIN_TTL_NS: Nanos = 1_000_000;
/// The maximum TTL, and so the longest delay of a change. It equals the wait for a kernel's cached dentries.
const MAX_TTL_NS: Nanos = 100_000_000;

impl LeaseTable {
    /// Grants a short TTL, in nanoseconds, on a directory for which [`share`](Self::share) gave the session no lease.
    /// Returns `None` if the session may not cache it.
    pub fn short_ttl(&mut self, inode: Inode, session: SessionId, now: Nanos) -> Option<Nanos> {
        if !self.may_hold(session, now) || self.has_stale_ttl(inode, now) {
            return None;
        }
        // No session may hold a lease, and the TTL must end before leases are granted again.
        let leases = self.inodes.get_mut(&inode).filter(|leases| leases.holders.is_empty())?;
        let alone = now.saturating_sub(leases.changed_at.max(leases.revoked_at.unwrap_or(0)));
        let short_ttl = (alone / TTL_DIVISOR).min(MAX_TTL_NS).min(leases.cool_until.saturating_sub(now));
        if short_ttl < MIN_TTL_NS {
            return None;
        }
        leases.ttl_until = leases.ttl_until.max(now + short_ttl);
        Some(short_ttl)
    }

    /// Records a change to an inode, and returns when the last TTL on its old state expires.
    pub(super) fn outlast_ttls(&mut self, inode: Inode, now: Nanos) -> Nanos {
        let Some(leases) = self.inodes.get_mut(&inode) else { return 0 };
        leases.changed_at = now;
        if leases.ttl_until > now {
            self.outlived.insert(inode, leases.ttl_until);
        }
        leases.ttl_until
    }

    /// Whether a client may still cache the state before the last change under a TTL.
    pub(super) fn has_stale_ttl(&self, inode: Inode, now: Nanos) -> bool {
        self.outlived.get(&inode).is_some_and(|until| now < *until)
    }

    /// The earliest expiry after `now` of a TTL that a request may be waiting for.
    pub fn next_end(&self, now: Nanos) -> Option<Nanos> {
        self.outlived.values().copied().filter(|until| *until > now).min()
    }
}
