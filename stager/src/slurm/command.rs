//! Talks to Slurm by running its commands, without a shell, with a deadline and with bounded output.

mod notify;

use std::io::Read;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use tokio::io::AsyncReadExt;
use tokio::process::Command;

use crate::core::{JobRef, Notice, Priorities, SlurmJob};
use crate::slurm::endings::{EndingFiles, Recording, SACCT_FORMAT, final_entry};
use crate::slurm::{Listing, Slurm, SlurmError, compact, parse_jobs};

/// Timeout of one command.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum size of a JSON job list: about 65,000 jobs.
const JSON_MAX_BYTES: usize = 512 << 20;
/// Maximum size of a script, a configuration or accounting records. Slurm itself limits a script to 4 MiB.
const TEXT_MAX_BYTES: usize = 8 << 20;
/// Maximum number of bytes kept of a command's messages.
const MESSAGE_MAX_BYTES: usize = 64 << 10;
/// Maximum number of job ids in one call of `sacct`.
const SACCT_JOBS: usize = 200;
/// Prefixes of inherited variables that would filter or reformat what the commands do.
const FOREIGN_VARIABLES: [&str; 5] = ["SQUEUE_", "SCONTROL_", "SCANCEL_", "SACCT_", "SLURM_CLUSTERS"];

/// Slurm's commands on this machine.
#[derive(Debug)]
pub struct SlurmCommands {
    squeue: PathBuf,
    scontrol: PathBuf,
    conf: PathBuf,
    ending_files: Option<EndingFiles>,
    config_read: std::sync::Mutex<Option<(std::time::Instant, Priorities)>>,
    has_burst_buffer: AtomicBool,
    uses_json: AtomicBool,
    mailed: notify::Mailed,
    mailer: notify::Mailer,
}

struct Output {
    ok: bool,
    stdout: Vec<u8>,
    stderr: String,
}

fn cannot_run(program: &Path, reason: &std::io::Error) -> SlurmError {
    SlurmError::Program { program: program.display().to_string(), reason: reason.to_string() }
}

fn malformed(program: &Path, reason: String) -> SlurmError {
    SlurmError::Malformed { command: program.display().to_string(), reason }
}

/// Runs a command and passes its output to `take` piece by piece; the result's `stdout` is empty.
async fn stream(
    mut command: Command,
    mut take: impl FnMut(&[u8]) -> Result<(), String> + Send,
) -> Result<Output, SlurmError> {
    let program = PathBuf::from(command.as_std().get_program());
    let cannot = |error| cannot_run(&program, &error);
    let mut child = command.spawn().map_err(cannot)?;
    let (Some(mut stdout), Some(mut stderr)) = (child.stdout.take(), child.stderr.take()) else {
        return Err(malformed(&program, "it has no output".into()));
    };
    let output = async {
        let mut piece = vec![0; 64 << 10];
        loop {
            match stdout.read(&mut piece).await.map_err(cannot)? {
                0 => return Ok(()),
                length => take(&piece[..length]).map_err(|reason| malformed(&program, reason))?,
            }
        }
    };
    let messages = async {
        let mut kept = Vec::new();
        (&mut stderr).take(MESSAGE_MAX_BYTES as u64).read_to_end(&mut kept).await.map_err(cannot)?;
        tokio::io::copy(&mut stderr, &mut tokio::io::sink()).await.map_err(cannot)?;
        Ok::<_, SlurmError>(String::from_utf8_lossy(&kept).trim().replace('\n', "; "))
    };
    let whole = async {
        let ((), stderr) = tokio::try_join!(output, messages)?;
        let status = child.wait().await.map_err(cannot)?;
        // Slurm has refused nothing, so the command is tried again.
        if status.signal().is_some() {
            return Err(SlurmError::Down { reason: format!("{} was killed ({status})", program.display()) });
        }
        let ok = status.success();
        let stderr = if ok || !stderr.is_empty() { stderr } else { format!("it failed without a message ({status})") };
        Ok(Output { ok, stdout: Vec::new(), stderr })
    };
    let late = |_| SlurmError::Down { reason: format!("{} took more than {} s", program.display(), TIMEOUT.as_secs()) };
    tokio::time::timeout(TIMEOUT, whole).await.map_err(late)?
}

