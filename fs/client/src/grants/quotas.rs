//! The session's grants of quota and capacity, from each shard's leader.
//!
//! A grant is for one set of owners, and stays until it is used up or revoked. Owners without a limit get an unlimited
//! one, so they cost one request for each shard. A file's attributes lack its quota directory, so the client remembers
//! that for the directory in which it has found the file.

use std::sync::{Mutex, MutexGuard, PoisonError};

use forebay_cache::DelegationCache;
use forebay_types::{Attr, ByteRange, Cred, FileKind, InodeId, ShardId};
use forebay_wire::grant::{Charge, Demand, Owners};
use forebay_wire::meta::{MetaReply, ReadOp};
use futures::future::BoxFuture;
use rustc_hash::FxHashMap;
use tokio::time::Instant;

use super::REFUSED_FOR;
use crate::ClientError;
use crate::file::File;
use crate::shard::Shards;
use crate::write_back::WriteBack;

/// The largest grant under a limit. The client also asks for a file's owners again after this many bytes, because a
/// rename or another node can change them.
const GRANT_BYTES: u64 = 64 << 20;
/// The most entries of each table here. A full one starts over.
const MAX_ENTRIES: usize = 4096;

/// A file's owners, as this client has last learned them.
#[derive(Clone, Copy)]
pub(crate) struct KnownOwners {
    owners: Owners,
    /// The shard's count of revocations at that time.
    revocations: u64,
    written_bytes: u64,
}

#[derive(Default)]
struct Grant {
    left: u64,
    /// At least the bytes that were drawn and that the shard has not counted.
    held: u64,
    refused_at: Option<Instant>,
}

#[derive(Default)]
struct OfShard {
    revocations: u64,
    grants: FxHashMap<Owners, Grant>,
    /// The quota directory of the shard's files in each directory.
    quota_dirs: FxHashMap<InodeId, Option<InodeId>>,
}

#[derive(Default)]
pub(crate) struct QuotaGrants {
    shards: Mutex<FxHashMap<ShardId, OfShard>>,
    /// The directories in which files were last found or created.
    parents: Mutex<FxHashMap<InodeId, InodeId>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn with_room<K, V>(map: &mut FxHashMap<K, V>) -> &mut FxHashMap<K, V> {
    if map.len() >= MAX_ENTRIES {
        map.clear();
    }
    map
}

impl QuotaGrants {
    fn with<T>(&self, shard: ShardId, work: impl FnOnce(&mut OfShard) -> T) -> T {
        work(lock(&self.shards).entry(shard).or_default())
    }

    pub fn note_parent(&self, file: &Attr, parent: InodeId) {
        if file.kind == FileKind::Regular {
            with_room(&mut lock(&self.parents)).insert(file.ino, parent);
        }
    }

    /// Gives up the unused grants of a shard, and those in replies that are still in flight.
    pub fn revoke(&self, shard: ShardId) {
        self.with(shard, |of| {
            of.revocations += 1;
            of.quota_dirs.clear();
            of.grants.values_mut().for_each(|grant| grant.left = 0);
        });
    }
}

impl Shards {
    pub(crate) async fn charge(&self, ino: InodeId, range: ByteRange) -> Result<Charge, ClientError> {
        match self.read(ino.shard(), &Cred::ROOT, ReadOp::Charge { ino, range }).await? {
            MetaReply::Charge(charge) => Ok(charge),
            _ => Err(ClientError::UnexpectedReply { what: "Charge" }),
        }
    }
}

impl WriteBack {
    /// Takes `bytes` from the grant for a file's owners, if both are at hand.
    pub(super) fn draw_quota(&self, file: &File, bytes: u64) -> bool {
        let mut state = file.lock();
        state.owners = state.owners.or_else(|| self.cached_owners(file.ino));
        let Some(known) = state.owners.as_mut().filter(|known| known.written_bytes < GRANT_BYTES) else { return false };
        self.files.quota_grants.with(file.ino.shard(), |of| {
            let grant =
                of.grants.get_mut(&known.owners).filter(|it| it.left >= bytes && known.revocations == of.revocations);
            let Some(grant) = grant else { return false };
            (grant.left, grant.held) = (grant.left - bytes, grant.held + bytes);
            known.written_bytes += bytes;
            true
        })
    }

