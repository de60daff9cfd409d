//! Credentials: what one can do in its own filesystem, and that it reaches nothing of another.

use std::time::Duration;

use bytes::Bytes;
use forebay_client::{ClientError, ClientOptions, Cluster, Filesystem};
use forebay_net::{AuthFailure, ClusterKey, NetError, Role, call_chunk, call_cluster, call_lease, call_meta};
use forebay_testbed::directories::make;
use forebay_testbed::files::pattern;
use forebay_testbed::{FILESYSTEM, Plan, TIMEOUT, Testbed, until};
use forebay_types::{ByteRange, Cred, Errno, Extent, FsId, InodeId, Location, OpId, ShardId};
use forebay_wire::access::{AccessChange, AuthMode, CredentialRole, ExportRule};
use forebay_wire::chunk::{ChunkError, ChunkReply, ChunkRequest, GetChunk, PutChunk};
use forebay_wire::cluster::{AdminRequest, ClusterError, ClusterReply, ClusterRequest};
use forebay_wire::lease::{LeaseReply, LeaseRequest};
use forebay_wire::level::Level;
use forebay_wire::meta::{LoggedOp, MetaCall, MetaError, MetaReply, MetaRequest, MutateOp, Mutation, SharedBytes};
use forebay_wire::snapshot::SnapshotAdmin;
use forebay_wire::tier::{TaskSpec, TierError, TierReply, TierRequest};

const ROOT: Cred = Cred::ROOT;
const OWN: &str = "own";
const BYTES: usize = 3 << 20;

async fn change(bed: &Testbed, change: AccessChange) {
    let admin = bed.cluster("admin");
    let reply = admin.administer(AdminRequest::Access(change)).await.unwrap();
    let ClusterReply::AccessChanged { epoch, .. } = reply else { panic!("{reply:?}") };
    for address in bed.addresses() {
        let applied = async || call_cluster(&admin.peer(address), &ClusterRequest::ApplyAccess(epoch), TIMEOUT).await;
        until("the host applies the change", TIMEOUT, async || {
            matches!(applied().await, Ok(ClusterReply::Done { .. }))
        })
        .await;
    }
}

async fn credential(bed: &Testbed, name: &str, filesystems: &[&str]) -> ClusterKey {
    let key = bed.key().new_credential(name).unwrap();
    let filesystems = filesystems.iter().map(|fs| (*fs).to_owned()).collect();
    let (name, role, public_key) = (name.into(), CredentialRole::Node, key.public_key());
    change(bed, AccessChange::CreateCredential { name, role, public_key, filesystems, organization: None }).await;
    key
}

fn client(bed: &Testbed, key: &ClusterKey) -> Cluster {
    let options = ClientOptions { timeout: TIMEOUT, delegate: true, ..ClientOptions::default() };
    Cluster::new(bed.addresses().to_vec(), key.clone(), Role::Client, "node", options)
}

async fn read(fs: &Filesystem, dir: InodeId, name: &str) -> Bytes {
    let ino = fs.lookup(&ROOT, dir, name.as_bytes()).await.unwrap().ino;
    fs.open(&ROOT, ino, true, false).await.unwrap();
    let bytes = fs.read(ino, 0, BYTES as _).await.unwrap();
    fs.release(ino).await.unwrap();
    bytes
}

async fn first_extent(fs: &Filesystem, ino: InodeId) -> Extent {
    fs.mover().extents_of(ino, ByteRange::new(0, 1 << 30)).await.unwrap().1.remove(0)
}

async fn evict(fs: &Filesystem, root: InodeId, tier: forebay_types::TierId) -> forebay_types::TaskId {
    let task = Cluster::new_task_id().unwrap();
    fs.cluster().run_task(task, TaskSpec::Evict { fs: fs.id(), root, range: None, tier }, |_| {}).await.unwrap();
    task
}

