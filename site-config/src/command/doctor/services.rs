//! Checks of Forebay's own services: the storage hosts, the stager, the cold tiers and this node's client.
//!
//! Replies are read as plain JSON, so that a daemon of another release is reported as such and not as malformed.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use forebay_control::{node, stager};
use serde_json::{Value, json};

use super::{RELEASE, Report};
use crate::SiteConfig;
use crate::command::program;

const TIMEOUT: Duration = Duration::from_secs(45);
/// A prefix that need not exist. Probing it tests a tier without listing its contents.
const PROBE_PREFIX: &str = "forebay-doctor";

/// Sends one request to a daemon's socket and returns the reply.
fn call(socket: &Path, version: u32, request: &Value) -> Result<Value, String> {
    let exchange = || -> std::io::Result<Value> {
        let mut stream = UnixStream::connect(socket)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        stream.write_all(format!("{}\n", json!({ "version": version, "request": request })).as_bytes())?;
        let mut line = String::new();
        BufReader::new(stream).read_line(&mut line)?;
        Ok(serde_json::from_str(&line)?)
    };
    exchange().map_err(|error| format!("{}: {error}", socket.display()))
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Why the cluster of this `forebay status` cannot serve jobs.
fn outage(status: &Value) -> Option<&'static str> {
    if status["redundancy"]["unreadable_groups"].as_u64() > Some(0) {
        Some("too few drives are up to read all data")
    } else {
        status["writable_geometry"].is_null().then_some("too few hosts are up to write")
    }
}

/// Checks the storage hosts and the filesystem, and returns the URLs of its cold tiers.
pub fn check_storage(config: &SiteConfig, file: &Path, report: &mut Report) -> Vec<String> {
    let mut forebay = Command::new(config.paths.bin.join("forebay"));
    let printed = program::run(forebay.arg("--site").arg(file).args(["status", "--json"]));
    let status: Value = match printed.and_then(|json| serde_json::from_str(&json).map_err(|error| error.to_string())) {
        Ok(status) => status,
        Err(error) => {
            let remedy = "unless that names a remedy, start forebayd on the storage hosts, \
                          or correct [storage] and [paths] bin in site.toml";
            report.fail("storage", format!("forebay status failed: {error}"), remedy);
            return Vec::new();
        }
    };
    let down: Vec<&str> =
        items(&status["hosts"]).filter(|host| host["up"] != true).map(|host| text(&host["name"])).collect();
    // Every tier would seem broken too, so none is probed.
    if let Some(cause) = outage(&status) {
        let down = if down.is_empty() { String::new() } else { format!("; down: {}", down.join(", ")) };
        report.fail("storage", format!("{cause}{down}"), "bring the hosts and drives back; see forebay alerts");
        return Vec::new();
    }
    if down.is_empty() {
        report.pass("storage", format!("all {} storage hosts are up", items(&status["hosts"]).count()));
    } else {
        report.warn("storage", format!("down: {}", down.join(", ")), "start forebayd there; see forebay status");
    }
    let name = &config.storage.filesystem;
    let Some(filesystem) = items(&status["filesystems"]).find(|fs| text(&fs["name"]) == name) else {
        report.fail("storage", format!("there is no filesystem '{name}'"), format!("forebay fs create {name}"));
        return Vec::new();
    };
    let tiers = items(&status["tiers"]).filter(|tier| tier["fs"] == filesystem["id"]);
    let urls: Vec<String> = tiers.map(|tier| text(&tier["url"]).to_owned()).collect();
    for warning in urls.iter().filter_map(|url| config.tier_access().warning(url)) {
        let (text, remedy) = warning.rsplit_once(": ").unwrap_or((&warning, ""));
        report.warn("access", text, remedy);
    }
    if urls.is_empty() {
        let text = format!("'{name}' has no cold tier, so jobs cannot stage data");
        report.warn("tiers", text, format!("forebay fs tier attach {name} NAME URL"));
    }
    urls
}

/// Runs a user's command, which goes over the network unless the active stager is on this host.
fn reach_stager(config: &SiteConfig, file: &Path) -> Result<(), String> {
    let mut forebay = Command::new(config.paths.bin.join("forebay"));
    match program::run(forebay.arg("--site").arg(file).args(["job", "status", "1"])) {
        Err(error) if !error.contains("E-JOB-UNKNOWN") => Err(error),
        _ => Ok(()),
    }
}

/// Checks that users' commands work on a host without a stager.
pub fn check_commands(config: &SiteConfig, file: &Path, report: &mut Report) {
    match reach_stager(config, file) {
        Ok(()) => report.pass("commands", "forebay job reaches the stager"),
        Err(error) => {
            let remedy = "start forebay-stagerd, and check [remote] in site.toml; munge must run here and on the \
                          stager's host, also with auth/slurm";
            report.fail("commands", format!("forebay job fails: {error}"), remedy);
        }
    }
}

fn stager_runs_here() -> bool {
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    processes.filter_map(|it| std::fs::read(it.path().join("comm")).ok()).any(|name| name == b"forebay-stagerd\n")
}

