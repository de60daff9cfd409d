//! The requests of a snapshot to the cluster group, the hosts, the filesystems and the tiers. Each has a timeout.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use forebay_client::{ClientError, Cluster};
use forebay_net::{NetError, call_cluster, call_meta, call_tier};
use forebay_tier::evict::policy::{REPORT_XATTR, Report};
use forebay_types::{Cred, FsId, Owner, SessionId, TierId};
use forebay_wire::cluster::{ClusterReply, ClusterRequest, ClusterStatus};
use forebay_wire::meta::{MetaCall, MetaReply, MetaRequest, ReadOp};
use forebay_wire::report::HostReport;
use forebay_wire::stats;
use forebay_wire::store::{StoreReport, StoreRequest};
use forebay_wire::tier::{TierReply, TierRequest};
use futures::future::join_all;
use tokio::time::timeout;

use super::{ClusterFailure, Host, Status, Tier, Usage};

/// The client name of the session in which a filesystem's usage is measured.
pub(crate) const SAMPLING_CLIENT: &str = "forebay-status";
/// Timeout for the first map. Each address that does not respond takes 5 s of it.
const MAP_TIMEOUT: Duration = Duration::from_secs(16);
/// Timeout for the cluster group's report. It covers an election.
const REPORT_TIMEOUT: Duration = Duration::from_secs(8);
/// Timeout for each reply of a host.
const HOST_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the usage of a filesystem, and for the trial of a tier.
const DETAIL_TIMEOUT: Duration = Duration::from_secs(8);
/// A slower reply says too little about the host's clock.
const CLOCK_ROUND_TRIP: Duration = Duration::from_secs(1);

/// Milliseconds since 1970.
pub(super) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

async fn within<T>(limit: Duration, work: impl Future<Output = Result<T, ClientError>>) -> Result<T, ClientError> {
    let late = |_| Err(ClientError::TimedOut { timeout_ms: limit.as_millis() as u64, reason: "no reply".into() });
    timeout(limit, work).await.unwrap_or_else(late)
}

async fn report(cluster: &Cluster) -> Result<ClusterStatus, ClientError> {
    if cluster.known_map().is_none() {
        within(MAP_TIMEOUT, cluster.refresh()).await?;
    }
    // The request's own limit gives the better cause, but its last attempt may wait for each silent host in turn.
    match within(REPORT_TIMEOUT + HOST_TIMEOUT, cluster.ask_within(&ClusterRequest::Status, REPORT_TIMEOUT)).await? {
        ClusterReply::Status(report) => Ok(*report),
        _ => Err(ClientError::UnexpectedReply { what: "Status" }),
    }
}

/// What the report shows. It has no level and no racks if the cluster group does not reply again within `limit`.
async fn with_details(cluster: &Cluster, report: &ClusterStatus, limit: Duration) -> Status {
    let mut status = Status::of_cluster(report);
    status.level = within(limit, cluster.current_level()).await.ok().map(|level| level.0);
    if status.is_complete()
        && let Ok(details) = within(limit, cluster.details()).await
    {
        status.add_details(report, &details);
    }
    status
}

/// Requests the cluster group's report, and then each host's version and counters.
pub(super) async fn cluster_and_hosts(cluster: &Cluster) -> Status {
    let mut status = match report(cluster).await {
        Ok(report) => {
            let status = with_details(cluster, &report, HOST_TIMEOUT).await;
            cluster.learn(report.map);
            status
        }
        Err(error) => {
            let rejected = matches!(error, ClientError::Net(NetError::Auth { .. } | NetError::Version { .. }));
            Status::of_failure(ClusterFailure { reason: error.to_string(), rejected }, cluster.known_map().as_deref())
        }
    };
    status.time_ms = now_ms();
    let (is_stale, is_serving) = (status.error.is_some(), status.upgrade_outage().is_none());
    let mut calls = Vec::new();
    for host in status.hosts.iter_mut().filter(|host| host.up || is_stale) {
        calls.push(async move {
            host.error = ask_host(cluster, host, is_serving).await.err().map(|error| error.to_string());
            if is_stale {
                host.up = host.error.is_none();
            }
        });
    }
    join_all(calls).await;
    status.capacity = status.capacity.map(|space| space.with_promises(&status.hosts));
    let reports = status.hosts.iter().filter_map(|host| host.report.as_ref());
    let paths: BTreeMap<String, &String> =
        reports.flat_map(|report| &report.drives).map(|drive| (drive.uuid.to_string(), &drive.path)).collect();
    for drive in &mut status.drives {
        drive.path = paths.get(&drive.uuid).map(|path| (*path).clone());
    }
    status
}

