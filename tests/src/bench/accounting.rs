//! The client's processor time with per-job accounting on, against the same work with it off.

use super::ours::Ours;
use super::place::Place;
use super::report::Measured;
use super::runs::of_rounds;
use super::usage::Usage;
use crate::error::LabError;

/// Runs of each workload with each setting. The settings take turns, also at going first, because a run inherits the
/// cleaning that the one before it has left to the hosts.
const ROUNDS: usize = 11;
/// Small requests, where accounting costs most in proportion, and many short processes, which each need a lookup.
const WORKLOADS: [(&str, &str); 3] = [
    ("write", "dd if=/dev/zero of=data bs=4k count=50000 conv=fsync status=none; rm data"),
    ("files", "mkdir d; for n in $(seq 5000); do echo x >d/$n; done; rm -r d"),
    ("processes", "mkdir d; for n in $(seq 2000); do touch d/$n; done; rm -r d"),
];

/// Measures the processor time of each workload with both settings, and what accounting adds in percent.
pub fn measure(ours: &Ours) -> Result<Vec<Measured>, LabError> {
    let mut rounds = Vec::new();
    for (name, script) in WORKLOADS {
        for round in 0..ROUNDS {
            let mut seconds = [0.0; 2];
            for turn in [round % 2, 1 - round % 2] {
                seconds[turn] = client_seconds(ours, ["on", "off"][turn], script)?;
            }
            let [on, off] = seconds;
            rounds.push(vec![
                Measured::cost(format!("accounting_{name}_on"), "s", on),
                Measured::cost(format!("accounting_{name}_off"), "s", off),
                Measured::cost(format!("accounting_{name}_added"), "%", (on / off - 1.0) * 100.0),
            ]);
        }
    }
    Ok(of_rounds(rounds))
}

fn client_seconds(ours: &Ours, setting: &str, script: &str) -> Result<f64, LabError> {
    ours.unmount(0)?;
    ours.at.cluster.mount_command(ours.at.client(0), &format!(",accounting={setting}")).run()?;
    let before = Usage::of(ours)?;
    ours.shell(&format!("export SLURM_JOB_ID=1; cd {}; {script}", ours.folder()))?;
    Ok(Usage::of(ours)?.since(&before).client_cpu_seconds)
}
