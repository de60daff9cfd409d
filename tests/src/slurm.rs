//! A real Slurm on the nodes of a lab: `munged` everywhere, `slurmctld` on `ctl`, `slurmd` on the compute nodes.
//!
//! Every daemon runs in the foreground as a child of this process, so it can be killed reliably.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::time::Duration;

use crate::error::{Context, LabError};
use crate::lab::{CONTROLLER, Lab};
use crate::node::{Node, NodeCommand, User};
use crate::process::Daemon;
pub use crate::slurm_config::SlurmSettings;
use crate::slurm_config::slurm_conf;
use crate::{paths, wait};

const UP: Duration = Duration::from_secs(90);
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
/// Programs of Slurm the lab runs, with their Debian packages.
const PROGRAMS: [(&str, &str); 4] =
    [("munged", "munge"), ("slurmctld", "slurmctld"), ("slurmd", "slurmd"), ("sbatch", "slurm-client")];

/// A running Slurm.
pub struct Slurm {
    controller: Node,
    nodes: Vec<String>,
    daemons: BTreeMap<String, Daemon>,
    munge: User,
}

impl Slurm {
    /// Configures and starts Slurm on the lab's `ctl` and `n…` nodes; all nodes are idle when this returns.
    pub fn start(lab: &Lab, settings: &SlurmSettings) -> Result<Self, LabError> {
        for (program, package) in PROGRAMS {
            paths::require(program, package)?;
        }
        let nodes: Vec<String> = lab.names().into_iter().filter(|name| is_compute(name)).collect();
        let munge = User::system("munge")?;
        write_config(lab, settings, &nodes)?;
        write_munge_key(lab, &munge)?;
        let mut slurm = Slurm { controller: lab.node(CONTROLLER), nodes, daemons: BTreeMap::new(), munge };
        let all: Vec<Node> = slurm.nodes.iter().map(|name| lab.node(name)).chain([lab.node(CONTROLLER)]).collect();
        all.iter().try_for_each(|node| slurm.run_munged(node))?;
        all.iter().try_for_each(|node| slurm.await_munged(node))?;
        let controller = slurm.controller.clone();
        slurm.launch(&controller, "slurmctld", |node| Ok(node.command("slurmctld").arg("-D")))?;
        for name in slurm.nodes.clone() {
            slurm.run_slurmd(&lab.node(&name))?;
        }
        slurm.wait_idle(UP)?;
        Ok(slurm)
    }

    /// Names of the compute nodes.
    pub fn nodes(&self) -> &[String] {
        &self.nodes
    }

    /// The version that the running controller reports, as in `24.11.5`.
    pub fn version(&self) -> Result<String, LabError> {
        let config = self.command(&User::root(), "scontrol").args(["show", "config"]).run()?;
        let value = config.lines().find_map(|line| line.strip_prefix("SLURM_VERSION")?.split_once('='));
        let (_, version) =
            value.ok_or_else(|| LabError::Slurm("scontrol show config has no SLURM_VERSION".to_owned()))?;
        Ok(version.trim().to_owned())
    }

    /// A command of Slurm (or anything else), to be run on the controller as `user`.
    pub fn command(&self, user: &User, program: &str) -> NodeCommand {
        self.controller.command(program).user(user).deadline(QUERY_TIMEOUT)
    }

    /// Submits `script` with `sbatch args…` from the user's home directory. Returns the job ID.
    pub fn submit(&self, user: &User, script: &str, args: &[&str]) -> Result<u32, LabError> {
        let said = self.command(user, "sbatch").arg("--parsable").args(args).input(script).run()?;
        let id = said.trim().split(';').next().unwrap_or_default();
        id.parse().map_err(|_| LabError::Slurm(format!("sbatch answered {said:?} where a job id was expected")))
    }

    /// Returns a job's state from `scontrol show job`.
    pub fn job(&self, id: u32) -> Result<Job, LabError> {
        let text = self.command(&User::root(), "scontrol").args(["show", "job"]).arg(id.to_string()).run()?;
        Ok(Job::parse(&text))
    }

