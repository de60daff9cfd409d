//! A partition's I/O limit, on each data path.
//!
//! A busy machine can only slow a job down, so the test asserts the least time that a limited job takes. The unit tests
//! of the limits, which own the clock, show that it gets its whole rate.

use std::time::Duration;

use forebay_tests::site::{SiteSettings, cold_folder};
use forebay_tests::{Cluster, ClusterSettings, Lab, Site, User};

const SOON: Duration = Duration::from_secs(180);
const SITE: &str = "[[io_limit]]\npartitions = ['slow']\nbandwidth = '20MiB'\n";
/// Prints each path's name and rate in MiB/s.
const SCRIPT: &str = r#"#!/bin/bash -e
#SBATCH -o /run/lab/shared/%j.out
#FOREBAY in file:///run/lab/cold/data/ as=data
#FOREBAY scratch capacity=1GiB
rate() { local start=${EPOCHREALTIME/./}; "${@:2}" bs=1M count=60 status=none; echo $1 $((60000000 / (${EPOCHREALTIME/./} - start))); }
bypass="env LD_PRELOAD=LIBRARY"
cd $FOREBAY_WORK; unset SLURM_JOB_ID SLURM_JOBID
rate dataset dd if=$FOREBAY_IN_DATA/file of=/dev/null
rate write dd if=/dev/zero of=first conv=fsync
rate read dd if=first of=/dev/null iflag=direct
rate bypass-write $bypass dd if=/dev/zero of=second conv=fsync
rate bypass-read $bypass dd if=second of=/dev/null iflag=direct
"#;

#[test]
fn a_limited_job_stays_within_its_rate_on_each_path() {
    let lab = Lab::builder().slurm_nodes(1).storage_hosts(1).start().unwrap();
    let settings = ClusterSettings { code: "1+0".into(), shards: 2, ..ClusterSettings::default() };
    let cluster = Cluster::start(&lab, &settings).unwrap();
    cluster.ask(&["fs", "tier", "attach", "demo", "cold", "file:///run/lab/cold"]).unwrap();
    std::fs::write(cold_folder(&lab.cold(), "data").unwrap().join("file"), vec![1; 60 << 20]).unwrap();
    let slurm_conf = "PartitionName=slow Nodes=n1\n".into();
    let site =
        Site::start_with(&lab, &cluster, &SiteSettings { site_toml: SITE.into(), slurm_conf, ..Default::default() });
    let site = site.unwrap();
    let script = SCRIPT.replace("LIBRARY", &format!("{}/libforebay_bypass.so", forebay_tests::paths::BIN));
    let job = site.slurm.submit(&User::alice(), &script, &["-p", "slow"]).unwrap();
    let state = site.slurm.wait_job_end(job, SOON).unwrap();
    let said = std::fs::read_to_string(lab.shared().join(format!("{job}.out"))).unwrap();
    println!("{said}");
    assert_eq!((state.state(), said.lines().count()), ("COMPLETED", 5));
    assert!(said.lines().all(|line| line.split_once(' ').unwrap().1.parse::<u32>().unwrap() <= 22));
    site.assert_none_drained().unwrap();
}
