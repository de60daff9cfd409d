//! Stages sources without a job, and lists, pins and evicts datasets, through the stager.

use std::time::{Duration, Instant};

use clap::Args;
use forebay_control::client::StagerClient;
use forebay_control::dataset::{DatasetReply, DatasetRequest, DatasetState, DatasetStatus};
use forebay_control::stager::{Refusal, StagerReply, StagerRequest};
use forebay_program::console::printable;
use indicatif::ProgressBar;

use crate::operations::{Connection, Operation, Refused, values};

/// Interval between requests while waiting.
pub(super) const POLL: Duration = Duration::from_millis(300);

/// An operation on datasets.
pub trait DatasetOperation {
    /// Sends the request, and follows it as far as the inputs ask. Returns the datasets that it concerns, and the exit code.
    fn send(&self, stager: &StagerClient, bar: &ProgressBar) -> Result<(DatasetReply, u8), Refusal>;
}

/// Stage a source now, so that later jobs fetch nothing.
#[derive(Args)]
pub struct Prefetch {
    /// The source, as in s3://bucket/prefix/ or file:///dir/, or a path of the filesystem.
    pub url: String,
    /// How long it is kept in preference to other data, as in 12h or 3d.
    #[arg(long, value_name = "DURATION", default_value = "1d", value_parser = values::duration)]
    pub keep: u64,
    /// Stage only files that match one of these patterns.
    #[arg(long, value_name = "PATTERNS", value_delimiter = ',')]
    pub include: Vec<String>,
    /// Skip files that match one of these patterns.
    #[arg(long, value_name = "PATTERNS", value_delimiter = ',')]
    pub exclude: Vec<String>,
    #[command(flatten)]
    wait: Wait,
}

impl DatasetOperation for Prefetch {
    fn send(&self, stager: &StagerClient, bar: &ProgressBar) -> Result<(DatasetReply, u8), Refusal> {
        let request = DatasetRequest::Prefetch {
            uri: self.url.clone(),
            include: self.include.clone(),
            exclude: self.exclude.clone(),
            keep_s: self.keep,
        };
        follow(stager, &request, &self.wait, bar)
    }
}

impl Operation for Prefetch {
    type Reply = DatasetReply;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        reply(self, connection)
    }
}

/// List your datasets and the space of the hot tier; root sees all datasets.
#[derive(Args)]
pub struct List {
    /// Only this source, or the dataset whose id starts like this.
    pub dataset: Option<String>,
}

impl DatasetOperation for List {
    fn send(&self, stager: &StagerClient, bar: &ProgressBar) -> Result<(DatasetReply, u8), Refusal> {
        let request = DatasetRequest::List { target: self.dataset.clone() };
        follow(stager, &request, &Wait::default(), bar)
    }
}

impl Operation for List {
    type Reply = DatasetReply;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        reply(self, connection)
    }
}

/// Keep a dataset hot until it is unpinned, and stage it if necessary.
#[derive(Args)]
pub struct Pin {
    /// A source, or the start of a dataset's id.
    pub dataset: String,
    #[command(flatten)]
    wait: Wait,
}

impl DatasetOperation for Pin {
    fn send(&self, stager: &StagerClient, bar: &ProgressBar) -> Result<(DatasetReply, u8), Refusal> {
        let request = DatasetRequest::Pin { target: self.dataset.clone() };
        follow(stager, &request, &self.wait, bar)
    }
}

impl Operation for Pin {
    type Reply = DatasetReply;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        reply(self, connection)
    }
}

/// End a pin or a prefetch. The data stays until its space is needed.
#[derive(Args)]
pub struct Unpin {
    /// A source, or the start of a dataset's id.
    pub dataset: String,
}

impl DatasetOperation for Unpin {
    fn send(&self, stager: &StagerClient, bar: &ProgressBar) -> Result<(DatasetReply, u8), Refusal> {
        let request = DatasetRequest::Unpin { target: self.dataset.clone() };
        follow(stager, &request, &Wait::default(), bar)
    }
}

