//! The leases of a session, and what is cached under them. The [`keeper`] renews them and handles revocations.
//!
//! A release goes in this order: stop serving from the cache, flush dirty data, invalidate the
//! cache above the client ([`InvalidationListener`]), then notify the leader.

mod copies;
mod eviction;
mod inherited;
pub(crate) mod keeper;
mod releasing;

pub(crate) use copies::LeaseCopy;
pub(crate) use eviction::AttrPrefetch;
pub(crate) use inherited::InheritedLeases;

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use forebay_cache::{EntrySource, Generations, LeaseCache, Listing, LookupHints, Target, Ticket, merge_attrs};
use forebay_types::{Attr, Cred, InodeId, LeaseMode, ShardId, limits};
use forebay_wire::lease::leased_inode;
use forebay_wire::meta::{MetaAnswer, MetaCall, MetaReply, ReadOp};
use futures::StreamExt;
use futures::future::{BoxFuture, OptionFuture};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::cluster::ClientOptions;
use crate::journal::Recorder;
use crate::log::delegation::Delegations;
use crate::namespace::parts::PartitionMap;
use crate::replay::Contacts;
use crate::shard::Shards;

/// The client uses only this part of a lease's duration, to allow for clock drift.
const USABLE_LEASE: Duration = Duration::from_millis(limits::LEASE_MS / 10 * 9);
/// Long polls leave a lease 4 to 6.5 s, which limits the kernel's dentry timeouts. While such dentries are being handed
/// out, the lease is renewed at this interval.
const RENEW_AFTER: Duration = Duration::from_millis(500);
/// How much later than its wait a poll's reply may arrive before the host counts as unresponsive.
const POLL_SLACK: Duration = Duration::from_millis(1_000);
/// Pause before retrying a failed poll.
const POLL_PAUSE: Duration = Duration::from_millis(50);
/// Number of leases released concurrently. Each may have to wait for a kernel invalidation.
const AT_ONCE: usize = 256;
/// When more leases than this were dropped without an invalidation, their inodes are invalidated in the background.
const MAX_DROPPED: usize = 8192;

/// A cache above this client that needs invalidation callbacks: the kernel, for a mount.
pub trait InvalidationListener: Send + Sync {
    /// Invalidates an inode. The listener must treat it as stale from this call on. The future completes once it caches
    /// nothing of the inode: no attributes, directory entries or file data.
    fn forget(&self, ino: InodeId) -> BoxFuture<'_, ()>;
    /// Announces that a delegation is about to end, after which the directory's entries are no longer handed out for
    /// caching. Completes when the listener no longer caches them, or on a timeout. [`Self::forget`] follows either
    /// way.
    fn forget_names(&self, dir: InodeId) -> BoxFuture<'_, ()>;
    /// Whether the listener checks a caller's search permission on a directory before it looks up a name.
    fn checks_permissions(&self) -> bool;
}

/// The client's lease cache and related state, shared between tasks.
pub(crate) struct Leases {
    core: Mutex<LeaseCache>,
    /// Those of `core`, for [`copies`].
    generations: Arc<Generations>,
    /// When each shard's leases expire, as in `core`. It changes under that lock.
    expiries: Box<[AtomicU64]>,
    found: Mutex<LookupHints>,
    base: Instant,
    listener: OnceLock<Arc<dyn InvalidationListener>>,
    /// Serializes the registrations with each shard.
    registrations: Mutex<HashMap<ShardId, Arc<tokio::sync::Mutex<()>>>>,
    /// The earliest time of each shard's next early renewal.
    renewals: Box<[AtomicU64]>,
    /// The last sequence number used for a registration, open or close.
    attempts: AtomicU64,
    /// Signals that there is a new registration to poll.
    changed: Notify,
    /// Maximum number of leases.
    most: usize,
    /// Whether lookups slow down while there are far more.
    is_limit_enforced: AtomicBool,
    /// Signals that there are more than `most` leases, or more than [`MAX_DROPPED`] dropped ones.
    crowded: Notify,
    /// Signals that revoked leases were released.
    given: Notify,
    /// The delegated directories and their local operations.
    pub delegations: Arc<Delegations>,
    /// The layouts of split directories.
    pub parts: PartitionMap,
    pub contacts: Contacts,
    pub recorder: Recorder,
    /// No revoked lease is released while this is locked for writing.
    pub releases: tokio::sync::RwLock<()>,
    /// What the session's previous program held on each shard.
    inherited: Mutex<BTreeMap<ShardId, InheritedLeases>>,
}

