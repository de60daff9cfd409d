//! `forebay dataset`: stages sources without a job, and lists, pins and evicts datasets, through the stager.

use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use forebay_stager::client::StagerClient;
use forebay_stager::core::printable;
use forebay_wire::dataset::{DatasetReply, DatasetRequest, DatasetState, DatasetStatus};
use forebay_wire::stager::{Refusal, StagerReply, StagerRequest};

use crate::connect::Connection;
use crate::output::{Output, bytes, table};

/// Interval between requests while waiting.
const POLL: Duration = Duration::from_millis(300);
/// Characters of a dataset's id that the table shows.
const ID_CHARS: usize = 12;

#[derive(Subcommand)]
pub enum Command {
    /// Stage a source now, so that later jobs fetch nothing.
    Prefetch {
        /// The source, as in s3://bucket/prefix/ or file:///dir/.
        url: String,
        /// How long it is kept in preference to other data, as in 12h or 3d.
        #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = crate::job::duration)]
        keep: u64,
        /// Stage only files that match one of these patterns.
        #[arg(long, value_name = "PATTERNS", value_delimiter = ',')]
        include: Vec<String>,
        /// Skip files that match one of these patterns.
        #[arg(long, value_name = "PATTERNS", value_delimiter = ',')]
        exclude: Vec<String>,
        #[command(flatten)]
        wait: Wait,
    },
    /// List your datasets and the space of the hot tier; root sees all datasets.
    List {
        /// Only this source, or the dataset whose id starts like this.
        dataset: Option<String>,
    },
    /// Keep a dataset hot until it is unpinned, and stage it if necessary.
    Pin {
        /// A source, or the start of a dataset's id.
        dataset: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// End a pin or a prefetch. The data stays until its space is needed.
    Unpin {
        /// A source, or the start of a dataset's id.
        dataset: String,
    },
    /// Free the space of a dataset that no job uses.
    Evict {
        /// A source, or the start of a dataset's id.
        dataset: String,
        /// Remove its names too, even if the source no longer has its data.
        #[arg(long)]
        remove: bool,
        #[command(flatten)]
        wait: Wait,
    },
}

#[derive(Args, Default)]
pub struct Wait {
    /// Wait until it is done, with a progress bar.
    #[arg(long)]
    wait: bool,
    /// With --wait: exit with code 7 after this many seconds. The work goes on.
    #[arg(long, value_name = "SECONDS", value_parser = crate::job::seconds, requires = "wait")]
    timeout: Option<u64>,
}

pub fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<u8> {
    let (request, wait) = match command {
        Command::Prefetch { url, keep, include, exclude, wait } => {
            (DatasetRequest::Prefetch { uri: url, include, exclude, keep_s: keep }, wait)
        }
        Command::List { dataset } => (DatasetRequest::List { target: dataset }, Wait::default()),
        Command::Pin { dataset, wait } => (DatasetRequest::Pin { target: dataset }, wait),
        Command::Unpin { dataset } => (DatasetRequest::Unpin { target: dataset }, Wait::default()),
        Command::Evict { dataset, remove, wait } => (DatasetRequest::Evict { target: dataset, remove }, wait),
    };
    match follow(&connection.stager()?, &request, &wait, output) {
        Ok((reply, code)) => {
            output.print(&serde_json::to_value(&reply)?, || text(&reply));
            Ok(code)
        }
        Err(refusal) => {
            let printed = forebay_stager::client::print(&StagerReply::Refused(refusal), None);
            forebay_program::message!("forebay: {}", printed.text.trim_end());
            if output.is_json() {
                output.print_json(&printed.json);
            }
            Ok(printed.exit_code)
        }
    }
}

fn call(stager: &StagerClient, request: DatasetRequest) -> Result<DatasetReply, Refusal> {
    let failed = |exit_code, text| Refusal { exit_code, code: "E-CALL-FAILED".into(), text };
    match stager.call(StagerRequest::Dataset(request)) {
        Ok(StagerReply::Dataset(reply)) => Ok(reply),
        Ok(StagerReply::Refused(refusal)) => Err(refusal),
        Ok(_) => Err(failed(9, "the stager's reply is not about datasets; use the same release of Forebay".into())),
        Err(error) => Err(failed(error.exit_code(), error.to_string())),
    }
}

/// Sends a request and follows it as far as `wait` asks. Returns the datasets that it concerns, and the exit code.
fn follow(
    stager: &StagerClient,
    request: &DatasetRequest,
    wait: &Wait,
    output: &Output,
) -> Result<(DatasetReply, u8), Refusal> {
    let mut reply = call(stager, request.clone())?;
    let (target, patterns) = match request {
        DatasetRequest::List { .. } | DatasetRequest::Unpin { .. } => return Ok((reply, 0)),
        DatasetRequest::Prefetch { uri, include, exclude, .. } => (uri, (&include[..], &exclude[..])),
        DatasetRequest::Pin { target } | DatasetRequest::Evict { target, .. } => (target, (&[][..], &[][..])),
    };
    let (evicts, uid) = (matches!(request, DatasetRequest::Evict { .. }), nix::unistd::geteuid().as_raw());
    let is_meant = |dataset: &DatasetStatus| {
        let is_same = dataset.uid == uid && (&dataset.include[..], &dataset.exclude[..]) == patterns;
        evicts || ((dataset.pinned || dataset.keep_s.is_some()) && (is_same || !target.contains("://")))
    };
    let (bar, started) = (output.progress(), Instant::now());
    loop {
        reply.datasets.retain(is_meant);
        let code = exit_code(&reply.datasets, evicts);
        // A mistyped source is reported even without --wait, unless listing it takes long.
        let is_listing = reply.datasets.iter().any(|dataset| dataset.state == DatasetState::Listing);
        let timeout_s = if wait.wait { wait.timeout.unwrap_or(u64::MAX) } else { 5 * u64::from(is_listing) };
        if code.is_some() || started.elapsed().as_secs() >= timeout_s {
            bar.finish_and_clear();
            return Ok((reply, code.unwrap_or(if wait.wait { 7 } else { 0 })));
        }
        if let Some(dataset) = reply.datasets.first() {
            bar.set_length(dataset.bytes);
            bar.set_position(dataset.hot_bytes);
            bar.set_message(dataset.problem.as_ref().map_or_else(|| state(dataset), |p| printable(&p.text)));
        }
        std::thread::sleep(POLL);
        reply = call(stager, DatasetRequest::List { target: Some(target.clone()) })?;
    }
}

/// Returns the exit code of a request that has ended.
fn exit_code(datasets: &[DatasetStatus], evicts: bool) -> Option<u8> {
    let any = |state| datasets.iter().find(|dataset| dataset.state == state);
    if evicts {
        let has_failed = datasets.iter().any(|dataset| dataset.problem.is_some());
        return any(DatasetState::Evicting).is_none().then_some(if has_failed { 5 } else { 0 });
    }
    match any(DatasetState::Failed).and_then(|dataset| dataset.problem.as_ref()) {
        Some(problem) if problem.code.ends_with("-QUOTA") || problem.code.ends_with("-SIZE") => Some(4),
        Some(_) => Some(3),
        // The request has expired or was unpinned.
        None if datasets.is_empty() => Some(5),
        None => datasets.iter().all(|dataset| dataset.state == DatasetState::Hot).then_some(0),
    }
}

fn state(dataset: &DatasetStatus) -> String {
    serde_json::json!(dataset.state).as_str().unwrap_or_default().to_owned()
}

fn row(dataset: &DatasetStatus) -> Vec<String> {
    let kept = match dataset.keep_s {
        _ if dataset.pinned => "pinned".to_owned(),
        Some(seconds) => format!("{}h", seconds.div_ceil(3_600)),
        None => "-".to_owned(),
    };
    let mut source = if dataset.uri.is_empty() { "unknown".to_owned() } else { dataset.uri.clone() };
    for (key, patterns) in [("include", &dataset.include), ("exclude", &dataset.exclude)] {
        if !patterns.is_empty() {
            source += &format!(" {key}={}", patterns.join(","));
        }
    }
    let id = dataset.id.get(..ID_CHARS).unwrap_or("-").to_owned();
    let (uid, files, jobs) = (dataset.uid.to_string(), dataset.files.to_string(), dataset.jobs.to_string());
    vec![id, uid, state(dataset), files, bytes(dataset.bytes), bytes(dataset.hot_bytes), jobs, kept, printable(&source)]
}

fn text(reply: &DatasetReply) -> String {
    let heading = ["ID", "UID", "STATE", "FILES", "SIZE", "HOT", "JOBS", "KEPT", "SOURCE"].map(str::to_owned).to_vec();
    let rows: Vec<_> = std::iter::once(heading).chain(reply.datasets.iter().map(row)).collect();
    let mut lines = vec![if reply.datasets.is_empty() { "no datasets".to_owned() } else { table(&rows) }];
    let problems = reply.datasets.iter().filter_map(|dataset| dataset.problem.as_ref());
    lines.extend(problems.map(|p| printable(&format!("{}; {} ({})", p.text, p.remedy, p.code))));
    for dataset in &reply.datasets {
        let id = dataset.id.get(..ID_CHARS).unwrap_or("-");
        lines.extend(dataset.left_out.iter().map(|entries| format!("{id} {entries}")));
    }
    if reply.capacity_bytes > 0 {
        let [used, reserved, total] = [reply.used_bytes, reply.reserved_bytes, reply.capacity_bytes].map(bytes);
        lines.push(format!("hot tier: {used} used and {reserved} reserved of {total}"));
    }
    lines.join("\n")
}
