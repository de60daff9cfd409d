//! The exports of `forebay-client` in release 0.1.0, except `Filesystem`.

use std::error::Error;
use std::fmt::{Debug, Display};
use std::sync::Arc;
use std::time::Duration;

use forebay_client::{
    Allocation, Beholder, ClientError, ClientOptions, Cluster, Mend, Mended, Mender, NewEntry, Summary, TaskRun,
    Written, wall_clock,
};
use forebay_net::handshake::Role;
use forebay_net::{ClusterKey, NetError, Peer};
use forebay_types::{Attr, Errno, Extent, Geometry, HostId, InodeId, SessionId, ShardId, StripeId, TaskId, Timestamp};
use forebay_wire::chunk::Receipt;
use forebay_wire::cluster::{AdminRequest, ClusterError, ClusterReply, ClusterRequest};
use forebay_wire::map::{ClusterMap, HostEntry};
use forebay_wire::meta::{Finding, MetaError};
use forebay_wire::tier::{Progress, TaskSpec, TierError, TierReply, TierRequest};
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
    let _: fn(Vec<String>, ClusterKey, Role, &str, ClientOptions) -> Cluster = Cluster::new;
    let _: fn(&Cluster) -> &ClientOptions = Cluster::options;
    let _: fn(&Cluster) -> u64 = Cluster::answers;
    let _: fn(&Cluster, &str) -> Peer = Cluster::peer;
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
    let _: fn(&Cluster, &ClusterMap, ShardId) -> Option<HostEntry> = Cluster::leader;
    let _: fn(&Cluster, &ClusterMap, ShardId, HostId, Option<HostId>) = Cluster::not_leader;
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

fn use_mend() {
    _ = Mend {
        stripe: any::<StripeId>(),
        geometry: any::<Geometry>(),
        chunk_bytes: any::<u32>(),
        missing: any::<Vec<u8>>(),
    };
    implements!(Mend: Portable + Clone + Debug);
}

fn use_mended() {
    _ = Mended { receipts: any::<Vec<Receipt>>(), failure: any::<Option<String>>(), took: any::<Duration>() };
    implements!(Mended: Portable + Debug + Default);
}

fn use_mender() {
    implements!(Mender: Portable + Clone);
    let _: fn(&Cluster) -> Mender = Mender::new;
    _ = |a: &Mender, b: &ClusterMap, c: &Mend| future::<Mended>(Mender::mend(a, b, c));
}

fn use_new_entry() {
    _ = NewEntry { attr: any::<Attr>(), created: any::<bool>() };
    implements!(NewEntry: Portable + Clone + Debug);
}

fn use_task_run() {
    _ = TaskRun { task: any::<TaskId>(), progress: any::<Progress>() };
    implements!(TaskRun: Portable + Clone + Debug);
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
    let _: fn() -> Timestamp = wall_clock;
}
