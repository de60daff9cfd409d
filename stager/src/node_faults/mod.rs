//! Handles the faults that compute nodes report: drains a node whose fault is its own, requeues a job with directives
//! that lost its mount while it ran, and records an event for any job that did.

mod breaker;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use forebay_control::node::{FaultKind, FaultReport, Verdict};
use forebay_program::console::printable;
use forebay_types::Errno;
use forebay_wire::event::{EventBody, EventCategory, EventSeverity};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use crate::core::{JobRef, Millis, SlurmJob, SlurmState};
use crate::forebay_fs::ForebayFs;
use crate::fs::{FsError, StagingFs};
use crate::slurm::{Slurm, SlurmCommands, SlurmError};
use breaker::{Breaker, Spared};

/// How long the stager's own access to the filesystem may take before a fault counts as shared.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// How often, and at which interval, a job's ending is looked up. Slurm runs its completion hook beside the Epilog.
const ENDING_LOOKUPS: (u32, Duration) = (10, Duration::from_millis(300));
/// A job with this many restarts is not requeued after losing its client, since the job itself may be the cause.
const RESTARTS_MAX: u32 = 10;
/// Maximum number of job lists that are requested at once, when many clients die together.
const LISTINGS_AT_ONCE: usize = 4;
/// Maximum length of a drain reason, in characters.
const REASON_MAX_CHARS: usize = 300;

/// The stager's side of node healing.
pub struct NodeFaults {
    breaker: Mutex<Breaker>,
    slurm: Arc<SlurmCommands>,
    fs: Arc<ForebayFs>,
    started: Instant,
    listings: Semaphore,
}

impl NodeFaults {
    /// Creates the handler with a closed circuit breaker.
    pub fn new(limits: forebay_site_config::Breaker, slurm: Arc<SlurmCommands>, fs: Arc<ForebayFs>) -> Self {
        let (breaker, listings) = (Mutex::new(Breaker::new(limits)), Semaphore::new(LISTINGS_AT_ONCE));
        Self { breaker, slurm, fs, started: Instant::now(), listings }
    }

    /// Acts on a report, which must come from root.
    pub async fn judge(&self, report: FaultReport) -> Verdict {
        if report.kind == FaultKind::ClientDied {
            let reason = "no job requeued: it has no directives; check the files that it wrote last".to_owned();
            self.record_event(&report, &reason);
            return Verdict { drained: false, requeued: false, reason };
        }
        let interrupted = report.kind == FaultKind::Interrupted;
        let acted = if interrupted { self.requeue(&report).await } else { self.drain(&report).await };
        let (done, action) = (acted.is_ok(), if interrupted { "job requeued" } else { "node drained" });
        let reason = acted.map_or_else(|why| format!("no {action}: {why}"), |()| action.to_owned());
        tracing::warn!(
            node = report.node,
            job = report.job,
            code = report.code,
            "node fault: {}; {reason}",
            report.text
        );
        if interrupted {
            self.record_event(&report, &reason);
        }
        Verdict { drained: done && !interrupted, requeued: done && interrupted, reason }
    }

    /// Records what has happened to a job. The Epilog does not wait for that, because the cluster may be unreachable.
    fn record_event(&self, report: &FaultReport, outcome: &str) {
        let text = printable(&format!(
            "job {} lost its mount on node {}: {}; {outcome}",
            report.job, report.node, report.text
        ));
        tracing::info!("{text}");
        let (category, severity, actor) = (EventCategory::Job, EventSeverity::Warning, "stager".into());
        let fs = self.fs.clone();
        tokio::spawn(async move {
            if let Err(error) = fs.record_event(EventBody { category, severity, actor, text }).await {
                tracing::info!(%error, "cannot record the event of a node fault");
            }
        });
    }

