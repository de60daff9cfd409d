//! The stager's report about itself, from which `forebay alerts` raises its alerts.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use forebay_site_config::{SiteConfig, TierAccess};
use forebay_wire::report::StagerHealth;

use crate::inspect::Inspect;
use crate::slurm::SlurmCommands;

/// Calls may fail for this long, as during a restart of Slurm's controller, before an alert is raised.
const GRACE: Duration = Duration::from_secs(60);
/// A failure is forgotten after this long without another try. It is longer than the default backoff, so the job is gone.
const FORGET_AFTER: Duration = Duration::from_secs(15 * 60);
/// Time between two trials of the filesystem.
const TRIAL_INTERVAL: Duration = Duration::from_secs(10);

/// Failures of one kind of call, since its last success.
#[derive(Default)]
pub(crate) struct Outage(Mutex<Option<Failures>>);

struct Failures {
    first: Instant,
    last: Instant,
    error: String,
}

impl Outage {
    fn lock(&self, now: Instant) -> MutexGuard<'_, Option<Failures>> {
        let mut failures = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        failures.take_if(|failures| now - failures.last >= FORGET_AFTER);
        failures
    }

    /// Records a failure. Returns whether it is the first.
    pub fn failed(&self, now: Instant, error: String) -> bool {
        let mut failures = self.lock(now);
        let first = failures.as_ref().map_or(now, |failures| failures.first);
        failures.replace(Failures { first, last: now, error }).is_none()
    }

    /// Records a success. Returns whether it ends failures.
    pub fn succeeded(&self, now: Instant) -> bool {
        self.lock(now).take().is_some()
    }

    /// Returns the last error, once calls have kept failing for a while.
    pub fn error(&self, now: Instant) -> Option<String> {
        let failures = self.lock(now);
        failures
            .as_ref()
            .filter(|failures| failures.last - failures.first >= GRACE)
            .map(|failures| failures.error.clone())
    }
}

/// What the server needs for the report.
#[derive(Clone, Default)]
pub(crate) struct Probes {
    /// The journal's directory.
    pub journal: Option<PathBuf>,
    /// Why the network port is not open.
    pub network_error: Option<String>,
    /// The site's file, and the access rules that it had when the stager started.
    pub site: Option<(PathBuf, TierAccess)>,
    /// What sends the mails.
    pub mailer: Option<Arc<SlurmCommands>>,
    filesystem: Arc<Outage>,
}

impl Probes {
    /// Keeps trying the filesystem, because an idle stager would not notice that its credential was revoked.
    pub async fn try_filesystem(self, fs: Arc<dyn Inspect>) {
        loop {
            // Nothing announces that access is lost or back.
            tokio::time::sleep(TRIAL_INTERVAL).await;
            match fs.try_access().await {
                Ok(()) => self.filesystem.succeeded(Instant::now()),
                Err(error) => self.filesystem.failed(Instant::now(), error.to_string()),
            };
        }
    }

    pub fn report(&self, release_error: Option<String>) -> StagerHealth {
        let disk = self.journal.as_ref().and_then(|path| nix::sys::statvfs::statvfs(path).ok());
        let bytes =
            disk.map(|disk| (disk.blocks() * disk.fragment_size(), disk.blocks_available() * disk.fragment_size()));
        let (journal_disk_bytes, journal_free_bytes) = bytes.unwrap_or_default();
        let (open_files, open_files_limit) = forebay_program::open_files::usage().unwrap_or_default();
        let network_error = self.network_error.clone();
        // A file that cannot be loaded counts too: it may have new rules, and the next start would fail.
        let has_changed =
            |(file, rules): &(PathBuf, _)| !SiteConfig::load(file).is_ok_and(|now| now.tier_access() == *rules);
        StagerHealth {
            access_rules_changed: self.site.as_ref().is_some_and(has_changed),
            release_error,
            filesystem_error: self.filesystem.error(Instant::now()),
            network_error,
            mail_error: self.mailer.as_ref().and_then(|mailer| mailer.mail_error()),
            journal_disk_bytes,
            journal_free_bytes,
            open_files,
            open_files_limit,
        }
    }
}

#[cfg(test)]
#[path = "health_tests.rs"]
mod tests;
