//! The demo: a two-node training job on a real Slurm. It reads a staged dataset, writes a checkpoint with the bypass
//! library, and has its results delivered while two storage hosts are down. One node's client is killed too.
//!
//! This file sequences the steps. The parts are [`dataset`], [`cold`], [`scripts`] (the user's files), [`job`],
//! [`verify`], [`record`] (`--json`), [`screen`] and [`interrupt`]. Every reported figure is measured.

pub mod burst;
pub mod cold;
pub mod dataset;
pub mod gateways;
pub mod interrupt;
pub mod job;
pub mod rdma;
pub mod record;
pub mod screen;
pub mod scripts;
mod secure;
pub mod tree;
pub mod verify;

use std::hash::{BuildHasher, RandomState};
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::time::Duration;

use nix::sys::signal::Signal;

use crate::cluster::{Cluster, ClusterSettings};
use crate::error::{Context, LabError};
use crate::lab::Lab;
use crate::node::User;
use crate::site::Site;
use crate::slurm_release::SlurmRelease;
use crate::wait;
use cold::ColdTier;
use dataset::Recipe;
use job::Stage;
use record::{JobRecord, Record};
use screen::{Screen, size};

const HOSTS: u32 = 6;
const NODES: u32 = 2;
const DATASET: Recipe = Recipe { seed: 1, small_files: 2000, large_mib: 256 };
/// `tests/demo` has the same default.
const DEFAULT_SLURM: &str = "24.11";
const RUNNING: Duration = Duration::from_secs(120);
const LINKED: Duration = Duration::from_secs(300);
const DETECTED: Duration = Duration::from_secs(60);

/// The demo's command-line options.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The Slurm release to run, as in `26.05`, instead of the default.
    pub slurm: Option<String>,
    /// The cold tier is an S3 server.
    pub s3: bool,
    /// The filesystem is encrypted, and the nodes have only credentials.
    pub secure: bool,
    /// Output file for the measured results.
    pub json: Option<PathBuf>,
    /// Leave everything running.
    pub keep: bool,
}

/// Runs the demo. Returns the checks that failed.
pub fn run(options: &Options) -> Result<Vec<String>, LabError> {
    let screen = Screen::new();
    let builder = Lab::builder().slurm_release(choose_slurm(options, &screen)).slurm_nodes(NODES).storage_hosts(HOSTS);
    let builder = if options.secure { builder.node(secure::NODE) } else { builder };
    let lab = if options.s3 { builder.node(cold::NODE) } else { builder }.start()?;
    // Hosts are killed here on purpose; the tests are stricter.
    lab.expect_logged(crate::logs::provoked::ANYTHING);
    let footprint = lab.footprint();
    interrupt::watch(lab.stopper(), footprint.clone())
        .map_err(|source| LabError::Io { what: "watch for signals".to_owned(), source })?;
    let mut record = Record { cold_tier: if options.s3 { "s3" } else { "directory" }, ..Record::default() };
    if let Err(error) = play(&lab, options, &screen, &mut record) {
        interrupt::yield_to_signal();
        record.error = Some(format!("step {} failed: {error}", screen.current_step()));
        lab.save_logs();
    }
    if options.keep {
        let dashboard = if record.error.is_none() { Some(start_dashboard(&lab)?) } else { None };
        record.seconds = screen.seconds();
        explain(&screen, &lab.detach()?);
        if let Some(line) = dashboard {
            screen.note(&line);
        }
    } else {
        screen.step("Take everything down");
        let ended = lab.end();
        interrupt::yield_to_signal();
        if let Err(error) = ended {
            record.error.get_or_insert(error.to_string());
        }
        let left = footprint.leftovers();
        record.leftovers = Some(left.count() as u64);
        screen.note(&format!(
            "left behind: {} processes, {} mounts, {} namespaces, {} files",
            left.processes.len(),
            left.mounts.len(),
            left.namespaces.len(),
            left.files.len()
        ));
        record.left = if left.is_empty() { None } else { Some(left) };
        record.seconds = screen.seconds();
    }
    let faults = record.faults();
    if let Some(path) = &options.json {
        record.write(path)?;
    }
    if faults.is_empty() {
        screen.note(&format!("All checks passed in {:.1} s", record.seconds));
    }
    Ok(faults)
}

/// The release asked for, or the installed one if `tests/slurm-release` could not prepare it.
fn choose_slurm(options: &Options, screen: &Screen) -> SlurmRelease {
    let version = options.slurm.as_deref().unwrap_or(DEFAULT_SLURM);
    SlurmRelease::find(version).unwrap_or_else(|_| {
        screen.note(&format!("Slurm {version} is not available here, so the demo uses the installed Slurm."));
        SlurmRelease::installed()
    })
}

