//! Asks the hosts to verify their drives, the metadata replicas and the cold data, and collects the results.

use std::time::Duration;

use clap::Args;
use forebay_client::Cluster;
use forebay_net::call_cluster;
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::map::HostEntry;
use forebay_wire::scrub::{ScrubFindings, ScrubReport, ScrubStatus};
use futures::future::join_all;

use crate::events::Category;
use crate::operations::{Connection, Operation};
use crate::replies::cluster as replies;

/// Timeout for a host's reply.
const HOST_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between status requests.
const POLL: Duration = Duration::from_millis(500);

/// The command stops waiting for a host after more than this many consecutive failed requests.
const MISSES_MAX: u32 = 20;

/// Verify the checksums of all chunks on the storage hosts' drives.
#[derive(Args, Clone, Copy)]
#[command(after_help = "\
Hosts also scrub on a schedule ('forebay cluster set --scrub-every'). A corrupt or missing chunk is rebuilt from the
rest of its stripe; 'forebay status' shows stripes that still await repair as LACKING. A metadata replica that the
majority contradicts is replaced. Files whose cold data or upload is damaged are listed.
Exit codes: 0 no problems; 1 something was damaged, missing or skipped; for the others see 'forebay --help'.")]
pub struct Scrub {
    /// Show the last scrub's results and the current one's progress, without starting one.
    #[arg(long)]
    pub status: bool,
    /// Start a scrub and return without waiting for it.
    #[arg(long, conflicts_with = "status")]
    pub no_wait: bool,
    /// Only check that evicted and uploaded objects exist, as a scheduled scrub does, without downloading them.
    #[arg(long, conflicts_with = "status")]
    pub no_cold_reads: bool,
}

struct Host {
    name: String,
    address: String,
    reply: Result<ScrubStatus, String>,
    /// Of its last scrub.
    findings: ScrubFindings,
}

impl Operation for Scrub {
    type Reply = replies::Scrub;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        let cluster = connection.cluster()?;
        let map = cluster.refresh().await?;
        // A scrub also runs while the cluster group has no leader.
        if !self.status
            && let Ok(Ok(details)) = tokio::time::timeout(4 * POLL, cluster.details()).await
            && details.paused.contains(&forebay_wire::details::BackgroundWork::Scrub)
        {
            anyhow::bail!("scrubs are paused: run 'forebay cluster set --resume scrub' first");
        }
        let hosts = join_all(map.hosts.iter().map(|host| one(connection, cluster.clone(), host, *self))).await;
        let clean = self.no_wait || hosts.iter().all(is_clean);
        Ok(replies::Scrub { clean, hosts: hosts.iter().map(host_reply).collect() })
    }

    fn event(&self) -> Option<Category> {
        (!self.status).then_some(Category::Drive)
    }
}

/// Tracks a requested scrub on one host until it ends. There is no deadline while the host replies: the duration
/// depends on its scrub rate, and the user can interrupt the command.
///
/// A scrub that was running already has read some chunks before the request, so another one follows it.
#[derive(Default)]
struct Watch {
    /// The host's count of ended scrubs once this one is over; `None` until the host has confirmed the request.
    until: Option<u64>,
    /// When the scrub that was running already began, until it has ended.
    earlier_s: Option<i64>,
    /// That scrub's report, once it has ended.
    earlier: Option<ScrubReport>,
    misses: u32,
}

impl Watch {
    /// Whether the next request must ask the host to start a scrub.
    fn begins(&self) -> bool {
        self.until.is_none() && self.earlier_s.is_none()
    }

    /// Processes a reply, and returns whether the wait is over.
    fn on_reply(&mut self, reply: &Result<ScrubStatus, String>) -> bool {
        let Ok(status) = reply else {
            self.misses += 1;
            return self.misses > MISSES_MAX;
        };
        self.misses = 0;
        // A scrub that the request has started shows no time yet.
        let running_s = status.current.as_ref().map(|report| report.begun_s).filter(|begun_s| *begun_s != 0);
        if let Some(begun_s) = self.earlier_s {
            if running_s != Some(begun_s) {
                self.earlier_s = None;
                self.earlier = Some(status.last.clone().filter(|it| it.begun_s == begun_s).unwrap_or_default());
            }
            return false;
        }
        if self.until.is_none() && self.earlier.is_none() && running_s.is_some() {
            self.earlier_s = running_s;
            return false;
        }
        match self.until {
            Some(until) if status.ended >= until => return true,
            // The host has restarted before it had stored a position, so request it again.
            Some(_) if status.current.is_none() => self.until = None,
            // A host that has restarted continues the scrub, and counts from zero.
            Some(_) => self.until = Some(status.ended + 1),
            None => self.until = Some(status.ended + 1),
        }
        false
    }
}