    /// Waits until the job satisfies `wanted`.
    pub fn wait_job(
        &self,
        id: u32,
        what: &str,
        deadline: Duration,
        wanted: impl Fn(&Job) -> bool,
    ) -> Result<Job, LabError> {
        wait::until(&format!("job {id} {what}"), deadline, || {
            let job = self.job(id)?;
            Ok(if wanted(&job) { wait::Seen::Yes(job) } else { wait::Seen::NotYet(job.text) })
        })
    }

    /// Waits until the job has ended and released its nodes.
    pub fn wait_job_end(&self, id: u32, deadline: Duration) -> Result<Job, LabError> {
        self.wait_job(id, "is over", deadline, Job::is_over)
    }

    /// Waits until the controller has saved a job's current state. It saves with a delay, and loses anything unsaved
    /// when it is killed.
    pub fn wait_saved(&self, lab: &Lab, id: u32) -> Result<(), LabError> {
        let file = lab.node(CONTROLLER).disk().join("slurmctld/job_state");
        let saved = || fs::metadata(&file).and_then(|found| found.modified()).ok();
        let before = saved();
        // Make a change that forces a save.
        let update = ["update", &format!("jobid={id}"), "comment=saved"].map(str::to_owned);
        self.command(&User::root(), "scontrol").args(update).run()?;
        wait::until_true("the controller has saved its jobs", UP, || saved() > before)
    }

    /// Kills the controller, deletes its state and restarts it. It then has no jobs, and job IDs restart at 1.
    pub fn lose_controller_state(&mut self, lab: &Lab) -> Result<(), LabError> {
        self.slurmctld().kill()?;
        let state = lab.node(CONTROLLER).disk().join("slurmctld");
        for entry in fs::read_dir(&state).context(|| format!("list {}", state.display()))? {
            let path = entry.context(|| format!("list {}", state.display()))?.path();
            let removed = if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            removed.context(|| format!("remove {}", path.display()))?;
        }
        self.slurmctld().restart()?;
        self.wait_idle(UP)
    }

    /// Takes a snapshot of the controller's saved state, including this job, for [`Self::forget`].
    pub fn remember(&self, lab: &Lab, id: u32) -> Result<(), LabError> {
        self.wait_saved(lab, id)?;
        let state = format!("{}/slurmctld", paths::DISK);
        lab.node(CONTROLLER).shell(&User::root(), &format!("cp -a {state} {state}.saved")).map(drop)
    }

    /// Kills the controller and restarts it from the snapshot of [`Self::remember`], as if it had saved nothing since.
    pub fn forget(&mut self, lab: &Lab) -> Result<(), LabError> {
        self.slurmctld().kill()?;
        let state = format!("{}/slurmctld", paths::DISK);
        lab.node(CONTROLLER).shell(&User::root(), &format!("rm -r {state} && mv {state}.saved {state}"))?;
        self.slurmctld().restart()
    }

    /// Names and reasons of nodes that are drained, failed or down.
    pub fn drained_nodes(&self) -> Result<Vec<(String, String)>, LabError> {
        let table = self.command(&User::root(), "sinfo").args(["-h", "-N", "-o", "%N|%T|%E"]).run()?;
        let fields = |line: &str| line.splitn(3, '|').map(str::to_owned).collect::<Vec<_>>();
        let bad = |state: &str| ["drain", "down", "fail"].iter().any(|word| state.contains(word));
        let rows = table.lines().map(fields).filter(|row| row.len() == 3 && bad(&row[1]));
        Ok(rows.map(|row| (row[0].clone(), format!("{}: {}", row[1], row[2]))).collect())
    }

    /// Waits until all compute nodes are idle.
    pub fn wait_idle(&self, deadline: Duration) -> Result<(), LabError> {
        wait::until("all compute nodes are idle", deadline, || {
            for daemon in self.daemons.values() {
                daemon.wait_ready(Duration::ZERO, || daemon.runs().unwrap_or(false))?;
            }
            let seen = self.command(&User::root(), "sinfo").args(["-h", "-N", "-o", "%N %T"]).output()?.stdout;
            let idle = seen.lines().filter(|line| line.ends_with(" idle")).count();
            Ok(if idle == self.nodes.len() { wait::Seen::Yes(()) } else { wait::Seen::NotYet(seen) })
        })
    }

