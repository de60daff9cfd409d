//! Tests of mutation retries, against a host with scripted replies.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use forebay_net::{ClusterKey, Handler, PeerInfo, Role, Server};
use forebay_types::{Compression, Geometry, InodeId, OpId, SessionId, Uuid};
use forebay_wire::cluster::{ClusterReply, ClusterRequest, Formation, FormingHost};
use forebay_wire::details::DriveSpace;
use forebay_wire::frame::Service;
use forebay_wire::level::{Level, LevelStatus};
use forebay_wire::map::{ClusterMap, FsEntry};

use super::*;
use crate::ClientOptions;

const SESSION: SessionId = SessionId(7);

/// Answers mutations from a script, then with `Done`. Records their ids.
#[derive(Default)]
struct Host {
    answers: Mutex<VecDeque<MetaReply>>,
    asked: Mutex<Vec<(OpId, u64)>>,
}

#[async_trait::async_trait]
impl Handler for Host {
    async fn handle(&self, _: &PeerInfo, to: Service, body: Bytes, _: Bytes, _: Duration) -> (Vec<u8>, Bytes) {
        if to == Service::Cluster {
            return (cluster_answer(&body), Bytes::new());
        }
        let request: MetaRequest = forebay_wire::decode(&body).unwrap();
        let reply = match request.call {
            MetaCall::Mutate(mutation) => {
                self.asked.lock().unwrap().push((mutation.id, mutation.acknowledged_below));
                self.answers.lock().unwrap().pop_front().unwrap_or(MetaReply::Done)
            }
            _ => MetaReply::Introduced { number: 1, exclusive: Vec::new(), lost: Vec::new() },
        };
        (forebay_wire::encode(&MetaAnswer::from(reply)), Bytes::new())
    }
}

async fn shards(host: &Arc<Host>) -> (Shards, Server) {
    shards_within(host, Duration::from_secs(20)).await
}

/// The reply of a cluster group whose map never changes.
pub(crate) fn cluster_answer(request: &Bytes) -> Vec<u8> {
    forebay_wire::encode(&match forebay_wire::decode::<ClusterRequest>(request) {
        Ok(ClusterRequest::GetMap { .. }) => ClusterReply::Map(None),
        Ok(ClusterRequest::CurrentMap) => ClusterReply::Map(Some(Box::new(map_of("127.0.0.1:1".into())))),
        Ok(ClusterRequest::Level { .. }) => at_level(Level::NEWEST),
        Ok(ClusterRequest::Space) => {
            ClusterReply::Space(Some(DriveSpace { total_bytes: 1 << 40, free_bytes: 1 << 40 }))
        }
        _ => ClusterReply::Session { session: SESSION, timeout_ms: 600_000 },
    })
}

fn at_level(level: Level) -> ClusterReply {
    ClusterReply::Level(LevelStatus { level, sessions: Vec::new() })
}

/// Every such map has the same epoch, so a client keeps the first that it learns.
fn map_of(address: String) -> ClusterMap {
    let hosts = vec![FormingHost { name: "h".into(), address, drives: vec![(Uuid([1; 16]), 1 << 30)] }];
    let (name, cluster, geometry) = ("t".into(), Uuid([7; 16]), Geometry { data: 1, parity: 0 });
    let mut map = forebay_cluster::form(&Formation { name, cluster, geometry, shards: 1, hosts }).unwrap();
    map.filesystems.push(FsEntry { id: FsId(1), name: "scratch".into(), compression: Compression::None });
    map
}

/// A cluster of this host alone, with one shard and the filesystem `scratch`.
pub(crate) async fn cluster_of(host: Arc<dyn Handler>, timeout: Duration) -> (Cluster, Server) {
    let key = ClusterKey::from_bytes([1; 32]);
    let server = Server::bind("127.0.0.1:0".parse().unwrap(), key.clone(), "h", host).await.unwrap();
    let options = ClientOptions { timeout, ..ClientOptions::default() };
    let cluster = Cluster::new(Vec::new(), key, Role::Client, "c", options);
    cluster.learn(map_of(server.local_addr().to_string()));
    (cluster, server)
}

