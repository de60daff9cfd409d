//! Streams of a node with a credential under `enforce`, against those of a node with the cluster key and no TLS.

use super::fio;
use super::ours::Ours;
use super::place::Place;
use super::report::Measured;
use crate::cluster::ClusterSettings;
use crate::error::LabError;

/// The two clusters take turns, also at going first.
const ROUNDS: usize = 3;
const METRICS: [(&str, &str); 2] = [("seq_write_1m", "write"), ("seq_read_1m_cold", "read")];

/// Measures the median speeds of both, and their ratios.
pub fn measure() -> Result<Vec<Measured>, LabError> {
    let start = || Ours::start(2, ClusterSettings::default().shards);
    let (plain, mut secure) = (start()?, start()?);
    secure.unmount(0)?;
    secure.at.cluster.secure()?;
    secure.mount(0)?;
    let mut runs = [Vec::new(), Vec::new()];
    for round in 0..ROUNDS {
        for which in [round % 2, 1 - round % 2] {
            runs[which].extend(fio::sequential([&plain, &secure][which])?);
        }
    }
    let mut found = Vec::new();
    for (metric, word) in METRICS {
        let [without, with] = runs.each_ref().map(|runs| {
            let mut rates: Vec<f64> = runs.iter().filter(|one| one.metric == metric).map(|one| one.value).collect();
            rates.sort_by(f64::total_cmp);
            rates[ROUNDS / 2]
        });
        found.push(Measured::rate(format!("tls_{word}_off"), "MiB/s", without));
        found.push(Measured::rate(format!("tls_{word}_on"), "MiB/s", with));
        found.push(Measured::rate(format!("tls_{word}_kept"), "x", with / without));
    }
    plain.end().and(secure.end()).map(|()| found)
}
