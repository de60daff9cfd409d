//! The guard: a process that does nothing but abort a mount's connection when its daemon ends.
//!
//! The kernel does so itself when the daemon's last descriptor is closed, with its last thread. But a thread may be waiting in the kernel, where no
//! signal reaches it, for a page or a directory that a request holds, and that for the daemon. A daemon that was killed then would never end, nor
//! would the programs that use its mount.

use std::io::{self, Write};
use std::os::unix::process::{CommandExt, parent_id};
use std::process::{Command, Stdio};

use forebay_fuse::session::is_ending;
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal};

use crate::mounts::MountEntry;

/// What `forebay-client` is started as to be one, and what `ps` shows: who kills daemons by their name spares it.
const NAME: &std::ffi::CStr = c"forebay-guard";

/// Starts the guard of a mount that this process serves, which has to be `forebay-client`. To be called by the main thread.
pub(crate) fn start(mount: &MountEntry) -> io::Result<()> {
    let mut guard = Command::new("/proc/self/exe");
    guard.arg0(&*NAME.to_string_lossy()).arg(std::process::id().to_string()).current_dir("/").process_group(0);
    // Opened now: another mount may have the number by then. It outlives this process, so nobody here waits for it.
    guard.stdin(Stdio::null()).stdout(mount.abort_switch()?).stderr(Stdio::null()).spawn().map(drop)
}

/// The process id of its daemon, where this process was started as a guard.
#[must_use]
pub fn daemon_to_guard() -> Option<u32> {
    let mut arguments = std::env::args_os();
    arguments.next().filter(|name| name.as_encoded_bytes() == NAME.to_bytes())?;
    arguments.next()?.to_str()?.parse().ok()
}

/// Waits for the daemon's end, and aborts. Signals that ask to end are for the daemon, and passed over.
pub fn run(daemon: u32) -> io::Result<()> {
    SigSet::all().thread_block()?;
    prctl::set_name(NAME)?;
    // Sent also when the thread that has started this ends before others.
    prctl::set_pdeathsig(Signal::SIGUSR1)?;
    while parent_id() == daemon && !is_ending(daemon) {
        SigSet::from(Signal::SIGUSR1).wait()?;
    }
    io::stdout().write_all(b"1\n")
}
