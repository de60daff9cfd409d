//! Throughput while hosts are down, and rebuild speed.
//!
//! Runs on Forebay only. The healthy and the degraded cluster are measured back to back, so their ratio shows the cost
//! of the failure.

use std::time::{Duration, Instant};

use serde_json::Value;

use super::fio;
use super::ours::Ours;
use super::report::Measured;
use crate::error::LabError;
use crate::wait::{self, Seen};

/// The hosts to kill in sequence, one per parity chunk.
const KILLED: [&str; 2] = ["s6", "s5"];
/// Number of hosts in the rebuild benchmark: two more than the stripe width.
const HOSTS: u32 = 8;
/// The host that the rebuild benchmark kills.
const LOST: &str = "s8";
const DEADLINE: Duration = Duration::from_secs(120);

/// Runs the workload with 0, 1 and 2 hosts down. Returns the degraded results and their ratios to the healthy ones.
pub fn measure(ours: &mut Ours) -> Result<Vec<Measured>, LabError> {
    let whole = work(ours)?;
    let mut measured = Vec::new();
    for down in 1..=KILLED.len() {
        ours.at.cluster.kill(&KILLED[down - 1..down])?;
        let mut gone = KILLED[..down].to_vec();
        gone.sort_unstable();
        ours.at.cluster.wait_down(&gone, DEADLINE)?;
        wait_led(ours)?;
        for (now, before) in work(ours)?.into_iter().zip(&whole) {
            let metric = format!("{}_{down}_down", now.metric);
            let left = if before.value > 0.0 { now.value / before.value } else { 0.0 };
            measured.push(Measured { metric: metric.clone(), ..now });
            measured.push(Measured { metric: format!("{metric}_of_whole"), unit: "x", kind: before.kind, value: left });
        }
    }
    ours.at.cluster.restart(&KILLED)?;
    ours.at.cluster.wait_down(&[], DEADLINE)?;
    Ok(measured)
}

fn work(ours: &Ours) -> Result<Vec<Measured>, LabError> {
    fio::remove(ours)?;
    let mut all = fio::sequential(ours)?;
    all.extend(fio::random(ours)?);
    Ok(all)
}

/// Waits until every shard has a leader.
fn wait_led(ours: &Ours) -> Result<(), LabError> {
    wait::until("every shard has a leader", DEADLINE, || {
        let status = ours.at.cluster.ask(&["status"])?;
        let shards = status["shards"].as_array().cloned().unwrap_or_default();
        let led = !shards.is_empty() && shards.iter().all(|shard| shard["leader"].is_u64());
        Ok(if led { Seen::Yes(()) } else { Seen::NotYet(status["shards"].to_string()) })
    })
}

/// Measures the rebuild rate after the loss of a host, and random read throughput during the rebuild.
pub fn rebuild() -> Result<Vec<Measured>, LabError> {
    let mut ours = Ours::start_on(1, HOSTS)?;
    fio::write_much(&ours)?;
    let before = fio::random_reads(&ours)?;
    ours.at.cluster.ask(&["cluster", "set", "--rebuild-delay", "1s"])?;
    ours.at.cluster.kill(&[LOST])?;
    let total = |status: &Value| status["redundancy"]["total_bytes"].as_u64().filter(|bytes| *bytes > 0);
    let given = wait::until("the loss is detected", DEADLINE, || {
        let status = ours.at.cluster.ask(&["status"])?;
        Ok(total(&status).map_or_else(|| Seen::NotYet(status["redundancy"].to_string()), Seen::Yes))
    })?;
    let since = Instant::now();
    let (mut bytes, mut during) = (given, None);
    let took = std::thread::scope(|scope| {
        let reading = scope.spawn(|| fio::random_reads(&ours));
        let whole = wait::until("full redundancy is restored", DEADLINE, || {
            let status = ours.at.cluster.ask(&["status"])?;
            bytes = bytes.max(total(&status).unwrap_or(0));
            let whole = status["redundancy"]["whole"] == true;
            Ok(if whole { Seen::Yes(since.elapsed()) } else { Seen::NotYet(status["redundancy"].to_string()) })
        });
        during = Some(reading.join().expect("measuring does not panic"));
        whole
    })?;
    let during = during.expect("it was measured")?;
    ours.end()?;
    let rate = bytes as f64 / f64::from(1 << 20) / took.as_secs_f64();
    let left = if before > 0.0 { during / before } else { 0.0 };
    Ok(vec![
        Measured::rate("rebuild", "MiB/s", rate),
        Measured::rate("rand_read_4k_4x8_while_rebuilding", "iops", during),
        Measured::rate("rand_read_4k_4x8_while_rebuilding_of_whole", "x", left),
    ])
}
