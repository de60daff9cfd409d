//! The exports of `forebay-client` in release 0.2.0, except `Filesystem`.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt::{Debug, Display};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use forebay_cache::repack::Part;
use forebay_client::{
    Allocation, Beholder, Checker, ChunkRepairer, ClientError, ClientOptions, Cluster, Filesystem, FrozenPage,
    FrozenReader, InvalidationListener, Mend, Mended, Mender, MoverOps, NewEntry, Quotas, RepairOutcome, RepairRequest,
    SmallFile, SnapshotReader, SnapshotWork, Summary, TaskRun, Writer, Written, wall_clock,
};
use forebay_net::handshake::Role;
use forebay_net::{ChunkTraffic, ClusterKey, NetError, Peer, RdmaMode};
use forebay_types::frozen::FrozenInode;
use forebay_types::{
    Attr, ByteRange, Cred, Errno, Extent, FsId, Geometry, HostId, InodeId, LifetimeClass, Owner, Quota, SessionId,
    ShardId, Space, StripeId, TaskId, Timestamp,
};
use forebay_wire::activity::{ActivityQuery, ActivityRow, ActivityRows};
use forebay_wire::chunk::Receipt;
use forebay_wire::cluster::{AdminRequest, ClusterError, ClusterReply, ClusterRequest};
use forebay_wire::level::{Level, LevelStatus};
use forebay_wire::map::{ClusterMap, HostEntry};
use forebay_wire::meta::{
    DirEntry, Finding, FsckRead, FsckReply, MetaError, NewContent, NewFile, OwnerUsage, QuotaChange, QuotaState,
    SnapshotInode,
};
use forebay_wire::snapshot::{SnapshotAdmin, SnapshotCatalog, SnapshotEntry};
use forebay_wire::tier::{ColdFile, Progress, TaskSpec, TierError, TierReply, TierRequest};
use futures::future::BoxFuture;

use crate::{Portable, Value, any, future};

fn use_allocation() {
    _ = Allocation { zero: any::<bool>(), keep_size: any::<bool>() };
    implements!(Allocation: Value + Copy);
}

fn use_beholder() {
    struct Required;
    impl Beholder for Required {
        fn forget(&self, _: InodeId) -> BoxFuture<'_, ()> {
            any()
        }
        fn forget_names(&self, _: InodeId) -> BoxFuture<'_, ()> {
            any()
        }
        fn checks_permissions(&self) -> bool {
            any()
        }
    }
    let _: &dyn Beholder = &Required;
    implements!(Box<dyn Beholder>: Send + Sync);
}

