//! The client's fallbacks in a cluster that still has hosts of protocol version 18.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use forebay_net::{ClusterKey, Handler, PeerInfo, Role, Server};
use forebay_types::{FsId, Geometry, HostId, InodeId, ShardId, TaskId, Uuid};
use forebay_wire::cluster::{ClusterError, ClusterReply, ClusterRequest, Formation, FormingHost};
use forebay_wire::compat::Request;
use forebay_wire::frame::Service;
use forebay_wire::map::HostState;
use forebay_wire::tier::{Progress, TaskSpec, TaskState, TierError, TierReply, TierRequest};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::{ClientOptions, Cluster};

/// Returns an address that leads to `server`, but refuses every version except 18, as release 0.1.0 does.
pub(crate) async fn as_old_host(server: SocketAddr) -> String {
    const PREFIX: &[u8; 10] = b"forebay\n\x12\x00";
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let pass = move |mut near: TcpStream| async move {
        let mut hello = [0; 42];
        near.read_exact(&mut hello).await?;
        if hello[..10] != *PREFIX {
            return near.write_all(PREFIX).await;
        }
        let mut far = TcpStream::connect(server).await?;
        far.write_all(&hello).await?;
        tokio::io::copy_bidirectional(&mut near, &mut far).await.map(drop)
    };
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            tokio::spawn(pass(near));
        }
    });
    address
}

/// A host that finishes every task at once. One of them leads the cluster group.
struct Host {
    id: HostId,
    leader: Arc<Mutex<HostId>>,
    tasks: Mutex<BTreeSet<[u8; 16]>>,
}

impl Host {
    fn progress(&self, task: TaskId) -> TierReply {
        if !self.tasks.lock().unwrap().contains(&task.0) {
            return TierReply::Error(TierError::NoTask);
        }
        TierReply::Progress(Progress {
            version: 1,
            state: TaskState::Done,
            files: 0,
            done_files: 0,
            bytes: 0,
            done_bytes: 0,
            moved_bytes: 0,
            saved_bytes: 0,
        })
    }
}

#[async_trait::async_trait]
impl Handler for Host {
    async fn handle(&self, peer: &PeerInfo, to: Service, body: Bytes, _: Bytes, _: Duration) -> (Vec<u8>, Bytes) {
        if to == Service::Cluster {
            let request: ClusterRequest = forebay_wire::decode(&body).unwrap();
            assert!(request.min_version() <= peer.version, "{request:?}");
            let leader = *self.leader.lock().unwrap();
            let reply = match matches!(request, ClusterRequest::GetMap { .. }) || leader == self.id {
                true => ClusterReply::Map(None),
                false => ClusterReply::Error(ClusterError::NotHere { leader: Some(leader) }),
            };
            return (forebay_wire::encode(&reply), Bytes::new());
        }
        let request: TierRequest = forebay_wire::decode(&body).unwrap();
        assert!(request.min_version() <= peer.version, "{request:?}");
        let reply = match request {
            TierRequest::Start { task, .. } => {
                self.tasks.lock().unwrap().insert(task.0);
                self.progress(task)
            }
            TierRequest::Poll { task, .. } | TierRequest::Cancel { task } => self.progress(task),
            _ => TierReply::Error(TierError::NoTask),
        };
        (forebay_wire::encode(&reply), Bytes::new())
    }
}

struct Mixed {
    cluster: Cluster,
    hosts: Vec<Arc<Host>>,
    _servers: Vec<Server>,
}

/// Three hosts, of which the first `old` speak version 18.
async fn mixed(old: usize) -> Mixed {
    let host = |n: u8| FormingHost {
        name: format!("h{n}"),
        address: format!("127.0.0.1:{}", 1 + u16::from(n)),
        drives: vec![(Uuid([n + 1; 16]), 1 << 30)],
    };
    let (name, cluster, geometry) = ("t".into(), Uuid([7; 16]), Geometry { data: 2, parity: 1 });
    let formation = Formation { name, cluster, geometry, shards: 1, hosts: (0..3).map(host).collect() };
    let (mut map, key) = (forebay_cluster::form(&formation).unwrap(), ClusterKey::from_bytes([1; 32]));
    let (leader, mut hosts, mut servers) = (Arc::new(Mutex::new(map.hosts[0].id)), Vec::new(), Vec::new());
    for (at, entry) in map.hosts.iter_mut().enumerate() {
        let host = Arc::new(Host { id: entry.id, leader: leader.clone(), tasks: Mutex::default() });
        let server = Server::bind("127.0.0.1:0".parse().unwrap(), key.clone(), "host", host.clone()).await.unwrap();
        entry.state = HostState::Up;
        entry.address = if at < old { as_old_host(server.local_addr()).await } else { server.local_addr().to_string() };
        hosts.push(host);
        servers.push(server);
    }
    let cluster = Cluster::new(Vec::new(), key, Role::Client, "client", ClientOptions::default());
    cluster.learn(map);
    Mixed { cluster, hosts, _servers: servers }
}

fn new_kind_of_task() -> TaskSpec {
    TaskSpec::Collect { fs: FsId(1), dry_run: true, legacy: false }
}

#[tokio::test]
async fn a_new_kind_of_task_is_started_and_found_on_the_new_host() {
    let at = mixed(2).await;
    for n in 0..16 {
        let task = Uuid([n; 16]);
        at.cluster.start_task(task, new_kind_of_task()).await.unwrap();
        at.cluster.poll_task(task, 0).await.unwrap();
        at.cluster.cancel_task(task).await.unwrap();
    }
    assert_eq!(at.hosts.iter().map(|host| host.tasks.lock().unwrap().len()).collect::<Vec<_>>(), [0, 0, 16]);
}

#[tokio::test]
async fn old_hosts_run_released_tasks_and_are_named_for_others() {
    let (at, task) = (mixed(3).await, Uuid([1; 16]));
    let error = at.cluster.start_task(task, new_kind_of_task()).await.unwrap_err();
    assert!(error.is_unsupported(), "{error}");
    let left_out = TierRequest::LeftOut { task };
    assert_eq!(at.cluster.ask_mover(task, &left_out).await.unwrap(), TierReply::Error(TierError::NoTask));

    at.cluster.start_task(task, TaskSpec::Recall { fs: FsId(1), root: InodeId::ROOT, range: None }).await.unwrap();
    assert_eq!(at.cluster.ask_mover(task, &left_out).await.unwrap(), TierReply::LeftOut(Vec::new()));
    let destination = at.cluster.ask_mover(task, &TierRequest::Destination { task }).await;
    assert_eq!(destination.unwrap(), TierReply::Destination(None));
}

#[tokio::test]
async fn only_an_old_leader_makes_a_new_request_unsupported() {
    let at = mixed(2).await;
    at.cluster.leaders().insert(ShardId(0), at.hosts[1].id);
    let request = ClusterRequest::ReportActivity(Vec::new());
    let error = at.cluster.ask(&request).await.unwrap_err();
    assert!(error.is_unsupported(), "{error}");
    assert_eq!(at.cluster.leaders().get(&ShardId(0)), Some(&at.hosts[0].id));

    *at.hosts[0].leader.lock().unwrap() = at.hosts[2].id;
    assert_eq!(at.cluster.ask(&request).await.unwrap(), ClusterReply::Map(None));
}
