//! `forebay fs tier`: cold tiers of filesystems.

mod detach;
mod usage;

use std::path::{Path, PathBuf};

use anyhow::bail;
use clap::Subcommand;
use forebay_types::TierId;
use forebay_wire::cluster::{AdminRequest, AttachTier, ClusterReply, TierCredentials};
use forebay_wire::stager::{StagerReply, StagerRequest, TierStatus};
use serde_json::json;

use crate::connect::Connection;
use crate::error::UsageError;
use crate::output::{Output, table};

#[derive(Subcommand)]
pub enum Command {
    /// Attach an object store, or a directory that every storage host sees at the same path.
    Attach {
        /// The filesystem.
        fs: String,
        /// A name for the tier.
        name: String,
        /// Its root: s3://bucket/prefix or file:///absolute/directory.
        url: String,
        /// For s3: the endpoint URL, such as https://s3.example.org [default: the region's endpoint].
        #[arg(long, default_value = "")]
        endpoint: String,
        /// For s3: the region.
        #[arg(long, default_value = "us-east-1")]
        region: String,
        /// For s3: file with the lines access_key=... and secret_key=..., readable by its owner only.
        #[arg(long, value_name = "FILE")]
        credentials: Option<PathBuf>,
        /// Take the id of a detached tier, which 'forebay fs tier usage' shows [default: the id that this URL had].
        #[arg(long)]
        id: Option<u32>,
    },
    /// Detach a tier that no file, job or transfer needs any more.
    Detach {
        /// The filesystem.
        fs: String,
        /// The tier's name.
        name: String,
        /// Detach it even if it is needed: files with bytes in it are unreadable until it is attached again.
        #[arg(long)]
        force: bool,
    },
    /// Show how many files have bytes only in each tier, detached tiers included.
    Usage {
        /// The filesystem.
        fs: String,
    },
    /// List the tiers of a filesystem.
    List {
        /// The filesystem.
        fs: String,
    },
}

pub async fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<()> {
    if let Command::List { fs } = &command
        && let Some(StagerReply::Tiers(tiers)) = connection.ask_without_key(fs, StagerRequest::Tiers)?
    {
        show(fs, &tiers, output);
        return Ok(());
    }
    let cluster = connection.cluster()?;
    match command {
        Command::Attach { fs, name, url, endpoint, region, credentials, id } => {
            let credentials =
                credentials.map_or_else(|| Ok(TierCredentials::default()), |file| read_credentials(&file))?;
            let tier = AttachTier { fs, name: name.clone(), url: url.clone(), endpoint, region, credentials };
            let request = match id {
                Some(id) => AdminRequest::ReattachTier { id: TierId(id), tier },
                None => AdminRequest::AttachTier(tier),
            };
            let ClusterReply::Tier { tier, .. } = cluster.administer(request).await? else {
                bail!("unexpected reply from the cluster to AttachTier");
            };
            let warning = connection.open_tier_warning(&url);
            let value = json!({ "id": tier.0, "name": name, "url": url, "warning": warning });
            output.print(&value, || format!("tier '{name}' attached: {url}"));
            if let Some(warning) = warning.filter(|_| !output.is_json()) {
                eprintln!("forebay: warning: {warning}");
            }
        }
        Command::Usage { fs } => {
            let fs = connection.filesystem(&fs).await?;
            let shown = usage::show(&fs, output).await;
            fs.abandon().await;
            shown?;
        }
        Command::Detach { fs, name, force } => {
            if force {
                cluster.administer(AdminRequest::DetachTier { fs, name: name.clone() }).await?;
            } else {
                let fs = connection.filesystem(&fs).await?;
                let detached = detach::if_unused(&fs, &name).await;
                fs.abandon().await;
                detached?;
            }
            output.print(&json!({ "name": name }), || format!("tier '{name}' detached"));
        }
        Command::List { fs } => {
            let map = cluster.current_map().await?;
            let Some(entry) = map.filesystem(&fs) else {
                let have: Vec<&str> = map.filesystems.iter().map(|fs| fs.name.as_str()).collect();
                return Err(UsageError::UnknownFilesystem { fs, have: have.join(", ") }.into());
            };
            let tiers = map.tiers.iter().filter(|tier| tier.fs == entry.id);
            let tiers = tiers.map(|tier| TierStatus { id: tier.id.0, name: tier.name.clone(), url: tier.url.clone() });
            show(&fs, &tiers.collect::<Vec<_>>(), output);
        }
    }
    Ok(())
}

fn show(fs: &str, tiers: &[TierStatus], output: &Output) {
    output.print(&json!(tiers), || match tiers {
        [] => format!("filesystem '{fs}' has no cold tier"),
        all => table(&all.iter().map(|tier| vec![tier.name.clone(), tier.url.clone()]).collect::<Vec<_>>()),
    });
}

/// Reads a credentials file, refusing one that others can read.
fn read_credentials(file: &Path) -> anyhow::Result<TierCredentials> {
    use std::os::unix::fs::PermissionsExt;
    let shown = file.display().to_string();
    let unusable = |reason: String| UsageError::Credentials { file: shown.clone(), reason };
    let unreadable = |error: std::io::Error| unusable(format!("cannot be read: {error}"));
    let meta = std::fs::metadata(file).map_err(unreadable)?;
    if meta.permissions().mode() & 0o077 != 0 {
        return Err(unusable(format!("can be read by others: chmod 600 {shown}")).into());
    }
    let text = std::fs::read_to_string(file).map_err(unreadable)?;
    let mut credentials = TierCredentials::default();
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.split_once('=').map(|(key, value)| (key.trim(), value.trim())) {
            Some(("access_key", value)) => credentials.access_key = value.into(),
            Some(("secret_key", value)) => credentials.secret_key = value.into(),
            _ => return Err(unusable("has a line that is neither access_key=... nor secret_key=...".into()).into()),
        }
    }
    if credentials.access_key.is_empty() || credentials.secret_key.is_empty() {
        return Err(unusable("lacks access_key=... or secret_key=...".into()).into());
    }
    Ok(credentials)
}
