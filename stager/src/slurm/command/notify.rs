//! Sends notices through Slurm: to its accounting, through its `MailProg`, or to a waiting `srun`.

use std::collections::HashMap;
use std::path::Path;
use std::process::Stdio;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tokio::io::AsyncWriteExt;

use super::{MESSAGE_MAX_BYTES, SlurmCommands, TEXT_MAX_BYTES, TIMEOUT, cannot_run, failure};
use crate::core::{Channel, Notice};
use crate::slurm::SlurmError;

/// How long one mail stands for all tasks of an array that have the same problem.
const ARRAY_MAIL_INTERVAL: Duration = Duration::from_secs(3_600);

/// When each array last got a mail on each topic.
#[derive(Default, Debug)]
pub(super) struct Mailed(Mutex<HashMap<(u32, String), Instant>>);

impl Mailed {
    /// Notes a mail, and returns false if it repeats a recent one.
    fn reserve(&self, notice: &Notice) -> bool {
        let Some(array) = notice.array else { return true };
        let mut sent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        sent.retain(|_, at| at.elapsed() < ARRAY_MAIL_INTERVAL);
        let known = sent.len();
        sent.entry((array, notice.topic.clone())).or_insert_with(Instant::now);
        sent.len() > known
    }

    fn cancel(&self, notice: &Notice) {
        if let Some(array) = notice.array {
            self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&(array, notice.topic.clone()));
        }
    }
}

/// Returns a value of `scontrol show config`; empty if it is unset.
pub(super) fn setting<'a>(config: &'a str, key: &str) -> &'a str {
    let mut pairs = config.lines().filter_map(|line| line.split_once('='));
    let value = pairs.find(|(name, _)| name.trim() == key).map_or("", |(_, value)| value.trim());
    if value == "(null)" { "" } else { value }
}

/// Whether a mail program takes this for addresses, and not for an option, a file or a command.
fn is_address(text: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || "@._+-".contains(c);
    text.split(',')
        .all(|one| one.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_') && one.chars().all(plain))
}

impl SlurmCommands {
    pub(super) async fn send(&self, notice: &Notice) -> Result<(), SlurmError> {
        if notice.channel == Channel::Terminal {
            return self.control(&notice.job.0, &["notify", &notice.id.to_string(), &notice.summary]).await;
        }
        let output = self.run(&self.scontrol, &["show", "config"], TEXT_MAX_BYTES).await?;
        if !output.ok {
            return Err(SlurmError::Down { reason: output.stderr });
        }
        let config = String::from_utf8_lossy(&output.stdout);
        if notice.channel == Channel::Accounting {
            return self.account(&config, notice).await;
        }
        if !self.mailed.reserve(notice) {
            return Ok(());
        }
        self.mail(&config, notice).await.inspect_err(|_| self.mailed.cancel(notice))
    }

    async fn account(&self, config: &str, notice: &Notice) -> Result<(), SlurmError> {
        if !setting(config, "AccountingStorageType").ends_with("slurmdbd") {
            return Ok(());
        }
        // The plain id of an array's last task would mean the whole array.
        let id = if notice.array.is_some() { notice.job.0.clone() } else { notice.id.to_string() };
        let (job, cluster) = (format!("jobid={id}"), format!("cluster={}", setting(config, "ClusterName")));
        // sacctmgr ends a value at a quote, and some releases pass it to the database unescaped.
        let comment = format!("systemcomment={}", notice.summary.replace(['\'', '"', '\\'], "`"));
        let args = ["--immediate", "modify", "job", "where", &job, &cluster, "set", &comment];
        let output = self.run(&self.scontrol.with_file_name("sacctmgr"), &args, MESSAGE_MAX_BYTES).await?;
        if output.ok {
            return Ok(());
        }
        // The job's record may not have reached slurmdbd yet, so every failure is worth another try.
        let reason = format!("{} {}", output.stderr, String::from_utf8_lossy(&output.stdout).trim());
        Err(SlurmError::Refused { command: "sacctmgr modify job".into(), reason })
    }

    /// Returns the job's `--mail-user` while Slurm still knows it, and otherwise its user.
    async fn recipient(&self, config: &str, notice: &Notice) -> String {
        let shown = match notice.id {
            0 => None,
            _ => self.run(&self.scontrol, &["show", "job", &notice.job.0], TEXT_MAX_BYTES).await.ok(),
        };
        let shown = shown.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
        let is_theirs = shown.contains(&format!("UserId={}(", notice.user));
        let given = shown.lines().rev().find_map(|line| line.trim().strip_prefix("MailUser=")?.split(' ').next());
        let address = given.filter(|given| is_theirs && is_address(given)).unwrap_or(&notice.user);
        match setting(config, "MailDomain") {
            domain if domain.is_empty() || address.contains('@') => address.to_owned(),
            domain => format!("{address}@{domain}"),
        }
    }

    /// Runs `MailProg -s SUBJECT ADDRESS` as `SlurmUser`, as the controller does.
    async fn mail(&self, config: &str, notice: &Notice) -> Result<(), SlurmError> {
        let (program, address) = (Path::new(setting(config, "MailProg")), self.recipient(config, notice).await);
        let is_needed = notice.topic == crate::purge::TOPIC;
        let unsent =
            |reason: &str| SlurmError::Refused { command: format!("MailProg {program:?}"), reason: reason.into() };
        if !program.is_file() || !is_address(&address) {
            if is_needed {
                return Err(unsent(&format!("it is no file, or {address:?} is no address")));
            }
            tracing::warn!(job = notice.id, ?program, address, "no mail is sent: check MailProg, or set [notify] mail");
            return Ok(());
        }
        let mut command = self.command(program, &["-s", &notice.summary, &address]);
        command.envs([("SLURM_JOB_NAME", &notice.name), ("SLURM_JOB_USER", &notice.user)]);
        command.envs(["SLURM_JOB_ID", "SLURM_JOBID"].map(|name| (name, notice.id.to_string())));
        command.env("SLURM_CLUSTER_NAME", setting(config, "ClusterName")).env("SLURM_JOB_MAIL_TYPE", "Forebay");
        let name = setting(config, "SlurmUser").split('(').next().unwrap_or_default();
        if let (Ok(Some(user)), true) = (nix::unistd::User::from_name(name), nix::unistd::geteuid().is_root()) {
            command.uid(user.uid.as_raw()).gid(user.gid.as_raw()).env("HOME", user.dir);
        }
        // A mailer may leave a delivery process behind, which would keep a pipe open.
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut child = command.spawn().map_err(|error| cannot_run(program, &error))?;
        let sending = async {
            if let Some(mut stdin) = child.stdin.take() {
                // Wrappers that write their own text do not read this one.
                let _ = stdin.write_all(notice.body.as_bytes()).await;
            }
            child.wait().await
        };
        let reason = match tokio::time::timeout(TIMEOUT, sending).await {
            Ok(Ok(status)) if status.success() => return Ok(()),
            Ok(Ok(status)) => status.to_string(),
            Ok(Err(error)) => error.to_string(),
            Err(_) if is_needed => return Err(unsent("it did not end in time")),
            // It may have sent the mail, and another try would repeat that.
            Err(_) => {
                tracing::warn!(job = notice.id, ?program, "MailProg did not end in time");
                return Ok(());
            }
        };
        Err(failure(&notice.job.0, &program.display().to_string(), reason))
    }
}
