//! `forebay cluster upgrade`.

use clap::Subcommand;
use forebay_admin::operations::Connection;
use forebay_admin::operations::cluster::upgrade::{Finish, Status};
use forebay_admin::replies::cluster::FinishedUpgrade;
use forebay_admin::upgrade::{HostVersion, Upgrade};

use crate::output::{Output, join_lines, table};

#[derive(Subcommand)]
pub enum Command {
    Status(Status),
    Finish(Finish),
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    match command {
        Command::Status(status) => output.show(connection.perform(&status).await?, text),
        Command::Finish(finish) => {
            output.show(connection.perform(&finish).await?, |FinishedUpgrade { level, changed }| match changed {
                true => format!("the upgrade is finished: the cluster is at level {level}"),
                false => format!("the cluster is already at level {level}"),
            })
        }
    }
    Ok(())
}

/// Describes what a host runs.
pub fn release(host: &HostVersion) -> String {
    match (&host.version, host.protocol) {
        (Some(version), Some(protocol)) => format!("{version} (protocol {protocol})"),
        _ => "unknown".into(),
    }
}

fn text(status: &Upgrade) -> String {
    let mut rows = vec![["HOST", "VERSION", "LEVEL", "NOTE"].map(str::to_owned).to_vec()];
    for host in &status.hosts {
        let note = match &host.error {
            Some(error) => error.clone(),
            None if host.store_level > Some(status.level) => "can no longer be rolled back".into(),
            None => String::new(),
        };
        let level = host.level.map_or_else(|| "-".into(), |level| level.to_string());
        rows.push(vec![host.name.clone(), release(host), level, note]);
    }
    let mut lines = Vec::new();
    for session in &status.older_sessions {
        lines.push(format!("older client: {} on {}, protocol {}", session.client, session.fs, session.protocol));
    }
    if status.unknown_sessions > 0 {
        lines.push(format!("sessions of an unknown version: {}", status.unknown_sessions));
    }
    lines.push(format!("next step: {}", status.next_step));
    format!("cluster level {} of {}\n\n{}\n\n{}", status.level, status.newest_level, table(&rows), join_lines(&lines))
}
