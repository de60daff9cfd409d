//! `tests/demo --burst`: a filesystem moves to another cluster through an uploaded snapshot.
//!
//! Each cluster has a lab of its own, with its own key, drives and Slurm. Only the object store passes between them.

use std::fs;
use std::time::{Duration, Instant};

use serde::Serialize;
use serde_json::Value;

use super::cold::{self, ColdTier};
use super::screen::{Screen, size};
use super::tree::{self, Tree};
use super::{Options, choose_slurm, interrupt};
use crate::cluster::{Cluster, ClusterSettings, MOUNT};
use crate::error::{Context, LabError};
use crate::lab::Lab;
use crate::node::User;
use crate::paths::SHARED;
use crate::site::Site;
use crate::slurm_release::SlurmRelease;
use crate::wait;

const SNAPSHOT: &str = "burst";
const SOON: Duration = Duration::from_secs(180);
/// Steps that the job writes before the snapshot is taken.
const STEPS_BEFORE: u64 = 20;
/// Maximum number of differences that are printed.
const DIFFERENCES_SHOWN: usize = 20;

/// Creates alice's project, with every kind of file and attribute. Root runs it in the filesystem's root.
const PROJECT: &str = r#"
mkdir -p project/{data,steps,shared,empty}
cd project
for n in $(seq 200); do head -c $((n * 331)) /dev/urandom >"data/sample $n"; done
head -c 48M /dev/urandom >data/large
truncate -s 16M data/sparse
dd if=/dev/urandom of=data/sparse bs=1M seek=5 count=2 conv=notrunc status=none
sha256sum data/* >sums
ln data/large shared/large
ln -s data/large latest
mkfifo pipe
touch nothing "$(printf 'caf\303\251')"
install -m 755 /bin/true tool
chown -hR alice:alice .
chown bob:bob nothing
mknod null c 1 3
chmod 2755 tool
chmod 1777 empty
setfattr -n user.origin -v telescope data/large
setfacl -m u:bob:--- data/large
setfacl -m u:bob:rwx,d:u:bob:rw- shared
touch -h -d '2001-02-03 04:05:06.789' latest data/sparse
"#;

/// The measured results, written by `--json`.
#[derive(Debug, Default, Serialize)]
struct Record {
    snapshot_seconds: f64,
    /// Steps that the job had finished when the snapshot command began.
    steps_before_snapshot: u64,
    uploaded_bytes: u64,
    download_seconds: f64,
    /// Paths that were compared with the first cluster's snapshot.
    paths_compared: usize,
    differences: Vec<String>,
    leftovers: usize,
    seconds: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

/// What is known of the first cluster once it is gone.
struct Departure {
    locator: String,
    /// Its whole snapshot.
    whole: Tree,
    /// The project in that snapshot.
    project: Tree,
}

struct Burst<'a> {
    options: &'a Options,
    screen: &'a Screen,
    slurm: SlurmRelease,
    record: Record,
}

/// Runs the demo. Returns the checks that failed.
pub fn run(options: &Options) -> Result<Vec<String>, LabError> {
    let screen = Screen::new();
    let mut burst =
        Burst { options, screen: &screen, slurm: choose_slurm(options, &screen), record: Record::default() };
    let played = burst.play();
    interrupt::yield_to_signal();
    let mut record = burst.record;
    record.error = played.err().map(|error| format!("step {} failed: {error}", screen.current_step()));
    record.seconds = screen.seconds();
    if let Some(path) = &options.json {
        let text = serde_json::to_string_pretty(&record).expect("plain data is always JSON") + "\n";
        fs::write(path, text).context(|| format!("write {}", path.display()))?;
    }
    let mut faults: Vec<String> = record.differences.into_iter().take(DIFFERENCES_SHOWN).chain(record.error).collect();
    faults.extend((record.leftovers > 0).then(|| format!("{} things are left", record.leftovers)));
    if faults.is_empty() {
        screen.note(&format!("All checks passed in {:.1} s", record.seconds));
    }
    Ok(faults)
}

impl Burst<'_> {
    fn play(&mut self) -> Result<(), LabError> {
        self.screen.step("Start the first cluster: six storage hosts with 4+2 erasure coding, and Slurm");
        let first = self.lab(6)?;
        let departure = self.depart(&first).inspect_err(|_| first.save_logs())?;

        self.screen.step("Destroy the first cluster; only the object store remains");
        let second = self.lab(3)?;
        let move_store = || {
            fs::read_dir(first.cold())?.try_for_each(|entry| {
                let entry = entry?;
                fs::rename(entry.path(), second.cold().join(entry.file_name()))
            })
        };
        move_store().context(|| "move the object store".to_owned())?;
        self.end(first)?;

        self.arrive(&second, &departure).inspect_err(|_| second.save_logs())?;
        self.screen.step("Take everything down");
        self.end(second)
    }

    fn lab(&self, hosts: u32) -> Result<Lab, LabError> {
        let builder = Lab::builder().slurm_release(self.slurm.clone()).slurm_nodes(1).storage_hosts(hosts);
        let lab = if self.options.s3 { builder.node(cold::NODE) } else { builder }.start()?;
        lab.expect_logged(crate::logs::provoked::ANYTHING);
        interrupt::watch(lab.stopper(), lab.footprint()).context(|| "watch for signals".to_owned())?;
        Ok(lab)
    }

    fn end(&mut self, lab: Lab) -> Result<(), LabError> {
        let footprint = lab.footprint();
        lab.end()?;
        let left = footprint.leftovers();
        self.record.leftovers += left.count();
        self.screen.note(&if left.is_empty() { "nothing is left".to_owned() } else { format!("left: {left:?}") });
        Ok(())
    }

    /// Takes a snapshot while a job writes, and uploads it.
    fn depart(&mut self, lab: &Lab) -> Result<Departure, LabError> {
        let cluster = Cluster::start(lab, &ClusterSettings { drive_mib: 1024, ..ClusterSettings::default() })?;
        let cold = ColdTier::start(lab, self.options.s3)?;
        cold.attach(&cluster)?;
        let (site, node, name) = (Site::start(lab, &cluster)?, lab.node("n1"), cluster.filesystem());

        self.screen.step("Create a project with links, holes, ACLs and extended attributes, and start a job in it");
        node.command("/bin/bash").args(["-euc", &format!("cd {MOUNT}{PROJECT}")]).deadline(SOON).run()?;
        let job = self.submit(&site, &writer())?;
        let before = await_step(lab, STEPS_BEFORE)?;
        self.record.steps_before_snapshot = before;

        self.screen.step("Take a snapshot while the job writes");
        let started = Instant::now();
        cluster.ask(&["fs", "snapshot", "create", name, SNAPSHOT])?;
        self.record.snapshot_seconds = started.elapsed().as_secs_f64();
        // The next step may have begun before the command returned, but the one after it has not.
        let later = await_step(lab, await_step(lab, before)? + 2)?;
        fs::write(lab.shared().join("stop"), "").context(|| "stop the job".to_owned())?;
        self.await_job(lab, &site, job)?;
        let top = format!("{MOUNT}/.snapshots/{SNAPSHOT}");
        let (whole, project) = (tree::describe(&node, &top)?, tree::describe(&node, &format!("{top}/project"))?);
        let has_step = |step: u64| project.contains_key(&format!("steps/{step}"));
        if !(1..=before).all(has_step) || has_step(later) {
            return Err(LabError::Lab(format!(
                "took a snapshot that lacks a step up to {before}, or has step {later}"
            )));
        }
        self.screen.note(&format!(
            "{:.2} s; it has the {before} steps that were finished, and not step {later}",
            self.record.snapshot_seconds
        ));

        self.screen.step("Upload the snapshot");
        let reply = ask(&cluster, &["fs", "snapshot", "upload", name, SNAPSHOT, "--tier", "cold"], &[])?;
        let (Some(locator), Some(sent)) = (reply["locator"].as_str(), reply["uploaded_bytes"].as_u64()) else {
            return Err(LabError::Lab(format!("got no locator from the upload: {reply}")));
        };
        self.record.uploaded_bytes = sent;
        self.screen.note(&format!("{} sent to {locator}", size(sent)));
        Ok(Departure { locator: locator.to_owned(), whole, project })
    }

    /// Downloads the snapshot on a new cluster, runs a job there and compares everything.
    fn arrive(&mut self, lab: &Lab, departure: &Departure) -> Result<(), LabError> {
        self.screen.step("Start the second cluster: three storage hosts with 2+1 erasure coding");
        let (filesystem, code) = ("rented".to_owned(), "2+1".to_owned());
        let settings = ClusterSettings { filesystem, code, shards: 3, drive_mib: 1024, ..ClusterSettings::default() };
        let cluster = Cluster::unformed(lab, &settings)?;
        cluster.form_without_filesystem()?;
        let (cold, name) = (ColdTier::start(lab, self.options.s3)?, cluster.filesystem());

        self.screen.step("Download the filesystem; its data stays in the store");
        let (flags, started) = (cold.settings(&cluster)?, Instant::now());
        let reply = ask(&cluster, &["fs", "download", name, &departure.locator], &flags)?;
        self.record.download_seconds = started.elapsed().as_secs_f64();
        self.screen.note(&format!("{} files are usable after {:.1} s", reply["files"], self.record.download_seconds));
        // The stager and the job change the filesystem, so keep the state in which it arrived.
        cluster.ask(&["fs", "snapshot", "create", name, "arrived"])?;

        self.screen.step("Start Slurm, and run a job that reads the project");
        let (site, node) = (Site::start(lab, &cluster)?, lab.node("n1"));
        let job = self.submit(&site, &reader(self.record.steps_before_snapshot))?;
        self.await_job(lab, &site, job)?;

        self.screen.step("Compare every file and attribute with the first cluster's snapshot");
        let arrived = tree::describe(&node, &format!("{MOUNT}/.snapshots/arrived"))?;
        self.compare("as downloaded", &departure.whole, &arrived, &[]);

        self.screen.step("Recall the rest, delete the upload, and compare the project again");
        ask(&cluster, &["fs", "recall", name, "/"], &[])?;
        ask(&cluster, &["fs", "snapshot", "delete", name, "arrived"], &[])?;
        ask(&cluster, &["snapshot", "delete", &departure.locator], &flags)?;
        let project = tree::describe(&node, &format!("{MOUNT}/project"))?;
        self.compare("after the recall", &departure.project, &project, &["atime_ns"]);
        site.assert_none_drained()
    }

    fn compare(&mut self, when: &str, expected: &Tree, found: &Tree, ignored: &[&str]) {
        let differences = tree::differences(expected, found, ignored);
        self.screen.note(&format!("{} paths, {} differences", expected.len(), differences.len()));
        self.record.paths_compared += expected.len();
        self.record.differences.extend(differences.iter().map(|line| format!("{when}: {line}")));
    }

    fn submit(&self, site: &Site, body: &str) -> Result<u32, LabError> {
        let script =
            format!("#!/bin/bash -e\n#SBATCH -o {SHARED}/job.out\n#FOREBAY scratch\ncd {MOUNT}/project\n{body}");
        self.screen.note(&script);
        site.slurm.wait_idle(SOON)?;
        site.slurm.submit(&User::alice(), &script, &[])
    }

    fn await_job(&self, lab: &Lab, site: &Site, id: u32) -> Result<(), LabError> {
        let job = site.slurm.wait_job_end(id, SOON)?;
        let output = job_output(lab);
        if job.state() != "COMPLETED" {
            return Err(LabError::Slurm(format!("job {id} failed; its output:\n{output}\n{}", job.text)));
        }
        self.screen.note(&format!("job {id}: {output}"));
        Ok(())
    }
}

/// The first job. It never calls `fsync`, and announces each finished step outside the filesystem.
fn writer() -> String {
    format!(
        "\
echo first >\"$FOREBAY_WORK/owner\"
until [ -e {SHARED}/stop ]; do
    seq $((++n)) 9999 >steps/next
    mv steps/next steps/$n
    echo $n >{SHARED}/step.new
    mv {SHARED}/step.new {SHARED}/step
    sleep 0.02
done
echo \"wrote $n steps\"
"
    )
}

/// The second job. It has the first one's id and user, but must not get its scratch, which is in the snapshot.
fn reader(steps: u64) -> String {
    format!(
        "\
test ! -e \"$FOREBAY_WORK/owner\"
sha256sum --quiet -c sums
for n in $(seq {steps}); do seq $n 9999 | cmp - steps/$n; done
cp data/large \"$FOREBAY_WORK/copy\"
cmp data/large \"$FOREBAY_WORK/copy\"
echo \"verified the data and {steps} steps\"
"
    )
}

fn job_output(lab: &Lab) -> String {
    fs::read_to_string(lab.shared().join("job.out")).unwrap_or_default()
}

/// Waits until the first job has finished this step, and returns its latest one.
fn await_step(lab: &Lab, step: u64) -> Result<u64, LabError> {
    wait::until(&format!("the job has finished step {step}"), SOON, || {
        let text = fs::read_to_string(lab.shared().join("step")).unwrap_or_default();
        Ok(match text.trim().parse::<u64>() {
            Ok(latest) if latest >= step => wait::Seen::Yes(latest),
            _ => wait::Seen::NotYet(text + &job_output(lab)),
        })
    })
}

/// Runs a `forebay` command that may take long, with a store's flags, and parses its output.
fn ask(cluster: &Cluster, args: &[&str], flags: &[String]) -> Result<Value, LabError> {
    let said = cluster.forebay(&cluster.hosts()[0])?.arg("--json").args(args).args(flags).deadline(SOON).run()?;
    serde_json::from_str(&said).context(|| format!("parse the output of `forebay {}`: {said}", args.join(" ")))
}
