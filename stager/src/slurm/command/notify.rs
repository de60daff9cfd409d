//! Sends notices through Slurm: to its accounting, by mail, or to a waiting `srun`.

use std::collections::{BTreeMap, HashMap};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tokio::io::AsyncWriteExt;

use super::{MESSAGE_MAX_BYTES, SlurmCommands, TEXT_MAX_BYTES, TIMEOUT, cannot_run};
use crate::core::{Channel, Notice};
use crate::slurm::SlurmError;

/// How long one mail stands for all tasks of an array that have the same problem.
const ARRAY_MAIL_INTERVAL: Duration = Duration::from_secs(3_600);

/// A failure is reported for this long. Each mail that is still due is tried again sooner.
const FAILURE_REPORTED: Duration = Duration::from_secs(15 * 60);
/// The longest text of a mail. It fits into a pipe.
const BODY_MAX_BYTES: usize = 32 << 10;
/// How long a process that the mail program has left behind may take to read the text.
const READ_WITHIN: Duration = Duration::from_secs(3);
/// A program that has ignored a text may still send subjects, so it is tried this seldom, unless it is changed.
const IGNORING_TRIED_EVERY: Duration = Duration::from_secs(86_400);

/// The site's mail program, and what is known of it.
#[derive(Default, Debug)]
pub(super) struct Mailer {
    /// Empty for Slurm's `MailProg`.
    pub program: String,
    /// The users whose last mail has failed, with the time and the reason.
    failures: Mutex<BTreeMap<String, (Instant, String)>>,
    /// The program that has last ignored a text, and when.
    ignoring: Mutex<Option<(Version, Instant)>>,
}

/// A program, and its modification time.
type Version = (PathBuf, Option<SystemTime>);

/// Returns a pipe from which `text` can be read.
async fn pipe_with(text: &str) -> std::io::Result<OwnedFd> {
    let (mut sender, receiver) = tokio::net::unix::pipe::pipe()?;
    let text = &text.as_bytes()[..text.floor_char_boundary(BODY_MAX_BYTES)];
    tokio::time::timeout(READ_WITHIN, sender.write_all(text)).await??;
    receiver.into_blocking_fd()
}

fn is_empty(pipe: &OwnedFd) -> bool {
    let mut polled = [PollFd::new(pipe.as_fd(), PollFlags::POLLIN)];
    poll(&mut polled, PollTimeout::ZERO).is_ok() && polled[0].revents() == Some(PollFlags::POLLHUP)
}

async fn is_read_soon(pipe: &OwnedFd) -> bool {
    let began = Instant::now();
    while !is_empty(pipe) && began.elapsed() < READ_WITHIN {
        // Nothing announces that a pipe has become empty.
        tokio::time::sleep(READ_WITHIN / 30).await;
    }
    is_empty(pipe)
}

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
        let sent = self.mail(&config, notice).await;
        let mut failures = self.mailer.failures.lock().unwrap_or_else(PoisonError::into_inner);
        if let Err(error) = &sent {
            self.mailed.cancel(notice);
            failures.insert(notice.user.clone(), (Instant::now(), error.to_string()));
        } else {
            failures.remove(&notice.user);
        }
        sent
    }

    /// Sends mail with this program, unless it is empty.
    #[must_use]
    pub fn mailing_with(mut self, program: &str) -> Self {
        self.mailer.program = program.into();
        self
    }

    /// Why a user's last mail has failed.
    pub(crate) fn mail_error(&self) -> Option<String> {
        let mut failures = self.mailer.failures.lock().unwrap_or_else(PoisonError::into_inner);
        failures.retain(|_, (at, _)| at.elapsed() < FAILURE_REPORTED);
        failures.values().max().map(|(_, reason)| reason.clone())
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

    /// Runs `PROGRAM -s SUBJECT ADDRESS` as `SlurmUser`, as the controller does with `MailProg`.
    ///
    /// Sites turn Slurm's mail off with a program that does nothing, so an exit code of 0 proves too little. A mail that
    /// is needed counts only if the program has also read its text.
    async fn mail(&self, config: &str, notice: &Notice) -> Result<(), SlurmError> {
        let own = Some(self.mailer.program.as_str()).filter(|own| !own.is_empty());
        let program = Path::new(own.unwrap_or_else(|| setting(config, "MailProg")));
        let (address, is_needed) = (self.recipient(config, notice).await, notice.is_needed);
        let unsent = |reason: &str| SlurmError::Refused {
            command: format!("{} {program:?}", if own.is_some() { "[notify] mail_program" } else { "MailProg" }),
            reason: reason.into(),
        };
        // A user whom the name service does not know has only a number.
        let is_nameless = address.split('@').next() == Some(&notice.user) && notice.user.parse::<u32>().is_ok();
        if !program.is_file() || !is_address(&address) || is_nameless {
            let reason = if program.is_file() { &format!("{address:?} is no user's address") } else { "it is no file" };
            if is_needed {
                return Err(unsent(reason));
            }
            tracing::warn!(job = notice.id, error = %unsent(reason), "no mail is sent: set [notify] mail_program or mail");
            return Ok(());
        }
        let ignored = || unsent("it does not read the text of a mail");
        let version = (program.to_owned(), program.metadata().and_then(|it| it.modified()).ok());
        let ignoring = self.mailer.ignoring.lock().unwrap_or_else(PoisonError::into_inner).clone();
        if is_needed && ignoring.is_some_and(|(known, at)| known == version && at.elapsed() < IGNORING_TRIED_EVERY) {
            return Err(ignored());
        }
        let mut command = self.command(program, &["-s", &notice.summary, &address]);
        command.envs([("SLURM_JOB_NAME", &notice.name), ("SLURM_JOB_USER", &notice.user)]);
        command.envs(["SLURM_JOB_ID", "SLURM_JOBID"].map(|name| (name, notice.id.to_string())));
        command.env("SLURM_CLUSTER_NAME", setting(config, "ClusterName")).env("SLURM_JOB_MAIL_TYPE", "Forebay");
        let name = setting(config, "SlurmUser").split('(').next().unwrap_or_default();
        if let (Ok(Some(user)), true) = (nix::unistd::User::from_name(name), nix::unistd::geteuid().is_root()) {
            command.uid(user.uid.as_raw()).gid(user.gid.as_raw()).env("HOME", user.dir);
        }
        let cannot = |error| cannot_run(program, &error);
        let text = pipe_with(&notice.body).await.map_err(cannot)?;
        // A mailer may leave a delivery process behind, which would keep a pipe open.
        command.stdin(text.try_clone().map_err(cannot)?).stdout(Stdio::null()).stderr(Stdio::null());
        let mut child = command.spawn().map_err(|error| unsent(&error.to_string()))?;
        match tokio::time::timeout(TIMEOUT, child.wait()).await {
            Ok(Ok(status)) if !status.success() => return Err(unsent(&status.to_string())),
            Ok(Ok(_)) => {}
            Ok(Err(error)) => return Err(unsent(&error.to_string())),
            Err(_) if is_needed => return Err(unsent("it did not end in time")),
            // It may have sent the mail, and another try would repeat that.
            Err(_) => tracing::warn!(job = notice.id, ?program, "the mail program did not end in time"),
        }
        if is_needed && !is_read_soon(&text).await {
            *self.mailer.ignoring.lock().unwrap_or_else(PoisonError::into_inner) = Some((version, Instant::now()));
            return Err(ignored());
        }
        Ok(())
    }
}
