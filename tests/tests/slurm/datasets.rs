//! Datasets on a real Slurm: one stored copy, pre-staging, pipelines, a full hot tier and snapshots.

use std::time::Duration;

use forebay_tests::demo::cold::ColdTier;
use forebay_tests::demo::dataset::Numbers;
use forebay_tests::node::own_program;
use forebay_tests::site::SITE_FILE;
use forebay_tests::{Cluster, ClusterSettings, Lab, Site, User, paths, wait};
use serde_json::Value;

const SOON: Duration = Duration::from_secs(180);
const MIB: u64 = 1 << 20;

struct Stage {
    site: Site,
    cold: ColdTier,
    // Declared after the site, because dropping these shuts everything down.
    cluster: Cluster,
    lab: Lab,
}

impl Stage {
    fn start() -> Self {
        let lab = Lab::builder().slurm_nodes(2).storage_hosts(6).start().unwrap();
        let cluster = Cluster::start(&lab, &ClusterSettings::default()).unwrap();
        let cold = ColdTier::start(&lab, false).unwrap();
        cold.attach(&cluster).unwrap();
        Self { site: Site::start(&lab, &cluster).unwrap(), cold, cluster, lab }
    }

    /// Writes a file of the cold tier, whose bytes depend on its name and cannot be compressed.
    fn put(&self, folder: &str, name: &str, size: u64) {
        let path = self.cold.folder(&self.lab, folder).unwrap().join(name);
        if path.exists() {
            std::fs::remove_file(&path).unwrap();
        }
        Numbers(name.as_bytes()[0].into()).fill(&path, size).unwrap();
    }

    fn submit(&self, user: &User, script: &str, options: &[&str]) -> u32 {
        let script =
            format!("#!/bin/bash\n#SBATCH -o /run/lab/shared/%j.out\n{script}\n").replace("COLD", &self.cold.url);
        self.site.slurm.submit(user, &script, options).unwrap()
    }

    /// Waits for a job to succeed, and returns its output.
    fn completes(&self, id: u32) -> String {
        let job = self.site.slurm.wait_job_end(id, SOON);
        let output = std::fs::read_to_string(self.lab.shared().join(format!("{id}.out"))).unwrap_or_default();
        assert!(job.is_ok_and(|job| job.state() == "COMPLETED"), "{output}\n{:?}", self.site.status(id));
        output
    }

    /// Runs a job that compares its input with the source, and returns the bytes fetched for it.
    fn fetched(&self, user: &User, folder: &str) -> u64 {
        let path = format!("{}/{folder}", self.cold.url.trim_start_matches("file://"));
        let sums = std::process::Command::new("sh")
            .args(["-c", "sha256sum *"])
            .current_dir(self.cold.objects.join(folder))
            .output();
        let sums = String::from_utf8(sums.unwrap().stdout).unwrap();
        let script = format!("#FOREBAY in file://{path}/ as=s\ncd $FOREBAY_IN_S && sha256sum -c <<END\n{sums}END");
        let id = self.submit(user, &script, &[]);
        self.completes(id);
        self.site.job_json(&["report", &id.to_string()]).unwrap()["recalled_bytes"].as_u64().unwrap()
    }

    /// Runs `forebay dataset args… --json`, and returns its exit code and output.
    fn dataset(&self, user: &User, args: &[&str]) -> (Option<i32>, Value) {
        let forebay =
            own_program(&self.lab.node("ctl"), "forebay").unwrap().args(["--site", SITE_FILE, "--json", "dataset"]);
        let args = args.iter().map(|arg| arg.replace("COLD", &self.cold.url));
        let output = forebay.args(args).user(user).deadline(SOON).output().unwrap();
        (output.status.code(), serde_json::from_str(&output.stdout).expect(&output.stderr))
    }
}

#[test]
fn objects_are_fetched_once_and_pipelines_read_fresh_results() {
    let (at, alice, bob) = (Stage::start(), User::alice(), User::bob());
    let files = [("big", 8 * MIB), ("medium", 100_000), ("next", 90_000), ("tiny", 10)];
    files.iter().for_each(|(name, size)| at.put("set", name, *size));
    let (code, reply) = at.dataset(&alice, &["prefetch", "COLD/set/", "--keep", "3d", "--wait"]);
    assert_eq!((code, &reply["datasets"][0]["fetched_bytes"]), (Some(0), &(8 * MIB + 190_010).into()), "{reply}");
    assert_eq!(at.dataset(&alice, &["prefetch", "COLD/absent/", "--wait"]).0, Some(3));
    assert_eq!(at.dataset(&bob, &["evict", "COLD/set/"]).0, Some(2), "bob has no such dataset");
    assert_eq!(at.fetched(&alice, "set"), 0);
    let events = || at.cluster.ask(&["events", "--category", "dataset"]).unwrap().to_string();
    wait::until_true("the prefetch is an event", SOON, || events().contains("alice via stager")).unwrap();
    assert!(!events().contains("bob via"), "a refused command is no event");
    // The dataset of another user and version shares the unchanged files, and keeps them when the first is removed.
    at.put("set", "added", 7);
    at.put("set", "next", 90_001);
    assert_eq!(at.fetched(&bob, "set"), 90_008);
    assert_eq!(at.dataset(&alice, &["evict", "COLD/set/", "--remove", "--wait"]).0, Some(0));
    assert_eq!(at.fetched(&alice, "set"), 0);
    let (code, reply) = at.dataset(&bob, &["evict", "COLD/set/", "--wait"]);
    assert_eq!((code, &reply["datasets"][0]["state"]), (Some(0), &"COLD".into()), "{reply}");
    let evicted = at.lab.node("ctl").shell(&User::root(), "find /run/lab/cold -path '*/.forebay-evicted/*.1' -type f");
    assert_eq!(evicted.unwrap(), "", "shared files go back to their source");
    // So does a dataset whose source the operator has imported and recalled.
    at.put("ahead", "f", MIB);
    let (fs, url) = (at.cluster.filesystem(), format!("{}/ahead/", at.cold.url));
    at.cluster.ask(&["fs", "import", fs, &url, "/ahead", "--sealed"]).unwrap();
    at.cluster.ask(&["fs", "recall", fs, "/ahead"]).unwrap();
    assert_eq!(at.fetched(&alice, "ahead"), 0);

    at.put("results", "v", 3);
    let script = "#FOREBAY scratch\n#FOREBAY out work:r/ COLD/results/ conflict=overwrite
        until [ -e /run/lab/shared/go ]; do sleep 0.1; done; mkdir $FOREBAY_WORK/r; echo fresh >$FOREBAY_WORK/r/v";
    std::os::unix::fs::chown(at.cold.objects.join("results/v"), Some(alice.uid), None).unwrap();
    let parent = at.submit(&alice, script, &[]);
    let after = format!("--dependency=afterok:{parent}");
    let child = at.submit(&alice, "#FOREBAY in COLD/results/ as=p\ncat $FOREBAY_IN_P/v", &[&after]);
    at.site.slurm.wait_job(child, "waits", SOON, |job| job.field("AdminComment").contains("dependency")).unwrap();
    std::fs::write(at.lab.shared().join("go"), "").unwrap();
    assert_eq!(at.completes(child), "fresh\n");
}

