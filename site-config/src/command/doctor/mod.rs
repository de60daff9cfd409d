//! `forebay-site doctor`: checks a live installation from this host, and names the remedy for each problem.
//!
//! It changes nothing. Which checks run depends on whether this host is Slurm's controller, a compute node, or neither.

mod block;
mod gateway;
mod kubernetes;
mod machine;
mod scheduler;
mod services;

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde::Serialize;

use crate::SiteConfig;

pub use self::gateway::{LISTEN_ON_ALL, misses_shared_address, probe_s3};

/// The release that all parts of an installation must have.
const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// What a host does in the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Runs slurmctld and the stager.
    Controller,
    /// Runs jobs.
    Node,
    /// Only submits jobs.
    Login,
    /// Serves S3, NFS, SMB or NBD. It needs no Slurm.
    Gateway,
    /// Runs pods with Forebay volumes. It needs no Slurm.
    Kubernetes,
    /// Runs forebayd. It needs no Slurm.
    Storage,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
enum Level {
    Ok,
    Warning,
    Failed,
}

/// The result of one check.
#[derive(Debug, Serialize)]
struct Finding {
    /// The part that was checked. Scripts match these names.
    check: &'static str,
    level: Level,
    text: String,
    /// Empty if the check passed.
    remedy: String,
}

/// The results of all checks.
#[derive(Debug, Serialize)]
pub struct Report {
    /// Whether no check failed. Warnings do not count.
    pub ok: bool,
    roles: Vec<Role>,
    findings: Vec<Finding>,
}

impl Report {
    fn pass(&mut self, check: &'static str, text: impl Into<String>) {
        self.findings.push(Finding { check, level: Level::Ok, text: text.into(), remedy: String::new() });
    }

    fn warn(&mut self, check: &'static str, text: impl Into<String>, remedy: impl Into<String>) {
        self.findings.push(Finding { check, level: Level::Warning, text: text.into(), remedy: remedy.into() });
    }

    fn fail(&mut self, check: &'static str, text: impl Into<String>, remedy: impl Into<String>) {
        self.ok = false;
        self.findings.push(Finding { check, level: Level::Failed, text: text.into(), remedy: remedy.into() });
    }

    /// Formats one line per finding, each problem followed by its remedy.
    pub fn text(&self) -> String {
        let mut out = String::new();
        for Finding { check, level, text, remedy } in &self.findings {
            let level = match level {
                Level::Ok => "ok",
                Level::Warning => "warning",
                Level::Failed => "FAILED",
            };
            out += &format!("{level:<8}{check:<12}{}\n", text.replace(char::is_control, " "));
            if !remedy.is_empty() {
                out += &format!("{:<20}remedy: {}\n", "", remedy.replace(char::is_control, " "));
            }
        }
        let count = |level| self.findings.iter().filter(|finding| finding.level == level).count();
        out + &format!("failed: {}, warnings: {}\n", count(Level::Failed), count(Level::Warning))
    }
}

/// Runs the checks for `roles`, or for the roles that Slurm gives this host if that is empty. `file` is `site.toml`.
pub fn examine(config: &SiteConfig, file: &Path, roles: Vec<Role>) -> Report {
    let mut report = Report { ok: true, roles, findings: Vec::new() };
    if report.roles.contains(&Role::Gateway) {
        gateway::check(config, &mut report);
    }
    if report.roles.contains(&Role::Kubernetes) {
        kubernetes::check(config, &mut report);
    }
    let needs_no_slurm = |role: &Role| matches!(role, Role::Gateway | Role::Kubernetes | Role::Storage);
    let has_slurm = report.roles.is_empty() || !report.roles.iter().all(needs_no_slurm);
    let nodes = if has_slurm { scheduler::check(config, &mut report) } else { 0 };
    machine::check(config, Path::new("/"), nodes, &mut report);
    if !has_slurm {
        return report;
    }
    let (is_controller, is_node) = (report.roles.contains(&Role::Controller), report.roles.contains(&Role::Node));
    if is_node {
        check_hook(config, "prolog", &mut report);
    }
    if is_node || is_controller {
        check_hook(config, "epilog", &mut report);
        check_key(&config.storage.key_file, &mut report);
        let tiers = services::check_storage(config, file, &mut report);
        if is_controller && services::check_stager(config, file, &mut report) {
            tiers.iter().for_each(|url| services::check_tier(config, url, &mut report));
        }
    }
    if !is_controller && !report.roles.is_empty() && config.remote.enabled {
        services::check_commands(config, file, &mut report);
    }
    if is_node {
        services::check_mount(config, &mut report);
    }
    report
}

fn check_hook(config: &SiteConfig, name: &str, report: &mut Report) {
    let path = config.paths.libexec.join(name);
    let shown = path.display();
    match path.metadata() {
        Ok(found) if found.is_file() && found.permissions().mode() & 0o111 != 0 => {
            report.pass("hooks", format!("{shown} is installed"));
        }
        Ok(_) => report.fail("hooks", format!("{shown} is not executable"), format!("chmod 755 {shown}")),
        Err(error) => report.fail("hooks", format!("{shown}: {error}"), format!("install forebay-{name} as {shown}")),
    }
}

fn check_key(path: &Path, report: &mut Report) {
    let shown = path.display();
    match std::fs::File::open(path).and_then(|file| file.metadata()) {
        Ok(found) if found.permissions().mode() & 0o077 == 0 => report.pass("key", format!("{shown} is private")),
        Ok(_) => report.fail("key", format!("other users have access to {shown}"), format!("chmod 600 {shown}")),
        Err(error) => {
            report.fail(
                "key",
                format!("{shown}: {error}"),
                "run as root, and copy this host's credential or the cluster key to this path",
            );
        }
    }
}
