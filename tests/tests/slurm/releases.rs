//! One plain job on each supported Slurm release: stage in, run on two nodes, stage out.
//!
//! `tests/run --long` also runs the whole Slurm suite on each of them.

use std::time::Duration;

use forebay_tests::demo::cold::ColdTier;
use forebay_tests::demo::dataset::Recipe;
use forebay_tests::demo::verify::{self, Verdict};
use forebay_tests::{Cluster, ClusterSettings, Lab, Site, SlurmRelease, User};

const SOON: Duration = Duration::from_secs(120);
const JOB: &str = "\
#!/bin/bash
#SBATCH -N 2 -o /run/lab/shared/job.out
#FOREBAY in COLD/set/ as=set
#FOREBAY scratch capacity=1GiB
#FOREBAY out work:results/ COLD/results/%j/
set -e
mkdir $FOREBAY_WORK/results
srun bash -ec 'cd $FOREBAY_IN_SET; sha256sum -c /run/lab/shared/sums >$FOREBAY_WORK/results/$SLURMD_NODENAME'
cd $FOREBAY_WORK/results
sha256sum n1 n2 >/run/lab/shared/recorded
";

fn a_job_stages_in_and_out(version: &str) {
    let release = SlurmRelease::find(version).unwrap();
    let lab = Lab::builder().slurm_release(release).slurm_nodes(2).storage_hosts(3).start().unwrap();
    let cluster = Cluster::start(&lab, &ClusterSettings::small()).unwrap();
    let cold = ColdTier::start(&lab, false).unwrap();
    cold.attach(&cluster).unwrap();
    let recipe = Recipe { seed: 9, small_files: 20, large_mib: 1 };
    recipe.lay(&cold.folder(&lab, "set").unwrap(), &lab.shared().join("sums")).unwrap();
    let site = Site::start(&lab, &cluster).unwrap();
    let running = site.slurm.version().unwrap();
    assert!(running.starts_with(&format!("{version}.")), "Slurm {running} runs");

    let id = site.slurm.submit(&User::alice(), &JOB.replace("COLD", &cold.url), &[]).unwrap();
    let job = site.slurm.wait_job_end(id, SOON).unwrap();
    let output = std::fs::read_to_string(lab.shared().join("job.out")).unwrap_or_default();
    assert_eq!(job.state(), "COMPLETED", "{}\n{output}", job.text);
    site.wait_phase(id, &["DONE", "CLOSED"], SOON).unwrap();
    let found = verify::results(&cold.objects.join(format!("results/{id}")), &lab.shared().join("recorded")).unwrap();
    assert_eq!(found, Verdict { objects: 2, verified: 2, missing: 0, marked: true });
    site.assert_none_drained().unwrap();
}

#[test]
fn a_job_on_slurm_22_05() {
    a_job_stages_in_and_out("22.05");
}

#[test]
fn a_job_on_slurm_24_11() {
    a_job_stages_in_and_out("24.11");
}

#[test]
fn a_job_on_slurm_26_05() {
    a_job_stages_in_and_out("26.05");
}
