//! `forebay-client --supervise`: a main process that outlives its daemon, for containers and services, which end with theirs.
//!
//! It adopts the guard of a killed daemon, and then the successor. It exits when no process is left, unless its daemon has
//! given the mount to another supervisor's. A container that exited then would be started again, and take the mount back.

use std::io;
use std::path::Path;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

use crate::daemon::MountRequest;
use crate::restart::relay::{HANDED_OVER, Heir};
use crate::{MountError, daemon, launch, mounts, program, restart};

/// The option that marks the daemon.
const SUPERVISED_OPTION: &str = "--supervised";
/// How often an idle supervisor looks whether the mount is still served. Nothing signals the end of another
/// process's connection.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Starts the daemon, and returns the exit code once the mount has ended. Call it while there is only one thread.
pub fn run(mountpoint: &Path, ready_file: &Path) -> io::Result<u8> {
    let remove_ready_file = || drop(std::fs::remove_file(ready_file));
    remove_ready_file();
    nix::sys::prctl::set_child_subreaper(true)?;
    launch::protect_from_oom_killer();
    // Commands find daemons by their name.
    nix::sys::prctl::set_name(c"forebay-parent")?;
    let signals = Signal::SIGTERM | Signal::SIGINT | Signal::SIGCHLD;
    signals.thread_block()?;
    program::command()?.arg(SUPERVISED_OPTION).args(std::env::args_os().skip(1)).spawn()?;
    let (mut code, mut is_stopping) = (32, false);
    loop {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Err(Errno::ECHILD) => break,
            Ok(WaitStatus::StillAlive) => {
                if is_stopping {
                    // Also after each exit, because a successor becomes a child only when its guard has gone.
                    children()?.for_each(|child| _ = kill(child, Signal::SIGTERM));
                }
                is_stopping |= signals.wait()? != Signal::SIGCHLD;
            }
            // A guard exits after its daemon, and with 0 whatever has happened to that.
            Ok(WaitStatus::Exited(_, exited)) if code == 32 || exited != 0 => code = exited,
            Ok(_) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    remove_ready_file();
    let stop = SignalFd::with_flags(&(Signal::SIGTERM | Signal::SIGINT), SfdFlags::SFD_NONBLOCK)?;
    while code == HANDED_OVER && !is_stopping && served_mount(mountpoint).is_some() {
        // The successor is no child of this process, so its end sends no signal.
        std::thread::sleep(POLL_INTERVAL);
        is_stopping = stop.read_signal()?.is_some();
    }
    let is_dead = mounts::at(mountpoint)?.is_some_and(|it| it.is_ours()) && served_mount(mountpoint).is_none();
    if is_dead {
        tracing::error!(mountpoint = %mountpoint.display(), "the mount is lost: unmount it and mount again");
    }
    Ok(match code {
        HANDED_OVER => 0,
        0 if is_dead => 32,
        code => code as u8,
    })
}

fn children() -> io::Result<impl Iterator<Item = Pid>> {
    let own = format!("PPid:\t{}", std::process::id());
    Ok(std::fs::read_dir("/proc")?.flatten().filter_map(move |process| {
        let pid = process.file_name().to_str()?.parse().ok()?;
        let status = std::fs::read_to_string(process.path().join("status")).ok()?;
        status.lines().any(|line| line == own).then_some(Pid::from_raw(pid))
    }))
}

/// The Forebay mount at a path, unless its connection has ended.
fn served_mount(mountpoint: &Path) -> Option<mounts::MountEntry> {
    let entry = mounts::at(&crate::node::real_path(mountpoint)).ok()??;
    (entry.is_ours() && !entry.is_dead()).then_some(entry)
}

/// Runs in the daemon: mounts, or takes over the mount that another daemon serves. Then calls `ready`.
pub fn serve(request: &MountRequest, options: String, ready: impl FnOnce()) -> Result<(), MountError> {
    // Unblocking valid signals cannot fail.
    let _ = SigSet::all().thread_unblock();
    match served_mount(&request.mountpoint) {
        Some(mount) => restart::inherit(request, &mount, Heir { source: request.source.text.clone(), options }, ready),
        None => daemon::run(request, ready),
    }
}

/// Runs in a daemon that has begun to serve.
pub fn report_ready(file: &Path) {
    if let Err(error) = std::fs::write(file, "") {
        tracing::error!(file = %file.display(), %error, "cannot create the file that --supervise names");
    }
}
