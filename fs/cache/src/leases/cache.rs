//! The client's lease cache: attributes and directory entries, usable while the leases on them are valid.
//!
//! Grants arrive in replies and revocations arrive in polls, so either may overtake the other. Every RPC therefore
//! takes a *ticket* before it is sent. A grant in its reply is accepted only if no lease on the inode was released
//! since the ticket was taken, or if the grant came after the revocation behind that release. Each grant names the last
//! revocation before it. Version numbers distinguish newer attributes from older ones.
//!
//! An entry that this client is changing is *in flux*: it is neither served from the cache nor inserted until the reply
//! arrives. If two changes of an entry overlap, neither result is cached. Nor is the result cached unless the directory
//! was leased throughout, because the reply may be late and another client may have changed the entry since.

mod dropped;
mod eviction;
mod generations;
mod listings;
mod names;
mod ranges;
mod short_ttl;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use forebay_meta::RangeSet;
use forebay_types::{Attr, FileKind, InodeId, LeaseMode, ShardId};
use forebay_wire::lease::permissions_of;
use forebay_wire::meta::{Grant, LeaseReclaim, MetaAnswer, RenameHow};
use rustc_hash::{FxHashMap, FxHashSet};

pub use dropped::DropNumber;
use dropped::Dropped;
pub use eviction::EvictionCandidate;
pub use generations::Generations;
use listings::Bounded;
pub use listings::Listing;
pub use names::EntrySource;
use names::Names;
use short_ttl::TtlEntry;

/// Nanoseconds of a monotonic clock.
type Nanos = u64;

/// The inode that a name refers to, or `None` if the name does not exist.
pub type Target = Option<(InodeId, FileKind)>;

/// The version that marks cached attributes as invalid. Real versions start at 1.
const UNKNOWN: u64 = 0;

/// Identifies an RPC in flight whose reply may carry grants.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Ticket {
    shard: ShardId,
    number: u64,
    at: Nanos,
}

/// Tracks the attempts at an operation that may change directories on several shards.
///
/// The leader that executes it lists those directories in its reply. They are unknown if an earlier attempt went to
/// another leader, or if no reply arrived.
#[derive(Clone, Copy, Default, Debug)]
pub struct AttemptTracker {
    number: Option<u64>,
    moved: bool,
}

impl AttemptTracker {
    /// Records an attempt sent under the registration with this number.
    pub fn sent(&mut self, number: u64) {
        self.moved |= self.number.is_some_and(|before| before != number);
        self.number = Some(number);
    }

    /// Whether it is unknown which directories changed. `answered` says whether a reply arrived.
    pub fn is_uncertain(&self, answered: bool) -> bool {
        self.moved || self.number.is_some() && !answered
    }
}

/// This client's registration with a shard's leader.
#[derive(Default, Debug)]
struct ShardRegistration {
    /// The registration number, or 0 while not registered.
    number: u64,
    /// The number of the last revocation received.
    seen: u64,
    valid_until: Nanos,
    /// The leases have expired and the expiry was reported.
    lapsed: bool,
    /// Tickets of the RPCs in flight.
    tickets: BTreeMap<u64, ()>,
    /// For each released inode: the newest ticket at the time of release, and the revocation that caused it. Kept only
    /// while that ticket or an older one is in flight.
    released: FxHashMap<InodeId, (u64, u64)>,
    /// For each inode whose attributes were received but could not be cached: the newest ticket at the time, and the
    /// version. Kept only while that ticket or an older one is in flight. The version may come from this client's own
    /// change, for which the leader does not revoke its earlier grants.
    told: FxHashMap<InodeId, (u64, u64)>,
}

#[derive(Debug)]
struct CachedLease {
    mode: LeaseMode,
    attr: Attr,
    /// The ticket of the last RPC that granted the lease.
    granted_by: u64,
}

/// Greater than any revocation number.
const ANY: u64 = u64::MAX;

