//! The client side of `forebay job`: blocking calls to the stager's socket, and formatting of the replies.
//!
//! It needs no async runtime and no daemon code. Every call has a deadline. The exit codes are those of the command
//! line: 0 ok, 2 usage, 3 source missing or denied, 4 quota or size, 5 staging failed, 6 stage-out failed, 7 still
//! waiting, 8 stager, filesystem or cold tier unreachable, 9 version mismatch.

mod copies;
mod job_id;

use std::fmt::Write as _;
use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use forebay_program::console::{printable, table};
use forebay_wire::tier::LeftOut;
use serde::Serialize;

pub use self::job_id::JobId;
use crate::node::FaultClass;
use crate::reached::{WaitOutcome, has_failed_output, reached};
use crate::remote::Route;
use crate::stager::{
    CheckReport, InputStatus, JobPhase, JobStatus, OutputStatus, Problem, Refusal, StagerCall, StagerReply,
    StagerRequest, VERSION, WaitFor,
};
use crate::text::{io_report, short_duration, short_size, snapshot_line};

/// Maximum size of a reply, in bytes.
const REPLY_MAX_BYTES: u64 = 256 << 20;
/// Maximum size of a job script, in MiB. This is Slurm's default limit.
const SCRIPT_MAX_MIB: u64 = 4;
/// Timeout for a reply, on top of the time for which the request itself waits.
const REPLY_TIMEOUT: Duration = Duration::from_secs(330);

/// Why a call got no usable reply.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The stager is not listening, closed the connection, or did not reply in time.
    #[error(
        "the stager does not answer on {socket}: {reason}; is forebay-stagerd running? (systemctl status forebay-stagerd)"
    )]
    Away {
        socket: PathBuf,
        /// The underlying error.
        reason: String,
    },
    /// The reply cannot be parsed.
    #[error("the stager's answer on {socket} is not understood: {reason}; use the same release of Forebay")]
    Malformed {
        socket: PathBuf,
        /// The parse error.
        reason: String,
    },
}

impl ClientError {
    /// The documented exit code.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Away { .. } => 8,
            Self::Malformed { .. } => 9,
        }
    }
}

/// A command's output and exit code.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Printed {
    pub exit_code: u8,
    /// Human-readable text. It goes to standard error if the stager refused the request.
    pub text: String,
    /// The reply as JSON, for `--json`.
    pub json: String,
}

/// A blocking client of the stager's socket.
#[derive(Clone, Debug)]
pub struct StagerClient {
    socket: PathBuf,
    route: Option<Route>,
    /// The name and id of the user for whom root asks.
    user: Option<(String, u32)>,
}

impl StagerClient {
    /// Creates a client for the socket at `path`.
    pub fn new(path: impl Into<PathBuf>) -> Self {
        Self { socket: path.into(), route: None, user: None }
    }

    /// Uses the network, if there is a `route`, whenever the socket does not answer.
    #[must_use]
    pub fn with_route(self, route: Option<Route>) -> Self {
        Self { route, ..self }
    }

    /// Has the stager serve every request as this user, if there is one. Only root may do that.
    #[must_use]
    pub fn acting_as(self, user: Option<(String, u32)>) -> Self {
        Self { user, ..self }
    }

    /// The user whom the stager takes for the caller.
    pub fn uid(&self) -> u32 {
        self.user.as_ref().map_or_else(|| nix::unistd::geteuid().as_raw(), |(_, uid)| *uid)
    }

    /// Sends a request and waits for the reply.
    pub fn call(&self, request: StagerRequest) -> Result<StagerReply, ClientError> {
        let own_wait = match &request {
            StagerRequest::Wait { timeout_ms, .. } => Duration::from_millis(*timeout_ms),
            StagerRequest::Out(_)
            | StagerRequest::Workspace(_)
            | StagerRequest::Purge(_)
            | StagerRequest::Transfer(_) => Duration::from_secs(24 * 3600),
            _ => Duration::ZERO,
        };
        self.call_within(request, REPLY_TIMEOUT.saturating_add(own_wait))
    }

    /// Sends a request and waits at most `timeout` for the reply.
    pub fn call_within(&self, request: StagerRequest, timeout: Duration) -> Result<StagerReply, ClientError> {
        let line = self.exchange(request, timeout).map_err(|error| {
            let reason = match error.kind() {
                ErrorKind::WouldBlock => "no answer in time".to_owned(),
                _ => error.to_string(),
            };
            ClientError::Away { socket: self.socket.clone(), reason }
        })?;
        serde_json::from_slice(&line)
            .map_err(|error| ClientError::Malformed { socket: self.socket.clone(), reason: error.to_string() })
    }