async fn one(connection: &Connection, cluster: Cluster, host: &HostEntry, wanted: Scrub) -> Host {
    let (name, address) = (host.name.clone(), host.address.clone());
    if host.is_lost() {
        let reply = Err("locked out by a recovery, so it was not scrubbed: see 'forebay alerts'".into());
        return Host { name, address, reply, findings: ScrubFindings::default() };
    }
    let (mut watch, mut has_told) = (Watch::default(), false);
    let mut reply = loop {
        let reply = ask(&cluster, &address, !wanted.status && watch.begins(), !wanted.no_cold_reads).await;
        if wanted.status || wanted.no_wait || watch.on_reply(&reply) {
            break reply;
        }
        if let (1, Err(error)) = (watch.misses, &reply) {
            connection.frontend.notice(&format!("waiting up to 2 minutes for host {name}: {error}"));
        }
        if watch.earlier_s.is_some() && !std::mem::replace(&mut has_told, true) {
            connection.frontend.notice(&format!("host {name} is in a scrub already, and starts another after it"));
        }
        // Hosts report the progress of a scrub only when asked.
        tokio::time::sleep(POLL).await;
    };
    // The first of two scrubs has had its finds repaired.
    if let Some((last, earlier)) = reply.as_mut().ok().and_then(|status| status.last.as_mut()).zip(watch.earlier) {
        (last.damaged, last.absent) = (last.damaged + earlier.damaged, last.absent + earlier.absent);
    }
    let mut findings = ScrubFindings::default();
    if reply.is_ok() {
        match crate::status::host_report(&cluster, &address).await {
            Ok(report) => findings = report.findings,
            Err(error) => reply = Err(error.to_string()),
        }
    }
    Host { name, address, reply, findings }
}

async fn ask(cluster: &Cluster, address: &str, begin: bool, is_full: bool) -> Result<ScrubStatus, String> {
    let request = if begin && is_full { ClusterRequest::FullScrub } else { ClusterRequest::Scrub { begin } };
    match call_cluster(&cluster.peer(address), &request, HOST_TIMEOUT).await {
        Ok(ClusterReply::Scrub(status)) => Ok(*status),
        Ok(ClusterReply::Error(error)) => Err(error.to_string()),
        Ok(other) => Err(format!("unexpected reply to Scrub: {other:?}")),
        Err(error) => Err(error.to_string()),
    }
}

fn is_clean(host: &Host) -> bool {
    let clean = |report: &ScrubReport| report.damaged == 0 && report.absent == 0 && report.left_out.is_empty();
    host.findings.damage.is_empty() && host.reply.as_ref().is_ok_and(|reply| reply.last.as_ref().is_none_or(clean))
}

fn pass_reply(report: &ScrubReport) -> replies::ScrubPass {
    let ScrubReport { begun_s, took_ms, chunks, bytes, damaged, absent, left_out } = report.clone();
    replies::ScrubPass { begun_s, took_ms, chunks, bytes, damaged, absent, left_out }
}

fn findings_reply(findings: &ScrubFindings) -> replies::ScrubFindings {
    let ScrubFindings { shards, cold_extents, uploads, damage } = findings.clone();
    let damage = damage.into_iter().map(|damage| replies::ScrubDamage {
        code: damage.kind.code().into(),
        count: damage.count,
        examples: damage.examples,
        remedy: damage.kind.remedy().into(),
    });
    replies::ScrubFindings { shards, cold_extents, uploads, damage: damage.collect() }
}

fn host_reply(host: &Host) -> replies::HostScrub {
    let reply = host.reply.as_ref().ok();
    replies::HostScrub {
        name: host.name.clone(),
        address: host.address.clone(),
        last: reply.map(|reply| reply.last.as_ref().map(pass_reply)),
        current: reply.map(|reply| reply.current.as_ref().map(pass_reply)),
        findings: reply.map(|_| findings_reply(&host.findings)),
        error: host.reply.as_ref().err().cloned(),
    }
}

#[cfg(test)]
#[path = "scrub_tests.rs"]
mod tests;