fn play(lab: &Lab, options: &Options, screen: &Screen, record: &mut Record) -> Result<(), LabError> {
    screen.step("Start six storage hosts with 4+2 erasure coding");
    let (encrypt, organization) = (options.secure, options.secure.then_some(secure::OWN));
    let settings = ClusterSettings { drive_mib: 1024, encrypt, organization, ..ClusterSettings::default() };
    let mut cluster = Cluster::start(lab, &settings)?;
    if options.secure {
        secure::enforce(&mut cluster, screen)?;
    }

    screen.step(&format!("Put a dataset in the cold tier ({})", if options.s3 { "an S3 server" } else { "a folder" }));
    let cold = ColdTier::start(lab, options.s3)?;
    cold.attach(&cluster)?;
    let name = scripts::DATASET;
    let made = DATASET.lay(&cold.folder(lab, name)?, &lab.shared().join(format!("{name}.sha256")))?;
    cold.publish(name)?;
    screen.note(&format!("{}/{name}/: {} files, {}", cold.url, made.files, size(made.bytes)));

    screen.step("Start Slurm with two compute nodes, configured by forebay-site from one site.toml");
    let site = Site::start(lab, &cluster)?;
    record.slurm_version = site.slurm.version()?;
    screen.note(&format!("Slurm {}", record.slurm_version));
    if options.secure {
        secure::check_nodes(lab, &cluster, screen)?;
    }

    let mut job = JobRecord::default();
    let stage = Stage { lab, site: &site, cold: &cold, screen };
    let outcome = train(&stage, &mut cluster, record, &mut job);
    record.add(job);
    outcome?;
    if let Some(check) =
        record.jobs[0].checks.iter().find(|check| (check.files, check.bytes) != (made.files, made.bytes))
    {
        return Err(LabError::Lab(format!("has a dataset of {made:?}, but a node read {check:?}")));
    }
    read_link(&stage)?;
    record.nodes_drained = site.slurm.drained_nodes()?.len() as u64;
    if options.keep {
        let down = cluster.down()?;
        cluster.restart(&down.iter().map(String::as_str).collect::<Vec<_>>())?;
    }
    Ok(())
}

/// Runs the job from submission to report.
fn train(stage: &Stage<'_>, cluster: &mut Cluster, record: &mut Record, job: &mut JobRecord) -> Result<(), LabError> {
    let screen = stage.screen;
    screen.step("Submit a training job; it waits in the queue while its dataset is staged");
    let put = format!("cat >{0} && chmod +x {0}", scripts::PROGRAM);
    stage.lab.node("n1").command("/bin/bash").args(["-euc", &put]).user(&User::alice()).input(scripts::TASK).run()?;
    let script = scripts::batch(&stage.cold.url);
    screen.note(&script);
    let id = stage.submit(&script)?;
    stage.watch_pending(id, job)?;

    screen.step("Kill two storage hosts during the first epoch");
    record.hosts_killed = kill_two_hosts(stage, cluster, id)?;

    screen.step("The job reads two shuffled epochs and writes a checkpoint with the bypass library");
    record.clients_killed = kill_client(stage)?;
    stage.await_end(id, job)?;
    if stage.site.slurm.job(id)?.field("Restarts") != "0" {
        return Err(LabError::Slurm(format!("job {id} did not finish in its first attempt")));
    }

    screen.step("Deliver the results to the cold tier and verify them");
    stage.await_results(job)?;

    screen.step("Show the job's report");
    stage.report(job)
}

/// Links the dataset, and runs a script that reads that path.
fn read_link(Stage { lab, site, cold, screen }: &Stage<'_>) -> Result<(), LabError> {
    screen.step("Link the dataset to a fixed path, and run a script without directives on it");
    let (url, option) = (format!("{}/{}/", cold.url, scripts::DATASET), format!("--forebay=in {}", scripts::LINK));
    let link = ["link", &url, scripts::LINK, "--refresh", "1h"];
    let forebay = crate::node::own_program(&lab.node(crate::lab::CONTROLLER), "forebay")?;
    let said = forebay.args(["--site", crate::site::SITE_FILE]).args(link).deadline(LINKED).run()?;
    screen.note(&format!("$ forebay {}\n{said}{}", link.join(" "), scripts::unchanged()));
    let id = site.slurm.submit(&User::alice(), &scripts::unchanged(), &[&option])?;
    let job = site.slurm.wait_job_end(id, LINKED)?;
    if job.state() != "COMPLETED" {
        let output = std::fs::read_to_string(lab.shared().join(format!("job-{id}.out"))).unwrap_or_default();
        return Err(LabError::Slurm(format!("job {id} could not read the link; its output:\n{output}\n{}", job.text)));
    }
    screen.note(&format!("alice submits it with \"{option}\", and job {id} finds every checksum right"));
    Ok(())
}

