//! Streams of unique and of duplicate data on a filesystem that deduplicates, against one that does not.

use std::time::Instant;

use super::ours::Ours;
use super::place::Place;
use super::report::Measured;
use super::runs::of_rounds;
use crate::cluster::ClusterSettings;
use crate::error::LabError;
use crate::paths::SHARED;

/// The two clusters take turns, also at going first.
const ROUNDS: usize = 3;
/// More than a client's dirty limit.
const MIB: u32 = 1024;

/// Measures the speeds, and their ratios.
pub fn measure() -> Result<Vec<Measured>, LabError> {
    let (plain, sharing) =
        (Ours::start_as(2, ClusterSettings::default())?, Ours::start_as(2, ClusterSettings::default())?);
    sharing.at.cluster.ask(&["fs", "update", "demo", "--dedup", "user"])?;
    sharing.unmount(0).and_then(|()| sharing.mount(0))?;
    let mut rounds = Vec::new();
    for round in 0..ROUNDS {
        let mut rates = [0.0; 3];
        for is_sharing in [round % 2 == 1, round % 2 == 0] {
            let ours = if is_sharing { &sharing } else { &plain };
            let folders = [ours.apart(&format!("copy{round}"), 0)?, ours.apart(&format!("copy{round}"), 1)?];
            ours.shell(&format!("head -c {MIB}M /dev/urandom >{SHARED}/data; sync {SHARED}/data"))?;
            rates[usize::from(is_sharing)] = write(ours, &folders[0])?;
            if is_sharing {
                // The copy is written by a new mount, into another shard.
                ours.unmount(0).and_then(|()| ours.mount(0))?;
                rates[2] = write(ours, &folders[1])?;
            }
            ours.shell(&format!("rm -r {} {SHARED}/data; sync -f {SHARED}", folders.join(" ")))?;
        }
        rounds.push(figures(rates));
    }
    plain.end().and(sharing.end()).map(|()| of_rounds(rounds))
}

fn figures([off, unique, duplicate]: [f64; 3]) -> Vec<Measured> {
    let mut found = vec![Measured::rate("dedup_off_write", "MiB/s", off)];
    for (name, rate) in [("unique", unique), ("duplicate", duplicate)] {
        found.push(Measured::rate(format!("dedup_{name}_write"), "MiB/s", rate));
        found.push(Measured::rate(format!("dedup_{name}_write_ratio"), "x", rate / off));
    }
    found
}

/// Returns MiB per second.
fn write(ours: &Ours, folder: &str) -> Result<f64, LabError> {
    let began = Instant::now();
    ours.shell(&format!("dd if={SHARED}/data of={folder}/f bs=1M conv=fsync status=none"))?;
    Ok(f64::from(MIB) / began.elapsed().as_secs_f64())
}