/// Leases with their cached attributes and directory entries, and the registration with each shard.
#[derive(Default, Debug)]
pub struct LeaseCache {
    shards: FxHashMap<ShardId, ShardRegistration>,
    cached_leases: FxHashMap<InodeId, CachedLease>,
    /// Whatever changes or drops the attributes in `cached_leases`, or shortens a lease, must raise these.
    generations: Arc<Generations>,
    dropped: Dropped,
    /// Range leases. A reclaimed one has no bytes, and stays until it is revoked.
    ranges: FxHashMap<InodeId, RangeSet>,
    /// Directories cached under a short TTL instead of a lease.
    short_ttl: FxHashMap<InodeId, TtlEntry>,
    pending_changes: FxHashMap<(InodeId, Bytes), PendingChanges>,
    /// Released exclusive leases (write-back or delegation) whose changes have not all reached the shard yet.
    written_back: FxHashMap<InodeId, WriteBack>,
    /// Cached entries, only of leased directories.
    names: Names,
    listings: Bounded<Arc<Listing>>,
    link_targets: Bounded<Bytes>,
    /// Directories in which a change of this client has got no reply.
    in_doubt: FxHashSet<InodeId>,
    last_ticket: u64,
}

/// A flush in progress for a released exclusive lease.
#[derive(Debug)]
struct WriteBack {
    /// Number of waiters. There can be several, because a full revocation may arrive during a downgrade to shared.
    awaited_by: u32,
    /// The version of the attributes when the lease was released, or [`LeaseReclaim::RANGES`].
    version: u64,
}

#[derive(Default, Debug)]
struct PendingChanges {
    changes: u32,
    /// The result must not be cached: changes overlapped, or the directory was not leased throughout.
    met: bool,
}

impl LeaseCache {
    /// The number of the registration with a shard's leader, or 0 if there is none.
    pub fn number(&self, shard: ShardId) -> u64 {
        self.shards.get(&shard).map_or(0, |registration| registration.number)
    }

    /// For each registered shard: its id, the registration number and the last revocation received.
    pub fn registrations(&self) -> impl Iterator<Item = (ShardId, u64, u64)> {
        self.shards.iter().filter(|(_, s)| s.number != 0).map(|(shard, s)| (*shard, s.number, s.seen))
    }

    /// The earliest expiry among the leases that are valid at `now`.
    pub fn next_end(&self, now: Nanos) -> Option<Nanos> {
        self.shards.values().map(|registration| registration.valid_until).filter(|until| *until > now).min()
    }

    /// Returns the shards whose leases have expired by `now`. Each expiry is reported once.
    pub fn lapse(&mut self, now: Nanos) -> Vec<ShardId> {
        let late = self.shards.iter_mut().filter(|(_, s)| s.number != 0 && !s.lapsed && s.valid_until <= now);
        late.map(|(shard, registration)| {
            registration.lapsed = true;
            *shard
        })
        .collect()
    }

    /// Whether the leases from a shard are valid at `now`.
    pub fn is_valid(&self, shard: ShardId, now: Nanos) -> bool {
        self.shards.get(&shard).is_some_and(|registration| now < registration.valid_until)
    }

    /// Takes a ticket for an RPC that is about to be sent.
    pub fn begin(&mut self, shard: ShardId, now: Nanos) -> Ticket {
        self.last_ticket += 1;
        let number = self.last_ticket;
        self.shards.entry(shard).or_default().tickets.insert(number, ());
        Ticket { shard, number, at: now }
    }

    /// Returns a ticket after the grants in its reply were processed, or when they never will be.
    pub fn end(&mut self, ticket: Ticket) {
        let Some(registration) = self.shards.get_mut(&ticket.shard) else { return };
        registration.tickets.remove(&ticket.number);
        let oldest = registration.tickets.keys().next().copied();
        registration.released.retain(|_, (last, _)| oldest.is_some_and(|oldest| oldest <= *last));
        registration.told.retain(|_, (last, _)| oldest.is_some_and(|oldest| oldest <= *last));
    }

    /// Starts a registration and returns the previous lease expiry. Until the reply arrives, nothing of the shard is
    /// cached or served from the cache, because the leader may have forgotten its earlier grants by then.
    pub fn begin_registration(&mut self, shard: ShardId) -> Nanos {
        self.generations.raise_all();
        self.expire_ttls(shard);
        let registration = self.shards.entry(shard).or_default();
        registration.number = 0;
        std::mem::take(&mut registration.valid_until)
    }

    /// Drops the registration, so that unwanted requests still in flight are rejected once the caller registers again.
    /// Until then no grants are accepted, but existing leases keep their expiry. Returns false if a new registration is
    /// already needed.
    pub fn reset_registration(&mut self, shard: ShardId) -> bool {
        let number = self.shards.get_mut(&shard).map(|registration| std::mem::take(&mut registration.number));
        number.is_some_and(|number| number != 0)
    }

