//! `forebay job`: inspects and controls the staging of jobs, through the stager.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Subcommand;
use forebay_admin::operations::Connection;
use forebay_admin::operations::job::{
    Cancel, Discard, JobOperation, Keep, Redirect, Report, Retry, Status, Until, Wait,
};
use forebay_admin::operations::tier::credentials;
use forebay_admin::operations::{invalid, values};
use forebay_control::client::{ClientError, JobId, Printed, StagerClient, print};
use forebay_control::stager::{OutRequest, StagerReply, StagerRequest, WaitFor};
use forebay_wire::access::UserKeys;
use forebay_wire::store::{Secret, StoreAuth};

use crate::output::Output;

/// How long `job gate --wait` waits, and how often it asks. Slurm runs it again.
const GATE_WAIT: (Duration, Duration) = (Duration::from_secs(600), Duration::from_secs(1));

/// The shell of `salloc` waits for `job env`.
const ENV_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Subcommand)]
pub enum Command {
    /// Validate a job script's directives, sources and destinations without submitting it.
    Check {
        /// The script.
        script: PathBuf,
    },
    Status(Status),
    Wait(Wait),
    /// Stage one more input for a running job or allocation, wait for it, and print its path.
    In {
        /// The source and its keys, as in an `in` directive: s3://bucket/set/ as=more include=*.tar
        #[arg(required = true)]
        words: Vec<String>,
        /// Exit with code 7 after this many seconds. The work goes on.
        #[arg(long, value_name = "SECONDS", value_parser = values::seconds)]
        timeout: Option<u64>,
        /// Slurm's job id.
        #[arg(long, env = "SLURM_JOB_ID")]
        job: JobId,
    },
    /// Print a job's FOREBAY_* variables for a shell to evaluate.
    Env {
        /// Slurm's job id.
        #[arg(env = "SLURM_JOB_ID")]
        job: JobId,
    },
    /// Deliver files of a running job as they are now. They may be changed as soon as the command has returned.
    Out {
        /// A file or directory in the job's scratch, or as in an `out` directive: work:checkpoint/.
        path: String,
        /// The destination, as in an `out` directive.
        destination: String,
        /// Return once the files are taken, without waiting for their delivery.
        #[arg(long = "async")]
        is_async: bool,
        /// Also replace objects that this job has not written.
        #[arg(long)]
        overwrite: bool,
        /// Slurm's job id.
        #[arg(long, env = "SLURM_JOB_ID")]
        job: JobId,
    },
    /// Take a generation of a running job's checkpoint. The files may be changed as soon as the command has returned.
    Checkpoint {
        /// The checkpoint's directory, if the job has several.
        path: Option<String>,
        /// Also wait until the generation is published.
        #[arg(long)]
        wait: bool,
        /// Slurm's job id.
        #[arg(long, env = "SLURM_JOB_ID")]
        job: JobId,
    },
    /// List the generations of a checkpoint, newest first.
    Generations {
        /// Its place, as in the `checkpoint` directive.
        url: String,
    },
    /// Exit with 0 if Slurm may end a job's stage-in or stage-out, and otherwise with 7. burst_buffer.lua runs this.
    #[command(hide = true)]
    Gate {
        /// The stage.
        #[arg(value_enum)]
        until: Until,
        /// Slurm's job id.
        job: u32,
        /// Wait for some minutes.
        #[arg(long)]
        wait: bool,
    },
    Retry(Retry),
    Cancel(Cancel),
    Redirect(Redirect),
    Discard(Discard),
    Keep(Keep),
    /// Use your own S3 keys for your jobs' inputs and outputs, in place of the site's.
    #[command(subcommand)]
    Credentials(KeysCommand),
    /// Ask the stager whether a node may be drained. The Prolog runs this.
    #[command(hide = true)]
    NodeFault {
        /// The fault, as JSON.
        report: String,
    },
    Report(Report),
}

#[derive(Subcommand)]
pub enum KeysCommand {
    /// Store a key pair in the cluster, for everything at or below a URL. It replaces an earlier one.
    Set {
        /// A place in an S3 tier, as in s3://bucket/project/.
        url: String,
        /// A credentials file that only you can read, such as ~/.aws/credentials.
        file: PathBuf,
        /// The profile to take from the file.
        #[arg(long, value_name = "NAME")]
        profile: Option<String>,
    },
    /// List the URLs for which you have keys.
    List,
    /// Delete your keys for a URL from the cluster.
    Remove {
        /// The URL.
        url: String,
    },
}

