//! What a hook asks of Slurm and the stager after a fault. A healthy node never runs any of this.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use forebay_control::node::{FaultReport, Verdict};
use forebay_site_config::SiteConfig;

use crate::call::Deadline;
use crate::program;

/// Timeout of each call. A hook makes at most three, and Slurm's generated timeouts allow 30 s beyond its budget.
const CALL_TIMEOUT: Duration = Duration::from_secs(9);

/// A job as Slurm's controller knows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct QueuedJob {
    /// Its name in Slurm's commands. The plain id of an array's last task would mean the whole array.
    pub name: String,
    /// Whether it has directives.
    pub has_directives: bool,
}

impl QueuedJob {
    /// Looks up a job with `squeue`.
    pub fn find(site: &SiteConfig, job: u32) -> Result<Self, String> {
        let mut squeue = slurm_command(site, &site.slurm.squeue);
        squeue.args(["--noheader", "--all", "--array", "--states=all"]).arg(format!("--jobs={job}"));
        squeue.arg("--Format=JobID:0|,ArrayJobID:0|,ArrayTaskID:0|,admin_comment:0|");
        let listing = program::run(&mut squeue, Deadline::start(CALL_TIMEOUT))?;
        Self::parse(&listing, job).ok_or_else(|| format!("squeue does not list job {job}"))
    }

    fn parse(listing: &str, job: u32) -> Option<Self> {
        let id = format!("{job}|");
        let mut fields = listing.lines().find_map(|line| line.strip_prefix(&id))?.splitn(3, '|');
        let (array, task, comment) = (fields.next()?, fields.next()?, fields.next()?);
        let name = match (array.parse::<u32>(), task.parse::<u32>()) {
            (Ok(array), Ok(task)) => format!("{array}_{task}"),
            _ => job.to_string(),
        };
        Some(Self { name, has_directives: comment.contains("forebay:") })
    }

    /// Puts the job back in the queue. Slurm refuses that for interactive jobs and after `--no-requeue`.
    pub fn requeue(&self, site: &SiteConfig) -> Result<(), String> {
        let mut scontrol = slurm_command(site, &site.slurm.scontrol);
        program::run(scontrol.args(["requeue", &self.name]), Deadline::start(CALL_TIMEOUT)).map(drop)
    }
}

fn slurm_command(site: &SiteConfig, program: &Path) -> Command {
    let mut command = program::command(program);
    // slurmd sets this variable, also on a node without a slurm.conf of its own. Users can set only SPANK_ variables.
    command.env("SLURM_CONF", std::env::var_os("SLURM_CONF").unwrap_or_else(|| site.slurm.conf.clone().into()));
    command
}

/// Reports a fault to the stager, which decides whether the node is drained. `site_path` is the file that `site` was
/// read from.
pub fn report_fault(site: &SiteConfig, site_path: &Path, report: &FaultReport) -> Result<Verdict, String> {
    let json = serde_json::to_string(report).map_err(|error| error.to_string())?;
    let mut forebay = slurm_command(site, &site.paths.bin.join("forebay"));
    forebay.arg("--site").arg(site_path).args(["job", "node-fault", &json]);
    let reply = program::run(&mut forebay, Deadline::start(CALL_TIMEOUT))?;
    serde_json::from_str(&reply).map_err(|error| format!("the stager's verdict is invalid: {error}"))
}

#[cfg(test)]
#[path = "escalate_tests.rs"]
mod tests;