/// Returns whether the active stager is on this host, and responds.
pub fn check_stager(config: &SiteConfig, file: &Path, report: &mut Report) -> bool {
    match call(&config.socket.stagerd, stager::VERSION, &json!("ping")) {
        Err(_) if reach_stager(config, file).is_ok() => {
            match stager_runs_here() {
                true => report.pass("stager", "it stands by; another host's stager is active"),
                false => {
                    report.warn("stager", "this host has no standby stager", "systemctl enable --now forebay-stagerd")
                }
            }
            return false;
        }
        Ok(reply) if reply["pong"]["slurm_error"].is_string() => {
            let cause = format!("the stager cannot read the job list: {}", text(&reply["pong"]["slurm_error"]));
            report.fail("stager", cause, "run squeue as root; check slurmctld, munge and [slurm] in site.toml");
        }
        Ok(reply) if reply["pong"]["health"]["filesystem_error"].is_string() => {
            let error = text(&reply["pong"]["health"]["filesystem_error"]);
            let remedy = "check the storage hosts, the stager's credential ([storage] key_file) and its export rule";
            report.fail("stager", format!("the stager cannot use its filesystem: {error}"), remedy);
            return false;
        }
        Ok(reply) if reply["pong"]["health"]["access_rules_changed"] == true => {
            let cause = "the stager's site.toml has [[access]] entries that it does not apply, or cannot be loaded";
            report.fail("stager", cause, "on its host: forebay-site check && systemctl restart forebay-stagerd");
        }
        Ok(reply) if reply["pong"]["version"] == RELEASE => {
            report.pass("stager", format!("release {RELEASE} responds"))
        }
        Ok(reply) => {
            let remedy = "install this release's forebay-stagerd, then: systemctl restart forebay-stagerd";
            report.fail("stager", format!("the stager is not of release {RELEASE}: {reply}"), remedy);
        }
        Err(error) => {
            let remedy = "systemctl start forebay-stagerd; until then, jobs with directives stay held";
            report.fail("stager", format!("the stager does not respond on {error}"), remedy);
            return false;
        }
    }
    true
}

/// Has the stager probe a tier from a storage host, as it would for a job's source and destination.
pub fn check_tier(config: &SiteConfig, url: &str, report: &mut Report) {
    let place = format!("{}/{PROBE_PREFIX}/", url.trim_end_matches('/').replace('%', "%%"));
    let probe = |statement: String| -> Result<Value, String> {
        let request = json!({ "check": { "script": format!("#!/bin/sh\n#FOREBAY {statement}\n") } });
        let reply = call(&config.socket.stagerd, stager::VERSION, &request)?;
        let problems = reply["checked"].get("problems").ok_or_else(|| format!("the stager replied {reply}"))?;
        // The probe's prefix is expected to be missing.
        Ok(items(problems).find(|problem| problem["code"] != "E-IN-404").cloned().unwrap_or_default())
    };
    let read = probe(format!("in \"{place}\""));
    let problem =
        read.and_then(|found| if found.is_null() { probe(format!("out out: \"{place}\"")) } else { Ok(found) });
    match problem {
        Ok(Value::Null) => {
            report.pass("tiers", format!("a storage host reaches {url}; forebay alerts tries it from all"))
        }
        Ok(problem) => {
            let cause = format!("{url}: {} ({})", text(&problem["text"]), text(&problem["code"]));
            if problem["code"] == "E-OUT-403" {
                report.warn("tiers", cause, "grant write access if jobs are to deliver results to this tier");
            } else {
                let remedy = "check from every storage host that the bucket or directory exists, and that the tier's \
                              endpoint and credentials are right";
                report.fail("tiers", cause, remedy);
            }
        }
        Err(error) => report.fail("tiers", format!("cannot probe {url}: {error}"), "see the stager's log"),
    }
}

/// Checks this node's client and its mount.
pub fn check_mount(config: &SiteConfig, report: &mut Report) {
    let (mount, filesystem) = (&config.node.mount, &config.storage.filesystem);
    let remount = format!("systemctl restart {}", mount.display());
    let reply = match call(&config.socket.node, node::VERSION, &json!("status")) {
        Ok(reply) => reply,
        Err(_) if config.mount.auto && config.mount.unmount_idle => {
            return report.pass("mount", "not mounted; the Prolog mounts for the next job ([mount] unmount_idle)");
        }
        Err(error) => return report.fail("mount", format!("the client does not respond on {error}"), remount),
    };
    let status = &reply["status"];
    let found = format!("'{}' is mounted at {}", text(&status["filesystem"]), text(&status["mountpoint"]));
    let unreachable: Vec<&str> = items(&status["unreachable_hosts"]).map(text).collect();
    if status["version"] != RELEASE {
        report.fail("mount", format!("the client is not of release {RELEASE}"), format!("install it, then: {remount}"));
    } else if text(&status["filesystem"]) != filesystem || Path::new(text(&status["mountpoint"])) != mount {
        let text = format!("{found}, but site.toml says '{filesystem}' at {}", mount.display());
        report.fail("mount", text, "generate the mount unit again with `forebay-site gen systemd`, and restart it");
    } else if status["guard_missing"] == true {
        let text = format!("{found}, but the client has no guard, so a kill would lose its unsynced work");
        report.fail("mount", text, "see the client's log for the cause; it starts another guard every 5 s");
    } else if !unreachable.is_empty() {
        let text = format!("{found}, but the client cannot reach {}", unreachable.join(", "));
        report.warn("mount", text, "check those hosts, and this node's network");
    } else {
        report.pass("mount", found);
    }
}

#[cfg(test)]
#[path = "services_tests.rs"]
mod tests;
