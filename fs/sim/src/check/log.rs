//! Checks clients' operation logs against the shards' replay.
//!
//! The replay must give the same result. Only the end of a log may be lost, though batches of one round may be lost
//! independently. Synced operations must have been replayed, and the next sync must report any loss.
//!
//! A delegated change takes effect when the client makes it, because no other client can look in between.
//! [`super::linear`] checks that through the other clients' reads.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{Attr, InodeId, OpId, SessionId, ShardId};
use forebay_wire::meta::MetaError;

use super::{Rule, Target, Watch};
use crate::history::{Place, Record};

/// An operation that a client ran locally.
#[derive(Clone, Debug)]
pub(crate) struct LocalOp {
    shard: ShardId,
    at: u64,
    names: Vec<(Place, Target, Target)>,
    attrs: Vec<(InodeId, Option<Attr>)>,
    /// The last round in which it was sent.
    round: Option<u64>,
    done: bool,
    lost_at: Option<u64>,
    told: bool,
    /// The client's lease expired before the shard received it.
    pub in_doubt: bool,
    /// When the shard replayed it.
    pub done_at: Option<u64>,
}

impl LocalOp {
    pub fn new(
        shard: ShardId,
        at: u64,
        names: Vec<(Place, Target, Target)>,
        attrs: Vec<(InodeId, Option<Attr>)>,
    ) -> Self {
        let (round, done_at) = (None, None);
        Self { shard, at, names, attrs, round, done: false, lost_at: None, told: false, in_doubt: false, done_at }
    }
}

/// Returns the id of a logged operation.
fn name(session: SessionId, number: u64) -> OpId {
    OpId { session, sequence: 1 << 63 | number }
}

/// Every session's logged operations.
#[derive(Default)]
pub(crate) struct Logs {
    sessions: BTreeMap<SessionId, BTreeMap<u64, LocalOp>>,
    /// The operation numbers in each batch.
    batches: BTreeMap<OpId, Vec<u64>>,
    done: BTreeSet<OpId>,
}

impl Logs {
    /// Records a local operation and returns its id.
    pub fn did(&mut self, session: SessionId, number: u64, did: LocalOp) -> OpId {
        self.sessions.entry(session).or_default().insert(number, did);
        name(session, number)
    }

    /// Records that a batch was sent.
    pub fn sent(&mut self, batch: OpId, round: u64, numbers: &[u64]) {
        let all = self.sessions.entry(batch.session).or_default();
        for number in numbers {
            if let Some(did) = all.get_mut(number) {
                did.round = Some(round);
            }
        }
        self.batches.insert(batch, numbers.to_vec());
    }

    /// Whether a shard has operations outstanding that are neither replayed nor known to be at risk.
    pub fn is_open(&self, session: SessionId, shard: ShardId) -> bool {
        let all = self.sessions.get(&session).into_iter().flat_map(BTreeMap::values);
        all.into_iter().any(|did| did.shard == shard && !did.done && did.lost_at.is_none() && !did.in_doubt)
    }

    /// Records that a shard's operations up to `until` will never be sent.
    pub fn lost(&mut self, session: SessionId, shard: ShardId, until: u64, now: u64) {
        let all = self.sessions.entry(session).or_default();
        let of_shard = all.range_mut(..=until).filter(|(_, did)| did.shard == shard && !did.done);
        for (_, did) in of_shard {
            did.lost_at.get_or_insert(now);
        }
    }

    /// Records that a session ended, losing its unsent operations.
    pub fn session_over(&mut self, session: SessionId, now: u64) {
        let all = self.sessions.entry(session).or_default();
        for did in all.values_mut().filter(|did| !did.done) {
            did.lost_at.get_or_insert(now);
            did.told = true;
        }
    }

    /// Records that a sync reported a loss.
    pub fn told(&mut self, session: SessionId) {
        let all = self.sessions.entry(session).or_default();
        all.values_mut().filter(|did| did.lost_at.is_some()).for_each(|did| did.told = true);
    }

    /// Records that a client's leases on a shard expired.
    pub fn in_doubt(&mut self, session: SessionId, shard: ShardId) {
        let all = self.sessions.entry(session).or_default();
        let of_shard = all.values_mut().filter(|did| did.shard == shard && !did.done);
        of_shard.for_each(|did| did.in_doubt = true);
    }

