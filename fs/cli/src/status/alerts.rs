//! `forebay alerts` and `forebay status --check`.

use forebay_admin::alerts::{self, Alert, Severity};
use forebay_admin::operations::Connection;
use forebay_admin::status::{self, Health, Status};
use forebay_program::console::printable;
use serde_json::json;

use crate::output::Output;

/// Most causes in the line of `--check`.
const CAUSES_SHOWN: usize = 3;

#[derive(clap::Args)]
pub struct Arguments {
    /// Show only alerts of at least this severity: info, warning or critical.
    #[arg(long, value_name = "LEVEL", default_value = "info")]
    severity: Severity,
}

/// Takes a snapshot. It includes the stager if there is a site.toml.
pub async fn snapshot(connection: &Connection) -> anyhow::Result<Status> {
    let stager = connection.site()?.map(|site| site.stager_client());
    Ok(status::collect(&connection.cluster()?, stager.as_ref()).await)
}

pub async fn run(connection: &Connection, arguments: Arguments, output: &Output) -> anyhow::Result<()> {
    let mut found = alerts::evaluate(&snapshot(connection).await?);
    found.retain(|alert| alert.severity >= arguments.severity);
    let entry = |Alert { code, severity, cause, remedy, .. }: &Alert| {
        let (cause, remedy) = (printable(cause), printable(remedy));
        format!("{:<8}  {code}: {cause}\n          remedy: {remedy}\n", severity.as_str().to_uppercase())
    };
    output
        .print(&json!(found), || if found.is_empty() { "no alerts".into() } else { found.iter().map(entry).collect() });
    Ok(())
}

/// Prints the line of a monitoring plugin, and returns its exit code.
pub async fn check(connection: &Connection, output: &Output) -> u8 {
    let unknown = |reason: &str| {
        let value = json!({ "health": "unknown", "reason": reason, "alerts": [] });
        output.print(&value, || format!("FOREBAY UNKNOWN - {}", plugin_text(reason)));
        3
    };
    let status = match snapshot(connection).await {
        Ok(Status { error: Some(error), .. }) if error.rejected => return unknown(&error.reason),
        Ok(status) => status,
        Err(error) => return unknown(&forebay_program::console::with_causes(&*error)),
    };
    let found = alerts::evaluate(&status);
    output.print(&json!({ "health": status.health, "alerts": found }), || plugin_line(&status, &found));
    match status.health {
        Health::Ok => 0,
        Health::Warning => 1,
        Health::Critical => 2,
    }
}

/// Keeps a text on one line and out of the performance data, which follows the first `|`.
fn plugin_text(text: &str) -> String {
    printable(text).replace('|', "/")
}

fn plugin_line(status: &Status, found: &[Alert]) -> String {
    let (up, hosts) = (status.hosts.iter().filter(|host| host.up).count(), status.hosts.len());
    let causes: Vec<_> = found.iter().filter(|alert| alert.severity > Severity::Info).map(|a| &*a.cause).collect();
    let summary = match causes.len() {
        0 => format!("cluster {}: {up} of {hosts} hosts up", status.cluster),
        1..=CAUSES_SHOWN => causes.join("; "),
        all => format!("{}; and {} more", causes[..CAUSES_SHOWN].join("; "), all - CAUSES_SHOWN),
    };
    let space = status.capacity.map(|space| format!(" used={}B;;;0;{}", space.used_bytes, space.total_bytes));
    format!(
        "FOREBAY {} - {} | alerts={} hosts_up={up};;;0;{hosts}{}",
        status.health.as_str().to_uppercase(),
        plugin_text(&summary),
        causes.len(),
        space.unwrap_or_default()
    )
}