    /// Connects to the local socket. A stager that hangs still accepts connections, and a standby may have taken over.
    fn connect(&self, request: &StagerRequest, wait_limit: Duration) -> std::io::Result<UnixStream> {
        const GREETING: Duration = Duration::from_secs(10);
        if self.route.is_some() && (wait_limit > GREETING || *request != StagerRequest::Ping) {
            Self::new(&self.socket).exchange(StagerRequest::Ping, GREETING.min(wait_limit))?;
        }
        UnixStream::connect(&self.socket)
    }

    fn exchange(&self, mut request: StagerRequest, wait_limit: Duration) -> std::io::Result<Vec<u8>> {
        if let Some((user, uid)) = self.user.clone() {
            request = StagerRequest::As { user, uid, request: Box::new(request) };
        }
        let line_of =
            |request| serde_json::to_string(&StagerCall { version: VERSION, request }).map(|call| call + "\n");
        let mut stream = match (self.connect(&request, wait_limit), &self.route) {
            (Err(local), Some(route)) => {
                let both = |error| std::io::Error::other(format!("{local}; nor over the network: {error}"));
                if let Some(keys) = request.secret_mut() {
                    keys.0 = route.munge.encrypt(0, &keys.0).map_err(both)?;
                }
                return route.exchange(line_of(request)?.as_bytes(), wait_limit, REPLY_MAX_BYTES).map_err(both);
            }
            (connected, _) => connected?,
        };
        stream.set_read_timeout(Some(wait_limit))?;
        stream.set_write_timeout(Some(Duration::from_secs(30)))?;
        match stream.write_all(line_of(request)?.as_bytes()) {
            // A busy stager replies and closes without reading.
            Err(error) if error.kind() == ErrorKind::BrokenPipe => {}
            written => written?,
        }
        let mut line = Vec::new();
        BufReader::new(stream.take(REPLY_MAX_BYTES)).read_until(b'\n', &mut line)?;
        if line.is_empty() {
            return Err(std::io::Error::new(ErrorKind::UnexpectedEof, "it closed the connection"));
        }
        Ok(line)
    }

    /// `forebay job check`.
    pub fn check(&self, script: &Path) -> Result<Printed, ClientError> {
        let shown = script.display();
        let read = forebay_program::input::read_limited(script, SCRIPT_MAX_MIB);
        match read.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()) {
            Ok(script) => self.call(StagerRequest::Check { script }).map(|reply| print(&reply, None)),
            Err(error) => {
                let text = printable(&format!("{shown} cannot be read: {error}; name a job script")) + "\n";
                let json = serde_json::json!({ "error": text.trim(), "exit_code": 2 }).to_string();
                Ok(Printed { exit_code: 2, text, json })
            }
        }
    }

    /// `forebay job status`.
    pub fn status(&self, job: Option<u32>) -> Result<Printed, ClientError> {
        self.call(StagerRequest::Status { job }).map(|reply| print(&reply, None))
    }

    /// `forebay job retry`.
    pub fn retry(&self, job: u32) -> Result<Printed, ClientError> {
        self.call(StagerRequest::Retry { job }).map(|reply| print(&reply, None))
    }

    /// `forebay job report`.
    pub fn report(&self, job: u32) -> Result<Printed, ClientError> {
        self.call(StagerRequest::Report { job, io_only: true }).map(|reply| print(&reply, None))
    }
}

fn json(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap_or_default()
}

