//! Sends per-job I/O counts to hosts, and reads them back.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use forebay_net::call_cluster;
use forebay_wire::activity::{ActivityQuery, ActivityRow, ActivityRows, ROWS_PER_MESSAGE, Waits};
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::level::Level;
use forebay_wire::map::HostState;
use tokio::task::JoinSet;

use crate::{ClientError, Cluster};

/// Hosts that receive each report, so that the counts survive the restart of one.
const COPIES: usize = 2;
/// Hosts that a report is offered to at most.
const ATTEMPTS: usize = 4;
/// Timeout for one host's reply.
const HOST_TIMEOUT: Duration = Duration::from_secs(2);

impl Cluster {
    /// Reports rows of one mount. For some of them, by their ids, it adds the bytes that deduplication has saved, and the
    /// waits. Returns whether any host took them.
    pub async fn report_activity(
        &self,
        rows: Vec<ActivityRow>,
        deduplicated: Vec<(u64, u64)>,
        waits: Vec<(u64, Waits)>,
    ) -> bool {
        let (Some(map), Some(first)) = (self.known_map(), rows.first()) else { return false };
        let mut hosts: Vec<_> = map.hosts.iter().collect();
        // Each node prefers its own hosts, and keeps them when others come and go.
        hosts.sort_by_cached_key(|host| {
            let mut hasher = DefaultHasher::new();
            (&first.node, host.id.0).hash(&mut hasher);
            (host.state == HostState::Down, hasher.finish())
        });
        let (request, mut copies) = (ClusterRequest::ReportActivity(rows), 0);
        let savings = (!deduplicated.is_empty()).then_some(ClusterRequest::ReportDeduplicated(deduplicated));
        let waits = (!waits.is_empty() && self.level() >= Level::NEWEST).then_some(ClusterRequest::ReportWaits(waits));
        for host in hosts.into_iter().take(ATTEMPTS) {
            let mut reply = call_cluster(&self.peer(&host.address), &request, HOST_TIMEOUT).await;
            for details in [&savings, &waits] {
                if let (Ok(ClusterReply::Done { .. }), Some(details)) = (&reply, details) {
                    reply = call_cluster(&self.peer(&host.address), details, HOST_TIMEOUT).await;
                }
            }
            copies += usize::from(matches!(reply, Ok(ClusterReply::Done { .. })));
            if copies == COPIES {
                break;
            }
        }
        copies > 0
    }

    /// Returns the replies of the hosts that are up.
    async fn ask_each_host(&self, request: ClusterRequest) -> Vec<ClusterReply> {
        let Some(map) = self.known_map() else { return Vec::new() };
        let mut calls = JoinSet::new();
        for host in map.hosts.iter().filter(|host| host.state == HostState::Up) {
            let (peer, request) = (self.peer(&host.address), request.clone());
            calls.spawn(async move { call_cluster(&peer, &request, HOST_TIMEOUT).await });
        }
        calls.join_all().await.into_iter().flatten().collect()
    }

    /// The sum of the waits in rows from [`Self::activity`], as far as the hosts that answer know.
    pub async fn waits(&self, rows: &[u64]) -> Waits {
        let (mut latest, mut sum) = (BTreeMap::<u64, Waits>::new(), Waits::default());
        for rows in rows.chunks(ROWS_PER_MESSAGE) {
            for reply in self.ask_each_host(ClusterRequest::Waits(rows.to_vec())).await {
                let ClusterReply::Waits(found) = reply else { continue };
                found.iter().for_each(|(id, waits)| latest.entry(*id).or_default().catch_up(waits));
            }
        }
        latest.values().for_each(|waits| sum.add(waits));
        sum
    }

    /// The same for the bytes that deduplication has saved.
    pub async fn deduplicated_bytes(&self, rows: Vec<u64>) -> u64 {
        let mut latest = BTreeMap::<u64, u64>::new();
        for reply in self.ask_each_host(ClusterRequest::Deduplicated(rows)).await {
            let ClusterReply::Deduplicated(found) = reply else { continue };
            for (id, bytes) in found {
                latest.entry(id).and_modify(|known| *known = bytes.max(*known)).or_insert(bytes);
            }
        }
        latest.into_values().fold(0, u64::saturating_add)
    }

    /// Asks every host of the known map. Returns the latest copy of each row, and the names of the hosts that did not
    /// answer.
    pub async fn activity(&self, query: ActivityQuery) -> Result<(ActivityRows, Vec<String>), ClientError> {
        let map = self.map().await?;
        let mut calls = JoinSet::new();
        for host in &map.hosts {
            let (peer, name) = (self.peer(&host.address), host.name.clone());
            calls.spawn(async move {
                let request = ClusterRequest::Activity(query);
                (name, call_cluster(&peer, &request, HOST_TIMEOUT).await)
            });
        }
        let (mut latest, mut truncated, mut silent) = (BTreeMap::<u64, ActivityRow>::new(), false, Vec::new());
        for (name, reply) in calls.join_all().await {
            let Ok(ClusterReply::Activity(found)) = reply else {
                silent.push(name);
                continue;
            };
            truncated |= found.truncated;
            for row in found.rows {
                if latest.get(&row.id).is_none_or(|known| known.total.operations() < row.total.operations()) {
                    latest.insert(row.id, row);
                }
            }
        }
        silent.sort();
        Ok((ActivityRows { rows: latest.into_values().collect(), truncated }, silent))
    }
}
