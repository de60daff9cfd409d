//! A host's Prometheus metrics. Only the leader of the cluster group adds those of the whole cluster.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use forebay_cluster::{Caller, usable_space};
use forebay_mover::Stores;
use forebay_net::metrics::{MetricsListener, Page};
use forebay_types::{FsId, ShardId};
use forebay_wire::cluster::{ClusterReply, ClusterRequest, ClusterStatus};
use forebay_wire::map::{DriveClass, HostState};
use forebay_wire::meta::dedup::DedupMode;
use forebay_wire::metrics as names;
use forebay_wire::stats::{self, Operation};
use futures::FutureExt;
use tokio::time::{sleep, timeout};

use crate::host::Inner;

/// Longest wait for the cluster's status in a scrape.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// Shortest pause between two counts of cold data. A count reads all extent tables.
const COLD_INTERVAL: Duration = Duration::from_secs(600);
/// The pause is also at least this many times as long as the count took.
const COLD_PAUSE_FACTOR: u32 = 100;
/// Interval between checks for a due count.
const COLD_POLL: Duration = Duration::from_secs(1);

/// The latest count of cold bytes, by filesystem.
type ColdBytes = Arc<Mutex<Vec<(String, u64)>>>;

/// Serves until dropped.
pub(crate) async fn serve(host: Arc<Inner>, listener: MetricsListener) {
    let cold = ColdBytes::default();
    let counting = count_cold(host.clone(), cold.clone());
    tokio::join!(counting, listener.serve(move || collect(host.clone(), cold.clone())));
}

async fn collect(host: Arc<Inner>, cold: ColdBytes) -> Page {
    let (mut page, counts) = (Page::default(), host.stats().await);
    page.add(names::HOST_IO_BYTES, &[("operation", "read")], counts.get(stats::CHUNK_READ_BYTES));
    page.add(names::HOST_IO_BYTES, &[("operation", "write")], counts.get(stats::CHUNK_WRITTEN_BYTES));
    for kind in Operation::ALL {
        page.add_latencies(names::HOST_LATENCY_SECONDS, &[("operation", kind.word())], &counts.latencies(kind));
    }
    page.add(names::HOST_MEMORY_BYTES, &[], counts.get(stats::MEMORY_BYTES));
    let fill = counts.get(stats::LEASES_OF_FULLEST_SHARD) as f64 / counts.get(stats::LEASE_LIMIT).max(1) as f64;
    page.add(names::HOST_LEASES, &[], counts.get(stats::LEASES));
    page.add(names::HOST_LEASE_TABLE_RATIO, &[], fill);
    page.add(names::HOST_LEASES_EVICTED, &[], counts.get(stats::LEASES_EVICTED));
    page.add(names::HOST_DENIED_REQUESTS, &[], counts.get(stats::DENIED_REQUESTS));
    page.add(names::HOST_RDMA_LISTENING, &[], u8::from(host.rdma.listening().is_ok()));
    page.add(names::HOST_PANICKED, &[], counts.get(stats::PANICKED));
    page.add(names::HOST_TIME_SECONDS, &[], counts.get(stats::WALL_CLOCK_MS) as f64 / 1000.0);
    let Some(member) = host.member() else { return page };
    let capacities = member.capacities.borrow().clone();
    let (client, policy) = (member.client.clone(), member.access.policy());
    // In its own task, so that a scrape that ends early cannot interrupt the cluster group.
    let status = tokio::spawn(async move { member.group.handle(ClusterRequest::Status, Caller::Host).await });
    if let Ok(Ok(ClusterReply::Status(status))) = timeout(STATUS_TIMEOUT, status).await {
        add_cluster(&mut page, &status, &counts);
        for (id, capacity_bytes, used_bytes) in capacities {
            let Some(fs) = status.map.filesystems.iter().find(|fs| fs.id == id) else { continue };
            page.add(names::FILESYSTEM_CAPACITY_BYTES, &[("filesystem", fs.name.as_str())], capacity_bytes);
            page.add(names::FILESYSTEM_USED_BYTES, &[("filesystem", fs.name.as_str())], used_bytes);
        }
        let deduplicating = policy.filesystems.iter().filter(|fs| fs.dedup != DedupMode::Off);
        let totals =
            deduplicating.map(|fs| timeout(STATUS_TIMEOUT, client.dedup_totals(fs.id)).map(move |it| (fs, it)));
        for (fs, totals) in futures::future::join_all(totals.collect::<Vec<_>>()).await {
            let Ok(Ok(totals)) = totals else { continue };
            page.add(names::FILESYSTEM_DEDUPLICATED_BYTES, &[("filesystem", fs.name.as_str())], totals.saved_bytes);
        }
        for (name, bytes) in cold.lock().unwrap_or_else(PoisonError::into_inner).iter() {
            page.add(names::CLUSTER_COLD_BYTES, &[("filesystem", name.as_str())], bytes);
        }
    }
    page
}

