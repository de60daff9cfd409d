//! The stager against a real Slurm's job list, holds and job purging. `FOREBAY_LAB_SLURM` selects the release.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::time::Duration;

use forebay_tests::demo::cold::ColdTier;
use forebay_tests::node::own_program;
use forebay_tests::process::Daemon;
use forebay_tests::site::{SITE_FILE, SiteSettings};
use forebay_tests::{Cluster, ClusterSettings, Lab, Site, User, wait};

const SOON: Duration = Duration::from_secs(180);

/// A site with one compute node.
struct Stage {
    site: Site,
    cold: ColdTier,
    _cluster: Cluster,
    lab: Lab,
}

fn start(slurm_conf: &str) -> Stage {
    let lab = Lab::builder().slurm_nodes(1).storage_hosts(3).start().unwrap();
    let small = ClusterSettings { code: "1+1".into(), hosts: 3, shards: 1, drive_mib: 512, ..Default::default() };
    let cluster = Cluster::start(&lab, &small).unwrap();
    let cold = ColdTier::start(&lab, false).unwrap();
    cold.attach(&cluster).unwrap();
    let settings = SiteSettings { slurm_conf: slurm_conf.into(), ..SiteSettings::default() };
    let site = Site::start_with(&lab, &cluster, &settings).unwrap();
    Stage { site, cold, _cluster: cluster, lab }
}

impl Stage {
    /// Submits a job that writes a result and then runs `body`. The result goes to `good/` or `bad/`, depending on how
    /// the job ends.
    fn submit(&self, args: &[&str], directives: &str, body: &str) -> u32 {
        let url = &self.cold.url;
        let script = format!(
            "#!/bin/bash\n#SBATCH -o /run/lab/shared/%j.out\n#FOREBAY scratch\n{directives}\
             #FOREBAY out work:r/ {url}/results/%j-good/\n#FOREBAY out work:r/ {url}/results/%j-bad/ when=fail\n\
             mkdir $FOREBAY_WORK/r && echo $SLURM_JOB_ID >$FOREBAY_WORK/r/id || exit 9\n{body}\n"
        );
        self.site.slurm.submit(&User::alice(), &script, args).unwrap()
    }

    fn on_controller(&self, user: &User, script: &str) -> String {
        self.lab.node("ctl").shell(user, script).unwrap()
    }

    fn result(&self, id: u32, kind: &str) -> PathBuf {
        self.cold.objects.join(format!("results/{id}-{kind}/id"))
    }

    /// Waits until the job's outputs are settled, and returns which of them were delivered.
    fn delivered(&self, id: u32) -> Vec<&'static str> {
        self.site.wait_phase(id, &["DONE", "CLOSED"], SOON).unwrap();
        let arrived =
            |kind: &&str| fs::read_to_string(self.result(id, kind)).is_ok_and(|text| text == format!("{id}\n"));
        ["good", "bad"].into_iter().filter(arrived).collect()
    }
}

#[test]
fn the_stager_reads_slurm_s_list_and_respects_its_holds_and_node_names() {
    let at = start("");
    submit_odd_jobs(&at);
    endings_are_seen(&at);
    an_admin_hold_stays(&at);
    the_plugin_uses_slurm_s_node_name(&at);
    at.site.assert_none_drained().unwrap();
}

