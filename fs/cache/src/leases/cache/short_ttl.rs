//! Caching of contended directories under a short TTL (a *moment*) instead of a lease.
//!
//! The shard delays the reply to any change of such a directory, including this client's, until all TTLs have expired.
//! So these entries need no invalidation: they stay correct until their TTL ends. They are not passed on to the kernel,
//! which revalidates on every access and is served from here.

use bytes::Bytes;
use forebay_types::{Attr, InodeId, ShardId, is_planted, limits};
use forebay_wire::meta::Grant;
use rustc_hash::FxHashMap;

use super::{LeaseCache, Nanos, Target, Ticket};

/// Maximum number of directories cached under a TTL, and of entries in each.
const MAX_ENTRIES: usize = 1024;
/// How long an expired entry is kept, so that a caller that just read it can still see that it had no lease.
const REMEMBERED_NS: Nanos = limits::LEASE_MS * 1_000_000;

/// A directory cached under a TTL.
#[derive(Debug)]
pub(super) struct TtlEntry {
    attr: Attr,
    until: Nanos,
    names: FxHashMap<Bytes, Target>,
}

/// The part of a TTL that the client uses. As with leases, the margin allows for clock drift.
fn valid_for(for_us: u32) -> Nanos {
    let for_us = if is_planted("endless-ttls") { u32::MAX } else { for_us };
    u64::from(for_us) * 1000 / 10 * 9
}

impl LeaseCache {
    /// Caches a grant: as a lease with [`Self::learn`], or under a TTL.
    pub fn accept_grant(&mut self, ticket: Ticket, number: u64, grant: &Grant) -> bool {
        match grant.for_us {
            Some(for_us) => self.learn_with_ttl(ticket, number, &grant.attr, valid_for(for_us)),
            None => self.learn(ticket, number, grant),
        }
    }

    fn learn_with_ttl(&mut self, ticket: Ticket, number: u64, attr: &Attr, ttl_entry: Nanos) -> bool {
        // A new leader does not wait for the old leader's TTLs, only for this client to register.
        let is_known = self.shards.get(&ticket.shard).is_some_and(|registration| registration.number == number);
        if !is_known || self.cached_leases.contains_key(&attr.ino) {
            return false;
        }
        let until = ticket.at + ttl_entry;
        if self.short_ttl.len() >= MAX_ENTRIES {
            self.short_ttl.retain(|_, known| known.until + REMEMBERED_NS > ticket.at);
        }
        let is_full = self.short_ttl.len() >= MAX_ENTRIES;
        match self.short_ttl.get_mut(&attr.ino) {
            Some(known) if known.attr.version == attr.version => known.until = known.until.max(until),
            Some(known) if known.attr.version > attr.version => return false,
            None if is_full => return false,
            _ => {
                let names = FxHashMap::default();
                self.short_ttl.insert(attr.ino, TtlEntry { attr: *attr, until, names });
            }
        }
        true
    }

    /// Caches an entry of a directory that is cached under a TTL at this version.
    pub(super) fn learn_name_with_ttl(&mut self, dir: InodeId, version: u64, name: &Bytes, target: Target) {
        let known = self.short_ttl.get_mut(&dir).filter(|known| known.attr.version == version);
        if let Some(known) = known.filter(|known| known.names.len() < MAX_ENTRIES) {
            known.names.insert(name.clone(), target);
        }
    }

    /// A directory's cached attributes and entries, if its TTL has not expired.
    pub(super) fn ttl_entry(&self, dir: InodeId, now: Nanos) -> Option<(&Attr, &FxHashMap<Bytes, Target>)> {
        let known = self.short_ttl.get(&dir).filter(|known| now < known.until)?;
        self.is_valid(dir.shard(), now).then_some((&known.attr, &known.names))
    }

    /// How long the kernel may cache what is cached here about an inode: 0 if it is cached under a TTL.
    pub fn remaining_ttl(&self, ino: InodeId, now: Nanos) -> Nanos {
        let is_leased = !self.short_ttl.contains_key(&ino) || self.cached_leases.contains_key(&ino);
        if is_leased { self.valid_for(ino.shard(), now) } else { 0 }
    }

    /// Expires all TTLs of a shard, because its leader may have changed.
    pub(super) fn expire_ttls(&mut self, shard: ShardId) {
        self.short_ttl.iter_mut().filter(|(ino, _)| ino.shard() == shard).for_each(|(_, known)| known.until = 0);
    }
}
