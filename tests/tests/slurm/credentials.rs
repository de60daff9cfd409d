//! Staged jobs at a site where only the storage hosts have the cluster key.

use std::time::Duration;

use forebay_tests::cluster::KEY;
use forebay_tests::node::own_program;
use forebay_tests::site::{SITE_FILE, cold_folder};
use forebay_tests::{Cluster, ClusterSettings, Lab, Site, User};

const SOON: Duration = Duration::from_secs(120);
const SCRIPT: &str = "#!/bin/bash -e
#SBATCH -o /run/lab/shared/out-%j
#FOREBAY in file:///run/lab/cold/data/ as=data
#FOREBAY in file:///run/lab/cold/data/ as=copy mode=cow
#FOREBAY scratch capacity=64MiB
#FOREBAY use workspace=w
#FOREBAY opt warm=yes
#FOREBAY out work:result/ file:///run/lab/cold/results/%j/
mkdir $FOREBAY_WORK/result
cp $FOREBAY_IN_DATA/file $FOREBAY_WORK/result/
echo more >>$FOREBAY_IN_COPY/file
forebay job out $FOREBAY_WORK/result file:///run/lab/cold/results/early-$SLURM_JOB_ID/
";

#[test]
fn staged_jobs_run_with_credentials_and_root_squash() {
    let lab = Lab::builder().slurm_nodes(1).storage_hosts(3).start().unwrap();
    let settings = ClusterSettings { code: "2+1".into(), drive_mib: 1024, ..ClusterSettings::default() };
    let mut cluster = Cluster::start(&lab, &settings).unwrap();
    cluster.secure().unwrap();
    cluster.ask(&["fs", "access", "add", "demo", "--credential", "nodes", "--root-squash", "--before", "1"]).unwrap();
    cluster.ask(&["fs", "tier", "attach", "demo", "cold", "file:///run/lab/cold"]).unwrap();
    let data = (0..3_000_000_u32).map(|n| (n.wrapping_mul(n) >> 9) as u8).collect::<Vec<_>>();
    std::fs::write(cold_folder(&lab.cold(), "data").unwrap().join("file"), &data).unwrap();
    let results = cold_folder(&lab.cold(), "results").unwrap();
    let mut site = Site::start(&lab, &cluster).unwrap();
    let forebay = |node: &str, user: &User, line: &str| {
        let command = own_program(&lab.node(node), "forebay").unwrap().args(["--site", SITE_FILE]);
        command.args(line.split(' ')).user(user).deadline(SOON).run()
    };
    forebay("ctl", &User::alice(), "workspace create w --size 16MiB").unwrap();
    for _ in 0..2 {
        let job = site.slurm.submit(&User::alice(), SCRIPT, &[]).unwrap();
        let ended = site.slurm.wait_job_end(job, SOON).unwrap();
        assert_eq!(
            ended.state(),
            "COMPLETED",
            "{:?}",
            std::fs::read_to_string(lab.shared().join(format!("out-{job}")))
        );
        forebay("ctl", &User::alice(), &format!("job wait {job} --for out")).unwrap();
        for folder in [format!("{job}"), format!("early-{job}")] {
            assert!(std::fs::read(results.join(folder).join("file")).unwrap() == data);
        }
        site.crash_stagerd().unwrap();
    }
    site.assert_none_drained().unwrap();
    for node in ["n1", "ctl"] {
        assert!(lab.node(node).shell(&User::root(), &format!("head -1 {KEY}")).unwrap().starts_with("credential "));
        forebay(node, &User::root(), "status").unwrap();
        let refusal = forebay(node, &User::root(), "fs create more").unwrap_err().to_string();
        assert!(refusal.contains("needs an administrator with the cluster key"), "{refusal}");
    }
    let auth = cluster.ask(&["cluster", "auth", "status"]).unwrap();
    assert_eq!((&auth["mode"], &auth["cluster_key_clients"]), (&"enforce".into(), &serde_json::json!([])));
    assert!(!cluster.ask(&["alerts"]).unwrap().to_string().contains("cluster-key-shared"));
}
