//! Measures the cluster group's core in large clusters: the time for heartbeats, ticks and a host failure, and the
//! message sizes. Run `cargo bench -p forebay-cluster`.

use std::time::{Duration, Instant};

use forebay_cluster::{Cluster, HOST_TIMEOUT_MS, form};
use forebay_env::{Durability, Kv, MemoryKv};
use forebay_types::{Compression, Geometry, HostId, SessionId, Uuid, limits};
use forebay_wire::chunk::DriveStats;
use forebay_wire::cluster::{
    AdminRequest, ClusterReply, ClusterRequest, Formation, FormingHost, Heartbeat, ReplicaStatus,
};
use forebay_wire::map::ClusterMap;

const DRIVES_PER_HOST: usize = 8;
const CLIENTS_PER_HOST: usize = 10;

fn formation(hosts: usize) -> Formation {
    let drives =
        |host: usize| (0..DRIVES_PER_HOST).map(move |n| Uuid(((host * DRIVES_PER_HOST + n) as u128 + 1).to_be_bytes()));
    let forming = |host| FormingHost {
        name: format!("storage{host}"),
        address: format!("10.0.{}.{}:7411", host / 256, host % 256),
        drives: drives(host).map(|uuid| (uuid, 8 << 40)).collect(),
    };
    Formation {
        name: "large".into(),
        cluster: Uuid([1; 16]),
        geometry: Geometry { data: 8, parity: 2 },
        shards: hosts.min(usize::from(limits::MAX_SHARDS)) as u16,
        hosts: (0..hosts).map(forming).collect(),
    }
}

/// Builds a host's heartbeat as `server` does, assuming that every client is registered with every shard.
fn beat(map: &ClusterMap, host: HostId, sessions: &[SessionId]) -> Heartbeat {
    let mine = map.shards.iter().filter(|shard| shard.replicas.contains(&host));
    let replica = |shard: &forebay_wire::map::ShardEntry| ReplicaStatus {
        shard: shard.id,
        leads: shard.replicas[0] == host,
        term: 3,
        applied: 1 << 30,
        last: 1 << 30,
        voters: shard.replicas.clone(),
        learners: Vec::new(),
    };
    let drives = map.drives.iter().filter(|drive| drive.host == host);
    Heartbeat {
        host,
        epoch: map.epoch,
        drives: drives.map(|drive| DriveStats::empty(drive.id, drive.capacity_bytes)).collect(),
        sessions: sessions.to_vec(),
        replicas: mine.map(replica).collect(),
        flush_us: 100,
        answers_us: map.hosts.iter().filter(|other| other.id != host).map(|other| (other.id, 200)).collect(),
        rebuilds: Vec::new(),
        lacking: Vec::new(),
    }
}

fn timed<T>(work: impl FnOnce() -> T) -> (T, Duration) {
    let since = Instant::now();
    (work(), since.elapsed())
}

fn measure(hosts: usize) -> Result<(), Box<dyn std::error::Error>> {
    let (map, forming) = timed(|| form(&formation(hosts)));
    let (map, kv) = (map?, MemoryKv::new());
    kv.write(Cluster::first_batch(&map), Durability::Flushed)?;
    let mut cluster = Cluster::load(0, &kv)?.ok_or("the cluster has no map")?;
    let create = AdminRequest::CreateFs { name: "scratch".into(), compression: Compression::Lz4 };
    cluster.handle(0, ClusterRequest::Admin { id: Uuid([2; 16]), request: create }, true);
    let mut sessions = Vec::new();
    for client in 0..hosts * CLIENTS_PER_HOST {
        let open = ClusterRequest::OpenSession { client: format!("node{client}"), fs: "scratch".into() };
        if let ClusterReply::Session { session, .. } = cluster.handle(0, open, false).reply {
            sessions.push(session);
        }
    }
    let beats: Vec<Vec<u8>> =
        map.hosts.iter().map(|host| forebay_wire::encode(&beat(&map, host.id, &sessions))).collect();
    let heard = |cluster: &mut Cluster, now_ms, beats: &[Vec<u8>]| -> Result<Duration, forebay_wire::DecodeError> {
        let since = Instant::now();
        for raw in beats {
            let outcome = cluster.handle(now_ms, ClusterRequest::Heartbeat(forebay_wire::decode(raw)?), true);
            std::hint::black_box(forebay_wire::encode(&outcome.reply));
        }
        Ok(since.elapsed())
    };
    heard(&mut cluster, 100, &beats)?;
    let round = heard(&mut cluster, 500, &beats)?;
    let ((), idle) = timed(|| drop(cluster.tick(600)));
    heard(&mut cluster, 500 + HOST_TIMEOUT_MS, &beats[1..])?;
    let ((), falls) = timed(|| drop(cluster.tick(600 + HOST_TIMEOUT_MS)));
    println!("{hosts} hosts, {} drives, {} shards, {} clients:", map.drives.len(), map.shards.len(), sessions.len());
    println!("  {:>10.1} ms to lay out {} placement groups", forming.as_secs_f64() * 1e3, map.groups.len());
    println!("  {:>10.1} KiB of map", forebay_wire::encode(&map).len() as f64 / 1024.0);
    println!("  {:>10.1} KiB a heartbeat", beats[0].len() as f64 / 1024.0);
    println!("  {:>10.1} us for a heartbeat", round.as_secs_f64() * 1e6 / hosts as f64);
    println!("  {:>10.1} us to check for silent hosts", idle.as_secs_f64() * 1e6);
    println!("  {:>10.1} ms when a host falls silent", falls.as_secs_f64() * 1e3);
    Ok(())
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    [10, 100, 1000].into_iter().try_for_each(measure)
}
