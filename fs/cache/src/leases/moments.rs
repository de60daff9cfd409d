//! Caching of contended directories under a short TTL (a *moment*) instead of a lease.
//!
//! The shard delays the reply to any change of such a directory, including this client's, until all TTLs have expired.
//! So these entries need no invalidation: they stay correct until their TTL ends. They are not passed on to the kernel,
//! which revalidates on every access and is served from here.

use bytes::Bytes;
use forebay_types::{Attr, InodeId, ShardId, limits};
use forebay_wire::meta::Grant;
use rustc_hash::FxHashMap;

use super::{LeaseCache, Nanos, Target, Ticket};

/// Maximum number of directories cached under a TTL, and of entries in each.
const MOST: usize = 1024;
/// How long an expired entry is kept, so that a caller that just read it can still see that it had no lease.
const REMEMBERED_NS: Nanos = limits::LEASE_MS * 1_000_000;

/// A directory cached under a TTL.
#[derive(Debug)]
pub(super) struct Moment {
    attr: Attr,
    until: Nanos,
    names: FxHashMap<Bytes, Target>,
}

/// The part of a TTL that the client uses. As with leases, the margin allows for clock drift.
fn good_for(for_us: u32) -> Nanos {
    u64::from(for_us) * 1000 / 10 * 9
}

impl LeaseCache {
    /// Caches a grant: as a lease with [`Self::learn`], or under a TTL.
    pub fn take_in(&mut self, ticket: Ticket, number: u64, grant: &Grant) -> bool {
        match grant.for_us {
            Some(for_us) => self.learn_for_a_moment(ticket, number, &grant.attr, good_for(for_us)),
            None => self.learn(ticket, number, grant),
        }
    }

    fn learn_for_a_moment(&mut self, ticket: Ticket, number: u64, attr: &Attr, moment: Nanos) -> bool {
        // A new leader does not wait for the old leader's TTLs, only for this client to register.
        let is_known = self.shards.get(&ticket.shard).is_some_and(|standing| standing.number == number);
        if !is_known || self.beliefs.contains_key(&attr.ino) {
            return false;
        }
        let until = ticket.at + moment;
        if self.moments.len() >= MOST {
            self.moments.retain(|_, known| known.until + REMEMBERED_NS > ticket.at);
        }
        let is_full = self.moments.len() >= MOST;
        match self.moments.get_mut(&attr.ino) {
            Some(known) if known.attr.version == attr.version => known.until = known.until.max(until),
            Some(known) if known.attr.version > attr.version => return false,
            None if is_full => return false,
            _ => {
                let names = FxHashMap::default();
                self.moments.insert(attr.ino, Moment { attr: *attr, until, names });
            }
        }
        true
    }

    /// Caches an entry of a directory that is cached under a TTL at this version.
    pub(super) fn learn_name_for_a_moment(&mut self, dir: InodeId, version: u64, name: &Bytes, target: Target) {
        let known = self.moments.get_mut(&dir).filter(|known| known.attr.version == version);
        if let Some(known) = known.filter(|known| known.names.len() < MOST) {
            known.names.insert(name.clone(), target);
        }
    }

    /// A directory's cached attributes and entries, if its TTL has not expired.
    pub(super) fn moment(&self, dir: InodeId, now: Nanos) -> Option<(&Attr, &FxHashMap<Bytes, Target>)> {
        let known = self.moments.get(&dir).filter(|known| now < known.until)?;
        self.is_good(dir.shard(), now).then_some((&known.attr, &known.names))
    }

    /// How long the kernel may cache what is cached here about an inode: 0 if it is cached under a TTL.
    #[must_use]
    pub fn lasts(&self, ino: InodeId, now: Nanos) -> Nanos {
        let is_leased = !self.moments.contains_key(&ino) || self.beliefs.contains_key(&ino);
        if is_leased { self.good_for(ino.shard(), now) } else { 0 }
    }

    /// Expires all TTLs of a shard, because its leader may have changed.
    pub(super) fn end_moments(&mut self, shard: ShardId) {
        self.moments.iter_mut().filter(|(ino, _)| ino.shard() == shard).for_each(|(_, known)| known.until = 0);
    }
}
