//! The health rules: pure functions from a [`Status`] to alerts.
//!
//! An alert's code and subject identify it from one snapshot to the next. Scripts match the codes, so they never
//! change; `docs/operations/monitoring.md` lists them.

mod services;
mod storage;

use std::cmp::Reverse;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::status::{Capacity, Health, Status};

/// The hot tier is nearly full from this percentage on. Cached datasets may fill it to 92 % by default.
pub const NEARLY_FULL_PERCENT: f64 = 93.0;
/// The hot tier is full from this percentage on.
pub const FULL_PERCENT: f64 = 98.0;
/// A daemon's own disk with more free space than this is not reported, however full it is.
const AMPLE_BYTES: u64 = 16 << 30;

/// How urgent an alert is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "AlertSeverity")]
pub enum Severity {
    /// Planned work is in progress.
    Info,
    /// Something needs attention.
    Warning,
    /// Data is unavailable or at risk, or work has stopped.
    Critical,
}

impl Severity {
    /// The word that JSON and the command line use.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

impl std::str::FromStr for Severity {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let known = [Self::Info, Self::Warning, Self::Critical].into_iter().find(|known| known.as_str() == text);
        known.ok_or_else(|| "write info, warning or critical".to_owned())
    }
}

/// A problem that exists now. Its texts may contain users' paths and must be escaped for display.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct Alert {
    /// The stable name of the rule, as in `host-down`.
    pub code: &'static str,
    /// How urgent it is.
    pub severity: Severity,
    /// What it concerns: a host's or rack's name, `drive-3`, `FILESYSTEM/TIER`, `stager`, `admin` or `cluster`.
    pub subject: String,
    /// What is wrong.
    pub cause: String,
    /// What to do.
    pub remedy: String,
}

/// The alerts found so far.
#[derive(Default)]
struct Findings(Vec<Alert>);

impl Findings {
    fn add(&mut self, severity: Severity, code: &'static str, subject: &str, cause: String, remedy: &str) {
        self.0.push(Alert { code, severity, subject: subject.to_owned(), cause, remedy: remedy.to_owned() });
    }
}

/// Applies every rule, and returns the alerts, the most severe first.
pub fn evaluate(status: &Status) -> Vec<Alert> {
    let mut found = Findings::default();
    if let Some(cause) = status.upgrade_outage() {
        // The other rules would only report its consequences, but a host that is down blocks the upgrade.
        found.add(Severity::Critical, "upgrade-required", "cluster", cause, crate::upgrade::OUTAGE_REMEDY);
        status.hosts.iter().for_each(|host| storage::host(host, &mut found));
        services::mixed_versions(status, &mut found);
    } else {
        storage::check(status, &mut found);
        services::check(status, &mut found);
    }
    found.0.sort_by_key(|alert| Reverse(alert.severity));
    found.0
}

/// Returns the verdict that follows from the alerts.
pub fn health(alerts: &[Alert]) -> Health {
    match alerts.iter().map(|alert| alert.severity).max() {
        None | Some(Severity::Info) => Health::Ok,
        Some(Severity::Warning) => Health::Warning,
        Some(Severity::Critical) => Health::Critical,
    }
}

/// Returns the severity and the used percentage of a daemon's own disk, if it is worth an alert.
fn disk_fullness(total_bytes: u64, free_bytes: u64) -> Option<(Severity, f64)> {
    let used_bytes = total_bytes.saturating_sub(free_bytes);
    let percent = Capacity { total_bytes, used_bytes, free_bytes, ..Capacity::default() }.used_percent();
    let severity = if percent >= FULL_PERCENT { Severity::Critical } else { Severity::Warning };
    (total_bytes > 0 && free_bytes <= AMPLE_BYTES && percent >= NEARLY_FULL_PERCENT).then_some((severity, percent))
}

/// Formats a number with its noun, as in `1 host` and `2 hosts`.
fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Joins the first few names.
fn some_of<T: AsRef<str>>(names: &[T]) -> String {
    const SHOWN: usize = 4;
    let shown = names.iter().take(SHOWN).map(AsRef::as_ref).collect::<Vec<&str>>().join(", ");
    if names.len() > SHOWN { format!("{shown} and {} more", names.len() - SHOWN) } else { shown }
}

#[cfg(test)]
#[path = "alerts_tests.rs"]
mod tests;