/// A snapshot of the cluster group's report, and of what its hosts report within `limit`, such as a panic or a full disk.
pub async fn storage_status(cluster: &Cluster, report: &ClusterStatus, limit: Duration) -> Status {
    let mut status = with_details(cluster, report, limit).await;
    let (is_serving, mut calls) = (status.upgrade_outage().is_none(), Vec::new());
    for host in status.hosts.iter_mut().filter(|host| host.up) {
        calls.push(async move {
            host.error = within(limit, ask_host(cluster, host, is_serving)).await.err().map(|error| error.to_string());
        });
    }
    join_all(calls).await;
    status.capacity = status.capacity.map(|space| space.with_promises(&status.hosts));
    status.judged()
}

/// Requests a host's own report.
pub async fn host_report(cluster: &Cluster, address: &str) -> Result<HostReport, ClientError> {
    match call_cluster(&cluster.peer(address), &ClusterRequest::HostReport, HOST_TIMEOUT).await? {
        ClusterReply::HostReport(report) => Ok(*report),
        ClusterReply::Error(error) => Err(error.into()),
        _ => Err(ClientError::UnexpectedReply { what: "HostReport" }),
    }
}

async fn ask_host(cluster: &Cluster, host: &mut Host, is_serving: bool) -> Result<(), ClientError> {
    let peer = cluster.peer(&host.address);
    // The first request opens the connection, so that the second one measures only a round trip.
    let ClusterReply::Identity(identity) = call_cluster(&peer, &ClusterRequest::Identify, HOST_TIMEOUT).await? else {
        return Err(ClientError::UnexpectedReply { what: "Identify" });
    };
    host.version = Some(identity.version);
    if cluster.has_credential() {
        return Ok(());
    }
    host.level = Some(crate::upgrade::host_level(cluster, &host.address, HOST_TIMEOUT).await?.supported.0);
    if !is_serving {
        return Ok(());
    }
    let (sent, sent_ms) = (Instant::now(), now_ms());
    let ClusterReply::HostStats(counters) = call_cluster(&peer, &ClusterRequest::HostStats, HOST_TIMEOUT).await? else {
        return Err(ClientError::UnexpectedReply { what: "HostStats" });
    };
    host.clock_offset_ms = clock_offset_ms(counters.get(stats::WALL_CLOCK_MS), sent_ms, sent.elapsed());
    host.uptime_s = Some(counters.get(stats::UPTIME_MS) / 1000);
    host.counters = Some(counters);
    host.report = Some(host_report(cluster, &host.address).await?);
    let disk = host.report.as_ref().map(|report| &report.metadata_disk).filter(|disk| disk.total_bytes > 0);
    (host.metadata_disk_bytes, host.metadata_free_bytes) = disk.map(|disk| (disk.total_bytes, disk.free_bytes)).unzip();
    Ok(())
}

/// Compares a host's clock with ours in the middle of the round trip.
fn clock_offset_ms(host_ms: u64, sent_ms: u64, round_trip: Duration) -> Option<i64> {
    let ours_ms = sent_ms + round_trip.as_millis() as u64 / 2;
    (round_trip <= CLOCK_ROUND_TRIP).then(|| (host_ms as i64).saturating_sub(ours_ms as i64))
}

/// Measures a filesystem's usage in a session of its own. Also returns the error of its tiering policy's last pass,
/// the warning about an unclaimed upload, the manifest of an unfinished download, and the warning about a partial restore.
pub async fn filesystem_usage(cluster: &Cluster, name: &str) -> Result<(Usage, [Option<String>; 4]), ClientError> {
    let fs = within(DETAIL_TIMEOUT, forebay_client::Filesystem::mount(cluster, name, SAMPLING_CLIENT)).await?;
    let problems = async {
        // A filesystem without a policy has no report.
        let stored = fs.getxattr(&Cred::ROOT, fs.root(), REPORT_XATTR.as_bytes()).await.ok();
        let unclaimed = crate::operations::snapshot::download::claim_warning(&fs).await.unwrap_or_default();
        let download = fs.getxattr(&Cred::ROOT, fs.root(), forebay_tier::upload::DOWNLOAD_XATTR.as_bytes()).await.ok();
        let download = download.map(|key| String::from_utf8_lossy(&key).into_owned());
        let partial = crate::operations::snapshot::partial_restore(&fs).await.unwrap_or_default();
        Ok([
            stored.and_then(|stored| serde_json::from_slice::<Report>(&stored).ok()?.error),
            unclaimed,
            download,
            partial,
        ])
    };
    let measured = within(DETAIL_TIMEOUT, futures::future::try_join(Usage::of(&fs), problems)).await;
    fs.abandon().await;
    measured
}