fn use_checker() {
    implements!(Checker<'_>: Portable + Clone + Copy);
    async fn run(a: Checker<'_>, b: bool, c: impl FnMut(&str)) -> Result<Summary, ClientError> {
        Checker::run(a, b, c).await
    }
    _ = |a: Checker<'_>, b: &Finding| future::<Option<String>>(Checker::path_of_finding(a, b));
    async fn cold_files(a: Checker<'_>, b: impl FnMut(ColdFile)) -> Result<(), ClientError> {
        Checker::cold_files(a, b).await
    }
    _ = |a: Checker<'_>| future::<Result<Vec<u64>, ClientError>>(Checker::evicted_objects(a));
    _ = |a: Checker<'_>, b: ShardId, c: FsckRead| future::<Result<FsckReply, ClientError>>(Checker::ask(a, b, c));
    _ = |a: Checker<'_>, b: InodeId| future::<Option<String>>(Checker::path_of_inode(a, b));
}

fn use_chunk_repairer() {
    implements!(ChunkRepairer: Portable + Clone);
    _ = |a: &ChunkRepairer, b: &ClusterMap, c: &RepairRequest| future::<RepairOutcome>(ChunkRepairer::mend(a, b, c));
    let _: fn(&Cluster) -> ChunkRepairer = ChunkRepairer::new;
    _ = |a: &ChunkRepairer, b: &ClusterMap, c: &RepairRequest| future::<RepairOutcome>(ChunkRepairer::repair(a, b, c));
}

fn use_client_error() {
    match any::<ClientError>() {
        ClientError::Posix(..)
        | ClientError::Net(..)
        | ClientError::Cluster(..)
        | ClientError::Tier(..)
        | ClientError::NoHost { .. }
        | ClientError::TimedOut { .. }
        | ClientError::NoPlacement { .. }
        | ClientError::TooFewChunks { .. }
        | ClientError::NotDurable { .. }
        | ClientError::MetadataStore { .. }
        | ClientError::SessionEnded
        | ClientError::NotFenced { .. }
        | ClientError::LeaseLost { .. }
        | ClientError::DelegationLost { .. }
        | ClientError::LogRefused { .. }
        | ClientError::UnexpectedReply { .. }
        | ClientError::Split { .. }
        | ClientError::NoRandom { .. } => {}
    }
    _ = ClientError::Posix(any::<Errno>());
    _ = ClientError::Net(any::<NetError>());
    _ = ClientError::Cluster(any::<ClusterError>());
    _ = ClientError::Tier(any::<TierError>());
    _ = ClientError::NoHost { seeds: any::<String>(), reason: any::<String>() };
    _ = ClientError::TimedOut { timeout_ms: any::<u64>(), reason: any::<String>() };
    _ = ClientError::NoPlacement { timeout_ms: any::<u64>() };
    _ = ClientError::TooFewChunks {
        stripe: any::<StripeId>(),
        have: any::<usize>(),
        need: any::<usize>(),
        reason: any::<String>(),
    };
    _ = ClientError::NotDurable { stripe: any::<StripeId>(), have: any::<u8>(), need: any::<u8>() };
    _ = ClientError::MetadataStore { reason: any::<String>() };
    _ = ClientError::NotFenced {
        session: any::<SessionId>(),
        shard: any::<ShardId>(),
        reason: any::<Box<ClientError>>(),
    };
    _ = ClientError::LeaseLost { ino: any::<InodeId>() };
    _ = ClientError::DelegationLost { ops: any::<u64>() };
    _ = ClientError::LogRefused { shard: any::<ShardId>(), failed: any::<usize>(), reason: any::<MetaError>() };
    _ = ClientError::UnexpectedReply { what: any::<&'static str>() };
    _ = ClientError::Split { dir: any::<InodeId>() };
    _ = ClientError::NoRandom { reason: any::<String>() };
    implements!(ClientError: Portable + Clone + Debug + Error + Display + From<Errno> + From<NetError>);
    implements!(ClientError: From<ClusterError> + From<TierError>);
    let _: fn(&ClientError) -> bool = ClientError::is_unsupported;
    let _: fn(&ClientError) -> Errno = ClientError::errno;
}

fn use_client_options() {
    _ = ClientOptions {
        timeout: any::<Duration>(),
        dirty_limit_bytes: any::<u64>(),
        mirror_limit_bytes: any::<usize>(),
        most_leases: any::<usize>(),
        read_around_bytes: any::<u64>(),
        leases: any::<bool>(),
        delegate: any::<bool>(),
    };
    implements!(ClientOptions: Portable + Clone + Debug + Default);
}

fn use_cluster() {
    implements!(Cluster: Portable + Clone);
    _ = |a: &Cluster, b: Vec<ActivityRow>| future::<bool>(Cluster::report_activity(a, b));
    _ = |a: &Cluster, b: ActivityQuery| {
        future::<Result<(ActivityRows, Vec<String>), ClientError>>(Cluster::activity(a, b))
    };
    _ = |a: &Cluster, b: FsId| future::<Result<Option<(u64, u64)>, ClientError>>(Cluster::filesystem_capacity(a, b));
    let _: fn(Vec<String>, ClusterKey, Role, &str, ClientOptions) -> Cluster = Cluster::new;
    let _: fn(&Cluster) -> &ClientOptions = Cluster::options;
    let _: fn(&Cluster) -> u64 = Cluster::answers;
    _ = |a: &Cluster, b: RdmaMode| future::<Result<(), ClientError>>(Cluster::use_rdma(a, b));
    let _: fn(&Cluster) -> ChunkTraffic = Cluster::chunk_traffic;
    let _: fn(&Cluster, &str) -> Peer = Cluster::peer;
    let _: fn(&Cluster, &ClusterMap, &[(HostId, String)]) = Cluster::redirect;
    _ = |a: &Cluster| future::<Result<Arc<ClusterMap>, ClientError>>(Cluster::map(a));
    let _: fn(&Cluster) -> Option<Arc<ClusterMap>> = Cluster::known_map;
    let _: fn(&Cluster, ClusterMap) -> Arc<ClusterMap> = Cluster::learn;
    _ = |a: &Cluster| future::<Result<Arc<ClusterMap>, ClientError>>(Cluster::refresh(a));
    _ = |a: &Cluster, b: &ClusterRequest| future::<Result<ClusterReply, ClientError>>(Cluster::ask(a, b));
    _ = |a: &Cluster, b: AdminRequest| future::<Result<ClusterReply, ClientError>>(Cluster::administer(a, b));
    _ = |a: &Cluster| future::<Result<Arc<ClusterMap>, ClientError>>(Cluster::current_map(a));
    _ = |a: &Cluster, b: &ClusterRequest, c: Duration| {
        future::<Result<ClusterReply, ClientError>>(Cluster::ask_within(a, b, c))
    };
    let _: fn(&Cluster) -> Level = Cluster::level;
    let _: fn(&Cluster, Level) = Cluster::learn_level;
    _ = |a: &Cluster| future::<Result<Level, ClientError>>(Cluster::current_level(a));
    _ = |a: &Cluster, b: Level, c: &str| future::<Result<(), ClientError>>(Cluster::require_level(a, b, c));
    _ = |a: &Cluster, b: bool| future::<Result<LevelStatus, ClientError>>(Cluster::level_status(a, b));
    let _: fn(&Cluster, &ClusterMap, ShardId) -> Option<HostEntry> = Cluster::leader;
    let _: fn(&Cluster, &ClusterMap, ShardId, HostId, Option<HostId>) = Cluster::not_leader;
    _ = |a: &Cluster, b: FsId| future::<Result<SnapshotCatalog, ClientError>>(Cluster::snapshots(a, b));
    _ = |a: &Cluster, b: FsId, c: &str| future::<Result<SnapshotEntry, ClientError>>(Cluster::find_snapshot(a, b, c));
    _ = |a: &Cluster, b: FsId, c: &str| future::<Result<SnapshotEntry, ClientError>>(Cluster::create_snapshot(a, b, c));
    _ = |a: &Cluster, b: FsId, c: FsId| future::<Result<SnapshotCatalog, ClientError>>(Cluster::await_cuts(a, b, c));
    _ = |a: &Cluster, b: FsId, c: bool| future::<Result<(), ClientError>>(Cluster::delete_snapshot(a, b, c));
    _ = |a: &Cluster, b: FsId, c: bool| {
        future::<Result<SnapshotWork, ClientError>>(Cluster::begin_snapshot_deletion(a, b, c))
    };
    _ = |a: &Cluster, b: FsId| future::<Result<(), ClientError>>(Cluster::restore_snapshot(a, b));
    _ = |a: &Cluster, b: FsId| future::<Result<SnapshotWork, ClientError>>(Cluster::begin_restore(a, b));
    _ = |a: &Cluster, b: FsId, c: &str| future::<Result<FsId, ClientError>>(Cluster::clone_snapshot(a, b, c));
    _ = |a: &Cluster, b: FsId, c: &str| future::<Result<SnapshotWork, ClientError>>(Cluster::begin_clone(a, b, c));
    _ = |a: &Cluster, b: SnapshotWork| future::<Result<(), ClientError>>(Cluster::await_snapshot_work(a, b));
    _ = |a: &Cluster, b: FsId, c: u32, d: bool| future::<Result<(), ClientError>>(Cluster::hold_snapshot(a, b, c, d));
    _ = |a: &Cluster, b: SnapshotAdmin| future::<Result<FsId, ClientError>>(Cluster::change_snapshots(a, b));
    let _: fn() -> Result<TaskId, ClientError> = Cluster::new_task_id;
    _ = |a: &Cluster, b: TaskId, c: &TierRequest| future::<Result<TierReply, ClientError>>(Cluster::ask_mover(a, b, c));
    _ = |a: &Cluster, b: TaskId, c: TaskSpec| future::<Result<Progress, ClientError>>(Cluster::start_task(a, b, c));
    _ = |a: &Cluster, b: TaskId, c: u64| future::<Result<Progress, ClientError>>(Cluster::poll_task(a, b, c));
    _ = |a: &Cluster, b: &TierRequest| future::<Result<TierReply, ClientError>>(Cluster::probe(a, b));
    _ = |a: &Cluster, b: TaskId| future::<Result<Progress, ClientError>>(Cluster::cancel_task(a, b));
    async fn run_task(a: &Cluster, b: TaskId, c: TaskSpec, d: impl FnMut(&Progress)) -> Result<Progress, ClientError> {
        Cluster::run_task(a, b, c, d).await
    }
}

fn use_frozen_page() {
    _ = FrozenPage { entries: any::<Vec<(Bytes, FrozenInode)>>(), next: any::<Option<u64>>() };
    implements!(FrozenPage: Portable + Debug);
}

fn use_frozen_reader() {
    implements!(FrozenReader: Portable + Clone);
    let _: fn(Filesystem) -> FrozenReader = FrozenReader::new;
    _ = |a: &FrozenReader, b: InodeId, c: &Bytes| {
        future::<Result<FrozenInode, ClientError>>(FrozenReader::lookup(a, b, c))
    };
    _ = |a: &FrozenReader, b: InodeId| future::<Result<FrozenInode, ClientError>>(FrozenReader::inode(a, b));
    _ = |a: &FrozenReader, b: InodeId, c: u64| {
        future::<Result<(Vec<DirEntry>, bool), ClientError>>(FrozenReader::names(a, b, c))
    };
    _ = |a: &FrozenReader, b: &[DirEntry]| {
        future::<Result<BTreeMap<InodeId, FrozenInode>, ClientError>>(FrozenReader::inodes(a, b))
    };
    _ = |a: &FrozenReader, b: InodeId, c: u64| future::<Result<FrozenPage, ClientError>>(FrozenReader::page(a, b, c));
    _ = |a: &FrozenReader, b: &[Extent], c: ByteRange| {
        future::<Result<Option<Vec<Bytes>>, ClientError>>(FrozenReader::read_mapped(a, b, c))
    };
    _ = |a: &FrozenReader, b: InodeId, c: ByteRange| {
        future::<Result<Vec<Bytes>, ClientError>>(FrozenReader::read_unmapped(a, b, c))
    };
    let _: fn(&FrozenReader, InodeId) = FrozenReader::release;
}

fn use_invalidation_listener() {
    struct Required;
    impl InvalidationListener for Required {
        fn forget(&self, _: InodeId) -> BoxFuture<'_, ()> {
            any()
        }
        fn forget_names(&self, _: InodeId) -> BoxFuture<'_, ()> {
            any()
        }
        fn checks_permissions(&self) -> bool {
            any()
        }
    }
    let _: &dyn InvalidationListener = &Required;
    implements!(Box<dyn InvalidationListener>: Send + Sync);
}