impl KeysCommand {
    fn request(self) -> anyhow::Result<StagerRequest> {
        let (url, file, profile) = match self {
            Self::Set { url, file, profile } => (url, file, profile),
            Self::List => return Ok(StagerRequest::ListKeys),
            Self::Remove { url } => return Ok(StagerRequest::SetKeys { url, keys: None }),
        };
        let unusable = |reason: String| invalid(format!("credentials file {} {reason}", file.display()));
        let parsed =
            credentials::read_text(&file, true).and_then(|text| credentials::parse(&text, profile.as_deref(), None));
        let StoreAuth::Keys { access_key, secret_key, session_token } = parsed.map_err(unusable)?.auth else {
            return Err(unusable("has no S3 key pair: give aws_access_key_id and aws_secret_access_key".into()));
        };
        let keys = serde_json::to_string(&UserKeys { access_key, secret_key, session_token })?;
        Ok(StagerRequest::SetKeys { url, keys: Some(Secret(keys)) })
    }
}

/// Returns an existing path as an absolute one, and anything else as it is.
fn in_scratch(path: String) -> String {
    let is_named = path.split('/').next().is_some_and(|first| first.contains(':'));
    let found = std::fs::canonicalize(&path).or_else(|_| std::path::absolute(&path));
    found
        .ok()
        .filter(|_| !is_named || std::fs::exists(&path).unwrap_or(false))
        .map_or(path, |it| it.display().to_string())
}

fn gate(stager: &StagerClient, job: u32, until: WaitFor, wait: bool) -> Result<StagerReply, ClientError> {
    let began = Instant::now();
    loop {
        let reply = stager.call(StagerRequest::Gate { job, until })?;
        if reply != (StagerReply::Gate { is_open: false }) || !wait || began.elapsed() >= GATE_WAIT.0 {
            return Ok(reply);
        }
        // Polling leaves the stager's connections to its users, however many jobs are staged.
        std::thread::sleep(GATE_WAIT.1);
    }
}

pub fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<u8> {
    let stager = connection.stager()?;
    let printed = |reply: StagerReply| print(&reply, None);
    let printed = match command {
        Command::Check { script } => stager.check(&script),
        Command::Status(status) => status.send(&stager).map(printed),
        Command::Wait(Wait { job, until, timeout }) => stager.wait_for(job, until.into(), Duration::from_secs(timeout)),
        Command::In { words, timeout, job } => {
            let (directive, timeout) =
                (format!("in {}", words.join(" ")), timeout.map_or(Duration::MAX, Duration::from_secs));
            stager.with_plain_id(job, |job| stager.add_input(job, &directive, timeout)).map(printed)
        }
        Command::Env { job } => stager
            .with_plain_id(job, |job| stager.call_within(StagerRequest::Variables { job }, ENV_TIMEOUT))
            .map(printed),
        Command::Out { path, destination, is_async, overwrite, job } => {
            let (path, wait) = (in_scratch(path), !is_async);
            let request = OutRequest { path, destination, overwrite, wait, ..OutRequest::default() };
            stager.with_plain_id(job, |job| stager.copy(OutRequest { job, ..request })).map(printed)
        }
        Command::Checkpoint { path, wait, job } => {
            let request = OutRequest {
                path: path.map(in_scratch).unwrap_or_default(),
                wait,
                is_checkpoint: true,
                ..OutRequest::default()
            };
            stager.with_plain_id(job, |job| stager.copy(OutRequest { job, ..request })).map(printed)
        }
        Command::Generations { url } => stager.call(StagerRequest::Generations { url }).map(printed),
        Command::Credentials(command) => stager.call(command.request()?).map(printed),
        Command::Gate { until, job, wait } => gate(&stager, job, until.into(), wait).map(printed),
        Command::Retry(retry) => retry.send(&stager).map(printed),
        Command::Cancel(cancel) => cancel.send(&stager).map(printed),
        Command::Report(report) => report.send(&stager).map(printed),
        Command::Redirect(redirect) => redirect.send(&stager).map(printed),
        Command::Discard(discard) => discard.send(&stager).map(printed),
        Command::Keep(keep) => keep.send(&stager).map(printed),
        Command::NodeFault { report } => match stager.call(StagerRequest::NodeFault(serde_json::from_str(&report)?)) {
            Ok(StagerReply::Verdict(verdict)) => {
                let json = serde_json::to_string(&verdict)?;
                Ok(Printed { exit_code: 0, text: json.clone(), json })
            }
            other => other.map(printed),
        },
    };
    match printed {
        Ok(Printed { exit_code, text, json }) => {
            if exit_code != 0 {
                forebay_program::console::message_lines(text.trim_end());
            }
            if output.is_json() {
                output.print_json(&json);
            } else if exit_code == 0 {
                output.print_text(&text);
            }
            Ok(exit_code)
        }
        Err(error) => Err(error.into()),
    }
}
