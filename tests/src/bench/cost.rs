//! What the daemons of a place use for a metric, until they are [quiet](super::quiet) again.

use super::place::{Counter, Place};
use super::quiet;
use super::report::Measured;
use super::usage::{Usage, machine_ticks};
use crate::error::LabError;

/// What costs are told for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Each {
    /// Operations: processor time for a thousand, all else for one.
    Operation,
    /// Bytes read or written: what is written to disks for one, all else for a GiB.
    Byte,
}

/// Does some work, which says how many operations or bytes that was, and adds what the daemons used for it.
pub fn with<T>(
    place: &dyn Place,
    metric: &str,
    each: Each,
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
    // Near a hundred, processor time is the limit: that of the program and of the kernel for it too.
    let busy = (ended.0 - begun.0) / (ended.1 - begun.1).max(1.0);
    found.push(Measured::cost(format!("{metric}_machine_busy"), "%", busy * 100.0));
    let rest = place.rest();
    let waited = quiet::wait(place, &rest)?.as_secs_f64();
    let spent = Usage::of(place)?.since(&before);
    // Never less than nothing: what is used at rest is not the same every second.
    let mut cost = |name: &str, unit, used: f64, at_rest: f64, per: f64| {
        let value = (used - at_rest * waited).max(0.0) / amount * per;
        found.push(Measured::cost(format!("{metric}_{name}"), unit, value));
    };
    let (time, per, written) = match each {
        Each::Operation => ("s/1000 ops", 1000.0, "B/op"),
        Each::Byte => ("s/GiB", f64::from(1 << 30), "B/B"),
    };
    cost("server_cpu", time, spent.server_cpu_seconds, rest.server_cpu, per);
    cost("client_cpu", time, spent.client_cpu_seconds, rest.client_cpu, per);
    cost("disk_write", written, spent.written_bytes, rest.written, 1.0);
    found.extend(place.counters()?.iter().zip(&counted).filter_map(|(now, then)| {
        let (unit, amount) = match each {
            Each::Operation => (now.units.0, amount),
            Each::Byte => (now.units.1, amount / per),
        };
        Some(Measured::cost(format!("{metric}_{}", now.name), unit, grown(now, then, amount)?))
    }));
    Ok((done, found))
}

/// How much a counter has grown, for each of `amount` or of what it is divided by; none where that has not grown.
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