fn add_cluster(page: &mut Page, ClusterStatus { map, drives, rebuild, .. }: &ClusterStatus, counts: &stats::HostStats) {
    for host in &map.hosts {
        page.add(names::CLUSTER_HOST_UP, &[("host", host.name.as_str())], u8::from(host.state == HostState::Up));
    }
    for drive in &map.drives {
        let (id, host) = (drive.id.0.to_string(), map.host(drive.host).map_or("", |host| host.name.as_str()));
        page.add(
            names::CLUSTER_DRIVE_UP,
            &[("host", host), ("drive", id.as_str())],
            u8::from(map.drive_is_up(drive.id)),
        );
    }
    for (class, capacity, free) in [
        (DriveClass::Hot, names::CLUSTER_CAPACITY_BYTES, names::CLUSTER_FREE_BYTES),
        (DriveClass::Warm, names::CLUSTER_WARM_CAPACITY_BYTES, names::CLUSTER_WARM_FREE_BYTES),
    ] {
        let up = || drives.iter().filter(|it| map.drive_is_up(it.drive) && map.drive_class(it.drive) == class);
        page.add(capacity, &[], up().map(|drive| drive.capacity_bytes).sum::<u64>());
        page.add(free, &[], up().map(|drive| drive.free_bytes).sum::<u64>());
    }
    page.add(names::CLUSTER_GRANTED_BYTES, &[], counts.get(stats::GRANTED_BYTES));
    page.add(names::CLUSTER_RESERVED_BYTES, &[], counts.get(stats::RESERVED_BYTES));
    let promised = counts.get(stats::RESERVED_BYTES).saturating_add(counts.get(stats::SILENT_GRANTED_BYTES));
    for (class, promised) in [(DriveClass::Hot, promised), (DriveClass::Warm, 0)] {
        let Some(space) = usable_space(map, class, drives).filter(|space| space.total_bytes > 0) else { continue };
        let class = class.to_string();
        let labels = [("class", class.as_str())];
        page.add(names::CLUSTER_USABLE_BYTES, &labels, space.total_bytes);
        page.add(names::CLUSTER_AVAILABLE_BYTES, &labels, space.free_bytes.saturating_sub(promised));
    }
    page.add(names::CLUSTER_DEGRADED_STRIPES, &[], rebuild.lacking.iter().map(|(_, stripes)| stripes).sum::<u64>());
    let left = rebuild.slots.iter().map(|slot| slot.total_bytes.saturating_sub(slot.done_bytes));
    page.add(names::CLUSTER_REBUILD_REMAINING_BYTES, &[], left.sum::<u64>());
}

/// Counts cold data periodically, while this host leads the cluster group.
async fn count_cold(host: Arc<Inner>, cold: ColdBytes) {
    let mut due = Instant::now();
    loop {
        sleep(COLD_POLL).await;
        let Some(member) = host.member() else { continue };
        let (map, started) = (member.map.get(), Instant::now());
        if started < due || map.filesystems.is_empty() || member.metadata.leads(ShardId(0)).is_none() {
            continue;
        }
        let stores = Stores::new(member.client.clone(), format!("metrics@{}", host.config.name));
        let mut counted = Vec::new();
        for fs in &map.filesystems {
            let has_tier = map.tiers.iter().any(|tier| tier.fs == fs.id);
            let bytes = if has_tier { cold_bytes(&stores, fs.id).await } else { Some(0) };
            counted.extend(bytes.map(|bytes| (fs.name.clone(), bytes)));
        }
        stores.close().await;
        *cold.lock().unwrap_or_else(PoisonError::into_inner) = counted;
        due = Instant::now() + COLD_INTERVAL.max(started.elapsed() * COLD_PAUSE_FACTOR);
    }
}

async fn cold_bytes(stores: &Stores, fs: FsId) -> Option<u64> {
    let (fs, mut bytes) = (stores.filesystem(fs).await.ok()?, 0);
    fs.checker().cold_files(|file| bytes += file.bytes).await.ok()?;
    Some(bytes)
}