fn random() -> Result<u64, SlurmError> {
    let (source, mut bytes) = (Path::new("/dev/urandom"), [0; 8]);
    let read = std::fs::File::open(source).and_then(|mut file| file.read_exact(&mut bytes));
    read.map(|()| u64::from_le_bytes(bytes)).map_err(|error| cannot_run(source, &error))
}

impl SlurmCommands {
    /// Uses the commands at these paths, with `SLURM_CONF` set to `conf`. `scancel` and `sacct` must be in the same
    /// directory as `scontrol`.
    pub fn new(squeue: PathBuf, scontrol: PathBuf, conf: PathBuf) -> Self {
        Self {
            squeue,
            scontrol,
            conf,
            ending_files: None,
            config_read: Default::default(),
            has_burst_buffer: false.into(),
            uses_json: false.into(),
            mailed: Default::default(),
            mailer: Default::default(),
        }
    }

    /// Has the job completion hook record endings beside the stager's journal.
    pub fn recording_beside(self, journal: &Path) -> std::io::Result<Self> {
        let dir = forebay_control::stager::endings_dir(journal);
        let named = |error: std::io::Error| std::io::Error::new(error.kind(), format!("{}: {error}", dir.display()));
        Ok(Self { ending_files: Some(EndingFiles::open(dir.clone()).map_err(named)?), ..self })
    }

