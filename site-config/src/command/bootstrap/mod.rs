//! `forebay-site bootstrap`: turns machines into a cluster. Cloud templates and Ansible call it, and have no logic.
//!
//! Each step first looks whether it is needed, so a second run changes nothing and a failed one can be repeated.

mod cluster;
mod host;

use std::net::{IpAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use forebay_types::Geometry;

use super::init;
use crate::SiteConfig;

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("store").multiple(true))]
pub struct Arguments {
    /// All storage hosts, separated by commas and in the same order on each. This machine is one of them.
    #[arg(long, value_name = "HOST[:PORT]", value_delimiter = ',', required = true)]
    peers: Vec<String>,
    /// This machine's drives: empty block devices, with wildcards in the last name. For a trial, a new FILE:SIZE.
    #[arg(long, value_name = "GLOB")]
    drives: PathBuf,
    /// The cluster's name.
    #[arg(long, default_value = "forebay")]
    name: String,
    /// The erasure code.
    #[arg(long, value_name = "K+M", default_value = "4+2")]
    ec: Geometry,
    /// The number of metadata shards.
    #[arg(long, default_value_t = 64)]
    shards: u16,
    /// The filesystem to create.
    #[arg(long, value_name = "NAME", default_value = "scratch")]
    filesystem: String,
    /// Attach this cold tier, under the name cold.
    #[arg(long, value_name = "URL", group = "store")]
    tier: Option<String>,
    /// Create the filesystem from this uploaded snapshot.
    #[arg(long, value_name = "LOCATOR", group = "store")]
    download: Option<String>,
    /// Have the first peer upload a snapshot to the tier at this interval, as in 6h.
    #[arg(long, value_name = "DURATION", requires = "tier", value_parser = interval)]
    upload_every: Option<u64>,
    /// Also mount the filesystem on this machine.
    #[arg(long)]
    mount: bool,
    /// How long to wait for the other peers, in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 1800)]
    timeout: u32,
    /// Flags of 'forebay fs tier attach' for the tier and the download, as in: -- --provider instance.
    #[arg(last = true, value_name = "STORE-FLAG", requires = "store")]
    store_flags: Vec<String>,
}

fn interval(text: &str) -> Result<u64, String> {
    let seconds = forebay_directive::parse_duration_s(text).map_err(|error| error.to_string())?;
    if seconds >= 60 { Ok(seconds) } else { Err("give at least 1m".into()) }
}

/// One run.
struct Run<'a> {
    given: &'a Arguments,
    config: SiteConfig,
    /// Each with its port.
    peers: Vec<String>,
    /// This machine's entry in `peers`.
    own: String,
    until: Instant,
    changes: usize,
}

impl Run<'_> {
    fn changed(&mut self, what: impl std::fmt::Display) -> anyhow::Result<()> {
        self.changes += 1;
        crate::program::print(&format!("{}\n", forebay_program::console::printable(&what.to_string())))
    }
}

/// Reports an argument that has no effect, because an earlier run or an administrator has chosen otherwise.
fn warn_unapplied(flag: &str, reason: impl std::fmt::Display) {
    forebay_program::console::message(format_args!("warning: {flag} is not applied: {reason}"));
}

/// Whether an interface of this machine has an address. Binding it would prove nothing under `ip_nonlocal_bind`, which
/// gateways often have.
pub fn is_own(address: IpAddr) -> bool {
    let mut own = nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|interface| interface.address);
    address.is_loopback()
        || own.any(|it| match address {
            IpAddr::V4(wanted) => it.as_sockaddr_in().is_some_and(|it| it.ip() == wanted),
            IpAddr::V6(wanted) => it.as_sockaddr_in6().is_some_and(|it| it.ip() == wanted),
        })
}

pub fn run(given: &Arguments) -> anyhow::Result<()> {
    let peers: Vec<String> = given.peers.iter().map(|peer| init::with_port(peer.trim())).collect();
    let is_here = |peer: &&String| peer.to_socket_addrs().is_ok_and(|mut all| all.any(|it| is_own(it.ip())));
    let own: Vec<&String> = peers.iter().filter(is_here).collect();
    ensure!(own.len() == 1, "--peers has {} addresses of this machine: list each storage host once", own.len());
    let (ec, needed) = (given.ec, given.ec.width().max(2 * usize::from(given.ec.parity) + 1));
    ensure!(peers.len() >= needed, "--ec {ec} needs {needed} peers: list more, or choose a smaller code");
    if !given.store_flags.is_empty() {
        cluster::check_store_flags(&given.store_flags)?;
    }
    let (own, path, drives) = (own[0].clone(), SiteConfig::default_path(), host::find_drives(&given.drives)?);
    let is_new = !path.exists();
    if is_new {
        let (cluster, filesystem) = (given.name.clone(), given.filesystem.clone());
        init::write(&init::Arguments { cluster, hosts: peers.clone(), filesystem, file: None })?;
    }
    let config = SiteConfig::load(&path)?;
    let (name, filesystem, key) = (&config.cluster.name, &config.storage.filesystem, &config.storage.key_file);
    ensure!(
        (name, filesystem) == (&given.name, &given.filesystem),
        "{} is for cluster '{name}' and filesystem '{filesystem}': give those, or remove the file",
        path.display()
    );
    let remedy = "make one with 'forebay cluster keygen', and install the same on every peer";
    key.metadata().with_context(|| format!("there is no cluster key at {}: {remedy}", key.display()))?;
    let until = Instant::now() + Duration::from_secs(given.timeout.into());
    let mut run = Run { given, config, peers, own, until, changes: 0 };
    if is_new {
        run.changed(format_args!("wrote {}", path.display()))?;
    }
    run.start_daemon(&drives)?;
    run.join_cluster()?;
    if given.mount {
        run.start_mount()?;
    }
    if let Some(seconds) = given.upload_every.filter(|_| run.own == run.peers[0]) {
        run.start_uploads(seconds)?;
    }
    crate::program::print(&format!("cluster '{}' is ready; changes: {}\n", given.name, run.changes))
}