fn use_mover_ops() {
    implements!(MoverOps<'_>: Portable + Clone + Copy);
    _ = |a: MoverOps<'_>, b: LifetimeClass, c: &[SmallFile]| {
        future::<Result<(), ClientError>>(MoverOps::exchange_all(a, b, c))
    };
    _ = |a: MoverOps<'_>, b: Vec<NewFile>| future::<Vec<bool>>(MoverOps::import_all(a, b));
    _ = |a: MoverOps<'_>, b: InodeId, c: LifetimeClass, d: Part| {
        future::<Result<Attr, ClientError>>(MoverOps::repack(a, b, c, d))
    };
    _ = |a: MoverOps<'_>, b: InodeId, c: &[u8], d: u16, e: NewContent| {
        future::<Result<NewEntry, ClientError>>(MoverOps::import(a, b, c, d, e))
    };
    _ = |a: MoverOps<'_>, b: &Extent| future::<Result<Bytes, ClientError>>(MoverOps::read_extent(a, b));
    _ = |a: MoverOps<'_>, b: InodeId, c: ByteRange| {
        future::<Result<(Attr, Vec<Extent>), ClientError>>(MoverOps::extents_of(a, b, c))
    };
    _ = |a: MoverOps<'_>, b: InodeId| future::<Result<LifetimeClass, ClientError>>(MoverOps::lifetime_class(a, b));
    _ = |a: MoverOps<'_>, b: InodeId, c: LifetimeClass, d: u64, e: Bytes| {
        future::<Result<Written, ClientError>>(MoverOps::write_stripes(a, b, c, d, e))
    };
    _ = |a: MoverOps<'_>, b: InodeId, c: Vec<Extent>, d: Written, e: Option<(Bytes, Bytes)>| {
        future::<Result<Attr, ClientError>>(MoverOps::exchange(a, b, c, d, e))
    };
}