    fn command(&self, program: &Path, args: &[&str]) -> Command {
        let mut command = Command::new(program);
        for (name, _) in std::env::vars_os() {
            if FOREIGN_VARIABLES.iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
                command.env_remove(name);
            }
        }
        command.args(args).env("SLURM_CONF", &self.conf);
        command.envs([("LC_ALL", "C"), ("TZ", "UTC0"), ("SLURM_TIME_FORMAT", "%s")]);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        command
    }

    async fn run(&self, program: &Path, args: &[&str], most: usize) -> Result<Output, SlurmError> {
        let mut stdout = Vec::new();
        let keep = |piece: &[u8]| {
            stdout.extend_from_slice(piece);
            if stdout.len() > most { Err(format!("more than {most} bytes of output")) } else { Ok(()) }
        };
        let output = stream(self.command(program, args), keep).await?;
        Ok(Output { stdout, ..output })
    }

    /// Lists all jobs, or at least those that `job` names. Uses the compact format, or JSON if squeue does not support
    /// it.
    pub(crate) async fn list(&self, job: Option<&JobRef>) -> Result<Listing, SlurmError> {
        let only = job.map(|job| format!("--jobs={}", job.0));
        // Since 24.05 squeue leaves ended jobs out of every format unless they are asked for.
        let args: Vec<&str> = ["--all", "--states=all"].into_iter().chain(only.as_deref()).collect();
        let name = job.map_or("", |job| job.0.as_str());
        let error = match self.list_compact(name, &args).await {
            Err(error @ (SlurmError::Refused { .. } | SlurmError::Malformed { .. })) => error,
            other => return other,
        };
        let output = self.run(&self.squeue, &[&["--json"][..], &args].concat(), JSON_MAX_BYTES).await?;
        if !output.ok {
            return Err(failure(name, "squeue --json", output.stderr));
        }
        let listing = parse_jobs(&output.stdout).map_err(|error| malformed(&self.squeue, error.to_string()))?;
        if !self.uses_json.swap(true, Ordering::Relaxed) {
            tracing::warn!(%error, "squeue gave no compact job list; using --json, which is slow for long queues");
        }
        Ok(listing)
    }

    async fn list_compact(&self, job: &str, args: &[&str]) -> Result<Listing, SlurmError> {
        let mut parser = compact::Parser::new(random()?);
        // Without --array, squeue merges pending tasks that have job records of their own into their array's line.
        let mut command = self.command(&self.squeue, &[args, &["--array", "--sort=i"]].concat());
        // Not passed as an argument: every user of this host can read those, and the separator must stay secret.
        command.env("SQUEUE_FORMAT2", parser.format());
        let output = stream(command, |piece| parser.feed(piece)).await?;
        if !output.ok {
            return Err(failure(job, "squeue", output.stderr));
        }
        parser.finish().map_err(|reason| malformed(&self.squeue, reason))
    }

    /// Whether an administrator or the user holds the job, or a component of it, at this moment; the last poll may be
    /// seconds old. For a list of tasks such as `7_[1,2]`, every task of the array counts.
    async fn others_hold(&self, job: &JobRef) -> Result<bool, SlurmError> {
        let is_held = |entry: &SlurmJob| entry.held_by_admin() || entry.held_by_user();
        if let Some((array, _)) = job.0.split_once("_[") {
            return Ok(self.list(Some(&JobRef(array.into()))).await?.jobs.iter().any(is_held));
        }
        let named =
            |entry: &SlurmJob| JobRef::of(entry) == *job || entry.het_leader.is_some_and(|id| id.to_string() == job.0);
        Ok(self.list(Some(job)).await?.jobs.iter().any(|entry| is_held(entry) && named(entry)))
    }

    fn config_read(&self) -> std::sync::MutexGuard<'_, Option<(std::time::Instant, Priorities)>> {
        self.config_read.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }

    async fn read_priorities(&self, config: &str) -> Option<Priorities> {
        /// The job list waits for these commands, and `slurmdbd` may be down.
        const TIMEOUT: Duration = Duration::from_secs(3);
        let partitions = self
            .run(&self.scontrol, &["-a", "-o", "show", "partition"], TEXT_MAX_BYTES)
            .await
            .ok()
            .filter(|it| it.ok)?;
        let (mut qos, sacctmgr) = (Vec::new(), self.scontrol.with_file_name("sacctmgr"));
        if config.contains("accounting_storage/slurmdbd") {
            let args = ["-nP", "show", "qos", Priorities::QOS_FORMAT];
            let listed = self.run(&sacctmgr, &args, TEXT_MAX_BYTES);
            qos = tokio::time::timeout(TIMEOUT, listed).await.ok()?.ok().filter(|it| it.ok)?.stdout;
        }
        Some(Priorities::parse(config, &String::from_utf8_lossy(&partitions.stdout), &String::from_utf8_lossy(&qos)))
    }

    /// Reads the settings of Slurm that the stager follows. They change with `scontrol` and with each restart.
    async fn read_settings(&self) {
        const READ_EVERY: Duration = Duration::from_secs(30);
        let age = self.config_read().as_ref().map(|(at, _)| at.elapsed());
        let Some(files) = self.ending_files.as_ref().filter(|_| age.is_none_or(|age| age >= READ_EVERY)) else {
            return;
        };
        let Ok(output) = self.run(&self.scontrol, &["show", "config"], TEXT_MAX_BYTES).await else { return };
        if !output.ok {
            return;
        }
        let config = String::from_utf8_lossy(&output.stdout);
        let priorities = self.read_priorities(&config).await.unwrap_or_else(|| self.priorities());
        *self.config_read() = Some((std::time::Instant::now(), priorities));
        self.has_burst_buffer.store(self.runs_burst_buffer_gate(&config), Ordering::Relaxed);
        let Some(recording) = Recording::parse(&config).filter(|_| age.is_none()) else { return };
        if let Err(error) = files.chown_to(recording.slurm_uid) {
            tracing::warn!(%error, ?files, "cannot give the directory of job endings to SlurmUser");
        }
        if !recording.configured {
            tracing::warn!(
                "Slurm has neither slurmdbd nor the JobCompType and JobCompLoc of `forebay-site gen slurm.conf`: the \
                 ending of a job is lost if the stager does not see it within MinJobAge"
            );
        }
    }

    /// A job that is released to any other burst buffer script would start without its data.
    fn runs_burst_buffer_gate(&self, config: &str) -> bool {
        let has = |name: &str, text: &str| {
            std::fs::read_to_string(self.conf.with_file_name(name)).is_ok_and(|it| it.contains(text))
        };
        notify::setting(config, "BurstBufferType").contains("lua")
            && has("burst_buffer.lua", "job gate")
            && has("burst_buffer.conf", forebay_directive::mark::BURST_BUFFER.trim_start_matches('#'))
    }

    /// Returns the jobs' accounting records; empty if the site has no slurmdbd or it does not respond.
    async fn accounted(&self, jobs: &[&SlurmJob]) -> String {
        let ids: Vec<String> = jobs.iter().map(|job| job.job.to_string()).collect();
        let ids = format!("--jobs={}", ids.join(","));
        let args = ["--allocations", "--duplicates", "--noheader", "--parsable2", SACCT_FORMAT, &ids];
        let reason = match self.run(&self.scontrol.with_file_name("sacct"), &args, TEXT_MAX_BYTES).await {
            Ok(output) if output.ok => return String::from_utf8_lossy(&output.stdout).into_owned(),
            Ok(output) => output.stderr,
            Err(error) => error.to_string(),
        };
        tracing::debug!(reason, "sacct failed");
        String::new()
    }

    /// Runs `scancel`, which is in the directory of `scontrol`.
    async fn scancel(&self, job: &JobRef, flags: &[&str]) -> Result<(), SlurmError> {
        let (scancel, args) = (self.scontrol.with_file_name("scancel"), [flags, &[job.0.as_str()]].concat());
        let output = self.run(&scancel, &args, MESSAGE_MAX_BYTES).await?;
        if output.ok { Ok(()) } else { Err(failure(&job.0, "scancel", output.stderr)) }
    }

    /// Runs `scontrol` on a job, and classifies a failure by its error message.
    pub(crate) async fn control(&self, job: &str, args: &[&str]) -> Result<(), SlurmError> {
        let output = self.run(&self.scontrol, args, MESSAGE_MAX_BYTES).await?;
        if output.ok {
            return Ok(());
        }
        Err(failure(job, &format!("scontrol {}", args.join(" ")), output.stderr))
    }
}

