//! Detaches a job from this node, at the request of Slurm's Epilog.

use std::sync::Arc;
use std::time::Duration;

use forebay_client::ClientError;
use forebay_control::node::{Detach, FaultClass, NodeReply};
use forebay_types::{Cred, InodeId};
use forebay_wire::meta::DirEntry;
use tokio::time::{Instant, sleep, timeout_at};

use crate::node::{ATTACHED, DETACHED, NODES, Service, absent_is_none, fault, is_node_name};
use crate::restart::state::SavedDetach;
use crate::takeover::{Note, notes};

/// Interval between retries of a flush that did not finish during the Epilog.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

impl Service {
    pub(super) async fn detach(self: Arc<Self>, asked: Detach) -> NodeReply {
        if !is_node_name(&asked.node) {
            return NodeReply::Error { text: format!("'{}' is not a valid node name", asked.node) };
        }
        let job = asked.job;
        let until = Instant::now() + Duration::from_millis(asked.budget_ms);
        let attempts = match timeout_at(until, self.attempts(&asked)).await {
            Ok(Ok(attempts)) if attempts.is_empty() => {
                self.end_attachment(job);
                return NodeReply::Detached { flushed_bytes: 0 };
            }
            Ok(Ok(_)) => None,
            Ok(Err(error)) => Some(error.to_string()),
            Err(_) => Some(format!("the cluster did not answer within {} ms", asked.budget_ms)),
        };
        if let Some(reason) = attempts {
            // If this daemon never attached the job, it holds none of its data that could be lost.
            if !self.jobs().attached.contains_key(&job) {
                tracing::warn!(job, reason, "cannot check whether the job was attached here");
                return NodeReply::Detached { flushed_bytes: 0 };
            }
            return self.give_up(asked, &reason);
        }
        let dirty = self.fs.dirty_bytes();
        match timeout_at(until, self.finish(&asked)).await {
            Ok(Ok(())) => NodeReply::Detached { flushed_bytes: dirty },
            Ok(Err(error)) => self.give_up(asked, &error.to_string()),
            Err(_) => {
                let reason = format!("{} bytes are left after {} ms", self.fs.dirty_bytes(), asked.budget_ms);
                self.give_up(asked, &reason)
            }
        }
    }

    /// Flushes everything, then marks the job detached.
    async fn finish(&self, asked: &Detach) -> Result<(), ClientError> {
        // Other jobs go on writing here, and must still get their own errors.
        self.fs.sync_within_limits().await?;
        Box::pin(self.paths.traffic.checkpoints.settle(&self.fs)).await;
        self.paths.traffic.jobs.until_losses_are_assigned().await;
        let attempts = self.attempts(asked).await?;
        // The counters cover every attempt since the job was attached, so they are stored once.
        if let Some(last) = attempts.last() {
            self.store_paths(*last, asked).await?;
        }
        for attempt in attempts {
            self.mark(attempt, &asked.node, DETACHED).await?;
        }
        self.end_attachment(asked.job);
        tracing::info!(job = asked.job, restart = asked.restart, "detached");
        Ok(())
    }

    /// Writes `<node>.paths` into the directory of an attempt, unless the daemon was restarted while the job ran.
    async fn store_paths(&self, attempt: InodeId, asked: &Detach) -> Result<(), ClientError> {
        let Some(job) = self.jobs().attached.get(&asked.job).cloned() else { return Ok(()) };
        let report = self.paths.of_job(&job);
        match super::reports::store(&self.fs, attempt, &asked.node, &report).await {
            // Counters are only information, which must not keep the job's results from being delivered.
            Err(error) if report.close_error.is_none() && report.loss.is_none() => {
                tracing::info!(job = asked.job, %error, "cannot store the report of the job's data paths");
                Ok(())
            }
            stored => stored,
        }
    }

    fn end_attachment(&self, job: u32) {
        self.jobs().attached.remove(&job);
        self.paths.detach(job);
    }

    /// Replies that the job's data is not durable yet, and keeps flushing in the background.
    fn give_up(self: Arc<Self>, asked: Detach, reason: &str) -> NodeReply {
        let job = asked.job;
        tracing::error!(job, reason, "flush failed; retrying");
        let text = format!(
            "data that job {job} wrote on {} is not flushed yet ({reason}); the client keeps it and retries",
            asked.node
        );
        self.keep_flushing(SavedDetach { job, restart: asked.restart, node: asked.node });
        NodeReply::Failed(fault(FaultClass::Infra, "E-FLUSH-BUDGET", text))
    }

    pub(super) fn keep_flushing(self: Arc<Self>, ended: SavedDetach) {
        if !self.jobs().flushing.insert(ended.job) {
            return;
        }
        let note = notes::keep(|| Note::Flushing(ended.clone()));
        let asked = Detach { job: ended.job, restart: ended.restart, node: ended.node, budget_ms: 0 };
        tokio::spawn(async move {
            while let Err(error) = self.finish(&asked).await {
                tracing::info!(job = asked.job, %error, "still not flushed");
                // Nothing announces that the hosts take data again.
                sleep(RETRY_INTERVAL).await;
            }
            self.jobs().flushing.remove(&asked.job);
            drop(note);
        });
    }

    /// Returns the directories of the attempts, up to the given one, that this node has attached and not detached.
    /// Slurm runs a requeued job's Epilog with the number of the next attempt.
    async fn attempts(&self, asked: &Detach) -> Result<Vec<InodeId>, ClientError> {
        let Some(control) = self.control(asked.job).await? else { return Ok(Vec::new()) };
        let Some(nodes) = absent_is_none(self.fs.lookup(&Cred::ROOT, control, NODES.as_bytes()).await)? else {
            return Ok(Vec::new());
        };
        let mut attempts = Vec::new();
        for entry in self.fs.list(&Cred::ROOT, nodes.ino).await?.iter().filter(|entry| is_up_to(entry, asked.restart)) {
            let has = async |mark: &str| {
                let name = format!("{}.{mark}", asked.node);
                absent_is_none(self.fs.lookup(&Cred::ROOT, entry.ino, name.as_bytes()).await).map(|attr| attr.is_some())
            };
            if has(ATTACHED).await? && !has(DETACHED).await? {
                attempts.push(entry.ino);
            }
        }
        Ok(attempts)
    }
}

/// Whether a directory, named `<attempt>` or `<attempt>.<times it was started over>`, belongs to an attempt up to
/// `restart`.
fn is_up_to(entry: &DirEntry, restart: u32) -> bool {
    let attempt = std::str::from_utf8(&entry.name).ok().and_then(|name| name.split('.').next()?.parse::<u32>().ok());
    attempt.is_some_and(|attempt| attempt <= restart)
}