    /// Completes a registration. The shard's leases are valid until `valid_until`. Of the earlier leases, only the
    /// exclusive ones in `kept` remain.
    pub fn registered(&mut self, shard: ShardId, number: u64, kept: &[InodeId], valid_until: Nanos) {
        self.generations.raise_all();
        self.release_shard(shard, kept);
        self.ranges.retain(|ino, _| ino.shard() != shard || kept.contains(ino));
        self.ranges
            .iter_mut()
            .filter(|(ino, _)| ino.shard() == shard)
            .for_each(|(_, held)| *held = RangeSet::default());
        self.expire_ttls(shard);
        for ino in kept {
            if let Some(cached_lease) = self.cached_leases.get_mut(ino) {
                cached_lease.attr.version = UNKNOWN;
            }
        }
        let registration = self.shards.entry(shard).or_default();
        registration.number = number;
        registration.seen = 0;
        registration.valid_until = valid_until;
        registration.lapsed = false;
    }

    /// Extends a shard's leases after a successful poll. `seen` is the last revocation that the leader reported.
    pub fn renewed(&mut self, shard: ShardId, number: u64, seen: u64, valid_until: Nanos) {
        let registration = self.shards.entry(shard).or_default();
        if registration.number == number {
            registration.seen = seen.max(registration.seen);
            registration.valid_until = valid_until.max(registration.valid_until);
            registration.lapsed = false;
        }
    }

    /// Caches a grant and returns whether it was accepted. `number` is the registration that the RPC was sent under.
    ///
    /// Newer attributes from a rejected grant still update a lease acquired since, because the leader does not notify
    /// this client again of its own changes.
    fn learn(&mut self, ticket: Ticket, number: u64, &Grant { ref attr, mode, after, .. }: &Grant) -> bool {
        let Some(registration) = self.shards.get(&ticket.shard) else { return false };
        let is_before = |(last, revocation): &(u64, u64)| ticket.number <= *last && after < *revocation;
        let released = registration.released.get(&attr.ino).is_some_and(is_before);
        let is_old =
            registration.told.get(&attr.ino).is_some_and(|(last, told)| ticket.number <= *last && attr.version < *told);
        let granted = registration.number == number && !released && !is_old;
        let known = self.cached_leases.get(&attr.ino).map_or(UNKNOWN, |cached_lease| cached_lease.attr.version);
        if !granted && known == UNKNOWN {
            self.note_reported(attr);
        }
        match self.cached_leases.get_mut(&attr.ino) {
            Some(cached_lease) => {
                let known = cached_lease.attr.version;
                if attr.version >= known && (granted || known != UNKNOWN) {
                    // An access time can advance within a version.
                    let atime =
                        if attr.version == known { attr.atime.max(cached_lease.attr.atime) } else { attr.atime };
                    let newer = Attr { atime, ..*attr };
                    if cached_lease.attr != newer {
                        self.generations.raise(attr.ino);
                        cached_lease.attr = newer;
                    }
                }
                if granted {
                    cached_lease.mode = cached_lease.mode.max(mode);
                    cached_lease.granted_by = cached_lease.granted_by.max(ticket.number);
                }
            }
            None if granted => {
                self.short_ttl.remove(&attr.ino);
                self.dropped.remove(attr.ino);
                self.cached_leases.insert(attr.ino, CachedLease { mode, attr: *attr, granted_by: ticket.number });
            }
            None => {}
        }
        granted
    }

    /// Returns the attributes to pass on for a read reply whose grants were already processed, so that `stat` never
    /// goes backwards.
    ///
    /// A leader may show a change to a client that has not yet received the revocation for it. The change is not
    /// complete then, and a caller that saw it must not see the older state afterwards. So attributes under an existing
    /// shared lease take precedence, and no lease with older attributes is accepted later.
    pub fn in_order(&mut self, told: &Attr, now: Nanos) -> Attr {
        match self.valid_lease(told.ino, now).filter(|cached_lease| cached_lease.attr.version != UNKNOWN) {
            Some(CachedLease { mode: LeaseMode::Shared, attr, .. }) if attr.version < told.version => return *attr,
            Some(_) => {}
            None => self.note_reported(told),
        }
        *told
    }

    /// Caches a directory entry that was read at the given directory version.
    pub fn learn_name(&mut self, dir: InodeId, version: u64, name: &Bytes, target: Target, learned: EntrySource) {
        if self.pending_changes.contains_key(&(dir, name.clone())) {
            return;
        }
        let Some(cached_lease) = self.cached_leases.get(&dir) else {
            return self.learn_name_with_ttl(dir, version, name, target);
        };
        if cached_lease.attr.version == version {
            self.names.insert(dir, name, target, learned);
        }
    }

