//! `forebay`: the command line for users and operators.
//!
//! Each top-level command has its own module. A command prints text, or one JSON value with `--json`, on standard
//! output. Errors go to standard error, and with `--json` are also that value. [`exit::HELP`] lists the exit codes.
//!
//! Started under the name of one of the [`daemons`], this program is that daemon.

mod access;
mod admin;
mod block;
mod cluster;
mod daemons;
mod dataset;
mod dev;
mod diags;
mod events;
mod exit;
mod fs;
mod fsck;
mod interrupt;
mod job;
mod links;
mod local;
mod output;
mod scrub;
mod selftest;
mod stats;
mod status;
mod terminal;
mod top;
mod uploads;
mod workspace;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use forebay_admin::operations::cluster::scrub::Scrub;
use forebay_admin::operations::filesystem::fsck::Check;
use forebay_admin::operations::{Connection, ConnectionFlags};
use forebay_program::processor::{self, Library};

use crate::interrupt::Interrupt;
use crate::output::Output;
use crate::terminal::Terminal;

/// Forebay: a parallel scratch filesystem for Slurm clusters.
#[derive(Parser)]
#[command(name = "forebay", version = forebay_program::version(), propagate_version = true, after_help = exit::HELP)]
struct Arguments {
    #[command(flatten)]
    connection: ConnectionFlags,
    /// Print one JSON value instead of text.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Show the health of hosts, drives, filesystems and sessions. Users get a summary, and their own jobs.
    Status {
        /// Show every host, shard, drive and session.
        #[arg(long, short)]
        verbose: bool,
        /// Act as a monitoring plugin: print one line, and exit with 0 (ok), 1 (warning), 2 (critical) or 3 (unknown).
        #[arg(long, conflicts_with = "verbose")]
        check: bool,
    },
    /// List what is wrong now, each with its cause and remedy.
    Alerts(status::alerts::Arguments),
    /// Show what has happened in the cluster, and who made each change.
    Events(events::Arguments),
    /// Write a support bundle. It contains no secrets.
    Diags(diags::Arguments),
    /// Show each host's counters: requests, metadata flushes and writes, memory.
    Stats {
        /// Show every counter.
        #[arg(long, short)]
        verbose: bool,
        /// Show current rates instead of counters.
        #[arg(long, conflicts_with = "verbose")]
        category: Option<stats::rates::Category>,
        /// How long to measure the rates [default: 2].
        #[arg(long, value_name = "SECONDS", requires = "category", conflicts_with = "verbose")]
        #[arg(value_parser = clap::value_parser!(u64).range(1..=3600))]
        interval: Option<u64>,
    },
    /// Show which jobs, users or nodes cause the load. Users see their own.
    Top(top::Arguments),
    /// Create a cluster, and manage its hosts, drives and settings.
    #[command(subcommand)]
    Cluster(cluster::Command),
    /// Manage filesystems, cold tiers and quotas, and move data between tiers.
    #[command(subcommand)]
    Fs(fs::Command),
    /// Give nodes and the stager access without the cluster key.
    #[command(subcommand)]
    Credential(access::credential::Command),
    /// Manage organizations, which own filesystems and credentials within a capacity.
    #[command(subcommand)]
    Org(access::organization::Command),
    /// Manage the buckets and the keys of the S3 gateway.
    #[command(subcommand)]
    S3(access::s3::Command),
    /// Extract, list and delete uploaded snapshots. Needs no cluster.
    #[command(subcommand)]
    Snapshot(uploads::Command),
    Fsck(Check),
    Scrub(Scrub),
    Selftest(forebay_admin::operations::selftest::Selftest),
    /// Check, follow and retry the staging of jobs.
    #[command(subcommand)]
    Job(job::Command),
    /// Stage data ahead of jobs, and list, pin and evict datasets.
    #[command(subcommand)]
    Dataset(dataset::Command),
    Link(forebay_admin::operations::link::Link),
    /// Create, extend, share and delete directories that outlive jobs.
    #[command(subcommand)]
    Workspace(workspace::Command),
    /// Inspect, flush, restart or unmount this node's mount.
    #[command(subcommand)]
    Local(local::Command),
    /// Use files as block devices, with one writer at a time.
    #[command(subcommand)]
    Block(block::Command),
    /// Serve the REST API and the dashboard, and manage their tokens.
    #[command(subcommand)]
    Admin(admin::Command),
    /// Try Forebay without Slurm: run six storage hosts and a mount in this process.
    Dev(dev::Arguments),
}