#[test]
fn long_jobs_with_more_data_than_the_hot_tier_all_run() {
    let (at, alice) = (Stage::start(), User::alice());
    at.cluster.ask(&["cluster", "set", "--spare", "50%"]).unwrap();
    let capacity = at.dataset(&alice, &["list"]).1["capacity_bytes"].as_u64().unwrap();
    at.put("s0", "f", capacity / 8);
    for set in 1..8 {
        let folder = at.cold.folder(&at.lab, &format!("s{set}")).unwrap();
        std::fs::hard_link(at.cold.objects.join("s0/f"), folder.join("f")).unwrap();
    }
    for set in 0..8 {
        at.completes(at.submit(&alice, &format!("#FOREBAY in COLD/s{set}/ as=s\ntrue"), &[]));
    }
    assert_eq!(at.dataset(&alice, &["list", "COLD/s0/"]).1["datasets"][0]["state"], "COLD");
}

#[test]
fn job_reads_its_input_from_a_snapshot() {
    let (at, alice) = (Stage::start(), User::alice());
    let (fs, node) = (at.cluster.filesystem(), at.lab.node("n1"));
    at.cluster.as_alice(&node, "mkdir -m 700 set; echo old >set/f").unwrap();
    let taken = at.cluster.ask(&["fs", "snapshot", "create", fs, "monday"]).unwrap();
    at.cluster.as_alice(&node, "echo new >set/f; chmod 755 set").unwrap();

    let script = "#FOREBAY in snapshot://monday/alice/set/\ncat $FOREBAY_IN_SET/f";
    let (denied, missing) =
        (at.submit(&User::bob(), script, &[]), at.submit(&alice, "#FOREBAY in snapshot://tuesday\ntrue", &[]));
    let id = at.submit(&alice, &format!("{script}\nuntil [ -e /run/lab/shared/go ]; do sleep 0.1; done"), &[]);
    for (job, code) in [(denied, "E-IN-403"), (missing, "E-IN-404")] {
        at.site.wait_phase(job, &["WAIT_USER"], SOON).unwrap();
        assert_eq!(at.site.status(job).unwrap()["problem"]["code"], code);
    }
    at.site.wait_phase(id, &["RUNNING"], SOON).unwrap();
    let delete = || at.cluster.ask(&["fs", "snapshot", "delete", fs, "monday"]);
    assert!(delete().is_err(), "the job holds the snapshot");
    std::fs::write(at.lab.shared().join("go"), "").unwrap();
    assert_eq!(at.completes(id), "old\n");
    let report = at.site.job_json(&["report", &id.to_string()]).unwrap();
    let input = &report["status"]["inputs"][0];
    assert_eq!((&input["snapshot"]["id"], &input["bytes"]), (&taken["id"], &4.into()), "{report}");
    wait::until_true("the job's hold is dropped", SOON, || delete().is_ok()).unwrap();
}

#[test]
fn long_burst_demo_moves_a_filesystem_to_another_cluster() {
    let figures = tempfile::NamedTempFile::new().unwrap();
    let mut demo = std::process::Command::new(paths::workspace().join("tests/demo"));
    demo.args(["--burst", "--json"]).arg(figures.path()).env("CARGO_TARGET_DIR", paths::build_dir().parent().unwrap());
    // Build scripts watch the variables that describe this test's package, and would make the demo compile again.
    let is_of_package = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in std::env::vars_os().filter(|(name, _)| is_of_package(&name.to_string_lossy())) {
        demo.env_remove(name);
    }
    assert!(demo.status().unwrap().success());
    let figures: Value = serde_json::from_slice(&std::fs::read(figures.path()).unwrap()).unwrap();
    assert!(figures["paths_compared"].as_u64().unwrap() > 400, "{figures}");
    assert!(figures["uploaded_bytes"].as_u64().unwrap() > 48 * MIB, "{figures}");
}
