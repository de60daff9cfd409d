//! `forebay diags`: writes a support bundle.

use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use forebay_admin::operations::Connection;
use forebay_admin::{diags, events, status};
use serde_json::json;

use crate::output::Output;

/// Number of events in the bundle.
const EVENTS: usize = 2000;
const EVENTS_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(clap::Args)]
pub struct Arguments {
    /// The file to create; it must not exist [default: forebay-diags-TIME.tar.zst].
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
}

pub async fn run(connection: &Connection, arguments: Arguments, output: &Output) -> anyhow::Result<()> {
    let (cluster, site) = (connection.cluster()?, connection.site());
    // The error about an invalid file may quote a line of it, so it stays out of the bundle.
    let site = site.as_ref().map_err(|_| "site.toml is unreadable or invalid");
    let site = site.and_then(|site| site.as_ref().ok_or("there is no site.toml"));
    let (stager, filter) =
        (site.ok().map(|site| site.stager_client()), events::Filter { limit: EVENTS, ..Default::default() });
    let events = tokio::time::timeout(EVENTS_TIMEOUT, events::list(&cluster, &filter));
    let (status, events, logs) =
        tokio::join!(status::collect(&cluster, stager.as_ref()), events, diags::logs::collect());
    let events = match events {
        Ok(Ok(events)) => json!(events),
        Ok(Err(error)) => json!({ "error": error.to_string() }),
        Err(_) => json!({ "error": "the cluster did not reply in time" }),
    };
    let kernel = std::fs::read_to_string("/proc/version").unwrap_or_default();
    let extra = vec![
        ("events.json", events),
        ("map.json", json!(cluster.known_map().as_deref())),
        ("machine.json", json!({ "forebay": forebay_program::version(), "kernel": kernel.trim() })),
    ];
    let path = arguments.output.unwrap_or_else(|| format!("forebay-diags-{}.tar.zst", status.time_ms / 1000).into());
    let failed = || format!("cannot write {} (choose another file with --output)", path.display());
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path).with_context(failed)?;
    let written = diags::write(file, &status, site, extra, logs).inspect_err(|_| drop(std::fs::remove_file(&path)));
    let files = written.with_context(failed)?;
    let value = json!({ "path": path.to_string_lossy(), "files": files, "health": status.health });
    output.print_line(&value, || format!("wrote {}: {}", path.display(), files.join(", ")));
    Ok(())
}
