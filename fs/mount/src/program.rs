//! `forebay-client`: mounts one filesystem on a node and serves it.
//!
//! Linked as `/sbin/mount.forebay`, it is the helper that mount(8) runs for `mount -t forebay HOST[:PORT][,HOST...]/FS
//! DIRECTORY`. It starts itself as a daemon, waits for the mount to succeed or fail, and reports the result. With
//! `--foreground` it serves the mount itself and logs to standard error, which suits a service manager. Exit codes
//! follow mount(8): 0, 1 (wrong usage) or 32 (not mounted). Linked as a helper of umount(8), it flushes a mount
//! before umount(8) removes it.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use clap::Parser;
use forebay_program::console;
use forebay_program::processor::{self, Library};

use crate::daemon::MountRequest;
use crate::{MountError, MountOptions, MountSource, daemon, guard, launch, remount, restart, supervisor, umount};

/// The name of the link to `forebay`, and of the daemon's process.
pub(crate) const NAME: &str = "forebay-client";

/// Mount a Forebay filesystem and serve it
///
/// Exit codes are those of mount(8): 0 mounted, 1 wrong usage, 32 not mounted.
#[derive(Parser)]
#[command(name = "forebay-client", version = forebay_program::version(), max_term_width = 100)]
struct Arguments {
    /// What to mount: HOST[:PORT][,HOST...]/FILESYSTEM[/DIRECTORY]
    source: String,
    /// Where to mount it
    mountpoint: PathBuf,
    /// Options, separated by commas: remount, ro, rw, suid, dev, noexec, noatime, nodiratime, sync, hard, soft, timeo=SECONDS, key=FILE, log=FILE,
    /// node_socket=PATH|none, cache=DIRECTORY with cache_size=SIZE or passthrough=SIZE, memory=SIZE, read_around=SIZE,
    /// read_ahead=SIZE, max_background=COUNT, nconnect=COUNT, dir_times=exact|lazy, datasets=DIRECTORY|none,
    /// rdma=auto|off|require, accounting=on|off, cores=LIST, metrics=IP:PORT, delegate=on|off, journal=on|off,
    /// restart=on|off|COUNT, blkdev=auto|on|off, export, name=NAME
    #[arg(short, value_name = "OPTIONS")]
    options: Vec<String>,
    /// Ignore unknown options
    #[arg(short)]
    sloppy: bool,
    /// Check the command line and the mountpoint, and mount nothing
    #[arg(short, conflicts_with = "foreground")]
    fake: bool,
    /// Print what was mounted
    #[arg(short)]
    verbose: bool,
    /// Accepted and ignored: there is no mtab to write
    #[arg(short)]
    no_mtab: bool,
    /// Accepted and ignored: mount(8) names the type again
    #[arg(short = 't', value_name = "TYPE")]
    fstype: Option<String>,
    /// Stay in the foreground and log to standard error
    #[arg(long)]
    foreground: bool,
    /// Like --foreground, as the main process of a container or service: outlive a killed client, take over the mount
    /// if another client serves it, and keep FILE while this one does
    #[arg(long, value_name = "FILE", conflicts_with_all = ["foreground", "fake"])]
    supervise: Option<PathBuf>,
    /// How --supervise starts this program
    #[arg(long, hide = true, requires = "supervise")]
    supervised: bool,
    /// Report success or failure on standard output, then close it: how this program starts itself
    #[arg(long, hide = true, conflicts_with = "foreground")]
    report_on_stdout: bool,
    /// Check that this program could take over a mount whose state has this version: how a restart tries it
    #[arg(long, hide = true, value_name = "VERSION")]
    check_restart: Option<u8>,
}

/// Whether a process that was started under `name` is meant to be the client. In a restart any name will do, because the
/// administrator chooses the file, and the arguments are those of the first program.
pub fn is_meant(name: &str) -> bool {
    [NAME, "forebay-guard", "mount.", "umount."].iter().any(|start| name.starts_with(start))
        || restart::is_in_progress()
}

/// Returns the path that a restart executes by default. It is the link beside this program, if there is one: after a
/// downgrade, only the file of that name is a client. Call it early, because an upgrade may unlink this program.
pub(crate) fn path() -> io::Result<PathBuf> {
    let own = std::env::current_exe()?;
    let link = own.with_file_name(NAME);
    Ok(if own.ends_with("forebay") && link.exists() { link } else { own })
}