fn use_new_entry() {
    _ = NewEntry { attr: any::<Attr>(), created: any::<bool>() };
    implements!(NewEntry: Portable + Clone + Debug);
}

fn use_quotas() {
    implements!(Quotas<'_>: Portable + Clone + Copy);
    _ = |a: Quotas<'_>| future::<Result<Vec<QuotaState>, ClientError>>(Quotas::list(a));
    _ = |a: Quotas<'_>, b: ShardId, c: &[Owner]| {
        future::<Result<Vec<OwnerUsage>, ClientError>>(Quotas::usage_in_shard(a, b, c))
    };
    _ = |a: Quotas<'_>, b: &[Owner]| future::<Result<Vec<(Space, bool)>, ClientError>>(Quotas::usage(a, b));
    _ = |a: Quotas<'_>| future::<Result<Option<u64>, ClientError>>(Quotas::capacity(a));
    _ = |a: Quotas<'_>, b: Option<u64>| future::<Result<(), ClientError>>(Quotas::set_capacity(a, b));
    _ = |a: Quotas<'_>| future::<Result<Vec<(Owner, Space)>, ClientError>>(Quotas::owners(a));
    _ = |a: Quotas<'_>, b: QuotaChange| future::<Result<(), ClientError>>(Quotas::update(a, b));
    _ = |a: Quotas<'_>, b: ShardId, c: QuotaChange| future::<Result<(), ClientError>>(Quotas::update_shard(a, b, c));
    _ = |a: Quotas<'_>, b: InodeId, c: Quota| future::<Result<u64, ClientError>>(Quotas::set_directory(a, b, c));
    _ = |a: Quotas<'_>, b: InodeId| future::<Result<u64, ClientError>>(Quotas::unset_directory(a, b));
}

