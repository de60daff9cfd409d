//! Steps of the hosts' wall clocks damage nothing, and hosts mend what such steps did under release 0.1.0.

use std::time::Duration;

use forebay_client::{Cluster, Filesystem, wall_clock};
use forebay_env::{Batch, Durability, Kv};
use forebay_meta::{ERASE_GRACE_SECS, HOST_SESSION};
use forebay_net::call_meta;
use forebay_testbed::files::{check_file, pattern, write_file};
use forebay_testbed::{FILESYSTEM, Plan, TIMEOUT, Testbed, until};
use forebay_types::{Compression, Cred, Epoch, FsId, InodeId, OpId, SessionId, ShardId};
use forebay_wire::cluster::{AdminRequest, ClusterReply, ClusterRequest};
use forebay_wire::meta::{
    LocksHeld, MetaCall, MetaError, MetaReply, MetaRequest, MutateOp, Mutation, NewNode, ReadOp, SetAttr,
};
use tokio::time::Instant;

use crate::fsck::{apply_everywhere, assert_clean, delete, store};

const ROOT: Cred = Cred::ROOT;
const HOUR_SECS: i64 = 3600;
/// One shard, so that a single host makes all decisions.
const PLAN: Plan = Plan { shards: 1, ..Plan::THREE };

/// Sends a call to the shard's leader. Returns the leader's index and its reply.
async fn call(world: &Testbed, cluster: &Cluster, call: MetaCall) -> (usize, MetaReply) {
    let request = MetaRequest { shard: ShardId(0), epoch: Epoch(0), number: 1, call };
    let deadline = Instant::now() + TIMEOUT;
    loop {
        for (n, address) in world.addresses().iter().enumerate() {
            let answer = call_meta(&cluster.peer(address), &request, Duration::from_secs(2)).await;
            match answer.map(|answer| answer.reply) {
                Err(_) | Ok(MetaReply::Error(MetaError::NotServed { .. } | MetaError::Busy)) => {}
                Ok(reply) => return (n, reply),
            }
        }
        assert!(Instant::now() < deadline, "no host serves {request:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn get_root(fs: FsId) -> MetaCall {
    MetaCall::Read { fs, session: HOST_SESSION, cred: ROOT, op: ReadOp::GetAttr { ino: InodeId::ROOT } }
}

fn register(session: SessionId) -> MetaCall {
    let op = ReadOp::Register { inodes: Vec::new(), exclusive: Vec::new(), locks: LocksHeld::default(), leases: false };
    MetaCall::Read { fs: FsId(1), session, cred: ROOT, op }
}

async fn wait_ended(world: &Testbed, cluster: &Cluster, session: SessionId) {
    let ended = MetaReply::Error(MetaError::SessionEnded(session));
    until("the shard ends the session", TIMEOUT, async || call(world, cluster, register(session)).await.1 == ended)
        .await;
}

async fn create_fs(cluster: &Cluster, name: &str) -> FsId {
    let request = AdminRequest::CreateFs { name: name.into(), compression: Compression::default() };
    let reply = cluster.administer(request).await;
    let Ok(ClusterReply::Filesystem { fs, .. }) = reply else { panic!("{name} is not created: {reply:?}") };
    fs
}

/// Writes and reads a file, and checks the filesystem.
async fn use_fs(cluster: &Cluster, name: &str) {
    let fs = Filesystem::mount(cluster, name, "user").await.unwrap();
    write_file(&fs, 1).await;
    check_file(&fs, 1).await;
    assert_clean(&fs).await;
    fs.unmount().await.unwrap();
}

/// Creates and uses a filesystem, and has the hosts end a session that its client does not end.
async fn exercise(world: &Testbed, name: &str) {
    let cluster = world.cluster("admin");
    create_fs(&cluster, name).await;
    use_fs(&cluster, name).await;
    let opened = cluster.ask(&ClusterRequest::OpenSession { client: "crashed".into(), fs: FILESYSTEM.into() }).await;
    let Ok(ClusterReply::Session { session, .. }) = opened else { panic!("no session: {opened:?}") };
    let (_, reply) = call(world, &cluster, register(session)).await;
    assert!(matches!(reply, MetaReply::Introduced { .. }), "{reply:?}");
    cluster.ask(&ClusterRequest::CloseSession { session }).await.unwrap();
    wait_ended(world, &cluster, session).await;
}

async fn leader_steps_and_stops(secs: i64) {
    let mut world = Testbed::start(Plan { shards: 1, ..Plan::SIX }).await;
    let (leader, _) = call(&world, &world.cluster("admin"), get_root(FsId(1))).await;
    world.step_clock(leader, secs);
    exercise(&world, "during").await;
    world.kill(leader);
    exercise(&world, "after").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_steps_an_hour_ahead_and_stops() {
    leader_steps_and_stops(HOUR_SECS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_steps_an_hour_back_and_stops() {
    leader_steps_and_stops(-HOUR_SECS).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_hosts_step_an_hour_either_way() {
    let world = Testbed::start(PLAN).await;
    let mounted = world.mount_delegating("throughout").await;
    for (number, secs) in (0..).zip([HOUR_SECS, -HOUR_SECS, -HOUR_SECS, HOUR_SECS]) {
        (0..3).for_each(|n| world.step_clock(n, secs));
        exercise(&world, &format!("step{number}")).await;
        write_file(&mounted, number).await;
    }
    mounted.unmount().await.unwrap();
    let fs = world.mount("later").await;
    for number in 0..4 {
        check_file(&fs, number).await;
    }
    assert_clean(&fs).await;
}

/// Returns the key prefix of one of shard 0's tables.
fn table(store: &dyn Kv, letter: u8) -> Vec<u8> {
    let slot = store.get(b"l\0\0").unwrap().unwrap_or_else(|| b"m".to_vec());
    [&slot[..], &[0, 0, letter]].concat()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_by_a_fast_leader_of_0_1_0_is_mended() {
    let mut world = Testbed::start(PLAN).await;
    let cluster = world.cluster("admin");
    let rootless = create_fs(&cluster, "rootless").await;
    // That release numbered its mutations by its clock, and acknowledged those older than a minute.
    let sequence = (wall_clock().secs + HOUR_SECS) as u64 * 1_000_000_000;
    let (id, acknowledged_below) = (OpId { session: HOST_SESSION, sequence }, sequence - 60_000_000_000);
    let mutation = Mutation { fs: FsId(1), id, acknowledged_below, cred: ROOT, op: MutateOp::MakeRoot };
    let (_, reply) = call(&world, &cluster, MetaCall::Mutate(Box::new(mutation))).await;
    assert!(matches!(reply, MetaReply::Entry { .. }), "{reply:?}");
    apply_everywhere(&mut world).await;
    (0..3).for_each(|n| world.kill(n));
    let unended = SessionId(9999);
    for n in 0..3 {
        let store = store(&world.store(n)).await;
        let rows_of_fs = |letter| [table(&store, letter), rootless.0.to_be_bytes().to_vec()].concat();
        assert_eq!(delete(&store, &rows_of_fs(b'I')), 1);
        delete(&store, &rows_of_fs(b'F'));
        delete(&store, &rows_of_fs(b'V'));
        // A live session record that the cluster group does not know.
        let session_key = |session: SessionId| [table(&store, b'Z'), session.0.to_be_bytes().to_vec()].concat();
        let mut batch = Batch::default();
        batch.put(session_key(unended), store.get(&session_key(HOST_SESSION)).unwrap().unwrap());
        store.write(batch, Durability::Flushed).unwrap();
    }
    for n in 0..3 {
        world.restart(n).await;
    }
    let has_root = async || !matches!(call(&world, &cluster, get_root(rootless)).await.1, MetaReply::Error(_));
    until("the root is created", TIMEOUT, has_root).await;
    wait_ended(&world, &cluster, unended).await;
    use_fs(&cluster, "rootless").await;
    exercise(&world, "new").await;
}

async fn chunk_count(world: &Testbed) -> usize {
    world.chunks(0).await.len() + world.chunks(1).await.len() + world.chunks(2).await.len()
}

/// Truncates a file while its writer's session lives, then steps all clocks.
async fn garbage_outlives_its_grace_period_only(secs: i64) {
    let world = Testbed::start(PLAN).await;
    let fs = world.mount("writer").await;
    let ino = fs.create(&ROOT, fs.root(), b"f", NewNode::File, 0o644, true).await.unwrap().attr.ino;
    let data = pattern(3 << 20, 1);
    fs.open(&ROOT, ino, true, true).await.unwrap();
    fs.write(ino, 0, data).await.unwrap();
    fs.fsync(ino).await.unwrap();
    let before_removal = Instant::now();
    let truncate = SetAttr { size: Some(0), ..SetAttr::default() };
    fs.set(&ROOT, ino, truncate).await.unwrap();
    (0..3).for_each(|n| world.step_clock(n, secs));
    let grace = Duration::from_secs(ERASE_GRACE_SECS as u64);
    until("the chunks are erased", 4 * grace, async || chunk_count(&world).await == 0).await;
    assert!(before_removal.elapsed() >= grace, "erased after {:?}", before_removal.elapsed());
    assert_clean(&fs).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_clock_steps_do_not_move_the_erasure_of_garbage() {
    tokio::join!(garbage_outlives_its_grace_period_only(HOUR_SECS), garbage_outlives_its_grace_period_only(-HOUR_SECS));
}
