//! Lookups, attributes and listings. Each is answered from the cache, by a prefetch, or with one RPC to the responsible
//! shard, plus one for the attributes if the inode is on another shard.

use std::sync::Arc;

use bytes::Bytes;
use forebay_cache::{EntrySource, MAX_PREFETCH_ENTRIES};
use forebay_types::{Attr, Cred, Errno, FileKind, InodeId};
use forebay_wire::meta::{DirEntry, MetaAnswer, MetaError, MetaReply, ReadOp};

use super::busy_directories::BusyDirectories;
use super::local::LocalView;
use super::{NewEntry, expect_attr, is_plain};
use crate::ClientError;
use crate::file::Files;
use crate::leases::AttrPrefetch;
use crate::prefetch::Prefetcher;
use crate::shard::Shards;

/// Lookup attempts if the inode vanishes before its attributes arrive, as when another file is renamed over it.
const LOOKUPS: usize = 8;

/// Reads the namespace of a filesystem or snapshot.
pub(crate) struct NamespaceReader {
    pub shards: Shards,
    pub files: Arc<Files>,
    pub local: LocalView,
    pub prefetcher: Prefetcher,
    pub busy: BusyDirectories,
}

impl NamespaceReader {
    pub async fn lookup(&self, cred: &Cred, parent: InodeId, name: &[u8]) -> Result<Attr, ClientError> {
        self.shards.leases.yield_to_eviction().await;
        let attr = self.placed((parent, name), |parent| self.lookup_in(cred, parent, name)).await?;
        self.files.quota_grants.note_parent(&attr, parent);
        Ok(attr)
    }

    async fn lookup_in(&self, cred: &Cred, parent: InodeId, name: &[u8]) -> Result<Attr, ClientError> {
        let name = Bytes::copy_from_slice(name);
        // A delegated directory has all its entries in the mirror.
        let is_delegated = self.shards.leases.delegations.has_directory(parent);
        if !is_delegated && self.shards.leases.may_skip_search_check(cred) {
            match self.prefetcher.cached_or_prefetched_name(cred, parent, &name).await {
                Some(Some((ino, kind))) => {
                    self.prefetcher.note_found(parent, &name, (ino, kind));
                    match self.getattr(ino).await {
                        // Another node is replacing the entry, and the revocation is about to arrive.
                        Err(ClientError::Posix(Errno::NoEntry)) => {}
                        found => return found,
                    }
                }
                Some(None) => return Err(Errno::NoEntry.into()),
                None => {}
            }
        }
        for _ in 0..LOOKUPS {
            let reply = self.lookup_on_shard(cred, (parent, &name), is_delegated).await?;
            match self.entry(reply).await {
                Err(ClientError::Posix(Errno::NoEntry)) => {}
                found => return found.map(|entry| entry.attr),
            }
        }
        Err(Errno::NoEntry.into())
    }

    /// Looks up a name on the directory's shard and caches the result.
    async fn lookup_on_shard(
        &self,
        cred: &Cred,
        (parent, name): (InodeId, &Bytes),
        is_delegated: bool,
    ) -> Result<MetaReply, ClientError> {
        let op = ReadOp::Lookup { parent, name: name.clone() };
        let MetaAnswer { reply, grants, .. } = self.shards.read_answer(parent.shard(), cred, op).await?;
        let dir = grants.iter().find(|grant| grant.attr.ino == parent).map(|grant| grant.attr.version);
        let target = match &reply {
            MetaReply::Entry { ino, kind, .. } => Some(Some((*ino, *kind))),
            MetaReply::Error(MetaError::Posix(Errno::NoEntry)) => Some(None),
            _ => None,
        };
        if let (Some(version), Some(target), true) = (dir, target, is_plain(name)) {
            self.shards.leases.learn_names(parent, version, std::iter::once((name, target)), EntrySource::Used);
        }
        if !is_delegated {
            self.shards.leases.lookup_hints().note(parent, name, target.flatten().map(|(ino, _)| ino));
        }
        if let Some(Some(found)) = target {
            self.prefetcher.note_found(parent, name, found);
            if let Some(version) = dir {
                self.prefetcher.state.names.lock().found(parent, version, found);
            }
        } else if let (Some(None), Some(version)) = (target, dir) {
            self.prefetcher.state.names.lock().not_found(parent, version);
        }
        match reply {
            MetaReply::Error(MetaError::Posix(errno)) => Err(errno.into()),
            reply => Ok(reply),
        }
    }

