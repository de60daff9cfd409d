//! The speed of a job beside each kind of background work at its default rate, as a fraction of its speed while that
//! work is paused.

use std::time::{Duration, Instant};

use super::report::Measured;
use super::runs::of_rounds;
use crate::cluster::{Cluster, ClusterSettings};
use crate::error::LabError;
use crate::lab::Lab;
use crate::script;

/// Pairs of runs. A pair counts only if there is still work left after it.
const PAIRS: usize = 5;
const DEADLINE: Duration = Duration::from_secs(1800);

/// The job writes a file, and reads one that no cache has.
const JOB: &str = "dd if=$D/data of=$M/job/out bs=1M count=64 conv=fsync status=none
dd if=$M/job/in of=/dev/null bs=1M status=none";
const FILL: &str =
    "fb cluster set --pause balance --pause rewrite --pause scrub >/dev/null; noise $D/data 128M; mkdir $M/job $M/old
cp $D/data $M/job/in; for n in {1..24}; do cp $D/data $M/old/$n; done; sync -f $M";

/// Each work's name, what pauses it, the command that makes it due, and the line that `status` has while it runs.
const WORKS: [(&str, &str, &str, &str); 3] = [
    ("scrub", "scrub", "fb cluster set --resume scrub; fb scrub --no-wait", "^SCRUB"),
    ("rewrite", "rewrite", "fb cluster set --ec 3+1", "^REWRITE"),
    (
        "warm",
        "rewrite",
        "for n in 1 2 3 4; do fb cluster drive add s$n /run/lab/disk/warm:2GiB --class warm; done
         fb fs tier policy set demo --warm-after 4s --path /old --high never",
        "^REWRITE",
    ),
];

/// Measures the ratio of a pair for each work.
pub fn measure() -> Result<Vec<Measured>, LabError> {
    let settings = ClusterSettings { hosts: 4, code: "2+1".into(), drive_mib: 4096, ..ClusterSettings::default() };
    let lab = Lab::builder().storage_hosts(settings.hosts).node("c1").start()?;
    lab.expect_logged(crate::logs::provoked::ANYTHING);
    let (cluster, node) = (Cluster::start(&lab, &settings)?, lab.node("c1"));
    let run = |text: &str| {
        script::run(&cluster, &node, &format!("D=/run/lab/disk\n{text}"), DEADLINE).map_err(LabError::Bench)
    };
    let time_job = || {
        run("rm -f $M/job/out; within 60 umount $M 2>/dev/null; mount_fs demo $M")?;
        let began = Instant::now();
        run(JOB).map(|_| began.elapsed().as_secs_f64())
    };
    cluster.mount(&node)?;
    run(FILL)?;
    let mut found = Vec::new();
    for (name, work, begin, line) in WORKS {
        run(begin)?;
        let mut ratios = Vec::new();
        while ratios.len() < PAIRS {
            // The hosts learn of a pause from their heartbeats, and finish their batches.
            run(&format!("fb cluster set --pause {work}; sleep 3"))?;
            let alone = time_job()?;
            let chunks = "field 'j[\"total\"][\"chunk_read_bytes\"]' stats -v";
            let resume = format!("before=$({chunks}); fb cluster set --resume {work}");
            // A scrub's reads are not counted there, so it gets the time that a pause gets.
            let has_begun = if work == "scrub" { "sleep 3".to_owned() } else { format!("(($({chunks}) > before))") };
            let runs = format!("runs() {{ {has_begun} && says '{line}' fb status; }}");
            if run(&format!("{resume}; {runs}; within 40 runs")).is_err() {
                break;
            }
            let beside = time_job()?;
            if run(&format!("says '{line}' fb status")).is_err() {
                break;
            }
            ratios.push(Measured::rate(format!("job_beside_{name}"), "x", alone / beside));
        }
        if ratios.is_empty() {
            return Err(LabError::Bench(format!("the {name} has ended too soon")));
        }
        found.push(Measured::rate(format!("job_beside_{name}_pairs"), "pairs", ratios.len() as f64));
        found.extend(of_rounds([ratios]));
        run(&format!("is_over() {{ ! says '{line}' fb status; }}; within 1500 is_over"))?;
    }
    Ok(found)
}
