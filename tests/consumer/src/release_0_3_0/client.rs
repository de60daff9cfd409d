//! The exports that `forebay-client` gained in release 0.3.0.

use std::fmt::Debug;
use std::hash::Hash;
use std::sync::Arc;

use bytes::Bytes;
use forebay_client::{
    Author, Checker, ClientError, Cluster, ExportStatus, Filesystem, FrozenReader, MoverOps, NamedInode, Prefetched,
    Quotas, SnapshotReader, SortedPage, Writer, Written, mode_permits,
};
use forebay_crypto::DataKey;
use forebay_types::{Attr, ByteRange, Cred, Extent, FileKind, FsId, InodeId, LifetimeClass, Quota};
use forebay_wire::access::{AccessPolicy, Denial, MountRule};
use forebay_wire::activity::ActivityRow;
use forebay_wire::meta::TreeEntry;
use forebay_wire::meta::dedup::{DedupMode, DedupTotals};
use forebay_wire::tier::ImportInUse;
use tokio::sync::watch;

use crate::{Portable, Value, any, future};

fn use_author() {
    let _: u32 = any::<Author>().uid;
    let _: u32 = any::<Author>().thread;
    implements!(Author: Value + Copy + Hash);
    let _: fn(u32, u32) -> Author = Author::new;
}

fn use_checker() {
    _ = |a: Checker<'_>, b: &[u64], c: bool| {
        future::<Result<Vec<ImportInUse>, ClientError>>(Checker::imports_in_use(a, b, c))
    };
}

fn use_cluster() {
    _ = |a: &Cluster, b: Vec<ActivityRow>, c: Vec<(u64, u64)>| future::<bool>(Cluster::report_activity_with(a, b, c));
    _ = |a: &Cluster, b: Vec<u64>| future::<u64>(Cluster::deduplicated_bytes(a, b));
    let _: fn(&Cluster, usize) = Cluster::set_chunk_connections;
    let _: fn(&Cluster) -> bool = Cluster::has_credential;
    _ = |a: &Cluster| future::<Result<Arc<AccessPolicy>, ClientError>>(Cluster::access_policy(a));
    let _: fn(&Cluster) -> Arc<AccessPolicy> = Cluster::known_access_policy;
    _ = |a: &Cluster, b: FsId| future::<Result<Arc<[DataKey]>, ClientError>>(Cluster::data_keys(a, b));
    _ = |a: &Cluster, b: FsId| future::<Result<Arc<[DataKey]>, ClientError>>(Cluster::fetch_data_keys(a, b));
    _ = |a: &Cluster, b: FsId| future::<Result<DedupTotals, ClientError>>(Cluster::dedup_totals(a, b));
}