    /// The controller's daemon, to be killed and restarted.
    pub fn slurmctld(&mut self) -> &mut Daemon {
        self.daemons.get_mut("ctl/slurmctld").expect("started with the cluster")
    }

    /// The daemon of compute node `name`, to be killed and restarted.
    pub fn slurmd(&mut self, name: &str) -> &mut Daemon {
        self.daemons.get_mut(&format!("{name}/slurmd")).expect("the name is one of Slurm::nodes")
    }

    /// Cuts the power of a compute node.
    pub fn power_fail(&mut self, lab: &Lab, name: &str) -> Result<(), LabError> {
        lab.power_fail(name)?;
        self.daemons.retain(|key, _| key.split('/').next() != Some(name));
        Ok(())
    }

    /// Boots a compute node after [`Self::power_fail`] and starts its daemons.
    pub fn boot(&mut self, lab: &Lab, name: &str) -> Result<(), LabError> {
        lab.boot(name)?;
        let node = lab.node(name);
        self.run_munged(&node)?;
        self.await_munged(&node)?;
        self.run_slurmd(&node)
    }

    fn run_slurmd(&mut self, node: &Node) -> Result<(), LabError> {
        // After a clean shutdown or a power failure alike, the node restarts from the state on its disk.
        self.launch(node, "slurmd", |node| Ok(node.command("slurmd").arg("-D")))
    }

    fn run_munged(&mut self, node: &Node) -> Result<(), LabError> {
        let munge = self.munge.clone();
        self.launch(node, "munged", move |node| {
            let paths = [("key-file", "/etc/slurm/munge/munge.key"), ("socket", "/run/munge/munge.socket.2")];
            let own = [("pid-file", "/run/munge/munged.pid"), ("seed-file", "/run/munge/munged.seed")];
            let args = paths.iter().chain(&own).map(|(key, value)| format!("--{key}={value}"));
            Ok(node.command("munged").user(&munge).args(["--foreground", "--num-threads=4"]).args(args))
        })
    }

    fn await_munged(&self, node: &Node) -> Result<(), LabError> {
        let daemon = &self.daemons[&format!("{}/munged", node.name())];
        daemon.wait_ready(QUERY_TIMEOUT, || {
            let probe = node.command("munge").args(["-n", "-o", "/dev/null"]).output();
            probe.is_ok_and(|output| output.status.success())
        })
    }

    fn launch(
        &mut self,
        node: &Node,
        program: &str,
        recipe: impl Fn(&Node) -> Result<NodeCommand, LabError> + Send + Sync + 'static,
    ) -> Result<(), LabError> {
        let daemon = Daemon::start(node, program, recipe)?;
        self.daemons.insert(format!("{}/{program}", node.name()), daemon);
        Ok(())
    }
}

fn is_compute(name: &str) -> bool {
    name.strip_prefix('n').is_some_and(|number| number.parse::<u32>().is_ok())
}

fn write_config(lab: &Lab, settings: &SlurmSettings, nodes: &[String]) -> Result<(), LabError> {
    let address = lab.node(CONTROLLER).address().to_string();
    let mut files = settings.files.clone();
    files.push(("slurm.conf".to_owned(), slurm_conf(settings, CONTROLLER, &address, nodes)));
    if !lab.slurm_release().is_installed() {
        // Newer releases otherwise ask systemd for a control group, and nodes have no systemd.
        files.push(("cgroup.conf".to_owned(), "CgroupPlugin=disabled\n".to_owned()));
    }
    // An empty file makes every Slurm command print a warning.
    files.push(("plugstack.conf".to_owned(), format!("# SPANK plugins\n{}", settings.plugstack)));
    files.extend(settings.job_submit_lua.iter().map(|text| ("job_submit.lua".to_owned(), text.clone())));
    for (name, text) in files {
        let path = lab.slurm_dir().join(name);
        let dir = path.parent().expect("a file lies in a folder");
        fs::create_dir_all(dir)
            .and_then(|()| fs::write(&path, text))
            .context(|| format!("write {}", path.display()))?;
    }
    let mailer = lab.shared().join("discard-mail");
    fs::write(&mailer, "#!/bin/sh\ncat >/dev/null\n")
        .and_then(|()| fs::set_permissions(&mailer, std::os::unix::fs::PermissionsExt::from_mode(0o755)))
        .context(|| format!("write {}", mailer.display()))?;
    for (name, program) in nodes.iter().map(|name| (name.as_str(), "slurmd")).chain([(CONTROLLER, "slurmctld")]) {
        let dir = lab.node(name).disk().join(program);
        fs::create_dir_all(&dir).context(|| format!("make {}", dir.display()))?;
    }
    Ok(())
}

