//! A site left alone: 200 jobs of three users read datasets that total three times the hot tier, while the stager, a
//! client and a storage host are killed.

use std::collections::BTreeSet;
use std::time::Duration;

use forebay_tests::demo::cold::ColdTier;
use forebay_tests::demo::dataset::Recipe;
use forebay_tests::logs::provoked;
use forebay_tests::site::SiteSettings;
use forebay_tests::{Cluster, ClusterSettings, Lab, Site, User, wait};

const JOBS: usize = 200;
const DATASET_MIB: u64 = 48;
/// Jobs that read the same dataset one after another; the datasets then repeat, so evicted ones are staged again.
const JOBS_IN_A_ROW: usize = 3;
/// Longest time for a fifth of the jobs.
const STEP: Duration = Duration::from_secs(900);

/// Writes datasets until they total three times the hot tier, and returns their number.
fn lay_datasets(lab: &Lab, cold: &ColdTier) -> usize {
    let size = lab.node("n1").shell(&User::root(), "df -B1 --output=size /mnt/forebay | tail -1").unwrap();
    let datasets = (3 * size.trim().parse::<u64>().unwrap()).div_ceil(DATASET_MIB << 20);
    assert!(datasets as usize * JOBS_IN_A_ROW <= JOBS, "the jobs would not read all {datasets} datasets");
    for set in 0..datasets {
        let recipe = Recipe { seed: set + 1, small_files: 20, large_mib: DATASET_MIB };
        let folder = cold.folder(lab, &format!("set{set}")).unwrap();
        recipe.lay(&folder, &lab.shared().join(format!("sums{set}"))).unwrap();
    }
    datasets as usize
}

fn script(url: &str, set: usize) -> String {
    format!(
        "#!/bin/bash
#SBATCH --requeue -c 2 -o /run/lab/shared/%j.out
#FOREBAY in {url}/set{set}/ as=set
#FOREBAY scratch capacity=4MiB
#FOREBAY out work:results/ {url}/results/%j/
set -e
cd $FOREBAY_IN_SET
sha256sum -c --quiet /run/lab/shared/sums{set}
mkdir -p $FOREBAY_WORK/results
yes $SLURM_JOB_ID | head -c 100000 >$FOREBAY_WORK/results/result
"
    )
}

/// Each job's id and state.
fn states(site: &Site) -> Vec<String> {
    let queue = site.slurm.command(&User::root(), "squeue").args(["-h", "-t", "all", "-o", "%i %T"]).run();
    queue.unwrap().lines().map(str::to_owned).collect()
}

/// Waits until this many jobs have their marker, and fails as soon as a job has failed.
fn wait_delivered(site: &Site, cold: &ColdTier, jobs: &[u32], wanted: usize) {
    let is_delivered = |id: &&u32| cold.objects.join(format!("results/{id}/_FOREBAY_SUCCESS")).exists();
    let waited = wait::until_every(Duration::from_secs(1), &format!("{wanted} jobs are delivered"), STEP, || {
        let failed: Vec<String> = states(site).into_iter().filter(|line| line.contains("FAIL")).collect();
        assert!(failed.is_empty(), "{failed:?}");
        let delivered = jobs.iter().filter(is_delivered).count();
        Ok(if delivered >= wanted { wait::Seen::Yes(()) } else { wait::Seen::NotYet(delivered.to_string()) })
    });
    let status = || site.job(&User::root(), &["status"]).unwrap().run();
    assert!(waited.is_ok(), "{waited:?}\n{}", status().unwrap_or_default());
    println!("{wanted} jobs are delivered");
}

#[test]
fn long_site_runs_unattended_with_three_times_its_hot_tier() {
    let lab = Lab::builder().slurm_nodes(2).storage_hosts(4).start().unwrap();
    lab.expect_logged(provoked::HOST_OUTAGE);
    lab.expect_logged(&["node fault: the Forebay client on n1 died", "took over the mount"]);
    let settings = ClusterSettings { code: "1+1".into(), hosts: 4, shards: 2, drive_mib: 512, ..Default::default() };
    let mut cluster = Cluster::start(&lab, &settings).unwrap();
    let cold = ColdTier::start(&lab, false).unwrap();
    cold.attach(&cluster).unwrap();
    let more = SiteSettings { slurm_conf: "MinJobAge=7200\n".into(), ..SiteSettings::default() };
    let mut site = Site::start_with(&lab, &cluster, &more).unwrap();
    let datasets = lay_datasets(&lab, &cold);
    let users = [User::alice(), User::bob(), User::system("daemon").unwrap()];
    let submit = |job: usize| {
        let script = script(&cold.url, job / JOBS_IN_A_ROW % datasets);
        site.slurm.submit(&users[job % users.len()], &script, &[]).unwrap()
    };
    let jobs: Vec<u32> = (0..JOBS).map(submit).collect();

    wait_delivered(&site, &cold, &jobs, JOBS / 5);
    site.crash_stagerd().unwrap();
    wait_delivered(&site, &cold, &jobs, 2 * JOBS / 5);
    let status = cluster.forebay(&lab.node("n1")).unwrap().args(["--json", "local", "status"]).run().unwrap();
    let status: serde_json::Value = serde_json::from_str(&status).unwrap();
    lab.node("n1").shell(&User::root(), &format!("kill -9 {}", status["pid"])).unwrap();
    wait_delivered(&site, &cold, &jobs, 3 * JOBS / 5);
    cluster.kill(&["s2"]).unwrap();
    cluster.wait_down(&["s2"], STEP).unwrap();
    // As its service manager would.
    cluster.restart(&["s2"]).unwrap();
    wait_delivered(&site, &cold, &jobs, 4 * JOBS / 5);
    wait_delivered(&site, &cold, &jobs, JOBS);

    let completed: BTreeSet<String> = jobs.iter().map(|id| format!("{id} COMPLETED")).collect();
    assert_eq!(states(&site).into_iter().collect::<BTreeSet<_>>(), completed);
    for id in &jobs {
        site.wait_phase(*id, &["DONE", "CLOSED"], STEP).unwrap();
        let dir = cold.objects.join(format!("results/{id}"));
        let expected: Vec<u8> = format!("{id}\n").bytes().cycle().take(100_000).collect();
        assert!(std::fs::read(dir.join("result")).unwrap() == expected, "the result of job {id} is wrong");
        // A second delivery would have added a manifest and a marker of its own.
        let names = Vec::from_iter(std::fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().file_name()));
        assert_eq!(names.len(), 3, "{} has {names:?}", dir.display());
    }
    site.assert_none_drained().unwrap();
}
