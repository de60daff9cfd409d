//! Waits for the job of a self-test, and removes what it leaves in Slurm and in the hot tier.

use std::process::{Command, Output};
use std::time::{Duration, Instant};

use anyhow::{anyhow, ensure};
use forebay_stager::client::{JobId, StagerClient};
use forebay_wire::dataset::DatasetRequest;
use forebay_wire::stager::{Refusal, StagerReply, StagerRequest, WaitFor};

use crate::operations::Refused;
use crate::operations::job::{Discard, JobOperation};

/// How long the stager may take to notice the job's end and release its input.
const CLEAN_UP_WAIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Joins the lines of a report, because an error is printed as one line.
pub(super) fn one_line(text: &str) -> String {
    Vec::from_iter(text.lines().map(str::trim).filter(|line| !line.is_empty())).join("; ")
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
        let (id, (sender, waited)) = (self.id, tokio::sync::oneshot::channel());
        // The runtime would wait for a thread of its own after an interruption.
        std::thread::spawn(move || sender.send(stager.wait_for(id, WaitFor::Out, timeout)).is_ok());
        let waited = waited.await??;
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
    pub fn clean_up(&self, stager: &StagerClient, url: &str) -> anyhow::Result<()> {
        let (began, mut needs_discard) = (Instant::now(), !self.has_delivered);
        if needs_discard {
            // This fails for a job that has ended.
            let _ = Command::new("scancel").arg(&self.number).output();
        }
        loop {
            // The stager refuses both requests until the job has ended, and does not announce that.
            needs_discard = needs_discard
                && !Discard { job: self.id }.send(stager).is_ok_and(|it| !matches!(it, StagerReply::Refused(_)));
            let remove = DatasetRequest::Evict { target: format!("{url}/in/"), remove: true };
            match stager.call(StagerRequest::Dataset(remove))? {
                StagerReply::Refused(refusal) if refusal.code == "E-DATASET-BUSY" => {}
                _ => return Ok(()),
            }
            ensure!(began.elapsed() < CLEAN_UP_WAIT, "job {} has not ended: remove {url} once it has", self.number);
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