/// Sums the unwritten space that `fallocate` has reserved in all filesystems, for a credential, which gets no counters.
/// Measure the usage of `fs` first, which
/// finds the shards' leaders and reports a shard that does not respond.
pub async fn reserved_bytes(cluster: &Cluster, fs: FsId) -> u64 {
    let Some(map) = cluster.known_map() else { return 0 };
    let in_shard = async |shard| {
        let call = MetaCall::Read { fs, session: SessionId(0), cred: Cred::ROOT, op: ReadOp::Statfs };
        let request = MetaRequest { shard, epoch: map.epoch, number: 0, call };
        let leader = cluster.peer(&cluster.leader(&map, shard)?.address);
        match call_meta(&leader, &request, HOST_TIMEOUT).await.ok()?.reply {
            MetaReply::Statfs(part) => Some(part.free_bytes),
            _ => None,
        }
    };
    let calls: Vec<_> = map.shards.iter().map(|shard| in_shard(shard.id)).collect();
    join_all(calls).await.into_iter().flatten().fold(0, u64::saturating_add)
}

impl Usage {
    /// Measures the usage of an open filesystem. The hot bytes are those that are charged to users.
    pub async fn of(fs: &forebay_client::Filesystem) -> Result<Self, ClientError> {
        let (all, dedup) = tokio::try_join!(fs.usage(), fs.cluster().dedup_totals(fs.id()))?;
        let owners = fs.quota().owners().await?;
        let users = owners.iter().filter(|(owner, _)| matches!(owner, Owner::User(_)));
        let hot_bytes = users.map(|(_, used)| used.bytes).sum::<u64>().min(all.bytes);
        Ok(Self {
            used_bytes: all.bytes,
            hot_bytes,
            cold_bytes: all.bytes - hot_bytes,
            saved_bytes: all.saved_bytes,
            dedup: fs.dedup_mode(),
            deduplicated_bytes: dedup.saved_bytes,
            indexed_blocks: dedup.hints,
            used_files: all.inodes,
            capacity_bytes: fs.quota().capacity().await?,
        })
    }
}

/// Has every host that responds try a tier without writing to it, and returns the tier with the result. A
/// credential may not ask for that.
pub async fn tier_status(cluster: &Cluster, hosts: &[Host], mut tier: Tier) -> Tier {
    let trial = StoreRequest::Try { url: tier.url.clone(), tier: Some(TierId(tier.id)), options: vec![], write: false };
    let request = TierRequest::Store(Box::new(trial));
    let hosts: Vec<&Host> =
        hosts.iter().filter(|host| host.up && host.error.is_none() && !cluster.has_credential()).collect();
    let mut trials = Vec::new();
    for host in &hosts {
        trials.push(try_tier(cluster, host, &request));
    }
    let results = join_all(trials).await;
    for (host, result) in hosts.into_iter().zip(results) {
        match result {
            None => continue,
            Some(Ok(report)) => {
                let down = report.endpoints.into_iter().filter(|endpoint| endpoint.problem.is_some());
                tier.endpoints_down.extend(down.map(|endpoint| endpoint.name));
            }
            Some(Err(error)) => {
                tier.failed_hosts.push(host.name.clone());
                tier.error.get_or_insert(error);
            }
        }
        tier.reachable = Some(tier.failed_hosts.is_empty());
    }
    tier.endpoints_down.sort();
    tier.endpoints_down.dedup();
    tier
}

/// Returns `None` if the host, not the tier, failed.
async fn try_tier(cluster: &Cluster, host: &Host, request: &TierRequest) -> Option<Result<StoreReport, String>> {
    let peer = cluster.peer(&host.address);
    match timeout(DETAIL_TIMEOUT, call_tier(&peer, request, 2 * DETAIL_TIMEOUT)).await {
        Ok(Ok(TierReply::Tried(report))) => Some(Ok(report)),
        Ok(Ok(TierReply::Error(error))) => Some(Err(error.to_string())),
        Ok(_) => None,
        Err(_) => Some(Err(format!("no reply within {} s", DETAIL_TIMEOUT.as_secs()))),
    }
}
