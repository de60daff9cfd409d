//! Waits for the daemons' deferred work after each metric, so that it counts towards that metric's cost.
//!
//! A filesystem is *quiet* when its clients have sent everything and its daemons' CPU usage is close to their idle
//! level. Idle usage during the wait is not charged to the metric.

use std::time::{Duration, Instant};

use super::place::Place;
use super::usage::Usage;
use crate::error::LabError;
use crate::wait::{self, Seen};

/// Length of one sampling window.
const WINDOW: Duration = Duration::from_secs(1);
/// Number of windows sampled for idle usage. The quietest one is used, because startup work may still be running.
const WINDOWS: u32 = 5;
/// Timeout for becoming quiet.
const DEADLINE: Duration = Duration::from_secs(60);
/// The quiet threshold: a multiple of the idle CPU usage, plus a fraction of one CPU.
const QUIET: (f64, f64) = (1.5, 0.1);

/// The daemons' resource usage per second, usually measured while idle.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct IdleUsage {
    /// CPU time of the servers.
    pub server_cpu: f64,
    /// CPU time of the clients.
    pub client_cpu: f64,
    /// Bytes written to disk.
    pub written: f64,
}

impl IdleUsage {
    /// Measures idle usage. The filesystem must not be in use.
    pub fn of(place: &dyn Place) -> Result<Self, LabError> {
        let mut least = Watch::begin(place)?.see(place)?;
        for _ in 1..WINDOWS {
            let next = Watch::begin(place)?.see(place)?;
            if next.cpu() < least.cpu() {
                least = next;
            }
        }
        Ok(least)
    }

    fn cpu(&self) -> f64 {
        self.server_cpu + self.client_cpu
    }

    /// Whether the CPU usage in `seen` is close to this idle level.
    fn is_near(&self, seen: &IdleUsage) -> bool {
        seen.cpu() <= self.cpu() * QUIET.0 + QUIET.1
    }
}

/// A sampling window: its start time and the daemons' usage at that time.
struct Watch {
    since: Instant,
    before: Usage,
}

impl Watch {
    fn begin(place: &dyn Place) -> Result<Self, LabError> {
        Ok(Watch { since: Instant::now(), before: Usage::of(place)? })
    }

    /// Returns the usage per second, or `None` if the window has not ended yet.
    fn look(&self, place: &dyn Place) -> Result<Option<IdleUsage>, LabError> {
        let seconds = self.since.elapsed();
        if seconds < WINDOW {
            return Ok(None);
        }
        let (spent, seconds) = (Usage::of(place)?.since(&self.before), seconds.as_secs_f64());
        Ok(Some(IdleUsage {
            server_cpu: spent.server_cpu_seconds / seconds,
            client_cpu: spent.client_cpu_seconds / seconds,
            written: spent.written_bytes / seconds,
        }))
    }

    fn see(&self, place: &dyn Place) -> Result<IdleUsage, LabError> {
        let passed = || match self.look(place)? {
            Some(seen) => Ok(Seen::Yes(seen)),
            None => Ok(Seen::NotYet(String::new())),
        };
        wait::until("a moment has passed", WINDOW * 10, passed)
    }
}

/// Waits until a filesystem is quiet and returns the time waited. On timeout, prints a warning and still succeeds.
pub fn wait(place: &dyn Place, rest: &IdleUsage) -> Result<Duration, LabError> {
    let since = Instant::now();
    let mut watch = Watch::begin(place)?;
    let settled = wait::until("the daemons are quiet", DEADLINE, || {
        if let Some(left) = place.left_to_do()? {
            // Sending the remaining work is not idle time, so restart the window.
            watch = Watch::begin(place)?;
            return Ok(Seen::NotYet(left));
        }
        Ok(match watch.look(place)? {
            Some(seen) if rest.is_near(&seen) => Seen::Yes(()),
            Some(seen) => {
                watch = Watch::begin(place)?;
                Seen::NotYet(format!("{:.2} CPU seconds per second, {:.2} when idle", seen.cpu(), rest.cpu()))
            }
            None => Seen::NotYet("a sample has just started".to_owned()),
        })
    });
    match settled {
        Err(late @ LabError::Deadline { .. }) => eprintln!("{:<8} is still busy: {late}", place.label()),
        other => other?,
    }
    Ok(since.elapsed())
}

#[cfg(test)]
#[path = "quiet_tests.rs"]
mod tests;
