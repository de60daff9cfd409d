//! A job's results are delivered or kept, whatever its `out` lines name, and a tier that is in use cannot be detached.
//!
//! All checks share one site with a real Slurm, an S3 tier and a directory tier.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use forebay_tests::demo::cold::{self, ColdTier};
use forebay_tests::{Cluster, ClusterSettings, Lab, Site, User, wait};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

const SOON: Duration = Duration::from_secs(180);
const DIRECTORY_TIER: &str = "file:///run/lab/cold/dir";
const MANIFEST: &str = "_forebay_manifest.json";
const MARKER: &str = "_FOREBAY_SUCCESS";

struct Stage {
    site: Site,
    s3: ColdTier,
    // Declared after the site, because dropping these shuts everything down.
    cluster: Cluster,
    lab: Lab,
}

fn read(path: PathBuf) -> String {
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn read_json(path: PathBuf) -> Value {
    serde_json::from_str(&read(path)).unwrap()
}

/// The sorted paths of the files below a directory.
fn files(dir: &Path) -> Vec<String> {
    let find = std::process::Command::new("find").arg(dir).args(["-type", "f", "-printf", "%P\\n"]).output().unwrap();
    let mut paths: Vec<String> = String::from_utf8(find.stdout).unwrap().lines().map(str::to_owned).collect();
    paths.sort();
    paths
}

impl Stage {
    fn start() -> Self {
        let lab = Lab::builder().slurm_nodes(1).storage_hosts(3).node(cold::NODE).start().unwrap();
        let log = "info,forebay_mover=debug".to_owned();
        let settings = ClusterSettings { shards: 2, log, ..ClusterSettings::small() };
        let cluster = Cluster::start(&lab, &settings).unwrap();
        let s3 = ColdTier::start(&lab, true).unwrap();
        s3.attach(&cluster).unwrap();
        forebay_tests::site::cold_folder(&lab.cold(), "dir").unwrap();
        cluster.ask(&["fs", "tier", "attach", "demo", "dir", DIRECTORY_TIER]).unwrap();
        let site = Site::start(&lab, &cluster).unwrap();
        Self { site, s3, cluster, lab }
    }

    /// A path in the directory tier.
    fn dir(&self, path: &str) -> PathBuf {
        self.lab.cold().join("dir").join(path)
    }

    /// Submits a job of alice that runs `body` in its scratch. `DIR` and `S3` in `outs` stand for the tiers.
    fn submit(&self, outs: &[&str], body: &str) -> u32 {
        let line =
            |out: &&str| format!("#FOREBAY out {}\n", out.replace("DIR", DIRECTORY_TIER).replace("S3", &self.s3.url));
        let outs: String = outs.iter().map(line).collect();
        let head = "#!/bin/bash -e\n#SBATCH -o /run/lab/shared/%j.out\n#FOREBAY scratch\n";
        self.site.slurm.submit(&User::alice(), &format!("{head}{outs}cd $FOREBAY_WORK\n{body}\n"), &[]).unwrap()
    }

    /// Waits for the end of stage-out; returns the exit code of `forebay job wait` and the job's status.
    fn settled(&self, job: u32) -> (Option<i32>, Value) {
        self.site.wait_phase(job, &["DONE", "CLOSED", "PARKED", "WAIT_USER"], SOON).unwrap();
        let wait = self.site.job(&User::alice(), &["wait", &job.to_string(), "--for", "out"]).unwrap();
        (wait.output().unwrap().status.code(), self.site.status(job).unwrap())
    }

    fn assert_delivered(&self, job: u32) {
        let (code, status) = self.settled(job);
        assert_eq!(code, Some(0), "{status}\n{}", read(self.lab.shared().join(format!("{job}.out"))));
        self.site.wait_phase(job, &["CLOSED"], SOON).unwrap();
    }

    /// Checks the phase and each output's error code, and that the file `kept` is still in the view.
    fn assert_kept(&self, job: u32, phase: &str, codes: &[&str], kept: &str) {
        let (code, status) = self.settled(job);
        let outputs = status["outputs"].as_array().unwrap();
        let found: Vec<&str> = outputs.iter().map(|output| output["problem"]["code"].as_str().unwrap_or("")).collect();
        assert_eq!((code, status["phase"].as_str(), found.as_slice()), (Some(6), Some(phase), codes), "{status}");
        assert!(status["comment"].as_str().unwrap().contains(" OUT="), "{status}");
        self.in_view(job, &format!("test -s {kept}"));
    }

    fn in_view(&self, job: u32, script: &str) {
        self.lab.node("n1").shell(&User::alice(), &format!("cd /mnt/forebay/job/{job}; {script}; sync -f .")).unwrap();
    }

    fn retry(&self, job: u32) {
        self.site.job(&User::alice(), &["retry", &job.to_string()]).unwrap().run().unwrap();
    }

    fn assert_detach_refused(&self, tier: &str, reason: &str) {
        let detach = self.cluster.forebay(&self.cluster.hosts()[0]).unwrap().deadline(SOON);
        let said = detach.args(["fs", "tier", "detach", "demo", tier]).output().unwrap();
        assert!(said.status.code() == Some(2) && said.stderr.contains(reason), "{said:?}");
    }
}

#[test]
fn results_are_delivered_or_kept() {
    let mut at = Stage::start();
    links_in_the_scratch_are_followed(&at);
    what_cannot_be_copied_keeps_the_scratch(&at);
    a_missing_path_is_a_failure(&at);
    the_drop_box_is_delivered_or_kept(&at);
    jobs_share_a_destination(&at);
    a_tier_that_a_job_needs_stays_attached(&at);
    a_tier_that_a_transfer_or_file_needs_stays_attached(&mut at);
    let journal = fs::metadata(at.lab.node("ctl").disk().join("stagerd")).unwrap();
    assert_eq!(journal.permissions().mode() & 0o777, 0o700);
    at.site.assert_none_drained().unwrap();
}

fn links_in_the_scratch_are_followed(at: &Stage) {
    let job = at.submit(
        &["work:latest/ DIR/links/", "work:latest/best.pt S3/results/best/", "work:absolute/ckpt/ DIR/through/"],
        "mkdir -p run/ckpt run/empty plots; echo model >run/ckpt/9.pt; echo big >big.bin; echo plot >plots/p
        ln -s run latest; ln -s $PWD/run absolute; cd run; mkfifo pipe
        ln -s ckpt/9.pt best.pt; ln -s $FOREBAY_WORK/big.bin big; ln -s ../plots plots; ln -s ../plots plots2
        ln -s none dangling; ln -s loop loop; ln -s /etc/forebay/cluster.key key; ln -s . ../plots/self",
    );
    at.assert_delivered(job);
    assert_eq!(files(&at.dir("links")), [MARKER, MANIFEST, "big", "ckpt/9.pt", "plots/p"]);
    assert_eq!([read(at.dir("links/big")), read(at.dir("links/plots/p"))], ["big\n", "plot\n"]);
    assert_eq!(read(at.dir("through/9.pt")), "model\n");
    assert_eq!(read(at.s3.objects.join("results/best/best.pt")), "model\n");
    let manifest = read_json(at.dir("links").join(MANIFEST));
    let links = json!([
        { "path": "best.pt", "target": "ckpt/9.pt", "resolves_to": "ckpt/9.pt" },
        { "path": "dangling", "target": "none" },
        { "path": "key", "target": "/etc/forebay/cluster.key" },
        { "path": "loop", "target": "loop" },
        { "path": "plots/self", "target": ".", "resolves_to": "plots" },
        { "path": "plots2", "target": "../plots", "resolves_to": "plots" },
    ]);
    assert_eq!((&manifest["symlinks"], &manifest["special_files"]), (&links, &json!(["pipe"])));
}

fn what_cannot_be_copied_keeps_the_scratch(at: &Stage) {
    let cases = [
        ("away", "ln -s /etc/forebay away", "E-OUT-COPY"),
        ("loop", "ln -s loop loop", "E-OUT-COPY"),
        ("pipe", "mkfifo pipe", "E-OUT-COPY"),
        ("up", "mkdir up; ln -s .. up/work", "E-OUT-COPY"),
        ("other", "mkdir other; ln -s /mnt/forebay/job/999/work/x other/x", "E-OUT-COPY"),
        ("latin", "mkdir latin; echo x >latin/$'\\xe9'", "E-OUT-COPY"),
        ("file", "mkdir file; echo x >file/x; chmod 0 file/x", "E-OUT-403"),
        ("closed", "mkdir -p closed/d; echo x >closed/d/x; chmod 0 closed/d", "E-OUT-403"),
        ("behind", "mkdir behind; ln -s ../bobs/x behind/x", "E-OUT-403"),
        ("listed", "mkdir listed", "E-OUT-403"),
        ("denied", "mkdir denied", "E-OUT-403"),
    ];
    let outs = cases.map(|(name, ..)| format!("work:{name} DIR/bad/{name}/"));
    let body = cases.map(|(_, body, _)| body).join("\n");
    let wait = "echo x >kept; touch /run/lab/shared/made; until [ -e /run/lab/shared/planted ]; do sleep 0.1; done";
    let job = at.submit(&outs.each_ref().map(String::as_str), &format!("{body}\n{wait}"));
    wait::until_true("the job has made its files", SOON, || at.lab.shared().join("made").exists()).unwrap();
    // Files owned by bob whose mode lets alice read them, but which she still cannot open.
    let plant = format!(
        "cd /mnt/forebay/job/{job}/work; install -d -o bob -m 700 bobs; install -d -o bob -m 744 listed/d
        for file in bobs/x listed/d/x denied/x; do echo secret | install -o bob -m 644 /dev/stdin $file; done
        setfacl -m u:alice:- denied/x; sync -f .; touch /run/lab/shared/planted"
    );
    at.lab.node("n1").shell(&User::root(), &plant).unwrap();
    at.lab.expect_logged(&["files of other users that its owner cannot remove"]);
    at.assert_kept(job, "PARKED", &cases.map(|(.., code)| code), "work/kept");
    assert_eq!(files(&at.dir("bad")), [] as [&str; 0], "no file of bob, and no marker");
    at.in_view(
        job,
        "cd work; chmod 700 closed/d; rm away loop pipe; mkdir old; mv up other latin file behind listed denied old",
    );
    at.in_view(job, "cd work; mkdir away loop pipe up other latin file behind listed denied");
    at.retry(job);
    at.assert_delivered(job);
    assert_eq!(read(at.dir("bad/closed/d/x")), "x\n");
}

fn a_missing_path_is_a_failure(at: &Stage) {
    let body = "mkdir results; echo 1,2 >results/a.csv";
    let typo = at.submit(&["work:result/ DIR/typo/"], body);
    let outs = ["work:logs/ DIR/logs/ when=fail", "work:results/*.csv DIR/csv/ when=always", "work:l DIR/l when=fail"];
    let failed = at.submit(&outs, &format!("{body}; ln -s none l; exit 1"));
    at.assert_kept(typo, "DONE", &["E-OUT-NOPATH"], "work/results/a.csv");
    at.assert_kept(failed, "DONE", &["E-OUT-NOPATH"; 3], "work/results/a.csv");
    at.in_view(typo, "mv work/results work/result");
    at.retry(typo);
    at.assert_delivered(typo);
    assert_eq!(read(at.dir("typo/a.csv")), "1,2\n");
}

fn the_drop_box_is_delivered_or_kept(at: &Stage) {
    let body = "echo log >log; mkdir $FOREBAY_OUT/d; echo model >$FOREBAY_OUT/d/model.pt";
    let (named, unnamed) = (at.submit(&["out: DIR/box/"], body), at.submit(&["work:log DIR/log/"], body));
    at.assert_delivered(named);
    assert_eq!(read(at.dir("box/d/model.pt")), "model\n");
    at.assert_kept(unnamed, "PARKED", &["", "E-OUT-UNCLAIMED"], "out/d/model.pt");
    at.in_view(unnamed, "rm out/d/model.pt");
    at.retry(unnamed);
    at.assert_delivered(unnamed);
}

fn jobs_share_a_destination(at: &Stage) {
    let outs = [
        "work:m.json S3/results/%j/",
        "work:m.json DIR/shared/m-%j.json",
        "work:m.json DIR/replaced/m.json conflict=overwrite",
        "work:r/ S3/results/v/ conflict=version",
        "work:r/ DIR/v/ conflict=version",
        "work:m.json DIR/file/m.json conflict=version",
        "work:chain/ DIR/chain/%j/",
    ];
    let body = format!(
        "mkdir r chain; echo $SLURM_JOB_ID | tee m.json >r/result
        echo old >chain/{MANIFEST}; echo older >chain/{MANIFEST}.earlier; echo done >chain/{MARKER}"
    );
    let [first, second] = [(); 2].map(|()| {
        let job = at.submit(&outs, &body);
        at.assert_delivered(job);
        job
    });
    for (job, tag) in [(first, String::new()), (second, format!(".job-{second}"))] {
        let (text, label) = (format!("{job}\n"), format!("lab/{job} attempt 0"));
        let status = at.settled(job).1;
        let outputs = status["outputs"].as_array().unwrap().iter();
        let versions: Vec<&str> = outputs.filter_map(|output| output["version_uri"].as_str()).collect();
        let (v, file) = (format!("v.attempt-0{tag}/"), format!("file/m.json.attempt-0{tag}"));
        assert_eq!(
            versions,
            [format!("{}/results/{v}", at.s3.url), format!("{DIRECTORY_TIER}/{v}"), format!("{DIRECTORY_TIER}/{file}")]
        );
        for path in [format!("{job}/m.json"), format!("v.attempt-0{tag}/result")] {
            assert_eq!(read(at.s3.objects.join("results").join(path)), text);
        }
        for path in
            [format!("shared/m-{job}.json"), format!("v.attempt-0{tag}/result"), format!("file/m.json.attempt-0{tag}")]
        {
            assert_eq!(read(at.dir(&path)), text);
        }
        for path in [
            format!("shared/_forebay_manifest{tag}.json"),
            format!("shared/{MARKER}{tag}"),
            format!("v.attempt-0{tag}/{MARKER}"),
            format!("file/{MARKER}{tag}"),
            format!("chain/{job}/{MANIFEST}"),
            format!("chain/{job}/{MARKER}"),
        ] {
            assert_eq!(read_json(at.dir(&path))["label"], label, "{path}");
        }
        let earlier =
            [format!("{MANIFEST}.earlier"), format!("{MANIFEST}.earlier.earlier"), format!("{MARKER}.earlier")];
        assert_eq!(earlier.map(|name| read(at.dir(&format!("chain/{job}/{name}")))), ["old\n", "older\n", "done\n"]);
    }
    assert_eq!(files(&at.dir("replaced")), [MARKER, MANIFEST, "m.json"]);
    assert_eq!(read(at.dir("replaced/m.json")), format!("{second}\n"));
    assert_eq!(read_json(at.dir("replaced").join(MARKER))["label"], format!("lab/{second} attempt 0"));
    // With conflict=fail, one name collision means that nothing is added to the earlier job's results.
    let before = files(&at.dir("v.attempt-0"));
    let third = at.submit(&["work: DIR/v.attempt-0/"], "echo third | tee result >more");
    at.assert_kept(third, "PARKED", &["E-OUT-EXISTS"], "work/result");
    assert_eq!(files(&at.dir("v.attempt-0")), before);
    at.in_view(third, "mv work/result work/third");
    at.retry(third);
    at.assert_delivered(third);
}

fn a_tier_that_a_job_needs_stays_attached(at: &Stage) {
    let job = at.submit(&["work:x DIR/late/"], "echo x >x; until [ -e /run/lab/shared/go ]; do sleep 0.1; done");
    at.site.wait_phase(job, &["RUNNING"], SOON).unwrap();
    at.assert_detach_refused("dir", &format!("job {job} still needs {DIRECTORY_TIER}/late/"));
    at.cluster.ask(&["fs", "tier", "detach", "demo", "dir", "--force"]).unwrap();
    fs::write(at.lab.shared().join("go"), "").unwrap();
    at.assert_kept(job, "PARKED", &["E-OUT-TIER"], "work/x");
    assert_eq!(at.cluster.ask(&["fs", "tier", "attach", "demo", "dir", DIRECTORY_TIER]).unwrap()["id"], 2);
    at.retry(job);
    at.assert_delivered(job);
}

fn a_tier_that_a_transfer_or_file_needs_stays_attached(at: &mut Stage) {
    let n1 = at.lab.node("n1");
    at.s3.server().unwrap().signal(Signal::SIGSTOP).unwrap();
    let import = at.cluster.forebay(&n1).unwrap().args(["fs", "import", "demo", "s3://cold/results/best/", "/data"]);
    let import = import.spawn(&n1.log_path("import")).unwrap();
    let has_started = || at.cluster.hosts().iter().any(|host| read(host.log_path("forebayd")).contains("spec=Import"));
    wait::until_true("the import runs", SOON, has_started).unwrap();
    at.assert_detach_refused("cold", "are running");
    at.s3.server().unwrap().signal(Signal::SIGCONT).unwrap();
    assert!(import.wait(SOON).unwrap().success());
    at.assert_detach_refused("cold", "1 files have");
    at.cluster.ask(&["fs", "recall", "demo", "/data"]).unwrap();
    at.cluster.ask(&["fs", "tier", "detach", "demo", "cold"]).unwrap();

    // An evicted file has no other copy. Its tier comes back at another URL, as after a move.
    n1.shell(&User::root(), "echo only >/mnt/forebay/only; sync /mnt/forebay/only").unwrap();
    at.cluster.ask(&["fs", "evict", "demo", "/only"]).unwrap();
    at.assert_detach_refused("dir", "such as /only");
    at.cluster.ask(&["fs", "tier", "detach", "demo", "dir", "--force"]).unwrap();
    let usage = at.cluster.ask(&["fs", "tier", "usage", "demo"]).unwrap();
    let row = ["id", "name", "files", "bytes"].map(|key| usage[0][key].clone());
    assert_eq!(row, [json!(2), Value::Null, json!(1), json!(5)], "{usage}");
    fs::rename(at.dir(""), at.lab.cold().join("moved")).unwrap();
    at.cluster.ask(&["fs", "tier", "attach", "demo", "moved", "file:///run/lab/cold/moved", "--id", "2"]).unwrap();
    at.cluster.ask(&["fs", "recall", "demo", "/only"]).unwrap();
    assert_eq!(n1.shell(&User::root(), "cat /mnt/forebay/only").unwrap(), "only\n");
    at.cluster.ask(&["fs", "evict", "demo", "/only"]).unwrap();
    n1.shell(&User::root(), "rm /mnt/forebay/only").unwrap();
    at.cluster.ask(&["fs", "tier", "detach", "demo", "moved"]).unwrap();
}
