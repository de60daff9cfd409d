//! Hands a session to another program, so that applications keep their open files and locks.
//!
//! The old program flushes everything and [saves](Suspension::save) what the shards cannot tell. The new one
//! [resumes](Filesystem::resume) without any RPC, so an outage at that moment is like any other. It then registers with
//! each shard as after a failover, which reclaims the open files and the locks, and gives up all leases.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use forebay_cache::HeldLocks;
use forebay_types::{Cred, Errno, FileLock, FsId, InodeId, SessionId, ShardId, StripeId};
use forebay_wire::access::{Denial, MountRule};
use forebay_wire::lease::leased_inode;
use forebay_wire::level::Level;
use forebay_wire::map::ClusterMap;
use forebay_wire::meta::MutateOp;
use forebay_wire::meta::dedup::DedupMode;
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedMutexGuard;

use crate::journal::Entry;
use crate::leases::{InheritedLeases, Leases};
use crate::session::Session;
use crate::shard::Shards;
use crate::{ClientError, Cluster, Filesystem};

/// Stripe ids that one mutation gives up.
const STRIPES_AT_ONCE: usize = 64;

/// A flushed session, as [`Filesystem::resume`] needs it. It holds no key and no file data.
///
/// Its serialized form is positional, and part of the state that a mount hands to the next release.
#[derive(Clone, Serialize, Deserialize, Debug)]
pub struct SavedSession {
    pub(crate) id: SessionId,
    pub(crate) is_encrypted: bool,
    pub(crate) dedup: DedupMode,
    pub(crate) renewal_interval_ms: u64,
    pub(crate) reopens_as: Option<(String, Option<Bytes>)>,
    pub(crate) numbers_from: u64,
    filesystem: (String, FsId),
    map: ClusterMap,
    level: Level,
    pub(crate) export: Option<Result<MountRule, Denial>>,
    /// The shards with which the session has registered, and for how many nanoseconds their leases remain valid.
    shards: Vec<(ShardId, u64)>,
    cached: Vec<InodeId>,
    open: Vec<(InodeId, bool)>,
    /// Files that no application has open, but that their shards may treat as open.
    pub(crate) closed: Vec<InodeId>,
    locks: Vec<(InodeId, FileLock)>,
    lost_locks: Vec<(InodeId, u64)>,
    /// Stripes that were allocated and will not be committed, among others that have been.
    pub(crate) unused_stripes: Vec<StripeId>,
    /// The error that the next sync of the whole filesystem reports.
    loss: Option<Errno>,
}

impl SavedSession {
    /// Fails if the session's cluster is at too low a level for [`Filesystem::resume`].
    pub fn check_level(&self) -> Result<(), ClientError> {
        crate::session::check_level(self.level)
    }
}

/// A flushed session that does not register with any shard, and so learns of no lost lock, until this is dropped.
pub struct Suspension {
    fs: Filesystem,
    map: Arc<ClusterMap>,
    _registrations: Vec<OwnedMutexGuard<()>>,
}

impl Suspension {
    /// Saves the session. `open` has each open handle's file and whether it can write. `cached` has the inodes of which the
    /// [listener](crate::InvalidationListener) may still cache anything.
    pub fn save(&self, open: Vec<(InodeId, bool)>, mut cached: Vec<InodeId>) -> SavedSession {
        let Filesystem { shards: Shards { session, leases, locks, opens, cluster, .. }, files, .. } = &self.fs;
        // First, because a new session starts only after the locks of the old one are marked as lost.
        let id = session.id();
        let is_open: BTreeSet<InodeId> = open.iter().map(|(ino, _)| *ino).collect();
        let closed = opens.lock().known().filter(|ino| !is_open.contains(ino)).collect();
        let mut shards = BTreeMap::new();
        for (shard, inherited) in leases.inherited().iter() {
            shards.insert(*shard, inherited.expiry.saturating_sub(leases.now()));
            cached.extend(&inherited.cached);
        }
        for shard in self.map.shards.iter().map(|shard| shard.id).filter(|shard| opens.registrations(*shard) > 0) {
            shards.insert(shard, leases.lock().valid_for(shard, leases.now()));
        }
        let (locks, lost_locks) = {
            let held = locks.held();
            (held.all().collect(), held.lost_handles().collect())
        };
        SavedSession {
            id,
            is_encrypted: session.is_encrypted,
            dedup: session.dedup(),
            renewal_interval_ms: session.renewal_interval.as_millis() as u64,
            reopens_as: session.reopens_as.get().cloned(),
            numbers_from: session.numbers_of_successor(),
            filesystem: (self.fs.name().into(), self.fs.id()),
            map: ClusterMap::clone(&self.map),
            level: cluster.level(),
            export: self.fs.export_rule().map(|status| status.borrow().clone().map(Arc::unwrap_or_clone)),
            shards: shards.into_iter().collect(),
            cached,
            open,
            closed,
            locks,
            lost_locks,
            unused_stripes: self.fs.write_back.pool.unused(),
            loss: files.losses.latest().as_ref().map(ClientError::errno),
        }
    }
}

