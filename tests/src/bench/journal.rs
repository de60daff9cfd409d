//! Speed with the client's journal, as a fraction of the speed with `journal=off`.

use std::time::Instant;

use super::ours::Ours;
use super::place::Place;
use super::report::Measured;
use crate::error::LabError;

/// Pairs of runs. The settings take turns at going first, because a run inherits the hosts' cleaning after the one before.
const PAIRS: usize = 15;
const WORKLOADS: [(&str, &str); 2] = [
    ("stream", "dd if=/dev/zero of=data bs=1M count=512 conv=fsync status=none"),
    ("creates", "for n in {1..20000}; do printf %1000d $n >$n; done; sync ."),
];

/// Measures each workload's median ratio of a pair, and its quartiles.
pub fn measure(ours: &Ours) -> Result<Vec<Measured>, LabError> {
    let mut found = Vec::new();
    for (name, script) in WORKLOADS {
        let mut ratios = Vec::new();
        for pair in 0..PAIRS {
            let mut seconds = [0.0; 2];
            for turn in [pair % 2, 1 - pair % 2] {
                seconds[turn] = time(ours, ["on", "off"][turn], script)?;
            }
            ratios.push(seconds[1] / seconds[0]);
        }
        ratios.sort_by(f64::total_cmp);
        for (suffix, quarters) in [("", 2), ("_low", 1), ("_high", 3)] {
            found.push(Measured::rate(format!("journal_{name}{suffix}"), "x", ratios[PAIRS * quarters / 4]));
        }
    }
    Ok(found)
}

fn time(ours: &Ours, setting: &str, script: &str) -> Result<f64, LabError> {
    ours.unmount(0)?;
    ours.at.cluster.mount_command(ours.at.client(0), &format!(",journal={setting}")).run()?;
    let (folder, began) = (format!("{}/run", ours.folder()), Instant::now());
    ours.shell(&format!("mkdir {folder}; cd {folder}; {script}"))?;
    let seconds = began.elapsed().as_secs_f64();
    ours.shell(&format!("rm -r {folder}")).map(|_| seconds)
}