    /// Marks an entry as being changed by this client.
    pub fn begin_change(&mut self, dir: InodeId, name: &Bytes) {
        let valid_lease = self.cached_leases.contains_key(&dir);
        self.names.remove(dir, name);
        self.listings.remove(dir);
        let pending_changes = self.pending_changes.entry((dir, name.clone())).or_default();
        pending_changes.met |= pending_changes.changes > 0 || !valid_lease;
        pending_changes.changes += 1;
    }

    /// Ends a change. `now` is the entry's new target, or `None` if unknown. It is cached only if the directory is
    /// leased.
    pub fn end_change(&mut self, dir: InodeId, name: &Bytes, now: Option<Target>) {
        let key = (dir, name.clone());
        let Some(pending_changes) = self.pending_changes.get_mut(&key) else { return };
        pending_changes.changes -= 1;
        if pending_changes.changes > 0 {
            return;
        }
        let met = pending_changes.met;
        self.pending_changes.remove(&key);
        if let Some(target) = now.filter(|_| !met && self.cached_leases.contains_key(&dir)) {
            self.names.insert(dir, name, target, EntrySource::Used);
        }
    }

    /// Returns the new targets of a rename's source and destination names, each `None` if unknown. Call it after
    /// processing the reply's grants. `moved` and `known` are the cached targets of source and destination before the
    /// rename.
    ///
    /// The reply shows whether anything changed, which is not the case for two links to one file, and whether another
    /// client's change has ended a directory's lease. It cannot order this client's own concurrent changes.
    pub fn renamed(
        &self,
        from: (InodeId, &Bytes),
        to: (InodeId, &Bytes),
        (how, moved, known): (RenameHow, Target, Option<Target>),
        answer: &MetaAnswer,
    ) -> [Option<Target>; 2] {
        let alone = |(dir, name): (InodeId, &Bytes)| {
            self.pending_changes.get(&(dir, name.clone())).is_some_and(|pending_changes| !pending_changes.met)
        };
        let is_renewed = |dir: InodeId| answer.grants.iter().any(|grant| grant.attr.ino == dir);
        if from == to || moved.is_none() || !is_renewed(from.0) || !alone(from) || !alone(to) {
            return [None, None];
        }
        match how {
            // Another client may have just changed the destination, and be revoking its directory by now.
            RenameHow::Exchange => [known.filter(|_| is_renewed(to.0)), Some(moved)],
            RenameHow::Replace | RenameHow::NoReplace => [Some(None), Some(moved)],
        }
    }

    /// An inode's cached attributes, if they are valid.
    pub fn attr(&self, ino: InodeId, now: Nanos) -> Option<&Attr> {
        match self.valid_lease(ino, now) {
            Some(cached_lease) => Some(&cached_lease.attr).filter(|attr| attr.version != UNKNOWN),
            None => self.ttl_entry(ino, now).map(|(attr, _)| attr),
        }
    }

    /// The mode of the valid lease on an inode, if any.
    #[must_use]
    pub fn mode(&self, ino: InodeId, now: Nanos) -> Option<LeaseMode> {
        self.valid_lease(ino, now).map(|cached_lease| cached_lease.mode)
    }

    /// Reduces a processed reply's grants to the exclusive ones that were accepted. The client may have registered
    /// again since it sent the request.
    pub fn retain_learned(&self, answer: &mut MetaAnswer) {
        let is_exclusive = |ino: &InodeId| {
            self.cached_leases.get(ino).is_some_and(|cached_lease| cached_lease.mode == LeaseMode::Exclusive)
        };
        answer.grants.retain(|grant| is_exclusive(&grant.attr.ino));
    }

    /// Whether the delegation in a processed reply may be installed: it has not been revoked since, and this client has
    /// not changed the directory on the shard.
    pub fn may_take_over(&self, dir: InodeId, answer: &MetaAnswer, now: Nanos) -> bool {
        let told = answer.grants.iter().find(|grant| grant.attr.ino == dir).map(|grant| grant.attr.version);
        let known = self.attr(dir, now).map(|attr| attr.version);
        self.mode(dir, now) == Some(LeaseMode::Exclusive) && known.is_some() && known == told
    }