    async fn drain(&self, report: &FaultReport) -> Result<(), String> {
        // Slurm would read a host list or ALL as many nodes.
        let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        if report.node.is_empty() || report.node.eq_ignore_ascii_case("all") || !report.node.chars().all(is_plain) {
            return Err("the report does not name one node".into());
        }
        let reachable = self.filesystem_responds(report).await;
        let now = self.started.elapsed().as_millis() as Millis;
        let decided: Result<(), Spared> =
            self.breaker.lock().unwrap_or_else(PoisonError::into_inner).step(now, report, reachable);
        decided.map_err(|spared| spared.to_string())?;
        let reason = format!("reason=forebay: {} (job {}): {}", report.code, report.job, report.text);
        let reason: String = reason.chars().filter(|c| !c.is_control() && *c != '"').take(REASON_MAX_CHARS).collect();
        let node = format!("nodename={}", report.node);
        let drained = self.slurm.control(&report.node, &["update", &node, "state=drain", &reason]).await;
        drained.map_err(|error| error.to_string())
    }

    /// Asks the cluster for its map and writes the report into the job's view, neither of which a cache can serve.
    async fn filesystem_responds(&self, report: &FaultReport) -> bool {
        let probe = async {
            self.fs.locate("").await?;
            self.fs.write_control(report.job, "node-fault.json", &serde_json::to_vec(report).unwrap_or_default()).await
        };
        // A job without directives has no view.
        matches!(
            timeout(PROBE_TIMEOUT, probe).await,
            Ok(Ok(()) | Err(FsError::Namespace { errno: Errno::NoEntry, .. }))
        )
    }

    /// Requeues a job that ended by itself. The node's Epilog is still running, so no dependent job has started.
    async fn requeue(&self, report: &FaultReport) -> Result<(), String> {
        let listing = {
            let _slot = self.listings.acquire().await;
            self.slurm.jobs().await.map_err(|error| error.to_string())?
        };
        let job = listing.jobs.into_iter().find(|job| job.job == report.job).ok_or("Slurm does not list the job")?;
        if job.restart >= RESTARTS_MAX {
            return Err(format!("it has been restarted {} times", job.restart));
        }
        match self.ending(&job).await {
            Some(SlurmState::Completed | SlurmState::Failed) => {}
            Some(state) => return Err(format!("it ended as {}", state.word())),
            None => {
                tokio::spawn(requeue_once_ended(self.slurm.clone(), job));
                return Err("it is requeued already, or will be once Slurm shows how it ended".into());
            }
        }
        let JobRef(name) = JobRef::of(&job);
        match self.slurm.control(&name, &["requeue", &name]).await {
            // Another node of the job has reported it first.
            Ok(()) | Err(SlurmError::NotThere { .. }) => Ok(()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// How a completing job ended, which Slurm's list does not show.
    async fn ending(&self, job: &SlurmJob) -> Option<SlurmState> {
        if job.state != SlurmState::Completing {
            return job.state.ending().map(|_| job.state);
        }
        for _ in 0..ENDING_LOOKUPS.0 {
            if let Some(ended) = self.slurm.endings(std::slice::from_ref(job)).await.pop() {
                return Some(ended.state);
            }
            sleep(ENDING_LOOKUPS.1).await;
        }
        None
    }
}

/// Requeues a job whose ending Slurm shows only after the last Epilog, as for a stager that is not on the controller's host.
/// The jobs that depend on its success stay held meanwhile, because a node has not flushed.
async fn requeue_once_ended(slurm: Arc<SlurmCommands>, seen: SlurmJob) {
    const LOOKUPS: (u32, Duration) = (60, Duration::from_secs(2));
    let name = JobRef::of(&seen);
    for _ in 0..LOOKUPS.0 {
        // Slurm announces the end of the Epilogs only to its own host.
        tokio::time::sleep(LOOKUPS.1).await;
        let Ok(listing) = slurm.list(Some(&name)).await else { continue };
        let same = listing
            .jobs
            .iter()
            .find(|job| (job.job, job.submit_s, job.restart) == (seen.job, seen.submit_s, seen.restart));
        match same.map(|job| job.state) {
            Some(SlurmState::Completing) => {}
            Some(SlurmState::Completed | SlurmState::Failed) => {
                let outcome = slurm.control(&name.0, &["requeue", &name.0]).await;
                return tracing::info!(job = seen.job, ?outcome, "requeueing a job that has lost its client");
            }
            _ => return,
        }
    }
}
