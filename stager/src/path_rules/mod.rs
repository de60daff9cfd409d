//! Path rules: exports and evicts the paths that `[[path_rule]]` names, after any job has ended.
//!
//! These jobs need no directives and have no record, so this task polls Slurm itself and keeps a ledger of its own. It
//! never deletes a file. The Prolog does the rules' recalls.

mod apply;
mod failures;
mod ledger;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use forebay_program::console::printable;
use forebay_site_config::{PathRule, SiteConfig};
use forebay_wire::event::{EventBody, EventCategory, EventSeverity};
use tokio::task::JoinSet;

use crate::core::{Millis, SlurmJob};
use crate::forebay_fs::ForebayFs;
use crate::fs::StagingFs;
use crate::journal::Journal;
use crate::slurm::Slurm;
use apply::Applier;
pub use failures::Failures;
use ledger::{Ledger, TRIES_MAX};

/// The task that applies path rules.
pub struct PathRules {
    applier: Arc<Applier>,
    slurm: Arc<dyn Slurm>,
    poll: Duration,
    fs: Arc<ForebayFs>,
    journal: Journal,
    failures: Failures,
    ledger: Ledger,
    /// The paths of the jobs whose rules are being applied.
    in_flight: BTreeMap<u32, Vec<String>>,
    tries: JoinSet<(SlurmJob, Vec<String>)>,
}

impl PathRules {
    /// Loads the ledger from the journal. Returns `None` if no rule exports or evicts.
    pub fn new(
        config: &SiteConfig,
        slurm: Arc<dyn Slurm>,
        fs: Arc<ForebayFs>,
        journal: Journal,
    ) -> anyhow::Result<Option<Self>> {
        let acts_afterwards = |rule: &&PathRule| rule.export().is_some() || rule.evict().is_some();
        let rules: Vec<PathRule> = config.path_rule.iter().filter(acts_afterwards).cloned().collect();
        if rules.is_empty() {
            return Ok(None);
        }
        // Release 0.2.0 kept the ledger in this file.
        let file = config.store.journal.join("path-rules.json");
        if file.exists() {
            let old: Ledger = serde_json::from_slice(&std::fs::read(&file)?)?;
            journal.write_path_rules(&old.changes_since(&Ledger::default()))?;
            std::fs::remove_file(&file)?;
        }
        let ledger = journal.load_path_rules()?.into_iter().collect();
        let applier = Arc::new(Applier::new(rules, config.tier_access(), config.cluster.name.clone(), fs.clone()));
        let (poll, (failures, in_flight, tries)) = (config.slurm.poll.duration(), Default::default());
        Ok(Some(Self { applier, slurm, poll, fs, journal, failures, ledger, in_flight, tries }))
    }

    /// Returns the failures, which stay up to date while the task runs.
    pub fn failures(&self) -> Failures {
        self.failures.clone()
    }

    /// Runs until dropped.
    pub async fn run(mut self) {
        let mut stored = self.ledger.clone();
        loop {
            while let Some(Ok((job, failures))) = self.tries.try_join_next() {
                self.in_flight.remove(&job.job);
                self.ledger.finish(now_ms(), &job, failures);
            }
            // The staging loop reports a controller that is down.
            if let Ok(listing) = self.slurm.jobs().await {
                self.ledger.observe(listing.jobs, &listing.unreadable);
                if self.fs.has_lease() {
                    self.start_due();
                }
            }
            self.failures.update(&self.ledger);
            if self.ledger != stored {
                match tokio::task::block_in_place(|| self.journal.write_path_rules(&self.ledger.changes_since(&stored)))
                {
                    Ok(()) => stored = self.ledger.clone(),
                    Err(error) => tracing::warn!(%error, "cannot store the path rules' jobs"),
                }
            }
            tokio::time::sleep(self.poll).await;
        }
    }

    /// Starts the jobs that are due, except while another job runs in one of their paths or is being handled there.
    fn start_due(&mut self) {
        let running = self.ledger.on_nodes().flat_map(|job| self.applier.paths(job));
        let mut busy: BTreeSet<String> = running.chain(self.in_flight.values().flatten().cloned()).collect();
        for (job, tries) in self.ledger.due(now_ms()) {
            let paths = self.applier.paths(job);
            if self.in_flight.contains_key(&job.job) || paths.iter().any(|path| busy.contains(path)) {
                continue;
            }
            busy.extend(paths.iter().cloned());
            self.in_flight.insert(job.job, paths);
            let (applier, fs, job) = (self.applier.clone(), self.fs.clone(), job.clone());
            self.tries.spawn(async move {
                let failures = applier.apply(&job, tries).await;
                for failure in &failures {
                    tracing::warn!(job = job.job, "path rule failed (try {} of {TRIES_MAX}): {failure}", tries + 1);
                }
                if let Some(failure) = failures.first().filter(|_| tries == 0 || tries + 1 == TRIES_MAX) {
                    let outlook = if tries == 0 { "is tried again" } else { "is given up" };
                    let text = printable(&format!("a path rule failed for job {} and {outlook}: {failure}", job.job));
                    let (category, severity, actor) = (EventCategory::Job, EventSeverity::Warning, "stager".into());
                    // The log and the job's status have it too.
                    let _ = fs.record_event(EventBody { category, severity, actor, text }).await;
                }
                (job, failures)
            });
        }
    }
}

fn now_ms() -> Millis {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis() as Millis
}
