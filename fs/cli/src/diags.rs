//! `forebay diags`: writes a support bundle.

use std::fs::OpenOptions;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;

use anyhow::Context;
use forebay_admin::{diags, status};
use forebay_stager::client::StagerClient;
use serde_json::json;

use crate::connect::Connection;
use crate::output::Output;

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
    let status = status::collect(&cluster, site.ok().map(StagerClient::of).as_ref()).await;
    let kernel = std::fs::read_to_string("/proc/version").unwrap_or_default();
    let extra = vec![
        ("map.json", json!(cluster.known_map().as_deref())),
        ("machine.json", json!({ "forebay": forebay_program::version(), "kernel": kernel.trim() })),
    ];
    let path = arguments.output.unwrap_or_else(|| format!("forebay-diags-{}.tar.zst", status.time_ms / 1000).into());
    let failed = || format!("cannot write {} (choose another file with --output)", path.display());
    let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path).with_context(failed)?;
    let written = diags::write(file, &status, site, extra).inspect_err(|_| drop(std::fs::remove_file(&path)));
    let files = written.with_context(failed)?;
    let value = json!({ "path": path.to_string_lossy(), "files": files, "health": status.health });
    output.print(&value, || format!("wrote {}: {}", path.display(), files.join(", ")));
    Ok(())
}