/// Sends a request about the first chunk of an extent to its host.
async fn ask_drive(cluster: &Cluster, extent: &Extent, data: Option<Bytes>) -> (ChunkReply, Bytes) {
    let (at, map) = (extent.location.stripe().unwrap(), cluster.map().await.unwrap());
    let (stripe, drive) = (at.stripe, map.group(at.stripe.pg()).unwrap().drives[0]);
    let request = match &data {
        Some(data) => {
            let crcs = forebay_erasure::crc::block_crcs(data);
            ChunkRequest::Put(PutChunk { drive, stripe, index: 0, geometry: at.geometry, epoch: map.epoch, crcs })
        }
        None => {
            let blocks = at.chunk_bytes / forebay_types::limits::BLOCK_BYTES as u32;
            ChunkRequest::Get(GetChunk { drive, stripe, index: 0, first_block: 0, blocks })
        }
    };
    let peer = cluster.peer(&map.host(map.drive(drive).unwrap().host).unwrap().address);
    call_chunk(&peer, &request, data.unwrap_or_default(), TIMEOUT).await.unwrap()
}

#[track_caller]
fn assert_denied<T: std::fmt::Debug>(result: Result<T, ClientError>, text: &str) {
    let is_it =
        matches!(&result, Err(ClientError::Cluster(ClusterError::Denied(denial))) if denial.reason.contains(text));
    assert!(is_it, "{result:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_credential_reaches_nothing_of_another_filesystem() {
    let bed = Testbed::start(Plan::THREE).await;
    let ((tier, _), other) = (bed.attach_cold().await, bed.mount("other").await);
    let hot = make(&other, InodeId::ROOT, "hot", pattern(BYTES, 1)).await;
    let cold = make(&other, InodeId::ROOT, "cold", pattern(BYTES, 2)).await;
    let task = evict(&other, cold, tier).await;
    let snapshot = other.cluster().create_snapshot(other.id(), "first").await.unwrap().id;
    let (stripe, object) = (first_extent(&other, hot).await, first_extent(&other, cold).await);
    other
        .cluster()
        .administer(AdminRequest::CreateFs { name: OWN.into(), compression: Default::default() })
        .await
        .unwrap();
    let node = client(&bed, &credential(&bed, "node", &[OWN]).await);
    let fs = Filesystem::mount(&node, OWN, "node").await.unwrap();
    let mine = make(&fs, InodeId::ROOT, "mine", pattern(BYTES, 3)).await;
    fs.sync_all().await.unwrap();

    assert_denied(
        Filesystem::mount(&node, FILESYSTEM, "node").await.map(drop),
        "no export rule gives credential 'node'",
    );
    let status = fs.status().await.unwrap();
    assert!(status.map.filesystems.len() == 1 && status.map.tiers.is_empty(), "{:?}", status.map.filesystems);
    assert!(status.sessions.iter().all(|(_, _, name, _)| name == OWN));
    assert_denied(node.snapshots(other.id()).await, "no export rule");
    let all = node.ask(&ClusterRequest::Snapshots { fs: None }).await.unwrap();
    assert_eq!(all, ClusterReply::Snapshots(Box::default()));
    assert_denied(fs.snapshot(snapshot).getattr(hot).await, "no export rule");
    assert_denied(fs.fence(other.session()).await, "another credential's session");
    assert_denied(node.ask(&ClusterRequest::TierCredentials { tier }).await, "secrets");
    assert_denied(node.create_snapshot(fs.id(), "mine").await, "change the cluster");

    for data in [None, Some(Bytes::from(vec![0; 4096]))] {
        let (reply, _) = ask_drive(&node, &stripe, data).await;
        assert!(
            matches!(&reply, ChunkReply::Error(ChunkError::Invalid { reason }) if reason.contains("no export rule"))
        );
    }
    // A repeated write of its own chunk passes, and other contents do not.
    let own = first_extent(&fs, mine).await;
    let (_, stored) = ask_drive(&node, &own, None).await;
    assert!(matches!(ask_drive(&node, &own, Some(stored.clone())).await.0, ChunkReply::Put(_)));
    let (reply, _) = ask_drive(&node, &own, Some(vec![0; stored.len()].into())).await;
    assert!(matches!(&reply, ChunkReply::Error(ChunkError::Invalid { reason }) if reason.contains("may not replace")));

    let (peer, id) = (node.peer(&bed.addresses()[0]), OpId { session: fs.session(), sequence: 1 << 40 });
    let request = |op| {
        let call = MetaCall::Mutate(Box::new(Mutation { fs: fs.id(), id, acknowledged_below: 0, cred: ROOT, op }));
        MetaRequest { shard: ShardId(0), epoch: status.map.epoch, number: 0, call }
    };
    for extent in [&stripe, &object] {
        let share =
            SharedBytes { ino: mine, range: extent.range, extents: vec![extent.clone()], drop_privileges: false };
        let share = MutateOp::Share(share);
        let logged = MutateOp::Logged {
            ops: vec![LoggedOp { now: Default::default(), ino: None, cred: ROOT, op: share.clone() }],
        };
        for op in [share, logged.clone()] {
            let reply = call_meta(&peer, &request(op), TIMEOUT).await.unwrap().reply;
            assert!(
                matches!(reply, MetaReply::Error(MetaError::Denied(_) | MetaError::Posix(Errno::CrossDevice))),
                "{reply:?}"
            );
        }
        let backup = LeaseRequest::BackupSubmit { round: id, parts: vec![request(logged)] };
        assert!(matches!(call_lease(&peer, &backup, TIMEOUT).await.unwrap(), LeaseReply::Refused { .. }));
    }

    let Location::Object(object) = object.location else { panic!("not evicted") };
    let cold_read = |fs: FsId, ino| TierRequest::ReadColdOf { fs, ino, offset: 0, object: object.clone(), len: 4096 };
    let recall = Box::new(TaskSpec::Recall { fs: other.id(), root: cold, range: None });
    let by_key = TierRequest::ReadCold { object: object.clone(), len: 4096 };
    for request in
        [by_key, cold_read(fs.id(), mine), cold_read(snapshot, cold), TierRequest::Start { task, spec: recall }]
    {
        let reply = node.ask_mover(task, &request).await.unwrap();
        assert!(matches!(reply, TierReply::Error(TierError::Invalid { .. })), "{request:?}: {reply:?}");
    }
    assert!(matches!(node.cancel_task(task).await, Err(ClientError::Tier(TierError::NoTask))));
    other.cluster().poll_task(task, 0).await.unwrap();
    assert!(
        read(&other, InodeId::ROOT, "hot").await == pattern(BYTES, 1)
            && read(&fs, InodeId::ROOT, "mine").await == pattern(BYTES, 3)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_credential_reads_cold_data_snapshots_and_clones_under_a_read_only_rule() {
    let bed = Testbed::start(Plan::THREE).await;
    let ((tier, _), admin) = (bed.attach_cold().await, bed.mount("admin").await);
    let hot = make(&admin, InodeId::ROOT, "hot", pattern(BYTES, 1)).await;
    let cold = make(&admin, InodeId::ROOT, "cold", pattern(BYTES, 2)).await;
    evict(&admin, cold, tier).await;
    let node = client(&bed, &credential(&bed, "node", &[]).await);
    let rule = ExportRule { read_only: true, ..ExportRule::default() };
    change(
        &bed,
        AccessChange::AddRule {
            owner: forebay_wire::access::RuleOwner::Filesystem(FILESYSTEM.into()),
            credential: None,
            before: None,
            rule,
        },
    )
    .await;
    let fs = Filesystem::mount(&node, FILESYSTEM, "node").await.unwrap();
    // No host's policy has the snapshot yet.
    let id = admin.cluster().create_snapshot(admin.id(), "first").await.unwrap().id;
    assert!(fs.snapshot(id).read(cold, 1, 16 << 20).await.unwrap().concat() == pattern(BYTES, 2)[1..]);
    assert!(read(&fs, InodeId::ROOT, "cold").await == pattern(BYTES, 2));
    assert_denied(fs.mkdir(&ROOT, InodeId::ROOT, b"new", 0o755).await, "is read-only");
    assert_eq!(fs.open(&ROOT, hot, true, true).await.unwrap_err().errno(), Errno::ReadOnly);
    fs.unmount().await.unwrap();

    admin.cluster().change_snapshots(SnapshotAdmin::Clone { id, name: "clone".into() }).await.unwrap();
    let is_ready = async || admin.cluster().current_map().await.unwrap().filesystem("clone").is_some();
    until("the clone is ready", TIMEOUT, is_ready).await;
    let second = client(&bed, &credential(&bed, "second", &["clone"]).await);
    let clone = Filesystem::mount(&second, "clone", "second").await.unwrap();
    assert!(read(&clone, InodeId::ROOT, "hot").await == pattern(BYTES, 1));
    let (reply, _) = ask_drive(&second, &first_extent(&clone, hot).await, Some(vec![0; 4096].into())).await;
    assert!(matches!(reply, ChunkReply::Error(ChunkError::Invalid { .. })), "{reply:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mount_outlives_finish_and_its_chunks_are_clear_only_while_the_network_is_declared_trusted() {
    let bed = Testbed::form_at(Plan::THREE, Level::FOUR).await;
    bed.create_filesystem().await;
    let fs = bed.mount("node").await;
    let expect = async |name: &str, is_clear: bool| {
        make(&fs, InodeId::ROOT, name, pattern(BYTES, 1)).await;
        assert!(read(&bed.mount("reader").await, InodeId::ROOT, name).await == pattern(BYTES, 1));
        for address in bed.addresses() {
            let is_as_wanted = async || {
                let connector = forebay_net::Connector::new(bed.key().clone(), Role::Client, "asker");
                let reply = call_chunk(&connector.peer(address, 2), &ChunkRequest::Stats, Bytes::new(), TIMEOUT).await;
                reply.is_ok() && connector.is_plain_tcp() == is_clear
            };
            match is_clear {
                // The host may not know the level yet.
                true => until("chunks are clear", TIMEOUT, is_as_wanted).await,
                false => assert!(is_as_wanted().await, "{name}"),
            }
        }
    };
    expect("before", false).await;
    bed.cluster("admin").administer(AdminRequest::FinishUpgrade(Level::NEWEST)).await.unwrap();
    expect("finished", false).await;
    assert_eq!(bed.cluster("admin").access_policy().await.unwrap().mode, AuthMode::CLOSED);
    for (name, mode) in [("trusted", AuthMode::Open), ("closed", AuthMode::CLOSED)] {
        change(&bed, AccessChange::SetMode { mode, keys: Vec::new() }).await;
        expect(name, mode == AuthMode::Open).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_stops_reads_and_survives_a_restart_under_enforce() {
    let mut bed = Testbed::start(Plan::THREE).await;
    let (revoked, kept) =
        (credential(&bed, "revoked", &[FILESYSTEM]).await, credential(&bed, "kept", &[FILESYSTEM]).await);
    let admin = bed.mount("admin").await;
    let ino = make(&admin, InodeId::ROOT, "file", pattern(BYTES, 1)).await;
    change(&bed, AccessChange::SetMode { mode: AuthMode::Enforce { rdma_plain: false }, keys: Vec::new() }).await;
    make(&admin, InodeId::ROOT, "later", pattern(BYTES, 2)).await;
    let fs = Filesystem::mount(&client(&bed, &revoked), FILESYSTEM, "node").await.unwrap();
    fs.open(&ROOT, ino, true, false).await.unwrap();
    fs.read(ino, 0, 4096).await.unwrap();

    change(&bed, AccessChange::RevokeCredential { name: "revoked".into() }).await;
    let late = tokio::time::timeout(Duration::from_secs(5), fs.read(ino, 2 << 20, 4096)).await;
    assert!(matches!(late, Ok(Err(_))), "{late:?}");
    assert!(admin.status().await.unwrap().sessions.iter().all(|(id, ..)| *id != fs.session()));
    fs.abandon().await;

    (0..3).for_each(|n| bed.kill(n));
    for n in 0..3 {
        bed.restart(n).await;
    }
    let fs = Filesystem::mount(&client(&bed, &kept), FILESYSTEM, "node").await.unwrap();
    assert!(read(&fs, InodeId::ROOT, "file").await == pattern(BYTES, 1));
    for (key, wanted) in
        [(revoked, AuthFailure::Revoked), (bed.key().new_credential("new").unwrap(), AuthFailure::UnknownCredential)]
    {
        for address in bed.addresses() {
            let refusal = call_cluster(&client(&bed, &key).peer(address), &ClusterRequest::Identify, TIMEOUT).await;
            assert!(matches!(&refusal, Err(NetError::Auth { failure, .. }) if *failure == wanted), "{refusal:?}");
        }
    }
}
