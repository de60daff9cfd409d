//! Samples the cluster for the API, keeps its history, and records raised and cleared alerts as events.

mod history;

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use forebay_client::Cluster;
use forebay_control::client::StagerClient;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};

pub use self::history::{CapacityPoint, History, RatePoint};
use crate::alerts::{self, Alert, Severity};
use crate::api::write_private;
use crate::events::{self, Category};
use crate::rates;
use crate::status::{Collector, Status};

/// Time between samples.
const INTERVAL: Duration = Duration::from_secs(2);
/// An alert is raised or cleared once this many samples in a row agree.
const STEADY_SAMPLES: u32 = 3;
/// The alerts about a daemon that does not respond.
const SILENT: [&str; 3] = ["stager-away", "host-down", "host-unreachable"];
/// The starts of the alerts whose cause can stop a daemon, and that only its own report can clear.
const SELF_REPORTED: [&str; 4] = ["host-panicked", "journal-disk-", "metadata-disk-", "open-files-"];
/// Maximum number of alert events that wait for the cluster to respond.
const BACKLOG: usize = 1_024;

/// The daemon's other parts, whose health only it knows.
#[derive(Default)]
pub struct OwnParts {
    /// The result of [`crate::webhook::Webhook::failure`].
    pub webhook_failure: Option<watch::Receiver<Option<String>>>,
    /// The API's certificate.
    pub certificate: Option<std::sync::Arc<forebay_net::https::Certificate>>,
}

/// Returns the time in milliseconds since 1970.
pub(crate) fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |since| since.as_millis() as u64)
}

/// What the monitor has measured.
#[derive(Default)]
pub struct Observed {
    /// The latest sample; absent until the first one.
    pub status: Option<Status>,
    /// Past measurements.
    pub history: History,
}

/// The part of the monitor's state that survives a restart.
#[derive(Default, Serialize, Deserialize)]
struct Saved {
    capacity: VecDeque<CapacityPoint>,
    alerts: Raised,
}

/// The alerts whose events have been issued, by code and subject.
#[derive(Default, Serialize, Deserialize)]
struct Raised {
    active: BTreeMap<String, Severity>,
    /// For how many samples each alert has differed from `active`.
    #[serde(skip)]
    differing: BTreeMap<String, u32>,
}

impl Raised {
    /// Takes a sample's alerts and returns the events that are due. Only a complete sample clears alerts.
    fn update(&mut self, alerts: &[Alert], is_complete: bool) -> Vec<AlertEvent> {
        let now: BTreeMap<_, _> = alerts.iter().map(|one| (format!("{} {}", one.code, one.subject), one)).collect();
        let raised = now.iter().filter(|(key, alert)| self.active.get(*key) != Some(&alert.severity));
        let is_unknown = |key: &str| {
            let (code, daemon) = key.split_once(' ').unwrap_or_default();
            let is_silent = alerts.iter().any(|alert| alert.subject == daemon && SILENT.contains(&alert.code));
            is_silent && SELF_REPORTED.iter().any(|start| code.starts_with(start))
        };
        let cleared = self.active.keys().filter(|key| is_complete && !now.contains_key(*key) && !is_unknown(key));
        let changed: Vec<String> = raised.map(|(key, _)| key).chain(cleared).cloned().collect();
        let (before, mut events) = (std::mem::take(&mut self.differing), Vec::new());
        for key in changed {
            let samples = before.get(&key).map_or(1, |samples| samples + 1);
            if samples < STEADY_SAMPLES {
                self.differing.insert(key, samples);
            } else if let Some(alert) = now.get(&key) {
                events.push(event(alert.severity, format!("raised {key}: {}; {}", alert.cause, alert.remedy)));
                self.active.insert(key, alert.severity);
            } else {
                events.push(event(Severity::Info, format!("cleared {key}")));
                self.active.remove(&key);
            }
        }
        events
    }
}

/// The event of an alert that was raised or cleared.
struct AlertEvent {
    severity: events::Severity,
    text: String,
}

fn event(severity: Severity, text: String) -> AlertEvent {
    let severity = match severity {
        Severity::Info => events::Severity::Info,
        Severity::Warning => events::Severity::Warning,
        Severity::Critical => events::Severity::Critical,
    };
    AlertEvent { severity, text }
}

/// Samples the cluster forever, and publishes the results to `observed`. `state` is the state directory.
pub async fn run(
    cluster: Cluster,
    stager: Option<StagerClient>,
    own: OwnParts,
    state: PathBuf,
    observed: watch::Sender<Observed>,
) {
    let (events, backlog) = mpsc::channel(BACKLOG);
    let collector = Collector::new(cluster.clone(), stager);
    let file = state.join("monitor.json");
    tokio::join!(sample(collector, own, &file, &observed, events), record(&cluster, backlog));
}

fn load(file: &Path) -> Saved {
    let Ok(bytes) = std::fs::read(file) else { return Saved::default() };
    serde_json::from_slice(&bytes).unwrap_or_else(|error| {
        tracing::warn!("{} is damaged, so the capacity trend starts again: {error}", file.display());
        Saved::default()
    })
}

async fn sample(
    mut collector: Collector,
    own: OwnParts,
    file: &Path,
    observed: &watch::Sender<Observed>,
    events: mpsc::Sender<AlertEvent>,
) {
    let mut saved = load(file);
    observed.send_modify(|observed| observed.history.capacity.clone_from(&saved.capacity));
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let mut status = collector.collect().await;
        status.certificate_end_s = own.certificate.as_ref().and_then(|certificate| certificate.end_s());
        status.webhook_error = own.webhook_failure.as_ref().and_then(|failure| failure.borrow().clone());
        let active = alerts::evaluate(&status);
        status.health = alerts::health(&active);
        let due = saved.alerts.update(&active, status.is_complete());
        let mut has_changed = !due.is_empty();
        for event in due {
            tracing::info!("{:?}", event.text);
            if events.try_send(event).is_err() {
                tracing::warn!("an alert is not recorded: {BACKLOG} events already wait for the cluster");
            }
        }
        observed.send_modify(|observed| {
            let time_ms = status.time_ms;
            let rates = observed.status.as_ref().map(|before| rates::between(&before.counters(), &status.counters()));
            if let Some(rates) = rates.filter(|rates| !rates.hosts.is_empty()) {
                observed.history.add_rate(RatePoint { time_ms, load: rates.total });
            }
            if let Some(space) = status.capacity {
                let point = CapacityPoint { time_ms, total_bytes: space.total_bytes, used_bytes: space.used_bytes };
                if observed.history.add_capacity(point) {
                    saved.capacity.clone_from(&observed.history.capacity);
                    has_changed = true;
                }
            }
            observed.status = Some(status);
        });
        if has_changed && let Err(error) = save(file, &saved) {
            tracing::warn!("cannot write {}: {error}", file.display());
        }
    }
}

fn save(file: &Path, saved: &Saved) -> std::io::Result<()> {
    write_private(file, &serde_json::to_vec(saved)?)
}

/// Appends the events to the log in order, and retries each until the cluster responds.
async fn record(cluster: &Cluster, mut backlog: mpsc::Receiver<AlertEvent>) {
    while let Some(event) = backlog.recv().await {
        while let Err(error) = events::record(cluster, "monitor", Category::Alert, event.severity, &event.text).await {
            tracing::debug!("cannot record an alert yet: {error}");
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

#[cfg(test)]
#[path = "monitor_tests.rs"]
mod tests;
