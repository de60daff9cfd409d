//! Streams with TLS, and on an encrypted filesystem, against those of a node on a trusted network with neither.

use super::fio;
use super::ours::Ours;
use super::place::Place;
use super::report::Measured;
use super::runs::median;
use crate::cluster::ClusterSettings;
use crate::error::LabError;

/// The three clusters take turns, also at going first.
const ROUNDS: usize = 3;
const METRICS: [(&str, &str); 2] = [("seq_write_1m", "write"), ("seq_read_1m_cold", "read")];

/// Measures the median speeds of each, and their ratios.
pub fn measure() -> Result<Vec<Measured>, LabError> {
    let start = |encrypt, trusted_network| {
        Ours::start_as(2, ClusterSettings { encrypt, trusted_network, ..ClusterSettings::default() })
    };
    let (plain, mut secure, encrypted) = (start(false, true)?, start(false, false)?, start(true, true)?);
    secure.unmount(0)?;
    secure.at.cluster.secure()?;
    secure.mount(0)?;
    let mut runs = [Vec::new(), Vec::new(), Vec::new()];
    for round in 0..ROUNDS {
        for which in (0..runs.len()).map(|turn| (round + turn) % ROUNDS) {
            runs[which].extend(fio::sequential([&plain, &secure, &encrypted][which])?);
        }
    }
    let mut found = Vec::new();
    for (metric, word) in METRICS {
        let [without, tls, at_rest] =
            runs.each_ref().map(|runs| median(runs.iter().filter(|one| one.metric == metric).map(|one| one.value)));
        found.push(Measured::rate(format!("plain_{word}"), "MiB/s", without));
        for (name, with) in [("tls", tls), ("encrypted", at_rest)] {
            found.push(Measured::rate(format!("{name}_{word}"), "MiB/s", with));
            found.push(Measured::rate(format!("{name}_{word}_kept"), "x", with / without));
        }
    }
    plain.end().and(secure.end()).and(encrypted.end()).map(|()| found)
}
