//! Compute nodes on a real Slurm: the hooks mount, requeue and drain, and apply the site's path rules.

use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use forebay_tests::demo::cold::ColdTier;
use forebay_tests::site::{SITE_FILE, SiteSettings, cold_folder};
use forebay_tests::slurm::Job;
use forebay_tests::{Cluster, ClusterSettings, Lab, Site, User, wait};

const SOON: Duration = Duration::from_secs(120);
const STAGED: &str = "#FOREBAY in COLD/set/ as=set\n#FOREBAY scratch\n#FOREBAY out work:results/ COLD/results/%j/\n";
const WORK: &str = "mkdir -p $FOREBAY_WORK/results && cp $FOREBAY_IN_SET/file $FOREBAY_WORK/results/ || exit 1\n";
const PLAIN: &str = "mountpoint /mnt/forebay\n";

struct Nodes {
    site: Site,
    cold: ColdTier,
    // Declared after the site, because dropping these shuts everything down.
    cluster: Cluster,
    lab: Lab,
}

impl Nodes {
    fn start() -> Self {
        let lab = Lab::builder().slurm_nodes(3).storage_hosts(3).start().unwrap();
        lab.expect_logged(&["node fault", "took over the mount", "no client takes the mount over"]);
        let settings = ClusterSettings { code: "1+1".into(), hosts: 3, shards: 2, ..ClusterSettings::default() };
        let cluster = Cluster::start(&lab, &settings).unwrap();
        let cold = ColdTier::start(&lab, false).unwrap();
        cold.attach(&cluster).unwrap();
        std::fs::write(cold.folder(&lab, "set").unwrap().join("file"), "input\n").unwrap();
        let url = &cold.url;
        let site_toml = format!(
            "[breaker]\nsame_cause = 2\n[[path_rule]]\npath = \"/project/%j\"\nrecall = true\n\
             export = \"{url}/project/\"\noverwrite = true\nevict = \"{url}\"\n"
        );
        let site = Site::start_with(&lab, &cluster, &SiteSettings { site_toml, ..SiteSettings::default() }).unwrap();
        Self { site, cold, cluster, lab }
    }

    fn submit(&self, script: &str, args: &[&str]) -> u32 {
        let script =
            format!("#!/bin/bash\n#SBATCH -o /run/lab/shared/%j.out\n{script}").replace("COLD", &self.cold.url);
        self.site.slurm.submit(&User::alice(), &script, args).unwrap()
    }

    fn root(&self, node: &str, script: &str) -> String {
        self.lab.node(node).shell(&User::root(), script).unwrap()
    }

    /// Returns whether a successor serves the mount.
    fn kill_client_once(&self, node: &str) -> bool {
        let status = self.cluster.forebay(&self.lab.node(node)).unwrap().args(["--json", "local", "status"]).run();
        let pid = serde_json::from_str::<serde_json::Value>(&status.unwrap()).unwrap()["pid"].clone();
        let kill = format!("kill -9 {pid}; while [ -e /proc/{pid}/exe ]; do sleep 0.05; done");
        !self.root(node, &format!("{kill}; stat -f /mnt/forebay || true")).is_empty()
    }

    /// Ends the mount with a crash loop.
    fn kill_client(&self, node: &str) {
        assert!((0..4).any(|_| !self.kill_client_once(node)));
    }

    fn output(&self, id: u32) -> String {
        std::fs::read_to_string(self.lab.shared().join(format!("{id}.out"))).unwrap_or_default()
    }

    fn ends(&self, id: u32, state: &str) -> Job {
        let job = self.site.slurm.wait_job_end(id, SOON).unwrap();
        assert_eq!(job.state(), state, "{}\n{}", job.text, self.output(id));
        job
    }

    fn is_requeued(&self, id: u32) {
        let settled = |job: &Job| job.is_over() || (job.state() == "PENDING" && job.field("Restarts") == "1");
        let job = self.site.slurm.wait_job(id, "is requeued", SOON, settled).unwrap();
        assert_eq!(job.state(), "PENDING", "{}\n{}", job.text, self.output(id));
    }

    /// Shortens the delay that Slurm gives a requeued job. Only a node that has not had the job accepts it this early.
    /// The old node refuses its launch about a second after the requeue, which would fail an attempt that has begun.
    fn completes_on(&self, id: u32, node: &str) {
        self.root("ctl", &format!("scontrol update jobid={id} reqnodelist={node} starttime=now+8"));
        self.ends(id, "COMPLETED");
    }

