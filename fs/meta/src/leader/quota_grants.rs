//! The parts of a shard's quota budgets that sessions may fill with buffered writes.
//!
//! The shard never refuses data that was written under a grant. A session without one writes through, and the shard
//! checks that commit against the budget. So a stale entry here costs only speed, and a missing one lets an owner
//! exceed its limit by at most that grant.

use std::collections::BTreeMap;

use forebay_env::Kv;
use forebay_types::{FsId, Owner, SessionId, Timestamp};
use forebay_wire::grant::{Demand, Owners, UNLIMITED};
use forebay_wire::lease::QUOTA_GRANTS;
use forebay_wire::meta::{MetaError, QuotaChange};

use crate::{LeaseTable, Shard, quota};

/// How long a revoked grant still counts. Its session commits what it has buffered within this time.
const DRAIN_NS: u64 = 8_000_000_000;
/// A session with grants for this many sets of owners starts over.
const MAX_PER_SESSION: usize = 1024;

#[derive(Clone, Copy, Debug)]
struct Promise {
    bytes: u64,
    /// When it stops counting, if it was revoked.
    ends_ns: Option<u64>,
}

type Promises = BTreeMap<Owners, Promise>;

/// The quota grants of a shard's leader.
#[derive(Default, Debug)]
pub struct QuotaGrants {
    by_session: BTreeMap<(SessionId, FsId), Promises>,
}

/// The unused bytes of an owner's budget, if it has a limit.
fn unused_budget<K: Kv>(shard: &Shard<K>, fs: FsId, owner: Owner) -> Result<Option<u64>, MetaError> {
    let usage = quota::usage(&shard.view(Timestamp::default()), fs, owner)?;
    Ok(usage.budget.and_then(|(_, budget)| budget.bytes).map(|limit| limit.up_to.saturating_sub(usage.used.bytes)))
}

fn includes(owners: Owners, owner: Owner) -> bool {
    owners.each().any(|one| one == owner)
}

impl QuotaGrants {
    /// Replaces a session's grant for `owners`, and returns its size.
    pub fn grant<K: Kv>(
        &mut self,
        (shard, table): (&Shard<K>, &mut LeaseTable),
        (session, fs): (SessionId, FsId),
        (owners, demand): (Owners, Demand),
        now_ns: u64,
    ) -> Result<u64, MetaError> {
        let own = self.by_session.entry((session, fs)).or_default();
        own.retain(|of, promise| *of != owners && promise.ends_ns.is_none_or(|end| now_ns < end));
        if own.len() >= MAX_PER_SESSION {
            own.clear();
            table.offered(session, (fs, QUOTA_GRANTS), now_ns);
        }
        let mut bytes = UNLIMITED;
        for owner in owners.each() {
            let Some(unused) = unused_budget(shard, fs, owner)? else { continue };
            let free = unused.saturating_sub(self.promised(fs, owner, now_ns)).saturating_sub(demand.held_bytes);
            if free < demand.need_bytes {
                self.revoke(table, fs, |of| includes(of, owner), now_ns);
                bytes = 0;
            }
            // Half is left for the other sessions.
            bytes = bytes.min((free / 2).min(demand.want_bytes).max(demand.need_bytes));
        }
        let promise = Promise { bytes: bytes.saturating_add(demand.held_bytes), ends_ns: None };
        self.by_session.entry((session, fs)).or_default().insert(owners, promise);
        Ok(bytes)
    }

    /// Revokes the grants that an applied change has outdated.
    pub fn changed<K: Kv>(
        &mut self,
        (shard, table): (&Shard<K>, &mut LeaseTable),
        fs: FsId,
        change: &QuotaChange,
        now_ns: u64,
    ) {
        match *change {
            // Sessions cache the quota directories of files.
            QuotaChange::Assign { from, .. } => self.revoke(table, fs, |of| of.quota_dir == from, now_ns),
            QuotaChange::Share { owner, budget, .. } => {
                let covers =
                    |unused: Option<u64>| unused.is_none_or(|unused| unused >= self.promised(fs, owner, now_ns));
                if budget.is_none() || !unused_budget(shard, fs, owner).is_ok_and(covers) {
                    self.revoke(table, fs, |of| includes(of, owner), now_ns);
                }
            }
            _ => {}
        }
    }

    /// Forgets the grants of a session that has ended.
    pub fn end_session(&mut self, session: SessionId) {
        self.by_session.retain(|(of, _), _| *of != session);
    }

    fn promised(&self, fs: FsId, owner: Owner, now_ns: u64) -> u64 {
        let all = self.by_session.iter().filter(|((_, of), _)| *of == fs).flat_map(|(_, promises)| promises);
        all.filter(|(of, promise)| includes(**of, owner) && promise.ends_ns.is_none_or(|end| now_ns < end))
            .fold(0, |sum, (_, promise)| sum.saturating_add(promise.bytes))
    }

    /// Revokes all grants of the sessions that have one for such owners.
    fn revoke(&mut self, table: &mut LeaseTable, fs: FsId, concerns: impl Fn(Owners) -> bool, now_ns: u64) {
        for ((session, _), promises) in self.by_session.iter_mut().filter(|((_, of), _)| *of == fs) {
            if promises.iter().any(|(of, promise)| concerns(*of) && promise.ends_ns.is_none() && promise.bytes > 0) {
                promises.retain(|_, promise| {
                    promise.bytes != UNLIMITED && now_ns < *promise.ends_ns.get_or_insert(now_ns + DRAIN_NS)
                });
                table.offered(*session, (fs, QUOTA_GRANTS), now_ns);
            }
        }
    }
}