impl Filesystem {
    /// The inodes that the [listener](crate::InvalidationListener) may cache under this client's leases.
    pub fn leased_inodes(&self) -> Vec<InodeId> {
        let (leases, mut all) = (&self.shards.leases, Vec::new());
        for shard in self.cluster().known_map().iter().flat_map(|map| &map.shards).map(|shard| shard.id) {
            all.extend(leases.delegations.look(|mirrors| mirrors.all_of(shard)));
            let core = leases.lock();
            all.extend(core.of_shard(shard).chain(core.exclusive(shard).into_iter().map(|(ino, _)| ino)));
        }
        all.extend(leases.lock().dropped());
        let all = all.into_iter().filter(|ino| leased_inode(*ino) == *ino).map(|ino| leases.parts.home(ino));
        all.collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Flushes everything and finishes the releases of locks. No other call may run until the result is dropped.
    pub async fn suspend(&self) -> Result<Suspension, ClientError> {
        self.shards.session.check()?;
        self.shards.log_all_accesses().await;
        self.send_accesses().await;
        self.sync_within_limits().await?;
        self.shards.locks.until_all_settled().await;
        let (map, mut registrations) = (self.cluster().map().await?, Vec::new());
        for shard in &map.shards {
            registrations.push(self.shards.leases.registration(shard.id).await);
        }
        Ok(Suspension { fs: self.clone(), map, _registrations: registrations })
    }

    /// Continues a session that was saved `age` ago by a program that no longer runs. Sends no request and so cannot fail.
    /// Set the listeners, and then call [`Self::rejoin`] before anything else.
    pub fn resume(cluster: &Cluster, saved: &SavedSession, age: Duration) -> Self {
        cluster.learn(saved.map.clone());
        cluster.learn_level(saved.level);
        let mut shards = BTreeMap::<ShardId, InheritedLeases>::new();
        for (shard, valid_ns) in &saved.shards {
            // An expiry of 0 would mean that there have been no leases.
            shards.entry(*shard).or_default().expiry = valid_ns.saturating_sub(age.as_nanos() as u64).max(1);
        }
        saved.cached.iter().for_each(|ino| shards.entry(ino.shard()).or_default().cached.push(*ino));
        let leases = Leases::inheriting(cluster.options(), saved.numbers_from, shards);
        let (session, (name, id)) = (Arc::new(Session::resume(cluster, saved)), &saved.filesystem);
        let fs = Self::assemble(cluster, (name, *id), session, leases, saved.export.clone().map(|it| it.map(Arc::new)));
        fs.shards.locks.inherit(HeldLocks::from_parts(&saved.locks, &saved.lost_locks), saved.numbers_from);
        fs.files.losses.replace_latest(saved.loss.map(ClientError::Posix));
        saved.open.iter().for_each(|(ino, _)| fs.files.open(*ino));
        let mut opens = fs.shards.opens.lock();
        for (ino, write) in saved.open.iter().copied().chain(saved.closed.iter().map(|ino| (*ino, false))) {
            opens.open(ino, write);
        }
        // As deferred closes, which the registration sends.
        for ino in &saved.closed {
            opens.tell(*ino);
            opens.close(*ino, Some(0));
        }
        drop(opens);
        fs
    }

    /// Starts the work of a [resumed](Self::resume) session in the background: it has the listener invalidate what it
    /// still caches, and registers with the shards.
    pub fn rejoin(&self, saved: &SavedSession) {
        self.start_background_tasks();
        if let Some((client, restored)) = saved.reopens_as.clone() {
            self.start_reopening(client, restored);
        }
        let mut shards: BTreeSet<ShardId> = self.shards.leases.inherited().keys().copied().collect();
        shards.extend(self.shards.opens.lock().known().map(InodeId::shard));
        shards.into_iter().for_each(|shard| self.shards.register_in_background(shard, 0));
        tokio::spawn(give_up(self.shards.clone(), saved.unused_stripes.clone()));
    }
}

/// Returns stripe ids to their shards, which would otherwise keep them until the session ends.
async fn give_up(shards: Shards, mut stripes: Vec<StripeId>) {
    let _record = shards.leases.recorder.add(&Entry::Stripes(stripes.as_slice().into()));
    stripes.sort_unstable_by_key(|stripe| stripe.shard());
    let batches: Vec<Vec<StripeId>> = stripes
        .chunk_by(|one, next| one.shard() == next.shard())
        .flat_map(|of_shard| of_shard.chunks(STRIPES_AT_ONCE).map(<[_]>::to_vec))
        .collect();
    for stripes in batches {
        let shard = stripes[0].shard();
        // A killed program's chunks may still be on their way.
        let op = MutateOp::GiveUpStripes { stripes, settled: false };
        if let Err(error) = shards.mutate(shard, &Cred::ROOT, op).await {
            return tracing::debug!(%shard, %error, "unused stripe ids stay allocated until the session ends");
        }
    }
}
