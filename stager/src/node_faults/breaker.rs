//! The circuit breaker: decides whether a node's fault is its own, and limits how many nodes are drained.
//!
//! It is pure. Its memory is not stored, so a restarted stager begins a new window.

use std::collections::BTreeMap;

use forebay_control::node::{FaultKind, FaultReport};
use forebay_site_config::Breaker as Limits;

use crate::core::Millis;

/// A timeout proves a fault of the node only if the node had another one at least this much earlier.
const REPEATED_AFTER_MS: Millis = 30_000;

/// Why a node is not drained.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Spared {
    /// The fault is not the node's alone.
    #[error("the stager cannot reach the filesystem either")]
    Outage,
    /// One timeout can be a passing fault.
    #[error("it is the node's first timeout")]
    FirstTimeout,
    /// The breaker is open because of `[breaker] same_cause`.
    #[error("{0} nodes report the same fault, so the circuit breaker is open")]
    SameCause(usize),
    /// The breaker is open because of `[breaker] max_drains`.
    #[error("[breaker] max_drains is reached, so the circuit breaker is open")]
    TooManyDrains,
}

/// The faults and drains of the current window.
#[derive(Debug)]
pub struct Breaker {
    limits: Limits,
    /// When each code was last reported, by code and node.
    reports: BTreeMap<(String, String), Millis>,
    /// When each node first timed out while the stager could reach the filesystem.
    timeouts: BTreeMap<String, Millis>,
    drains: BTreeMap<String, Millis>,
}

impl Breaker {
    /// Creates a closed breaker.
    pub fn new(limits: Limits) -> Self {
        Self { limits, reports: BTreeMap::new(), timeouts: BTreeMap::new(), drains: BTreeMap::new() }
    }

    /// Counts a report, and returns `Ok` if its node is to be drained. `reachable` says whether the stager could use
    /// the filesystem just after the report.
    pub fn step(&mut self, now: Millis, report: &FaultReport, reachable: bool) -> Result<(), Spared> {
        let window_ms = self.limits.window.0.saturating_mul(1000);
        let is_recent = |at: &Millis| now.saturating_sub(*at) < window_ms;
        self.reports.retain(|_, at| is_recent(at));
        self.timeouts.retain(|_, at| is_recent(at));
        self.drains.retain(|_, at| is_recent(at));
        self.reports.insert((report.code.clone(), report.node.clone()), now);
        if !reachable {
            self.timeouts.clear();
            return Err(Spared::Outage);
        }
        let nodes = self.reports.keys().filter(|(code, _)| *code == report.code).count();
        if nodes >= self.limits.same_cause as usize {
            return Err(Spared::SameCause(nodes));
        }
        if report.kind == FaultKind::Unresponsive {
            let first = *self.timeouts.entry(report.node.clone()).or_insert(now);
            if now.saturating_sub(first) < REPEATED_AFTER_MS {
                return Err(Spared::FirstTimeout);
            }
        }
        if !self.drains.contains_key(&report.node) && self.drains.len() >= self.limits.max_drains as usize {
            return Err(Spared::TooManyDrains);
        }
        self.drains.insert(report.node.clone(), now);
        Ok(())
    }
}

#[cfg(test)]
#[path = "breaker_tests.rs"]
mod tests;