/// Waits until both tasks are in their first epoch and kills two hosts. Returns how many died of SIGKILL.
fn kill_two_hosts(stage: &Stage<'_>, cluster: &mut Cluster, id: u32) -> Result<u64, LabError> {
    let shared = stage.lab.shared();
    let is_training = |node: &String| shared.join(format!("{}.{node}", scripts::RUNNING)).exists();
    wait::until_every(job::POLL, &format!("both tasks of job {id} read the dataset"), RUNNING, || {
        let state = stage.site.slurm.job(id)?;
        if state.is_over() {
            let output = std::fs::read_to_string(shared.join(format!("job-{id}.out"))).unwrap_or_default();
            return Err(LabError::Slurm(format!("job {id} ended early; its output:\n{output}\n{}", state.text)));
        }
        let training = stage.site.slurm.nodes().iter().all(is_training);
        Ok(if training { wait::Seen::Yes(()) } else { wait::Seen::NotYet(state.text) })
    })?;
    let victims = draw_two(&cluster.names());
    let victims = [victims[0].as_str(), victims[1].as_str()];
    let mut killed = 0;
    for host in victims {
        killed += u64::from(cluster.daemon(host).kill()?.signal() == Some(Signal::SIGKILL as i32));
    }
    // Let the job continue immediately, before the cluster detects the failures.
    let marker = shared.join(scripts::KILLED);
    std::fs::write(&marker, "").context(|| format!("write {}", marker.display()))?;
    cluster.wait_down(&victims, DETECTED)?;
    stage.screen.note(&format!("SIGKILL to {}, chosen at random; they stay down", victims.join(" and ")));
    Ok(killed)
}

/// Kills the client of the first node while its task has a half-written checkpoint open. Returns how many it has killed.
fn kill_client(stage: &Stage<'_>) -> Result<u64, LabError> {
    let (shared, resends) = (stage.lab.shared(), crate::mounted::resends_requests());
    wait::until_true("the task on n1 writes its checkpoint", RUNNING, || shared.join("checkpointing.n1").exists())?;
    if resends {
        stage.lab.node("n1").shell(&User::root(), "pkill -KILL -x forebay-client")?;
        stage
            .screen
            .note("SIGKILL to the client on n1, in the middle of a checkpoint; a successor takes its mount over");
    } else {
        stage.screen.note("left out: that needs Linux 6.9");
    }
    let marker = shared.join("client-killed");
    std::fs::write(&marker, "").context(|| format!("write {}", marker.display()))?;
    Ok(resends.into())
}

/// Picks two different names at random, and returns them in their original order.
fn draw_two(names: &[String]) -> [String; 2] {
    // The keys of a new hasher are random (std::collections::hash_map::RandomState).
    let number = RandomState::new().hash_one(0_u8) as usize;
    let (first, other) = (number % names.len(), (number >> 32) % (names.len() - 1));
    let second = (first + 1 + other) % names.len();
    [names[first.min(second)].clone(), names[first.max(second)].clone()]
}

/// Starts the admin daemon on the controller, and returns its line with the dashboard's address. The lab has its own
/// network, so the daemon gets a socket on this machine's loopback address.
fn start_dashboard(lab: &Lab) -> Result<String, LabError> {
    const LINE: &str = "dashboard: ";
    let daemon = crate::Daemon::start(&lab.node(crate::lab::CONTROLLER), "forebay-admin", |node: &crate::Node| {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").context(|| "listen for the dashboard".to_owned())?;
        let forebay = crate::node::own_program(node, "forebay")?.args(["--site", crate::site::SITE_FILE]);
        Ok(forebay.args(["admin", "serve", "--trial", &format!("{}/admin", crate::paths::DISK)]).listener(listener))
    })?;
    daemon.wait_log(LINE, RUNNING)?;
    Ok(daemon.log_text().lines().filter(|line| line.starts_with(LINE)).collect())
}

fn explain(screen: &Screen, id: &str) {
    screen.step("Leave everything running");
    screen.note(&format!(
        "\
a shell on a compute node:   forebay-lab shell {id} n1 --user alice
a shell on the controller:   forebay-lab shell {id} ctl
the filesystem:              ls /mnt/forebay            (on n1 and n2)
the cluster:                 forebay --site /etc/forebay/site.toml status     (on ctl)
jobs:                        sbatch, squeue; forebay job status               (on ctl)
to stop it:                  forebay-lab down {id}
forebay-lab is {}",
        crate::paths::build_dir().join(crate::lab::PROGRAM).display()
    ));
}