/// Formats a reply and picks the exit code. `until` is the condition that the command waited for, if any.
pub fn print(reply: &StagerReply, until: Option<WaitFor>) -> Printed {
    match reply {
        StagerReply::Checked(report) => {
            Printed { exit_code: check_code(report), text: check_text(report), json: json(report) }
        }
        StagerReply::Jobs(jobs) => Printed { exit_code: 0, text: jobs_text(jobs), json: json(jobs) },
        StagerReply::Job(job) => {
            Printed { exit_code: until.map_or(0, |until| wait_code(job, until)), text: one(job), json: json(job) }
        }
        StagerReply::Report(report) => Printed { exit_code: 0, text: report.text.clone(), json: json(report) },
        StagerReply::Io(io) => {
            let heading = format!("Forebay report  job {}  uid {}  nodes {}", io.job, io.uid, io.nodes.len());
            let text = format!("{heading}\n{}", io_report(io));
            Printed { exit_code: 0, text, json: json(&serde_json::json!({ "io": io })) }
        }
        StagerReply::Pong { version, .. } => {
            Printed { exit_code: 0, text: format!("forebay-stagerd {version}\n"), json: json(reply) }
        }
        StagerReply::Output(output) => {
            let exit_code = if output.problem.is_some() && !output.committed { 6 } else { 0 };
            Printed { exit_code, text: output_text(output, JobPhase::Outgoing), json: json(output) }
        }
        StagerReply::Generations(all) => Printed { exit_code: 0, text: copies::generations_text(all), json: json(all) },
        StagerReply::Gate { is_open } => {
            Printed { exit_code: if *is_open { 0 } else { 7 }, text: String::new(), json: json(reply) }
        }
        StagerReply::Keys(urls) => {
            let lines: String = urls.iter().map(|url| format!("your own keys apply to {}\n", printable(url))).collect();
            let text = if urls.is_empty() { "you have no own keys, so the site's apply\n".into() } else { lines };
            Printed { exit_code: 0, text, json: json(&serde_json::json!({ "urls": urls })) }
        }
        StagerReply::Staged(path) => {
            Printed { exit_code: 0, text: printable(path) + "\n", json: json(&serde_json::json!({ "path": path })) }
        }
        StagerReply::Variables(all) => {
            let export =
                |(name, value): (&String, &String)| format!("export {name}='{}'\n", value.replace('\'', r"'\''"));
            Printed { exit_code: 0, text: all.iter().map(export).collect(), json: json(all) }
        }
        // Their commands format these themselves.
        StagerReply::Workspaces(_)
        | StagerReply::Purge(_)
        | StagerReply::S3Keys { .. }
        | StagerReply::Tiers(_)
        | StagerReply::Transferred(_)
        | StagerReply::Overview(_)
        | StagerReply::Activity(_)
        | StagerReply::Quota(_)
        | StagerReply::Dataset(_)
        | StagerReply::Verdict(_) => Printed { exit_code: 0, text: json(reply), json: json(reply) },
        StagerReply::Refused(refusal) => Printed {
            exit_code: refusal.exit_code,
            text: printable(&format!("{} ({})", refusal.text, refusal.code)) + "\n",
            json: json(&serde_json::json!({
                "error": refusal.text, "exit_code": refusal.exit_code, "code": refusal.code, "text": refusal.text,
            })),
        },
    }
}

/// Returns the exit code of `forebay job wait`.
pub fn wait_code(job: &JobStatus, until: WaitFor) -> u8 {
    match reached(job, until) {
        Some(WaitOutcome::Yes) => 0,
        None => 7,
        Some(WaitOutcome::Never) => match job.phase {
            JobPhase::Done | JobPhase::Closed if !has_failed_output(job) && job.problem.is_some() => 5,
            JobPhase::Parked | JobPhase::Done | JobPhase::Closed if until == WaitFor::Out => 6,
            _ => 5,
        },
    }
}

fn problem_code(problem: &Problem) -> u8 {
    let code = problem.code.as_str();
    if code.starts_with("E-DIR") {
        2
    } else if code.ends_with("-QUOTA") || code.ends_with("-SIZE") {
        4
    } else if problem.class == FaultClass::User {
        3
    } else {
        8
    }
}

/// The refusal of a request that has met this problem.
pub fn refusal_of(problem: &Problem) -> Refusal {
    Refusal {
        exit_code: problem_code(problem),
        code: problem.code.clone(),
        text: format!("{}; {}", problem.text, problem.remedy),
    }
}

fn check_code(report: &CheckReport) -> u8 {
    report.problems.iter().map(problem_code).min().unwrap_or(0)
}

fn problem_text(problem: &Problem) -> String {
    let place = match (problem.line, problem.column) {
        (0, _) => String::new(),
        (line, 0) => format!("line {line}: "),
        (line, column) => format!("line {line}, column {column}: "),
    };
    printable(&format!("{place}{}; {} ({})", problem.text, problem.remedy, problem.code))
}

fn write_left_out(out: &mut String, left_out: &[LeftOut]) {
    for entries in left_out {
        let _ = writeln!(out, "     {entries}");
    }
}

fn write_input_notes(out: &mut String, input: &InputStatus) {
    if let Some(snapshot) = &input.snapshot {
        let _ = writeln!(out, "     {}", snapshot_line(snapshot));
    } else if let Some(version) = &input.version {
        let _ = writeln!(out, "     version {}", printable(version));
    }
    write_left_out(out, &input.left_out);
    if let Some(problem) = &input.problem {
        let _ = writeln!(out, "     skipped: {}", problem_text(problem));
    }
}