fn use_filesystem() {
    let _: fn(&Filesystem) -> DedupMode = Filesystem::dedup_mode;
    let _: fn(&Filesystem) -> Vec<(Author, u64)> = Filesystem::take_deduplicated;
    let _: fn(&Filesystem, InodeId) -> bool = Filesystem::has_locks;
    _ = |a: &Filesystem, b: InodeId, c: ByteRange, d: (InodeId, u64), e: bool| {
        future::<Result<u64, ClientError>>(Filesystem::share_range(a, b, c, d, e))
    };
    let _: fn(&Filesystem) = Filesystem::allow_lazy_directory_times;
    _ = |a: &Filesystem, b: &Cred, c: &Attr, d: &[u8], e: u32, f: &[u8]| {
        future::<Result<SortedPage, ClientError>>(Filesystem::list_sorted(a, b, c, d, e, f))
    };
    let _: fn(&Filesystem) -> u64 = Filesystem::extent_cache_usage;
    let _: fn(&Filesystem, u64) = Filesystem::set_read_ahead;
    _ = |a: &Filesystem, b: InodeId, c: ByteRange, d: bool| future::<Prefetched>(Filesystem::read_ahead_of(a, b, c, d));
    let _: fn(&Filesystem) -> Option<watch::Receiver<ExportStatus>> = Filesystem::export_rule;
    _ = |a: &Filesystem, b: &str| future::<Result<(), ClientError>>(Filesystem::reopen_ended_sessions(a, b));
    _ = |a: &Filesystem| future::<Result<Option<Bytes>, ClientError>>(Filesystem::last_restore(a));
    let _: fn(&Filesystem) = Filesystem::respect_reservations;
    _ = |a: &Filesystem, b: u64| future::<Result<(), ClientError>>(Filesystem::need_unreserved(a, b));
    let _: fn(&Filesystem) -> bool = Filesystem::is_encrypted;
    _ = |a: &Filesystem| future::<Result<(), ClientError>>(Filesystem::load_key(a));
    _ = |a: &Filesystem, b: (Writer, Option<Author>), c: InodeId, d: u64, e: Bytes| {
        future::<Result<(), ClientError>>(Filesystem::write_by(a, b, c, d, e))
    };
    _ = |a: &Filesystem, b: (Writer, Option<Author>), c: InodeId, d: Bytes| {
        future::<Result<u64, ClientError>>(Filesystem::append_by(a, b, c, d))
    };
    _ = |a: &Filesystem| future::<Result<(), ClientError>>(Filesystem::sync_within_limits(a));
    async fn merge_pages(
        a: &Filesystem,
        b: InodeId,
        c: u64,
        d: (Bytes, Bytes),
        e: impl Future<Output = ()>,
    ) -> Result<(), ClientError> {
        Filesystem::merge_pages(a, b, c, d, e).await
    }
    _ = |a: &Filesystem| future(merge_pages(a, any(), any(), any(), async {}));
    let _: fn(&Filesystem, InodeId) -> Result<(), ClientError> = Filesystem::check_mapped_stores;
    let _: fn(&Filesystem, InodeId) -> bool = Filesystem::is_merging;
    _ = |a: &Filesystem, b: InodeId| future::<()>(Filesystem::until_merged(a, b));
}

fn use_frozen_reader() {
    _ = |a: &FrozenReader, b: (InodeId, u64), c: Option<&[Extent]>, d: ByteRange, e: bool| {
        future::<Prefetched>(FrozenReader::read_ahead_of(a, b, c, d, e))
    };
    fn prefetch<'a>(a: &FrozenReader, b: impl Iterator<Item = &'a Extent>) -> Prefetched {
        FrozenReader::prefetch(a, b)
    }
}

fn use_mover_ops() {
    _ = |a: MoverOps<'_>, b: InodeId, c: ByteRange| {
        future::<Result<Option<u64>, ClientError>>(MoverOps::first_data(a, b, c))
    };
    _ = |a: MoverOps<'_>, b: InodeId, c: LifetimeClass, d: u64, e: Bytes| {
        future::<Result<Written, ClientError>>(MoverOps::write_recalled(a, b, c, d, e))
    };
    _ = |a: MoverOps<'_>, b: InodeId, c: Vec<TreeEntry>| {
        future::<Result<bool, ClientError>>(MoverOps::create_tree(a, b, c))
    };
}

fn use_named_inode() {
    let _: Bytes = any::<NamedInode>().name;
    let _: InodeId = any::<NamedInode>().ino;
    let _: FileKind = any::<NamedInode>().kind;
    let _: Option<(Attr, Option<Bytes>)> = any::<NamedInode>().details;
    implements!(NamedInode: Portable + Clone + Debug);
}

fn use_prefetched() {
    implements!(Prefetched: Portable + Default);
    _ = |a: &Prefetched| future::<()>(Prefetched::fetched(a));
}

fn use_quotas() {
    _ = |a: Quotas<'_>, b: InodeId| future::<Result<Option<Quota>, ClientError>>(Quotas::of_directory(a, b));
}

fn use_snapshot_reader() {
    _ = |a: &SnapshotReader, b: &Cred, c: &Attr, d: &[u8], e: u32, f: &[u8]| {
        future::<Result<SortedPage, ClientError>>(SnapshotReader::list_sorted(a, b, c, d, e, f))
    };
}

fn use_sorted_page() {
    let _: Vec<NamedInode> = any::<SortedPage>().entries;
    let _: bool = any::<SortedPage>().is_last;
    implements!(SortedPage: Portable + Clone + Debug);
}

fn use_other_items() {
    let _: ExportStatus = any::<Result<Arc<MountRule>, Denial>>();
    let _: fn(&Attr, &[u8], &Cred, u16) -> bool = mode_permits;
}