fn use_repair_outcome() {
    _ = RepairOutcome { receipts: any::<Vec<Receipt>>(), failure: any::<Option<String>>(), took: any::<Duration>() };
    implements!(RepairOutcome: Portable + Debug + Default);
}

fn use_repair_request() {
    _ = RepairRequest {
        stripe: any::<StripeId>(),
        geometry: any::<Geometry>(),
        chunk_bytes: any::<u32>(),
        missing: any::<Vec<u8>>(),
    };
    implements!(RepairRequest: Portable + Clone + Debug);
}

fn use_small_file() {
    _ = SmallFile {
        ino: any::<InodeId>(),
        expect: any::<Vec<Extent>>(),
        data: any::<Bytes>(),
        xattr: any::<Option<(Bytes, Bytes)>>(),
    };
    implements!(SmallFile: Portable + Clone + Debug);
}

fn use_snapshot_reader() {
    implements!(SnapshotReader: Portable + Clone);
    _ = |a: &SnapshotReader, b: InodeId, c: u64, d: u32| {
        future::<Result<Vec<Bytes>, ClientError>>(SnapshotReader::read(a, b, c, d))
    };
    _ = |a: &SnapshotReader, b: InodeId, c: ByteRange| {
        future::<Result<Vec<Extent>, ClientError>>(SnapshotReader::extents(a, b, c))
    };
    _ = |a: &SnapshotReader, b: &[Extent], c: ByteRange| {
        future::<Result<Bytes, ClientError>>(SnapshotReader::read_extents(a, b, c))
    };
    _ = |a: &SnapshotReader, b: InodeId, c: u64, d: bool| {
        future::<Result<u64, ClientError>>(SnapshotReader::seek(a, b, c, d))
    };
    let _: fn(&SnapshotReader, InodeId) = SnapshotReader::release;
    let _: fn(&SnapshotReader) -> FsId = SnapshotReader::id;
    _ = |a: &SnapshotReader, b: &Cred, c: InodeId, d: &[u8]| {
        future::<Result<Attr, ClientError>>(SnapshotReader::lookup(a, b, c, d))
    };
    _ = |a: &SnapshotReader, b: InodeId| future::<Result<Attr, ClientError>>(SnapshotReader::getattr(a, b));
    _ = |a: &SnapshotReader, b: &Cred, c: InodeId, d: u64, e: u32, f: bool| {
        future::<Result<(Vec<DirEntry>, bool), ClientError>>(SnapshotReader::readdir(a, b, c, d, e, f))
    };
    _ = |a: &SnapshotReader, b: InodeId| future::<Result<Bytes, ClientError>>(SnapshotReader::readlink(a, b));
    _ = |a: &SnapshotReader, b: &Cred, c: InodeId, d: &[u8]| {
        future::<Result<Bytes, ClientError>>(SnapshotReader::getxattr(a, b, c, d))
    };
    _ = |a: &SnapshotReader, b: &Cred, c: InodeId| {
        future::<Result<Vec<Bytes>, ClientError>>(SnapshotReader::listxattr(a, b, c))
    };
    _ = |a: &SnapshotReader, b: ShardId, c: InodeId| {
        future::<Result<(Vec<SnapshotInode>, Option<InodeId>), ClientError>>(SnapshotReader::inodes(a, b, c))
    };
    async fn cold_files(a: &SnapshotReader, b: impl FnMut(ColdFile)) -> Result<(), ClientError> {
        SnapshotReader::cold_files(a, b).await
    }
}

fn use_snapshot_work() {
    let _: FsId = any::<SnapshotWork>().fs;
    implements!(SnapshotWork: Portable + Clone + Copy + Debug);
}

fn use_task_run() {
    _ = TaskRun { task: any::<TaskId>(), progress: any::<Progress>() };
    implements!(TaskRun: Portable + Clone + Debug);
}

fn use_writer() {
    _ = Writer { id: any::<u64>(), unprivileged: any::<bool>() };
    implements!(Writer: Portable + Clone + Copy + Default + Debug);
}

fn use_written() {
    implements!(Written: Portable + Default + From<Extent>);
}

fn use_summary() {
    _ = Summary {
        inodes: any::<u64>(),
        names: any::<u64>(),
        shards: any::<usize>(),
        findings: any::<Vec<(Finding, bool)>>(),
        unsettled: any::<usize>(),
        complete: any::<bool>(),
    };
    implements!(Summary: Value + Default);
}

fn use_other_items() {
    let _: Mend = any::<RepairRequest>();
    let _: Mended = any::<RepairOutcome>();
    let _: Mender = any::<ChunkRepairer>();
    let _: fn() -> Timestamp = wall_clock;
}
