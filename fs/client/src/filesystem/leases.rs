//! The calls about leases and delegations.

use std::sync::Arc;
use std::time::Duration;

use forebay_cache::Target;
use forebay_types::{Attr, FileKind, InodeId, LeaseMode};

use super::Filesystem;
use crate::{ClientError, InvalidationListener};

impl Filesystem {
    /// Sets the listener for invalidation callbacks. Only the first call has an effect.
    pub fn set_invalidation_listener(&self, listener: Arc<dyn InvalidationListener>) {
        self.shards.leases.set_invalidation_listener(listener);
    }

    /// How long the caller may cache these attributes. Zero unless they match the client's cached version.
    pub fn attr_ttl(&self, attr: &Attr) -> Duration {
        self.attr_ttl_and_changes(attr).0
    }

    /// [`Self::attr_ttl`], and whether a file that is not empty has unreported writes or reads, which will change its
    /// attributes on the shard.
    pub fn attr_ttl_and_changes(&self, attr: &Attr) -> (Duration, bool) {
        let (leases, ino) = (&self.shards.leases, attr.ino);
        let (cached, has_changes) =
            match (attr.kind == FileKind::Regular && attr.size > 0).then(|| self.files.find(ino)) {
                Some(Some(file)) => {
                    let mut state = file.lock_to_read();
                    (leases.attr_and_expiry_through(ino, &mut state.lease), !state.is_reported())
                }
                _ => (leases.attr_and_expiry(ino), false),
            };
        (cached.map_or(Duration::ZERO, |cached| self.ttl_given(attr, cached)), has_changes)
    }

    fn ttl_given(&self, attr: &Attr, (first, expiry): (Attr, u64)) -> Duration {
        let leases = &self.shards.leases;
        if first.parts == 0 && first.version == attr.version {
            return Duration::from_nanos(expiry.saturating_sub(leases.now()));
        }
        if leases.cached_merged_attr(attr.ino).is_none_or(|cached_attr| cached_attr.version != attr.version) {
            return Duration::ZERO;
        }
        let all = leases.parts.others(attr.ino).into_iter().chain([attr.ino]);
        let (core, now) = (leases.lock(), leases.now());
        let valid_for = all.map(|ino| core.remaining_ttl(ino, now)).min().unwrap_or(0);
        Duration::from_nanos(valid_for)
    }

    /// How long the caller may cache that a name refers to `target`. Zero unless the client caches the same.
    pub fn entry_ttl(&self, dir: InodeId, name: &[u8], target: Target) -> Duration {
        let leases = &self.shards.leases;
        let dir = leases.parts.place(dir, name);
        let (core, now) = (leases.lock(), leases.now());
        let same = core.name(dir, name, now) == Some(target);
        if same { Duration::from_nanos(core.remaining_ttl(dir, now)) } else { Duration::ZERO }
    }

    /// Whether this client holds a lease on an inode, and so is notified before others change it.
    pub fn has_lease(&self, ino: InodeId) -> bool {
        self.shards.leases.mode(ino).is_some()
    }

    /// Whether this client holds the exclusive lease, so that no other node reads or changes the inode without revoking
    /// it.
    pub fn writes_behind(&self, ino: InodeId) -> bool {
        self.shards.leases.mode(ino) == Some(LeaseMode::Exclusive)
    }

    /// Whether a file is in a delegated directory and held exclusively by this client.
    pub fn is_delegated_file(&self, ino: InodeId) -> bool {
        self.shards.leases.delegations.has_file(ino)
    }

    /// An inode's cached attributes as its shard has them, if they are valid.
    pub fn cached_attr(&self, ino: InodeId) -> Option<Attr> {
        self.shards.cached_attr(ino)
    }

    /// How long the caller may cache a delegated entry: one that only this client changes, and whose inode others
    /// cannot change without a revocation. `None` for any other entry, or if it does not refer to `target`.
    pub fn delegated_entry_ttl(&self, dir: InodeId, name: &[u8], target: Option<InodeId>) -> Option<Duration> {
        self.keeper.delegated_entry_ttl(dir, name, target)
    }

    /// Slows lookups down while the client has 50% more leases than
    /// [`ClientOptions::most_leases`](crate::ClientOptions::most_leases). Otherwise applications can outrun eviction.
    pub fn enforce_lease_limit(&self) {
        self.shards.leases.enforce_limit();
    }

    /// Number of leased inodes.
    pub fn leases(&self) -> usize {
        self.shards.leases.lock().len()
    }

    /// Lowers the memory for cached names, listings and symlinks' targets.
    pub fn limit_cached_names(&self, bytes: usize) {
        self.shards.leases.lock().limit_names(bytes);
    }

    /// Limits the [copies of delegated directories](Self::mirror_bytes) and the memory of the operations that are not
    /// sent yet, each over all shards. Further operations wait for the log.
    pub fn limit_delegations(&self, mirror_bytes: usize, log_bytes: u64) {
        self.shards.leases.delegations.limit_totals(mirror_bytes, log_bytes);
    }

    /// Sends all operations logged in delegated directories before this call. Reports any lost operations, once.
    pub async fn sync_names(&self) -> Result<(), ClientError> {
        let sent = match self.shards.log().send().await {
            Ok(()) => crate::replay::displaced::finish(self).await,
            failed => failed,
        };
        let lost = self.shards.leases.delegations.take_lost().or(self.shards.leases.contacts.displaced.take_error());
        // A listener knows whose operations they were.
        lost.filter(|_| !self.files.losses.has_listener()).map_or(sent, Err)
    }

    /// Places the next 256 subdirectories that this client makes in `dir` by hash, so that their trees use many shards.
    pub fn spread_subdirectories(&self, dir: InodeId) {
        self.shards.leases.delegations.spread_below(dir);
    }

    /// Memory used by the copies of delegated directories and the files created in them, in bytes.
    pub fn mirror_bytes(&self) -> usize {
        self.shards.leases.delegations.look(forebay_cache::DelegationCache::bytes)
    }

    /// Number of local operations that no shard has acknowledged yet.
    pub fn operations_not_sent(&self) -> u64 {
        let leases = &self.shards.leases;
        leases.delegations.look(forebay_cache::DelegationCache::pending) + leases.contacts.displaced.count()
    }
}
