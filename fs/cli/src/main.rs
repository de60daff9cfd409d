//! `forebay`: the command line for users and operators.
//!
//! Each top-level command has its own module. A command prints text, or one JSON value with `--json`, on standard
//! output. Errors go to standard error. [`exit::HELP`] lists the exit codes.

mod cluster;
mod connect;
mod dataset;
mod dev;
mod drive;
mod error;
mod exit;
mod export;
mod fs;
mod fsck;
mod host;
mod job;
mod local;
mod output;
mod quota;
mod redundancy;
mod scrub;
mod settings;
mod stats;
mod status;
mod tier;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

use crate::connect::Connection;
use crate::output::Output;

/// Forebay: a parallel scratch filesystem for Slurm clusters.
#[derive(Parser)]
#[command(name = "forebay", version, propagate_version = true, after_help = exit::HELP)]
struct Arguments {
    #[command(flatten)]
    connection: Connection,
    /// Print one JSON value instead of text.
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Show the health of hosts, drives, filesystems and sessions.
    Status {
        /// Show every host, shard, drive and session.
        #[arg(long, short)]
        verbose: bool,
    },
    /// Show each host's counters: requests, metadata flushes and writes, memory.
    Stats {
        /// Show every counter.
        #[arg(long, short)]
        verbose: bool,
    },
    /// Create a cluster, and manage its hosts, drives and settings.
    #[command(subcommand)]
    Cluster(cluster::Command),
    /// Manage filesystems, cold tiers and quotas, and move data between tiers.
    #[command(subcommand)]
    Fs(fs::Command),
    /// Check a filesystem's metadata while it is in use, and repair it.
    Fsck(fsck::Arguments),
    /// Verify the checksums of all chunks on the storage hosts' drives.
    Scrub(scrub::Wanted),
    /// Check, follow and retry the staging of jobs.
    #[command(subcommand)]
    Job(job::Command),
    /// Stage data ahead of jobs, and list, pin and evict datasets.
    #[command(subcommand)]
    Dataset(dataset::Command),
    /// Inspect or unmount this node's mount.
    #[command(subcommand)]
    Local(local::Command),
    /// Try Forebay without Slurm: run six storage hosts and a mount in this process.
    Dev(dev::Arguments),
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let filter = tracing_subscriber::EnvFilter::try_from_env("FOREBAY_LOG");
    let filter = filter.unwrap_or_else(|_| tracing_subscriber::EnvFilter::new("warn"));
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).without_time().init();
    let output = Output::new(arguments.json);
    match run(arguments, &output) {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            eprintln!("forebay: {error:#}");
            ExitCode::from(exit::code(&error))
        }
    }
}

fn run(arguments: Arguments, output: &Output) -> anyhow::Result<u8> {
    let Arguments { connection, command, .. } = arguments;
    match command {
        Command::Job(command) => job::run(&connection, command, output),
        Command::Dataset(command) => dataset::run(&connection, command, output),
        Command::Local(command) => local::run(&connection, command, output),
        other => {
            let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
            runtime.block_on(async {
                match other {
                    Command::Status { verbose } => status::run(&connection, verbose, output).await,
                    Command::Stats { verbose } => stats::run(&connection, verbose, output).await,
                    Command::Cluster(command) => cluster::run(&connection, command, output).await,
                    Command::Fs(command) => fs::run(&connection, command, output).await,
                    Command::Fsck(arguments) => return fsck::run(&connection, arguments, output).await,
                    Command::Scrub(wanted) => return scrub::run(&connection, wanted, output).await,
                    Command::Dev(arguments) => dev::run(arguments, output).await,
                    Command::Job(_) | Command::Dataset(_) | Command::Local(_) => {
                        unreachable!("handled without a runtime")
                    }
                }?;
                Ok(0)
            })
        }
    }
}

#[cfg(test)]
#[path = "main_tests.rs"]
mod tests;