async fn shards_within(host: &Arc<Host>, timeout: Duration) -> (Shards, Server) {
    let (cluster, server) = cluster_of(host.clone(), timeout).await;
    let session = Arc::new(Session::open(&cluster, "c", "scratch").await.unwrap());
    let (opens, leases, files, locks) = (Arc::default(), Arc::default(), Arc::default(), Arc::default());
    let (freed, accesses, shares) = Default::default();
    (Shards { cluster, session, fs: FsId(1), opens, leases, files, locks, freed, accesses, shares }, server)
}

fn unlink() -> MutateOp {
    MutateOp::Unlink { parent: InodeId::ROOT, name: "f".into() }
}

#[tokio::test]
async fn retries_reuse_the_id_and_new_mutations_do_not() {
    let host = Arc::new(Host::default());
    let (shards, _server) = shards(&host).await;
    let shard = ShardId(0);
    let not_served = MetaError::NotServed { shard, epoch: Epoch(1), leader: None };
    let again = [MetaError::Busy, not_served, MetaError::NotIntroduced { shard }, MetaError::NoPlacement];
    let attempts = again.len() + 1;
    host.answers.lock().unwrap().extend(again.map(MetaReply::Error));
    assert_eq!(shards.mutate(shard, &Cred::ROOT, unlink()).await.unwrap(), MetaReply::Done);
    let first = OpId { session: SESSION, sequence: 1 };
    assert_eq!(std::mem::take(&mut *host.asked.lock().unwrap()), vec![(first, 1); attempts]);
    // An answered mutation is acknowledged, even if its reply was a permanent error.
    host.answers.lock().unwrap().push_back(MetaReply::Error(MetaError::Posix(Errno::NoEntry)));
    assert!(shards.mutate(shard, &Cred::ROOT, unlink()).await.is_err());
    assert_eq!(shards.mutate(shard, &Cred::ROOT, unlink()).await.unwrap(), MetaReply::Done);
    let name = |sequence| (OpId { sequence, ..first }, sequence);
    assert_eq!(*host.asked.lock().unwrap(), [name(2), name(3)]);
}

/// A timeout error would not point the user to the storage.
#[tokio::test]
async fn too_few_writable_drives_is_an_io_error() {
    let host = Arc::new(Host::default());
    let (shards, _server) = shards_within(&host, Duration::from_millis(200)).await;
    host.answers.lock().unwrap().extend(vec![MetaReply::Error(MetaError::NoPlacement); 1000]);
    let error = shards.mutate(ShardId(0), &Cred::ROOT, unlink()).await.unwrap_err();
    assert!(matches!(error, ClientError::NoPlacement { .. }), "{error}");
    assert_eq!(error.errno(), Errno::Io);
}

#[tokio::test]
async fn outstanding_mutation_is_not_acknowledged() {
    let host = Arc::new(Host::default());
    let (shards, _server) = shards(&host).await;
    let outstanding = shards.session.number().unwrap();
    shards.mutate(ShardId(0), &Cred::ROOT, unlink()).await.unwrap();
    drop(outstanding);
    shards.mutate(ShardId(0), &Cred::ROOT, unlink()).await.unwrap();
    let name = |sequence| OpId { session: SESSION, sequence };
    assert_eq!(*host.asked.lock().unwrap(), [(name(2), 1), (name(3), 3)]);
}

/// A host of the previous release whose upgrade is not finished. It would open a session.
struct UnfinishedHost;

#[async_trait::async_trait]
impl Handler for UnfinishedHost {
    async fn handle(&self, _: &PeerInfo, _: Service, body: Bytes, _: Bytes, _: Duration) -> (Vec<u8>, Bytes) {
        let answer = match forebay_wire::decode(&body) {
            Ok(ClusterRequest::Level { .. }) => forebay_wire::encode(&at_level(Level::THREE)),
            _ => cluster_answer(&body),
        };
        (answer, Bytes::new())
    }
}

#[tokio::test]
async fn a_hard_mount_below_the_serving_level_fails_with_the_remedy() {
    let (cluster, _server) = cluster_of(Arc::new(UnfinishedHost), Duration::from_secs(20)).await;
    cluster.wait_through_outages();
    let error = crate::Filesystem::mount(&cluster, "scratch", "c").await.map(drop).unwrap_err().to_string();
    assert!(error.contains("at level 3") && error.contains("forebay cluster upgrade finish"), "{error}");
}
