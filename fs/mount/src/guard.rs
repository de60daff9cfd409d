//! The guard: a helper process that aborts a mount's FUSE connection when its daemon exits, and then stores the work in
//! the daemon's [journal](crate::journal).
//!
//! The kernel aborts the connection itself when the daemon's last thread exits and closes its descriptors. But a thread may be in
//! an uninterruptible wait for a page or directory that is locked by a request, which in turn waits for the daemon.
//! Without the guard, a daemon killed in that state would never exit, nor would the applications that use its mount.

use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::process::{CommandExt, parent_id};
use std::process::{Command, Stdio};

use forebay_fuse::session::is_ending;
use nix::sys::prctl;
use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::waitpid;
use nix::unistd::Pid;

use crate::daemon::Mount;
use crate::journal::{self, Contact};

/// The `argv[0]` that makes `forebay-client` act as a guard. `ps` shows it too, so killing daemons by name spares the
/// guard.
const NAME: &std::ffi::CStr = c"forebay-guard";
/// The environment variable with the [`Contact`], if the guard's standard input is a journal.
const VARIABLE: &str = "FOREBAY_GUARD";

/// Starts the guard for a mount served by this process, which must be `forebay-client`, and returns its pid. Call from the
/// main thread.
pub(crate) fn start(mount: &Mount) -> Option<u32> {
    // Open the abort file now, because another mount may have the device number later.
    let abort = mount.session.entry.abort_switch().map_or_else(
        |error| {
            tracing::warn!(%error, "cannot open fusectl: a killed daemon may have to be ended by 'umount -f'");
            Stdio::null()
        },
        Stdio::from,
    );
    let spawn = || {
        let mut guard = Command::new("/proc/self/exe");
        guard.arg0(&*NAME.to_string_lossy()).arg(std::process::id().to_string()).current_dir("/").process_group(0);
        guard.stdin(Stdio::null()).stdout(abort);
        if let Some(journal) = journal::get() {
            let contact = serde_json::to_string(&Contact::of(&mount.request, mount.fs.cluster()))?;
            guard.stdin(journal.file().try_clone()?).env(VARIABLE, contact);
        }
        // The guard outlives this process, so it is never waited for.
        guard.spawn().map(|guard| guard.id())
    };
    spawn().inspect_err(|error| tracing::warn!(%error, "no guard: a killed client will lose its unsynced work")).ok()
}

/// Ends the guard of this process's previous program, which knows only that program's journal.
pub(crate) fn dismiss(guard: u32) {
    let guard = Pid::from_raw(guard.cast_signed());
    if let Err(error) = kill(guard, Signal::SIGKILL).and_then(|()| waitpid(guard, None)) {
        tracing::warn!(%error, "cannot end the previous guard");
    }
}

/// Returns the daemon's pid if this process was started as a guard.
#[must_use]
pub fn daemon_to_guard() -> Option<u32> {
    let mut arguments = std::env::args_os();
    arguments.next().filter(|name| name.as_encoded_bytes() == NAME.to_bytes())?;
    arguments.next()?.to_str()?.parse().ok()
}

/// Waits for the daemon to exit, aborts the connection, and stores what the daemon has left. Termination signals are
/// meant for the daemon, so they are blocked.
pub fn run(daemon: u32) -> io::Result<()> {
    SigSet::all().thread_block()?;
    prctl::set_name(NAME)?;
    // This signal is also sent if the parent thread exits before the daemon's other threads.
    prctl::set_pdeathsig(Signal::SIGUSR1)?;
    let contact = std::env::var_os(VARIABLE).map(|text| serde_json::from_slice(text.as_encoded_bytes())).transpose()?;
    let key = contact.as_ref().and_then(Contact::read_key);
    while parent_id() == daemon && !is_ending(daemon) {
        SigSet::from(Signal::SIGUSR1).wait()?;
    }
    let aborted = io::stdout().write_all(b"1\n");
    if let Some(contact) = contact
        && let Err(error) = contact.recover(&io::stdin().as_fd().try_clone_to_owned()?.into(), key)
    {
        tracing::error!(%error, "the killed client's unsynced work is lost, and no event says so");
    }
    aborted
}
