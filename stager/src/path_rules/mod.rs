//! Path rules: exports and evicts the paths that `[[path_rule]]` names, after any job has ended.
//!
//! These jobs need no directives and have no record, so this task polls Slurm itself and keeps a ledger of its own. It
//! never deletes a file. The Prolog does the rules' recalls.

mod apply;
mod ledger;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use forebay_site_config::{PathRule, SiteConfig};
use tokio::task::JoinSet;

use crate::core::{Millis, SlurmJob};
use crate::forebay_fs::ForebayFs;
use crate::slurm::Slurm;
use apply::Applier;
use ledger::{Ledger, TRIES_MAX};

/// The task that applies path rules.
pub struct PathRules {
    applier: Arc<Applier>,
    slurm: Arc<dyn Slurm>,
    poll: Duration,
    file: PathBuf,
    ledger: Ledger,
    /// The paths of the jobs whose rules are being applied.
    in_flight: BTreeMap<u32, Vec<String>>,
    tries: JoinSet<(SlurmJob, bool)>,
}

impl PathRules {
    /// Loads the ledger from beside the journal. Returns `None` if no rule exports or evicts.
    pub fn new(config: &SiteConfig, slurm: Arc<dyn Slurm>, fs: Arc<ForebayFs>) -> io::Result<Option<Self>> {
        let acts_afterwards = |rule: &&PathRule| rule.export().is_some() || rule.evict().is_some();
        let rules: Vec<PathRule> = config.path_rule.iter().filter(acts_afterwards).cloned().collect();
        if rules.is_empty() {
            return Ok(None);
        }
        let file = config.store.journal.join("path-rules.json");
        let ledger = match std::fs::read(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ledger::default(),
            read => serde_json::from_slice(&read?)?,
        };
        let applier = Arc::new(Applier::new(rules, config.access.clone(), config.cluster.name.clone(), fs));
        let poll = config.slurm.poll.duration();
        Ok(Some(Self { applier, slurm, poll, file, ledger, in_flight: BTreeMap::new(), tries: JoinSet::new() }))
    }

    /// Runs until dropped.
    pub async fn run(mut self) {
        let mut stored = self.ledger.clone();
        loop {
            while let Some(Ok((job, succeeded))) = self.tries.try_join_next() {
                self.in_flight.remove(&job.job);
                self.ledger.finish(now_ms(), &job, succeeded);
            }
            // The staging loop reports a controller that is down.
            if let Ok(listing) = self.slurm.jobs().await {
                self.ledger.observe(listing.jobs, &listing.unreadable);
                self.start_due();
            }
            if self.ledger != stored {
                match tokio::task::block_in_place(|| store(&self.file, &self.ledger)) {
                    Ok(()) => stored = self.ledger.clone(),
                    Err(error) => {
                        tracing::warn!(%error, file = %self.file.display(), "cannot store the path rules' jobs")
                    }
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
            let (applier, job) = (self.applier.clone(), job.clone());
            self.tries.spawn(async move {
                let failures = applier.apply(&job, tries).await;
                for failure in &failures {
                    tracing::warn!(job = job.job, "path rule failed (try {} of {TRIES_MAX}): {failure}", tries + 1);
                }
                (job, failures.is_empty())
            });
        }
    }
}

fn now_ms() -> Millis {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis() as Millis
}

/// Replaces the ledger's file atomically.
fn store(file: &Path, ledger: &Ledger) -> io::Result<()> {
    let fresh = file.with_extension("new");
    let mut written = std::fs::File::create(&fresh)?;
    written.write_all(&serde_json::to_vec(ledger)?)?;
    written.sync_all()?;
    std::fs::rename(&fresh, file)
}