    /// A cached directory entry, if it is valid.
    pub fn name(&self, dir: InodeId, name: &[u8], now: Nanos) -> Option<Target> {
        match self.valid_lease(dir, now) {
            Some(_) => self.names.get(dir, name).or_else(|| self.listed_name(dir, name, now)),
            None => self.ttl_entry(dir, now)?.1.get(name).copied(),
        }
    }

    fn valid_lease(&self, ino: InodeId, now: Nanos) -> Option<&CachedLease> {
        self.is_valid(ino.shard(), now).then(|| self.cached_leases.get(&ino)).flatten()
    }

    /// Nanoseconds from `now` until a shard's leases expire.
    pub fn valid_for(&self, shard: ShardId, now: Nanos) -> Nanos {
        self.shards.get(&shard).map_or(0, |registration| registration.valid_until.saturating_sub(now))
    }

    /// Releases a lease, or downgrades it to `keep`, and returns the previous mode. Grants on the inode in replies to
    /// RPCs already in flight will be rejected.
    pub fn release_lease(&mut self, ino: InodeId, keep: Option<LeaseMode>) -> Option<LeaseMode> {
        self.release_for(ino, keep, ANY)
    }

    fn release_for(&mut self, ino: InodeId, keep: Option<LeaseMode>, revocation: u64) -> Option<LeaseMode> {
        let before = self.cached_leases.get(&ino).map(|cached_lease| cached_lease.mode);
        self.generations.raise(ino);
        self.void_grants(ino, revocation);
        match (keep, self.cached_leases.get_mut(&ino)) {
            (Some(keep), Some(cached_lease)) => cached_lease.mode = cached_lease.mode.min(keep),
            _ => {
                if self.cached_leases.remove(&ino).is_some() {
                    self.dropped.insert(ino);
                }
                self.names.remove_directory(ino);
                self.listings.remove(ino);
                self.link_targets.remove(ino);
                self.pending_changes
                    .iter_mut()
                    .filter(|((dir, _), _)| *dir == ino)
                    .for_each(|(_, pending_changes)| pending_changes.met = true);
            }
        }
        before
    }

    /// [`Self::release_lease`] for a caller that then flushes the inode's buffered changes and calls
    /// [`Self::end_write_back`].
    ///
    /// Returns whether there may be such changes, even if another task is already flushing them. The release must then
    /// not be reported until they are flushed. `is_here` says whether the delegation cache [covers the
    /// inode](crate::DelegationCache::may_have_unsent), because a revocation can arrive before its grant. `revocation` is the
    /// number of the revocation being served; later grants are accepted.
    pub fn begin_write_back(&mut self, ino: InodeId, keep: Option<LeaseMode>, is_here: bool, revocation: u64) -> bool {
        let cached_lease =
            self.cached_leases.get(&ino).filter(|cached_lease| cached_lease.mode == LeaseMode::Exclusive);
        let had_ranges = self.ranges.remove(&ino).is_some();
        if cached_lease.is_some() || is_here || had_ranges {
            let known = cached_lease.map_or(UNKNOWN, |cached_lease| cached_lease.attr.version);
            let version = if had_ranges { LeaseReclaim::RANGES } else { known };
            let in_flight = self.written_back.entry(ino).or_insert(WriteBack { awaited_by: 0, version });
            // A lease of the other kind was flushed before this one was granted.
            if had_ranges || in_flight.version == LeaseReclaim::RANGES {
                in_flight.version = version;
            }
        }
        self.release_for(ino, keep, revocation);
        if keep.is_none() {
            // The cache above also has data that was written under a range lease or a delegation.
            self.dropped.insert(ino);
        }
        let in_flight = self.written_back.get_mut(&ino);
        in_flight.map(|in_flight| in_flight.awaited_by += 1).is_some()
    }

    /// Ends one flush for which [`Self::begin_write_back`] returned true.
    pub fn end_write_back(&mut self, ino: InodeId) {
        let Some(in_flight) = self.written_back.get_mut(&ino) else { return };
        in_flight.awaited_by -= 1;
        if in_flight.awaited_by == 0 {
            self.written_back.remove(&ino);
        }
    }

    /// Invalidates an inode that this client changed without receiving the new attributes. An exclusive lease, for
    /// write-back or delegation, is kept until it is revoked.
    pub fn invalidate(&mut self, ino: InodeId) {
        self.generations.raise(ino);
        self.release_lease(permissions_of(ino), None);
        match self.cached_leases.get_mut(&ino) {
            Some(cached_lease) if cached_lease.mode == LeaseMode::Exclusive => cached_lease.attr.version = UNKNOWN,
            _ => {
                self.release_lease(ino, None);
                return;
            }
        }
        // Replies to RPCs in flight may carry older attributes.
        self.void_grants(ino, ANY);
    }

