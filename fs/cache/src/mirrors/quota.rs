//! Owners who are near their limits: what is theirs is done by its shard, not here.
//!
//! A shard says who they are with its answer to a log, and it alone says when they may grow again: that it has let somebody make an
//! empty file says nothing about bytes. So it is asked from time to time, for as long as something is done there.
//!
//! By what a log has that its shard has not heard of an owner passes his limit. So a log gets [long](super::backlog) only where nobody has one for whom something in it
//! counts ([`Limits`]): shards are asked about that when something is done for somebody, and again after a while.

use std::collections::{BTreeMap, BTreeSet};

use forebay_types::{InodeId, Owner, ShardId};
use forebay_wire::meta::OwnerUsage;

use super::{Mirrors, Nanos};

/// Between questions to a shard; quotas are shared out over shards as often.
const ASK_AFTER_NS: Nanos = 500_000_000;

/// When a shard was last asked who may grow again.
#[derive(Default, Debug)]
pub(super) struct Asked {
    at: Option<Nanos>,
    /// Nothing newer has been heard since.
    is_newest: bool,
}

/// For how long it is believed that somebody has a limit, or none.
const BELIEVED_FOR_NS: Nanos = 10_000_000_000;
/// Owners that are remembered; those who do something on one node are few.
const MOST_KNOWN: usize = 4096;

/// Whether those have limits for whom something was done here.
#[derive(Default, Debug)]
pub(super) struct Limits {
    /// Whether they have, and until when that is believed.
    known: BTreeMap<Owner, (bool, Nanos)>,
    unknown: BTreeSet<Owner>,
    /// Somebody who has one may have something in the log.
    in_log: bool,
    asked: Option<Nanos>,
}

impl Limits {
    /// Something is done for these.
    pub fn grow(&mut self, owners: impl Iterator<Item = Owner>, now: Nanos) {
        for owner in owners {
            match self.known.get(&owner) {
                Some((has_one, until)) if now < *until => self.in_log |= has_one,
                _ => drop(self.unknown.insert(owner)),
            }
        }
    }

    /// Whether somebody may have one for whom something in the log counts.
    pub fn may_count(&self) -> bool {
        self.in_log || !self.unknown.is_empty()
    }

    /// Nothing is in the log any more.
    pub fn log_is_empty(&mut self) {
        self.in_log = false;
    }
}

impl Mirrors {
    /// Those of whom it is not known whether they have limits, and has to be, for [`Self::note_limits`].
    pub fn unknown_limits(&mut self, now: Nanos) -> Vec<(ShardId, Vec<Owner>)> {
        let to_ask =
            |limits: &Limits| !limits.unknown.is_empty() && limits.asked.is_none_or(|at| now >= at + ASK_AFTER_NS);
        let shards = self.shards.iter_mut().filter(|(_, of)| to_ask(&of.limits));
        let asked = shards.map(|(id, of)| {
            of.limits.asked = Some(now);
            (*id, of.limits.unknown.iter().copied().collect())
        });
        asked.collect()
    }

    /// What a shard has of owners that it was asked about, in their order.
    pub fn note_limits(&mut self, shard: ShardId, owners: &[Owner], usage: &[OwnerUsage], now: Nanos) {
        let Some(limits) = self.shards.get_mut(&shard).map(|of| &mut of.limits) else { return };
        if limits.known.len() > MOST_KNOWN {
            limits.known.retain(|_, (_, until)| now < *until);
        }
        for (owner, usage) in owners.iter().zip(usage) {
            let has_one = usage.budget.is_some();
            limits.known.insert(*owner, (has_one, now + BELIEVED_FOR_NS));
            limits.in_log |= limits.unknown.remove(owner) && has_one;
        }
    }

    /// Some owners may not grow any more in a shard.
    pub(super) fn note_over(&mut self, shard: ShardId, owners: Vec<Owner>) {
        if let Some(of) = self.shards.get_mut(&shard).filter(|_| !owners.is_empty()) {
            of.mirror.note_over(owners);
            of.asked.is_newest = false;
        }
    }

    /// Whether a file is here and those whom it counts for may grow, as far as is known.
    #[must_use]
    pub fn may_grow(&self, ino: InodeId) -> bool {
        self.has_file(ino) && self.of(ino).is_some_and(|mirror| mirror.may_grow(ino))
    }

    /// Those about whom a shard should be asked now that it has done something, for [`Self::note_usage`].
    pub fn ask_about(&mut self, shard: ShardId, now: Nanos) -> Vec<Owner> {
        let Some(of) = self.shards.get_mut(&shard) else { return Vec::new() };
        let over: Vec<Owner> = of.mirror.over().collect();
        if over.is_empty() || of.asked.at.is_some_and(|at| now < at + ASK_AFTER_NS) {
            return Vec::new();
        }
        of.asked = Asked { at: Some(now), is_newest: true };
        over
    }

    /// What a shard has of owners that it was asked about, in their order: who may grow there may do so here.
    pub fn note_usage(&mut self, shard: ShardId, owners: &[Owner], usage: &[OwnerUsage]) {
        if let Some(of) = self.shards.get_mut(&shard).filter(|of| of.asked.is_newest) {
            of.mirror.note_usage(owners, usage);
        }
    }
}
