//! `forebay status` without a key: the cluster's health and the caller's own jobs, from the stager.

use forebay_admin::operations::{Connection, job};
use forebay_admin::status::Health;
use forebay_control::client::jobs_text;
use forebay_control::stager::{JobPhase, StagerReply, StagerRequest};
use serde_json::json;

use crate::output::{Output, bytes, join_lines};

pub fn run(connection: &Connection, output: &Output) -> anyhow::Result<()> {
    let overview = match connection.ask_stager(StagerRequest::Overview)? {
        StagerReply::Overview(overview) => overview,
        other => return Err(job::refusal(other, "the cluster").into()),
    };
    let mut jobs = match connection.ask_stager(StagerRequest::Status { job: None })? {
        StagerReply::Jobs(jobs) => jobs,
        other => return Err(job::refusal(other, "jobs").into()),
    };
    jobs.retain(|job| !matches!(job.phase, JobPhase::Done | JobPhase::Closed));
    let health = match overview.problems.is_empty() {
        true => Health::Ok,
        false if overview.is_critical => Health::Critical,
        false => Health::Warning,
    };
    let (total_bytes, free_bytes) = overview.space.unzip();
    let value = json!({
        "health": health, "problems": overview.problems, "filesystem": overview.filesystem, "hosts_total": overview.hosts,
        "hosts_up": overview.hosts_up, "total_bytes": total_bytes, "free_bytes": free_bytes, "jobs": jobs,
    });
    output.print(&value, || {
        let space = overview.space.map(|(total, free)| format!("  {} free of {}", bytes(free), bytes(total)));
        let mut lines = vec![format!("fs      {}{}", overview.filesystem, space.unwrap_or_default())];
        lines.extend((overview.hosts > 0).then(|| format!("hosts   {} up of {}", overview.hosts_up, overview.hosts)));
        lines.push(format!("health  {}", health.as_str()));
        lines.extend(overview.problems.iter().map(|problem| format!("        {problem}")));
        format!("{}\n\n{}", join_lines(&lines), jobs_text(&jobs).trim_end())
    });
    Ok(())
}
