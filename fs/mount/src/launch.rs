//! Starts the daemon in the background and waits until it has mounted. This is what `mount` runs.
//!
//! The daemon's standard output is a pipe. It writes [`READY`] once it has mounted, or else an error message, and then
//! closes the pipe.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use nix::unistd::{dup2_stdout, getpid, getsid, setsid};

use crate::daemon::MountRequest;
use crate::{MountError, daemon, mounts, program};

/// The daemon's report of a successful mount.
const READY: &str = "mounted\n";
/// The option that makes the daemon report on its standard output.
const REPORT_OPTION: &str = "--report-on-stdout";
/// Time allowed for startup, in addition to the operation timeout.
const GRACE: Duration = Duration::from_secs(30);
/// The daemon's `oom_score_adj`. It can still be killed if it takes most of the memory itself.
const OOM_SCORE_ADJ: i32 = -900;

/// Runs this executable again as the daemon, with `arguments` after the source and mountpoint, and waits for its
/// report.
pub fn start(request: &MountRequest, arguments: &[String]) -> Result<(), MountError> {
    let mountpoint = daemon::check_mountpoint(&request.mountpoint)?;
    let log = &request.options.log;
    let open = OpenOptions::new().create(true).append(true).mode(0o640).open(log);
    let log_failed = |source| MountError::Start {
        what: format!("log {} (mount option log=FILE names another)", log.display()),
        source,
    };
    let failed = |source| MountError::Start { what: program::NAME.into(), source };
    let mut child = program::command()
        .map_err(failed)?
        .arg(REPORT_OPTION)
        .arg(&request.source.text)
        .arg(&mountpoint)
        .args(arguments)
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(open.map_err(log_failed)?)
        .spawn()
        .map_err(failed)?;
    let wait_limit = request.options.timeout + GRACE;
    let report = wait_report(&mut child, wait_limit).map_err(failed)?;
    match report {
        Some(text) if text == READY => Ok(()),
        Some(text) if text.trim().is_empty() => {
            let text = format!("forebay-client exited without a report; see {}", log.display());
            Err(MountError::Daemon { text })
        }
        Some(text) => Err(MountError::Daemon { text: text.trim().into() }),
        None => {
            let (pid, seconds) = (child.id(), wait_limit.as_secs());
            // The daemon has not reported a mount, so there is nothing to unmount.
            let _ = child.kill();
            Err(MountError::Silent { pid, seconds, log: log.clone() })
        }
    }
}

/// Returns the daemon's report, or `None` on timeout.
fn wait_report(child: &mut Child, wait_limit: Duration) -> io::Result<Option<String>> {
    let mut pipe = child.stdout.take().ok_or_else(|| io::Error::other("no pipe"))?;
    let (heard, report) = mpsc::sync_channel(1);
    std::thread::Builder::new().name("report".into()).spawn(move || {
        let mut text = String::new();
        // Invalid UTF-8 leaves the text empty, which is reported as no message.
        let _ = pipe.read_to_string(&mut text);
        let _ = heard.send(text);
    })?;
    Ok(report.recv_timeout(wait_limit).ok())
}

/// Moves the daemon out of the caller's session and cgroups, so that the mount survives the end of a login or a job.
///
/// Until an automount is complete, autofs blocks every process that accesses the mountpoint from outside the
/// automounter's process group. There, the daemon leaves the session only in [`report_ready`].
pub fn detach_from_caller(mountpoint: &Path) {
    if !mounts::is_automounted(mountpoint) {
        leave_session();
    }
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    for root in groups.lines().filter_map(cgroup_root) {
        if let Err(error) = std::fs::write(root.join("cgroup.procs"), std::process::id().to_string()) {
            tracing::debug!(root = %root.display(), %error, "cannot leave the caller's cgroup");
        }
    }
}

/// Makes the OOM killer take a job before this process, on which every job of the node depends. A service manager's
/// stronger protection stays.
pub(crate) fn protect_from_oom_killer() {
    const FILE: &str = "/proc/self/oom_score_adj";
    let current = std::fs::read_to_string(FILE).ok().and_then(|text| text.trim().parse::<i32>().ok());
    // A score that the caller has raised can be undone without the capability.
    for score in [OOM_SCORE_ADJ, 0].into_iter().filter(|score| current.is_none_or(|current| current > *score)) {
        match std::fs::write(FILE, score.to_string()) {
            Ok(()) => return,
            Err(error) => tracing::info!(score, %error, "cannot lower oom_score_adj without CAP_SYS_RESOURCE"),
        }
    }
}

fn leave_session() {
    if getsid(None) != Ok(getpid())
        && let Err(error) = setsid()
    {
        tracing::info!(%error, "setsid failed");
    }
}

/// Returns the root of the hierarchy in a line of `/proc/self/cgroup`. Returns `None` if the process is already at the
/// root, or if a service manager placed it and tracks it by that cgroup.
fn cgroup_root(line: &str) -> Option<PathBuf> {
    let (_, rest) = line.split_once(':')?;
    let (controllers, path) = rest.split_once(':')?;
    let managed = path.split('/').any(|part| part.ends_with(".service") || part.ends_with(".mount"));
    if path == "/" || (managed && !path.contains("slurm")) {
        return None;
    }
    let name = controllers.trim_prefix("name=");
    Some(Path::new("/sys/fs/cgroup").join(name))
}

/// Called in the daemon: reports a successful mount and closes the pipe.
pub fn report_ready() {
    leave_session();
    report(READY);
}

/// Called in the daemon: reports why the mount failed.
pub fn report_failure(error: &MountError) {
    report(&error.to_string());
}

fn report(text: &str) {
    let written = io::stdout().write_all(text.as_bytes()).and_then(|()| io::stdout().flush());
    let closed = File::options().write(true).open("/dev/null").and_then(|null| Ok(dup2_stdout(null)?));
    if let Err(error) = written.and(closed) {
        tracing::warn!(%error, "cannot report the result to the caller");
    }
}

#[cfg(test)]
#[path = "launch_tests.rs"]
mod tests;