/// Leaves held jobs in the queue whose text is Latin-1, or imitates the next jobs' entries in either list format.
fn submit_odd_jobs(at: &Stage) {
    let script = r#"
        line() { printf "%s$1" "$2" 1 0 "$2" N/A N/A N/A CANCELLED 2001 2001 1 0 n1 None alice x /tmp forebay:; }
        for text in $'caf\xe9' "$(printf 'x|\n'; line '|' 5)" "$(printf 'x|%016d\n' 0; line '|0000000000000000' 6)" \
            '"},{"job_id":5,"job_state":"CANCELLED"'; do
            dir=$HOME/${text//\//}; mkdir -p "$dir" || dir=$HOME
            sbatch --hold --job-name="$text" --comment="$text" --chdir="$dir" --wrap true
        done"#;
    at.on_controller(&User::bob(), script);
}

fn endings_are_seen(at: &Stage) {
    let good = at.submit(&["--job-name=two\nlines|"], "", "");
    let bad = at.submit(&[], "", "exit 3");
    assert_eq!((good, bad), (5, 6), "the ids that the odd jobs imitate");
    assert_eq!((at.delivered(good), at.delivered(bad)), (vec!["good"], vec!["bad"]));
    assert_eq!(at.site.status(good).unwrap()["name"], "two\nlines|");
    let report = at.site.job_json(&["report", &good.to_string()]).unwrap();
    assert!(report["paths"]["fuse_bytes"].as_u64() >= Some(2), "the job wrote 2 bytes: {report}");
    let table = at.site.job(&User::root(), &["status"]).unwrap().run().unwrap();
    assert_eq!(table.lines().count(), 3, "a header and two jobs: {table}");
}

fn an_admin_hold_stays(at: &Stage) {
    // A dependency and a start time are also pending reasons, and must not make the stager's hold look like an admin's.
    let args = ["--dependency=afterany:6", "--begin=now+1"];
    let id = at.submit(&args, &format!("#FOREBAY in {}/late/ as=late\n", at.cold.url), "");
    at.site.wait_phase(id, &["WAIT_USER"], SOON).unwrap();
    assert_eq!(at.site.slurm.job(id).unwrap().reason(), "JobHeldUser");
    at.on_controller(&User::root(), &format!("scontrol hold {id}"));
    fs::write(at.cold.folder(&at.lab, "late").unwrap().join("file"), "data").unwrap();
    at.site.job(&User::alice(), &["retry", &id.to_string()]).unwrap().run().unwrap();
    let explained = |job: &forebay_tests::slurm::Job| job.field("AdminComment").contains("an administrator holds");
    at.site.slurm.wait_job(id, "says who holds it", SOON, explained).unwrap();
    // By the time another job has completed, the stager has had every chance to release this one.
    assert_eq!(at.delivered(at.submit(&[], "", "")), ["good"]);
    let job = at.site.slurm.job(id).unwrap();
    assert_eq!((job.state(), job.reason()), ("PENDING", "JobHeldAdmin"));
    at.on_controller(&User::root(), &format!("scontrol release {id}"));
    assert_eq!(at.delivered(id), ["good"]);
}

fn the_plugin_uses_slurm_s_node_name(at: &Stage) {
    // Without Prolog the plugin attaches the job, as it does when Slurm leaves Prolog out.
    let prolog = at.lab.slurm_dir().join("forebay/prolog");
    fs::remove_file(&prolog).and_then(|()| symlink("/bin/true", &prolog)).unwrap();
    at.lab.node("n1").shell(&User::root(), "hostname ip-10-0-0-1").unwrap();

    // Not `--export=ALL,NAME=value`: Slurm 26.05 then runs a login shell on the node, which the lab does not have.
    fs::write(at.lab.shared().join("environment"), "SLURMD_NODENAME=login1\0PATH=/usr/bin:/bin\0").unwrap();
    let id = at.submit(&["--export-file=/run/lab/shared/environment"], "", "exit 1");
    assert_eq!(at.delivered(id), ["bad"]);
    let marks = at.lab.node("n1").shell(&User::root(), &format!("ls /mnt/forebay/job/{id}/.forebay/nodes/0")).unwrap();
    let marks: Vec<&str> = marks.lines().filter(|mark| mark.ends_with("tached")).collect();
    assert_eq!(marks, ["n1.attached", "n1.detached"]);
}

#[test]
fn endings_are_known_after_slurm_has_forgotten_the_jobs() {
    assert_endings_outlive_min_job_age(false);
}

#[test]
fn long_a_time_limit_is_known_after_slurm_has_forgotten_the_job() {
    assert_endings_outlive_min_job_age(true);
}

/// Jobs start, end and are purged while the stager is stopped. Jobs that Slurm terminates catch the signal and exit
/// with 0.
fn assert_endings_outlive_min_job_age(by_time_limit: bool) {
    let mut at = start("MinJobAge=2\n");
    at.on_controller(&User::root(), "scontrol update partition=main state=down");
    let trapping = "trap 'exit 0' TERM; touch /run/lab/shared/began; sleep 600 & wait";
    let on_timeout = format!("#FOREBAY out work:r/ {}/results/%j-late/ when=timeout\n", at.cold.url);
    let jobs = ["", "exit 3", trapping].map(|body| at.submit(&["--time=1"], &on_timeout, body));
    let never_ran = at.submit(&["--begin=now+1hour"], "", "");
    for id in jobs.into_iter().chain([never_ran]) {
        at.site.slurm.wait_job(id, "is released", SOON, |job| job.field("Priority") != "0").unwrap();
    }
    at.site.stagerd.kill().unwrap();
    at.on_controller(&User::root(), &format!("scancel {never_ran}; scontrol update partition=main state=up"));
    wait::until_true("the last job has begun", SOON, || at.lab.shared().join("began").exists()).unwrap();
    if !by_time_limit {
        at.on_controller(&User::alice(), &format!("scancel {}", jobs[2]));
    }
    let forgotten = || at.on_controller(&User::root(), "squeue --noheader --states=all").trim().is_empty();
    wait::until_true("Slurm has forgotten the jobs", 2 * SOON, forgotten).unwrap();
    at.site.crash_stagerd().unwrap();
    let last: (&[&str], _) = if by_time_limit { (&[], "TIMEOUT") } else { (&["bad"], "CANCELLED") };
    let expected = [(&["good"][..], "COMPLETED"), (&["bad"], "FAILED"), last, (&[], "CANCELLED")];
    for (id, (delivered, state)) in jobs.into_iter().chain([never_ran]).zip(expected) {
        assert_eq!(at.delivered(id), delivered, "job {id}");
        assert_eq!(at.site.status(id).unwrap()["slurm_state"], state, "job {id}");
        assert_eq!(at.result(id, "late").exists(), state == "TIMEOUT", "job {id}");
    }
}

/// Prints the cost of a poll. Memory is checked; time depends on the machine.
#[test]
fn long_a_poll_of_50_000_queued_jobs_fits_in_300_mib() {
    let at = start("MaxJobCount=60000\nMaxArraySize=1001\nSlurmctldDebug=error\nMessageTimeout=100\n");
    at.site.stagerd.kill().unwrap();
    // Updating an array's tasks gives each its own job record, far faster than 50,000 calls of sbatch.
    // scontrol gives up if slurmctld takes long to answer, as on a busy machine, so each update is small.
    let fill = "for _ in $(seq 50); do
        id=$(sbatch --parsable --hold --array=0-999 --job-name=train-resnet50-sweep --wrap true)
        for first in $(seq 0 111 888); do
            update() { scontrol update \"jobid=${id}_[$first-$((first + 110))]\" comment=queued; }
            update || update
        done
    done";
    let controller = at.lab.node("ctl");
    controller.command("/bin/bash").args(["-euc", fill]).user(&User::alice()).deadline(10 * SOON).run().unwrap();
    let measure_squeue = format!(
        "cd /run/lab/shared
        printf '#!/bin/sh\\nexec /usr/bin/time -a -o %s/cost -f \"%%M %%U %%S\" squeue \"$@\"\\n' $PWD >squeue
        chmod +x squeue; sed -i '/^\\[slurm\\]/a squeue = \"/run/lab/shared/squeue\"' {SITE_FILE}"
    );
    at.on_controller(&User::root(), &measure_squeue);
    let stagerd = Daemon::start(&controller, "forebay-stagerd-measured", |node| {
        Ok(own_program(node, "forebay-stagerd")?
            .args(["--config", SITE_FILE])
            .env("FOREBAY_LOG", "forebay_stager=debug"))
    })
    .unwrap();
    let polls = || -> Vec<String> {
        let log = stagerd.log_text();
        log.lines().filter_map(|line| Some(line.split_once("polled Slurm jobs=50000 ")?.1.to_owned())).collect()
    };
    // The stager pauses for a multiple of each poll's duration, which is long beside the soaks.
    wait::until_true("five polls have listed every job", 5 * SOON, || polls().len() >= 5).unwrap();
    let status = fs::read_to_string(format!("/proc/{}/status", stagerd.pid())).unwrap();
    assert!(status.contains("forebay-stagerd"), "{status}");
    let first_number = |line: &str| line.split_whitespace().find_map(|word| word.parse::<u64>().ok());
    let stager_kib = status.lines().find(|line| line.starts_with("VmHWM")).and_then(first_number).unwrap();
    let cost = fs::read_to_string(at.lab.shared().join("cost")).unwrap();
    let squeue_kib = cost.lines().filter_map(first_number).max().unwrap();
    let stat = fs::read_to_string(format!("/proc/{}/stat", stagerd.pid())).unwrap();
    let ticks: u64 = stat.split(' ').skip(13).take(2).filter_map(first_number).sum();
    println!(
        "polls: {:?}\nstager: {stager_kib} KiB, {ticks} clock ticks in all\nsqueue (KiB, user s, system s):\n{cost}",
        polls()
    );
    assert!(stager_kib + squeue_kib < 300 << 10, "{stager_kib} KiB in the stager and {squeue_kib} KiB in squeue");
}