/// Classifies a Slurm error message: the job is gone, the controller is down, or the command was refused.
fn failure(job: &str, command: &str, reason: String) -> SlurmError {
    const GONE: [&str; 6] = [
        "Invalid job id",
        "already finished",
        "already completing",
        "Job/step already",
        "no longer pending",
        "Job is pending execution",
    ];
    const DOWN: [&str; 15] = [
        "Unable to contact",
        "Connection refused",
        "Connection reset",
        "endpoint is not connected",
        "Broken pipe",
        "No route to host",
        "Network is unreachable",
        "timed out",
        "Communication",
        "Socket",
        "resolve",
        // Printed by `scontrol release`, `hold` and `update` when no controller is listening.
        "Unexpected message received",
        "Zero Bytes were transmitted",
        "in standby mode",
        "temporarily unavailable",
    ];
    let says = |words: &[&str]| words.iter().any(|word| reason.to_lowercase().contains(&word.to_lowercase()));
    if says(&GONE) {
        SlurmError::NotThere { job: job.into(), reason }
    } else if says(&DOWN) {
        SlurmError::Down { reason }
    } else {
        SlurmError::Refused { command: command.into(), reason }
    }
}

#[async_trait]
impl Slurm for SlurmCommands {
    async fn jobs(&self) -> Result<Listing, SlurmError> {
        let listing = self.list(None).await?;
        self.read_settings().await;
        Ok(listing)
    }

    fn watch(&self, job: u32, wanted: bool) {
        let Some(files) = &self.ending_files else { return };
        if let Err(error) = if wanted { files.create(job) } else { files.remove(job) } {
            tracing::warn!(job, %error, ?files, "cannot create or remove the file for the job's ending");
        }
    }

