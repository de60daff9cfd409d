//! Checks of the operating system: the settings that only a site can change, and whose defaults harm Forebay.

use std::path::Path;

use super::{Report, Role};
use crate::command::slurm::below;
use crate::generate::{self, FAILOVER_WRAPPER, UPDATEDB_CONF};
use crate::{Share, SiteConfig};

/// The default of `net.core.somaxconn` since Linux 5.4.
const BACKLOG: u64 = 4096;
const SYSCTL: &str = "in a file in /etc/sysctl.d, then: sysctl --system";

/// The files of a running system.
struct Machine<'a>(&'a Path);

impl Machine<'_> {
    fn read(&self, path: &str) -> Option<String> {
        std::fs::read_to_string(below(self.0, Path::new(path))).ok()
    }

    /// The first number in a file.
    fn number(&self, path: &str) -> Option<u64> {
        self.read(path)?.split_whitespace().next()?.parse().ok()
    }
}

/// Checks the system below `root` for the report's roles. Slurm has so many `nodes`, or 0 if that is unknown.
pub fn check(config: &SiteConfig, root: &Path, nodes: usize, report: &mut Report) {
    let (machine, roles, before) = (Machine(root), report.roles.clone(), report.findings.len());
    if roles.iter().any(|role| !matches!(role, Role::Storage | Role::Controller))
        && machine.read(UPDATEDB_CONF).is_some_and(|text| generate::updatedb_conf(&text) != text)
    {
        let remedy =
            format!("run forebay-site install again, which adds Forebay's types to PRUNEFS in {UPDATEDB_CONF}");
        report.warn("updatedb", "updatedb walks all of Forebay from this host every day", remedy);
    }
    if roles.contains(&Role::Storage) && machine.number("/proc/sys/kernel/io_uring_disabled") == Some(2) {
        let remedy = format!("allow it for root with kernel.io_uring_disabled = 1 {SYSCTL}, and restart forebayd");
        report.warn("io_uring", "io_uring is turned off, so the drives use slower threads", remedy);
    }
    if roles.iter().any(|role| matches!(role, Role::Storage | Role::Controller | Role::Gateway)) {
        check_network(&machine, nodes as u64, report);
    }
    if roles.contains(&Role::Gateway) && machine.number("/sys/fs/selinux/enforce") == Some(1) {
        check_selinux(config, &machine, report);
    }
    if report.findings.len() == before {
        report.pass("machine", "the operating system's settings suit Forebay");
    }
}

fn check_network(machine: &Machine<'_>, nodes: u64, report: &mut Report) {
    if let Some(backlog) = machine.number("/proc/sys/net/core/somaxconn").filter(|backlog| *backlog < BACKLOG) {
        let text = format!("only {backlog} connections can wait, so some are delayed when a large job starts");
        report.warn("network", text, format!("set net.core.somaxconn = {BACKLOG} {SYSCTL}, and restart the daemons"));
    }
    for (family, table) in [("ipv4", "arp_cache"), ("ipv6", "ndisc_cache")] {
        let Some(most) = machine.number(&format!("/proc/sys/net/{family}/neigh/default/gc_thresh3")) else { continue };
        // It has a row of hexadecimal counts for each processor.
        let statistics = machine.read(&format!("/proc/net/stat/{table}")).unwrap_or_default();
        let highest = |name: &str| {
            let column = statistics.lines().next()?.split_whitespace().position(|it| it == name)?;
            let rows = statistics.lines().skip(1);
            rows.filter_map(|row| u64::from_str_radix(row.split_whitespace().nth(column)?, 16).ok()).max()
        };
        let needed = highest("entries").unwrap_or(0).max(if family == "ipv4" { nodes } else { 0 });
        let has_overflowed = highest("table_fulls") > Some(0) && most <= 1024;
        if has_overflowed || needed > most * 3 / 4 {
            let text = format!("the kernel keeps only {most} neighbours, and loses nodes of its subnet beyond that");
            let wanted = 4 * needed.max(most).next_power_of_two();
            let setting = format!("net.{family}.neigh.default.gc_thresh3 = {wanted}");
            report.warn("network", text, format!("here and on every storage host, set {setting} {SYSCTL}"));
        }
    }
}

fn check_selinux(config: &SiteConfig, machine: &Machine<'_>, report: &mut Report) {
    let has_haproxy = machine.read("/etc/haproxy/haproxy.cfg").is_some_and(|text| text.contains("listen forebay-s3"));
    for (is_needed, boolean, effect) in [
        (config.share.iter().any(Share::has_smb), "samba_share_fusefs", "Samba from the mount"),
        (has_haproxy, "haproxy_connect_any", "HAProxy from the gateways' port"),
    ] {
        if is_needed && machine.number(&format!("/sys/fs/selinux/booleans/{boolean}")) == Some(0) {
            report.fail("selinux", format!("SELinux keeps {effect}"), format!("setsebool -P {boolean} on"));
        }
    }
    if machine.read("/etc/keepalived/keepalived.conf").is_some_and(|text| text.contains("/forebay-site failover")) {
        let text = format!("SELinux makes keepalived's check fail unless it runs {FAILOVER_WRAPPER}");
        report.fail("selinux", text, "forebay-site install --role gateway, and follow the steps that it prints");
    }
}

#[cfg(test)]
#[path = "machine_tests.rs"]
mod tests;
