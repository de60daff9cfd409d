//! Sequential read speed of a randomly written file, before and after defragmentation (packing).
//!
//! Runs on Forebay only. The baseline is the same file when it was written sequentially.

use std::time::{Duration, Instant};

use super::fio;
use super::ours::Ours;
use super::place::Place;
use super::report::{Kind, Measured};
use crate::error::LabError;
use crate::wait::{self, Seen};

const DEADLINE: Duration = Duration::from_secs(300);
/// Defragmentation of an idle file starts within this time, and counts as finished after this long without progress.
const BEGINS: Duration = Duration::from_secs(15);

/// Reads one file sequentially three times: when new, after random overwrites of every block, and after
/// defragmentation.
pub fn measure(ours: &Ours) -> Result<Vec<Measured>, LabError> {
    fio::write_much(ours)?;
    let new = stream(ours)?;
    let before = packed_bytes(ours)?;
    fio::write_all_at_random(ours)?;
    // This read finishes before defragmentation starts.
    ours.forget()?;
    let scattered = fio::stream_briefly(ours)?;
    let begun = Instant::now();
    let mut last = (before, begun);
    // Data that changed in the meantime is defragmented again, so wait until progress stops.
    let packed = wait::until("the file is defragmented", DEADLINE, || {
        let now = packed_bytes(ours)?;
        if now > last.0 {
            last = (now, Instant::now());
        }
        let over = now > before && last.1.elapsed() > BEGINS;
        Ok(if over { Seen::Yes(now - before) } else { Seen::NotYet(format!("{} bytes", now - before)) })
    })?;
    let took_s = last.1.duration_since(begun).as_secs_f64().max(0.001);
    let together = stream(ours)?;
    let of_new = |metric: &str, rate: f64| Measured {
        metric: format!("{metric}_of_new"),
        unit: "x",
        kind: Kind::Rate,
        value: if new > 0.0 { rate / new } else { 0.0 },
    };
    Ok(vec![
        Measured::rate("seq_read_1m_scattered", "MiB/s", scattered),
        of_new("seq_read_1m_scattered", scattered),
        Measured::rate("packing", "MiB/s", packed as f64 / f64::from(1 << 20) / took_s),
        Measured::rate("seq_read_1m_packed", "MiB/s", together),
        of_new("seq_read_1m_packed", together),
    ])
}

/// Reads the file with cold caches. Returns MiB/s.
fn stream(ours: &Ours) -> Result<f64, LabError> {
    ours.forget()?;
    fio::stream_much(ours)
}

fn packed_bytes(ours: &Ours) -> Result<u64, LabError> {
    Ok(ours.at.cluster.ask(&["stats"])?["total"]["packed_bytes"].as_u64().unwrap_or(0))
}
