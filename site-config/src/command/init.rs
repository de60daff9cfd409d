//! `forebay-site init`: writes a starting `site.toml`.

use std::fs::{self, OpenOptions, Permissions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::PermissionsExt;

use anyhow::{Context, bail};

use crate::SiteConfig;

const EXAMPLE: &str = include_str!("../../site.example.toml");
const DEFAULT_PORT: u16 = 7440;

#[derive(clap::Args)]
pub struct Arguments {
    /// Slurm's ClusterName.
    #[arg(long, value_name = "NAME")]
    pub cluster: String,
    /// Some of the storage hosts, separated by commas. The default port is 7440.
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',', required = true)]
    pub hosts: Vec<String>,
    /// The filesystem that compute nodes mount.
    #[arg(long, value_name = "NAME", default_value = "scratch")]
    pub filesystem: String,
    /// The file to write [default: $FOREBAY_SITE, or /etc/forebay/site.toml].
    #[arg(long, value_name = "FILE")]
    pub file: Option<std::path::PathBuf>,
}

pub fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let path = write(arguments)?;
    crate::program::print(&format!("wrote {}; review it, then run `forebay-site install`\n", path.display()))
}

/// Writes the file, and returns its path.
pub fn write(arguments: &Arguments) -> anyhow::Result<std::path::PathBuf> {
    let path = arguments.file.clone().unwrap_or_else(SiteConfig::default_path);
    let text = starting_file(arguments);
    SiteConfig::parse(&text, &path).context("nothing was written; correct --cluster, --hosts or --filesystem")?;
    let cannot_write = || format!("cannot write {}", path.display());
    if let Some(folder) = path.parent() {
        fs::create_dir_all(folder).with_context(cannot_write)?;
    }
    let mut file = match OpenOptions::new().write(true).create_new(true).open(&path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            bail!("{} exists already; edit it, or name another file with --file", path.display())
        }
        opened => opened.with_context(cannot_write)?,
    };
    // Every user's `forebay job` reads the file, whatever root's umask is.
    file.set_permissions(Permissions::from_mode(0o644)).with_context(cannot_write)?;
    file.write_all(text.as_bytes()).with_context(cannot_write)?;
    Ok(path)
}

/// Returns `HOST:PORT`.
pub fn with_port(host: &str) -> String {
    if host.contains(':') && !host.ends_with(']') { host.into() } else { format!("{host}:{DEFAULT_PORT}") }
}

/// Returns the example file with the site's values, and with its sample access rules as comments.
fn starting_file(arguments: &Arguments) -> String {
    let hosts: Vec<String> = arguments.hosts.iter().map(|host| with_port(host)).collect();
    let values: [(&str, toml::Value); 3] = [
        ("name = ", arguments.cluster.as_str().into()),
        ("hosts = ", hosts.into()),
        ("filesystem = ", arguments.filesystem.as_str().into()),
    ];
    let (mut text, mut in_sample) = (String::new(), false);
    for line in EXAMPLE.lines() {
        if line.starts_with('[') {
            in_sample = line.starts_with("[[");
        }
        text += &match values.iter().find(|(key, _)| line.starts_with(key)) {
            _ if in_sample && !line.is_empty() && !line.starts_with('#') => format!("#   {line}\n"),
            Some((key, value)) => {
                let comment = line[key.len()..].split_once('#').map_or("", |(_, comment)| comment);
                format!("{:<43} #{comment}\n", format!("{}{value}", key.trim_start_matches("# ")))
            }
            None => format!("{line}\n"),
        };
    }
    text
}