    fn is_delivered(&self, id: u32) {
        let results = self.cold.objects.join(format!("results/{id}"));
        wait::until_true("the results are delivered", SOON, || results.join("_FOREBAY_SUCCESS").exists()).unwrap();
        assert_eq!(std::fs::read_to_string(results.join("file")).unwrap(), "input\n");
    }
}

#[test]
fn nodes_heal_and_path_rules_apply() {
    let at = Nodes::start();
    path_rules_recall_export_and_evict(&at);
    prolog_restarts_a_dead_client_and_mounts(&at);
    job_outlives_a_restart_and_a_kill_of_its_client(&at);
    job_that_loses_its_client_is_requeued_unless_cancelled(&at);
    epilog_unmounts_after_the_last_job(&at);
    at.site.assert_none_drained().unwrap();
    broken_node_is_drained_until_the_breaker_opens(&at);
}

fn path_rules_recall_export_and_evict(at: &Nodes) {
    let source = cold_folder(&at.cold.objects, "project").unwrap();
    at.lab.node("ctl").shell(&User::alice(), "head -c 1M /dev/urandom >/run/lab/cold/project/data").unwrap();
    let data = std::fs::read(source.join("data")).unwrap();
    let id = at.submit(
        "cd /mnt/forebay/project/$SLURM_JOB_ID && umask 077 && yes result | head -c 1M >result
        touch /run/lab/shared/wrote; until [ -e /run/lab/shared/end ]; do sleep 0.1; done\n",
        &["--hold"],
    );
    let (fs, path) = (at.cluster.filesystem(), format!("/project/{id}"));
    at.cluster.ask(&["fs", "import", fs, &format!("{}/project/", at.cold.url), &path]).unwrap();
    at.root("n1", &format!("chown alice /mnt/forebay{path}"));
    at.root("ctl", &format!("scontrol release {id}"));
    wait::until_true("the job has written", SOON, || at.lab.shared().join("wrote").exists()).unwrap();
    let recalled_bytes = || at.cluster.ask(&["fs", "recall", fs, &path]).unwrap()["moved_bytes"].as_u64().unwrap();
    assert_eq!(recalled_bytes(), 0, "the Prolog has recalled the file, which the job never read");
    std::fs::write(at.lab.shared().join("end"), "").unwrap();
    at.ends(id, "COMPLETED");
    wait::until_true("the rule has exported", SOON, || source.join("_FOREBAY_SUCCESS").exists()).unwrap();
    let result = std::fs::metadata(source.join("result")).unwrap();
    assert_eq!((result.len(), result.uid()), (1 << 20, User::alice().uid));
    assert_eq!(std::fs::read(source.join("data")).unwrap(), data);
    let mut evicted_bytes = 0;
    let both_were_evicted = || {
        evicted_bytes += recalled_bytes();
        evicted_bytes >= 2 << 20
    };
    wait::until_true("the rule has evicted both files", SOON, both_were_evicted).unwrap();
    at.root("n2", &format!("cd /mnt/forebay{path} && for f in data result; do cmp $f /run/lab/cold/project/$f; done"));
}

fn prolog_restarts_a_dead_client_and_mounts(at: &Nodes) {
    at.root("n1", "umount /mnt/forebay");
    at.kill_client("n2");
    let staged = [(); 3].map(|()| at.submit(&format!("{STAGED}{WORK}"), &["-w", "n2", "--no-requeue"]));
    let plain = at.submit(PLAIN, &["-w", "n1", "--no-requeue"]);
    at.ends(plain, "COMPLETED");
    for id in staged {
        at.ends(id, "COMPLETED");
        at.is_delivered(id);
    }
}

fn job_outlives_a_restart_and_a_kill_of_its_client(at: &Nodes) {
    let script = "mkdir $FOREBAY_WORK/results; cd $FOREBAY_IN_SET; exec 3>$FOREBAY_WORK/results/file
        touch /run/lab/shared/opened; until [ -e /run/lab/shared/restarted ]; do sleep 0.1; done; cat file >&3\n";
    let id = at.submit(&format!("{STAGED}{script}"), &["-w", "n1"]);
    wait::until_true("the job runs", SOON, || at.lab.shared().join("opened").exists()).unwrap();
    at.root("n1", "forebay local restart");
    assert!(!forebay_tests::mounted::resends_requests() || at.kill_client_once("n1"));
    at.root("n1", "touch /run/lab/shared/restarted");
    assert_eq!(at.ends(id, "COMPLETED").field("Restarts"), "0");
    at.is_delivered(id);
}

