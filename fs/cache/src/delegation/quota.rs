//! Quotas in delegated directories. Operations of owners near their limits run on the shard, not locally.
//!
//! A shard lists those owners in its reply to a batch. Only the shard can say when they may grow again: that it allowed
//! an empty file says nothing about bytes. So the client polls it for as long as it keeps sending operations there.
//!
//! Unsent operations can take an owner over a limit. A log may therefore grow [long](super::op_log) only if no owner
//! charged in it has a quota ([`Limits`]). The client queries this when it first charges an owner, and again after a
//! while.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{InodeId, Owner, ShardId};
use forebay_wire::grant::Owners;
use forebay_wire::meta::{MutateOp, OwnerUsage};

use super::{DelegationCache, Nanos, ShardState};

/// Minimum interval between queries to a shard. Quotas are redistributed over shards at the same interval.
const QUERY_INTERVAL_NS: Nanos = 500_000_000;

/// When a shard was last queried for the owners that may grow again.
#[derive(Default, Debug)]
pub(super) struct RequestState {
    at: Option<Nanos>,
    /// No newer report of owners over quota has arrived since.
    is_newest: bool,
}

/// How long to cache whether an owner has a quota.
const LIMITS_TTL_NS: Nanos = 10_000_000_000;
/// Maximum number of owners cached. Few owners are active on one node.
const MAX_KNOWN: usize = 4096;

/// Tracks whether the owners charged by local operations have quotas.
#[derive(Default, Debug)]
pub(super) struct Limits {
    /// Whether each owner has a quota, and when that cached result expires.
    known: BTreeMap<Owner, (bool, Nanos)>,
    unknown: BTreeSet<Owner>,
    /// The log may contain operations of an owner with a quota.
    in_log: bool,
    asked: Option<Nanos>,
}

impl Limits {
    /// Records that a local operation is charged to these owners.
    pub fn grow(&mut self, owners: impl Iterator<Item = Owner>, now: Nanos) {
        for owner in owners {
            match self.known.get(&owner) {
                Some((has_one, until)) if now < *until => self.in_log |= has_one,
                _ => drop(self.unknown.insert(owner)),
            }
        }
    }

    /// Whether an owner charged in the log may have a quota.
    pub fn may_count(&self) -> bool {
        self.in_log || !self.unknown.is_empty()
    }

    /// Records that the log is empty.
    pub fn log_is_empty(&mut self) {
        self.in_log = false;
    }
}

impl ShardState {
    /// False if `op` gives a loose file to an owner who may have a quota. The file can be of any size, so the shard decides.
    pub(super) fn may_change_owner(&mut self, op: &MutateOp, now: Nanos) -> bool {
        let MutateOp::SetAttr { ino, set } = op else { return true };
        let Some(attr) = self.mirror.attr(*ino).filter(|_| self.mirror.is_loose(*ino)) else { return true };
        let user = set.uid.filter(|uid| *uid != attr.uid).map(Owner::User);
        let (limits, mut may) = (&mut self.limits, true);
        for owner in user.into_iter().chain(set.gid.filter(|gid| *gid != attr.gid).map(Owner::Group)) {
            let known = limits.known.get(&owner).copied().filter(|(_, until)| now < *until);
            may &= known.is_some_and(|(has_one, _)| !has_one);
            // Ask again early, so that a steady caller never waits.
            if known.is_none_or(|(_, until)| until < now + LIMITS_TTL_NS / 2) {
                limits.unknown.insert(owner);
            }
        }
        may
    }
}

impl DelegationCache {
    /// The owners whose quotas should be queried now, by shard. Pass the replies to [`Self::note_limits`].
    pub fn unknown_limits(&mut self, now: Nanos) -> Vec<(ShardId, Vec<Owner>)> {
        let to_ask =
            |limits: &Limits| !limits.unknown.is_empty() && limits.asked.is_none_or(|at| now >= at + QUERY_INTERVAL_NS);
        let shards = self.shards.iter_mut().filter(|(_, of)| to_ask(&of.limits));
        let asked = shards.map(|(id, of)| {
            of.limits.asked = Some(now);
            (*id, of.limits.unknown.iter().copied().collect())
        });
        asked.collect()
    }

    /// Records which of `owners` have quotas. `usage` is the shard's reply, in the same order.
    pub fn note_limits(&mut self, shard: ShardId, owners: &[Owner], usage: &[OwnerUsage], now: Nanos) {
        let Some(limits) = self.shards.get_mut(&shard).map(|of| &mut of.limits) else { return };
        if limits.known.len() > MAX_KNOWN {
            limits.known.retain(|_, (_, until)| now < *until);
        }
        for (owner, usage) in owners.iter().zip(usage) {
            let has_one = usage.budget.is_some();
            limits.known.insert(*owner, (has_one, now + LIMITS_TTL_NS));
            limits.in_log |= limits.unknown.remove(owner) && has_one;
        }
    }

    /// Records that these owners may not grow on a shard.
    pub(super) fn note_over(&mut self, shard: ShardId, owners: Vec<Owner>) {
        if let Some(of) = self.shards.get_mut(&shard).filter(|_| !owners.is_empty()) {
            of.mirror.note_over(owners);
            of.asked.is_newest = false;
        }
    }

    /// Whether a file is in the mirror and none of its owners is known to be over quota.
    pub fn may_grow(&self, ino: InodeId) -> bool {
        self.has_file(ino) && self.of(ino).is_some_and(|mirror| mirror.may_grow(ino))
    }

    /// The owners over quota to query after a shard has replied to an operation. Pass the reply to
    /// [`Self::note_usage`].
    pub fn owners_to_query(&mut self, shard: ShardId, now: Nanos) -> Vec<Owner> {
        let Some(of) = self.shards.get_mut(&shard) else { return Vec::new() };
        let over: Vec<Owner> = of.mirror.over().collect();
        if over.is_empty() || of.asked.at.is_some_and(|at| now < at + QUERY_INTERVAL_NS) {
            return Vec::new();
        }
        of.asked = RequestState { at: Some(now), is_newest: true };
        over
    }

    /// Lets owners grow locally again if the shard allows it. `usage` is its reply, in the order of `owners`.
    pub fn note_usage(&mut self, shard: ShardId, owners: &[Owner], usage: &[OwnerUsage]) {
        if let Some(of) = self.shards.get_mut(&shard).filter(|of| of.asked.is_newest) {
            of.mirror.note_usage(owners, usage);
        }
    }

    /// The owners under which writes to a file in the mirror are granted.
    pub fn grant_owners(&self, ino: InodeId) -> Option<Owners> {
        self.of(ino)?.grant_owners(ino)
    }
}