    fn cached_owners(&self, ino: InodeId) -> Option<KnownOwners> {
        let (grants, leases) = (&self.files.quota_grants, &self.shards.leases);
        let revocations = grants.with(ino.shard(), |of| of.revocations);
        let owners = leases.delegations.look(|mirrors| mirrors.grant_owners(ino)).or_else(|| {
            let (Attr { uid, gid, .. }, parent) = (leases.attr(ino)?, *lock(&grants.parents).get(&ino)?);
            Some(Owners { uid, gid, quota_dir: grants.with(ino.shard(), |of| of.quota_dirs.get(&parent).copied())? })
        })?;
        Some(KnownOwners { owners, revocations, written_bytes: 0 })
    }

    async fn owners(&self, file: &File) -> Result<KnownOwners, ClientError> {
        let (ino, grants) = (file.ino, &self.files.quota_grants);
        let revocations = grants.with(ino.shard(), |of| of.revocations);
        if let Some(known) =
            file.lock().owners.filter(|it| it.revocations == revocations && it.written_bytes < GRANT_BYTES)
        {
            return Ok(known);
        }
        let Charge { owners, parent, .. } = self.shards.charge(ino, ByteRange::new(0, 0)).await?;
        // Only a file that is still where it was created tells of that directory.
        let found_in = lock(&grants.parents).get(&ino).copied();
        let found_in = found_in.filter(|dir| self.shards.leases.parts.home(*dir) == parent);
        grants.with(ino.shard(), |of| {
            let is_current = of.revocations == revocations;
            with_room(&mut of.quota_dirs).extend(found_in.filter(|_| is_current).map(|dir| (dir, owners.quota_dir)));
        });
        Ok(*file.lock().owners.insert(KnownOwners { owners, revocations, written_bytes: 0 }))
    }

    /// Requests a grant for a write, and draws on it. Returns false if there is none, once the shard has counted this
    /// client's earlier writes of the same owners.
    pub(super) fn take_quota<'a>(
        &'a self,
        file: &'a File,
        range: ByteRange,
    ) -> BoxFuture<'a, Result<bool, ClientError>> {
        const TRIES: u32 = 3;
        Box::pin(async move {
            let (shard, grants) = (file.ino.shard(), &self.files.quota_grants);
            for _ in 0..TRIES {
                let KnownOwners { owners, revocations, .. } = self.owners(file).await?;
                if self.draw_quota(file, range.len) {
                    return Ok(true);
                }
                let unsent =
                    self.files.dirty_bytes() + self.shards.leases.delegations.look(DelegationCache::unacked_bytes);
                let (held_bytes, refused_at) = grants.with(shard, |of| {
                    let grant = with_room(&mut of.grants).entry(owners).or_default();
                    (grant.left, grant.held) = (0, grant.held.min(unsent));
                    (grant.held, grant.refused_at)
                });
                if refused_at.is_some_and(|at| at.elapsed() < REFUSED_FOR) {
                    break;
                }
                let demand = Demand { held_bytes, need_bytes: range.len, want_bytes: GRANT_BYTES };
                let reply = self.shards.read(shard, &Cred::ROOT, ReadOp::GrantQuota { owners, demand }).await?;
                let MetaReply::QuotaGrant(bytes) = reply else {
                    return Err(ClientError::UnexpectedReply { what: "GrantQuota" });
                };
                if bytes == 0 && held_bytes > 0 {
                    self.flush_where(|state| state.owners.is_none_or(|known| known.owners == owners)).await;
                    self.shards.log().send().await?;
                }
                grants.with(shard, |of| {
                    let grant = of.grants.entry(owners).or_default();
                    // Another thread may have got a grant meanwhile, which this one has replaced.
                    let drawn_since = grant.held.saturating_sub(held_bytes);
                    grant.left = if of.revocations == revocations { bytes.saturating_sub(drawn_since) } else { 0 };
                    if bytes == 0 {
                        (grant.held, grant.refused_at) = (drawn_since, (held_bytes == 0).then(Instant::now));
                    }
                });
            }
            Ok(self.draw_quota(file, range.len))
        })
    }
}
