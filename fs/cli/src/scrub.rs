//! `forebay scrub`: prints what the hosts found on their drives, in the metadata replicas and in the cold data.

use forebay_admin::operations::Connection;
use forebay_admin::operations::cluster::scrub::Scrub;
use forebay_admin::replies::cluster::{HostScrub, ScrubFindings, ScrubPass};
use forebay_program::console::printable;

use crate::output::{Output, bytes, table};

/// Runs the command and returns the exit code.
pub async fn run(connection: &Connection, scrub: &Scrub, output: &Output) -> anyhow::Result<u8> {
    let reply = connection.perform(scrub).await?;
    output.print(&reply, || as_text(&reply.hosts));
    Ok(u8::from(!reply.clean))
}

/// Returns a line on what was checked besides the drives, and lines for the damage.
fn findings_text(hosts: &[HostScrub]) -> Vec<String> {
    let sum = |count: fn(&ScrubFindings) -> u64| hosts.iter().flat_map(|host| &host.findings).map(count).sum::<u64>();
    let (shards, extents, uploads) = (sum(|all| all.shards), sum(|all| all.cold_extents), sum(|all| all.uploads));
    let mut lines = Vec::new();
    if shards + extents + uploads > 0 {
        lines.push(format!("also checked: the replicas of {shards} shards, {extents} cold extents, {uploads} uploads"));
    }
    let mut remedies = Vec::new();
    for host in hosts {
        for damage in host.findings.iter().flat_map(|findings| &findings.damage) {
            let code = &damage.code;
            lines.extend(damage.examples.iter().map(|example| format!("{code}: {}", printable(example))));
            if let more @ 1.. = damage.count - damage.examples.len() as u64 {
                lines.push(format!("{code}: {more} more, which the log of {} lists", host.name));
            }
            let remedy = format!("for {code}: {}", damage.remedy);
            if !remedies.contains(&remedy) {
                remedies.push(remedy);
            }
        }
    }
    lines.extend(remedies);
    lines
}

fn as_text(hosts: &[HostScrub]) -> String {
    let mut rows = vec![["HOST", "SCRUB", "CHUNKS", "READ", "DAMAGED", "ABSENT", "TOOK"].map(str::to_owned).to_vec()];
    let mut notes = Vec::new();
    for host in hosts {
        let row = |what: &str, report: &ScrubPass| {
            let figures = [report.chunks, report.damaged, report.absent].map(|n| n.to_string());
            let [chunks, damaged, absent] = figures;
            let took = format!("{} s", report.took_ms / 1000);
            vec![host.name.clone(), what.to_owned(), chunks, bytes(report.bytes), damaged, absent, took]
        };
        let (current, last) = (host.current.iter().flatten().next(), host.last.iter().flatten().next());
        if let Some(reason) = &host.error {
            notes.push(format!("{}: {reason}", host.name));
        } else if current.is_none() && last.is_none() {
            rows.push(vec![host.name.clone(), "none yet".into()]);
        }
        rows.extend(current.map(|report| row("running", report)));
        rows.extend(last.map(|report| row("last", report)));
        let left_out = last.iter().flat_map(|report| &report.left_out);
        notes.extend(left_out.map(|reason| format!("{}: skipped: {reason}", host.name)));
    }
    if hosts.iter().flat_map(|host| host.last.iter().flatten()).any(|last| last.damaged + last.absent > 0) {
        notes.push(
            "damaged and absent chunks are rebuilt from the rest of their stripes: see LACKING and LOST in 'forebay status'"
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
