//! The text that both the stager and its commands write.

use std::fmt::Write as _;

use chrono::DateTime;
use forebay_program::console::printable;
use forebay_wire::activity::{JobIo, SIZE_BOUNDS};

use crate::stager::InputSnapshot;

/// Formats a byte count compactly, as in `1.2T`.
pub fn short_size(bytes: u64) -> String {
    const UNITS: [(&str, u64); 5] = [("P", 1 << 50), ("T", 1 << 40), ("G", 1 << 30), ("M", 1 << 20), ("K", 1 << 10)];
    match UNITS.iter().find(|(_, unit)| bytes >= *unit) {
        None => format!("{bytes}B"),
        Some((name, unit)) if bytes / unit >= 10 => format!("{}{name}", bytes / unit),
        Some((name, unit)) => format!("{}.{}{name}", bytes / unit, bytes % unit * 10 / unit),
    }
}

/// Formats a duration in its largest fitting unit, rounded down, as in `29 days`.
pub fn short_duration(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Formats seconds since 1970 to the minute, in UTC.
pub fn short_date(seconds: u64) -> String {
    let time = DateTime::from_timestamp(seconds.try_into().unwrap_or(i64::MAX), 0);
    time.map_or_else(|| "-".to_owned(), |time| time.format("%Y-%m-%dT%H:%MZ").to_string())
}

/// Returns the line that names an input's snapshot in a status or a report.
pub fn snapshot_line(snapshot: &InputSnapshot) -> String {
    let mut line = format!("snapshot {}, id {}", printable(&snapshot.name), snapshot.id);
    if let Some(time) = DateTime::from_timestamp(snapshot.time_s, 0) {
        line += &format!(", taken {}", time.format("%Y-%m-%dT%H:%M:%SZ"));
    }
    if snapshot.cold_bytes > 0 {
        line += &format!("; {} is read from a cold tier", short_size(snapshot.cold_bytes));
    }
    if snapshot.partly_counted {
        line += "; not all files were counted";
    }
    line
}

/// Formats the lines about a job's own I/O in its report.
pub fn io_report(io: &JobIo) -> String {
    let (mut out, total) = (String::new(), &io.total);
    let seconds = |time_us: u64| time_us as f64 / 1e6;
    for (kind, side) in [("read ", &total.read), ("wrote", &total.write)] {
        let (size, time) = (short_size(side.bytes), seconds(side.time_us));
        let _ = write!(out, " io   {kind} {size} in {} requests, {time:.1}s", side.operations);
        for (bucket, count) in side.sizes.iter().enumerate().filter(|(_, count)| **count > 0) {
            let _ = match SIZE_BOUNDS.get(bucket) {
                Some(bound) => write!(out, "  to {}: {count}", short_size(*bound)),
                None => write!(out, "  larger: {count}"),
            };
        }
        out.push('\n');
    }
    if io.deduplicated_bytes > 0 {
        let (saved, written) = (short_size(io.deduplicated_bytes), short_size(total.write.bytes));
        let _ = writeln!(out, " io   deduplication saved {saved} of {written}");
    }
    let (others, time) = (total.metadata_operations, seconds(total.metadata_time_us));
    let _ = writeln!(out, " io   {others} other requests, {time:.1}s");
    if !io.waits.is_empty() {
        let _ = write!(out, " io   waited {:.1}s", seconds(total.time_us()));
        for part in &io.waits {
            let _ = write!(out, "  {} {:.1}s ({})", part.operation, seconds(part.time_us), part.requests);
        }
        out.push('\n');
    }
    if io.incomplete {
        out.push_str(" io   a part may be missing: not every storage host gave its counts\n");
    }
    for advice in &io.advice {
        let _ = writeln!(out, " advice  {}; {}", printable(&advice.text), advice.remedy);
    }
    out
}
