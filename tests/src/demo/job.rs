//! The demo's job: submission, the wait for its data, its end, and the check of its results.

use std::time::Duration;

use serde_json::Value;

use super::cold::ColdTier;
use super::record::{JobRecord, checks};
use super::screen::{Screen, size};
use super::verify;
use crate::error::{Context, LabError};
use crate::lab::Lab;
use crate::node::User;
use crate::site::Site;
use crate::wait;

/// Pause between two checks of the job. Each check starts several programs, which take CPU time from the cluster.
pub(super) const POLL: Duration = Duration::from_millis(400);
const WAITS: Duration = Duration::from_secs(300);
const RUNS: Duration = Duration::from_secs(300);
const DELIVERED: Duration = Duration::from_secs(180);
const RELEASED: Duration = Duration::from_secs(60);

/// The environment in which the demo's jobs run.
pub struct Stage<'a> {
    pub lab: &'a Lab,
    pub site: &'a Site,
    pub cold: &'a ColdTier,
    /// Where to print.
    pub screen: &'a Screen,
}

impl Stage<'_> {
    /// Submits a batch script as alice and returns the job ID.
    pub fn submit(&self, script: &str) -> Result<u32, LabError> {
        self.site.slurm.wait_idle(RUNS)?;
        let id = self.site.slurm.submit(&User::alice(), script, &[])?;
        self.screen.note(&format!("alice submits job {id}"));
        Ok(id)
    }

    /// Waits until the job is no longer pending, and checks that no node is allocated meanwhile.
    pub fn watch_pending(&self, id: u32, record: &mut JobRecord) -> Result<(), LabError> {
        wait::until_every(POLL, &format!("job {id} has its data and starts"), WAITS, || {
            // Check the nodes first: a job that is still pending afterwards held no node at that time.
            let taken = self.taken_nodes()?;
            let job = self.site.slurm.job(id)?;
            if job.state() != "PENDING" {
                return Ok(wait::Seen::Yes(()));
            }
            if !taken.is_empty() {
                return Err(LabError::Slurm(format!("job {id} waits for its data, and yet nodes are taken: {taken}")));
            }
            record.pending_samples += 1;
            let comment = self.queue_comment(id)?;
            let status = self.site.status(id).unwrap_or_default();
            let line = format!("squeue: {} {} | {comment}", job.state(), job.reason());
            for line in [line, status_line(&status)] {
                if !line.is_empty() && !record.pending_comments.contains(&line) {
                    record.pending_comments.push(line);
                }
            }
            if status["phase"] == "WAIT_USER" {
                return Err(LabError::Slurm(format!("job {id} waits for its user: {comment}")));
            }
            let (ready, bytes) = ready_bytes(&status);
            self.screen.progress(ready, bytes, "recalled");
            Ok(wait::Seen::NotYet(format!("{comment}\n{status}")))
        })?;
        self.screen.note(&format!("job {id} starts; no node was allocated while it waited"));
        Ok(())
    }

    /// Waits for the job to end and reads its tasks' counts.
    pub fn await_end(&self, id: u32, record: &mut JobRecord) -> Result<(), LabError> {
        let job = wait::until_every(POLL, &format!("job {id} has ended"), RUNS, || {
            let job = self.site.slurm.job(id)?;
            Ok(if job.is_over() { wait::Seen::Yes(job) } else { wait::Seen::NotYet(job.text) })
        })?;
        record.job = id;
        record.state = job.state().to_owned();
        let output = self.lab.shared().join(format!("job-{id}.out"));
        let said = std::fs::read_to_string(&output).context(|| format!("read {}", output.display()))?;
        record.checks = checks(&said);
        if job.state() != "COMPLETED" || record.checks.len() != 2 {
            return Err(LabError::Slurm(format!("job {id} failed; its output:\n{said}\n{}", job.text)));
        }
        for check in &record.checks {
            let (node, files, bytes, errors) = (&check.node, check.files, size(check.bytes), check.checksum_errors);
            self.screen.note(&format!("{node} read {files} files ({bytes}) in each epoch; {errors} checksum errors"));
        }
        Ok(())
    }

    /// Waits until the job's results are delivered, verifies them, and waits until its scratch is removed.
    pub fn await_results(&self, record: &mut JobRecord) -> Result<(), LabError> {
        let id = record.job;
        let timeout = DELIVERED.as_secs().to_string();
        let wait = self.site.job(&User::root(), &["wait", &id.to_string(), "--for", "out", "--timeout", &timeout])?;
        wait.deadline(2 * DELIVERED).run()?;
        let dir = self.cold.objects.join("results").join(id.to_string());
        let verdict = verify::results(&dir, &self.lab.shared().join(format!("results-{id}.sha256")))?;
        (record.out_objects, record.out_verified) = (verdict.objects, verdict.verified);
        self.screen.note(&format!(
            "{} objects in {}/results/{id}/; {} match the job's checksums and the manifest",
            verdict.objects, self.cold.url, verdict.verified
        ));
        if verdict.missing > 0 || !verdict.marked {
            return Err(LabError::Lab(format!("delivered incomplete results of job {id}: {verdict:?}")));
        }
        self.await_release(id)
    }

    /// Prints the stager's report and adds it to the record.
    pub fn report(&self, record: &mut JobRecord) -> Result<(), LabError> {
        let id = record.job.to_string();
        self.screen.note(&self.site.job(&User::alice(), &["report", &id])?.run()?);
        record.report = self.site.job_json(&["report", &id])?;
        Ok(())
    }

    /// Waits until the job's scratch directory, view and references are gone from the filesystem.
    fn await_release(&self, id: u32) -> Result<(), LabError> {
        let node = self.lab.node(&self.site.slurm.nodes()[0]);
        let view = format!("{}/job/{id}", crate::cluster::MOUNT);
        self.site.wait_phase(id, &["CLOSED"], RELEASED)?;
        wait::until(&format!("the scratch of job {id} is released"), RELEASED, || {
            let list = node.command("ls").args(["-a", &view]).output()?;
            Ok(if list.status.success() { wait::Seen::NotYet(list.stdout) } else { wait::Seen::Yes(()) })
        })
    }

    fn taken_nodes(&self) -> Result<String, LabError> {
        let seen = self.site.slurm.command(&User::root(), "sinfo").args(["-h", "-N", "-o", "%N %T"]).run()?;
        Ok(seen.lines().filter(|line| !line.ends_with(" idle")).collect::<Vec<_>>().join(", "))
    }

    fn queue_comment(&self, id: u32) -> Result<String, LabError> {
        let ask = ["-h", "-j", &id.to_string(), "-O", "admin_comment:250"].map(str::to_owned);
        Ok(self.site.slurm.command(&User::alice(), "squeue").args(ask).run()?.trim().to_owned())
    }
}

/// `forebay job status` in one line.
fn status_line(status: &Value) -> String {
    let Some(phase) = status["phase"].as_str() else { return String::new() };
    let files =
        |key: &str| status["inputs"].as_array().into_iter().flatten().filter_map(|i| i[key].as_u64()).sum::<u64>();
    let (ready, bytes) = ready_bytes(status);
    let (hot, all) = (size(ready), size(bytes));
    format!("forebay job status: {phase}, {} of {} files, {hot} of {all} hot", files("ready_files"), files("files"))
}

/// Returns the inputs' bytes in the hot tier, and their total bytes.
fn ready_bytes(status: &Value) -> (u64, u64) {
    let inputs = status["inputs"].as_array().cloned().unwrap_or_default();
    let sum = |key: &str| inputs.iter().filter_map(|input| input[key].as_u64()).sum();
    (sum("ready_bytes"), sum("bytes"))
}