fn write_munge_key(lab: &Lab, munge: &User) -> Result<(), LabError> {
    let dir = lab.slurm_dir().join("munge");
    let key = dir.join("munge.key");
    let own = |path: &std::path::Path, mode| {
        chown(path, Some(munge.uid), Some(munge.gid))?;
        fs::set_permissions(path, Permissions::from_mode(mode))
    };
    let write = || {
        let mut bytes = vec![0; 128];
        std::io::Read::read_exact(&mut fs::File::open("/dev/urandom")?, &mut bytes)?;
        fs::create_dir_all(&dir)?;
        fs::write(&key, bytes)?;
        own(&key, 0o400)?;
        own(&dir, 0o700)
    };
    write().context(|| format!("write {}", key.display()))
}

/// The parsed output of `scontrol show job`.
#[derive(Clone, Debug, Default)]
pub struct Job {
    /// Fields by name (`JobState`, `Reason`, `NodeList`, `AdminComment`, …).
    pub fields: BTreeMap<String, String>,
    /// The raw output.
    pub text: String,
}

impl Job {
    /// Fields that take a whole line and whose values may contain spaces.
    const OWN_LINE: [&str; 8] =
        ["AdminComment", "Comment", "SystemComment", "Command", "WorkDir", "StdErr", "StdIn", "StdOut"];

    pub(crate) fn parse(text: &str) -> Self {
        let mut fields = BTreeMap::new();
        for line in text.lines().map(str::trim) {
            match line.split_once('=') {
                Some((name, value)) if Self::OWN_LINE.contains(&name) => {
                    fields.insert(name.to_owned(), value.to_owned());
                }
                _ => Self::parse_words(line, &mut fields),
            }
        }
        Job { fields, text: text.to_owned() }
    }

    fn parse_words(line: &str, fields: &mut BTreeMap<String, String>) {
        let mut last = None;
        for word in line.split_whitespace() {
            match word.split_once('=') {
                Some((name, value)) if name.starts_with(|c: char| c.is_ascii_uppercase()) => {
                    fields.insert(name.to_owned(), value.to_owned());
                    last = Some(name.to_owned());
                }
                // A value with spaces continues until the next field name.
                _ => {
                    if let Some(value) = last.as_ref().and_then(|name| fields.get_mut(name)) {
                        *value = format!("{value} {word}");
                    }
                }
            }
        }
    }

    /// A field, empty when Slurm does not show it.
    pub fn field(&self, name: &str) -> &str {
        self.fields.get(name).map_or("", String::as_str)
    }

    /// `PENDING`, `RUNNING`, `COMPLETED`, …
    pub fn state(&self) -> &str {
        self.field("JobState")
    }

    /// Why it is pending or failed.
    pub fn reason(&self) -> &str {
        self.field("Reason")
    }

    /// Whether the job has reached a final state.
    pub fn is_over(&self) -> bool {
        let live = ["PENDING", "RUNNING", "CONFIGURING", "COMPLETING", "SUSPENDED", "STAGE_OUT", "REQUEUED", ""];
        !live.contains(&self.state())
    }
}

#[cfg(test)]
#[path = "slurm_tests.rs"]
mod tests;
