//! The hosts' statistics counters.

use std::collections::BTreeMap;

use forebay_net::call_cluster;
use forebay_testbed::files::pattern;
use forebay_testbed::{Plan, TIMEOUT, Testbed};
use forebay_types::{Cred, InodeId, ShardId};
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::frame::Service;
use forebay_wire::meta::NewNode;
use forebay_wire::stats::{self, HostStats};

pub async fn told(world: &Testbed) -> Vec<HostStats> {
    let cluster = world.cluster("asker");
    let mut all = Vec::new();
    for address in world.addresses() {
        match call_cluster(&cluster.peer(address), &ClusterRequest::HostStats, TIMEOUT).await {
            Ok(ClusterReply::HostStats(told)) => all.push(told),
            other => panic!("{address}: {other:?}"),
        }
    }
    all
}

pub fn sum(all: &[HostStats], name: &str) -> u64 {
    all.iter().map(|told| told.get(name)).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn hosts_count_requests_and_store_writes() {
    const MADE: u64 = 50;
    let mut world = Testbed::start(Plan::SIX).await;
    let fs = world.mount("one").await;
    let before = told(&world).await;
    let names: Vec<String> = before.iter().map(|told| told.name.clone()).collect();
    assert_eq!(names.len(), 6);
    assert!(names.iter().enumerate().all(|(n, name)| !names[..n].contains(name)), "{names:?}");
    for n in 0..MADE {
        fs.mkdir(&Cred::ROOT, fs.root(), format!("d{n}").as_bytes(), 0o755).await.unwrap();
    }
    let after = told(&world).await;
    let grown = |name: &str| sum(&after, name) - sum(&before, name);
    let [clients_meta, _] = stats::requests(Service::Meta);
    let [_, hosts_raft] = stats::requests(Service::Raft);
    assert!(grown(clients_meta) >= MADE, "{}", grown(clients_meta));
    assert!(grown(hosts_raft) > 0);
    // The operations are sequential, and each is flushed on a majority of five replicas.
    assert!(grown(stats::STORE_LOG_FLUSHES) >= 3 * MADE, "{}", grown(stats::STORE_LOG_FLUSHES));
    assert!(grown(stats::STORE_PUT_BYTES) > 0);
    assert!(grown(stats::STORE_LOG_BYTES) > grown(stats::STORE_PUT_BYTES), "the log has all, and its own headers");
    assert!(after.iter().all(|told| told.get(stats::MEMORY_BYTES) > 0 && told.get(stats::UPTIME_MS) > 0));
    // A restart resets the counters.
    world.kill(5);
    world.restart(5).await;
    let again = told(&world).await;
    assert!(again[5].get(stats::UPTIME_MS) < after[5].get(stats::UPTIME_MS));
    assert!(again[5].get(stats::STORE_PUT_BYTES) < after[5].get(stats::STORE_PUT_BYTES));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn small_synced_write_costs_one_metadata_request() {
    const WRITES: u64 = 50;
    const BYTES: usize = 4 << 10;
    let world = Testbed::start(Plan::SIX).await;
    let fs = world.mount("one").await;
    let made = fs.create_open(&Cred::ROOT, fs.root(), b"journal", 0o644.into(), true).await.unwrap();
    let ino = made.attr.ino;
    let [clients_meta, _] = stats::requests(Service::Meta);
    let before = sum(&told(&world).await, clients_meta);
    for n in 0..WRITES {
        fs.write(ino, n * BYTES as u64, pattern(BYTES, n as u32)).await.unwrap();
        fs.fsync(ino).await.unwrap();
    }
    let asked = sum(&told(&world).await, clients_meta) - before;
    // The few extra requests are for leases.
    assert!((WRITES..WRITES * 3 / 2).contains(&asked), "{asked} requests for {WRITES} writes");
    fs.release(ino).await.unwrap();
}

/// Creates files sequentially within each of several shards, so any shared flush must combine different Raft groups.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shards_of_a_host_share_flushes() {
    const EACH: usize = 60;
    let world = Testbed::start(Plan::SIX).await;
    let fs = world.mount("one").await;
    let mut places: BTreeMap<ShardId, InodeId> = BTreeMap::new();
    for n in 0..64 {
        let dir = fs.mkdir(&Cred::ROOT, fs.root(), format!("d{n}").as_bytes(), 0o755).await.unwrap().ino;
        places.entry(dir.shard()).or_insert(dir);
    }
    assert!(places.len() > 2, "{places:?}");
    let fill = |dir: InodeId, round: &'static str| {
        let fs = fs.clone();
        async move {
            for n in 0..EACH {
                let name = format!("{round}{n}");
                fs.create(&Cred::ROOT, dir, name.as_bytes(), NewNode::File, 0o644, true).await.unwrap();
            }
        }
    };
    let flushes = async || sum(&told(&world).await, stats::STORE_LOG_FLUSHES);
    let before = flushes().await;
    for dir in places.values() {
        fill(*dir, "a").await;
    }
    let between = flushes().await;
    futures::future::join_all(places.values().map(|dir| fill(*dir, "b"))).await;
    // When the shards run one at a time, each create is flushed by all five replicas.
    let (alone, together) = (between - before, flushes().await - between);
    assert!(together < alone / 10 * 9, "{alone} flushes one after the other, {together} at the same time");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unknown_request_is_unsupported_and_the_connection_stays_open() {
    let world = Testbed::start(Plan::THREE).await;
    let peer = world.cluster("asker").peer(&world.addresses()[0]);
    for service in Service::ALL {
        // Variant 127 of the service's request, or a struct that is cut short. A closed connection would be an error.
        let answer = peer.call(service, vec![127], bytes::Bytes::new(), TIMEOUT).await.unwrap();
        let text = String::from_utf8_lossy(&answer.body);
        assert!(text.contains("unsupported by host"), "{service:?}: {text}");
    }
}
