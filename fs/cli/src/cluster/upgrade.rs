//! `forebay cluster upgrade` and `forebay cluster host ok-to-stop`.

use clap::Subcommand;
use forebay_admin::replies::cluster::{FinishedUpgrade, OkToStop};
use forebay_admin::upgrade::{self, HostVersion, Upgrade};
use forebay_client::Cluster;
use forebay_wire::cluster::{AdminRequest, ClusterError};
use forebay_wire::level::Level;

use crate::connect::Connection;
use crate::error::UsageError;
use crate::output::{Output, join_lines, table};

#[derive(Subcommand)]
pub enum Command {
    /// Show the cluster's level, what each host runs, the sessions of older clients, and the next step.
    Status,
    /// Raise the cluster to the level of this release, which enables its new features. No host can be rolled back
    /// afterwards.
    ///
    /// Fails while a host is down or runs an older release. Older clients keep working. It is safe to run again.
    Finish,
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    let cluster = connection.cluster()?;
    match command {
        Command::Status => {
            let status = upgrade::status(&cluster).await?;
            output.print(&status, || text(&status));
        }
        Command::Finish => {
            let changed = cluster.current_level().await? < Level::NEWEST;
            if changed {
                finish(&cluster).await?;
            }
            let level = cluster.current_level().await?;
            output.print(&FinishedUpgrade { level: level.0, changed }, || match changed {
                true => format!("the upgrade is finished: the cluster is at level {level}"),
                false => format!("the cluster is already at level {level}"),
            });
        }
    }
    Ok(())
}

async fn finish(cluster: &Cluster) -> anyhow::Result<()> {
    match cluster.administer(AdminRequest::FinishUpgrade(Level::NEWEST)).await {
        Ok(_) => Ok(()),
        // The leader itself is too old to name the hosts that are.
        Err(error) if error.is_unsupported() => {
            let hosts = upgrade::status(cluster).await?.hosts;
            let older = hosts.iter().filter(|host| host.level.is_none_or(|level| level < Level::NEWEST.0));
            let names: Vec<&str> = older.map(|host| host.name.as_str()).collect();
            if names.is_empty() {
                return Err(error.into());
            }
            let reason = format!(
                "the upgrade cannot be finished: these hosts run an older release or are down: {}; upgrade them",
                names.join(", ")
            );
            Err(ClusterError::Invalid { reason }.into())
        }
        Err(error) => Err(error.into()),
    }
}

/// Returns the exit code.
pub async fn ok_to_stop(connection: &Connection, name: &str, output: &Output) -> anyhow::Result<u8> {
    let cluster = connection.cluster()?;
    let map = cluster.current_map().await?;
    let Some(host) = map.host_named(name) else {
        let have: Vec<&str> = map.hosts.iter().map(|host| host.name.as_str()).collect();
        return Err(UsageError::UnknownHost { host: name.into(), have: have.join(", ") }.into());
    };
    let reasons = upgrade::reasons_not_to_stop(&cluster, host.id).await?;
    let ok = reasons.is_empty();
    output.print(&OkToStop { name: name.into(), ok, reasons: reasons.clone() }, || match ok {
        true => format!("host {name} may be stopped"),
        false => join_lines(&[format!("host {name} must not be stopped now: {}", reasons.join("; "))]),
    });
    Ok(u8::from(!ok))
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