    async fn endings(&self, missing: &[SlurmJob]) -> Vec<SlurmJob> {
        let (mut ended, mut unrecorded) = (Vec::new(), Vec::new());
        for seen in missing {
            let recorded = self.ending_files.as_ref().and_then(|files| final_entry(&files.read(seen.job), seen));
            match recorded.or_else(|| seen.ends_as.map(|state| SlurmJob { state, ..seen.clone() })) {
                Some(entry) => ended.push(entry),
                None => unrecorded.push(seen),
            }
        }
        for jobs in unrecorded.chunks(SACCT_JOBS) {
            let lines = self.accounted(jobs).await;
            ended.extend(jobs.iter().filter_map(|seen| final_entry(&lines, seen)));
        }
        ended
    }

    async fn script(&self, job: u32) -> Result<Option<String>, SlurmError> {
        let job = job.to_string();
        let args = ["write", "batch_script", &job, "-"];
        let output = self.run(&self.scontrol, &args, TEXT_MAX_BYTES).await?;
        // In Slurm 22.05, scontrol exits with 0 on failure, so check its messages too.
        if !output.ok || (output.stdout.is_empty() && !output.stderr.is_empty()) {
            return match failure(&job, "scontrol write batch_script", output.stderr) {
                SlurmError::NotThere { .. } => Ok(None),
                error => Err(error),
            };
        }
        Ok(Some(String::from_utf8_lossy(&output.stdout).into_owned()).filter(|script| !script.is_empty()))
    }

    async fn release(&self, job: &JobRef) -> Result<(), SlurmError> {
        // Root's release lifts every kind of hold.
        if self.others_hold(job).await? {
            return Err(SlurmError::AdminHold { job: job.0.clone() });
        }
        self.control(&job.0, &["release", &job.0]).await
    }

    async fn hold(&self, job: &JobRef) -> Result<(), SlurmError> {
        // `uhold` keeps the stager's holds apart from an administrator's, but would turn one of those into a user hold.
        if self.others_hold(job).await? {
            return Ok(());
        }
        self.reclaim_hold(job).await
    }

    async fn reclaim_hold(&self, job: &JobRef) -> Result<(), SlurmError> {
        self.control(&job.0, &["uhold", &job.0]).await
    }

    async fn requeue(&self, job: &JobRef) -> Result<(), SlurmError> {
        self.control(&job.0, &["requeue", &job.0]).await
    }

    async fn warn(&self, job: &JobRef) -> Result<(), SlurmError> {
        self.scancel(job, &["--signal=TERM"]).await
    }

    async fn cancel(&self, job: &JobRef) -> Result<(), SlurmError> {
        self.scancel(job, &[]).await
    }

    async fn set_admin_comment(&self, job: &JobRef, text: &str) -> Result<(), SlurmError> {
        let (job_id, comment) = (format!("jobid={}", job.0), format!("admincomment={text}"));
        self.control(&job.0, &["update", &job_id, &comment]).await
    }

    async fn set_comment(&self, job: &JobRef, text: &str) -> Result<(), SlurmError> {
        self.control(&job.0, &["update", &format!("jobid={}", job.0), &format!("comment={text}")]).await
    }

    fn priorities(&self) -> Priorities {
        self.config_read().as_ref().map(|(_, priorities)| priorities.clone()).unwrap_or_default()
    }

    fn has_burst_buffer(&self) -> bool {
        self.has_burst_buffer.load(Ordering::Relaxed)
    }

    async fn notify(&self, notice: &Notice) -> Result<(), SlurmError> {
        self.send(notice).await
    }

    async fn split(&self, array: u32, tasks: &[u32], comment: &str) -> Result<(), SlurmError> {
        let list: Vec<String> = tasks.iter().map(u32::to_string).collect();
        let job = format!("{array}_[{}]", list.join(","));
        // Slurm gives a task its own entry when an update applies to that task and not to the whole array.
        let comment = format!("admincomment={comment}");
        self.control(&job, &["update", &format!("jobid={job}"), &comment]).await
    }
}

#[cfg(test)]
#[path = "command_tests.rs"]
mod tests;
