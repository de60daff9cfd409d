//! Checks of a gateway: the S3 and NBD servers, and the mount and the servers of the shares.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::process::Command;

use super::{Report, block, check_key, services};
use crate::command::program;
use crate::{S3, Share, SiteConfig, generate};

const INSTALL: &str = "forebay-site install --role gateway";
pub const LISTEN_ON_ALL: &str = "set the address in [s3] listen to 0.0.0.0, or to [::] for IPv6";

pub fn check(config: &SiteConfig, report: &mut Report) {
    let images = block::instances();
    if config.s3.address().is_none() && config.share.is_empty() && images.is_empty() {
        let remedy = "set [s3] listen, add a [[share]], or write /etc/forebay/block-NAME.env";
        return report.fail("gateway", "site.toml gives it nothing to serve", remedy);
    }
    check_key(&config.storage.key_file, report);
    check_s3(&config.s3, report);
    if let Some(fault) = misses_shared_address(config) {
        report.warn("s3", fault, format!("{LISTEN_ON_ALL}, unless clients use HAProxy's port"));
    }
    block::check(config, &images, report);
    if config.share.is_empty() {
        return;
    }
    services::check_mount(config, report);
    let is_mounted = check_export_option(config, report);
    for share in config.share.iter().filter(|_| is_mounted) {
        let path = config.node.mount.join(share.path.trim_start_matches('/'));
        if !path.is_dir() {
            report.fail(
                "shares",
                format!("share '{}' has no directory", share.name),
                format!("mkdir {}", path.display()),
            );
        }
    }
    if config.share.iter().any(Share::has_nfs) {
        check_file("nfs", "/etc/exports.d/forebay.exports", &generate::exports(config, &config.share), report);
        if std::fs::read_to_string("/proc/sys/fs/leases-enable").is_ok_and(|value| value.trim() != "0") {
            let text = "nfsd may grant delegations, which hide the changes of other nodes";
            report.fail("nfs", text, format!("{INSTALL}, then: sysctl --system"));
        }
        if std::fs::read_to_string("/proc/fs/nfsd/threads").map_or(true, |count| count.trim() == "0") {
            report.warn("nfs", "nfsd is not running", "systemctl start nfs-server, unless another gateway is active");
        }
    }
    if config.share.iter().any(Share::has_smb) {
        check_file("smb", "/etc/samba/forebay.conf", &generate::smb_conf(config, &config.share), report);
        let loaded = program::run(Command::new("testparm").arg("--suppress-prompt")).unwrap_or_default();
        if let Some(share) = config.share.iter().find(|it| it.has_smb() && !loaded.contains(&format!("[{}]", it.name)))
        {
            let remedy = "install Samba, and add `include = /etc/samba/forebay.conf` at the end of smb.conf";
            report.fail("smb", format!("Samba does not have share '{}'", share.name), remedy);
        }
    }
}

/// Returns the address of this host's S3 gateway if that is ready, and `None` if the site has none.
pub fn probe_s3(s3: &S3) -> Option<Result<SocketAddr, String>> {
    let mut address = s3.address()?;
    if address.ip().is_unspecified() {
        address.set_ip(if address.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() });
    }
    let url = format!("{}://{address}/-/ready", if s3.plain_http { "http" } else { "https" });
    // The certificate is for the name that clients use, and the request carries no secret.
    let flags = ["--silent", "--show-error", "--fail", "--insecure", "--noproxy", "*", "--max-time", "10"];
    let answer = program::run(Command::new("curl").args(flags).arg(&url));
    Some(answer.map(|_| address).map_err(|error| format!("{url}: {error}")))
}

/// Returns the fault if the S3 gateway does not listen on the address that keepalived moves.
pub fn misses_shared_address(site: &SiteConfig) -> Option<String> {
    let (own, shared) = (site.s3.address()?, site.gateways.address.parse::<IpAddr>().ok()?);
    (!site.s3.listens_at(shared))
        .then(|| format!("the S3 gateway listens on {own}, and so not on the shared address {shared}"))
}

fn check_s3(s3: &S3, report: &mut Report) {
    match probe_s3(s3) {
        None => return,
        Some(Ok(address)) => report.pass("s3", format!("the gateway at {address} is ready")),
        Some(Err(error)) => report.fail("s3", error, "systemctl start forebay-s3, and see its log"),
    }
    if s3.plain_http {
        report.warn(
            "s3",
            "data crosses the network in clear text",
            "remove [s3] plain_http, and install a certificate",
        );
    }
}

/// The kernel does not list the option, so this reads the arguments of the client. Returns whether there is a client.
fn check_export_option(config: &SiteConfig, report: &mut Report) -> bool {
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let lines = processes.filter_map(|process| std::fs::read_to_string(process.path().join("cmdline")).ok());
    let is_client = |line: &String| line.split('\0').any(|argument| Path::new(argument) == config.node.mount);
    let clients: Vec<String> = lines.filter(is_client).collect();
    if clients.is_empty() {
        return false;
    }
    let has_it = clients.iter().any(|line| line.split(['\0', ',']).any(|word| word == "export"));
    match has_it {
        true => report.pass("shares", "the mount has the option export"),
        false => {
            let text = "the mount lacks the option export, so acknowledged changes can be lost";
            report.fail("shares", text, format!("{INSTALL}, then restart the mount"));
        }
    }
    true
}

fn check_file(check: &'static str, path: &str, wanted: &str, report: &mut Report) {
    match std::fs::read_to_string(path).is_ok_and(|found| found == wanted) {
        true => report.pass(check, format!("{path} agrees with site.toml")),
        false => report.fail(check, format!("{path} is missing, or differs from site.toml"), INSTALL),
    }
}
