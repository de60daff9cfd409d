//! Waits for the job of a self-test, and removes what it leaves in Slurm and in the hot tier.

use std::process::{Command, Output};
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use forebay_control::client::{JobId, StagerClient};
use forebay_control::dataset::DatasetRequest;
use forebay_control::stager::{Refusal, StagerReply, StagerRequest, WaitFor};
use tokio::task::block_in_place;

use crate::operations::Refused;
use crate::operations::job::{Discard, JobOperation};

/// How long the stager may take to notice the job's end and release its input.
const CLEAN_UP_WAIT: Duration = Duration::from_secs(30);
/// How much longer than its own wait a call to the stager may take.
const REPLY_WAIT: Duration = Duration::from_secs(10);
/// The exit code of `forebay job wait` without a stager.
const STAGER_AWAY: u8 = 8;
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Joins the lines of a report, because an error is printed as one line.
pub(super) fn one_line(text: &str) -> String {
    Vec::from_iter(text.lines().map(str::trim).filter(|line| !line.is_empty())).join("; ")
}

/// Runs blocking calls to the stager, which may take `time`. Dropping the future leaves them to end with the process.
pub(super) async fn ask_stager<T: Send + 'static>(
    time: Duration,
    calls: impl FnOnce() -> T + Send + 'static,
) -> anyhow::Result<T> {
    let (sender, result) = tokio::sync::oneshot::channel();
    // The runtime would wait for a thread of its own.
    std::thread::spawn(move || sender.send(calls()).is_ok());
    let text = "the stager does not answer: see 'systemctl status forebay-stagerd'".to_owned();
    let silent = |_| Refused(Refusal { exit_code: STAGER_AWAY, code: String::new(), text });
    Ok(tokio::time::timeout(time.saturating_add(REPLY_WAIT), result).await.map_err(silent)??)
}

pub(super) struct Job {
    id: JobId,
    number: String,
    has_delivered: bool,
}

impl Job {
    /// Takes the job from the output of `sbatch --parsable`.
    pub fn submitted(said: &Output) -> anyhow::Result<Self> {
        let number = String::from_utf8_lossy(&said.stdout).split([';', '\n']).next().unwrap_or_default().to_owned();
        let id = number.parse().map_err(|_| anyhow!("{}", one_line(&String::from_utf8_lossy(&said.stderr))))?;
        Ok(Self { id, number, has_delivered: false })
    }

    pub async fn wait(&mut self, stager: StagerClient, timeout: Duration) -> anyhow::Result<()> {
        let id = self.id;
        let waited = ask_stager(timeout, move || stager.wait_for(id, WaitFor::Out, timeout)).await??;
        self.has_delivered = waited.exit_code == 0;
        if self.has_delivered {
            return Ok(());
        }
        let text = format!(
            "job {} has not delivered its results: {}",
            self.number,
            one_line(&(self.in_slurm() + &waited.text))
        );
        Err(Refused(Refusal { exit_code: waited.exit_code, code: String::new(), text }).into())
    }

    /// Why the job is pending, or the nodes on which it has not ended.
    fn in_slurm(&self) -> String {
        let said = Command::new("squeue").args(["--noheader", "--format=%T %R", "--jobs", &self.number]).output();
        said.map(|said| String::from_utf8_lossy(&said.stdout).into_owned()).unwrap_or_default()
    }

    /// Cancels the job unless it has delivered, and removes the dataset of its input below `url`.
    pub async fn clean_up(self, stager: StagerClient, url: String) -> anyhow::Result<()> {
        if !self.has_delivered {
            // This fails for a job that has ended.
            let _ = block_in_place(|| Command::new("scancel").arg(&self.number).output());
        }
        ask_stager(CLEAN_UP_WAIT, move || self.remove_input(&stager, &url)).await?
    }

    fn remove_input(&self, stager: &StagerClient, url: &str) -> anyhow::Result<()> {
        let (began, mut needs_discard) = (Instant::now(), !self.has_delivered);
        loop {
            // The stager refuses both requests until the job has ended, and does not announce that.
            needs_discard = needs_discard
                && !Discard { job: self.id }.send(stager).is_ok_and(|it| !matches!(it, StagerReply::Refused(_)));
            let remove = DatasetRequest::Evict { target: format!("{url}/in/"), remove: true };
            match stager.call(StagerRequest::Dataset(remove))? {
                StagerReply::Refused(refusal) if refusal.code == "E-DATASET-BUSY" => {}
                _ => return Ok(()),
            }
            ensure!(began.elapsed() < CLEAN_UP_WAIT, "job {} still holds it", self.number);
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
