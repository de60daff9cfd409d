//! Former names of exported methods. Each forwards to its replacement, so that programs that use it still compile.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use forebay_cache::repack::Part;
use forebay_types::{
    Attr, ByteRange, Extent, FileKind, FileLock, InodeId, LifetimeClass, Owner, Quota, ShardId, Space,
};
use forebay_wire::map::ClusterMap;
use forebay_wire::meta::{Finding, NewContent, OwnerUsage, QuotaChange, QuotaState};
use forebay_wire::tier::ColdFile;

use crate::{
    ChunkRepairer, ClientError, Filesystem, InvalidationListener, NewEntry, RepairOutcome, RepairRequest, SmallFile,
    Summary, Written,
};

impl Filesystem {
    /// Forwards to [`Quotas::list`](crate::Quotas::list).
    #[deprecated(note = "use `quota().list()`")]
    pub async fn quotas(&self) -> Result<Vec<QuotaState>, ClientError> {
        self.quota().list().await
    }

    /// Forwards to [`Quotas::usage_in_shard`](crate::Quotas::usage_in_shard).
    #[deprecated(note = "use `quota().usage_in_shard()`")]
    pub async fn owner_usage_in(&self, shard: ShardId, owners: &[Owner]) -> Result<Vec<OwnerUsage>, ClientError> {
        self.quota().usage_in_shard(shard, owners).await
    }

    /// Forwards to [`Quotas::usage`](crate::Quotas::usage).
    #[deprecated(note = "use `quota().usage()`")]
    pub async fn owner_usage(&self, owners: &[Owner]) -> Result<Vec<(Space, bool)>, ClientError> {
        self.quota().usage(owners).await
    }

    /// Forwards to [`Quotas::owners`](crate::Quotas::owners).
    #[deprecated(note = "use `quota().owners()`")]
    pub async fn owners(&self) -> Result<Vec<(Owner, Space)>, ClientError> {
        self.quota().owners().await
    }

    /// Forwards to [`Quotas::update`](crate::Quotas::update).
    #[deprecated(note = "use `quota().update()`")]
    pub async fn change_quota(&self, change: QuotaChange) -> Result<(), ClientError> {
        self.quota().update(change).await
    }

    /// Forwards to [`Quotas::update_shard`](crate::Quotas::update_shard).
    #[deprecated(note = "use `quota().update_shard()`")]
    pub async fn share_quota(&self, shard: ShardId, change: QuotaChange) -> Result<(), ClientError> {
        self.quota().update_shard(shard, change).await
    }

    /// Forwards to [`Quotas::set_directory`](crate::Quotas::set_directory).
    #[deprecated(note = "use `quota().set_directory()`")]
    pub async fn set_directory_quota(&self, dir: InodeId, quota: Quota) -> Result<u64, ClientError> {
        self.quota().set_directory(dir, quota).await
    }

    /// Forwards to [`Quotas::unset_directory`](crate::Quotas::unset_directory).
    #[deprecated(note = "use `quota().unset_directory()`")]
    pub async fn unset_directory_quota(&self, dir: InodeId) -> Result<u64, ClientError> {
        self.quota().unset_directory(dir).await
    }

    /// Forwards to [`Checker::run`](crate::Checker::run).
    #[deprecated(note = "use `checker().run()`")]
    pub async fn fsck(&self, repair: bool, progress: impl FnMut(&str)) -> Result<Summary, ClientError> {
        self.checker().run(repair, progress).await
    }

    /// Forwards to [`Checker::path_of_finding`](crate::Checker::path_of_finding).
    #[deprecated(note = "use `checker().path_of_finding()`")]
    pub async fn path_of_finding(&self, finding: &Finding) -> Option<String> {
        self.checker().path_of_finding(finding).await
    }

    /// Forwards to [`Checker::cold_files`](crate::Checker::cold_files).
    #[deprecated(note = "use `checker().cold_files()`")]
    pub async fn cold_files(&self, found: impl FnMut(ColdFile)) -> Result<(), ClientError> {
        self.checker().cold_files(found).await
    }

    /// Forwards to [`Checker::path_of_inode`](crate::Checker::path_of_inode).
    #[deprecated(note = "use `checker().path_of_inode()`")]
    pub async fn path_of_any(&self, ino: InodeId) -> Option<String> {
        self.checker().path_of_inode(ino).await
    }

    /// Forwards to [`MoverOps::import`](crate::MoverOps::import).
    #[deprecated(note = "use `mover().import()`")]
    pub async fn import(
        &self,
        parent: InodeId,
        name: &[u8],
        mode: u16,
        content: NewContent,
    ) -> Result<NewEntry, ClientError> {
        self.mover().import(parent, name, mode, content).await
    }

    /// Forwards to [`MoverOps::read_extent`](crate::MoverOps::read_extent).
    #[deprecated(note = "use `mover().read_extent()`")]
    pub async fn read_extent(&self, extent: &Extent) -> Result<Bytes, ClientError> {
        self.mover().read_extent(extent).await
    }