    pub async fn entry(&self, reply: MetaReply) -> Result<NewEntry, ClientError> {
        let MetaReply::Entry { ino, attr, created, .. } = reply else {
            return Err(ClientError::UnexpectedReply { what: "a name" });
        };
        let attr = match attr {
            Some(attr) => self.whole(self.local.with_local_changes(attr)).await?,
            None => self.getattr(ino).await?,
        };
        Ok(NewEntry { attr, created })
    }

    pub async fn getattr(&self, ino: InodeId) -> Result<Attr, ClientError> {
        if let Some(attr) = self.local.cached_with_local_changes(ino) {
            return self.whole(attr).await;
        }
        if let Some(attr) = self.attr_in_burst(ino).await {
            return self.whole(self.local.with_access(attr?)).await;
        }
        if let Some(attr) = self.prefetcher.stat_in_batch(ino).await {
            return self.whole(self.local.with_local_changes(attr)).await;
        }
        loop {
            // If the file is closed meanwhile, its state may be dropped before the reply arrives.
            let file = self.files.find(ino);
            let end = file.as_ref().map_or(0, |file| file.lock().local_size(0));
            let reply = self.shards.read(ino.shard(), &Cred::ROOT, ReadOp::GetAttr { ino }).await?;
            let mut attr = self.local.with_local_changes(expect_attr(reply)?);
            if attr.kind == FileKind::Regular && attr.size < end {
                // The reply predates a flush, or follows a truncation. Only the shard can tell which.
                continue;
            }
            let read_at = file.and_then(|file| file.lock().read_at);
            if let Some(at) = read_at.filter(|at| *at >= attr.ctime && attr.access_counts(*at)) {
                attr.atime = at;
            }
            return self.whole(attr).await;
        }
    }

    pub async fn readdir(
        &self,
        cred: &Cred,
        dir: InodeId,
        after: u64,
        limit: u32,
        with_attrs: bool,
    ) -> Result<(Vec<DirEntry>, bool), ClientError> {
        let with_attrs = with_attrs
            && self.shards.leases.has_lease_capacity(if after == 0 {
                AttrPrefetch::Likely
            } else {
                AttrPrefetch::Listed(limit)
            });
        if after == 0
            && with_attrs
            && limit >= MAX_PREFETCH_ENTRIES
            && !self.prefetcher.has_in_subtree(cred, dir).await
            && let Some(page) = self.prefetcher.prefetched_listing(cred, dir).await
        {
            return Ok(page);
        }
        let cached = (after == 0).then(|| self.local.cached_listing(cred, dir, with_attrs)).flatten();
        let (entries, end) = match cached.filter(|entries| entries.len() <= limit as usize) {
            Some(entries) => (entries, true),
            None => self.list_parts(cred, dir, after, limit, with_attrs).await?,
        };
        self.prefetcher.state.listed(dir, &entries);
        Ok((entries, end))
    }

    pub async fn readlink(&self, cred: &Cred, ino: InodeId) -> Result<Bytes, ClientError> {
        let leases = &self.shards.leases;
        let cached = leases.lock().link_target(ino, leases.now());
        if let Some(target) = cached.filter(|_| !leases.delegations.is_gone(ino)) {
            return Ok(target);
        }
        self.bytes(cred, ino, ReadOp::ReadLink { ino })
            .await
            .inspect(|target| leases.lock().learn_link_target(ino, target))
    }

    pub async fn bytes(&self, cred: &Cred, ino: InodeId, op: ReadOp) -> Result<Bytes, ClientError> {
        match self.shards.read(ino.shard(), cred, op).await? {
            MetaReply::Bytes(bytes) => Ok(bytes),
            _ => Err(ClientError::UnexpectedReply { what: "a value" }),
        }
    }

    /// Whether an inode is known to have no extended attributes. ACLs are in the inode record and do not count.
    fn lacks_xattrs(&self, ino: InodeId) -> bool {
        self.shards.leases.attr(ino).is_some_and(|attr| !attr.xattrs)
    }

    pub async fn getxattr(&self, cred: &Cred, ino: InodeId, name: &[u8]) -> Result<Bytes, ClientError> {
        // `user.*` attributes need a permission check, which the shard must do.
        if name.starts_with(b"security.") && self.lacks_xattrs(ino) {
            return Err(Errno::NoData.into());
        }
        self.bytes(cred, ino, ReadOp::GetXattr { ino, name: Bytes::copy_from_slice(name) }).await
    }
}