/// A zero for each possible shard.
pub(crate) fn by_shard() -> Box<[AtomicU64]> {
    (0..limits::MAX_SHARDS).map(|_| AtomicU64::new(0)).collect()
}

impl Default for Leases {
    fn default() -> Self {
        Self::new(&ClientOptions::default())
    }
}

impl Leases {
    /// Creates an empty cache.
    pub fn new(options: &ClientOptions) -> Self {
        let core = LeaseCache::default();
        let delegations = Arc::new(Delegations::new(options.delegate, options.mirror_limit_bytes));
        Self {
            recorder: delegations.recorder(),
            releases: tokio::sync::RwLock::default(),
            delegations,
            parts: PartitionMap::default(),
            contacts: Contacts::default(),
            inherited: Mutex::default(),
            generations: core.generations(),
            expiries: by_shard(),
            core: Mutex::new(core),
            found: Mutex::default(),
            base: Instant::now(),
            listener: OnceLock::new(),
            registrations: Mutex::default(),
            renewals: by_shard(),
            attempts: AtomicU64::new(0),
            changed: Notify::new(),
            most: options.most_leases,
            is_limit_enforced: AtomicBool::new(false),
            crowded: Notify::new(),
            given: Notify::new(),
        }
    }

    /// The next sequence number for a registration, open or close. It is greater than all earlier ones.
    pub fn next_attempt(&self) -> u64 {
        self.attempts.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub fn lock(&self) -> MutexGuard<'_, LeaseCache> {
        self.core.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn now(&self) -> u64 {
        self.base.elapsed().as_nanos() as u64
    }

    /// The expiry of leases that a request sent now obtains or renews.
    pub fn valid_until(&self) -> u64 {
        self.now() + USABLE_LEASE.as_nanos() as u64
    }

    /// Whether an early renewal of a shard's leases is due. If so, the caller must do it.
    fn begin_renewal(&self, shard: ShardId) -> bool {
        let now = self.now();
        let postpone = |next| (next <= now).then_some(now + RENEW_AFTER.as_nanos() as u64);
        self.renewals[usize::from(shard.0)].try_update(Ordering::Relaxed, Ordering::Relaxed, postpone).is_ok()
    }

    pub fn set_invalidation_listener(&self, listener: Arc<dyn InvalidationListener>) {
        // Set once, before the listener caches anything.
        let _ = self.listener.set(listener);
    }

    /// Takes the lock for registering this session with a shard's leader.
    pub async fn registration(&self, shard: ShardId) -> tokio::sync::OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.registrations.lock().unwrap_or_else(PoisonError::into_inner);
            locks.entry(shard).or_default().clone()
        };
        lock.lock_owned().await
    }

    /// Completes a registration with the exclusive leases in `kept`. Returns false if other inodes remain cached, which
    /// [`Self::release_shared`] must invalidate first.
    pub fn registered(&self, shard: ShardId, number: u64, kept: &[InodeId], valid_until: u64) -> bool {
        let mut core = self.lock();
        if !core.unclaimed(shard).is_empty() {
            return false;
        }
        core.registered(shard, number, kept, valid_until);
        self.publish_expiry(&core, shard);
        drop(core);
        self.changed.notify_one();
        true
    }

    fn renewed(&self, shard: ShardId, number: u64, seen: u64, valid_until: u64) {
        let mut core = self.lock();
        core.renewed(shard, number, seen, valid_until);
        self.publish_expiry(&core, shard);
    }

    fn publish_expiry(&self, core: &LeaseCache, shard: ShardId) {
        self.journal_expiry(core, shard);
        self.expiry(shard).store(core.valid_for(shard, 0), Ordering::SeqCst);
    }

    fn expiry(&self, shard: ShardId) -> &AtomicU64 {
        &self.expiries[usize::from(shard.0)]
    }

    /// Starts a registration with a shard's leader, and returns the previous lease expiry.
    pub fn begin_registration(&self, shard: ShardId) -> u64 {
        let inherited = self.inherited().get(&shard).map_or(0, |leases| leases.expiry);
        let mut core = self.lock();
        // Before the generations rise, so that no copy has a new generation and the old expiry.
        self.expiry(shard).store(0, Ordering::SeqCst);
        let expiry = core.begin_registration(shard).max(inherited);
        self.contacts.note_expiry(shard, expiry);
        expiry
    }

    /// Releases and invalidates all shared leases of a shard, also those that were dropped without an invalidation.
    pub async fn release_shared(&self, shard: ShardId) {
        let mut shared = self.lock().unclaimed(shard);
        if let Some(inherited) = self.inherited().get_mut(&shard) {
            shared.append(&mut inherited.cached);
        }
        let release_lease = |ino| async move {
            self.lock().release_lease(ino, None);
            self.forget(ino).await;
        };
        futures::stream::iter(shared).for_each_concurrent(AT_ONCE, release_lease).await;
    }

    /// Caches the grants in a reply, and keeps the returned attributes [in order](LeaseCache::in_order).
    pub fn learn(&self, ticket: Ticket, number: u64, call: &MetaCall, answer: &mut MetaAnswer) {
        let mut core = self.lock();
        for grant in &answer.grants {
            core.accept_grant(ticket, number, grant);
        }
        core.accept_ranges(ticket, number, &answer.reply);
        for ino in &answer.stale {
            core.invalidate(*ino);
        }
        if core.len() > self.most || core.dropped_count() > MAX_DROPPED {
            self.crowded.notify_one();
        }
        if let MetaCall::Read { op: ReadOp::GetAttr { .. } | ReadOp::Lookup { .. }, .. } = call
            && let MetaReply::Attr(attr) | MetaReply::Entry { attr: Some(attr), .. } = &mut answer.reply
        {
            *attr = core.in_order(attr, self.now());
        }
    }

    /// For how many more nanoseconds a shard's leases are valid.
    pub fn valid_for(&self, shard: ShardId) -> u64 {
        self.expiry(shard).load(Ordering::SeqCst).saturating_sub(self.now())
    }

    /// Whether a shard's leases are valid.
    pub fn is_valid(&self, shard: ShardId) -> bool {
        self.valid_for(shard) > 0
    }

    /// An inode's cached attributes, if they are valid.
    pub fn attr(&self, ino: InodeId) -> Option<Attr> {
        self.attr_and_expiry(ino).map(|(attr, _)| attr)
    }

    /// [`Self::attr`], and when their lease expires. That has passed if they are cached under a short TTL.
    pub fn attr_and_expiry(&self, ino: InodeId) -> Option<(Attr, u64)> {
        match self.delegations.find(|mirrors| (mirrors.attr(ino), mirrors.is_gone(ino))) {
            (Some(attr), _) => {
                let expiry = self.expiry(ino.shard()).load(Ordering::SeqCst);
                (self.now() < expiry).then_some((attr, expiry))
            }
            (None, true) => None,
            (None, false) => {
                let (core, now) = (self.lock(), self.now());
                Some((*core.attr(ino, now)?, now + core.remaining_ttl(ino, now)))
            }
        }
    }

    /// The mode of the valid lease on an inode, if any.
    pub fn mode(&self, ino: InodeId) -> Option<LeaseMode> {
        if self.delegations.has_file(ino) && self.is_valid(ino.shard()) {
            return Some(LeaseMode::Exclusive);
        }
        self.lock().mode(ino, self.now())
    }

    /// A cached directory entry, if it is valid. `None` for a delegated directory, whose entries are in the mirror.
    pub fn name(&self, dir: InodeId, name: &[u8]) -> Option<Target> {
        if self.delegations.find(|mirrors| mirrors.has_directory(dir) || mirrors.is_gone(dir)) {
            return None;
        }
        self.lock().name(dir, name, self.now())
    }

    /// A cached listing, unless the directory is delegated or was removed under a delegation.
    pub fn listing(&self, dir: InodeId, cred: &Cred) -> Option<Arc<Listing>> {
        let listing = self.lock().listing(dir, cred, self.now());
        listing.filter(|_| !self.delegations.has_directory(dir) && !self.delegations.is_gone(dir))
    }

    pub fn lookup_hints(&self) -> MutexGuard<'_, LookupHints> {
        self.found.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The inode that a name probably refers to, followed by its other partitions if it is a split directory.
    pub fn expected(&self, dir: InodeId, name: &[u8]) -> Vec<InodeId> {
        let ino = match self.name(dir, name) {
            Some(cached_attr) => cached_attr.map(|(ino, _)| ino),
            None if self.delegations.has_directory(dir) => self.delegations.look(|mirrors| mirrors.find(dir, name)),
            None => self.lookup_hints().of(dir, name),
        };
        ino.map_or_else(Vec::new, |ino| [vec![ino], self.parts.others(ino)].concat())
    }

    /// Caches entries that were read at the given directory version. Skips delegated directories: a late reply misses
    /// local operations, and the version does not reflect those until they are sent.
    pub fn learn_names<'a>(
        &self,
        dir: InodeId,
        version: u64,
        names: impl Iterator<Item = (&'a Bytes, Target)>,
        learned: EntrySource,
    ) {
        let mut core = self.lock();
        // Delegations are installed under the same lock.
        if self.delegations.has_directory(dir) {
            return;
        }
        names.for_each(|(name, target)| core.learn_name(dir, version, name, target, learned));
    }

    /// Whether the cache above this client checks permissions itself.
    pub fn others_check(&self) -> bool {
        self.listener.get().is_some_and(|listener| listener.checks_permissions())
    }

    /// Invalidates an inode in the cache above ([`InvalidationListener::forget`]). That cache knows directories but not partitions.
    pub fn forget(&self, ino: InodeId) -> impl Future<Output = ()> {
        // It caches nothing under a permissions lease.
        let listener = self.listener.get().filter(|_| leased_inode(ino) == ino);
        let forgotten = OptionFuture::from(listener.map(|listener| listener.forget(self.parts.home(ino))));
        async move {
            let last_drop = self.lock().last_drop(ino);
            forgotten.await;
            if let Some(number) = last_drop {
                self.lock().invalidated_above(ino, number);
            }
        }
    }

    /// Marks an entry as being changed by this client, until the guard receives the result or is dropped.
    pub fn change(self: &Arc<Self>, dir: InodeId, name: &[u8]) -> Change {
        let name = Bytes::copy_from_slice(name);
        self.lock().begin_change(dir, &name);
        Change { leases: self.clone(), dir, name, ended: None }
    }

    /// [`Self::whole`] from the cache. `None` unless all partitions are cached.
    pub fn cached_merged_attr(&self, ino: InodeId) -> Option<Attr> {
        let leases = &self;
        let first = leases.attr(ino)?;
        if first.parts == 0 {
            return Some(first);
        }
        let layout = leases.parts.settled_layout(&first)?;
        let others: Option<Vec<Attr>> = layout.parts[1..].iter().map(|part| leases.attr(*part)).collect();
        Some(merge_attrs(first, others?.into_iter()))
    }

    /// Whether cached entries can be served without checking the caller's search permission on the shard.
    pub fn may_skip_search_check(&self, cred: &Cred) -> bool {
        cred.uid == 0 || self.others_check()
    }
}

/// Guard for a directory entry that is being changed.
pub(crate) struct Change {
    leases: Arc<Leases>,
    dir: InodeId,
    name: Bytes,
    ended: Option<Target>,
}

impl Change {
    /// The entry's directory and name.
    pub fn place(&self) -> (InodeId, &Bytes) {
        (self.dir, &self.name)
    }

    /// Ends the change with the entry's new target.
    pub fn becomes(mut self, target: Target) {
        self.ended = Some(target);
    }
}

impl Drop for Change {
    fn drop(&mut self) {
        self.leases.lock().end_change(self.dir, &self.name, self.ended.take());
    }
}

impl Shards {
    pub fn cached_attr(&self, ino: InodeId) -> Option<Attr> {
        let Some(file) = self.files.find(ino) else { return self.leases.cached_merged_attr(ino) };
        let attr = self.leases.attr_through(ino, &mut file.lock().lease)?;
        if attr.parts == 0 { Some(attr) } else { self.leases.cached_merged_attr(ino) }
    }
}
