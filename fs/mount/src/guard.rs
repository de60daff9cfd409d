//! The guard: a helper process that aborts a mount's FUSE connection when its daemon exits.
//!
//! The kernel does that itself when the daemon's last thread exits and closes its descriptors. But a thread may be in
//! an uninterruptible wait for a page or directory that is locked by a request, which in turn waits for the daemon.
//! Without the guard, a daemon killed in that state would never exit, nor would the applications that use its mount.

use std::io::{self, Write};
use std::os::unix::process::{CommandExt, parent_id};
use std::process::{Command, Stdio};

use forebay_fuse::session::is_ending;
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal};

use crate::mounts::MountEntry;

/// The `argv[0]` that makes `forebay-client` act as a guard. `ps` shows it too, so killing daemons by name spares the
/// guard.
const NAME: &std::ffi::CStr = c"forebay-guard";

/// Starts the guard for a mount served by this process, which must be `forebay-client`. Call from the main thread.
pub(crate) fn start(mount: &MountEntry) -> io::Result<()> {
    let mut guard = Command::new("/proc/self/exe");
    guard.arg0(&*NAME.to_string_lossy()).arg(std::process::id().to_string()).current_dir("/").process_group(0);
    // Open the abort file now, because another mount may have the device number later. The guard outlives this process,
    // so it is never waited for.
    guard.stdin(Stdio::null()).stdout(mount.abort_switch()?).stderr(Stdio::null()).spawn().map(drop)
}

/// Returns the daemon's pid if this process was started as a guard.
#[must_use]
pub fn daemon_to_guard() -> Option<u32> {
    let mut arguments = std::env::args_os();
    arguments.next().filter(|name| name.as_encoded_bytes() == NAME.to_bytes())?;
    arguments.next()?.to_str()?.parse().ok()
}

/// Waits for the daemon to exit, then aborts the connection. Termination signals are meant for the daemon, so they are
/// blocked.
pub fn run(daemon: u32) -> io::Result<()> {
    SigSet::all().thread_block()?;
    prctl::set_name(NAME)?;
    // This signal is also sent if the parent thread exits before the daemon's other threads.
    prctl::set_pdeathsig(Signal::SIGUSR1)?;
    while parent_id() == daemon && !is_ending(daemon) {
        SigSet::from(Signal::SIGUSR1).wait()?;
    }
    io::stdout().write_all(b"1\n")
}