fn check_text(report: &CheckReport) -> String {
    let mut out = String::new();
    for input in &report.inputs {
        let size = short_size(input.bytes);
        let _ = writeln!(out, "in   {:<16} {:>8} files {size:>7}  {}", input.name, input.files, printable(&input.uri));
        write_input_notes(&mut out, input);
    }
    if report.scratch_bytes > 0 {
        let _ = writeln!(out, "scratch {}", short_size(report.scratch_bytes));
    }
    for output in &report.outputs {
        let _ = writeln!(out, "out  {:<16} to {}", printable(&output.path), printable(&output.uri));
    }
    if let (Some(free), Some(total)) = (report.free_bytes, report.total_bytes) {
        let inputs = report.staged_bytes();
        let needed = short_size(inputs.saturating_add(report.scratch_bytes));
        let _ = writeln!(out, "space {needed} needed, {} free of {}", short_size(free), short_size(total));
        let _ = match report.estimated_wait_s {
            Some(seconds) => writeln!(out, "wait  about {} if nothing is hot yet", short_duration(seconds)),
            None if inputs > 0 => writeln!(out, "wait  unknown: no job has been staged recently"),
            None => Ok(()),
        };
    }
    for warning in &report.warnings {
        let _ = writeln!(out, "warning: {}", problem_text(warning));
    }
    for problem in &report.problems {
        let _ = writeln!(out, "{}", problem_text(problem));
    }
    if report.problems.is_empty() && report.warnings.is_empty() {
        out.push_str("no problems found\n");
    }
    out
}

fn phase(phase: JobPhase) -> String {
    json(&phase).trim_matches('"').to_owned()
}

/// Formats jobs as `forebay job status` does.
pub fn jobs_text(jobs: &[JobStatus]) -> String {
    if let [job] = jobs {
        return one(job);
    }
    if jobs.is_empty() {
        return "no jobs\n".into();
    }
    let row = |job: &JobStatus| {
        let (id, attempt) = (JobId::of(job).to_string(), (job.restart + 1).to_string());
        vec![id, job.name.clone(), attempt, phase(job.phase), job.slurm_state.to_string(), job.comment.clone()]
    };
    let heading = ["JOB", "NAME", "ATT", "PHASE", "SLURM", "WHAT"].map(str::to_owned).to_vec();
    table(&Vec::from_iter([heading].into_iter().chain(jobs.iter().map(row)))) + "\n"
}

fn output_text(output: &OutputStatus, phase: JobPhase) -> String {
    if !output.committed && output.problem.is_none() {
        let resumed = format!("has started from generation {}", output.generation.unwrap_or(0));
        let state = match phase {
            _ if output.generation == Some(0) => "has started empty",
            _ if output.generation.is_some() => &resumed,
            JobPhase::Done | JobPhase::Closed | JobPhase::Parked => "was not asked for after this ending",
            JobPhase::Outgoing => "is being delivered",
            _ if output.files > 0 => "is being delivered",
            _ => "is not due yet",
        };
        return format!("out  {} {state}  {}\n", printable(&output.path), printable(&output.uri));
    }
    let state = if output.committed { "committed" } else { "not committed" };
    let state = output.generation.map_or(state.to_owned(), |number| format!("{state} as generation {number}"));
    let (done, files) = (short_size(output.done_bytes), output.done_files);
    let mut out =
        format!("out  {} {state}, {done} in {files} files  {}\n", printable(&output.path), printable(output.place()));
    write_left_out(&mut out, &output.left_out);
    if let Some(problem) = &output.problem {
        let _ = writeln!(out, "     {}", problem_text(problem));
    }
    out
}

fn one(job: &JobStatus) -> String {
    let mut out = format!(
        "job {} ({})  attempt {}  {}  Slurm says {}\n{}\n",
        JobId::of(job),
        printable(&job.name),
        job.restart + 1,
        phase(job.phase),
        job.slurm_state,
        job.comment
    );
    for input in &job.inputs {
        let _ = writeln!(
            out,
            "in   {} {} of {} hot, {} of {} files  {}",
            input.name,
            short_size(input.ready_bytes),
            short_size(input.bytes),
            input.ready_files,
            input.files,
            printable(&input.uri)
        );
        write_input_notes(&mut out, input);
    }
    out.extend(job.outputs.iter().map(|output| output_text(output, job.phase)));
    for warning in &job.warnings {
        let _ = writeln!(out, "warning: {}", problem_text(warning));
    }
    let problems =
        job.inputs.iter().map(|input| &input.problem).chain(job.outputs.iter().map(|output| &output.problem));
    let is_shown = problems.into_iter().any(|problem| *problem == job.problem);
    if let Some(problem) = job.problem.as_ref().filter(|_| !is_shown) {
        let _ = writeln!(out, "{}", problem_text(problem));
    }
    if let Some(eta) = job.eta_s {
        let _ = writeln!(out, "inputs are expected in {eta} s");
    }
    if !job.view.is_empty() {
        let kept = job.expires_in_s.map(|seconds| format!(", kept for {}", short_duration(seconds)));
        let _ = writeln!(out, "view {}{}", printable(&job.view), kept.unwrap_or_default());
    }
    out
}

#[cfg(test)]
#[path = "client_tests.rs"]
mod tests;