    /// Forwards to [`MoverOps::extents_of`](crate::MoverOps::extents_of).
    #[deprecated(note = "use `mover().extents_of()`")]
    pub async fn extents_of(&self, ino: InodeId, range: ByteRange) -> Result<(Attr, Vec<Extent>), ClientError> {
        self.mover().extents_of(ino, range).await
    }

    /// Forwards to [`MoverOps::lifetime_class`](crate::MoverOps::lifetime_class).
    #[deprecated(note = "use `mover().lifetime_class()`")]
    pub async fn lifetime_class(&self, ino: InodeId) -> Result<LifetimeClass, ClientError> {
        self.mover().lifetime_class(ino).await
    }

    /// Forwards to [`MoverOps::write_stripes`](crate::MoverOps::write_stripes).
    #[deprecated(note = "use `mover().write_stripes()`")]
    pub async fn write_stripes(
        &self,
        ino: InodeId,
        class: LifetimeClass,
        file_offset: u64,
        data: Bytes,
    ) -> Result<Written, ClientError> {
        self.mover().write_stripes(ino, class, file_offset, data).await
    }

    /// Forwards to [`MoverOps::exchange`](crate::MoverOps::exchange).
    #[deprecated(note = "use `mover().exchange()`")]
    pub async fn exchange(
        &self,
        ino: InodeId,
        expect: Vec<Extent>,
        replace: Written,
        xattr: Option<(Bytes, Bytes)>,
    ) -> Result<Attr, ClientError> {
        self.mover().exchange(ino, expect, replace, xattr).await
    }

    /// Forwards to [`MoverOps::exchange_all`](crate::MoverOps::exchange_all).
    #[deprecated(note = "use `mover().exchange_all()`")]
    pub async fn exchange_all(&self, class: LifetimeClass, files: &[SmallFile]) -> Result<(), ClientError> {
        self.mover().exchange_all(class, files).await
    }

    /// Forwards to [`MoverOps::repack`](crate::MoverOps::repack).
    #[deprecated(note = "use `mover().repack()`")]
    pub async fn repack(&self, ino: InodeId, class: LifetimeClass, part: Part) -> Result<Attr, ClientError> {
        self.mover().repack(ino, class, part).await
    }
}

impl ChunkRepairer {
    /// Former name of [`Self::repair`].
    #[deprecated(note = "use `repair`")]
    pub async fn mend(&self, map: &ClusterMap, request: &RepairRequest) -> RepairOutcome {
        self.repair(map, request).await
    }
}

impl Filesystem {
    /// Former name of [`Self::set_invalidation_listener`].
    #[deprecated(note = "use `set_invalidation_listener`")]
    pub fn set_beholder(&self, listener: Arc<dyn InvalidationListener>) {
        self.set_invalidation_listener(listener);
    }

    /// Former name of [`Self::attr_ttl`].
    #[deprecated(note = "use `attr_ttl`")]
    pub fn believes(&self, attr: &Attr) -> Duration {
        self.attr_ttl(attr)
    }

    /// Former name of [`Self::entry_ttl`].
    #[deprecated(note = "use `entry_ttl`")]
    pub fn believes_name(&self, dir: InodeId, name: &[u8], target: Option<(InodeId, FileKind)>) -> Duration {
        self.entry_ttl(dir, name, target)
    }

    /// Former name of [`Self::delegated_entry_ttl`].
    #[deprecated(note = "use `delegated_entry_ttl`")]
    pub fn owns_name(&self, dir: InodeId, name: &[u8], target: Option<InodeId>) -> Option<Duration> {
        self.delegated_entry_ttl(dir, name, target)
    }

    /// Former name of [`Self::cached_attr`].
    #[deprecated(note = "use `cached_attr`")]
    pub fn believed(&self, ino: InodeId) -> Option<Attr> {
        self.cached_attr(ino)
    }

    /// Former name of [`Self::has_unreported_changes`].
    #[deprecated(note = "use `has_unreported_changes`")]
    pub fn has_more_to_tell(&self, ino: InodeId) -> bool {
        self.has_unreported_changes(ino)
    }

    /// Former name of [`Self::is_delegated_file`].
    #[deprecated(note = "use `is_delegated_file`")]
    pub fn is_mirrored(&self, ino: InodeId) -> bool {
        self.is_delegated_file(ino)
    }

    /// Former name of [`Self::record_access`].
    #[deprecated(note = "use `record_access`")]
    pub fn looked_into(&self, ino: InodeId) {
        self.record_access(ino);
    }

    /// Former name of [`Self::report_access`].
    #[deprecated(note = "use `report_access`")]
    pub async fn tell_access(&self, ino: InodeId) {
        self.report_access(ino).await;
    }

    /// Former name of [`Self::read_around_usage`].
    #[deprecated(note = "use `read_around_usage`")]
    pub fn bytes_near(&self) -> u64 {
        self.read_around_usage()
    }

    /// Former name of [`Self::conflicting_lock`].
    #[deprecated(note = "use `conflicting_lock`")]
    pub async fn lock_in_the_way(&self, ino: InodeId, lock: FileLock) -> Result<Option<FileLock>, ClientError> {
        self.conflicting_lock(ino, lock).await
    }
}
