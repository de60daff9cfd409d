//! `forebay-site failover`: what keepalived runs on a gateway to check it, and to start and stop the shares' servers.

use std::io::ErrorKind;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::anyhow;

use super::{doctor, program};
use crate::{Share, SiteConfig};

/// Less than the timeout that keepalived's generated settings give a check.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Step {
    /// Exit with 1, and print the cause, if this gateway cannot serve the address.
    Check,
    /// The same for its S3 gateway alone.
    CheckS3,
    /// Start the NFS and SMB servers, or restart them.
    Start,
    /// Stop them. If the storage hosts do not answer, also replace the mount.
    Stop,
}

/// Returns false if a check has failed.
pub fn run(step: Step, file: &Path) -> anyhow::Result<bool> {
    let config = SiteConfig::load(file)?;
    let servers = if step == Step::CheckS3 { Vec::new() } else { servers(&config.share) };
    let change = |verb| systemctl(&[&[verb, "--no-block"], &servers[..]].concat()).map_err(|error| anyhow!(error));
    match step {
        Step::Check | Step::CheckS3 => {
            let checked = if step == Step::Check { check(&config, &servers) } else { check_s3(&config) };
            let Err(fault) = checked else { return Ok(true) };
            forebay_program::console::message_lines(&forebay_program::console::printable(&fault));
            return Ok(false);
        }
        _ if servers.is_empty() => {}
        Step::Start => drop(change("restart")?),
        Step::Stop => {
            let was_serving = servers.iter().any(|server| is_running(server));
            change("stop")?;
            // A write that waits in this mount could otherwise overwrite a later one that the next gateway has served.
            let mount = &config.node.mount;
            if was_serving && is_mounted(mount) && check_mount(mount).is_err() {
                replace_mount(&config).map_err(|error| anyhow!("cannot replace {}: {error}", mount.display()))?;
            }
        }
    }
    Ok(true)
}

/// The units of the shares' servers. Debian names Samba's `smbd`, and other distributions `smb`.
fn servers(shares: &[Share]) -> Vec<&'static str> {
    let samba = || if property("smbd", "LoadState") == "not-found" { "smb" } else { "smbd" };
    let nfs = shares.iter().any(Share::has_nfs).then_some("nfs-server");
    nfs.into_iter().chain(shares.iter().any(Share::has_smb).then(samba)).collect()
}

fn check(config: &SiteConfig, servers: &[&str]) -> Result<(), String> {
    let mut needed = Vec::new();
    if config.s3.address().is_some() && property("haproxy", "UnitFileState") == "enabled" {
        needed.push("haproxy");
    }
    // With shares, the address may be meant only for them.
    if let Some(fault) = doctor::misses_shared_address(config).filter(|_| needed.is_empty() && servers.is_empty()) {
        return Err(format!("{fault}: {}", doctor::LISTEN_ON_ALL));
    }
    check_s3(config)?;
    if !servers.is_empty() {
        check_mount(&config.node.mount)?;
        needed.extend(servers.iter().filter(|_| has_address(config)));
    }
    match needed.into_iter().find(|unit| !is_running(unit)) {
        Some(unit) => Err(format!("{unit} is not running: see `systemctl status {unit}`")),
        None => Ok(()),
    }
}

fn check_s3(config: &SiteConfig) -> Result<(), String> {
    doctor::probe_s3(&config.s3).transpose().map(drop).map_err(|error| format!("the S3 gateway is not ready: {error}"))
}

fn has_address(config: &SiteConfig) -> bool {
    let arguments = ["-oneline", "address", "show", "dev", &config.gateways.interface, "to", &config.gateways.address];
    program::run(Command::new("ip").args(arguments)).is_ok_and(|found| !found.is_empty())
}

/// Looks up a name. A client answers that only while its leases are being renewed.
fn check_mount(mount: &Path) -> Result<(), String> {
    let shown = mount.display();
    if !is_mounted(mount) {
        return Err(format!("{shown} is not mounted: see `systemctl status {shown}`"));
    }
    let (name, (sender, receiver)) = (mount.join(".forebay-check"), std::sync::mpsc::channel());
    std::thread::spawn(move || sender.send(std::fs::symlink_metadata(name).map(drop)));
    match receiver.recv_timeout(MOUNT_TIMEOUT) {
        Ok(Err(error)) if error.kind() != ErrorKind::NotFound => Err(format!("{shown}: {error}")),
        Ok(_) => Ok(()),
        Err(_) => Err(format!("{shown} does not answer: check the storage hosts, and this gateway's network")),
    }
}

/// Reads the table of mounts, because `stat` would wait for the client.
fn is_mounted(mount: &Path) -> bool {
    let entry = format!(" {} fuse", mount.to_string_lossy().replace(' ', "\\040"));
    std::fs::read("/proc/self/mounts").is_ok_and(|table| String::from_utf8_lossy(&table).contains(&entry))
}

/// Ends the mount with the requests that its client has not answered, and mounts again once the storage hosts answer.
fn replace_mount(config: &SiteConfig) -> Result<String, String> {
    let mount = &config.node.mount;
    program::run(Command::new(config.paths.bin.join("forebay")).args(["local", "umount", "--force"]).arg(mount))?;
    // A restart of the mount would also restart the servers that are still stopping.
    let script = r#"systemctl stop "$0"; until systemctl start "$0"; do sleep 5; done"#;
    program::run(Command::new("systemd-run").args(["--collect", "/bin/sh", "-c", script]).arg(mount))
}

/// A unit that waits for another to start counts too, as nfs-server waits for nfsdcld.
fn is_running(unit: &str) -> bool {
    ["active", "activating", "reloading"].contains(&&*property(unit, "ActiveState"))
        || !property(unit, "Job").is_empty()
}

/// Returns an empty text if systemd does not answer.
fn property(unit: &str, name: &str) -> String {
    systemctl(&["show", "--value", "--property", name, unit]).unwrap_or_default().trim().to_owned()
}

fn systemctl(arguments: &[&str]) -> Result<String, String> {
    program::run(Command::new("systemctl").args(arguments))
}