/// Returns a command that starts this program as a client.
pub(crate) fn command() -> io::Result<Command> {
    let own = std::env::current_exe()?;
    let mut command = Command::new(&own);
    command.arg0(own.with_file_name(NAME));
    Ok(command)
}

/// Runs the client, its guard, or a helper of mount(8) or umount(8).
pub fn main() -> ExitCode {
    forebay_program::write_manuals_if_requested::<Arguments>();
    if let Some(daemon) = guard::daemon_to_guard() {
        let ended = guard::run(daemon).inspect_err(|error| tracing::error!(%error, "the client's guard cannot run"));
        return ExitCode::from(u8::from(ended.is_err()));
    }
    if let Some(arguments) = umount::helper_arguments() {
        let (program, error) = (umount::PROGRAM, umount::run_helper(&arguments));
        forebay_program::message!("forebay-client: cannot run {program}: {error}; use 'umount -i'");
        return ExitCode::from(32);
    }
    let handover = restart::Handover::from_environment();
    // A handover names the process itself, and in a takeover only once it has a guard.
    if handover.is_none() {
        forebay_program::show_name();
    }
    forebay_direct::keep_freed_memory();
    forebay_direct::stop_numa_balancing();
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) => {
            // If printing fails, the exit code still reports the error.
            let _ = error.print();
            return ExitCode::from(u8::from(error.use_stderr()));
        }
    };
    processor::require(NAME, &[Library::ErasureCoding], 32);
    let ended = match arguments.supervise.as_ref().filter(|_| !arguments.supervised) {
        Some(ready_file) => supervisor::run(&arguments.mountpoint, ready_file)
            .map_err(|source| MountError::Start { what: "--supervise".into(), source }),
        None => run(&arguments, handover).map(|()| 0),
    };
    match ended {
        Ok(code) => ExitCode::from(code),
        Err(error) => {
            if arguments.report_on_stdout {
                launch::report_failure(&error);
            }
            forebay_program::message!("forebay-client: {error}");
            ExitCode::from(error.exit_code())
        }
    }
}

fn run(arguments: &Arguments, handover: Option<io::Result<restart::Handover>>) -> Result<(), MountError> {
    let list = arguments.options.join(",");
    if remount::is_requested(&list) {
        remount::run(&arguments.mountpoint, &list, arguments.sloppy, arguments.fake)?;
        report_mounted(arguments);
        return Ok(());
    }
    let request = MountRequest {
        source: MountSource::parse(&arguments.source)?,
        mountpoint: arguments.mountpoint.clone(),
        options: MountOptions::parse(&list, arguments.sloppy)?,
    };
    if let Some(version) = arguments.check_restart {
        // A daemon that cannot read this takes the check as failed.
        let _ = console::write_stdout(restart::check(&request, version)?);
        return Ok(());
    }
    let ready = || arguments.supervise.iter().for_each(|file| supervisor::report_ready(file));
    if let Some(handover) = handover {
        return restart::resume(&request, handover, ready);
    }
    if arguments.report_on_stdout {
        launch::detach_from_caller(&request.mountpoint);
        return daemon::run(&request, launch::report_ready);
    }
    if arguments.supervised {
        return supervisor::serve(&request, list, ready);
    }
    if arguments.foreground {
        return daemon::run(&request, || {});
    }
    if arguments.fake {
        return daemon::check_mountpoint(&request.mountpoint).map(drop);
    }
    let mut passed_on = if list.is_empty() { Vec::new() } else { vec!["-o".to_owned(), list] };
    passed_on.extend(arguments.sloppy.then(|| "-s".to_owned()));
    launch::start(&request, &passed_on)?;
    report_mounted(arguments);
    Ok(())
}

fn report_mounted(arguments: &Arguments) {
    if arguments.verbose && !arguments.fake {
        let text = format!("forebay-client: {} is mounted on {}", arguments.source, arguments.mountpoint.display());
        // The exit code must say that the filesystem is mounted, even if this cannot be printed.
        let _ = console::write_stdout(&(console::printable(&text) + "\n"));
    }
}
