//! `forebay scrub`: asks the hosts to verify their drives, the metadata replicas and the cold data, and prints the results.

use std::time::Duration;

use clap::Args;
use forebay_admin::replies::cluster as replies;
use forebay_client::Cluster;
use forebay_net::{NetError, call_cluster};
use forebay_program::console::printable;
use forebay_wire::cluster::{ClusterReply, ClusterRequest};
use forebay_wire::scrub::{ScrubFindings, ScrubReport, ScrubStatus};

use crate::connect::Connection;
use crate::output::{Output, bytes, table};

/// Timeout for a host's reply.
const HOST_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between status requests.
const POLL: Duration = Duration::from_millis(500);
/// The command stops waiting for a host after more than this many consecutive failed requests.
const MISSES_MAX: u32 = 20;

#[derive(Args, Clone, Copy)]
#[command(after_help = "\
Hosts also scrub on a schedule ('forebay cluster set --scrub-every'). A corrupt or missing chunk is rebuilt from the
rest of its stripe; 'forebay status' shows stripes that still await repair as LACKING. A metadata replica that the
majority contradicts is replaced. Files whose cold data or upload is damaged are listed.
Exit codes: 0 no problems; 1 something was damaged, missing or skipped; for the others see 'forebay --help'.")]
pub struct Wanted {
    /// Show the last scrub's results and the current one's progress, without starting one.
    #[arg(long)]
    status: bool,
    /// Start a scrub and return without waiting for it.
    #[arg(long, conflicts_with = "status")]
    no_wait: bool,
    /// Only check that evicted and uploaded objects exist, as a scheduled scrub does, without downloading them.
    #[arg(long, conflicts_with = "status")]
    no_cold_reads: bool,
}

struct Host {
    name: String,
    address: String,
    said: Result<ScrubStatus, String>,
    /// Of its last scrub.
    findings: ScrubFindings,
}

/// Runs the command and returns the exit code.
pub async fn run(connection: &Connection, wanted: Wanted, output: &Output) -> anyhow::Result<u8> {
    let cluster = connection.cluster()?;
    let map = cluster.refresh().await?;
    let asked: Vec<_> = map
        .hosts
        .iter()
        .map(|host| tokio::spawn(one(cluster.clone(), host.name.clone(), host.address.clone(), wanted)))
        .collect();
    let mut hosts = Vec::new();
    for host in asked {
        hosts.push(host.await?);
    }
    let clean = wanted.no_wait || hosts.iter().all(is_clean);
    let value = replies::Scrub { clean, hosts: hosts.iter().map(host_reply).collect() };
    output.print(&value, || as_text(&hosts));
    Ok(u8::from(!clean))
}

/// Tracks a requested scrub on one host until it ends. There is no deadline while the host replies: the duration
/// depends on its scrub rate, and the user can interrupt the command.
#[derive(Default)]
struct Watch {
    /// The host's count of ended scrubs once this one is over; `None` until the host has confirmed the request.
    until: Option<u64>,
    misses: u32,
}

impl Watch {
    /// Whether the next request must ask the host to start a scrub.
    fn begins(&self) -> bool {
        self.until.is_none()
    }

    /// Processes a reply, and returns whether the wait is over.
    fn heard(&mut self, said: &Result<ScrubStatus, String>) -> bool {
        let Ok(status) = said else {
            self.misses += 1;
            return self.misses > MISSES_MAX;
        };
        self.misses = 0;
        match self.until {
            Some(until) if status.ended >= until => return true,
            // The host has restarted and lost the scrub, so request it again.
            Some(_) if status.current.is_none() => self.until = None,
            Some(_) => {}
            None => self.until = Some(status.ended + 1),
        }
        false
    }
}

async fn one(cluster: Cluster, name: String, address: String, wanted: Wanted) -> Host {
    let mut watch = Watch::default();
    let mut said = loop {
        let said = ask(&cluster, &address, !wanted.status && watch.begins(), !wanted.no_cold_reads).await;
        if wanted.status || wanted.no_wait || watch.heard(&said) {
            break said;
        }
        tokio::time::sleep(POLL).await;
    };
    let mut findings = ScrubFindings::default();
    if said.is_ok() {
        match forebay_admin::status::host_report(&cluster, &address).await {
            Ok(report) => findings = report.map(|report| report.findings).unwrap_or_default(),
            Err(error) => said = Err(error.to_string()),
        }
    }
    Host { name, address, said, findings }
}

