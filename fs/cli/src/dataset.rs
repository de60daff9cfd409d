//! `forebay dataset`: stages sources without a job, and lists, pins and evicts datasets.

use clap::Subcommand;
use forebay_admin::operations::Connection;
use forebay_admin::operations::dataset::{DatasetOperation, Evict, List, Pin, Prefetch, Unpin, state};
use forebay_control::dataset::{DatasetReply, DatasetStatus};
use forebay_control::stager::{Refusal, StagerReply};
use forebay_control::text::short_date;
use forebay_program::console::printable;

use crate::output::{Output, bytes, table};

/// Characters of a dataset's id that the table shows.
pub const ID_CHARS: usize = 12;

#[derive(Subcommand)]
pub enum Command {
    Prefetch(Prefetch),
    List(List),
    Pin(Pin),
    Unpin(Unpin),
    Evict(Evict),
}

pub fn run(connection: &Connection, command: Command, output: &Output) -> anyhow::Result<u8> {
    let operation: &dyn DatasetOperation = match &command {
        Command::Prefetch(prefetch) => prefetch,
        Command::List(list) => list,
        Command::Pin(pin) => pin,
        Command::Unpin(unpin) => unpin,
        Command::Evict(evict) => evict,
    };
    match operation.send(&connection.stager()?, &connection.frontend.progress_bar()) {
        Ok((reply, code)) => {
            output.print(&serde_json::to_value(&reply)?, || text(&reply));
            Ok(code)
        }
        Err(refusal) => Ok(refused(refusal, output)),
    }
}

/// Prints a refusal with its code, and returns the exit code.
pub fn refused(refusal: Refusal, output: &Output) -> u8 {
    let printed = forebay_control::client::print(&StagerReply::Refused(refusal), None);
    forebay_program::message!("forebay: {}", printed.text.trim_end());
    if output.is_json() {
        output.print_json(&printed.json);
    }
    printed.exit_code
}

/// Formats a source with its patterns.
pub fn selection(uri: &str, include: &[String], exclude: &[String]) -> String {
    let mut source = if uri.is_empty() { "unknown" } else { uri }.to_owned();
    for (key, patterns) in [("include", include), ("exclude", exclude)] {
        if !patterns.is_empty() {
            source += &format!(" {key}={}", patterns.join(","));
        }
    }
    printable(&source)
}

fn row(dataset: &DatasetStatus) -> Vec<String> {
    let kept = match dataset.keep_s {
        _ if dataset.pinned => "pinned".to_owned(),
        Some(seconds) => format!("{}h", seconds.div_ceil(3_600)),
        None => "-".to_owned(),
    };
    let mut source = selection(&dataset.uri, &dataset.include, &dataset.exclude);
    source.extend(dataset.link.iter().map(|path| format!(" at {}", printable(path))));
    let [found, used] = [dataset.created_s, dataset.used_s].map(|time| time.map_or_else(|| "-".to_owned(), short_date));
    let id = dataset.id.get(..ID_CHARS).unwrap_or("-").to_owned();
    let (uid, files, jobs) = (dataset.uid.to_string(), dataset.files.to_string(), dataset.jobs.to_string());
    vec![
        id,
        uid,
        state(dataset),
        files,
        bytes(dataset.bytes),
        bytes(dataset.hot_bytes),
        jobs,
        kept,
        found,
        used,
        source,
    ]
}

fn text(reply: &DatasetReply) -> String {
    let heading = ["ID", "UID", "STATE", "FILES", "SIZE", "HOT", "JOBS", "KEPT", "FOUND", "USED", "SOURCE"];
    let heading = heading.map(str::to_owned).to_vec();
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
