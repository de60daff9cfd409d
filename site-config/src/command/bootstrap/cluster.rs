//! The steps in the cluster. The first peer makes them, and the others wait for their result.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, bail, ensure};
use serde_json::Value;

use super::{Run, warn_unapplied};
use crate::command::program::one_line;

/// Exists from the start of a download to its end. Its filesystem appears before that.
const DOWNLOADING: &str = "/var/lib/forebay/bootstrap-download";
const POLL_EVERY: Duration = Duration::from_secs(1);

/// The `forebay` that was installed with this program.
pub fn command_line() -> anyhow::Result<PathBuf> {
    Ok(std::env::current_exe().context("cannot find this program's directory")?.with_file_name("forebay"))
}

/// Runs `forebay --json`. It limits its own waits, and a download may take hours.
fn forebay(words: &[&str], more: &[String]) -> anyhow::Result<Value> {
    let mut command = Command::new(command_line()?);
    let done =
        command.arg("--json").args(words).args(more).stdin(Stdio::null()).output().context("cannot run forebay")?;
    ensure!(done.status.success(), "{}", one_line(&String::from_utf8_lossy(&done.stderr)));
    Ok(serde_json::from_slice(&done.stdout).unwrap_or_default())
}

/// Lets the command line parse the store's flags, and nothing more.
pub fn check_store_flags(flags: &[String]) -> anyhow::Result<()> {
    let words = [flags, &["--help".into()]].concat();
    forebay(&["fs", "tier", "attach", "name", "cold", "url"], &words).map(drop).context("the flags after --")
}

fn has(list: &Value, is_it: impl Fn(&Value) -> bool) -> bool {
    list.as_array().is_some_and(|all| all.iter().any(is_it))
}

impl Run<'_> {
    /// Repeats a step until it succeeds or the time is up.
    fn retry<T>(&mut self, what: &str, step: impl Fn(&mut Self) -> anyhow::Result<T>) -> anyhow::Result<T> {
        loop {
            match step(self) {
                Ok(value) => return Ok(value),
                Err(error) if Instant::now() >= self.until => {
                    bail!("{what} within {} s: {error:#}", self.given.timeout)
                }
                // Other machines do not announce that they have started.
                Err(_) => std::thread::sleep(POLL_EVERY),
            }
        }
    }

    /// `cluster create` refuses hosts that are in a cluster, and resumes if it was interrupted. So it never makes a second.
    fn form(&mut self) -> anyhow::Result<Value> {
        let (given, ec, shards) = (self.given, self.given.ec.to_string(), self.given.shards.to_string());
        let created =
            forebay(&["cluster", "create", "--name", &given.name, "--ec", &ec, "--shards", &shards], &self.peers);
        if created.is_ok() {
            self.changed(format_args!("created cluster '{}'", given.name))?;
        }
        forebay(&["status"], &[]).map_err(|error| created.err().unwrap_or(error))
    }

    fn create_filesystem(&mut self, status: &Value) -> anyhow::Result<()> {
        let (given, marker) = (self.given, Path::new(DOWNLOADING));
        let exists = has(&status["filesystems"], |fs| fs["name"] == *given.filesystem);
        if let Some(code) = status["geometry"].as_str().filter(|code| *code != given.ec.to_string()) {
            warn_unapplied("--ec", format_args!("the cluster was created with {code}"));
        }
        for peer in self.peers.iter().filter(|peer| !has(&status["hosts"], |host| host["address"] == **peer)) {
            warn_unapplied("--peers", format_args!("{peer} is no host of the cluster; see 'forebay cluster host add'"));
        }
        let is_attached = |url: &String| has(&status["tiers"], |tier| tier["url"] == url.trim_end_matches('/'));
        if !self.missing_tier(status) && given.tier.as_ref().is_some_and(|url| !is_attached(url)) {
            warn_unapplied("--tier", "the tier cold has another URL; see 'forebay fs tier list'");
        }
        match &given.download {
            Some(locator) if !exists || marker.exists() => {
                std::fs::write(marker, "").with_context(|| format!("cannot write {DOWNLOADING}"))?;
                forebay(&["fs", "download", &given.filesystem, locator], &given.store_flags).context("--download")?;
                std::fs::remove_file(marker).with_context(|| format!("cannot remove {DOWNLOADING}"))?;
                self.changed(format_args!("downloaded filesystem '{}'", given.filesystem))?;
            }
            None if !exists => {
                forebay(&["fs", "create", &given.filesystem], &[])?;
                self.changed(format_args!("created filesystem '{}'", given.filesystem))?;
            }
            Some(_) => warn_unapplied("--download", format_args!("filesystem '{}' exists", given.filesystem)),
            None => {}
        }
        if let Some(url) = given.tier.as_ref().filter(|_| self.missing_tier(status)) {
            forebay(&["fs", "tier", "attach", &given.filesystem, "cold", url], &given.store_flags).context("--tier")?;
            self.changed(format_args!("attached tier {url}"))?;
        }
        Ok(())
    }

    fn missing_tier(&self, status: &Value) -> bool {
        let is_ours =
            |id: &Value| has(&status["filesystems"], |fs| fs["id"] == *id && fs["name"] == *self.given.filesystem);
        self.given.tier.is_some() && !has(&status["tiers"], |tier| tier["name"] == "cold" && is_ours(&tier["fs"]))
    }

    fn need_ready(&mut self) -> anyhow::Result<()> {
        let status = forebay(&["status"], &[])?;
        let is_member = has(&status["hosts"], |host| host["address"] == *self.own && host["up"] == true);
        ensure!(
            is_member,
            "it has no host {} that is up; add a machine that replaces one with 'forebay cluster host add'",
            self.own
        );
        let is_complete =
            has(&status["filesystems"], |fs| fs["name"] == *self.given.filesystem) && !self.missing_tier(&status);
        is_complete
            .then_some(())
            .ok_or_else(|| anyhow!("{} has not created the filesystem and its tier", self.peers[0]))
    }

    pub(super) fn join_cluster(&mut self) -> anyhow::Result<()> {
        if self.own == self.peers[0] {
            let status = self.retry("the cluster has not formed", Self::form)?;
            self.create_filesystem(&status)?;
        }
        self.retry("the cluster is not ready", Self::need_ready)
    }
}
