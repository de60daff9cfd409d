//! The metadata that this client has cached, with its own changes that the shards do not have yet.

use std::sync::Arc;

use forebay_cache::{EntrySource, Listing};
use forebay_meta::listing::Page;
use forebay_types::{Attr, Cred, FileKind, InodeId};
use forebay_wire::meta::{DirEntry, MetaAnswer, MetaError, MetaReply, ReadOp};

use super::is_plain;
use crate::ClientError;
use crate::file::{File, Files};
use crate::shard::Shards;

/// Attributes and listings as this client shows them.
#[derive(Clone)]
pub(crate) struct LocalView {
    pub shards: Shards,
    pub files: Arc<Files>,
}

impl LocalView {
    /// Overlays this node's uncommitted writes and access times on `attr`.
    pub fn with_local_changes(&self, mut attr: Attr) -> Attr {
        if attr.kind == FileKind::Regular
            && let Some(file) = self.files.find(attr.ino)
        {
            file.lock().overlay(&mut attr);
        }
        self.with_access(attr)
    }

    /// [`Self::with_local_changes`] of the cached attributes, under the file's lock. Otherwise a write-back that finished in
    /// between would be missing from both.
    pub fn cached_with_local_changes(&self, ino: InodeId) -> Option<Attr> {
        let attr = self.files.find(ino).map_or_else(|| self.shards.leases.attr(ino), |file| self.attr_of(&file));
        attr.map(|attr| self.with_access(attr))
    }

    /// The same with an access time that may be old, which spares a leased file the node-wide locks.
    pub fn attr_of(&self, file: &File) -> Option<Attr> {
        let mut state = file.lock_to_read();
        let mut attr = self.shards.leases.attr_through(file.ino, &mut state.lease)?;
        if attr.kind == FileKind::Regular {
            state.overlay(&mut attr);
        }
        Some(attr)
    }

    pub fn with_access(&self, mut attr: Attr) -> Attr {
        if let Some(at) = self.shards.accesses.of(attr.ino).filter(|at| *at >= attr.ctime && attr.access_counts(*at)) {
            attr.atime = at;
        }
        attr
    }

    pub fn seen(&self, ino: InodeId) -> Option<Attr> {
        self.cached_with_local_changes(ino).filter(|attr| attr.parts == 0)
    }

    /// All entries of a directory, unless its shard would tell more.
    pub fn cached_listing(&self, cred: &Cred, dir: InodeId, with_attrs: bool) -> Option<Vec<DirEntry>> {
        let mut entries =
            self.shards.leases.listing(dir, cred).filter(|_| self.shards.leases.may_skip_search_check(cred))?.entries();
        for entry in entries.iter_mut().filter(|_| with_attrs) {
            entry.attr = self.seen(entry.ino);
            if entry.attr.is_none() && entry.ino.shard() == dir.shard() && is_plain(&entry.name) {
                return None;
            }
        }
        Some(entries)
    }

    /// The first entries of an unsplit directory, with attributes, and its version if the reply granted caching.
    pub async fn read_listing_head(
        &self,
        cred: &Cred,
        dir: InodeId,
        limit: u32,
    ) -> Result<(Page, Option<u64>), ClientError> {
        self.read_entries(cred, dir, ReadOp::ReadDir { dir, after: 0, limit, with_attrs: true }).await
    }

    /// Reads entries from one shard. If the reply has a grant, caches them and returns the directory's version.
    pub async fn read_entries(
        &self,
        cred: &Cred,
        place: InodeId,
        op: ReadOp,
    ) -> Result<(Page, Option<u64>), ClientError> {
        let is_from_start = matches!(op, ReadOp::ReadDir { after: 0, .. });
        let MetaAnswer { reply, grants, .. } = self.shards.read_answer(place.shard(), cred, op).await?;
        let version = grants.iter().find(|grant| grant.attr.ino == place).map(|grant| grant.attr.version);
        match reply {
            MetaReply::Error(MetaError::Posix(errno)) => Err(errno.into()),
            MetaReply::Entries { mut entries, end } => {
                if let Some(version) = version {
                    self.learn_entries(cred, (place, version), &entries, is_from_start && end);
                }
                for entry in &mut entries {
                    // The attributes of a split directory are fetched separately.
                    entry.attr = entry.attr.filter(|attr| attr.parts == 0).map(|attr| self.with_local_changes(attr));
                }
                Ok(((entries, end), version))
            }
            _ => Err(ClientError::UnexpectedReply { what: "a listing" }),
        }
    }

    /// Caches entries that were read at a version of their directory, and the listing if they are `all`.
    pub fn learn_entries(&self, cred: &Cred, (dir, version): (InodeId, u64), entries: &[DirEntry], all: bool) {
        let leases = &self.shards.leases;
        let named = entries.iter().filter(|entry| is_plain(&entry.name));
        let names = named.map(|entry| (&entry.name, Some((entry.ino, entry.kind))));
        leases.learn_names(dir, version, names, EntrySource::Ahead);
        if all {
            let listing = Listing::new(cred.clone(), version, entries);
            leases.lock().learn_listing(dir, listing);
        }
    }
}