    /// Rejects grants with attributes older than `attr` in replies to RPCs already in flight.
    fn note_reported(&mut self, attr: &Attr) {
        let registration = self.shards.entry(attr.ino.shard()).or_default();
        if let Some((last, ())) = registration.tickets.last_key_value() {
            let told = registration.told.entry(attr.ino).or_default();
            *told = (*last, told.1.max(attr.version));
        }
    }

    /// Rejects grants on an inode in replies to RPCs already in flight, except those issued after `revocation`.
    fn void_grants(&mut self, ino: InodeId, revocation: u64) {
        let registration = self.shards.entry(ino.shard()).or_default();
        if let Some((last, ())) = registration.tickets.last_key_value() {
            let released = registration.released.entry(ino).or_default();
            *released = (*last, revocation.max(released.1));
        }
    }

    /// Invalidates all directories under shared leases, after this client changed directories that it cannot identify.
    /// Delegated ones stay, because nothing can change them before they are released.
    pub fn invalidate_directories(&mut self) {
        let shared = |cached_lease: &CachedLease| {
            cached_lease.mode == LeaseMode::Shared && cached_lease.attr.kind == FileKind::Directory
        };
        let all: Vec<InodeId> = self.cached_leases.iter().filter(|(_, b)| shared(b)).map(|(ino, _)| *ino).collect();
        for ino in all {
            self.release_lease(ino, None);
        }
    }

    /// Releases all leases of a shard except the exclusive ones in `but`, whose attributes must be fetched again.
    pub fn release_shard(&mut self, shard: ShardId, but: &[InodeId]) {
        // There may be hundreds of thousands.
        let but: FxHashSet<InodeId> = but.iter().copied().collect();
        let gone: Vec<InodeId> = self.of_shard(shard).filter(|ino| !but.contains(ino)).collect();
        for ino in gone {
            self.release_lease(ino, None);
        }
    }

    /// A shard's leased inodes, including expired ones.
    pub fn of_shard(&self, shard: ShardId) -> impl Iterator<Item = InodeId> {
        self.cached_leases.keys().copied().filter(move |ino| ino.shard() == shard)
    }

    /// A shard's inodes with an exclusive lease, including expired ones and released ones that are still being
    /// [flushed](Self::begin_write_back). Each comes with its attribute version, or 0 if that is unknown. Range
    /// leases are included, with [`LeaseReclaim::RANGES`].
    pub fn exclusive(&self, shard: ShardId) -> Vec<(InodeId, u64)> {
        let exclusive = self.cached_leases.iter().filter(|(_, cached_lease)| cached_lease.mode == LeaseMode::Exclusive);
        let exclusive = exclusive.map(|(ino, cached_lease)| (*ino, cached_lease.attr.version));
        let released = self.written_back.iter().map(|(ino, in_flight)| (*ino, in_flight.version));
        let ranges = self.ranges.keys().map(|ino| (*ino, LeaseReclaim::RANGES));
        released.chain(exclusive).chain(ranges).filter(|(ino, _)| ino.shard() == shard).collect()
    }

    /// A shard's inodes with a shared lease, including expired ones.
    pub fn shared(&self, shard: ShardId) -> Vec<InodeId> {
        self.of_shard(shard).filter(|ino| self.cached_leases[ino].mode == LeaseMode::Shared).collect()
    }

    /// Number of leased inodes.
    pub fn len(&self) -> usize {
        self.cached_leases.len()
    }

    /// Whether there are no leases.
    pub fn is_empty(&self) -> bool {
        self.cached_leases.is_empty()
    }
}

/// The exclusive leases to reclaim when registering with a shard's leader, including revoked ones that are not
/// [released](crate::DelegationCache::releasing) yet. `good` says whether the leases were valid until now.
#[must_use]
pub fn claims(cache: &LeaseCache, shard: ShardId, releasing: &[InodeId], good: bool) -> Vec<LeaseReclaim> {
    let mut all: BTreeMap<InodeId, u64> = releasing.iter().map(|ino| (*ino, UNKNOWN)).collect();
    all.extend(cache.exclusive(shard));
    all.into_iter().map(|(ino, version)| LeaseReclaim { ino, version, good }).collect()
}

#[cfg(test)]
#[path = "cache_tests.rs"]
mod tests;