fn main() -> ExitCode {
    if let Some(code) = daemons::run_if_named() {
        return code;
    }
    forebay_program::write_manuals_if_requested::<Arguments>();
    let arguments = Arguments::try_parse().unwrap_or_else(|error| forebay_program::console::exit_for_usage(&error));
    // The other commands handle no file data, and also run on older processors.
    if matches!(arguments.command, Command::Dev(_)) {
        processor::require("forebay", &[Library::ErasureCoding, Library::RocksDb], 1);
    }
    if matches!(arguments.command, Command::Admin(_) | Command::Block(_) | Command::Dev(_)) {
        forebay_program::panics::abort_on_panic(None);
    }
    daemons::log("warn", &[]).without_time().init();
    let output = Output::new(arguments.json);
    let code = run(arguments, &output).unwrap_or_else(|error| output.fail(&error));
    ExitCode::from(output.finish(code))
}

fn run(arguments: Arguments, output: &Output) -> anyhow::Result<u8> {
    let Arguments { connection, command, json } = arguments;
    let connection = Connection::new(connection, Terminal { json });
    match command {
        Command::Job(command) => job::run(&connection, command, output),
        Command::Dataset(command) => dataset::run(&connection, command, output),
        Command::Link(link) => links::run(&connection, &link, output),
        Command::Workspace(command) => workspace::run(&connection, command, output),
        Command::Local(command) => local::run(&connection, command, output),
        Command::Block(command) => block::run(command, output).map(|()| 0),
        other => {
            let opens_sessions = matches!(other, Command::Fs(_) | Command::Fsck(_) | Command::S3(_));
            let interrupt = opens_sessions.then(Interrupt::block).flatten();
            let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
            if let Some(interrupt) = interrupt {
                interrupt.watch(connection.sessions.clone(), runtime.handle().clone())?;
            }
            let result = runtime.block_on(async {
                match other {
                    Command::Status { check: true, .. } => return Ok(status::alerts::check(&connection, output).await),
                    Command::Alerts(arguments) => status::alerts::run(&connection, arguments, output).await,
                    Command::Events(arguments) => events::run(&connection, arguments, output).await,
                    Command::Diags(arguments) => diags::run(&connection, arguments, output).await,
                    Command::Status { verbose, .. } => status::run(&connection, verbose, output).await,
                    Command::Stats { category: Some(category), interval, .. } => {
                        stats::rates::run(&connection, category, interval.unwrap_or(2), output).await
                    }
                    Command::Stats { verbose, .. } => stats::run(&connection, verbose, output).await,
                    Command::Top(arguments) => top::run(&connection, arguments, output).await,
                    Command::Cluster(command) => return cluster::run(&connection, command, output).await,
                    Command::Fs(command) => fs::run(&connection, command, output).await,
                    Command::Credential(command) => access::credential::run(&connection, command, output).await,
                    Command::Org(command) => access::organization::run(&connection, command, output).await,
                    Command::S3(command) => access::s3::run(&connection, command, output).await,
                    Command::Snapshot(command) => uploads::run(&connection, command, output).await,
                    Command::Fsck(check) => return fsck::run(&connection, &check, output).await,
                    Command::Scrub(scrub) => return scrub::run(&connection, &scrub, output).await,
                    Command::Selftest(test) => selftest::run(&connection, test, output).await,
                    Command::Admin(command) => admin::run(&connection, command, output).await,
                    Command::Dev(arguments) => dev::run(arguments, output).await,
                    Command::Job(_)
                    | Command::Dataset(_)
                    | Command::Link(_)
                    | Command::Workspace(_)
                    | Command::Local(_)
                    | Command::Block(_) => {
                        unreachable!("handled without a runtime")
                    }
                }?;
                Ok(0)
            });
            Interrupt::yield_to_signal();
            result
        }
    }
}

#[cfg(test)]
#[path = "main_tests.rs"]
mod tests;
