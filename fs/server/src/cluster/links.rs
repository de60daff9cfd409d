//! Tries the links to the other hosts. Heartbeats show only that each host reaches the leader of the cluster group.
//!
//! The replies also carry the damage that each host has found in cold data, so that its alert outlives that host.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use forebay_net::call_cluster;
use forebay_types::{Epoch, HostId};
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::map::HostState;
use forebay_wire::scrub::{Damage, DamageKind};

use crate::host::Member;

/// The interval between rounds, and the timeout of each request.
const INTERVAL: Duration = Duration::from_secs(3);
/// The hosts that a round tries in turn, besides those that failed in the last one.
const PER_ROUND: usize = 8;
/// Failures in a row after which a link counts as broken. By then the map shows a host that has stopped as down.
const FAILURES: u32 = 4;

/// How often each link has failed in a row, and the epoch of the map under which it did.
#[derive(Default)]
pub(crate) struct Links(Mutex<Option<(Epoch, Vec<u32>)>>);

impl Links {
    fn failed(&self, epoch: Epoch, times: u32) -> u64 {
        let found = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        found.iter().filter(|(at, _)| *at == epoch).flat_map(|it| &it.1).filter(|count| **count >= times).count() as u64
    }

    pub fn unreached(&self, epoch: Epoch) -> u64 {
        self.failed(epoch, FAILURES)
    }

    /// Whether a link may be broken. It needs less evidence than an alert.
    pub fn has_suspect(&self, epoch: Epoch) -> bool {
        self.failed(epoch, FAILURES / 2) > 0
    }
}

impl Member {
    /// Background task that keeps [`Links`] current.
    pub(crate) async fn watch_links(self: Arc<Self>) {
        let mut timer = tokio::time::interval_at(tokio::time::Instant::now() + INTERVAL, INTERVAL);
        timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut failures = BTreeMap::<HostId, u32>::new();
        let mut found = BTreeMap::<HostId, Vec<Damage>>::new();
        for round in 0..usize::MAX {
            timer.tick().await;
            let (map, mut calls) = (self.map.get(), Vec::new());
            let turns = map.hosts.len().div_ceil(PER_ROUND);
            for (at, host) in map.hosts.iter().enumerate() {
                let before = failures.get(&host.id).copied();
                if host.id != self.id
                    && host.state == HostState::Up
                    && (before.is_some() || at % turns == round % turns)
                {
                    let (id, peer) = (host.id, self.client.peer(&host.address));
                    calls.push(async move {
                        (id, before, call_cluster(&peer, &ClusterRequest::HostReport, INTERVAL).await)
                    });
                }
            }
            failures.clear();
            for (id, before, reply) in futures::future::join_all(calls).await {
                match reply {
                    Ok(ClusterReply::HostReport(report)) => drop(found.insert(id, report.findings.damage)),
                    Ok(_) => {}
                    Err(_) => drop(failures.insert(id, before.unwrap_or(0).saturating_add(1))),
                }
            }
            let of_lost = found.extract_if(.., |id, _| map.host(*id).is_none_or(|host| host.state != HostState::Up));
            for damage in of_lost.flat_map(|(_, all)| all) {
                if matches!(damage.kind, DamageKind::EvictedFile | DamageKind::UploadedFile) {
                    self.scrubs.adopt(damage);
                }
            }
            *self.links.0.lock().unwrap_or_else(PoisonError::into_inner) =
                Some((map.epoch, failures.values().copied().collect()));
        }
    }
}