fn job_that_loses_its_client_is_requeued_unless_cancelled(at: &Nodes) {
    let first_attempt = "[ $SLURMD_NODENAME = n3 ] && touch /run/lab/shared/runs-$SLURM_JOB_ID &&
        until [ -e /run/lab/shared/killed ]; do sleep 0.1; done && exit 0\n";
    let [lost, cancelled] = [(); 2].map(|()| at.submit(&format!("{STAGED}{first_attempt}{WORK}"), &["-w", "n3"]));
    let plain = at.submit(first_attempt, &["-w", "n3"]);
    let runs = |id: &u32| at.lab.shared().join(format!("runs-{id}")).exists();
    wait::until_true("the jobs run", SOON, || [lost, cancelled, plain].iter().all(runs)).unwrap();
    at.kill_client("n3");
    at.root("ctl", &format!("scancel {cancelled}"));
    assert_eq!(at.ends(cancelled, "CANCELLED").field("Restarts"), "0");
    // The job exits with 0, but anything that it wrote may be lost.
    std::fs::write(at.lab.shared().join("killed"), "").unwrap();
    at.is_requeued(lost);
    assert_eq!(at.ends(plain, "COMPLETED").field("Restarts"), "0");
    let events = || at.cluster.ask(&["events", "--category", "job"]).unwrap().to_string();
    for (id, outcome) in [(lost, "job requeued"), (cancelled, "no job requeued"), (plain, "no job requeued")] {
        let text =
            format!("job {id} lost its mount on node n3: the Forebay client on n3 died while the job ran; {outcome}");
        wait::until_true(&text, SOON, || events().contains(&text)).unwrap();
    }
    assert_eq!(events().matches("lost its mount").count(), 3, "no earlier job has lost its client");
    at.completes_on(lost, "n1");
    at.is_delivered(lost);
    at.root("n3", PLAIN);
}

fn epilog_unmounts_after_the_last_job(at: &Nodes) {
    at.root("n2", &format!("sed -i '/^\\[mount\\]/a unmount_idle = true' {SITE_FILE}"));
    let wait = "touch /run/lab/shared/waits; until [ -e /run/lab/shared/last ]; do sleep 0.1; done\n";
    let last = at.submit(&format!("{wait}{PLAIN}"), &["-w", "n2"]);
    wait::until_true("the job runs", SOON, || at.lab.shared().join("waits").exists()).unwrap();
    at.ends(at.submit(PLAIN, &["-w", "n2"]), "COMPLETED");
    std::fs::write(at.lab.shared().join("last"), "").unwrap();
    at.ends(last, "COMPLETED");
    assert!(!at.root("n2", "cat /proc/mounts").contains(" /mnt/forebay "));
}

fn broken_node_is_drained_until_the_breaker_opens(at: &Nodes) {
    at.lab.expect_logged(&["cannot read the key file again"]);
    at.root("n2", "rm /etc/forebay/cluster.key");
    let staged = at.submit(&format!("{STAGED}[ -z \"$FOREBAY_RESUMED\" ] || exit 1\n{WORK}"), &["-w", "n2"]);
    at.is_requeued(staged);
    let drained = at.site.slurm.drained_nodes().unwrap();
    let reason = format!("forebay: E-NODE-MOUNT (job {staged})");
    assert!(matches!(&drained[..], [(node, why)] if node == "n2" && why.contains(&reason)), "{drained:?}");
    at.completes_on(staged, "n1");
    at.is_delivered(staged);
    // The same fault on a second node is a shared one. No job runs there, with or without directives.
    at.root("n3", "rm /etc/forebay/cluster.key; umount /mnt/forebay");
    let plain = at.submit("echo ran\n", &["-w", "n3"]);
    let once = at.submit("echo ran\n", &["-w", "n3", "--no-requeue"]);
    at.is_requeued(plain);
    at.ends(once, "FAILED");
    assert!(at.output(once).contains("E-NODE-MOUNT") && at.output(once).contains("cluster.key"), "{}", at.output(once));
    assert!(!(at.output(plain) + &at.output(once)).lines().any(|line| line == "ran"));
    assert_eq!(at.site.slurm.drained_nodes().unwrap().len(), 1);
}
