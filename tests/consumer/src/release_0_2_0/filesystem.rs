//! `Filesystem` of `forebay-client` in release 0.2.0.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use forebay_cache::Target;
use forebay_cache::repack::Part;
use forebay_client::{
    Allocation, Checker, ClientError, Cluster, Filesystem, InvalidationListener, MoverOps, NewEntry, Quotas, SmallFile,
    SnapshotReader, Summary, Writer, Written,
};
use forebay_types::{
    Attr, ByteRange, Cred, Extent, FileKind, FileLock, FsId, InodeId, LifetimeClass, LockKind, LockSpan, NewMode,
    Owner, Quota, SessionId, ShardId, Space, Statfs,
};
use forebay_wire::cluster::ClusterStatus;
use forebay_wire::meta::{
    DirEntry, Finding, NewContent, NewNode, OwnerUsage, QuotaChange, QuotaState, RenameHow, SetAttr, XattrWhen,
};
use forebay_wire::node::ReadCacheStatus;
use forebay_wire::tier::ColdFile;

use crate::{Portable, future};

fn use_filesystem() {
    implements!(Filesystem: Portable + Clone);
    let _: fn(&Filesystem, InodeId) = Filesystem::accessed;
    let _: fn(&Filesystem, InodeId) = Filesystem::record_access;
    _ = |a: &Filesystem, b: InodeId| future::<()>(Filesystem::report_access(a, b));
    _ = |a: &Filesystem, b: &Cred, c: InodeId, d: SetAttr| {
        future::<Result<Attr, ClientError>>(Filesystem::set(a, b, c, d))
    };
    _ = |a: &Filesystem, b: &Cred, c: InodeId, d: &[u8]| {
        future::<Result<Bytes, ClientError>>(Filesystem::getxattr(a, b, c, d))
    };
    _ = |a: &Filesystem, b: &Cred, c: InodeId| {
        future::<Result<Vec<Bytes>, ClientError>>(Filesystem::listxattr(a, b, c))
    };
    _ = |a: &Filesystem, b: &Cred, c: InodeId, d: &[u8], e: &[u8], f: XattrWhen| {
        future::<Result<(), ClientError>>(Filesystem::setxattr(a, b, c, d, e, f))
    };
    _ = |a: &Filesystem, b: &Cred, c: InodeId, d: &[u8]| {
        future::<Result<(), ClientError>>(Filesystem::removexattr(a, b, c, d))
    };
    _ = |a: &Filesystem| future::<Result<Vec<QuotaState>, ClientError>>(Filesystem::quotas(a));
    _ = |a: &Filesystem, b: ShardId, c: &[Owner]| {
        future::<Result<Vec<OwnerUsage>, ClientError>>(Filesystem::owner_usage_in(a, b, c))
    };
    _ = |a: &Filesystem, b: &[Owner]| future::<Result<Vec<(Space, bool)>, ClientError>>(Filesystem::owner_usage(a, b));
    _ = |a: &Filesystem| future::<Result<Vec<(Owner, Space)>, ClientError>>(Filesystem::owners(a));
    _ = |a: &Filesystem, b: QuotaChange| future::<Result<(), ClientError>>(Filesystem::change_quota(a, b));
    _ = |a: &Filesystem, b: ShardId, c: QuotaChange| {
        future::<Result<(), ClientError>>(Filesystem::share_quota(a, b, c))
    };
    _ = |a: &Filesystem, b: InodeId, c: Quota| {
        future::<Result<u64, ClientError>>(Filesystem::set_directory_quota(a, b, c))
    };
    _ = |a: &Filesystem, b: InodeId| future::<Result<u64, ClientError>>(Filesystem::unset_directory_quota(a, b));
    async fn fsck(a: &Filesystem, b: bool, c: impl FnMut(&str)) -> Result<Summary, ClientError> {
        Filesystem::fsck(a, b, c).await
    }
    _ = |a: &Filesystem, b: &Finding| future::<Option<String>>(Filesystem::path_of_finding(a, b));
    async fn cold_files(a: &Filesystem, b: impl FnMut(ColdFile)) -> Result<(), ClientError> {
        Filesystem::cold_files(a, b).await
    }
    _ = |a: &Filesystem, b: InodeId| future::<Option<String>>(Filesystem::path_of_any(a, b));
    _ = |a: &Filesystem, b: InodeId, c: &[u8], d: u16, e: NewContent| {
        future::<Result<NewEntry, ClientError>>(Filesystem::import(a, b, c, d, e))
    };
    _ = |a: &Filesystem, b: &Extent| future::<Result<Bytes, ClientError>>(Filesystem::read_extent(a, b));
    _ = |a: &Filesystem, b: InodeId, c: ByteRange| {
        future::<Result<(Attr, Vec<Extent>), ClientError>>(Filesystem::extents_of(a, b, c))
    };
    _ = |a: &Filesystem, b: InodeId| future::<Result<LifetimeClass, ClientError>>(Filesystem::lifetime_class(a, b));
    _ = |a: &Filesystem, b: InodeId, c: LifetimeClass, d: u64, e: Bytes| {
        future::<Result<Written, ClientError>>(Filesystem::write_stripes(a, b, c, d, e))
    };
    _ = |a: &Filesystem, b: InodeId, c: Vec<Extent>, d: Written, e: Option<(Bytes, Bytes)>| {
        future::<Result<Attr, ClientError>>(Filesystem::exchange(a, b, c, d, e))
    };
    _ = |a: &Filesystem, b: LifetimeClass, c: &[SmallFile]| {
        future::<Result<(), ClientError>>(Filesystem::exchange_all(a, b, c))
    };
    _ = |a: &Filesystem, b: InodeId, c: LifetimeClass, d: Part| {
        future::<Result<Attr, ClientError>>(Filesystem::repack(a, b, c, d))
    };
    let _: fn(&Filesystem, Arc<dyn InvalidationListener>) = Filesystem::set_beholder;
    let _: fn(&Filesystem, &Attr) -> Duration = Filesystem::believes;
    let _: fn(&Filesystem, InodeId, &[u8], Option<(InodeId, FileKind)>) -> Duration = Filesystem::believes_name;
    let _: fn(&Filesystem, InodeId, &[u8], Option<InodeId>) -> Option<Duration> = Filesystem::owns_name;
    let _: fn(&Filesystem, InodeId) -> Option<Attr> = Filesystem::believed;
    let _: fn(&Filesystem, InodeId) -> bool = Filesystem::has_more_to_tell;
    let _: fn(&Filesystem, InodeId) -> bool = Filesystem::is_mirrored;
    let _: fn(&Filesystem, InodeId) = Filesystem::looked_into;
    _ = |a: &Filesystem, b: InodeId| future::<()>(Filesystem::tell_access(a, b));
    let _: fn(&Filesystem) -> u64 = Filesystem::bytes_near;
    _ = |a: &Filesystem, b: InodeId, c: FileLock| {
        future::<Result<Option<FileLock>, ClientError>>(Filesystem::lock_in_the_way(a, b, c))
    };
    _ = |a: &Cluster, b: &str, c: &str| future::<Result<Filesystem, ClientError>>(Filesystem::mount(a, b, c));
    let _: fn(Filesystem) -> Filesystem = Filesystem::using_spare;
    let _: fn(&Filesystem, File, u64) -> std::io::Result<()> = Filesystem::cache_reads;
    let _: fn(&Filesystem) -> Option<ReadCacheStatus> = Filesystem::read_cache_use;
    let _: fn(&Filesystem) = Filesystem::begin_job;
    let _: fn(&Filesystem) -> FsId = Filesystem::id;
    let _: fn(&Filesystem) -> &str = Filesystem::name;
    let _: fn(&Filesystem) -> &Cluster = Filesystem::cluster;
    let _: fn(&Filesystem) -> SessionId = Filesystem::session;
    let _: fn(&Filesystem) -> InodeId = Filesystem::root;
    _ = |a: &Filesystem| future::<Result<ClusterStatus, ClientError>>(Filesystem::status(a));
    _ = |a: &Filesystem, b: SessionId| future::<Result<(), ClientError>>(Filesystem::fence(a, b));
    _ = |a: &Filesystem| future::<Result<(), ClientError>>(Filesystem::unmount(a));
    _ = |a: &Filesystem| future::<()>(Filesystem::abandon(a));
    let _: fn(&Filesystem) -> Checker<'_> = Filesystem::checker;
    let _: fn(&Filesystem) -> usize = Filesystem::leases;
    let _: fn(&Filesystem, Arc<dyn InvalidationListener>) = Filesystem::set_invalidation_listener;
    let _: fn(&Filesystem, &Attr) -> Duration = Filesystem::attr_ttl;
    let _: fn(&Filesystem, InodeId, &[u8], Target) -> Duration = Filesystem::entry_ttl;
    let _: fn(&Filesystem, InodeId, &[u8], Option<InodeId>) -> Option<Duration> = Filesystem::delegated_entry_ttl;
    let _: fn(&Filesystem, InodeId) -> bool = Filesystem::has_lease;
    let _: fn(&Filesystem, InodeId) -> bool = Filesystem::writes_behind;
    let _: fn(&Filesystem, InodeId) -> bool = Filesystem::is_delegated_file;
    let _: fn(&Filesystem, InodeId) -> bool = Filesystem::has_unreported_changes;
    let _: fn(&Filesystem, InodeId) -> Option<Attr> = Filesystem::cached_attr;
    _ = |a: &Filesystem, b: InodeId, c: FileLock| {
        future::<Result<Option<FileLock>, ClientError>>(Filesystem::conflicting_lock(a, b, c))
    };
    _ = |a: &Filesystem, b: InodeId, c: FileLock, d: bool| {
        future::<Result<(), ClientError>>(Filesystem::lock(a, b, c, d))
    };
    async fn lock_until_known(
        a: &Filesystem,
        b: InodeId,
        c: FileLock,
        d: bool,
        e: impl Send + 'static,
    ) -> Result<(), ClientError> {
        Filesystem::lock_until_known(a, b, c, d, e).await
    }
    _ = |a: &Filesystem, b: InodeId, c: LockSpan| future::<Result<(), ClientError>>(Filesystem::unlock(a, b, c));
    _ = |a: &Filesystem, b: InodeId, c: LockKind, d: u64| {
        future::<Result<(), ClientError>>(Filesystem::unlock_all(a, b, c, d))
    };
    _ = |a: &Filesystem, b: InodeId, c: u64, d: Option<u64>| {
        future::<Result<(), ClientError>>(Filesystem::close_locks(a, b, c, d))
    };
    let _: fn(&Filesystem, InodeId, u64) -> bool = Filesystem::has_lost_lock;
    _ = |a: &Filesystem| future::<Result<(), ClientError>>(Filesystem::sync_names(a));
    let _: fn(&Filesystem) -> usize = Filesystem::mirror_bytes;
    let _: fn(&Filesystem) -> u64 = Filesystem::operations_not_sent;
    let _: fn(&Filesystem) -> MoverOps<'_> = Filesystem::mover;
    _ = |a: &Filesystem, b: &Cred, c: InodeId, d: &[u8]| {
        future::<Result<Attr, ClientError>>(Filesystem::lookup(a, b, c, d))
    };
    let _: fn(&Filesystem, InodeId) -> Option<Attr> = Filesystem::seen;
    _ = |a: &Filesystem, b: InodeId| future::<Result<Attr, ClientError>>(Filesystem::getattr(a, b));
    _ = |a: &Filesystem, b: &Cred, c: InodeId, d: u64, e: u32, f: bool| {
        future::<Result<(Vec<DirEntry>, bool), ClientError>>(Filesystem::readdir(a, b, c, d, e, f))
    };
    _ = |a: &Filesystem, b: &Cred, c: InodeId| future::<Result<Bytes, ClientError>>(Filesystem::readlink(a, b, c));
    async fn create(
        a: &Filesystem,
        b: &Cred,
        c: InodeId,
        d: &[u8],
        e: NewNode,
        f: impl Into<NewMode>,
        g: bool,
    ) -> Result<NewEntry, ClientError> {
        Filesystem::create(a, b, c, d, e, f, g).await
    }
    _ = |a: &Filesystem, b: &Cred, c: InodeId, d: &[u8], e: NewMode, f: bool| {
        future::<Result<NewEntry, ClientError>>(Filesystem::create_open(a, b, c, d, e, f))
    };
    _ = |a: &Filesystem, b: &Cred, c: InodeId, d: NewMode, e: bool| {
        future::<Result<Attr, ClientError>>(Filesystem::tmpfile(a, b, c, d, e))
    };
    async fn mkdir(a: &Filesystem, b: &Cred, c: InodeId, d: &[u8], e: impl Into<NewMode>) -> Result<Attr, ClientError> {
        Filesystem::mkdir(a, b, c, d, e).await
    }
    _ = |a: &Filesystem, b: &Cred, c: InodeId, d: &[u8]| {
        future::<Result<(), ClientError>>(Filesystem::unlink(a, b, c, d))
    };
    _ = |a: &Filesystem, b: &Cred, c: InodeId, d: &[u8]| {
        future::<Result<(), ClientError>>(Filesystem::rmdir(a, b, c, d))
    };
    _ = |a: &Filesystem, b: &Cred, c: (InodeId, &[u8]), d: (InodeId, &[u8]), e: RenameHow| {
        future::<Result<(), ClientError>>(Filesystem::rename(a, b, c, d, e))
    };
    _ = |a: &Filesystem, b: &Cred, c: InodeId, d: InodeId, e: &[u8]| {
        future::<Result<Attr, ClientError>>(Filesystem::link(a, b, c, d, e))
    };
    _ = |a: &Filesystem, b: &Cred, c: InodeId, d: bool, e: bool| {
        future::<Result<(), ClientError>>(Filesystem::open(a, b, c, d, e))
    };
    _ = |a: &Filesystem, b: InodeId| future::<Result<(), ClientError>>(Filesystem::release(a, b));
    _ = |a: &Filesystem, b: InodeId| future::<Result<bool, ClientError>>(Filesystem::is_spread(a, b));
    _ = |a: &Filesystem, b: &Cred, c: &str| future::<Result<Attr, ClientError>>(Filesystem::resolve(a, b, c));
    _ = |a: &Filesystem, b: &Cred, c: &str, d: u16| {
        future::<Result<Attr, ClientError>>(Filesystem::make_dirs(a, b, c, d))
    };
    _ = |a: &Filesystem, b: &Cred, c: InodeId, d: &[u8], e: u16| {
        future::<Result<Attr, ClientError>>(Filesystem::make_dir(a, b, c, d, e))
    };
    _ = |a: &Filesystem, b: InodeId| future::<Result<InodeId, ClientError>>(Filesystem::parent_of(a, b));
    _ = |a: &Filesystem, b: InodeId| future::<Result<String, ClientError>>(Filesystem::path_of(a, b));
    _ = |a: &Filesystem, b: &Cred, c: InodeId| future::<Result<Vec<DirEntry>, ClientError>>(Filesystem::list(a, b, c));
    _ = |a: &Filesystem, b: &Cred, c: InodeId, d: &[u8], e: u32| {
        future::<Result<Option<Bytes>, ClientError>>(Filesystem::read_named(a, b, c, d, e))
    };
    _ = |a: &Filesystem, b: InodeId, c: u32| future::<Result<Bytes, ClientError>>(Filesystem::read_all(a, b, c));
    _ = |a: &Filesystem| future::<Result<(), ClientError>>(Filesystem::purge(a));
    let _: fn(&Filesystem) -> Quotas<'_> = Filesystem::quota;
    _ = |a: &Filesystem, b: InodeId, c: u64, d: u32| future::<Result<Bytes, ClientError>>(Filesystem::read(a, b, c, d));
    _ = |a: &Filesystem, b: InodeId, c: u64, d: u32| {
        future::<Result<Vec<Bytes>, ClientError>>(Filesystem::read_pieces(a, b, c, d))
    };
    _ = |a: &Filesystem, b: InodeId, c: ByteRange| {
        future::<Result<bool, ClientError>>(Filesystem::lease_to_keep(a, b, c))
    };
    let _: fn(&Filesystem, u64, InodeId, ByteRange) = Filesystem::reads;
    let _: fn(&Filesystem) -> u64 = Filesystem::read_around_usage;
    _ = |a: &Filesystem, b: &Cred, c: InodeId, d: SetAttr| {
        future::<Result<Attr, ClientError>>(Filesystem::truncate(a, b, c, d))
    };
    _ = |a: &Filesystem, b: InodeId, c: ByteRange, d: Allocation, e: bool| {
        future::<Result<(), ClientError>>(Filesystem::fallocate(a, b, c, d, e))
    };
    _ = |a: &Filesystem, b: InodeId, c: ByteRange| future::<Result<(), ClientError>>(Filesystem::punch(a, b, c));
    _ = |a: &Filesystem, b: InodeId, c: ByteRange, d: (InodeId, u64), e: bool| {
        future::<Result<u64, ClientError>>(Filesystem::copy_range(a, b, c, d, e))
    };
    _ = |a: &Filesystem, b: &[Extent], c: ByteRange, d: InodeId| {
        future::<Result<(u64, Attr), ClientError>>(Filesystem::share_hot_copy(a, b, c, d))
    };
    _ = |a: &Filesystem, b: InodeId, c: u64, d: bool| future::<Result<u64, ClientError>>(Filesystem::seek(a, b, c, d));
    _ = |a: &Filesystem| future::<Result<BTreeMap<FsId, u64>, ClientError>>(Filesystem::snapshot_space(a));
    _ = |a: &Filesystem, b: &[InodeId]| {
        future::<Result<BTreeSet<InodeId>, ClientError>>(Filesystem::shared_with_snapshots(a, b))
    };
    let _: fn(&Filesystem, FsId) -> SnapshotReader = Filesystem::snapshot;
    _ = |a: &Filesystem, b: InodeId| future::<Result<Statfs, ClientError>>(Filesystem::statfs_of(a, b));
    _ = |a: &Filesystem| future::<Result<Statfs, ClientError>>(Filesystem::statfs(a));
    _ = |a: &Filesystem| future::<Result<Space, ClientError>>(Filesystem::usage(a));
    _ = |a: &Filesystem, b: InodeId| future::<Result<(), ClientError>>(Filesystem::close(a, b));
    async fn write_pages(
        a: &Filesystem,
        b: InodeId,
        c: u64,
        d: Bytes,
        e: impl Future<Output = ()>,
    ) -> Result<(), ClientError> {
        Filesystem::write_pages(a, b, c, d, e).await
    }
    let _: fn(&Filesystem, InodeId, ByteRange) -> bool = Filesystem::holds_range;
    _ = |a: &Filesystem, b: InodeId, c: u64, d: Bytes| future::<Result<(), ClientError>>(Filesystem::write(a, b, c, d));
    _ = |a: &Filesystem, b: Writer, c: InodeId, d: u64, e: Bytes| {
        future::<Result<(), ClientError>>(Filesystem::write_as(a, b, c, d, e))
    };
    _ = |a: &Filesystem, b: InodeId, c: Bytes| future::<Result<u64, ClientError>>(Filesystem::append(a, b, c));
    _ = |a: &Filesystem, b: InodeId, c: Bytes| {
        future::<Result<u64, ClientError>>(Filesystem::append_unprivileged(a, b, c))
    };
    _ = |a: &Filesystem, b: InodeId, c: u64, d: Bytes| {
        future::<Result<(), ClientError>>(Filesystem::write_unprivileged(a, b, c, d))
    };
    _ = |a: &Filesystem, b: InodeId| future::<Result<(), ClientError>>(Filesystem::fsync(a, b));
    _ = |a: &Filesystem, b: InodeId| future::<Result<(), ClientError>>(Filesystem::flush(a, b));
    _ = |a: &Filesystem| future::<Result<(), ClientError>>(Filesystem::sync_all(a));
    _ = |a: &Filesystem| future::<Result<(), ClientError>>(Filesystem::sync_for_others(a));
    let _: fn(&Filesystem) -> u64 = Filesystem::dirty_bytes;
}