impl Operation for Unpin {
    type Reply = DatasetReply;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        reply(self, connection)
    }
}

/// Free the space of a dataset that no job uses.
#[derive(Args)]
pub struct Evict {
    /// A source, or the start of a dataset's id.
    pub dataset: String,
    /// Remove its names too, even if the source no longer has its data.
    #[arg(long)]
    pub remove: bool,
    #[command(flatten)]
    wait: Wait,
}

impl DatasetOperation for Evict {
    fn send(&self, stager: &StagerClient, bar: &ProgressBar) -> Result<(DatasetReply, u8), Refusal> {
        let request = DatasetRequest::Evict { target: self.dataset.clone(), remove: self.remove };
        follow(stager, &request, &self.wait, bar)
    }
}

impl Operation for Evict {
    type Reply = DatasetReply;

    async fn run(&self, connection: &Connection) -> anyhow::Result<Self::Reply> {
        reply(self, connection)
    }
}

#[derive(Args, Default)]
struct Wait {
    /// Wait until it is done, with a progress bar.
    #[arg(long)]
    wait: bool,
    /// With --wait: exit with code 7 after this many seconds. The work goes on.
    #[arg(long, value_name = "SECONDS", value_parser = values::seconds, requires = "wait")]
    timeout: Option<u64>,
}

/// Runs an operation for a caller who gets either the datasets or an error.
fn reply(operation: &impl DatasetOperation, connection: &Connection) -> anyhow::Result<DatasetReply> {
    let (reply, exit_code) =
        operation.send(&connection.stager()?, &connection.frontend.progress_bar()).map_err(Refused)?;
    if exit_code == 0 {
        return Ok(reply);
    }
    let (code, text) = match reply.datasets.iter().find_map(|dataset| dataset.problem.as_ref()) {
        Some(problem) => (problem.code.clone(), format!("{}; {}", problem.text, problem.remedy)),
        None => (String::new(), "the request has expired or was unpinned before its data was hot".to_owned()),
    };
    Err(Refused(Refusal { exit_code, code, text }).into())
}

pub(super) fn call(stager: &StagerClient, request: DatasetRequest) -> Result<DatasetReply, Refusal> {
    match stager.call(StagerRequest::Dataset(request)) {
        Ok(StagerReply::Dataset(reply)) => Ok(reply),
        Ok(other) => Err(super::job::refusal(other, "datasets").0),
        Err(error) => {
            Err(Refusal { exit_code: error.exit_code(), code: "E-CALL-FAILED".into(), text: error.to_string() })
        }
    }
}

fn follow(
    stager: &StagerClient,
    request: &DatasetRequest,
    wait: &Wait,
    bar: &ProgressBar,
) -> Result<(DatasetReply, u8), Refusal> {
    let mut reply = call(stager, request.clone())?;
    let (target, patterns) = match request {
        DatasetRequest::Prefetch { uri, include, exclude, .. } => (uri, (&include[..], &exclude[..])),
        DatasetRequest::Pin { target } | DatasetRequest::Evict { target, .. } => (target, (&[][..], &[][..])),
        _ => return Ok((reply, 0)),
    };
    let (evicts, uid) = (matches!(request, DatasetRequest::Evict { .. }), stager.uid());
    let is_meant = |dataset: &DatasetStatus| {
        let is_same = dataset.uid == uid && (&dataset.include[..], &dataset.exclude[..]) == patterns;
        evicts || ((dataset.pinned || dataset.keep_s.is_some()) && (is_same || !target.contains("://")))
    };
    let started = Instant::now();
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
        // The stager reports the progress of a dataset only when asked.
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

/// The word for the state of a dataset.
pub fn state(dataset: &DatasetStatus) -> String {
    serde_json::json!(dataset.state).as_str().unwrap_or_default().to_owned()
}
