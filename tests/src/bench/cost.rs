//! Resources that the daemons use for one metric, counted until they are [quiet](super::quiet) again.

use super::place::{Counter, Place};
use super::quiet;
use super::report::Measured;
use super::usage::{Usage, machine_ticks};
use crate::error::LabError;

/// The unit of work by which costs are divided.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WorkUnit {
    /// Operations: CPU time is per 1,000 operations, and other costs are per operation.
    Operation,
    /// Bytes read or written: disk writes are per byte, and other costs are per GiB.
    Byte,
}

/// Runs `work`, which returns its result and its count of operations or bytes. Returns that result and the daemons'
/// costs.
pub fn with<T>(
    place: &dyn Place,
    metric: &str,
    each: WorkUnit,
    work: impl FnOnce() -> Result<(T, f64), LabError>,
) -> Result<(T, Vec<Measured>), LabError> {
    let (counted, before) = (place.counters()?, Usage::of(place)?);
    let begun = machine_ticks()?;
    let (done, amount) = work()?;
    let ended = machine_ticks()?;
    let mut found = Vec::new();
    if place.programs().is_empty() {
        return Ok((done, found));
    }
    // A value near 100% means that the run is CPU-bound. It includes the time of the application and the kernel.
    let busy = (ended.0 - begun.0) / (ended.1 - begun.1).max(1.0);
    found.push(Measured::cost(format!("{metric}_machine_busy"), "%", busy * 100.0));
    let rest = place.rest();
    let waited = quiet::wait(place, &rest)?.as_secs_f64();
    let spent = Usage::of(place)?.since(&before);
    // Clamp at zero, because idle usage varies from second to second.
    let mut cost = |name: &str, unit, used: f64, at_rest: f64, per: f64| {
        let value = (used - at_rest * waited).max(0.0) / amount * per;
        found.push(Measured::cost(format!("{metric}_{name}"), unit, value));
    };
    let (time, per, written) = match each {
        WorkUnit::Operation => ("s/1000 ops", 1000.0, "B/op"),
        WorkUnit::Byte => ("s/GiB", f64::from(1 << 30), "B/B"),
    };
    cost("server_cpu", time, spent.server_cpu_seconds, rest.server_cpu, per);
    cost("client_cpu", time, spent.client_cpu_seconds, rest.client_cpu, per);
    cost("disk_write", written, spent.written_bytes, rest.written, 1.0);
    found.extend(place.counters()?.iter().zip(&counted).filter_map(|(now, then)| {
        let (unit, amount) = match each {
            WorkUnit::Operation => (now.units.0, amount),
            WorkUnit::Byte => (now.units.1, amount / per),
        };
        Some(Measured::cost(format!("{metric}_{}", now.name), unit, grown(now, then, amount)?))
    }));
    Ok((done, found))
}

/// The increase of a counter, divided by the increase of its own divisor or else by `amount`. Returns `None` if the
/// denominator is not positive.
fn grown(now: &Counter, then: &Counter, amount: f64) -> Option<f64> {
    let each = match (now.of, then.of) {
        (Some(now), Some(then)) => now - then,
        _ => amount,
    };
    (each > 0.0).then(|| (now.count - then.count) / each)
}

#[cfg(test)]
#[path = "cost_tests.rs"]
mod tests;