    /// Describes an operation up to `until` that a sync reported durable but that was not replayed.
    pub fn unsynced(&self, session: SessionId, until: u64) -> Option<String> {
        let mut all = self.sessions.get(&session)?.range(..=until);
        let (number, did) = all.find(|(_, did)| !did.done && !did.told)?;
        Some(format!("a sync reported {number} of {session} as durable: {did:?}"))
    }

    /// Whether a delegated tree, as read at time `at` after `logged` operations, contained an operation that was later
    /// lost. An earlier loss would have discarded that tree.
    fn is_lost(&self, (session, shard, logged): (SessionId, ShardId, u64), at: u64) -> bool {
        let Some(all) = self.sessions.get(&session) else { return false };
        let lost = |did: &LocalOp| did.shard == shard && !did.done && did.lost_at.is_none_or(|lost| lost >= at);
        all.range(..=logged).any(|(_, did)| lost(did))
    }

    /// Whether an operation should be checked: neither it nor anything it saw was lost.
    pub fn counts(&self, record: &Record) -> bool {
        let end = record.end.as_ref().map_or(record.start, |(end, _)| *end);
        if record.part_mirrors.iter().any(|seen| self.is_lost(*seen, end)) {
            return false;
        }
        match record.mirror {
            Some((session, _, number)) if record.logged => {
                let did = self.sessions.get(&session).and_then(|all| all.get(&number));
                did.is_some_and(|did| did.done)
            }
            Some(seen) => !self.is_lost(seen, end),
            None => true,
        }
    }

    /// Whether a logged operation was lost, or may be invisible to others because its client's leases expired.
    pub fn is_doubtful(&self, op: OpId) -> bool {
        let did = self.sessions.get(&op.session).and_then(|all| all.get(&(op.sequence & !(1 << 63))));
        op.sequence >> 63 == 1 && did.is_some_and(|did| did.in_doubt || did.lost_at.is_some())
    }

    /// Returns when the shard replayed an operation, if its client's leases were valid until then.
    pub fn replayed_at(&self, (session, _, number): (SessionId, ShardId, u64)) -> Option<u64> {
        let did = self.sessions.get(&session).and_then(|all| all.get(&number))?;
        did.done_at.filter(|_| !did.in_doubt && did.lost_at.is_none())
    }

    /// Returns when an operation became visible to others, if its lease expired before that.
    pub fn doubtful_until(&self, (session, _, number): (SessionId, ShardId, u64)) -> Option<u64> {
        let did = self.sessions.get(&session).and_then(|all| all.get(&number))?;
        did.done_at.filter(|_| did.in_doubt)
    }
}

impl Watch {
    /// Records that a shard replayed a batch. `failed` holds the positions that it refused, with the errors.
    pub(super) fn log_done(&mut self, batch: OpId, failed: &[(u32, MetaError)]) {
        if !self.log.done.insert(batch) {
            return;
        }
        let numbers = self.log.batches.get(&batch).cloned().unwrap_or_default();
        for (place, number) in (0..).zip(numbers) {
            let failed = failed.iter().find(|(failed, _)| *failed == place).map(|(_, reason)| reason);
            self.one_done(batch.session, number, failed);
        }
    }

    fn one_done(&mut self, session: SessionId, number: u64, failed: Option<&MetaError>) {
        let now = self.now;
        let Some(all) = self.log.sessions.get_mut(&session) else { return };
        let round = all.get(&number).and_then(|did| did.round);
        let before = all.range(..number).find(|(_, did)| !did.done && did.lost_at.is_none() && did.round != round);
        let overtaken = before.map(|(before, did)| format!("{number} of {session} overtook {before}: {did:?}"));
        let Some(did) = all.get_mut(&number) else { return };
        (did.done, did.done_at) = (true, Some(now));
        let did = did.clone();
        if let Some(detail) = overtaken {
            self.violated(Rule::SyncedStays, detail);
        }
        if let Some(reason) = failed {
            let detail = format!("{number} of {session} was refused, {reason}: {did:?}");
            return self.violated(Rule::LogAgrees, detail);
        }
        let op = Some(name(session, number));
        for (place, before, after) in did.names {
            self.write_name(place, before, after, did.at, op);
        }
        for (ino, attr) in did.attrs {
            self.write_attr(ino, attr, did.at, op);
        }
    }
}