async fn ask(cluster: &Cluster, address: &str, begin: bool, is_full: bool) -> Result<ScrubStatus, String> {
    let (peer, plain) = (cluster.peer(address), ClusterRequest::Scrub { begin });
    let request = if begin && is_full { &ClusterRequest::FullScrub } else { &plain };
    let reply = match call_cluster(&peer, request, HOST_TIMEOUT).await {
        Err(NetError::Unsupported { .. }) => call_cluster(&peer, &plain, HOST_TIMEOUT).await,
        reply => reply,
    };
    match reply {
        Ok(ClusterReply::Scrub(status)) => Ok(*status),
        Ok(ClusterReply::Error(error)) => Err(error.to_string()),
        Ok(other) => Err(format!("unexpected reply to Scrub: {other:?}")),
        Err(error) => Err(error.to_string()),
    }
}

fn is_clean(host: &Host) -> bool {
    let clean = |report: &ScrubReport| report.damaged == 0 && report.absent == 0 && report.left_out.is_empty();
    host.findings.damage.is_empty() && host.said.as_ref().is_ok_and(|said| said.last.as_ref().is_none_or(clean))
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

/// Returns a line on what was checked besides the drives, and lines for the damage.
fn findings_text(hosts: &[Host]) -> Vec<String> {
    let sum = |count: fn(&ScrubFindings) -> u64| hosts.iter().map(|host| count(&host.findings)).sum::<u64>();
    let (shards, extents, uploads) = (sum(|all| all.shards), sum(|all| all.cold_extents), sum(|all| all.uploads));
    let mut lines = Vec::new();
    if shards + extents + uploads > 0 {
        lines.push(format!("also checked: the replicas of {shards} shards, {extents} cold extents, {uploads} uploads"));
    }
    let mut remedies = Vec::new();
    for host in hosts {
        for damage in &host.findings.damage {
            let code = damage.kind.code();
            lines.extend(damage.examples.iter().map(|example| format!("{code}: {}", printable(example))));
            if let more @ 1.. = damage.count - damage.examples.len() as u64 {
                lines.push(format!("{code}: {more} more, which the log of {} lists", host.name));
            }
            let remedy = format!("for {code}: {}", damage.kind.remedy());
            if !remedies.contains(&remedy) {
                remedies.push(remedy);
            }
        }
    }
    lines.extend(remedies);
    lines
}

fn host_reply(host: &Host) -> replies::HostScrub {
    let said = host.said.as_ref().ok();
    replies::HostScrub {
        name: host.name.clone(),
        address: host.address.clone(),
        last: said.map(|said| said.last.as_ref().map(pass_reply)),
        current: said.map(|said| said.current.as_ref().map(pass_reply)),
        findings: said.map(|_| findings_reply(&host.findings)),
        error: host.said.as_ref().err().cloned(),
    }
}

fn as_text(hosts: &[Host]) -> String {
    let mut rows = vec![["HOST", "SCRUB", "CHUNKS", "READ", "DAMAGED", "ABSENT", "TOOK"].map(str::to_owned).to_vec()];
    let mut notes = Vec::new();
    for host in hosts {
        let row = |what: &str, report: &ScrubReport| {
            let figures = [report.chunks, report.damaged, report.absent].map(|n| n.to_string());
            let [chunks, damaged, absent] = figures;
            let took = format!("{} s", report.took_ms / 1000);
            vec![host.name.clone(), what.to_owned(), chunks, bytes(report.bytes), damaged, absent, took]
        };
        match &host.said {
            Err(reason) => notes.push(format!("{}: {reason}", host.name)),
            Ok(ScrubStatus { last: None, current: None, .. }) => {
                rows.push(vec![host.name.clone(), "none yet".into()]);
            }
            Ok(said) => {
                rows.extend(said.current.as_ref().map(|report| row("running", report)));
                rows.extend(said.last.as_ref().map(|report| row("last", report)));
                let left_out = said.last.iter().flat_map(|report| &report.left_out);
                notes.extend(left_out.map(|reason| format!("{}: skipped: {reason}", host.name)));
            }
        }
    }
    let found =
        |host: &&Host| matches!(&host.said, Ok(ScrubStatus { last: Some(last), .. }) if last.damaged + last.absent > 0);
    if hosts.iter().any(|host| found(&host)) {
        notes.push(
            "damaged and absent chunks are rebuilt from the rest of their stripes: see LACKING in 'forebay status'"
                .into(),
        );
    }
    notes.extend(findings_text(hosts));
    let mut text = table(&rows);
    if !notes.is_empty() {
        text += &format!("\n\n{}", notes.join("\n"));
    }
    text
}

#[cfg(test)]
#[path = "scrub_tests.rs"]
mod tests;
